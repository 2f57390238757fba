//! The timeline: metrics in time buckets of equal width, for plots.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{count, millis, response_time_ns};
use crate::compact::CompactHistory;
use crate::statistics::{Proportion, nearest_rank};

/// The maximum number of buckets that [`bucket_width`] divides a run into.
const BUCKETS_MAX: u64 = 120;

/// Candidate widths are the minimum width times one of these factors times a power of ten.
const STEPS: [u64; 3] = [1, 2, 5];

/// The minimum automatic bucket width, in nanoseconds (10 ms).
const WIDTH_MIN_NS: u64 = 10_000_000;

/// The metrics of the operations sent in one time bucket, for one consistency level or one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TimelineBucket {
    /// The start of the bucket, in milliseconds since the start of the run.
    pub at_ms: f64,
    /// The number of operations sent.
    pub operations: u64,
    /// The number of operations with an unknown outcome.
    pub unknown: u64,
    /// The number of rejected operations.
    pub rejected: u64,
    /// The stale rate of answered reads.
    pub stale: Proportion,
    /// The median response time, in milliseconds; `None` with too few operations.
    pub p50_ms: Option<f64>,
    /// The longest response time, in milliseconds.
    pub max_ms: Option<f64>,
}

impl TimelineBucket {
    /// Returns the rate of operations that were rejected or whose outcome is unknown.
    #[must_use]
    pub fn failed(&self) -> Proportion {
        Proportion::new(self.rejected.saturating_add(self.unknown), self.operations)
    }
}

/// Returns a round bucket width that divides a run of the given length into at most 120 buckets. Both are in
/// nanoseconds.
pub(super) fn bucket_width(end_ns: u64) -> u64 {
    let widths = (0..)
        .flat_map(|power| STEPS.map(|step| WIDTH_MIN_NS.saturating_mul(step * 10u64.saturating_pow(power))));
    let mut fitting = widths.filter(|width_ns| end_ns / width_ns < BUCKETS_MAX);
    fitting.next().unwrap_or(u64::MAX)
}

/// Builds the timeline of the operations with the given entry indexes, which must be sorted by send time.
/// `reads` holds the stale reads of each bucket.
pub(super) fn timeline(
    history: &CompactHistory,
    mut entry_indexes: &[u32],
    reads: &BTreeMap<u64, Proportion>,
    width_ns: u64,
    timeout_ns: u64,
) -> Vec<TimelineBucket> {
    let entry = |entry_index: &u32| &history.entries()[*entry_index as usize];
    let mut build_bucket = |index: u64| {
        let until = (index + 1).saturating_mul(width_ns);
        let len = entry_indexes.partition_point(|entry_index| entry(entry_index).sent_ns < until);
        let sent = entry_indexes.split_off(..len).unwrap_or_default();
        let mut latencies: Vec<u64> = sent
            .iter()
            .filter_map(|&entry_index| response_time_ns(history, entry_index, timeout_ns))
            .collect();
        latencies.sort_unstable();
        TimelineBucket {
            at_ms: millis(index * width_ns),
            operations: sent.len() as u64,
            unknown: count(sent.iter().map(|entry_index| entry(entry_index).is_unknown())),
            rejected: count(sent.iter().map(|entry_index| entry(entry_index).is_rejected())),
            stale: reads.get(&index).copied().unwrap_or_default(),
            p50_ms: nearest_rank(&latencies, 500).copied().map(millis),
            max_ms: latencies.last().copied().map(millis),
        }
    };
    (history.measured_from_ns() / width_ns..=history.end_ns() / width_ns).map(&mut build_bucket).collect()
}
