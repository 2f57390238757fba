//! Tests with malformed, forged and replayed messages, which must be rejected or refuted without harm.

use std::assert_matches;
use std::net::SocketAddr;

use proptest::collection::vec;
use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};

use crate::identity::NodeId;
use crate::swim::event::SwimInput;
use crate::swim::record::{Generation, Incarnation};
use crate::swim::tests::sim::{SECOND, SimCluster};
use crate::swim::update::{ClaimedState, Update};
use crate::swim::wire::{
    Datagram, DatagramWriter, Message, ProbeNumber, StreamRequest, SyncRequest, WireError,
};
use crate::swim::{ExchangeId, MemberRecord, MemberState, MembershipEvent, SwimOutput};

fn gossip(cluster: &mut SimCluster, to: usize, updates: &[Update]) -> Result<(), WireError> {
    let mut writer = DatagramWriter::new(cluster.hosts[to].parameters.digest(), NodeId(1), Message::Gossip);
    assert!(updates.iter().all(|update| writer.push(update)));
    let bytes = writer.finish();
    let from = SocketAddr::from(([10, 9, 9, 9], 9));
    cluster
        .with_node(to, |membership, now| membership.handle(now, SwimInput::Datagram { from, bytes: &bytes }))
}

#[test]
fn forged_maximum_incarnation_is_overridden() {
    for claim in
        [ClaimedState::Down, ClaimedState::Suspect { by: NodeId(1) }, ClaimedState::Alive, ClaimedState::Left]
    {
        let mut cluster = SimCluster::converged(4, 0.0, 1);
        let victim = cluster.node(3).me().update;
        gossip(&mut cluster, 0, &[Update { incarnation: Incarnation::MAX, claim, ..victim }]).unwrap();
        cluster.run(SECOND * 20);
        assert!(cluster.has_converged(), "{claim:?}: {}", cluster.describe_views());
        // A real crash is still detected.
        cluster.crash(3);
        cluster.run_until(SECOND * 20, |cluster| cluster.all_see(3, MemberState::Down));
    }
}

#[test]
fn update_for_nonexistent_record_has_no_effect() {
    let mut cluster = SimCluster::converged(4, 0.0, 1);
    let mut forged = cluster.node(3).me().update;
    forged.record_version.generation = Generation::MAX;
    let unknown = Update { subject: NodeId(4), ..forged };
    for host in 0..4 {
        gossip(&mut cluster, host, &[forged, unknown]).unwrap();
    }
    cluster.run(SECOND * 30);
    assert!(cluster.has_converged(), "{}", cluster.describe_views());
    assert_eq!(cluster.events, []);
}

#[test]
fn gossip_of_another_cluster_is_dropped_and_counted() {
    let mut cluster = SimCluster::converged(2, 0.0, 1);
    let bytes = DatagramWriter::new(1, NodeId(1), Message::Gossip).finish();
    let from = SocketAddr::from(([10, 9, 9, 9], 9));
    let result = cluster
        .with_node(0, |membership, now| membership.handle(now, SwimInput::Datagram { from, bytes: &bytes }));
    assert_eq!(result, Err(WireError::ParameterMismatch));
    assert_eq!(cluster.node(0).counters().foreign, 1);
}

#[test]
fn misdirected_ping_is_not_acked() {
    let mut cluster = SimCluster::converged(2, 0.0, 1);
    let message = Message::Ping { seq: ProbeNumber(1), target: NodeId(77).into() };
    let bytes = DatagramWriter::new(cluster.hosts[0].parameters.digest(), NodeId(1), message).finish();
    let sent = cluster.datagrams;
    let from = SocketAddr::from(([10, 9, 9, 9], 9));
    cluster
        .with_node(0, |membership, now| membership.handle(now, SwimInput::Datagram { from, bytes: &bytes }))
        .unwrap();
    assert_eq!((cluster.datagrams, cluster.node(0).counters().misdirected), (sent, 1));
}

