//! One run in one serializable record: what was run, what was measured, what was broken. The report and the table show
//! nothing that is not in it. The schema is in `docs/summary.md`.

use crate::explain::{StaleReadExplanation, worst_by_cause};
use crate::failure_detection::FailureDetectorStats;
use crate::history::{DataModel, History, ScenarioEvent};
use crate::invariants::InvariantViolation;
use crate::metrics::{
    CoordinatorMetrics, HistoryMetrics, LevelMetrics, OperationLatencies, Rate, RateEstimate,
};
use crate::pacing::LoadSummary;
use crate::predict::{ComparisonSettings, MeasuredDelays, PbsComparison};
use crate::registers::LinearizabilityResult;
use crate::sessions::SessionResults;
use chinwag_node::{NodeActivity, QueueLoad};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::AddAssign;
use std::time::Duration;

/// The version of the schema; it grows when a field changes its meaning or goes.
pub const SCHEMA_VERSION: u32 = 1;

/// Everything said of one run. `stale.rate`, `unknown` and `converged_after_ms` are for scripts to rely on.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunSummary {
    /// [`SCHEMA_VERSION`] of the chinwag that wrote it.
    pub schema_version: u32,
    /// Stale reads among the answered reads of all levels.
    pub stale: RateEstimate,
    /// Operations whose outcome the clients never learned.
    pub unknown: u64,
    /// Operations that were planned and not sent, because their session was still waiting for an earlier one when the run,
    /// or the time for writes, ended. They are in no other number: many of them mean that the cluster could not keep up.
    pub unsent: u64,
    /// How well the load kept to its plan.
    #[serde(default)]
    pub load: LoadSummary,
    /// Milliseconds from the last heal to when all replicas agreed; none if they did not, or it was not looked at.
    pub converged_after_ms: Option<f64>,
    /// What broke, if anything.
    pub violations: Vec<InvariantViolation>,
    /// The scenario's name, if there was one.
    pub scenario: Option<String>,
    /// The seed of workload and faults, if there was one.
    pub seed: Option<u64>,
    /// The command that runs the same again.
    pub command: String,
    /// The program that wrote it, with its version.
    pub program: String,
    /// The configuration of the run, in its owner's own shape.
    pub configuration: serde_json::Value,
    /// How keys' values came about: what a read missed was judged by it.
    #[serde(default)]
    pub model: DataModel,
    /// The member that decided the order of writes when the load began, on a store that has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// The run's length in milliseconds.
    pub duration_ms: f64,
    /// All operations.
    pub operations: u64,
    /// Operations that were refused.
    pub errors: u64,
    /// The width of the slices of `levels[].timeline`, in milliseconds.
    pub bucket_ms: f64,
    /// What was measured at each level.
    pub levels: Vec<LevelMetrics>,
    /// How long operations took, at all levels.
    #[serde(default)]
    pub latency: OperationLatencies,
    /// What was measured of the operations that each member coordinated.
    #[serde(default)]
    pub members: Vec<CoordinatorMetrics>,
    /// The steps of the scenario, in time order.
    pub events: Vec<ScenarioEvent>,
    /// What brought replicas together.
    #[serde(default)]
    pub repairs: RepairTotals,
    /// The exchanges of anti-entropy that changed what a member holds, in time order.
    #[serde(default)]
    pub exchanges: Vec<ExchangeRecord>,
    /// How far replicas were apart over time.
    #[serde(default)]
    pub divergence: Divergence,
    /// How soon after the last heal replicas agreed.
    #[serde(default)]
    pub convergence: Convergence,
    /// How full the members' bounded queues ever were.
    #[serde(default)]
    pub queues: Vec<QueuePeak>,
    /// What the members believed of each other.
    #[serde(default)]
    pub beliefs: FailureDetectorStats,
    /// What the model of staleness predicts from the delays inside the cluster, beside what was measured.
    #[serde(default)]
    pub predictions: PbsComparison,
    /// One of the worst stale reads for each kind of cause.
    #[serde(default)]
    pub worst_reads: Vec<StaleReadExplanation>,
    /// What a guarantee did for sessions, if they had one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sessions: Option<SessionResults>,
    /// The checker's verdict, if keys were registers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub linearizability: Option<LinearizabilityResult>,
}

