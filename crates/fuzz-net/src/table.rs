//! The fault table: the active faults between the nodes of one network, and the state of every link. Faulty
//! sockets and the simulated network consult the table for each packet's verdict.

mod links;

use crate::faults::LinkFaults;
use crate::link::{Link, LinkStats, PacketVerdict, nanos};
use crate::packet_log::{LinkFaultChange, LinkFaultCondition, LinkWindowStats, PacketLog, PacketOutcome};
use crate::plan::{FaultPlan, Reconnection};
use crate::selector::NodeSelector;
use links::LinkMatrix;
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The faults of one network. Clones share one table, and may be used from any thread.
///
/// Nodes are identified by name, and may have any number of addresses (gossip, data). A setter may name nodes
/// that do not exist yet; it takes effect when they register. Link faults do not apply to traffic with
/// unregistered addresses (clients), or to packets that a node sends to itself.
///
/// Blocking takes effect immediately: a packet in flight is dropped if its link is blocked, or either node is
/// unplugged, when the packet is due.
#[derive(Clone, Debug)]
pub struct FaultTable(Arc<TableShared>);

/// The counters of one directed link, as returned by [`FaultTable::stats`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LinkReport {
    /// The sending node.
    pub from: String,
    /// The receiving node.
    pub to: String,
    /// The link's counters.
    #[serde(flatten)]
    pub stats: LinkStats,
}

/// A node's index in its fault table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeIndex(usize);

/// The per-node flags that sockets check for every packet, each with one relaxed load and without locking the
/// table.
#[derive(Debug, Default)]
pub(crate) struct NodeFlags {
    /// True if a fault may affect the node's outgoing packets.
    faulty: AtomicBool,
    /// True if the node's incoming packets are dropped.
    unplugged: AtomicBool,
    /// The end of the node's pause, in nanoseconds since the table was created.
    paused_until_ns: AtomicU64,
}

/// The table's decision about a burst.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BurstDecision {
    /// Send the burst unchanged: the destination is not a node, or is the sender itself.
    PassThrough,
    /// Drop the burst: no link applies to the destination, and the sender is unplugged.
    Unplugged,
    /// Apply these verdicts, one per packet. Delays count from `at`, because a later clock reading could
    /// reorder packets that are due at the same time. `to` is `None` if no link applies and the burst is
    /// delayed only because the sender is paused.
    Evaluated { to: Option<NodeIndex>, at: Instant, verdicts: Vec<PacketVerdict> },
}

/// The response of a node's machine to an attempt to open a TCP connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reachability {
    /// The handshake succeeds.
    Open,
    /// The machine resets the connection, because the node's process is not running.
    Refusing,
    /// The handshake gets no response, because a link is blocked.
    Silent,
}

/// The sender of packets in flight, and the receiver if that is another node.
pub(crate) type LinkEnds = (NodeIndex, Option<NodeIndex>);

#[derive(Debug)]
struct TableShared {
    start: Instant,
    state: Mutex<TableState>,
    /// Signals each change of the plan.
    changes: watch::Sender<()>,
}

#[derive(Debug)]
struct TableState {
    seed: u64,
    plan: FaultPlan,
    nodes: Vec<NodeEntry>,
    ids: BTreeMap<Arc<str>, NodeIndex>,
    addresses: BTreeMap<SocketAddr, NodeIndex>,
    links: LinkMatrix,
    /// Boxed, because few tables enable the packet log.
    packet_log: Option<Box<PacketLog>>,
}

#[derive(Debug)]
struct NodeEntry {
    name: Arc<str>,
    flags: Arc<NodeFlags>,
    /// The time at which to clear the `faulty` flag, set once the node's links have no faults. The flag stays
    /// set until the packets in flight have arrived, or new packets would overtake them.
    fast_path_at_ns: Option<u64>,
}

