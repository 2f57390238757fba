//! The cluster of an experiment: starts the nodes, waits until they know each other, and crashes and restarts
//! them as the scenario directs.

mod connections;
mod plan;
mod ring_change;
mod supervisor;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chinwag_client::Client;
use chinwag_client::wire::MemberChange;
use chinwag_fuzz_net::{ClockOffset, DiskFault, FaultTable, NodeSupervisor, RingAction, Slowdown};
use chinwag_node::membership::Name;
use chinwag_node::storage::Durability;
use chinwag_node::{Config, CrashReport, Node, NodeActivity, QueueLoad, RepairConfig, RepairLogEntry};
use chinwag_sim::{ClusterError, SimCluster, Testbed};
use futures_util::FutureExt as _;
pub use plan::{ClusterPlan, ClusterShape};
use rand::RngExt as _;
use supervisor::Supervisor;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until};

use super::divergence::ReplicaInspector;
use super::regions::set_latencies;
use super::results::QueuePeak;
use super::tracing::{TraceCollector, TraceResolver};
use crate::failure_detection::NodeRun;
use crate::summary::ExchangeRecord;

/// How long to wait for all nodes to discover each other.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);
/// How often a condition is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The running cluster of an experiment. A caller with its own request schedule can use it without the runner.
#[derive(Debug)]
pub struct Cluster {
    plan: ClusterPlan,
    nodes: SimCluster,
    /// Collects the trace events that the nodes report. `None` if requests are not traced.
    traces: Option<Arc<TraceCollector>>,
    /// The latest start of each node.
    starts: BTreeMap<String, NodeStart>,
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
    /// The nodes that join the cluster instead of bootstrapping it: those that are added later, and those that left
    /// the ring and were restarted with an empty disk.
    joining: BTreeSet<String>,
    /// The ring change requests in flight. Each task returns an unjustified rejection, if it received one.
    ring_changes: JoinSet<Option<String>>,
    /// The handles of those tasks.
    ring_requests: Vec<AbortHandle>,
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

impl Cluster {
    /// Starts all nodes, and waits until each considers all others alive. A simulated cluster starts already
    /// formed. Live nodes bootstrap their cluster, with the first as the gossip seed of the others.
    ///
    /// `seed` determines the cluster secret and all of the nodes' randomness. After an error, the nodes that
    /// were already started run until the runtime is dropped. Requests are traced if `traces` is given.
    ///
    /// # Errors
    /// If a node cannot be started, or if the nodes do not discover each other.
    pub async fn start(
        plan: ClusterPlan,
        mut testbed: Testbed,
        traces: Option<Arc<TraceCollector>>,
        seed: u64,
    ) -> Result<Self, ClusterError> {
        if let Some(traces) = &traces {
            testbed = testbed.with_tracer(traces.clone());
        }
        set_latencies(testbed.table(), &plan.regions);
        let mut cluster = Self {
            joining: plan.added_later.clone(),
            plan,
            nodes: SimCluster::on_testbed(testbed, seed),
            traces,
            starts: BTreeMap::new(),
            clients: BTreeMap::new(),
            crashed_activity: BTreeMap::new(),
            crashed_runs: Vec::new(),
            queues: BTreeMap::new(),
            leaked_tasks: BTreeMap::new(),
            replicas: ReplicaInspector::default(),
            ring_changes: JoinSet::new(),
            ring_requests: Vec::new(),
            supervisor: Supervisor::default(),
        };
        let (later, first): (Vec<_>, Vec<_>) =
            cluster.plan.shape.names().into_iter().partition(|name| cluster.joining.contains(name.as_str()));
        if cluster.nodes.testbed().is_simulated() {
            cluster.start_formed(&first).await?;
        } else {
            for name in &first {
                cluster.start_node(name).await?;
            }
        }
        for name in &later {
            cluster.start_node(name).await?;
        }
        cluster.clients = cluster.nodes.connect()?;
        cluster.wait_until_formed().await?;
        cluster.nodes.testbed().wait_for_syncs().await;
        Ok(cluster)
    }

    /// Returns the plan that the cluster was started with.
    pub(super) const fn plan(&self) -> &ClusterPlan {
        &self.plan
    }

    /// Returns the nodes and their network.
    pub const fn nodes(&self) -> &SimCluster {
        &self.nodes
    }

