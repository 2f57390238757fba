//! One complete experiment: starts a cluster, plays a scenario while a workload runs, waits for the replicas
//! to converge, and checks the invariants.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use chinwag_client::{Client, RequestError};
use chinwag_fuzz_net::{DiskFault, FaultTable, LinkReport, Scenario, ScenarioAction};
use chinwag_node::{ConflictPolicy, NodeActivity, WallClock};
use chinwag_protocol::staleness::FreshnessCounts;
use futures_util::future::LocalBoxFuture;
use tokio::runtime::Runtime;
use tokio::time::Instant;

use super::cluster::{Cluster, ClusterError, ClusterPlan};
use super::convergence::read_replicas;
use super::disks::Disks;
use super::divergence::DivergenceSampler;
use super::driver::{DriverConfig, session_clients};
use super::events::{FaultTimeline, is_buffered};
use super::live_stats::LevelStats;
use super::recorder::{HistoryStorage, Recorder};
use super::registers::RegisterClient;
use super::runner::{RunOutcome, Runner, nanos};
use super::stores::{ExternalStoreError, StoreSpec};
use super::target::NodeClient;
use super::testbed::Testbed;
use super::watches::Watchers;
use crate::compact::CompactHistory;
use crate::failure_detection::FailureDetectorStats;
use crate::history::{DataModel, History, HistoryHeader};
use crate::invariants::{
    FinalState, Invariant, InvariantViolation, check_sibling_invariants, lost_to_older_writes,
    missed_by_quorums, not_converged, reused_dots, unwritten_values,
};
use crate::pacing::LoadSummary;
use crate::registers::LinearizabilityResult;
use crate::sessions::SessionResults;
use crate::summary::{Convergence, Divergence, ExchangeRecord, QueuePeak};
use crate::workload::{Workload, WorkloadError, WorkloadPlan};

/// The system that an experiment runs against.
#[derive(Debug, Clone)]
pub enum SystemUnderTest {
    /// An in-process cluster on this machine's real sockets and disks.
    Live {
        /// The parent of the nodes' data directories.
        directory: PathBuf,
        /// The machine's wall clock.
        clock: Arc<dyn WallClock>,
    },
    /// An in-process cluster on a simulated network, with the disks that [`Scenario::disk`] specifies. The
    /// current tokio runtime's clock must be paused. See [`Experiment::simulate`].
    Simulated,
    /// Another store, under the same workload. The cluster plan supplies only the number and names of the
    /// nodes.
    ExternalStore {
        /// The store.
        store: StoreSpec,
        /// The parent of the data directories of the servers that the experiment starts.
        directory: PathBuf,
    },
    /// A chinwag cluster that is already running. The cluster plan is ignored.
    RunningCluster {
        /// A client for each node, by node name.
        clients: BTreeMap<String, Client>,
        /// The prefix of all of the experiment's keys. No other key in the cluster may have this prefix.
        key_prefix: String,
    },
}

/// The definition of an experiment.
#[derive(Debug, Clone)]
pub struct Experiment {
    /// The cluster.
    pub cluster: ClusterPlan,
    /// The network and node faults to inject, and the duration of the run.
    pub scenario: Scenario,
    /// The clients' workload. Writes stop at the scenario's last heal, so that the rest of the run shows the
    /// recovery.
    pub workload: Workload,
    /// The initial keys that the workload chooses from.
    pub keys: Vec<String>,
    /// Seeds the nodes' randomness and the packet faults.
    pub seed: u64,
    /// Arbitrary settings that are copied into the history's header.
    pub configuration: serde_json::Value,
}

