//! The benchmark's simulator: virtual time, the network, and each node's view of the cluster. It is
//! independent of the protocol.

use std::cmp::Ordering;
use std::collections::{BTreeSet, BinaryHeap};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::subject::{Effects, Host, MILLISECOND, Micros, Packet, SECOND, Subject, ViewChange};

/// The range of the one-way latency, which is uniformly distributed.
const LATENCY: (Micros, Micros) = (MILLISECOND, 5 * MILLISECOND);
/// The interval between client requests to each node of a converged cluster.
const CLIENT_INTERVAL: Micros = SECOND;
/// The delay that one round of retransmissions adds on a stream.
const RETRANSMISSION: Micros = 50 * MILLISECOND;
/// The payload size of a stream packet. A retransmitted packet counts as full.
const STREAM_PACKET_BYTES: usize = 1_200;
/// The maximum size of a datagram for any implementation.
const DATAGRAM_BYTES_MAX: usize = 1_400;

/// The fault that affects the packets of slow nodes during their bursts.
#[derive(Clone, Copy, Debug)]
pub(crate) enum BurstFault {
    /// Each packet is delayed by a uniformly random time in this range, once for each slow endpoint.
    Delay(Micros, Micros),
    /// Packets are held until the burst ends, while timers keep running. This is the anomaly that Lifeguard
    /// addresses.
    Hold,
}

/// Periodic bursts of slowness. They affect a tenth of the nodes, at least one, each with its own phase.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bursts {
    pub(crate) fault: BurstFault,
    pub(crate) length: Micros,
    pub(crate) cycle: Micros,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Network {
    /// The probability that a packet is lost.
    pub(crate) loss: f64,
    pub(crate) bursts: Option<Bursts>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

/// False positives about running nodes. Slow and healthy nodes are counted separately.
#[derive(Debug, Default)]
pub(crate) struct FalsePositives {
    pub(crate) suspicions: u64,
    /// The number of times that any observer declared a running node down.
    pub(crate) removals: u64,
    /// The distinct nodes and incarnations that any observer declared down.
    pub(crate) deaths: BTreeSet<(Host, u64)>,
}

/// Tracks when one node enters or leaves the views of its peers.
#[derive(Debug)]
pub(crate) struct TrackedNode {
    subject: Host,
    /// The number of running observers that consider the node live.
    pub(crate) observers: usize,
    pub(crate) first_suspected: Option<Micros>,
    pub(crate) first_gone: Option<Micros>,
    pub(crate) last_gone: Option<Micros>,
    /// The time at which each observer first saw the node.
    pub(crate) up_at: Vec<Option<Micros>>,
}

enum SimEvent {
    Packet(Host, Packet),
    /// A client sends a request, with the same latency as other packets.
    ClientSends,
    ClientRequestArrives,
    Wake,
}

struct Entry {
    at: Micros,
    number: u64,
    host: Host,
    event: SimEvent,
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl Eq for Entry {}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Entry {
    /// The order is reversed, so that the max-heap yields the earliest entry.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.number).cmp(&(self.at, self.number))
    }
}

struct Node<S> {
    subject: Option<S>,
    /// The time of the current wake-up. Queue entries for any other time are stale.
    wake: Option<Micros>,
    /// The offset of a slow node in the burst cycle.
    phase: Option<Micros>,
    /// A bitmap of the peers that this node considers live.
    view: Vec<u64>,
    in_view: usize,
    traffic: Traffic,
}

pub(crate) struct Cluster<'a, S: Subject> {
    pub(crate) now: Micros,
    setup: &'a S::Setup,
    network: Network,
    rng: SmallRng,
    /// Clients use a separate generator, so that they do not affect the random choices for the nodes.
    client_rng: SmallRng,
    entries: u64,
    queue: BinaryHeap<Entry>,
    nodes: Vec<Node<S>>,
    pub(crate) healthy: FalsePositives,
    pub(crate) slow: FalsePositives,
    pub(crate) tracked: Option<TrackedNode>,
}

