//! Tests that a backup restores everything it contains, and that an incomplete file is rejected.

use super::*;
use crate::engine::MemoryEngine;
use crate::key::{BucketId, StoreKey};
use crate::store::{KeyStateChange, Store, StoreOptions};
use crate::version::{Content, DotSet};
use chinwag_merkle::{ReplicaGroup, TreeKey};
use std::sync::Arc;

fn options() -> StoreOptions {
    StoreOptions { partitions: 4, ..StoreOptions::new(TreeKey::new([3; 16]), 42, 1000) }
}

fn key(index: u32) -> StoreKey {
    StoreKey::new(BucketId::DEFAULT, u128::from(index) << 100, format!("key-{index}"))
}

fn put(store: &Store, index: u32) {
    let value = Content::Value(vec![7; 1000].into());
    store.put(&key(index), &DotSet::EMPTY, value, 0).unwrap().commit.wait().unwrap();
}

fn write_backup(engine: &dyn Engine, mut between_pages: impl FnMut()) -> Vec<u8> {
    let mut writer = BackupWriter::new(Vec::new()).unwrap();
    let mut page = backup_page(engine, None).unwrap();
    loop {
        between_pages();
        let next = page.next.clone();
        writer.add(page).unwrap();
        let Some(next) = next else { return writer.finish().unwrap().0 };
        page = backup_page(engine, Some(&next)).unwrap();
    }
}

#[test]
fn restored_store_has_all_data_and_a_new_actor() {
    let engine = Arc::new(MemoryEngine::new());
    let store = Store::open(engine.clone(), &options()).unwrap();
    (0..3000).for_each(|index| put(&store, index));
    store.store_hint(5, &key(1), &store.get(&key(1)).unwrap().unwrap(), 10).unwrap().commit.wait().unwrap();
    store.put_metadata("n", b"note").unwrap().wait().unwrap();
    let before = store.identity();
    store.close().unwrap();
    let file = write_backup(&engine.reopen(), || ());
    assert_eq!(verify_backup(&file[..]).unwrap().corrupt, 0);

    let directory = tempfile::TempDir::new().unwrap();
    restore_backup(&file[..], directory.path()).unwrap();
    let restored = DiskEngine::open(directory.path(), DiskOptions::default()).unwrap();
    let restored = Store::open(Arc::new(restored), &options()).unwrap();
    assert_eq!(restored.scan(None, 9999).unwrap(), reopen_store(&engine).scan(None, 9999).unwrap());
    assert_eq!(restored.get_hint(5, &key(1)).unwrap(), restored.get(&key(1)).unwrap());
    assert_eq!(restored.metadata("n").unwrap().as_deref(), Some(&b"note"[..]));
    assert_ne!(restored.identity().actor, before.actor, "although the stop was clean");
    assert!(restored.identity().generation > before.generation);
}

fn reopen_store(engine: &MemoryEngine) -> Store {
    Store::open(Arc::new(engine.reopen()), &options()).unwrap()
}

/// A replica clock may lack stored versions. It must not contain a missing version, or anti-entropy would
/// never restore that version.
#[test]
fn concurrent_writes_leave_no_clock_ahead_of_the_backup() {
    let engine = Arc::new(MemoryEngine::new());
    let store = Store::open(engine.clone(), &options()).unwrap();
    (0..3000).for_each(|index| put(&store, index));
    let mut index = 3000;
    let file = write_backup(&*engine, || {
        (index..index + 50).for_each(|index| put(&store, index));
        index += 50;
    });
    assert!(index > 3100, "there were several pages");
    let directory = tempfile::TempDir::new().unwrap();
    restore_backup(&file[..], directory.path()).unwrap();
    let restored = Arc::new(DiskEngine::open(directory.path(), DiskOptions::default()).unwrap());
    let restored = Store::open(restored, &options()).unwrap();
    assert_clocks_contain_only_stored_versions(&restored);
}

