//! Tests of corrupt records: they are counted, never served, repaired by other replicas, and cause no loss of
//! versions that other replicas hold.

use std::assert_matches;

use super::*;
use crate::engine::{ColumnFamily, EngineHealth, ScanLimit, ScanPage};
use crate::format;

/// An engine whose reads of one key fail as if its SSTable were being salvaged.
#[derive(Debug)]
struct SalvagingEngine(MemoryEngine, Bytes);

impl Engine for SalvagingEngine {
    fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        if key == self.1 {
            return Err(ReadError::Salvaging { family, reason: "a block".to_owned() });
        }
        self.0.get(family, key)
    }
    fn scan_page(
        &self,
        family: ColumnFamily,
        from: &[u8],
        to: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<ScanPage, ReadError> {
        self.0.scan_page(family, from, to, limit)
    }
    fn admit(&self) -> Result<(), AdmissionError> {
        self.0.admit()
    }
    fn commit(&self, batch: WriteBatch) -> Commit {
        self.0.commit(batch)
    }
    fn health(&self) -> EngineHealth {
        self.0.health()
    }
    fn close(&self) -> Result<(), CloseError> {
        self.0.close()
    }
}

/// Flips a bit of a record, bypassing the store.
fn corrupt_record(engine: &dyn Engine, family: ColumnFamily, raw_key: &[u8]) {
    let mut record = engine.get(family, raw_key).unwrap().unwrap().to_vec();
    *record.last_mut().unwrap() ^= 1;
    let mut batch = WriteBatch::default();
    batch.put(family, Bytes::copy_from_slice(raw_key), record);
    engine.commit(batch).wait().unwrap();
}

/// Opens a store without a key cache, so that every read decodes the record. Also returns the store's engine.
fn open_uncached(data_dir: &TestDirectory) -> (Store, Arc<dyn Engine>) {
    let engine = data_dir.engine();
    let store = Store::open(Arc::clone(&engine), &StoreOptions { cache_bytes: 0, ..options() }).unwrap();
    scrub_all(&store);
    rebuild_all_leaves(&store);
    (store, engine)
}

#[test]
fn corrupt_record_is_absent_and_counted_once() {
    for data_dir in TestDirectory::both() {
        let (store, engine) = open_uncached(&data_dir);
        put(&store, &key("bad"), None, "1");
        put(&store, &key("good"), None, "2");
        corrupt_record(&*engine, ColumnFamily::Keys, &format::state_key(&key("bad")));
        for _ in 0..2 {
            assert_eq!(store.get(&key("bad")).unwrap(), None);
            assert_eq!(store.counters().corrupt_records, 1);
        }
        assert_eq!(stored(&store, &key("good")), [value("2")]);
        let keys = |store: &Store| {
            let page = store.scan(None, 9).unwrap().states;
            page.into_iter().map(|(key, _)| key).collect::<Vec<_>>()
        };
        assert_eq!(keys(&store), [key("good")]);
        rebuild_all_leaves(&store);
        assert_eq!(store.len(), 1, "the tree shows others that it is missing");
        drop((store, engine));

        let (store, _engine) = open_uncached(&data_dir);
        assert_eq!((store.counters().corrupt_records, store.len()), (1, 1), "found by the scrubber");
        assert_eq!(keys(&store), [key("good")]);
    }
}

#[test]
fn record_being_salvaged_is_not_treated_as_absent() {
    let engine = SalvagingEngine(MemoryEngine::new(), format::state_key(&key("bad")));
    let store = Store::open(Arc::new(engine), &options()).unwrap();
    assert_matches!(store.get(&key("bad")), Err(ReadError::Salvaging { .. }));
    let overwritten = store.put(&key("bad"), None, value("1"), NOW_MS);
    assert!(overwritten.is_err(), "the record may be intact, and have siblings");
}

#[test]
fn merge_repairs_a_corrupt_record_and_the_trees_agree_again() {
    let data_dir = TestDirectory::memory();
    let (store, engine) = open_uncached(&data_dir);
    let other = other_store(1);
    let state = put(&store, &key("k"), None, "1").state;
    other.merge(&key("k"), &state).unwrap();
    corrupt_record(&*engine, ColumnFamily::Keys, &format::state_key(&key("k")));
    let total = |store: &Store| store.with_leaf_index(group(0), |tree| tree.total()).unwrap();
    assert_eq!(total(&store), total(&other), "nobody has looked");
    assert_eq!(store.get(&key("k")).unwrap(), None);
    rebuild_all_leaves(&store);
    assert_ne!(total(&store), total(&other));
    assert_eq!(store.merge(&key("k"), &state).unwrap().change, KeyStateChange::Versions);
    assert_eq!(total(&store), total(&other));
    assert_eq!(store.get(&key("k")).unwrap(), Some(state));
}

