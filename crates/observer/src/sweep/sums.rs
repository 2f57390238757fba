//! What a whole sweep says: how stale reads were with each value of each setting, and what each choice of N, R and W costs
//! in latency. Runs of one seed resemble each other in all configurations, so a seed is one sample, and two values are
//! compared seed by seed. Pure arithmetic.

use super::{Outcome, Sweep};
use crate::metrics::Rate;

/// The summary of a sweep.
#[derive(Debug, Clone, PartialEq)]
pub struct Sums {
    /// All reads that were answered.
    pub stale: Rate,
    /// Every choice of members, N, R and W, over all other settings; a single one if none of them has several values.
    pub choices: Vec<Choice>,
    /// Every setting with several values.
    pub effects: Vec<Effect>,
}

/// What one choice costs.
#[derive(Debug, Clone, PartialEq)]
pub struct Choice {
    /// N, R and W, and how many members if that varies.
    pub name: String,
    /// Its stale reads.
    pub stale: Rate,
    /// How long a read and the write that follows take together, in milliseconds; none if all were refused.
    pub round_ms: Option<Mean>,
    /// Whether no other choice is at least as good in both, and better in one.
    pub is_best: bool,
}

/// What one setting does.
#[derive(Debug, Clone, PartialEq)]
pub struct Effect {
    /// The setting.
    pub key: &'static str,
    /// Its values in the order of the file. All have the same other settings: combinations that are possible with some of its
    /// values alone are left out here.
    pub values: Vec<Value>,
}

/// Stale reads with one value of a setting.
#[derive(Debug, Clone, PartialEq)]
pub struct Value {
    /// The value.
    pub value: String,
    /// Its stale reads, over all other settings.
    pub stale: Rate,
    /// The share of reads that were not answered.
    pub unanswered: f64,
    /// How much higher the rate of stale reads is than with the value before.
    pub more: Option<Difference>,
}

/// A difference between two values of a setting.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Difference {
    /// The mean over seeds, as a share of reads.
    pub mean: Mean,
    /// Pairs of runs that differ in nothing but the setting.
    pub pairs: usize,
}

/// A mean of independent samples with its 95 % interval (Student's).
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Mean {
    /// The mean.
    pub mean: f64,
    /// The interval's lower end.
    pub low: f64,
    /// The interval's upper end.
    pub high: f64,
}

impl Sums {
    /// Sums up the results of all configurations of a sweep, in any order.
    #[must_use]
    pub fn of(sweep: &Sweep, outcomes: &[Outcome]) -> Self {
        let place =
            |outcome: &&Outcome| sweep.configurations.iter().position(|it| *it == outcome.configuration);
        let mut all: Vec<&Outcome> = outcomes.iter().collect();
        all.sort_by_cached_key(place);
        let effects = sweep.swept.iter().map(|&key| Effect::of(key, &sweep.swept, &all));
        Self { stale: stale(&all), choices: choices(&sweep.swept, &all), effects: effects.collect() }
    }
}

/// Outcomes that agree in something, in the order in which it first appears.
fn grouped<'a>(outcomes: &[&'a Outcome], by: impl Fn(&Outcome) -> String) -> Vec<(String, Vec<&'a Outcome>)> {
    let mut groups: Vec<(String, Vec<&Outcome>)> = Vec::new();
    for &outcome in outcomes {
        let name = by(outcome);
        match groups.iter_mut().find(|(it, _)| *it == name) {
            Some((_, group)) => group.push(outcome),
            None => groups.push((name, vec![outcome])),
        }
    }
    groups
}

fn choices(swept: &[&str], outcomes: &[&Outcome]) -> Vec<Choice> {
    let name = |outcome: &Outcome| {
        let it = &outcome.configuration;
        let [r, w] = [it.r, it.w].map(|level| level.required_responses(it.n.into()));
        let members =
            if swept.contains(&"nodes") { format!(", {} members", it.nodes) } else { String::new() };
        format!("N={} R={r} W={w}{members}", it.n)
    };
    let mut choices: Vec<Choice> = grouped(outcomes, name)
        .into_iter()
        .map(|(name, group)| Choice { name, stale: stale(&group), round_ms: round(&group), is_best: false })
        .collect();
    let costs: Vec<(f64, f64)> = choices.iter().map(Choice::costs).collect();
    for (choice, mine) in choices.iter_mut().zip(&costs) {
        let beats = |it: &(f64, f64)| it.0 <= mine.0 && it.1 <= mine.1 && it != mine;
        choice.is_best = !costs.iter().any(beats);
    }
    choices
}

impl Choice {
    /// Staleness and latency; what was never measured is no bargain.
    fn costs(&self) -> (f64, f64) {
        (self.stale.rate.unwrap_or(1.0), self.round_ms.map_or(f64::INFINITY, |it| it.mean))
    }
}