fn assert_clocks_contain_only_stored_versions(store: &Store) {
    let states = store.scan(None, 9999).unwrap().states;
    let stored_dots: DotSet =
        states.iter().flat_map(|(_, state)| state.siblings().iter().map(|sibling| sibling.dot)).collect();
    for partition in 0..4 {
        let group = ReplicaGroup { partition, n: 3 };
        assert!(stored_dots.includes(&store.clock(group)), "partition {partition}");
    }
}

#[test]
fn a_corrupt_wal_batch_after_a_restore_leaves_no_clock_ahead_of_the_keys() {
    let engine = Arc::new(MemoryEngine::new());
    let store = Store::open(engine.clone(), &options()).unwrap();
    (0..3000).for_each(|index| put(&store, index));
    let directory = tempfile::TempDir::new().unwrap();
    restore_backup(&write_backup(&*engine, || ())[..], directory.path()).unwrap();
    let segment = directory.path().join("log/1.log");
    let mut bytes = std::fs::read(&segment).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(segment, bytes).unwrap();

    let restored = Arc::new(DiskEngine::open(directory.path(), DiskOptions::default()).unwrap());
    let restored = Store::open(restored, &options()).unwrap();
    assert!(restored.scan(None, 9999).unwrap().states.len() < 3000, "the corrupt batch held keys");
    assert_clocks_contain_only_stored_versions(&restored);
}

#[test]
fn truncated_or_corrupt_backup_is_rejected() {
    let engine = Arc::new(MemoryEngine::new());
    let store = Store::open(engine.clone(), &options()).unwrap();
    (0..20).for_each(|index| put(&store, index));
    let file = write_backup(&*engine, || ());
    for length in 0..file.len() {
        assert!(matches!(verify_backup(&file[..length]), Err(BackupError::Truncated)), "cut at {length}");
    }
    for at in 0..file.len() {
        let mut corrupt = file.clone();
        corrupt[at] ^= 1;
        let Err(error) = verify_backup(&corrupt[..]) else { panic!("flipped at {at}") };
        match at {
            0..15 => assert!(matches!(error, BackupError::NotABackup), "{at}: {error}"),
            15 => assert!(matches!(error, BackupError::Version), "{at}: {error}"),
            _ => {}
        }
    }
}

/// A restored replica clock would contain the lost versions, so this replica would reject them and make the
/// other replicas drop them.
#[test]
fn record_missing_from_backup_is_accepted_from_other_replicas() {
    let engine = Arc::new(MemoryEngine::new());
    let store = Store::open(engine.clone(), &options()).unwrap();
    (0..3).for_each(|index| put(&store, index));
    let lost = store.get(&key(1)).unwrap().unwrap();
    store.close().unwrap();
    let engine = engine.reopen();
    let mut batch = WriteBatch::default();
    batch.put(ColumnFamily::Keys, format::state_key(&key(1)), "rotten");
    engine.commit(batch).wait().unwrap();
    let file = write_backup(&engine, || ());

    let directory = tempfile::TempDir::new().unwrap();
    assert_eq!(restore_backup(&file[..], directory.path()).unwrap().corrupt, 1);
    let restored = Arc::new(DiskEngine::open(directory.path(), DiskOptions::default()).unwrap());
    let restored = Store::open(restored, &options()).unwrap();
    let dot = lost.siblings()[0].dot;
    assert!(!restored.clock(restored.group_of(&key(1))).contains(dot));
    assert_eq!(restored.merge(&key(1), &lost).unwrap().change, KeyStateChange::Versions);
    assert_eq!(restored.get(&key(1)).unwrap(), Some(lost));
}

#[test]
fn corrupt_records_are_skipped_and_counted() {
    let engine = MemoryEngine::new();
    let mut batch = WriteBatch::default();
    batch.put(ColumnFamily::Keys, "k", "rotten");
    engine.commit(batch).wait().unwrap();
    let page = backup_page(&engine, None).unwrap();
    assert_eq!((page.records.len(), page.corrupt, page.next), (0, 1, None));
}