#[test]
fn ack_carries_refutation_that_sender_missed() {
    let mut cluster = SimCluster::converged(4, 0.0, 1);
    let suspicion = Update { claim: ClaimedState::Suspect { by: NodeId(1) }, ..cluster.node(3).me().update };
    gossip(&mut cluster, 3, &[suspicion]).unwrap();
    // All nodes receive the refutation, and it leaves the gossip queues.
    cluster.run(SECOND * 30);
    let parameters_digest = cluster.hosts[3].parameters.digest();
    let from = SocketAddr::from(([10, 9, 9, 9], 9));
    let message = Message::Ping { seq: ProbeNumber(1), target: suspicion.subject.into() };
    let mut probe = DatagramWriter::new(parameters_digest, NodeId(1), message);
    assert!(probe.push(&suspicion));
    let bytes = probe.finish();
    let sent = cluster.with_node(3, |membership, now| {
        membership.handle(now, SwimInput::Datagram { from, bytes: &bytes }).unwrap();
        std::iter::from_fn(|| membership.poll()).collect::<Vec<_>>()
    });
    let ack = sent.iter().find_map(|output| match output {
        SwimOutput::Datagram { to, bytes } if *to == from => {
            Some(Datagram::decode(bytes, &[parameters_digest]).unwrap())
        }
        _ => None,
    });
    let updates = ack.expect("a probe is answered").updates;
    let refutes = |update: &Update| update.claim == ClaimedState::Alive && update.overrides(&suspicion);
    assert!(updates.iter().any(refutes), "{updates:?}");
}

#[test]
fn unexpected_response_is_counted() {
    let mut cluster = SimCluster::converged(2, 0.0, 1);
    let exchange = ExchangeId(1 << 40);
    cluster
        .with_node(0, |membership, now| {
            membership.handle(now, SwimInput::Response { exchange, bytes: &[1, 2, 3] })
        })
        .unwrap();
    assert_eq!(cluster.node(0).counters().unexpected, 1);
}

proptest! {
    #[test]
    fn arbitrary_bytes_do_not_break_a_node(bytes in vec(any::<u8>(), 0..200), datagram in any::<bool>(), genuine in any::<bool>()) {
        let mut cluster = SimCluster::new(1, 0.0, 1);
        cluster.start(0, &[]);
        let mut bytes = bytes;
        if genuine {
            let empty = DatagramWriter::new(cluster.hosts[0].parameters.digest(), NodeId(1), Message::Gossip).finish();
            bytes.splice(0..0, empty);
        }
        let from = SocketAddr::from(([10, 9, 9, 9], 9));
        cluster.with_node(0, |membership, now| {
            drop(if datagram {
                membership.handle(now, SwimInput::Datagram { from, bytes: &bytes })
            } else {
                membership.handle(now, SwimInput::Response { exchange: ExchangeId(1), bytes: &bytes })
            });
        });
        cluster.run(SECOND);
        prop_assert!(!cluster.events.iter().any(|(_, _, event)| matches!(event, MembershipEvent::Rejected(_))));
    }
}

fn send_request(cluster: &mut SimCluster, to: usize, bytes: &[u8]) -> Result<(), WireError> {
    let from = cluster.hosts[0].record.address;
    cluster.with_node(to, |membership, now| {
        membership.handle(now, SwimInput::Request { exchange: ExchangeId(1 << 40), from, bytes })
    })
}

/// Returns the encoded push/pull request with which host `host` joins.
pub(super) fn join_request(host: usize) -> Vec<u8> {
    let mut cluster = SimCluster::new(host + 1, 0.0, 1);
    cluster.start(host, &[]);
    let me = cluster.node(host).me();
    let record = MemberRecord::clone(me.record());
    let updates = vec![me.update];
    let parameters = cluster.hosts[host].parameters.clone();
    StreamRequest::Sync(SyncRequest { parameters, cluster_size: 1, reserved: false, record, updates })
        .encode()
}

#[test]
fn rejected_messages_are_counted_by_reason() {
    let mut cluster = SimCluster::converged(3, 0.0, 1);
    let parameters_digest = cluster.hosts[0].parameters.digest();
    let genuine = join_request(3);

    let huge_incarnation = {
        let mut writer = DatagramWriter::new(parameters_digest, NodeId(1), Message::Gossip);
        assert!(writer.push(&cluster.node(2).me().update));
        let mut bytes = writer.finish();
        // The incarnation is encoded just before the claim.
        let at = bytes.len() - 2;
        bytes.splice(at..=at, [0xff; 9].into_iter().chain([0x01]));
        bytes
    };
    let from = SocketAddr::from(([10, 9, 9, 9], 9));
    let result = cluster.with_node(0, |membership, now| {
        membership.handle(now, SwimInput::Datagram { from, bytes: &huge_incarnation })
    });
    assert_matches!(result, Err(WireError::OutOfRange(_)));

    let huge_name = {
        let at = genuine.windows(2).position(|window| window == b"m3").unwrap();
        let mut bytes = genuine.clone();
        // A varint length of 2^20, followed by that many letters.
        bytes
            .splice(at - 1..at + 2, [0x80, 0x80, 0x40].into_iter().chain(std::iter::repeat_n(b'x', 1 << 20)));
        bytes
    };
    assert_matches!(send_request(&mut cluster, 0, &huge_name), Err(WireError::OutOfRange(_)));

    let entries =
        |count: usize| StreamRequest::Fetch { parameters_digest, members: vec![NodeId(1); count] }.encode();
    assert_matches!(send_request(&mut cluster, 0, &entries(100_000)), Err(WireError::OutOfRange(_)));
    assert_matches!(send_request(&mut cluster, 0, &entries(1_000_000)), Err(WireError::TooLong(_)));

    for length in 0..genuine.len() {
        assert!(send_request(&mut cluster, 0, &genuine[..length]).is_err(), "cut off at {length}");
    }
    let counters = cluster.node(0).counters();
    assert_eq!((counters.out_of_range, counters.oversized), (3, 1));
    assert_eq!(counters.malformed, genuine.len() as u64);
    cluster.run(SECOND * 20);
    assert!(cluster.has_converged() && cluster.events.is_empty(), "{:?}", cluster.events);
}

