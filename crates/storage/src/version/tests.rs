//! Tests of the algebraic laws of dot sets and key states, and of context tokens.

use super::*;
use crate::key::{BucketId, StoreKey};
use bytes::Bytes;
use proptest::collection::{btree_set, vec};
use proptest::prelude::*;
use std::collections::BTreeSet;

const A: Actor = Actor(0xa);
const B: Actor = Actor(0xb);
const C: Actor = Actor(0xc);

fn value(text: &str) -> Content {
    Content::Value(Bytes::copy_from_slice(text.as_bytes()))
}

fn values(state: &KeyState) -> Vec<&str> {
    let text = |sibling: &'_ StoredSibling| match &sibling.content {
        Content::Value(bytes) => std::str::from_utf8(bytes).unwrap().to_owned().leak() as &str,
        Content::Tombstone => "(deleted)",
        Content::Expiring { .. } | Content::Expired { .. } => "(expiring)",
        Content::Typed(_) => "(typed)",
    };
    state.siblings().iter().map(text).collect()
}

fn merged(one: &KeyState, other: &KeyState) -> KeyState {
    let mut both = one.clone();
    both.merge(other);
    both
}

fn dots() -> impl Strategy<Value = BTreeSet<Dot>> {
    btree_set((0u64..3, 1u64..9).prop_map(|(actor, seq)| Dot::new(Actor(actor), seq)), 0..14)
}

fn all_dots() -> impl Iterator<Item = Dot> {
    (0..3).flat_map(|actor| (1..10).map(move |seq| Dot::new(Actor(actor), seq)))
}

/// Any state that satisfies the invariants, including states in which one dot has two contents.
fn states() -> impl Strategy<Value = KeyState> {
    let sibling = (0u64..3, 1u64..6, 0u8..5).prop_map(|(actor, seq, content)| StoredSibling {
        lineage: None,
        dependencies: Bytes::new(),
        dot: Dot::new(Actor(actor), seq),
        written: WrittenAt::Wall(0),
        content: match content {
            0 => Content::Tombstone,
            1 | 2 => value(&content.to_string()),
            _ => Content::Expiring { value: vec![content].into(), expires_at_ms: seq },
        },
    });
    (btree_set(sibling, 0..5), dots(), 0u64..6).prop_map(|(siblings, seen, horizon_ms)| {
        let context = siblings.iter().map(|sibling| sibling.dot).chain(seen).collect();
        let mut state = KeyState::checked(Vec::from_iter(siblings), context).unwrap();
        state.free_expired_values(horizon_ms);
        state
    })
}

/// Any state of a key in a last-writer-wins bucket. Both timestamps and dots collide between states.
fn lww_states() -> impl Strategy<Value = KeyState> {
    let content = prop_oneof![
        Just(Content::Tombstone),
        Just(value("v")),
        (0u64..3).prop_map(|expires_at_ms| Content::Expired { expires_at_ms }),
        (0u64..3).prop_map(|expires_at| Content::Expiring { value: "w".into(), expires_at_ms: expires_at }),
    ];
    let sibling =
        (0u64..3, 1u64..6, 0u64..3, content).prop_map(|(actor, seq, millis, content)| StoredSibling {
            lineage: None,
            dependencies: Bytes::new(),
            dot: Dot::new(Actor(actor), seq),
            written: WrittenAt::Hlc(HlcTimestamp::at(millis).into()),
            content,
        });
    (sibling, dots()).prop_map(|(sibling, seen)| {
        let context = seen.into_iter().chain([sibling.dot]).collect();
        KeyState::checked(vec![sibling], context).unwrap()
    })
}

fn check_join(one: &KeyState, two: &KeyState, three: &KeyState) {
    assert_eq!(merged(one, one), one.clone(), "idempotent");
    assert_eq!(merged(one, two), merged(two, one), "commutative");
    assert_eq!(merged(&merged(one, two), three), merged(one, &merged(two, three)), "associative");
    let mut both = one.clone();
    let report = both.merge(two);
    assert_eq!(report.changed, both != *one);
    assert!(!both.merge(two).changed, "a second merge finds nothing new");
}

