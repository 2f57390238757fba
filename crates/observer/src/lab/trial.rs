//! A lightweight simulation for callers that run thousands: it plays the scenario and the workload, and
//! returns only the history. It does not wait for convergence, inspect the nodes or shut them down
//! gracefully.

use std::cell::RefCell;

use chinwag_fuzz_net::{FaultTable, play};

use super::cluster::Cluster;
use super::driver::drive;
use super::events::FaultTimeline;
use super::experiment::{Experiment, ExperimentError, begin_history, header, virtual_time_runtime};
use super::recorder::{HistoryStorage, Recorder};
use super::runner::{nanos, prepare};
use super::testbed::Testbed;
use crate::history::{History, ScenarioEvent};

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
        let Self { cluster, scenario, workload, seed, configuration, .. } = self;
        let mut plan = workload.plan()?;
        let header = header(&scenario, seed, configuration, &cluster);
        let recorder = Recorder::new(&HistoryStorage::Memory, header).map_err(ExperimentError::History)?;
        let table = FaultTable::new(seed);
        let mut cluster = Cluster::start(cluster, Testbed::simulated(table.clone()), seed).await?;
        let duration = scenario.duration();
        let (clients, zero) = begin_history(&cluster, &plan, &recorder).await;
        let (loaded, config) = prepare(&mut plan, &clients, &recorder, zero, (duration, duration)).await;
        let start_ns = nanos(config.start - config.zero);
        let timeline = RefCell::new(FaultTimeline::new(&scenario));
        let playing = play(&scenario, &table, &mut cluster, |step| {
            let event = timeline.borrow_mut().apply(step);
            recorder.event(ScenarioEvent { at: event.at.saturating_add(start_ns), ..event });
        });
        let (played, _pacing) = tokio::join!(playing, drive(plan, &clients, loaded, config));
        played.map_err(|error| ExperimentError::Play(Box::new(error)))?;
        let (history, _) = recorder.finish().map_err(ExperimentError::History)?;
        Ok(history)
    }
}