/// An experiment could not be completed. Its measurements are lost.
#[derive(Debug, thiserror::Error)]
pub enum ExperimentError {
    /// The cluster did not start.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The external store did not start, or does not support the planned experiment.
    #[error(transparent)]
    Store(#[from] ExternalStoreError),
    /// A step of the scenario could not be applied.
    #[error(transparent)]
    Play(Box<dyn std::error::Error + Send + Sync>),
    /// The workload is invalid.
    #[error(transparent)]
    Workload(#[from] WorkloadError),
    /// The scenario has simulated disks, and the experiment is not a simulation. Nothing was started.
    #[error(
        "the scenario has disk faults or a [disk] table, which need the simulation: run it without --live or --store"
    )]
    NeedsSimulation,
    /// The placement of the keys could not be fetched from the cluster.
    #[error("cannot ask a member for the ring: {0}")]
    Ring(#[source] RequestError),
    /// The history could not be written.
    #[error("cannot write the history: {0}")]
    History(#[source] io::Error),
}

/// A snapshot of a running experiment's progress.
#[derive(Debug, Clone)]
pub struct ExperimentProgress {
    /// The time since the workload began.
    pub elapsed: Duration,
    /// The total duration of the workload.
    pub duration: Duration,
    /// The short label of the scenario's current phase.
    pub phase: String,
    /// The number of finished operations.
    pub operations: u64,
    /// Descriptions of the active faults.
    pub faults: Vec<String>,
    /// All nodes, and whether each is running. Empty for an external store.
    pub nodes: Vec<(String, bool)>,
    /// The number of keys whose replicas differed in the last sample, which is at most about a second old.
    pub divergent_keys: u64,
    /// The total number of keys. Zero for an external store, whose nodes are not inspected during the run.
    pub keys: u64,
    /// The recorder that receives operations as they finish.
    pub recorder: Recorder,
    /// Nanoseconds since the history began.
    pub now_ns: u64,
}

impl ExperimentProgress {
    pub(super) fn new(
        config: &DriverConfig,
        timeline: &FaultTimeline<'_>,
        nodes: Vec<(String, bool)>,
        (divergent_keys, keys): (u64, u64),
    ) -> Self {
        let elapsed = config.start.elapsed();
        Self {
            elapsed,
            duration: config.duration,
            phase: timeline.phase.clone(),
            operations: config.finished.load(Ordering::Relaxed),
            faults: timeline.active_faults(elapsed),
            nodes,
            divergent_keys,
            keys,
            recorder: config.recorder.clone(),
            now_ns: nanos(config.zero.elapsed()),
        }
    }

    /// Returns the staleness and latency, by consistency level, of the operations that finished since the
    /// first call.
    #[must_use]
    pub fn levels(&self) -> Vec<LevelStats> {
        self.recorder.live_stats(self.now_ns)
    }
}

/// The results of an experiment.
#[derive(Debug, Default)]
pub struct ExperimentResults {
    /// Every scenario step and every operation. If a long run was recorded to a file, this holds only the
    /// operations on a sample of the keys.
    pub history: History,
    /// The operations in the compact form that metrics and checks use.
    pub compact_history: CompactHistory,
    /// The leader when the workload began, for a store that has one.
    pub leader: Option<String>,
    /// The time from the last heal until all replicas converged; `None` if they did not.
    pub converged_after: Option<Duration>,
    /// The invariant violations that were found.
    pub violations: Vec<InvariantViolation>,
    /// The number of operations that were not sent because their session was still waiting when the run
    /// ended.
    pub unsent: u64,
    /// How well the workload kept to its schedule.
    pub load: LoadSummary,
    /// The activity counters of each node, by node name.
    pub activity: BTreeMap<String, NodeActivity>,
    /// The number of tombstones at the end, by node name.
    pub tombstones: BTreeMap<String, u64>,
    /// The anti-entropy exchanges that changed a node's data.
    pub exchanges: Vec<ExchangeRecord>,
    /// The number of divergent keys over time.
    pub divergence: Divergence,
    /// How soon after the last heal the replicas of each key converged.
    pub convergence: Convergence,
    /// The highest high-water mark of each kind of queue, over all nodes.
    pub queues: Vec<QueuePeak>,
    /// The accuracy and speed of the failure detector.
    pub failure_detector: FailureDetectorStats,
    /// The packet statistics of each link.
    pub links: Vec<LinkReport>,
    /// For a simulated run, the hash of every packet's time, endpoints and bytes.
    pub trace: Option<String>,
    /// The effect of the session guarantees, if the workload used any.
    pub sessions: Option<SessionResults>,
    /// The linearizability checker's verdict, if the keys were registers.
    pub linearizability: Option<LinearizabilityResult>,
}

impl ExperimentResults {
    /// Returns the nodes' own staleness verdicts on their responses, summed over all nodes.
    pub fn verdicts(&self) -> FreshnessCounts {
        let mut sum = FreshnessCounts::default();
        self.activity.values().for_each(|activity| sum += activity.verdicts);
        sum
    }
}

impl Experiment {
    /// Runs the experiment, and reports its progress about ten times a second.
    ///
    /// # Errors
    /// [`ExperimentError`] if the experiment could not be completed. Invariant violations are results, not
    /// errors.
    pub fn run(
        self,
        system: SystemUnderTest,
        storage: HistoryStorage,
        on_progress: &mut dyn FnMut(ExperimentProgress),
    ) -> LocalBoxFuture<'_, Result<ExperimentResults, ExperimentError>> {
        // Boxing compiles the future once, here, instead of at every place that awaits it.
        Box::pin(self.run_in(system, storage, on_progress))
    }

    async fn run_in(
        self,
        system: SystemUnderTest,
        storage: HistoryStorage,
        on_progress: &mut dyn FnMut(ExperimentProgress),
    ) -> Result<ExperimentResults, ExperimentError> {
        let table = FaultTable::new(self.seed);
        if self.scenario.disk().is_some() && !matches!(system, SystemUnderTest::Simulated) {
            return Err(ExperimentError::NeedsSimulation);
        }
        let testbed = match system {
            SystemUnderTest::Live { directory, clock } => Testbed::live(table.clone(), directory, clock),
            SystemUnderTest::Simulated => {
                let disks =
                    Disks::new(self.scenario.disk(), self.seed).map_err(ClusterError::TempDirectory)?;
                Testbed::simulated_with(table.clone(), disks)
            }
            SystemUnderTest::ExternalStore { store, directory } => {
                return self.run_on_external_store(&store, &directory, &table, &storage, on_progress).await;
            }
            SystemUnderTest::RunningCluster { clients, key_prefix: before_keys } => {
                return self
                    .run_on_running_cluster(clients, &before_keys, &table, &storage, on_progress)
                    .await;
            }
        };
        self.run_on(testbed, table, &storage, on_progress).await
    }

    /// Runs the experiment on `testbed`, with the network faults of `table`.
    pub(super) async fn run_on(
        self,
        testbed: Testbed,
        table: FaultTable,
        storage: &HistoryStorage,
        on_progress: &mut dyn FnMut(ExperimentProgress),
    ) -> Result<ExperimentResults, ExperimentError> {
        let Self { cluster, scenario, workload, mut keys, seed, configuration } = self;
        let primaries = workload.primaries;
        let quorum = usize::from(cluster.shape.n().get() / 2 + 1);
        let guarantees = workload.guarantees;
        let plan = workload.plan()?;
        let kind = cluster.kind;
        let header = header(&scenario, seed, configuration, &cluster);
        let recorder = Recorder::new(storage, header).map_err(ExperimentError::History)?;
        keys.extend(plan.inserted(scenario.duration()));
        // The acceptors of a register never have to converge, so no keys are compared.
        let compared = if kind == ConflictPolicy::Register { &[] } else { &keys[..] };
        let mut cluster = Cluster::start(cluster, testbed, seed).await?;
        let clients = cluster.clients().clone();
        let client = clients.values().next().expect("a cluster has members");
        let placements = fetch_placements(client, compared).await.map_err(ExperimentError::Ring)?;
        cluster.replicas().watch(&placements);

        let (node_clients, zero) = begin_history(&cluster, &plan, &recorder).await;
        let watchers = scenario.watch.then(|| Watchers::start(&clients, kind, zero));
        let mut sampler = DivergenceSampler::new(cluster.replicas().clone(), zero);
        let runner = Runner {
            scenario: &scenario,
            table: &table,
            nodes: &clients,
            placements: &placements,
            replicas: Some(cluster.replicas().clone()),
            zero,
            recorder: recorder.clone(),
        };
        let running = run_for_kind(runner, plan, &node_clients, kind, &mut cluster, |config, timeline| {
            sampler.tick();
            on_progress(ExperimentProgress::new(config, timeline, sampler.replicas.nodes(), sampler.last()));
        });
        let RunOutcome { start, deadline, disks_lost, pacing, converged_after: agreed, convergence } =
            Box::pin(running).await?;
        cluster.wait_for_hints(deadline).await;
        let divergence = sampler.finish();

        let state = read_replicas(&clients, compared).await;
        let session_counts = recorder.session_counts(std::mem::take);
        let (history, compact_history) = recorder.finish().map_err(ExperimentError::History)?;
        let mut violations =
            data_violations(&history, &compact_history, &state, &cluster.replicas().placements(), disks_lost);
        let linearizability = (kind == ConflictPolicy::Register)
            .then(|| LinearizabilityResult::evaluate(&compact_history, &mut violations));
        let sessions = guarantees.map(|guarantees| {
            SessionResults::evaluate(&compact_history, guarantees, session_counts, &mut violations)
        });
        violations.extend(ring_violations(&cluster).chain(node_violations(&cluster)));
        violations.extend(operational_violations(&mut cluster));
        let intact_until =
            quorums_intact_until(&scenario, quorum).map_or(u64::MAX, |at| nanos(start - zero + at));
        if primaries && compact_history.model() == DataModel::Siblings {
            violations.extend(missed_by_quorums(&compact_history, intact_until));
        }
        if let Some(watchers) = watchers {
            let strict_until = if primaries || kind == ConflictPolicy::Register { intact_until } else { 0 };
            violations.extend(watchers.check(&keys, &compact_history, strict_until).await);
        }
        let internal = internal_results(&cluster, &scenario, zero, start);
        violations.extend(queue_violations(&internal.queues));
        drop((clients, node_clients));
        violations.extend(task_violations(cluster.shutdown().await, "after all members had stopped"));
        Ok(ExperimentResults {
            sessions,
            linearizability,
            load: pacing.summary(&compact_history),
            history,
            compact_history,
            converged_after: agreed
                .filter(|_| violations.iter().all(|violation| violation.invariant != Invariant::Converged)),
            violations,
            unsent: pacing.unsent,
            divergence,
            convergence,
            links: table.stats(),
            ..internal
        })
    }

    /// Runs the experiment in a deterministic simulation, as fast as the machine allows. The same seed gives
    /// the same results and the same packets, byte for byte. Reports progress about ten times per virtual
    /// second.
    ///
    /// # Errors
    /// See [`Experiment::run`].
    ///
    /// # Panics
    /// If called from within a tokio runtime, or if no runtime can be created.
    pub fn simulate(
        self,
        on_progress: &mut dyn FnMut(ExperimentProgress),
    ) -> Result<ExperimentResults, ExperimentError> {
        self.simulate_into(HistoryStorage::Memory, on_progress)
    }

    /// Like [`simulate`](Self::simulate), but stores the history as `storage` specifies.
    ///
    /// # Errors
    /// See [`Experiment::run`].
    ///
    /// # Panics
    /// See [`simulate`](Self::simulate).
    pub fn simulate_into(
        self,
        storage: HistoryStorage,
        on_progress: &mut dyn FnMut(ExperimentProgress),
    ) -> Result<ExperimentResults, ExperimentError> {
        virtual_time_runtime().block_on(self.run(SystemUnderTest::Simulated, storage, on_progress))
    }
}

pub(super) fn header(
    scenario: &Scenario,
    seed: u64,
    configuration: serde_json::Value,
    cluster: &ClusterPlan,
) -> HistoryHeader {
    let model =
        if cluster.kind == ConflictPolicy::Siblings { DataModel::Siblings } else { DataModel::Register };
    HistoryHeader {
        seed: Some(seed),
        scenario: Some(scenario.name.clone()),
        configuration,
        model,
        compare_and_set: cluster.kind == ConflictPolicy::Register,
    }
}

/// Collects the results that only the nodes themselves can report. The history began at `zero` and the
/// scenario at `start`.
fn internal_results(
    cluster: &Cluster,
    scenario: &Scenario,
    zero: Instant,
    start: Instant,
) -> ExperimentResults {
    ExperimentResults {
        activity: cluster.activity(),
        queues: cluster.queues(),
        failure_detector: FailureDetectorStats::new(&cluster.node_runs(start), scenario),
        exchanges: cluster.exchanges(zero),
        tombstones: cluster.tombstones(),
        trace: cluster.trace_hash(),
        ..ExperimentResults::default()
    }
}

/// Runs `runner` with the request type that suits the bucket kind.
async fn run_for_kind(
    runner: Runner<'_, Client>,
    plan: WorkloadPlan,
    node_clients: &[NodeClient<Client>],
    kind: ConflictPolicy,
    cluster: &mut Cluster,
    on_progress: impl FnMut(&DriverConfig, &FaultTimeline<'_>),
) -> Result<RunOutcome, ExperimentError> {
    if kind != ConflictPolicy::Register {
        return runner.run(plan, node_clients, cluster, on_progress).await;
    }
    let node_clients: Vec<_> = node_clients
        .iter()
        .map(|target| NodeClient { node: target.node.clone(), client: RegisterClient(target.client.clone()) })
        .collect();
    runner.run(plan, &node_clients, cluster, on_progress).await
}

/// Creates a runtime whose clock jumps to the next timer whenever all tasks are idle.
pub(super) fn virtual_time_runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime without IO needs nothing from the system")
}

/// Selects the nodes that sessions connect to, and starts tracing requests. Returns the clients and the
/// history's time zero, which is now.
pub(super) async fn begin_history(
    cluster: &Cluster,
    plan: &WorkloadPlan,
    recorder: &Recorder,
) -> (Vec<NodeClient<Client>>, Instant) {
    let mut node_clients = session_clients(cluster.clients(), plan.workload().sessions_at).await;
    for node_client in &mut node_clients {
        node_client.client = node_client.client.primaries(plan.workload().primaries);
    }
    let zero = Instant::now();
    recorder.enable_tracing(cluster.trace_resolver(zero));
    (node_clients, zero)
}

/// The placement of a key on the ring.
#[derive(Debug, Clone)]
pub(super) struct KeyPlacement {
    /// The key's partition. Dots are unique only within a partition.
    pub(super) partition: u16,
    /// The names of the key's primaries.
    pub(super) owners: Vec<String>,
}

/// Checks the history and the final replica state, and returns the invariant violations.
pub(super) fn data_violations(
    history: &History,
    compact_history: &CompactHistory,
    state: &FinalState,
    placements: &BTreeMap<String, KeyPlacement>,
    disks_lost: usize,
) -> Vec<InvariantViolation> {
    // Registers are checked only by their responses.
    if history.header.compare_and_set {
        return Vec::new();
    }
    let owners = owners(placements);
    let mut violations = match compact_history.model() {
        DataModel::Siblings => {
            check_sibling_invariants(compact_history, state, &state.restricted_to(&owners), disks_lost)
        }
        DataModel::Register => lost_to_older_writes(&history.operations, state, disks_lost),
        // No supported store uses these models.
        DataModel::Set | DataModel::List => Vec::new(),
    };
    violations.extend(unwritten_values(compact_history, state));
    violations.extend(not_converged(state, &owners));
    let partition = |key: &str| placements.get(key).map(|it| it.partition);
    violations.extend(reused_dots(compact_history, state, partition));
    violations
}

/// Checks the nodes' final state: complete membership views, delivered hints, correct Merkle trees and no
/// leaked tasks.
fn node_violations(cluster: &Cluster) -> impl Iterator<Item = InvariantViolation> {
    let incomplete_views = cluster.not_seen_alive().into_iter().map(|(node, peer)| {
        violation(Invariant::ViewComplete, format!("{node} does not believe {peer} alive at the end"))
    });
    let hints = cluster.hints_due().into_iter().map(|(node, hints)| {
        let description = format!("{node} has not delivered {hints} hints to members it believes alive");
        violation(Invariant::HintsDrained, description)
    });
    let trees = cluster.merkle_mismatches().into_iter().map(|(node, description)| {
        violation(Invariant::TreesHonest, format!("the trees of {node} {description}"))
    });
    let leaked_tasks = task_violations(cluster.leaked_tasks().clone(), "after it had crashed");
    incomplete_views.chain(hints).chain(trees).chain(leaked_tasks)
}

/// Returns the failures that an operator would have had to deal with.
fn operational_violations(cluster: &mut Cluster) -> impl Iterator<Item = InvariantViolation> + use<> {
    let failures =
        cluster.failures().into_iter().map(|description| violation(Invariant::NodesSurvive, description));
    let rejections = cluster.unjustified_rejections().into_iter();
    failures.chain(rejections.map(|description| violation(Invariant::RemovalAccepted, description)))
}

fn ring_violations(cluster: &Cluster) -> impl Iterator<Item = InvariantViolation> {
    let fork = |epoch| {
        violation(Invariant::OneRingPerEpoch, format!("members went by two configurations of epoch {epoch}"))
    };
    let unsettled = |node| {
        violation(Invariant::RingSettled, format!("{node} is not done with the ring's changes at the end"))
    };
    cluster
        .replicas()
        .forks()
        .into_iter()
        .map(fork)
        .chain(cluster.replicas().unsettled().into_iter().map(unsettled))
}

/// Returns the first time at which a quorum of some key's replicas may have been lost. Each lost disk counts,
/// and so does each removal, except for a removal that the cluster would reject. A data loss that the node
/// itself cannot detect ends the period at once.
fn quorums_intact_until(scenario: &Scenario, quorum: usize) -> Option<Duration> {
    let mut lost = 0;
    let mut removed = 0;
    let too_many = scenario.steps().iter().find(|step| {
        match step.action() {
            ScenarioAction::Crash { lose_disk: true, .. } => lost += 1,
            ScenarioAction::Ring(change) => removed = (removed + change.remove.len()).min(quorum - 1),
            ScenarioAction::Disk { fault: DiskFault::Rollback, .. } => return true,
            ScenarioAction::Disk { fault: DiskFault::PowerLoss, .. } if is_buffered(scenario) => return true,
            _ => {}
        }
        lost + removed >= quorum
    });
    too_many.map(|step| step.at())
}

fn queue_violations(queues: &[QueuePeak]) -> impl Iterator<Item = InvariantViolation> {
    let full = queues.iter().filter(|queue| queue.high_water >= queue.bound);
    full.map(|QueuePeak { name, high_water, bound, member }| {
        let description = format!("{name}: a queue of {member} filled up ({high_water} of {bound})");
        violation(Invariant::QueuesBounded, description)
    })
}

fn task_violations(leaked: BTreeMap<String, usize>, when: &str) -> impl Iterator<Item = InvariantViolation> {
    leaked.into_iter().map(move |(node, tasks)| {
        let owner = if node.is_empty() { "nobody" } else { &node };
        violation(Invariant::TasksEnded, format!("{tasks} tasks of {owner} ran on {when}"))
    })
}

/// Creates a violation that concerns no particular key.
fn violation(invariant: Invariant, description: String) -> InvariantViolation {
    InvariantViolation { invariant, key: String::new(), operations: Vec::new(), what: description }
}

/// Returns the primaries of each key.
pub(super) fn owners(placements: &BTreeMap<String, KeyPlacement>) -> BTreeMap<String, Vec<String>> {
    placements.iter().map(|(key, placement)| (key.clone(), placement.owners.clone())).collect()
}

/// Fetches the placement of each key from the cluster.
pub(super) async fn fetch_placements(
    client: &Client,
    keys: &[String],
) -> Result<BTreeMap<String, KeyPlacement>, RequestError> {
    let mut placements = BTreeMap::new();
    for key in keys {
        let location = client.locate(key.clone()).await?;
        placements
            .insert(key.clone(), KeyPlacement { partition: location.partition, owners: location.owners });
    }
    Ok(placements)
}