proptest! {
    #[test]
    fn dot_set_behaves_like_a_set_of_dots(one in dots(), two in dots(), up_to in (0u64..3, 0u64..9)) {
        let mut set: DotSet = one.iter().copied().collect();
        let mut model = one.clone();
        let other: DotSet = two.iter().copied().collect();
        prop_assert_eq!(set.includes(&other), two.is_subset(&one));
        prop_assert_eq!(set.union_with(&other), !two.is_subset(&one));
        model.extend(&two);
        let up_to = Dot::new(Actor(up_to.0), up_to.1);
        set.advance(up_to);
        model.extend((1..=up_to.seq).map(|seq| Dot::new(up_to.actor, seq)));

        for dot in all_dots() {
            prop_assert_eq!(set.contains(dot), model.contains(&dot), "{:?} in {:?}", dot, set);
        }
        for actor in (0..3).map(Actor) {
            let highest = model.iter().filter(|dot| dot.actor == actor).map(|dot| dot.seq).max().unwrap_or(0);
            prop_assert_eq!(set.highest(actor), highest);
            prop_assert_eq!(set.next_seq(actor), highest + 1);
        }
        for (actor, seq) in set.vector() {
            prop_assert!((1..=seq).all(|seq| model.contains(&Dot::new(actor, seq))));
            prop_assert!(!model.contains(&Dot::new(actor, seq + 1)));
        }
        // Equal sets are equal values regardless of insertion order, and the encoding round-trips.
        let again: DotSet = model.iter().rev().copied().collect();
        prop_assert_eq!(&again, &set);
        let bytes = postcard::to_vec(&set).unwrap();
        prop_assert_eq!(postcard::from_bytes::<DotSet>(&bytes).unwrap(), set);
    }

    #[test]
    fn merge_is_a_join(one in states(), two in states(), three in states()) {
        check_join(&one, &two, &three);
    }

    #[test]
    fn lww_merge_is_a_join(
        one in lww_states(),
        two in lww_states(),
        three in lww_states(),
    ) {
        check_join(&one, &two, &three);
        let both = merged(&one, &two);
        prop_assert_eq!(both.timestamp(), one.timestamp().max(two.timestamp()), "the latest, whatever contexts say");
        let bytes = postcard::to_vec(&both).unwrap();
        prop_assert_eq!(postcard::from_bytes::<KeyState>(&bytes).unwrap(), both);
    }

    #[test]
    fn put_equals_a_merge_of_the_new_version(state in states(), seen in dots(), tail in states()) {
        let seen: DotSet = seen.into_iter().collect();
        let mut history = state.context().clone();
        history.union_with(&seen);
        history.union_with(tail.context());
        let dot = Dot::new(Actor(1), history.next_seq(Actor(1)));

        let mut put = state.clone();
        put.put(&seen, dot, value("new"), 1);
        // A state with only the new version and its writer's context.
        let mut context = seen.clone();
        context.insert(dot);
        let write_alone = KeyState::checked(vec![StoredSibling { lineage: None, dependencies: Bytes::new(), dot, written: WrittenAt::Wall(1), content: value("new") }], context).unwrap();
        let via_merge = merged(&state, &write_alone);
        prop_assert_eq!(put.siblings(), via_merge.siblings());
        // The new state includes the old one, and the order of merges with a third state does not matter.
        prop_assert_eq!(merged(&put, &state), put.clone());
        prop_assert_eq!(merged(&tail, &put), merged(&put, &merged(&state, &tail)));
    }

    #[test]
    fn a_state_has_one_encoding(state in states(), other in states()) {
        let bytes = postcard::to_vec(&state).unwrap();
        prop_assert_eq!(postcard::from_bytes::<KeyState>(&bytes).unwrap(), state.clone());
        prop_assert_eq!(bytes == postcard::to_vec(&other).unwrap(), state == other);
    }

    #[test]
    fn arbitrary_bytes_are_decoded_or_rejected(bytes in vec(any::<u8>(), 0..64)) {
        // Both a panic and a state that breaks its invariants would fail here.
        if let Ok(state) = postcard::from_bytes::<KeyState>(&bytes) {
            prop_assert!(KeyState::checked(state.siblings().to_vec(), state.context().clone()).is_some());
        }
        let _error = ContextKey::new([1; 16]).open(&bytes, &StoreKey::new(BucketId::DEFAULT, 0, "k")).unwrap_err();
    }
}

