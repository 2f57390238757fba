//! The definition of an experiment, and its entry points. Each entry point starts or connects to the system
//! under test, and hands that deployment to the runner.

use std::convert::identity;
use std::path::PathBuf;
use std::sync::Arc;

use chinwag_fuzz_net::{FaultTable, Scenario};
use chinwag_history::history::HistoryHeader;
use chinwag_node::{BucketKind, WallClock};
use chinwag_sim::{Testbed, virtual_time_runtime};

use super::cluster::{Cluster, ClusterPlan};
use super::error::{ExperimentError, ExternalStoreError};
use super::in_process::InProcessDeployment;
use super::recorder::HistoryStorage;
use super::registers::RegisterClient;
use super::results::{ExperimentProgress, ExperimentResults};
use super::runner::Runner;
use super::stores::{
    Adapter, ExternalDeployment, ExternalStore, RunLevels, StoreContext, StorePlan, StoreTask,
};
use super::tracing::TraceCollector;
use crate::workload::Workload;

/// The system that an experiment runs against.
#[derive(Debug, Clone)]
pub enum SystemUnderTest {
    /// An in-process cluster on this machine's real sockets and disks.
    Live {
        /// The parent of the nodes' data directories.
        directory: PathBuf,
        /// The machine's wall clock.
        clock: Arc<dyn WallClock>,
    },
    /// An in-process cluster on a simulated network, with the disks that [`Scenario::disk`] specifies. The
    /// current tokio runtime's clock must be paused. See [`Experiment::simulate`].
    Simulated,
    /// Another store, or a chinwag cluster that is already running. The cluster plan supplies only the names of
    /// the servers that the experiment starts.
    ExternalStore {
        /// The store.
        store: ExternalStore,
        /// The resources of this run.
        context: StoreContext,
    },
}

/// The definition of an experiment.
#[derive(Debug, Clone)]
pub struct Experiment {
    /// The cluster.
    pub cluster: ClusterPlan,
    /// The network and node faults to inject, and the duration of the run.
    pub scenario: Scenario,
    /// The clients' workload.
    pub workload: Workload,
    /// The initial keys that the workload chooses from.
    pub keys: Vec<String>,
    /// Seeds the nodes' randomness and the packet faults.
    pub seed: u64,
    /// Arbitrary settings that are copied into the history's header.
    pub configuration: serde_json::Value,
}

impl Experiment {
    /// Runs the experiment, and reports its progress about ten times a second.
    ///
    /// # Errors
    /// [`ExperimentError`] if the experiment could not be completed. Invariant violations are results, not
    /// errors.
    pub async fn run(
        mut self,
        system: SystemUnderTest,
        storage: HistoryStorage,
        on_progress: &mut dyn FnMut(ExperimentProgress),
    ) -> Result<ExperimentResults, ExperimentError> {
        if self.scenario.disk().is_some() && !matches!(system, SystemUnderTest::Simulated) {
            return Err(ExperimentError::NeedsSimulation);
        }
        let is_in_process = matches!(system, SystemUnderTest::Live { .. } | SystemUnderTest::Simulated);
        if !is_in_process && !self.cluster.regions.is_empty() {
            return Err(ExperimentError::RegionsOfExternalStore);
        }
        let table = FaultTable::new(self.seed);
        match system {
            SystemUnderTest::Live { directory, clock } => {
                let testbed = Testbed::live(table, directory, clock);
                Box::pin(self.run_on_testbed(testbed, Some(Arc::default()), storage, on_progress)).await
            }
            SystemUnderTest::Simulated => {
                let testbed = Testbed::for_scenario(&self.scenario, self.seed)?;
                Box::pin(self.run_on_testbed(testbed, Some(Arc::default()), storage, on_progress)).await
            }
            SystemUnderTest::ExternalStore { store, context } => {
                let levels = self.adapt_to(&store)?;
                let plan = StorePlan {
                    names: store.node_names(self.cluster.shape),
                    levels,
                    table: table.clone(),
                    context,
                };
                Box::pin(store.run(&plan, self.into_runner(table, storage, on_progress)?)).await
            }
        }
    }

    /// Checks that `store` supports this experiment, without starting anything.
    ///
    /// # Errors
    /// Describes the first unsupported fault or consistency level.
    pub fn check_support(&self, store: &ExternalStore) -> Result<(), ExternalStoreError> {
        self.clone().adapt_to(store).map(drop)
    }

    /// Checks the faults and levels, and applies the default write level of `store`.
    fn adapt_to(&mut self, store: &ExternalStore) -> Result<RunLevels, ExternalStoreError> {
        store.check_faults(&self.scenario)?;
        let reads = self.workload.consistency.iter().map(|&(level, _)| level).collect();
        let node_count = store.node_names(self.cluster.shape).len();
        let levels = store.select_levels(reads, self.workload.write_consistency, node_count)?;
        self.workload.write_consistency = levels.write;
        if let Some(recorded) = self.configuration.get_mut("write_consistency") {
            *recorded = serde_json::json!(levels.write);
        }
        Ok(levels)
    }

