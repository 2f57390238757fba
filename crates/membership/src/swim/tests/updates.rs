//! Tests of which updates a node applies, which it gossips, and what it returns to a push/pull request.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::identity::NodeId;
use crate::swim::member::Member;
use crate::swim::record::MemberRecord;
use crate::swim::tests::sim::SECOND;
use crate::swim::tests::single_node::{MILLISECOND, SingleNode};
use crate::swim::update::{ClaimedState, Update};
use crate::swim::wire::{
    Datagram, MEMBERS_MAX, MemberListDelta, Message, StreamRequest, StreamResponse, SyncRequest,
};
use crate::swim::{Config, MemberState, Membership, MonotonicTime, SwimInput, SwimOutput};

fn suspicion(node: &SingleNode, of: usize, by: usize) -> Update {
    Update { claim: ClaimedState::Suspect { by: node.members[by].id() }, ..node.members[of].update }
}

/// Returns the push/pull request that peer `from` would send if it knew the updates in `known_updates`.
fn sync_request(node: &SingleNode, from: usize, known_updates: &[Update]) -> StreamRequest {
    let record = MemberRecord::clone(node.members[from].record());
    let mut updates = vec![node.members[from].update];
    updates.extend_from_slice(known_updates);
    StreamRequest::Sync(SyncRequest {
        parameters: node.membership.parameters().clone(),
        cluster_size: 1,
        reserved: false,
        record,
        updates,
    })
}

/// Advances time while acking every probe, and returns the updates that the node gossiped.
fn gossip(node: &mut SingleNode, span: Duration) -> Vec<Update> {
    let mut gossip = Vec::new();
    node.run(span, |node, output| match output {
        SwimOutput::Datagram { to, bytes } => {
            let Datagram { message, updates, .. } =
                Datagram::decode(&bytes, &[node.parameters_digest()]).unwrap();
            gossip.extend(updates);
            if let Message::Ping { seq, .. } = message {
                node.receive(node.index_of(to), Message::Ack { seq }, &[]);
            }
        }
        SwimOutput::Open { exchange, .. } => node.fail(exchange),
        SwimOutput::Event(_) | SwimOutput::Reply { .. } => {}
    });
    gossip
}

/// Returns the time until the suspect is declared down.
fn time_left(node: &mut SingleNode, of: usize) -> Duration {
    let begin = node.now;
    while node.state(of) == Some(MemberState::Suspect) {
        gossip(node, MILLISECOND * 10);
    }
    assert_eq!(node.state(of), Some(MemberState::Down));
    node.now.since(begin)
}

#[test]
fn gossiped_suspicions_confirm_but_push_pull_does_not() {
    let mut unconfirmed = SingleNode::new(20, 21);
    unconfirmed.receive(1, Message::Gossip, &[suspicion(&unconfirmed, 3, 1)]);
    let (_, longest) = Config::default().validate().unwrap().suspicion_timeouts(21);
    let left = time_left(&mut unconfirmed, 3);
    assert!(left >= longest && left < longest + SECOND, "{left:?}");

    let mut repeated = SingleNode::new(20, 21);
    repeated.receive(1, Message::Gossip, &[suspicion(&repeated, 3, 1)]);
    for by in [4, 5] {
        repeated.request(&sync_request(&repeated, by, &[suspicion(&repeated, 3, by)]));
    }
    assert!(time_left(&mut repeated, 3) >= longest);

    let mut confirmed = SingleNode::new(20, 21);
    for by in [1, 4, 5] {
        confirmed.receive(by, Message::Gossip, &[suspicion(&confirmed, 3, by)]);
    }
    let (least, _) = Config::default().validate().unwrap().suspicion_timeouts(21);
    let left = time_left(&mut confirmed, 3);
    assert!(left >= least && left < least + SECOND, "{left:?}");
}

