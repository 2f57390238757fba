//! Tests of invalid messages: they cause an error, never a panic or a false report that the replicas are
//! equal.

use std::assert_matches;

use chinwag_merkle::{
    Cutoff, ExchangeError, LeafIndex, MESSAGE_BYTES_MAX, MerkleAction, MerkleDecodeError, MerkleEvent,
    MerkleExchange, MerkleMessage, PrefixInterval, ReplicaGroup, RootHashes, TreeEntry, TreeKey,
    TreeMismatchError, TreeSnapshot,
};
use proptest::prelude::*;

use crate::pair::{ExchangeDriver, SplitMix, TREE, key_id};
use crate::replica::MemoryReplica;

/// Returns two replicas of 3,000 keys, of which 40 differ. An exchange between them takes five messages.
fn replicas() -> (MemoryReplica, MemoryReplica) {
    let record = |key: u64, changed: bool| (SplitMix(key).position(), key, u64::from(changed));
    let initiator = MemoryReplica::load(PrefixInterval::WHOLE, (0..3000).map(|key| record(key, false)));
    let responder =
        MemoryReplica::load(PrefixInterval::WHOLE, (0..3000).map(|key| record(key, key % 75 == 0)));
    (initiator, responder)
}

/// Returns all messages of an exchange between the two replicas.
fn transcript(initiator: &MemoryReplica, responder: &MemoryReplica, salt: u64) -> Vec<MerkleMessage> {
    let (mut local, mut outgoing) = ExchangeDriver::initiate(initiator, salt, None);
    let mut remote = ExchangeDriver::respond(responder);
    let mut messages = Vec::new();
    while let Some(message) = outgoing.pop() {
        messages.push(message.clone());
        let side = if messages.len() % 2 == 1 { &mut remote } else { &mut local };
        outgoing = side.handle_message(message).expect("nothing goes wrong between the two");
    }
    messages
}

/// Replays the first `turns` messages of an exchange, and returns the side that receives the next message.
fn side_after<'a>(
    initiator: &'a MemoryReplica,
    responder: &'a MemoryReplica,
    messages: &[MerkleMessage],
    turns: usize,
) -> ExchangeDriver<'a, MemoryReplica> {
    let responds = turns.is_multiple_of(2);
    let mut side = if responds {
        ExchangeDriver::respond(responder)
    } else {
        ExchangeDriver::initiate(initiator, 1, None).0
    };
    for (turn, message) in messages[..turns].iter().enumerate() {
        if turn.is_multiple_of(2) == responds {
            side.handle_message(message.clone()).expect("the message is the one due");
        }
    }
    side
}

#[test]
fn out_of_turn_messages_are_rejected() {
    let (initiator, responder) = replicas();
    let messages = transcript(&initiator, &responder, 1);
    assert_eq!(messages.len(), 5, "the exchange is long enough to tell");
    for turns in 0..messages.len() {
        for (turn, message) in messages.iter().enumerate() {
            let mut side = side_after(&initiator, &responder, &messages, turns);
            let result = side.handle_message(message.clone());
            if turn == turns {
                assert!(result.is_ok(), "{result:?}");
                continue;
            }
            let [expected, got] = [turns, turn].map(|turn| u8::try_from(turn).unwrap());
            assert_eq!(result.err(), Some(ExchangeError::OutOfTurn { expected, got }));
            assert!(side.done.is_none() && side.found.is_none());
            assert_eq!(
                side.handle_message(messages[turns].clone()),
                Err(ExchangeError::Finished),
                "an error ends an exchange"
            );
        }
    }
}

#[test]
fn message_of_another_exchange_is_rejected() {
    let (initiator, responder) = replicas();
    let messages = transcript(&initiator, &responder, 1);
    let other = transcript(&initiator, &responder, 2);
    let equal = transcript(&initiator, &initiator, 2);
    for (turns, message) in other.iter().enumerate().skip(1) {
        let stale = side_after(&initiator, &responder, &messages, turns).handle_message(message.clone());
        assert_eq!(stale, Err(ExchangeError::OtherExchange));
    }
    let stale = side_after(&initiator, &responder, &messages, 1).handle_message(equal[1].clone());
    assert_eq!(stale, Err(ExchangeError::OtherExchange), "a stale \"equal\" makes nothing clean");
}

