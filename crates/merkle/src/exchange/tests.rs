//! Unit tests of the exchange: the bit encoding, hash lists, limits, and hostile messages.

use std::assert_matches;
use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::bits::{BitReader, BitWriter, MalformedBits};
use super::lists::{HashList, HashWidth, ListDiff, compare, short_hash};
use super::message::{MerkleMessage, MessageBody, OpenPayload, TurnPayload};
use super::offers::{OFFERS_MAX, SentOffer, decode_turn};
use super::response::ExchangeLimits;
use super::scan_cache::PositionDigest;
use super::{ExchangeError, MerkleAction, MerkleDiffResult, MerkleEvent, MerkleExchange};
use crate::cutoff::Cutoff;
use crate::digest::{EntryHash, TreeKey};
use crate::entries::TreeEntry;
use crate::interval::PrefixInterval;
use crate::leaf_index::LeafIndex;
use crate::roots::ReplicaGroup;
use crate::tree::TreeSnapshot;
use crate::wire::VERSION;

#[derive(Clone, Debug)]
enum BitField {
    Bits(u128, u32),
    Count(usize),
    Set(Vec<usize>, usize),
}

fn field() -> impl Strategy<Value = BitField> {
    let bits = (any::<u128>(), 0u32..=128).prop_map(|(value, bits)| {
        BitField::Bits(value & u128::MAX.checked_shr(128 - bits).unwrap_or(0), bits)
    });
    let count = prop_oneof![0usize..20, 0..1usize << 31].prop_map(BitField::Count);
    let set = (0usize..300, 0.0..1.0f64).prop_flat_map(|(bound, share)| {
        proptest::collection::vec(proptest::bool::weighted(share), bound).prop_map(|member| {
            BitField::Set((0..member.len()).filter(|index| member[*index]).collect(), member.len())
        })
    });
    prop_oneof![bits, count, set]
}

fn offer() -> impl Strategy<Value = SentOffer> {
    let cell = (any::<u128>(), 0u8..=128).prop_map(|(bits, depth)| {
        let below = u128::MAX.checked_shr(depth.into()).unwrap_or(0);
        PrefixInterval::new(bits & !below, depth).expect("the bits below the depth are zero")
    });
    (cell, 0usize..70, any::<bool>()).prop_map(|(cell, count, listed)| match listed {
        false => SentOffer::Hash { cell },
        true => SentOffer::List { cell, positions: vec![cell.first(); count] },
    })
}

proptest! {
    #[test]
    fn bit_fields_round_trip(fields in proptest::collection::vec(field(), 0..20), split: prop::sample::Index) {
        // Write the fields in two parts, to test appending at any bit offset.
        let mut parts = [BitWriter::default(), BitWriter::default()];
        let middle = split.index(fields.len() + 1);
        for (index, field) in fields.iter().enumerate() {
            let writer = &mut parts[usize::from(index >= middle)];
            match field {
                BitField::Bits(value, bits) => writer.put(*value, *bits),
                BitField::Count(count) => writer.put_count(*count),
                BitField::Set(set, bound) => writer.put_set(set, *bound),
            }
        }
        let [mut writer, rest] = parts;
        writer.append(&rest);
        let bytes = writer.into_bytes();

        let mut reader = BitReader::new(&bytes);
        for field in &fields {
            match field {
                BitField::Bits(value, bits) => prop_assert_eq!(reader.read_bits(*bits), Ok(*value)),
                BitField::Count(count) => prop_assert_eq!(reader.read_count(), Ok(*count)),
                BitField::Set(set, bound) => prop_assert_eq!(reader.read_set(*bound), Ok(set.clone())),
            }
        }
        prop_assert_eq!(reader.finish(), Ok(()));
    }

    #[test]
    fn arbitrary_turns_never_panic(
        packed in proptest::collection::vec(any::<u8>(), 0..300),
        offers in proptest::collection::vec(offer(), 0..12),
        start: u128,
    ) {
        if let Ok(decoded) = decode_turn(&packed, &offers, PrefixInterval::WHOLE, start, false) {
            prop_assert!(decoded.peer_offers.len() <= packed.len() * 8);
            let offered = |position: &u128| offers.iter().any(|offer| match offer {
                SentOffer::Hash { .. } => false,
                SentOffer::List { positions, .. } => positions.contains(position),
            });
            prop_assert!(decoded.differing.iter().all(offered), "only what was listed can be picked");
        }
    }
}

