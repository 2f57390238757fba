//! Tests of one node's probe rounds: indirect probes, suspicion and local health.

use std::assert_matches;
use std::time::Duration;

use crate::identity::NodeId;
use crate::swim::tests::sim::SECOND;
use crate::swim::tests::single_node::{MILLISECOND, SingleNode};
use crate::swim::update::{ClaimedState, Update};
use crate::swim::wire::{Datagram, Message, ProbeNumber, StreamRequest, StreamResponse};
use crate::swim::{ExchangeId, MemberState, MembershipEvent, MonotonicTime, SwimInput, SwimOutput};

/// An output of the node that concerns probing.
#[derive(Debug, PartialEq)]
enum ProbeOutput {
    /// The recipient's index, and the message.
    Datagram(usize, Message),
    /// A ping over a stream.
    StreamPing(ExchangeId, NodeId),
    Suspects(String),
}

/// Converts an output, or returns `None` if it does not concern probing.
fn probe_output(node: &SingleNode, output: SwimOutput) -> Option<ProbeOutput> {
    match output {
        SwimOutput::Datagram { to, bytes } => {
            let message = Datagram::decode(&bytes, &[node.parameters_digest()]).unwrap().message;
            (message != Message::Gossip).then(|| ProbeOutput::Datagram(node.index_of(to), message))
        }
        SwimOutput::Open { exchange, bytes, .. } => match StreamRequest::decode(&bytes).unwrap() {
            StreamRequest::Ping { target, .. } => Some(ProbeOutput::StreamPing(exchange, target)),
            _ => None,
        },
        SwimOutput::Event(MembershipEvent::Suspect(member)) => {
            Some(ProbeOutput::Suspects(member.name.to_string()))
        }
        SwimOutput::Event(_) | SwimOutput::Reply { .. } => None,
    }
}

/// Advances time without responding, and returns the probe outputs.
fn run(node: &mut SingleNode, span: Duration) -> Vec<(MonotonicTime, ProbeOutput)> {
    let mut all = Vec::new();
    node.run(span, |node, output| all.extend(probe_output(node, output).map(|probe| (node.now, probe))));
    all
}

/// Advances time until the next probe, and returns its time, sequence number and target.
fn next_probe(node: &mut SingleNode) -> (MonotonicTime, ProbeNumber, usize) {
    for _ in 0..20_000 {
        for (at, output) in run(node, MILLISECOND) {
            if let ProbeOutput::Datagram(target, Message::Ping { seq, .. }) = output {
                return (at, seq, target);
            }
        }
    }
    unreachable!("a member with others probes for ever")
}

#[test]
fn ack_ends_probe_round() {
    let mut node = SingleNode::new(5, 6);
    let (_, seq, target) = next_probe(&mut node);
    node.receive(target, Message::Ack { seq }, &[]);
    assert_eq!(run(&mut node, MILLISECOND * 950), [], "nobody is asked for help, and no stream is opened");
    assert_eq!((node.state(target), node.membership.health()), (Some(MemberState::Alive), 0));
}

#[test]
fn failed_probe_tries_indirect_probes_then_stream_ping_then_suspects() {
    let mut node = SingleNode::new(9, 10);
    let (begin, seq, target) = next_probe(&mut node);
    // A suspected member is not used as a helper.
    let suspect = target % 9 + 1;
    let claim = ClaimedState::Suspect { by: NodeId(1) };
    node.receive(target, Message::Gossip, &[Update { claim, ..node.members[suspect].update }]);
    let mut round = run(&mut node, SECOND).into_iter().filter(|(at, _)| *at > begin + MILLISECOND);
    let target_id = node.members[target].id();
    for _ in 0..3 {
        let (at, output) = round.next().unwrap();
        assert_eq!(at, begin + MILLISECOND * 500);
        let ProbeOutput::Datagram(helper, message) = output else { panic!("{output:?}") };
        assert_eq!(message, Message::IndirectPing { seq, target: target_id });
        assert!(helper != target && helper != suspect, "{helper}");
    }
    let (at, output) = round.next().unwrap();
    assert_matches!(output, ProbeOutput::StreamPing(_, id) if id == target_id);
    assert_eq!(at, begin + MILLISECOND * 550);
    let (at, output) = round.next().unwrap();
    assert_eq!((at, output), (begin + SECOND, ProbeOutput::Suspects(format!("m{target}"))));
}

