//! Owns the one writing thread: what waits for it, group commit, and what was written lately, by which reads see it. Refuses to
//! know where it writes; that is behind `Sink`.

mod appender;
mod queue;
mod space;
mod thread;

pub use appender::Appender;
pub(super) use space::Reserve;
pub(super) use thread::{Step, Stepper};

use super::commit::Progress;
use super::log::Batches;
use super::recent::Recent;
use super::{Batch, CloseError, Commit, CommitError, Health, Metadata, Refusal, Table};
use bytes::Bytes;
use parking_lot::Mutex;
use queue::Shared;
use space::Space;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;
use thread::Writing;
use tokio::time::Instant;

/// A disk that has finished nothing for this long, although something waits, hangs.
const HANGS_AFTER: Duration = Duration::from_secs(1);

/// How much the disk may lag behind.
#[derive(Debug, Clone, Copy)]
pub(super) struct Patience {
    /// For how long nothing may finish before that counts as a hang for good.
    pub(super) stall_bound: Duration,
    /// Bytes that may wait for the log and for the tables together before `admit` says no.
    pub(super) bytes: usize,
}

/// Changes of one table in key order: a record, or `None` for a removal.
pub(super) struct Changes {
    pub(super) changes: Vec<(Bytes, Option<Bytes>)>,
    /// True if there may be more beyond the last.
    pub(super) more: bool,
}

/// Where the writer writes to. After one error it is not asked again.
pub(super) trait Sink: Send + 'static {
    /// Writes batches, one after the other; a crash of the process after this returns loses none.
    fn write(&mut self, batches: &Batches) -> Result<(), Arc<str>>;
    /// Makes everything written survive a loss of power.
    fn sync(&mut self) -> Result<(), Arc<str>>;
    /// Records a clean shutdown, after the last sync.
    fn close(&mut self) -> Result<(), Arc<str>>;
    /// Bytes that are free where it writes to; `None` if nobody can say.
    fn free(&mut self) -> Option<u64>;
    /// Whether the tables are to be given what was written, of which so many bytes are kept in memory.
    fn is_due(&self, recent_bytes: usize) -> bool;
    /// Starts the flush of a memtable that holds all batches written so far. `done` is called once it is flushed.
    fn hand_over(&mut self, frozen: Frozen, done: Box<dyn FnOnce() + Send>) -> Result<(), Arc<str>>;
}

/// A memtable that takes no more writes.
#[derive(Debug)]
pub(super) struct Frozen {
    pub(super) recent: Arc<Recent>,
    /// All metadata after the memtable's last batch.
    pub(super) metadata: Metadata,
    /// The number of that batch.
    pub(super) last: u64,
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
pub(super) struct Start {
    pub(super) recent: Recent,
    pub(super) metadata: Metadata,
    /// The number of the last batch.
    pub(super) last: u64,
}

/// The submitting side of the writing thread.
#[derive(Debug)]
pub(super) struct Writer {
    shared: Arc<Shared>,
    /// Gone once the thread has ended.
    writing: Weak<Mutex<Writing>>,
    directory: Arc<Path>,
    thread: Mutex<Option<JoinHandle<()>>>,
    patience: Patience,
}

/// What who looked last saw of the thread's progress.
#[derive(Debug, Default)]
struct Watch {
    finished: u64,
    since: Option<Instant>,
}

impl Watch {
    /// For how long nothing has finished although something waits, as far as was looked.
    fn stuck(&mut self, finished: u64, waits: bool) -> Duration {
        if !waits {
            self.since = None;
            return Duration::ZERO;
        }
        let now = Instant::now();
        let since = self.since.filter(|_| self.finished == finished).unwrap_or(now);
        *self = Self { finished, since: Some(since) };
        now.duration_since(since)
    }
}

impl Writer {
    /// Creates a writer. Nothing is written until the returned stepper is called, or given to [`spawn`](Self::spawn).
    pub(super) fn new(
        sink: impl Sink,
        policy: SyncPolicy,
        patience: Patience,
        reserve: Reserve,
        start: Start,
    ) -> (Self, Stepper) {
        let shared = Arc::new(Shared::new(start));
        let directory = Arc::clone(&reserve.directory);
        let mut writing = Writing::new(Arc::clone(&shared), Box::new(sink), policy, Space::new(reserve));
        // Before anything is admitted.
        writing.look();
        let writing = Arc::new(Mutex::new(writing));
        let lent = Arc::downgrade(&writing);
        shared.progress.stepped_writer.get_or_init(|| lent.clone());
        (Self { shared, writing: lent, directory, thread: Mutex::new(None), patience }, Stepper(writing))
    }

    /// Starts the writing thread.
    pub(super) fn spawn(&self, stepper: Stepper) -> std::io::Result<()> {
        let named = std::thread::Builder::new().name("chinwag-writer".to_owned());
        let thread = named.spawn(move || stepper.run())?;
        self.shared.progress.written_by(thread.thread().clone());
        *self.thread.lock() = Some(thread);
        Ok(())
    }

    pub(super) fn appender(&self) -> Appender {
        Appender::new(Arc::clone(&self.shared), self.writing.clone())
    }

