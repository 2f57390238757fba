//! Tests of metadata changes at run time: they reach all nodes and do not enlarge gossip datagrams.

use std::assert_matches;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::identity::NodeId;
use crate::ring::{Position, Tokens};
use crate::swim::member::Member;
use crate::swim::record::Incarnation;
use crate::swim::tests::sim::{SECOND, SimCluster};
use crate::swim::update::{ClaimedState, Update};
use crate::swim::wire::{DatagramWriter, Message};
use crate::swim::{
    Config, DATAGRAM_BYTES_MAX, MemberMetadata, MemberRecord, MemberRecordError, MemberState, Membership,
    MembershipEvent, MonotonicTime, SwimInput, SwimOutput,
};

fn metadata(record: &MemberRecord) -> MemberMetadata {
    let MemberRecord { address, gossip, tokens, version, .. } = record.clone();
    MemberMetadata { address, gossip, tokens, version }
}

/// Replaces the tokens of the node on `host`.
fn set_token(cluster: &mut SimCluster, host: usize, token: u128) {
    let tokens = Tokens::Explicit(vec![Position(token)]);
    cluster.with_node(host, |membership, now| {
        let changed = MemberMetadata { tokens, ..metadata(membership.me().record()) };
        membership.set_metadata(now, changed).unwrap();
    });
}

#[test]
fn metadata_change_reaches_all_nodes_without_other_events() {
    for (seed, loss) in [(0, 0.0), (1, 0.05), (2, 0.2)] {
        let mut cluster = SimCluster::converged(12, loss, seed);
        let before = cluster.node(3).me().record().clone();
        set_token(&mut cluster, 3, 7);
        let elapsed = cluster.run_until(SECOND * 10, SimCluster::has_converged);
        assert!(elapsed < SECOND * 3, "seed {seed}: {elapsed:?}");
        cluster.run(SECOND * 20);
        let changed = |event: &MembershipEvent| matches!(event, MembershipEvent::MetadataChanged { record } if record.name == before.name);
        assert_eq!((cluster.count_events(changed), cluster.events.len()), (11, 11), "{:?}", cluster.events);
        let after = cluster.node(0).member(before.id()).unwrap().record();
        assert_eq!((after.generation, after.revision), (before.generation, before.revision + 1));
        assert_eq!(after.tokens, Tokens::Explicit(vec![Position(7)]));
    }
}

#[test]
fn last_of_many_changes_wins() {
    let mut cluster = SimCluster::converged(8, 0.2, 4);
    for token in 0..10 {
        set_token(&mut cluster, 5, token);
        cluster.run(Duration::from_millis(30));
    }
    cluster.run_until(SECOND * 10, SimCluster::has_converged);
    assert_eq!(cluster.node(5).me().record().tokens, Tokens::Explicit(vec![Position(9)]));
}

#[test]
fn node_changes_address_at_run_time() {
    let mut cluster = SimCluster::converged(5, 0.05, 2);
    cluster.hosts[3].record.address.set_port(7_777);
    cluster.hosts[3].record.gossip.set_port(7_778);
    let moved = metadata(&cluster.hosts[3].record);
    cluster.with_node(3, |membership, now| membership.set_metadata(now, moved).unwrap());
    let elapsed = cluster.run_until(SECOND * 10, SimCluster::has_converged);
    assert!(elapsed < SECOND * 5, "{elapsed:?}");
    cluster.run(SECOND * 20);
    assert_eq!(cluster.count_events(|event| matches!(event, MembershipEvent::Down(_))), 0);
}

#[test]
fn restart_supersedes_earlier_revision() {
    let mut cluster = SimCluster::converged(4, 0.0, 3);
    set_token(&mut cluster, 2, 5);
    cluster.run(SECOND * 2);
    cluster.crash(2);
    cluster.restart(2, &[0]);
    cluster.run_until(SECOND * 5, SimCluster::has_converged);
    assert_eq!(cluster.node(0).member(cluster.hosts[2].record.id()).unwrap().record().revision, 0);
}

#[test]
fn invalid_or_identical_metadata_leaves_record_unchanged() {
    let mut cluster = SimCluster::converged(2, 0.0, 1);
    let before = cluster.node(0).me().record().clone();
    cluster.with_node(0, |membership, now| {
        let unreachable_address =
            MemberMetadata { address: "0.0.0.0:0".parse().unwrap(), ..metadata(&before) };
        assert_matches!(
            membership.set_metadata(now, unreachable_address),
            Err(MemberRecordError::Address(_))
        );
        membership.set_metadata(now, metadata(&before)).unwrap();
        assert_eq!(membership.me().record(), &before);
    });
}

/// Returns one node of a converged cluster of 1,000, and its peers. Each member has 256 explicit tokens.
fn node_in_large_cluster() -> (Membership, Vec<Member>) {
    let tokens = Tokens::Explicit((0..256).map(|token| Position(u128::MAX - token)).collect());
    let hosts = SimCluster::new(1_000, 0.0, 0).hosts;
    let parameters = hosts[0].parameters.clone();
    let records: Vec<MemberRecord> =
        hosts.into_iter().map(|host| MemberRecord { tokens: tokens.clone(), ..host.record }).collect();
    let others: Vec<Member> = records[1..]
        .iter()
        .map(|record| Member::new(MonotonicTime::ORIGIN, Arc::new(record.clone()), ClaimedState::Alive))
        .collect();
    let config = Config::default().validate().unwrap();
    let me = records[0].clone();
    let membership =
        Membership::converged(config, me, parameters, others.iter().cloned(), 1, MonotonicTime::ORIGIN)
            .unwrap();
    (membership, others)
}

#[test]
fn long_token_lists_do_not_enlarge_datagrams() {
    let (mut membership, others) = node_in_large_cluster();
    let from = SocketAddr::from(([10, 9, 9, 9], 9));
    let parameters_digest = membership.parameters().digest();
    // Queue the largest possible update for every member.
    for member in &others {
        let claim = ClaimedState::Suspect { by: NodeId(u64::MAX) };
        let update = Update { incarnation: Incarnation::MAX, claim, ..member.update };
        let mut writer = DatagramWriter::new(parameters_digest, others[0].id(), Message::Gossip);
        assert!(writer.push(&update));
        membership
            .handle(MonotonicTime::ORIGIN, SwimInput::Datagram { from, bytes: &writer.finish() })
            .unwrap();
    }
    assert_eq!(membership.members().filter(|member| member.state() == MemberState::Suspect).count(), 999);
    let mut lengths = BTreeSet::new();
    let end = MonotonicTime::after_origin(SECOND * 10);
    while let Some(due) = membership.deadline().filter(|due| *due < end) {
        membership.handle_deadline(due);
        while let Some(output) = membership.poll() {
            if let SwimOutput::Datagram { bytes, .. } = output {
                lengths.insert(bytes.len());
            }
        }
    }
    let longest = lengths.last().copied().unwrap();
    assert!(longest <= DATAGRAM_BYTES_MAX && longest > 1_050, "{longest}");
}
