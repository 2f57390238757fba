//! The queue of callbacks that wait for writes to become durable, in write order. One task waits for all of
//! them, so the writes of one group commit are acknowledged together.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use chinwag_storage::{AdmissionError, Commit, CommitError};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::Replica;
use super::write_timer::WriteTimer;

/// The interval at which a waiting write checks whether the disk has stalled.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The reason why a write is not known to be durable.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DurabilityError {
    /// The commit failed.
    #[error(transparent)]
    Commit(#[from] CommitError),
    /// The disk has stalled. The write may still become durable later.
    #[error(transparent)]
    Stalled(AdmissionError),
}

/// A callback that is told that a write is durable, or why it failed.
type CommitCallback = Box<dyn FnOnce(Result<(), DurabilityError>) + Send>;

struct QueuedCommit {
    commit: Commit,
    callback: CommitCallback,
    /// Whether the write timer runs for this commit.
    is_timed: bool,
}

/// The pending commits, each with its callback.
#[derive(Default)]
pub(super) struct CommitQueue {
    /// `None` once the node has stopped.
    waiting: Mutex<Option<VecDeque<QueuedCommit>>>,
    not_empty: Notify,
    write_timer: Mutex<WriteTimer>,
}

impl fmt::Debug for CommitQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let waiting = self.waiting.lock().as_ref().map(VecDeque::len);
        f.debug_struct("CommitQueue").field("waiting", &waiting).finish_non_exhaustive()
    }
}

impl CommitQueue {
    pub(super) fn new() -> Self {
        Self {
            waiting: Mutex::new(Some(VecDeque::new())),
            not_empty: Notify::new(),
            write_timer: Mutex::default(),
        }
    }

    fn next(&self) -> Option<QueuedCommit> {
        self.waiting.lock().as_mut()?.pop_front()
    }

    fn record_end(&self, is_timed: bool) {
        if is_timed {
            self.write_timer.lock().stop(None, Duration::ZERO);
        }
    }
}

impl Replica {
    /// Calls `callback` with the result that [`Replica::until_durable`] would return for `commit`. The call
    /// is immediate if the result is already known, and never happens if the node stops first.
    pub(crate) fn on_durable(
        &self,
        commit: Commit,
        callback: impl FnOnce(Result<(), DurabilityError>) + Send + 'static,
    ) {
        let is_timed = self.commit_queue.write_timer.lock().start(None);
        self.enqueue(commit, is_timed, callback);
    }

    /// Like [`Self::on_durable`], for a vote. A vote is synced under every setting, so its time says nothing about other writes.
    pub(crate) fn on_vote_durable(
        &self,
        commit: Commit,
        callback: impl FnOnce(Result<(), DurabilityError>) + Send + 'static,
    ) {
        self.enqueue(commit, false, callback);
    }

    /// Returns the typical time in which the latest writes have become durable.
    pub(crate) fn write_time(&self) -> Option<Duration> {
        self.commit_queue.write_timer.lock().median()
    }

    fn enqueue(
        &self,
        commit: Commit,
        is_timed: bool,
        callback: impl FnOnce(Result<(), DurabilityError>) + Send + 'static,
    ) {
        if let Some(outcome) = commit.outcome() {
            self.commit_queue.record_end(is_timed);
            return callback(outcome.map_err(DurabilityError::from));
        }
        if let Some(waiting) = &mut *self.commit_queue.waiting.lock() {
            if waiting.is_empty() {
                self.commit_queue.not_empty.notify_one();
            }
            waiting.push_back(QueuedCommit { commit, callback: Box::new(callback), is_timed });
        }
    }

    /// Waits for each queued commit and runs its callback, until the node stops.
    pub(crate) async fn run_commit_queue(&self) {
        let queue = &self.commit_queue;
        let watching = async {
            loop {
                let Some(QueuedCommit { commit, callback, is_timed }) = queue.next() else {
                    queue.not_empty.notified().await;
                    continue;
                };
                let outcome = self.until_durable(commit).await;
                queue.record_end(is_timed);
                callback(outcome);
            }
        };
        let never: Option<()> = self.context.run_until_cancelled(watching).await;
        debug_assert!(never.is_none());
        // Drop the callbacks, which keep their requests alive.
        drop(self.commit_queue.waiting.lock().take());
    }

    /// Waits until a write is durable. Fails if the disk stalls, although the write may still become durable
    /// later.
    pub(crate) async fn until_durable(&self, commit: Commit) -> Result<(), DurabilityError> {
        tokio::select! {
            biased;
            outcome = commit => outcome.map_err(DurabilityError::from),
            error = self.disk_stalled() => Err(DurabilityError::Stalled(error)),
        }
    }

    /// Waits until the disk has stalled, and returns the error that says so.
    async fn disk_stalled(&self) -> AdmissionError {
        loop {
            if let Err(error @ AdmissionError::Stalled { .. }) = self.store.admit() {
                return error;
            }
            sleep(STALL_CHECK_INTERVAL).await;
        }
    }
}
