//! Owns appending to the log on the caller's thread. Refuses all that is known to take long: syncs, large groups, a disk that
//! has just been slow. Those stay the writing thread's.

use super::queue::Shared;
use super::thread::Writing;
use parking_lot::Mutex;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// An append that takes longer has waited for the disk.
const SLOW: Duration = Duration::from_micros(500);
/// After such a one the thread writes for so many times as long: a slow disk takes a twentieth of the caller's time.
const RESPITE: u32 = 20;
const RESPITE_MAX: Duration = Duration::from_secs(60);

/// The duty to have batches written. As long as it is held, commits resolve only if its holder calls [`due`](Self::due) and
/// [`append`](Self::append) in turns.
#[derive(Debug)]
pub struct Appender {
    shared: Arc<Shared>,
    writing: Weak<Mutex<Writing>>,
    /// The number of the last batch that was written here.
    written: u64,
    respite_ends: Instant,
}

impl Appender {
    pub(super) fn new(shared: Arc<Shared>, writing: Weak<Mutex<Writing>>) -> Self {
        shared.progress.has_appender.store(true, Ordering::SeqCst);
        Self { shared, writing, written: 0, respite_ends: Instant::now() }
    }

    /// Resolves the commits of what was appended, and waits until there is more. They resolve here because waking a task from
    /// outside its runtime costs a system call.
    pub async fn due(&self) {
        self.shared.progress.finish(self.written);
        self.shared.progress.appender.notified().await;
    }

    /// Writes all that was submitted, or has the thread do so. Blocks for as long as the disk does.
    pub fn append(&mut self) {
        let began = Instant::now();
        let writing = self.writing.upgrade().filter(|_| began >= self.respite_ends);
        let Some(written) = writing.and_then(|it| it.try_lock()?.append()) else {
            return self.shared.progress.rouse_thread();
        };
        self.written = written;
        let took = began.elapsed();
        if took > SLOW {
            self.respite_ends = began + took + RESPITE_MAX.min(RESPITE * took);
        }
    }
}

impl Drop for Appender {
    fn drop(&mut self) {
        let progress = &self.shared.progress;
        progress.finish(self.written);
        progress.has_appender.store(false, Ordering::SeqCst);
        progress.rouse_thread();
    }
}