impl Effect {
    fn of(key: &'static str, swept: &[&'static str], outcomes: &[&Outcome]) -> Self {
        let others = |outcome: &Outcome| {
            let others = swept.iter().filter(|it| **it != key).map(|it| outcome.configuration.setting(it));
            others.collect::<Vec<_>>().join("\n")
        };
        let value = |outcome: &Outcome| outcome.configuration.setting(key);
        let count = grouped(outcomes, value).len();
        let whole = grouped(outcomes, others).into_iter().filter(|(_, group)| group.len() == count);
        let compared: Vec<&Outcome> = whole.flat_map(|(_, group)| group).collect();
        let mut values: Vec<Value> = Vec::new();
        let mut before: Option<Vec<&Outcome>> = None;
        for (value, group) in grouped(&compared, value) {
            let more = before.and_then(|before| Difference::of(&before, &group));
            values.push(Value { value, stale: stale(&group), unanswered: unanswered(&group), more });
            before = Some(group);
        }
        Self { key, values }
    }
}

impl Difference {
    /// How much more is stale in the second of two groups, whose outcomes are pairs in their order.
    fn of(one: &[&Outcome], other: &[&Outcome]) -> Option<Self> {
        let rate = |outcome: &Outcome, seed: usize| {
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
        let mut mean = Mean::of(&by_seed)?;
        if by_seed.iter().all(|it| *it == 0.0) {
            // That no seed shows a difference does not show that there is none.
            let (one, other) = (stale(one), stale(other));
            (mean.low, mean.high) = (other.low - one.high, other.high - one.low);
        }
        Some(Self { mean, pairs })
    }
}

/// Stale reads among all that were answered.
pub(super) fn stale(outcomes: &[&Outcome]) -> Rate {
    over_seeds(&by_seed(outcomes, |runs| {
        Some(Rate::new(runs.iter().map(|run| run.stale).sum(), runs.iter().map(|run| run.reads).sum()))
    }))
}

/// The share in all of several runs with a seed each. What one run tries resembles itself, so the 95 % interval is the
/// wider one of two: of independent trials, and of the runs as one sample each (Student's).
#[must_use]
pub fn over_seeds(runs: &[Rate]) -> Rate {
    let rate = Rate::new(runs.iter().map(|run| run.count).sum(), runs.iter().map(|run| run.n).sum());
    let shares: Vec<f64> = runs.iter().filter_map(|run| run.rate).collect();
    let (Some(share), Some(mean)) = (rate.rate, Mean::of(&shares)) else { return rate };
    let half = (mean.high - mean.low) / 2.0;
    Rate { low: rate.low.min(share - half).max(0.0), high: rate.high.max(share + half).min(1.0), ..rate }
}

/// The share of reads that were not answered.
fn unanswered(outcomes: &[&Outcome]) -> f64 {
    let runs = || outcomes.iter().flat_map(|it| &it.runs);
    let unanswered: u64 = runs().map(|run| run.unanswered).sum();
    unanswered as f64 / runs().map(|run| run.reads + run.unanswered).sum::<u64>().max(1) as f64
}

/// How long a read and the write that follows took together, in milliseconds.
pub(super) fn round(outcomes: &[&Outcome]) -> Option<Mean> {
    Mean::of(&by_seed(outcomes, |runs| {
        average(&runs.iter().filter_map(|run| run.round_ms).collect::<Vec<_>>())
    }))
}

/// One number for each seed, of all its runs.
fn by_seed<T>(outcomes: &[&Outcome], of: impl Fn(&[&super::Run]) -> Option<T>) -> Vec<T> {
    let seeds = outcomes.first().map_or(0, |it| it.runs.len());
    let runs = |seed: usize| outcomes.iter().filter_map(|it| it.runs.get(seed)).collect::<Vec<_>>();
    (0..seeds).filter_map(|seed| of(&runs(seed))).collect()
}

pub(super) fn average(values: &[f64]) -> Option<f64> {
    (!values.is_empty()).then(|| values.iter().sum::<f64>() / values.len() as f64)
}

impl Mean {
    /// None of fewer than two samples.
    pub(super) fn of(samples: &[f64]) -> Option<Self> {
        let mean = average(samples)?;
        let free = samples.len() - 1;
        let squares: f64 = samples.iter().map(|it| (it - mean) * (it - mean)).sum();
        let half = student(free)? * libm::sqrt(squares / free as f64 / samples.len() as f64);
        Some(Self { mean, low: mean - half, high: mean + half })
    }
}

/// The quantile of Student's distribution for a two-sided 95 % interval, by degrees of freedom; none without any. Beyond the
/// table it is right to 0.1 %.
fn student(free: usize) -> Option<f64> {
    const TABLE: [f64; 30] = [
        12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262, 2.228, 2.201, 2.179, 2.160, 2.145,
        2.131, 2.120, 2.110, 2.101, 2.093, 2.086, 2.080, 2.074, 2.069, 2.064, 2.060, 2.056, 2.052, 2.048,
        2.045, 2.042,
    ];
    let beyond = |free: usize| 1.96 + 2.4 / free as f64;
    free.checked_sub(1).map(|at| TABLE.get(at).copied().unwrap_or_else(|| beyond(free)))
}
