#!/usr/bin/env bash
# lsm-tree 3.1.10 (Rust): after a major compaction, disk_space() returns 0 although the old files still exist
#
# Guess:   With the counter's next sequence number as the watermark, which is above every write, a compaction deletes the
#          files it has replaced.
# Instead: The tree's new version takes that very number, so the version before it is kept for snapshots, with its files.
#          disk_space() counts the new version alone.
# Matters: Who compacts an idle store to get space back gets none, and is told otherwise. Without snapshots give SeqNo::MAX.
. "$(dirname "$0")/lib/run.sh"

rust 'lsm-tree = "=3.1.10"' >seen <<'RUST'
use lsm_tree::{AbstractTree, Config, SeqNo, SequenceNumberCounter};

fn main() {
    for name in ["next", "max"] {
        let seqno = SequenceNumberCounter::default();
        let tree = Config::new(name, seqno.clone(), SequenceNumberCounter::default()).open().unwrap();
        (0..10_000_u32).for_each(|key| _ = tree.insert(key.to_be_bytes(), [7; 100], seqno.next()));
        tree.flush_active_memtable(0).unwrap();
        (0..10_000_u32).for_each(|key| _ = tree.remove(key.to_be_bytes(), seqno.next()));
        tree.flush_active_memtable(0).unwrap();
        tree.major_compact(64 << 20, if name == "next" { seqno.get() } else { SeqNo::MAX }).unwrap();
        let files = std::fs::read_dir(format!("{name}/tables")).unwrap();
        let bytes: u64 = files.map(|it| it.unwrap().metadata().unwrap().len()).sum();
        println!("watermark {name}: disk_space() {}, files of {} MB", tree.disk_space(), bytes / 1_000_000);
    }
}
RUST
expect_lines seen <<'END'
watermark next: disk_space() 0, files of 1 MB
watermark max: disk_space() 0, files of 0 MB
END
