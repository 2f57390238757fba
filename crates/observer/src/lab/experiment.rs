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
use super::convergence::peek;
use super::course::{Course, Observed, nanos};
use super::disks::Disks;
use super::divergence::Sampling;
use super::driver::{Drive, seats};
use super::events::{Timeline, is_buffered};
use super::ground::Ground;
use super::pulse::LevelPulse;
use super::recorder::{Keep, Recorder};
use super::registers::Registers;
use super::stores::{Store, StoreError};
use super::target::Seat;
use super::watches::Watchers;
use crate::beliefs::Beliefs;
use crate::compact::CompactHistory;
use crate::history::{DataModel, History, HistoryHeader};
use crate::invariants::{
    FinalState, Invariant, InvariantViolation, check_sibling_invariants, lost_to_older_writes,
    missed_by_quorums, not_converged, reused_dots, unwritten_values,
};
use crate::pacing::LoadSummary;
use crate::registers::Linearizability;
use crate::sessions::Sessions;
use crate::summary::{Convergence, Divergence, Exchange, Queue};
use crate::workload::{Plan, Workload, WorkloadError};

/// Where to run it.
#[derive(Debug, Clone)]
pub enum World {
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
    Elsewhere {
        /// The store.
        store: Store,
        /// Where the directories of members that are started are made, one each.
        directory: PathBuf,
    },
    /// On a cluster of chinwag's own that runs already, whoever started it; the plan of the cluster means nothing.
    Beside {
        /// A client of each member, by the member's name.
        clients: BTreeMap<String, Client>,
        /// Stands before all keys: no other keys of the cluster may begin so.
        before_keys: String,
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
    Store(#[from] StoreError),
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
pub struct Progress {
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
    pub members: Vec<(String, bool)>,
    /// Keys whose owners did not hold the same versions when last looked at, about a second ago at most.
    pub differing: u64,
    /// All keys; none of another store, whose members are not looked into meanwhile.
    pub keys: u64,
    /// Where operations go as they end.
    pub recorder: Recorder,
    /// Nanoseconds since the history began.
    pub now: u64,
}

impl Progress {
    pub(super) fn new(
        drive: &Drive,
        timeline: &Timeline<'_>,
        members: Vec<(String, bool)>,
        (differing, keys): (u64, u64),
    ) -> Self {
        let elapsed = drive.start.elapsed();
        Self {
            elapsed,
            duration: drive.duration,
            phase: timeline.phase.clone(),
            operations: drive.finished.load(Ordering::Relaxed),
            faults: timeline.in_force(elapsed),
            members,
            differing,
            keys,
            recorder: drive.recorder.clone(),
            now: nanos(drive.zero.elapsed()),
        }
    }

    /// How stale and slow operations are, by level, that have ended since this was first asked.
    #[must_use]
    pub fn levels(&self) -> Vec<LevelPulse> {
        self.recorder.pulse(self.now)
    }
}

/// What an experiment found.
#[derive(Debug, Default)]
pub struct Findings {
    /// Every step and every operation; of a long run that was kept in a file, the operations on some of its keys.
    pub history: History,
    /// Its operations, as measuring takes them.
    pub ledger: CompactHistory,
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
    pub exchanges: Vec<Exchange>,
    /// How far replicas were apart over time.
    pub divergence: Divergence,
    /// How soon after the last heal the owners of each key agreed.
    pub convergence: Convergence,
    /// How full the members' queues ever were, the fullest of each kind.
    pub queues: Vec<Queue>,
    /// What the members believed of each other.
    pub beliefs: Beliefs,
    /// What happened on each link.
    pub links: Vec<LinkReport>,
    /// Of a simulated run, the hash over every packet's time, ends and bytes.
    pub trace: Option<String>,
    /// What a guarantee did for sessions, if they had one.
    pub sessions: Option<Sessions>,
    /// The checker's verdict, if keys were registers.
    pub linearizability: Option<Linearizability>,
}

impl Findings {
    /// What the members themselves found of the staleness of their answers.
    pub fn verdicts(&self) -> FreshnessCounts {
        let mut sum = FreshnessCounts::default();
        self.activity.values().for_each(|it| sum += it.verdicts);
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
        world: World,
        keep: Keep,
        on_progress: &mut dyn FnMut(Progress),
    ) -> LocalBoxFuture<'_, Result<Findings, ExperimentError>> {
        // A future without a name is compiled here, once, and not wherever it is awaited.
        Box::pin(self.run_in(world, keep, on_progress))
    }

    async fn run_in(
        self,
        world: World,
        keep: Keep,
        on_progress: &mut dyn FnMut(Progress),
    ) -> Result<Findings, ExperimentError> {
        let table = FaultTable::new(self.seed);
        if self.scenario.disk().is_some() && !matches!(world, World::Simulated) {
            return Err(ExperimentError::NeedsSimulation);
        }
        let ground = match world {
            World::Live { directory, clock } => Ground::live(table.clone(), directory, clock),
            World::Simulated => {
                let disks = Disks::new(self.scenario.disk(), self.seed).map_err(ClusterError::Scratch)?;
                Ground::simulated_with(table.clone(), disks)
            }
            World::Elsewhere { store, directory } => {
                return self.run_elsewhere(&store, &directory, &table, &keep, on_progress).await;
            }
            World::Beside { clients, before_keys } => {
                return self.run_beside(clients, &before_keys, &table, &keep, on_progress).await;
            }
        };
        self.run_on(ground, table, &keep, on_progress).await
    }

    /// Runs it on `ground`, under the faults of `table`.
    pub(super) async fn run_on(
        self,
        ground: Ground,
        table: FaultTable,
        keep: &Keep,
        on_progress: &mut dyn FnMut(Progress),
    ) -> Result<Findings, ExperimentError> {
        let Self { cluster, scenario, workload, mut keys, seed, configuration } = self;
        let (primaries, quorum) = (workload.primaries, usize::from(cluster.shape.n().get() / 2 + 1));
        let (guarantees, plan, kind) = (workload.guarantees, workload.plan()?, cluster.kind);
        let header = header(&scenario, seed, configuration, &cluster);
        let recorder = Recorder::new(keep, header).map_err(ExperimentError::History)?;
        keys.extend(plan.inserted(scenario.duration()));
        // The acceptors of a register need never agree: none is compared.
        let compared = if kind == ConflictPolicy::Register { &[] } else { &keys[..] };
        let mut cluster = Cluster::start(cluster, ground, seed).await?;
        let clients = cluster.clients().clone();
        let client = clients.values().next().expect("a cluster has members");
        let homes = homes(client, compared).await.map_err(ExperimentError::Ring)?;
        cluster.replicas().watch(&homes);

        let (seats, zero) = begin(&cluster, &plan, &recorder).await;
        let watchers = scenario.watch.then(|| Watchers::start(&clients, kind, zero));
        let mut sampling = Sampling::new(cluster.replicas().clone(), zero);
        let course = Course {
            scenario: &scenario,
            table: &table,
            members: &clients,
            homes: &homes,
            replicas: Some(cluster.replicas().clone()),
            zero,
            recorder: recorder.clone(),
        };
        let taking = take(course, plan, &seats, kind, &mut cluster, |drive, timeline| {
            sampling.tick();
            on_progress(Progress::new(drive, timeline, sampling.replicas.members(), sampling.last()));
        });
        let Observed { start, deadline, disks_lost, pacing, agreed, convergence } = Box::pin(taking).await?;
        cluster.wait_for_hints(deadline).await;
        let divergence = sampling.end();

        let state = peek(&clients, compared).await;
        let told = recorder.told(std::mem::take);
        let (history, ledger) = recorder.finish().map_err(ExperimentError::History)?;
        let mut violations = violations(&history, &ledger, &state, &cluster.replicas().homes(), disks_lost);
        let linearizability =
            (kind == ConflictPolicy::Register).then(|| Linearizability::judge(&ledger, &mut violations));
        let sessions = guarantees.map(|it| Sessions::judge(&ledger, it, told, &mut violations));
        violations.extend(violations_of_ring(&cluster).chain(violations_of_members(&cluster)));
        violations.extend(violations_of_operation(&mut cluster));
        let whole_until =
            quorums_whole_until(&scenario, quorum).map_or(u64::MAX, |it| nanos(start - zero + it));
        if primaries && ledger.model() == DataModel::Siblings {
            violations.extend(missed_by_quorums(&ledger, whole_until));
        }
        if let Some(watchers) = watchers {
            let strict_until = if primaries || kind == ConflictPolicy::Register { whole_until } else { 0 };
            violations.extend(watchers.judge(&keys, &ledger, strict_until).await);
        }
        let inside = findings_inside(&cluster, &scenario, zero, start);
        violations.extend(violations_of_queues(&inside.queues));
        drop((clients, seats));
        violations.extend(violations_of_tasks(cluster.shutdown().await, "after all members had stopped"));
        Ok(Findings {
            sessions,
            linearizability,
            load: pacing.summary(&ledger),
            history,
            ledger,
            converged_after: agreed
                .filter(|_| violations.iter().all(|it| it.invariant != Invariant::Converged)),
            violations,
            unsent: pacing.unsent,
            divergence,
            convergence,
            links: table.stats(),
            ..inside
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
    pub fn simulate(self, on_progress: &mut dyn FnMut(Progress)) -> Result<Findings, ExperimentError> {
        self.simulate_into(Keep::Memory, on_progress)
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
        keep: Keep,
        on_progress: &mut dyn FnMut(Progress),
    ) -> Result<Findings, ExperimentError> {
        virtual_time().block_on(self.run(World::Simulated, keep, on_progress))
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
fn findings_inside(cluster: &Cluster, scenario: &Scenario, zero: Instant, start: Instant) -> Findings {
    Findings {
        activity: cluster.activity(),
        queues: cluster.queues(),
        beliefs: Beliefs::new(&cluster.lives(start), scenario),
        exchanges: cluster.exchanges(zero),
        tombstones: cluster.tombstones(),
        trace: cluster.trace_hash(),
        ..Findings::default()
    }
}

/// Takes the course with the requests that keys of this kind are asked by.
async fn take(
    course: Course<'_, Client>,
    plan: Plan,
    seats: &[Seat<Client>],
    kind: ConflictPolicy,
    cluster: &mut Cluster,
    tell: impl FnMut(&Drive, &Timeline<'_>),
) -> Result<Observed, ExperimentError> {
    if kind != ConflictPolicy::Register {
        return course.take(plan, seats, cluster, tell).await;
    }
    let seats: Vec<_> =
        seats.iter().map(|it| Seat { node: it.node.clone(), client: Registers(it.client.clone()) }).collect();
    course.take(plan, &seats, cluster, tell).await
}

/// A runtime whose clock jumps to the next timer once nothing is left to do.
pub(super) fn virtual_time() -> Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime without IO needs nothing from the system")
}

/// Where the sessions of a plan sit, and when the history begins: now. What passes inside the cluster is followed from then on.
pub(super) async fn begin(
    cluster: &Cluster,
    plan: &Plan,
    recorder: &Recorder,
) -> (Vec<Seat<Client>>, Instant) {
    let mut seats = seats(cluster.clients(), plan.workload().sessions_at).await;
    for seat in &mut seats {
        seat.client = seat.client.primaries(plan.workload().primaries);
    }
    let zero = Instant::now();
    recorder.follow(cluster.followed(zero));
    (seats, zero)
}

/// Where a key lives.
#[derive(Debug, Clone)]
pub(super) struct Home {
    /// Its partition: dots are counted within it.
    pub(super) partition: u16,
    /// The members that own it.
    pub(super) owners: Vec<String>,
}

/// Everything that must hold at the end and does not.
pub(super) fn violations(
    history: &History,
    ledger: &CompactHistory,
    state: &FinalState,
    homes: &BTreeMap<String, Home>,
    disks_lost: usize,
) -> Vec<InvariantViolation> {
    // Registers are judged by their answers alone.
    if history.header.compare_and_set {
        return Vec::new();
    }
    let owners = owners(homes);
    let mut violations = match ledger.model() {
        DataModel::Siblings => {
            check_sibling_invariants(ledger, state, &state.restricted_to(&owners), disks_lost)
        }
        DataModel::Register => lost_to_older_writes(&history.operations, state, disks_lost),
        // No store that is run here keeps them.
        DataModel::Set | DataModel::List => Vec::new(),
    };
    violations.extend(unwritten_values(ledger, state));
    violations.extend(not_converged(state, &owners));
    let partition = |key: &str| homes.get(key).map(|it| it.partition);
    violations.extend(reused_dots(ledger, state, partition));
    violations
}

/// What members should know or have done by the end and do not or have not.
fn violations_of_members(cluster: &Cluster) -> impl Iterator<Item = InvariantViolation> {
    let doubts = cluster.doubts().into_iter().map(|(who, whom)| {
        violation(Invariant::ViewComplete, format!("{who} does not believe {whom} alive at the end"))
    });
    let hints = cluster.hints_due().into_iter().map(|(who, hints)| {
        let what = format!("{who} has not delivered {hints} hints to members it believes alive");
        violation(Invariant::HintsDrained, what)
    });
    let trees = cluster
        .wrong_trees()
        .into_iter()
        .map(|(who, what)| violation(Invariant::TreesHonest, format!("the trees of {who} {what}")));
    let survivors = violations_of_tasks(cluster.survivors().clone(), "after it had crashed");
    doubts.chain(hints).chain(trees).chain(survivors)
}

/// The failures that an operator would have had to deal with.
fn violations_of_operation(cluster: &mut Cluster) -> impl Iterator<Item = InvariantViolation> + use<> {
    let failures = cluster.failures().into_iter().map(|what| violation(Invariant::NodesSurvive, what));
    let rejections = cluster.unjustified_rejections().into_iter();
    failures.chain(rejections.map(|what| violation(Invariant::RemovalAccepted, what)))
}

fn violations_of_ring(cluster: &Cluster) -> impl Iterator<Item = InvariantViolation> {
    let fork = |epoch| {
        violation(Invariant::OneRingPerEpoch, format!("members went by two configurations of epoch {epoch}"))
    };
    let unsettled = |who| {
        violation(Invariant::RingSettled, format!("{who} is not done with the ring's changes at the end"))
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
fn quorums_whole_until(scenario: &Scenario, quorum: usize) -> Option<Duration> {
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

fn violations_of_queues(queues: &[Queue]) -> impl Iterator<Item = InvariantViolation> {
    let full = queues.iter().filter(|queue| queue.high_water >= queue.bound);
    full.map(|Queue { name, high_water, bound, member }| {
        let what = format!("{name}: a queue of {member} filled up ({high_water} of {bound})");
        violation(Invariant::QueuesBounded, what)
    })
}

fn violations_of_tasks(
    left: BTreeMap<String, usize>,
    when: &str,
) -> impl Iterator<Item = InvariantViolation> {
    left.into_iter().map(move |(who, tasks)| {
        let whose = if who.is_empty() { "nobody" } else { &who };
        violation(Invariant::TasksEnded, format!("{tasks} tasks of {whose} ran on {when}"))
    })
}

/// A breach that is about no key.
fn violation(invariant: Invariant, what: String) -> InvariantViolation {
    InvariantViolation { invariant, key: String::new(), operations: Vec::new(), what }
}

/// The owners of each key.
pub(super) fn owners(homes: &BTreeMap<String, Home>) -> BTreeMap<String, Vec<String>> {
    homes.iter().map(|(key, home)| (key.clone(), home.owners.clone())).collect()
}

/// Where each key lives, as the members see it.
pub(super) async fn homes(client: &Client, keys: &[String]) -> Result<BTreeMap<String, Home>, RequestError> {
    let mut homes = BTreeMap::new();
    for key in keys {
        let located = client.locate(key.clone()).await?;
        homes.insert(key.clone(), Home { partition: located.partition, owners: located.owners });
    }
    Ok(homes)
}