    /// Returns the table through which links are blocked and made lossy.
    pub(super) const fn network(&self) -> &FaultTable {
        self.nodes.network()
    }

    /// Shuts a node down cleanly. Unlike a crash, this does not keep the node's counters and logs.
    ///
    /// # Errors
    /// Returns [`ClusterError`] if the node is not running, or fails while it shuts down.
    pub async fn stop(&mut self, node: &str) -> Result<(), ClusterError> {
        if self.supervisor.cancel_start(node) {
            return Ok(());
        }
        self.replicas.record_crash(node);
        self.nodes.stop(node).await
    }

    /// Sets the durability of the nodes that start from now on.
    pub(super) const fn set_durability(&mut self, durability: Durability) {
        self.nodes.set_durability(durability);
    }

    /// Lets `node` start without the static member list from now on. Like a production node, it then learns of the cluster only
    /// from its directory or its peers.
    pub(super) fn drop_member_list(&mut self, node: &str) {
        self.joining.insert(node.to_owned());
    }

    /// Returns a client for each node, by node name.
    pub fn clients(&self) -> &BTreeMap<String, Client> {
        &self.clients
    }

    /// Returns the handle for inspecting the nodes' stored data directly.
    pub fn replicas(&self) -> &ReplicaInspector {
        &self.replicas
    }

    /// Returns a resolver for the traces of coordinator-to-replica requests, for a history that begins at
    /// `zero`. Returns `None` if requests are not traced.
    pub fn trace_resolver(&self, zero: Instant) -> Option<TraceResolver> {
        let names = self.plan.shape.names().into_iter().map(|name| (name.id(), name)).collect();
        let key_space = self.plan.shape.key_space();
        let collector = self.traces.clone()?;
        self.network().enable_packet_log();
        Some(TraceResolver { collector, zero, names, key_space, table: self.network().clone() })
    }

