//! The run of an experiment, for any system under test: concurrently plays the scenario, drives the workload
//! and waits for the replicas to converge, and then collects the results.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use chinwag_fuzz_net::{FaultTable, NodeSupervisor, Scenario, play};
use chinwag_history::history::{HistoryHeader, ScenarioEvent};
use chinwag_history::invariants::Invariant;
use chinwag_history::pacing::{EarlyWriteStop, LoadSummary};
use tokio::time::{Instant, sleep_until};

use super::convergence::{read_replicas, wait_for_convergence};
use super::deployment::{Deployment, FinishedRun};
use super::divergence::{DivergenceSampler, ReplicaInspector};
use super::driver::{DriverConfig, PreloadedRecords, drive, preload};
use super::error::ExperimentError;
use super::events::FaultTimeline;
use super::final_reads::read_final_values;
use super::placement::owners;
use super::recorder::{HistoryStorage, Recorder};
use super::regions::bytes_between;
use super::results::{ExperimentProgress, ExperimentResults};
use super::target::{NodeClient, Target};
use super::time::nanos;
use crate::summary::Convergence;
use crate::workload::WorkloadPlan;

/// The clients' request timeout.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(1);
/// How often progress is reported.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// An experiment whose workload is planned, ready to run on any deployment.
pub(super) struct Runner<'a> {
    pub(super) scenario: Scenario,
    pub(super) plan: WorkloadPlan,
    /// All keys of the workload, including those that it will insert.
    pub(super) keys: Vec<String>,
    /// The history's header. The runner replaces the data model with the deployment's.
    pub(super) header: HistoryHeader,
    /// The faults of the links between the deployment's nodes.
    pub(super) table: FaultTable,
    pub(super) storage: HistoryStorage,
    /// Whether to count the keys with divergent replicas every second, if the nodes can be inspected.
    pub(super) samples_divergence: bool,
    /// Receives the progress about ten times a second.
    pub(super) on_progress: &'a mut dyn FnMut(ExperimentProgress),
}

impl Runner<'_> {
    /// Runs the experiment to its end.
    pub(super) async fn run(
        self,
        mut deployment: impl Deployment,
    ) -> Result<ExperimentResults, ExperimentError> {
        let Self { scenario, mut plan, keys, mut header, table, storage, samples_divergence, on_progress } =
            self;
        let workload = plan.workload().clone();
        let duration = scenario.duration();
        let writes_until = workload.last_write(&scenario);

        header.model = deployment.data_model().await?;
        header.compare_and_set = deployment.has_compare_and_set();
        let recorder = Recorder::new(&storage, header).map_err(ExperimentError::History)?;
        let placements = deployment.prepare_keys(&keys).await?;
        let (clients, zero) = deployment.begin_history(&scenario, &workload, &recorder).await;
        let nodes = deployment.nodes().clone();
        let inspector = deployment.inspector();
        let mut sampler = inspector
            .clone()
            .filter(|_| samples_divergence)
            .map(|inspector| DivergenceSampler::new(inspector, zero));
        let (loaded, config) = prepare(&mut plan, &clients, &recorder, zero, duration, writes_until).await;
        let start = config.start;
        let policy = deployment.convergence_policy();
        let deadline = start + duration + policy.timeout;

        let timeline = RefCell::new(FaultTimeline::new(&scenario));
        let is_load_done = Cell::new(false);
        let playing = play_and_record(&scenario, &table, deployment.supervisor(), &timeline, &config);
        let driving = async {
            let links_before = table.stats();
            let pacing = drive(plan, &clients, loaded, config.clone()).await;
            is_load_done.set(true);
            (pacing, bytes_between(&recorder.regions(), &links_before, &table.stats()))
        };
        let converging = async {
            sleep_until(start + if policy.waits_for_workload { duration } else { writes_until }).await;
            let inspector = inspector.as_ref();
            let owners = || inspector.map_or_else(|| owners(&placements), |it| owners(&it.placements()));
            let fingerprint = || inspector.map(ReplicaInspector::fingerprint);
            let is_finished = || is_load_done.get() && inspector.is_none_or(|it| it.unsettled().is_empty());
            wait_for_convergence(&nodes, owners, fingerprint, is_finished, policy.poll_interval, deadline)
                .await
        };
        let reporting = every(PROGRESS_INTERVAL, || {
            if let Some(inspector) = &inspector {
                inspector.record_configurations();
            }
            if let Some(sampler) = &mut sampler {
                sampler.tick();
            }
            on_progress(progress(&config, &timeline.borrow(), inspector.as_ref(), sampler.as_ref()));
        });
        let running = Box::pin(async { tokio::join!(playing, driving, converging) });
        let (played, (pacing, region_bytes), converged) = tokio::select! {
            biased;
            results = running => results,
            never = reporting => never,
        };
        played?;
        let pacing = pacing?;

        deployment.quiesce(deadline).await;
        let divergence = sampler.map(DivergenceSampler::finish).unwrap_or_default();
        let compared: Vec<String> = placements.keys().cloned().collect();
        let state = read_replicas(&nodes, &compared).await;
        let final_keys = if recorder.data_model().is_mergeable() { &keys[..] } else { &[] };
        let final_reads = read_final_values(&clients, final_keys, &config).await;
        // A client that outlived the deployment would keep its tasks alive, and they would count as leaked.
        drop((nodes, clients));
        let session_counts = recorder.session_counts(std::mem::take);
        let (history, compact_history) = recorder.finish().map_err(ExperimentError::History)?;
        deployment.require_replicas(&state)?;
        let after_writes = |at: Instant| at.saturating_duration_since(start + writes_until);
        let keys_converged_after = converged.keys.into_iter().map(after_writes);
        let writes_stopped = EarlyWriteStop::new(&compact_history, nanos(start + writes_until - zero))
            .filter(|_| writes_until < duration && workload.reads < 1.0 && workload.trace.is_none());
        let mut results = ExperimentResults {
            load: LoadSummary { writes_stopped, ..pacing.summary(&compact_history) },
            unsent: pacing.unsent,
            history,
            compact_history,
            faults: FaultTimeline::new(&scenario).periods(start - zero),
            divergence,
            region_bytes,
            convergence: Convergence::new(placements.len() as u64, keys_converged_after),
            ..ExperimentResults::default()
        };
        let run = FinishedRun {
            scenario: &scenario,
            workload: &workload,
            keys: &keys,
            placements: &placements,
            zero,
            start,
            disks_lost: timeline.into_inner().disks_lost(),
            state,
            final_reads,
            session_counts,
        };
        deployment.finish(run, &mut results).await;
        if results.violations.iter().all(|violation| violation.invariant != Invariant::Converged) {
            results.converged_after = converged.all.map(after_writes);
        }
        results.links = table.stats();
        Ok(results)
    }
}

