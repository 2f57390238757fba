//! A simulated disk under the real storage engine, for deterministic fault injection.
//!
//! The engine runs unchanged on real temporary files, but without threads: a task on the caller's runtime
//! steps the WAL writer, flushes, compaction and salvage. The disk tracks which bytes of the WAL and the sync
//! log are synced, so that a power loss can drop any of the other pages. The SSTable library has no such
//! seam. Its files are durable once written, and are damaged like all others while the node is down.

mod corruption;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Seek, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub use corruption::{CorruptedRecords, CorruptionKind, FileKind};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use super::background::maintain;
use super::device::{Device, write_padding};
use super::disk::SteppedWorkers;
use super::files::if_present;
use super::sstables::describe_error;
use super::wal::PADDING;
use super::writer::WriterStep;
use super::{
    ColumnFamily, DiskEngine, DiskOptions, Engine, EngineInterceptor, EngineOpenError, EngineRead,
    InterceptedEngine, ReadError,
};

/// The unit in which unsynced data reaches the disk, or does not.
const PAGE_BYTES: usize = 4096;
/// The default pause after each step of the WAL writer.
const STEP_LATENCY: Duration = Duration::from_millis(1);
/// How often an idle or stalled engine looks for background work.
const POLL: Duration = Duration::from_millis(50);
/// The free space of a disk that is not full.
const FREE_BYTES: u64 = 1 << 30;
/// The share of reads that fail during [`IoFault::ReadErrors`].
const READ_ERROR_RATE: f64 = 0.25;

/// A fault of a running disk, which lasts for some time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum IoFault {
    /// The disk has no free space. An append succeeds only within the space that its file has allocated.
    Full,
    /// Half of the default [reserve](DiskOptions::reserve_bytes) is free.
    NearlyFull,
    /// A quarter of all reads fail.
    ReadErrors,
    /// Each append fails after writing a part of its bytes.
    WriteErrors,
    /// Each sync fails. As on Linux, the unsynced bytes stay readable but no later sync writes them.
    SyncErrors,
    /// No write, sync or background work makes progress.
    Stall,
}

/// One node's disk in a simulation. The disk outlives the engines that are opened on it.
///
/// The files depend only on the seed and on the sequence of calls. The caller's tokio runtime should have a
/// paused clock.
///
/// # Examples
/// ```
/// use chinwag_storage::{WriteBatch, DiskOptions, SimulatedDisk, ColumnFamily};
///
/// # tokio::runtime::Builder::new_current_thread().enable_time().build()?.block_on(async {
/// let directory = tempfile::tempdir()?;
/// let disk = SimulatedDisk::new(directory.path(), 7);
/// let (engine, workers) = disk.open(&DiskOptions::default())?;
/// tokio::spawn(workers);
/// let mut batch = WriteBatch::default();
/// batch.put(ColumnFamily::Keys, "key", "value");
/// engine.commit(batch.synced()).await?;
///
/// disk.kill();
/// disk.lose_power()?;
/// let (engine, _workers) = disk.open(&DiskOptions::default())?;
/// assert_eq!(engine.get(ColumnFamily::Keys, b"key")?, Some("value".into()));
/// # Ok::<_, Box<dyn std::error::Error>>(()) })?;
/// # Ok::<_, Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct SimulatedDisk {
    root: PathBuf,
    device: Arc<SimulatedDevice>,
    /// The engine that is open, if there is one.
    process: Mutex<Option<Arc<SimulatedEngine>>>,
}

#[derive(Debug)]
struct SimulatedDevice(Mutex<DeviceState>);

#[derive(Debug)]
struct DeviceState {
    rng: StdRng,
    /// The time at which each fault ends.
    faults: BTreeMap<IoFault, Instant>,
    /// The bytes that a power loss may drop, by file.
    volatile: BTreeMap<PathBuf, UnsyncedBytes>,
    /// The length up to which each file has disk space.
    allocated: BTreeMap<PathBuf, u64>,
}

