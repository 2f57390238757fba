//! The course of an experiment, on whatever store: plays the scenario, drives the load and waits until the members agree,
//! all at once. It refuses to start anything, and to judge.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chinwag_fuzz_net::{FaultTable, NodeSupervisor, Scenario, play};
use tokio::time::{Instant, sleep_until};

use super::convergence::wait_for_agreement;
use super::divergence::Replicas;
use super::driver::{Drive, Loaded, drive, preload};
use super::events::Timeline;
use super::experiment::{ExperimentError, Home, owners};
use super::recorder::Recorder;
use super::target::{Seat, Target};
use crate::history::ScenarioEvent;
use crate::pacing::PacingStats;
use crate::summary::Convergence;
use crate::workload::Plan;

/// What a client waits for an answer.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(1);
/// Replicas that do not agree this long after the last fault never will.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// How often progress is told.
const PROGRESS: Duration = Duration::from_millis(100);

/// What is there before it begins.
#[derive(Debug)]
pub(super) struct Course<'a, T: Target> {
    pub(super) scenario: &'a Scenario,
    pub(super) table: &'a FaultTable,
    /// All members, by name.
    pub(super) members: &'a BTreeMap<String, T>,
    /// Where each key lives.
    pub(super) homes: &'a BTreeMap<String, Home>,
    /// The members themselves, if they run in this process: then keys may move.
    pub(super) replicas: Option<Replicas>,
    /// When the history begins.
    pub(super) zero: Instant,
    pub(super) recorder: Recorder,
}

/// What came of the scenario and the load.
#[derive(Debug)]
pub(super) struct Observed {
    /// When scenario and load began: with the history, or once all records were there.
    pub(super) start: Instant,
    /// Until when members may go on to come to agree.
    pub(super) deadline: Instant,
    pub(super) disks_lost: usize,
    pub(super) pacing: PacingStats,
    /// From the last heal to when the replicas agreed for good.
    pub(super) agreed: Option<Duration>,
    pub(super) convergence: Convergence,
}

impl<T: Target> Course<'_, T> {
    /// Takes it to its end, telling how far load and scenario are about ten times a second. `host` runs the members.
    pub(super) async fn take<H: NodeSupervisor<Error: Send + Sync>>(
        self,
        mut plan: Plan,
        seats: &[Seat<impl Target>],
        host: &mut H,
        mut tell: impl FnMut(&Drive, &Timeline<'_>),
    ) -> Result<Observed, ExperimentError> {
        let Self { scenario, table, members, homes, replicas, zero, recorder } = self;
        let duration = scenario.duration();
        let last_heal = scenario.last_heal().unwrap_or(duration);
        let (loaded, how) = prepare(&mut plan, seats, &recorder, zero, (duration, last_heal)).await;
        let (start, told) = (how.start, how.clone());
        let is_driven = Cell::new(false);
        let driving = async {
            let pacing = drive(plan, seats, loaded, how).await;
            is_driven.set(true);
            pacing
        };
        let timeline = RefCell::new(Timeline::new(scenario));
        let playing = play(scenario, table, host, |step| {
            let event = timeline.borrow_mut().take(step);
            recorder.event(ScenarioEvent { at: event.at.saturating_add(nanos(start - zero)), ..event });
        });
        let deadline = start + duration + CONVERGENCE_TIMEOUT;
        let watching = async {
            sleep_until(start + last_heal).await;
            let owners = || replicas.as_ref().map_or_else(|| owners(homes), |it| owners(&it.homes()));
            let is_over = || is_driven.get() && replicas.as_ref().is_none_or(|it| it.unsettled().is_empty());
            let fingerprint = || replicas.as_ref().map(Replicas::fingerprint);
            wait_for_agreement(members, owners, fingerprint, is_over, deadline).await
        };
        let telling = every(PROGRESS, || tell(&told, &timeline.borrow()));
        let running = async { tokio::join!(playing, driving, watching) };
        let (played, pacing, agreement) = tokio::select! {
            biased;
            ended = running => ended,
            never = telling => never,
        };
        played.map_err(|error| ExperimentError::Play(Box::new(error)))?;
        let after_heal = |at: Instant| at.saturating_duration_since(start + last_heal);
        let convergence = Convergence::new(homes.len() as u64, agreement.keys.into_iter().map(after_heal));
        let agreed = agreement.all.map(after_heal);
        let disks_lost = timeline.into_inner().disks_lost();
        Ok(Observed { start, deadline, disks_lost, pacing, agreed, convergence })
    }
}

/// Puts what is to be there before a load that lasts so long, with writes for so long, and says how that is to be driven.
pub(super) async fn prepare<T: Target>(
    plan: &mut Plan,
    seats: &[Seat<T>],
    recorder: &Recorder,
    zero: Instant,
    (duration, writes_until): (Duration, Duration),
) -> (Loaded<T>, Drive) {
    let mut how = Drive {
        zero,
        start: zero,
        duration,
        writes_until,
        timeout: CLIENT_TIMEOUT,
        finished: Arc::default(),
        recorder: recorder.clone(),
    };
    let loaded = preload(plan, seats, &how).await;
    how.start = Instant::now();
    recorder.measure_from(nanos(how.start + plan.workload().measured_after() - zero));
    (loaded, how)
}

/// Nanoseconds in the history's form.
pub(super) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// Calls `tell` again and again for as long as it is polled.
async fn every<T>(interval: Duration, mut tell: impl FnMut()) -> T {
    let mut ticks = tokio::time::interval(interval);
    loop {
        ticks.tick().await;
        tell();
    }
}
