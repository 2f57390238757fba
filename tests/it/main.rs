//! Integration tests: properties that span crates, and end-to-end tests of real processes.

// Makes the lints treat test helpers as test code.
#![cfg(test)]
#![cfg_attr(
    not(feature = "long"),
    allow(dead_code, unused_imports, reason = "some helpers serve only long tests")
)]

mod access;
mod adapters;
mod admin_api;
mod bounded_staleness;
mod browser;
mod certificates;
mod checking;
mod closed_output;
mod cluster;
mod cluster_backup;
mod commands;
mod compatibility;
mod console;
mod corruption;
mod credentials;
mod dashboard;
mod data_directory;
mod dev;
mod disaster;
mod documentation;
mod experiments;
mod failure_detection;
mod four_node;
mod fuzz;
#[cfg(feature = "long")]
mod growth;
mod http;
mod ipv6;
mod joining;
mod kills;
mod kubernetes;
mod lab;
mod lab_web;
mod lag;
mod layering;
mod listing;
#[cfg(target_os = "linux")]
mod locks;
#[cfg(target_os = "linux")]
mod memory;
mod monitoring;
mod operations;
mod process;
#[cfg(feature = "long")]
mod prometheus;
mod reconfiguration;
mod redis;
mod registers;
mod repair;
mod report;
mod requests;
mod restart;
mod rolling;
mod service;
mod sessions;
mod siblings;
mod signals;
mod simulation;
mod startup_errors;
mod stores;
mod sweep;
mod turnover;
mod typed_commands;
mod undo;
mod user_text;
mod violations;
mod zones;
