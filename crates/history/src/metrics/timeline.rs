//! The run in equal slices of time, for plots.

use std::collections::BTreeMap;

use super::latency::{latency_of, nearest_rank};
use super::{Rate, count, millis};
use crate::compact::CompactHistory;
use serde::{Deserialize, Serialize};

/// The most slices [`bucket_width`] cuts a run into.
const BUCKETS_MAX: u64 = 120;

/// The widths to choose from are these times a power of ten, in nanoseconds.
const STEPS: [u64; 3] = [1, 2, 5];

/// The narrowest slice chosen: 10 ms in nanoseconds.
const WIDTH_MIN_NS: u64 = 10_000_000;

/// What was sent within one slice of time, at one level.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TimelineBucket {
    /// The slice's start, in milliseconds since the run's.
    pub at_ms: f64,
    /// Operations sent.
    pub operations: u64,
    /// Of these, the ones of unknown outcome.
    pub unknown: u64,
    /// Of these, the ones refused.
    pub errors: u64,
    /// Answered reads, and how many of them were stale.
    pub stale: Rate,
    /// The median latency, in milliseconds.
    pub p50_ms: Option<f64>,
    /// The 99 % quantile of latency, in milliseconds.
    pub p99_ms: Option<f64>,
}

/// A round width, in nanoseconds, that cuts a run of this length into at most 120 slices.
pub(super) fn bucket_width(end_ns: u64) -> u64 {
    let widths = (0..)
        .flat_map(|power| STEPS.map(|step| WIDTH_MIN_NS.saturating_mul(step * 10u64.saturating_pow(power))));
    let mut fitting = widths.filter(|width_ns| end_ns / width_ns < BUCKETS_MAX);
    fitting.next().unwrap_or(u64::MAX)
}

/// The slices of operations given by their places, ascending by time sent; `reads` has, by slice, how many answered reads
/// there were and how many of them were stale.
pub(super) fn timeline(
    history: &CompactHistory,
    mut entry_indexes: &[u32],
    reads: &BTreeMap<u64, (u64, u64)>,
    width_ns: u64,
    timeout_ns: u64,
) -> Vec<TimelineBucket> {
    let entry = |entry_index: &u32| &history.entries()[*entry_index as usize];
    let mut build_bucket = |index: u64| {
        let until = (index + 1).saturating_mul(width_ns);
        let len = entry_indexes.partition_point(|entry_index| entry(entry_index).sent_ns < until);
        let sent = entry_indexes.split_off(..len).unwrap_or_default();
        let (read, stale) = reads.get(&index).copied().unwrap_or_default();
        let mut latencies: Vec<u64> =
            sent.iter().filter_map(|&entry_index| latency_of(history, entry_index, timeout_ns)).collect();
        latencies.sort_unstable();
        TimelineBucket {
            at_ms: millis(index * width_ns),
            operations: sent.len() as u64,
            unknown: count(sent.iter().map(|entry_index| entry(entry_index).is_unknown())),
            errors: count(sent.iter().map(|entry_index| entry(entry_index).is_rejected())),
            stale: Rate::new(stale, read),
            p50_ms: nearest_rank(&latencies, 500).copied().map(millis),
            p99_ms: nearest_rank(&latencies, 990).copied().map(millis),
        }
    };
    (0..=history.end_ns() / width_ns).map(&mut build_bucket).collect()
}
