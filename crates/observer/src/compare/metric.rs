//! The metrics of a comparison, and the confidence intervals of their differences.

use chinwag_history::metrics::LatencyPercentiles;
use chinwag_history::statistics::{PairedDifference, Proportion, Rate, average};
use serde::Serialize;

use super::ComparedRun;
use crate::summary::{Repetition, Repetitions, RunSummary};

/// The relative precision of a run's latency percentiles. Smaller differences may be rounding errors.
const LATENCY_PRECISION: f64 = 0.001;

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

    /// Returns the metric's value over the requests of all seeds of a run. Returns `None` if there are too few
    /// requests.
    #[must_use]
    pub fn value(self, summary: &RunSummary) -> Option<f64> {
        let seeds = summary.over_seeds();
        match self {
            Self::StaleRate => seeds.stale.rate,
            Self::FailureRate => seeds.failed.rate,
            _ => Some(self.percentile(&seeds.reads, &seeds.writes)?.0),
        }
    }

    pub(crate) fn is_rate(self) -> bool {
        matches!(self, Self::StaleRate | Self::FailureRate)
    }

    /// Returns true if the metric is a percentile that falls among timeouts with any seed.
    pub(super) fn is_lower_bound(self, summary: &RunSummary) -> bool {
        summary
            .over_seeds()
            .runs
            .iter()
            .any(|run| matches!(self.percentile(&run.reads, &run.writes), Some((_, true))))
    }

    pub(super) fn percentile(
        self,
        reads: &LatencyPercentiles,
        writes: &LatencyPercentiles,
    ) -> Option<(f64, bool)> {
        match self {
            Self::StaleRate | Self::FailureRate => None,
            Self::ReadP50Ms => reads.p50(),
            Self::ReadP99Ms => reads.p99(),
            Self::WriteP50Ms => writes.p50(),
            Self::WriteP99Ms => writes.p99(),
        }
    }

    fn percentiles(self, runs: &[Repetition]) -> Option<Vec<f64>> {
        runs.iter().map(|run| Some(self.percentile(&run.reads, &run.writes)?.0)).collect()
    }

    /// Computes `other` minus `baseline`, with an interval that misses with the probability `alpha`.
    fn difference(
        self,
        baseline: &[Repetition],
        other: &[Repetition],
        alpha: f64,
    ) -> Option<PairedDifference> {
        let of_rates = |rate: fn(&Repetition) -> Proportion| {
            let [baseline, other] =
                [baseline, other].map(|runs| Vec::from_iter(runs.iter().map(rate).map(Rate::from)));
            PairedDifference::of_rates(&baseline, &other, alpha)
        };
        match self {
            Self::StaleRate => of_rates(|run| run.stale),
            Self::FailureRate => of_rates(|run| run.failed),
            _ => {
                let baseline = self.percentiles(baseline)?;
                let found = PairedDifference::of_means(&baseline, &self.percentiles(other)?, alpha)?;
                let rounding = average(&baseline)? * LATENCY_PRECISION;
                Some(PairedDifference { low: found.low - rounding, high: found.high + rounding, ..found })
            }
        }
    }
}

/// Returns the repetitions of two runs, with the seeds that both have at the same positions.
fn pair_by_seed(summaries: [&RunSummary; 2]) -> [Vec<Repetition>; 2] {
    let [baseline, other] = summaries.map(|summary| summary.over_seeds().runs);
    [(&baseline, &other), (&other, &baseline)].map(|(runs, partners)| {
        let mut runs = runs.clone();
        runs.sort_by_cached_key(|run| partners.iter().all(|partner| partner.seed != run.seed));
        runs
    })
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
    /// `value - baseline` for a rate, and the mean difference between single seeds for a percentile. `None` if a seed
    /// has too few requests, or if a percentile is only a lower bound because of timeouts.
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
    /// Unknown: a run has fewer than [`Repetitions::MIN_SEEDS`] seeds.
    TooFewSeeds,
    /// Unknown: a seed has too few requests for the metric, or timeouts hide the percentile.
    TooLittleData,
}

impl MetricDifference {
    /// Compares `run` with the baseline `first`. The interval misses with the probability `alpha`.
    pub(super) fn new(metric: ComparedMetric, first: &RunSummary, run: &ComparedRun, alpha: f64) -> Self {
        let [baseline, value] = [first, &run.summary].map(|summary| metric.value(summary));
        let [is_baseline_exact, is_value_exact] =
            [first, &run.summary].map(|summary| !metric.is_lower_bound(summary));
        let [before, after] = pair_by_seed([first, &run.summary]);
        let has_enough_seeds = before.len().min(after.len()) >= Repetitions::MIN_SEEDS;
        let paired = metric.difference(&before, &after, alpha);
        let interval = if has_enough_seeds { paired } else { None };
        let low = interval.map(|it| it.low).filter(|_| is_baseline_exact);
        let high = interval.map(|it| it.high).filter(|_| is_value_exact);
        let verdict = match (low, high) {
            _ if !has_enough_seeds => DifferenceVerdict::TooFewSeeds,
            (Some(low), _) if low > 0.0 => DifferenceVerdict::Higher,
            (_, Some(high)) if high < 0.0 => DifferenceVerdict::Lower,
            (Some(_), Some(_)) => DifferenceVerdict::NotSignificant,
            _ => DifferenceVerdict::TooLittleData,
        };
        let difference =
            if is_baseline_exact && is_value_exact { paired.map(|it| it.difference) } else { None };
        Self { run: run.label.clone(), metric, baseline, value, difference, low, high, verdict }
    }
}