impl FaultTable {
    /// Creates a table without faults. `seed` and the names of two nodes determine the random stream of each
    /// link between them.
    ///
    /// The table uses tokio's clock. Under a paused clock, create the table inside the runtime that uses it.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let state = TableState {
            seed,
            plan: FaultPlan::default(),
            nodes: Vec::new(),
            ids: BTreeMap::new(),
            addresses: BTreeMap::new(),
            links: LinkMatrix::default(),
            packet_log: None,
        };
        Self(Arc::new(TableShared {
            start: Instant::now(),
            state: Mutex::new(state),
            changes: watch::Sender::new(()),
        }))
    }

    /// Registers `address` as an address of `node`, so that the faults of links to `node` apply to packets
    /// sent there. The last registration of an address wins.
    pub fn register(&self, address: SocketAddr, node: &str) {
        let (id, _) = self.attach(node);
        self.0.state.lock().addresses.insert(canonical(address), id);
    }

    /// Sets the one-way propagation delay of links, each given as sender, receiver and delay. The default is
    /// zero. A base latency is not a fault: the latency of a link's faults is added to it, and no other method
    /// removes it. An entry from a node to itself is ignored.
    pub fn set_base_latencies<'a>(&self, links: impl IntoIterator<Item = (&'a str, &'a str, Duration)>) {
        let (_, now_ns) = self.now();
        self.change(|state| {
            for (from, to, latency) in links {
                let ends = (state.get_or_add_node(from, now_ns), state.get_or_add_node(to, now_ns));
                if let Some(link) = state.links.get_mut(ends) {
                    link.set_base_latency(latency);
                }
            }
        });
    }

    /// Replaces all faults of every link from a node in `from` to a node in `to`.
    pub fn set_links(&self, from: &NodeSelector, to: &NodeSelector, faults: LinkFaults) {
        self.change(|state| state.plan.set_links(from, to, faults));
    }

    /// Removes the faults of all links. The network partition and blocks remain.
    pub fn clear_links(&self) {
        self.change(|state| state.plan.clear_links());
    }

    /// Creates a network partition, replacing any earlier one: blocks all links between nodes of different
    /// groups, in both directions. A node in no group keeps all its links, and so bridges the groups.
    pub fn partition<G, S>(&self, groups: impl IntoIterator<Item = G>)
    where
        G: IntoIterator<Item = S>,
        S: Into<String>,
    {
        let groups = groups.into_iter().map(|group| group.into_iter().map(Into::into).collect()).collect();
        self.change(|state| state.plan.partition(groups));
    }

    /// Blocks the links from nodes in `from` to nodes in `to`, in that direction only. Existing blocks
    /// remain.
    pub fn block(&self, from: &NodeSelector, to: &NodeSelector) {
        self.change(|state| state.plan.block(from, to));
    }

    /// Ends the network partition and all blocks. Other link faults remain, and unplugged nodes stay
    /// unplugged.
    pub fn heal(&self) {
        self.change(|state| state.plan.heal());
    }

    /// Disconnects the node: all its outgoing and incoming packets are dropped, including client traffic.
    ///
    /// A node behind a [`TcpRelay`](crate::TcpRelay) is a killed process whose machine is still running. Its links stay
    /// open, and the relay refuses new connections to that node.
    pub fn unplug(&self, node: &str) {
        self.change(|state| state.plan.unplug(node));
    }

    /// Reconnects an unplugged node.
    pub fn plug(&self, node: &str) {
        self.change(|state| state.plan.plug(node));
    }

    /// Delays all outgoing and incoming packets of the node, including client traffic, until `duration` has
    /// passed, like a stop-the-world garbage collection pause. The packets are then delivered in order.
    /// Overlapping pauses last until the latest end, and unplugging the node ends them.
    ///
    /// Incoming packets wait in the receiver's buffer, and are dropped if it is full. The table does not
    /// suspend the node's timers and tasks; see [`SimRuntime::pause`](crate::SimRuntime::pause).
    pub fn pause(&self, node: &str, duration: Duration) {
        let (_, now_ns) = self.now();
        self.change(|state| state.plan.pause(node, now_ns.saturating_add(nanos(duration))));
    }

    /// Returns a one-way delay from the current latency of a link, given two independent random values from 0 to below 1.
    /// The delay is zero if there is no such link. The call sends no packet, and ignores the link's other faults.
    #[must_use]
    pub fn sample_latency(&self, from: &str, to: &str, random: (f64, f64)) -> Duration {
        let TableState { ids, links, .. } = &mut *self.0.state.lock();
        let link = ids.get(from).zip(ids.get(to)).and_then(|(&from, &to)| links.get_mut((from, to)));
        link.map_or(Duration::ZERO, |link| link.sample_latency(random))
    }

    /// Returns the counters of every link that has evaluated a packet, ordered by node names.
    ///
    /// A [`FaultySocket`](crate::FaultySocket) bypasses the table while its node has no fault, so those
    /// packets are not counted.
    #[must_use]
    pub fn stats(&self) -> Vec<LinkReport> {
        let state = self.0.state.lock();
        let name = |id: NodeIndex| state.nodes[id.0].name.to_string();
        let mut reports: Vec<_> = state
            .node_indexes()
            .flat_map(|from| state.links.outgoing(from).map(move |(to, link)| (from, to, link)))
            .filter(|(_, _, link)| link.stats() != LinkStats::default())
            .map(|(from, to, link)| LinkReport { from: name(from), to: name(to), stats: link.stats() })
            .collect();
        reports.sort_unstable_by(|a, b| (&a.from, &a.to).cmp(&(&b.from, &b.to)));
        reports
    }

    /// Enables the packet log, which records changes of link conditions, and the outcomes of the last 15
    /// seconds' packets.
    pub fn enable_packet_log(&self) {
        self.change(|state| {
            state.packet_log.get_or_insert_default();
        });
    }

    /// Returns the loss and delay of packets from one node to another within a time window. Returns `None` if
    /// a node is unknown, the packet log is not [enabled](Self::enable_packet_log), or entries in the window
    /// were evicted because of their age or number.
    ///
    /// The log records only dropped and delayed packets, so it has no entries for a node without faults.
    #[must_use]
    pub fn window_stats(&self, from: &str, to: &str, during: Range<Instant>) -> Option<LinkWindowStats> {
        let state = self.0.state.lock();
        let ends = (*state.ids.get(from)?, *state.ids.get(to)?);
        state.packet_log.as_ref()?.window_stats(ends, self.nanos_at(during.start)..self.nanos_at(during.end))
    }

    /// Returns the changes of link conditions since the last call, in time order. The result is empty unless
    /// the packet log is [enabled](Self::enable_packet_log).
    #[must_use]
    pub fn take_link_changes(&self) -> Vec<LinkFaultChange> {
        let mut state = self.0.state.lock();
        let changes =
            state.packet_log.as_mut().map(|packet_log| packet_log.take_changes()).unwrap_or_default();
        let name = |id: NodeIndex| state.nodes[id.0].name.to_string();
        let change = |(at_ns, (from, to), condition)| LinkFaultChange {
            at: self.instant_at(at_ns),
            from: name(from),
            to: name(to),
            condition,
        };
        changes.into_iter().map(change).collect()
    }

    /// Unregisters `address` if it still belongs to `node`. The operating system may give the port to a
    /// client next.
    pub(crate) fn unregister(&self, address: SocketAddr, node: NodeIndex) {
        let addresses = &mut self.0.state.lock().addresses;
        let address = canonical(address);
        if addresses.get(&address) == Some(&node) {
            addresses.remove(&address);
        }
    }

    /// Returns the index and flags of the named node, adding the node if it is new.
    pub(crate) fn attach(&self, node: &str) -> (NodeIndex, Arc<NodeFlags>) {
        let mut state = self.0.state.lock();
        let id = state.get_or_add_node(node, self.now().1);
        (id, Arc::clone(&state.nodes[id.0].flags))
    }

    /// Returns the index of a node whose connections pass through a TCP relay.
    pub(crate) fn attach_relayed(&self, node: &str) -> NodeIndex {
        self.change(|state| state.plan.set_relayed(node));
        self.attach(node).0
    }

    /// Returns the response of the machine of `to` to an attempt of `from` to open a TCP connection. An unknown caller
    /// is not blocked.
    pub(crate) fn reachability(&self, from: Option<NodeIndex>, to: NodeIndex) -> Reachability {
        let TableState { plan, nodes, .. } = &*self.0.state.lock();
        let (from, to) = (from.map(|node| &*nodes[node.0].name), &*nodes[to.0].name);
        if from.is_some_and(|from| plan.is_blocked(from, to) || plan.is_blocked(to, from)) {
            Reachability::Silent
        } else if plan.is_unplugged(to) {
            Reachability::Refusing
        } else {
            Reachability::Open
        }
    }

    /// Returns a receiver that is notified of each later change of the faults.
    pub(crate) fn watch_changes(&self) -> watch::Receiver<()> {
        self.0.changes.subscribe()
    }

    /// See [`FaultPlan::begin_reconnection`].
    pub(crate) fn begin_reconnection(&self, node: Option<&str>) -> Reconnection {
        self.change(|state| state.plan.begin_reconnection(node))
    }

    pub(crate) fn end_reconnection(&self, id: Reconnection) {
        self.change(|state| state.plan.end_reconnection(id));
    }

    /// Evaluates a burst of packets with the given lengths that `from` sends now.
    pub(crate) fn evaluate(
        &self,
        from: NodeIndex,
        destination: SocketAddr,
        lens: impl IntoIterator<Item = usize>,
    ) -> BurstDecision {
        let mut state = self.0.state.lock();
        let (at, now_ns) = self.now();
        let TableState { plan, nodes, addresses, links, packet_log, .. } = &mut *state;
        let node = &mut nodes[from.0];
        node.enable_fast_path_if_due(now_ns);
        let pause_left_ns = node.flags.paused_until_ns(now_ns).map_or(0, |until_ns| until_ns - now_ns);
        let pause_left = Duration::from_nanos(pause_left_ns);
        let to = addresses.get(&canonical(destination)).copied();
        match to.and_then(|to| Some((to, links.get_mut((from, to))?))) {
            Some((to, link)) => {
                let verdicts = link
                    .evaluate_burst(now_ns, lens)
                    .into_iter()
                    .map(|verdict| verdict.with_min_delay(pause_left));
                let verdicts: Vec<PacketVerdict> = verdicts.collect();
                if let Some(packet_log) = packet_log {
                    packet_log.record(
                        (from, to),
                        now_ns,
                        verdicts.iter().filter_map(PacketOutcome::from_verdict),
                    );
                }
                BurstDecision::Evaluated { to: Some(to), at, verdicts }
            }
            None if plan.is_unplugged(&node.name) => BurstDecision::Unplugged,
            None if pause_left.is_zero() => BurstDecision::PassThrough,
            None => {
                let wait = PacketVerdict::Deliver { after: pause_left, again_after: None, corruption: None };
                BurstDecision::Evaluated { to: None, at, verdicts: lens.into_iter().map(|_| wait).collect() }
            }
        }
    }

    /// Evaluates one segment of a TCP stream, sent now. Pauses are ignored.
    pub(crate) fn evaluate_segment(&self, (from, to): LinkEnds, len: usize) -> PacketVerdict {
        let mut state = self.0.state.lock();
        let (_, now_ns) = self.now();
        let link = to.and_then(|to| state.links.get_mut((from, to)));
        let immediate = PacketVerdict::Deliver { after: Duration::ZERO, again_after: None, corruption: None };
        link.map_or(immediate, |link| link.evaluate(now_ns, len))
    }

    /// Returns true if packets in flight may be delivered now. If their link is blocked, counts them as
    /// blocked.
    pub(crate) fn check_delivery(&self, (from, to): LinkEnds, packets: u64) -> bool {
        let mut state = self.0.state.lock();
        let TableState { plan, nodes, links, packet_log, .. } = &mut *state;
        let Some(link) = to.and_then(|to| links.get_mut((from, to))) else {
            return !plan.is_unplugged(&nodes[from.0].name);
        };
        if link.is_blocked() {
            link.stats_mut().blocked += packets;
            if let Some((packet_log, to)) = packet_log.as_mut().zip(to) {
                packet_log.record((from, to), self.now().1, (0..packets).map(|_| PacketOutcome::Blocked));
            }
        }
        !link.is_blocked()
    }

    /// Counts packets that were dropped because a buffer was full.
    pub(crate) fn count_overflow(&self, ends: Option<LinkEnds>, packets: u64) {
        let mut state = self.0.state.lock();
        let TableState { links, packet_log, .. } = &mut *state;
        if let Some((from, Some(to))) = ends
            && let Some(link) = links.get_mut((from, to))
        {
            link.stats_mut().overflowed += packets;
            if let Some(packet_log) = packet_log {
                packet_log.record((from, to), self.now().1, (0..packets).map(|_| PacketOutcome::Lost));
            }
        }
    }

    /// Returns the end of the node's pause, if the node is paused now.
    pub(crate) fn pause_ends(&self, flags: &NodeFlags) -> Option<Instant> {
        if flags.paused_until_ns.load(Relaxed) == 0 {
            return None;
        }
        flags.paused_until_ns(self.now().1).map(|until_ns| self.instant_at(until_ns))
    }

    /// Returns the current time, both as an instant and in nanoseconds since the table was created.
    pub(crate) fn now(&self) -> (Instant, u64) {
        let now = Instant::now();
        (now, self.nanos_at(now))
    }

    /// Converts an instant to nanoseconds since the table was created.
    pub(crate) fn nanos_at(&self, moment: Instant) -> u64 {
        nanos(moment.saturating_duration_since(self.0.start))
    }

    /// Converts nanoseconds since the table was created to an instant.
    pub(crate) fn instant_at(&self, nanos: u64) -> Instant {
        self.0.start + Duration::from_nanos(nanos)
    }

    /// Modifies the state, then applies the plan to all links and node flags.
    fn change<T>(&self, change: impl FnOnce(&mut TableState) -> T) -> T {
        let mut state = self.0.state.lock();
        let (_, now_ns) = self.now();
        let result = change(&mut state);
        state.apply_plan(now_ns);
        self.0.changes.send_replace(());
        result
    }
}

