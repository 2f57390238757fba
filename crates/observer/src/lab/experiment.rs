//! One experiment from start to findings: starts a cluster, plays a scenario while a workload runs, waits until the
//! replicas agree, and holds everything against the invariants.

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

/// Where to run it.
#[derive(Debug, Clone)]
pub enum SystemUnderTest {
    /// On real sockets and disks of this machine.
    Live {
        /// Where the members' directories are made, one each.
        directory: PathBuf,
        /// The machine's clock.
        clock: Arc<dyn WallClock>,
    },
    /// On a simulated network, with the disks that [`Scenario::disk`] asks for; the ambient runtime's clock must be paused. See
    /// [`Experiment::simulate`].
    Simulated,
    /// On another store, with the same load: its members have the names and the number of the cluster's, and the rest of
    /// the cluster's plan means nothing.
    ExternalStore {
        /// The store.
        store: StoreSpec,
        /// Where the directories of members that are started are made, one each.
        directory: PathBuf,
    },
    /// On a cluster of chinwag's own that runs already, whoever started it; the plan of the cluster means nothing.
    RunningCluster {
        /// A client of each member, by the member's name.
        clients: BTreeMap<String, Client>,
        /// Stands before all keys: no other keys of the cluster may begin so.
        key_prefix: String,
    },
}

/// What to run.
#[derive(Debug, Clone)]
pub struct Experiment {
    /// The cluster.
    pub cluster: ClusterPlan,
    /// What the network and the members suffer, and for how long.
    pub scenario: Scenario,
    /// What the clients ask. Nothing is written after the scenario's last heal, so that what follows is recovery.
    pub workload: Workload,
    /// The keys the workload chooses from at first.
    pub keys: Vec<String>,
    /// Decides the members' randomness and the fate of packets.
    pub seed: u64,
    /// Goes into the history's header.
    pub configuration: serde_json::Value,
}

