//! The metrics of a comparison, and the confidence intervals of their differences.

use std::collections::BTreeMap;

use serde::Serialize;

use super::ComparedRun;
use crate::metrics::{
    LatencyDistribution, QuantileInterval, Rate, TimelineBucket, batch_design_effect, score_interval,
};
use crate::summary::RunSummary;

/// A metric that runs are compared by. Rates are fractions, and response times are in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ComparedMetric {
    /// The fraction of answered reads that were stale.
    StaleRate,
    /// The fraction of requests that were rejected or whose outcome is unknown.
    FailureRate,
    /// The median response time of reads.
    ReadP50Ms,
    /// The 99th percentile of the response time of reads.
    ReadP99Ms,
    /// The median response time of writes.
    WriteP50Ms,
    /// The 99th percentile of the response time of writes.
    WriteP99Ms,
}

/// The data of one metric in one run.
pub(super) enum Measurement<'a> {
    Rate { rate: Rate, design_effect: Option<f64> },
    Quantile { quantile: f64, latency: &'a LatencyDistribution, intervals: &'a [QuantileInterval] },
}

impl ComparedMetric {
    /// All metrics, in the order in which they are shown.
    pub const ALL: [Self; 6] = [
        Self::StaleRate,
        Self::FailureRate,
        Self::ReadP50Ms,
        Self::ReadP99Ms,
        Self::WriteP50Ms,
        Self::WriteP99Ms,
    ];

    /// Returns the metric's value in a run, or `None` if the run has too few operations.
    #[must_use]
    pub fn value(self, summary: &RunSummary) -> Option<f64> {
        match self.measure(summary) {
            Measurement::Rate { rate, .. } => rate.rate,
            Measurement::Quantile { quantile, latency, .. } => latency.at(quantile).map(|point| point.ms),
        }
    }

    pub(crate) fn is_rate(self) -> bool {
        matches!(self, Self::StaleRate | Self::FailureRate)
    }

    pub(super) fn measure(self, summary: &RunSummary) -> Measurement<'_> {
        let reads = (&summary.latency.reads, &summary.latency_intervals.reads);
        let writes = (&summary.latency.writes, &summary.latency_intervals.writes);
        let (quantile, (latency, intervals)) = match self {
            Self::StaleRate => {
                // The block bootstrap also detects correlation between the reads of one key.
                let by_key = summary.stale.blocks.map_or(1.0, |blocks| blocks.design_effect);
                let design_effect = design_effect(summary, |bucket| bucket.stale).map(|it| it.max(by_key));
                return Measurement::Rate { rate: summary.stale.rate, design_effect };
            }
            Self::FailureRate => {
                let rate = Rate::new(summary.errors.saturating_add(summary.unknown), summary.operations);
                return Measurement::Rate {
                    rate,
                    design_effect: design_effect(summary, TimelineBucket::failed),
                };
            }
            Self::ReadP50Ms => (0.5, reads),
            Self::ReadP99Ms => (0.99, reads),
            Self::WriteP50Ms => (0.5, writes),
            Self::WriteP99Ms => (0.99, writes),
        };
        Measurement::Quantile { quantile, latency, intervals }
    }
}

/// Returns the design effect of a rate over the timelines of all levels, or `None` if the run is too short.
fn design_effect(summary: &RunSummary, rate_of: fn(&TimelineBucket) -> Rate) -> Option<f64> {
    let mut counts: BTreeMap<usize, (u64, u64)> = BTreeMap::new();
    let rates = summary.levels.iter().flat_map(|level| level.timeline.iter().map(rate_of).enumerate());
    for (index, rate) in rates.filter(|(_, rate)| rate.n > 0) {
        let sum = counts.entry(index).or_default();
        *sum = (sum.0.saturating_add(rate.count), sum.1.saturating_add(rate.n));
    }
    batch_design_effect(counts.into_values())
}

impl Measurement<'_> {
    /// Returns the confidence interval for a comparison with `other`. The upper bound may be infinite.
    fn interval(&self, other: &Self, critical_value: f64) -> Option<(f64, f64)> {
        match *self {
            Self::Rate { rate, design_effect } => {
                let mut design_effect = design_effect?;
                // A run with a lower rate may have missed the other run's bursts by chance. Its own data
                // cannot show that, so assume that its hits are at least as clustered.
                if let Self::Rate { rate: higher, design_effect: Some(effect) } = *other
                    && higher.rate > rate.rate
                {
                    design_effect = design_effect.max(effect);
                }
                Some(score_interval(rate.rate?, rate.n as f64 / design_effect, critical_value))
            }
            Self::Quantile { quantile, intervals, .. } => {
                let mut of_quantile =
                    intervals.iter().filter(|interval| (interval.quantile - quantile).abs() < 1e-9);
                let interval = of_quantile.find(|interval| interval.critical_value >= critical_value)?;
                Some((interval.low_ms, interval.high_ms.unwrap_or(f64::INFINITY)))
            }
        }
    }
}

/// The difference of one metric between a run and the baseline, in the metric's unit.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct MetricDifference {
    /// The label of the run.
    pub run: String,
    /// The metric.
    pub metric: ComparedMetric,
    /// The baseline's value; `None` if it has too few operations.
    pub baseline: Option<f64>,
    /// The run's value; `None` if it has too few operations.
    pub value: Option<f64>,
    /// `value - baseline`.
    pub difference: Option<f64>,
    /// The lower confidence bound of the difference; `None` if the data gives no bound.
    pub low: Option<f64>,
    /// The upper confidence bound of the difference; `None` if the data gives no bound.
    pub high: Option<f64>,
    /// Whether the difference is significant.
    pub verdict: DifferenceVerdict,
}

/// The conclusion that the confidence interval of a difference allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DifferenceVerdict {
    /// The run's value is significantly lower than the baseline's.
    Lower,
    /// The run's value is significantly higher than the baseline's.
    Higher,
    /// The interval includes zero. The values may still differ.
    NotSignificant,
    /// The data gives no bound on the difference.
    TooLittleData,
}

impl MetricDifference {
    /// Combines the intervals of both runs by the method of variance estimates recovery (Zou and Donner,
    /// "Construction of confidence limits about effect measures", 2008), which preserves their asymmetry.
    pub(super) fn new(
        metric: ComparedMetric,
        first: &RunSummary,
        run: &ComparedRun,
        critical_value: f64,
    ) -> Self {
        let [baseline, value] = [first, &run.summary].map(|summary| metric.value(summary));
        let difference = value.zip(baseline).map(|(value, baseline)| value - baseline);
        let bounds = || {
            let [before, after] = [first, &run.summary].map(|summary| metric.measure(summary));
            let (baseline_low, baseline_high) = before.interval(&after, critical_value)?;
            let (low, high) = after.interval(&before, critical_value)?;
            let bounds = [
                difference? - libm::hypot(value? - low, baseline_high - baseline?),
                difference? + libm::hypot(high - value?, baseline? - baseline_low),
            ];
            Some(bounds.map(|bound| bound.is_finite().then_some(bound)))
        };
        let [low, high] = bounds().unwrap_or_default();
        let verdict = match (low, high) {
            (Some(low), _) if low > 0.0 => DifferenceVerdict::Higher,
            (_, Some(high)) if high < 0.0 => DifferenceVerdict::Lower,
            (None, None) => DifferenceVerdict::TooLittleData,
            _ => DifferenceVerdict::NotSignificant,
        };
        Self { run: run.label.clone(), metric, baseline, value, difference, low, high, verdict }
    }
}