/// A coordinator's context claims all its own earlier dots of the key. After corruption that claim is false,
/// so the coordinator must not write under the same actor: a version that only other replicas still hold
/// would be superseded without having been read.
#[test]
fn corruption_does_not_delete_versions_on_other_replicas() {
    type Touch = fn(&Store, &KeyState);
    let ways: [(&str, Touch); 2] = [
        ("a put", |_, _| ()),
        ("a merge of less than was lost, then a put", |store, less| {
            drop(store.merge(&key("k"), less).unwrap())
        }),
    ];
    for (way, touch) in ways {
        let data_dir = TestDirectory::memory();
        let (store, engine) = open_uncached(&data_dir);
        let kept_elsewhere = put(&store, &key("k"), None, "kept elsewhere").state;
        corrupt_record(&*engine, ColumnFamily::Keys, &format::state_key(&key("k")));
        touch(&store, &foreign_state(1, 1, "less"));
        let written = put(&store, &key("k"), None, "new");
        assert_eq!(store.counters().actor_renewals, 1, "{way}");
        let merged = store.merge(&key("k"), &kept_elsewhere).unwrap();
        assert!(contents(&merged.state).contains(&value("kept elsewhere")), "{way}");
        assert!(contents(&merged.state).contains(&value("new")), "{way}");
        assert_eq!(store.counters().actor_renewals, 1, "{way}");
        assert_eq!(written.dot.seq, 1, "{way}");
    }
}

#[test]
fn corrupt_clock_is_rebuilt_from_the_stored_versions() {
    let data_dir = TestDirectory::memory();
    let (store, engine) = open_uncached(&data_dir);
    let overwritten = put(&store, &key("k"), None, "1");
    let current = put(&store, &key("k"), overwritten.state.context(), "2");
    store.close().unwrap();
    drop((store, engine));
    let engine = data_dir.engine();
    corrupt_record(&*engine, ColumnFamily::Clocks, &format::clock_key(group(0), current.dot.actor));
    let store = Store::open(engine, &options()).unwrap();
    assert_eq!(store.exchange_snapshot(group(0), Cutoff::NONE).map(drop), None, "not before it was read");
    rebuild_all_leaves(&store);
    assert_eq!(store.clock(group(0)), [current.dot].into_iter().collect(), "less than before, and true");
    assert_eq!(store.counters().corrupt_records, 1);
}

/// Once any write replaces the corrupt record, the stored replica clock claims no more than the one in
/// memory.
#[test]
fn clock_reset_reaches_the_disk() {
    let data_dir = TestDirectory::memory();
    let (store, engine) = open_uncached(&data_dir);
    let lost = foreign_state(1, 1, "lost");
    drop(store.merge(&key("k"), &lost).unwrap());
    merge_peer_clock(&store, group(0), &(3..9).map(|actor| Dot::new(Actor(actor), 1)).collect());
    corrupt_record(&*engine, ColumnFamily::Keys, &format::state_key(&key("k")));
    let new = put(&store, &key("k"), None, "new");
    assert_eq!(store.clock(group(0)), [new.dot].into_iter().collect());
    drop((store, engine));
    let (store, _engine) = open_uncached(&data_dir);
    assert_eq!(store.clock(group(0)), [new.dot].into_iter().collect(), "after a restart as before");
    assert!(contents(&store.merge(&key("k"), &lost).unwrap().state).contains(&value("lost")));
}

/// When a corrupt record destroys a version, the store must also remove that version from its replica clock.
/// The store then accepts the version when a peer sends it again, instead of ignoring it as already seen. The
/// test covers corruption that is found before a restart, and after one.
#[test]
fn clock_contains_only_stored_versions_after_a_loss() {
    for reopened in [false, true] {
        let data_dir = TestDirectory::memory();
        let (mut store, mut engine) = open_uncached(&data_dir);
        let lost = put(&store, &key("lost"), None, "1");
        let kept = put(&store, &key("kept"), None, "2");
        corrupt_record(&*engine, ColumnFamily::Keys, &format::state_key(&key("lost")));
        if reopened {
            drop((store, engine));
            (store, engine) = open_uncached(&data_dir);
        }
        let position = key("lost").position;
        let interval = store.exchange_snapshot(group(0), Cutoff::NONE).unwrap().tree.leaf_index.interval();
        let seen = store.entries(group(0), interval, Cutoff::NONE).unwrap();
        assert_eq!(seen.iter().filter(|entry| entry.position == position).count(), 1, "one of two keys");
        rebuild_all_leaves(&store);
        assert_eq!(store.clock(group(0)), [kept.dot].into_iter().collect(), "reopened: {reopened}");
        assert_eq!(store.merge(&key("lost"), &lost.state).unwrap().change, KeyStateChange::Versions);
        assert_eq!(stored(&store, &key("lost")), [value("1")]);
        drop(engine);
    }
}

