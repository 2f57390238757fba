//! The statistics of a whole sweep: the staleness at each value of each setting, and the latency cost of each
//! choice of N, R and W. Runs with the same seed are correlated across configurations, so each seed counts as
//! one sample, and two values are compared seed by seed.

use super::{PointResult, Sweep};
use crate::metrics::Rate;

/// The summary of a sweep.
#[derive(Debug, Clone, PartialEq)]
pub struct SweepSummary {
    /// The fraction of all successful reads that were stale.
    pub stale: Rate,
    /// Each choice of node count, N, R and W, aggregated over all other settings. There is only one if none
    /// of these four is swept.
    pub choices: Vec<QuorumChoice>,
    /// The effect of each setting that has several values.
    pub effects: Vec<SettingEffect>,
}

/// The staleness and latency of one choice of N, R and W.
#[derive(Debug, Clone, PartialEq)]
pub struct QuorumChoice {
    /// A label with N, R and W, and the number of nodes if that is swept.
    pub name: String,
    /// The fraction of stale reads.
    pub stale: Rate,
    /// The latency of a read plus the write that follows it, in milliseconds. `None` if all operations were
    /// rejected.
    pub round_ms: Option<MeanEstimate>,
    /// True if the choice is Pareto-optimal: no other is at least as good in both staleness and latency, and
    /// better in one.
    pub is_pareto_optimal: bool,
}

/// The effect of one setting on staleness.
#[derive(Debug, Clone, PartialEq)]
pub struct SettingEffect {
    /// The name of the setting.
    pub key: &'static str,
    /// The results for each value, in the order of the file. All values are compared over the same other
    /// settings: combinations that are valid for only some of the values are excluded.
    pub values: Vec<SettingValue>,
}

/// The staleness at one value of a setting.
#[derive(Debug, Clone, PartialEq)]
pub struct SettingValue {
    /// The value, formatted for display.
    pub value: String,
    /// The fraction of stale reads, over all other settings.
    pub stale: Rate,
    /// The fraction of reads that failed.
    pub unanswered: f64,
    /// The increase in the fraction of stale reads over the previous value.
    pub increase: Option<PairedDifference>,
}

/// The paired difference in staleness between two values of a setting.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct PairedDifference {
    /// The mean difference over the seeds, as a fraction of reads.
    pub mean: MeanEstimate,
    /// The number of pairs of runs that differ only in the setting.
    pub pairs: usize,
}

/// The mean of independent samples, with its 95 % confidence interval from Student's t-distribution.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct MeanEstimate {
    /// The mean.
    pub mean: f64,
    /// The lower bound of the interval.
    pub low: f64,
    /// The upper bound of the interval.
    pub high: f64,
}

impl SweepSummary {
    /// Summarizes the results of all configurations of a sweep, which may be in any order.
    #[must_use]
    pub fn of(sweep: &Sweep, outcomes: &[PointResult]) -> Self {
        let position = |outcome: &&PointResult| {
            sweep.configurations.iter().position(|point| *point == outcome.configuration)
        };
        let mut all: Vec<&PointResult> = outcomes.iter().collect();
        all.sort_by_cached_key(position);
        let effects = sweep.swept.iter().map(|&key| SettingEffect::of(key, &sweep.swept, &all));
        Self { stale: stale_rate(&all), choices: choices(&sweep.swept, &all), effects: effects.collect() }
    }
}

/// Groups the results by the key that `by` returns, in the order of first appearance.
fn group_by<'a>(
    outcomes: &[&'a PointResult],
    by: impl Fn(&PointResult) -> String,
) -> Vec<(String, Vec<&'a PointResult>)> {
    let mut groups: Vec<(String, Vec<&PointResult>)> = Vec::new();
    for &outcome in outcomes {
        let name = by(outcome);
        match groups.iter_mut().find(|(key, _)| *key == name) {
            Some((_, group)) => group.push(outcome),
            None => groups.push((name, vec![outcome])),
        }
    }
    groups
}