impl<'a, S: Subject> Cluster<'a, S> {
    pub(crate) fn new(setup: &'a S::Setup, capacity: usize, network: Network, seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let nodes = (0..capacity)
            .map(|number| Node {
                subject: None,
                wake: None,
                phase: network
                    .bursts
                    .filter(|_| number < (capacity / 10).max(1))
                    .map(|bursts| rng.random_range(0..bursts.cycle)),
                view: vec![0; capacity.div_ceil(64)],
                in_view: 0,
                traffic: Traffic::default(),
            })
            .collect();
        Self {
            now: 0,
            setup,
            network,
            rng,
            client_rng: SmallRng::seed_from_u64(!seed),
            entries: 0,
            queue: BinaryHeap::new(),
            nodes,
            healthy: FalsePositives::default(),
            slow: FalsePositives::default(),
            tracked: None,
        }
    }

    /// Starts the nodes `0..members` as a converged cluster.
    pub(crate) fn start_converged(&mut self, members: usize) {
        for host in (0..).take(members) {
            let seed = self.rng.random();
            let mut effects = Effects::default();
            self.node(host).subject = Some(S::converged(self.setup, host, members, seed, &mut effects));
            (0..)
                .take(members)
                .filter(|other| *other != host)
                .for_each(|other| self.report(host, &ViewChange::Up(other)));
            self.apply_effects(host, effects);
            let first = self.client_rng.random_range(0..CLIENT_INTERVAL);
            self.schedule(first, host, SimEvent::ClientSends);
        }
    }

    pub(crate) fn join(&mut self, host: Host, contact: Host) {
        let seed = self.rng.random();
        let mut effects = Effects::default();
        let newcomer = S::joining(self.setup, host, contact, seed, self.now, &mut effects);
        self.node(host).subject = Some(newcomer);
        self.apply_effects(host, effects);
    }

    /// Stops a node, so that it no longer sends or receives.
    pub(crate) fn crash(&mut self, host: Host) {
        let node = self.node(host);
        node.subject = None;
        node.wake = None;
    }

    /// Makes a node leave gracefully and stop.
    pub(crate) fn leave(&mut self, host: Host) {
        self.with_node(host, |subject, now, effects| subject.leave(now, effects));
        self.crash(host);
    }

    pub(crate) fn track(&mut self, subject: Host) {
        let observers = (0..)
            .zip(&self.nodes)
            .filter(|(host, node)| *host != subject && node.subject.is_some() && node.sees(subject));
        self.tracked = Some(TrackedNode {
            subject,
            observers: observers.count(),
            first_suspected: None,
            first_gone: None,
            last_gone: None,
            up_at: vec![None; self.nodes.len()],
        });
    }

    pub(crate) fn run_until(&mut self, until: Micros) {
        while self.step(until) {}
        self.now = until;
    }

    /// Runs until `done` returns true or `deadline` is reached, checking every `poll`. Returns true if `done`
    /// did.
    pub(crate) fn run_until_done(
        &mut self,
        deadline: Micros,
        poll: Micros,
        mut done: impl FnMut(&Self) -> bool,
    ) -> bool {
        loop {
            if done(self) {
                return true;
            }
            if self.now >= deadline {
                return false;
            }
            self.run_until((self.now + poll).min(deadline));
        }
    }

    /// Resets the false-positive and traffic counters.
    pub(crate) fn reset_counters(&mut self) {
        (self.healthy, self.slow) = (FalsePositives::default(), FalsePositives::default());
        for node in &mut self.nodes {
            node.traffic = Traffic::default();
        }
    }

    pub(crate) fn traffic(&self) -> Traffic {
        let sum = |part: fn(&Traffic) -> u64| self.nodes.iter().map(|node| part(&node.traffic)).sum();
        Traffic { messages: sum(|it| it.messages), bytes: sum(|it| it.bytes) }
    }

