//! A deterministic cluster simulator with virtual time, latency, loss, network partitions, crashes and
//! pauses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::identity::Name;
use crate::ring::{KeySpace, Partitioner, Partitions, ReplicationFactor, Tokens};
use crate::swim::{
    ClusterParameters, Config, DATAGRAM_BYTES_MAX, ExchangeId, Generation, MemberRecord, MemberState,
    Membership, MembershipEvent, MonotonicTime, PersistedMember, SwimInput, SwimOutput,
};

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// The delay that one lost packet adds on a reliable stream.
const RETRANSMISSION: Duration = Duration::from_millis(50);

/// The time after which the driver gives up connecting to an unreachable peer.
const DIAL_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) fn parameters() -> ClusterParameters {
    ClusterParameters {
        partitions: Partitions::default(),
        partitioner: Partitioner::Md5,
        key_space: KeySpace::Bytes,
        initial_n: ReplicationFactor::default(),
    }
}

/// A simulated machine that can run one node, with its disk.
#[derive(Debug)]
pub(super) struct Host {
    pub(super) record: MemberRecord,
    pub(super) parameters: ClusterParameters,
    pub(super) membership: Option<Membership>,
    /// The member list that the driver persists across restarts.
    pub(super) disk: Vec<PersistedMember>,
    /// The number of starts, so that responses to a previous process are not delivered to the next.
    starts: u64,
    paused_until: MonotonicTime,
    held_until: MonotonicTime,
}

#[derive(Clone, Debug)]
enum Delivery {
    Datagram { from: usize, to: SocketAddr, bytes: Vec<u8> },
    Request { from: usize, starts: u64, exchange: ExchangeId, to: SocketAddr, bytes: Vec<u8> },
    Response { from: usize, to: usize, starts: u64, exchange: ExchangeId, bytes: Vec<u8> },
    Failed { to: usize, starts: u64, exchange: ExchangeId },
}

#[derive(Debug)]
pub(super) struct SimCluster {
    pub(super) now: MonotonicTime,
    pub(super) hosts: Vec<Host>,
    /// The events of all nodes in order, each with its time and host.
    pub(super) events: Vec<(MonotonicTime, usize, MembershipEvent)>,
    pub(super) datagrams: u64,
    pub(super) exchanges: u64,
    /// The total size of all exchange requests, in bytes.
    pub(super) exchange_bytes: u64,
    loss: f64,
    /// The directed links that drop all traffic.
    blocked: BTreeSet<(usize, usize)>,
    in_flight: BTreeMap<(MonotonicTime, u64), Delivery>,
    /// All messages so far, if recording is enabled.
    recorded: Option<Vec<Delivery>>,
    /// The requests that were delivered but not answered yet, each with the requester's host, start count and
    /// exchange id.
    pending_requests: BTreeMap<ExchangeId, (usize, u64, ExchangeId)>,
    last_id: u64,
    rng: StdRng,
}

impl SimCluster {
    /// Creates the hosts `m0`, `m1`, ..., with no nodes running.
    pub(super) fn new(hosts: usize, loss: f64, seed: u64) -> Self {
        Self {
            now: MonotonicTime::ORIGIN,
            hosts: (0..hosts).map(host).collect(),
            events: Vec::new(),
            datagrams: 0,
            exchanges: 0,
            exchange_bytes: 0,
            loss,
            blocked: BTreeSet::new(),
            in_flight: BTreeMap::new(),
            recorded: None,
            pending_requests: BTreeMap::new(),
            last_id: 0,
            rng: StdRng::seed_from_u64(seed),
        }
    }

    /// Starts recording messages for [`SimCluster::replay`].
    pub(super) fn start_recording(&mut self) {
        self.recorded = Some(Vec::new());
    }

    /// Delivers all recorded messages again, to their original recipients and in their original order, spread
    /// over `span`. Returns the number of messages.
    pub(super) fn replay(&mut self, span: Duration) -> usize {
        let recorded = self.recorded.take().unwrap_or_default();
        let count = recorded.len();
        for (number, mut delivery) in (0..).zip(recorded) {
            // Responses go to the process that runs on the host now.
            match &mut delivery {
                Delivery::Request { from: host, starts, .. }
                | Delivery::Response { to: host, starts, .. }
                | Delivery::Failed { to: host, starts, .. } => *starts = self.hosts[*host].starts,
                Delivery::Datagram { .. } => {}
            }
            let share = f64::from(number) / count as f64;
            self.schedule(self.now + span.mul_f64(share), delivery);
        }
        count
    }

