//! What clients of a store saw, and every judgement of it. Owns the definitions of staleness and of each guarantee; refuses
//! to run anything: a history comes from a file, from a run, or from another tool.
//!
//! In reading order: [`history`] is what clients saw, [`import`] reads what other tools wrote, [`compact`] keeps it all in
//! little memory, [`metrics`] measures how stale it was, [`explain`] says why, [`invariants`] is what must never be in one,
//! [`check`] holds it against the guarantees of the literature, [`predict`] says what was to be expected, [`pacing`] and
//! [`steady_state`] how far the load was what was planned. [`oracle`] has the definitions word by word, to test the others against.
//!
//! ```
//! use chinwag_history::history::{History, OperationKind, ConsistencyLevel, Operation, OperationOutcome};
//! use chinwag_history::compact::CompactHistory;
//! use chinwag_history::metrics::{self, MetricsSettings};
//!
//! // One session writes; another reads later and gets nothing: that read is stale.
//! let mut put = Operation::new(1, 0, "replica0", OperationKind::Put, ConsistencyLevel::One, "k");
//! (put.sent, put.done, put.value, put.outcome) = (10, Some(20), Some("s0-1".into()), OperationOutcome::Ok);
//! let mut get = Operation::new(2, 1, "replica2", OperationKind::Get, ConsistencyLevel::One, "k");
//! (get.sent, get.done, get.outcome) = (30, Some(40), OperationOutcome::NotFound);
//!
//! let history = History { operations: vec![put, get], ..History::default() };
//! let measured = metrics::measure(&CompactHistory::from_history(&history), &Settings::default());
//! assert_eq!(measured.stale.rate.count, 1);
//! ```

pub(crate) mod atomicity;
pub mod check;
pub mod compact;
pub mod explain;
pub mod history;
pub mod import;
pub mod invariants;
pub mod metrics;
pub mod oracle;
pub mod pacing;
pub mod predict;
pub mod steady_state;
pub mod text;
