//! t-visibility (Bailis et al., "Probabilistically Bounded Staleness for Practical Partial Quorums", 2012):
//! the probability that a read sent `t` after a write's acknowledgement is fresh.
//!
//! The curve is valid only for probes, whose key is not written again before their read. In other workloads, each
//! overwrite would restart `t`, so that a replica which is a minute behind would appear only at short times.
//!
//! Each read shows only whether a write was visible at one time. The maximum likelihood estimate of the curve
//! from such data is the isotonic regression of the individual reads (Ayer et al., "An Empirical Distribution
//! Function for Sampling with Incomplete Information", 1955).

use serde::{Deserialize, Serialize};

use super::{ReadVerdict, count, millis};
use crate::statistics::{Rate, isotonic, supports_quantile};

mod interval;

use interval::plausible_crossings;

/// The number of batches of reads that count as independent: periods of one run, or groups of whole runs.
const BATCHES: usize = 20;

/// The probabilities of a fresh read whose times are reported.
const TARGETS: [f64; 4] = [0.5, 0.9, 0.99, 0.999];

/// Bins per factor of ten in `t`.
const BINS_PER_DECADE: i32 = 5;

/// The decades of `t` in seconds. The first bin holds every `t` below 10 µs, and the last every `t` from 1000
/// s on.
const DECADES: std::ops::Range<i32> = -5..3;

/// The probability of a fresh read as a function of `t`, the time since the last write.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct VisibilityCurve {
    /// The non-empty bins, in ascending order of `t`.
    pub bins: Vec<VisibilityBin>,
    /// The times at which the fitted probability reaches 50, 90, 99 and 99.9 %.
    pub reached: Vec<VisibilityThreshold>,
}

/// The reads whose `t` lies in one range. Bins serve only to plot the curve.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct VisibilityBin {
    /// The mean `t` of the reads, in milliseconds.
    pub mean_ms: f64,
    /// The rate of fresh reads.
    pub fresh: Rate,
    /// The fitted probability of a fresh read at `mean_ms`.
    pub fit: f64,
}

/// The time at which the probability of a fresh read reaches a target, with its 95 % confidence interval.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct VisibilityThreshold {
    /// The target probability.
    pub probability: f64,
    /// The time in milliseconds: halfway between the last read whose fit is below the target and the next
    /// read. `None` unless the interval has both bounds.
    pub t_ms: Option<f64>,
    /// The lower bound in milliseconds. `None` if even the earliest reads may meet the target.
    pub low_ms: Option<f64>,
    /// The upper bound in milliseconds. `None` if even the latest reads may miss the target, or if the reads
    /// followed [too few writes](supports_quantile).
    pub high_ms: Option<f64>,
}

/// The individual reads to which a [`VisibilityCurve`] is fitted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VisibilitySamples {
    reads: Vec<PackedRead>,
    /// The number of distinct writes that the reads followed.
    writes: u64,
    /// The acknowledgment time of the write that the last recorded read followed, in nanoseconds.
    last_write_ns: Option<u64>,
}

/// A read's `t` in nanoseconds, its batch and its freshness in one word, which sorts by `t`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct PackedRead(u64);

impl PackedRead {
    /// The number of combinations of a batch and a freshness.
    const LABELS: u64 = 2 * BATCHES as u64;

    /// Packs a read. `t_ns` is clamped to about 14 years, and `batch` wraps around.
    fn new(t_ns: u64, batch: u64, is_fresh: bool) -> Self {
        let t_ns = t_ns.min(u64::MAX / Self::LABELS - 1);
        Self(t_ns * Self::LABELS + (2 * batch) % Self::LABELS + u64::from(is_fresh))
    }

    fn t_ns(self) -> u64 {
        self.0 / Self::LABELS
    }

    fn batch(self) -> usize {
        usize::try_from(self.0 % Self::LABELS / 2).unwrap_or_default()
    }

    fn is_fresh(self) -> bool {
        self.0 % 2 == 1
    }
}

