//! The cluster of an experiment: starts the nodes, waits until they know each other, and crashes and restarts
//! them as the scenario directs.

mod plan;
mod supervisor;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chinwag_client::wire::{MemberChange, MemberState};
use chinwag_client::{Client, ClusterSecret, admin};
use chinwag_fuzz_net::{ClockOffset, DiskFault, NodeSupervisor, RingAction};
use chinwag_node::membership::Name;
use chinwag_node::{Config, CrashReport, Node, NodeActivity, QueueLoad, RepairConfig, RepairLogEntry};
use futures_util::FutureExt as _;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::divergence::ReplicaInspector;
use super::error::ClusterError;
use super::regions::set_latencies;
use super::testbed::Testbed;
use super::tracing::TraceResolver;
use crate::failure_detection::NodeRun;
use crate::summary::{ExchangeRecord, QueuePeak};
pub use plan::{ClusterPlan, ClusterShape};
use supervisor::Supervisor;

/// How long to wait for all nodes to discover each other.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of attempts for a rejected ring change, and the pause between them. Each attempt goes to the
/// next node.
const RING_CHANGE_RETRY: (usize, Duration) = (6, Duration::from_millis(500));
/// How often a condition is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A running cluster.
#[derive(Debug)]
pub(super) struct Cluster {
    plan: ClusterPlan,
    testbed: Testbed,
    secret: ClusterSecret,
    rng: StdRng,
    nodes: BTreeMap<String, ClusterNode>,
    clients: BTreeMap<String, Client>,
    /// The activity counters of the node runs that ended in a crash, by node.
    crashed_activity: BTreeMap<String, NodeActivity>,
    /// The node runs that ended in a crash.
    crashed_runs: Vec<CrashedRun>,
    /// The highest high-water mark of each kind of queue on crashed nodes, by queue name.
    queues: BTreeMap<&'static str, QueuePeak>,
    /// The number of tasks that outlived a crash, by node.
    leaked_tasks: BTreeMap<String, usize>,
    replicas: ReplicaInspector,
    /// The nodes that left the ring and were restarted with an empty disk. They join the cluster instead of
    /// bootstrapping it.
    rejoining: BTreeSet<String>,
    /// The ring change requests in flight. Each task returns an unjustified rejection, if it received one.
    ring_changes: JoinSet<Option<String>>,
    supervisor: Supervisor,
}

/// A run of a node that ended in a crash.
#[derive(Debug)]
struct CrashedRun {
    node: String,
    started: NodeStart,
    until: Instant,
    changes: Vec<(Instant, MemberChange)>,
    repaired: Vec<RepairLogEntry>,
}

/// The time and generation of a node's start.
#[derive(Debug, Clone, Copy)]
struct NodeStart {
    at: Instant,
    generation: u64,
}

#[derive(Debug)]
struct ClusterNode {
    address: SocketAddr,
    started: NodeStart,
    /// `None` while the node is crashed. Observers hold a strong reference only for the duration of one
    /// inspection.
    node: Option<Arc<Node>>,
}

impl ClusterNode {
    fn new(started_at: Instant, node: Node) -> Self {
        let address = node.address();
        let own_entry = node.members().into_iter().find(|member| member.address == address);
        let started = NodeStart { at: started_at, generation: own_entry.map_or(0, |it| it.generation) };
        Self { address, started, node: Some(Arc::new(node)) }
    }
}

impl Cluster {
    /// Starts all nodes, with the first as the gossip seed of the others, and waits until each considers all
    /// others alive.
    ///
    /// `seed` determines the cluster secret and all of the nodes' randomness. After an error, the nodes that
    /// were already started run until the runtime is dropped.
    pub(super) async fn start(plan: ClusterPlan, testbed: Testbed, seed: u64) -> Result<Self, ClusterError> {
        set_latencies(testbed.table(), &plan.regions);
        let mut rng = StdRng::seed_from_u64(seed);
        let secret = ClusterSecret::from_bytes(rng.random());
        let mut cluster = Self {
            plan,
            testbed,
            secret,
            rng,
            nodes: BTreeMap::new(),
            clients: BTreeMap::new(),
            crashed_activity: BTreeMap::new(),
            crashed_runs: Vec::new(),
            queues: BTreeMap::new(),
            leaked_tasks: BTreeMap::new(),
            replicas: ReplicaInspector::default(),
            rejoining: BTreeSet::new(),
            ring_changes: JoinSet::new(),
            supervisor: Supervisor::default(),
        };
        for (number, name) in (0..).zip(cluster.plan.shape.names()) {
            let listen = cluster.testbed.listen_address(number);
            let started = Instant::now();
            let node = cluster.start_node(&name, listen).await?;
            cluster.insert(name.as_str(), ClusterNode::new(started, node));
        }
        let addresses = cluster.nodes.iter().map(|(name, entry)| (name, entry.address));
        cluster.clients = cluster.testbed.clients(&cluster.secret, addresses, &mut cluster.rng)?;
        cluster.wait_until_formed().await?;
        Ok(cluster)
    }