#[test]
fn turn_with_too_many_offers_is_rejected() {
    // Build a message that names more than `OFFERS_MAX` intervals. It splits each interval in `offers` 128
    // levels deep, which yields 129 parts, and declares every part empty.
    let offers = vec![SentOffer::Hash { cell: PrefixInterval::WHOLE }; OFFERS_MAX / 128 + 1];
    let mut bits = BitWriter::default();
    bits.put_bit(false);
    bits.put_set(&(0..offers.len()).collect::<Vec<_>>(), offers.len());
    for _ in &offers {
        bits.put_bit(true);
        (0..127).for_each(|_| bits.put_bit(true));
        (0..129).for_each(|_| bits.put(0b10, 2));
    }
    assert_eq!(
        decode_turn(&bits.into_bytes(), &offers, PrefixInterval::WHOLE, 0, false).unwrap_err(),
        MalformedBits
    );
}

#[test]
fn cursor_without_progress_is_malformed() {
    let entry = TreeEntry { position: 1 << 100, entry_hash: EntryHash(1) };
    let tree = ReplicaGroup { partition: 0, class: 1 };
    let key_id = TreeKey::new([0; 16]).id();
    let end_at = |end: u128| {
        let (mut initiator, _) = MerkleExchange::initiate(tree, snapshot(&[entry]), key_id, 9, Some(7));
        let mut bits = BitWriter::default();
        bits.put_bit(true);
        bits.put(end, 128);
        bits.put_set(&[], 1);
        let body = MessageBody::Turn(TurnPayload { count: 1, packed: bits.into_bytes() });
        initiator.handle_event(MerkleEvent::Message(MerkleMessage {
            version: VERSION,
            tree,
            salt: 9,
            turn: 1,
            body,
        }))
    };
    assert_eq!(end_at(7), Err(ExchangeError::Malformed(1)));
    let done = end_at(8).unwrap();
    assert_matches!(
        done[..],
        [MerkleAction::Done(MerkleDiffResult { roots_equal: false, resume: Some(8), .. })],
        "{done:?}"
    );
}

#[test]
fn an_ambiguous_hash_counts_as_a_difference() {
    let item = |position: u128, entry_hash: u128| PositionDigest {
        position,
        digest: [EntryHash(entry_hash)].into_iter().collect(),
    };
    let items = [item(1, 10), item(2, 20), item(3, 30)];
    let hash = |item: &PositionDigest| short_hash(item, 5, HashWidth::Narrow.bits(3));
    let list = |hashes: Vec<u64>| HashList { width: HashWidth::Narrow, hashes };

    let same = list(items.iter().map(hash).collect());
    assert_eq!(compare(&items, &same, 5), ListDiff::default());
    assert_eq!(compare(&items, &HashList::EMPTY, 5).local, [1, 2, 3]);
    let twice = list(vec![hash(&items[0]), hash(&items[1]), hash(&items[1])]);
    assert_eq!(compare(&items, &twice, 5), ListDiff { local: vec![2, 3], remote: vec![1, 2] });
}

#[test]
fn lists_are_wider_where_they_meet_many_items() {
    assert_eq!(HashWidth::choose(1000, 8007), HashWidth::Narrow);
    assert_eq!(HashWidth::choose(1000, 8008), HashWidth::Wide);
    assert_eq!(HashWidth::choose(8000, 1), HashWidth::Narrow);
    assert_eq!([1, 2, 3, 64, 65].map(|items| HashWidth::Narrow.bits(items)), [13, 14, 15, 19, 20]);
    assert!(HashWidth::Wide.bits(usize::try_from(u32::MAX).unwrap()) <= 64);
}

#[test]
fn message_encoding_is_stable() {
    let message = |turn, body| MerkleMessage {
        version: VERSION,
        tree: ReplicaGroup { partition: 200, class: 3 },
        salt: 0x0807_0605_0403_0201,
        turn,
        body,
    };
    let key_id = TreeKey::new(*b"0123456789abcdef").id();
    let cutoff = Cutoff::at(1_500_000, 0);
    let open = OpenPayload {
        scheme: 1,
        key_id,
        cutoff,
        depth: 8,
        start: Some(5),
        count: 300,
        root: 0x1817_1615_1413_1211,
    };
    let head = [2, 200, 1, 3, 1, 2, 3, 4, 5, 6, 7, 8];
    let pinned = |message: MerkleMessage, rest: &[u8]| {
        assert_eq!(message.encode(), [&head[..], rest].concat());
        assert_eq!(MerkleMessage::decode(&message.encode()), Ok(message));
    };
    let opened = [
        0, 0, 1, 0x35, 0x66, 0xae, 0xe7, 0xac, 2, 8, 1, 5, 0xac, 2, 0x11, 0x12, 0x13, 0x14, 0x15, 0x16, 0x17,
        0x18,
    ];
    pinned(message(0, MessageBody::Open(open)), &opened);
    pinned(message(1, MessageBody::Equal), &[1, 1]);
    pinned(message(2, MessageBody::Turn(TurnPayload { count: 1, packed: vec![7, 8] })), &[2, 2, 1, 2, 7, 8]);
}

