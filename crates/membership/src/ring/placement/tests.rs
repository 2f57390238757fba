//! Property tests of the ring, including a comparison with a naive reference implementation.

use std::collections::BTreeMap;

use proptest::collection::{btree_map, vec};
use proptest::prelude::{Just, Strategy, any, proptest};
use proptest::{prop_assert_eq, prop_oneof};

use super::*;
use crate::identity::Name;
use crate::ring::tokens::Tokens;

type TokensByMember = BTreeMap<NodeId, Vec<Position>>;

/// Generates positions that often coincide and often lie on partition boundaries.
fn position() -> impl Strategy<Value = Position> {
    prop_oneof![
        any::<u128>().prop_map(Position),
        (0_u128..16).prop_map(|i| Position((i << 124) | (u128::MAX >> 4))),
        Just(Position(0)),
    ]
}

fn members() -> impl Strategy<Value = TokensByMember> {
    btree_map((0_u64..40).prop_map(NodeId), vec(position(), 1..6), 0..12).prop_map(BTreeMap::from_iter)
}

fn partitions() -> impl Strategy<Value = Partitions> {
    (0_u32..7).prop_map(|bits| Partitions::new(1 << bits).unwrap())
}

fn replication_factor() -> impl Strategy<Value = ReplicationFactor> {
    (1..=N_MAX).prop_map(|n| ReplicationFactor::new(n).unwrap())
}

/// The reference implementation: returns the distinct members clockwise from `from`, inclusive.
fn walk(members: &TokensByMember, from: Position) -> Vec<NodeId> {
    let mut tokens: Vec<_> =
        members.iter().flat_map(|(id, at)| at.iter().map(move |at| (*at, *id))).collect();
    tokens.sort_unstable();
    let (before, after): (Vec<_>, Vec<_>) = tokens.into_iter().partition(|(at, _)| *at < from);
    let mut seen = Vec::new();
    for (_, member) in after.into_iter().chain(before) {
        if !seen.contains(&member) {
            seen.push(member);
        }
    }
    seen
}

proptest! {
    #[test]
    fn preference_list_matches_clockwise_walk(members in members(), q in partitions(), n in replication_factor()) {
        let ring = Ring::build(q, n, members.clone());
        for partition in q.iter() {
            let expected = walk(&members, q.last(partition));
            let owners = usize::from(n.get()).min(members.len());
            prop_assert_eq!(ring.owners(partition), &expected[..owners]);
            prop_assert_eq!(ring.fallbacks(partition), &expected[owners..]);
            prop_assert_eq!(ring.preference_list(partition), &expected);
        }
    }

    #[test]
    fn ring_is_independent_of_member_order(members in members(), q in partitions(), n in replication_factor()) {
        let ring = Ring::build(q, n, members.clone());
        prop_assert_eq!(&ring, &Ring::build(q, n, members.clone().into_iter().collect::<Vec<_>>().into_iter().rev()));
        let backwards = members.into_iter().map(|(id, at)| (id, at.into_iter().rev().collect()));
        prop_assert_eq!(&ring, &Ring::build(q, n, backwards));
    }

    #[test]
    fn join_preserves_order_of_other_members(
        members in members(), tokens in vec(position(), 1..6), q in partitions(), n in replication_factor(),
    ) {
        let joining = NodeId(1_000);
        let before = Ring::build(q, n, members.clone());
        let after = Ring::build(q, n, members.into_iter().chain([(joining, tokens)]));
        for partition in q.iter() {
            let rest: Vec<_> = after.preference_list(partition).iter().filter(|id| **id != joining).copied().collect();
            prop_assert_eq!(before.preference_list(partition), rest);
        }
    }
}

#[test]
fn empty_ring_and_unknown_partition_have_no_owners() {
    let empty = Ring::build(Partitions::default(), ReplicationFactor::default(), []);
    assert!(empty.owners(PartitionId(3)).is_empty());
    let one = Ring::build(
        Partitions::new(4).unwrap(),
        ReplicationFactor::default(),
        [(NodeId(1), vec![Position(0)])],
    );
    assert_eq!(one.owners(PartitionId(3)), [NodeId(1)]);
    assert!(one.owners(PartitionId(4)).is_empty() && one.fallbacks(PartitionId(u16::MAX)).is_empty());
}

#[test]
fn a_hundred_members_get_even_shares_and_bounded_fallbacks() {
    let names: Vec<Name> = (0..100).map(|i| Name::new(format!("member-{i}")).unwrap()).collect();
    let with_positions = |name: &Name| (name.id(), Tokens::default().positions(name));
    let q = Partitions::recommended(names.len());
    let ring = Ring::build(q, ReplicationFactor::default(), names.iter().map(with_positions));
    for name in &names {
        let owned = q.iter().filter(|partition| ring.is_owner(*partition, name.id())).count();
        assert!((12..=60).contains(&owned), "{name} owns {owned} of 1024 partitions; 30.7 would be even");
    }
    assert_eq!(ring.fallbacks(PartitionId(0)).len(), usize::from(N_MAX) + FALLBACKS_MAX - 3);
    assert_eq!(ring.members().len(), 100);
}

#[test]
fn invalid_replication_factor_is_rejected() {
    for text in ["0", "16", "-1", "three"] {
        let error = text.parse::<ReplicationFactor>().unwrap_err().to_string();
        assert!(error.contains("1 to 15") && error.contains(text), "{error}");
    }
}