#[test]
fn stream_ping_counts_only_response_from_target() {
    for (has_name, has_directory) in [(true, true), (false, true), (true, false)] {
        let mut node = SingleNode::new(5, 6);
        let (_, _, target) = next_probe(&mut node);
        let (exchange, id) = run(&mut node, MILLISECOND * 600)
            .into_iter()
            .find_map(|(_, output)| {
                if let ProbeOutput::StreamPing(exchange, id) = output { Some((exchange, id)) } else { None }
            })
            .expect("a stream is opened");
        let mut pong = node.membership.member(id).unwrap().record().process_id();
        pong.id = if has_name { id } else { NodeId(7) };
        pong.directory_id += u64::from(!has_directory);
        node.respond(exchange, &StreamResponse::Pong(pong));
        run(&mut node, SECOND / 2);
        let expected = if has_name && has_directory { MemberState::Alive } else { MemberState::Suspect };
        assert_eq!(node.state(target), Some(expected));
    }
}

#[test]
fn missing_nacks_degrade_local_health() {
    // In a small cluster, a single nack prevents any penalty.
    let few = [(0, 3), (1, 0), (3, 0)].map(|(nacks, health)| (5, nacks, health));
    let many = [(0, 3), (1, 2), (2, 1), (3, 0)].map(|(nacks, health)| (10, nacks, health));
    for (members, nacks, health) in few.into_iter().chain(many) {
        let mut node = SingleNode::new(members - 1, members);
        let (begin, seq, _) = next_probe(&mut node);
        let helpers: Vec<usize> = run(&mut node, MILLISECOND * 900)
            .into_iter()
            .filter_map(|(_, output)| match output {
                ProbeOutput::Datagram(helper, Message::IndirectPing { .. }) => Some(helper),
                _ => None,
            })
            .collect();
        assert_eq!(helpers.len(), 3);
        for helper in &helpers[..nacks] {
            node.receive(*helper, Message::Nack { seq }, &[]);
        }
        let (next, ..) = next_probe(&mut node);
        assert_eq!((node.membership.health(), next), (health, begin + SECOND), "{nacks} nacks");
    }
}

#[test]
fn poor_health_lengthens_rounds_until_acks_restore_it() {
    let mut node = SingleNode::new(9, 10);
    let mut gaps = Vec::new();
    let mut last = next_probe(&mut node).0;
    for _ in 0..4 {
        let (at, ..) = next_probe(&mut node);
        gaps.push(at.since(last));
        last = at;
    }
    // Each round has three silent helpers, and the score is capped at 7.
    assert_eq!(gaps, [1, 4, 7, 8].map(|intervals| SECOND * intervals));
    assert_eq!(node.membership.health(), 7);
    for health in (0..7).rev() {
        let (_, seq, target) = next_probe(&mut node);
        node.receive(target, Message::Ack { seq }, &[]);
        assert_eq!(node.membership.health(), health);
    }
}

#[test]
fn failed_round_without_helpers_degrades_health_by_one() {
    let mut node = SingleNode::new(1, 2);
    next_probe(&mut node);
    run(&mut node, SECOND);
    assert_eq!((node.membership.health(), node.state(1)), (1, Some(MemberState::Suspect)));
}

const PEER_SEQ: ProbeNumber = ProbeNumber(7);

/// Has peer 1 request an indirect probe of peer 2, and returns the sequence number of the ping that the node
/// sends.
fn relay(node: &mut SingleNode) -> ProbeNumber {
    node.receive(1, Message::IndirectPing { seq: PEER_SEQ, target: node.members[2].id() }, &[]);
    let outputs = run(node, Duration::ZERO);
    let [(_, ProbeOutput::Datagram(2, Message::Ping { seq, .. }))] = outputs[..] else {
        panic!("{outputs:?}")
    };
    seq
}

