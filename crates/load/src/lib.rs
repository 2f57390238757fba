//! The load generator of `chinwag cluster bench` and the benchmarks: sends gets and puts of numbered keys to any
//! key-value store, in a closed or an open loop, and measures their latencies.
//!
//! A [`Load`] describes the operations, a [`LoadSession`] adapts a store's client, and a [`LoadGenerator`]
//! runs the sessions and returns [`LoadStats`].
//!
//! The generator does not look at responses, which keeps its cost per operation low. Experiments that check
//! consistency use the workload driver of `chinwag-observer`, which records a history.
//!
//! This crate is internal to chinwag, and has no stable API.

mod generator;
mod quantile;
mod schedule;
mod stats;

pub use generator::{LoadGenerator, LoadSession};
pub use quantile::{Z_95, rank_spread, supports_quantile};
pub use schedule::{Arrivals, KeyChoice, Load, ValueContents};
pub use stats::{LoadStats, OperationStats};
