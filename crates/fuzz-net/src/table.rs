//! Owns the faults in force between the nodes of one network, and every link's state: what both the wrapped socket and a
//! simulated network ask about each packet. Refuses sockets and payloads.

use crate::faults::LinkFaults;
use crate::link::{Link, LinkStats, PacketVerdict, nanos};
use crate::packet_log::{LinkFaultChange, LinkFaultCondition, LinkWindowStats, PacketLog, PacketOutcome};
use crate::plan::FaultPlan;
use crate::selector::NodeSelector;
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// The faults of one network. A handle: clones share one table, from any thread.
///
/// Nodes are known by name, and have any number of addresses (gossip, data). A setter may name nodes that do not exist
/// yet; it takes effect on them when they register. Traffic with unregistered addresses (clients) is left alone, and so
/// is what a node sends to itself.
///
/// A cut acts at once: packets on their way over a link that is blocked, or to or from a node that is unplugged, are
/// lost if the cut still stands when they are due.
#[derive(Clone, Debug)]
pub struct FaultTable(Arc<TableShared>);

/// What one directed link has done, as reported by [`FaultTable::stats`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LinkReport {
    /// The node that sent.
    pub from: String,
    /// The node it was sent to.
    pub to: String,
    /// The counts.
    #[serde(flatten)]
    pub stats: LinkStats,
}

/// A node's place in its table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeIndex(usize);

/// What a node's sockets must know of the table for every packet, at the price of one relaxed load.
#[derive(Debug, Default)]
pub(crate) struct NodeFlags {
    /// Something may happen to what the node sends.
    faulty: AtomicBool,
    /// Nothing reaches the node.
    unplugged: AtomicBool,
    /// Until when what arrives for the node waits, in nanoseconds since the table was made.
    paused_until_ns: AtomicU64,
}

/// What is to become of a burst.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BurstDecision {
    /// The network's own affair: the destination is no node, or the sender itself.
    PassThrough,
    /// As above, but the sender is unplugged.
    Unplugged,
    /// Each packet's fate, in order, from the time of judgement: a later reading of the clock would jumble packets that
    /// are due at the same time. `to` is a node, or `None` if what goes elsewhere must wait.
    Evaluated { to: Option<NodeIndex>, at: Instant, verdicts: Vec<PacketVerdict> },
}

/// The sender and the receiver of packets under way, if the receiver is another node.
pub(crate) type LinkEnds = (NodeIndex, Option<NodeIndex>);

#[derive(Debug)]
struct TableShared {
    start: Instant,
    state: Mutex<TableState>,
}

#[derive(Debug)]
struct TableState {
    seed: u64,
    plan: FaultPlan,
    nodes: Vec<NodeEntry>,
    ids: BTreeMap<Arc<str>, NodeIndex>,
    addresses: BTreeMap<SocketAddr, NodeIndex>,
    /// One for each ordered pair of different nodes.
    links: BTreeMap<(NodeIndex, NodeIndex), Link>,
    /// Boxed, as hardly any table has one.
    packet_log: Option<Box<PacketLog>>,
}

#[derive(Debug)]
struct NodeEntry {
    name: Arc<str>,
    flags: Arc<NodeFlags>,
    /// Set when the plan asks nothing of the node's links any more. Until then the gate goes on saying that it does, or
    /// what is sent next would overtake the packets under way.
    fast_path_at_ns: Option<u64>,
}

