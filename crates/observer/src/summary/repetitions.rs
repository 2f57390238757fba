//! Combines the runs of one treatment with several seeds into one summary.

use super::RunSummary;
use crate::experiment::ExperimentResults;
use crate::measures::{Measure, SeedSamples};

/// The runs of one treatment.
///
/// ```
/// use chinwag_observer::experiment::RunOptions;
/// use chinwag_observer::spec::ExperimentFile;
/// use chinwag_observer::summary::RepeatedRun;
///
/// let spec = ExperimentFile::parse("short.toml", "duration = '100ms'")?.resolve(&[])?;
/// let mut repeated = RepeatedRun::new(spec.treatment_name(), String::new());
/// for seed in 1..=2 {
///     repeated.add(&spec.experiment(seed)?.simulate(RunOptions::default())?);
/// }
/// assert_eq!(repeated.finish().map(|summary| summary.results.seeds.len()), Some(2));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Default)]
pub struct RepeatedRun {
    treatment: String,
    command: String,
    first: Option<RunSummary>,
    seeds: Vec<SeedSamples>,
}

impl RepeatedRun {
    /// Begins the treatment with the name `treatment`. `command` is the command line that repeats its runs.
    #[must_use]
    pub fn new(treatment: String, command: String) -> Self {
        Self { treatment, command, ..Self::default() }
    }

    /// Adds the results of the next seed.
    pub fn add(&mut self, results: &ExperimentResults) {
        self.seeds.push(results.samples());
        let Some(first) = &mut self.first else {
            self.first = Some(results.details_of_seed(self.treatment.clone(), self.command.clone()));
            return;
        };
        for mut violation in results.violations.iter().cloned() {
            violation.description.extend(results.history.header.seed.map(|seed| format!(" (seed {seed})")));
            first.violations.push(violation);
        }
        first.converged_after_ms = results.converged_after.and(first.converged_after_ms);
        first.undecided = first.undecided.take().or_else(|| results.undecided.clone());
        first.unconverged = first.unconverged.take().max(results.unconverged.clone());
        first.bounds_only_counters += results.bounds_only_counters;
        if let Some(verdict) = results.linearizability {
            *first.linearizability.get_or_insert_default() += verdict;
        }
    }

    /// Returns the first seed's summary, with the [`results`](RunSummary::results) and the verdicts of all seeds. Returns
    /// `None` if no run was added.
    #[must_use]
    pub fn finish(self) -> Option<RunSummary> {
        let mut summary = RunSummary { results: self.seeds.into_iter().collect(), ..self.first? };
        if summary.is_repeated() {
            summary.stale = summary.results.figure(Measure::Stale).rate();
        }
        Some(summary)
    }
}

#[cfg(test)]
mod tests {
    use chinwag_history::invariants::{Invariant, InvariantViolation};

    use super::*;
    use crate::overview::overview;
    use crate::summary::tests::small_results;
    use crate::summary::{FaultKind, FaultPeriod};

    #[test]
    fn problems_of_a_later_seed_are_reported() {
        let violation = InvariantViolation {
            invariant: Invariant::Converged,
            key: "k".to_owned(),
            operations: Vec::new(),
            description: "replicas differ".to_owned(),
        };
        let fault =
            FaultPeriod { kind: FaultKind::Crash, from_ms: 1.0, to_ms: 2.0, description: String::new() };
        let second = ExperimentResults {
            converged_after: None,
            violations: vec![violation],
            faults: vec![fault],
            ..small_results(8)
        };
        let mut repeated = RepeatedRun::default();
        [small_results(7), second].iter().for_each(|results| repeated.add(results));
        let text = overview(&[repeated.finish().unwrap()]);
        for expected in ["differ (seed 8)", "did not converge", "14 more requests", "too few random faults"] {
            assert!(text.contains(expected), "{text}");
        }
        assert!(!text.contains("95 % confidence"), "two seeds are too few: {text}");
    }
}