impl NodeFlags {
    /// Returns true if the table must evaluate the node's outgoing packets.
    pub(crate) fn is_faulty(&self) -> bool {
        self.faulty.load(Relaxed)
    }

    /// Returns true if the node's incoming packets are dropped.
    pub(crate) fn is_unplugged(&self) -> bool {
        self.unplugged.load(Relaxed)
    }

    /// Returns the end of the node's pause, if the node is paused at `now_ns`.
    pub(crate) fn paused_until_ns(&self, now_ns: u64) -> Option<u64> {
        Some(self.paused_until_ns.load(Relaxed)).filter(|&until_ns| until_ns > now_ns)
    }
}

impl TableState {
    fn node_indexes(&self) -> impl Iterator<Item = NodeIndex> + use<> {
        (0..self.nodes.len()).map(NodeIndex)
    }

    /// Returns the index of the named node. If the node is new, adds it and applies the plan to its links.
    fn get_or_add_node(&mut self, name: &str, now_ns: u64) -> NodeIndex {
        if let Some(&id) = self.ids.get(name) {
            return id;
        }
        let id = NodeIndex(self.nodes.len());
        let name: Arc<str> = name.into();
        self.nodes.push(NodeEntry { name: Arc::clone(&name), flags: Arc::default(), fast_path_at_ns: None });
        self.ids.insert(name, id);
        self.links
            .add_node(|(from, to)| Link::new(self.seed, &self.nodes[from.0].name, &self.nodes[to.0].name));
        for other in self.node_indexes() {
            self.update_link((id, other), now_ns);
            self.update_link((other, id), now_ns);
            if self.links.get_mut((other, id)).is_some_and(|link| !link.is_transparent()) {
                self.update_flags(other, now_ns);
            }
        }
        self.update_flags(id, now_ns);
        id
    }