#[test]
fn confirmation_is_gossiped() {
    let mut node = SingleNode::new(20, 21);
    let [first, second] = [1, 4].map(|by| suspicion(&node, 3, by));
    node.receive(1, Message::Gossip, &[first]);
    gossip(&mut node, SECOND * 2);
    node.receive(4, Message::Gossip, &[second]);
    assert!(gossip(&mut node, SECOND * 2).contains(&second));
    node.receive(5, Message::Gossip, &[second]);
    assert_eq!(gossip(&mut node, SECOND * 2), [], "the same accuser again is no news");
}

#[test]
fn push_pull_downgrades_down_to_suspect() {
    let mut node = SingleNode::new(20, 21);
    let down = Update { claim: ClaimedState::Down, ..node.members[3].update };
    node.request(&sync_request(&node, 2, &[down]));
    assert_eq!(node.state(3), Some(MemberState::Suspect));
    assert_eq!(node.membership.member(down.subject).unwrap().accuser(), Some(node.members[2].id()));
    node.receive(2, Message::Gossip, &[down]);
    assert_eq!(node.state(3), Some(MemberState::Down));
}

#[test]
fn refuted_suspicion_does_not_expire() {
    let mut node = SingleNode::new(20, 21);
    node.receive(1, Message::Gossip, &[suspicion(&node, 3, 1)]);
    let accused = node.members[3].update;
    let refutation = Update { incarnation: accused.incarnation.next().unwrap(), ..accused };
    node.receive(3, Message::Gossip, &[refutation]);
    gossip(&mut node, SECOND * 60);
    assert_eq!(node.state(3), Some(MemberState::Alive));
}

#[test]
fn joining_node_does_not_gossip_initial_member_list() {
    let members = SingleNode::new(20, 21).members;
    let config = Config::default().validate().unwrap();
    let me = MemberRecord::clone(members[0].record());
    let parameters = SingleNode::new(1, 2).membership.parameters().clone();
    let membership = Membership::new(config, me, parameters, vec![], 1, MonotonicTime::ORIGIN).unwrap();
    let mut node = SingleNode { membership, members, now: MonotonicTime::ORIGIN };
    let seeds = vec![node.members[1].record().address];
    node.membership.handle(node.now, SwimInput::Join { seeds }).unwrap();
    let mut joining = None;
    node.run(MILLISECOND, |_, output| {
        if let SwimOutput::Open { exchange, .. } = output {
            joining = Some(exchange);
        }
    });
    let unknown = node.members[1..].iter().collect();
    let delta = MemberListDelta::new(node.members[1].id(), std::iter::empty(), unknown);
    node.respond(joining.expect("it asks the seed"), &StreamResponse::Delta(delta));
    assert_eq!(node.membership.members().filter(|member| member.is_live()).count(), 21);
    assert_eq!(gossip(&mut node, SECOND * 5), []);

    // Updates that arrive later are gossiped.
    let left = Update { claim: ClaimedState::Left, ..node.members[5].update };
    node.request(&sync_request(&node, 2, &[left]));
    assert!(gossip(&mut node, SECOND).contains(&left));
}

#[test]
fn push_pull_response_contains_only_what_requester_lacks() {
    let mut node = SingleNode::new(6, 8);
    let known =
        |numbers: &[usize]| numbers.iter().map(|number| node.members[*number].update).collect::<Vec<_>>();
    // The requester does not know m3, has an older generation of m4, sees the suspect m5 as alive, and sees
    // m6 as down.
    let mut known_updates = known(&[0, 2, 4, 5, 6]);
    known_updates[2].record_version.generation = crate::swim::Generation::new(0).unwrap();
    known_updates[4].claim = ClaimedState::Down;
    let request = sync_request(&node, 1, &known_updates);
    node.receive(2, Message::Gossip, &[suspicion(&node, 5, 2)]);
    let StreamResponse::Delta(delta) = node.request(&request) else { panic!("it is taken in") };
    let with_records: Vec<&str> = delta.full_updates.iter().map(|it| it.record.name.as_str()).collect();
    assert_eq!(with_records, ["m3", "m4"]);
    // The response has nothing newer for m6: the node has just turned the requester's update into a
    // suspicion.
    let subjects: BTreeSet<NodeId> = delta.updates.iter().map(|update| update.subject).collect();
    assert_eq!(subjects, BTreeSet::from([node.members[5].id()]));
    assert_eq!(node.state(6), Some(MemberState::Suspect));
}

