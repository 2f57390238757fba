//! The results of a run that was repeated with several seeds. Only repetitions show how much a figure varies
//! from run to run, so comparisons are based on them.

use chinwag_history::compact::CompactHistory;
use chinwag_history::metrics::{LatencyPercentiles, LatencySamples, latencies};
use chinwag_history::statistics::{Proportion, Rate, pool_over_seeds};
use serde::{Deserialize, Serialize};

use super::{Phase, RunSummary, Traffic, TrafficPerRequest};

/// The number of random faults, over all seeds, below which intervals are unreliable.
const RANDOM_FAULTS_MIN: u64 = 10;

/// The results of one treatment over all its seeds.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Repetitions {
    /// The fraction of successful reads that were stale, with the interval of [`pool_over_seeds`].
    pub stale: Rate,
    /// The fraction of requests that failed, with the interval of [`pool_over_seeds`].
    pub failed: Rate,
    /// The response time of the reads of all seeds together.
    pub reads: LatencyPercentiles,
    /// The response time of the writes of all seeds together.
    pub writes: LatencyPercentiles,
    /// The highest [`RunSummary::stalest_ms`] of any seed.
    pub stalest_ms: Option<f64>,
    /// The fraction of successful reads that were local.
    pub local_reads: Proportion,
    /// The traffic between the nodes per request.
    pub per_request: TrafficPerRequest,
    /// The phases, [pooled](Phase::pool) over the seeds.
    #[serde(default)]
    pub phases: Vec<Phase>,
    /// The [writes lost to clock skew](RunSummary::lost_to_skew) of all seeds.
    pub lost_to_skew: Option<Proportion>,
    /// The results of each seed.
    pub runs: Vec<Repetition>,
}

/// The results of one treatment with one seed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Repetition {
    /// The seed, if the run had one.
    pub seed: Option<u64>,
    /// The fraction of successful reads that were stale.
    pub stale: Proportion,
    /// The fraction of requests that were rejected or whose outcome is unknown.
    pub failed: Proportion,
    /// See [`RunSummary::stalest_ms`].
    pub stalest_ms: Option<f64>,
    /// See [`RunSummary::local_reads`].
    pub local_reads: Proportion,
    /// See [`RunSummary::phases`].
    #[serde(default)]
    pub phases: Vec<Phase>,
    /// See [`RunSummary::lost_to_skew`].
    pub lost_to_skew: Option<Proportion>,
    /// See [`RunSummary::traffic`].
    pub traffic: Option<Traffic>,
    /// The response time of reads.
    pub reads: LatencyPercentiles,
    /// The response time of writes.
    pub writes: LatencyPercentiles,
    /// The number of periods in which faults were active.
    pub faults: u64,
    /// See [`RunSummary::unsent`].
    pub unsent: u64,
    /// An explanation, if the load generator was the bottleneck.
    pub bottleneck: Option<String>,
}

impl From<&RunSummary> for Repetition {
    fn from(summary: &RunSummary) -> Self {
        Self {
            seed: summary.seed,
            stale: summary.stale.proportion(),
            failed: summary.failed(),
            stalest_ms: summary.stalest_ms,
            local_reads: summary.local_reads,
            phases: summary.phases.clone(),
            lost_to_skew: summary.lost_to_skew,
            traffic: summary.traffic,
            reads: (&summary.latency.reads).into(),
            writes: (&summary.latency.writes).into(),
            faults: summary.faults.len() as u64,
            unsent: summary.unsent,
            bottleneck: summary.load.bottleneck(),
        }
    }
}

impl Repetitions {
    /// The number of seeds from which intervals are shown and differences are tested. Fewer seeds agree by chance
    /// too often, and otherwise give intervals that hide even large differences.
    pub const MIN_SEEDS: usize = 5;

    /// Pools `runs`. `reads` and `writes` are the response times of all their requests.
    #[must_use]
    pub fn new(runs: Vec<Repetition>, [reads, writes]: [LatencyPercentiles; 2]) -> Self {
        let pool = |rate: fn(&Repetition) -> Proportion| {
            pool_over_seeds(&Vec::from_iter(runs.iter().map(rate).map(Rate::from)))
        };
        Self {
            stale: pool(|run| run.stale),
            failed: pool(|run| run.failed),
            reads,
            writes,
            stalest_ms: runs.iter().filter_map(|run| run.stalest_ms).reduce(f64::max),
            local_reads: runs.iter().map(|run| run.local_reads).sum(),
            per_request: TrafficPerRequest::of(runs.iter().map(|run| (run.traffic, run.failed.n))),
            phases: Phase::pool(runs.iter().map(|run| &run.phases[..])),
            lost_to_skew: runs.iter().map(|run| run.lost_to_skew).sum(),
            runs,
        }
    }

