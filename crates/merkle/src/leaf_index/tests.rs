//! Tests of the leaf index against a plain map of the same keys.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::sample::Index;

use super::{LeafIndex, RefineError, RefineOutcome};
use crate::digest::{Digest, EntryHash};
use crate::entries::{InvalidScanError, LEAF_KEYS_MAX, TreeEntry};
use crate::interval::PrefixInterval;

/// A model store: entry hashes by position and key number.
pub(crate) type ModelStore = BTreeMap<(u128, u16), EntryHash>;

/// A run of writes.
#[derive(Clone, Debug)]
enum WriteRun {
    /// Inserts keys at positions that share their first `depth` bits with a fixed position.
    Insert { keys: u16, depth: u8, seed: u128 },
    /// Overwrites existing keys.
    Update { from: Index, keys: usize, seed: u128 },
    /// Deletes adjacent keys.
    Remove { from: Index, keys: usize },
}

fn writes() -> impl Strategy<Value = WriteRun> {
    let depth = prop_oneof![6 => Just(0u8), 2 => 1u8..60, 1 => 120u8..=128];
    prop_oneof![
        5 => (1u16..2500, depth, any::<u128>()).prop_map(|(keys, depth, seed)| WriteRun::Insert { keys, depth, seed }),
        1 => (any::<Index>(), 1usize..100, any::<u128>())
            .prop_map(|(from, keys, seed)| WriteRun::Update { from, keys, seed }),
        3 => (any::<Index>(), 1usize..2500).prop_map(|(from, keys)| WriteRun::Remove { from, keys }),
    ]
}

/// Returns pseudorandom bits derived from `seed` and `number`.
pub(crate) fn scatter(seed: u128, number: u16) -> u128 {
    let mixed = seed.wrapping_add(number.into()).wrapping_mul(0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835);
    (mixed ^ (mixed >> 61)).wrapping_mul(0xD6E8_FEB8_6659_FD93_A5A3_5625_3C6E_4D31)
}

pub(crate) fn scan(store: &ModelStore, interval: PrefixInterval) -> Vec<TreeEntry> {
    let range = (interval.first(), 0)..=(interval.last(), u16::MAX);
    store
        .range(range)
        .map(|((position, _), entry_hash)| TreeEntry { position: *position, entry_hash: *entry_hash })
        .collect()
}

/// Writes or deletes one key, and splits its leaf if the leaf now has too many keys.
fn put(leaf_index: &mut LeafIndex, store: &mut ModelStore, at: (u128, u16), new: Option<EntryHash>) {
    let old = match new {
        Some(new) => store.insert(at, new),
        None => store.remove(&at),
    };
    if let Some(interval) = leaf_index.apply(at.0, old, new) {
        assert_eq!(leaf_index.refine(interval, &scan(store, interval)), Ok(RefineOutcome::Exact));
    }
}

