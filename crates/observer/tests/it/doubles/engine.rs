//! Defects of a storage engine.

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use chinwag_node::storage::{
    Actor, ColumnFamily, Commit, Content, Dot, DotSet, Engine, KeyState, MemoryEngine, Store, StoreKey,
    StoreOptions, StoredSibling, TreeKey, WriteBatch,
};
use chinwag_sim::EngineInterceptor;

/// A defect that changes the records of [`ColumnFamily::Keys`] as they are written.
pub(super) trait RecordDefect: Debug + Send + Sync {
    /// Returns the record to write instead of `record`. `None` leaves the stored record unchanged.
    fn rewrite(&self, inner: &dyn Engine, raw_key: &Bytes, record: &Bytes) -> Option<Bytes>;
}

/// Applies a [`RecordDefect`] to every batch.
#[derive(Debug, Clone)]
pub(super) struct Rewriting<D>(pub(super) D);

impl<D: RecordDefect> EngineInterceptor for Rewriting<D> {
    fn commit(&self, inner: &dyn Engine, batch: WriteBatch) -> Commit {
        let mut altered = WriteBatch::default();
        for (family, key, record) in batch.changes() {
            match record {
                Some(record) if family == ColumnFamily::Keys => {
                    if let Some(record) = self.0.rewrite(inner, &Bytes::copy_from_slice(key), record) {
                        altered.put(family, key, record);
                    }
                }
                Some(record) => altered.put(family, key, record.clone()),
                None => altered.remove(family, key),
            }
        }
        inner.commit(if batch.is_synced() { altered.synced() } else { altered })
    }
}

/// Acknowledges every fifth write without storing it.
#[derive(Debug, Clone, Default)]
pub(super) struct DropsWrites(Arc<AtomicU64>);

impl RecordDefect for DropsWrites {
    fn rewrite(&self, _: &dyn Engine, _: &Bytes, record: &Bytes) -> Option<Bytes> {
        (self.0.fetch_add(1, Relaxed) % 5 != 4).then(|| record.clone())
    }
}

/// Adds a sibling that no client wrote to every record.
#[derive(Debug, Clone, Default)]
pub(super) struct InventsValues(Arc<AtomicU64>);

impl RecordDefect for InventsValues {
    fn rewrite(&self, _: &dyn Engine, raw_key: &Bytes, record: &Bytes) -> Option<Bytes> {
        let (key, mut state) = decode_record(raw_key, record);
        let dot = Dot::new(Actor(1), 1 + self.0.fetch_add(1, Relaxed));
        state.put(&DotSet::default(), dot, Content::Value("nobody's".into()), 0);
        Some(encode_record(&key, raw_key, &state))
    }
}

/// Keeps superseded versions as siblings of the write that superseded them.
#[derive(Debug, Clone)]
pub(super) struct KeepsSuperseded;

impl RecordDefect for KeepsSuperseded {
    fn rewrite(&self, inner: &dyn Engine, raw_key: &Bytes, record: &Bytes) -> Option<Bytes> {
        let (key, state) = decode_record(raw_key, record);
        let old = inner
            .get(ColumnFamily::Keys, raw_key)
            .unwrap()
            .map(|old| decode_record(raw_key, &old).1)
            .unwrap_or_default();
        let mut all = [old.siblings(), state.siblings()].concat();
        all.sort_unstable();
        all.dedup();
        Some(encode_record(&key, raw_key, &concurrent_state(&all)))
    }
}

/// Drops the first of several siblings, and keeps its dot in the context as if it had been superseded.
#[derive(Debug, Clone)]
pub(super) struct DropsSibling;

impl RecordDefect for DropsSibling {
    fn rewrite(&self, _: &dyn Engine, raw_key: &Bytes, record: &Bytes) -> Option<Bytes> {
        let (key, state) = decode_record(raw_key, record);
        let [first, rest @ ..] = state.siblings() else { return Some(record.clone()) };
        if rest.is_empty() {
            return Some(record.clone());
        }
        let mut dropped = DotSet::default();
        dropped.insert(first.dot);
        let mut remaining = concurrent_state(std::slice::from_ref(first));
        for sibling in rest {
            remaining.put(&dropped, sibling.dot, sibling.content.clone(), sibling.written.millis());
        }
        Some(encode_record(&key, raw_key, &remaining))
    }
}

