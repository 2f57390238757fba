//! The members of an experiment: starts them, waits until they know each other, crashes and restarts them as the scenario
//! says.

mod supervisor;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chinwag_client::wire::{MemberChange, MemberState};
use chinwag_client::{Client, ClusterSecret, CredentialError, SetupError, admin};
use chinwag_fuzz_net::{ClockOffset, DiskFault, NodeSupervisor, RingAction};
use chinwag_node::membership::topology::{ClusterConfiguration, ReplicaGroup};
use chinwag_node::membership::{KeySpace, Name, NodeId, Preset, ReplicationFactor, Tokens};
use chinwag_node::{
    Bucket, Buckets, Config, ConflictPolicy, CrashReport, Node, NodeActivity, QueueLoad, RepairConfig,
    RepairLogEntry, StartError, buckets,
};
use futures_util::FutureExt as _;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::divergence::Replicas;
use super::ground::Ground;
use super::legs::Followed;
use crate::beliefs::Life;
use crate::summary::{Exchange, Queue};
use supervisor::Supervisor;

/// Members that do not all know each other by then never will.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);
/// A change of the ring that is refused is asked of the next member, so often and after such a pause.
const ASK_AGAIN: (usize, Duration) = (6, Duration::from_millis(500));
/// How often a condition is looked at.
const POLL: Duration = Duration::from_millis(20);

/// What cluster to start.
#[derive(Debug, Clone)]
pub struct ClusterPlan {
    /// Who its members are and where keys live.
    pub shape: Shape,
    /// Mean time between two rounds of anti-entropy of one member; `None` switches them off.
    pub anti_entropy: Option<Duration>,
    /// Whether reads repair replicas that lag.
    pub read_repair: bool,
    /// Whether writes for unreachable replicas are kept for them.
    pub hinted_handoff: bool,
    /// What becomes of concurrent writes.
    pub kind: ConflictPolicy,
}

impl ClusterPlan {
    /// Mean time between two rounds of one member, unless told otherwise: members of one process need not spare each other.
    pub const ANTI_ENTROPY: Duration = Duration::from_secs(1);

    /// Members that repair themselves in every way and keep concurrent writes side by side.
    pub const fn new(shape: Shape) -> Self {
        let anti_entropy = Some(Self::ANTI_ENTROPY);
        Self { shape, anti_entropy, read_repair: true, hinted_handoff: true, kind: ConflictPolicy::Siblings }
    }

    /// The table of buckets of its members.
    fn buckets(&self) -> Buckets {
        Buckets::new([Bucket { kind: self.kind, ..Bucket::new(buckets::DEFAULT) }])
            .expect("the bucket has no limits")
    }
}

/// Who the members are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// Those of a preset, with its ring and its keys.
    Preset(Preset),
    /// So many, named `node0` and so on, on an MD5 ring with the default settings.
    Members(u16),
    /// The same with another N, and perhaps other names.
    Copies {
        /// How many members.
        members: u16,
        /// What their names begin with, before their numbers.
        named: &'static str,
        /// How many of them own each key.
        n: ReplicationFactor,
    },
}

impl Shape {
    /// The members' names.
    pub fn names(self) -> Vec<Name> {
        match self {
            Self::Preset(preset) => preset.members().into_iter().map(|(name, _)| name).collect(),
            Self::Members(count) => numbered("node", count),
            Self::Copies { members, named, .. } => numbered(named, members),
        }
    }

    /// How many members own each key.
    pub(super) fn n(self) -> ReplicationFactor {
        match self {
            Self::Preset(preset) => preset.n(),
            Self::Members(_) => ReplicationFactor::default(),
            Self::Copies { n, .. } => n,
        }
    }

    fn key_space(self) -> KeySpace {
        match self {
            Self::Preset(preset) => preset.key_space(),
            Self::Members(_) | Self::Copies { .. } => KeySpace::Bytes,
        }
    }

