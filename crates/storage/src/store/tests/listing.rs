//! Tests that the key index and the change logs match the records, also after restarts and losses.

use crate::{
    BucketId, ChangeLogOffset, ColumnFamily, Content, Engine, MemoryEngine, Store, StoreKey, StoreOptions,
    TreeKey, WriteBatch, format,
};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const BUCKET: BucketId = BucketId(BucketId::RESERVED.0 - 1);
const RETAINED_ENTRIES: u64 = 16;
const VALUE: Content = Content::Value(Bytes::new());

fn open(engine: &Arc<MemoryEngine>) -> Store {
    let options = StoreOptions {
        change_log_entries: RETAINED_ENTRIES,
        ..StoreOptions::new(TreeKey::new([0; 16]), 1, 1)
    };
    Store::open(engine.clone(), &options).unwrap()
}

fn put(store: &Store, bucket: BucketId, key: &[u8], content: Content) {
    let key = StoreKey::new(bucket, xxhash_rust::xxh3::xxh3_128(key), key.to_vec());
    drop(store.put(&key, store.get(&key).unwrap().unwrap_or_default().context(), content, 0).unwrap());
}

fn lose(engine: &MemoryEngine, family: ColumnFamily, raw_key: Bytes) {
    let mut batch = WriteBatch::default();
    batch.remove(family, raw_key);
    engine.commit(batch).wait().unwrap();
}

fn bytes(least: usize) -> impl Strategy<Value = Vec<u8>> {
    vec(prop::sample::select(&[0, 1, 255][..]), least..=least + 2)
}

proptest! {
    #[test]
    fn listing_returns_live_keys_before_and_after_an_index_rebuild(
        writes in vec((bytes(1), 0..4_u64), 0..40),
        prefix in bytes(0),
        limit in 1..5_usize,
    ) {
        let engine = Arc::new(MemoryEngine::new());
        let store = open(&engine);
        let mut has_value = BTreeMap::new();
        for (key, expires_at) in writes {
            let content = match expires_at {
                0 => Content::Tombstone,
                3 => VALUE,
                _ => Content::Expiring { value: Bytes::new(), expires_at_ms: expires_at },
            };
            put(&store, BUCKET, &key, content);
            put(&store, BucketId::DEFAULT, &key, VALUE);
            has_value.insert(key, expires_at > 1);
        }
        has_value.retain(|key, has| *has && key.starts_with(&prefix));
        let listed = |store: Store| {
            let page = |after: &[u8]| store.list(BUCKET, &prefix, after, limit, 1).unwrap();
            let pages = std::iter::successors(Some(page(b"")), |it| it.next.as_deref().map(page));
            Vec::from_iter(pages.flat_map(|it| it.keys).map(|it| it.key))
        };
        let expected = Vec::from_iter(has_value.into_keys());
        prop_assert_eq!(&listed(store), &expected);
        lose(&engine, ColumnFamily::Meta, format::metadata_key("own/indexed"));
        expected.iter().for_each(|key| lose(&engine, ColumnFamily::Index, format::index_key(BUCKET, key)));
        prop_assert_eq!(&listed(open(&engine)), &expected);
    }
}

#[test]
fn corrupt_index_fails_listing_and_is_rebuilt_at_startup() {
    let engine = Arc::new(MemoryEngine::new());
    let mut batch = WriteBatch::default();
    let store = open(&engine);
    put(&store, BUCKET, b"a", VALUE);
    batch.put(ColumnFamily::Index, format::index_key(BUCKET, b"b"), "rot");
    engine.commit(batch).wait().unwrap();
    store.list(BUCKET, b"", b"", 9, 0).unwrap_err();
    assert_eq!(open(&engine).list(BUCKET, b"", b"", 9, 0).unwrap().keys.len(), 1);
}

