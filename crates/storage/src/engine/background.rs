//! The engine's background work: one worker runs each memtable flush, and another compacts, outlines,
//! rewrites, erases, scrubs and salvages SSTables.
//!
//! In production each worker has a thread. A simulation calls the workers itself.

use super::disk::EngineFiles;
use super::garbage_collector;
use super::memtable::Memtable;
use super::sstables::{describe_error, is_corruption};
use super::wal::WalDirectories;
use parking_lot::Mutex;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle, Thread};
use std::time::Duration;
use tokio::time::Instant;

/// The pause after a failed flush or salvage. A memtable stays in memory and in the WAL until its flush
/// succeeds.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The shortest time between the starts of two scrubber passes.
const SCRUB_PASS_INTERVAL: Duration = Duration::from_secs(600);

/// A pending memtable flush.
pub(super) struct FlushJob {
    pub(super) memtable: Arc<Memtable>,
    /// The number of the memtable's last batch.
    pub(super) last_batch: u64,
    /// The last WAL segment that holds batches of the memtable.
    pub(super) segment: u64,
    /// Called once the memtable is in the SSTables.
    pub(super) on_flushed: Box<dyn FnOnce() + Send>,
}

/// The handle through which the writer gives work to the workers. Dropping it stops their threads after their
/// current step.
pub(super) struct BackgroundWorkers {
    files: Arc<EngineFiles>,
    jobs: Option<Sender<FlushJob>>,
    threads: Vec<JoinHandle<()>>,
}

/// The worker that flushes memtables.
#[derive(Debug)]
pub(super) struct Flusher {
    files: Arc<EngineFiles>,
    wal_directories: WalDirectories,
    jobs: Receiver<FlushJob>,
}

impl BackgroundWorkers {
    /// Creates the handle and the flusher, without threads.
    pub(super) fn new(files: &Arc<EngineFiles>, wal_directories: WalDirectories) -> (Self, Flusher) {
        let (sender, jobs) = channel();
        let background = Self { files: Arc::clone(files), jobs: Some(sender), threads: Vec::new() };
        (background, Flusher { files: Arc::clone(files), wal_directories, jobs })
    }

    /// Starts a thread for each worker.
    pub(super) fn spawn(&mut self, flusher: Flusher) -> io::Result<()> {
        let named = |name: &str| thread::Builder::new().name(name.to_owned());
        self.threads.push(named("chinwag-tables").spawn(move || flusher.run())?);
        let files = Arc::clone(&self.files);
        let maintainer = named("chinwag-merge").spawn(move || run_maintenance(&files))?;
        self.files.maintenance.set_worker(maintainer.thread().clone());
        self.threads.push(maintainer);
        Ok(())
    }

    /// Queues a memtable flush. Returns false if the flusher's thread has ended, as it does when `lsm-tree`
    /// panics.
    pub(super) fn submit_flush(&self, job: FlushJob) -> bool {
        self.jobs.as_ref().is_some_and(|jobs| jobs.send(job).is_ok())
    }
}

impl Drop for BackgroundWorkers {
    fn drop(&mut self) {
        self.files.maintenance.is_stopping.store(true, Ordering::Relaxed);
        drop(self.jobs.take());
        for thread in self.threads.drain(..) {
            thread.thread().unpark();
            // A panic in a worker loses no data: the WAL still has every batch that the SSTables lack.
            drop(thread.join());
        }
    }
}

impl Flusher {
    fn run(self) {
        while let Ok(job) = self.jobs.recv() {
            while let Err(error) = self.files.sstables.flush(&job.memtable, job.last_batch) {
                tracing::error!(
                    error = describe_error(&error),
                    "memtable flush failed; retrying in {RETRY_PAUSE:?}"
                );
                thread::park_timeout(RETRY_PAUSE);
                if self.files.maintenance.is_stopping.load(Ordering::Relaxed) {
                    return;
                }
            }
            self.finish(job);
        }
    }

    /// Flushes the memtable that is waiting, if there is one.
    pub(super) fn flush_waiting(&self) -> lsm_tree::Result<()> {
        if let Ok(job) = self.jobs.try_recv() {
            self.files.sstables.flush(&job.memtable, job.last_batch)?;
            self.finish(job);
        }
        Ok(())
    }

    fn finish(&self, job: FlushJob) {
        let removal = self.wal_directories.remove_through(job.segment);
        if let Err(error) = &removal {
            tracing::warn!(%error, "cannot remove a WAL segment that is no longer needed");
        }
        self.files.erasure.record_flush(&self.files, job.last_batch, &removal);
        (job.on_flushed)();
        self.files.maintenance.request(PendingMaintenance::add_new_files);
    }
}

/// Work that was requested of the maintenance worker.
#[derive(Debug, Default)]
pub(super) struct PendingMaintenance {
    compaction: bool,
    /// Some files may have no outline.
    pub(super) outlines: bool,
    /// A read has met corruption.
    pub(super) salvage: bool,
    pub(super) scrub: FileScrubState,
}

