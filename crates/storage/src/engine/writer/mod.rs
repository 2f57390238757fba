//! Owns the one writing thread: what waits for it, group commit, and what was written lately, by which reads see it. Refuses to
//! know where it writes; that is behind `WalSink`.

mod appender;
mod queue;
mod space;
mod thread;

pub use appender::WalAppender;
pub(super) use space::DiskReserve;
pub(super) use thread::{WriterDriver, WriterStep};

use super::commit::CommitTracker;
use super::memtable::Memtable;
use super::wal::WalBuffer;
use super::{
    AdmissionError, CloseError, ColumnFamily, Commit, CommitError, EngineHealth, Metadata, WriteBatch,
};
use bytes::Bytes;
use parking_lot::Mutex;
use queue::WriteQueue;
use space::FreeSpaceMonitor;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;
use thread::WriterCore;
use tokio::time::Instant;

/// A disk that has finished nothing for this long, although something waits, hangs.
const REJECT_AFTER_STALL: Duration = Duration::from_secs(1);

/// How much the disk may lag behind.
#[derive(Debug, Clone, Copy)]
pub(super) struct StallLimits {
    /// For how long nothing may finish before that counts as a hang for good.
    pub(super) stall_timeout: Duration,
    /// Bytes that may wait for the log and for the tables together before `admit` says no.
    pub(super) bytes: usize,
}

/// Changes of one table in key order: a record, or `None` for a removal.
pub(super) struct MemtablePage {
    pub(super) changes: Vec<(Bytes, Option<Bytes>)>,
    /// True if there may be more beyond the last.
    pub(super) more: bool,
}

/// Where the writer writes to. After one error it is not asked again.
pub(super) trait WalSink: Send + 'static {
    /// Writes batches, one after the other; a crash of the process after this returns loses none.
    fn write(&mut self, batches: &WalBuffer) -> Result<(), Arc<str>>;
    /// Makes everything written survive a loss of power.
    fn sync(&mut self) -> Result<(), Arc<str>>;
    /// Records a clean shutdown, after the last sync.
    fn close(&mut self) -> Result<(), Arc<str>>;
    /// Bytes that are free where it writes to; `None` if nobody can say.
    fn free_bytes(&mut self) -> Option<u64>;
    /// Whether the tables are to be given what was written, of which so many bytes are kept in memory.
    fn is_flush_due(&self, memtable_bytes: usize) -> bool;
    /// Starts the flush of a memtable that holds all batches written so far. `on_flushed` is called once it is flushed.
    fn start_flush(
        &mut self,
        frozen: FrozenMemtable,
        on_flushed: Box<dyn FnOnce() + Send>,
    ) -> Result<(), Arc<str>>;
}

/// A memtable that takes no more writes.
#[derive(Debug)]
pub(super) struct FrozenMemtable {
    pub(super) memtable: Arc<Memtable>,
    /// All metadata after the memtable's last batch.
    pub(super) metadata: Metadata,
    /// The number of that batch.
    pub(super) last_batch: u64,
}

/// When the writer syncs.
#[derive(Debug, Clone, Copy)]
pub(super) enum SyncPolicy {
    /// Only where a batch asks for it, and at the end.
    OnRequest,
    /// Also this long after a write at the latest.
    Every(Duration),
    /// Before any commit resolves.
    Always,
}

/// What the log held when it was opened, and where it goes on.
#[derive(Debug, Default)]
pub(super) struct WriterStart {
    pub(super) memtable: Memtable,
    pub(super) metadata: Metadata,
    /// The number of the last batch.
    pub(super) last_batch: u64,
}

/// The submitting side of the writing thread.
#[derive(Debug)]
pub(super) struct WalWriter {
    shared: Arc<WriteQueue>,
    /// Gone once the thread has ended.
    core: Weak<Mutex<WriterCore>>,
    directory: Arc<Path>,
    thread: Mutex<Option<JoinHandle<()>>>,
    limits: StallLimits,
}

/// What who looked last saw of the thread's progress.
#[derive(Debug, Default)]
struct StallDetector {
    finished: u64,
    since: Option<Instant>,
}