    pub(crate) fn in_view(&self, host: Host) -> usize {
        self.nodes[index(host)].in_view
    }

    pub(crate) fn slow_members(&self) -> usize {
        self.nodes.iter().filter(|node| node.phase.is_some()).count()
    }

    pub(crate) fn random_below(&mut self, end: u64) -> u64 {
        self.rng.random_range(0..end)
    }

    fn node(&mut self, host: Host) -> &mut Node<S> {
        &mut self.nodes[index(host)]
    }

    /// Processes the next event that is due by `until`. Returns false if there is none.
    fn step(&mut self, until: Micros) -> bool {
        let Some(entry) = self.queue.peek_mut().filter(|entry| entry.at <= until) else { return false };
        let Entry { at, host, event, .. } = std::collections::binary_heap::PeekMut::pop(entry);
        self.now = at;
        match event {
            SimEvent::Packet(from, packet) => match self.held_until(host) {
                // Held packets are delivered in their original order.
                Some(end) => self.schedule(end, host, SimEvent::Packet(from, packet)),
                None => self.with_node(host, |subject, now, effects| {
                    subject.handle_packet(now, from, packet, effects)
                }),
            },
            SimEvent::ClientSends => {
                let delay = self.client_rng.random_range(LATENCY.0..=LATENCY.1) + self.client_delay(host);
                self.schedule(at + delay, host, SimEvent::ClientRequestArrives);
                if self.node(host).subject.is_some() {
                    self.schedule(at + CLIENT_INTERVAL, host, SimEvent::ClientSends);
                }
            }
            SimEvent::ClientRequestArrives => match self.held_until(host) {
                Some(end) => self.schedule(end, host, SimEvent::ClientRequestArrives),
                None => self.with_node(host, S::handle_client_request),
            },
            SimEvent::Wake if self.node(host).wake == Some(at) => {
                self.node(host).wake = None;
                self.with_node(host, S::wake);
            }
            SimEvent::Wake => {}
        }
        true
    }

    fn with_node(&mut self, host: Host, act: impl FnOnce(&mut S, Micros, &mut Effects)) {
        let now = self.now;
        let Some(subject) = &mut self.node(host).subject else { return };
        let mut effects = Effects::default();
        act(subject, now, &mut effects);
        self.apply_effects(host, effects);
    }

    fn apply_effects(&mut self, host: Host, effects: Effects) {
        for (to, packet) in effects.packets {
            self.send(host, to, packet);
        }
        for report in &effects.reports {
            self.report(host, report);
        }
        let node = self.node(host);
        let deadline = node.subject.as_ref().and_then(S::deadline);
        if let Some(at) = deadline.filter(|at| node.wake.is_none_or(|wake| *at < wake)) {
            node.wake = Some(at);
            self.schedule(at.max(self.now), host, SimEvent::Wake);
        }
    }

    fn schedule(&mut self, at: Micros, host: Host, event: SimEvent) {
        self.entries += 1;
        self.queue.push(Entry { at, number: self.entries, host, event });
    }

