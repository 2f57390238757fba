//! Tests that Merkle trees, entries and scans match the stored records after any sequence of operations.

use super::*;
use crate::ColumnFamily;
use crate::format;
use chinwag_merkle::{LeafIndex, MerkleTree, PrefixInterval, TreeEntry};
use proptest::prelude::*;

fn entries(store: &Store, group_id: ReplicaGroup, interval: PrefixInterval) -> Vec<TreeEntry> {
    store.entries(group_id, interval, Cutoff::NONE).unwrap()
}

/// Checks that every Merkle tree equals one built from the records, and that the records equal `expected`.
fn check(store: &Store, expected: &std::collections::BTreeMap<StoreKey, Arc<KeyState>>) {
    let mut count = 0;
    for partition in 0..4 {
        let leaf_index = store.with_leaf_index(group(partition), LeafIndex::clone).unwrap();
        let all = entries(store, group(partition), leaf_index.interval());
        assert!(all.is_sorted_by_key(|entry| entry.position));
        let built = LeafIndex::from_entries(leaf_index.interval(), all.iter().copied()).unwrap();
        assert_eq!(leaf_index.total(), built.total(), "partition {partition}");
        for leaf in leaf_index.leaves() {
            let of_leaf = entries(store, group(partition), leaf.interval)
                .into_iter()
                .map(|entry| entry.entry_hash)
                .collect();
            assert_eq!(leaf.digest, of_leaf, "partition {partition}, {leaf:?}");
        }
        count += all.len();
        assert_eq!(store.groups_with_data().contains(&group(partition)), !all.is_empty());
    }
    assert_eq!(count as u64, store.len());
    let page = store.scan(None, usize::MAX).unwrap();
    assert_eq!(page.states, expected.clone().into_iter().collect::<Vec<_>>());
    assert_eq!(page.next, None);
}

/// Keys at a few nearby ring positions, so that leaves overflow and positions collide.
fn keys() -> impl Strategy<Value = StoreKey> {
    let position = prop_oneof![
        Just(0),
        (0u128..4).prop_map(|n| n << 126),
        (0u128..200).prop_map(|n| n << 60),
        Just(u128::MAX)
    ];
    let bucket = prop_oneof![Just(0), Just(0), Just(5), Just(u32::MAX)];
    (bucket, position, 0u8..3)
        .prop_map(|(bucket, position, key)| StoreKey::new(BucketId(bucket), position, vec![key]))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]
    #[test]
    fn trees_follow_every_write(
        writes in proptest::collection::vec((keys(), any::<bool>(), any::<bool>()), 1..400),
        cache_bytes in prop_oneof![Just(0), Just(4000), Just(1 << 20)],
    ) {
        let data_dir = TestDirectory::memory();
        let options = StoreOptions { cache_bytes, ..options() };
        let store = Store::open(data_dir.engine(), &options).unwrap();
        let other = other_store(7);
        let mut expected = std::collections::BTreeMap::new();
        for (key, here, reads) in &writes {
            let seen = if *reads { store.get(key).unwrap().unwrap_or_default().context().clone() } else { DotSet::EMPTY };
            let at = if *here { &store } else { &other };
            let written = at.put(key, &seen, Content::Tombstone, NOW_MS).unwrap();
            let state = if *here { written.state } else { store.merge(key, &written.state).unwrap().state };
            prop_assert_eq!(store.get(key).unwrap(), Some(state.clone()));
            expected.insert(key.clone(), state);
        }
        check(&store, &expected);
        let totals = |store: &Store| (0..4).map(|partition| store.with_leaf_index(group(partition), LeafIndex::total)).collect::<Vec<_>>();
        let live = totals(&store);
        drop(store);
        let reopened = data_dir.store();
        prop_assert_eq!(totals(&reopened), live);
        check(&reopened, &expected);
    }
}

#[test]
fn replicas_with_equal_states_have_equal_trees() {
    let one = memory_store();
    let two = other_store(1);
    for name in ["a", "b", "c"] {
        let here = put(&one, &key(name), None, "1").state;
        let there = put(&two, &key(name), None, "2").state;
        one.merge(&key(name), &there).unwrap();
        two.merge(&key(name), &here).unwrap();
    }
    let total = |store: &Store| store.with_leaf_index(group(0), LeafIndex::total).unwrap();
    assert_eq!(total(&one), total(&two));
    put(&one, &key("a"), None, "3");
    assert_ne!(total(&one), total(&two));
}

