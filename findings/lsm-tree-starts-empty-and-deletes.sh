#!/usr/bin/env bash
# lsm-tree 3.1.10 (Rust): a tree without its 25-byte file `current` opens as empty, and the next open deletes its tables
#
# Guess:   Opening a folder that has tables and manifests, but no file that names the current manifest, is an error.
# Instead: The library creates a new, empty tree in that folder. At the next open, the old tables are in no manifest, and
#          are removed as orphans.
# Matters: A copy or restore that misses one small file loses all data, with no error. Check for the file before opening.
. "$(dirname "$0")/lib/run.sh"

rust 'lsm-tree = "=3.1.10"' >seen <<'RUST'
use lsm_tree::{AbstractTree, Config, SeqNo, SequenceNumberCounter};

fn main() {
    let open = || Config::new("tree", SequenceNumberCounter::default(), SequenceNumberCounter::default()).open().unwrap();
    let show = |when: &str| {
        let keys = open().len(SeqNo::MAX, None).unwrap();
        println!("{when}: {keys} keys, {} table files", std::fs::read_dir("tree/tables").unwrap().count());
    };
    let tree = open();
    (0..1000_u32).for_each(|key| _ = tree.insert(key.to_be_bytes(), "value", 0));
    tree.flush_active_memtable(0).unwrap();
    drop(tree);
    show("with the file");
    std::fs::remove_file("tree/current").unwrap();
    show("first open without it");
    show("second open");
}
RUST
expect_lines seen <<'END'
with the file: 1000 keys, 1 table files
first open without it: 0 keys, 1 table files
second open: 0 keys, 0 table files
END
