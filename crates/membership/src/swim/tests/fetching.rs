//! Tests of record fetching: which peer is asked, how requests are retried, and which update applies once the
//! record arrives.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use crate::identity::NodeId;
use crate::swim::tests::invalid_input::join_request;
use crate::swim::tests::sim::SECOND;
use crate::swim::tests::single_node::{MILLISECOND, SingleNode};
use crate::swim::update::{ClaimedState, Update};
use crate::swim::wire::{Datagram, MemberListDelta, Message, StreamRequest, StreamResponse, SyncRejection};
use crate::swim::{ExchangeId, MemberState, MonotonicTime, SwimInput, SwimOutput};

/// A fetch request that the node sent.
#[derive(Debug)]
struct SentFetch {
    at: MonotonicTime,
    exchange: ExchangeId,
    peer: SocketAddr,
    members: Vec<NodeId>,
}

/// Advances time, and returns the fetch requests that the node sent. All probes are acked, and all other
/// exchanges fail.
fn run(node: &mut SingleNode, span: Duration) -> Vec<SentFetch> {
    let mut sent = Vec::new();
    node.run(span, |node, output| match output {
        SwimOutput::Open { exchange, to, bytes } => match StreamRequest::decode(&bytes).unwrap() {
            StreamRequest::Fetch { members, .. } => {
                sent.push(SentFetch { at: node.now, exchange, peer: to, members })
            }
            _ => node.fail(exchange),
        },
        SwimOutput::Datagram { to, bytes } => {
            let message = Datagram::decode(&bytes, &[node.parameters_digest()]).unwrap().message;
            if let Message::Ping { seq, .. } = message {
                node.receive(node.index_of(to), Message::Ack { seq }, &[]);
            }
        }
        SwimOutput::Event(_) | SwimOutput::Reply { .. } => {}
    });
    sent
}

/// Responds to a fetch with the records of the given members.
fn respond(node: &mut SingleNode, sent: &SentFetch, records: &[usize]) {
    let records = records.iter().map(|number| &node.members[*number]).collect();
    let delta = MemberListDelta::new(node.members[1].id(), std::iter::empty(), records);
    node.respond(sent.exchange, &StreamResponse::Delta(delta));
}

#[test]
fn record_is_fetched_from_sender_then_from_other_peers_with_backoff() {
    let mut node = SingleNode::new(20, 22);
    let unknown = node.members[21].update;
    node.receive(3, Message::Gossip, &[unknown]);
    let mut begin = node.now;
    let mut others = BTreeSet::new();
    for backoff in [0, 125, 250, 500, 1_000].map(|backoff| MILLISECOND * backoff) {
        let [sent] = &run(&mut node, SECOND)[..] else { panic!("once, after {backoff:?}") };
        assert_eq!(sent.members, [unknown.subject]);
        let waited = sent.at.since(begin);
        assert!(
            backoff <= waited && waited <= backoff + MILLISECOND * 10,
            "{waited:?} in place of {backoff:?}"
        );
        if backoff.is_zero() {
            assert_eq!(sent.peer, node.members[3].record().address);
        } else {
            others.insert(sent.peer);
        }
        // No second request is sent while one is in flight.
        node.receive(4, Message::Gossip, &[unknown]);
        assert!(run(&mut node, SECOND).is_empty());
        node.fail(sent.exchange);
        begin = node.now;
    }
    assert!(others.len() > 1, "{others:?}");
    assert!(run(&mut node, SECOND * 20).is_empty(), "five times is enough");
    // Fetching starts again when gossip mentions the member again.
    node.receive(5, Message::Gossip, &[unknown]);
    let sent = run(&mut node, SECOND).remove(0);
    assert_eq!(sent.peer, node.members[5].record().address);
    respond(&mut node, &sent, &[21]);
    assert_eq!(node.state(21), Some(MemberState::Alive));
}

#[test]
fn unanswered_fetch_is_retried_after_exchange_timeout() {
    let mut node = SingleNode::new(3, 5);
    let unknown = node.members[4].update;
    node.receive(2, Message::Gossip, &[unknown]);
    let sent = run(&mut node, SECOND * 10);
    let apart = sent[1].at.since(sent[0].at);
    assert!(apart >= SECOND * 5 && apart < SECOND * 6, "{apart:?}");
}