    pub(crate) fn has_enough_seeds(&self) -> bool {
        self.runs.len() >= Self::MIN_SEEDS
    }

    /// Returns the reasons why the figures may mislead, each as a clause.
    pub(crate) fn caveats(&self) -> impl Iterator<Item = String> + use<> {
        let total = |count: fn(&Repetition) -> u64| self.runs.iter().map(count).fold(0, u64::saturating_add);
        let unsent = total(|run| run.unsent);
        let bottleneck = self.runs.iter().find_map(|run| run.bottleneck.as_ref());
        let has_random_faults = self.runs.iter().any(|run| run.faults != self.runs[0].faults);
        let caveats = [
            bottleneck.map(|why| format!("the load generator was the bottleneck: {why}")),
            (unsent > self.failed.n / 100)
                .then(|| format!("{unsent} more requests were planned but never sent")),
            (has_random_faults && total(|run| run.faults) < RANDOM_FAULTS_MIN).then(|| {
                "the seeds drew too few random faults for reliable intervals; raise --repeat".to_owned()
            }),
        ];
        caveats.into_iter().flatten()
    }
}

impl RunSummary {
    /// Returns the results of all seeds. A run that was not repeated has one seed.
    #[must_use]
    pub fn over_seeds(&self) -> Repetitions {
        self.repetitions.clone().unwrap_or_else(|| {
            Repetitions::new(vec![self.into()], [&self.latency.reads, &self.latency.writes].map(Into::into))
        })
    }
}

/// Combines the runs of one treatment into one summary.
///
/// ```
/// use chinwag_observer::experiment::RunOptions;
/// use chinwag_observer::spec::ExperimentFile;
/// use chinwag_observer::summary::RepeatedRun;
///
/// let spec = ExperimentFile::parse("short.toml", "duration = '100ms'")?.resolve(&[])?;
/// let mut repeated = RepeatedRun::default();
/// for seed in 1..=2 {
///     let results = spec.experiment(seed)?.simulate(RunOptions::default())?;
///     repeated.add(results.summarize(spec.treatment_name(), String::new()), &results.compact_history);
/// }
/// assert_eq!(repeated.finish().map(|summary| summary.over_seeds().runs.len()), Some(2));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Default)]
pub struct RepeatedRun {
    first: Option<RunSummary>,
    runs: Vec<Repetition>,
    /// The response times of the reads and of the writes.
    latencies: [LatencySamples; 2],
}

impl RepeatedRun {
    /// Adds the summary and the history of the next seed.
    pub fn add(&mut self, summary: RunSummary, history: &CompactHistory) {
        self.runs.push((&summary).into());
        for (all, samples) in self.latencies.iter_mut().zip(latencies(history, history.measured_from_ns())) {
            all.response_ms.extend(samples.response_ms);
            all.timeouts += samples.timeouts;
        }
        let Some(first) = &mut self.first else {
            self.first = Some(summary);
            return;
        };
        for mut violation in summary.violations {
            violation.description.extend(summary.seed.map(|seed| format!(" (seed {seed})")));
            first.violations.push(violation);
        }
        first.converged_after_ms = summary.converged_after_ms.and(first.converged_after_ms);
        first.undecided = first.undecided.take().or(summary.undecided);
        first.unconverged = first.unconverged.take().max(summary.unconverged);
        first.utilization = first.utilization.into_iter().chain(summary.utilization).reduce(f64::max);
        first.bounds_only_counters += summary.bounds_only_counters;
        if let Some(verdict) = summary.linearizability {
            *first.linearizability.get_or_insert_default() += verdict;
        }
    }

    /// Returns the first seed's summary, with the [`repetitions`](RunSummary::repetitions) and the verdicts of
    /// all seeds. Returns `None` if no run was added.
    #[must_use]
    pub fn finish(self) -> Option<RunSummary> {
        let repetitions =
            (self.runs.len() > 1).then(|| Repetitions::new(self.runs, self.latencies.map(Into::into)));
        Some(RunSummary { repetitions, ..self.first? })
    }
}

#[cfg(test)]
mod tests {
    use chinwag_history::invariants::{Invariant, InvariantViolation};

    use super::*;
    use crate::overview::overview;
    use crate::summary::tests::small_summary;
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
        let second = RunSummary {
            seed: Some(8),
            converged_after_ms: None,
            violations: vec![violation],
            faults: vec![fault],
            ..small_summary()
        };
        let mut repeated = RepeatedRun::default();
        for summary in [small_summary(), second] {
            repeated.add(summary, &CompactHistory::default());
        }
        let text = overview(&[repeated.finish().unwrap()]);
        for expected in ["differ (seed 8)", "did not converge", "14 more requests", "too few random faults"] {
            assert!(text.contains(expected), "{text}");
        }
        assert!(!text.contains("95 % interval"), "two seeds are too few: {text}");
    }
}
