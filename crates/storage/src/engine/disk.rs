//! The disk engine: a log-structured merge tree with a write-ahead log (WAL), a memtable and SSTables.
//!
//! See O'Neil, Cheng, Gawlick and O'Neil, *The Log-Structured Merge-Tree (LSM-Tree)*, 1996.
//!
//! A batch is appended to the WAL ([`wal`](super::wal)) and applied to the memtable, where reads see it. When
//! the memtable or the WAL segment is full, a background memtable flush writes the whole memtable to the
//! SSTables ([`sstables`](super::sstables)). So whenever the process ends, the SSTables and the WAL together
//! hold the state after some batch.
//!
//! Opening replays the WAL, flushes the result, and starts a new segment. So no later start depends on bytes
//! that a failed sync left only in the page cache. Corruption is repaired where a second copy exists, and
//! reported as [`LossReport`] otherwise.

mod reads;
mod retirement;

use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;

use super::background::{BackgroundWorkers, FlushJob, Flusher, MaintenanceQueue, PendingMaintenance};
use super::device::{Device, SystemDevice};
use super::directory::{EngineOpenError, LockedDirectory};
use super::erasure::{self, Erasure, ErasureStatus};
use super::garbage_collector::GarbageCollector;
use super::losses::{KeyRange, LossReport, LostRange};
use super::mirror::mirror_sstables;
use super::reader::{DiskReader, ReadKind, ReadMonitor};
use super::scan::join_pages;
use super::sstables::{SsTables, describe_error, is_corruption};
use super::wal::{self, FlushedState, RecoveredWal, Wal, WalBuffer, WalDirectories};
use super::writer::{
    DiskReserve, FrozenMemtable, Memtables, StallLimits, SyncPolicy, WalAppender, WalSink, WalWriter,
    WriterDriver, WriterStart,
};
use super::{
    AdmissionError, CloseError, ColumnFamily, Commit, Engine, EngineHealth, EngineStatistics, Metadata,
    ReadError, ScanLimit, ScanPage, SyncObserver, WriteBatch,
};
use crate::format;

/// The size of a WAL segment, in bytes, that triggers a memtable flush.
const WAL_SEGMENT_BYTES_MAX: u64 = 64 << 20;
/// An idle engine flushes its memtable if the memtable holds at least this many bytes.
const IDLE_MEMTABLE_BYTES_MAX: usize = 4 << 20;
/// A memtable flush starts only if this many bytes are free, because it must create a WAL segment.
const FLUSH_FREE_BYTES_MIN: u64 = 8 << 20;
/// The time after which [`Engine::try_scan_page`] gives up.
const SCAN_WAIT_MAX: Duration = Duration::from_millis(10);

/// The point at which a write is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Durability {
    /// A write is acknowledged once the operating system has it. It survives a process crash, but not a power
    /// loss.
    Buffered,
    /// Like `Buffered`, but each write is synced within this interval, which bounds the writes that a power
    /// loss can drop.
    Interval(Duration),
    /// A write is acknowledged once it is synced to disk. Concurrent writes share one sync (group commit).
    #[default]
    Fsync,
}

/// The options of a [`DiskEngine`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskOptions {
    /// The point at which a write is acknowledged. Default: `Fsync`.
    pub durability: Durability,
    /// The memory budget in bytes for the block cache, the memtables and the write queue. When the memtables
    /// and the queue fill their share, writes are rejected until the disk catches up. Default: 128 MiB.
    pub memory_bytes: u64,
    /// The size in bytes at which a memtable is flushed. Default: a quarter of `memory_bytes`.
    pub memtable_bytes: Option<NonZeroUsize>,
    /// How long pending commits may make no progress before the engine reports a stall. Default: 30 s.
    pub stall_timeout: Duration,
    /// The disk space in bytes that is kept free. With less, writes are rejected before the engine meets an
    /// unrecoverable write error. The reserve must cover the engine's own remaining writes: the write queue,
    /// memtable flushes and compactions. Default: 256 MiB.
    pub reserve_bytes: u64,
}

impl Default for DiskOptions {
    fn default() -> Self {
        Self {
            durability: Durability::default(),
            memory_bytes: 128 << 20,
            memtable_bytes: None,
            stall_timeout: Duration::from_secs(30),
            reserve_bytes: 256 << 20,
        }
    }
}