#[test]
fn removed_node_that_still_probes_learns_it_has_left() {
    let mut node = SingleNode::new(5, 6);
    let down = Update { claim: ClaimedState::Down, ..node.members[3].update };
    node.receive(1, Message::Gossip, &[down]);
    node.membership.handle(node.now, SwimInput::MemberRemoved(down.subject)).unwrap();

    // The ack carries the update even after it has left the gossip queue.
    for _ in 0..100 {
        while node.membership.poll().is_some() {}
        node.receive(3, Message::Ping { seq: PEER_SEQ, target: node.membership.id().into() }, &[]);
        let Some(SwimOutput::Datagram { bytes, .. }) = node.membership.poll() else { panic!("no answer") };
        let updates = Datagram::decode(&bytes, &[node.parameters_digest()]).unwrap().updates;
        assert!(updates.contains(&Update { claim: ClaimedState::Left, ..down }), "{updates:?}");
    }
}

#[test]
fn a_node_that_suspects_an_earlier_generation_is_told_of_the_current_one() {
    let mut node = SingleNode::new(5, 6);
    let earlier = node.members[0].update;
    node.receive(1, Message::Gossip, &[Update { claim: ClaimedState::Left, ..earlier }]);
    let suspicion = Update { claim: ClaimedState::Suspect { by: node.members[3].id() }, ..earlier };

    // There are more probes than retransmissions of the new generation's first announcement.
    for _ in 0..100 {
        while node.membership.poll().is_some() {}
        node.receive(3, Message::Ping { seq: PEER_SEQ, target: node.membership.id().into() }, &[suspicion]);
        let Some(SwimOutput::Datagram { bytes, .. }) = node.membership.poll() else { panic!("no response") };
        let updates = Datagram::decode(&bytes, &[node.parameters_digest()]).unwrap().updates;
        let is_current = |update: &Update| {
            update.subject == earlier.subject && update.record_version > earlier.record_version
        };
        assert!(updates.iter().any(is_current), "{updates:?}");
    }
}

#[test]
fn helper_relays_ack() {
    let mut node = SingleNode::new(5, 6);
    let seq = relay(&mut node);
    node.receive(2, Message::Ack { seq }, &[]);
    assert_eq!(
        run(&mut node, Duration::ZERO),
        [(node.now, ProbeOutput::Datagram(1, Message::Ack { seq: PEER_SEQ }))]
    );
    let later = run(&mut node, MILLISECOND * 450);
    let nack = |(_, output): &(MonotonicTime, ProbeOutput)| {
        matches!(output, ProbeOutput::Datagram(_, Message::Nack { .. }))
    };
    assert!(!later.iter().any(nack), "{later:?}");
}

#[test]
fn helper_sends_nack_before_round_ends() {
    let mut node = SingleNode::new(5, 6);
    relay(&mut node);
    let begin = node.now;
    let nacks: Vec<(MonotonicTime, ProbeOutput)> = run(&mut node, SECOND / 2)
        .into_iter()
        .filter(|(_, output)| matches!(output, ProbeOutput::Datagram(_, Message::Nack { .. })))
        .collect();
    let nack = ProbeOutput::Datagram(1, Message::Nack { seq: PEER_SEQ });
    assert_eq!(nacks, [(begin + MILLISECOND * 400, nack)]);
}

#[test]
fn helper_nacks_unknown_target_immediately() {
    let mut node = SingleNode::new(5, 7);
    node.receive(1, Message::IndirectPing { seq: PEER_SEQ, target: node.members[6].id() }, &[]);
    let nack = ProbeOutput::Datagram(1, Message::Nack { seq: PEER_SEQ });
    assert_eq!(run(&mut node, Duration::ZERO), [(node.now, nack)]);
}

#[test]
fn indirect_probes_in_flight_are_limited() {
    let mut node = SingleNode::new(5, 6);
    let mut probes = 0;
    for seq in (0..1_000).map(ProbeNumber) {
        node.receive(1, Message::IndirectPing { seq, target: node.members[2].id() }, &[]);
        probes += run(&mut node, Duration::ZERO).len();
    }
    assert_eq!(probes, 256);
}