    fn send(&mut self, from: Host, to: Host, packet: Packet) {
        let mut delay = self.rng.random_range(LATENCY.0..=LATENCY.1);
        let traffic = &mut self.nodes[index(from)].traffic;
        match &packet {
            Packet::Datagram(bytes) => {
                assert!(bytes.len() <= DATAGRAM_BYTES_MAX, "a datagram of {} bytes", bytes.len());
                traffic.messages += 1;
                traffic.bytes += bytes.len() as u64;
                if self.rng.random_bool(self.network.loss) {
                    return;
                }
            }
            Packet::Request(_, bytes) | Packet::Response(_, bytes) => {
                let mut pending = bytes.len().div_ceil(STREAM_PACKET_BYTES).max(1);
                traffic.messages += pending as u64;
                traffic.bytes += bytes.len() as u64;
                loop {
                    pending = (0..pending).filter(|_| self.rng.random_bool(self.network.loss)).count();
                    if pending == 0 {
                        break;
                    }
                    traffic.messages += pending as u64;
                    traffic.bytes += (pending * STREAM_PACKET_BYTES) as u64;
                    delay += RETRANSMISSION;
                }
            }
        }
        delay += match self.network.bursts.map(|bursts| bursts.fault) {
            Some(BurstFault::Delay(min, max)) => {
                let slow = [from, to].into_iter().filter(|host| self.burst_end(*host).is_some()).count();
                (0..slow).map(|_| self.rng.random_range(min..=max)).sum()
            }
            Some(BurstFault::Hold) => self.burst_end(from).map_or(0, |end| end - self.now),
            None => 0,
        };
        self.schedule(self.now + delay, to, SimEvent::Packet(from, packet));
    }

    /// Returns the extra delay of a client's packet to a node that is in a burst.
    fn client_delay(&mut self, host: Host) -> Micros {
        match self.network.bursts.map(|bursts| bursts.fault) {
            Some(BurstFault::Delay(min, max)) if self.burst_end(host).is_some() => {
                self.client_rng.random_range(min..=max)
            }
            Some(BurstFault::Delay(..) | BurstFault::Hold) | None => 0,
        }
    }

    fn held_until(&self, host: Host) -> Option<Micros> {
        match self.network.bursts?.fault {
            BurstFault::Hold => self.burst_end(host),
            BurstFault::Delay(..) => None,
        }
    }

    /// Returns the end of the node's current burst, if it is in one.
    fn burst_end(&self, host: Host) -> Option<Micros> {
        let bursts = self.network.bursts?;
        let into = (self.now + self.nodes[index(host)].phase?) % bursts.cycle;
        (into < bursts.length).then(|| self.now + bursts.length - into)
    }

    fn report(&mut self, observer: Host, report: &ViewChange) {
        let now = self.now;
        let (ViewChange::Up(subject) | ViewChange::Gone { subject, .. } | ViewChange::Suspected(subject)) =
            *report;
        let about = &self.nodes[index(subject)];
        let is_running = about.subject.is_some();
        let slow = about.phase.is_some();
        let false_positives = if slow { &mut self.slow } else { &mut self.healthy };
        let node = &mut self.nodes[index(observer)];
        let tracked = self.tracked.as_mut().filter(|tracked| tracked.subject == subject);
        match *report {
            ViewChange::Up(_) if !node.sees(subject) => {
                node.flip(subject);
                node.in_view += 1;
                if let Some(tracked) = tracked {
                    tracked.observers += 1;
                    tracked.up_at[index(observer)].get_or_insert(now);
                }
            }
            ViewChange::Gone { incarnation, .. } if node.sees(subject) => {
                node.flip(subject);
                node.in_view -= 1;
                if is_running {
                    false_positives.removals += 1;
                    false_positives.deaths.insert((subject, incarnation));
                }
                if let Some(tracked) = tracked {
                    tracked.observers -= 1;
                    tracked.first_gone.get_or_insert(now);
                    tracked.last_gone = Some(now);
                }
            }
            ViewChange::Suspected(_) => {
                false_positives.suspicions += u64::from(is_running);
                if let Some(tracked) = tracked {
                    tracked.first_suspected.get_or_insert(now);
                }
            }
            ViewChange::Up(_) | ViewChange::Gone { .. } => {}
        }
    }
}

impl<S> Node<S> {
    fn sees(&self, subject: Host) -> bool {
        self.view[index(subject) / 64] >> (subject % 64) & 1 == 1
    }

    fn flip(&mut self, subject: Host) {
        self.view[index(subject) / 64] ^= 1 << (subject % 64);
    }
}

fn index(host: Host) -> usize {
    host as usize
}
