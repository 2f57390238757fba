//! Owns the disk engine: a log, and sorted tables for what it grows too long for. Refuses to leave a hang or a half-readable
//! directory unreported.
//!
//! A batch is written to the log ([`log`](super::log)) and stays in memory, where reads see it. From time to time the tables
//! are given a whole stretch of the log at once ([`tables`](super::tables)), in the background. So whenever the process
//! ends, tables and log together are what the directory held after some batch.
//!
//! Opening replays the WAL, flushes the result, and starts a new segment. So no later start depends on bytes that a failed
//! sync left only in the page cache. Damage is repaired where a second copy exists, and reported as [`Losses`] otherwise.

use super::background::{Background, Flusher, Requests, Stretch};
use super::device::{Device, SystemDevice};
use super::directory::{LockedDirectory, OpenError};
use super::files::if_present;
use super::log::{self, Batches, Flushed, Log, LogDirectories, Recovered};
use super::losses::{KeyRange, Losses, LostRange};
use super::mirror::mirror_tables;
use super::tables::{Tables, in_words, is_corruption};
use super::writer::{Appender, Changes, Frozen, Patience, Reserve, Sink, Start, Stepper, SyncPolicy, Writer};
use super::{Batch, CloseError, Commit, Engine, Health, Metadata, Page, ReadError, Refusal, Table};
use crate::format;
use bytes::Bytes;
use parking_lot::Mutex;
use std::fmt;
use std::fs;
use std::io;
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Bytes of a file of the log beyond which the tables are given what is in it.
const LOG_BYTES_MAX: u64 = 64 << 20;
/// So much of what was written lately stays in memory while nothing is asked.
const IDLE_BYTES_MAX: usize = 4 << 20;
/// The tables are written anew for the sake of removed records only if these are one in so many at least.
const RECLAIMED_ONE_IN: u64 = 16;
/// The file in which version 0.1.1 noted that its SSTables have a corrupt block.
const LEGACY_DAMAGE_FLAG: &str = "damaged";

/// When a write counts as done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Durability {
    /// When the operating system has it: survives the process, not a loss of power.
    #[default]
    Buffered,
    /// As `Buffered`, and synced this much later at the latest: a loss of power costs at most that long.
    Interval(Duration),
    /// When it is synced to disk. Concurrent writes share one sync.
    Fsync,
}

/// How a disk engine is to work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskOptions {
    /// When a write counts as done. Default: `Buffered`.
    pub durability: Durability,
    /// Bytes of memory for blocks read from disk, for what was written lately, and for what waits to be. With more
    /// of the latter, writes are refused until the disk has kept up. Default: 128 MiB.
    pub memory_bytes: u64,
    /// The size in bytes at which a memtable is flushed. Default: a quarter of `memory_bytes`.
    pub memtable_bytes: Option<NonZeroUsize>,
    /// For how long no commit may finish, while some wait, before the engine calls itself unhealthy. Default: 30 s.
    pub stall_bound: Duration,
    /// Bytes of the disk that stay free: with less, writes are refused before the database meets an error it cannot
    /// take back. Enough for all that it may still write of its own accord: what is queued, memtables, compactions.
    /// Default: 256 MiB.
    pub reserve_bytes: u64,
}

impl Default for DiskOptions {
    fn default() -> Self {
        Self {
            durability: Durability::default(),
            memory_bytes: 128 << 20,
            memtable_bytes: None,
            stall_bound: Duration::from_secs(30),
            reserve_bytes: 256 << 20,
        }
    }
}

/// Key states in a directory on disk, which it locks.
pub struct DiskEngine {
    writer: Writer,
    durability: Durability,
    /// Gone once closed, so that the directory can be opened again while handles to this engine linger.
    files: Mutex<Option<Arc<Files>>>,
}

/// The state that reads and background work share. Its fields are dropped in order: the lock goes last.
#[derive(Debug)]
pub(super) struct Files {
    pub(super) tables: Tables,
    pub(super) requests: Requests,
    /// The keys at which a read last met corruption.
    suspect: Mutex<Option<LostRange>>,
    /// Held while `suspect` is salvaged.
    salvaging: Mutex<()>,
    device: Arc<dyn Device>,
    directory: LockedDirectory,
}

