//! Shrinking of a failing experiment: reruns it with fewer faults and less load, to find a small experiment
//! that still fails. A smaller experiment is accepted only after it was seen to fail.

use std::cell::Cell;
use std::collections::BTreeSet;

use chinwag_fuzz_net::Scenario;
use chinwag_history::invariants::Invariant;

use super::launch::Experiment;
use super::results::ExperimentResults;
use super::runner::RunOptions;
use crate::workload::Workload;

/// At least one run in this many is reserved for reducing the load.
const LOAD_BUDGET_DIVISOR: usize = 3;
/// The lowest rate to shrink to, in operations per second.
const MIN_RATE: f64 = 1.0;

/// A reduced experiment, with fewer faults and less load, that still fails with the original seed.
#[derive(Debug, Clone, PartialEq)]
pub struct ShrunkExperiment {
    /// The scenario with the remaining faults and the reduced duration.
    pub scenario: Scenario,
    /// The remaining number of sessions.
    pub clients: u32,
    /// The total rate of the sessions, in operations per second.
    pub rate: f64,
    /// The number of runs that shrinking took.
    pub runs: usize,
}

impl ExperimentResults {
    /// Returns the violated invariants. Replicas that were not seen to converge by the deadline violate
    /// convergence, even if they were equal a moment later.
    #[must_use]
    pub fn violated_invariants(&self) -> BTreeSet<Invariant> {
        let not_converged =
            (self.converged_after.is_none() && self.undecided.is_none() && self.unconverged.is_none())
                .then_some(Invariant::Converged);
        self.violations.iter().map(|it| it.invariant).chain(not_converged).collect()
    }
}

impl Experiment {
    /// Searches for the smallest experiment whose results satisfy `fails`, with at most `budget` simulations.
    /// First removes faults from the scenario, then reduces the sessions, the rate and the time after the
    /// last step.
    ///
    /// The caller must already know that the full experiment fails; it is not run again. The faults of a
    /// nemesis must have been [drawn](Scenario::with_nemesis) beforehand, because undrawn faults cannot be
    /// removed.
    ///
    /// Before each run, `on_run` is called with the number of runs so far and the smallest failing experiment
    /// so far.
    ///
    /// A run that ends in an error gives no evidence, and counts as not failing.
    ///
    /// # Panics
    /// See [`Experiment::simulate`].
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
            let failed = smaller.clone().simulate(RunOptions::default()).is_ok_and(|results| fails(&results));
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
        let Self { scenario, workload: Workload { clients, rate, .. }, .. } = smallest;
        ShrunkExperiment { scenario, clients, rate, runs: runs.get() }
    }

    /// Returns variants of this experiment with the sessions, the rate or the idle time about halved, the
    /// largest reduction first. Empty if nothing can be reduced.
    fn reductions(&self) -> Vec<Self> {
        let with_load = |clients, rate| {
            let workload = Workload { clients, rate, ..self.workload.clone() };
            Self { workload, ..self.clone() }
        };
        let Workload { clients, rate, .. } = self.workload;
        let fewer = clients / 2;
        let slower = if self.workload.trace.is_some() { rate } else { (rate / 2.0).max(MIN_RATE) };
        let mut reductions = Vec::new();
        if fewer > 0 && slower < rate {
            reductions.push(with_load(fewer, slower));
        }
        if fewer > 0 {
            reductions.push(with_load(fewer, rate));
        }
        if slower < rate {
            reductions.push(with_load(clients, slower));
        }
        reductions
            .extend(self.scenario.with_shorter_tail().map(|scenario| Self { scenario, ..self.clone() }));
        reductions
    }
}

/// Returns a set of `steps` whose removal still satisfies `fails`, which is called at most `budget` times
/// with the steps to remove. The result is empty or was seen to fail. If the budget sufficed, the result is
/// 1-minimal: removing any one more step does not fail.
///
/// This is delta debugging (Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing Input",
/// 2002), restricted to removal: it tries to remove all steps, then halves, quarters and so on, and finally
/// single steps until none can be removed.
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
        // Go from the end, because late steps are often irrelevant to a failure that happened before them.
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