    /// The keys of each preference list that owns any of `keys`, as the members will place them.
    pub fn by_preference_list(self, keys: &[String]) -> Vec<Vec<String>> {
        let anywhere = SocketAddr::from(([127, 0, 0, 1], 0));
        let Some(Config { parameters: founding, initial_members: listed, .. }) =
            self.names().first().map(|name| self.config(name, anywhere))
        else {
            return Vec::new();
        };
        let ring = ClusterConfiguration::from_member_list(founding.clone(), Vec::new(), listed);
        let mut lists: BTreeMap<&[NodeId], Vec<String>> = BTreeMap::new();
        for key in keys {
            if let Ok(bytes) = founding.key_space.parse(key.as_bytes()) {
                let partition = founding.partitions.of(founding.partitioner.position(&bytes));
                let slot = ReplicaGroup { partition: partition.0, n: founding.n.get() };
                lists.entry(ring.placement(slot).replicas()).or_default().push(key.clone());
            }
        }
        lists.into_values().collect()
    }

    fn config(self, name: &Name, listen: SocketAddr) -> Config {
        let mut config = Config::new(name.clone(), listen);
        config.initial_members = self.names().into_iter().map(|name| (name, Tokens::default())).collect();
        config.placement.joins_manually = true;
        match self {
            Self::Preset(preset) => {
                config.with_preset(preset).expect("the member's name is the preset's own")
            }
            Self::Members(_) => config,
            Self::Copies { n, .. } => {
                config.parameters.n = n;
                config
            }
        }
    }
}

fn numbered(named: &str, count: u16) -> Vec<Name> {
    let name = |number| Name::new(format!("{named}{number}")).expect("letters and digits make a name");
    (0..count).map(name).collect()
}

