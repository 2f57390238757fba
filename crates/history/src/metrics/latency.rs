//! Latency distributions. Response time is measured from the scheduled send time, which avoids coordinated
//! omission. Service time is measured from the actual send time. An operation with an unknown outcome is
//! included in both with the time that its client waited. If the operation timed out, that time is a lower bound.

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use super::millis;
use crate::compact::{CompactHistory, CompactOperation, NEVER};
use crate::statistics::{rank_spread, supports_quantile};

/// The largest latency recorded, in nanoseconds (one hour). Larger latencies are clamped.
const LATENCY_MAX_NS: u64 = 3_600_000_000_000;

/// The tail fractions of the spectrum's quantiles in the first decade. Each further decade divides them by
/// ten.
const TAIL_FRACTIONS: [f64; 10] = [1.0, 0.8, 0.7, 0.6, 0.5, 0.4, 0.3, 0.25, 0.2, 0.15];

/// The number of decades in a spectrum, which is more than any run has operations for.
const NINES_MAX: i32 = 9;

/// The latency distributions of one consistency level, or of all levels.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct OperationLatencies {
    /// The latency of gets, puts and deletes together.
    pub all: LatencyDistribution,
    /// The latency of gets.
    pub reads: LatencyDistribution,
    /// The latency of puts and deletes.
    pub writes: LatencyDistribution,
}

/// A latency distribution in milliseconds, accurate to 0.1 %. The statistics are `None` if there are no
/// operations, and a percentile is `None` if there are [too few](supports_quantile).
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct LatencyDistribution {
    /// The number of operations, excluding rejected ones.
    pub n: u64,
    /// The number of operations that timed out, whose recorded latency is a lower bound.
    pub censored: u64,
    /// The median.
    pub p50_ms: Option<f64>,
    /// The 99th percentile.
    pub p99_ms: Option<f64>,
    /// The 99.9th percentile.
    pub p99_9_ms: Option<f64>,
    /// The maximum.
    pub max_ms: Option<f64>,
    /// The mean.
    pub mean_ms: Option<f64>,
    /// The standard deviation.
    pub deviation_ms: Option<f64>,
    /// The percentile spectrum: ten quantiles per decade of the tail, ascending from 0, for as long as there
    /// are enough operations.
    pub spectrum: Vec<LatencyQuantile>,
}

/// One latency quantile with its 95 % confidence interval, assuming independent operations.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct LatencyQuantile {
    /// The fraction of operations that took at most `ms`.
    pub quantile: f64,
    /// The latency in milliseconds.
    pub ms: f64,
    /// The lower bound of the interval, in milliseconds.
    pub low_ms: f64,
    /// The upper bound of the interval, in milliseconds; `None` if it falls among timeouts.
    pub high_ms: Option<f64>,
    /// The number of operations that took at most `ms`.
    pub count: u64,
}

impl OperationLatencies {
    /// Computes the latencies of the operations with the given entry indexes. `latency_ns` is
    /// [`response_time_ns`] or [`service_time_ns`].
    pub(super) fn compute(
        history: &CompactHistory,
        entry_indexes: &[u32],
        timeout_ns: u64,
        latency_ns: fn(&CompactHistory, u32, u64) -> Option<u64>,
    ) -> Self {
        let distribution_of = |wanted: fn(&CompactOperation) -> bool| {
            LatencyDistribution::compute(entry_indexes.iter().filter_map(|&entry_index| {
                let entry = Some(&history.entries()[entry_index as usize]).filter(|entry| wanted(entry))?;
                Some((latency_ns(history, entry_index, timeout_ns)?, has_timed_out(entry, timeout_ns)))
            }))
        };
        Self {
            all: distribution_of(|_| true),
            reads: distribution_of(|entry| !entry.is_write()),
            writes: distribution_of(CompactOperation::is_write),
        }
    }
}