#[test]
fn incompatible_peers_get_specific_errors() {
    let open = |leaf_index: LeafIndex, id| {
        let (_, actions) =
            MerkleExchange::initiate(TREE, TreeSnapshot::without_cutoff(leaf_index), id, 1, None);
        let [MerkleAction::Send(message)] = &actions[..] else { panic!("{actions:?}") };
        MerkleEvent::Message(message.clone())
    };
    let empty = || TreeSnapshot::without_cutoff(LeafIndex::new(PrefixInterval::WHOLE));
    let respond = |tree| MerkleExchange::respond(tree, empty(), key_id());

    let other = TreeKey::new([0; 16]).id();
    let rejected = respond(TREE).handle_event(open(LeafIndex::new(PrefixInterval::WHOLE), other));
    assert_eq!(rejected, Err(TreeMismatchError::Key { own: key_id(), other }.into()));

    let rejected =
        respond(TREE).handle_event(open(LeafIndex::new(PrefixInterval::new(0, 8).unwrap()), key_id()));
    assert_eq!(rejected, Err(ExchangeError::Depth { own: 0, other: 8 }));

    let cutoff = Cutoff::at(1_800_000_000_000, 5_000);
    let mut earlier = MerkleExchange::respond(TREE, TreeSnapshot { cutoff, ..empty() }, key_id());
    let rejected = earlier.handle_event(open(LeafIndex::new(PrefixInterval::WHOLE), key_id()));
    assert_eq!(rejected, Err(ExchangeError::Cutoff { own: cutoff, other: Cutoff::NONE }));

    let neighbour = ReplicaGroup { partition: TREE.partition + 1, ..TREE };
    let rejected = respond(neighbour).handle_event(open(LeafIndex::new(PrefixInterval::WHOLE), key_id()));
    assert_eq!(rejected, Err(ExchangeError::OtherTree(TREE)));
}

#[test]
fn invalid_scan_ends_the_exchange() {
    let (_, responder) = replicas();
    let (_, mut opened) = ExchangeDriver::initiate(&MemoryReplica::new(PrefixInterval::WHOLE), 1, None);
    let open = opened.pop().unwrap();
    let scan = |tamper: fn(PrefixInterval, Vec<TreeEntry>) -> (PrefixInterval, Vec<TreeEntry>)| {
        let mut exchange = MerkleExchange::respond(
            TREE,
            TreeSnapshot::without_cutoff(responder.leaf_index.clone()),
            key_id(),
        );
        let actions = exchange.handle_event(MerkleEvent::Message(open.clone())).unwrap();
        let MerkleAction::Scan(interval) = actions[0] else { panic!("{actions:?}") };
        let (interval, entries) = tamper(interval, responder.scan(interval));
        exchange.handle_event(MerkleEvent::Scanned { interval, entries })
    };
    assert_eq!(scan(|interval, entries| (interval, entries)), Ok(vec![]), "63 more are awaited");
    let unordered = scan(|interval, entries| (interval, entries.into_iter().rev().collect()));
    assert_matches!(unordered, Err(ExchangeError::Scan(..)));
    let elsewhere = scan(|_, entries| (PrefixInterval::WHOLE, entries));
    assert_eq!(elsewhere, Err(ExchangeError::UnexpectedScan(PrefixInterval::WHOLE)));
}

#[test]
fn lengths_and_versions_are_checked_before_anything_else() {
    assert_eq!(MerkleMessage::decode(&[]), Err(MerkleDecodeError::Malformed));
    assert_eq!(MerkleMessage::decode(&[9, 1, 2]), Err(MerkleDecodeError::Version(9)));
    let long = vec![2; MESSAGE_BYTES_MAX + 1];
    assert_eq!(MerkleMessage::decode(&long), Err(MerkleDecodeError::TooLong(MESSAGE_BYTES_MAX + 1)));

    let (initiator, responder) = replicas();
    let mut bytes = transcript(&initiator, &responder, 1)[0].encode();
    bytes.push(0);
    assert_eq!(MerkleMessage::decode(&bytes), Err(MerkleDecodeError::Malformed), "nothing may follow");
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(mut bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let _ = (MerkleMessage::decode(&bytes).is_ok(), RootHashes::decode(&bytes).is_ok());
        if let Some(version) = bytes.first_mut() {
            *version = 2;
        }
        let _ = (MerkleMessage::decode(&bytes).is_ok(), RootHashes::decode(&bytes).is_ok());
    }

    #[test]
    fn corrupt_message_never_panics_or_reports_equal_roots(
        turn in 0usize..5,
        corruption in proptest::collection::vec((any::<proptest::sample::Index>(), any::<u8>()), 1..4),
        new_len in any::<proptest::sample::Index>(),
        shorten: bool,
    ) {
        let (initiator, responder) = replicas();
        let messages = transcript(&initiator, &responder, 1);
        let mut bytes = messages[turn].encode();
        corruption.iter().for_each(|(at, value)| bytes[at.index(messages[turn].encode().len())] = *value);
        if shorten {
            bytes.truncate(new_len.index(bytes.len()));
        }
        if let Ok(message) = MerkleMessage::decode(&bytes) {
            let mut side = side_after(&initiator, &responder, &messages, turn);
            if side.handle_message(message).is_ok() {
                prop_assert!(side.done.is_none_or(|done| !done.roots_equal));
            }
        }
    }
}
