//! Confidence intervals for correlated observations, by the method of batch means.
//!
//! A run is divided into consecutive batches. The variance is estimated from the differences between
//! neighboring batches (von Neumann et al., "The Mean Square Successive Difference", 1941). A burst therefore
//! counts as about one observation, while a long scripted fault, which every repetition of the run shares,
//! adds little uncertainty.

use serde::{Deserialize, Serialize};

use super::{LatencyDistribution, OperationLatencies};

/// The number of batches.
const BATCHES: usize = 20;

/// The degrees of freedom of the variance estimate: about two thirds of the number of differences. It must be
/// even.
const DEGREES_OF_FREEDOM: u32 = 12;

/// The critical values for which a summary stores intervals. They cover up to 800 simultaneous comparisons.
const CRITICAL_VALUES: [f64; 6] = [3.2, 3.6, 4.0, 4.5, 5.0, 6.0];

/// The relative precision of a [`LatencyDistribution`].
const LATENCY_PRECISION: f64 = 0.001;

/// Returns the two-sided critical value of Student's t-distribution for a variance from
/// [`batch_design_effect`]. `alpha` is the probability, between 0 and 1, that the interval misses.
#[must_use]
pub fn batch_critical_value(alpha: f64) -> f64 {
    // Abramowitz and Stegun, formula 26.7.4.
    let coverage = |t: f64| {
        let cos_squared = 1.0 / (1.0 + t * t / f64::from(DEGREES_OF_FREEDOM));
        let terms = (1..DEGREES_OF_FREEDOM / 2).rev().map(f64::from);
        libm::sqrt(1.0 - cos_squared) * terms.fold(1.0, |sum, k| 1.0 + sum * cos_squared * (1.0 - 0.5 / k))
    };
    let steps = std::iter::successors(Some(64.0), |step| Some(step / 2.0)).take(40);
    steps.fold(0.0, |t, step| if coverage(t + step) < 1.0 - alpha { t + step } else { t })
}

/// Returns the design effect of a proportion: the number of trials, at least 1, that carry the information of
/// one independent trial.
///
/// `counts` holds the hits and trials of consecutive parts of a run. Returns `None` if one of the 20 batches
/// has no trials.
pub fn batch_design_effect(counts: impl ExactSizeIterator<Item = (u64, u64)>) -> Option<f64> {
    Some(variance_ratio(successive_differences(counts)?.into_iter()))
}

/// Returns the [design effect](batch_design_effect) of the difference between two proportions, from the counts
/// of two runs over the same periods. Changes that both runs share cancel out.
#[must_use]
pub fn paired_design_effect(counts: [&[(u64, u64)]; 2]) -> Option<f64> {
    let [first, second] = counts.map(|counts| successive_differences(counts.iter().copied()));
    let pairs = first?.into_iter().zip(second?);
    Some(variance_ratio(pairs.map(|(first, second)| (second.0 - first.0, first.1 + second.1))))
}

/// Returns the changes of the proportion between batches, each with its variance for independent trials.
fn successive_differences(counts: impl ExactSizeIterator<Item = (u64, u64)>) -> Option<Vec<(f64, f64)>> {
    let parts = counts.len();
    let mut batches = [(0.0, 0.0); BATCHES];
    for (index, (hits, trials)) in counts.enumerate() {
        let batch = &mut batches[index * BATCHES / parts];
        *batch = (batch.0 + hits as f64, batch.1 + trials as f64);
    }
    let (hits, trials) = batches.iter().fold((0.0, 0.0), |sum, batch| (sum.0 + batch.0, sum.1 + batch.1));
    let variance = hits / trials * (1.0 - hits / trials);
    let differences = batches.array_windows().map(|[earlier, later]| {
        (later.0 / later.1 - earlier.0 / earlier.1, variance / earlier.1 + variance / later.1)
    });
    batches.iter().all(|batch| batch.1 > 0.0).then(|| differences.collect())
}

fn variance_ratio(differences: impl Iterator<Item = (f64, f64)>) -> f64 {
    let varying = differences.filter(|(_, variance)| *variance > 0.0);
    let squares = varying.map(|(difference, variance)| difference * difference / variance);
    (squares.sum::<f64>() / (BATCHES - 1) as f64).max(1.0)
}

/// Intervals of the median and the 99th percentile of response time, for comparisons between runs.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct LatencyIntervals {
    /// The intervals of gets, in ascending order of quantile and then of critical value.
    pub reads: Vec<QuantileInterval>,
    /// The intervals of puts and deletes, in ascending order of quantile and then of critical value.
    pub writes: Vec<QuantileInterval>,
}

/// A confidence interval of a latency quantile that allows for correlation (Woodruff, "Confidence Intervals
/// for Medians and Other Position Measures", 1952).
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct QuantileInterval {
    /// The quantile: 0.5 or 0.99.
    pub quantile: f64,
    /// The distance of the bounds' ranks from the quantile's rank, in standard errors.
    pub critical_value: f64,
    /// The lower bound, in milliseconds.
    pub low_ms: f64,
    /// The upper bound, in milliseconds; `None` if it lies beyond the slowest answered operation.
    pub high_ms: Option<f64>,
}

impl LatencyIntervals {
    /// Computes the intervals from the latencies of reads and writes in milliseconds, in recorded order.
    pub(super) fn new([reads, writes]: [Vec<f64>; 2], distributions: &OperationLatencies) -> Self {
        Self {
            reads: intervals(reads, &distributions.reads),
            writes: intervals(writes, &distributions.writes),
        }
    }
}

fn intervals(mut latencies: Vec<f64>, distribution: &LatencyDistribution) -> Vec<QuantileInterval> {
    let n = latencies.len() as f64;
    let standard_errors = [0.5, 0.99].map(|quantile| {
        let threshold = distribution.at(quantile)?.ms * (1.0 - LATENCY_PRECISION);
        let design_effect = batch_design_effect(latencies.iter().map(|ms| (u64::from(*ms >= threshold), 1)))?;
        Some((quantile, libm::sqrt(design_effect * quantile * (1.0 - quantile) / n)))
    });
    latencies.sort_unstable_by(f64::total_cmp);
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "rounds down; not negative")]
    let at_rank = |rank: f64| latencies.get(rank as usize).copied().filter(|_| rank >= 0.0);
    let intervals = standard_errors.into_iter().flatten().flat_map(|(quantile, error)| {
        CRITICAL_VALUES.map(|critical_value| {
            let high_rank = (quantile + critical_value * error) * n;
            let high = at_rank(high_rank).filter(|_| high_rank < n - distribution.censored as f64);
            QuantileInterval {
                quantile,
                critical_value,
                low_ms: at_rank((quantile - critical_value * error) * n - 1.0).unwrap_or(0.0),
                high_ms: high.map(|ms| ms * (1.0 + LATENCY_PRECISION)),
            }
        })
    });
    intervals.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn critical_values_match_the_published_table() {
        for (alpha, expected) in [(0.05, 2.179), (0.01, 3.055), (0.001, 4.318)] {
            assert!((batch_critical_value(alpha) - expected).abs() < 0.001, "{alpha}");
        }
    }

    #[test]
    fn a_burst_counts_as_about_one_observation() {
        let burst = (0..40).map(|part| (if part == 20 { 80 } else { 0 }, 100));
        assert!((80.0..90.0).contains(&batch_design_effect(burst).unwrap()));
        assert_eq!(batch_design_effect((0..50).map(|_| (2, 100))), Some(1.0));
        assert_eq!(batch_design_effect((0..19).map(|_| (2, 100))), None);
    }
}
