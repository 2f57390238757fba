//! The [`Adapter`] trait, and the run path that all external stores share.

use std::collections::BTreeMap;

use chinwag_fuzz_net::{NodeSupervisor, Scenario};
use chinwag_history::history::DataModel;
use chinwag_history::invariants::{
    FinalState, InvariantViolation, lost_acknowledged_writes, not_converged, unwritten_values,
};
use serde_json::{Map, Value as Json};
use tokio::time::Instant;

use super::plan::StoreContext;
use super::servers::ServerProcesses;
use crate::experiment::convergence::ConvergencePolicy;
use crate::experiment::deployment::{Deployment, FinishedRun};
use crate::experiment::driver::session_clients;
use crate::experiment::error::{ExperimentError, ExternalStoreError};
use crate::experiment::placement::{KeyPlacement, Placements, owners};
use crate::experiment::recorder::Recorder;
use crate::experiment::results::ExperimentResults;
use crate::experiment::target::{NodeClient, Target};
use crate::workload::Workload;

/// An open connection to an external store. The defaults suit a store in which every node has every key, and
/// every write overwrites the previous value.
pub(in crate::experiment) trait Adapter {
    /// The client for one node.
    type Client: Target;

    /// Returns a client for each node, by node name. There is at least one node.
    fn nodes(&self) -> &BTreeMap<String, Self::Client>;

    /// Returns the store's data model.
    fn model(&self) -> DataModel {
        DataModel::Register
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
    async fn leader(&self) -> Option<String> {
        None
    }

    /// Returns the placement of each key.
    async fn placements(&self, keys: &[String]) -> Result<Placements, ExternalStoreError> {
        let placement = KeyPlacement { partition: 0, owners: self.nodes().keys().cloned().collect() };
        Ok(keys.iter().map(|key| (key.clone(), placement.clone())).collect())
    }

    /// Deletes what earlier runs left under these keys. An adapter that uses the run's namespace does nothing.
    async fn prepare(&self, _placements: &Placements) -> Result<(), ExternalStoreError> {
        Ok(())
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
    async fn close(&self, written: &Placements) -> Result<(), ExternalStoreError>;
}

/// Work that runs on any store, such as an experiment.
pub(in crate::experiment) trait StoreTask {
    type Output;

    async fn run_on(
        self,
        store: &mut ExternalDeployment<impl Adapter>,
    ) -> Result<Self::Output, ExperimentError>;
}

/// Opens a store, runs `task`, and closes the store even if the task fails or is interrupted.
pub(super) async fn run_task<A: Adapter, T: StoreTask>(
    opening: impl Future<Output = Result<ExternalDeployment<A>, ExternalStoreError>>,
    task: T,
    context: &StoreContext,
) -> Result<T::Output, ExperimentError> {
    let mut store = context.interruptible(Box::pin(opening)).await?;
    let result = context.interruptible(Box::pin(task.run_on(&mut store))).await;
    if let Err(error) = store.adapter.close(&store.written).await
        && store.servers.is_empty()
    {
        (context.on_warning)(&format!(
            "the store may still hold data whose name begins with `chinwag`: {error}"
        ));
    }
    result
}

/// An external store that is ready for requests.
#[derive(Debug)]
pub(in crate::experiment) struct ExternalDeployment<A> {
    pub(in crate::experiment) adapter: A,
    /// Empty if the store was already running.
    servers: ServerProcesses,
    /// The run's keys, if the store was already running.
    written: Placements,
    /// The leader when the workload began, if the store has one.
    leader: Option<String>,
}

impl<A> ExternalDeployment<A> {
    /// Wraps a store, and the servers that the run has started for that store.
    pub(super) fn new(adapter: A, servers: ServerProcesses) -> Self {
        Self { adapter, servers, written: Placements::new(), leader: None }
    }

    /// Wraps a store that was already running.
    pub(super) fn running(adapter: A) -> Self {
        Self::new(adapter, ServerProcesses::default())
    }
}

impl<A: Adapter> Deployment for &mut ExternalDeployment<A> {
    type NodeClient = A::Client;
    type SessionClient = A::Client;

    async fn data_model(&self) -> Result<DataModel, ExperimentError> {
        Ok(self.adapter.model())
    }

    async fn prepare_keys(&mut self, keys: &[String]) -> Result<Placements, ExperimentError> {
        let placements = self.adapter.placements(keys).await?;
        if self.servers.is_empty() {
            self.adapter.prepare(&placements).await?;
            self.written.clone_from(&placements);
        }
        Ok(placements)
    }

    async fn begin_history(
        &mut self,
        _: &Scenario,
        workload: &Workload,
        _: &Recorder,
    ) -> (Vec<NodeClient<A::Client>>, Instant) {
        self.leader = self.adapter.leader().await;
        let clients = session_clients(self.adapter.nodes(), workload.routing).await;
        (clients, Instant::now())
    }

    fn nodes(&self) -> &BTreeMap<String, A::Client> {
        self.adapter.nodes()
    }

    fn convergence_policy(&self) -> ConvergencePolicy {
        self.adapter.convergence_policy()
    }

    fn supervisor(&mut self) -> &mut impl NodeSupervisor<Error: Send + Sync> {
        &mut self.servers
    }

    fn require_replicas(&self, state: &FinalState) -> Result<(), ExperimentError> {
        let Some(node) = self.adapter.nodes().keys().find(|node| !state.replicas.contains_key(*node)) else {
            return Ok(());
        };
        let reason = self.adapter.inspection_error(node);
        Err(ExternalStoreError::UnreadableReplica { node: node.clone(), reason }.into())
    }

    async fn finish(self, run: FinishedRun<'_>, results: &mut ExperimentResults) {
        results.violations = self.adapter.violations(&run, results);
        results.leader = self.leader.take();
    }
}

/// Creates the error for a node that failed as `what` describes.
pub(super) fn node_error(member: &str, what: String) -> ExternalStoreError {
    ExternalStoreError::Node { member: member.to_owned(), what }
}