impl PendingMaintenance {
    /// Requests the work that follows a flush or a compaction.
    pub(super) const fn add_new_files(&mut self) {
        self.outlines = true;
        self.compaction = true;
    }
}

/// The progress of the scrubber, which verifies the checksum of each SSTable file in turn.
#[derive(Debug, Default)]
pub(super) struct FileScrubState {
    /// The bytes that the scrubber may still verify. Negative after a file that was larger than the
    /// allowance.
    allowance: i64,
    /// The id from which the scrubber continues. `None` between two passes.
    next_file: Option<u64>,
    /// The earliest time for the next pass. `None` before the first one.
    next_pass: Option<Instant>,
}

impl FileScrubState {
    /// Lets the scrubber verify `bytes` more. An unused allowance does not accumulate.
    pub(super) fn allow(&mut self, bytes: u64) {
        self.allowance = self.allowance.min(0).saturating_add_unsigned(bytes);
        let now = Instant::now();
        if self.next_file.is_none() && self.next_pass.is_none_or(|next_pass| next_pass <= now) {
            self.next_file = Some(0);
            self.next_pass = Some(now + SCRUB_PASS_INTERVAL);
        }
    }
}

/// The queue of the maintenance worker.
#[derive(Debug, Default)]
pub(super) struct MaintenanceQueue {
    pending: Mutex<PendingMaintenance>,
    worker: OnceLock<Thread>,
    is_stopping: AtomicBool,
}

impl MaintenanceQueue {
    /// Changes the pending work, and wakes the worker.
    pub(super) fn request(&self, update: impl FnOnce(&mut PendingMaintenance)) {
        update(&mut self.pending.lock());
        self.worker.get().inspect(|worker| worker.unpark());
    }

    fn set_worker(&self, worker: Thread) {
        self.worker.get_or_init(|| worker).unpark();
    }
}

fn run_maintenance(files: &EngineFiles) {
    while !files.maintenance.is_stopping.load(Ordering::Relaxed) {
        match maintain(files) {
            Ok(true) => {}
            Ok(false) => thread::park_timeout(garbage_collector::PAUSE),
            Err(error) => {
                tracing::error!(error = describe_error(&error), "SSTable maintenance failed");
                // Each failed read unparks this thread, so the pause needs a loop.
                let resume = Instant::now() + RETRY_PAUSE;
                while !files.maintenance.is_stopping.load(Ordering::Relaxed) && Instant::now() < resume {
                    thread::park_timeout(RETRY_PAUSE);
                }
            }
        }
    }
}

/// Does one step of the most urgent pending work. Returns false if there is none.
pub(super) fn maintain(files: &EngineFiles) -> lsm_tree::Result<bool> {
    // After an upgrade, all files need outlines, which must not hold up compactions for long.
    let is_compaction_overdue = files.sstables.is_compaction_overdue();
    let mut pending = files.maintenance.pending.lock();
    if std::mem::take(&mut pending.salvage) {
        drop(pending);
        files.salvage_suspect()?;
    } else if !(pending.compaction && is_compaction_overdue) && std::mem::take(&mut pending.outlines) {
        drop(pending);
        if files.can_start_flush() && or_salvage(files, files.sstables.write_outline())? {
            files.maintenance.request(|pending| pending.outlines = true);
        }
    } else if std::mem::take(&mut pending.compaction) {
        drop(pending);
        if or_salvage(files, files.sstables.compact(files.free_bytes().unwrap_or(0)))? {
            files.maintenance.request(PendingMaintenance::add_new_files);
        }
    } else if let Some(from) = pending.scrub.next_file.filter(|_| pending.scrub.allowance > 0) {
        drop(pending);
        let verified = files.sstables.verify_file(from);
        let scrub = &mut files.maintenance.pending.lock().scrub;
        // A pass that fails ends, and the next one starts from the first file.
        scrub.next_file = None;
        if let Some((id, bytes)) = verified? {
            scrub.next_file = Some(id + 1);
            scrub.allowance = scrub.allowance.saturating_sub_unsigned(bytes);
        }
    } else {
        drop(pending);
        if let Some(stepped) = files.erasure.step(files) {
            return or_salvage(files, stepped.map(|()| true));
        }
        let stepped =
            files.garbage_collector.lock().as_mut().map_or(Ok(false), |collector| collector.step(files));
        return or_salvage(files, stepped);
    }
    Ok(true)
}

/// Returns whether a step may have more to do. A step that meets corruption does not say in which file, so all files
/// are verified. The next flush, or the garbage collector's next pass, repeats such a step.
fn or_salvage(files: &EngineFiles, stepped: lsm_tree::Result<bool>) -> lsm_tree::Result<bool> {
    match stepped {
        Err(error) if is_corruption(&error) => files.sstables.salvage(None).map(|()| false),
        stepped => stepped,
    }
}
