//! Tests of the operations on whole pages of keys, and of the statistics of the caches.

use proptest::prelude::*;

use super::*;
use crate::StateExchange;

fn key_at(position: u16) -> StoreKey {
    StoreKey::new(BucketId::DEFAULT, u128::from(position) << 100, "key")
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn merging_a_page_equals_merging_its_keys_one_by_one(
        stored in prop::collection::btree_set(0..80_u16, 0..20),
        mut offered in prop::collection::vec(0..80_u16, 1..70),
        is_sorted: bool,
    ) {
        if is_sorted {
            offered.sort_unstable();
            offered.dedup();
        }
        let peer = other_store(7);
        let offer = |key: StoreKey| (key.clone(), put(&peer, &key, None, "theirs").state);
        let states = Vec::from_iter(offered.into_iter().map(key_at).map(offer));
        let [by_page, by_key] = [(); 2].map(|()| {
            let options = StoreOptions { cache_bytes: 0, ..options() };
            let store = Store::open(Arc::new(MemoryEngine::new()), &options).unwrap();
            stored.iter().for_each(|&position| drop(put(&store, &key_at(position), None, "ours")));
            store
        });
        let snapshot = by_page.exchange_snapshot(group(0), Cutoff::NONE).unwrap();
        let mut exchange = StateExchange::new(&snapshot, DotSet::EMPTY, DotSet::EMPTY);
        let mut page = IncomingState::page(states.clone());
        page.iter_mut().step_by(2).for_each(|incoming| incoming.encode(&options().tree_key));
        let mut results = Vec::new();
        while results.len() < page.len() {
            results.extend(exchange.merge_page(&by_page, &page[results.len()..], false).unwrap());
        }
        for ((key, state), result) in states.iter().zip(results) {
            prop_assert_eq!(by_key.merge(key, state).unwrap().state, result.state);
        }
        prop_assert_eq!(by_page.scan(None, usize::MAX), by_key.scan(None, usize::MAX));
        prop_assert_eq!(by_page.root(group(0), Cutoff::NONE), by_key.root(group(0), Cutoff::NONE));
    }
}

#[test]
fn pages_have_equal_hashes_only_if_they_have_equal_records() {
    let [one, other] = [1, 2].map(other_store);
    let hashes =
        || [&one, &other].map(|it| it.partition_page(group(0), BucketId::DEFAULT, None, 2).unwrap().hash);
    for position in 0..3 {
        // The third key is not in the page, but decides whether another page follows.
        let written = put(&one, &key_at(position), None, "value");
        assert_ne!(hashes()[0], hashes()[1]);
        other.merge(&key_at(position), &written.state).unwrap();
        assert_eq!(hashes()[0], hashes()[1]);
    }
    put(&one, &key_at(0), None, "sibling");
    assert_ne!(hashes()[0], hashes()[1]);
}

#[test]
fn leaves_are_split_in_the_background_unless_they_grow_much_too_large() {
    let store = memory_store();
    let largest_leaf = || {
        let counts = |index: &LeafIndex| index.leaves().map(|leaf| leaf.digest.count).max();
        store.with_leaf_index(group(0), counts).flatten().unwrap()
    };
    let mut largest_ever = 0;
    for position in 0..2048 {
        put(&store, &key_at(position * 7 % 2048), None, "value");
        largest_ever = largest_leaf().max(largest_ever);
    }
    assert_eq!(largest_ever, 256);
    let count_scans = || std::iter::from_fn(|| store.split_leaves().unwrap().then_some(())).count();
    count_scans();
    assert_eq!(largest_leaf(), 64);

    // Each of the 32 leaves gets its 65th key, and one scan covers four leaves.
    for leaf in 0..32 {
        put(&store, &StoreKey::new(BucketId::DEFAULT, key_at(64 * leaf).position + 1, "key"), None, "value");
    }
    assert_eq!((largest_leaf(), count_scans(), largest_leaf()), (65, 8, 33));
    assert_eq!(store.mismatched_groups().unwrap(), []);
}

#[test]
fn state_with_many_siblings_is_shared_between_reads() {
    let store = memory_store();
    for siblings in 1..=40 {
        put(&store, &key("k"), None, "value");
        let [first, second] = [(); 2].map(|()| store.read(&key("k")).unwrap());
        assert_eq!((first.siblings().len(), Arc::ptr_eq(&first, &second)), (siblings, siblings >= 32));
    }
}

#[test]
fn statistics_count_the_lookups_in_the_key_cache() {
    let store = memory_store();
    for position in 0..3 {
        put(&store, &key_at(position), None, "value");
        store.get(&key_at(position)).unwrap();
        store.get(&key_at(position)).unwrap();
    }
    let StoreStatistics { key_cache_hits, key_cache_misses, .. } = store.statistics();
    assert_eq!((key_cache_hits, key_cache_misses), (6, 3));
}
