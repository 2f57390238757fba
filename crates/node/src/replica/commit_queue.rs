//! What waits until a write is durable, in the order in which it was written: the answers to those who asked for it. One
//! task waits for all of them, so that what becomes durable together is answered together.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use chinwag_storage::{AdmissionError, Commit};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::Replica;

/// How often the disk is asked whether it hangs, while something waits for it.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// What is told whether a write is durable, or why not.
type CommitCallback = Box<dyn FnOnce(Result<(), String>) + Send>;

/// Commits, and what follows each.
#[derive(Default)]
pub(super) struct CommitQueue {
    /// None once the member stops.
    waiting: Mutex<Option<VecDeque<(Commit, CommitCallback)>>>,
    not_empty: Notify,
}

impl fmt::Debug for CommitQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let waiting = self.waiting.lock().as_ref().map(VecDeque::len);
        f.debug_struct("Durable").field("waiting", &waiting).finish_non_exhaustive()
    }
}

impl CommitQueue {
    pub(super) fn new() -> Self {
        Self { waiting: Mutex::new(Some(VecDeque::new())), not_empty: Notify::new() }
    }

    fn next(&self) -> Option<(Commit, CommitCallback)> {
        self.waiting.lock().as_mut()?.pop_front()
    }
}

impl Replica {
    /// Calls `callback` with what came of a commit, as [`until_durable`](Self::until_durable) says it: at once if that is known, and
    /// never if the member stops before.
    pub(crate) fn on_durable(
        &self,
        commit: Commit,
        callback: impl FnOnce(Result<(), String>) + Send + 'static,
    ) {
        if let Some(outcome) = commit.outcome() {
            return callback(outcome.map_err(|error| error.to_string()));
        }
        if let Some(waiting) = &mut *self.commit_queue.waiting.lock() {
            if waiting.is_empty() {
                self.commit_queue.not_empty.notify_one();
            }
            waiting.push_back((commit, Box::new(callback)));
        }
    }

    /// Waits for the disk, for everybody, until the member stops.
    pub(crate) async fn run_commit_queue(&self) {
        let queue = &self.commit_queue;
        let watching = async {
            loop {
                let Some((commit, callback)) = queue.next() else {
                    queue.not_empty.notified().await;
                    continue;
                };
                callback(self.until_durable(commit).await);
            }
        };
        let never: Option<()> = self.context.run_until_cancelled(watching).await;
        debug_assert!(never.is_none());
        // What waits holds on to those who asked.
        drop(self.commit_queue.waiting.lock().take());
    }

    /// Waits until a write is durable. One that waits for a disk that hangs has failed, although it may become durable yet.
    pub(crate) async fn until_durable(&self, commit: Commit) -> Result<(), String> {
        tokio::select! {
            biased;
            outcome = commit => outcome.map_err(|error| error.to_string()),
            reason = self.disk_stalled() => Err(reason),
        }
    }

    /// Waits until the disk has not answered for too long, and says so.
    async fn disk_stalled(&self) -> String {
        loop {
            if let Err(error @ AdmissionError::Stalled { .. }) = self.store.admit() {
                return error.to_string();
            }
            sleep(STALL_CHECK_INTERVAL).await;
        }
    }
}
