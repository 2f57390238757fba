//! An opened store as the system under test. [`Adapter`] has the parts that differ between drivers.

use std::time::Duration;

use chinwag_fuzz_net::{FaultTable, Scenario, ScenarioStep, play};
use chinwag_history::history::{DataModel, HistoryHeader};
use chinwag_history::invariants::{
    InvariantViolation, lost_acknowledged_writes, not_converged, unwritten_values,
};
use chinwag_observer::experiment::{
    ConvergencePolicy, ExperimentError, ExperimentResults, FinishedRun, KeyPlacement, NodeClient, Placements,
    Recorder, StoreClients, SystemUnderTest, owners, session_clients,
};
use chinwag_observer::sessions::SessionResults;
use chinwag_observer::workload::Workload;
use futures_util::future::LocalBoxFuture;
use serde_json::{Map, Value as Json};
use tokio::time::Instant;

use super::plan::StoreContext;
use super::servers::ServerProcesses;
use crate::error::ExternalStoreError;

/// An open connection to an external store. The defaults suit a store in which every node has every key, and
/// every write overwrites the previous value.
pub(super) trait Adapter {
    /// Returns a client for each node, by node name. There is at least one node.
    fn nodes(&self) -> StoreClients;

    /// Returns the store's data model.
    fn model(&self) -> DataModel {
        DataModel::Register
    }

    /// Returns the time for which the store keeps every tombstone, if the store has siblings.
    fn delete_retention(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns facts about the store, such as its version, for the run's recorded configuration.
    fn configuration(&self) -> Map<String, Json> {
        Map::new()
    }

    /// Returns when and how often the replicas are compared.
    fn convergence_policy(&self) -> ConvergencePolicy {
        ConvergencePolicy::default()
    }

    /// Returns the name of the node that orders all writes, if there is one.
    fn leader(&self) -> LocalBoxFuture<'_, Option<String>> {
        Box::pin(async move { None })
    }

    /// Returns the placement of each key.
    fn placements<'a>(
        &'a self,
        keys: &'a [String],
    ) -> LocalBoxFuture<'a, Result<Placements, ExternalStoreError>> {
        Box::pin(async move {
            let placement = KeyPlacement { partition: 0, owners: self.nodes().into_keys().collect() };
            Ok(keys.iter().map(|key| (key.clone(), placement.clone())).collect())
        })
    }

    /// Returns the error of the last failed attempt to read the data of a node, if that error is known.
    fn inspection_error(&self, _node: &str) -> Option<String> {
        None
    }

    /// Checks the history in `results` and the final state of `run`.
    fn violations(&self, run: &FinishedRun<'_>, results: &ExperimentResults) -> Vec<InvariantViolation> {
        let mut violations = lost_acknowledged_writes(&results.compact_history, &run.state, run.disks_lost);
        violations.extend(unwritten_values(&results.compact_history, &run.state));
        violations.extend(not_converged(&run.state, &owners(run.placements)));
        violations
    }

    /// Deletes the run's data. `written` has the keys that would otherwise outlive the run, and so is empty for
    /// local servers.
    fn close<'a>(&'a self, written: &'a Placements) -> LocalBoxFuture<'a, Result<(), ExternalStoreError>>;
}

/// An external store that is ready for requests.
pub(super) struct OpenedStore {
    pub(super) adapter: Box<dyn Adapter>,
    /// Empty if the store was already running.
    servers: ServerProcesses,
    /// The placement of the run's keys.
    placements: Placements,
    /// The leader when the workload began, if the store has one.
    leader: Option<String>,
}

impl OpenedStore {
    /// Wraps a store, and the servers that the run has started for that store.
    pub(super) fn new(adapter: impl Adapter + 'static, servers: ServerProcesses) -> Self {
        Self { adapter: Box::new(adapter), servers, placements: Placements::new(), leader: None }
    }