/// A recovered data directory whose workers have not been started.
struct Opened {
    files: Arc<Files>,
    log: Log,
    start: Start,
}

/// The workers of an engine that has no threads.
#[derive(Debug)]
pub(super) struct Workers {
    pub(super) writer: Stepper,
    pub(super) flusher: Flusher,
    pub(super) files: Arc<Files>,
}

impl DiskEngine {
    /// Opens the store in `path`, creating it if there is nothing.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open(path: impl AsRef<Path>, options: DiskOptions) -> Result<Self, OpenError> {
        let path = path.as_ref();
        let opened = Opened::recover(path, &options, Arc::new(SystemDevice))?;
        let (mut background, flusher) = Background::new(&opened.files, LogDirectories::within(path));
        background.spawn(flusher).map_err(|source| unusable(path, source))?;
        let (engine, stepper) = opened.into_engine(Some(background), &options);
        engine.writer.spawn(stepper).map_err(|source| unusable(path, source))?;
        Ok(engine)
    }

    /// Opens the store in `path` on `device`, without threads. The caller runs the returned workers.
    pub(super) fn open_stepped(
        path: &Path,
        options: &DiskOptions,
        device: Arc<dyn Device>,
    ) -> Result<(Self, Workers), OpenError> {
        let opened = Opened::recover(path, options, device)?;
        let files = Arc::clone(&opened.files);
        let (background, flusher) = Background::new(&files, LogDirectories::within(path));
        let (engine, writer) = opened.into_engine(Some(background), options);
        Ok((engine, Workers { writer, flusher, files }))
    }

    /// Opens the store of a stopped node for reading, and keeps the node from starting meanwhile. Verifies all its files;
    /// [`Engine::take_losses`] reports the damage. Nothing in the node's directory is changed: all writes go to `scratch`,
    /// an empty directory that the caller removes afterwards.
    ///
    /// # Errors
    /// See [`OpenError`]; a directory without a store is `Foreign`.
    pub fn open_stopped(path: impl AsRef<Path>, scratch: &Path) -> Result<Self, OpenError> {
        let path = path.as_ref();
        let directory = LockedDirectory::open_stopped(path)?;
        mirror_tables(path, scratch).map_err(|source| unusable(path, source))?;
        let options = DiskOptions { reserve_bytes: 0, ..DiskOptions::default() };
        let files = Files::open(directory, scratch, &options, Arc::new(SystemDevice))?;
        files.tables.salvage(None).map_err(|error| open_error(path, error))?;
        let recovered = files.replay_log()?;
        let (engine, stepper) = Opened::new(files, scratch, recovered)?.into_engine(None, &options);
        engine.writer.spawn(stepper).map_err(|source| unusable(path, source))?;
        Ok(engine)
    }

    /// Lets the caller append to the log, which saves handing each group of batches to another thread and back.
    pub fn appender(&self) -> Appender {
        self.writer.appender()
    }

    /// About how many records there are, the removed and overwritten ones that are still on disk included.
    ///
    /// # Errors
    /// [`Refusal::Closed`] once it is closed.
    pub fn records_about(&self) -> Result<usize, Refusal> {
        Ok(self.files()?.tables.len_about() + self.writer.recent_len())
    }

    /// Has the tables given all that was written so far, as it happens when much is written.
    #[cfg(test)]
    pub(crate) fn flush(&self) {
        self.writer.flush();
    }

    #[cfg(test)]
    pub(crate) fn recent_bytes(&self) -> usize {
        self.writer.recent_bytes()
    }

    fn files(&self) -> Result<Arc<Files>, Refusal> {
        self.files.lock().clone().ok_or(Refusal::Closed)
    }
}

impl Opened {
    fn recover(path: &Path, options: &DiskOptions, device: Arc<dyn Device>) -> Result<Self, OpenError> {
        let unusable = |source| unusable(path, source);
        let files = Files::open(LockedDirectory::open(path)?, path, options, device)?;
        if_present(fs::remove_file(path.join(LEGACY_DAMAGE_FLAG))).map_err(unusable)?;
        let mut recovered = files.replay_log()?;
        let recent = std::mem::take(&mut recovered.recent);
        if recovered.last > 0 {
            files.tables.add(&recent, recovered.last).map_err(|error| open_error(path, error))?;
        }
        let replayed = recovered.segment;
        let directories = LogDirectories::within(path);
        if !recovered.losses.corruptions.is_empty()
            && let Err(error) = directories.preserve_through(replayed, &files.directory.aside())
        {
            tracing::warn!(%error, "the damaged WAL cannot be kept for inspection");
        }
        let opened = Self::new(files, path, recovered)?;
        directories.remove_through(replayed).map_err(unusable)?;
        opened.files.requests.ask(|pending| pending.compaction = true);
        Ok(opened)
    }

