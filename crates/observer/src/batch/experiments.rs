//! Batches of complete experiments, whose invariants are checked: a list of runs, and the runs that
//! shrink a failure.

use std::fmt;

use super::runner::{BatchError, BatchRunner};
use super::workers::Job;
use crate::experiment::{
    Experiment, ExperimentProgress, ExperimentResults, HistoryStorage, RunOptions, ShrunkExperiment,
};

/// One run for [`BatchRunner::simulate`].
pub struct PlannedSimulation {
    /// The run's name in errors, such as the name of its treatment.
    pub label: String,
    /// The experiment.
    pub experiment: Experiment,
    /// The destination of the history.
    pub storage: HistoryStorage,
    /// See [`RunOptions::traces`].
    pub traces: bool,
    /// Receives the progress about ten times per virtual second, on the simulation's thread.
    pub on_progress: Box<dyn FnMut(ExperimentProgress) + Send>,
}

impl fmt::Debug for PlannedSimulation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PlannedSimulation").field("label", &self.label).finish_non_exhaustive()
    }
}

impl PlannedSimulation {
    fn into_job(self) -> Job<ExperimentResults> {
        let Self { label, experiment, storage, traces, mut on_progress } = self;
        Job::new(label, experiment.seed, move || {
            let options =
                RunOptions { storage, traces, on_progress: Some(&mut on_progress), ..RunOptions::default() };
            Ok(experiment.simulate(options)?)
        })
    }
}

impl BatchRunner {
    /// Simulates `runs` in parallel, and yields their results in the order of `runs`. Runs start only while
    /// the caller waits for the next result, and each is taken from `runs` when it starts. The iterator ends
    /// after its first error.
    pub fn simulate(
        &self,
        runs: impl IntoIterator<Item = PlannedSimulation>,
    ) -> impl Iterator<Item = Result<ExperimentResults, BatchError>> {
        self.run_in_order(runs.into_iter().map(PlannedSimulation::into_job))
    }

    /// Searches for a smaller `experiment` that violates the same invariant as its `results`. Returns `None`
    /// if `results` has no violation. [`Experiment::shrink`] describes `budget` and `on_run`.
    ///
    /// # Errors
    /// [`BatchError`] if a simulation panicked, or the runner was interrupted.
    pub fn shrink(
        &self,
        experiment: Experiment,
        results: &ExperimentResults,
        budget: usize,
        on_run: impl FnMut(usize, &Experiment) + Send + 'static,
    ) -> Result<Option<ShrunkExperiment>, BatchError> {
        let Some(invariant) = results.primary_invariant() else { return Ok(None) };
        let is_recorded = !results.violations.is_empty();
        // A convergence timeout is weaker evidence than observed divergence, so it does not reproduce a
        // recorded violation.
        let fails = move |smaller: &ExperimentResults| {
            if is_recorded {
                smaller.violations.iter().any(|violation| violation.invariant == invariant)
            } else {
                smaller.violated_invariants().contains(&invariant)
            }
        };
        self.run_one(Job::new("a smaller experiment".to_owned(), experiment.seed, move || {
            Ok(Some(experiment.shrink(fails, budget, on_run)))
        }))
    }
}
