//! Tests of the time index: delete retention, and the counts of deleted, expired and conflicting keys.

use std::time::Duration;

use proptest::prelude::*;

use super::tombstone_gc::{PEERS, record_peer_clocks};
use super::*;

const RETENTION_MS: u64 = 4;

fn open(directory: &TestDirectory) -> Store {
    let store = directory.store();
    store.set_delete_retentions([(BucketId::DEFAULT, Duration::from_millis(RETENTION_MS))]);
    store
}

fn counts_at(store: &Store, now_ms: u64) -> KeyCounts {
    while store.count_keys(now_ms).unwrap() {}
    store.key_counts().remove(&BucketId::DEFAULT).unwrap_or_default()
}

/// Removes everything that is due at `now_ms`.
fn purge_at(store: &Store, now_ms: u64) {
    record_peer_clocks(store);
    for versions in store.expired_versions(group(0), &PEERS, 64, now_ms).unwrap().keys {
        store.reclaim_expired(&versions, &PEERS, now_ms, |_| true).unwrap();
    }
    while store.purge(group(0), &PEERS, now_ms, |_| true).unwrap().more {}
}

#[test]
fn retained_deletes_are_not_read_until_they_are_due() {
    for directory in TestDirectory::both() {
        let store = open(&directory);
        for number in 0..1200_u64 {
            let key = StoreKey::new(BucketId::DEFAULT, u128::from(number) << 100, "k");
            store.put(&key, None, Content::Tombstone, NOW_MS + number % 2).unwrap();
        }
        store.close().unwrap();
        drop(store);
        let store = open(&directory);
        purge_at(&store, NOW_MS + RETENTION_MS - 1);
        assert_eq!((store.len(), store.statistics().key_cache_misses), (1200, 0));
        assert_eq!(
            counts_at(&store, NOW_MS + RETENTION_MS),
            KeyCounts { retained: 600, overdue: 600, in_conflict: 0 }
        );
        purge_at(&store, NOW_MS + RETENTION_MS);
        assert_eq!((store.len(), store.tombstones()), (600, 0));
        store.set_delete_retentions([]);
        purge_at(&store, 0);
        assert!(store.is_empty() && store.key_counts().is_empty());
    }
}

#[test]
fn delete_is_retained_when_the_edit_that_conflicts_with_it_expires() {
    let store = open(&TestDirectory::memory());
    let draft = put(&store, &key("k"), None, "draft").context.dots;
    for content in [Content::Tombstone, Content::Expiring { value: "v".into(), expires_at_ms: NOW_MS + 1 }] {
        store.put(&key("k"), &draft, content, NOW_MS).unwrap();
    }
    purge_at(&store, NOW_MS + 1);
    assert_eq!(stored(&store, &key("k")), [Content::Tombstone]);
}

#[test]
fn freed_value_is_not_read_again_and_does_not_return_from_another_replica() {
    for directory in TestDirectory::both() {
        let store = open(&directory);
        let expiring = Content::Expiring { value: "v".into(), expires_at_ms: NOW_MS };
        let original = store.put(&key("k"), None, expiring.clone(), NOW_MS).unwrap().state;
        let freed = Content::Expired { expires_at_ms: NOW_MS };
        for (horizon_ms, content) in [(NOW_MS - 1, expiring), (NOW_MS, freed)] {
            store.free_expired_values(group(0), BucketId::DEFAULT, 9, horizon_ms).unwrap();
            assert_eq!(contents(&store.merge(&key("k"), &original).unwrap().state), [content]);
        }
        let freed = store.read(&key("k")).unwrap();
        assert_eq!(freed.for_backup(0).siblings(), []);
        let peer = other_store(2);
        let changes = [original, freed].map(|state| peer.merge(&key("k"), &state).unwrap().change);
        assert_eq!(changes, [KeyStateChange::Versions, KeyStateChange::ValuesFreed]);
        drop(store);
        let store = open(&directory);
        assert_eq!(
            (store.buckets_with_expired_values(NOW_MS), counts_at(&store, NOW_MS).overdue),
            (vec![], 1)
        );
        purge_at(&store, NOW_MS);
        assert!(store.is_empty());
    }
}

/// Counts the keys by reading each of them.
fn expected_counts(store: &Store, keys: &[StoreKey], now_ms: u64) -> KeyCounts {
    let mut counts = KeyCounts::default();
    for state in keys.iter().filter_map(|key| store.get(key).unwrap()) {
        let contents = contents(&state);
        let deletes = contents.iter().filter(|&content| *content == Content::Tombstone).count();
        let values = contents.iter().filter_map(|content| content.value_at(now_ms)).count();
        let is_deleted = deletes == contents.len();
        let is_retained = is_deleted && now_ms < state.written_at_ms() + RETENTION_MS;
        counts.retained += u64::from(is_retained);
        counts.overdue += u64::from(is_deleted && !is_retained || values + deletes < contents.len());
        counts.in_conflict += u64::from(values > 0 && values + deletes > 1);
    }
    counts
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// The time also runs backwards.
    #[test]
    fn counts_match_the_records(steps in prop::collection::vec((0..9, 0..3_usize, any::<bool>(), NOW_MS..NOW_MS + 9), 1..40)) {
        let keys = ["a", "b", "c"].map(key);
        let directory = TestDirectory::memory();
        let mut store = open(&directory);
        for (action, index, has_read, now_ms) in steps {
            let seen = if has_read { Some(store.clock(group(0))) } else { None };
            let write = |content| drop(store.put(&keys[index], seen.as_ref(), content, now_ms).unwrap());
            match action {
                0 | 1 => write(value("v")),
                2 | 3 => write(Content::Tombstone),
                4 | 5 => write(Content::Expiring { value: "v".into(), expires_at_ms: now_ms + 2 }),
                6 => purge_at(&store, now_ms),
                7 => store = open(&directory),
                _ => {
                    store.lock().restart_index();
                    while store.rebuild_index().unwrap() {
                        write(value("v"));
                    }
                }
            }
            prop_assert_eq!(counts_at(&store, now_ms), expected_counts(&store, &keys, now_ms));
        }
        purge_at(&store, u64::MAX);
        prop_assert_eq!(expected_counts(&store, &keys, u64::MAX).overdue, 0);
    }

    /// A freed value stays absent when the time runs backwards.
    #[test]
    fn key_is_listed_exactly_if_a_read_finds_a_value(steps in prop::collection::vec((0..4, any::<bool>(), NOW_MS..NOW_MS + 9), 1..20)) {
        let store = open(&TestDirectory::memory());
        for (action, has_read, now_ms) in steps {
            let seen = has_read.then(|| store.clock(group(0)));
            let write = |content| drop(store.put(&key("k"), seen.as_ref(), content, now_ms).unwrap());
            match action {
                0 => write(value("v")),
                1 => write(Content::Tombstone),
                2 => write(Content::Expiring { value: "v".into(), expires_at_ms: now_ms + 2 }),
                _ => while store.free_expired_values(group(0), BucketId::DEFAULT, 9, now_ms).unwrap() {},
            }
            let stored = contents(&store.read(&key("k")).unwrap());
            for time_ms in NOW_MS..NOW_MS + 11 {
                let is_listed = !store.list(BucketId::DEFAULT, b"", b"", 9, time_ms).unwrap().keys.is_empty();
                prop_assert_eq!(is_listed, stored.iter().any(|content| content.value_at(time_ms).is_some()));
            }
        }
    }
}