#[test]
fn runs_out_of_order_are_rejected() {
    let decode =
        |runs: Vec<(Actor, u64, u64)>| postcard::from_bytes::<DotSet>(&postcard::to_vec(&runs).unwrap());
    assert!(decode(vec![(A, 1, 0), (A, 3, 2), (B, 7, 0)]).is_ok());
    for (runs, why) in [
        (vec![(A, 1, 1), (A, 3, 0)], "they touch"),
        (vec![(A, 5, 0), (A, 1, 0)], "seqs descend"),
        (vec![(B, 1, 0), (A, 1, 0)], "actors descend"),
        (vec![(A, 1, 5), (A, 4, 9)], "they overlap"),
        (vec![(A, 0, 1)], "seq 0 names nothing"),
        (vec![(A, 2, u64::MAX)], "the last seq overflows"),
        (vec![(A, 1, u64::MAX - 1), (A, 1, 0)], "nothing follows the last seq there is"),
    ] {
        assert!(decode(runs).is_err(), "{why}");
    }
}

#[test]
fn maximum_seq_does_not_overflow() {
    let mut set = DotSet::default();
    set.insert(Dot::new(A, u64::MAX));
    set.advance(Dot::new(A, u64::MAX - 1));
    assert_eq!(set.vector().collect::<Vec<_>>(), [(A, u64::MAX)]);
    assert!(!set.union_with(&set.clone()));
}

/// Dots are dense per replica group, so one key has only some of them. The coordinator advances the context
/// over the others, which keeps it at one run per actor.
#[test]
fn a_coordinator_covers_its_own_gaps() {
    let mut state = KeyState::default();
    for seq in [1, 4, 9, 10, 77] {
        // A client that reads before it writes.
        let seen = state.context().clone();
        state.put(&seen, Dot::new(A, seq), value(&seq.to_string()), 1);
    }
    assert_eq!(values(&state), ["77"]);
    assert_eq!(state.context().runs().collect::<Vec<_>>(), [(Dot::new(A, 1), 77)]);
}

/// A client that wrote without a context knows its own dot and no earlier one. Rounding its context up, like
/// the coordinator's own dots, would let its next write supersede a sibling that no client has read.
#[test]
fn client_context_is_not_rounded_up() {
    let mut state = KeyState::default();
    state.put(&DotSet::default(), Dot::new(A, 1), value("first"), 1);
    state.put(&DotSet::default(), Dot::new(A, 4), value("blind"), 1);
    let own: DotSet = [Dot::new(A, 4)].into_iter().collect();
    state.put(&own, Dot::new(A, 6), value("again"), 1);
    assert_eq!(values(&state), ["first", "again"]);

    // Another coordinator must not round the context up either: it has not seen A's earlier versions of this
    // key.
    let mut elsewhere = KeyState::default();
    elsewhere.put(&own, Dot::new(B, 1), value("elsewhere"), 1);
    elsewhere.merge(&state);
    assert_eq!(values(&elsewhere), ["first", "again", "elsewhere"]);
}

#[test]
fn concurrent_writes_become_siblings_until_a_reader_resolves_them() {
    let mut one = KeyState::default();
    let mut two = KeyState::default();
    one.put(&DotSet::default(), Dot::new(A, 1), value("a"), 1);
    two.put(&DotSet::default(), Dot::new(B, 1), Content::Tombstone, 1);
    one.merge(&two);
    assert_eq!(values(&one), ["a", "(deleted)"]);
    let seen = one.context().clone();
    two.put(&seen, Dot::new(B, 2), value("both"), 1);
    one.merge(&two);
    assert_eq!(values(&one), ["both"]);
}

