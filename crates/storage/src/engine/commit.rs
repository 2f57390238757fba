//! Owns the promise that a batch will be durable, and who waits for it. Refuses to make it so.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use tokio::sync::Notify;

/// Resolves when a batch and every earlier one are durable as configured. Dropping it changes nothing but that nobody
/// learns of it.
#[derive(Debug)]
#[must_use = "a write must not be acknowledged before its commit resolves"]
pub struct Commit(CommitState);

#[derive(Debug)]
enum CommitState {
    Resolved(Result<(), CommitError>),
    Submitted { number: u64, progress: Arc<CommitTracker> },
}

/// Why a batch did not become durable. It may or may not be found after a restart; the engine takes no other.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommitError {
    /// Writing this batch, or one it was grouped with, failed. The process must stop.
    #[error("writing to disk failed: {reason}")]
    Failed {
        /// The engine's words.
        reason: Arc<str>,
    },
    /// An earlier batch failed, so this one was not tried. The process must stop.
    #[error("an earlier write to disk failed, this one was not tried")]
    Poisoned,
    /// The engine was closed before the batch was submitted. It was not written.
    #[error("the store is closed")]
    Closed,
}

impl Commit {
    /// A commit that is over.
    pub const fn resolved(outcome: Result<(), CommitError>) -> Self {
        Self(CommitState::Resolved(outcome))
    }

    /// A commit that resolves once the function is called, for engines that are built elsewhere.
    pub fn pending() -> (impl FnOnce() + Send + 'static, Self) {
        let progress = Arc::<CommitTracker>::default();
        let commit = progress.clone().commit(1);
        (move || progress.finish(1), commit)
    }

    /// How it came out; `None` while that is not known. Whoever has many to wait for waits for the first and then asks the
    /// others: they resolve in order.
    #[must_use]
    pub fn outcome(&self) -> Option<Result<(), CommitError>> {
        match &self.0 {
            CommitState::Resolved(outcome) => Some(outcome.clone()),
            CommitState::Submitted { number, progress } => progress.outcome(*number),
        }
    }

    /// Blocks the thread until the commit resolves: for starting and stopping, where nothing else is to be done.
    ///
    /// # Errors
    /// See [`CommitError`].
    pub fn wait(mut self) -> Result<(), CommitError> {
        // This may be the appender's thread.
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
        match &self.0 {
            CommitState::Resolved(outcome) => Poll::Ready(outcome.clone()),
            CommitState::Submitted { number, progress } => progress.poll(*number, context),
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

/// How far an engine has come with the batches that were submitted to it, by their numbers.
///
/// Whoever writes them is roused when a commit is first waited for, or dropped, and not when it is submitted: batches that are
/// submitted together are so written together.
#[derive(Debug, Default)]
pub(super) struct CommitTracker {
    /// This batch and all before it are durable.
    finished: AtomicU64,
    writer: OnceLock<Thread>,
    /// The writer while it has no thread of its own.
    pub(super) stepped_writer: OnceLock<Weak<dyn SteppedWriter>>,
    /// Whether there is an [`WalAppender`](super::WalAppender). It is then told in place of the thread.
    pub(super) has_appender: AtomicBool,
    pub(super) appender: Notify,
    waiters: Mutex<CommitWaiters>,
}

/// A writer that works only when it is called.
pub(super) trait SteppedWriter: Send + Sync {
    /// Writes all that was submitted, on the calling thread.
    fn run_until_idle(&self);
}

#[derive(Debug, Default)]
struct CommitWaiters {
    wakers: BTreeMap<u64, Waker>,
    /// The last batch of those that could not be written, and why. None after it is tried.
    failed: Option<(u64, Arc<str>)>,
}

impl CommitTracker {
    pub(super) const fn commit(self: Arc<Self>, number: u64) -> Commit {
        Commit(CommitState::Submitted { number, progress: self })
    }

    /// Names the thread that writes.
    pub(super) fn set_writer_thread(&self, writer: Thread) {
        // It is named once, where it is started.
        drop(self.writer.set(writer));
    }

    /// Has what was submitted written.
    fn wake_writer(&self) {
        if self.has_appender.load(Ordering::SeqCst) {
            self.appender.notify_one()
        } else {
            self.wake_writer_thread()
        }
    }

    /// Has the writing thread see what is to be done.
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

    /// Resolves the commits of a batch and all before it.
    pub(super) fn finish(&self, number: u64) {
        self.finished.fetch_max(number, Ordering::Release);
        let mut waiters = self.waiters.lock();
        for (_, waker) in waiters.wakers.extract_if(..=number, |_, _| true) {
            waker.wake();
        }
    }

    /// Resolves all that is not finished: up to batch `number` with the reason, and beyond because of it.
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
        // It may have finished since, and whoever finishes looks at the wakers under the lock, afterwards.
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