/// An LSM-tree [`Engine`] in a data directory, which it locks while it is open.
pub struct DiskEngine {
    writer: WalWriter,
    memtables: Memtables,
    durability: Durability,
    monitor: Arc<ReadMonitor>,
    /// Shared by the prefetches that are using `files`.
    prefetches: Arc<RwLock<()>>,
    /// `None` once the engine is closed, so that the directory can be reopened while handles to this engine
    /// still exist.
    files: Mutex<Option<Arc<EngineFiles>>>,
}

/// The state that reads and background work share. Its fields are dropped in order: the lock goes last.
#[derive(Debug)]
pub(super) struct EngineFiles {
    pub(super) sstables: SsTables,
    pub(super) maintenance: MaintenanceQueue,
    /// `None` until the writer exists.
    pub(super) garbage_collector: Mutex<Option<GarbageCollector>>,
    /// See [`EngineStatistics::reclaimable_bytes`].
    pub(super) reclaimable_bytes: AtomicU64,
    pub(super) erasure: Erasure,
    /// The keys at which a read last met corruption.
    suspect: Mutex<Option<LostRange>>,
    /// Held while `suspect` is salvaged.
    salvaging: Mutex<()>,
    device: Arc<dyn Device>,
    pub(super) directory: LockedDirectory,
}

/// The first of the two steps of [`DiskEngine::open`]. Between the steps, a caller can check whether it may use the data
/// directory, and otherwise leave the directory as it is.
#[derive(Debug)]
pub struct ReplayedDirectory {
    files: EngineFiles,
    recovered: RecoveredWal,
    options: DiskOptions,
}

/// A recovered data directory whose workers have not been started.
struct RecoveredEngine {
    files: Arc<EngineFiles>,
    wal: Wal,
    start: WriterStart,
}

/// The workers of an engine that has no threads.
#[derive(Debug)]
pub(super) struct SteppedWorkers {
    pub(super) writer: WriterDriver,
    pub(super) flusher: Flusher,
    pub(super) files: Arc<EngineFiles>,
}

impl DiskEngine {
    /// Opens the engine in the data directory `path`, creating it if it is missing or empty.
    ///
    /// # Errors
    /// See [`EngineOpenError`].
    pub fn open(path: impl AsRef<Path>, options: DiskOptions) -> Result<Self, EngineOpenError> {
        ReplayedDirectory::read(path, options)?.open()
    }

    /// Opens the store in `path` on `device`, without threads. The caller runs the returned workers.
    pub(super) fn open_stepped(
        path: &Path,
        options: &DiskOptions,
        device: Arc<dyn Device>,
    ) -> Result<(Self, SteppedWorkers), EngineOpenError> {
        let opened = RecoveredEngine::recover(ReplayedDirectory::read_from(path, *options, device)?)?;
        let files = Arc::clone(&opened.files);
        let (background, flusher) = BackgroundWorkers::new(&files, WalDirectories::within(path));
        let (engine, writer) = opened.into_engine(Some(background), options);
        Ok((engine, SteppedWorkers { writer, flusher, files }))
    }

    /// Opens the store of a stopped node for reading, and keeps the node from starting meanwhile. Verifies
    /// all its files; [`Engine::take_losses`] reports any corruption. The node's data directory is not
    /// changed: all writes go to `scratch`, an empty directory that the caller removes afterwards.
    ///
    /// # Errors
    /// See [`EngineOpenError`]. A directory that holds other files is [`EngineOpenError::NotAStore`].
    pub fn open_stopped(path: impl AsRef<Path>, scratch: &Path) -> Result<Self, EngineOpenError> {
        let path = path.as_ref();
        let directory = LockedDirectory::open_stopped(path)?;
        mirror_sstables(path, scratch).map_err(|source| unusable(path, source))?;
        let options = DiskOptions { reserve_bytes: 0, ..DiskOptions::default() };
        let files = EngineFiles::open(directory, scratch, &options, Arc::new(SystemDevice))?;
        files.sstables.salvage(None).map_err(|error| open_error(path, error))?;
        let recovered = files.replay_wal()?;
        let (engine, stepper) = RecoveredEngine::new(files, scratch, recovered)?.into_engine(None, &options);
        engine.writer.spawn(stepper).map_err(|source| unusable(path, source))?;
        Ok(engine)
    }

