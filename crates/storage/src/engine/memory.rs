//! The in-memory engine, for simulations and throwaway experiments.
//!
//! Its data is lost when the process ends. Within the process, the data outlives the stores that are opened
//! on it.

use super::{
    AdmissionError, CloseError, ColumnFamily, Commit, CommitError, Engine, EngineHealth, ReadError,
    ScanLimit, ScanPage, WriteBatch,
};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// An [`Engine`] that keeps each column family in an ordered map. Every commit resolves immediately, so runs
/// are reproducible.
#[derive(Debug, Default)]
pub struct MemoryEngine {
    families: Arc<Mutex<MemoryFamilies>>,
    closed: AtomicBool,
}

type MemoryFamilies = BTreeMap<ColumnFamily, BTreeMap<Bytes, Bytes>>;

impl MemoryEngine {
    /// Creates an empty engine.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a restart: returns a new handle to the same data, and closes this handle so that tasks from
    /// before the restart can no longer write.
    #[must_use]
    pub fn reopen(&self) -> Self {
        self.closed.store(true, Ordering::Relaxed);
        Self { families: Arc::clone(&self.families), closed: AtomicBool::new(false) }
    }

    fn families(&self) -> Result<MutexGuard<'_, MemoryFamilies>, AdmissionError> {
        self.admit()?;
        Ok(self.families.lock().expect("the lock is not poisoned"))
    }
}

impl Engine for MemoryEngine {
    fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        Ok(self.families()?.get(&family).and_then(|records| records.get(key).cloned()))
    }

    fn scan_page(
        &self,
        family: ColumnFamily,
        from: &[u8],
        to: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<ScanPage, ReadError> {
        let families = self.families()?;
        let upper = match to {
            Some(to) if to <= from => return Ok(ScanPage::default()),
            Some(to) => Bound::Excluded(to),
            None => Bound::Unbounded,
        };
        let Some(records) = families.get(&family) else { return Ok(ScanPage::default()) };
        let range = records.range::<[u8], _>((Bound::Included(from), upper));
        Ok(limit.collect(range))
    }

    fn admit(&self) -> Result<(), AdmissionError> {
        if self.closed.load(Ordering::Relaxed) { Err(AdmissionError::Closed) } else { Ok(()) }
    }

    fn commit(&self, batch: WriteBatch) -> Commit {
        let Ok(mut families) = self.families() else { return Commit::resolved(Err(CommitError::Closed)) };
        for change in batch.changes {
            let records = families.entry(change.family).or_default();
            match change.record {
                Some(record) => records.insert(Bytes::copy_from_slice(&change.key), record),
                None => records.remove(&change.key[..]),
            };
        }
        Commit::resolved(Ok(()))
    }

    fn health(&self) -> EngineHealth {
        EngineHealth::Healthy
    }

    fn close(&self) -> Result<(), CloseError> {
        self.closed.store(true, Ordering::Relaxed);
        Ok(())
    }
}