fn choices(swept: &[&str], outcomes: &[&PointResult]) -> Vec<QuorumChoice> {
    let name = |outcome: &PointResult| {
        let point = &outcome.configuration;
        let [r, w] = [point.r, point.w].map(|level| {
            level
                .required_responses(point.n.into())
                .map_or_else(|| level.to_string(), |count| count.to_string())
        });
        let nodes =
            if swept.contains(&"nodes") { format!(", {} members", point.nodes) } else { String::new() };
        format!("N={} R={r} W={w}{nodes}", point.n)
    };
    let mut choices: Vec<QuorumChoice> = group_by(outcomes, name)
        .into_iter()
        .map(|(name, group)| QuorumChoice {
            name,
            stale: stale_rate(&group),
            round_ms: round_latency(&group),
            is_pareto_optimal: false,
        })
        .collect();
    let costs: Vec<(f64, f64)> = choices.iter().map(QuorumChoice::costs).collect();
    for (choice, own) in choices.iter_mut().zip(&costs) {
        let dominates = |other: &(f64, f64)| other.0 <= own.0 && other.1 <= own.1 && other != own;
        choice.is_pareto_optimal = !costs.iter().any(dominates);
    }
    choices
}

impl QuorumChoice {
    /// Returns the staleness and the latency. A missing measurement counts as the worst possible value.
    fn costs(&self) -> (f64, f64) {
        (self.stale.rate.unwrap_or(1.0), self.round_ms.map_or(f64::INFINITY, |it| it.mean))
    }
}

impl SettingEffect {
    fn of(key: &'static str, swept: &[&'static str], outcomes: &[&PointResult]) -> Self {
        let others = |outcome: &PointResult| {
            let others = swept
                .iter()
                .filter(|setting| **setting != key)
                .map(|setting| outcome.configuration.setting(setting));
            others.collect::<Vec<_>>().join("\n")
        };
        let value = |outcome: &PointResult| outcome.configuration.setting(key);
        let count = group_by(outcomes, value).len();
        let complete = group_by(outcomes, others).into_iter().filter(|(_, group)| group.len() == count);
        let compared: Vec<&PointResult> = complete.flat_map(|(_, group)| group).collect();
        let mut values: Vec<SettingValue> = Vec::new();
        let mut before: Option<Vec<&PointResult>> = None;
        for (value, group) in group_by(&compared, value) {
            let increase = before.and_then(|before| PairedDifference::of(&before, &group));
            values.push(SettingValue {
                value,
                stale: stale_rate(&group),
                unanswered: unanswered(&group),
                increase,
            });
            before = Some(group);
        }
        Self { key, values }
    }
}

impl PairedDifference {
    /// Computes how much staler `other` is than `one`. The results of the two groups are paired by position.
    fn of(one: &[&PointResult], other: &[&PointResult]) -> Option<Self> {
        let rate = |outcome: &PointResult, seed: usize| {
            outcome.runs.get(seed).filter(|run| run.reads > 0).map(|run| run.stale as f64 / run.reads as f64)
        };
        let seeds = one.first()?.runs.len();
        let mut pairs = 0;
        let by_seed: Vec<f64> = (0..seeds)
            .filter_map(|seed| {
                let both = one.iter().zip(other).filter_map(|(a, b)| Some(rate(b, seed)? - rate(a, seed)?));
                let differences: Vec<f64> = both.collect();
                pairs += differences.len();
                average(&differences)
            })
            .collect();
        let mut mean = MeanEstimate::of(&by_seed)?;
        if by_seed.iter().all(|it| *it == 0.0) {
            // Identical results on all seeds give an interval of zero width, which would overstate the
            // certainty.
            let one = stale_rate(one);
            let other = stale_rate(other);
            (mean.low, mean.high) = (other.low - one.high, other.high - one.low);
        }
        Some(Self { mean, pairs })
    }
}