impl LatencyDistribution {
    /// Computes the distribution of latencies, each with a flag that marks a timeout.
    fn compute(latencies_ns: impl Iterator<Item = (u64, bool)>) -> Self {
        let mut histogram: Histogram<u64> = Histogram::new_with_max(LATENCY_MAX_NS, 3)
            .expect("an hour at 3 digits is within the histogram's range");
        let mut censored = 0;
        for (latency, is_timeout) in latencies_ns {
            histogram.saturating_record(latency);
            censored += u64::from(is_timeout);
        }
        let some = |value: f64| (!histogram.is_empty()).then_some(value / 1e6);
        let ranks = CumulativeCounts::from_histogram(&histogram);
        let quantile =
            |q| ranks.at(q).filter(|_| supports_quantile(ranks.n(), q)).map(|(_, latency)| millis(latency));
        Self {
            n: histogram.len(),
            censored,
            p50_ms: quantile(0.5),
            p99_ms: quantile(0.99),
            p99_9_ms: quantile(0.999),
            max_ms: quantile(1.0),
            mean_ms: some(histogram.mean()),
            deviation_ms: some(histogram.stdev()),
            spectrum: ranks.spectrum(censored),
        }
    }

    /// Looks up a quantile in the spectrum. Returns `None` if the spectrum does not include it, for example
    /// because there are too few operations.
    #[must_use]
    pub fn at(&self, quantile: f64) -> Option<&LatencyQuantile> {
        self.spectrum.iter().find(|point| (point.quantile - quantile).abs() < 1e-9)
    }
}

/// The cumulative distribution: ascending pairs of a cumulative operation count and a latency in nanoseconds.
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

    /// Returns the cumulative count and the latency at a quantile.
    fn at(&self, quantile: f64) -> Option<(u64, u64)> {
        // The tolerance keeps a rounding error from raising an integer rank.
        let rank = quantile * self.n() as f64 - 1e-6;
        self.0.get(self.0.partition_point(|&(count, _)| (count as f64) < rank)).copied()
    }

    /// Returns the spectrum. The latencies of the `timeouts` are only lower bounds.
    fn spectrum(&self, timeouts: u64) -> Vec<LatencyQuantile> {
        let n = self.n();
        let answered_share = 1.0 - timeouts as f64 / n as f64;
        let nines = (0..NINES_MAX).map(|nines| libm::pow(0.1, f64::from(nines)));
        let tail = nines.flat_map(|part| TAIL_FRACTIONS.map(|share| share * part));
        let points = tail.take_while(|tail| supports_quantile(n, 1.0 - tail)).filter_map(|tail| {
            // Round, so that 0.99 is not serialized as a neighbouring float.
            let quantile = libm::round((1.0 - tail) * 1e12) / 1e12;
            let spread = rank_spread(quantile, n);
            let (count, latency) = self.at(quantile)?;
            let (_, low) = self.at((quantile - spread).max(0.0))?;
            let high =
                Some(quantile + spread).filter(|high| *high <= answered_share).and_then(|high| self.at(high));
            let high_ms = high.map(|(_, latency)| millis(latency));
            Some(LatencyQuantile { quantile, ms: millis(latency), low_ms: millis(low), high_ms, count })
        });
        points.collect()
    }
}

/// Returns the nanoseconds from an operation's scheduled send time to its end, or `None` if it was rejected.
pub(super) fn response_time_ns(history: &CompactHistory, entry_index: u32, timeout_ns: u64) -> Option<u64> {
    latency_since(history.intended_ns(entry_index), &history.entries()[entry_index as usize], timeout_ns)
}

/// Returns the nanoseconds from an operation's actual send time to its end, or `None` if it was rejected.
pub(super) fn service_time_ns(history: &CompactHistory, entry_index: u32, timeout_ns: u64) -> Option<u64> {
    let entry = &history.entries()[entry_index as usize];
    latency_since(entry.sent_ns, entry, timeout_ns)
}

/// Returns true if the client gave up waiting. An error that arrives sooner, such as a lost connection, leaves
/// the outcome unknown too, but has an exact latency.
pub(super) fn has_timed_out(entry: &CompactOperation, timeout_ns: u64) -> bool {
    // A timer may start just before the recorded send time, so a timeout can appear slightly shorter.
    entry.is_unknown() && entry.done_ns.saturating_sub(entry.sent_ns) >= timeout_ns - timeout_ns / 1000
}

fn latency_since(start_ns: u64, entry: &CompactOperation, timeout_ns: u64) -> Option<u64> {
    let elapsed_ns = (entry.done_ns != NEVER).then(|| entry.done_ns.saturating_sub(start_ns));
    match () {
        () if entry.is_rejected() => None,
        () if entry.is_unknown() => Some(elapsed_ns.unwrap_or(timeout_ns)),
        () => elapsed_ns,
    }
}