impl FaultTable {
    /// A network without faults. `seed` and the names of two nodes determine the fates of the packets between them.
    ///
    /// Time is tokio's: under a paused clock, create the table inside the runtime it serves.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let state = TableState {
            seed,
            plan: FaultPlan::default(),
            nodes: Vec::new(),
            ids: BTreeMap::new(),
            addresses: BTreeMap::new(),
            links: BTreeMap::new(),
            packet_log: None,
        };
        Self(Arc::new(TableShared { start: Instant::now(), state: Mutex::new(state) }))
    }

    /// Makes `address` one of `node`'s; packets sent to it are judged as sent to `node`. The last registration of an
    /// address counts.
    pub fn register(&self, address: SocketAddr, node: &str) {
        self.change(|state| {
            let id = state.get_or_add_node(node);
            state.addresses.insert(canonical(address), id);
        });
    }

    /// Replaces the faults of every link from a node of `from` to a node of `to`: what `faults` does not name is off.
    pub fn set_links(&self, from: &NodeSelector, to: &NodeSelector, faults: LinkFaults) {
        self.change(|state| state.plan.set_links(from, to, faults));
    }

    /// Removes the faults of all links. Cuts stay.
    pub fn clear_links(&self) {
        self.change(|state| state.plan.clear_links());
    }

    /// Cuts all links between nodes of different groups, both ways, in place of any earlier partition. A node in no
    /// group keeps all its links, and so bridges the groups.
    pub fn partition<G, S>(&self, groups: impl IntoIterator<Item = G>)
    where
        G: IntoIterator<Item = S>,
        S: Into<String>,
    {
        let groups = groups.into_iter().map(|group| group.into_iter().map(Into::into).collect()).collect();
        self.change(|state| state.plan.partition(groups));
    }

    /// Cuts the links from nodes of `from` to nodes of `to`, that way only, beside all other cuts.
    pub fn block(&self, from: &NodeSelector, to: &NodeSelector) {
        self.change(|state| state.plan.block(from, to));
    }

    /// Ends the partition and all blocks. The links' other faults stay, and unplugged nodes stay so.
    pub fn heal(&self) {
        self.change(|state| state.plan.heal());
    }

    /// Pulls the node's cable: nothing leaves it and nothing reaches it, clients' packets included.
    pub fn unplug(&self, node: &str) {
        self.change(|state| state.plan.unplug(node));
    }

    /// Puts the node's cable back.
    pub fn plug(&self, node: &str) {
        self.change(|state| state.plan.plug(node));
    }

    /// Holds all that the node sends and all that arrives for it, clients' packets included, for this long from now, as
    /// while a machine stops to collect garbage; then it goes on its way, in order. Of several pauses the one that ends
    /// last counts; unplugging the node ends them.
    ///
    /// What arrives meanwhile waits in the receiver's buffer, and is lost if that is full. The node's own timers and
    /// tasks are not the table's: see [`SimRuntime::pause`](crate::SimRuntime::pause).
    pub fn pause(&self, node: &str, duration: Duration) {
        let (_, now_ns) = self.now();
        self.change(|state| state.plan.pause(node, now_ns.saturating_add(nanos(duration))));
    }

    /// What the links have done so far, of those that judged a packet, ordered by the nodes' names.
    ///
    /// A wrapped socket does not ask the table while its node has no fault: what it sends then is not counted.
    #[must_use]
    pub fn stats(&self) -> Vec<LinkReport> {
        let state = self.0.state.lock();
        let name = |id: NodeIndex| state.nodes[id.0].name.to_string();
        let mut reports: Vec<_> = state
            .links
            .iter()
            .filter(|(_, link)| link.stats() != LinkStats::default())
            .map(|(&(from, to), link)| LinkReport { from: name(from), to: name(to), stats: link.stats() })
            .collect();
        reports.sort_unstable_by(|a, b| (&a.from, &a.to).cmp(&(&b.from, &b.to)));
        reports
    }

    /// From now on remembers what is in force on links, and for some seconds what becomes of packets.
    pub fn enable_packet_log(&self) {
        self.change(|state| {
            state.packet_log.get_or_insert_default();
        });
    }

    /// What became of the packets from one node to another in a stretch of time; `None` if that is not remembered: the table
    /// is not [watched](Self::packet_log), it is too long ago, or there were too many.
    ///
    /// While a wrapped socket's node has no fault nothing befalls its packets, and so none is remembered.
    #[must_use]
    pub fn window_stats(&self, from: &str, to: &str, during: Range<Instant>) -> Option<LinkWindowStats> {
        let state = self.0.state.lock();
        let ends = (*state.ids.get(from)?, *state.ids.get(to)?);
        state.packet_log.as_ref()?.window_stats(ends, self.nanos_at(during.start)..self.nanos_at(during.end))
    }

    /// What has come into force on links since the last call, in time order; nothing unless the table is
    /// [watched](Self::packet_log).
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

    /// Ends a registration, if `address` is still `node`'s: the system may give the port to a client next.
    pub(crate) fn unregister(&self, address: SocketAddr, node: NodeIndex) {
        self.change(|state| {
            let address = canonical(address);
            if state.addresses.get(&address) == Some(&node) {
                state.addresses.remove(&address);
            }
        });
    }

    /// The node of this name, known from now on, and its gate.
    pub(crate) fn attach(&self, node: &str) -> (NodeIndex, Arc<NodeFlags>) {
        self.change(|state| {
            let id = state.get_or_add_node(node);
            (id, Arc::clone(&state.nodes[id.0].flags))
        })
    }

    /// Judges a burst of packets of these lengths, sent by `from` now.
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
        match to.and_then(|to| Some((to, links.get_mut(&(from, to))?))) {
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

    /// Judges a segment of a stream, sent now. What holds a paused node's packets is not asked.
    pub(crate) fn evaluate_segment(&self, (from, to): LinkEnds, len: usize) -> PacketVerdict {
        let mut state = self.0.state.lock();
        let (_, now_ns) = self.now();
        let link = to.and_then(|to| state.links.get_mut(&(from, to)));
        let immediate = PacketVerdict::Deliver { after: Duration::ZERO, again_after: None, corruption: None };
        link.map_or(immediate, |link| link.evaluate(now_ns, len))
    }

    /// Whether packets that were under way may arrive; counts those that may not.
    pub(crate) fn check_delivery(&self, (from, to): LinkEnds, packets: u64) -> bool {
        let mut state = self.0.state.lock();
        let TableState { plan, nodes, links, packet_log, .. } = &mut *state;
        let Some(link) = to.and_then(|to| links.get_mut(&(from, to))) else {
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

    /// Counts packets that met a full buffer.
    pub(crate) fn count_overflow(&self, ends: Option<LinkEnds>, packets: u64) {
        let mut state = self.0.state.lock();
        let TableState { links, packet_log, .. } = &mut *state;
        if let Some((from, Some(to))) = ends
            && let Some(link) = links.get_mut(&(from, to))
        {
            link.stats_mut().overflowed += packets;
            if let Some(packet_log) = packet_log {
                packet_log.record((from, to), self.now().1, (0..packets).map(|_| PacketOutcome::Lost));
            }
        }
    }

    /// When what arrives for the gate's node may be heard, if that is later than now.
    pub(crate) fn pause_ends(&self, flags: &NodeFlags) -> Option<Instant> {
        if flags.paused_until_ns.load(Relaxed) == 0 {
            return None;
        }
        flags.paused_until_ns(self.now().1).map(|until_ns| self.instant_at(until_ns))
    }

    /// Now, also in nanoseconds since the table was made.
    pub(crate) fn now(&self) -> (Instant, u64) {
        let now = Instant::now();
        (now, self.nanos_at(now))
    }

    /// A moment in nanoseconds since the table was made.
    pub(crate) fn nanos_at(&self, moment: Instant) -> u64 {
        nanos(moment.saturating_duration_since(self.0.start))
    }

    /// The moment so many nanoseconds after the table was made.
    pub(crate) fn instant_at(&self, nanos: u64) -> Instant {
        self.0.start + Duration::from_nanos(nanos)
    }

    /// Changes the state and puts what follows from it into force.
    fn change<T>(&self, change: impl FnOnce(&mut TableState) -> T) -> T {
        let mut state = self.0.state.lock();
        let (_, now_ns) = self.now();
        let result = change(&mut state);
        state.apply_plan(now_ns);
        result
    }
}

impl NodeFlags {
    /// Whether what the node sends must be judged.
    pub(crate) fn is_faulty(&self) -> bool {
        self.faulty.load(Relaxed)
    }

    /// Whether what arrives for the node is lost.
    pub(crate) fn is_unplugged(&self) -> bool {
        self.unplugged.load(Relaxed)
    }

    /// Until when what arrives for the node waits, if longer than now.
    pub(crate) fn paused_until_ns(&self, now_ns: u64) -> Option<u64> {
        Some(self.paused_until_ns.load(Relaxed)).filter(|&until_ns| until_ns > now_ns)
    }
}

impl TableState {
    fn get_or_add_node(&mut self, name: &str) -> NodeIndex {
        if let Some(&id) = self.ids.get(name) {
            return id;
        }
        let id = NodeIndex(self.nodes.len());
        for (other, node) in self.nodes.iter().enumerate() {
            self.links.insert((id, NodeIndex(other)), Link::new(self.seed, name, &node.name));
            self.links.insert((NodeIndex(other), id), Link::new(self.seed, &node.name, name));
        }
        let name: Arc<str> = name.into();
        self.nodes.push(NodeEntry { name: Arc::clone(&name), flags: Arc::default(), fast_path_at_ns: None });
        self.ids.insert(name, id);
        id
    }

    /// Carries the plan over to every link and gate.
    fn apply_plan(&mut self, now_ns: u64) {
        let Self { plan, nodes, links, packet_log, .. } = self;
        for (&ends, link) in links.iter_mut() {
            let (from, to) = (&nodes[ends.0.0].name, &nodes[ends.1.0].name);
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
        for (i, node) in nodes.iter_mut().enumerate() {
            let outgoing = links
                .range((NodeIndex(i), NodeIndex(0))..(NodeIndex(i + 1), NodeIndex(0)))
                .map(|(_, link)| link);
            let unplugged = plan.is_unplugged(&node.name);
            let fault_free =
                !unplugged && outgoing.clone().all(|link| !link.is_blocked() && link.faults().is_clean());
            let paused_until_ns = plan.paused_until_ns(&node.name);
            node.flags.unplugged.store(unplugged, Relaxed);
            node.flags.paused_until_ns.store(paused_until_ns, Relaxed);
            node.flags.faulty.store(true, Relaxed);
            let last_due_ns = outgoing.map(Link::last_due_ns).max().unwrap_or(now_ns);
            node.fast_path_at_ns = fault_free.then(|| last_due_ns.max(paused_until_ns));
            node.enable_fast_path_if_due(now_ns);
        }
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

/// An IPv4 address mapped into IPv6, as dual-stack sockets report it, is that IPv4 address.
pub(crate) fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

#[cfg(test)]
mod tests;
