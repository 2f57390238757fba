//! The definition of an experiment, and its entry points. Each entry point starts a cluster in this process,
//! and hands that cluster to the runner.

use std::path::PathBuf;
use std::sync::Arc;

use chinwag_fuzz_net::{FaultTable, Scenario, SimulationSettings};
use chinwag_history::history::HistoryHeader;
use chinwag_node::{BucketKind, WallClock};
use chinwag_sim::{Testbed, virtual_time_runtime};
use futures_util::future::LocalBoxFuture;

use super::cluster::{Cluster, ClusterPlan};
use super::divergence_cause::DivergenceCause;
use super::error::ExperimentError;
use super::events::{FaultTimeline, random_phases};
use super::in_process::InProcessSystem;
use super::results::ExperimentResults;
use super::runner::{RunOptions, Runner};
use super::time::nanos;
use crate::summary::Phase;
use crate::workload::Workload;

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
    /// Runs the experiment in a deterministic simulation, as fast as the machine allows. The same seed gives
    /// the same results and the same packets, byte for byte. The module [`spec`](crate::spec) has an example.
    ///
    /// # Errors
    /// [`ExperimentError`] if the experiment could not be completed. Invariant violations are results, not
    /// errors.
    ///
    /// # Panics
    /// If called from within a tokio runtime, or if no runtime can be created.
    pub fn simulate(self, options: RunOptions<'_>) -> Result<ExperimentResults, ExperimentError> {
        virtual_time_runtime().block_on(async {
            let testbed = Testbed::for_scenario(&self.scenario, self.seed)?;
            Box::pin(self.run_on_testbed(testbed, options)).await
        })
    }

    /// Simulates the experiment without traces, for searches over many seeds. A run that violates an
    /// invariant is repeated with traces, for its report.
    ///
    /// # Errors
    /// [`ExperimentError::Undecided`] if some invariants are undecided, and the errors of [`simulate`](Self::simulate).
    ///
    /// # Panics
    /// See [`simulate`](Self::simulate).
    pub fn verify(self) -> Result<ExperimentResults, ExperimentError> {
        let untraced = self.clone().simulate(RunOptions { traces: false, ..RunOptions::default() })?;
        if untraced.violations.is_empty() {
            return match untraced.undecided {
                Some(reason) => Err(ExperimentError::Undecided(reason)),
                None => Ok(untraced),
            };
        }
        let traced = self.simulate(RunOptions::default())?;
        // A violation is never dropped, even if a bug makes the repeated run differ.
        Ok(if traced.violations.is_empty() { untraced } else { traced })
    }

    /// Runs the experiment in real time, on this machine's sockets and disks. The nodes keep their data below
    /// `directory`, and `clock` is the machine's wall clock.
    ///
    /// # Errors
    /// [`ExperimentError::NeedsSimulation`] if the scenario has simulated disks or slow nodes, and otherwise
    /// the errors of [`simulate`](Self::simulate).
    pub fn run_live(
        self,
        directory: PathBuf,
        clock: Arc<dyn WallClock>,
        options: RunOptions<'_>,
    ) -> LocalBoxFuture<'_, Result<ExperimentResults, ExperimentError>> {
        Box::pin(async move {
            if self.scenario.needs_simulation() {
                return Err(ExperimentError::NeedsSimulation);
            }
            let testbed = Testbed::live(FaultTable::new(self.seed), directory, clock)
                .with_durability_of(&self.scenario);
            Box::pin(self.run_on_testbed(testbed, options)).await
        })
    }

    /// Starts a cluster on `testbed`, and runs the experiment on that cluster. With a hook in the testbed, a test
    /// can replace the engine, the sockets or the clock of a node.
    ///
    /// # Errors
    /// See [`simulate`](Self::simulate).
    pub async fn run_on_testbed(
        self,
        testbed: Testbed,
        options: RunOptions<'_>,
    ) -> Result<ExperimentResults, ExperimentError> {
        let plan = self.cluster.clone();
        let seed = self.seed;
        let is_checked = options.checks_invariants;
        let is_traced = options.traces || (is_checked && plan.kind == BucketKind::Lww);
        let mut runner = self.into_runner(testbed.table().clone(), options)?;
        // A sample reads the disks, and may thus find corruption. A replay must find it at the same time.
        runner.is_simulated = testbed.is_simulated();
        runner.samples_divergence = (is_traced && is_checked) || testbed.has_faulty_disks();
        let cluster =
            Cluster::start_for(&runner.scenario, plan, testbed, is_traced.then(Arc::default), seed).await?;
        let system = InProcessSystem::new(cluster, runner.keys());
        runner.run(Box::new(system)).await
    }

    /// Plans the workload for a system that the caller starts. The scenario's link faults will go to `table`.
    ///
    /// # Errors
    /// [`ExperimentError::Workload`] if the workload is invalid.
    pub fn into_runner(
        self,
        table: FaultTable,
        options: RunOptions<'_>,
    ) -> Result<Runner<'_>, ExperimentError> {
        let header = self.header();
        let phases = self.phases();
        let divergence_cause = DivergenceCause::find(&self.cluster, &self.scenario);
        let SimulationSettings { startup_time, reconnect_after_restart, reconnect_after_heal, .. } =
            self.scenario.simulation;
        let repair_delay = startup_time.max(reconnect_after_restart).max(reconnect_after_heal)
            + self.cluster.hint_period.unwrap_or_default();
        let Self { scenario, workload, mut keys, .. } = self;
        let plan = workload.plan()?;
        keys.extend(plan.inserted(scenario.duration()));
        Ok(Runner {
            scenario,
            phases,
            divergence_cause,
            repair_delay,
            plan,
            keys,
            header,
            table,
            samples_divergence: true,
            is_simulated: false,
            options,
        })
    }

    /// Divides the run into phases, which are the same for every seed. A run without steps has none.
    #[must_use]
    pub fn phases(&self) -> Vec<Phase> {
        if self.configuration["random_faults"] == true {
            random_phases(&self.scenario)
        } else if self.scenario.steps().is_empty() {
            Vec::new()
        } else {
            FaultTimeline::new(&self.scenario).phases()
        }
    }

    /// Returns the history's header for a run on the planned cluster.
    fn header(&self) -> HistoryHeader {
        HistoryHeader {
            seed: Some(self.seed),
            scenario: Some(self.scenario.name.clone()),
            configuration: self.configuration.clone(),
            model: self.cluster.data_model(),
            compare_and_set: self.cluster.has_registers(),
            regions: self.cluster.regions.clone(),
            timeout_ns: Some(nanos(self.workload.timeout)),
            max_staleness_ns: self.workload.max_staleness.map(nanos),
            // Only the started system knows its retention.
            delete_retention_ns: 0,
        }
    }
}