/// Plays `scenario`, and records each step in `timeline` and in the history.
pub(super) async fn play_and_record(
    scenario: &Scenario,
    table: &FaultTable,
    supervisor: &mut impl NodeSupervisor<Error: Send + Sync>,
    timeline: &RefCell<FaultTimeline<'_>>,
    config: &DriverConfig,
) -> Result<(), ExperimentError> {
    let start_ns = nanos(config.start - config.zero);
    let playing = play(scenario, table, supervisor, |step| {
        let event = timeline.borrow_mut().apply(step);
        config.recorder.event(ScenarioEvent { at: event.at.saturating_add(start_ns), ..event });
    });
    playing.await.map_err(|error| ExperimentError::Play(Box::new(error)))
}

/// Takes a snapshot of the progress. An external store has no `inspector` and no `sampler`.
fn progress(
    config: &DriverConfig,
    timeline: &FaultTimeline<'_>,
    inspector: Option<&ReplicaInspector>,
    sampler: Option<&DivergenceSampler>,
) -> ExperimentProgress {
    let elapsed = config.start.elapsed();
    ExperimentProgress {
        elapsed,
        duration: config.duration,
        phase: timeline.phase.clone(),
        operations: config.finished.load(Ordering::Relaxed),
        faults: timeline.active_faults(elapsed),
        nodes: inspector.map(ReplicaInspector::nodes).unwrap_or_default(),
        divergent_keys: sampler.map_or(0, DivergenceSampler::divergent_keys),
        keys: sampler.map_or(0, DivergenceSampler::keys),
        recorder: config.recorder.clone(),
        now_ns: nanos(config.zero.elapsed()),
    }
}

/// Preloads the plan's records, and returns the driver configuration for a workload that lasts `duration` and
/// writes until `writes_until`.
pub(super) async fn prepare<T: Target>(
    plan: &mut WorkloadPlan,
    clients: &[NodeClient<T>],
    recorder: &Recorder,
    zero: Instant,
    duration: Duration,
    writes_until: Duration,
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
    plan.set_data_model(recorder.data_model());
    let loaded = preload(plan, clients, &config).await;
    config.start = Instant::now();
    recorder.measure_from(nanos(config.start + plan.workload().measured_after() - zero));
    (loaded, config)
}

/// Calls `callback` periodically for as long as the future is polled.
async fn every<T>(interval: Duration, mut callback: impl FnMut()) -> T {
    let mut ticks = tokio::time::interval(interval);
    loop {
        ticks.tick().await;
        callback();
    }
}
