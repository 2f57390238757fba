//! The WAL writer: the write queue, group commit, admission control (backpressure), and the memtables through
//! which reads see submitted batches.
//!
//! The writer reaches the disk only through the `WalSink` trait.

mod appender;
mod memtables;
mod queue;
mod space;
mod thread;

pub use appender::WalAppender;
pub(super) use memtables::{MemtablePage, Memtables};
pub(super) use space::DiskReserve;
pub(super) use thread::{WriterDriver, WriterStep};

use super::commit::CommitTracker;
use super::memtable::Memtable;
use super::wal::WalBuffer;
use super::{
    AdmissionError, CloseError, ColumnFamily, Commit, CommitError, EngineHealth, Metadata, SyncObserver,
    WriteBatch,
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

/// Writes are rejected once pending batches have made no progress for this long.
const REJECT_AFTER_STALL: Duration = Duration::from_secs(1);

/// Limits on how far the disk may fall behind.
#[derive(Debug, Clone, Copy)]
pub(super) struct StallLimits {
    /// How long pending batches may make no progress before the stall counts as permanent.
    pub(super) stall_timeout: Duration,
    /// The combined size of the write queue and the memtables, in bytes, at which `admit` rejects writes.
    pub(super) bytes: usize,
}

/// The destination of the writer's batches. After one error, the writer does not write to it again.
pub(super) trait WalSink: Send + 'static {
    /// Allocates the disk space for writing and syncing `batches`. Returns false if the disk is too full.
    fn allocate(&mut self, _batches: &WalBuffer) -> bool {
        true
    }
    /// Appends batches in order. Once this returns, they survive a process crash.
    fn write(&mut self, batches: &WalBuffer) -> Result<(), Arc<str>>;
    /// Makes all appended batches survive a power loss.
    fn sync(&mut self) -> Result<(), Arc<str>>;
    /// Records a clean shutdown, after the last sync.
    fn close(&mut self) -> Result<(), Arc<str>>;
    /// The free disk space in bytes; `None` if it is unknown.
    fn free_bytes(&mut self) -> Option<u64>;
    /// True if a flush is due, given that the active memtable holds `memtable_bytes` bytes.
    fn is_flush_due(&self, memtable_bytes: usize) -> bool;
    /// Starts the flush of a memtable that holds all batches written so far. `on_flushed` is called once it
    /// is flushed.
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
    /// Sync only when a batch requests it, and at shutdown.
    OnRequest,
    /// Like `OnRequest`, and also at most this long after each write.
    Every(Duration),
    /// Sync before any commit resolves.
    Always,
}

/// The recovered state from which the writer continues.
#[derive(Debug, Default)]
pub(super) struct WriterStart {
    pub(super) memtable: Memtable,
    pub(super) metadata: Metadata,
    /// The number of the last batch.
    pub(super) last_batch: u64,
}

/// The handle through which batches are submitted to the writer thread.
#[derive(Debug)]
pub(super) struct WalWriter {
    shared: Arc<WriteQueue>,
    /// The writer's core, which is dropped when the writer thread ends.
    core: Weak<Mutex<WriterCore>>,
    directory: Arc<Path>,
    thread: Mutex<Option<JoinHandle<()>>>,
    limits: StallLimits,
}

/// The writer's progress at the last check; used to detect a stalled disk.
#[derive(Debug, Default)]
struct StallDetector {
    finished: u64,
    since: Option<Instant>,
}

impl StallDetector {
    /// Records a check, and returns the time since the first check that saw pending batches and this value of
    /// `finished`. Returns zero if no batch is pending.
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
    /// Creates a writer. Nothing is written until the returned stepper is called, or given to
    /// [`spawn`](Self::spawn).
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
        // Check the free space before any write is admitted.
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

    pub(super) fn memtables(&self) -> Memtables {
        Memtables(Arc::clone(&self.shared))
    }

    pub(super) fn on_sync(&self, observer: SyncObserver) {
        self.shared.sync_observer.get_or_init(|| observer);
    }

    pub(super) fn admit(&self) -> Result<(), AdmissionError> {
        let mut state = self.shared.state.lock();
        state.check_open()?;
        let finished = state.finished;
        let has_pending = state.has_pending() && !state.awaits_space;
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

    /// Compares the writer's progress with the last check, made here or in [`admit`](Self::admit). Only the
    /// caller's clock is used, so this also works in simulated time. Detecting a stall takes two checks that
    /// are the stall timeout apart.
    pub(super) fn health(&self) -> EngineHealth {
        let mut state = self.shared.state.lock();
        if let Some(reason) = &state.poisoned {
            return EngineHealth::Poisoned { reason: reason.to_string() };
        }
        let finished = state.finished;
        let waiting = state.submitted - state.finished;
        let unless_stalled = match &state.no_space {
            Some(error) => EngineHealth::NoSpace { reason: error.to_string() },
            None => EngineHealth::Healthy,
        };
        let has_pending = waiting > 0 && !state.awaits_space;
        let stalled_for = state.stall_detector.stalled_for(finished, has_pending);
        drop(state);
        if stalled_for < self.limits.stall_timeout {
            return unless_stalled;
        }
        EngineHealth::Stalled { waiting: usize::try_from(waiting).unwrap_or(usize::MAX), stalled_for }
    }

    /// Lets the writer thread write and sync the queued batches, and waits for it to end. A thread that makes
    /// no progress within the stall timeout is abandoned.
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
            // A thread that panicked has already recorded the panic in `poisoned`.
            drop(thread.join());
        }
        poisoned.map_or(Ok(()), |reason| Err(CloseError::Poisoned { reason: reason.to_string() }))
    }

    /// Requests a memtable flush, and waits until it is complete.
    #[cfg(test)]
    pub(super) fn flush(&self) {
        self.memtables().request_further_flush();
        while self.shared.state.lock().is_flushing() {
            std::thread::yield_now();
        }
    }
}

#[cfg(test)]
mod tests;
