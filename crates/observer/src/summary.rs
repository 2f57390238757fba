//! The summary: one serializable record of a run's configuration, measurements and violations. The report and
//! the table show nothing else. The schema is documented in `docs/reference/summary.md`.

use std::collections::BTreeMap;
use std::ops::AddAssign;
use std::time::Duration;

use chinwag_history::explain::{StaleReadExplanation, worst_by_cause};
use chinwag_history::history::{DataModel, History, ScenarioEvent};
use chinwag_history::invariants::InvariantViolation;
use chinwag_history::metrics::{
    CoordinatorMetrics, HistoryMetrics, LevelMetrics, OperationLatencies, RegionMetrics,
};
use chinwag_history::pacing::LoadSummary;
use chinwag_history::predict::{ComparisonSettings, MeasuredDelays, PbsComparison, RealizedDelays};
use chinwag_history::statistics::{Proportion, Rate};
use chinwag_node::NodeActivity;
use serde::{Deserialize, Serialize};

use crate::failure_detection::FailureDetectorStats;
use crate::registers::LinearizabilityResult;
use crate::sessions::SessionResults;

mod phases;
mod repetitions;
mod traffic;

pub use phases::{Agreement, Phase, UnconvergedKeys};
pub use repetitions::{RepeatedRun, Repetition, Repetitions};
pub use traffic::{Traffic, TrafficPerRequest};

/// The version of the schema. It is incremented when a field changes its meaning or is removed.
pub const SCHEMA_VERSION: u32 = 3;

/// The complete results of one run. Scripts can rely on `stale.rate`, `unknown` and `converged_after_ms`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunSummary {
    /// The [`SCHEMA_VERSION`] of the program that wrote this summary.
    pub schema_version: u32,
    /// The fraction of successful reads that were stale, over all consistency levels.
    pub stale: Rate,
    /// See [`HistoryMetrics::stalest_ms`].
    pub stalest_ms: Option<f64>,
    /// The fraction of successful reads that were [local](chinwag_history::metrics::local_reads).
    pub local_reads: Proportion,
    /// The results of each phase, in time order. Empty if the scenario has no steps.
    #[serde(default)]
    pub phases: Vec<Phase>,
    /// See [`lost_to_skew`](chinwag_history::metrics::lost_to_skew).
    pub lost_to_skew: Option<Proportion>,
    /// The processor time that the busiest node's requests need at its normal speed, as a fraction of the scenario's
    /// duration. `None` unless the run was simulated. Of several seeds, the highest value counts.
    pub utilization: Option<f64>,
    /// The keys whose replicas still differed at the end, if the settings explain the difference. Of several seeds, the
    /// one with the most keys counts.
    pub unconverged: Option<UnconvergedKeys>,
    /// The traffic between the nodes. `None` for an external store.
    pub traffic: Option<Traffic>,
    /// The number of operations whose outcome the clients never learned.
    pub unknown: u64,
    /// The number of planned operations that were not sent, because the run or its write period had ended, or
    /// because too many operations were in flight. No other number includes them.
    pub unsent: u64,
    /// How well the workload kept to its schedule.
    pub load: LoadSummary,
    /// Milliseconds from the end of writes until all replicas converged. `None` if they did not, or if
    /// convergence was not measured.
    pub converged_after_ms: Option<f64>,
    /// The invariant violations that were found.
    pub violations: Vec<InvariantViolation>,
    /// The reason why the final state of the replicas could not be checked, such as an overload.
    pub undecided: Option<String>,
    /// The scenario's name, if there was one.
    pub scenario: Option<String>,
    /// The name of the treatment, such as `strict_quorum`; empty if the run has none.
    pub treatment: String,
    /// The seed of the workload and the faults, if there was one.
    pub seed: Option<u64>,
    /// The results of all seeds, if the run was repeated. The other measurements are those of the first seed,
    /// while the verdicts on invariants cover all seeds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repetitions: Option<Repetitions>,
    /// The command that reproduces the run.
    pub command: String,
    /// The program that wrote this summary, with its version.
    pub program: String,
    /// The configuration of the run, in a format that the caller defines.
    pub configuration: serde_json::Value,
    /// The store's data model, which defines when a read has missed a write.
    pub model: DataModel,
    /// The leader when the workload began, for a store that has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// The duration of the run, in milliseconds.
    pub duration_ms: f64,
    /// The total number of operations.
    pub operations: u64,
    /// The number of rejected operations.
    pub rejected: u64,
    /// The width of the time buckets in `levels[].timeline`, in milliseconds.
    pub bucket_ms: f64,
    /// The metrics of each consistency level.
    pub levels: Vec<LevelMetrics>,
    /// The response time: from the scheduled send time to completion, over all consistency levels.
    pub latency: OperationLatencies,
    /// The service time: from the actual send time to completion, without the wait in the load generator.
    pub service_time: OperationLatencies,
    /// The metrics of the operations that each node coordinated.
    pub nodes: Vec<CoordinatorMetrics>,
    /// The metrics of each region's clients. Empty without regions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub regions: Vec<RegionMetrics>,
    /// The bytes of UDP payload that nodes sent to each other while the workload ran, indexed by the sender's
    /// region and then by the receiver's region. Empty without regions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub region_bytes: Vec<Vec<u64>>,
    /// The steps of the scenario, in time order.
    pub events: Vec<ScenarioEvent>,
    /// The periods in which faults were active, in order of their start.
    pub faults: Vec<FaultPeriod>,
    /// The counts of read repairs, delivered hints and anti-entropy repairs. `None` for an external store.
    pub repairs: Option<RepairTotals>,
    /// The anti-entropy exchanges that changed a node's data, in time order.
    pub exchanges: Vec<ExchangeRecord>,
    /// The number of divergent keys over time.
    pub divergence: Divergence,
    /// How soon after the end of writes the replicas converged.
    pub convergence: Convergence,
    /// The accuracy and speed of the failure detector. `None` for an external store.
    pub failure_detector: Option<FailureDetectorStats>,
    /// The delays that messages actually had.
    pub delays: RealizedDelays,
    /// The staleness that the model predicts from the traced message delays, next to the measured staleness.
    pub predictions: PbsComparison,
    /// One of the worst stale reads for each kind of cause.
    pub worst_reads: Vec<StaleReadExplanation>,
    /// The effect of the session guarantees, if the workload used any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sessions: Option<SessionResults>,
    /// The linearizability checker's verdict, if the keys were registers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub linearizability: Option<LinearizabilityResult>,
    /// The number of counters whose totals were checked only against their bounds.
    pub bounds_only_counters: u64,
}