    /// Returns a converged cluster in which all nodes have joined through the first.
    pub(super) fn converged(hosts: usize, loss: f64, seed: u64) -> Self {
        let mut cluster = Self::new(hosts, loss, seed);
        for host in 0..hosts {
            cluster.start(host, &[0]);
        }
        cluster.run(SECOND * 5);
        assert!(cluster.has_converged(), "seed {seed}: {}", cluster.describe_views());
        cluster.events.clear();
        cluster
    }

    pub(super) fn start(&mut self, host: usize, seeds: &[usize]) {
        let seeds = seeds.iter().map(|seed| self.hosts[*seed].record.address).collect();
        let Host { record, parameters, disk, .. } = &self.hosts[host];
        let config = Config::default().validate().unwrap();
        let mut membership = Membership::new(
            config,
            record.clone(),
            parameters.clone(),
            disk.clone(),
            self.rng.random(),
            self.now,
        )
        .unwrap();
        membership.handle(self.now, SwimInput::Join { seeds }).unwrap();
        self.hosts[host].starts += 1;
        self.hosts[host].membership = Some(membership);
        self.drain(host);
    }

    /// Stops a node without notifying its peers. Its member list is saved to the disk.
    pub(super) fn crash(&mut self, host: usize) {
        let membership = self.hosts[host].membership.take().expect("it runs");
        let others = membership.members().filter(|member| member.id() != membership.id());
        self.hosts[host].disk = others.map(crate::swim::Member::to_persisted).collect();
    }

    /// Restarts a node from its disk, with the next generation and another gossip port.
    pub(super) fn restart(&mut self, host: usize, seeds: &[usize]) {
        let record = &mut self.hosts[host].record;
        record.generation = Generation::new(record.generation.get() + 1).unwrap();
        record.gossip.set_port(record.gossip.port() + 1);
        self.start(host, seeds);
    }

    pub(super) fn leave(&mut self, host: usize) {
        self.with_node(host, |membership, now| membership.handle(now, SwimInput::Leave).unwrap());
        self.crash(host);
    }

    /// Makes a node announce its failure and stop.
    pub(super) fn fail(&mut self, host: usize) {
        self.with_node(host, |membership, now| membership.handle(now, SwimInput::Fail).unwrap());
        self.crash(host);
    }

    /// Suspends a node's process. Incoming messages are delayed until it resumes.
    pub(super) fn pause(&mut self, host: usize, span: Duration) {
        self.hosts[host].paused_until = self.now + span;
    }

    /// Delays all messages to and from the host, while its timers keep running.
    pub(super) fn hold(&mut self, host: usize, span: Duration) {
        self.hosts[host].held_until = self.now + span;
    }

    /// Reports a client request to each running node.
    pub(super) fn serve_clients(&mut self) {
        for host in self.running().collect::<Vec<_>>() {
            self.with_node(host, |membership, now| {
                membership.handle(now, SwimInput::ClientActivity { at: now }).unwrap()
            });
        }
    }

    /// Blocks all links between the two groups.
    pub(super) fn partition(&mut self, one: &[usize], other: &[usize]) {
        for from in one {
            for to in other {
                self.blocked.extend([(*from, *to), (*to, *from)]);
            }
        }
    }

    /// Blocks one direction of one link.
    pub(super) fn block(&mut self, from: usize, to: usize) {
        self.blocked.insert((from, to));
    }

    pub(super) fn heal(&mut self) {
        self.blocked.clear();
    }

    pub(super) fn run(&mut self, span: Duration) {
        let end = self.now + span;
        while self.step(end) {}
        self.now = end;
    }

    /// Runs until `condition` holds, and returns the elapsed time. Panics if that takes longer than `limit`.
    pub(super) fn run_until(&mut self, limit: Duration, condition: impl Fn(&Self) -> bool) -> Duration {
        let begin = self.now;
        while !condition(self) {
            assert!(self.step(begin + limit), "not within {limit:?}: {}", self.describe_views());
        }
        self.now.since(begin)
    }

    pub(super) fn node(&self, host: usize) -> &Membership {
        self.hosts[host].membership.as_ref().expect("it runs")
    }