#[test]
fn lww_version_supersedes_all_earlier_ones() {
    let mut one = KeyState::default();
    let mut two = KeyState::default();
    one.put_lww(Dot::new(A, 1), HlcTimestamp::at(5), value("a"));
    two.put_lww(Dot::new(B, 1), HlcTimestamp::at(4), value("b"));
    assert_eq!(two.merge(&one), MergeReport { changed: true, reused_dots: vec![] });
    assert!(!two.merge(&one).changed);
    one.merge(&two);
    assert_eq!((values(&one), one.context()), (vec!["a"], two.context()), "what lost is seen, and gone");
    let mut read = one.clone();
    read.merge(&KeyState::context_only(two.context().clone()));
    assert_eq!(values(&read), [""; 0], "who holds nothing more has seen its end");
    assert!(!read.merge(&one).changed);
    two.put_lww(Dot::new(B, 2), HlcTimestamp::at(5).next(), Content::Tombstone);
    one.merge(&two);
    assert_eq!((values(&one), one.dead_since_ms()), (vec!["(deleted)"], Some(0)));
}

#[test]
#[should_panic(expected = "has a version later than")]
fn lww_put_requires_a_higher_timestamp() {
    let mut state = KeyState::default();
    state.put_lww(Dot::new(A, 1), HlcTimestamp::at(5), value("one"));
    state.put_lww(Dot::new(A, 2), HlcTimestamp::at(5), value("two"));
}

#[test]
fn state_with_two_lww_versions_is_rejected() {
    let sibling = |seq| StoredSibling {
        lineage: None,
        dependencies: Bytes::new(),
        dot: Dot::new(A, seq),
        written: WrittenAt::Hlc(HlcTimestamp::at(seq).into()),
        content: value("v"),
    };
    let siblings = vec![sibling(1), sibling(2)];
    let context: DotSet = siblings.iter().map(|it| it.dot).collect();
    let bytes = postcard::to_vec(&(&siblings, &context)).unwrap();
    assert!(postcard::from_bytes::<KeyState>(&bytes).is_err());
    assert!(KeyState::checked(siblings[1..].to_vec(), context).is_some());
}

#[test]
fn key_is_dead_once_its_last_version_expires() {
    let expiring = |expires_at| Content::Expiring { value: "v".into(), expires_at_ms: expires_at };
    assert_eq!(expiring(7).value_at(6), Some(&"v".into()));
    assert_eq!(expiring(7).value_at(7), None);
    let mut state = KeyState::default();
    assert_eq!(state.dead_since_ms(), None, "it was never written");
    state.put(&DotSet::EMPTY, Dot::new(A, 1), expiring(7), 1);
    state.put(&DotSet::EMPTY, Dot::new(B, 1), expiring(5), 1);
    state.put(&DotSet::EMPTY, Dot::new(C, 1), Content::Tombstone, 1);
    assert_eq!(state.dead_since_ms(), Some(7));
    state.put(&DotSet::EMPTY, Dot::new(C, 2), value("for ever"), 1);
    assert_eq!(state.dead_since_ms(), None);
}

#[test]
fn superseded_version_is_not_resurrected() {
    let mut old = KeyState::default();
    old.put(&DotSet::default(), Dot::new(A, 1), value("old"), 1);
    let mut new = old.clone();
    new.put(&old.context().clone(), Dot::new(C, 1), value("new"), 1);
    assert!(!new.merge(&old).changed);
    assert!(old.merge(&new).changed);
    assert_eq!(values(&old), ["new"]);
}