    /// Returns a handle with which the caller does each WAL append on its own thread. That saves a round trip
    /// to the writer thread for each group commit.
    pub fn appender(&self) -> WalAppender {
        self.writer.appender()
    }

    /// Returns the approximate number of records, including deleted and overwritten ones that are still on
    /// disk.
    ///
    /// # Errors
    /// [`AdmissionError::Closed`] if the engine is closed.
    pub fn approximate_len(&self) -> Result<usize, AdmissionError> {
        Ok(self.files()?.sstables.approximate_len() + self.memtables.len())
    }

    /// Forces a memtable flush, and waits until it is complete.
    #[cfg(test)]
    pub(crate) fn flush(&self) {
        self.writer.flush();
    }

    #[cfg(test)]
    pub(crate) fn memtable_bytes(&self) -> usize {
        self.memtables.bytes()
    }

    fn files(&self) -> Result<Arc<EngineFiles>, AdmissionError> {
        self.files.lock().clone().ok_or(AdmissionError::Closed)
    }
}

impl ReplayedDirectory {
    /// Locks the data directory `path` and replays its WAL in memory. Creates the directory if it is missing or empty.
    /// An intact directory is not changed.
    ///
    /// # Errors
    /// See [`EngineOpenError`].
    pub fn read(path: impl AsRef<Path>, options: DiskOptions) -> Result<Self, EngineOpenError> {
        Self::read_from(path.as_ref(), options, Arc::new(SystemDevice))
    }

    fn read_from(
        path: &Path,
        options: DiskOptions,
        device: Arc<dyn Device>,
    ) -> Result<Self, EngineOpenError> {
        let directory = LockedDirectory::open(path)?;
        retirement::resume(&directory)?;
        let files = EngineFiles::open(directory, path, &options, device)?;
        Ok(Self { recovered: files.replay_wal()?, files, options })
    }

    /// Returns the [metadata](crate::Store::put_metadata) record `name`, or `None` if it is missing or corrupt.
    pub fn metadata(&self, name: &str) -> Option<Bytes> {
        let key = format::metadata_key(name);
        format::decode_record(ColumnFamily::Meta, &key, self.recovered.metadata.get(&key[..])?).ok()
    }

    /// Flushes the replayed batches, and starts the engine.
    ///
    /// # Errors
    /// See [`EngineOpenError`].
    pub fn open(self) -> Result<DiskEngine, EngineOpenError> {
        let options = self.options;
        let path = &self.files.directory.path().to_owned();
        let opened = RecoveredEngine::recover(self)?;
        let (mut background, flusher) = BackgroundWorkers::new(&opened.files, WalDirectories::within(path));
        background.spawn(flusher).map_err(|source| unusable(path, source))?;
        let (engine, stepper) = opened.into_engine(Some(background), &options);
        engine.writer.spawn(stepper).map_err(|source| unusable(path, source))?;
        Ok(engine)
    }
}

impl RecoveredEngine {
    fn recover(
        ReplayedDirectory { files, mut recovered, .. }: ReplayedDirectory,
    ) -> Result<Self, EngineOpenError> {
        let path = &files.directory.path().to_owned();
        let unusable = |source| unusable(path, source);
        let is_restored = files.directory.is_restored().map_err(unusable)?;
        if is_restored {
            recovered.drop_local_metadata();
        }
        let memtable = std::mem::take(&mut recovered.memtable);
        if recovered.last_batch > 0 {
            files.sstables.flush(&memtable, recovered.last_batch).map_err(|error| open_error(path, error))?;
        }
        let replayed = recovered.segment;
        let directories = WalDirectories::within(path);
        if !recovered.losses.corruptions.is_empty()
            && let Err(error) =
                directories.preserve_through(replayed, &files.directory.corrupt_wal_directory())
        {
            tracing::warn!(%error, "failed to preserve the corrupt WAL for inspection");
        }
        let opened = Self::new(files, path, recovered)?;
        directories.remove_through(replayed).map_err(unusable)?;
        // The file is removed last, so that an interrupted start repeats the restore.
        if is_restored {
            opened.files.directory.finish_restore().map_err(unusable)?;
            tracing::info!(
                "the data directory was restored from a copy; this node will not vote until it has copied the \
                 current state from its peers"
            );
        }
        Ok(opened)
    }

