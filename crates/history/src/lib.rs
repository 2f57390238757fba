//! Operation histories and their analysis. This crate defines staleness and each consistency guarantee. It
//! does not run workloads: a history comes from a file, from an experiment, or from another tool.
//!
//! The modules, in reading order:
//!
//! - [`history`]: the record of the operations that clients observed, and its file format.
//! - [`import`]: parsers for the histories of other tools. [`csv_rows`] reads CSV files.
//! - [`compact`]: a compact in-memory form of a history.
//! - [`metrics`]: staleness and latency measurements.
//! - [`statistics`]: confidence intervals and quantiles.
//! - [`explain`]: the cause of a stale read.
//! - [`invariants`]: properties that every run must satisfy.
//! - [`check`]: checkers for linearizability, session guarantees and other consistency models.
//! - [`predict`]: staleness prediction with probabilistically bounded staleness (PBS).
//! - [`pacing`]: whether the load followed its schedule.
//!
//! ```
//! use chinwag_history::history::{History, OperationKind, ConsistencyLevel, Operation, OperationOutcome};
//! use chinwag_history::compact::CompactHistory;
//! use chinwag_history::metrics::{self, MetricsSettings};
//!
//! // One session writes. Another reads later and finds no value, so its read is stale.
//! let mut put = Operation::new(1, 0, "replica0", OperationKind::Put, ConsistencyLevel::One, "k");
//! (put.sent, put.done, put.value, put.outcome) = (10, Some(20), Some("s0-1".into()), OperationOutcome::Ok);
//! let mut get = Operation::new(2, 1, "replica2", OperationKind::Get, ConsistencyLevel::One, "k");
//! (get.sent, get.done, get.outcome) = (30, Some(40), OperationOutcome::NotFound);
//!
//! let history = History { operations: vec![put, get], ..History::default() };
//! let measured = metrics::measure(&CompactHistory::from_history(&history), &MetricsSettings::default());
//! assert_eq!(measured.stale.count, 1);
//! ```
//!
//! This crate is internal to chinwag, and has no stable API.

pub(crate) mod atomicity;
pub mod check;
pub mod compact;
pub mod csv_rows;
pub mod explain;
pub mod history;
pub mod import;
pub mod invariants;
pub mod metrics;
#[cfg(test)]
mod oracle;
pub mod pacing;
pub mod predict;
pub mod statistics;
pub mod text;
