//! An in-memory disk whose faults a test switches on and off.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use chinwag_node::storage::{
    AdmissionError, ColumnFamily, Commit, Engine, EngineHealth, MemoryEngine, RecordPage, WriteBatch,
};
use chinwag_sim::{EngineInterceptor, InterceptedEngine};
use parking_lot::Mutex;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum DiskState {
    #[default]
    Healthy,
    Full,
    /// The disk is full, but half of its reserve is left.
    OnReserve,
    /// The disk reports that it is stalled.
    Stalled,
    Broken,
    /// The disk rejects all writes, but reports no problem.
    Frozen,
    /// The disk completes no write until its state changes, and rejects writes while one is pending.
    Silent,
    /// The disk accepts all writes, and never completes them.
    Hung,
    /// The disk becomes hung at the sync of a record whose raw key has this suffix.
    HangsAt(&'static str),
}

#[derive(Default)]
pub(crate) struct TestDisk {
    pub(crate) records: Arc<MemoryEngine>,
    state: Mutex<DiskState>,
    /// The callbacks that complete the pending writes of a silent disk.
    pending: Mutex<Vec<Box<dyn FnOnce() + Send>>>,
}

impl TestDisk {
    /// Returns the engine through which a node uses this disk.
    pub(crate) fn engine(self: &Arc<Self>) -> Arc<dyn Engine> {
        Arc::new(InterceptedEngine { inner: self.records.clone(), interceptor: self.clone() })
    }

    /// Returns a healthy disk with the same records, for a restart. This disk accepts no more writes.
    pub(crate) fn reopen(&self) -> Arc<Self> {
        Arc::new(Self { records: Arc::new(self.records.reopen()), ..Self::default() })
    }

    /// Changes the state, and completes the pending writes of a silent disk.
    pub(crate) fn set(&self, state: DiskState) {
        *self.state.lock() = state;
        self.pending.lock().drain(..).for_each(|complete| complete());
    }

    pub(crate) fn all(&self, family: ColumnFamily) -> RecordPage {
        self.records.scan(family, b"", None, usize::MAX).unwrap()
    }

    /// Returns a healthy disk with a copy of the current records.
    pub(crate) fn snapshot(&self) -> Arc<Self> {
        let copy = Self::default();
        let mut batch = WriteBatch::default();
        for family in ColumnFamily::ALL {
            self.all(family).into_iter().for_each(|(raw_key, record)| batch.put(family, raw_key, record));
        }
        copy.records.commit(batch).wait().unwrap();
        Arc::new(copy)
    }
}

impl fmt::Debug for TestDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestDisk").field("state", &self.state).finish_non_exhaustive()
    }
}

fn no_space(free: u64) -> AdmissionError {
    AdmissionError::NoSpace { directory: Path::new("/full").into(), free, needed: 1 << 20 }
}

impl EngineInterceptor for TestDisk {
    fn commit(&self, inner: &dyn Engine, batch: WriteBatch) -> Commit {
        let mut state = self.state.lock();
        if let DiskState::HangsAt(suffix) = *state
            && batch.is_synced()
            && batch.changes().any(|(_, raw_key, _)| raw_key.ends_with(suffix.as_bytes()))
        {
            *state = DiskState::Hung;
        }
        let commit = inner.commit(batch);
        match *state {
            DiskState::Hung => Commit::pending().1,
            DiskState::Silent => {
                let (complete, commit) = Commit::pending();
                self.pending.lock().push(Box::new(complete));
                commit
            }
            _ => commit,
        }
    }

    fn rejection(&self) -> Option<AdmissionError> {
        match *self.state.lock() {
            DiskState::Full => Some(no_space(0)),
            DiskState::OnReserve => Some(no_space(1 << 19)),
            DiskState::Frozen => Some(AdmissionError::Closed),
            DiskState::Silent if !self.pending.lock().is_empty() => {
                Some(AdmissionError::Stalled { directory: Path::new("/silent").into() })
            }
            _ => None,
        }
    }

    fn health(&self) -> Option<EngineHealth> {
        Some(match *self.state.lock() {
            DiskState::Full => EngineHealth::NoSpace { reason: no_space(0).to_string() },
            DiskState::Stalled => EngineHealth::Stalled { waiting: 3, stalled_for: Duration::from_secs(31) },
            DiskState::Broken => EngineHealth::Poisoned { reason: "/data: input/output error".to_owned() },
            _ => return None,
        })
    }
}
