//! The writer thread's loop: takes a group of batches, appends it to the WAL, syncs if needed, and resolves
//! its commits. The loop also starts each memtable flush and checks the free disk space.

use super::queue::{CommitGroup, QueueState, WriteQueue};
use super::space::FreeSpaceMonitor;
use super::{StallDetector, SyncPolicy, WalSink};
use crate::engine::SyncObserver;
use crate::engine::commit::{CommitTracker, SteppedWriter};
use crate::engine::wal::WalBuffer;
use parking_lot::Mutex;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A WAL buffer that has grown beyond this many bytes is freed instead of reused.
const SPARE_BYTES_MAX: usize = 4 << 20;
/// The most bytes that are appended inline. A larger write takes longer than passing it to the writer thread.
const APPEND_BYTES_MAX: usize = 128 << 10;
const PANICKED: &str = "the storage engine panicked";

/// The writer's state machine. The writer thread and the inline appender take turns through its mutex.
pub(super) struct WriterCore {
    shared: Arc<WriteQueue>,
    /// `None` once the writer has ended.
    sink: Option<Box<dyn WalSink>>,
    policy: SyncPolicy,
    /// The time of the oldest unsynced write. The writer thread belongs to no runtime, so tokio's clock is
    /// the system's monotonic clock there.
    unsynced_since: Option<Instant>,
    space: FreeSpaceMonitor,
    /// The buffer that replaces the queue's buffer when the next group is taken.
    spare: WalBuffer,
    /// A group for which the disk had no space. It is retried at the interval of the free space checks.
    postponed: Option<CommitGroup>,
    /// A group that is written but not yet synced or acknowledged.
    written: Option<CommitGroup>,
}

/// The writer's next action.
enum WriterAction {
    Write(CommitGroup),
    /// Sync a written group if it needs that, and acknowledge it.
    Complete(CommitGroup),
    Sync,
    /// Check the free disk space.
    CheckFreeSpace,
    /// Sleep until woken, or at most for the given time.
    Sleep(Option<Duration>),
    End,
}

/// The result of one step of the writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::engine) enum WriterStep {
    /// The writer has used the disk, and may have more to do.
    Worked,
    /// The writer has nothing to do until it is woken, or until this much time has passed.
    Idle(Option<Duration>),
    /// The writer is closed or poisoned.
    Ended,
}

/// Runs the writer, on its own thread or step by step. Dropping it ends the writer without writing anything
/// more.
pub(in crate::engine) struct WriterDriver(pub(super) Arc<Mutex<WriterCore>>);

impl WriterDriver {
    /// Takes one step. A write and its sync are separate steps, so that a simulated crash can come between
    /// them.
    pub(in crate::engine) fn step(&self) -> WriterStep {
        self.0.lock().step()
    }

    /// Resolves when the writer may have more to do.
    pub(in crate::engine) fn woken(&self) -> impl Future<Output = ()> + use<> {
        let progress: Arc<CommitTracker> = Arc::clone(&self.0.lock().shared.progress);
        async move { progress.appender.notified().await }
    }

    /// Fails all pending and future commits with `reason`.
    pub(in crate::engine) fn poison(&self, reason: &str) {
        self.0.lock().shared.poison(0, reason.into());
    }

    pub(super) fn run(self) {
        loop {
            match self.step() {
                WriterStep::Worked => {}
                // No wakeup is lost: `park` returns immediately if the thread was unparked before.
                WriterStep::Idle(time) => time.map_or_else(std::thread::park, std::thread::park_timeout),
                WriterStep::Ended => break,
            }
        }
    }
}

impl fmt::Debug for WriterDriver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WriterDriver").finish_non_exhaustive()
    }
}

impl SteppedWriter for Mutex<WriterCore> {
    fn run_until_idle(&self) {
        while self.lock().step() == WriterStep::Worked {}
    }
}

impl WriterCore {
    pub(super) fn new(
        shared: Arc<WriteQueue>,
        sink: Box<dyn WalSink>,
        policy: SyncPolicy,
        space: FreeSpaceMonitor,
    ) -> Self {
        let spare = WalBuffer::default();
        Self {
            shared,
            sink: Some(sink),
            policy,
            unsynced_since: None,
            space,
            spare,
            postponed: None,
            written: None,
        }
    }