/// A period in which the same faults of one kind were active. Periods of different kinds may overlap.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FaultPeriod {
    /// The kind of the faults.
    pub kind: FaultKind,
    /// The start of the period, in milliseconds since the start of the run.
    pub from_ms: f64,
    /// The end of the period, in milliseconds since the start of the run.
    pub to_ms: f64,
    /// A description of the faults.
    pub description: String,
}

/// A kind of injected fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultKind {
    /// A node is down.
    Crash,
    /// The network is partitioned, or a link is blocked in one direction.
    Partition,
    /// A node is paused.
    Pause,
    /// A node's processor is slowed down.
    Slow,
    /// A disk has I/O faults.
    Disk,
    /// A node's wall clock is wrong.
    Clock,
    /// The delay, loss or other faults of links differ from the scenario's initial ones.
    Links,
}

/// Repair activity, summed over all nodes and all their runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairTotals {
    /// The number of key states that read repair sent to stale replicas.
    pub read_repairs: u64,
    /// The number of delivered hints.
    pub hints_delivered: u64,
    /// The number of key states that anti-entropy changed.
    pub keys_by_anti_entropy: u64,
    /// The number of anti-entropy rounds. In each round a node compares the partitions that it shares with
    /// one peer.
    pub rounds: u64,
}

impl RepairTotals {
    /// Sums the activity counters of several nodes.
    pub fn of<'a>(nodes: impl IntoIterator<Item = &'a NodeActivity>) -> Self {
        let mut sum = Self::default();
        for activity in nodes {
            sum += Self {
                read_repairs: activity.read_repairs,
                hints_delivered: activity.hints_delivered,
                keys_by_anti_entropy: activity.keys_repaired,
                rounds: activity.exchanges,
            };
        }
        sum
    }
}

impl AddAssign for RepairTotals {
    fn add_assign(&mut self, other: Self) {
        self.read_repairs += other.read_repairs;
        self.hints_delivered += other.hints_delivered;
        self.keys_by_anti_entropy += other.keys_by_anti_entropy;
        self.rounds += other.rounds;
    }
}

/// An anti-entropy exchange that changed a node's data.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ExchangeRecord {
    /// The time of the first change, in nanoseconds since the start of the run.
    pub at: u64,
    /// The node whose data changed.
    pub node: String,
    /// The peer in the exchange.
    pub peer: String,
    /// The partition that was compared.
    pub partition: u16,
    /// The number of key states that the exchange changed.
    pub keys: u64,
}

