#!/usr/bin/env bash
# atomr-distributed-data 0.10.1 (Rust): tags are not unique across replicas, so removing a set element also removes a concurrent add
#
# Guess:   In an observed-remove set a removal takes away only what the remover had seen. "Each addition gets a unique
#          tag", says its documentation.
# Instead: The tags are 1, 2, 3 on every replica. Whoever removes the first element of their own also removes the first
#          of everybody else, if it is the same.
# Matters: What somebody added meanwhile is lost on all replicas. Whether it is depends on how many other things they
#          had added before.
. "$(dirname "$0")/lib/run.sh"

rust 'atomr-distributed-data = "=0.10.1"' >seen <<'RUST'
use atomr_distributed_data::{CrdtMerge, OrSet};

fn main() {
    for hers in [vec!["milk"], vec!["bread", "milk"]] {
        let (mut anna, mut ben) = (OrSet::new(), OrSet::new());
        hers.iter().for_each(|&thing| anna.add(thing));
        ben.add("milk");
        ben.remove(&"milk");
        anna.merge(&ben);
        let mut list: Vec<_> = anna.iter().collect();
        list.sort();
        println!("anna adds {hers:?}, ben adds milk and removes it: {list:?}");
    }
}
RUST
expect_lines seen <<'END'
anna adds ["milk"], ben adds milk and removes it: []
anna adds ["bread", "milk"], ben adds milk and removes it: ["bread", "milk"]
END
