//! The adapter that runs chinwag's SWIM implementation in the benchmark simulator.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use chinwag_membership::{
    ClusterParameters, Config, ExchangeId, Generation, KeySpace, Member, MemberIncarnation, MemberRecord,
    Membership, MembershipEvent, MonotonicTime, Name, Partitioner, Partitions, ReplicationFactor, SwimInput,
    SwimOutput, Tokens, ValidatedConfig,
};

use crate::subject::{Effects, Host, Micros, Packet, Subject, ViewChange};

const FIRST_ADDRESS: u32 = 0x0a00_0000;

pub(crate) struct ChinwagSetup {
    config: ValidatedConfig,
    parameters: ClusterParameters,
    /// The member list of a converged cluster.
    members: Vec<Member>,
}

pub(crate) struct Chinwag {
    membership: Membership,
    /// The requester's host and exchange id for the request that is being handled.
    pending_requests: BTreeMap<ExchangeId, (Host, u64)>,
    requests: u64,
}

impl Subject for Chinwag {
    type Setup = ChinwagSetup;

    const NAME: &'static str = "chinwag";

    fn setup(members: usize) -> ChinwagSetup {
        let config = Config::default().validate().expect("the default settings are in range");
        let parameters = ClusterParameters {
            partitions: Partitions::default(),
            partitioner: Partitioner::Md5,
            key_space: KeySpace::Bytes,
            initial_n: ReplicationFactor::default(),
        };
        let hosts = 0..Host::try_from(members).expect("the member count is in range");
        let members = hosts
            .map(|host| {
                let membership = Membership::new(
                    config.clone(),
                    record(host),
                    parameters.clone(),
                    vec![],
                    0,
                    MonotonicTime::ORIGIN,
                );
                membership.expect("the member record is valid").me().clone()
            })
            .collect();
        ChinwagSetup { config, parameters, members }
    }

    fn converged(setup: &ChinwagSetup, host: Host, members: usize, seed: u64, _: &mut Effects) -> Self {
        let others = setup.members[..members].iter().filter(|member| host_of_record(member.record()) != host);
        let membership = Membership::converged(
            setup.config.clone(),
            record(host),
            setup.parameters.clone(),
            others.cloned(),
            seed,
            MonotonicTime::ORIGIN,
        );
        Self::running(membership.expect("the member record is valid"))
    }

    fn joining(
        setup: &ChinwagSetup,
        host: Host,
        contact: Host,
        seed: u64,
        now: Micros,
        effects: &mut Effects,
    ) -> Self {
        let membership = Membership::new(
            setup.config.clone(),
            record(host),
            setup.parameters.clone(),
            vec![],
            seed,
            time(now),
        );
        let mut node = Self::running(membership.expect("the member record is valid"));
        node.feed(now, SwimInput::Join { seeds: vec![record(contact).address] }, effects);
        node
    }

    fn handle_packet(&mut self, now: Micros, from: Host, packet: Packet, effects: &mut Effects) {
        match &packet {
            Packet::Datagram(bytes) => {
                self.feed(now, SwimInput::Datagram { from: gossip_address(from), bytes }, effects);
            }
            Packet::Request(number, bytes) => {
                self.requests += 1;
                let exchange = ExchangeId(self.requests);
                self.pending_requests.insert(exchange, (from, *number));
                self.feed(now, SwimInput::Request { exchange, from: address(from, 7_000), bytes }, effects);
                self.pending_requests.remove(&exchange);
            }
            Packet::Response(number, bytes) => {
                self.feed(now, SwimInput::Response { exchange: ExchangeId(*number), bytes }, effects);
            }
        }
    }

    fn handle_client_request(&mut self, now: Micros, effects: &mut Effects) {
        self.feed(now, SwimInput::ClientActivity { at: time(now) }, effects);
    }

    fn leave(&mut self, now: Micros, effects: &mut Effects) {
        self.feed(now, SwimInput::Leave, effects);
    }

    fn deadline(&self) -> Option<Micros> {
        let at = self.membership.deadline()?.elapsed().as_nanos().div_ceil(1_000);
        Some(Micros::try_from(at).expect("the simulated time is in range"))
    }

