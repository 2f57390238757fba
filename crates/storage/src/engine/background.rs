//! Owns what goes on behind the writing thread: the tables are given what the log has grown too long for, and their files are
//! merged. Refuses to hold up a write for either.

use super::disk::Files;
use super::log;
use super::recent::Recent;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// After a failure the tables are tried again this much later. Until they have it, what was written lately stays in memory
/// and in the log.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A stretch of the log for the tables.
pub(super) struct Stretch {
    pub(super) recent: Arc<Recent>,
    /// The number of its last batch.
    pub(super) last: u64,
    /// The last file of the log that it reaches into.
    pub(super) segment: u64,
    /// Called once the tables have it.
    pub(super) done: Box<dyn FnOnce() + Send>,
}

/// Two threads that end when this is dropped, as soon as they have finished a step.
pub(super) struct Background {
    stretches: Option<Sender<Stretch>>,
    stopping: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Background {
    /// Works on the tables of `files`, and on the log in `log`.
    pub(super) fn start(files: &Arc<Files>, log: PathBuf) -> io::Result<Self> {
        let (stretches, handed_over) = channel();
        let (added, to_merge) = channel();
        let stopping = Arc::new(AtomicBool::new(false));
        let mut background =
            Self { stretches: Some(stretches), stopping: Arc::clone(&stopping), threads: Vec::new() };
        let adding = Adding { files: Arc::clone(files), log, stopping: Arc::clone(&stopping), added };
        background.spawn("chinwag-tables", move || adding.run(&handed_over))?;
        let files = Arc::clone(files);
        background.spawn("chinwag-merge", move || merge(&files, &stopping, &to_merge))?;
        Ok(background)
    }

    fn spawn(&mut self, name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
        self.threads.push(thread::Builder::new().name(name.to_owned()).spawn(work)?);
        Ok(())
    }

    /// Takes over a stretch of the log; false if its thread has ended, as it does when the library panics.
    pub(super) fn take(&self, stretch: Stretch) -> bool {
        self.stretches.as_ref().is_some_and(|stretches| stretches.send(stretch).is_ok())
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::Relaxed);
        drop(self.stretches.take());
        for thread in self.threads.drain(..) {
            thread.thread().unpark();
            // One that panicked has left everything as it was: the log has what the tables lack.
            drop(thread.join());
        }
    }
}

struct Adding {
    files: Arc<Files>,
    log: PathBuf,
    stopping: Arc<AtomicBool>,
    added: Sender<()>,
}

impl Adding {
    fn run(self, handed_over: &Receiver<Stretch>) {
        while let Ok(Stretch { recent, last, segment, done }) = handed_over.recv() {
            while let Err(error) = self.files.tables.add(&recent, last) {
                let error = super::tables::in_words(&error);
                tracing::error!(%error, "the tables could not be added to; they are tried again");
                thread::park_timeout(RETRY_PAUSE);
                if self.stopping.load(Ordering::Relaxed) {
                    return;
                }
            }
            done();
            if let Err(error) = log::remove_to(&self.log, segment) {
                tracing::warn!(%error, "a part of the log that is no longer needed could not be removed");
            }
            // If nobody merges any more, the member is stopping.
            self.added.send(()).ok();
        }
    }
}

fn merge(files: &Files, stopping: &AtomicBool, added: &Receiver<()>) {
    while added.recv().is_ok() {
        let go_on = || !stopping.load(Ordering::Relaxed);
        let is_all_due = files.is_rewrite_due.swap(false, Ordering::Relaxed);
        let merged = if is_all_due {
            files.tables.rewrite()
        } else {
            files.tables.compact(files.free().unwrap_or(0), go_on)
        };
        if let Err(error) = merged {
            files.note_damage(&super::tables::read_error(super::Table::Keys, &error));
        }
    }
}