fn leaf_index(store: &[TreeEntry]) -> LeafIndex {
    LeafIndex::from_entries(PrefixInterval::WHOLE, store.iter().copied()).unwrap()
}

fn snapshot(store: &[TreeEntry]) -> TreeSnapshot {
    TreeSnapshot::without_cutoff(leaf_index(store))
}

/// The differences that each side found, and the initiator's result.
type RunResult = ([Vec<u128>; 2], MerkleDiffResult);

/// Runs an exchange in which both sides use `limits`.
fn run(
    stores: [&[TreeEntry]; 2],
    snapshots: [TreeSnapshot; 2],
    limits: ExchangeLimits,
    salt: u64,
    start: Option<u128>,
) -> RunResult {
    run_with(stores, snapshots, |side| side.params.limits = limits, salt, start)
}

#[test]
fn an_exact_exchange_finds_what_short_hashes_hide() {
    let [local, remote] =
        [1, 2].map(|entry_hash| [TreeEntry { position: 7, entry_hash: EntryHash(entry_hash) }]);
    let finds = |salt, is_exact| {
        let snapshots = [snapshot(&local), snapshot(&remote)];
        run_with([&local, &remote], snapshots, |side| side.params.is_exact = is_exact, salt, None).0
            == [[7], [7]]
    };
    let hiding = (0..).find(|&salt| !finds(salt, false)).unwrap();
    assert!(finds(hiding, true));
}

