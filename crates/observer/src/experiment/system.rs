//! The interface between the experiment runner and a started system under test. `in_process` implements it
//! for a cluster in this process, and `chinwag-adapters` for external stores.

use chinwag_fuzz_net::{FaultTable, Scenario, ScenarioStep};
use chinwag_history::compact::CompactHistory;
use chinwag_history::history::{DataModel, History, HistoryHeader, Operation};
use chinwag_history::invariants::{
    FinalState, InvariantViolation, check_sibling_invariants, lost_to_older_writes, not_converged,
    reused_dots, unwritten_values,
};
use futures_util::future::LocalBoxFuture;
use tokio::time::Instant;

use super::convergence::ConvergencePolicy;
use super::divergence::ReplicaInspector;
use super::error::ExperimentError;
use super::placement::{Placements, owners};
use super::recorder::Recorder;
use super::results::ExperimentResults;
use super::store_client::{NodeClient, StoreClients};
use crate::sessions::SessionCounters;
use crate::workload::Workload;

/// A store that is ready for a workload. The runner calls the methods in the order of their declaration.
pub trait SystemUnderTest {
    /// Adds the facts that only the started system knows, such as its version, to the history's header.
    fn complete_header(&self, _header: &mut HistoryHeader) {}

    /// Selects the nodes that sessions connect to, and starts the system's own observers. Returns the
    /// sessions' clients and the history's time zero, which is now.
    fn begin_history<'a>(
        &'a mut self,
        scenario: &'a Scenario,
        workload: &'a Workload,
        recorder: &'a Recorder,
    ) -> LocalBoxFuture<'a, (Vec<NodeClient>, Instant)>;

    /// Returns the placement of the keys whose replicas must converge. The result is empty if the
    /// [`inspector`](Self::inspector) knows those keys.
    fn placements(&self) -> &Placements;

    /// Returns the clients through which the runner reads each node's local state.
    fn nodes(&self) -> StoreClients;

    /// Returns direct access to the nodes, if they run in this process. Only then can the placement of keys
    /// change.
    fn inspector(&self) -> Option<ReplicaInspector> {
        None
    }

    /// Returns when and how often the replicas are compared.
    fn convergence_policy(&self) -> ConvergencePolicy {
        ConvergencePolicy::default()
    }

    /// Applies the steps of `scenario` to `table` and to the nodes, as [`chinwag_fuzz_net::play()`] does.
    ///
    /// # Errors
    /// [`ExperimentError::Play`] if a step could not be applied.
    fn play<'a>(
        &'a mut self,
        scenario: &'a Scenario,
        table: &'a FaultTable,
        on_step: &'a mut dyn FnMut(&ScenarioStep),
    ) -> LocalBoxFuture<'a, Result<(), ExperimentError>>;

    /// Returns the [utilization](ExperimentResults::utilization) while the scenario was played, if it is known.
    fn utilization(&self) -> Option<f64> {
        None
    }

    /// Waits until the nodes have finished the background work that the workload caused, or until `deadline`.
    fn quiesce(&self, _deadline: Instant) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Checks the system's invariants, adds the violations and the system's own measurements to `results`,
    /// and shuts down a system in this process. `results` already holds the history.
    fn finish<'a>(
        self: Box<Self>,
        run: FinishedRun<'a>,
        results: &'a mut ExperimentResults,
    ) -> LocalBoxFuture<'a, ()>
    where
        Self: 'a;
}

/// The facts about a run that the invariant checks need in addition to the history.
#[derive(Debug)]
pub struct FinishedRun<'a> {
    /// The scenario that was played.
    pub scenario: &'a Scenario,
    /// The clients' workload.
    pub workload: &'a Workload,
    /// All keys of the workload, including the inserted ones.
    pub keys: &'a [String],
    /// The result of [`SystemUnderTest::placements`].
    pub placements: &'a Placements,
    /// The history's time zero.
    pub zero: Instant,
    /// When the scenario and the workload began: at `zero`, or after the preload.
    pub start: Instant,
    /// The number of disks that the scenario destroyed, or that cannot be read because their nodes stay down.
    pub disks_lost: usize,
    /// The versions on each replica at the end.
    pub state: FinalState,
    /// The reads of counters or sets after the replicas had converged. Empty for other data models.
    pub final_reads: Vec<Operation>,
    /// The outcomes of the reads in sessions with guarantees.
    pub session_counts: SessionCounters,
}

/// Checks the history and the final replica state of a chinwag cluster, and returns the invariant violations.
pub fn data_violations(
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