    fn step(&mut self) -> WriterStep {
        match self.next_action() {
            WriterAction::Write(group) => self.written = self.write(group),
            WriterAction::Complete(group) => {
                if let Some(number) = self.complete(group) {
                    self.shared.progress.finish(number);
                }
            }
            WriterAction::Sync => self.poison_on_error(Self::sync),
            WriterAction::CheckFreeSpace => self.check_free_space(),
            WriterAction::Sleep(time) => return WriterStep::Idle(time),
            WriterAction::End => {
                if self.sink.is_some() && self.shared.state.lock().poisoned.is_none() {
                    self.poison_on_error(|core| core.sink().close());
                }
                self.end();
                return WriterStep::Ended;
            }
        }
        WriterStep::Worked
    }

    fn poison_on_error(&mut self, operation: impl FnOnce(&mut Self) -> Result<(), Arc<str>>) {
        if let Err(reason) = operation(self) {
            let finished = self.shared.state.lock().finished;
            self.shared.poison(finished, reason);
        }
    }

    fn end(&mut self) {
        // Dropping the sink first stops the background workers, which releases their hold on the data
        // directory.
        drop(self.sink.take());
        self.shared.state.lock().ended = true;
        self.shared.end.notify_all();
    }

    /// Appends the queued batches if that takes only one short write. Returns the number of the last batch,
    /// or `None` if the append failed or the work is left to the writer thread.
    pub(super) fn try_append_inline(&mut self) -> Option<u64> {
        let mut state = self.shared.state.lock();
        let needs_sync = match self.policy {
            SyncPolicy::OnRequest => false,
            // The first unsynced write must go through the writer thread, which starts the sync timer.
            SyncPolicy::Every(_) => self.unsynced_since.is_none(),
            SyncPolicy::Always => true,
        };
        let needs_more = needs_sync
            || self.written.is_some()
            || self.postponed.is_some()
            || state.sync_requested
            || self.is_flush_due(&state)
            || state.flush_requested
            || self.space.due_in().is_zero();
        if needs_more || state.waiting_bytes() > APPEND_BYTES_MAX || state.check_open().is_err() {
            return None;
        }
        let group = state.take_group(std::mem::take(&mut self.spare), |_| false);
        drop(state);
        // A panic loses the group. Unless the engine is poisoned, the writer thread would resolve the group's
        // commits with the next group.
        catch_unwind(AssertUnwindSafe(|| self.write(group).and_then(|group| self.complete(group))))
            .map_err(|_panic| self.shared.poison(0, PANICKED.into()))
            .ok()?
    }

    /// Checks the free disk space. The check runs outside the queue's lock, because the system call may be
    /// slow.
    pub(super) fn check_free_space(&mut self) {
        let free = self.sink.as_mut().and_then(|sink| sink.free_bytes());
        let error = self.space.record_check(free);
        self.shared.state.lock().no_space = error;
    }

    fn is_flush_due(&self, state: &QueueState) -> bool {
        state.flushing.is_none()
            && self.sink.as_ref().is_some_and(|it| it.is_flush_due(state.memtable.bytes()))
    }

    fn next_action(&mut self) -> WriterAction {
        let mut state = self.shared.state.lock();
        if state.poisoned.is_some() || state.ended {
            return WriterAction::End;
        }
        if let Some(group) = self.written.take() {
            return WriterAction::Complete(group);
        }
        let due_in = self.sync_due_in();
        if due_in == Some(Duration::ZERO) {
            return WriterAction::Sync;
        }
        if self.postponed.is_some() {
            let retry_in = if state.closing { Duration::ZERO } else { self.space.due_in() };
            return match self.postponed.take_if(|_| retry_in.is_zero()) {
                Some(group) => {
                    state.awaits_space = false;
                    WriterAction::Write(group)
                }
                None => WriterAction::Sleep(due_in.into_iter().chain([retry_in]).min()),
            };
        }
        // A due flush counts as work: full memtables block admission, so no further batch would arrive to
        // trigger the flush.
        let has_work = state.has_pending()
            || state.flushing.is_none() && state.flush_requested
            || self.is_flush_due(&state);
        // The free space is checked before writing, and for as long as the disk is full, to notice when space
        // returns.
        let check_in = (has_work || state.no_space.is_some()).then(|| self.space.due_in());
        if check_in == Some(Duration::ZERO) {
            return WriterAction::CheckFreeSpace;
        }
        if has_work && let Some(sink) = &self.sink {
            let spare = std::mem::take(&mut self.spare);
            return WriterAction::Write(
                state.take_group(spare, |memtable_bytes| sink.is_flush_due(memtable_bytes)),
            );
        }
        if state.closing {
            return if self.unsynced_since.is_some() { WriterAction::Sync } else { WriterAction::End };
        }
        WriterAction::Sleep(due_in.into_iter().chain(check_in).min())
    }

