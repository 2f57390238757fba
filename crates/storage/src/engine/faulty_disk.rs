//! A test engine that fails at its n-th call, with a power loss or an I/O error.
//!
//! A power loss drops any suffix of the unsynced batches. The engine keeps the `Engine` contract: batches are
//! atomic and ordered, and acknowledged batches survive.

use super::commit::CommitTracker;
use super::{
    AdmissionError, CloseError, ColumnFamily, Commit, CommitError, Engine, EngineHealth, ReadError,
    ScanLimit, ScanPage, WriteBatch,
};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard};

type FaultyFamilies = BTreeMap<ColumnFamily, BTreeMap<Bytes, Bytes>>;

/// The kind of injected failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InjectedFault {
    /// The power fails during the call, and every later call fails too.
    PowerLoss,
    /// The call returns an error. A read fails once; a failed commit poisons the engine.
    Error,
}

/// A disk that outlives the engines opened on it. As with `fsync` durability, a commit stays pending until
/// [`sync`](Self::sync), or a batch that requests a sync, makes it durable.
#[derive(Debug, Clone, Default)]
pub(crate) struct FaultyDisk(Arc<Mutex<FaultyDiskState>>);

#[derive(Debug, Default)]
struct FaultyDiskState {
    /// The data that survives any power loss.
    synced: FaultyFamilies,
    /// The batches of which a power loss drops a suffix.
    unsynced: Vec<WriteBatch>,
    /// The synced data with the unsynced batches applied, which is the state that reads see.
    visible: FaultyFamilies,
    /// The number of the last batch that was submitted to the current engine and left pending.
    submitted: u64,
    progress: Arc<CommitTracker>,
    calls: u64,
    fault: Option<(u64, InjectedFault)>,
    terminal_error: Option<AdmissionError>,
}

/// An engine on a [`FaultyDisk`]. Only one is in use at a time.
#[derive(Debug)]
pub(crate) struct FaultyEngine(FaultyDisk);

impl FaultyDisk {
    /// Opens an engine on this disk, as after a process kill: no data is lost.
    pub(crate) fn engine(&self) -> Arc<FaultyEngine> {
        let mut state = self.lock();
        state.terminal_error = None;
        state.abandon();
        Arc::new(FaultyEngine(self.clone()))
    }

    /// Injects `fault` into the `n`-th call, counted from the disk's first call.
    pub(crate) fn fail_at(&self, n: u64, fault: InjectedFault) {
        self.lock().fault = Some((n, fault));
    }

    /// Runs `inspect` without counting its calls.
    pub(crate) fn uncounted<T>(&self, inspect: impl FnOnce() -> T) -> T {
        let calls = self.calls();
        let result = inspect();
        self.lock().calls = calls;
        result
    }

    /// The number of reads, commits and syncs so far.
    pub(crate) fn calls(&self) -> u64 {
        self.lock().calls
    }

    /// The number of batches that a power loss could drop.
    pub(crate) fn unsynced_batches(&self) -> usize {
        self.lock().unsynced.len()
    }

    /// Returns a copy of this disk after a power loss that kept the first `kept` unsynced batches.
    pub(crate) fn after_power_loss(&self, kept: usize) -> Self {
        let state = self.lock();
        let mut synced = state.synced.clone();
        state.unsynced.iter().take(kept).for_each(|batch| apply(&mut synced, batch));
        Self(Arc::new(Mutex::new(FaultyDiskState {
            visible: synced.clone(),
            synced,
            ..FaultyDiskState::default()
        })))
    }

    /// Makes all batches durable and resolves their commits. Returns false if the sync failed.
    pub(crate) fn sync(&self) -> bool {
        let mut state = self.lock();
        let called = state.call();
        match called {
            Ok(()) => state.sync(),
            Err(Some(_)) => state.fail(),
            Err(None) => {}
        }
        called.is_ok()
    }

    /// True once the engine has failed or was closed.
    pub(crate) fn is_terminated(&self) -> bool {
        self.lock().terminal_error.is_some()
    }