impl StallDetector {
    /// For how long nothing has finished although something waits, as far as was looked.
    fn stalled_for(&mut self, finished: u64, has_pending: bool) -> Duration {
        if !has_pending {
            self.since = None;
            return Duration::ZERO;
        }
        let now = Instant::now();
        let since = self.since.filter(|_| self.finished == finished).unwrap_or(now);
        *self = Self { finished, since: Some(since) };
        now.duration_since(since)
    }
}

impl WalWriter {
    /// Creates a writer. Nothing is written until the returned stepper is called, or given to [`spawn`](Self::spawn).
    pub(super) fn new(
        sink: impl WalSink,
        policy: SyncPolicy,
        limits: StallLimits,
        reserve: DiskReserve,
        start: WriterStart,
    ) -> (Self, WriterDriver) {
        let shared = Arc::new(WriteQueue::new(start));
        let directory = Arc::clone(&reserve.directory);
        let mut core =
            WriterCore::new(Arc::clone(&shared), Box::new(sink), policy, FreeSpaceMonitor::new(reserve));
        // Before anything is admitted.
        core.check_free_space();
        let core = Arc::new(Mutex::new(core));
        let weak_core = Arc::downgrade(&core);
        shared.progress.stepped_writer.get_or_init(|| weak_core.clone());
        (Self { shared, core: weak_core, directory, thread: Mutex::new(None), limits }, WriterDriver(core))
    }

    /// Starts the writing thread.
    pub(super) fn spawn(&self, stepper: WriterDriver) -> std::io::Result<()> {
        let named = std::thread::Builder::new().name("chinwag-writer".to_owned());
        let thread = named.spawn(move || stepper.run())?;
        self.shared.progress.set_writer_thread(thread.thread().clone());
        *self.thread.lock() = Some(thread);
        Ok(())
    }

    pub(super) fn appender(&self) -> WalAppender {
        WalAppender::new(Arc::clone(&self.shared), self.core.clone())
    }

    pub(super) fn admit(&self) -> Result<(), AdmissionError> {
        let mut state = self.shared.state.lock();
        state.check_open()?;
        let (finished, has_pending) = (state.finished, state.has_pending());
        if state.stall_detector.stalled_for(finished, has_pending) >= REJECT_AFTER_STALL {
            return Err(AdmissionError::Stalled { directory: Arc::clone(&self.directory) });
        }
        let flushing = state.flushing.as_ref().map_or(0, |it| it.bytes());
        if state.waiting_bytes() + state.memtable.bytes() + flushing >= self.limits.bytes {
            return Err(AdmissionError::Busy);
        }
        state.no_space.clone().map_or(Ok(()), Err)
    }

    pub(super) fn commit(&self, batch: WriteBatch) -> Commit {
        let mut state = self.shared.state.lock();
        match state.check_open() {
            Ok(()) => {}
            Err(AdmissionError::Closed) => return Commit::resolved(Err(CommitError::Closed)),
            Err(
                AdmissionError::Busy
                | AdmissionError::NoSpace { .. }
                | AdmissionError::Stalled { .. }
                | AdmissionError::Poisoned,
            ) => {
                return Commit::resolved(Err(CommitError::Poisoned));
            }
        }
        if batch.is_empty() && !batch.sync && !state.has_pending() {
            return Commit::resolved(Ok(()));
        }
        let number = state.submit(batch);
        drop(state);
        CommitTracker::commit(Arc::clone(&self.shared.progress), number)
    }

    /// The metadata record at `key`.
    pub(super) fn metadata(&self, key: &[u8]) -> Result<Option<Bytes>, AdmissionError> {
        let state = self.shared.state.lock();
        state.check_open()?;
        Ok(state.metadata.get(key).cloned())
    }

    /// Writes all metadata again, after the SSTables have lost some of it.
    pub(super) fn rewrite_metadata(&self) {
        let mut state = self.shared.state.lock();
        if state.check_open().is_ok() {
            let mut batch = WriteBatch::default();
            state
                .metadata
                .iter()
                .for_each(|(key, record)| batch.put(ColumnFamily::Meta, key, record.clone()));
            state.submit(batch);
            self.shared.progress.wake_writer_thread();
        }
    }

    /// What was written lately of a key: `None` if nothing, `Some(None)` if its removal.
    pub(super) fn memtable_get(
        &self,
        family: ColumnFamily,
        key: &[u8],
    ) -> Result<Option<Option<Bytes>>, AdmissionError> {
        let state = &mut *self.shared.state.lock();
        state.check_open()?;
        let flushing = || state.flushing.as_ref().and_then(|memtable| memtable.get(family, key));
        Ok(state.memtable.up_to_date().get(family, key).or_else(flushing))
    }

