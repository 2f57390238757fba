//! A lightweight simulation for callers that run thousands: it plays the scenario and the workload, and
//! returns only the history. It does not wait for convergence, inspect the nodes or shut them down
//! gracefully.

use std::cell::RefCell;

use chinwag_fuzz_net::FaultTable;

use super::cluster::Cluster;
use super::driver::drive;
use super::error::ExperimentError;
use super::events::FaultTimeline;
use super::experiment::Experiment;
use super::in_process::begin_traced_history;
use super::recorder::{HistoryStorage, Recorder};
use super::runner::{play_and_record, prepare};
use super::testbed::Testbed;
use super::time::virtual_time_runtime;
use crate::history::History;

impl Experiment {
    /// Simulates the scenario and the workload, and returns the history. Unlike in
    /// [`simulate`](Self::simulate), writes continue to the end and no recovery is awaited.
    ///
    /// # Errors
    /// See [`Experiment::run`].
    ///
    /// # Panics
    /// If called from within a tokio runtime, or if no runtime can be created.
    pub fn simulate_history(self) -> Result<History, ExperimentError> {
        virtual_time_runtime().block_on(self.run_workload_only())
    }

    async fn run_workload_only(self) -> Result<History, ExperimentError> {
        let header = self.header();
        let Self { cluster, scenario, workload, seed, .. } = self;
        let mut plan = workload.plan()?;
        let recorder = Recorder::new(&HistoryStorage::Memory, header).map_err(ExperimentError::History)?;
        let table = FaultTable::new(seed);
        let mut cluster = Cluster::start(cluster, Testbed::simulated(table.clone()), seed).await?;
        let duration = scenario.duration();
        let (clients, zero) = begin_traced_history(&cluster, plan.workload(), &recorder).await;
        let (loaded, config) = prepare(&mut plan, &clients, &recorder, zero, duration, duration).await;
        let timeline = RefCell::new(FaultTimeline::new(&scenario));
        let playing = play_and_record(&scenario, &table, &mut cluster, &timeline, &config);
        let (played, driven) = tokio::join!(playing, drive(plan, &clients, loaded, config.clone()));
        played?;
        driven?;
        let (history, _) = recorder.finish().map_err(ExperimentError::History)?;
        Ok(history)
    }
}