    fn lock(&self) -> MutexGuard<'_, FaultyDiskState> {
        self.0.lock().unwrap()
    }
}

impl FaultyDiskState {
    /// Counts a call. Returns `Err(Some(fault))` if a fault is injected into it, and `Err(None)` if the
    /// engine has already terminated.
    fn call(&mut self) -> Result<(), Option<InjectedFault>> {
        if self.terminal_error.is_some() {
            return Err(None);
        }
        self.calls += 1;
        match self.fault {
            Some((n, fault)) if n == self.calls => {
                if fault == InjectedFault::PowerLoss {
                    self.fail();
                }
                Err(Some(fault))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn fail(&mut self) {
        self.terminal_error = Some(AdmissionError::Poisoned);
        self.abandon();
    }

    /// Fails all pending commits.
    fn abandon(&mut self) {
        std::mem::take(&mut self.progress).fail(0, "an injected fault".into());
        self.submitted = 0;
    }

    fn sync(&mut self) {
        self.synced = self.visible.clone();
        self.unsynced.clear();
        self.progress.finish(self.submitted);
    }

    fn read(&mut self, family: ColumnFamily) -> Result<&FaultyFamilies, ReadError> {
        match self.call() {
            Ok(()) => Ok(&self.visible),
            Err(Some(InjectedFault::Error)) => {
                Err(ReadError::Io { family, reason: "an injected fault".to_owned() })
            }
            Err(Some(InjectedFault::PowerLoss) | None) => {
                Err(self.terminal_error.clone().unwrap_or(AdmissionError::Poisoned).into())
            }
        }
    }
}

fn apply(families: &mut FaultyFamilies, batch: &WriteBatch) {
    for change in &batch.changes {
        let records = families.entry(change.family).or_default();
        match &change.record {
            Some(record) => records.insert(Bytes::copy_from_slice(&change.key), record.clone()),
            None => records.remove(&change.key[..]),
        };
    }
}

impl Engine for FaultyEngine {
    fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        Ok(self.0.lock().read(family)?.get(&family).and_then(|records| records.get(key).cloned()))
    }

    fn scan_page(
        &self,
        family: ColumnFamily,
        from: &[u8],
        to: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<ScanPage, ReadError> {
        let mut state = self.0.lock();
        let Some(records) = state.read(family)?.get(&family) else { return Ok(ScanPage::default()) };
        if to.is_some_and(|to| to <= from) {
            return Ok(ScanPage::default());
        }
        let range =
            records.range::<[u8], _>((Bound::Included(from), to.map_or(Bound::Unbounded, Bound::Excluded)));
        Ok(limit.collect(range))
    }

    fn admit(&self) -> Result<(), AdmissionError> {
        self.0.lock().terminal_error.clone().map_or(Ok(()), Err)
    }

    fn commit(&self, batch: WriteBatch) -> Commit {
        let mut state = self.0.lock();
        let called = state.call();
        if called == Err(None) {
            return Commit::resolved(Err(CommitError::Poisoned));
        }
        // A batch whose write failed may still have reached the disk.
        apply(&mut state.visible, &batch);
        let sync = batch.sync;
        state.unsynced.push(batch);
        if called.is_err() {
            state.fail();
            return Commit::resolved(Err(CommitError::Failed { reason: "an injected fault".into() }));
        }
        if sync {
            state.sync();
            return Commit::resolved(Ok(()));
        }
        state.submitted += 1;
        CommitTracker::commit(Arc::clone(&state.progress), state.submitted)
    }

    fn health(&self) -> EngineHealth {
        EngineHealth::Healthy
    }

    fn close(&self) -> Result<(), CloseError> {
        let synced = self.0.sync();
        self.0.lock().terminal_error.get_or_insert(AdmissionError::Closed);
        if synced { Ok(()) } else { Err(CloseError::Poisoned { reason: "an injected fault".to_owned() }) }
    }
}
