#!/usr/bin/env bash
# lsm-tree 3.1.10 (Rust): asking a range for its first key reads a large value from every run, unless values are separated
#
# Guess:   `Guard::key` avoids the value, so the first key of a range costs a few small blocks.
# Instead: A value shares a block with its key, and the merge loads a block from each run, and two more to look ahead.
#          Key-value separation avoids those reads, but an existing tree cannot be opened with it.
# Matters: A store that pages through large values with a new iterator for each page reads its data many times.
. "$(dirname "$0")/lib/run.sh"

rust 'lsm-tree = "=3.1.10"' >seen <<'RUST'
use lsm_tree::{AbstractTree, AnyTree, Config, Guard, KvSeparationOptions, SeqNo};

fn open(path: &str, is_separated: bool) -> lsm_tree::Result<AnyTree> {
    Config::new(path, Default::default(), Default::default())
        .with_kv_separation(is_separated.then(KvSeparationOptions::default))
        .open()
}

fn bytes_read() -> u64 {
    std::fs::read_to_string("/proc/self/io").unwrap().split_whitespace().nth(1).unwrap().parse().unwrap()
}

fn main() {
    for path in ["inline", "separated"] {
        let tree = open(path, path == "separated").unwrap();
        for run in 0..8_u8 {
            for key in [run, run + 8] {
                tree.insert([key], vec![key; 1 << 20], run.into());
            }
            tree.flush_active_memtable(0).unwrap();
        }
        let before = bytes_read();
        tree.iter(SeqNo::MAX, None).next().unwrap().key().unwrap();
        println!("{path}: the first key of 8 runs reads {} MiB", (bytes_read() - before) >> 20);
    }
    println!("opening the inline tree with separation: {:?}", open("inline", true).map(drop));
}
RUST
expect_lines seen <<'END'
inline: the first key of 8 runs reads 10 MiB
separated: the first key of 8 runs reads 0 MiB
opening the inline tree with separation: Err(Unrecoverable)
END
