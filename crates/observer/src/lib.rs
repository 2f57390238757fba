//! The experiment harness: plans workloads, runs them against chinwag clusters and other stores, and
//! summarizes the results. Consistency is judged only from client-visible evidence, and observing a cluster
//! does not change its state.
//!
//! This example simulates three nodes with slow links, and counts the stale reads at the level `one`:
//!
//! ```
//! use chinwag_history::metrics::{MetricsSettings, measure};
//! use chinwag_observer::experiment::RunOptions;
//! use chinwag_observer::spec::ExperimentFile;
//!
//! let text = r#"
//!     duration = "1s"
//!     links = { latency = "100ms" }
//!     topology = { nodes = 3 }
//!     replication = { consistency = ["one"] }
//!     workload = { rate = 100, records = 2 }
//! "#;
//! let spec = ExperimentFile::parse("slow-links.toml", text)?.resolve(&[])?;
//! let seed = 1;
//! let results = spec.experiment(seed)?.simulate(RunOptions::default())?;
//!
//! // The level `one` allows stale reads, so they violate no invariant.
//! let stale = measure(&results.compact_history, &MetricsSettings::default()).stale;
//! assert!(stale.count > 0);
//! assert!(results.violations.is_empty());
//! # Ok::<_, Box<dyn std::error::Error>>(())
//! ```
//!
//! In reading order: [`spec`] reads experiment files.
//! [`workload`] plans the clients' operations. [`experiment`] runs them against a live or
//! simulated cluster and records a history, which `chinwag-history` checks. [`failure_detection`]
//! evaluates the failure detector. [`measures`] reduces the runs to one table of figures.
//! [`summary`] collects that table and the details of a run in one serializable record, which
//! [`table`] and [`report`] render for people and [`formats`] exports to other programs. [`sweep`] and
//! [`advise`] plan and evaluate many runs, [`batch`] simulates them in parallel, and [`results`] writes and
//! reads their files. [`compare`] tests the differences between runs.
//!
//! This crate is internal to chinwag, and has no stable API.

pub mod advise;
pub mod batch;
pub mod compare;
mod conditions;
pub mod experiment;
pub mod failure_detection;
pub mod formats;
pub mod measures;
pub mod overview;
mod regions;
pub mod registers;
pub mod report;
pub mod results;
pub mod sessions;
pub mod spec;
pub mod summary;
pub mod sweep;
pub mod table;
pub mod workload;