    /// Starts a new WAL segment in the data directory `root`.
    fn new(files: Files, root: &Path, recovered: Recovered) -> Result<Self, OpenError> {
        let Recovered { recent, metadata, last, segment, losses: _ } = recovered;
        let device = Arc::clone(&files.device);
        let log = Log::begin(device, LogDirectories::within(root), segment + 1, last, metadata.clone())
            .map_err(|source| unusable(root, source))?;
        Ok(Self { files: Arc::new(files), log, start: Start { recent, metadata, last } })
    }

    /// Without `background`, memtables are never flushed.
    fn into_engine(self, background: Option<Background>, options: &DiskOptions) -> (DiskEngine, Stepper) {
        let Self { files, log, start } = self;
        let policy = match options.durability {
            Durability::Buffered => SyncPolicy::OnRequest,
            Durability::Interval(interval) => SyncPolicy::Every(interval),
            Durability::Fsync => SyncPolicy::Always,
        };
        let reserve = Reserve { directory: files.directory.path().into(), bytes: options.reserve_bytes };
        let memory = usize::try_from(options.memory_bytes).unwrap_or(usize::MAX);
        let recent_bytes_due = options.memtable_bytes.map_or(memory / 4, usize::from);
        let disk = Disk { log, background, files: Arc::clone(&files), recent_bytes_due };
        let patience = Patience { stall_bound: options.stall_bound, bytes: memory - memory / 8 };
        let (writer, stepper) = Writer::new(disk, policy, patience, reserve, start);
        (DiskEngine { writer, durability: options.durability, files: Mutex::new(Some(files)) }, stepper)
    }
}

impl Engine for DiskEngine {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        if table == Table::Meta {
            return Ok(self.writer.metadata(key)?);
        }
        let files = self.files()?;
        if let Some(recent) = self.writer.recent(table, key)? {
            return Ok(recent);
        }
        files.tables.get(table, key).inspect_err(|error| files.note_error(error, || KeyRange::single(key)))
    }

    fn scan(&self, table: Table, from: &[u8], to: Option<&[u8]>, limit: usize) -> Result<Page, ReadError> {
        let mut page = Page::new();
        if limit == 0 || to.is_some_and(|to| to <= from) {
            return Ok(page);
        }
        let files = self.files()?;
        let mut from = Bytes::copy_from_slice(from);
        loop {
            // Looked at first: what goes from here to the tables meanwhile is found there.
            let Changes { changes, more } = self.writer.recent_between(table, &from, to, limit)?;
            let end = changes.last().filter(|_| more).map(|(key, _)| format::successor(key));
            let keys = KeyRange::new(&from, end.as_deref().or(to));
            files
                .tables
                .range(table, &keys)
                .and_then(|stored| lay_over(&mut page, stored, changes, limit))
                .inspect_err(|error| files.note_error(error, || keys))?;
            match end.filter(|_| page.len() < limit) {
                Some(end) => from = end,
                None => return Ok(page),
            }
        }
    }

    fn admit(&self) -> Result<(), Refusal> {
        self.writer.admit()
    }

    fn commit(&self, batch: Batch) -> Commit {
        self.writer.commit(batch)
    }

    fn has_new_losses(&self) -> bool {
        self.files().is_ok_and(|files| files.tables.has_unreported_losses())
    }

    fn take_losses(&self) -> Losses {
        let Ok(files) = self.files() else { return Losses::default() };
        let mut losses = files.tables.take_losses();
        if losses.affects(Table::Meta) {
            self.writer.rewrite_metadata();
            losses.ranges.retain(|range| range.table != Table::Meta);
        }
        losses
    }

    fn forget_losses(&self, handled: &Losses) {
        if let Ok(files) = self.files()
            && let Err(error) = files.tables.forget_losses(handled)
        {
            tracing::warn!(%error, "cannot remove the list of lost key ranges; the next start repeats their recovery");
        }
    }

    fn salvage(&self) -> Result<(), ReadError> {
        let salvaged = self.files()?.salvage_suspect();
        salvaged.map_err(|error| ReadError::Io { table: Table::Keys, reason: in_words(&error) })
    }

    fn scrub(&self, bytes: u64) {
        if let Ok(files) = self.files() {
            files.requests.ask(|pending| pending.scrub.allow(bytes));
        }
    }

    fn reclaim(&self, removed: u64) -> bool {
        let Ok(files) = self.files() else { return false };
        if removed < files.tables.len_about() as u64 / RECLAIMED_ONE_IN
            || files.free().is_none_or(|it| it / 2 < files.tables.bytes())
        {
            return false;
        }
        files.requests.ask(|pending| pending.rewrite = true);
        self.writer.begin_flush()
    }

    fn give_back(&self) {
        if self.writer.recent_bytes() >= IDLE_BYTES_MAX {
            self.writer.begin_flush();
        }
    }

    fn durability(&self) -> Option<Durability> {
        Some(self.durability)
    }

    fn health(&self) -> Health {
        self.writer.health()
    }

    fn close(&self) -> Result<(), CloseError> {
        let outcome = self.writer.close();
        drop(self.files.lock().take());
        outcome
    }
}