    /// Returns the plan that the cluster was started with.
    pub(super) const fn plan(&self) -> &ClusterPlan {
        &self.plan
    }

    /// Returns a client for each node, by node name.
    pub(super) fn clients(&self) -> &BTreeMap<String, Client> {
        &self.clients
    }

    /// Returns the handle for inspecting the nodes' stored data directly.
    pub(super) fn replicas(&self) -> &ReplicaInspector {
        &self.replicas
    }

    /// Returns a resolver for the traces of coordinator-to-replica requests, for a history that begins at
    /// `zero`.
    pub(super) fn trace_resolver(&self, zero: Instant) -> TraceResolver {
        let names = self.plan.shape.names().into_iter().map(|name| (name.id(), name)).collect();
        let key_space = self.plan.shape.key_space();
        TraceResolver {
            collector: self.testbed.traces(),
            zero,
            names,
            key_space,
            table: self.testbed.table_with_packet_log(),
        }
    }

    /// Returns each node's activity counters, summed over all its runs.
    pub(super) fn activity(&self) -> BTreeMap<String, NodeActivity> {
        let mut activity = self.crashed_activity.clone();
        for (name, node) in self.running() {
            *activity.entry(name.clone()).or_default() += node.activity();
        }
        activity
    }

    /// Returns the highest high-water mark of each kind of queue, over all nodes and all their runs.
    pub(super) fn queues(&self) -> Vec<QueuePeak> {
        let mut queues = self.queues.clone();
        for (name, node) in self.running() {
            record_queue_peaks(&mut queues, name, node.queues());
        }
        queues.into_values().collect()
    }

    /// Returns the number of tasks that outlived a crash, by node. Any entry indicates a bug.
    pub(super) fn leaked_tasks(&self) -> &BTreeMap<String, usize> {
        &self.leaked_tasks
    }

    /// Returns all runs of all nodes with the membership changes they observed. Times are relative to
    /// `start`.
    pub(super) fn node_runs(&self, start: Instant) -> Vec<NodeRun> {
        let node_run =
            |name: &str, started: NodeStart, until: Option<Instant>, changes: &[(Instant, MemberChange)]| {
                let since_start = |at: Instant| at.saturating_duration_since(start);
                NodeRun {
                    node: name.to_owned(),
                    from: since_start(started.at),
                    until: until.map(since_start),
                    generation: started.generation,
                    changes: changes.iter().map(|(at, change)| (since_start(*at), change.clone())).collect(),
                }
            };
        let crashed = self
            .crashed_runs
            .iter()
            .map(|run| node_run(&run.node, run.started, Some(run.until), &run.changes));
        let running = self.nodes.iter().filter_map(|(name, entry)| {
            Some(node_run(name, entry.started, None, &entry.node.as_ref()?.membership_changes()))
        });
        crashed.chain(running).collect()
    }

    /// Returns the anti-entropy exchanges that changed a node's data, over all its runs and in time order.
    /// Times are relative to `start`.
    pub(super) fn exchanges(&self, start: Instant) -> Vec<ExchangeRecord> {
        let crashed = self.crashed_runs.iter().map(|run| (&run.node, run.repaired.clone()));
        let running = self.running().map(|(name, node)| (name, node.repair_log()));
        let exchange = |name: &str, RepairLogEntry { at, peer: with, partition, keys }| {
            let at = at.saturating_duration_since(start).as_nanos();
            let at = u64::try_from(at).unwrap_or(u64::MAX);
            ExchangeRecord { at, member: name.to_owned(), with, partition, keys }
        };
        let all = crashed.chain(running);
        let mut exchanges: Vec<ExchangeRecord> = all
            .flat_map(|(name, repaired)| repaired.into_iter().map(|repair| exchange(name, repair)))
            .collect();
        exchanges.sort();
        exchanges
    }

    /// Returns the pairs (node, peer) of running nodes in which the node does not consider the peer alive.
    pub(super) fn not_seen_alive(&self) -> Vec<(String, String)> {
        let sees_alive = |node: &Node, name: &String| {
            node.members().iter().any(|member| member.name == *name && member.state == MemberState::Alive)
        };
        let pairs = self
            .running()
            .flat_map(|(observer, node)| self.running().map(move |(peer, _)| (observer, node, peer)));
        pairs
            .filter(|(_, node, peer)| !sees_alive(node, peer))
            .map(|(observer, _, peer)| (observer.clone(), peer.clone()))
            .collect()
    }