    /// Waits up to 10 s for the nodes to count the staleness verdicts of the last reads.
    pub(super) async fn wait_for_verdicts(&self) {
        let deadline = Instant::now() + Duration::from_secs(10);
        while self.nodes.running().any(|(_, node)| node.has_pending_verdicts()) && Instant::now() < deadline {
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Returns each node's activity counters, summed over all its runs.
    pub(super) fn activity(&self) -> BTreeMap<String, NodeActivity> {
        let mut activity = self.crashed_activity.clone();
        for (name, node) in self.nodes.running() {
            *activity.entry(name.clone()).or_default() += node.activity();
        }
        activity
    }

    /// Describes the evidence that the workload exceeded the capacity of the nodes, if there is any.
    pub(super) fn overload(&self, has_failures: bool) -> Option<String> {
        let busy_s = self.nodes.testbed().longest_busy_period().as_secs();
        if has_failures && busy_s > 0 {
            return Some(format!("a node's processor was saturated for {busy_s} s"));
        }
        let QueuePeak { name, bound, node, .. } =
            self.queues().into_iter().find(|queue| queue.high_water == queue.bound)?;
        Some(format!("the queue \"{name}\" of {node} reached its limit of {bound}"))
    }

    /// Returns the highest high-water mark of each kind of queue, over all nodes and all their runs.
    pub(super) fn queues(&self) -> Vec<QueuePeak> {
        let mut queues = self.queues.clone();
        for (name, node) in self.nodes.running() {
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
        let running = self
            .nodes
            .running()
            .map(|(name, node)| node_run(name, self.starts[name], None, &node.membership_changes()));
        crashed.chain(running).collect()
    }

    /// Returns the anti-entropy exchanges that changed a node's data, over all its runs and in time order.
    /// Times are relative to `start`.
    pub(super) fn exchanges(&self, start: Instant) -> Vec<ExchangeRecord> {
        let crashed = self.crashed_runs.iter().map(|run| (&run.node, run.repaired.clone()));
        let running = self.nodes.running().map(|(name, node)| (name, node.repair_log()));
        let exchange = |name: &str, RepairLogEntry { at, peer, partition, keys }| {
            let at = at.saturating_duration_since(start).as_nanos();
            let at = u64::try_from(at).unwrap_or(u64::MAX);
            ExchangeRecord { at, node: name.to_owned(), peer, partition, keys }
        };
        let all = crashed.chain(running);
        let mut exchanges: Vec<ExchangeRecord> = all
            .flat_map(|(name, repaired)| repaired.into_iter().map(|repair| exchange(name, repair)))
            .collect();
        exchanges.sort();
        exchanges
    }

    /// Returns the pairs (node, peer) of running nodes in which the node does not consider the peer alive.
    pub fn not_seen_alive(&self) -> Vec<(String, String)> {
        let running: Vec<_> = self.nodes.running().map(|(name, node)| (name, node.id())).collect();
        let mut pairs = Vec::new();
        for (observer, node) in self.nodes.running() {
            let alive = node.alive_members();
            let unseen = running.iter().filter(|(_, id)| alive.binary_search(id).is_err());
            pairs.extend(unseen.map(|&(peer, _)| (observer.clone(), peer.clone())));
        }
        pairs
    }

    /// Returns the number of undelivered hints whose target is considered alive, by the node that stores
    /// them.
    pub(super) fn hints_due(&self) -> BTreeMap<String, u64> {
        let due = self.nodes.running().map(|(name, node)| (name.clone(), node.deliverable_hints()));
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
        self.nodes.running().map(|(name, node)| (name.clone(), node.tombstones())).collect()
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
        self.nodes.running().filter_map(mismatch).collect()
    }

    /// Returns true if the node has left or was removed, and reports that its data directory can be deleted.
    pub fn is_decommissioned(&self, name: &str) -> bool {
        self.nodes.node(name).is_some_and(|node| node.decommissioned().now_or_never().is_some())
    }

    /// Returns the errors of node removals that were rejected for data loss although all remaining replicas
    /// were complete.
    pub(super) fn unjustified_rejections(&mut self) -> Vec<String> {
        std::iter::from_fn(|| self.ring_changes.try_join_next())
            .filter_map(|result| result.ok().flatten())
            .collect()
    }

    /// Returns true while a ring change is being requested.
    pub(super) fn has_ring_requests(&self) -> bool {
        !self.ring_requests.iter().all(AbortHandle::is_finished)
    }

    /// Returns the hash of all traffic on a simulated network.
    pub(super) fn trace_hash(&self) -> Option<String> {
        self.nodes.trace_hash()
    }

    /// Stops all nodes gracefully. In a simulation, returns the number of tasks that are still running, by
    /// owner. Any entry indicates a bug.
    pub async fn shutdown(mut self) -> BTreeMap<String, usize> {
        self.ring_changes.shutdown().await;
        for client in self.clients.values() {
            client.close().await;
        }
        drop(self.clients);
        Box::pin(self.nodes.shutdown()).await
    }

    async fn start_formed(&mut self, names: &[Name]) -> Result<(), ClusterError> {
        let at = Instant::now();
        let configs = names.iter().map(|name| self.node_config(name)).collect();
        self.nodes.start_formed(configs).await?;
        for name in names {
            self.record_start(name, at);
        }
        self.connect_peers().await;
        Ok(())
    }

    async fn start_node(&mut self, name: &Name) -> Result<(), ClusterError> {
        let at = Instant::now();
        let config = self.node_config(name);
        self.nodes.start(config).await?;
        self.record_start(name, at);
        Ok(())
    }

    fn record_start(&mut self, name: &Name, at: Instant) {
        let node = self.nodes.shared_node(name.as_str()).expect("the node has just started");
        let own_entry = node.members().into_iter().find(|member| member.name == name.as_str());
        self.starts
            .insert(name.to_string(), NodeStart { at, generation: own_entry.map_or(0, |it| it.generation) });
        self.replicas.record_start(name.as_str(), node);
    }

    fn node_config(&mut self, name: &Name) -> Config {
        let listen = self.nodes.address(name.as_str());
        let mut config = Config {
            seeds: self.nodes.peer_addresses(name.as_str()).take(1).collect(),
            repair: RepairConfig {
                anti_entropy: self.plan.anti_entropy,
                read_repair: self.plan.read_policy.repair.unwrap_or_default(),
                hinted_handoff: self.plan.hinted_handoff,
                hint_window: self.plan.hint_window,
                hint_period: self.plan.hint_period,
                catch_up: self.plan.catch_up,
            },
            wall_clock_timestamps: self.plan.wall_clock_timestamps,
            skip_startup_checks: self.plan.skip_startup_checks,
            buckets: self.plan.buckets(),
            initial_zones: self.plan.shape.zones(&self.plan.regions),
            ..self.plan.shape.config(name, listen)
        };
        config.parameters.partitions = self.plan.partitions.unwrap_or(config.parameters.partitions);
        config.limits.clock_runs_max = self.plan.clock_runs_max.unwrap_or(config.limits.clock_runs_max);
        config.limits.change_log_entries =
            self.plan.change_log_entries.unwrap_or(config.limits.change_log_entries);
        config.placement.zone = config.initial_zones.get(name).cloned();
        config.initial_members.retain(|(member, _)| !self.plan.added_later.contains(member.as_str()));
        if self.joining.contains(name.as_str()) {
            config.initial_members.clear();
            config.seeds = self.nodes.peer_addresses(name.as_str()).collect();
        }
        config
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
                let known = self.starts.keys().filter(|name| !is_unseen(name)).cloned().collect();
                return Err(ClusterError::Join { member: member.clone(), known, timeout: JOIN_TIMEOUT });
            }
            sleep(POLL_INTERVAL).await;
        }
    }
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
        let running =
            self.nodes.node(node).ok_or_else(|| ClusterError::NoSuchNode(node.to_owned(), "crashed"))?;
        let started = self.starts[node];
        let until = Instant::now();
        let changes = running.membership_changes();
        let repaired = running.repair_log();
        self.crashed_runs.push(CrashedRun { node: node.to_owned(), started, until, changes, repaired });
        self.supervisor.check(node, running);
        self.replicas.record_crash(node);
        let CrashReport { activity, queues, tasks } = self.nodes.crash(node).await?;
        *self.crashed_activity.entry(node.to_owned()).or_default() += activity;
        record_queue_peaks(&mut self.queues, node, queues);
        if tasks > 0 {
            *self.leaked_tasks.entry(node.to_owned()).or_default() += tasks;
        }
        Ok(())
    }

