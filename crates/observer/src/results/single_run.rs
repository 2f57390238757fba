//! The summary of a single run, and the report of its failure.

use std::fmt;

use chinwag_history::invariants::{Invariant, InvariantViolation};
use chinwag_history::metrics::{MetricsSettings, measure};
use serde::{Deserialize, Serialize};

use crate::experiment::ExperimentResults;
use crate::summary::{RepairTotals, RunDetails, RunSummary};

/// A run that violated an invariant or panicked. It is displayed as two complete lines.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FailingSeed {
    /// The seed of the run.
    pub seed: u64,
    /// A description of the first violation.
    pub violation: String,
    /// The command line that repeats the run.
    pub replay: String,
    /// The recorded violations. Empty in a swarm test, after a panic, or if convergence only timed out.
    pub violations: Vec<InvariantViolation>,
}

impl fmt::Display for FailingSeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {} failed: {}\n  replay: {}", self.seed, self.violation, self.replay)
    }
}

impl ExperimentResults {
    /// Returns the failure of this run, which used `seed`, or `None` if all invariants held. `replay` is the
    /// command line that repeats the run.
    #[must_use]
    pub fn failure(&self, seed: u64, replay: String) -> Option<FailingSeed> {
        Some(FailingSeed {
            seed,
            violation: self.describe_violation()?,
            replay,
            violations: self.violations.clone(),
        })
    }

    /// Builds the summary of a run. `command` is the command line that repeats the run.
    #[must_use]
    pub fn summarize(&self, treatment: String, command: String) -> RunSummary {
        RunSummary {
            results: [self.samples()].into_iter().collect(),
            ..self.details_of_seed(treatment, command)
        }
    }

    /// Builds a summary without the table of results.
    pub(crate) fn details_of_seed(&self, treatment: String, command: String) -> RunSummary {
        let has_inspected_nodes = !self.activity.is_empty();
        // The replicas of registers are not compared.
        let converged_after = self.converged_after.filter(|_| self.linearizability.is_none());
        let about = RunDetails {
            treatment,
            command,
            program: concat!("chinwag ", env!("CARGO_PKG_VERSION")).to_owned(),
            leader: self.leader.clone(),
            converged_after_ms: converged_after.map(|it| it.as_secs_f64() * 1000.0),
            violations: self.violations.clone(),
            undecided: self.undecided.clone(),
            unsent: self.unsent.len() as u64,
            load: self.load,
            repairs: has_inspected_nodes.then(|| RepairTotals::of(self.activity.values())),
            exchanges: self.exchanges.clone(),
            divergence: self.divergence.clone(),
            faults: self.faults.clone(),
            unconverged: self.unconverged.clone(),
            region_bytes: self.region_bytes.clone(),
            failure_detector: has_inspected_nodes.then(|| self.failure_detector.clone()),
            sessions: self.sessions.clone(),
            linearizability: self.linearizability,
            bounds_only_counters: self.bounds_only_counters,
        };
        RunSummary::new(&self.history, measure(&self.compact_history, &MetricsSettings::default()), about)
    }

    /// Describes the first violated invariant in one line. Returns `None` if all invariants held.
    #[must_use]
    pub fn describe_violation(&self) -> Option<String> {
        let invariant = self.primary_invariant()?;
        let violation = self.violations.iter().find(|violation| violation.invariant == invariant);
        let description =
            violation.map_or("the replicas did not converge in time", |it| it.description.as_str());
        let key = violation.map(|it| it.key.as_str()).filter(|key| !key.is_empty());
        let key_suffix = key.map(|key| format!(" (key {key})")).unwrap_or_default();
        Some(format!("{}: {description}{key_suffix}", invariant_name(invariant)))
    }

    /// Returns the invariant to report: the first one violated, or convergence if there was no other
    /// violation.
    pub(crate) fn primary_invariant(&self) -> Option<Invariant> {
        self.violations.first().map(|it| it.invariant).or_else(|| self.violated_invariants().first().copied())
    }
}

/// Returns the name that an invariant has in a run's summary.
fn invariant_name(invariant: Invariant) -> String {
    serde_json::to_value(invariant)
        .ok()
        .and_then(|json| json.as_str().map(str::to_owned))
        .unwrap_or_else(|| format!("{invariant:?}"))
}