#[test]
fn a_dot_with_two_contents_keeps_both_and_is_reported() {
    let mut one = KeyState::default();
    let mut two = KeyState::default();
    one.put(&DotSet::default(), Dot::new(A, 1), value("one"), 1);
    two.put(&DotSet::default(), Dot::new(A, 1), value("two"), 1);
    assert_eq!(one.merge(&two), MergeReport { changed: true, reused_dots: vec![Dot::new(A, 1)] });
    assert_eq!(values(&one), ["one", "two"]);
    assert_eq!(one.merge(&two), MergeReport::default(), "it is news once");
    assert_eq!(two.merge(&one).reused_dots, [Dot::new(A, 1)]);
    assert_eq!(one, two);
}

#[test]
#[should_panic(expected = "already names a version")]
fn put_rejects_a_reused_dot() {
    let mut state = KeyState::default();
    state.put(&DotSet::default(), Dot::new(A, 2), value("one"), 1);
    state.put(&DotSet::default(), Dot::new(A, 1), value("two"), 1);
}

mod tokens {
    use super::*;

    fn key() -> StoreKey {
        StoreKey::new(BucketId(7), 99, "cart")
    }

    fn context() -> ClientContext {
        DotSet::from_iter([Dot::new(A, 1), Dot::new(A, 2), Dot::new(B, 5)]).into()
    }

    #[test]
    fn context_token_round_trips() {
        let secret = ContextKey::new([9; 16]);
        let with_keys = ClientContext { idempotency_keys: vec![7, 3], ..context() };
        let of_absent_key = ClientContext { replica_clock: context().dots, ..ClientContext::default() };
        assert_eq!(
            secret.open(&secret.seal_for(&DotSet::EMPTY, &[&token::key_header(&key()), &key().key]), &key()),
            Ok(None)
        );
        for context in [ClientContext::default(), context(), with_keys, of_absent_key] {
            assert_eq!(secret.open(&secret.seal(context.clone(), &key()), &key()), Ok(Some(context)));
        }
    }

    #[test]
    fn token_encoding_is_stable() {
        let token = ContextKey::new(*b"0123456789abcdef").seal(context(), &key());
        let hex: String = token.iter().map(|byte| format!("{byte:02x}")).collect();
        // version | 2 runs: a 1 +1, b 5 +0 | tag
        assert_eq!(hex, "01020a01010b05003207553ef3831e91263ceb01f853ce0d");
    }

    #[test]
    fn token_for_another_key_or_cluster_is_rejected() {
        let secret = ContextKey::new([9; 16]);
        let token = secret.seal(context(), &key());
        for other in [StoreKey::new(BucketId(8), 99, "cart"), StoreKey::new(BucketId(7), 99, "card")] {
            assert_eq!(secret.open(&token, &other), Err(ContextTokenError::Foreign));
        }
        assert_eq!(ContextKey::new([8; 16]).open(&token, &key()), Err(ContextTokenError::Foreign));
    }

    #[test]
    fn altered_token_is_rejected() {
        let secret = ContextKey::new([9; 16]);
        let token = secret.seal(context(), &key());
        for bit in 0..token.len() * 8 {
            let mut forged = token.to_vec();
            forged[bit / 8] ^= 1 << (bit % 8);
            let expected = match forged[0] {
                1 | 3 => ContextTokenError::Foreign,
                found @ (5 | 9) => ContextTokenError::Version { found },
                _ => ContextTokenError::Malformed,
            };
            assert_eq!(secret.open(&forged, &key()), Err(expected), "bit {bit}");
        }
        for end in 0..token.len() {
            assert!(secret.open(&token[..end], &key()).is_err(), "{end} bytes");
        }
        assert_eq!(secret.open(b"", &key()), Err(ContextTokenError::Malformed));
        assert_eq!(secret.open(&[1, 2, 3], &key()), Err(ContextTokenError::Malformed));
        // Text that a user typed instead of a context, as it arrives: `abc` after base64 decoding, and a
        // longer phrase.
        for typed in [&b"i\xb7"[..], b"no context of any version"] {
            assert_eq!(secret.open(typed, &key()), Err(ContextTokenError::Malformed));
        }
    }

    #[test]
    fn debug_output_hides_the_secret() {
        assert_eq!(format!("{:?}", ContextKey::new([9; 16])), "ContextKey(secret)");
    }
}