#[test]
fn record_missing_from_response_is_fetched_again() {
    let mut node = SingleNode::new(3, 6);
    let unknown_members = [4, 5].map(|number: usize| node.members[number].update);
    node.receive(2, Message::Gossip, &unknown_members);
    let sent = run(&mut node, SECOND).remove(0);
    assert_eq!(sent.members.len(), 2, "what is heard of together is asked for together");
    respond(&mut node, &sent, &[5]);
    assert_eq!((node.state(4), node.state(5)), (None, Some(MemberState::Alive)));
    let sent = run(&mut node, SECOND).remove(0);
    assert_eq!(sent.members, [unknown_members[0].subject]);
    respond(&mut node, &sent, &[4]);
    assert_eq!(node.state(4), Some(MemberState::Alive));
    assert!(run(&mut node, SECOND * 20).is_empty());
}

#[test]
fn unexpected_response_counts_as_failed_fetch() {
    let compared = StreamResponse::Compared { same: true }.encode();
    let rejection = StreamResponse::Rejected(SyncRejection::NameCheckPending).encode();
    for bytes in [compared, rejection, vec![], vec![0xff; 9]] {
        let mut node = SingleNode::new(3, 5);
        let unknown = node.members[4].update;
        node.receive(2, Message::Gossip, &[unknown]);
        let exchange = run(&mut node, SECOND).remove(0).exchange;
        node.membership.handle(node.now, SwimInput::Response { exchange, bytes: &bytes }).ok();
        let again = run(&mut node, SECOND / 2).remove(0);
        respond(&mut node, &again, &[4]);
        assert_eq!(node.state(4), Some(MemberState::Alive));
    }
}

#[test]
fn newest_update_is_applied_when_record_arrives() {
    let suspicion = ClaimedState::Suspect { by: NodeId(7) };
    for (claim, state) in [
        (suspicion, MemberState::Suspect),
        (ClaimedState::Down, MemberState::Down),
        (ClaimedState::Left, MemberState::Left),
    ] {
        let mut node = SingleNode::new(3, 5);
        let unknown = node.members[4].update;
        let later = Update { claim, ..unknown };
        node.receive(1, Message::Gossip, &[unknown]);
        node.receive(2, Message::Gossip, &[later]);
        node.receive(3, Message::Gossip, &[unknown]);
        let sent = run(&mut node, MILLISECOND * 20);
        // The responding peer does not know the newer update.
        respond(&mut node, &sent[0], &[4]);
        assert_eq!((sent.len(), node.state(4)), (1, Some(state)));
    }
}

#[test]
fn record_received_by_push_pull_is_not_fetched() {
    let mut node = SingleNode::new(3, 5);
    let unknown = node.members[4].update;
    node.receive(1, Message::Gossip, &[Update { claim: ClaimedState::Down, ..unknown }]);
    // The member sends its own push/pull request before the fetch starts.
    let bytes = join_request(4);
    let from = node.members[1].record().address;
    node.membership
        .handle(node.now, SwimInput::Request { exchange: ExchangeId(1), from, bytes: &bytes })
        .unwrap();
    while node.membership.poll().is_some() {}
    assert_eq!(node.state(4), Some(MemberState::Alive));
    // The pending update still applies, and the member can refute it.
    assert!(run(&mut node, SECOND).is_empty());
    assert_eq!(node.state(4), Some(MemberState::Down));
}

#[test]
fn large_fetch_is_split_into_several_exchanges() {
    let mut node = SingleNode::new(3, 1_001);
    let unknown_members: Vec<Update> = node.members[4..].iter().map(|member| member.update).collect();
    for chunk in unknown_members.chunks(30) {
        node.receive(2, Message::Gossip, chunk);
    }
    let sent = run(&mut node, MILLISECOND * 20);
    let lengths: Vec<usize> = sent.iter().map(|sent| sent.members.len()).collect();
    assert_eq!(lengths.iter().sum::<usize>(), unknown_members.len());
    assert!(lengths.iter().all(|length| *length <= 256), "{lengths:?}");
    assert!(sent.iter().all(|sent| sent.peer == node.members[2].record().address));
}

#[test]
fn fetches_beyond_exchange_limit_are_retried_later() {
    let mut node = SingleNode::new(400, 801);
    // Each unknown member is mentioned by a different peer, and no peer responds.
    for number in 1..=400 {
        let unknown = node.members[400 + number].update;
        node.receive(number, Message::Gossip, &[unknown]);
    }
    let sent = run(&mut node, MILLISECOND * 20);
    assert_eq!(sent.len(), 256);
    for sent in &sent {
        let records = node.members.iter().position(|it| it.id() == sent.members[0]).unwrap();
        respond(&mut node, sent, &[records]);
    }
    let later: usize = run(&mut node, SECOND).iter().map(|sent| sent.members.len()).sum();
    assert_eq!(later, 144);
}
