//! Integration tests: what holds across crates, and what real processes do when they are used as their users use them.

// Helpers of tests are tests to the lints.
#![cfg(test)]

mod backup;
mod beliefs;
mod breach;
mod changes;
mod checking;
mod cluster;
mod console;
mod corruption;
mod dashboard;
mod disaster;
mod edges;
mod four_node;
mod fuzz;
mod http;
mod joining;
mod killed_replica;
mod kills;
mod listing;
#[cfg(target_os = "linux")]
mod locks;
#[cfg(target_os = "linux")]
mod memory;
mod outcomes;
mod page;
mod pages;
mod process;
mod refusals;
mod registers;
mod repair;
mod requests;
mod restart;
mod rolling;
mod service;
mod sessions;
mod siblings;
mod simulation;
mod stores;
mod sweeping;
mod turnover;
mod watching;