    /// Returns the number of undelivered hints whose target is considered alive, by the node that stores
    /// them.
    pub(super) fn hints_due(&self) -> BTreeMap<String, u64> {
        let due = self.running().map(|(name, node)| (name.clone(), node.deliverable_hints()));
        due.filter(|(_, hints)| *hints > 0).collect()
    }

    /// Waits until all hints for live targets are delivered, or until `deadline`.
    pub(super) async fn wait_for_hints(&self, deadline: Instant) {
        while !self.hints_due().is_empty() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the number of tombstones on each running node.
    pub(super) fn tombstones(&self) -> BTreeMap<String, u64> {
        self.running().map(|(name, node)| (name.clone(), node.tombstones())).collect()
    }

    /// Returns a description of the problem for each node whose Merkle trees do not match its records.
    pub(super) fn merkle_mismatches(&self) -> BTreeMap<String, String> {
        let mismatch = |(name, node): (&String, &Node)| {
            let description = match node.partitions_with_wrong_trees() {
                Ok(partitions) if partitions.is_empty() => return None,
                Ok(partitions) => format!("differ from its records in partitions {partitions:?}"),
                Err(error) => format!("cannot be compared with its records: {error}"),
            };
            Some((name.clone(), description))
        };
        self.running().filter_map(mismatch).collect()
    }

    /// Returns true if the node has left or was removed, and reports that its data directory can be deleted.
    pub(super) fn is_decommissioned(&self, name: &str) -> bool {
        let node = self.nodes.get(name).and_then(|entry| entry.node.as_ref());
        node.is_some_and(|node| node.decommissioned().now_or_never().is_some())
    }

    /// Returns the errors of node removals that were rejected for data loss although all remaining replicas
    /// were complete.
    pub(super) fn unjustified_rejections(&mut self) -> Vec<String> {
        std::iter::from_fn(|| self.ring_changes.try_join_next())
            .filter_map(|result| result.ok().flatten())
            .collect()
    }

    /// Returns the hash of all traffic on a simulated network.
    pub(super) fn trace_hash(&self) -> Option<String> {
        self.testbed.trace_hash()
    }

    /// Stops all nodes gracefully. In a simulation, returns the number of tasks that are still running, by
    /// owner. Any entry indicates a bug.
    pub(super) async fn shutdown(mut self) -> BTreeMap<String, usize> {
        self.ring_changes.shutdown().await;
        for client in self.clients.values() {
            client.close().await;
        }
        for (name, entry) in self.nodes {
            if let Some(node) = entry.node
                && let Err(error) = into_exclusive(node).shutdown().await
            {
                tracing::warn!(%name, %error, "a node did not stop cleanly");
            }
        }
        drop(self.clients);
        self.testbed.leaked_tasks().await
    }

    fn running(&self) -> impl Iterator<Item = (&String, &Node)> {
        self.nodes.iter().filter_map(|(name, entry)| Some((name, entry.node.as_deref()?)))
    }

    fn insert(&mut self, name: &str, entry: ClusterNode) {
        if let Some(node) = &entry.node {
            self.replicas.record_start(name, node);
        }
        self.nodes.insert(name.to_owned(), entry);
    }

    async fn start_node(&mut self, name: &Name, listen: SocketAddr) -> Result<Node, ClusterError> {
        let environment = self.testbed.environment(name.as_str(), &mut self.rng)?;
        let seed =
            self.nodes.iter().find(|(other, _)| *other != name.as_str()).map(|(_, entry)| entry.address);
        let mut config = Config {
            seeds: seed.into_iter().collect(),
            gossip_listen: self.testbed.gossip_address(listen),
            repair: RepairConfig {
                anti_entropy: self.plan.anti_entropy,
                read_repair: self.plan.read_repair,
                hinted_handoff: self.plan.hinted_handoff,
            },
            buckets: self.plan.buckets(),
            initial_zones: self.plan.shape.zones(&self.plan.regions),
            ..self.plan.shape.config(name, listen)
        };
        config.placement.zone = config.initial_zones.get(name).cloned();
        if self.rejoining.contains(name.as_str()) {
            config.initial_members.clear();
            config.seeds =
                self.nodes.values().map(|peer| peer.address).filter(|peer| *peer != listen).collect();
        }
        Node::start(config, &self.secret, environment)
            .await
            .map_err(|source| ClusterError::Start { member: name.to_string(), source: Box::new(source) })
    }

    async fn wait_until_formed(&self) -> Result<(), ClusterError> {
        let deadline = Instant::now() + JOIN_TIMEOUT;
        loop {
            let not_alive = self.not_seen_alive();
            let Some(member) = &not_alive
                .first()
                .map(|(observer, _)| observer.clone())
                .or_else(|| self.replicas.unsettled().pop())
            else {
                return Ok(());
            };
            if Instant::now() > deadline {
                let is_unseen = |name: &&String| {
                    not_alive.iter().any(|(observer, peer)| observer == member && peer == *name)
                };
                let known = self.nodes.keys().filter(|name| !is_unseen(name)).cloned().collect();
                return Err(ClusterError::Join { member: member.clone(), known, timeout: JOIN_TIMEOUT });
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Takes exclusive ownership of a node, in order to stop it.
fn into_exclusive(node: Arc<Node>) -> Node {
    Arc::into_inner(node).expect("inspectors release the node before yielding")
}

/// Keeps the highest high-water mark of each kind of queue.
fn record_queue_peaks(queues: &mut BTreeMap<&'static str, QueuePeak>, node: &str, loads: Vec<QueueLoad>) {
    for load in loads {
        let queue = queues.entry(load.name).or_insert_with(|| QueuePeak::new(load, node));
        if queue.high_water < load.high_water {
            *queue = QueuePeak::new(load, node);
        }
    }
}

impl NodeSupervisor for Cluster {
    type Error = ClusterError;

    async fn crash(&mut self, node: &str) -> Result<(), ClusterError> {
        if self.supervisor.cancel_start(node) {
            return Ok(());
        }
        let entry = self.nodes.get_mut(node);
        let running = entry.and_then(|entry| Some((entry.started, entry.node.take()?)));
        let (started, running) =
            running.ok_or_else(|| ClusterError::NoSuchNode(node.to_owned(), "crashed"))?;
        let address = running.address();
        let until = Instant::now();
        let changes = running.membership_changes();
        let repaired = running.repair_log();
        self.crashed_runs.push(CrashedRun { node: node.to_owned(), started, until, changes, repaired });
        self.supervisor.check(node, &running);
        self.replicas.record_crash(node);
        self.testbed.kill_engine(node);
        self.testbed.resume(node);
        let CrashReport { activity, queues, tasks } = into_exclusive(running).crash().await;
        *self.crashed_activity.entry(node.to_owned()).or_default() += activity;
        record_queue_peaks(&mut self.queues, node, queues);
        if tasks > 0 {
            *self.leaked_tasks.entry(node.to_owned()).or_default() += tasks;
        }
        self.testbed.wait_until_released(node, address).await;
        Ok(())
    }

    async fn lose_disk(&mut self, node: &str) -> Result<(), ClusterError> {
        if self.nodes.get(node).is_none_or(|entry| entry.node.is_some()) {
            return Err(ClusterError::NoSuchNode(node.to_owned(), "wiped"));
        }
        self.replicas.record_disk_loss(node);
        self.testbed.lose_disk(node)
    }

    async fn set_clock(&mut self, node: &str, offset: ClockOffset) -> Result<(), ClusterError> {
        self.testbed.set_clock(node, offset);
        Ok(())
    }

    async fn change_ring(&mut self, change: &RingAction) -> Result<(), ClusterError> {
        for name in &change.join {
            if self.is_decommissioned(name) {
                self.rejoining.insert(name.clone());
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
        self.ring_changes.spawn(async move {
            for client in clients.iter().cycle().skip(first).take(RING_CHANGE_RETRY.0) {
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
                tracing::debug!(%error, "the ring change failed");
                sleep(RING_CHANGE_RETRY.1).await;
            }
            None
        });
        Ok(())
    }

    fn disk_fault(&mut self, node: &str, fault: DiskFault) -> Result<bool, ClusterError> {
        self.supervisor.record_fault(node, fault);
        self.testbed.disk_fault(node, fault)
    }

    async fn wait_until(&mut self, deadline: Instant) -> Result<(), ClusterError> {
        if self.testbed.has_faulty_disks() {
            return self.supervise_until(deadline).await;
        }
        sleep_until(deadline).await;
        Ok(())
    }

    fn pause(&mut self, node: &str, lasting: Duration) {
        self.testbed.pause(node, lasting);
    }

    async fn restart(&mut self, node: &str) -> Result<(), ClusterError> {
        let not_restartable = || ClusterError::NoSuchNode(node.to_owned(), "restarted");
        let name = Name::new(node).map_err(|_no_name| not_restartable())?;
        let address =
            self.nodes.get(node).filter(|entry| entry.node.is_none()).ok_or_else(not_restartable)?.address;
        let started = Instant::now();
        match self.start_node(&name, address).await {
            Ok(restarted) => self.insert(node, ClusterNode::new(started, restarted)),
            Err(error) if self.testbed.has_faulty_disks() => {
                self.testbed.kill_engine(node);
                self.testbed.wait_until_released(node, address).await;
                self.supervisor.schedule_start(node, error.to_string());
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
