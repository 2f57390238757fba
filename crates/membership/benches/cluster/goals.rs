//! The goal for each metric, and the tally of goals met and missed.

use crate::estimate::{Estimate, number};
use crate::metrics::{Baseline, Metric};
use crate::scenarios::{BenchmarkCase, Measurements};

/// The allowed ratio of a node's load to that in the smallest cluster, for cluster sizes without a recorded
/// baseline.
const LOAD_GROWTH_MAX: f64 = 1.05;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Goal {
    /// No worse than the measured result of another implementation.
    Baseline(Baseline),
    /// A fixed limit, independent of other implementations.
    Fixed(f64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Met,
    /// Worse than the baseline, but within the combined noise of both measurements.
    Even,
    Missed,
}

/// The verdicts so far.
#[derive(Debug, Default)]
pub(crate) struct Goals {
    met: usize,
    even: Vec<String>,
    missed: Vec<String>,
    /// The load per node at each loss rate, in the first cluster that was measured.
    loads: Vec<(f64, Metric, f64)>,
}

impl Goal {
    pub(crate) fn value(self) -> f64 {
        match self {
            Self::Baseline(Baseline { value, .. }) | Self::Fixed(value) => value,
        }
    }

    fn verdict(self, row: Metric, ours: &Estimate) -> Verdict {
        match self {
            Self::Baseline(other) if row.rounded(ours.value) <= other.value => Verdict::Met,
            Self::Baseline(other) if ours.is_within_noise_of(other.value, other.sample_size) => Verdict::Even,
            Self::Fixed(value) if ours.value <= value => Verdict::Met,
            Self::Baseline(_) | Self::Fixed(_) => Verdict::Missed,
        }
    }
}

impl Goals {
    /// Records the loads of the smallest cluster, against which larger clusters are compared.
    pub(crate) fn record_loads(&mut self, cell: BenchmarkCase, ours: &Measurements) {
        for row in [Metric::Messages, Metric::Bytes] {
            if let (None, Some(load)) = (self.load(cell.loss, row), ours.get(&row)) {
                self.loads.push((cell.loss, row, load.value));
            }
        }
    }

    /// Returns the goal for a metric, if any: its fixed limit, or else the better baseline, or else the limit
    /// on load growth.
    pub(crate) fn goal(
        &self,
        cell: BenchmarkCase,
        row: Metric,
        others: [Option<Baseline>; 2],
    ) -> Option<Goal> {
        let better = others
            .into_iter()
            .flatten()
            .min_by(|one, other| one.value.total_cmp(&other.value))
            .map(Goal::Baseline);
        let grown = || self.load(cell.loss, row).map(|load| Goal::Fixed(load * LOAD_GROWTH_MAX));
        row.goal(cell.members).map(Goal::Fixed).or(better).or_else(grown)
    }

    pub(crate) fn judge(&mut self, cell: BenchmarkCase, row: Metric, ours: &Estimate, goal: Goal) -> Verdict {
        let verdict = goal.verdict(row, ours);
        let line = || {
            let BenchmarkCase { members, loss, .. } = cell;
            let label = row.label();
            let reached = number(ours.value);
            let wanted = number(goal.value());
            format!("N = {members}, loss {} %, {label}: measured {reached}, goal {wanted}", loss * 100.0)
        };
        match verdict {
            Verdict::Met => self.met += 1,
            Verdict::Even => self.even.push(line()),
            Verdict::Missed => self.missed.push(line()),
        }
        verdict
    }

    pub(crate) fn are_met(&self) -> bool {
        self.missed.is_empty()
    }

    /// Returns the counts of verdicts, followed by one line for each goal that was not met.
    pub(crate) fn summary(&self) -> String {
        let met = self.met;
        let even = self.even.len();
        let missed = self.missed.len();
        let mut lines = vec![format!("{met} goals met, {even} even, {missed} missed")];
        lines.extend(self.even.iter().map(|line| format!("even: {line}")));
        lines.extend(self.missed.iter().map(|line| format!("MISSED: {line}")));
        lines.join("\n")
    }

    fn load(&self, loss: f64, row: Metric) -> Option<f64> {
        let of_row = |(at, of, _): &&(f64, Metric, f64)| *at == loss && *of == row;
        self.loads.iter().find(of_row).map(|(_, _, load)| *load)
    }
}
