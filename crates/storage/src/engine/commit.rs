//! `Commit`, the future that resolves when a batch is durable, and the tracker that wakes such futures.

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::thread::Thread;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// A future that resolves when a batch and all earlier ones are durable as configured. Dropping the future
/// does not cancel the write.
#[derive(Debug)]
#[must_use = "a write must not be acknowledged before its commit resolves"]
pub struct Commit(CommitState);

#[derive(Debug)]
enum CommitState {
    Resolved(Result<(), CommitError>),
    Submitted { number: u64, progress: Arc<CommitTracker> },
    Delayed(Box<DelayedCommit>),
}

/// See [`Commit::not_before`].
struct DelayedCommit {
    commit: Commit,
    time: Instant,
    sleep: Pin<Box<dyn Future<Output = ()> + Send + Sync>>,
}

impl fmt::Debug for DelayedCommit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DelayedCommit").field(&self.commit).field(&self.time).finish()
    }
}

/// The reason why a batch did not become durable. The batch may or may not be present after a restart, and
/// the engine accepts no further batch.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommitError {
    /// Writing this batch, or another in the same group commit, failed. The process must stop.
    #[error("writing to disk failed: {reason}")]
    Failed {
        /// The error message of the failed write.
        reason: Arc<str>,
    },
    /// An earlier batch failed, so this one was not attempted. The process must stop.
    #[error("the write was not attempted, because an earlier disk write failed")]
    Poisoned,
    /// The engine was closed before the batch was submitted. It was not written.
    #[error("the store is closed")]
    Closed,
}

impl Commit {
    /// Creates a commit that has already resolved with `outcome`.
    pub const fn resolved(outcome: Result<(), CommitError>) -> Self {
        Self(CommitState::Resolved(outcome))
    }

    /// Creates a commit that resolves when the returned function is called, for engines implemented outside
    /// this crate.
    pub fn pending() -> (impl FnOnce() + Send + 'static, Self) {
        let progress = Arc::<CommitTracker>::default();
        let commit = progress.clone().commit(1);
        (move || progress.finish(1), commit)
    }

    /// Withholds the result until `time`, for a simulation of a slow disk. `sleep` must end at that time.
    /// [`wait`](Self::wait) ignores the delay, because the simulated clock cannot advance during a
    /// blocking call.
    pub fn not_before(self, time: Instant, sleep: impl Future<Output = ()> + Send + Sync + 'static) -> Self {
        Self(CommitState::Delayed(Box::new(DelayedCommit { commit: self, time, sleep: Box::pin(sleep) })))
    }

    /// Returns the commit's result without waiting, or `None` if the commit is pending. Commits resolve in
    /// order, so a caller with many commits can await the first and then check the others.
    #[must_use]
    pub fn outcome(&self) -> Option<Result<(), CommitError>> {
        match &self.0 {
            CommitState::Resolved(outcome) => Some(outcome.clone()),
            CommitState::Submitted { number, progress } => progress.outcome(*number),
            CommitState::Delayed(delayed) => {
                delayed.commit.outcome().filter(|_| Instant::now() >= delayed.time)
            }
        }
    }

    /// Blocks the thread until the commit resolves. Intended for startup and shutdown, when the thread has no
    /// other work.
    ///
    /// # Errors
    /// See [`CommitError`].
    pub fn wait(mut self) -> Result<(), CommitError> {
        if let CommitState::Delayed(delayed) = &mut self.0 {
            return std::mem::replace(&mut delayed.commit, Self::resolved(Ok(()))).wait();
        }
        // The caller may be the task that drives the WAL appender, so the writer thread must do the write.
        if let CommitState::Submitted { progress, .. } = &self.0 {
            progress.wake_writer_thread();
            progress.run_stepped_writer();
        }
        let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
        let mut context = Context::from_waker(&waker);
        loop {
            if let Poll::Ready(outcome) = Pin::new(&mut self).poll(&mut context) {
                return outcome;
            }
            std::thread::park();
        }
    }
}

impl Future for Commit {
    type Output = Result<(), CommitError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.get_mut().0 {
            CommitState::Resolved(outcome) => Poll::Ready(outcome.clone()),
            CommitState::Submitted { number, progress } => progress.poll(*number, context),
            CommitState::Delayed(delayed) => {
                let outcome = ready!(Pin::new(&mut delayed.commit).poll(context));
                if Instant::now() < delayed.time {
                    ready!(delayed.sleep.as_mut().poll(context));
                }
                Poll::Ready(outcome)
            }
        }
    }
}