    pub(super) fn admit(&self) -> Result<(), Refusal> {
        let mut state = self.shared.state.lock();
        state.refuse_if_over()?;
        let (finished, waits) = (state.finished, state.waits());
        if state.watch.stuck(finished, waits) >= HANGS_AFTER {
            return Err(Refusal::Hangs { directory: Arc::clone(&self.directory) });
        }
        let handed_over = state.handed_over.as_ref().map_or(0, |it| it.bytes());
        if state.waiting_bytes() + state.recent.bytes() + handed_over >= self.patience.bytes {
            return Err(Refusal::Busy);
        }
        state.no_space.clone().map_or(Ok(()), Err)
    }

    pub(super) fn commit(&self, batch: Batch) -> Commit {
        let mut state = self.shared.state.lock();
        match state.refuse_if_over() {
            Ok(()) => {}
            Err(Refusal::Closed) => return Commit::settled(Err(CommitError::Closed)),
            Err(Refusal::Busy | Refusal::NoSpace { .. } | Refusal::Hangs { .. } | Refusal::Poisoned) => {
                return Commit::settled(Err(CommitError::Poisoned));
            }
        }
        if batch.is_empty() && !batch.sync && !state.waits() {
            return Commit::settled(Ok(()));
        }
        let number = state.submit(batch);
        drop(state);
        Progress::commit(Arc::clone(&self.shared.progress), number)
    }

    /// The metadata record at `key`.
    pub(super) fn metadata(&self, key: &[u8]) -> Result<Option<Bytes>, Refusal> {
        let state = self.shared.state.lock();
        state.refuse_if_over()?;
        Ok(state.metadata.get(key).cloned())
    }

    /// Writes all metadata again, after the SSTables have lost some of it.
    pub(super) fn rewrite_metadata(&self) {
        let mut state = self.shared.state.lock();
        if state.refuse_if_over().is_ok() {
            let mut batch = Batch::default();
            state.metadata.iter().for_each(|(key, record)| batch.put(Table::Meta, key, record.clone()));
            state.submit(batch);
            self.shared.progress.rouse_thread();
        }
    }

    /// What was written lately of a key: `None` if nothing, `Some(None)` if its removal.
    pub(super) fn recent(&self, table: Table, key: &[u8]) -> Result<Option<Option<Bytes>>, Refusal> {
        let state = &mut *self.shared.state.lock();
        state.refuse_if_over()?;
        let handed_over = || state.handed_over.as_ref().and_then(|recent| recent.get(table, key));
        Ok(state.recent.entered().get(table, key).or_else(handed_over))
    }

    /// What was written lately from `from` on and below `to`, which must not be lower: `limit` changes at most.
    pub(super) fn recent_between(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        limit: usize,
    ) -> Result<Changes, Refusal> {
        let state = &mut *self.shared.state.lock();
        state.refuse_if_over()?;
        let mut newer = state.recent.entered().range(table, from, to).peekable();
        let older = state.handed_over.iter().flat_map(|recent| recent.range(table, from, to));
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
            let Some((key, record)) = next else { return Ok(Changes { changes, more: false }) };
            changes.push((Bytes::copy_from_slice(key), record));
        }
        Ok(Changes { changes, more: true })
    }

    /// How many keys were written lately.
    pub(super) fn recent_len(&self) -> usize {
        self.shared.state.lock().recent.entered().len()
    }

    /// How much memory they take.
    pub(super) fn recent_bytes(&self) -> usize {
        self.shared.state.lock().recent.bytes()
    }

    /// Compares progress with what was seen last, here or by [`admit`](Self::admit). The only clock is the caller's, so this follows
    /// whatever time the caller lives in; it needs two looks, a bound apart, to find a hang.
    pub(super) fn health(&self) -> Health {
        let mut state = self.shared.state.lock();
        if let Some(reason) = &state.poisoned {
            return Health::Poisoned { reason: reason.to_string() };
        }
        let (finished, waiting) = (state.finished, state.submitted - state.finished);
        let unless_stuck = match &state.no_space {
            Some(refusal) => Health::NoSpace { reason: refusal.to_string() },
            None => Health::Well,
        };
        let stuck = state.watch.stuck(finished, waiting > 0);
        drop(state);
        if stuck < self.patience.stall_bound {
            return unless_stuck;
        }
        Health::Stalled { waiting: usize::try_from(waiting).unwrap_or(usize::MAX), stuck }
    }

    /// Lets the thread finish what is queued, sync and end. A thread that does not end within the bound is left behind.
    pub(super) fn close(&self) -> Result<(), CloseError> {
        self.shared.state.lock().closing = true;
        self.shared.progress.rouse_thread();
        self.shared.progress.run_stepped_writer();
        let mut state = self.shared.state.lock();
        while !state.ended {
            let finished = state.finished;
            self.shared.end.wait_for(&mut state, self.patience.stall_bound);
            if state.finished == finished && !state.ended {
                return Err(CloseError::Stalled { bound: self.patience.stall_bound });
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
    pub(super) fn begin_flush(&self) -> bool {
        let mut state = self.shared.state.lock();
        state.flush_asked |= state.handed_over.is_none();
        self.shared.progress.rouse_thread();
        state.flush_asked
    }

    /// Has the tables given all that was written so far, and waits until they have it.
    #[cfg(test)]
    pub(super) fn flush(&self) {
        self.shared.state.lock().flush_asked = true;
        self.shared.progress.rouse_thread();
        while self.shared.state.lock().is_flushing() {
            std::thread::yield_now();
        }
    }
}

#[cfg(test)]
mod tests;