#[test]
fn scans_page_through_every_bucket() {
    for data_dir in TestDirectory::both() {
        let store = data_dir.store();
        let mut keys = Vec::new();
        for bucket in [0, 1, u32::MAX] {
            for position in [0, 1, 1 << 127, u128::MAX] {
                keys.push(StoreKey::new(BucketId(bucket), position, "k"));
            }
        }
        for key in keys.iter().rev() {
            put(&store, key, None, "x");
        }
        for limit in [1, 5, 12, 13] {
            let mut found = Vec::new();
            let mut after = None;
            loop {
                let page = store.scan(after.as_ref(), limit).unwrap();
                assert!(page.states.len() <= limit);
                found.extend(page.states.into_iter().map(|(key, _)| key));
                after = page.next;
                if after.is_none() {
                    break;
                }
            }
            assert_eq!(found, keys, "{limit} at a time");
        }
        let found =
            |page: &StatePage<StateBytes>| page.states.iter().map(|(key, _)| key.clone()).collect::<Vec<_>>();
        let page = store.states_at(group(0), &[5, u128::MAX], None, 3).unwrap();
        assert_eq!(found(&page), [&keys[3], &keys[7], &keys[11]].map(StoreKey::clone));
        assert_eq!(page.next, None);
        for limit in 1..=6 {
            let mut all = Vec::new();
            let mut after = None;
            loop {
                let page = store.states_at(group(0), &[0, 1], after.as_ref(), limit).unwrap();
                all.extend(found(&page));
                after = page.next;
                if after.is_none() {
                    break;
                }
            }
            assert_eq!(all, [0, 4, 8, 1, 5, 9].map(|index| keys[index].clone()), "{limit} at a time");
        }
        assert_eq!(store.groups_with_data(), [group(0), group(2), group(3)]);
    }
}

#[test]
fn page_ends_at_its_byte_limit() {
    let store = memory_store();
    for name in ["a", "b", "c"] {
        store.put(&key(name), None, Content::Value(vec![0; 200 << 10].into()), NOW_MS).unwrap();
    }
    let page = store.scan(None, 99).unwrap();
    assert_eq!((page.states.len(), page.next.clone()), (2, Some(key("b"))));
    let page = store.scan(page.next.as_ref(), 99).unwrap();
    assert_eq!((page.states.len(), page.next), (1, None));
}

#[test]
fn tree_that_missed_a_change_is_detected() {
    let engine = Arc::new(MemoryEngine::new());
    let store = Store::open(engine.clone(), &options()).unwrap();
    let low = key("k");
    let high = StoreKey::new(BucketId::DEFAULT, u128::MAX, "k");
    for name in [&low, &high] {
        let first = put(&store, name, None, "1");
        put(&store, name, first.state.context(), "2");
    }
    assert_eq!(store.mismatched_groups().unwrap(), []);

    let mut bypassing_store = WriteBatch::default();
    bypassing_store.remove(ColumnFamily::Keys, format::state_key(&high));
    engine.commit(bypassing_store).wait().unwrap();
    assert_eq!(store.mismatched_groups().unwrap(), [group(3)]);
}

#[test]
fn writes_beyond_the_history_limit_count_at_every_cutoff_until_the_history_expires() {
    let options = StoreOptions { history_bytes: 10 * MerkleTree::HISTORY_BYTES_PER_WRITE, ..options() };
    let store = Store::open(Arc::new(MemoryEngine::new()), &options).unwrap();
    let interval = store.with_leaf_index(group(0), LeafIndex::interval).unwrap();
    for (positions, now_ms) in [(0..25, NOW_MS + 60_000), (25..50, NOW_MS + 120_000)] {
        store.advance_time(now_ms);
        for position in positions {
            let key = StoreKey::new(BucketId::DEFAULT, position, "key");
            store.put(&key, None, Content::Value("value".into()), now_ms).unwrap();
        }
        let before_the_writes = store.entries(group(0), interval, Cutoff::at(now_ms, 0)).unwrap();
        assert_eq!(store.len() - before_the_writes.len() as u64, 10);
    }
}