impl Drop for Commit {
    fn drop(&mut self) {
        if let CommitState::Submitted { number, progress } = &self.0
            && progress.outcome(*number).is_none()
        {
            progress.wake_writer();
        }
    }
}

/// Tracks, by batch number, which submitted batches are durable.
///
/// The writer is woken when a commit is first polled or dropped, not when it is submitted. Batches that are
/// submitted together therefore share one group commit.
#[derive(Debug, Default)]
pub(super) struct CommitTracker {
    /// The number up to which all batches are durable.
    finished: AtomicU64,
    writer: OnceLock<Thread>,
    /// The writer while it has no thread of its own.
    pub(super) stepped_writer: OnceLock<Weak<dyn SteppedWriter>>,
    /// True while an [`WalAppender`](super::WalAppender) exists. The appender is then woken instead of the
    /// writer thread.
    pub(super) has_appender: AtomicBool,
    pub(super) appender: Notify,
    waiters: Mutex<CommitWaiters>,
}

/// A writer that works only when it is called.
pub(super) trait SteppedWriter: Send + Sync {
    /// Writes all submitted batches on the calling thread.
    fn run_until_idle(&self);
}

#[derive(Debug, Default)]
struct CommitWaiters {
    wakers: BTreeMap<u64, Waker>,
    /// The number of the last batch in the failed write, and the error message. No later batch is attempted.
    failed: Option<(u64, Arc<str>)>,
}

impl CommitTracker {
    pub(super) const fn commit(self: Arc<Self>, number: u64) -> Commit {
        Commit(CommitState::Submitted { number, progress: self })
    }

    /// Registers the writer thread.
    pub(super) fn set_writer_thread(&self, writer: Thread) {
        // The thread is registered only once, when it is spawned.
        drop(self.writer.set(writer));
    }

    /// Wakes the WAL appender if there is one, and otherwise the writer thread.
    fn wake_writer(&self) {
        if self.has_appender.load(Ordering::SeqCst) {
            self.appender.notify_one()
        } else {
            self.wake_writer_thread()
        }
    }

    /// Wakes the writer thread, or the task that steps a writer that has no thread.
    pub(super) fn wake_writer_thread(&self) {
        match self.writer.get() {
            Some(writer) => writer.unpark(),
            None => self.appender.notify_one(),
        }
    }

    /// Does the work of a writer that has no thread, for a caller that would otherwise block for ever.
    pub(super) fn run_stepped_writer(&self) {
        if self.writer.get().is_none()
            && let Some(writer) = self.stepped_writer.get().and_then(Weak::upgrade)
        {
            writer.run_until_idle();
        }
    }

    /// Resolves the commits of batch `number` and all earlier batches.
    pub(super) fn finish(&self, number: u64) {
        self.finished.fetch_max(number, Ordering::Release);
        let mut waiters = self.waiters.lock();
        for (_, waker) in waiters.wakers.extract_if(..=number, |_, _| true) {
            waker.wake();
        }
    }

    /// Fails all pending commits: up to batch `number` with `reason`, and later ones with
    /// `CommitError::Poisoned`.
    pub(super) fn fail(&self, number: u64, reason: Arc<str>) {
        let mut waiters = self.waiters.lock();
        waiters.failed.get_or_insert((number, reason));
        let resolved = std::mem::take(&mut waiters.wakers);
        drop(waiters);
        resolved.into_values().for_each(Waker::wake);
    }

    fn outcome(&self, number: u64) -> Option<Result<(), CommitError>> {
        if self.finished.load(Ordering::Acquire) >= number {
            return Some(Ok(()));
        }
        self.waiters.lock().outcome(number)
    }

    fn poll(&self, number: u64, context: &Context<'_>) -> Poll<Result<(), CommitError>> {
        if self.finished.load(Ordering::Acquire) >= number {
            return Poll::Ready(Ok(()));
        }
        self.wake_writer();
        let mut waiters = self.waiters.lock();
        // The batch may have finished since the first check. `finish` takes this lock after it updates the
        // counter, so no wakeup is lost.
        if self.finished.load(Ordering::Acquire) >= number {
            return Poll::Ready(Ok(()));
        }
        if let Some(outcome) = waiters.outcome(number) {
            return Poll::Ready(outcome);
        }
        waiters.wakers.insert(number, context.waker().clone());
        Poll::Pending
    }
}

impl CommitWaiters {
    fn outcome(&self, number: u64) -> Option<Result<(), CommitError>> {
        let (last, reason) = self.failed.as_ref()?;
        let failed = CommitError::Failed { reason: Arc::clone(reason) };
        Some(Err(if number <= *last { failed } else { CommitError::Poisoned }))
    }
}

/// Wakes a thread that waits for a commit.
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