/// The bytes of one file that are only in the page cache.
#[derive(Debug, Clone, Default)]
struct UnsyncedBytes {
    /// The bytes that the next sync writes.
    dirty: Option<Range<usize>>,
    /// The bytes that a failed sync has marked as clean.
    abandoned: Vec<Range<usize>>,
    /// The offset at which the file's padding ends. Up to there, the disk has padding in place of these bytes.
    padded: usize,
}

/// An open engine and its workers.
#[derive(Debug)]
struct SimulatedEngine {
    engine: Arc<DiskEngine>,
    /// `None` once the engine has ended.
    workers: Mutex<Option<SteppedWorkers>>,
    device: Arc<SimulatedDevice>,
}

impl SimulatedDisk {
    /// A disk whose files are in `directory`, which must be empty or missing. `seed` decides all its faults'
    /// details.
    #[must_use]
    pub fn new(directory: &Path, seed: u64) -> Self {
        let state = DeviceState {
            rng: StdRng::seed_from_u64(seed),
            faults: BTreeMap::new(),
            volatile: BTreeMap::new(),
            allocated: BTreeMap::new(),
        };
        Self {
            root: directory.to_owned(),
            device: Arc::new(SimulatedDevice(Mutex::new(state))),
            process: Mutex::default(),
        }
    }

    /// Opens an engine, after killing the previous one. The caller must spawn the returned future, which does
    /// the engine's disk work and ends with the engine.
    ///
    /// # Errors
    /// See [`EngineOpenError`].
    pub fn open(
        &self,
        options: &DiskOptions,
    ) -> Result<(Arc<dyn Engine>, impl Future<Output = ()> + Send + use<>), EngineOpenError> {
        self.open_paced(options, || sleep(STEP_LATENCY))
    }

    /// Like [`open`](Self::open), but the WAL writer awaits `pause()` after each write, instead of 1 ms.
    ///
    /// # Errors
    /// See [`EngineOpenError`].
    pub fn open_paced<P: Fn() -> F + Send, F: Future<Output = ()> + Send>(
        &self,
        options: &DiskOptions,
        pause: P,
    ) -> Result<(Arc<dyn Engine>, impl Future<Output = ()> + Send + use<P, F>), EngineOpenError> {
        self.kill();
        self.device.0.lock().allocated.clear();
        let (engine, workers) = DiskEngine::open_stepped(&self.data(), options, self.device.clone())?;
        let process = Arc::new(SimulatedEngine {
            engine: Arc::new(engine),
            workers: Mutex::new(Some(workers)),
            device: self.device.clone(),
        });
        *self.process.lock() = Some(process.clone());
        let engine = InterceptedEngine { inner: process.engine.clone(), interceptor: process.clone() };
        Ok((Arc::new(engine), process.work(pause)))
    }

    /// Ends the open engine as `kill -9` would. Everything it has written stays in the page cache.
    pub fn kill(&self) {
        if let Some(process) = self.process.lock().take() {
            process.kill("the process was killed");
        }
    }

    /// Starts `fault`, which ends after `duration`.
    pub fn inject(&self, fault: IoFault, duration: Duration) {
        let ends = Instant::now() + duration;
        let mut state = self.device.0.lock();
        let current = state.faults.entry(fault).or_insert(ends);
        *current = ends.max(*current);
    }