/// What brought replicas together, over all members and all their lives.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairTotals {
    /// States handed to a replica that a read had found lagging.
    pub by_reads: u64,
    /// Hints delivered.
    pub hints_delivered: u64,
    /// Key states that an exchange of anti-entropy changed.
    pub keys_by_anti_entropy: u64,
    /// Rounds of anti-entropy, in each of which a member compared what it shares with another.
    pub rounds: u64,
}

impl RepairTotals {
    /// Sums up what members did.
    pub fn of<'a>(nodes: impl IntoIterator<Item = &'a NodeActivity>) -> Self {
        let mut sum = Self::default();
        for activity in nodes {
            sum += Self {
                by_reads: activity.read_repairs,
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
        self.by_reads += other.by_reads;
        self.hints_delivered += other.hints_delivered;
        self.keys_by_anti_entropy += other.keys_by_anti_entropy;
        self.rounds += other.rounds;
    }
}

/// An exchange of anti-entropy that changed what a member holds.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ExchangeRecord {
    /// When it first did: nanoseconds since the run's start.
    pub at: u64,
    /// The member that holds other versions since.
    pub member: String,
    /// The member it was compared with.
    pub with: String,
    /// The partition that was compared.
    pub partition: u16,
    /// Key states that it changed.
    pub keys: u64,
}

/// How far replicas were apart over time: the keys whose owners did not hold the same versions. A key with tombstones
/// alone counts as none. The disk of a member that is down counts as it was when the member crashed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Divergence {
    /// How many keys were looked at.
    pub keys: u64,
    /// What was seen, about every second from the start until the replicas agreed.
    pub samples: Vec<DivergenceSample>,
}

impl Divergence {
    /// The share of keys that differed: on average of all looks, and the most. `None` if there was no look.
    #[must_use]
    pub fn mean_and_max(&self) -> Option<(f64, f64)> {
        let share = |differing: u64| differing as f64 / self.keys.max(1) as f64;
        let max = self.samples.iter().map(|it| it.differing).max()?;
        let sum: u64 = self.samples.iter().map(|it| it.differing).sum();
        Some((share(sum) / self.samples.len() as f64, share(max)))
    }
}

/// One look at all replicas.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct DivergenceSample {
    /// Milliseconds from the start.
    pub at_ms: f64,
    /// Keys whose owners did not hold the same versions.
    pub differing: u64,
}

/// How soon after the last heal, when all writing has stopped too, the owners of each key held the same versions for good.
/// They are asked every 50 ms or so, and each time is that of the first answer that said so.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Convergence {
    /// How many keys there are. Those whose owners did not come to agree while the run lasted are in no step.
    pub keys: u64,
    /// By when how many keys were agreed on, ascending.
    pub steps: Vec<ConvergenceStep>,
}

/// One step of [`Convergence`].
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct ConvergenceStep {
    /// Milliseconds from the last heal.
    pub after_ms: f64,
    /// The keys agreed on by then, with the 95 % interval of their share.
    pub agreed: Rate,
}

impl Convergence {
    /// From the time each key that was agreed on took, of so many keys.
    #[must_use]
    pub fn new(keys: u64, times: impl Iterator<Item = Duration>) -> Self {
        let mut counts: BTreeMap<Duration, u64> = BTreeMap::new();
        for time in times {
            *counts.entry(time).or_default() += 1;
        }
        let mut converged = 0;
        let steps = counts.into_iter().map(|(time, count)| {
            converged += count;
            ConvergenceStep { after_ms: time.as_secs_f64() * 1000.0, agreed: Rate::new(converged, keys) }
        });
        Self { keys, steps: steps.collect() }
    }

