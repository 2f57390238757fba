//! Tests of complete nodes and their clients, in virtual time.

// This makes the lints treat the helper functions as test code.
#![cfg(test)]
#![cfg_attr(
    not(feature = "long"),
    allow(dead_code, unused_imports, reason = "some helpers serve only long tests")
)]

mod failover;
mod growth;
mod merge_siblings;
mod metrics;
mod networks;
mod replication;
mod rules;
mod slow_disks;
mod slow_syncs;
mod support;
mod testing;
mod upgrades;
mod watches;
