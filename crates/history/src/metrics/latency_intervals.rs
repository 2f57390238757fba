//! Confidence intervals of latency quantiles that allow for correlated requests.

use serde::{Deserialize, Serialize};

use super::{LatencyDistribution, OperationLatencies};
use crate::statistics::batch_design_effect;

/// The critical values for which a summary stores intervals. They cover up to 800 simultaneous comparisons.
const CRITICAL_VALUES: [f64; 6] = [3.2, 3.6, 4.0, 4.5, 5.0, 6.0];

/// The relative precision of a [`LatencyDistribution`].
const LATENCY_PRECISION: f64 = 0.001;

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