/// Returns the fraction of successful reads that were stale.
pub(super) fn stale_rate(outcomes: &[&PointResult]) -> Rate {
    pool_over_seeds(&by_seed(outcomes, |runs| {
        Some(Rate::new(runs.iter().map(|run| run.stale).sum(), runs.iter().map(|run| run.reads).sum()))
    }))
}

/// Pools the rates of several runs with one seed each. The trials within a run are correlated, so the 95 %
/// confidence interval is the wider of two: the interval for independent trials, and Student's interval with
/// each run as one sample.
#[must_use]
pub fn pool_over_seeds(runs: &[Rate]) -> Rate {
    let rate = Rate::new(runs.iter().map(|run| run.count).sum(), runs.iter().map(|run| run.n).sum());
    let shares: Vec<f64> = runs.iter().filter_map(|run| run.rate).collect();
    let (Some(share), Some(mean)) = (rate.rate, MeanEstimate::of(&shares)) else { return rate };
    let half_width = (mean.high - mean.low) / 2.0;
    Rate {
        low: rate.low.min(share - half_width).max(0.0),
        high: rate.high.max(share + half_width).min(1.0),
        ..rate
    }
}

/// Returns the fraction of reads that failed.
fn unanswered(outcomes: &[&PointResult]) -> f64 {
    let runs = || outcomes.iter().flat_map(|it| &it.runs);
    let unanswered: u64 = runs().map(|run| run.unanswered).sum();
    unanswered as f64 / runs().map(|run| run.reads + run.unanswered).sum::<u64>().max(1) as f64
}

/// Returns the latency of a read plus the write that follows it, in milliseconds.
pub(super) fn round_latency(outcomes: &[&PointResult]) -> Option<MeanEstimate> {
    MeanEstimate::of(&by_seed(outcomes, |runs| {
        average(&runs.iter().filter_map(|run| run.round_ms).collect::<Vec<_>>())
    }))
}

/// Computes one value per seed, from all runs with that seed.
fn by_seed<T>(outcomes: &[&PointResult], of: impl Fn(&[&super::SweepRun]) -> Option<T>) -> Vec<T> {
    let seeds = outcomes.first().map_or(0, |it| it.runs.len());
    let runs = |seed: usize| outcomes.iter().filter_map(|it| it.runs.get(seed)).collect::<Vec<_>>();
    (0..seeds).filter_map(|seed| of(&runs(seed))).collect()
}

pub(super) fn average(values: &[f64]) -> Option<f64> {
    (!values.is_empty()).then(|| values.iter().sum::<f64>() / values.len() as f64)
}

impl MeanEstimate {
    /// Returns `None` for fewer than two samples.
    pub(super) fn of(samples: &[f64]) -> Option<Self> {
        let mean = average(samples)?;
        let degrees_of_freedom = samples.len() - 1;
        let squares: f64 = samples.iter().map(|sample| (sample - mean) * (sample - mean)).sum();
        let half_width = t_quantile(degrees_of_freedom)?
            * libm::sqrt(squares / degrees_of_freedom as f64 / samples.len() as f64);
        Some(Self { mean, low: mean - half_width, high: mean + half_width })
    }
}

/// Returns the quantile of Student's t-distribution for a two-sided 95 % interval, or `None` for zero degrees
/// of freedom. Beyond the table, the approximation is accurate to 0.1 %.
fn t_quantile(degrees_of_freedom: usize) -> Option<f64> {
    const TABLE: [f64; 30] = [
        12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262, 2.228, 2.201, 2.179, 2.160, 2.145,
        2.131, 2.120, 2.110, 2.101, 2.093, 2.086, 2.080, 2.074, 2.069, 2.064, 2.060, 2.056, 2.052, 2.048,
        2.045, 2.042,
    ];
    let approximate = |degrees_of_freedom: usize| 1.96 + 2.4 / degrees_of_freedom as f64;
    degrees_of_freedom
        .checked_sub(1)
        .map(|index| TABLE.get(index).copied().unwrap_or_else(|| approximate(degrees_of_freedom)))
}