#[test]
fn change_log_resumes_after_restart_but_not_across_a_gap() {
    let engine = Arc::new(MemoryEngine::new());
    let store = open(&engine);
    put(&store, BUCKET, b"unwatched", VALUE);
    assert_eq!(engine.scan(ColumnFamily::ChangeLog, b"", None, 1).unwrap(), []);
    let [start, foreign] = [BUCKET, BucketId::DEFAULT].map(|bucket| store.change_logs().end(bucket).unwrap());
    put(&store, BUCKET, b"a", VALUE);
    put(&store, BUCKET, b"lost", VALUE);
    let lost = store.change_logs().end(BUCKET).unwrap();
    lose(&engine, ColumnFamily::ChangeLog, format::change_log_key(BUCKET, lost.0));

    let store = open(&engine);
    let after = |offset| {
        Some(Vec::from_iter(
            store.change_logs().after(BUCKET, offset, 2).unwrap()?.into_iter().map(|it| it.1),
        ))
    };
    assert_eq!(after(lost), None);
    put(&store, BUCKET, b"b", Content::Tombstone);
    assert_eq!([start, lost, foreign].map(after), [Some(vec!["a".into(), "b".into()]), None, None]);
    (0..RETAINED_ENTRIES).for_each(|_| put(&store, BUCKET, b"c", VALUE));
    assert_eq!(after(start), None);
    assert_eq!(
        engine.scan(ColumnFamily::ChangeLog, &[255], None, 99).unwrap().len() as u64,
        RETAINED_ENTRIES
    );
}

/// Returns the keys with the prefix `a` that changed after `offset`, in pages of two, or `None` after a gap.
fn changed_keys(store: &Store, mut offset: ChangeLogOffset) -> Option<BTreeSet<Bytes>> {
    let logs = store.change_logs();
    let mut entries = Vec::new();
    while logs.after(BUCKET, offset, 0).unwrap().is_none() {
        let mut scan = logs.scan_archive(BUCKET, b"a", true, offset, 2).unwrap()?;
        while scan.step().unwrap() {}
        let archived = scan.changes().unwrap()?;
        entries.extend(archived.entries);
        offset = archived.end;
    }
    entries.extend(logs.after(BUCKET, offset, RETAINED_ENTRIES).unwrap()?);
    Some(entries.into_iter().map(|(_, key)| key).filter(|key| key.starts_with(b"a")).collect())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn archive_has_exactly_the_later_changes_or_reports_a_gap(
        steps in vec(("[ab][a-f]", 0..60_u8), 30..70),
        archive_interval in 1..20_u64,
    ) {
        let engine = Arc::new(MemoryEngine::new());
        let mut store = open(&engine);
        let mut offsets = Vec::new();
        let (mut last_gap, mut last_trim) = (None, None);
        for (time_ms, (key, event)) in (0..).zip(&steps) {
            offsets.push(store.change_logs().end(BUCKET).unwrap());
            put(&store, BUCKET, key.as_bytes(), VALUE);
            match event {
                0 => {
                    store.change_logs().record_gap();
                    last_gap = Some(time_ms);
                }
                1 => {
                    store.change_logs().trim_archive(BUCKET, b"", time_ms / 2).unwrap();
                    last_trim = Some(time_ms / 2);
                }
                2..5 => store = open(&engine),
                _ => {}
            }
            while time_ms % archive_interval == 0 && store.change_logs().archive(BUCKET, time_ms).unwrap() {}
        }
        for (time_ms, (index, offset)) in (0..).zip(offsets.into_iter().enumerate()) {
            let later = steps[index..].iter().map(|(key, _)| Bytes::from(key.clone())).filter(|key| key.starts_with(b"a"));
            let found = changed_keys(&store, offset);
            let may_be_dropped = archive_interval >= RETAINED_ENTRIES / 2 || Some(time_ms) <= last_trim;
            if found.is_some() || !may_be_dropped {
                prop_assert_eq!(found, (Some(time_ms) > last_gap).then(|| later.collect()));
            }
            prop_assert_eq!(changed_keys(&store, (offset.0, !offset.1)), None);
        }
    }
}
