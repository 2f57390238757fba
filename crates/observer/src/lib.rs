//! The observer: it plans load, runs it on clusters of members and on other stores, and puts what it found in one record. It
//! judges from client evidence alone and refuses to change what it observes.
//!
//! In reading order: [`workload`] is what clients are told to do, [`lab`] runs them on a cluster, live or simulated, and keeps
//! a [`history`], which `chinwag-history` judges; [`failure_detection`] is what members thought of each other, [`summary`] puts it all in
//! one serializable record, [`table`] and [`report`] show that record to people, and [`formats`] to other programs. [`sweep`]
//! and [`advise`] make many runs and compare them.

pub mod advise;
pub mod failure_detection;
pub mod formats;
pub mod lab;
pub mod registers;
pub mod report;
pub mod sessions;
pub mod summary;
pub mod sweep;
pub mod table;
pub mod workload;

pub(crate) use chinwag_history::text;
pub use chinwag_history::{
    check, compact, explain, history, import, invariants, metrics, oracle, pacing, predict, steady_state,
};
