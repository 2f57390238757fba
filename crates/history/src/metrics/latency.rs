//! How long operations took, from the moment the plan wanted them sent, so that time spent waiting for a slow cluster is
//! counted (no coordinated omission). An operation of unknown outcome stays in as having taken at least the time limit.

use super::interval::rank_spread;
use super::millis;
use crate::compact::{CompactHistory, CompactOperation, NEVER};
use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

/// Latencies above this many nanoseconds (one hour) count as this.
const LATENCY_MAX_NS: u64 = 3_600_000_000_000;

/// The quantiles of a spectrum leave out these shares, then a tenth of each, and so on.
const TAIL_FRACTIONS: [f64; 10] = [1.0, 0.8, 0.7, 0.6, 0.5, 0.4, 0.3, 0.25, 0.2, 0.15];

/// A spectrum ends at this many nines: more operations than anybody measures.
const NINES_MAX: i32 = 9;

/// Latencies of one level, or of all.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct OperationLatencies {
    /// Of gets, puts and deletes together.
    pub all: LatencyDistribution,
    /// Of gets.
    pub reads: LatencyDistribution,
    /// Of puts and deletes.
    pub writes: LatencyDistribution,
}

/// Latency quantiles in milliseconds, exact to 0.1 %; absent without operations.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct LatencyDistribution {
    /// Operations counted: all but the refused.
    pub n: u64,
    /// Of these, the ones of unknown outcome: they took at least what they count as.
    pub at_least: u64,
    /// The median.
    pub p50_ms: Option<f64>,
    /// 99 % took at most this.
    pub p99_ms: Option<f64>,
    /// 99.9 % took at most this.
    pub p99_9_ms: Option<f64>,
    /// The longest.
    pub max_ms: Option<f64>,
    /// The mean.
    #[serde(default)]
    pub mean_ms: Option<f64>,
    /// The standard deviation.
    #[serde(default)]
    pub deviation_ms: Option<f64>,
    /// Ten quantiles for each nine, ascending from 0, as long as one operation in `n` took longer.
    #[serde(default)]
    pub spectrum: Vec<LatencyQuantile>,
}

/// One quantile of latency, with the 95 % interval of independent operations.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct LatencyQuantile {
    /// The share of operations that took at most `ms`.
    pub quantile: f64,
    /// Milliseconds.
    pub ms: f64,
    /// The interval's lower end, in milliseconds.
    pub low_ms: f64,
    /// Its upper end; none where there are too few operations to have one.
    pub high_ms: Option<f64>,
    /// How many operations took at most `ms`.
    pub count: u64,
}

impl OperationLatencies {
    /// Of operations by their places.
    pub(super) fn compute(history: &CompactHistory, entry_indexes: &[u32], timeout_ns: u64) -> Self {
        let distribution_of = |wanted: fn(&CompactOperation) -> bool| {
            let entry_indexes = entry_indexes.iter().copied();
            LatencyDistribution::compute(
                history,
                entry_indexes.filter(|&entry_index| wanted(&history.entries()[entry_index as usize])),
                timeout_ns,
            )
        };
        Self {
            all: distribution_of(|_| true),
            reads: distribution_of(|entry| !entry.is_write()),
            writes: distribution_of(CompactOperation::is_write),
        }
    }
}

impl LatencyDistribution {
    fn compute(history: &CompactHistory, entry_indexes: impl Iterator<Item = u32>, timeout_ns: u64) -> Self {
        let mut histogram: Histogram<u64> = Histogram::new_with_max(LATENCY_MAX_NS, 3)
            .expect("an hour at 3 digits is within the histogram's range");
        let mut at_least = 0;
        for entry_index in entry_indexes {
            let Some(latency) = latency_of(history, entry_index, timeout_ns) else { continue };
            histogram.saturating_record(latency);
            at_least += u64::from(!history.entries()[entry_index as usize].is_answered());
        }
        let some = |value: f64| (!histogram.is_empty()).then_some(value / 1e6);
        let ranks = CumulativeCounts::from_histogram(&histogram);
        let quantile = |q| ranks.at(q).map(|(_, latency)| millis(latency));
        Self {
            n: histogram.len(),
            at_least,
            p50_ms: quantile(0.5),
            p99_ms: quantile(0.99),
            p99_9_ms: quantile(0.999),
            max_ms: quantile(1.0),
            mean_ms: some(histogram.mean()),
            deviation_ms: some(histogram.stdev()),
            spectrum: ranks.spectrum(),
        }
    }