/// Divergence over time: the number of keys whose replicas did not hold the same versions. A key with only
/// tombstones counts as absent. A crashed node counts with the data that it had at the crash.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Divergence {
    /// The number of keys that were sampled.
    pub keys: u64,
    /// The samples, from the start until the replicas converged: one a second, and fewer after 100 s.
    pub samples: Vec<DivergenceSample>,
}

impl Divergence {
    /// Returns the mean and the maximum fraction of divergent keys over all samples, or `None` without
    /// samples.
    #[must_use]
    pub fn mean_and_max(&self) -> Option<(f64, f64)> {
        let share = |differing: u64| differing as f64 / self.keys.max(1) as f64;
        let max = self.samples.iter().map(|it| it.differing).max()?;
        let sum: u64 = self.samples.iter().map(|it| it.differing).sum();
        Some((share(sum) / self.samples.len() as f64, share(max)))
    }
}

/// One sample of all replicas.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct DivergenceSample {
    /// Milliseconds since the start of the run.
    pub at_ms: f64,
    /// The number of keys whose replicas did not hold the same versions.
    pub differing: u64,
}

/// How soon after the end of writes the replicas of each key converged and stayed
/// converged. Each time is that of the first poll that showed convergence. For nodes in this process, the
/// pause between polls is 5 % of the time since the end of writes, but from 1 to 50 ms.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Convergence {
    /// The total number of keys. Keys that did not converge during the run are in no step.
    pub keys: u64,
    /// The cumulative number of converged keys, in time order.
    pub steps: Vec<ConvergenceStep>,
}

/// One step of [`Convergence`].
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct ConvergenceStep {
    /// Milliseconds since the end of writes.
    pub after_ms: f64,
    /// The number of keys that had converged by then.
    pub converged: u64,
}

impl Convergence {
    /// Builds the steps from the total number of `keys` and the convergence time of each key that converged.
    #[must_use]
    pub fn new(keys: u64, times: impl Iterator<Item = Duration>) -> Self {
        let mut counts: BTreeMap<Duration, u64> = BTreeMap::new();
        for time in times {
            *counts.entry(time).or_default() += 1;
        }
        let mut converged = 0;
        let steps = counts.into_iter().map(|(time, count)| {
            converged += count;
            ConvergenceStep { after_ms: time.as_secs_f64() * 1000.0, converged }
        });
        Self { keys, steps: steps.collect() }
    }

    /// Returns the time in milliseconds by which this fraction of all keys had converged, or `None` if it
    /// never did.
    #[must_use]
    pub fn time_to_reach_ms(&self, fraction: f64) -> Option<f64> {
        let step = self.steps.iter().find(|step| step.converged as f64 / self.keys as f64 >= fraction);
        step.map(|step| step.after_ms)
    }
}

/// The inputs of a summary that do not come from the history.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RunDetails {
    /// The name of the treatment, such as `strict_quorum`; empty if the run has none.
    pub treatment: String,
    /// The periods in which faults were active, in order of their start.
    pub faults: Vec<FaultPeriod>,
    /// The command that reproduces the run.
    pub command: String,
    /// The program and its version.
    pub program: String,
    /// The leader when the workload began, for a store that has one.
    pub leader: Option<String>,
    /// Milliseconds from the end of writes until all replicas converged, if they did.
    pub converged_after_ms: Option<f64>,
    /// The invariant violations that were found.
    pub violations: Vec<InvariantViolation>,
    /// The reason why the final state of the replicas could not be checked, such as an overload.
    pub undecided: Option<String>,
    /// The number of planned operations that were not sent.
    pub unsent: u64,
    /// How well the workload kept to its schedule.
    pub load: LoadSummary,
    /// The counts of read repairs, delivered hints and anti-entropy repairs. `None` for an external store.
    pub repairs: Option<RepairTotals>,
    /// The anti-entropy exchanges that changed a node's data.
    pub exchanges: Vec<ExchangeRecord>,
    /// The number of divergent keys over time.
    pub divergence: Divergence,
    /// How soon after the end of writes the replicas converged.
    pub convergence: Convergence,
    /// The accuracy and speed of the failure detector. `None` for an external store.
    pub failure_detector: Option<FailureDetectorStats>,
    /// The phases, whose requests the metrics have counted.
    pub phases: Vec<Phase>,
    /// See [`RunSummary::lost_to_skew`].
    pub lost_to_skew: Option<Proportion>,
    /// See [`RunSummary::utilization`].
    pub utilization: Option<f64>,
    /// See [`RunSummary::unconverged`].
    pub unconverged: Option<UnconvergedKeys>,
    /// See [`RunSummary::traffic`].
    pub traffic: Option<Traffic>,
    /// See [`RunSummary::region_bytes`].
    pub region_bytes: Vec<Vec<u64>>,
    /// The effect of the session guarantees, if the workload used any.
    pub sessions: Option<SessionResults>,
    /// The linearizability checker's verdict, if the keys were registers.
    pub linearizability: Option<LinearizabilityResult>,
    /// The number of counters whose totals were checked only against their bounds.
    pub bounds_only_counters: u64,
}