/// An experiment could not be run to its end. What it measured is lost.
#[derive(Debug, thiserror::Error)]
pub enum ExperimentError {
    /// The cluster did not start.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The other store did not start, or cannot be asked what is planned.
    #[error(transparent)]
    Store(#[from] ExternalStoreError),
    /// A step of the scenario could not be taken.
    #[error(transparent)]
    Play(Box<dyn std::error::Error + Send + Sync>),
    /// The workload is impossible.
    #[error(transparent)]
    Workload(#[from] WorkloadError),
    /// The scenario has simulated disks, and the experiment is not a simulation. Nothing was started.
    #[error(
        "the scenario has disk faults or a [disk] table, which need the simulation: run it without --live or --store"
    )]
    NeedsSimulation,
    /// The ring could not be asked for.
    #[error("cannot ask a member for the ring: {0}")]
    Ring(#[source] RequestError),
    /// The history could not be written.
    #[error("cannot write the history: {0}")]
    History(#[source] io::Error),
}

/// How far an experiment is.
#[derive(Debug, Clone)]
pub struct ExperimentProgress {
    /// Time since the load began.
    pub elapsed: Duration,
    /// How long the load lasts.
    pub duration: Duration,
    /// What the scenario is doing, in a word or two.
    pub phase: String,
    /// Operations finished.
    pub operations: u64,
    /// The faults in force, in words.
    pub faults: Vec<String>,
    /// All members, and whether each runs; none of another store.
    pub nodes: Vec<(String, bool)>,
    /// Keys whose owners did not hold the same versions when last looked at, about a second ago at most.
    pub divergent_keys: u64,
    /// All keys; none of another store, whose members are not looked into meanwhile.
    pub keys: u64,
    /// Where operations go as they end.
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

    /// How stale and slow operations are, by level, that have ended since this was first asked.
    #[must_use]
    pub fn levels(&self) -> Vec<LevelStats> {
        self.recorder.live_stats(self.now_ns)
    }
}

/// What an experiment found.
#[derive(Debug, Default)]
pub struct ExperimentResults {
    /// Every step and every operation; of a long run that was kept in a file, the operations on some of its keys.
    pub history: History,
    /// Its operations, as measuring takes them.
    pub compact_history: CompactHistory,
    /// The member that decided the order of writes when the load began, on a store that has one.
    pub leader: Option<String>,
    /// From the last heal to when all replicas agreed; `None` if they did not.
    pub converged_after: Option<Duration>,
    /// What broke.
    pub violations: Vec<InvariantViolation>,
    /// Operations that were not sent because their session was still waiting when the run ended.
    pub unsent: u64,
    /// How well the load kept to its plan.
    pub load: LoadSummary,
    /// What the members did, by name.
    pub activity: BTreeMap<String, NodeActivity>,
    /// Deleted keys that members still had a record of at the end, by name.
    pub tombstones: BTreeMap<String, u64>,
    /// The exchanges of anti-entropy that changed what a member holds.
    pub exchanges: Vec<ExchangeRecord>,
    /// How far replicas were apart over time.
    pub divergence: Divergence,
    /// How soon after the last heal the owners of each key agreed.
    pub convergence: Convergence,
    /// How full the members' queues ever were, the fullest of each kind.
    pub queues: Vec<QueuePeak>,
    /// What the members believed of each other.
    pub failure_detector: FailureDetectorStats,
    /// What happened on each link.
    pub links: Vec<LinkReport>,
    /// Of a simulated run, the hash over every packet's time, ends and bytes.
    pub trace: Option<String>,
    /// What a guarantee did for sessions, if they had one.
    pub sessions: Option<SessionResults>,
    /// The checker's verdict, if keys were registers.
    pub linearizability: Option<LinearizabilityResult>,
}

impl ExperimentResults {
    /// What the members themselves found of the staleness of their answers.
    pub fn verdicts(&self) -> FreshnessCounts {
        let mut sum = FreshnessCounts::default();
        self.activity.values().for_each(|activity| sum += activity.verdicts);
        sum
    }
}

impl Experiment {
    /// Runs the experiment, telling its progress about ten times a second.
    ///
    /// # Errors
    /// [`ExperimentError`] if it could not be run; what it finds, bad or good, is no error.
    pub fn run(
        self,
        system: SystemUnderTest,
        storage: HistoryStorage,
        on_progress: &mut dyn FnMut(ExperimentProgress),
    ) -> LocalBoxFuture<'_, Result<ExperimentResults, ExperimentError>> {
        // A future without a name is compiled here, once, and not wherever it is awaited.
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

    /// Runs it on `testbed`, under the faults of `table`.
    pub(super) async fn run_on(
        self,
        testbed: Testbed,
        table: FaultTable,
        storage: &HistoryStorage,
        on_progress: &mut dyn FnMut(ExperimentProgress),
    ) -> Result<ExperimentResults, ExperimentError> {
        let Self { cluster, scenario, workload, mut keys, seed, configuration } = self;
        let (primaries, quorum) = (workload.primaries, usize::from(cluster.shape.n().get() / 2 + 1));
        let (guarantees, plan, kind) = (workload.guarantees, workload.plan()?, cluster.kind);
        let header = header(&scenario, seed, configuration, &cluster);
        let recorder = Recorder::new(storage, header).map_err(ExperimentError::History)?;
        keys.extend(plan.inserted(scenario.duration()));
        // The acceptors of a register need never agree: none is compared.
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

    /// Runs the experiment in a simulation, as fast as the machine can: the same seed gives the same findings, to the
    /// last byte of the last packet. Tells its progress about ten times a virtual second.
    ///
    /// # Errors
    /// As [`Experiment::run`].
    ///
    /// # Panics
    /// If called from within a tokio runtime, or if no runtime can be made.
    pub fn simulate(
        self,
        on_progress: &mut dyn FnMut(ExperimentProgress),
    ) -> Result<ExperimentResults, ExperimentError> {
        self.simulate_into(HistoryStorage::Memory, on_progress)
    }

    /// The same, keeping the history elsewhere than in memory.
    ///
    /// # Errors
    /// As [`Experiment::run`].
    ///
    /// # Panics
    /// As [`simulate`](Self::simulate).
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

/// What only the members can tell, of a history that began at `zero` and a scenario that did at `start`.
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

/// Takes the course with the requests that keys of this kind are asked by.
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

/// A runtime whose clock jumps to the next timer once nothing is left to do.
pub(super) fn virtual_time_runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime without IO needs nothing from the system")
}

/// Where the sessions of a plan sit, and when the history begins: now. What passes inside the cluster is followed from then on.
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

/// Where a key lives.
#[derive(Debug, Clone)]
pub(super) struct KeyPlacement {
    /// Its partition: dots are counted within it.
    pub(super) partition: u16,
    /// The members that own it.
    pub(super) owners: Vec<String>,
}

/// Everything that must hold at the end and does not.
pub(super) fn data_violations(
    history: &History,
    compact_history: &CompactHistory,
    state: &FinalState,
    placements: &BTreeMap<String, KeyPlacement>,
    disks_lost: usize,
) -> Vec<InvariantViolation> {
    // Registers are judged by their answers alone.
    if history.header.compare_and_set {
        return Vec::new();
    }
    let owners = owners(placements);
    let mut violations = match compact_history.model() {
        DataModel::Siblings => {
            check_sibling_invariants(compact_history, state, &state.restricted_to(&owners), disks_lost)
        }
        DataModel::Register => lost_to_older_writes(&history.operations, state, disks_lost),
        // No store that is run here keeps them.
        DataModel::Set | DataModel::List => Vec::new(),
    };
    violations.extend(unwritten_values(compact_history, state));
    violations.extend(not_converged(state, &owners));
    let partition = |key: &str| placements.get(key).map(|it| it.partition);
    violations.extend(reused_dots(compact_history, state, partition));
    violations
}

/// What members should know or have done by the end and do not or have not.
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

/// The failures that an operator would have had to deal with.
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

/// When a quorum of some key's copies may first be gone. Each lost disk counts, and so do removals, but for the one
/// that the cluster would refuse. So does a loss that the node itself cannot notice.
fn quorums_intact_until(scenario: &Scenario, quorum: usize) -> Option<Duration> {
    let (mut lost, mut removed) = (0, 0);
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

/// A breach that is about no key.
fn violation(invariant: Invariant, description: String) -> InvariantViolation {
    InvariantViolation { invariant, key: String::new(), operations: Vec::new(), what: description }
}

/// The owners of each key.
pub(super) fn owners(placements: &BTreeMap<String, KeyPlacement>) -> BTreeMap<String, Vec<String>> {
    placements.iter().map(|(key, placement)| (key.clone(), placement.owners.clone())).collect()
}

/// Where each key lives, as the members see it.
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