    /// Starts a new WAL segment in the data directory `root`.
    fn new(files: EngineFiles, root: &Path, recovered: RecoveredWal) -> Result<Self, EngineOpenError> {
        let RecoveredWal { memtable, metadata, last_batch: last, segment, losses: _ } = recovered;
        let device = Arc::clone(&files.device);
        let wal = Wal::begin(device, WalDirectories::within(root), segment + 1, last, metadata.clone())
            .map_err(|source| unusable(root, source))?;
        Ok(Self { files: Arc::new(files), wal, start: WriterStart { memtable, metadata, last_batch: last } })
    }

    /// Without `background`, memtables are never flushed.
    fn into_engine(
        self,
        background: Option<BackgroundWorkers>,
        options: &DiskOptions,
    ) -> (DiskEngine, WriterDriver) {
        let Self { files, wal, start } = self;
        let policy = match options.durability {
            Durability::Buffered => SyncPolicy::OnRequest,
            Durability::Interval(interval) => SyncPolicy::Every(interval),
            Durability::Fsync => SyncPolicy::Always,
        };
        let reserve =
            DiskReserve { directory: files.reported_directory().into(), bytes: options.reserve_bytes };
        let memory = usize::try_from(options.memory_bytes).unwrap_or(usize::MAX);
        let memtable_bytes_max = options.memtable_bytes.map_or(memory / 4, usize::from);
        let disk = DiskSink { wal, background, files: Arc::clone(&files), memtable_bytes_max };
        let limits = StallLimits { stall_timeout: options.stall_timeout, bytes: memory - memory / 8 };
        let (writer, stepper) = WalWriter::new(disk, policy, limits, reserve, start);
        *files.garbage_collector.lock() =
            Some(GarbageCollector::new(writer.memtables(), memtable_bytes_max, options.reserve_bytes));
        files.maintenance.request(PendingMaintenance::add_new_files);
        (
            DiskEngine {
                memtables: writer.memtables(),
                writer,
                durability: options.durability,
                monitor: Arc::default(),
                prefetches: Arc::default(),
                files: Mutex::new(Some(files)),
            },
            stepper,
        )
    }
}