#[test]
fn full_member_list_rejects_new_members() {
    let mut node = SingleNode::new(1, 2);
    let record = |number: usize| {
        let mut record = MemberRecord::clone(node.members[1].record());
        record.name = format!("n{number}").parse().unwrap();
        Arc::new(record)
    };
    let others =
        (2..MEMBERS_MAX).map(|number| Member::new(MonotonicTime::ORIGIN, record(number), ClaimedState::Down));
    let others: Vec<Member> = node.members[1..].iter().cloned().chain(others).collect();
    let config = Config::default().validate().unwrap();
    let me = MemberRecord::clone(node.members[0].record());
    let parameters = node.membership.parameters().clone();
    let next = Member::new(MonotonicTime::ORIGIN, record(0), ClaimedState::Alive);
    node.membership =
        Membership::converged(config, me, parameters, others, 1, MonotonicTime::ORIGIN).unwrap();
    assert_eq!(node.membership.members().count(), MEMBERS_MAX);
    node.members.push(next);
    node.request(&sync_request(&node, 2, &[]));
    assert_eq!((node.state(2), node.membership.counters().rejected), (None, 1));
}

#[test]
fn down_member_receives_gossip_for_thirty_seconds() {
    let mut node = SingleNode::new(1, 2);
    let down = Update { claim: ClaimedState::Down, ..node.members[1].update };
    node.receive(1, Message::Gossip, &[down]);
    let gossiped = gossip(&mut node, SECOND * 29);
    assert!(gossiped.contains(&down), "it could refute");
    let accused = Update { claim: ClaimedState::Suspect { by: NodeId(1) }, ..node.members[0].update };
    node.receive(1, Message::Gossip, &[accused]);
    assert!(!gossip(&mut node, SECOND).is_empty());
    node.now = node.now + SECOND;
    node.receive(
        1,
        Message::Gossip,
        &[Update { incarnation: node.membership.me().incarnation(), ..accused }],
    );
    assert!(gossip(&mut node, SECOND * 5).is_empty(), "it does not listen any more");
}

/// Returns the number of push/pull rounds that the node starts within `span`.
fn count_push_pulls(node: &mut SingleNode, span: Duration) -> usize {
    let mut started = 0;
    node.run(span, |node, output| match output {
        SwimOutput::Open { exchange, bytes, .. } => {
            let request = StreamRequest::decode(&bytes).unwrap();
            started += usize::from(matches!(request, StreamRequest::Sync(_) | StreamRequest::Compare { .. }));
            node.fail(exchange);
        }
        SwimOutput::Datagram { to, bytes } => {
            if let Message::Ping { seq, .. } =
                Datagram::decode(&bytes, &[node.parameters_digest()]).unwrap().message
            {
                node.receive(node.index_of(to), Message::Ack { seq }, &[]);
            }
        }
        SwimOutput::Event(_) | SwimOutput::Reply { .. } => {}
    });
    started
}

#[test]
fn push_pull_is_frequent_after_first_peer_appears() {
    let mut node = SingleNode::new(2, 3);
    let steady_state = count_push_pulls(&mut node, SECOND * 300);
    assert!((7..=15).contains(&steady_state), "{steady_state} in ten intervals");
    let leaves =
        [1, 2].map(|number: usize| Update { claim: ClaimedState::Left, ..node.members[number].update });
    node.receive(1, Message::Gossip, &leaves);
    assert_eq!(count_push_pulls(&mut node, SECOND * 300), 0);
    let mut record = MemberRecord::clone(node.members[1].record());
    record.generation = crate::swim::Generation::new(2).unwrap();
    node.members[1] = Member::new(MonotonicTime::ORIGIN, Arc::new(record), ClaimedState::Alive);
    node.request(&sync_request(&node, 1, &[]));
    let initial = count_push_pulls(&mut node, SECOND * 4);
    assert!((3..=8).contains(&initial), "{initial} in the first four seconds");
}
