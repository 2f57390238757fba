//! Background work on large values and on many removed keys: each step is short, and the results stay right.

use std::path::Path;

use super::*;
use crate::engine::{ColumnFamily, EngineInterceptor, InterceptedEngine};
use crate::store::scan::PAGE;

fn key_at(position: u128) -> StoreKey {
    StoreKey::new(BucketId::DEFAULT, position << 110, format!("{position:04}"))
}

/// Returns a store with four keys, each of which fills a page.
fn large_store(content: impl Fn(Bytes) -> Content) -> Store {
    let store = memory_store();
    for position in 1..=4 {
        drop(
            store
                .put_lww(&key_at(position), content(vec![0; PAGE.bytes].into()), HlcTimestamp::at(0))
                .unwrap(),
        );
    }
    store
}

fn remove(store: &Store, key: &StoreKey) {
    let mut inner = store.lock();
    let old = inner.load(key).unwrap();
    drop(inner.write(key, &old, None, WriteBatch::default()));
}

#[test]
fn scrub_reads_one_page_per_step_and_follows_the_writes_between_its_steps() {
    let store = large_store(Content::Value);
    let stats = store.scrub(2).unwrap();
    assert_eq!((stats.bytes / PAGE.bytes as u64, stats.keys_in_pass), (2, Some(0)));
    for (written, removed) in [(0, 2), (1, 4)] {
        drop(store.put_lww(&key_at(written), value("new"), HlcTimestamp::at(0)).unwrap());
        remove(&store, &key_at(removed));
    }
    let stats = store.scrub(1).unwrap();
    assert_eq!((stats.passes, stats.keys, stats.mismatched, stats.keys_in_pass), (1, 3, 0, None));
    assert_eq!(store.mismatched_groups().unwrap(), []);
}

#[test]
fn scrub_finds_a_corrupt_record_in_a_later_step() {
    let store = large_store(Content::Value);
    store.lock().cache.evict(u64::MAX);
    let mut batch = WriteBatch::default();
    batch.put(ColumnFamily::Keys, crate::format::state_key(&key_at(3)), "garbage");
    drop(store.engine.commit(batch));
    scrub_all(&store);
    assert_eq!(
        (store.counters().corrupt_records, store.len(), store.mismatched_groups().unwrap()),
        (1, 3, vec![])
    );
}

#[test]
fn steps_that_remove_large_values_take_one_value_each() {
    let store = large_store(|value| Content::Expiring { value, expires_at_ms: NOW_MS });
    for position in 1..=4 {
        let page = store.expired_versions(group(0), &[], 32, NOW_MS).unwrap();
        assert_eq!(Vec::from_iter(page.keys.into_iter().map(|versions| versions.key)), [key_at(position)]);
        assert_eq!(page.more, position < 4);
    }
    assert_eq!(store.drop_page(group(0), None, 32).unwrap().keys, 1);
    let mut purge = store.purge_bucket(BucketId::DEFAULT, false);
    let mut sizes = Vec::from_iter(std::iter::from_fn(|| purge.step(&store).unwrap().map(|_| store.len())));
    sizes.dedup();
    assert_eq!((sizes, store.fingerprint()), (vec![3, 2, 1, 0], 0));
}

#[test]
fn pages_end_among_removed_keys_and_omit_no_key() {
    let directory = TestDirectory::Disk(TempDir::new().unwrap());
    let mut store = directory.store();
    let kept = [700, 1299].map(key_at);
    for key in (0..1300).map(key_at) {
        put(&store, &key, None, "value");
        if !kept.contains(&key) {
            remove(&store, &key);
        }
    }
    // The deletion markers are first in the memtable, and then in an SSTable.
    for _ in 0..2 {
        let list = |after: &[u8]| store.list(BucketId::DEFAULT, b"", after, 9, 0).unwrap();
        let pages =
            Vec::from_iter(std::iter::successors(Some(list(b"")), |page| page.next.as_deref().map(list)));
        assert!(pages.iter().map(|page| page.keys.len()).eq([0, 1, 1]), "{pages:?}");

        let export =
            |after: Option<&StoreKey>| store.partition_page(group(0), BucketId::DEFAULT, after, 9).unwrap();
        let pages = Vec::from_iter(std::iter::successors(Some(export(None)), |page| {
            Some(export(Some(page.next.as_ref()?)))
        }));
        assert!(pages.iter().flat_map(|page| &page.states).map(|(key, _)| key).eq(&kept));
        assert_ne!(pages[0].hash, export(kept.last()).hash, "both pages are empty, but only one is the last");
        store.close().unwrap();
        store = directory.store();
    }
}

/// A disk with this much of its reserve of 256 bytes free.
#[derive(Debug)]
struct FullDisk(u64);

impl EngineInterceptor for FullDisk {
    fn rejection(&self) -> Option<AdmissionError> {
        Some(AdmissionError::NoSpace { directory: Path::new("data").into(), free: self.0, needed: 256 })
    }
}

#[test]
fn full_disk_takes_only_deletes_and_keeps_part_of_its_reserve() {
    for (free, takes_deletes) in [(33, true), (32, false)] {
        let engine =
            InterceptedEngine { inner: Arc::new(MemoryEngine::new()), interceptor: Arc::new(FullDisk(free)) };
        let store = Store::open(Arc::new(engine), &options()).unwrap();
        for (content, is_taken) in [(Content::Tombstone, takes_deletes), (value("new"), false)] {
            let replicated =
                other_store(1).put_lww(&key("a"), content.clone(), HlcTimestamp::at(0)).unwrap().state;
            assert_eq!(store.merge(&key("a"), &replicated).is_ok(), is_taken);
            assert_eq!(store.put_lww(&key("b"), content.clone(), HlcTimestamp::at(0)).is_ok(), is_taken);
            assert_eq!(store.put(&key("c"), None, content, NOW_MS).is_ok(), is_taken);
        }
    }
}