    /// What was written lately from `from` on and below `to`, which must not be lower: `limit` changes at most.
    pub(super) fn memtable_range(
        &self,
        family: ColumnFamily,
        from: &[u8],
        to: Option<&[u8]>,
        limit: usize,
    ) -> Result<MemtablePage, AdmissionError> {
        let state = &mut *self.shared.state.lock();
        state.check_open()?;
        let mut newer = state.memtable.up_to_date().range(family, from, to).peekable();
        let older = state.flushing.iter().flat_map(|memtable| memtable.range(family, from, to));
        let mut older = older.peekable();
        let mut changes = Vec::new();
        while changes.len() < limit {
            let next = match (newer.peek(), older.peek()) {
                (Some((key, _)), Some((before, _))) if key > before => older.next(),
                (Some((key, _)), Some((before, _))) if key == before => {
                    older.next();
                    newer.next()
                }
                (Some(_), _) => newer.next(),
                (None, _) => older.next(),
            };
            let Some((key, record)) = next else { return Ok(MemtablePage { changes, more: false }) };
            changes.push((Bytes::copy_from_slice(key), record));
        }
        Ok(MemtablePage { changes, more: true })
    }

    /// How many keys were written lately.
    pub(super) fn memtable_len(&self) -> usize {
        self.shared.state.lock().memtable.up_to_date().len()
    }

    /// How much memory they take.
    pub(super) fn memtable_bytes(&self) -> usize {
        self.shared.state.lock().memtable.bytes()
    }

    /// Compares progress with what was seen last, here or by [`admit`](Self::admit). The only clock is the caller's, so this follows
    /// whatever time the caller lives in; it needs two looks, a bound apart, to find a hang.
    pub(super) fn health(&self) -> EngineHealth {
        let mut state = self.shared.state.lock();
        if let Some(reason) = &state.poisoned {
            return EngineHealth::Poisoned { reason: reason.to_string() };
        }
        let (finished, waiting) = (state.finished, state.submitted - state.finished);
        let unless_stalled = match &state.no_space {
            Some(error) => EngineHealth::NoSpace { reason: error.to_string() },
            None => EngineHealth::Healthy,
        };
        let stalled_for = state.stall_detector.stalled_for(finished, waiting > 0);
        drop(state);
        if stalled_for < self.limits.stall_timeout {
            return unless_stalled;
        }
        EngineHealth::Stalled { waiting: usize::try_from(waiting).unwrap_or(usize::MAX), stalled_for }
    }

    /// Lets the thread finish what is queued, sync and end. A thread that does not end within the bound is left behind.
    pub(super) fn close(&self) -> Result<(), CloseError> {
        self.shared.state.lock().closing = true;
        self.shared.progress.wake_writer_thread();
        self.shared.progress.run_stepped_writer();
        let mut state = self.shared.state.lock();
        while !state.ended {
            let finished = state.finished;
            self.shared.end.wait_for(&mut state, self.limits.stall_timeout);
            if state.finished == finished && !state.ended {
                return Err(CloseError::Stalled { timeout: self.limits.stall_timeout });
            }
        }
        let poisoned = state.poisoned.clone();
        drop(state);
        if let Some(thread) = self.thread.lock().take() {
            // An ended thread that panicked has said so in `poisoned`.
            drop(thread.join());
        }
        poisoned.map_or(Ok(()), |reason| Err(CloseError::Poisoned { reason: reason.to_string() }))
    }

    /// Has the tables given all that was written so far; false if they are busy with what came before.
    pub(super) fn request_flush(&self) -> bool {
        let mut state = self.shared.state.lock();
        state.flush_requested |= state.flushing.is_none();
        self.shared.progress.wake_writer_thread();
        state.flush_requested
    }

    /// Has the tables given all that was written so far, and waits until they have it.
    #[cfg(test)]
    pub(super) fn flush(&self) {
        self.shared.state.lock().flush_requested = true;
        self.shared.progress.wake_writer_thread();
        while self.shared.state.lock().is_flushing() {
            std::thread::yield_now();
        }
    }
}

#[cfg(test)]
mod tests;
