//! The metrics of a comparison, and the confidence intervals of their differences.

use chinwag_history::metrics::{LatencyDistribution, QuantileInterval, TimelineBucket};
use chinwag_history::statistics::{
    IntervalEstimate, Rate, batch_design_effect, is_among_timeouts, paired_design_effect, score_interval,
};
use serde::Serialize;

use super::ComparedRun;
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
    Rate(RateOverTime),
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
            Measurement::Rate(rate) => rate.total.rate,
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
                let mut rate = RateOverTime::new(summary, summary.stale.rate, |bucket| bucket.stale);
                rate.design_effect_by_key = summary.stale.blocks.map_or(1.0, |blocks| blocks.design_effect);
                return Measurement::Rate(rate);
            }
            Self::FailureRate => {
                return Measurement::Rate(RateOverTime::new(
                    summary,
                    summary.failed(),
                    TimelineBucket::failed,
                ));
            }
            Self::ReadP50Ms => (0.5, reads),
            Self::ReadP99Ms => (0.99, reads),
            Self::WriteP50Ms => (0.5, writes),
            Self::WriteP99Ms => (0.99, writes),
        };
        Measurement::Quantile { quantile, latency, intervals }
    }
}

/// A rate of one run, with the data that shows how its trials are correlated.
pub(super) struct RateOverTime {
    total: Rate,
    /// The hits and trials of each time bucket, over all consistency levels.
    counts: Vec<(u64, u64)>,
    bucket_ms: f64,
    /// The design effect of the block bootstrap, which detects correlation between the reads of one key.
    design_effect_by_key: f64,
}

impl RateOverTime {
    fn new(summary: &RunSummary, total: Rate, rate_of: fn(&TimelineBucket) -> Rate) -> Self {
        let mut counts: Vec<(u64, u64)> = Vec::new();
        for level in &summary.levels {
            counts.resize(counts.len().max(level.timeline.len()), (0, 0));
            for (sum, rate) in counts.iter_mut().zip(level.timeline.iter().map(rate_of)) {
                *sum = (sum.0.saturating_add(rate.count), sum.1.saturating_add(rate.n));
            }
        }
        Self { total, counts, bucket_ms: summary.bucket_ms, design_effect_by_key: 1.0 }
    }

    /// Returns the design effect of the difference from `other`, or `None` if a run is too short. Both runs get
    /// the same design effect, because a run with few hits may have missed the other run's bursts by chance.
    fn design_effect(&self, other: &Self) -> Option<f64> {
        let unpaired = |rate: &Self| {
            let filled: Vec<_> = rate.counts.iter().copied().filter(|count| count.1 > 0).collect();
            batch_design_effect(filled.into_iter())
        };
        let over_time = self.paired_with(other).or_else(|| Some(unpaired(self)?.max(unpaired(other)?)))?;
        Some(over_time.max(self.design_effect_by_key).max(other.design_effect_by_key))
    }

    /// Returns the paired design effect, or `None` if the runs do not cover the same periods.
    fn paired_with(&self, other: &Self) -> Option<f64> {
        if self.bucket_ms.total_cmp(&other.bucket_ms).is_ne() {
            return None;
        }
        let count = |rate: &Self, index: usize| rate.counts.get(index).copied().unwrap_or_default();
        let pairs = (0..self.counts.len().max(other.counts.len()))
            .map(|index| (count(self, index), count(other, index)));
        let (own, others): (Vec<_>, Vec<_>) = pairs.filter(|(own, other)| own.1 > 0 || other.1 > 0).unzip();
        paired_design_effect([&own, &others])
    }
}

impl Measurement<'_> {
    /// Returns whether the value falls among requests with an unknown outcome.
    fn is_lower_bound(&self) -> bool {
        let Self::Quantile { quantile, latency, .. } = self else { return false };
        is_among_timeouts(1.0 - quantile, latency.censored, latency.n)
    }

    /// Returns the confidence interval for a comparison with `other`. The upper bound may be infinite.
    fn interval(&self, other: &Self, critical_value: f64) -> Option<(f64, f64)> {
        match self {
            Self::Rate(rate) => {
                let Self::Rate(other) = other else { return None };
                let trials = rate.total.n as f64 / rate.design_effect(other)?;
                Some(score_interval(rate.total.rate?, trials, critical_value))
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
    /// `value - baseline`; `None` if either is missing, or is only a lower bound because of timeouts.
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
    /// Compares `run` with the baseline `first`.
    pub(super) fn new(
        metric: ComparedMetric,
        first: &RunSummary,
        run: &ComparedRun,
        critical_value: f64,
    ) -> Self {
        let [baseline, value] = [first, &run.summary].map(|summary| metric.value(summary));
        let difference = value.zip(baseline).map(|(value, baseline)| value - baseline);
        let [before, after] = [first, &run.summary].map(|summary| metric.measure(summary));
        let bounds = || {
            let baseline = IntervalEstimate::new(baseline?, before.interval(&after, critical_value)?);
            let difference =
                IntervalEstimate::new(value?, after.interval(&before, critical_value)?).minus(baseline);
            Some([difference.low, difference.high].map(|bound| bound.is_finite().then_some(bound)))
        };
        let [low, high] = bounds().unwrap_or_default();
        let verdict = match (low, high) {
            (Some(low), _) if low > 0.0 => DifferenceVerdict::Higher,
            (_, Some(high)) if high < 0.0 => DifferenceVerdict::Lower,
            (None, None) => DifferenceVerdict::TooLittleData,
            _ => DifferenceVerdict::NotSignificant,
        };
        let difference = difference.filter(|_| !before.is_lower_bound() && !after.is_lower_bound());
        Self { run: run.label.clone(), metric, baseline, value, difference, low, high, verdict }
    }
}
