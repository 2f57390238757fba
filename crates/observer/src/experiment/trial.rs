//! A lightweight simulation for callers that run thousands: it plays the scenario and the workload, and
//! returns only the history. It does not wait for convergence, inspect the nodes or shut them down
//! gracefully.

use std::cell::RefCell;
use std::convert::identity;
use std::sync::Arc;

use chinwag_fuzz_net::FaultTable;
use chinwag_history::compact::CompactHistory;
use chinwag_history::history::History;
use chinwag_sim::{Testbed, virtual_time_runtime};

use super::cluster::Cluster;
use super::deployment::Deployment;
use super::driver::drive;
use super::error::ExperimentError;
use super::events::FaultTimeline;
use super::in_process::InProcessDeployment;
use super::launch::Experiment;
use super::recorder::{HistoryStorage, Recorder};
use super::registers::RegisterClient;
use super::runner::{play_and_record, prepare};
use super::tracing::TraceCollector;

/// The clients' observations in a [lightweight simulation](Experiment::simulate_trial).
#[derive(Debug)]
pub struct Trial {
    /// Every scenario step and every operation.
    pub history: History,
    /// The operations in the compact form that metrics use.
    pub compact_history: CompactHistory,
    /// The number of operations that were still waiting for their session when the run ended.
    pub unsent: u64,
}

impl Experiment {
    /// Simulates the scenario and the workload, and returns the history. Unlike in
    /// [`simulate`](Self::simulate), writes continue to the end, no recovery is awaited, no invariant is
    /// checked, and requests are not traced.
    ///
    /// # Errors
    /// See [`Experiment::run`].
    ///
    /// # Panics
    /// If called from within a tokio runtime, or if no runtime can be created.
    pub fn simulate_trial(self) -> Result<Trial, ExperimentError> {
        self.simulate_trial_on(None)
    }

    /// Like [`simulate_trial`](Self::simulate_trial), but also records when each replica received and answered
    /// each request.
    ///
    /// # Errors
    /// See [`Experiment::run`].
    ///
    /// # Panics
    /// See [`simulate_trial`](Self::simulate_trial).
    pub fn simulate_traced_trial(self) -> Result<Trial, ExperimentError> {
        self.simulate_trial_on(Some(Arc::default()))
    }

    fn simulate_trial_on(self, traces: Option<Arc<TraceCollector>>) -> Result<Trial, ExperimentError> {
        virtual_time_runtime().block_on(async {
            let testbed = Testbed::for_scenario(&self.scenario, self.seed)?;
            let table = testbed.table().clone();
            let cluster = Cluster::start(self.cluster.clone(), testbed, traces, self.seed).await?;
            if self.cluster.has_registers() {
                Box::pin(self.run_trial(InProcessDeployment::new(cluster, RegisterClient), &table)).await
            } else if self.cluster.kind.is_typed() {
                let deployment = InProcessDeployment::new(cluster, self.cluster.data_type.session_client());
                Box::pin(self.run_trial(deployment, &table)).await
            } else {
                Box::pin(self.run_trial(InProcessDeployment::new(cluster, identity), &table)).await
            }
        })
    }

    async fn run_trial(
        self,
        mut deployment: impl Deployment,
        table: &FaultTable,
    ) -> Result<Trial, ExperimentError> {
        let recorder =
            Recorder::new(&HistoryStorage::Memory, self.header()).map_err(ExperimentError::History)?;
        let Self { scenario, workload, .. } = self;
        let mut plan = workload.plan()?;
        let duration = scenario.duration();
        let (clients, zero) = deployment.begin_history(&scenario, plan.workload(), &recorder).await;
        let (loaded, config) = prepare(&mut plan, &clients, &recorder, zero, duration, duration).await;
        let timeline = RefCell::new(FaultTimeline::new(&scenario));
        let playing = play_and_record(&scenario, table, deployment.supervisor(), &timeline, &config);
        let (played, driven) = tokio::join!(playing, drive(plan, &clients, loaded, config.clone()));
        played?;
        let unsent = driven?.unsent;
        let (history, compact_history) = recorder.finish().map_err(ExperimentError::History)?;
        Ok(Trial { history, compact_history, unsent })
    }
}
