//! The combined results of an experiment that was simulated with many seeds.

use std::collections::BTreeMap;

use chinwag_history::metrics::{self};
use chinwag_history::statistics::{Rate, pool_over_seeds};
use serde::Serialize;

use super::single_run::FailingSeed;
use crate::experiment::ExperimentResults;
use crate::failure_detection::FailureDetectorStats;
use crate::registers::LinearizabilityResult;
use crate::sessions::SessionCounters;
use crate::spec::ExperimentSpec;
use crate::summary::RepairTotals;

/// The combined results of many seeds.
#[derive(Debug, Serialize)]
pub struct MultiSeedSummary {
    /// The number of simulations: one for each treatment and seed.
    pub runs: usize,
    /// The rate of stale reads among the answered reads of all treatments, with each seed as one sample.
    pub stale: Rate,
    /// The stale reads of each treatment.
    pub treatments: Vec<TreatmentStaleness>,
    /// The number of repairs by each mechanism, over all runs.
    pub repairs: RepairTotals,
    /// The failure detector's statistics, over all runs.
    pub failure_detector: FailureDetectorStats,
    /// The runs that violated an invariant, by treatment and then by seed.
    pub failures: Vec<FailingSeed>,
    /// The outcomes of operations in sessions with a guarantee, over all runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sessions: Option<SessionCounters>,
    /// The linearizability checker's verdicts on registers, over all runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub linearizability: Option<LinearizabilityResult>,
    /// The number of counters whose totals were checked only against their bounds.
    pub bounds_only_counters: u64,
}

impl MultiSeedSummary {
    /// Combines `outcomes`, in which the runs of each treatment are adjacent.
    pub(crate) fn new(outcomes: Vec<SeedOutcome>) -> Self {
        let treatments = outcomes
            .chunk_by(|one, other| one.treatment == other.treatment)
            .map(|runs| TreatmentStaleness { treatment: runs[0].treatment.clone(), stale: stale_rate(runs) });
        let mut totals = Self {
            runs: outcomes.len(),
            stale: stale_rate(&outcomes),
            treatments: treatments.collect(),
            repairs: RepairTotals::default(),
            failure_detector: FailureDetectorStats::default(),
            failures: Vec::new(),
            sessions: None,
            linearizability: None,
            bounds_only_counters: 0,
        };
        for outcome in outcomes {
            totals.bounds_only_counters += outcome.bounds_only_counters;
            if let Some(verdict) = outcome.linearizability {
                *totals.linearizability.get_or_insert_default() += verdict;
            }
            if let Some(counters) = outcome.sessions {
                *totals.sessions.get_or_insert_default() += counters;
            }
            totals.failure_detector.add(outcome.failure_detector);
            totals.repairs += outcome.repairs;
            totals.failures.extend(outcome.failure);
        }
        totals
    }
}

/// Returns the rate of stale reads. Runs with the same seed share their faults, so they count as one sample.
fn stale_rate(runs: &[SeedOutcome]) -> Rate {
    let mut by_seed = BTreeMap::new();
    for run in runs {
        let rate = by_seed.entry(run.seed).or_insert_with(|| Rate::new(0, 0));
        *rate = Rate::new(rate.count + run.stale.count, rate.n + run.stale.n);
    }
    pool_over_seeds(&Vec::from_iter(by_seed.into_values()))
}

/// The stale reads of one treatment, over all seeds.
#[derive(Debug, Serialize)]
pub struct TreatmentStaleness {
    /// The treatment's name, such as `strict_quorum`.
    pub treatment: String,
    /// The rate of stale reads among the answered reads, with each seed as one sample.
    pub stale: Rate,
}

/// The results of one treatment with one seed.
pub(crate) struct SeedOutcome {
    treatment: String,
    seed: u64,
    stale: Rate,
    repairs: RepairTotals,
    failure_detector: FailureDetectorStats,
    failure: Option<FailingSeed>,
    sessions: Option<SessionCounters>,
    linearizability: Option<LinearizabilityResult>,
    /// The number of counters whose totals were checked only against their bounds.
    bounds_only_counters: u64,
}

impl SeedOutcome {
    /// Reduces the results of a run. `replay` is the command line that repeats the run.
    pub(crate) fn new(
        treatment: &ExperimentSpec,
        seed: u64,
        replay: String,
        results: ExperimentResults,
    ) -> Self {
        let failure = results.failure(seed, replay);
        let ExperimentResults {
            compact_history, activity, failure_detector, sessions, linearizability, ..
        } = results;
        Self {
            treatment: treatment.treatment_name(),
            seed,
            stale: metrics::stale_rate(&compact_history),
            repairs: RepairTotals::of(activity.values()),
            failure_detector,
            failure,
            sessions: sessions.map(|it| it.counters),
            linearizability,
            bounds_only_counters: results.bounds_only_counters,
        }
    }
}