impl Engine for DiskEngine {
    fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        if family == ColumnFamily::Meta {
            return Ok(self.writer.metadata(key)?);
        }
        let files = self.files()?;
        if let Some(memtable) = self.memtables.get(family, key)? {
            return Ok(memtable);
        }
        self.monitor
            .observe_blocking(ReadKind::Lookup, || files.sstables.get(family, key))
            .inspect_err(|error| files.schedule_salvage(error, || KeyRange::single(key)))
    }

    fn scan_page(
        &self,
        family: ColumnFamily,
        from: &[u8],
        to: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<ScanPage, ReadError> {
        self.scan_until(family, from, to, limit, None)
    }

    fn try_scan_page(
        &self,
        family: ColumnFamily,
        from: &[u8],
        to: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<ScanPage, ReadError> {
        self.scan_until(family, from, to, limit, Some(Instant::now() + SCAN_WAIT_MAX))
    }

    fn reader(&self) -> Option<&dyn DiskReader> {
        Some(self)
    }

    fn admit(&self) -> Result<(), AdmissionError> {
        self.writer.admit()
    }

    fn commit(&self, batch: WriteBatch) -> Commit {
        self.writer.commit(batch)
    }

    fn has_new_losses(&self) -> bool {
        self.files().is_ok_and(|files| files.sstables.has_unreported_losses())
    }

    fn take_losses(&self) -> LossReport {
        let Ok(files) = self.files() else { return LossReport::default() };
        let mut losses = files.sstables.take_losses();
        if losses.affects(ColumnFamily::Meta) {
            self.writer.rewrite_metadata();
            losses.ranges.retain(|range| range.family != ColumnFamily::Meta);
        }
        losses
    }

    fn forget_losses(&self, handled: &LossReport) {
        if let Ok(files) = self.files()
            && let Err(error) = files.sstables.forget_losses(handled)
        {
            tracing::warn!(%error, "cannot remove the list of lost key ranges; the node will recover \
                these ranges again at its next start");
        }
    }

    fn salvage(&self) -> Result<(), ReadError> {
        let salvaged = self.files()?.salvage_suspect();
        salvaged.map_err(|error| ReadError::Io { family: ColumnFamily::Keys, reason: describe_error(&error) })
    }

    fn scrub(&self, bytes: u64) {
        if let Ok(files) = self.files() {
            files.maintenance.request(|pending| pending.scrub.allow(bytes));
        }
    }

    fn start_erasure(&self) {
        let Ok(files) = self.files() else { return };
        files.erasure.start(self.memtables.last_batch());
        if files.can_start_flush() {
            self.memtables.request_further_flush();
        } else {
            files.erasure.fail(erasure::NO_SPACE);
        }
    }

    fn erasure_status(&self) -> ErasureStatus {
        self.files()
            .map_or_else(|error| ErasureStatus::Failed(error.to_string()), |files| files.erasure.status())
    }

    fn release_memory(&self) {
        if self.memtables.bytes() >= IDLE_MEMTABLE_BYTES_MAX
            && self.files().is_ok_and(|it| it.can_start_flush())
        {
            self.memtables.request_flush();
        }
    }

    fn statistics(&self) -> EngineStatistics {
        let Ok(files) = self.files() else { return EngineStatistics::default() };
        let statistics = files.sstables.statistics();
        EngineStatistics {
            reclaimable_bytes: files.reclaimable_bytes.load(Relaxed).min(statistics.sstable_bytes),
            free_bytes: files.free_bytes(),
            ..statistics
        }
    }

    fn on_sync(&self, observer: SyncObserver) {
        self.writer.on_sync(observer);
    }

    fn durability(&self) -> Option<Durability> {
        Some(self.durability)
    }

    fn health(&self) -> EngineHealth {
        self.writer.health()
    }

    fn close(&self) -> Result<(), CloseError> {
        let outcome = self.writer.close();
        drop(self.files.lock().take());
        let unlocked = self.wait_for_prefetches();
        outcome.and(unlocked)
    }
}

impl Drop for DiskEngine {
    fn drop(&mut self) {
        // A caller that has already closed the engine has received the error.
        let is_open = self.files().is_ok();
        if let Err(error) = self.close()
            && is_open
        {
            tracing::error!(%error, "failed to close the storage engine cleanly");
        }
    }
}

impl fmt::Debug for DiskEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskEngine").field("writer", &self.writer).finish_non_exhaustive()
    }
}

impl EngineFiles {
    /// Opens the SSTables in `root`, which is `directory` or a mirror of it.
    fn open(
        directory: LockedDirectory,
        root: &Path,
        options: &DiskOptions,
        device: Arc<dyn Device>,
    ) -> Result<Self, EngineOpenError> {
        let path = directory.path();
        let sstables =
            SsTables::open(root, options.memory_bytes / 8).map_err(|error| open_error(path, error))?;
        let requests = MaintenanceQueue::default();
        Ok(Self {
            sstables,
            maintenance: requests,
            garbage_collector: Mutex::default(),
            reclaimable_bytes: AtomicU64::default(),
            erasure: Erasure::default(),
            suspect: Mutex::default(),
            salvaging: Mutex::default(),
            device,
            directory,
        })
    }

    /// Replays the WAL over the SSTables, and makes its losses durable.
    fn replay_wal(&self) -> Result<RecoveredWal, EngineOpenError> {
        let path = self.directory.path();
        let flushed = match self.read_flushed() {
            Err(ReadError::Salvaging { .. }) => {
                self.sstables.salvage(None).map_err(|error| open_error(path, error))?;
                self.read_flushed()
            }
            flushed => flushed,
        };
        let flushed = flushed.map_err(|error| EngineOpenError::from_read_error(path, &error))?;
        let recovered = wal::recover(&*self.device, &WalDirectories::within(path), flushed)
            .map_err(|source| unusable(path, source))?;
        if recovered.losses.is_tail_uncertain {
            tracing::warn!(
                "the end of the write-ahead log is incomplete; this node will check the other replicas for missing writes"
            );
        }
        self.sstables.add_losses(recovered.losses.clone()).map_err(|source| unusable(path, source))?;
        Ok(recovered)
    }