    /// Applies the plan to every link and to every node's flags.
    fn apply_plan(&mut self, now_ns: u64) {
        for from in self.node_indexes() {
            for to in self.node_indexes() {
                self.update_link((from, to), now_ns);
            }
            self.update_flags(from, now_ns);
        }
    }

    /// Applies the plan to one link.
    fn update_link(&mut self, ends: (NodeIndex, NodeIndex), now_ns: u64) {
        let Self { plan, nodes, links, packet_log, .. } = self;
        let Some(link) = links.get_mut(ends) else { return };
        let from = &nodes[ends.0.0].name;
        let to = &nodes[ends.1.0].name;
        link.set_faults(plan.faults(from, to));
        link.set_blocked(plan.is_blocked(from, to));
        if let Some(packet_log) = packet_log {
            let condition = match [from, to].into_iter().find(|node| plan.is_unplugged(node)) {
                Some(node) => LinkFaultCondition::Unplugged(node.to_string()),
                None if link.is_blocked() => LinkFaultCondition::Blocked,
                None => LinkFaultCondition::Open(link.faults().clone()),
            };
            packet_log.record_condition(ends, now_ns, condition);
        }
    }

    /// Sets a node's flags from the plan and from the node's outgoing links.
    fn update_flags(&mut self, id: NodeIndex, now_ns: u64) {
        let node = &mut self.nodes[id.0];
        let outgoing = self.links.outgoing(id).map(|(_, link)| link);
        let unplugged = self.plan.is_unplugged(&node.name);
        let fault_free = !unplugged && outgoing.clone().all(Link::is_transparent);
        let paused_until_ns = self.plan.paused_until_ns(&node.name);
        node.flags.unplugged.store(unplugged, Relaxed);
        node.flags.paused_until_ns.store(paused_until_ns, Relaxed);
        node.flags.faulty.store(true, Relaxed);
        node.fast_path_at_ns =
            fault_free.then(|| outgoing.map(Link::last_due_ns).max().unwrap_or(now_ns).max(paused_until_ns));
        node.enable_fast_path_if_due(now_ns);
    }
}

impl NodeEntry {
    fn enable_fast_path_if_due(&mut self, now_ns: u64) {
        if self.fast_path_at_ns.is_some_and(|at| at <= now_ns) {
            self.fast_path_at_ns = None;
            self.flags.faulty.store(false, Relaxed);
        }
    }
}

/// Converts an IPv4-mapped IPv6 address, as dual-stack sockets report it, to the IPv4 address.
pub(crate) fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

#[cfg(test)]
mod tests;
