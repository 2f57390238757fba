//! The inline WAL append: writes small groups of batches on the caller's thread.
//!
//! Work that is known to be slow stays on the writer thread: syncs, large groups, and all appends shortly
//! after a slow one.

use super::queue::WriteQueue;
use super::thread::WriterCore;
use parking_lot::Mutex;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// An append that takes longer than this has waited for the disk.
const SLOW_APPEND: Duration = Duration::from_micros(500);
/// After a slow append, the writer thread takes over for this many times the append's duration. A slow disk
/// therefore blocks the caller for about a twentieth of its time.
const BACKOFF_FACTOR: u32 = 20;
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// A handle with which the caller appends batches to the WAL on its own thread. While the handle exists,
/// commits resolve only if its owner calls [`wait_for_batches`](Self::wait_for_batches) and
/// [`append`](Self::append) alternately.
#[derive(Debug)]
pub struct WalAppender {
    shared: Arc<WriteQueue>,
    core: Weak<Mutex<WriterCore>>,
    /// The number of the last batch that this appender wrote.
    written: u64,
    backoff_until: Instant,
}

impl WalAppender {
    pub(super) fn new(shared: Arc<WriteQueue>, core: Weak<Mutex<WriterCore>>) -> Self {
        shared.progress.has_appender.store(true, Ordering::SeqCst);
        Self { shared, core, written: 0, backoff_until: Instant::now() }
    }

    /// Resolves the commits of the appended batches, and waits until more batches are pending. The commits
    /// resolve here because waking a task from outside its runtime costs a system call.
    pub async fn wait_for_batches(&self) {
        self.shared.progress.finish(self.written);
        self.shared.progress.appender.notified().await;
    }

    /// Appends all submitted batches to the WAL, or wakes the writer thread to do so. Blocks for the duration
    /// of the write.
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
