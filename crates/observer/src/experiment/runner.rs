//! The run of an experiment, for any system under test: concurrently plays the scenario, drives the workload
//! and waits for the replicas to converge, and then collects the results.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use chinwag_fuzz_net::{FaultTable, PreciseTimer, Scenario, ScenarioStep};
use chinwag_history::history::{HistoryHeader, Operation, ScenarioEvent};
use chinwag_history::invariants::FinalState;
use chinwag_history::metrics::{LossEvidence, lost_writes};
use chinwag_history::pacing::{EarlyWriteStop, LoadSummary};
use futures_util::future::{LocalBoxFuture, OptionFuture};
use tokio::time::{Instant, sleep_until};

use super::agreement::Recoveries;
use super::convergence::{ConvergencePolicy, read_replicas, wait_for_convergence};
use super::divergence::{DivergenceSampler, ReplicaInspector};
use super::divergence_cause::DivergenceCause;
use super::driver::{DriverConfig, PreloadedRecords, drive, preload};
use super::error::ExperimentError;
use super::events::FaultTimeline;
use super::final_reads::read_final_values;
use super::losses::{disk_losses, unobserved_faults, wipes_disk};
use super::placement::Placements;
use super::probes::ProbeSender;
use super::recorder::{HistoryStorage, Recorder};
use super::regions::bytes_between;
use super::results::{ExperimentProgress, ExperimentResults};
use super::routing::{ClientNetwork, KeyLocator};
use super::store_client::{NodeClient, StoreClients};
use super::system::{FinishedRun, SystemUnderTest};
use super::time::nanos;
use super::traffic::TrafficMeter;
use crate::summary::Phase;
use crate::workload::WorkloadPlan;

/// How often progress is reported.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// The options of one run. By default, a run checks and traces everything, and keeps its history in memory.
pub struct RunOptions<'a> {
    /// Where the history is stored.
    pub storage: HistoryStorage,
    /// Receives the progress about ten times per second of the run's own clock.
    pub on_progress: Option<&'a mut dyn FnMut(ExperimentProgress)>,
    /// Whether a cluster in this process records when each replica received and answered each request, and
    /// samples the divergence of its replicas. Neither changes the packets of a simulation. A run that checks
    /// a last-writer-wins bucket is always traced, because the invariant needs the traces.
    pub traces: bool,
    /// Whether the run checks the invariants. Without the checks, a run has the same [samples](ExperimentResults::samples), but no
    /// verdicts and no details about its nodes.
    pub checks_invariants: bool,
    /// Follows a sample of the workload's writes with a read after this delay. These probes add about a tenth to the
    /// requests, and are in `history` but not in `compact_history`.
    pub probe_delay: Option<Duration>,
}

impl Default for RunOptions<'_> {
    fn default() -> Self {
        Self {
            storage: HistoryStorage::Memory,
            on_progress: None,
            traces: true,
            checks_invariants: true,
            probe_delay: None,
        }
    }
}

impl fmt::Debug for RunOptions<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunOptions")
            .field("storage", &self.storage)
            .field("traces", &self.traces)
            .field("checks_invariants", &self.checks_invariants)
            .finish_non_exhaustive()
    }
}

/// An experiment whose workload is planned, ready to run on any [`SystemUnderTest`].
/// `Experiment::into_runner` creates a runner.
#[derive(Debug)]
pub struct Runner<'a> {
    pub(super) scenario: Scenario,
    pub(super) phases: Vec<Phase>,
    pub(super) divergence_cause: Option<DivergenceCause>,
    /// The time by which the settings may delay the repair of the last missed write, after the scenario has ended.
    pub(super) repair_delay: Duration,
    pub(super) plan: WorkloadPlan,
    pub(super) keys: Vec<String>,
    pub(super) header: HistoryHeader,
    /// The faults of the links between the system's nodes.
    pub(super) table: FaultTable,
    /// Whether to count the keys with divergent replicas every second, if the nodes can be inspected.
    pub(super) samples_divergence: bool,
    /// Whether `table` sees all packets between the nodes.
    pub(super) is_simulated: bool,
    pub(super) options: RunOptions<'a>,
}