    fn read_flushed(&self) -> Result<FlushedState, ReadError> {
        let is_metadata_corrupt = self.sstables.take_losses().affects(ColumnFamily::Meta);
        let metadata = Metadata::from_iter(join_pages(b"", usize::MAX, |from, limit| {
            self.sstables.scan_page(ColumnFamily::Meta, &KeyRange::new(from, None), Vec::new(), limit, None)
        })?);
        Ok(FlushedState { last_batch: self.sstables.last_batch()?, metadata, is_metadata_corrupt })
    }

    /// The free space of the data directory's disk, in bytes. `None` if the system does not report it.
    pub(super) fn free_bytes(&self) -> Option<u64> {
        self.device.free_bytes(self.directory.path())
    }

    pub(super) fn can_start_flush(&self) -> bool {
        self.free_bytes().is_none_or(|free_bytes| free_bytes >= FLUSH_FREE_BYTES_MIN)
    }

    fn reported_directory(&self) -> &Path {
        self.device.reported_path(self.directory.path())
    }

    /// Requests verification and salvage of the files in which a read of `keys` has failed.
    fn schedule_salvage(&self, error: &ReadError, keys: impl FnOnce() -> KeyRange) {
        if let ReadError::Salvaging { family, .. } | ReadError::Io { family, .. } = *error
            && !self.sstables.has_unreported_losses()
        {
            *self.suspect.lock() = Some(LostRange { family, keys: keys() });
            self.maintenance.request(|pending| pending.salvage = true);
        }
    }

    /// Salvages the files in which a read last met corruption. Waits for a salvage that is in progress.
    pub(super) fn salvage_suspect(&self) -> lsm_tree::Result<()> {
        let _salvaging = self.salvaging.lock();
        let suspect = self.suspect.lock().take();
        suspect.map_or(Ok(()), |suspect| self.sstables.salvage(Some(&suspect)))
    }
}

/// The writer's sink on disk: the WAL and the flusher.
struct DiskSink {
    wal: Wal,
    /// `None` if memtables are never flushed.
    background: Option<BackgroundWorkers>,
    files: Arc<EngineFiles>,
    /// The memtable size, in bytes, that triggers a flush.
    memtable_bytes_max: usize,
}

impl DiskSink {
    fn error_message(&self, error: &io::Error) -> Arc<str> {
        format!("{}: {error}", self.files.reported_directory().display()).into()
    }
}

impl WalSink for DiskSink {
    fn allocate(&mut self, batches: &WalBuffer) -> bool {
        self.wal.allocate(batches)
    }

    fn write(&mut self, batches: &WalBuffer) -> Result<(), Arc<str>> {
        self.wal.append(batches).map_err(|error| self.error_message(&error))
    }

    fn sync(&mut self) -> Result<(), Arc<str>> {
        self.wal.sync().map_err(|error| self.error_message(&error))
    }

    fn close(&mut self) -> Result<(), Arc<str>> {
        self.wal.close().map_err(|error| self.error_message(&error))
    }

    fn free_bytes(&mut self) -> Option<u64> {
        self.files.free_bytes()
    }

    fn is_flush_due(&self, memtable_bytes: usize) -> bool {
        let is_full = self.wal.bytes() >= WAL_SEGMENT_BYTES_MAX || memtable_bytes >= self.memtable_bytes_max;
        is_full && self.background.is_some() && self.files.can_start_flush()
    }

    fn start_flush(
        &mut self,
        frozen: FrozenMemtable,
        on_flushed: Box<dyn FnOnce() + Send>,
    ) -> Result<(), Arc<str>> {
        let FrozenMemtable { memtable, metadata, last_batch } = frozen;
        let segment = self.wal.segment();
        self.wal.rotate(metadata).map_err(|error| self.error_message(&error))?;
        let job = FlushJob { memtable, last_batch, segment, on_flushed };
        let is_submitted = self.background.as_ref().is_some_and(|background| background.submit_flush(job));
        if is_submitted { Ok(()) } else { Err("the memtable flush thread has stopped".into()) }
    }
}

fn unusable(path: &Path, source: io::Error) -> EngineOpenError {
    EngineOpenError::Unusable { path: path.to_owned(), source }
}

fn open_error(path: &Path, error: lsm_tree::Error) -> EngineOpenError {
    let is_corrupt = is_corruption(&error);
    match error {
        lsm_tree::Error::Io(source) if !is_corrupt => unusable(path, source),
        other => EngineOpenError::Corrupt { path: path.to_owned(), reason: describe_error(&other) },
    }
}
