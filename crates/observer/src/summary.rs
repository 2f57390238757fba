//! The summary: one serializable record of a run's configuration, measurements and violations. The report and
//! the table show nothing else. The schema is documented in `docs/reference/summary.md`.

use std::ops::AddAssign;

use chinwag_history::explain::{StaleReadExplanation, worst_by_cause};
use chinwag_history::history::{DataModel, History, ScenarioEvent};
use chinwag_history::invariants::InvariantViolation;
use chinwag_history::metrics::{
    CoordinatorMetrics, HistoryMetrics, LevelMetrics, OperationLatencies, RegionMetrics,
};
use chinwag_history::pacing::LoadSummary;
use chinwag_history::predict::{ComparisonSettings, MeasuredDelays, PbsComparison, RealizedDelays};
use chinwag_history::statistics::Rate;
use chinwag_node::NodeActivity;
use serde::{Deserialize, Serialize};

use crate::failure_detection::FailureDetectorStats;
use crate::measures::ResultTable;
use crate::registers::LinearizabilityResult;
use crate::sessions::SessionResults;

mod phases;
mod repetitions;
mod upgrade;

pub use phases::Phase;
pub use repetitions::RepeatedRun;
pub(crate) use upgrade::{OLDEST_SCHEMA_VERSION, add_uncertain_counts, upgrade};

/// The version of the schema. It is incremented when a field changes its meaning or is removed.
pub const SCHEMA_VERSION: u32 = 4;

/// The complete results of one treatment. `stale`, `results` and the verdicts on invariants cover all seeds, and the other
/// measurements are details of the first seed. Scripts can rely on `stale.rate`, `unknown` and `converged_after_ms`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunSummary {
    /// The [`SCHEMA_VERSION`] of the program that wrote this summary.
    pub schema_version: u32,
    /// The fraction of successful reads that were stale, over all consistency levels.
    pub stale: Rate,
    /// The figures of each seed and each phase.
    pub results: ResultTable,
    /// The keys whose replicas still differed at the end, if the settings explain the difference. Of several seeds, the
    /// one with the most keys counts.
    pub unconverged: Option<UnconvergedKeys>,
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

/// The keys whose replicas had not converged when a run stopped waiting, for a reason that its settings give.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UnconvergedKeys {
    /// The number of keys whose replicas differed. A stopped node of an external store counts as different.
    pub keys: u64,
    /// The number of all keys.
    pub of: u64,
    /// The reason, as a clause.
    pub cause: String,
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
    /// The accuracy and speed of the failure detector. `None` for an external store.
    pub failure_detector: Option<FailureDetectorStats>,
    /// See [`RunSummary::unconverged`].
    pub unconverged: Option<UnconvergedKeys>,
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
    /// Returns true if the treatment ran with several seeds.
    #[must_use]
    pub const fn is_repeated(&self) -> bool {
        self.results.seeds.len() > 1
    }

    /// Builds the summary of a history from its metrics. The seed, scenario and configuration come from the
    /// history's header. The table of results is empty; [`RepeatedRun`] fills it.
    #[must_use]
    pub fn new(history: &History, metrics: HistoryMetrics, details: RunDetails) -> Self {
        let header = &history.header;
        let mut delays = MeasuredDelays::default();
        delays.add_history(history);
        Self {
            schema_version: SCHEMA_VERSION,
            stale: metrics.stale,
            results: ResultTable::default(),
            unconverged: details.unconverged,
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
            repairs: details.repairs,
            exchanges: details.exchanges,
            divergence: details.divergence,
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
        let UnconvergedKeys { keys, of, cause } = self.unconverged.as_ref()?;
        let bound = if self.is_repeated() { "up to " } else { "" };
        Some(format!("{bound}{keys} of {of} keys did not converge, because {cause}"))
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