impl Runner<'_> {
    /// Returns all keys of the workload, including those that it will insert.
    #[must_use]
    pub fn keys(&self) -> &[String] {
        &self.keys
    }

    /// Runs the experiment to its end. The future is boxed, so that callers do not compile their own copies.
    ///
    /// # Errors
    /// [`ExperimentError`] if the experiment could not be completed. Invariant violations are results, not
    /// errors.
    pub fn run<'a>(
        mut self,
        system: Box<dyn SystemUnderTest + 'a>,
    ) -> LocalBoxFuture<'a, Result<ExperimentResults, ExperimentError>>
    where
        Self: 'a,
    {
        system.complete_header(&mut self.header);
        Box::pin(self.record(system))
    }

    fn traffic_meter(&self, system: &dyn SystemUnderTest) -> TrafficMeter {
        TrafficMeter { nodes: system.inspector(), network: self.is_simulated.then(|| self.table.clone()) }
    }

    /// Returns the time for which the run waits for the replicas after its workload. Replicas that need not converge would use up
    /// the whole timeout, which only a verdict or a recovery time is worth.
    fn convergence_timeout(&self, policy: ConvergencePolicy) -> Duration {
        let is_awaited = self.options.checks_invariants
            || self.divergence_cause.is_none()
            || self.phases.iter().any(|phase| phase.is_recovery);
        if is_awaited { policy.timeout + self.repair_delay } else { Duration::ZERO }
    }

    #[expect(clippy::too_many_lines, reason = "the stages of a run share most of their state")]
    async fn record(
        self,
        mut system: Box<dyn SystemUnderTest + '_>,
    ) -> Result<ExperimentResults, ExperimentError> {
        let meter = self.traffic_meter(&*system);
        let policy = system.convergence_policy();
        let convergence_timeout = self.convergence_timeout(policy);
        let Self { scenario, mut plan, keys, header, table, samples_divergence, mut options, .. } = self;
        let workload = plan.workload().clone();
        let compare_and_set = header.compare_and_set;
        plan.set_data_model(header.model, compare_and_set);

        let recorder = Recorder::new(&options.storage, header).map_err(ExperimentError::History)?;
        let (clients, zero) = system.begin_history(&scenario, &workload, &recorder).await;
        let placements = system.placements().clone();
        let nodes = system.nodes();
        let inspector = system.inspector();
        let key_count = inspector.as_ref().map_or(placements.len(), ReplicaInspector::key_count);
        if let Some(inspector) = inspector.as_ref().filter(|_| scenario.steps().iter().any(wipes_disk)) {
            inspector.follow_disk_losses();
        }
        let sampled = inspector.clone().filter(|_| samples_divergence && key_count > 0);
        let mut sampler = sampled.map(|inspector| DivergenceSampler::new(inspector, zero));
        let (loaded, config) =
            prepare(&*system, &mut plan, &clients, &recorder, zero, &scenario, &table).await;
        let DriverConfig { start, duration, writes_until, .. } = config;
        let deadline = start + duration + convergence_timeout;

        let can_compare = key_count > 0 && !policy.waits_for_workload;
        let recoveries = Recoveries::new(&self.phases, &scenario, start, can_compare);
        let timeline = RefCell::new(FaultTimeline::new(&scenario));
        let is_load_done = Cell::new(false);
        let playing = play_and_record(&scenario, &table, &mut *system, &timeline, &config);
        let probing = OptionFuture::from(
            options.probe_delay.map(|delay| ProbeSender::new(delay, &workload, &clients, &config).run()),
        );
        let driving = async {
            let links_before = table.stats();
            let driving = drive(plan, &clients, loaded, config.clone());
            let (pacing, traffic) =
                meter.measure(start, workload.measured_after(), &self.phases, driving).await;
            is_load_done.set(true);
            (pacing, traffic, bytes_between(&recorder.regions(), &links_before, &table.stats()))
        };
        let converging = async {
            sleep_until(start + if policy.waits_for_workload { duration } else { writes_until }).await;
            let inspector = inspector.as_ref();
            let is_finished = || is_load_done.get() && inspector.is_none_or(|it| it.unsettled().is_empty());
            wait_for_convergence(&nodes, &placements, inspector, is_finished, policy.poll_interval, deadline)
                .await
        };
        let reporting = every(PROGRESS_INTERVAL, || {
            if let Some(inspector) = &inspector {
                inspector.record_configurations();
            }
            if let Some(sampler) = &mut sampler {
                sampler.tick();
            }
            if let Some(on_progress) = &mut options.on_progress {
                on_progress(progress(&config, &timeline.borrow(), inspector.as_ref(), sampler.as_ref()));
            }
        });
        let running = Box::pin(async { tokio::join!(playing, driving, converging, probing) });
        let (played, (pacing, traffic, region_bytes), converged, _) = tokio::select! {
            biased;
            results = running => results,
            never = reporting => never,
            never = recoveries.watch(&nodes, &placements, inspector.as_ref()) => never,
        };
        let agreements = recoveries.finish(converged.since);
        played?;
        let pacing = pacing?;

        system.quiesce(deadline).await;
        let is_complete = converged.since.is_some() && Instant::now() < deadline;
        let divergence = sampler.map(DivergenceSampler::finish).unwrap_or_default();
        let (state, final_reads) = read_final_state(nodes, clients, &placements, &keys, &config).await;
        let session_counts = recorder.session_counts(std::mem::take);
        let (history, compact_history) = recorder.finish().map_err(ExperimentError::History)?;
        let after_writes = |at: Instant| at.saturating_duration_since(start + writes_until);
        let writes_stopped = EarlyWriteStop::new(&compact_history, nanos(start + writes_until - zero))
            .filter(|_| writes_until < duration && workload.reads < 1.0 && workload.trace.is_none());
        let (disk_losses, unobserved_faults) = &match &inspector {
            Some(inspector) => (disk_losses(&scenario, start - zero, inspector), Vec::new()),
            None => (Vec::new(), unobserved_faults(&scenario, start - zero, &self.phases, &agreements)),
        };
        let evidence = LossEvidence {
            state: &state,
            is_complete,
            final_reads: &final_reads,
            disk_losses,
            unobserved_faults,
        };
        let mut results = ExperimentResults {
            lost_writes: if compare_and_set {
                Vec::new()
            } else {
                lost_writes(&compact_history, Some(evidence))
            },
            load: LoadSummary { writes_stopped, ..pacing.summary(&compact_history) },
            unsent: pacing.unsent,
            history,
            compact_history,
            faults: FaultTimeline::new(&scenario).periods(start - zero),
            scenario_start: start - zero,
            phases: self.phases,
            agreements,
            utilization: system.utilization(),
            divergence,
            region_bytes,
            traffic,
            ..ExperimentResults::default()
        };
        if !options.checks_invariants {
            return Ok(results);
        }
        let nodes_down = self.divergence_cause.as_ref().and_then(|cause| cause.lasting_outage).unwrap_or(0);
        let run = FinishedRun {
            scenario: &scenario,
            workload: &workload,
            keys: &keys,
            placements: &placements,
            zero,
            start,
            disks_lost: timeline.into_inner().disks_lost() + nodes_down,
            state,
            final_reads,
            session_counts,
        };
        system.finish(run, &mut results).await;
        results.conclude(converged.since.map(after_writes));
        if let Some(cause) = self.divergence_cause {
            cause.apply_to(&mut results, converged.differing as u64, key_count as u64);
        }
        Ok(ExperimentResults { links: table.stats(), ..results })
    }
}

