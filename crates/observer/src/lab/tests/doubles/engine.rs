//! An engine that is honest but for one lie.

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use chinwag_node::storage::{
    Actor, AdmissionError, CloseError, ColumnFamily, Commit, Content, Dot, DotSet, Engine, EngineHealth,
    KeyState, MemoryEngine, ReadError, RecordPage, Store, StoreKey, StoreOptions, StoredSibling, TreeKey,
    WriteBatch,
};

/// What an engine does otherwise than it should; nothing, unless it is said.
pub(super) trait Defect: Debug + Send + Sync {
    /// The record to write at a key's place in place of `record`; `None` leaves what is there.
    fn rewrite(&self, _inner: &dyn Engine, _raw_key: &Bytes, record: &Bytes) -> Option<Bytes> {
        Some(record.clone())
    }

    /// What becomes of the commit of a batch that writes keys.
    fn commit(&self, commit: Commit) -> Commit {
        commit
    }

    /// Whether the table is scanned as if it were empty.
    fn hides(&self, _table: ColumnFamily) -> bool {
        false
    }
}

/// An engine that tells `defect`.
#[derive(Debug)]
pub(super) struct DefectiveEngine<L> {
    pub(super) inner: Arc<dyn Engine>,
    pub(super) defect: L,
}

impl<L: Defect> Engine for DefectiveEngine<L> {
    fn get(&self, table: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.inner.get(table, key)
    }

    fn scan(
        &self,
        table: ColumnFamily,
        from: &[u8],
        to: Option<&[u8]>,
        limit: usize,
    ) -> Result<RecordPage, ReadError> {
        if self.defect.hides(table) { Ok(RecordPage::new()) } else { self.inner.scan(table, from, to, limit) }
    }

    fn admit(&self) -> Result<(), AdmissionError> {
        self.inner.admit()
    }

    fn commit(&self, batch: WriteBatch) -> Commit {
        let mut altered = WriteBatch::default();
        for (table, key, record) in batch.changes() {
            match record {
                Some(record) if table == ColumnFamily::Keys => {
                    if let Some(record) =
                        self.defect.rewrite(&*self.inner, &Bytes::copy_from_slice(key), record)
                    {
                        altered.put(table, key, record);
                    }
                }
                Some(record) => altered.put(table, key, record.clone()),
                None => altered.remove(table, key),
            }
        }
        let writes_keys = batch.changes().any(|(table, ..)| table == ColumnFamily::Keys);
        let commit = self.inner.commit(altered);
        if writes_keys { self.defect.commit(commit) } else { commit }
    }

    fn health(&self) -> EngineHealth {
        self.inner.health()
    }

    fn close(&self) -> Result<(), CloseError> {
        self.inner.close()
    }
}

/// Every fifth write is acknowledged and not written.
#[derive(Debug, Clone, Default)]
pub(super) struct DropsWrites(Arc<AtomicU64>);

impl Defect for DropsWrites {
    fn rewrite(&self, _: &dyn Engine, _: &Bytes, record: &Bytes) -> Option<Bytes> {
        (self.0.fetch_add(1, Relaxed) % 5 != 4).then(|| record.clone())
    }
}

/// Beside what is written stands a value that nobody wrote.
#[derive(Debug, Clone, Default)]
pub(super) struct InventsValues(Arc<AtomicU64>);

impl Defect for InventsValues {
    fn rewrite(&self, _: &dyn Engine, raw_key: &Bytes, record: &Bytes) -> Option<Bytes> {
        let (key, mut state) = decode_record(raw_key, record);
        let dot = Dot::new(Actor(1), 1 + self.0.fetch_add(1, Relaxed));
        state.put(&DotSet::default(), dot, Content::Value("nobody's".into()), 0);
        Some(encode_record(&key, raw_key, &state))
    }
}

/// What a write overwrites stays beside it.
#[derive(Debug, Clone)]
pub(super) struct KeepsSuperseded;

impl Defect for KeepsSuperseded {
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

/// Of several siblings the first is gone, and the context covers it as if it had been overwritten.
#[derive(Debug, Clone)]
pub(super) struct DropsSibling;

impl Defect for DropsSibling {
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

/// The values are right, and what they are said to have overwritten is not: clients see no difference, hashes do.
#[derive(Debug, Clone)]
pub(super) struct AltersContext;

impl Defect for AltersContext {
    fn rewrite(&self, _: &dyn Engine, raw_key: &Bytes, record: &Bytes) -> Option<Bytes> {
        let (key, mut state) = decode_record(raw_key, record);
        let [one, other] = [1, 2].map(|actor| Dot::new(Actor(actor), 1));
        // Either has overwritten the other: together they are a past without a present.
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

/// Hints are kept, and never found when they are looked for.
#[derive(Debug, Clone)]
pub(super) struct HidesHints;

impl Defect for HidesHints {
    fn hides(&self, table: ColumnFamily) -> bool {
        table == ColumnFamily::Hints
    }
}

/// Writes are said to be durable three seconds late.
#[derive(Debug, Clone)]
pub(super) struct CommitsLate;

impl Defect for CommitsLate {
    fn commit(&self, commit: Commit) -> Commit {
        let (complete, late) = Commit::pending();
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_secs(3)).await;
            commit.await.unwrap();
            complete();
        });
        late
    }
}

/// Every write leaves a task behind.
#[derive(Debug, Clone)]
pub(super) struct LeaksTasks;

impl Defect for LeaksTasks {
    fn commit(&self, commit: Commit) -> Commit {
        tokio::spawn(std::future::pending::<()>());
        commit
    }
}

/// Versions none of which knew another, in order.
fn concurrent_state(siblings: &[StoredSibling]) -> KeyState {
    let mut state = KeyState::default();
    for sibling in siblings {
        state.put(&DotSet::default(), sibling.dot, sibling.content.clone(), sibling.written.millis());
    }
    state
}

/// What a record at a place in the table of keys says. Stores read and write records, so this asks one.
fn decode_record(raw_key: &Bytes, record: &Bytes) -> (StoreKey, KeyState) {
    let engine = MemoryEngine::new();
    let mut batch = WriteBatch::default();
    batch.put(ColumnFamily::Keys, raw_key.clone(), record.clone());
    engine.commit(batch).wait().unwrap();
    let (key, state) = store_on(Arc::new(engine)).scan(None, 1).unwrap().states.remove(0);
    (key, Arc::unwrap_or_clone(state))
}

/// The record that says `state` of `key`.
fn encode_record(key: &StoreKey, raw_key: &Bytes, state: &KeyState) -> Bytes {
    let engine = Arc::new(MemoryEngine::new());
    store_on(engine.clone()).merge(key, state).unwrap().commit.wait().unwrap();
    engine.get(ColumnFamily::Keys, raw_key).unwrap().unwrap()
}

fn store_on(engine: Arc<dyn Engine>) -> Store {
    Store::open(engine, &StoreOptions::new(TreeKey::new([0; 16]), 0, 0)).unwrap()
}