    /// The WAL append of one group commit. Returns the group, unless the write failed or was postponed.
    fn write(&mut self, group: CommitGroup) -> Option<CommitGroup> {
        if group.batches.len() > 0 {
            if !self.sink().allocate(&group.batches) {
                self.postpone(group);
                return None;
            }
            self.space.record_write(group.batches.len());
            self.unsynced_since.get_or_insert_with(Instant::now);
            let written = self.sink().write(&group.batches);
            written.map_err(|reason| self.shared.poison(group.submitted, reason)).ok()?;
        }
        Some(group)
    }

    /// Keeps a group until the disk has space for it, and rejects new writes. Fails the group instead if the
    /// engine is closing.
    fn postpone(&mut self, group: CommitGroup) {
        let mut state = self.shared.state.lock();
        if state.closing {
            drop(state);
            self.poison_on_error(Self::sync);
            return self
                .shared
                .poison(group.submitted, "the disk has no space for the pending writes".into());
        }
        state.no_space = self.space.record_check(Some(0));
        state.awaits_space = true;
        state.stall_detector = StallDetector::default();
        self.postponed = Some(group);
    }

    /// Makes a written group durable as configured. Returns the number of its last batch, or `None` after a
    /// failure. The caller must resolve the commits.
    fn complete(&mut self, mut group: CommitGroup) -> Option<u64> {
        self.make_durable(&mut group).map_err(|reason| self.shared.poison(group.submitted, reason)).ok()?;
        self.shared.state.lock().finish(group.submitted);
        self.spare = group.batches.cleared(SPARE_BYTES_MAX);
        Some(group.submitted)
    }

    fn make_durable(&mut self, group: &mut CommitGroup) -> Result<(), Arc<str>> {
        let to_flush = group.to_flush.take();
        // A flush rotates the WAL, so the policy's sync of the current segment must happen now.
        let is_last_chance = to_flush.is_some() && !matches!(self.policy, SyncPolicy::OnRequest);
        if group.sync || is_last_chance || matches!(self.policy, SyncPolicy::Always) {
            self.sync()?;
        }
        let Some(frozen) = to_flush else { return Ok(()) };
        let shared = Arc::clone(&self.shared);
        let on_flushed = move || {
            shared.state.lock().flushing = None;
            shared.progress.wake_writer_thread();
        };
        self.sink().start_flush(frozen, Box::new(on_flushed))
    }

    fn sink(&mut self) -> &mut dyn WalSink {
        self.sink.as_deref_mut().expect("the WAL sink exists until the writer thread exits")
    }

    /// Syncs the WAL if it has unsynced writes.
    fn sync(&mut self) -> Result<(), Arc<str>> {
        if self.unsynced_since.take().is_none() {
            return Ok(());
        }
        let began = Instant::now();
        let result = self.sink().sync();
        if let Some(SyncObserver(observe)) = self.shared.sync_observer.get() {
            observe(began.elapsed());
        }
        result
    }

    /// The time until the oldest unsynced write must be synced; `None` if the policy sets no deadline.
    fn sync_due_in(&self) -> Option<Duration> {
        match (self.policy, self.unsynced_since) {
            (SyncPolicy::Every(interval), Some(since)) => Some(interval.saturating_sub(since.elapsed())),
            (SyncPolicy::Every(_), None) | (SyncPolicy::OnRequest | SyncPolicy::Always, _) => None,
        }
    }
}

impl Drop for WriterCore {
    /// Runs when the writer ends, even after a panic in the sink, so that no commit waits for a thread that
    /// has exited.
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.shared.poison(0, PANICKED.into());
        }
        self.end();
    }
}