    async fn lose_disk(&mut self, node: &str) -> Result<(), ClusterError> {
        self.nodes.wipe(node)?;
        self.replicas.record_disk_loss(node);
        Ok(())
    }

    async fn set_clock(&mut self, node: &str, offset: ClockOffset) -> Result<(), ClusterError> {
        self.nodes.set_clock(node, offset);
        Ok(())
    }

    async fn change_ring(&mut self, change: &RingAction) -> Result<(), ClusterError> {
        for name in &change.join {
            if self.is_decommissioned(name) {
                self.joining.insert(name.clone());
                self.crash(name).await?;
                self.lose_disk(name).await?;
                self.restart(name).await?;
            }
        }
        let change = change.clone();
        let clients: Vec<Client> = self.nodes.running().map(|(name, _)| self.clients[name].clone()).collect();
        let first = self.nodes.rng().random_range(0..=clients.len());
        let replicas = self.replicas.clone();
        let request = self.ring_changes.spawn(async move {
            ring_change::request(&clients, first, &change, || replicas.settled_without(&change.remove)).await
        });
        self.ring_requests.push(request);
        Ok(())
    }

    fn disk_fault(&mut self, node: &str, fault: DiskFault) -> Result<bool, ClusterError> {
        self.supervisor.record_fault(node, fault);
        self.nodes.disk_fault(node, fault)
    }

    fn set_slowdown(&mut self, node: &str, slowdown: Slowdown) -> bool {
        self.nodes.set_slowdown(node, slowdown)
    }

    async fn wait_until(&mut self, deadline: Instant) -> Result<(), ClusterError> {
        if self.nodes.testbed().has_faulty_disks() {
            return self.supervise_until(deadline).await;
        }
        sleep_until(deadline).await;
        Ok(())
    }

    fn pause(&mut self, node: &str, lasting: Duration) {
        self.nodes.pause(node, lasting);
    }

    async fn restart(&mut self, node: &str) -> Result<(), ClusterError> {
        let not_restartable = || ClusterError::NoSuchNode(node.to_owned(), "restarted");
        let name = Name::new(node).map_err(|_no_name| not_restartable())?;
        if !self.starts.contains_key(node) || self.nodes.node(node).is_some() {
            return Err(not_restartable());
        }
        match self.start_node(&name).await {
            Ok(()) => {}
            Err(error) if self.nodes.testbed().has_faulty_disks() => {
                self.nodes.clean_up_failed_start(node).await;
                self.supervisor.schedule_start(node, error.to_string());
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
