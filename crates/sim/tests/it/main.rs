//! Tests of complete nodes and their clients, in virtual time.

// This makes the lints treat the helper functions as test code.
#![cfg(test)]

mod failover;
mod replication;
mod rules;
mod support;
