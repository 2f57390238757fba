//! Makes a failing experiment smaller: finds few faults and little load that still break what broke, by running it again and
//! again with less. Refuses to call anything smaller that was not seen to fail.

use std::cell::Cell;
use std::collections::BTreeSet;

use chinwag_fuzz_net::Scenario;

use super::experiment::{Experiment, ExperimentResults};
use crate::invariants::Invariant;
use crate::workload::Workload;

/// One run in so many is for less load, at least.
const LOAD_BUDGET_DIVISOR: usize = 3;
/// Operations per second that are few enough.
const MIN_RATE: f64 = 1.0;

/// A failing experiment with fewer faults and less load: it fails as the whole did, with the same seed.
#[derive(Debug, Clone, PartialEq)]
pub struct ShrunkExperiment {
    /// The faults that are left, and how long it lasts.
    pub scenario: Scenario,
    /// The sessions that are left.
    pub sessions: u32,
    /// Their operations per second.
    pub rate: f64,
    /// How many runs it took.
    pub runs: usize,
}

impl ExperimentResults {
    /// The rules that were broken. Replicas that were not seen to agree in time have not converged, though they hold the
    /// same a moment later.
    #[must_use]
    pub fn violated_invariants(&self) -> BTreeSet<Invariant> {
        let not_converged = self.converged_after.is_none().then_some(Invariant::Converged);
        self.violations.iter().map(|it| it.invariant).chain(not_converged).collect()
    }
}

impl Experiment {
    /// Simulates the experiment with less, at most `budget` times, for as little as still has findings that `fails` is true
    /// of: first without some of its scenario's faults, then with fewer sessions, fewer operations and less time after the
    /// last step. That it is true of the whole experiment's is for the caller to know: that one is not run again. A nemesis
    /// must have been [drawn](Scenario::with_nemesis): the faults it is yet to draw stay.
    ///
    /// `on_run` is told, before each run, how many there were and the smallest experiment so far that fails.
    ///
    /// A run that could not be brought to its end says nothing about what broke, and counts as one that held.
    ///
    /// # Panics
    /// As [`Experiment::simulate`].
    #[must_use]
    pub fn shrink(
        &self,
        fails: impl Fn(&ExperimentResults) -> bool,
        budget: usize,
        mut on_run: impl FnMut(usize, &Self),
    ) -> ShrunkExperiment {
        let runs = Cell::new(0);
        let mut smallest = self.clone();
        let mut still_fails = |smallest: &mut Self, smaller: Self| {
            on_run(runs.get(), smallest);
            runs.set(runs.get() + 1);
            let failed = smaller.clone().simulate(&mut |_| {}).is_ok_and(|results| fails(&results));
            if failed {
                *smallest = smaller;
            }
            failed
        };
        let without = |removed: &BTreeSet<usize>| {
            let scenario = self.scenario.without_faults(removed);
            Self { scenario, ..self.clone() }
        };
        shrink(
            &self.scenario.fault_steps(),
            |removed| still_fails(&mut smallest, without(removed)),
            budget - budget / LOAD_BUDGET_DIVISOR,
        );
        while smallest
            .reductions()
            .into_iter()
            .take_while(|_| runs.get() < budget)
            .any(|reduced| still_fails(&mut smallest, reduced))
        {}
        let Self { scenario, workload: Workload { sessions, rate, .. }, .. } = smallest;
        ShrunkExperiment { scenario, sessions, rate, runs: runs.get() }
    }

    /// The same with about half of something, what saves most first; none if it is as small as can be.
    fn reductions(&self) -> Vec<Self> {
        let with_load = |sessions, rate| {
            let workload = Workload { sessions, rate, ..self.workload.clone() };
            Self { workload, ..self.clone() }
        };
        let Workload { sessions, rate, .. } = self.workload;
        let (fewer, slower) = (sessions / 2, (rate / 2.0).max(MIN_RATE));
        let mut reductions = Vec::new();
        if fewer > 0 && slower < rate {
            reductions.push(with_load(fewer, slower));
        }
        if fewer > 0 {
            reductions.push(with_load(fewer, rate));
        }
        if slower < rate {
            reductions.push(with_load(sessions, slower));
        }
        reductions
            .extend(self.scenario.with_shorter_tail().map(|scenario| Self { scenario, ..self.clone() }));
        reductions
    }
}

/// Which of `steps` can be left out so that what is left `fails` still, asking at most `budget` times. What it returns is
/// empty, or was seen to fail; if the budget was enough, leaving out any one more does not fail.
///
/// This is delta debugging (Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing Input", 2002) by removal
/// alone: it tries to leave out all at once, then halves, quarters and so on, and single steps until none can go.
pub fn shrink(
    steps: &[usize],
    mut fails: impl FnMut(&BTreeSet<usize>) -> bool,
    budget: usize,
) -> BTreeSet<usize> {
    let mut removed = BTreeSet::new();
    let mut kept = steps.to_vec();
    let mut budget = budget;
    let mut size = kept.len();
    while size > 0 {
        let mut shrank = false;
        // From the back: what happens late often matters to nothing that came before.
        let mut end = kept.len();
        while end > 0 {
            if budget == 0 {
                return removed;
            }
            budget -= 1;
            let begin = end.saturating_sub(size);
            let attempt = removed.iter().chain(&kept[begin..end]).copied().collect();
            if fails(&attempt) {
                kept.drain(begin..end);
                removed = attempt;
                shrank = true;
            }
            end = begin;
        }
        size = match size.min(kept.len()) {
            1 if shrank => 1,
            0 | 1 => 0,
            more => more.div_ceil(2),
        };
    }
    removed
}

#[cfg(test)]
mod tests;