/// Asserts the invariants of a leaf index, and that it matches `store`.
pub(crate) fn assert_matches_store(leaf_index: &LeafIndex, store: &ModelStore) {
    let rebuilt = LeafIndex::from_entries(leaf_index.interval(), scan(store, leaf_index.interval())).unwrap();
    assert_eq!(leaf_index.total(), rebuilt.total());
    assert_eq!(leaf_index.total().count, store.len() as u64);
    let mut next = Some(leaf_index.interval().first());
    for leaf in leaf_index.leaves() {
        assert_eq!(Some(leaf.interval.first()), next, "leaves tile the interval");
        next = leaf.interval.last().checked_add(1);
        let digest: Digest = scan(store, leaf.interval).into_iter().map(|entry| entry.entry_hash).collect();
        assert_eq!(leaf.digest, digest, "{:?}", leaf.interval);
        assert!(leaf.digest.count <= LEAF_KEYS_MAX || leaf.interval.is_point());
        assert_eq!(leaf_index.leaf_at(leaf.interval.last()), Some(leaf));
    }
    assert_eq!(next, leaf_index.interval().last().checked_add(1), "leaves tile the interval");
    for (index, chunk) in leaf_index.chunks.iter().enumerate() {
        assert_eq!((leaf_index.firsts[index], leaf_index.totals[index]), (chunk.first(), chunk.total()));
        assert!(chunk.is_well_sized() || leaf_index.chunks.len() == 1, "{} leaves", chunk.leaves().len());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn digests_equal_a_rebuild_after_any_writes(
        runs in proptest::collection::vec(writes(), 1..10),
        depth in prop_oneof![Just(0u8), Just(8)],
    ) {
        let interval = PrefixInterval::new(0, depth).unwrap();
        let mut leaf_index = LeafIndex::new(interval);
        let mut store = ModelStore::new();
        for run in &runs {
            let neighbours = |from: &Index, keys: usize| -> Vec<(u128, u16)> {
                let skip = from.index(store.len().max(1));
                store.keys().skip(skip).take(keys).copied().collect()
            };
            match run {
                WriteRun::Insert { keys, depth, seed } => {
                    let below = u128::MAX.checked_shr((*depth).into()).unwrap_or(0) & interval.last();
                    for key in 0..*keys {
                        let position = 0x1234_5678_9ABC_DEF0 & !below | scatter(*seed, key) & below;
                        put(&mut leaf_index, &mut store, (position, key), Some(EntryHash(seed.rotate_left(key.into()))));
                    }
                }
                WriteRun::Update { from, keys, seed } => {
                    for at in neighbours(from, *keys) {
                        put(&mut leaf_index, &mut store, at, Some(EntryHash(scatter(*seed, at.1))));
                    }
                }
                WriteRun::Remove { from, keys } => {
                    neighbours(from, *keys).into_iter().for_each(|at| put(&mut leaf_index, &mut store, at, None));
                }
            }
            assert_matches_store(&leaf_index, &store);
        }

        let snapshot = leaf_index.clone();
        let before: Vec<_> = snapshot.leaves().collect();
        let keys: Vec<_> = store.keys().copied().collect();
        keys.into_iter().for_each(|at| put(&mut leaf_index, &mut store, at, None));
        assert_matches_store(&leaf_index, &store);
        prop_assert_eq!(leaf_index.leaves().count(), 1, "all leaves joined again");
        prop_assert_eq!(snapshot.leaves().collect::<Vec<_>>(), before, "a clone is a snapshot");
    }

    #[test]
    fn digest_of_complete_leaves_needs_no_scan(
        positions in proptest::collection::btree_set(any::<u128>(), 0..20_000),
        bits: u128,
        depth in 0u8..24,
    ) {
        let store: ModelStore = positions.iter().map(|position| ((*position, 0), EntryHash(position.rotate_left(17)))).collect();
        let leaf_index = LeafIndex::from_entries(PrefixInterval::WHOLE, scan(&store, PrefixInterval::WHOLE)).unwrap();
        let interval = PrefixInterval::new(if depth == 0 { 0 } else { bits >> (128 - depth) << (128 - depth) }, depth).unwrap();
        let digest: Digest = scan(&store, interval).into_iter().map(|entry| entry.entry_hash).collect();
        let leaf = leaf_index.leaf_at(interval.first()).unwrap();
        let expected = interval.covers(&leaf.interval).then_some(digest);
        prop_assert_eq!(leaf_index.digest_of(interval), expected);
        let overlapping = leaf_index.leaves_overlapping(interval).map(|leaf| leaf.interval).collect::<Vec<_>>();
        let expected = leaf_index.leaves().map(|leaf| leaf.interval);
        let expected: Vec<_> = expected.filter(|leaf| leaf.covers(&interval) || interval.covers(leaf)).collect();
        prop_assert_eq!(overlapping, expected);
    }
}

fn entry(position: u128, entry_hash: u128) -> TreeEntry {
    TreeEntry { position, entry_hash: EntryHash(entry_hash) }
}

#[test]
fn splitting_stops_at_a_single_position() {
    let mut leaf_index = LeafIndex::new(PrefixInterval::WHOLE);
    let mut store = ModelStore::new();
    (0..500).for_each(|key| put(&mut leaf_index, &mut store, (77, key), Some(EntryHash(key.into()))));
    assert_matches_store(&leaf_index, &store);
    assert_eq!(
        leaf_index.leaf_at(77).map(|leaf| (leaf.interval.depth(), leaf.digest.count)),
        Some((128, 500))
    );
    assert_eq!(leaf_index.leaves().count(), 129, "one cut for each bit");
}

#[test]
fn ignored_scan_request_is_repeated() {
    let mut leaf_index = LeafIndex::new(PrefixInterval::WHOLE);
    let requests = (0..=LEAF_KEYS_MAX + 1)
        .map(|key| leaf_index.apply(key.into(), None, Some(EntryHash(1))))
        .collect::<Vec<_>>();
    let (within_limit, over_limit) = requests.split_at(usize::try_from(LEAF_KEYS_MAX).unwrap());
    assert!(within_limit.iter().all(Option::is_none));
    assert_eq!(over_limit, [Some(PrefixInterval::WHOLE); 2]);
    assert_eq!(leaf_index.total().count, LEAF_KEYS_MAX + 2);
}

#[test]
fn scan_overrides_a_drifted_digest() {
    let mut leaf_index =
        LeafIndex::from_entries(PrefixInterval::WHOLE, [entry(1, 10), entry(2, 20)]).unwrap();
    assert_eq!(
        leaf_index.refine(PrefixInterval::WHOLE, &[entry(1, 10), entry(2, 20)]),
        Ok(RefineOutcome::Exact)
    );
    assert_eq!(leaf_index.refine(PrefixInterval::WHOLE, &[entry(2, 21)]), Ok(RefineOutcome::Drifted));
    assert_eq!(leaf_index.total(), Digest { count: 1, sum: 21 });
    // Removing records that were never added makes the key count wrap below zero. The leaf then appears to
    // have too many keys and requests a scan, which corrects its digest.
    assert_eq!(leaf_index.apply(3, Some(EntryHash(1)), None), None);
    assert_eq!(leaf_index.apply(3, Some(EntryHash(1)), None), Some(PrefixInterval::WHOLE));
    assert_eq!(leaf_index.refine(PrefixInterval::WHOLE, &[]), Ok(RefineOutcome::Drifted));
    assert_eq!(leaf_index.total(), Digest::EMPTY);
}

#[test]
fn invalid_scan_changes_nothing() {
    let half = PrefixInterval::new(1 << 127, 1).unwrap();
    let mut leaf_index =
        LeafIndex::from_entries(half, (0..100).map(|key| entry(1 << 127 | key << 100, key))).unwrap();
    let before = leaf_index.clone();
    let leaf = leaf_index.leaves().next().unwrap().interval;
    let refine =
        |leaf_index: &mut LeafIndex, interval, entries: &[TreeEntry]| leaf_index.refine(interval, entries);
    assert_eq!(
        refine(&mut leaf_index, PrefixInterval::WHOLE, &[]),
        Err(RefineError::NotALeaf(PrefixInterval::WHOLE))
    );
    assert_eq!(refine(&mut leaf_index, half, &[]), Err(RefineError::NotALeaf(half)));
    let outside = InvalidScanError::Outside { position: 0, interval: leaf };
    assert_eq!(refine(&mut leaf_index, leaf, &[entry(0, 1)]), Err(outside.into()));
    let low = leaf.first();
    let high = leaf.first() + 1;
    let unordered = InvalidScanError::Unordered { position: low, previous: high };
    assert_eq!(refine(&mut leaf_index, leaf, &[entry(high, 1), entry(low, 1)]), Err(unordered.into()));
    assert!(leaf_index.leaves().eq(before.leaves()) && leaf_index.total() == before.total());
    assert!(LeafIndex::from_entries(half, [entry(5, 1)]).is_err());
}

/// Returns the part of a store within a range of positions.
fn part(store: &ModelStore, range: std::ops::Range<u128>) -> ModelStore {
    store.range((range.start, 0)..(range.end, 0)).map(|(at, entry_hash)| (*at, *entry_hash)).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn leaf_index_splits_and_joins_at_any_token(
        keys in 0u16..3000,
        depth in prop_oneof![3 => Just(0u8), 1 => 1u8..100],
        writes in proptest::collection::vec((any::<u128>(), 0u16..300, any::<bool>()), 0..4),
        tokens in proptest::collection::vec((any::<u128>(), any::<Index>(), 0u8..3), 1..6),
        seed: u128,
    ) {
        let below = u128::MAX.checked_shr(depth.into()).unwrap_or(0);
        let position_of = |number: u128, key: u16| 0x5A5A << 100 & !below | scatter(number, key) & below;
        let mut leaf_index = LeafIndex::new(PrefixInterval::WHOLE);
        let mut store = ModelStore::new();
        for key in 0..keys {
            put(&mut leaf_index, &mut store, (position_of(seed, key), key), Some(EntryHash(scatter(!seed, key))));
        }
        for (token, index, kind) in tokens {
            // Choose the position at which to split: an arbitrary one, that of a key, or the start of a leaf.
            let positions: Vec<u128> = match kind {
                0 => vec![token],
                1 => store.keys().map(|at| at.0).chain([token]).collect(),
                _ => leaf_index.leaves().map(|leaf| leaf.interval.first()).collect(),
            };
            let token = *index.get(&positions);
            let around = leaf_index.scan_to_split(token).map(|leaf| scan(&store, leaf)).unwrap_or_default();
            prop_assert!(around.len() as u64 <= LEAF_KEYS_MAX);
            let mut upper = leaf_index.split_off(token, &around).unwrap();
            let mut stores = [part(&store, 0..token), part(&store, token..u128::MAX)];
            assert_matches_store(&leaf_index, &stores[0]);
            assert_matches_store(&upper, &stores[1]);

            // Write to both parts independently.
            for (number, keys, removes) in &writes {
                for key in 0..*keys {
                    let position = position_of(*number, key);
                    let (leaf_index, store) = if position < token { (&mut leaf_index, &mut stores[0]) } else { (&mut upper, &mut stores[1]) };
                    let at = if *removes { store.range((position, 0)..).next().map_or((position, key), |(at, _)| *at) } else { (position, key) };
                    put(leaf_index, store, at, (!removes).then_some(EntryHash(position)));
                }
            }
            store = stores.into_iter().flatten().collect();
            let range = leaf_index.scan_to_join(token, &upper);
            let around: Vec<TreeEntry> = range.map(|range| scan(&store, PrefixInterval::WHOLE).into_iter().filter(|entry| range.contains(&entry.position)).collect()).unwrap_or_default();
            prop_assert!(around.len() as u64 <= LEAF_KEYS_MAX);
            leaf_index = leaf_index.join(token, &upper, &around).unwrap();
            prop_assert_eq!(leaf_index.total(), scan(&store, PrefixInterval::WHOLE).into_iter().map(|entry| entry.entry_hash).collect());
            // The leaf that contains `token` gets keys from both parts, so it may have too many after the
            // join. Split it here, as the next write to it would.
            let overfull: Vec<_> = leaf_index.leaves().filter(|leaf| leaf.digest.count > LEAF_KEYS_MAX).map(|leaf| leaf.interval).collect();
            prop_assert!(overfull.len() <= 1);
            for leaf in overfull {
                prop_assert_eq!(leaf_index.refine(leaf, &scan(&store, leaf)), Ok(RefineOutcome::Exact));
            }
            assert_matches_store(&leaf_index, &store);
        }
    }
}
