//! Tests that the key index and the change logs match the records, also after restarts and losses.

use crate::store::change_log::RETAINED_ENTRIES;
use crate::{
    BucketId, ColumnFamily, Content, Engine, MemoryEngine, Store, StoreKey, StoreOptions, TreeKey,
    WriteBatch, format,
};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;

const BUCKET: BucketId = BucketId(BucketId::RESERVED.0 - 1);
const VALUE: Content = Content::Value(Bytes::new());

fn open(engine: &Arc<MemoryEngine>) -> Store {
    Store::open(engine.clone(), &StoreOptions::new(TreeKey::new([0; 16]), 1, 1)).unwrap()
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