impl RunSummary {
    /// Returns the fraction of requests that were rejected or whose outcome is unknown.
    #[must_use]
    pub fn failed(&self) -> Proportion {
        Proportion::new(self.rejected.saturating_add(self.unknown), self.operations)
    }

    /// Builds the summary of a history from its metrics. The seed, scenario and configuration come from the
    /// history's header.
    #[must_use]
    pub fn new(history: &History, metrics: HistoryMetrics, details: RunDetails) -> Self {
        let header = &history.header;
        let mut delays = MeasuredDelays::default();
        delays.add_history(history);
        Self {
            schema_version: SCHEMA_VERSION,
            stale: metrics.stale,
            stalest_ms: metrics.stalest_ms,
            local_reads: metrics.local_reads,
            phases: details
                .phases
                .into_iter()
                .zip(metrics.phases)
                .map(|(phase, counts)| Phase { counts, ..phase })
                .collect(),
            lost_to_skew: details.lost_to_skew,
            utilization: details.utilization,
            unconverged: details.unconverged,
            traffic: details.traffic,
            unknown: metrics.unknown,
            unsent: details.unsent,
            load: details.load,
            converged_after_ms: details.converged_after_ms,
            violations: details.violations,
            undecided: details.undecided,
            scenario: header.scenario.clone(),
            treatment: details.treatment,
            seed: header.seed,
            command: details.command,
            program: details.program,
            configuration: header.configuration.clone(),
            model: header.model,
            leader: details.leader,
            duration_ms: metrics.duration_ms,
            operations: metrics.operations,
            rejected: metrics.rejected,
            bucket_ms: metrics.bucket_ms,
            levels: metrics.levels,
            latency: metrics.latency,
            service_time: metrics.service_time,
            nodes: metrics.nodes,
            regions: metrics.regions,
            region_bytes: details.region_bytes,
            events: history.events.clone(),
            faults: details.faults,
            repetitions: None,
            repairs: details.repairs,
            exchanges: details.exchanges,
            divergence: details.divergence,
            convergence: details.convergence,
            failure_detector: details.failure_detector,
            sessions: details.sessions,
            linearizability: details.linearizability,
            bounds_only_counters: details.bounds_only_counters,
            delays: delays.realized(),
            predictions: delays.compare(&ComparisonSettings::default()),
            worst_reads: worst_by_cause(history),
        }
    }

    /// Returns true if the replicas had to converge but did not. The acceptors of registers need not converge.
    #[must_use]
    pub const fn failed_to_converge(&self) -> bool {
        self.converged_after_ms.is_none()
            && self.linearizability.is_none()
            && self.undecided.is_none()
            && self.unconverged.is_none()
    }

    /// Says how many keys did not converge and why, if the settings explain it.
    pub(crate) fn describe_unconverged(&self) -> Option<String> {
        let UnconvergedKeys { keys, cause } = self.unconverged.as_ref()?;
        let bound = if self.repetitions.is_some() { "up to " } else { "" };
        Some(format!("{bound}{keys} of {} keys did not converge, because {cause}", self.convergence.keys))
    }

    /// Says why some invariants are undecided, if they are.
    pub(crate) fn describe_undecided(&self) -> Option<String> {
        Some(format!("lost writes and convergence are undecided, because {}", self.undecided.as_ref()?))
    }

    /// Serializes the summary as indented JSON with a final newline: the contents of `summary.json`.
    #[must_use]
    pub fn to_json(&self) -> String {
        let mut json = serde_json::to_string_pretty(self).expect("every map of a summary has string keys");
        json.push('\n');
        json
    }
}

#[cfg(test)]
pub(crate) mod tests;