impl VisibilitySamples {
    /// Records a read of a history that ends at `end_ns`, if the read followed a write and overlapped none. The
    /// reads that follow one write must be recorded consecutively.
    pub fn add(&mut self, read: &ReadVerdict, end_ns: u64) {
        let (Some(t_ns), false) = (read.since_write_ns, read.contended) else { return };
        let write_ns = read.sent_ns.saturating_sub(t_ns);
        self.writes += u64::from(self.last_write_ns.replace(write_ns) != Some(write_ns));
        self.reads.push(PackedRead::new(t_ns, write_ns / (end_ns / BATCHES as u64 + 1), read.missing == 0));
    }

    /// Pools runs with different seeds. The intervals of the pool allow for the variation between its runs.
    #[must_use]
    pub fn pool(runs: &[&Self]) -> Self {
        if let [only] = runs {
            return (*only).clone();
        }
        let mut pooled = Self::default();
        for (batch, run) in (0..).zip(runs) {
            pooled.writes = pooled.writes.saturating_add(run.writes);
            pooled
                .reads
                .extend(run.reads.iter().map(|read| PackedRead::new(read.t_ns(), batch, read.is_fresh())));
        }
        pooled
    }

    /// Fits the curve to the reads.
    #[must_use]
    pub fn curve(&self) -> VisibilityCurve {
        let mut reads = self.reads.clone();
        reads.sort_unstable();
        let points = Vec::from_iter(reads.chunk_by(|one, next| one.t_ns() == next.t_ns()));
        let weighted_rate =
            |point: &&[PackedRead]| (fresh_count(point) as f64 / point.len() as f64, point.len() as f64);
        let fit = isotonic(&Vec::from_iter(points.iter().map(weighted_rate)));
        let time_ms = |index: usize| Some(millis(points.get(index)?[0].t_ns()));

        let threshold = |probability| {
            let crossing = fit.partition_point(|&fitted| fitted < probability);
            let (first, last) = plausible_crossings(&points, crossing, probability);
            let low_ms = first.checked_sub(1).and_then(time_ms);
            let high_ms = time_ms(last).filter(|_| supports_quantile(self.writes, probability));
            let t_ms =
                low_ms.and(high_ms).and_then(|_| Some(time_ms(crossing - 1)?.midpoint(time_ms(crossing)?)));
            VisibilityThreshold { probability, t_ms, low_ms, high_ms }
        };
        let bin = |reads: &[PackedRead]| {
            let mean_ns =
                reads.iter().map(|read| u128::from(read.t_ns())).sum::<u128>() / reads.len() as u128;
            VisibilityBin {
                mean_ms: mean_ns as f64 / 1e6,
                fresh: Rate::new(fresh_count(reads), reads.len() as u64),
                fit: fit[points.partition_point(|point| u128::from(point[0].t_ns()) < mean_ns)],
            }
        };
        let edges = bin_edges();
        let bin_index = |read: &PackedRead| edges.partition_point(|&edge| edge <= read.t_ns());
        VisibilityCurve {
            bins: reads.chunk_by(|one, next| bin_index(one) == bin_index(next)).map(bin).collect(),
            reached: TARGETS.map(threshold).into(),
        }
    }
}

fn fresh_count(reads: &[PackedRead]) -> u64 {
    count(reads.iter().map(|read| read.is_fresh()))
}

/// Returns the lower bounds of all bins in nanoseconds: 0, and then five per decade from 10 µs on.
pub(crate) fn bin_edges() -> Vec<u64> {
    let steps = DECADES.start * BINS_PER_DECADE..=DECADES.end * BINS_PER_DECADE;
    let edge = |step: i32| {
        let nanoseconds = libm::round(1e9 * libm::pow(10.0, f64::from(step) / f64::from(BINS_PER_DECADE)));
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "rounded, and from 1e4 to 1e12"
        )]
        let nanoseconds = nanoseconds as u64;
        nanoseconds
    };
    std::iter::once(0).chain(steps.map(edge)).collect()
}