    /// Kills the engine and drops a random subset of the unsynced pages. Each file may also lose unsynced
    /// length.
    ///
    /// # Errors
    /// The operating system's error for the temporary files.
    pub fn lose_power(&self) -> io::Result<()> {
        self.kill();
        let DeviceState { rng, volatile, .. } = &mut *self.device.0.lock();
        for (path, UnsyncedBytes { dirty, abandoned, padded }) in std::mem::take(volatile) {
            let Some(mut bytes) = if_present(fs::read(&path))? else { continue };
            for range in abandoned.iter().chain(&dirty) {
                for page in
                    (range.start / PAGE_BYTES..range.end.div_ceil(PAGE_BYTES)).filter(|_| rng.random())
                {
                    let lost = range.start.max(page * PAGE_BYTES)..range.end.min((page + 1) * PAGE_BYTES);
                    for (offset, byte) in bytes.iter_mut().enumerate().take(lost.end).skip(lost.start) {
                        *byte = if offset < padded { PADDING } else { 0 };
                    }
                }
            }
            if let Some(dirty) = dirty.filter(|_| rng.random()) {
                bytes.truncate(rng.random_range(dirty));
                bytes.resize(bytes.len().max(padded), PADDING);
            }
            fs::write(path, bytes)?;
        }
        Ok(())
    }

    /// Like [`lose_power`](Self::lose_power), but each file ends exactly where it was last synced. Nothing then shows that
    /// writes are missing.
    ///
    /// # Errors
    /// The operating system's error for the temporary files.
    pub fn lose_all_unsynced(&self) -> io::Result<()> {
        self.kill();
        for (path, unsynced) in &mut self.device.0.lock().volatile {
            if let Some(dirty) = unsynced.dirty.take()
                && let Some(file) = if_present(File::options().write(true).open(path))?
            {
                file.set_len(dirty.start as u64)?;
            }
        }
        self.lose_power()
    }

    /// Copies the data directory as it is now, for [`roll_back`](Self::roll_back).
    ///
    /// # Errors
    /// The operating system's error for the temporary files.
    pub fn snapshot(&self) -> io::Result<()> {
        replace_directory(&self.data(), &self.root.join("snapshot"))
    }

    /// Kills the engine and replaces the data directory with its last snapshot. Does nothing more if there is
    /// none.
    ///
    /// # Errors
    /// The operating system's error for the temporary files.
    pub fn roll_back(&self) -> io::Result<()> {
        self.kill();
        let snapshot = self.root.join("snapshot");
        if snapshot.exists() {
            self.device.0.lock().volatile.clear();
            replace_directory(&snapshot, &self.data())?;
        }
        Ok(())
    }

    /// Kills the engine and removes the data directory and its snapshot.
    ///
    /// # Errors
    /// The operating system's error for the temporary files.
    pub fn wipe(&self) -> io::Result<()> {
        self.kill();
        self.device.0.lock().volatile.clear();
        if_present(fs::remove_dir_all(&self.root)).map(drop)
    }

    /// The data directory.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.root.join("data")
    }
}

impl Drop for SimulatedDisk {
    fn drop(&mut self) {
        self.kill();
    }
}

fn replace_directory(source: &Path, target: &Path) -> io::Result<()> {
    if_present(fs::remove_dir_all(target))?;
    fs::create_dir_all(target)?;
    for entry in if_present(fs::read_dir(source))?.into_iter().flatten() {
        let entry = entry?;
        let copy = target.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            replace_directory(&entry.path(), &copy)?;
        } else {
            fs::copy(entry.path(), copy)?;
        }
    }
    Ok(())
}

impl DeviceState {
    fn has(&self, fault: IoFault) -> bool {
        self.faults.get(&fault).is_some_and(|&ends| Instant::now() < ends)
    }
}

impl SimulatedDevice {
    fn check_read(&self) -> io::Result<()> {
        let mut state = self.0.lock();
        if state.has(IoFault::ReadErrors) && state.rng.random_bool(READ_ERROR_RATE) {
            return Err(injected("read"));
        }
        Ok(())
    }
}

fn injected(operation: &str) -> io::Error {
    io::Error::other(format!("injected {operation} error"))
}