    /// By when this share of all keys was agreed on; `None` if it never was.
    #[must_use]
    pub fn time_to_reach_ms(&self, fraction: f64) -> Option<f64> {
        let step = self.steps.iter().find(|step| step.agreed.rate.is_some_and(|rate| rate >= fraction));
        step.map(|step| step.after_ms)
    }
}

/// The fullest that one kind of bounded queue ever was, over all members and all their lives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueuePeak {
    /// What waits, and where.
    pub name: String,
    /// The most that ever waited at once.
    pub high_water: u64,
    /// The most that may wait: a queue that is full blocks whoever has more for it, or drops what comes.
    pub bound: u64,
    /// The member whose it was.
    pub member: String,
}

impl QueuePeak {
    /// What `member` says of one of its queues.
    #[must_use]
    pub fn new(load: QueueLoad, member: &str) -> Self {
        let QueueLoad { name, high_water, bound } = load;
        Self { name: name.to_owned(), high_water, bound, member: member.to_owned() }
    }
}

/// What a summary says of a run beyond its history.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RunDetails {
    /// The command that runs the same again.
    pub command: String,
    /// The program and its version.
    pub program: String,
    /// The member that decided the order of writes when the load began, on a store that has one.
    pub leader: Option<String>,
    /// Milliseconds from the last heal to when all replicas agreed, if they did.
    pub converged_after_ms: Option<f64>,
    /// What the invariants found.
    pub violations: Vec<InvariantViolation>,
    /// Operations that were planned and not sent.
    pub unsent: u64,
    /// How well the load kept to its plan.
    pub load: LoadSummary,
    /// What brought replicas together.
    pub repairs: RepairTotals,
    /// The exchanges that changed something.
    pub exchanges: Vec<ExchangeRecord>,
    /// How far replicas were apart.
    pub divergence: Divergence,
    /// How soon after the last heal replicas agreed.
    pub convergence: Convergence,
    /// How full the members' queues were.
    pub queues: Vec<QueuePeak>,
    /// What the members believed of each other.
    pub failure_detector: FailureDetectorStats,
    /// What a guarantee did for sessions, if they had one.
    pub sessions: Option<SessionResults>,
    /// The checker's verdict, if keys were registers.
    pub linearizability: Option<LinearizabilityResult>,
}

impl RunSummary {
    /// Puts together what was measured of a history. Seed, scenario and configuration are its header's.
    #[must_use]
    pub fn new(history: &History, metrics: HistoryMetrics, details: RunDetails) -> Self {
        let header = &history.header;
        let mut delays = MeasuredDelays::default();
        delays.add_history(history);
        Self {
            schema_version: SCHEMA_VERSION,
            stale: metrics.stale,
            unknown: metrics.unknown,
            unsent: details.unsent,
            load: details.load,
            converged_after_ms: details.converged_after_ms,
            violations: details.violations,
            scenario: header.scenario.clone(),
            seed: header.seed,
            command: details.command,
            program: details.program,
            configuration: header.configuration.clone(),
            model: header.model,
            leader: details.leader,
            duration_ms: metrics.duration_ms,
            operations: metrics.operations,
            errors: metrics.errors,
            bucket_ms: metrics.bucket_ms,
            levels: metrics.levels,
            latency: metrics.latency,
            members: metrics.members,
            events: history.events.clone(),
            repairs: details.repairs,
            exchanges: details.exchanges,
            divergence: details.divergence,
            convergence: details.convergence,
            queues: details.queues,
            beliefs: details.failure_detector,
            sessions: details.sessions,
            linearizability: details.linearizability,
            predictions: delays.compare(&ComparisonSettings::default()),
            worst_reads: worst_by_cause(history),
        }
    }

    /// The record as indented JSON with a final newline: the content of `summary.json`.
    #[must_use]
    pub fn to_json(&self) -> String {
        let mut json = serde_json::to_string_pretty(self).expect("every map of a summary has string keys");
        json.push('\n');
        json
    }
}

#[cfg(test)]
pub(crate) mod tests;