fn run_with(
    stores: [&[TreeEntry]; 2],
    [initiator, responder]: [TreeSnapshot; 2],
    set_up: impl Fn(&mut MerkleExchange),
    salt: u64,
    start: Option<u128>,
) -> RunResult {
    let tree = ReplicaGroup { partition: 0, class: 1 };
    let key_id = TreeKey::new([0; 16]).id();
    let (local, first) = MerkleExchange::initiate(tree, initiator, key_id, salt, start);
    let remote = MerkleExchange::respond(tree, responder, key_id);
    let mut sides = [local, remote];
    sides.iter_mut().for_each(set_up);

    let mut found = [Vec::new(), Vec::new()];
    let mut end = None;
    let mut pending: Vec<(usize, MerkleAction)> = first.into_iter().map(|action| (0, action)).collect();
    while let Some((by, action)) = pending.pop() {
        let (to, input) = match action {
            MerkleAction::Send(message) => (1 - by, MerkleEvent::Message(message)),
            MerkleAction::Scan(interval) => {
                let scanned = stores[by].iter().filter(|entry| interval.contains(entry.position));
                (by, MerkleEvent::Scanned { interval, entries: scanned.copied().collect() })
            }
            MerkleAction::Differences(positions) => {
                found[by] = positions;
                continue;
            }
            MerkleAction::Done(done) => {
                end = if by == 0 { Some(done) } else { end };
                continue;
            }
        };
        pending.extend(sides[to].handle_event(input).unwrap().into_iter().map(|action| (to, action)));
    }
    (found, end.expect("the initiator came to an end"))
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::with_cases(64) })]

    /// Either side may stop an exchange early, because it reaches any of the `ExchangeLimits`. Further
    /// exchanges, each starting where the previous one stopped, must find the remaining differences.
    #[test]
    fn a_cursor_never_skips_a_difference(
        keys in proptest::collection::btree_map(any::<u128>().prop_map(|bits| bits >> (bits % 90)), 0u8..24, 0..600),
        differences in 1usize..40,
        turn_bytes in 1usize..200,
        turn_leaves in 1usize..20,
        equal_kinds in 0u8..20,
    ) {
        // Each key is equal on both sides, missing on one side, or different on the two sides.
        let store = |side: u8| -> Vec<TreeEntry> {
            let record = |kind: u8| match kind {
                _ if kind < equal_kinds => Some(0),
                _ if kind % 3 == side => None,
                _ if kind % 3 == 2 => Some(1 + u128::from(side)),
                _ => Some(0),
            };
            let entry = |(position, kind): (&u128, &u8)| {
                let entry_hash = EntryHash(record(*kind)?.wrapping_add(*position).wrapping_mul(0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835));
                Some(TreeEntry { position: *position, entry_hash })
            };
            keys.iter().filter_map(entry).collect()
        };
        let stores = [store(0), store(1)];
        let entries_of = |side: usize| stores[side].iter().copied().collect::<BTreeSet<_>>();
        let only = |side: usize| entries_of(side).difference(&entries_of(1 - side)).map(|entry| entry.position).collect::<BTreeSet<u128>>();

        let limits = ExchangeLimits { differences, turn_bytes, turn_leaves };
        let mut found = [BTreeSet::new(), BTreeSet::new()];
        let mut start = None;
        for salt in 0.. {
            let slices = [&stores[0][..], &stores[1][..]];
            let (positions, done) = run(slices, slices.map(snapshot), limits, salt, start);
            prop_assert!(positions[0].len() <= differences);
            for (found, positions) in found.iter_mut().zip(positions) {
                found.extend(positions);
            }
            prop_assert!(done.resume.is_none() || done.resume > start, "every exchange gets further");
            start = done.resume;
            if start.is_none() {
                break;
            }
        }
        for (side, found) in found.iter().enumerate() {
            let missed: Vec<_> = only(side).difference(found).copied().collect();
            prop_assert!(missed.is_empty(), "{:?}", missed);
            // An equal key is reported too if its truncated hash collides with that of a differing key.
            let false_positives: Vec<_> = found.difference(&only(side)).copied().collect();
            prop_assert!(false_positives.len() <= 2, "{:?}", false_positives);
        }
    }

    /// Hashes that no honest peer would send cause no more work than the limits allow.
    #[test]
    fn hostile_offers_are_bounded(
        empties in proptest::collection::vec(any::<bool>(), 1..64),
        hashes: u64,
        turn_leaves in 1usize..20,
        differences in 1usize..200,
    ) {
        let store: Vec<TreeEntry> = (0..4000_u128).map(|key| TreeEntry { position: key.wrapping_mul(0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835), entry_hash: EntryHash(key) }).collect::<BTreeSet<_>>().into_iter().collect();
        let tree = ReplicaGroup { partition: 0, class: 1 };
        let key_id = TreeKey::new([0; 16]).id();
        let (mut side, _) = MerkleExchange::initiate(tree, snapshot(&store), key_id, 9, None);
        let limits = ExchangeLimits { differences, turn_bytes: 2_000, turn_leaves };
        side.params.limits = limits;

        // Split the root into 64 intervals, each either empty or with an arbitrary hash.
        let mut bits = BitWriter::default();
        bits.put_bit(false);
        bits.put_set(&[0], 1);
        let mut cells = vec![6];
        while let Some(depth) = cells.pop() {
            bits.put_bit(depth > 0);
            if depth > 0 {
                cells.extend([depth - 1; 2]);
            } else if empties[cells.len() % empties.len()] {
                bits.put_bit(true);
            } else {
                bits.put_bit(false);
                bits.put(u128::from(hashes.rotate_left(u32::try_from(cells.len()).unwrap())), 18);
            }
        }
        let body = MessageBody::Turn(TurnPayload { count: 4000, packed: bits.into_bytes() });
        let message = MerkleMessage { version: VERSION, tree, salt: 9, turn: 1, body };

        let mut scanned = 0;
        let mut sent = None;
        let mut pending = side.handle_event(MerkleEvent::Message(message)).unwrap();
        while let Some(action) = pending.pop() {
            match action {
                MerkleAction::Scan(interval) => {
                    scanned += 1;
                    let scanned = store.iter().filter(|entry| interval.contains(entry.position));
                    let input = MerkleEvent::Scanned { interval, entries: scanned.copied().collect() };
                    pending.extend(side.handle_event(input).unwrap());
                }
                MerkleAction::Send(message) => sent = Some(message.encode().len()),
                MerkleAction::Differences(found) => prop_assert!(found.len() <= differences),
                MerkleAction::Done(_) => {}
            }
        }
        prop_assert!(scanned <= turn_leaves + 8, "{scanned} leaves");
        prop_assert!(sent.is_some_and(|bytes| bytes <= 2 * limits.turn_bytes), "{sent:?} bytes");
    }
}

#[test]
fn drifted_leaf_index_causes_no_panic() {
    let store: Vec<TreeEntry> =
        (0..300).map(|key| TreeEntry { position: key << 119, entry_hash: EntryHash(key) }).collect();
    let accurate = leaf_index(&store);
    let mut drifted = accurate.clone();
    // Corrupt the index: remove entries twice, so that key counts wrap below zero. The affected leaves
    // request scans that would correct them, and the test ignores those requests.
    let removals = store[100..200].iter().flat_map(|entry| [entry, entry]);
    let scan_requests =
        removals.filter_map(|entry| drifted.apply(entry.position, Some(entry.entry_hash), None)).count();
    assert!(scan_requests > 0);
    for indexes in
        [[accurate.clone(), drifted.clone()], [drifted.clone(), accurate], [drifted, leaf_index(&[])]]
    {
        let (_, done) = run(
            [&store, &store],
            indexes.map(TreeSnapshot::without_cutoff),
            ExchangeLimits::DEFAULT,
            1,
            None,
        );
        assert!(!done.roots_equal);
    }
}