impl Device for SimulatedDevice {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.check_read()?;
        fs::read(path)
    }

    fn append(&self, mut file: &File, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.0.lock();
        let allocated = state.allocated.get(path).copied().unwrap_or_default();
        if state.has(IoFault::Full) && file.stream_position()? + bytes.len() as u64 > allocated {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let fails = state.has(IoFault::WriteErrors);
        let written = if fails { state.rng.random_range(0..=bytes.len()) } else { bytes.len() };
        if written > 0 {
            let start = usize::try_from(file.stream_position()?).map_err(io::Error::other)?;
            file.write_all(&bytes[..written])?;
            let volatile = state.volatile.entry(path.to_owned()).or_default();
            volatile.dirty.get_or_insert(start..start).end = start + written;
        }
        if fails { Err(injected("write")) } else { Ok(()) }
    }

    /// Padding is written directly before a sync, and counts as durable at once.
    fn pad(&self, file: &File, path: &Path, range: Range<u64>) -> io::Result<()> {
        let end = usize::try_from(range.end).map_err(io::Error::other)?;
        self.0.lock().volatile.entry(path.to_owned()).or_default().padded = end;
        write_padding(file, range)
    }

    fn allocate(&self, _file: &File, path: &Path, range: Range<u64>) -> io::Result<()> {
        let mut state = self.0.lock();
        if state.has(IoFault::Full) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        state.allocated.insert(path.to_owned(), range.end);
        Ok(())
    }

    fn sync(&self, _file: &File, path: &Path) -> io::Result<()> {
        let mut state = self.0.lock();
        let fails = state.has(IoFault::SyncErrors);
        if let Some(volatile) = state.volatile.get_mut(path) {
            volatile.abandoned.extend(volatile.dirty.take().filter(|_| fails));
        }
        if fails { Err(injected("sync")) } else { Ok(()) }
    }

    fn free_bytes(&self, _directory: &Path) -> Option<u64> {
        let state = self.0.lock();
        Some(if state.has(IoFault::Full) {
            0
        } else if state.has(IoFault::NearlyFull) {
            DiskOptions::default().reserve_bytes / 2
        } else {
            FREE_BYTES
        })
    }

    /// Omits the temporary directory, whose random name would make the packets of two runs differ.
    fn reported_path<'a>(&self, path: &'a Path) -> &'a Path {
        path.file_name().map_or(path, Path::new)
    }
}

impl SimulatedEngine {
    async fn work<F: Future<Output = ()>>(self: Arc<Self>, pause: impl Fn() -> F) {
        let woken = || self.workers.lock().as_ref().map(|workers| workers.writer.woken());
        while let Some(woken) = woken() {
            if self.device.0.lock().has(IoFault::Stall) {
                sleep(POLL).await;
                continue;
            }
            match self.step() {
                Ok(WriterStep::Worked) => pause().await,
                Ok(WriterStep::Idle(time)) => {
                    drop(timeout(time.map_or(POLL, |time| time.min(POLL)), woken).await)
                }
                Ok(WriterStep::Ended) => drop(self.workers.lock().take()),
                Err(error) => self.kill(&describe_error(&error)),
            }
        }
    }

    /// Takes one step of each worker, and returns the writer's.
    fn step(&self) -> lsm_tree::Result<WriterStep> {
        let workers = self.workers.lock();
        let Some(SteppedWorkers { writer, flusher, files }) = &*workers else { return Ok(WriterStep::Ended) };
        flusher.flush_waiting()?;
        maintain(files)?;
        Ok(writer.step())
    }

    fn kill(&self, reason: &str) {
        if let Some(workers) = self.workers.lock().take() {
            workers.writer.poison(reason);
        }
        // The poisoned engine writes nothing more. Closing it only releases the directory's lock.
        self.engine.close().ok();
    }
}

impl EngineInterceptor for SimulatedEngine {
    fn check_read(
        &self,
        _inner: &dyn Engine,
        EngineRead { family, scan, .. }: EngineRead<&[u8]>,
    ) -> Result<(), ReadError> {
        // The engine serves metadata from memory.
        if family == ColumnFamily::Meta && scan.is_none() {
            return Ok(());
        }
        self.device.check_read().map_err(|error| ReadError::Io { family, reason: error.to_string() })
    }

    fn closed(&self) {
        drop(self.workers.lock().take());
    }
}
