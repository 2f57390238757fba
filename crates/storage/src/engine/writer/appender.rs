//! Owns appending to the log on the caller's thread. Refuses all that is known to take long: syncs, large groups, a disk that
//! has just been slow. Those stay the writing thread's.

use super::queue::WriteQueue;
use super::thread::WriterCore;
use parking_lot::Mutex;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// An append that takes longer has waited for the disk.
const SLOW_APPEND: Duration = Duration::from_micros(500);
/// After such a one the thread writes for so many times as long: a slow disk takes a twentieth of the caller's time.
const BACKOFF_FACTOR: u32 = 20;
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// The duty to have batches written. As long as it is held, commits resolve only if its holder calls [`wait_for_batches`](Self::wait_for_batches) and
/// [`append`](Self::append) in turns.
#[derive(Debug)]
pub struct WalAppender {
    shared: Arc<WriteQueue>,
    core: Weak<Mutex<WriterCore>>,
    /// The number of the last batch that was written here.
    written: u64,
    backoff_until: Instant,
}

impl WalAppender {
    pub(super) fn new(shared: Arc<WriteQueue>, core: Weak<Mutex<WriterCore>>) -> Self {
        shared.progress.has_appender.store(true, Ordering::SeqCst);
        Self { shared, core, written: 0, backoff_until: Instant::now() }
    }

    /// Resolves the commits of what was appended, and waits until there is more. They resolve here because waking a task from
    /// outside its runtime costs a system call.
    pub async fn wait_for_batches(&self) {
        self.shared.progress.finish(self.written);
        self.shared.progress.appender.notified().await;
    }

    /// Writes all that was submitted, or has the thread do so. Blocks for as long as the disk does.
    pub fn append(&mut self) {
        let started = Instant::now();
        let core = self.core.upgrade().filter(|_| started >= self.backoff_until);
        let Some(written) = core.and_then(|core| core.try_lock()?.try_append_inline()) else {
            return self.shared.progress.wake_writer_thread();
        };
        self.written = written;
        let elapsed = started.elapsed();
        if elapsed > SLOW_APPEND {
            self.backoff_until = started + elapsed + BACKOFF_MAX.min(BACKOFF_FACTOR * elapsed);
        }
    }
}

impl Drop for WalAppender {
    fn drop(&mut self) {
        let progress = &self.shared.progress;
        progress.finish(self.written);
        progress.has_appender.store(false, Ordering::SeqCst);
        progress.wake_writer_thread();
    }
}
