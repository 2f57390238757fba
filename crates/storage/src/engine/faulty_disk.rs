//! Owns an engine for tests that dies: its power fails or a call of it does, at the n-th call, and what was not synced
//! is lost from any point on. Refuses to break the contract: batches stay whole and in order, and what was acknowledged
//! is there.

use super::commit::CommitTracker;
use super::{
    AdmissionError, CloseError, ColumnFamily, Commit, CommitError, Engine, EngineHealth, ReadError,
    RecordPage, WriteBatch,
};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard};

type FaultyFamilies = BTreeMap<ColumnFamily, BTreeMap<Bytes, Bytes>>;

/// What goes wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InjectedFault {
    /// The power fails during the call. Whatever is asked of the engine from then on gets no answer that counts.
    PowerLoss,
    /// The call fails: a read is refused once; after a commit that failed the engine is poisoned.
    Error,
}

/// A disk that outlives the engines on it, as `fsync` durability has it: commits wait until [`sync`](Self::sync), or
/// a batch that asks for it, has made them durable.
#[derive(Debug, Clone, Default)]
pub(crate) struct FaultyDisk(Arc<Mutex<FaultyDiskState>>);

#[derive(Debug, Default)]
struct FaultyDiskState {
    /// What no loss of power takes.
    synced: FaultyFamilies,
    /// What a loss of power takes, from any of them on to the last.
    unsynced: Vec<WriteBatch>,
    /// Both together: what reads see.
    visible: FaultyFamilies,
    /// How many batches the engine in use was given, and which of them are durable.
    submitted: u64,
    progress: Arc<CommitTracker>,
    calls: u64,
    fault: Option<(u64, InjectedFault)>,
    terminal_error: Option<AdmissionError>,
}

/// An engine on a [`FaultyDisk`]; one at a time is in use.
#[derive(Debug)]
pub(crate) struct FaultyEngine(FaultyDisk);

impl FaultyDisk {
    /// An engine on it. Nothing is lost by that: it is as if the process before had been killed.
    pub(crate) fn engine(&self) -> Arc<FaultyEngine> {
        let mut state = self.lock();
        state.terminal_error = None;
        state.abandon();
        Arc::new(FaultyEngine(self.clone()))
    }

    /// Makes the `n`-th call from the first one ever go wrong.
    pub(crate) fn fail_at(&self, n: u64, fault: InjectedFault) {
        self.lock().fault = Some((n, fault));
    }

    /// What `inspect` sees, without its calls being counted.
    pub(crate) fn uncounted<T>(&self, inspect: impl FnOnce() -> T) -> T {
        let calls = self.calls();
        let result = inspect();
        self.lock().calls = calls;
        result
    }

    /// How many calls there were: reads, commits and syncs.
    pub(crate) fn calls(&self) -> u64 {
        self.lock().calls
    }

    /// How many batches a loss of power could take.
    pub(crate) fn unsynced_batches(&self) -> usize {
        self.lock().unsynced.len()
    }

    /// This disk after a loss of power that left `kept` of the batches at risk.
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

    /// Makes everything durable and acknowledges it; false if it came to nothing.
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

    /// True once something went wrong that ends the process.
    pub(crate) fn is_terminated(&self) -> bool {
        self.lock().terminal_error.is_some()
    }

    fn lock(&self) -> MutexGuard<'_, FaultyDiskState> {
        self.0.lock().unwrap()
    }
}

impl FaultyDiskState {
    /// Counts a call; an error if it goes wrong, or if the engine is over already.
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

    /// Tells nobody that waits that anything is durable.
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

    fn scan(
        &self,
        family: ColumnFamily,
        from: &[u8],
        to: Option<&[u8]>,
        limit: usize,
    ) -> Result<RecordPage, ReadError> {
        let mut state = self.0.lock();
        let Some(records) = state.read(family)?.get(&family) else { return Ok(RecordPage::new()) };
        if to.is_some_and(|to| to <= from) {
            return Ok(RecordPage::new());
        }
        let range =
            records.range::<[u8], _>((Bound::Included(from), to.map_or(Bound::Unbounded, Bound::Excluded)));
        Ok(range.take(limit).map(|(key, record)| (key.clone(), record.clone())).collect())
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
        // A batch whose write went wrong may have reached the disk all the same.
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