    /// One of the quantiles of the spectrum; none if there are too few operations for it.
    #[must_use]
    pub fn at(&self, quantile: f64) -> Option<&LatencyQuantile> {
        self.spectrum.iter().find(|point| (point.quantile - quantile).abs() < 1e-9)
    }
}

/// The latencies that occurred, in nanoseconds, each with how many operations took at most that long; both ascend.
struct CumulativeCounts(Vec<(u64, u64)>);

impl CumulativeCounts {
    fn from_histogram(histogram: &Histogram<u64>) -> Self {
        let mut count = 0;
        let recorded = histogram.iter_recorded().map(|step| {
            count += step.count_since_last_iteration();
            (count, step.value_iterated_to())
        });
        Self(recorded.collect())
    }

    fn n(&self) -> u64 {
        self.0.last().map_or(0, |last| last.0)
    }

    /// The shortest latency that this share of operations did not exceed, after how many did not.
    fn at(&self, quantile: f64) -> Option<(u64, u64)> {
        // A share of a whole number is whole but for rounding.
        let rank = quantile * self.n() as f64 - 1e-6;
        self.0.get(self.0.partition_point(|&(count, _)| (count as f64) < rank)).copied()
    }

    fn spectrum(&self) -> Vec<LatencyQuantile> {
        let n = self.n();
        let nines = (0..NINES_MAX).map(|nines| libm::pow(0.1, f64::from(nines)));
        let tail = nines.flat_map(|part| TAIL_FRACTIONS.map(|share| share * part));
        let points = tail.take_while(|tail| tail * n as f64 >= 0.999_999).filter_map(|tail| {
            // As it would be written: 0.99, and not what is next to it.
            let quantile = libm::round((1.0 - tail) * 1e12) / 1e12;
            let spread = rank_spread(quantile, n);
            let (count, latency) = self.at(quantile)?;
            let (_, low) = self.at((quantile - spread).max(0.0))?;
            let high = Some(quantile + spread).filter(|high| *high <= 1.0).and_then(|high| self.at(high));
            let high_ms = high.map(|(_, latency)| millis(latency));
            Some(LatencyQuantile { quantile, ms: millis(latency), low_ms: millis(low), high_ms, count })
        });
        points.collect()
    }
}

/// What the reads took and what the writes did that were sent from this time on, in milliseconds. One that was given up
/// counts as the limit at least, and none that was refused.
pub fn latencies(history: &CompactHistory, from_ns: u64, timeout_ns: u64) -> [Vec<f64>; 2] {
    let mut times = [Vec::new(), Vec::new()];
    for (entry_index, entry) in (0..).zip(history.entries()).filter(|(_, entry)| entry.sent_ns >= from_ns) {
        times[usize::from(entry.is_write())].extend(latency_of(history, entry_index, timeout_ns).map(millis));
    }
    times
}

/// What an operation counts as, in nanoseconds; nothing if it was refused, which is an answer but not the store's service.
pub(super) fn latency_of(history: &CompactHistory, entry_index: u32, timeout_ns: u64) -> Option<u64> {
    let entry = &history.entries()[entry_index as usize];
    let elapsed_ns =
        (entry.done_ns != NEVER).then(|| entry.done_ns.saturating_sub(history.intended_ns(entry_index)));
    match () {
        () if entry.is_rejected() => None,
        () if entry.is_unknown() => Some(elapsed_ns.unwrap_or(0).max(timeout_ns)),
        () => elapsed_ns,
    }
}

/// The smallest value with at least this many thousandths of all values at or below it. The values are ascending.
pub fn nearest_rank<T>(ascending: &[T], thousandths: usize) -> Option<&T> {
    let rank = (ascending.len() * thousandths).div_ceil(1000);
    ascending.get(rank.saturating_sub(1))
}