impl Drop for DiskEngine {
    fn drop(&mut self) {
        // Whoever closed it was told how that ended.
        let is_open = self.files().is_ok();
        if let Err(error) = self.close()
            && is_open
        {
            tracing::error!(%error, "the disk engine did not close well");
        }
    }
}

impl fmt::Debug for DiskEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskEngine").field("writer", &self.writer).finish_non_exhaustive()
    }
}

impl Files {
    /// Opens the SSTables in `root`, which is `directory` or a mirror of it.
    fn open(
        directory: LockedDirectory,
        root: &Path,
        options: &DiskOptions,
        device: Arc<dyn Device>,
    ) -> Result<Self, OpenError> {
        let path = directory.path();
        let tables = Tables::open(root, options.memory_bytes / 8).map_err(|error| open_error(path, error))?;
        if path.join(LEGACY_DAMAGE_FLAG).exists() {
            tables.salvage(None).map_err(|error| open_error(path, error))?;
            if !tables.has_unreported_losses() {
                // Version 0.1.1 has already dropped the corrupt block, and with it tables that were intact.
                let mut losses = Losses::default();
                losses.report("an earlier salvage was interrupted".to_owned());
                Table::ALL.into_iter().for_each(|table| losses.lose_table(table));
                tables.add_losses(losses).map_err(|source| unusable(path, source))?;
            }
        }
        let requests = Requests::default();
        Ok(Self {
            tables,
            requests,
            suspect: Mutex::default(),
            salvaging: Mutex::default(),
            device,
            directory,
        })
    }

    /// Replays the WAL over the SSTables, and makes its losses durable.
    fn replay_log(&self) -> Result<Recovered, OpenError> {
        let path = self.directory.path();
        let flushed = match self.read_flushed() {
            Err(ReadError::Salvaging { .. }) => {
                self.tables.salvage(None).map_err(|error| open_error(path, error))?;
                self.read_flushed()
            }
            flushed => flushed,
        };
        let flushed = flushed
            .map_err(|error| OpenError::Damaged { path: path.to_owned(), reason: error.to_string() })?;
        let recovered = log::recover(&*self.device, &LogDirectories::within(path), flushed)
            .map_err(|source| unusable(path, source))?;
        if recovered.losses.is_tail_uncertain {
            tracing::warn!(
                "the end of the write-ahead log is incomplete; it will be checked against the other replicas"
            );
        }
        self.tables.add_losses(recovered.losses.clone()).map_err(|source| unusable(path, source))?;
        Ok(recovered)
    }

    fn read_flushed(&self) -> Result<Flushed, ReadError> {
        let is_metadata_damaged = self.tables.take_losses().affects(Table::Meta);
        let metadata = self.tables.range(Table::Meta, &KeyRange::ALL)?.collect::<Result<Metadata, _>>()?;
        Ok(Flushed { last: self.tables.last_batch()?, metadata, is_metadata_damaged })
    }