    fn wake(&mut self, now: Micros, effects: &mut Effects) {
        self.membership.handle_deadline(time(now));
        self.drain(true, effects);
    }
}

impl Chinwag {
    fn running(membership: Membership) -> Self {
        Self { membership, pending_requests: BTreeMap::new(), requests: 0 }
    }

    fn feed(&mut self, now: Micros, input: SwimInput<'_>, effects: &mut Effects) {
        self.membership.handle(time(now), input).expect("simulated members send valid messages");
        self.drain(false, effects);
    }

    /// Converts outputs to effects. `from_timer` is true for timers: a suspicion that starts then comes from
    /// this node's own probe, and not from gossip.
    fn drain(&mut self, from_timer: bool, effects: &mut Effects) {
        while let Some(output) = self.membership.poll() {
            match output {
                SwimOutput::Datagram { to, bytes } => {
                    effects.packets.push((host(to), Packet::Datagram(bytes)));
                }
                SwimOutput::Open { exchange, to, bytes } => {
                    effects.packets.push((host(to), Packet::Request(exchange.0, bytes)));
                }
                SwimOutput::Reply { exchange, bytes } => {
                    let (to, number) = self
                        .pending_requests
                        .remove(&exchange)
                        .expect("each exchange has exactly one pending request");
                    effects.packets.push((to, Packet::Response(number, bytes)));
                }
                SwimOutput::Event(event) => effects.reports.extend(report(&event, from_timer)),
            }
        }
    }
}

fn report(event: &MembershipEvent, from_timer: bool) -> Option<ViewChange> {
    match event {
        MembershipEvent::Up { record, .. } => Some(ViewChange::Up(host_of_record(record))),
        MembershipEvent::Down(member) | MembershipEvent::Left(member) => {
            Some(ViewChange::Gone { subject: host_of_member(member), incarnation: member.incarnation.get() })
        }
        MembershipEvent::Suspect(member) if from_timer => Some(ViewChange::Suspected(host_of_member(member))),
        MembershipEvent::Suspect(_)
        | MembershipEvent::Refuted(_)
        | MembershipEvent::MetadataChanged { .. }
        | MembershipEvent::SelfAccused { .. }
        | MembershipEvent::Rejected(_)
        | MembershipEvent::NameConflict { .. }
        | MembershipEvent::AwaitingAcceptance { .. }
        | MembershipEvent::ReachedSelf { .. }
        | MembershipEvent::SeedUnreachable { .. } => None,
    }
}

/// Returns a realistic record: the generation is a start time within one day, the gossip port is ephemeral,
/// and the directory id looks random.
fn record(host: Host) -> MemberRecord {
    let scattered = u64::from(host + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    MemberRecord {
        name: Name::new(format!("m{host}")).expect("the generated name is valid"),
        directory_id: scattered,
        generation: Generation::new(1_800_000_000 + scattered % 86_400)
            .expect("the remainder is below 86,400"),
        revision: 0,
        address: address(host, 7_000),
        gossip: gossip_address(host),
        tokens: Tokens::default(),
        version: "0.0.0".to_owned(),
    }
}

fn gossip_address(host: Host) -> SocketAddr {
    let port = 32_768 + host.wrapping_mul(40_503) % 28_232;
    address(host, u16::try_from(port).expect("the port is below 61,000"))
}

fn address(host: Host, port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::from(FIRST_ADDRESS + host), port))
}

fn host(address: SocketAddr) -> Host {
    match address {
        SocketAddr::V4(address) => u32::from(*address.ip()) - FIRST_ADDRESS,
        SocketAddr::V6(_) => unreachable!("all simulated addresses are of version 4"),
    }
}

fn host_of_record(record: &MemberRecord) -> Host {
    host(record.address)
}

fn host_of_member(member: &MemberIncarnation) -> Host {
    member.name.as_str()[1..].parse().expect("a name is m and a number")
}

fn time(now: Micros) -> MonotonicTime {
    MonotonicTime::after_origin(Duration::from_micros(now))
}