    /// Wraps a store that was already running.
    pub(super) fn running(adapter: impl Adapter + 'static) -> Self {
        Self::new(adapter, ServerProcesses::default())
    }

    /// Makes the store ready for a workload on `keys`.
    pub(super) async fn prepare_keys(&mut self, keys: &[String]) -> Result<(), ExternalStoreError> {
        self.placements = self.adapter.placements(keys).await?;
        Ok(())
    }

    /// Returns the reason why the final state of `run` proves nothing, if there is one.
    fn why_undecided(&self, run: &FinishedRun<'_>) -> Option<String> {
        if let Some(node) =
            self.adapter.nodes().into_keys().find(|node| !run.state.replicas.contains_key(node))
        {
            let reason = self.adapter.inspection_error(&node).map(|reason| format!(": {reason}"));
            return Some(format!("the final read of {node} failed{}", reason.unwrap_or_default()));
        }
        // The replicas of a running store may have any delay.
        let is_behind =
            self.servers.is_empty() && !not_converged(&run.state, &owners(run.placements)).is_empty();
        is_behind.then(|| "a replica had not caught up when the wait ended, and may be further behind than any read shows".to_owned())
    }

    /// Deletes the run's data, and stops the local servers.
    pub(super) async fn close(self, context: &StoreContext) {
        let is_local = !self.servers.is_empty();
        let written = if is_local { &Placements::new() } else { &self.placements };
        if let Err(error) = self.adapter.close(written).await
            && !is_local
        {
            context.warn_of_remaining_data(&error);
        }
    }
}

impl SystemUnderTest for &mut OpenedStore {
    fn complete_header(&self, header: &mut HistoryHeader) {
        header.model = self.adapter.model();
        header.compare_and_set = false;
        header.delete_retention_ns =
            self.adapter.delete_retention().as_nanos().try_into().unwrap_or(u64::MAX);
        if let Some(configuration) = header.configuration.as_object_mut() {
            configuration.extend(self.adapter.configuration());
        }
    }

    fn begin_history<'a>(
        &'a mut self,
        _: &'a Scenario,
        workload: &'a Workload,
        _: &'a Recorder,
    ) -> LocalBoxFuture<'a, (Vec<NodeClient>, Instant)> {
        Box::pin(async move {
            self.leader = self.adapter.leader().await;
            let clients = session_clients(&self.adapter.nodes(), workload.routing).await;
            (clients, Instant::now())
        })
    }

    fn placements(&self) -> &Placements {
        &self.placements
    }

    fn nodes(&self) -> StoreClients {
        self.adapter.nodes()
    }

    fn convergence_policy(&self) -> ConvergencePolicy {
        self.adapter.convergence_policy()
    }

    fn play<'a>(
        &'a mut self,
        scenario: &'a Scenario,
        table: &'a FaultTable,
        on_step: &'a mut dyn FnMut(&ScenarioStep),
    ) -> LocalBoxFuture<'a, Result<(), ExperimentError>> {
        Box::pin(async move {
            let played = play(scenario, table, &mut self.servers, on_step).await;
            played.map_err(|error| ExperimentError::from_play(error, ExternalStoreError::hint))
        })
    }

    fn finish<'a>(
        self: Box<Self>,
        run: FinishedRun<'a>,
        results: &'a mut ExperimentResults,
    ) -> LocalBoxFuture<'a, ()>
    where
        Self: 'a,
    {
        Box::pin(async move {
            results.violations = self.adapter.violations(&run, results);
            results.undecided = self.why_undecided(&run);
            results.sessions = run.workload.guarantee.map(|guarantees| {
                SessionResults::evaluate(
                    &results.compact_history,
                    guarantees,
                    run.session_counts,
                    &mut results.violations,
                )
            });
            results.leader = self.leader.take();
        })
    }
}

/// Creates the error for a node that failed as `what` describes.
pub(super) fn node_error(member: &str, what: String) -> ExternalStoreError {
    ExternalStoreError::Node { member: member.to_owned(), what }
}
