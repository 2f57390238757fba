//! The outputs of an experiment: its progress while it runs, and its results.

use std::collections::BTreeMap;
use std::time::Duration;

use chinwag_fuzz_net::LinkReport;
use chinwag_history::compact::CompactHistory;
use chinwag_history::history::History;
use chinwag_history::invariants::{Invariant, InvariantViolation};
use chinwag_history::metrics::LostWrite;
use chinwag_history::pacing::LoadSummary;
use chinwag_node::{NodeActivity, QueueLoad};
use chinwag_protocol::staleness::FreshnessCounts;

use super::live_stats::LevelStats;
use super::recorder::Recorder;
use super::traffic::Traffic;
use crate::failure_detection::FailureDetectorStats;
use crate::registers::LinearizabilityResult;
use crate::sessions::SessionResults;
use crate::summary::{Divergence, ExchangeRecord, FaultPeriod, Phase, UnconvergedKeys};

/// The time from the end of a fault until every replica had the writes from before that moment, or newer ones.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Agreement {
    /// False if the run ended first. The time is then a lower bound.
    pub is_reached: bool,
    /// The time in milliseconds, with a resolution of 5 % or 10 ms, whichever is more.
    pub after_ms: f64,
}

/// A snapshot of a running experiment's progress.
#[derive(Debug, Clone)]
pub struct ExperimentProgress {
    /// The time since the workload began.
    pub elapsed: Duration,
    /// The total duration of the workload.
    pub duration: Duration,
    /// The short label of the scenario's current phase.
    pub phase: String,
    /// The number of finished operations.
    pub operations: u64,
    /// Descriptions of the active faults.
    pub faults: Vec<String>,
    /// All nodes, and whether each is running. Empty for an external store.
    pub nodes: Vec<(String, bool)>,
    /// The number of keys whose replicas differed in the last sample, which is at most about a second old.
    pub divergent_keys: u64,
    /// The total number of keys. Zero for an external store, whose nodes are not inspected during the run.
    pub keys: u64,
    /// The recorder that receives operations as they finish.
    pub recorder: Recorder,
    /// Nanoseconds since the history began.
    pub now_ns: u64,
}

impl ExperimentProgress {
    /// Returns the staleness and latency, by consistency level, of the operations that finished since the
    /// first call.
    #[must_use]
    pub fn levels(&self) -> Vec<LevelStats> {
        self.recorder.live_stats(self.now_ns)
    }
}

/// The highest high-water mark of one kind of bounded queue, over all nodes and all their runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueuePeak {
    /// The name of the queue.
    pub name: String,
    /// The largest number of items that were queued at once.
    pub high_water: u64,
    /// The queue's capacity. A full queue blocks its producers or drops new items.
    pub bound: u64,
    /// The node on which the high-water mark was reached.
    pub node: String,
}

impl QueuePeak {
    /// Converts the load that the node `node` reported for one of its queues.
    #[must_use]
    pub fn new(load: QueueLoad, node: &str) -> Self {
        let QueueLoad { name, high_water, bound } = load;
        Self { name: name.to_owned(), high_water, bound, node: node.to_owned() }
    }
}

/// The results of an experiment.
#[derive(Debug, Default)]
pub struct ExperimentResults {
    /// Every scenario step and every operation. If a long run was recorded to a file, this holds only the
    /// operations on a sample of the keys.
    pub history: History,
    /// The operations in the compact form that metrics and checks use.
    pub compact_history: CompactHistory,
    /// The leader when the workload began, for a store that has one.
    pub leader: Option<String>,
    /// The periods in which faults were active, in order of their start.
    pub faults: Vec<FaultPeriod>,
    /// The start of the scenario, measured from the start of the history.
    pub scenario_start: Duration,
    /// The phases of the scenario.
    pub phases: Vec<Phase>,
    /// For each phase, how soon the replicas agreed again. `None` unless the phase is a recovery whose replicas were compared.
    pub agreements: Vec<Option<Agreement>>,
    /// The acknowledged writes that were lost, or may have been.
    pub lost_writes: Vec<LostWrite>,
    /// The processor time that the busiest node's requests need at its normal speed, as a fraction of the scenario's
    /// duration. `None` unless the run was simulated.
    pub utilization: Option<f64>,
    /// The keys whose replicas still differed at the end, if the settings explain the difference.
    pub unconverged: Option<UnconvergedKeys>,
    /// The time from the end of writes until all replicas converged; `None` if they did not.
    pub converged_after: Option<Duration>,
    /// The invariant violations that were found.
    pub violations: Vec<InvariantViolation>,
    /// The reason why the final state is not meaningful, such as an overload. The invariants that
    /// [need a recovered cluster](Invariant::needs_recovery) are then undecided.
    pub undecided: Option<String>,
    /// The scheduled time of each operation that was not sent, measured from the start of the scenario.
    pub unsent: Vec<Duration>,
    /// How well the workload kept to its schedule.
    pub load: LoadSummary,
    /// The activity counters of each node, by node name.
    pub activity: BTreeMap<String, NodeActivity>,
    /// The number of tombstones at the end, by node name.
    pub tombstones: BTreeMap<String, u64>,
    /// The anti-entropy exchanges that changed a node's data.
    pub exchanges: Vec<ExchangeRecord>,
    /// The number of divergent keys over time.
    pub divergence: Divergence,
    /// The highest high-water mark of each kind of queue, over all nodes.
    pub queues: Vec<QueuePeak>,
    /// The accuracy and speed of the failure detector.
    pub failure_detector: FailureDetectorStats,
    /// The packet statistics of each link.
    pub links: Vec<LinkReport>,
    /// The bytes of UDP payload that nodes sent to each other while the workload ran, indexed by the sender's
    /// region and then by the receiver's region. Empty without regions.
    pub region_bytes: Vec<Vec<u64>>,
    /// The traffic between the nodes in each phase, with its start in the scenario. Empty for an external store.
    pub traffic: Vec<(Duration, Traffic)>,
    /// For a simulated run, the hash of every packet's time, endpoints and bytes.
    pub trace: Option<String>,
    /// The effect of the session guarantees, if the workload used any.
    pub sessions: Option<SessionResults>,
    /// The linearizability checker's verdict, if the keys were registers.
    pub linearizability: Option<LinearizabilityResult>,
    /// The number of counters whose totals were checked only against their bounds.
    pub bounds_only_counters: u64,
}

impl ExperimentResults {
    /// Records the time of convergence unless the final state contradicts it, and drops the violations that are
    /// undecided.
    pub(super) fn conclude(&mut self, converged_after: Option<Duration>) {
        if self.violations.iter().all(|violation| violation.invariant != Invariant::Converged) {
            self.converged_after = converged_after;
        }
        if self.undecided.is_some() {
            self.violations.retain(|violation| !violation.invariant.needs_recovery());
        }
    }

    /// Returns the nodes' own staleness verdicts on their responses, summed over all nodes.
    pub fn verdicts(&self) -> FreshnessCounts {
        let mut sum = FreshnessCounts::default();
        self.activity.values().for_each(|activity| sum += activity.verdicts);
        sum
    }
}