/// The cluster could not be started, or a member of it not restarted.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// A member's store could not be opened.
    #[error("cannot open the store of {member}: {source}")]
    Store {
        /// The member.
        member: String,
        /// Why.
        source: chinwag_node::storage::EngineOpenError,
    },
    /// A member could not be started.
    #[error("cannot start {member}: {source}")]
    Start {
        /// The member.
        member: String,
        /// Why.
        source: Box<StartError>,
    },
    /// The files of a node could not be removed or damaged.
    #[error("cannot change the files of {member}: {source}")]
    Disk {
        /// The member.
        member: String,
        /// Why.
        source: io::Error,
    },
    /// The temporary directory for simulated disks could not be created.
    #[error("cannot create a directory for the simulated disks: {0}; set TMPDIR to another place")]
    Scratch(#[source] io::Error),
    /// The members did not find each other.
    #[error("the members did not all find each other within {} s; {member} knows only {known:?}", JOIN_TIMEOUT.as_secs())]
    Join {
        /// The first member that lacks others.
        member: String,
        /// Whom it knows to be alive.
        known: Vec<String>,
    },
    /// A scenario step names a member that is not in the state the step needs.
    #[error("{0} is not a member that can be {1} now")]
    NoSuchMember(String, &'static str),
    /// The client side could not be set up.
    #[error(transparent)]
    Client(#[from] SetupError),
    /// The client's credential could not be made.
    #[error(transparent)]
    Credential(#[from] CredentialError),
    /// The client's socket could not be opened.
    #[error("cannot open a socket for the clients: {0}")]
    Socket(#[from] io::Error),
}

/// A running cluster.
#[derive(Debug)]
pub(super) struct Cluster {
    plan: ClusterPlan,
    ground: Ground,
    secret: ClusterSecret,
    rng: StdRng,
    members: BTreeMap<String, Member>,
    clients: BTreeMap<String, Client>,
    /// What members did before they crashed.
    past: BTreeMap<String, NodeActivity>,
    /// What members learned of each other before they crashed.
    ended: Vec<EndedLife>,
    /// The fullest that queues of members were that crashed, by what they hold.
    queues: BTreeMap<&'static str, Queue>,
    /// Tasks that outlived a crash, by the member that crashed.
    survivors: BTreeMap<String, usize>,
    replicas: Replicas,
    /// Those that have left and were started anew: they found nothing.
    newcomers: BTreeSet<String>,
    /// Changes of the ring that are being asked for. Each task returns a rejection that was not justified, if it got one.
    operators: JoinSet<Option<String>>,
    supervisor: Supervisor,
}

/// A life that ended in a crash.
#[derive(Debug)]
struct EndedLife {
    member: String,
    started: Started,
    until: Instant,
    changes: Vec<(Instant, MemberChange)>,
    repaired: Vec<RepairLogEntry>,
}

/// A member's start.
#[derive(Debug, Clone, Copy)]
struct Started {
    at: Instant,
    generation: u64,
}

#[derive(Debug)]
struct Member {
    address: SocketAddr,
    started: Started,
    /// `None` while it is crashed. Those who look at it hold on to it no longer than a look takes.
    node: Option<Arc<Node>>,
}

impl Member {
    fn new(started_at: Instant, node: Node) -> Self {
        let address = node.address();
        let me = node.members().into_iter().find(|it| it.address == address);
        let started = Started { at: started_at, generation: me.map_or(0, |it| it.generation) };
        Self { address, started, node: Some(Arc::new(node)) }
    }
}

impl Cluster {
    /// Starts all members, the first being the gossip seed of the others, and waits until each knows all.
    ///
    /// `seed` decides the secret and all randomness of the members. After an error, members already started end with
    /// the runtime.
    pub(super) async fn start(plan: ClusterPlan, ground: Ground, seed: u64) -> Result<Self, ClusterError> {
        let mut rng = StdRng::seed_from_u64(seed);
        let secret = ClusterSecret::from_bytes(rng.random());
        let mut cluster = Self {
            plan,
            ground,
            secret,
            rng,
            members: BTreeMap::new(),
            clients: BTreeMap::new(),
            past: BTreeMap::new(),
            ended: Vec::new(),
            queues: BTreeMap::new(),
            survivors: BTreeMap::new(),
            replicas: Replicas::default(),
            newcomers: BTreeSet::new(),
            operators: JoinSet::new(),
            supervisor: Supervisor::default(),
        };
        for (number, name) in (0..).zip(cluster.plan.shape.names()) {
            let listen = cluster.ground.listen(number);
            let started = Instant::now();
            let node = cluster.start_member(&name, listen).await?;
            cluster.insert(name.as_str(), Member::new(started, node));
        }
        let addresses = cluster.members.iter().map(|(name, it)| (name, it.address));
        cluster.clients = cluster.ground.clients(&cluster.secret, addresses, &mut cluster.rng)?;
        cluster.wait_for_all().await?;
        Ok(cluster)
    }

    /// A client of each member, by its name.
    pub(super) fn clients(&self) -> &BTreeMap<String, Client> {
        &self.clients
    }

    /// What the members hold, for those who look.
    pub(super) fn replicas(&self) -> &Replicas {
        &self.replicas
    }

    /// What passes between the coordinators of operations and their replicas, for a history that begins at `zero`.
    pub(super) fn followed(&self, zero: Instant) -> Followed {
        let names = self.plan.shape.names().into_iter().map(|name| (name.id(), name)).collect();
        let key_space = self.plan.shape.key_space();
        Followed { legs: self.ground.legs(), zero, names, key_space, table: self.ground.watched() }
    }

    /// What the members have done in all their lives, by name.
    pub(super) fn activity(&self) -> BTreeMap<String, NodeActivity> {
        let mut activity = self.past.clone();
        for (name, node) in self.running() {
            *activity.entry(name.clone()).or_default() += node.activity();
        }
        activity
    }

    /// The fullest that each kind of queue ever was, over all members and all their lives.
    pub(super) fn queues(&self) -> Vec<Queue> {
        let mut queues = self.queues.clone();
        for (name, node) in self.running() {
            note_queues(&mut queues, name, node.queues());
        }
        queues.into_values().collect()
    }

    /// How many tasks outlived a crash, by the member that crashed: none, unless something is broken.
    pub(super) fn survivors(&self) -> &BTreeMap<String, usize> {
        &self.survivors
    }

    /// What the members learned of each other in all their lives; times count from `start`.
    pub(super) fn lives(&self, start: Instant) -> Vec<Life> {
        let life =
            |member: &str, started: Started, until: Option<Instant>, changes: &[(Instant, MemberChange)]| {
                let after = |at: Instant| at.saturating_duration_since(start);
                Life {
                    member: member.to_owned(),
                    from: after(started.at),
                    until: until.map(after),
                    generation: started.generation,
                    changes: changes.iter().map(|(at, change)| (after(*at), change.clone())).collect(),
                }
            };
        let ended = self.ended.iter().map(|it| life(&it.member, it.started, Some(it.until), &it.changes));
        let running = self.members.iter().filter_map(|(name, member)| {
            Some(life(name, member.started, None, &member.node.as_ref()?.membership_changes()))
        });
        ended.chain(running).collect()
    }

    /// The exchanges that changed what a member holds, in all their lives and in time order; times count from `start`.
    pub(super) fn exchanges(&self, start: Instant) -> Vec<Exchange> {
        let ended = self.ended.iter().map(|life| (&life.member, life.repaired.clone()));
        let running = self.running().map(|(name, node)| (name, node.repair_log()));
        let exchange = |member: &str, RepairLogEntry { at, peer: with, partition, keys }| {
            let at = at.saturating_duration_since(start).as_nanos();
            let at = u64::try_from(at).unwrap_or(u64::MAX);
            Exchange { at, member: member.to_owned(), with, partition, keys }
        };
        let all = ended.chain(running);
        let mut exchanges: Vec<Exchange> =
            all.flat_map(|(member, repaired)| repaired.into_iter().map(|it| exchange(member, it))).collect();
        exchanges.sort();
        exchanges
    }

    /// Members that are believed to be anything but alive by a running one, as (who, of whom).
    pub(super) fn doubts(&self) -> Vec<(String, String)> {
        let alive = |node: &Node, name: &String| {
            node.members().iter().any(|it| it.name == *name && it.state == MemberState::Alive)
        };
        let pairs =
            self.running().flat_map(|(who, node)| self.running().map(move |(whom, _)| (who, node, whom)));
        pairs
            .filter(|(_, node, whom)| !alive(node, whom))
            .map(|(who, _, whom)| (who.clone(), whom.clone()))
            .collect()
    }

    /// Hints that members keep though they believe the one they are for alive, by who keeps them.
    pub(super) fn hints_due(&self) -> BTreeMap<String, u64> {
        let due = self.running().map(|(name, node)| (name.clone(), node.deliverable_hints()));
        due.filter(|(_, hints)| *hints > 0).collect()
    }

    /// Waits until no hint is due, and no longer than until `deadline`.
    pub(super) async fn wait_for_hints(&self, deadline: Instant) {
        while !self.hints_due().is_empty() && Instant::now() < deadline {
            sleep(POLL).await;
        }
    }

    /// Deleted keys that members still have a record of, by who has them.
    pub(super) fn tombstones(&self) -> BTreeMap<String, u64> {
        self.running().map(|(name, node)| (name.clone(), node.tombstones())).collect()
    }

    /// What is wrong with members' trees, by member, in words.
    pub(super) fn wrong_trees(&self) -> BTreeMap<String, String> {
        let wrong = |(name, node): (&String, &Node)| {
            let what = match node.partitions_with_wrong_trees() {
                Ok(partitions) if partitions.is_empty() => return None,
                Ok(partitions) => format!("differ from its records in partitions {partitions:?}"),
                Err(error) => format!("cannot be compared with its records: {error}"),
            };
            Some((name.clone(), what))
        };
        self.running().filter_map(wrong).collect()
    }

    /// True if the node has left or was removed, and says that its data directory can be deleted.
    pub(super) fn is_dismissed(&self, name: &str) -> bool {
        let node = self.members.get(name).and_then(|member| member.node.as_ref());
        node.is_some_and(|node| node.decommissioned().now_or_never().is_some())
    }

    /// The rejections of removals that claimed a loss of data while all remaining copies were complete.
    pub(super) fn unjustified_rejections(&mut self) -> Vec<String> {
        std::iter::from_fn(|| self.operators.try_join_next())
            .filter_map(|ended| ended.ok().flatten())
            .collect()
    }

    /// The hash over everything that crossed a simulated network.
    pub(super) fn trace_hash(&self) -> Option<String> {
        self.ground.trace_hash()
    }

    /// Stops all members gracefully. Returns how many tasks of a simulation run on all the same, by whose they are: none,
    /// unless something is broken.
    pub(super) async fn shutdown(mut self) -> BTreeMap<String, usize> {
        self.operators.shutdown().await;
        for client in self.clients.values() {
            client.close().await;
        }
        for (name, member) in self.members {
            if let Some(node) = member.node
                && let Err(error) = sole(node).shutdown().await
            {
                tracing::warn!(%name, %error, "a member did not stop cleanly");
            }
        }
        drop(self.clients);
        self.ground.tasks_left().await
    }

    fn running(&self) -> impl Iterator<Item = (&String, &Node)> {
        self.members.iter().filter_map(|(name, it)| Some((name, it.node.as_deref()?)))
    }

    fn insert(&mut self, name: &str, member: Member) {
        if let Some(node) = &member.node {
            self.replicas.up(name, node);
        }
        self.members.insert(name.to_owned(), member);
    }

    async fn start_member(&mut self, name: &Name, listen: SocketAddr) -> Result<Node, ClusterError> {
        let parts = self.ground.parts(name.as_str(), &mut self.rng)?;
        let seed = self.members.iter().find(|(other, _)| *other != name.as_str()).map(|(_, it)| it.address);
        let mut config = Config {
            seeds: seed.into_iter().collect(),
            gossip_listen: self.ground.gossip_listen(listen),
            repair: RepairConfig {
                anti_entropy: self.plan.anti_entropy,
                read_repair: self.plan.read_repair,
                hinted_handoff: self.plan.hinted_handoff,
            },
            buckets: self.plan.buckets(),
            ..self.plan.shape.config(name, listen)
        };
        if self.newcomers.contains(name.as_str()) {
            config.initial_members.clear();
            config.seeds = self.members.values().map(|it| it.address).filter(|it| *it != listen).collect();
        }
        Node::start(config, &self.secret, parts)
            .await
            .map_err(|source| ClusterError::Start { member: name.to_string(), source: Box::new(source) })
    }

    async fn wait_for_all(&self) -> Result<(), ClusterError> {
        let deadline = Instant::now() + JOIN_TIMEOUT;
        loop {
            let doubts = self.doubts();
            let Some(member) =
                &doubts.first().map(|(who, _)| who.clone()).or_else(|| self.replicas.unsettled().pop())
            else {
                return Ok(());
            };
            if Instant::now() > deadline {
                let doubted =
                    |name: &&String| doubts.iter().any(|(who, whom)| who == member && whom == *name);
                let known = self.members.keys().filter(|name| !doubted(name)).cloned().collect();
                return Err(ClusterError::Join { member: member.clone(), known });
            }
            sleep(POLL).await;
        }
    }
}

/// The member itself, to be stopped.
fn sole(node: Arc<Node>) -> Node {
    Arc::into_inner(node).expect("who looks at a member lets go of it before anything else happens")
}

/// Keeps the fullest of each kind.
fn note_queues(queues: &mut BTreeMap<&'static str, Queue>, member: &str, loads: Vec<QueueLoad>) {
    for load in loads {
        let queue = queues.entry(load.name).or_insert_with(|| Queue::new(load, member));
        if queue.high_water < load.high_water {
            *queue = Queue::new(load, member);
        }
    }
}

impl NodeSupervisor for Cluster {
    type Error = ClusterError;

    async fn crash(&mut self, node: &str) -> Result<(), ClusterError> {
        if self.supervisor.cancel_start(node) {
            return Ok(());
        }
        let member = self.members.get_mut(node);
        let running = member.and_then(|it| Some((it.started, it.node.take()?)));
        let (started, running) =
            running.ok_or_else(|| ClusterError::NoSuchMember(node.to_owned(), "crashed"))?;
        let address = running.address();
        let (until, changes, repaired) = (Instant::now(), running.membership_changes(), running.repair_log());
        self.ended.push(EndedLife { member: node.to_owned(), started, until, changes, repaired });
        self.supervisor.check(node, &running);
        self.replicas.down(node);
        self.ground.kill_engine(node);
        self.ground.resume(node);
        let CrashReport { activity, queues, tasks } = sole(running).crash().await;
        *self.past.entry(node.to_owned()).or_default() += activity;
        note_queues(&mut self.queues, node, queues);
        if tasks > 0 {
            *self.survivors.entry(node.to_owned()).or_default() += tasks;
        }
        self.ground.bury(node, address).await;
        Ok(())
    }

    async fn lose_disk(&mut self, node: &str) -> Result<(), ClusterError> {
        if self.members.get(node).is_none_or(|it| it.node.is_some()) {
            return Err(ClusterError::NoSuchMember(node.to_owned(), "robbed of its disk"));
        }
        self.replicas.wiped(node);
        self.ground.lose_disk(node)
    }

    async fn set_clock(&mut self, node: &str, offset: ClockOffset) -> Result<(), ClusterError> {
        self.ground.set_clock(node, offset);
        Ok(())
    }

    async fn change_ring(&mut self, change: &RingAction) -> Result<(), ClusterError> {
        for name in &change.join {
            if self.is_dismissed(name) {
                self.newcomers.insert(name.clone());
                self.crash(name).await?;
                self.lose_disk(name).await?;
                self.restart(name).await?;
            }
        }
        let RingAction { join, leave, remove } = change.clone();
        let change = admin::RingChange { join, leave, remove, ..admin::RingChange::default() };
        let clients: Vec<Client> = self.running().map(|(name, _)| self.clients[name].clone()).collect();
        let first = self.rng.random_range(0..=clients.len());
        let replicas = self.replicas.clone();
        self.operators.spawn(async move {
            for client in clients.iter().cycle().skip(first).take(ASK_AGAIN.0) {
                let before = replicas.settled_without(&change.remove);
                let error = client.change_ring(change.clone()).await.err()?.to_string();
                if error.contains("--data-is-lost")
                    && before.is_some()
                    && before == replicas.settled_without(&change.remove)
                {
                    return Some(format!(
                        "the removal of {} was rejected: {error}",
                        change.remove.join(", ")
                    ));
                }
                tracing::debug!(%error, "the ring was not changed");
                sleep(ASK_AGAIN.1).await;
            }
            None
        });
        Ok(())
    }

    fn disk_fault(&mut self, node: &str, fault: DiskFault) -> Result<bool, ClusterError> {
        self.supervisor.expect(node, fault);
        self.ground.disk_fault(node, fault)
    }

    async fn wait_until(&mut self, deadline: Instant) -> Result<(), ClusterError> {
        if self.ground.has_faulty_disks() {
            return self.supervise_until(deadline).await;
        }
        sleep_until(deadline).await;
        Ok(())
    }

    fn pause(&mut self, node: &str, lasting: Duration) {
        self.ground.pause(node, lasting);
    }

    async fn restart(&mut self, node: &str) -> Result<(), ClusterError> {
        let unfit = || ClusterError::NoSuchMember(node.to_owned(), "restarted");
        let name = Name::new(node).map_err(|_no_name| unfit())?;
        let address = self.members.get(node).filter(|it| it.node.is_none()).ok_or_else(unfit)?.address;
        let started = Instant::now();
        match self.start_member(&name, address).await {
            Ok(restarted) => self.insert(node, Member::new(started, restarted)),
            Err(error) if self.ground.has_faulty_disks() => {
                self.ground.kill_engine(node);
                self.ground.bury(node, address).await;
                self.supervisor.schedule_start(node, error.to_string());
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
