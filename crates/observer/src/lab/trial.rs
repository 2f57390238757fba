//! The load of an experiment alone, for those who simulate thousands: what clients saw, and nothing else. Whether replicas
//! come to agree and what the members did is not looked at, and they end without a goodbye.

use std::cell::RefCell;

use chinwag_fuzz_net::{FaultTable, play};

use super::cluster::Cluster;
use super::course::{nanos, prepare};
use super::driver::drive;
use super::events::Timeline;
use super::experiment::{Experiment, ExperimentError, begin, header, virtual_time};
use super::ground::Ground;
use super::recorder::{Keep, Recorder};
use crate::history::{History, ScenarioEvent};

impl Experiment {
    /// Simulates scenario and load, and gives the history. Unlike in [`simulate`](Self::simulate) writes go on to the end:
    /// no recovery is waited for.
    ///
    /// # Errors
    /// As [`Experiment::run`].
    ///
    /// # Panics
    /// If called from within a tokio runtime, or if no runtime can be made.
    pub fn trial(self) -> Result<History, ExperimentError> {
        virtual_time().block_on(self.load_alone())
    }

    async fn load_alone(self) -> Result<History, ExperimentError> {
        let Self { cluster, scenario, workload, seed, configuration, .. } = self;
        let mut plan = workload.plan()?;
        let header = header(&scenario, seed, configuration, &cluster);
        let recorder = Recorder::new(&Keep::Memory, header).map_err(ExperimentError::History)?;
        let table = FaultTable::new(seed);
        let mut cluster = Cluster::start(cluster, Ground::simulated(table.clone()), seed).await?;
        let duration = scenario.duration();
        let (seats, zero) = begin(&cluster, &plan, &recorder).await;
        let (loaded, how) = prepare(&mut plan, &seats, &recorder, zero, (duration, duration)).await;
        let began = nanos(how.start - how.zero);
        let timeline = RefCell::new(Timeline::new(&scenario));
        let playing = play(&scenario, &table, &mut cluster, |step| {
            let event = timeline.borrow_mut().take(step);
            recorder.event(ScenarioEvent { at: event.at.saturating_add(began), ..event });
        });
        let (played, _pacing) = tokio::join!(playing, drive(plan, &seats, loaded, how));
        played.map_err(|error| ExperimentError::Play(Box::new(error)))?;
        let (history, _) = recorder.finish().map_err(ExperimentError::History)?;
        Ok(history)
    }
}
