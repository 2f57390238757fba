//! t-visibility (Bailis et al., "Probabilistically Bounded Staleness for Practical Partial Quorums", 2012):
//! the probability that a read sent `t` after the key's latest acknowledged write is fresh. Reads that are
//! concurrent with a write to their key are reported separately, because an overwrite shortens the wait.

use serde::{Deserialize, Serialize};

use super::millis;
use crate::statistics::{Rate, isotonic, supports_quantile};

/// The probabilities of a fresh read whose times are reported.
const TARGETS: [f64; 4] = [0.5, 0.9, 0.99, 0.999];

/// Bins per factor of ten in `t`.
const BINS_PER_DECADE: i32 = 5;

/// The decades of `t` in seconds. The first bin holds every `t` below 10 µs, and the last every `t` from 1000
/// s on.
const DECADES: std::ops::Range<i32> = -5..3;

/// The t-visibility curves of one consistency level.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct TVisibility {
    /// The curve of reads without a concurrent write to their key.
    pub uncontended: VisibilityCurve,
    /// The curve of reads with a concurrent write to their key.
    pub contended: VisibilityCurve,
}

/// The probability of a fresh read as a function of `t`, the time since the last write.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct VisibilityCurve {
    /// The non-empty bins, in ascending order of `t`.
    pub bins: Vec<VisibilityBin>,
    /// The times at which the fitted probability reaches 50, 90, 99 and 99.9 %.
    pub reached: Vec<VisibilityThreshold>,
}

/// The reads whose `t` lies in one range.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct VisibilityBin {
    /// The lower bound of the range, in milliseconds.
    pub from_ms: f64,
    /// The largest `t` of a read in the bin, in milliseconds.
    pub longest_ms: f64,
    /// The rate of fresh reads.
    pub fresh: Rate,
    /// The probability according to the isotonic regression over all bins.
    pub fit: f64,
}

/// The time at which the probability of a fresh read reaches a target.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct VisibilityThreshold {
    /// The target probability.
    pub probability: f64,
    /// The largest `t` in the first bin whose fit reaches the target, in milliseconds. `None` if no bin does,
    /// if that bin has [too few reads](supports_quantile), or if it is the earliest bin, whose `t` shows only
    /// when reads were sent.
    pub t_ms: Option<f64>,
    /// An upper bound of the time, in milliseconds: the `t` by which enough reads had met the target. `None`
    /// if the fit does not reach the target, or if too few reads follow.
    pub at_most_ms: Option<f64>,
    /// The rate of fresh reads in the bins whose fit reaches the target.
    pub fresh_beyond: Rate,
}

/// Accumulates reads in logarithmic bins of `t`.
#[derive(Debug, Clone)]
pub(crate) struct VisibilityHistogram {
    edges: Vec<u64>,
    /// For each bin: the number of reads, the number of fresh reads, and the largest `t`.
    filled: Vec<(u64, u64, u64)>,
}

impl Default for VisibilityHistogram {
    fn default() -> Self {
        let edges = bin_edges();
        Self { filled: vec![(0, 0, 0); edges.len()], edges }
    }
}

impl VisibilityHistogram {
    /// Records a read with its `t` in nanoseconds.
    pub(crate) fn add(&mut self, t: u64, fresh: bool) {
        let at = self.edges.partition_point(|&edge| edge <= t) - 1;
        let (n, fresh_n, longest) = &mut self.filled[at];
        *n += 1;
        *fresh_n += u64::from(fresh);
        *longest = t.max(*longest);
    }

    /// Fits the curve to the recorded reads.
    pub(crate) fn curve(&self) -> VisibilityCurve {
        let filled =
            self.edges.iter().copied().zip(self.filled.iter().copied()).filter(|(_, (n, ..))| *n > 0);
        let mut bins: Vec<VisibilityBin> = filled
            .map(|(from, (n, fresh, longest))| VisibilityBin {
                from_ms: millis(from),
                longest_ms: millis(longest),
                fresh: Rate::new(fresh, n),
                fit: 0.0,
            })
            .collect();
        let points: Vec<(f64, f64)> = bins
            .iter()
            .map(|bin| (bin.fresh.count as f64 / bin.fresh.n as f64, bin.fresh.n as f64))
            .collect();
        for (bin, fit) in bins.iter_mut().zip(isotonic(&points)) {
            bin.fit = fit;
        }
        VisibilityCurve {
            reached: TARGETS.iter().map(|&chance| VisibilityThreshold::find(&bins, chance)).collect(),
            bins,
        }
    }
}

impl VisibilityThreshold {
    fn find(bins: &[VisibilityBin], probability: f64) -> Self {
        let from = bins.partition_point(|bin| bin.fit < probability);
        let sum = |of: fn(&VisibilityBin) -> u64| bins[from..].iter().map(of).sum();
        let mut reads = 0;
        let supported = (from..bins.len()).find(|&index| {
            reads += bins[index].fresh.n;
            supports_quantile(reads, probability)
        });
        let at_most_ms = supported.map(|index| bins[index].longest_ms);
        Self {
            probability,
            t_ms: at_most_ms.filter(|_| from > 0 && supported == Some(from)),
            at_most_ms,
            fresh_beyond: Rate::new(sum(|bin| bin.fresh.count), sum(|bin| bin.fresh.n)),
        }
    }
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