    /// Starts a cluster on `testbed`, and runs the experiment on that cluster.
    pub(super) async fn run_on_testbed(
        self,
        testbed: Testbed,
        traces: Option<Arc<TraceCollector>>,
        storage: HistoryStorage,
        on_progress: &mut dyn FnMut(ExperimentProgress),
    ) -> Result<ExperimentResults, ExperimentError> {
        let plan = self.cluster.clone();
        let seed = self.seed;
        let mut runner = self.into_runner(testbed.table().clone(), storage, on_progress)?;
        // A sample reads the disks, and may thus find corruption. A replay must find it at the same time.
        runner.samples_divergence = traces.is_some() || testbed.has_faulty_disks();
        let cluster = Cluster::start(plan, testbed, traces, seed).await?;
        if cluster.plan().has_registers() {
            runner.run(InProcessDeployment::new(cluster, RegisterClient)).await
        } else if cluster.plan().kind.is_typed() {
            let session_client = cluster.plan().data_type.session_client();
            runner.run(InProcessDeployment::new(cluster, session_client)).await
        } else {
            runner.run(InProcessDeployment::new(cluster, identity)).await
        }
    }

    /// Plans the workload, so that an invalid workload is reported before any node starts.
    fn into_runner(
        self,
        table: FaultTable,
        storage: HistoryStorage,
        on_progress: &mut dyn FnMut(ExperimentProgress),
    ) -> Result<Runner<'_>, ExperimentError> {
        let header = self.header();
        let Self { scenario, workload, mut keys, .. } = self;
        let plan = workload.plan()?;
        keys.extend(plan.inserted(scenario.duration()));
        Ok(Runner { scenario, plan, keys, header, table, storage, samples_divergence: true, on_progress })
    }

    /// Returns the history's header for a run on the planned cluster.
    pub(super) fn header(&self) -> HistoryHeader {
        HistoryHeader {
            seed: Some(self.seed),
            scenario: Some(self.scenario.name.clone()),
            configuration: self.configuration.clone(),
            model: self.cluster.data_model(),
            compare_and_set: self.cluster.has_registers(),
            regions: self.cluster.regions.clone(),
        }
    }

    /// Runs the experiment in a deterministic simulation, as fast as the machine allows. The same seed gives
    /// the same results and the same packets, byte for byte. Reports progress about ten times per virtual
    /// second.
    ///
    /// # Errors
    /// See [`Experiment::run`].
    ///
    /// # Panics
    /// If called from within a tokio runtime, or if no runtime can be created.
    pub fn simulate(
        self,
        on_progress: &mut dyn FnMut(ExperimentProgress),
    ) -> Result<ExperimentResults, ExperimentError> {
        self.simulate_into(HistoryStorage::Memory, on_progress)
    }

    /// Simulates the experiment in order to check its invariants, for searches over many seeds.
    ///
    /// The run has the same packets and violations as with [`simulate`](Self::simulate). If no invariant is
    /// violated, the results may lack the request traces and the divergence samples, which only reports use.
    ///
    /// # Errors
    /// See [`Experiment::run`].
    ///
    /// # Panics
    /// See [`simulate`](Self::simulate).
    pub fn verify(self) -> Result<ExperimentResults, ExperimentError> {
        // The invariant of last-writer-wins buckets needs the traces.
        if self.cluster.kind == BucketKind::Lww {
            return self.simulate(&mut |_| {});
        }
        let untraced = virtual_time_runtime().block_on(async {
            let testbed = Testbed::for_scenario(&self.scenario, self.seed)?;
            Box::pin(self.clone().run_on_testbed(testbed, None, HistoryStorage::Memory, &mut |_| {})).await
        })?;
        if untraced.violations.is_empty() {
            return Ok(untraced);
        }
        let traced = self.simulate(&mut |_| {})?;
        // A violation is never dropped, even if a bug makes the repeated run differ.
        Ok(if traced.violations.is_empty() { untraced } else { traced })
    }

    /// Like [`simulate`](Self::simulate), but stores the history as `storage` specifies.
    ///
    /// # Errors
    /// See [`Experiment::run`].
    ///
    /// # Panics
    /// See [`simulate`](Self::simulate).
    pub fn simulate_into(
        self,
        storage: HistoryStorage,
        on_progress: &mut dyn FnMut(ExperimentProgress),
    ) -> Result<ExperimentResults, ExperimentError> {
        virtual_time_runtime().block_on(self.run(SystemUnderTest::Simulated, storage, on_progress))
    }
}

impl StoreTask for Runner<'_> {
    type Output = ExperimentResults;

    async fn run_on(
        mut self,
        store: &mut ExternalDeployment<impl Adapter>,
    ) -> Result<ExperimentResults, ExperimentError> {
        if let Some(configuration) = self.header.configuration.as_object_mut() {
            configuration.extend(store.adapter.configuration());
        }
        self.run(store).await
    }
}
