//! The interface between the experiment runner and a started system under test. `in_process` implements it
//! for a cluster in this process, and `stores` for external stores.

use std::collections::BTreeMap;

use chinwag_fuzz_net::{NodeSupervisor, Scenario};
use chinwag_history::compact::CompactHistory;
use chinwag_history::history::{DataModel, History, Operation};
use chinwag_history::invariants::{
    FinalState, InvariantViolation, check_sibling_invariants, lost_to_older_writes, not_converged,
    reused_dots, unwritten_values,
};
use tokio::time::Instant;

use super::convergence::ConvergencePolicy;
use super::divergence::ReplicaInspector;
use super::error::ExperimentError;
use super::placement::{Placements, owners};
use super::recorder::Recorder;
use super::results::ExperimentResults;
use super::target::{NodeClient, Target};
use crate::sessions::SessionCounters;
use crate::workload::Workload;

/// A system under test that is ready for requests. The runner calls the methods in the order of their
/// declaration.
pub(super) trait Deployment {
    /// The client through which the runner reads a node's local state.
    type NodeClient: Target;
    /// The client through which the workload's sessions send their requests.
    type SessionClient: Target;

    /// Returns the data model of the keys.
    async fn data_model(&self) -> Result<DataModel, ExperimentError>;

    /// Returns true if the workload's writes are compare-and-sets.
    fn has_compare_and_set(&self) -> bool {
        false
    }

    /// Makes the system ready for a workload on `keys`. Returns the placement of the keys whose replicas must
    /// converge.
    async fn prepare_keys(&mut self, keys: &[String]) -> Result<Placements, ExperimentError>;

    /// Selects the nodes that sessions connect to, and starts the system's own observers. Returns the
    /// sessions' clients and the history's time zero, which is now.
    async fn begin_history(
        &mut self,
        scenario: &Scenario,
        workload: &Workload,
        recorder: &Recorder,
    ) -> (Vec<NodeClient<Self::SessionClient>>, Instant);

    /// Returns a client for each node, by node name.
    fn nodes(&self) -> &BTreeMap<String, Self::NodeClient>;

    /// Returns direct access to the nodes, if they run in this process. Only then can the placement of keys
    /// change.
    fn inspector(&self) -> Option<ReplicaInspector> {
        None
    }

    /// Returns when and how often the replicas are compared.
    fn convergence_policy(&self) -> ConvergencePolicy {
        ConvergencePolicy::default()
    }

    /// Returns the supervisor that applies the scenario's steps to the nodes.
    fn supervisor(&mut self) -> &mut impl NodeSupervisor<Error: Send + Sync>;

    /// Waits until the nodes have finished the background work that the workload caused, or until `deadline`.
    async fn quiesce(&self, _deadline: Instant) {}

    /// Fails if `state` lacks a replica without which the invariants cannot be checked.
    fn require_replicas(&self, _state: &FinalState) -> Result<(), ExperimentError> {
        Ok(())
    }

    /// Checks the system's invariants, adds the violations and the system's own measurements to `results`,
    /// and shuts down a system in this process. `results` already holds the history.
    async fn finish(self, run: FinishedRun<'_>, results: &mut ExperimentResults);
}

/// The facts about a run that the invariant checks need in addition to the history.
#[derive(Debug)]
pub(super) struct FinishedRun<'a> {
    pub(super) scenario: &'a Scenario,
    pub(super) workload: &'a Workload,
    /// All keys of the workload, including the inserted ones.
    pub(super) keys: &'a [String],
    /// The placement of the keys when the run began.
    pub(super) placements: &'a Placements,
    /// The history's time zero.
    pub(super) zero: Instant,
    /// When the scenario and the workload began: at `zero`, or after the preload.
    pub(super) start: Instant,
    /// The number of disks that the scenario destroyed.
    pub(super) disks_lost: usize,
    /// The versions on each replica at the end.
    pub(super) state: FinalState,
    /// The reads of counters or sets after the replicas had converged. Empty for other data models.
    pub(super) final_reads: Vec<Operation>,
    pub(super) session_counts: SessionCounters,
}

/// Checks the history and the final replica state of a chinwag cluster, and returns the invariant violations.
pub(super) fn data_violations(
    history: &History,
    compact_history: &CompactHistory,
    state: &FinalState,
    placements: &Placements,
    disks_lost: usize,
) -> Vec<InvariantViolation> {
    // Registers are checked only by their responses.
    if history.header.compare_and_set {
        return Vec::new();
    }
    let owners = owners(placements);
    let mut violations = match compact_history.model() {
        DataModel::Siblings => {
            check_sibling_invariants(compact_history, state, &state.restricted_to(&owners), disks_lost)
        }
        DataModel::Register => lost_to_older_writes(&history.operations, state, disks_lost),
        // The stored versions are parts of a value, so the other invariants are checked on the final reads.
        DataModel::Set | DataModel::List | DataModel::Counter => return not_converged(state, &owners),
    };
    violations.extend(unwritten_values(compact_history, state));
    violations.extend(not_converged(state, &owners));
    let partition = |key: &str| placements.get(key).map(|it| it.partition);
    violations.extend(reused_dots(compact_history, state, partition));
    violations
}