#[test]
fn replayed_updates_are_counted_as_stale() {
    let mut cluster = SimCluster::converged(4, 0.0, 1);
    let mut old = cluster.node(3).me().update;
    old.claim = ClaimedState::Suspect { by: NodeId(1) };
    gossip(&mut cluster, 0, &[old]).unwrap();
    cluster.run(SECOND * 2);
    assert!(
        cluster.has_converged() && cluster.node(3).me().incarnation().get() == 1,
        "{}",
        cluster.describe_views()
    );
    cluster.events.clear();
    let before = cluster.node(0).counters().stale;
    for claim in [old.claim, ClaimedState::Down, ClaimedState::Alive] {
        gossip(&mut cluster, 0, &[Update { claim, ..old }]).unwrap();
    }
    assert_eq!(cluster.node(0).counters().stale, before + 3);
    cluster.run(SECOND * 20);
    assert_eq!(cluster.events, []);
}

#[test]
fn unexpected_ack_is_counted() {
    let mut cluster = SimCluster::converged(2, 0.0, 1);
    let ack = Message::Ack { seq: ProbeNumber(1) };
    let bytes = DatagramWriter::new(cluster.hosts[0].parameters.digest(), NodeId(1), ack).finish();
    let from = SocketAddr::from(([10, 9, 9, 9], 9));
    let before = cluster.node(0).counters().unexpected;
    cluster
        .with_node(0, |membership, now| membership.handle(now, SwimInput::Datagram { from, bytes: &bytes }))
        .unwrap();
    assert_eq!(cluster.node(0).counters().unexpected, before + 1);
}

proptest! {
    #[test]
    fn corrupt_and_replayed_messages_are_harmless(
        corruptions in vec((any::<proptest::sample::Index>(), any::<u8>(), any::<bool>()), 1..20),
        seed in 0..1_000_u64,
    ) {
        let mut cluster = SimCluster::converged(3, 0.0, seed);
        let parameters_digest = cluster.hosts[0].parameters.digest();
        let mut writer = DatagramWriter::new(parameters_digest, cluster.node(1).id(), Message::Gossip);
        for host in 0..3 {
            let update = Update { claim: ClaimedState::Suspect { by: NodeId(9) }, ..cluster.node(host).me().update };
            prop_assert!(writer.push(&update));
        }
        let datagram = writer.finish();
        let request = join_request(1);
        let from = cluster.hosts[1].record.gossip;
        for (at, byte, truncate) in corruptions {
            for genuine in [&datagram, &request] {
                let mut bytes = genuine.clone();
                let at = at.index(bytes.len());
                if truncate { bytes.truncate(at) } else { bytes[at] ^= byte }
                let exchange = ExchangeId(1 << 40);
                cluster.with_node(0, |membership, now| {
                    membership.handle(now, SwimInput::Datagram { from, bytes: &bytes }).ok();
                    membership.handle(now, SwimInput::Request { exchange, from, bytes: &bytes }).ok();
                    membership.handle(now, SwimInput::Response { exchange, bytes: &bytes }).ok();
                    // Discard the replies, which no peer is waiting for.
                    while membership.poll().is_some() {}
                });
            }
        }
        cluster.run(SECOND * 60);
        for (host, other) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            prop_assert_eq!(cluster.state(host, other), Some(MemberState::Alive), "{}", cluster.describe_views());
        }
    }
}
