#!/usr/bin/env bash
# lsm-tree 3.1.10 (Rust): ingestion ignores the pinning policy, so each get can reread the table's filter and index
#
# Guess:   A pinning policy of "all levels" keeps every table's filter and index in memory, and a get reads one data block.
# Instead: Ingestion ignores the policy until the tree is opened again. Filter and index are one block each, so where the
#          cache cannot keep them every get reads them whole. The partitioning policy is heeded.
# Matters: Who feeds a tree by ingestion sees gets collapse once it outgrows the cache, and recover after a restart.
. "$(dirname "$0")/lib/run.sh"

rust 'lsm-tree = "=3.1.10"' >seen <<'RUST'
use lsm_tree::{AbstractTree, AnyTree, Cache, Config, SeqNo, config::PinningPolicy};

fn open(path: &str) -> AnyTree {
    Config::new(path, Default::default(), Default::default())
        .use_cache(Cache::with_capacity_bytes(128 << 10).into())
        .filter_block_pinning_policy(PinningPolicy::all(true))
        .index_block_pinning_policy(PinningPolicy::all(true))
        .filter_block_partitioning_policy(PinningPolicy::all(path == "partitioned"))
        .index_block_partitioning_policy(PinningPolicy::all(path == "partitioned"))
        .open()
        .unwrap()
}

fn bytes_read() -> u64 {
    std::fs::read_to_string("/proc/self/io").unwrap().split_whitespace().nth(1).unwrap().parse().unwrap()
}

fn each_get(tree: AnyTree) -> &'static str {
    let before = bytes_read();
    (0..100_u32).for_each(|key| assert!(tree.get((key * 3000).to_be_bytes(), SeqNo::MAX).unwrap().is_some()));
    match (bytes_read() - before) / 100 {
        ..16_000 => "under 16 kB",
        400_000.. => "over 400 kB",
        _ => "something between",
    }
}

fn main() {
    for path in ["whole", "partitioned"] {
        let tree = open(path);
        let mut ingestion = tree.ingestion().unwrap();
        (0..300_000_u32).for_each(|key| ingestion.write(key.to_be_bytes(), [7; 150]).unwrap());
        ingestion.finish().unwrap();
        println!("{path}: a get reads {}, after reopening {}", each_get(tree), each_get(open(path)));
    }
}
RUST
expect_lines seen <<'END'
whole: a get reads over 400 kB, after reopening under 16 kB
partitioned: a get reads under 16 kB, after reopening under 16 kB
END
