//! The difference of one measure between two runs, and its confidence interval.

use chinwag_history::statistics::{PairedDifference, average};
use serde::Serialize;

use super::ComparedRun;
use crate::measures::{Figure, Measure, ResultTable};

/// The fraction of a time below which a difference does not count. Simulated times often have no variance at all.
const TIME_PRECISION: f64 = 0.001;

/// The difference of one measure between a run and the baseline, in the measure's unit.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct MetricDifference {
    /// The label of the run.
    pub run: String,
    /// The measure.
    pub measure: Measure,
    /// The index of the phase, or `None` for the whole run.
    pub phase: Option<usize>,
    /// The baseline's value; `None` if it has too few operations.
    pub baseline: Option<f64>,
    /// The run's value; `None` if it has too few operations.
    pub value: Option<f64>,
    /// The means of the seeds' values of the baseline and of the run. `None` for a rate, and without a `difference`.
    pub seed_means: Option<[f64; 2]>,
    /// `value - baseline` for a rate, and otherwise the difference of `seed_means`. `None` if a seed
    /// has too few requests, or if a time is only a lower bound.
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
    /// Unknown: a run has fewer than [`ResultTable::MIN_SEEDS`] seeds.
    TooFewSeeds,
    /// Unknown: a seed has too few requests for the measure, or timeouts hide the percentile.
    TooLittleData,
}

impl MetricDifference {
    /// Compares `run` with the baseline `first`. The interval misses with the probability `alpha`.
    pub(super) fn new(
        (measure, phase): (Measure, Option<usize>),
        first: &ResultTable,
        run: &ComparedRun,
        alpha: f64,
    ) -> Self {
        let tables = [first, &run.summary.results];
        let [baseline, value] = tables.map(|table| table.all_seeds.get(measure, phase)?.value);
        let [before, after] = pair_by_seed(tables, measure, phase);
        let [is_baseline_exact, is_value_exact] =
            [&before, &after].map(|seeds| seeds.iter().all(|figure| !figure.is_lower_bound));
        let has_enough_seeds = tables.iter().all(|table| table.has_enough_seeds());
        let paired = paired_difference(measure, &before, &after, alpha);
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
        let means = || Some([average(&values(&before)?)?, average(&values(&after)?)?]);
        let seed_means = means().filter(|_| !measure.is_rate() && difference.is_some());
        Self {
            run: run.label.clone(),
            measure,
            phase,
            baseline,
            value,
            seed_means,
            difference,
            low,
            high,
            verdict,
        }
    }
}

/// Returns the figure of each seed of two runs, with the seeds that both have at the same positions.
fn pair_by_seed(
    [baseline, other]: [&ResultTable; 2],
    measure: Measure,
    phase: Option<usize>,
) -> [Vec<Figure>; 2] {
    [(baseline, other), (other, baseline)].map(|(table, partner)| {
        let mut seeds = Vec::from_iter(&table.seeds);
        seeds.sort_by_cached_key(|own| partner.seeds.iter().all(|other| other.seed != own.seed));
        seeds.into_iter().map(|seed| seed.figures.get(measure, phase).unwrap_or_default()).collect()
    })
}

/// Returns the value of each seed, or `None` if a seed has none.
fn values(seeds: &[Figure]) -> Option<Vec<f64>> {
    seeds.iter().map(|figure| figure.value).collect()
}

/// Computes `other` minus `baseline`, with an interval that misses with the probability `alpha`.
fn paired_difference(
    measure: Measure,
    baseline: &[Figure],
    other: &[Figure],
    alpha: f64,
) -> Option<PairedDifference> {
    if measure.is_rate() {
        let [baseline, other] = [baseline, other].map(|seeds| Vec::from_iter(seeds.iter().map(Figure::rate)));
        return PairedDifference::of_rates(&baseline, &other, alpha);
    }
    let baseline = values(baseline)?;
    let found = PairedDifference::of_means(&baseline, &values(other)?, alpha)?;
    let precision = average(&baseline)? * TIME_PRECISION;
    Some(PairedDifference { low: found.low - precision, high: found.high + precision, ..found })
}
