//! The course of an experiment, on whatever store: plays the scenario, drives the load and waits until the members agree,
//! all at once. It refuses to start anything, and to judge.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chinwag_fuzz_net::{FaultTable, NodeSupervisor, Scenario, play};
use tokio::time::{Instant, sleep_until};

use super::convergence::wait_for_convergence;
use super::divergence::ReplicaInspector;
use super::driver::{DriverConfig, PreloadedRecords, drive, preload};
use super::events::FaultTimeline;
use super::experiment::{ExperimentError, KeyPlacement, owners};
use super::recorder::Recorder;
use super::target::{NodeClient, Target};
use crate::history::ScenarioEvent;
use crate::pacing::PacingStats;
use crate::summary::Convergence;
use crate::workload::WorkloadPlan;

/// What a client waits for an answer.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(1);
/// Replicas that do not agree this long after the last fault never will.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// How often progress is told.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// What is there before it begins.
#[derive(Debug)]
pub(super) struct Runner<'a, T: Target> {
    pub(super) scenario: &'a Scenario,
    pub(super) table: &'a FaultTable,
    /// All members, by name.
    pub(super) nodes: &'a BTreeMap<String, T>,
    /// Where each key lives.
    pub(super) placements: &'a BTreeMap<String, KeyPlacement>,
    /// The members themselves, if they run in this process: then keys may move.
    pub(super) replicas: Option<ReplicaInspector>,
    /// When the history begins.
    pub(super) zero: Instant,
    pub(super) recorder: Recorder,
}

/// What came of the scenario and the load.
#[derive(Debug)]
pub(super) struct RunOutcome {
    /// When scenario and load began: with the history, or once all records were there.
    pub(super) start: Instant,
    /// Until when members may go on to come to agree.
    pub(super) deadline: Instant,
    pub(super) disks_lost: usize,
    pub(super) pacing: PacingStats,
    /// From the last heal to when the replicas agreed for good.
    pub(super) converged_after: Option<Duration>,
    pub(super) convergence: Convergence,
}

impl<T: Target> Runner<'_, T> {
    /// Takes it to its end, telling how far load and scenario are about ten times a second. `host` runs the members.
    pub(super) async fn run<H: NodeSupervisor<Error: Send + Sync>>(
        self,
        mut plan: WorkloadPlan,
        clients: &[NodeClient<impl Target>],
        host: &mut H,
        mut on_progress: impl FnMut(&DriverConfig, &FaultTimeline<'_>),
    ) -> Result<RunOutcome, ExperimentError> {
        let Self { scenario, table, nodes: members, placements: homes, replicas, zero, recorder } = self;
        let duration = scenario.duration();
        let last_heal = scenario.last_heal().unwrap_or(duration);
        let (loaded, config) = prepare(&mut plan, clients, &recorder, zero, (duration, last_heal)).await;
        let (start, progress_config) = (config.start, config.clone());
        let is_load_done = Cell::new(false);
        let driving = async {
            let pacing = drive(plan, clients, loaded, config).await;
            is_load_done.set(true);
            pacing
        };
        let timeline = RefCell::new(FaultTimeline::new(scenario));
        let playing = play(scenario, table, host, |step| {
            let event = timeline.borrow_mut().apply(step);
            recorder.event(ScenarioEvent { at: event.at.saturating_add(nanos(start - zero)), ..event });
        });
        let deadline = start + duration + CONVERGENCE_TIMEOUT;
        let watching = async {
            sleep_until(start + last_heal).await;
            let owners =
                || replicas.as_ref().map_or_else(|| owners(homes), |replicas| owners(&replicas.placements()));
            let is_finished = || {
                is_load_done.get() && replicas.as_ref().is_none_or(|replicas| replicas.unsettled().is_empty())
            };
            let fingerprint = || replicas.as_ref().map(ReplicaInspector::fingerprint);
            wait_for_convergence(members, owners, fingerprint, is_finished, deadline).await
        };
        let reporting = every(PROGRESS_INTERVAL, || on_progress(&progress_config, &timeline.borrow()));
        let running = async { tokio::join!(playing, driving, watching) };
        let (played, pacing, times) = tokio::select! {
            biased;
            results = running => results,
            never = reporting => never,
        };
        played.map_err(|error| ExperimentError::Play(Box::new(error)))?;
        let after_heal = |at: Instant| at.saturating_duration_since(start + last_heal);
        let convergence = Convergence::new(homes.len() as u64, times.keys.into_iter().map(after_heal));
        let converged_after = times.all.map(after_heal);
        let disks_lost = timeline.into_inner().disks_lost();
        Ok(RunOutcome { start, deadline, disks_lost, pacing, converged_after, convergence })
    }
}

/// Puts what is to be there before a load that lasts so long, with writes for so long, and says how that is to be driven.
pub(super) async fn prepare<T: Target>(
    plan: &mut WorkloadPlan,
    clients: &[NodeClient<T>],
    recorder: &Recorder,
    zero: Instant,
    (duration, writes_until): (Duration, Duration),
) -> (PreloadedRecords<T>, DriverConfig) {
    let mut config = DriverConfig {
        zero,
        start: zero,
        duration,
        writes_until,
        timeout: CLIENT_TIMEOUT,
        finished: Arc::default(),
        recorder: recorder.clone(),
    };
    let loaded = preload(plan, clients, &config).await;
    config.start = Instant::now();
    recorder.measure_from(nanos(config.start + plan.workload().measured_after() - zero));
    (loaded, config)
}

/// Nanoseconds in the history's form.
pub(super) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// Calls `callback` again and again for as long as it is polled.
async fn every<T>(interval: Duration, mut callback: impl FnMut()) -> T {
    let mut ticks = tokio::time::interval(interval);
    loop {
        ticks.tick().await;
        callback();
    }
}