    /// Returns the state of the node on `other`, as seen by the node on `host`.
    pub(super) fn state(&self, host: usize, other: usize) -> Option<MemberState> {
        let member = self.node(host).member(self.hosts[other].record.id())?;
        Some(member.state())
    }

    /// Returns true if every running node sees every running node as alive, with its current record.
    pub(super) fn has_converged(&self) -> bool {
        self.running().all(|host| {
            self.running().all(|other| {
                let known = self.node(host).member(self.hosts[other].record.id());
                known.is_some_and(|known| {
                    known.state() == MemberState::Alive && known.record() == self.node(other).me().record()
                })
            })
        })
    }

    pub(super) fn all_see(&self, subject: usize, state: MemberState) -> bool {
        self.running().filter(|host| *host != subject).all(|host| self.state(host, subject) == Some(state))
    }

    pub(super) fn running(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.hosts.len()).filter(|host| self.hosts[*host].membership.is_some())
    }

    pub(super) fn count_events(&self, condition: impl Fn(&MembershipEvent) -> bool) -> usize {
        self.events.iter().filter(|(_, _, event)| condition(event)).count()
    }

    /// Calls `act` on a running node, and then processes the node's outputs.
    pub(super) fn with_node<T>(
        &mut self,
        host: usize,
        act: impl FnOnce(&mut Membership, MonotonicTime) -> T,
    ) -> T {
        let result = act(self.hosts[host].membership.as_mut().expect("it runs"), self.now);
        self.drain(host);
        result
    }

    pub(super) fn describe_views(&self) -> String {
        let mut views = format!("at {}", self.now);
        for host in self.running() {
            let view: Vec<String> = self
                .node(host)
                .members()
                .filter(|member| member.state() != MemberState::Alive)
                .map(|member| format!("{}={} {}", member.name(), member.state(), member.incarnation()))
                .collect();
            let known = self.node(host).members().count();
            views.push_str(&format!("\nm{host} knows {known}: {}", view.join(", ")));
        }
        views
    }

    /// Processes the next timer or delivery that is due by `end`. Returns false if there is none.
    fn step(&mut self, end: MonotonicTime) -> bool {
        let delivery = self.in_flight.first_key_value().map(|((at, _), _)| *at);
        let deadline = self
            .running()
            .filter_map(|host| {
                let deadline = self.node(host).deadline()?;
                Some((deadline.max(self.hosts[host].paused_until), host))
            })
            .min();
        let next = delivery.into_iter().chain(deadline.map(|(at, _)| at)).min();
        let Some(next) = next.filter(|at| *at <= end) else { return false };
        self.now = self.now.max(next);
        match deadline {
            Some((at, host)) if delivery.is_none_or(|delivery| at <= delivery) => {
                self.with_node(host, Membership::handle_deadline);
            }
            _ => {
                let (_, delivery) = self.in_flight.pop_first().expect("a delivery is due");
                self.deliver(delivery);
            }
        }
        true
    }

    fn deliver(&mut self, delivery: Delivery) {
        let target = match &delivery {
            Delivery::Datagram { from, to, .. } => self.listening(*from, *to),
            Delivery::Request { from, to, .. } => self.listening(*from, *to),
            Delivery::Response { from, to, starts, .. } => {
                (!self.blocked.contains(&(*from, *to)) && self.hosts[*to].starts == *starts).then_some(*to)
            }
            Delivery::Failed { to, starts, .. } => (self.hosts[*to].starts == *starts).then_some(*to),
        };
        let target = target.filter(|host| self.hosts[*host].membership.is_some());
        let wait = target.map(|host| self.hosts[host].paused_until.max(self.hosts[host].held_until));
        if let Some(until) = wait.filter(|until| *until > self.now) {
            return self.schedule(until, delivery);
        }
        match (delivery, target) {
            (Delivery::Datagram { from, bytes, .. }, Some(host)) => {
                let from = self.hosts[from].record.gossip;
                self.with_node(host, |membership, now| {
                    membership.handle(now, SwimInput::Datagram { from, bytes: &bytes }).ok()
                });
            }
            (Delivery::Request { from, starts, exchange, bytes, .. }, Some(host)) => {
                self.last_id += 1;
                let number = ExchangeId(self.last_id);
                let source = self.hosts[from].record.address;
                self.pending_requests.insert(number, (from, starts, exchange));
                self.with_node(host, |membership, now| {
                    membership
                        .handle(now, SwimInput::Request { exchange: number, from: source, bytes: &bytes })
                        .ok()
                });
                if let Some((to, starts, exchange)) = self.pending_requests.remove(&number) {
                    self.schedule(self.now, Delivery::Failed { to, starts, exchange });
                }
            }
            (Delivery::Response { exchange, bytes, .. }, Some(host)) => {
                self.with_node(host, |membership, now| {
                    membership.handle(now, SwimInput::Response { exchange, bytes: &bytes }).ok()
                });
            }
            (Delivery::Failed { exchange, .. }, Some(host)) => {
                self.with_node(host, |membership, now| {
                    membership.handle(now, SwimInput::Failed { exchange }).unwrap()
                });
            }
            (Delivery::Request { from, starts, exchange, .. }, None) => {
                self.schedule(self.now + DIAL_TIMEOUT, Delivery::Failed { to: from, starts, exchange });
            }
            (Delivery::Datagram { .. } | Delivery::Response { .. } | Delivery::Failed { .. }, None) => {}
        }
    }

    fn drain(&mut self, host: usize) {
        while let Some(output) = self.hosts[host].membership.as_mut().and_then(Membership::poll) {
            match output {
                SwimOutput::Datagram { to, bytes } => {
                    assert!(bytes.len() <= DATAGRAM_BYTES_MAX);
                    self.datagrams += 1;
                    if !self.rng.random_bool(self.loss) {
                        let at = self.departure_time(host) + self.latency();
                        self.schedule(at, Delivery::Datagram { from: host, to, bytes });
                    }
                }
                SwimOutput::Open { exchange, to, bytes } => {
                    self.exchanges += 1;
                    self.exchange_bytes += bytes.len() as u64;
                    let at = self.departure_time(host) + self.stream_latency();
                    let starts = self.hosts[host].starts;
                    self.schedule(at, Delivery::Request { from: host, starts, exchange, to, bytes });
                }
                SwimOutput::Reply { exchange, bytes } => {
                    let (to, starts, exchange) =
                        self.pending_requests.remove(&exchange).expect("it was asked, once");
                    let at = self.departure_time(host) + self.stream_latency();
                    self.schedule(at, Delivery::Response { from: host, to, starts, exchange, bytes });
                }
                SwimOutput::Event(event) => self.events.push((self.now, host, event)),
            }
        }
    }

    /// Returns the time at which a message that the host sends now enters the network.
    fn departure_time(&self, host: usize) -> MonotonicTime {
        self.now.max(self.hosts[host].held_until)
    }

    fn schedule(&mut self, at: MonotonicTime, delivery: Delivery) {
        self.last_id += 1;
        if let Some(recorded) = &mut self.recorded {
            recorded.push(delivery.clone());
        }
        self.in_flight.insert((at, self.last_id), delivery);
    }

    fn listening(&self, from: usize, to: SocketAddr) -> Option<usize> {
        self.running().find(|host| {
            let record = &self.hosts[*host].record;
            (record.address == to || record.gossip == to) && !self.blocked.contains(&(from, *host))
        })
    }

    fn latency(&mut self) -> Duration {
        Duration::from_micros(self.rng.random_range(1_000..5_000))
    }

    fn stream_latency(&mut self) -> Duration {
        let mut latency = self.latency();
        while self.rng.random_bool(self.loss) {
            latency += RETRANSMISSION;
        }
        latency
    }
}

fn host(number: usize) -> Host {
    let octet = u8::try_from(number % 250).unwrap();
    let address =
        |port: u16| SocketAddr::from(([10, u8::try_from(number / 250).unwrap(), 0, octet + 1], port));
    let record = MemberRecord {
        name: Name::new(format!("m{number}")).unwrap(),
        directory_id: number as u64,
        generation: Generation::new(1).unwrap(),
        revision: 0,
        address: address(7_000),
        gossip: address(8_000),
        tokens: Tokens::default(),
        version: "test".to_owned(),
    };
    Host {
        record,
        parameters: parameters(),
        membership: None,
        disk: Vec::new(),
        starts: 0,
        paused_until: MonotonicTime::ORIGIN,
        held_until: MonotonicTime::ORIGIN,
    }
}
