//! The main loop of an experiment, for any store: concurrently plays the scenario, drives the workload and
//! waits for the replicas to converge. It does not start the cluster or check invariants.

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

/// The clients' request timeout.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for the replicas to converge after the scenario ends.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// How often progress is reported.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// Runs a scenario and a workload against a cluster that has already started.
#[derive(Debug)]
pub(super) struct Runner<'a, T: Target> {
    pub(super) scenario: &'a Scenario,
    pub(super) table: &'a FaultTable,
    /// A client for each node, by node name.
    pub(super) nodes: &'a BTreeMap<String, T>,
    /// The initial placement of each key.
    pub(super) placements: &'a BTreeMap<String, KeyPlacement>,
    /// Direct access to the nodes, if they run in this process. Only then can the placement of keys change.
    pub(super) replicas: Option<ReplicaInspector>,
    /// Time zero of the history.
    pub(super) zero: Instant,
    pub(super) recorder: Recorder,
}

/// The outcome of playing the scenario and driving the workload.
#[derive(Debug)]
pub(super) struct RunOutcome {
    /// When the scenario and the workload began: at time zero of the history, or after the preload.
    pub(super) start: Instant,
    /// The deadline for the replicas to converge.
    pub(super) deadline: Instant,
    pub(super) disks_lost: usize,
    pub(super) pacing: PacingStats,
    /// The time from the last heal until the replicas converged and stayed converged.
    pub(super) converged_after: Option<Duration>,
    pub(super) convergence: Convergence,
}

impl<T: Target> Runner<'_, T> {
    /// Runs the experiment to its end, and reports progress about ten times a second. `host` controls the
    /// nodes.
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
        let start = config.start;
        let progress_config = config.clone();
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

/// Preloads the plan's records, and returns the driver configuration for a workload that lasts `duration` and
/// writes until `writes_until`.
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

/// Converts a duration to the history's nanoseconds, saturating on overflow.
pub(super) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// Calls `callback` periodically for as long as the future is polled.
async fn every<T>(interval: Duration, mut callback: impl FnMut()) -> T {
    let mut ticks = tokio::time::interval(interval);
    loop {
        ticks.tick().await;
        callback();
    }
}