    /// Bytes that are free on their disk; `None` if it does not say.
    pub(super) fn free(&self) -> Option<u64> {
        self.device.free_bytes(self.directory.path())
    }

    /// Has the files verified in which a read of `keys` has failed.
    fn note_error(&self, error: &ReadError, keys: impl FnOnce() -> KeyRange) {
        if let ReadError::Salvaging { table, .. } | ReadError::Io { table, .. } = *error
            && !self.tables.has_unreported_losses()
        {
            *self.suspect.lock() = Some(LostRange { table, keys: keys() });
            self.requests.ask(|pending| pending.salvage = true);
        }
    }

    /// Salvages the files in which a read last met corruption. Waits for a salvage that is in progress.
    pub(super) fn salvage_suspect(&self) -> lsm_tree::Result<()> {
        let _salvaging = self.salvaging.lock();
        let suspect = self.suspect.lock().take();
        suspect.map_or(Ok(()), |suspect| self.tables.salvage(Some(&suspect)))
    }
}

/// The disk as the writer sees it.
struct Disk {
    log: Log,
    /// None if nothing goes to the tables.
    background: Option<Background>,
    files: Arc<Files>,
    /// With so many bytes written lately in memory, the tables are given them.
    recent_bytes_due: usize,
}

impl Disk {
    fn failed(&self, error: &io::Error) -> Arc<str> {
        format!("{}: {error}", self.files.directory.path().display()).into()
    }
}

impl Sink for Disk {
    fn write(&mut self, batches: &Batches) -> Result<(), Arc<str>> {
        self.log.write(batches).map_err(|error| self.failed(&error))
    }

    fn sync(&mut self) -> Result<(), Arc<str>> {
        self.log.sync().map_err(|error| self.failed(&error))
    }

    fn close(&mut self) -> Result<(), Arc<str>> {
        self.log.close().map_err(|error| self.failed(&error))
    }

    fn free(&mut self) -> Option<u64> {
        self.files.free()
    }

    fn is_due(&self, recent_bytes: usize) -> bool {
        let is_much = self.log.bytes() >= LOG_BYTES_MAX || recent_bytes >= self.recent_bytes_due;
        is_much && self.background.is_some()
    }

    fn hand_over(&mut self, frozen: Frozen, done: Box<dyn FnOnce() + Send>) -> Result<(), Arc<str>> {
        let Frozen { recent, metadata, last } = frozen;
        let segment = self.log.segment();
        self.log.next(metadata).map_err(|error| self.failed(&error))?;
        let stretch = Stretch { recent, last, segment, done };
        let is_taken = self.background.as_ref().is_some_and(|background| background.take(stretch));
        if is_taken { Ok(()) } else { Err("nobody adds to the tables any more".into()) }
    }
}

/// Merges what is stored with what was written lately over it, both in key order, until the page is full.
fn lay_over(
    page: &mut Page,
    stored: impl Iterator<Item = Result<(Bytes, Bytes), ReadError>>,
    changes: Vec<(Bytes, Option<Bytes>)>,
    limit: usize,
) -> Result<(), ReadError> {
    let mut changes = changes.into_iter().peekable();
    for entry in stored {
        let (key, record) = entry?;
        while page.len() < limit
            && let Some((earlier, change)) = changes.next_if(|(its_key, _)| *its_key < key)
        {
            page.extend(change.map(|record| (earlier, record)));
        }
        if page.len() >= limit {
            return Ok(());
        }
        match changes.next_if(|(its_key, _)| *its_key == key) {
            Some((_, change)) => page.extend(change.map(|record| (key, record))),
            None => page.push((key, record)),
        }
    }
    let rest = changes.filter_map(|(key, change)| change.map(|record| (key, record)));
    page.extend(rest.take(limit - page.len()));
    Ok(())
}

fn unusable(path: &Path, source: io::Error) -> OpenError {
    OpenError::Unusable { path: path.to_owned(), source }
}

fn open_error(path: &Path, error: lsm_tree::Error) -> OpenError {
    let is_corrupt = is_corruption(&error);
    match error {
        lsm_tree::Error::Io(source) if !is_corrupt => unusable(path, source),
        other => OpenError::Damaged { path: path.to_owned(), reason: in_words(&other) },
    }
}