/// Stores the correct values with a wrong causal context. Clients see no difference, but the hashes differ.
#[derive(Debug, Clone)]
pub(super) struct AltersContext;

impl RecordDefect for AltersContext {
    fn rewrite(&self, _: &dyn Engine, raw_key: &Bytes, record: &Bytes) -> Option<Bytes> {
        let (key, mut state) = decode_record(raw_key, record);
        let [one, other] = [1, 2].map(|actor| Dot::new(Actor(actor), 1));
        // Two versions that supersede each other merge into a context without any siblings.
        let overwriting = |dot: Dot, seen: Dot| {
            let mut context = DotSet::default();
            context.insert(seen);
            let mut state = KeyState::default();
            state.put(&context, dot, Content::Tombstone, 0);
            state
        };
        let mut context_only = overwriting(one, other);
        context_only.merge(&overwriting(other, one));
        state.merge(&context_only);
        Some(encode_record(&key, raw_key, &state))
    }
}

/// Stores hints, but hides them from scans.
#[derive(Debug, Clone)]
pub(super) struct HidesHints;

impl EngineInterceptor for HidesHints {
    fn hides(&self, table: ColumnFamily) -> bool {
        table == ColumnFamily::Hints
    }
}

/// Reports each commit as durable three seconds late.
#[derive(Debug, Clone)]
pub(super) struct CommitsLate;

impl EngineInterceptor for CommitsLate {
    fn commit(&self, inner: &dyn Engine, batch: WriteBatch) -> Commit {
        if !writes_keys(&batch) {
            return inner.commit(batch);
        }
        let commit = inner.commit(batch);
        let (complete, late) = Commit::pending();
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_secs(3)).await;
            commit.await.unwrap();
            complete();
        });
        late
    }
}

/// Leaks a task with every write.
#[derive(Debug, Clone)]
pub(super) struct LeaksTasks;

impl EngineInterceptor for LeaksTasks {
    fn commit(&self, inner: &dyn Engine, batch: WriteBatch) -> Commit {
        if writes_keys(&batch) {
            tokio::spawn(std::future::pending::<()>());
        }
        inner.commit(batch)
    }
}

fn writes_keys(batch: &WriteBatch) -> bool {
    batch.changes().any(|(table, ..)| table == ColumnFamily::Keys)
}

/// Builds a state in which the given versions, in order, are all concurrent.
fn concurrent_state(siblings: &[StoredSibling]) -> KeyState {
    let mut state = KeyState::default();
    for sibling in siblings {
        state.put(&DotSet::default(), sibling.dot, sibling.content.clone(), sibling.written.millis());
    }
    state
}

/// Decodes a record of the keys column family. Only a store can decode records, so this uses a temporary one.
pub(crate) fn decode_record(raw_key: &Bytes, record: &Bytes) -> (StoreKey, KeyState) {
    let engine = MemoryEngine::new();
    let mut batch = WriteBatch::default();
    batch.put(ColumnFamily::Keys, raw_key.clone(), record.clone());
    engine.commit(batch).wait().unwrap();
    let (key, state) = store_on(Arc::new(engine)).scan(None, 1).unwrap().states.remove(0);
    (key, Arc::unwrap_or_clone(state))
}

/// Encodes `state` as the record of `key`.
fn encode_record(key: &StoreKey, raw_key: &Bytes, state: &KeyState) -> Bytes {
    let engine = Arc::new(MemoryEngine::new());
    store_on(engine.clone()).merge(key, state).unwrap().commit.wait().unwrap();
    engine.get(ColumnFamily::Keys, raw_key).unwrap().unwrap()
}

fn store_on(engine: Arc<dyn Engine>) -> Store {
    Store::open(engine, &StoreOptions::new(TreeKey::new([0; 16]), 0, 0)).unwrap()
}