/// Reads the versions on each replica, and the final values of counters and sets. Drops all clients, because a client that
/// outlived the system would keep its tasks alive, and they would count as leaked.
async fn read_final_state(
    nodes: StoreClients,
    clients: Vec<NodeClient>,
    placements: &Placements,
    keys: &[String],
    config: &DriverConfig,
) -> (FinalState, Vec<Operation>) {
    let state = read_replicas(&nodes, &Vec::from_iter(placements.keys().cloned())).await;
    let final_keys = if config.recorder.data_model().is_mergeable() { keys } else { &[] };
    (state, read_final_values(&clients, final_keys, config).await)
}

/// Plays `scenario`, and records each step in `timeline` and in the history.
async fn play_and_record(
    scenario: &Scenario,
    table: &FaultTable,
    system: &mut dyn SystemUnderTest,
    timeline: &RefCell<FaultTimeline<'_>>,
    config: &DriverConfig,
) -> Result<(), ExperimentError> {
    let start_ns = nanos(config.start - config.zero);
    let mut on_step = |step: &ScenarioStep| {
        let event = timeline.borrow_mut().apply(step);
        config.recorder.event(ScenarioEvent { at: event.at.saturating_add(start_ns), ..event });
    };
    system.play(scenario, table, &mut on_step).await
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

/// Preloads the plan's records, and returns the driver configuration for a workload that accompanies `scenario`.
async fn prepare(
    system: &dyn SystemUnderTest,
    plan: &mut WorkloadPlan,
    clients: &[NodeClient],
    recorder: &Recorder,
    zero: Instant,
    scenario: &Scenario,
    table: &FaultTable,
) -> (PreloadedRecords, DriverConfig) {
    let locator = plan.workload().routing.is_by_key().then(|| match system.inspector() {
        Some(inspector) => KeyLocator::Ring(inspector),
        None => KeyLocator::Fixed(system.placements().clone().into()),
    });
    let timer = PreciseTimer::current();
    let mut config = DriverConfig {
        network: Arc::new(ClientNetwork::new(locator, table.clone(), timer.clone(), plan.workload().seed)),
        timer,
        zero,
        start: zero,
        duration: scenario.duration(),
        writes_until: plan.workload().last_write(scenario),
        timeout: plan.workload().timeout,
        finished: Arc::default(),
        recorder: recorder.clone(),
    };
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