#[test]
fn corrupt_record_is_rewritten_from_the_cache() {
    let data_dir = TestDirectory::memory();
    let engine = data_dir.engine();
    let store = Store::open(Arc::clone(&engine), &options()).unwrap();
    let written = put(&store, &key("k"), None, "1");
    let raw_key = format::state_key(&key("k"));
    corrupt_record(&*engine, ColumnFamily::Keys, &raw_key);
    let total = store.with_leaf_index(group(0), LeafIndex::total).unwrap();
    let exchange = StateExchange::new(
        &store.exchange_snapshot(group(0), Cutoff::NONE).unwrap(),
        DotSet::EMPTY,
        DotSet::EMPTY,
    );
    assert_eq!(store.scan(None, 9).unwrap().states, [], "the disk was read");
    assert_eq!(store.scan(None, 9).unwrap().states, [(key("k"), written.state)]);
    assert_eq!(
        (store.with_leaf_index(group(0), LeafIndex::total), store.counters().corrupt_records),
        (Some(total), 1)
    );
    assert!(store.clock(group(0)).contains(written.dot), "nothing was lost");
    assert_eq!(
        exchange.check(&store),
        Err(StateExchangeError::RecordLost),
        "yet who read meanwhile read without it"
    );
}

/// The peer would mistake a lost record for a superseded one.
#[test]
fn exchange_aborts_when_a_record_is_found_corrupt() {
    let data_dir = TestDirectory::memory();
    let (store, engine) = open_uncached(&data_dir);
    put(&store, &key("k"), None, "1");
    let mut exchange = StateExchange::new(
        &store.exchange_snapshot(group(0), Cutoff::NONE).unwrap(),
        DotSet::EMPTY,
        DotSet::EMPTY,
    );
    corrupt_record(&*engine, ColumnFamily::Keys, &format::state_key(&key("k")));
    assert_eq!(exchange.check(&store), Ok(()), "nobody has looked");
    let positions = [key("k").position];
    assert_eq!(exchange.offer(&store, &positions, None, 9).unwrap_err(), StateExchangeError::RecordLost);
    assert_eq!(exchange.next_response(&store, 9).unwrap_err(), StateExchangeError::RecordLost);
    assert_eq!(exchange.finish(&store, true).unwrap_err(), StateExchangeError::RecordLost);
}

#[test]
fn corrupt_identity_fails_the_open() {
    let data_dir = TestDirectory::memory();
    data_dir.store();
    let engine = data_dir.engine();
    corrupt_record(&*engine, ColumnFamily::Meta, format::IDENTITY);
    let error = Store::open(engine, &options()).unwrap_err();
    assert_eq!(error, StoreOpenError::Identity(format::RecordError::Checksum));
}

#[test]
fn corrupt_hint_or_metadata_is_absent() {
    let data_dir = TestDirectory::memory();
    let (store, engine) = open_uncached(&data_dir);
    let state = foreign_state(1, 1, "x");
    store.store_hint(5, &key("k"), &state, 10).unwrap();
    store.store_hint(5, &key("l"), &state, 20).unwrap();
    store.put_metadata("n", b"note").unwrap().wait().unwrap();
    corrupt_record(&*engine, ColumnFamily::Hints, &format::hint_key(5, &key("k")));
    corrupt_record(&*engine, ColumnFamily::Meta, &format::metadata_key("n"));
    assert_eq!(store.get_hint(5, &key("k")).unwrap(), None);
    assert_eq!(store.metadata("n").unwrap(), None);
    assert_eq!(store.hints(5, None, 9).unwrap().states, [(key("l"), Arc::new(state))]);
    assert_eq!(store.counters().corrupt_records, 2);
    let waiting = |store: &Store| {
        let backlogs = store.backlogs().into_iter();
        backlogs.map(|backlog| (backlog.hints, backlog.oldest_ms)).collect::<Vec<_>>()
    };
    assert_eq!(waiting(&store), [(1, 20)], "nobody waits for what cannot be delivered");
    drop((store, engine));
    let (store, _engine) = open_uncached(&data_dir);
    assert_eq!(store.counters().corrupt_records, 1, "notes are read when they are asked for");
    assert_eq!(waiting(&store), [(1, 20)]);
}
