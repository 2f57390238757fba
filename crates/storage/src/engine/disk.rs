//! Owns the disk engine: a log, and sorted tables for what it grows too long for. Refuses to leave a hang or a half-readable
//! directory unreported.
//!
//! A batch is written to the log ([`log`](super::log)) and stays in memory, where reads see it. From time to time the tables
//! are given a whole stretch of the log at once ([`tables`](super::tables)), in the background. So whenever the process
//! ends, tables and log together are what the directory held after some batch.

use super::background::{Background, Stretch};
use super::directory::{LockedDirectory, OpenError};
use super::log::{self, Batches, Log, Recovered};
use super::mirror::mirror;
use super::recent::Recent;
use super::salvage;
use super::tables::{Stored, Tables, in_words, is_damage};
use super::writer::{Appender, Changes, Patience, Reserve, Sink, Start, SyncPolicy, Writer};
use super::{Batch, CloseError, Commit, Engine, Health, Page, ReadError, Refusal, Table};
use crate::format;
use bytes::Bytes;
use parking_lot::Mutex;
use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Bytes of a file of the log beyond which the tables are given what is in it.
const LOG_BYTES_MAX: u64 = 64 << 20;
/// So much of what was written lately stays in memory while nothing is asked.
const IDLE_BYTES_MAX: usize = 4 << 20;
/// The tables are written anew for the sake of removed records only if these are one in so many at least.
const RECLAIMED_ONE_IN: u64 = 16;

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
            stall_bound: Duration::from_secs(30),
            reserve_bytes: 256 << 20,
        }
    }
}

/// Key states in a directory on disk, which it locks.
pub struct DiskEngine {
    writer: Writer,
    /// Gone once closed, so that the directory can be opened again while handles to this engine linger.
    files: Mutex<Option<Arc<Files>>>,
}

/// What reads need beside what was written lately. Its fields are dropped in order: the lock goes last.
pub(super) struct Files {
    pub(super) tables: Tables,
    /// Whether the next merge is to take all files.
    pub(super) is_rewrite_due: AtomicBool,
    /// True once something unreadable was met and the directory says so.
    damaged: AtomicBool,
    /// How often batches are missing in the log.
    gaps: u64,
    directory: LockedDirectory,
}

impl DiskEngine {
    /// Opens the store in `path`, creating it if there is nothing.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open(path: impl AsRef<Path>, options: DiskOptions) -> Result<Self, OpenError> {
        let directory = LockedDirectory::open(path.as_ref())?;
        let is_distrusted = salvage::if_damaged(&directory)?;
        let tables = open_tables(&directory, &directory.database(), options.memory_bytes / 8)?;
        let unusable = |source| OpenError::Unusable { path: directory.path().to_owned(), source };
        let path = directory.log();
        fs::create_dir_all(&path).map_err(unusable)?;
        let mut found = recover(&directory, &tables, &path)?;
        found.cut().map_err(unusable)?;
        let failed = |error: lsm_tree::Error| open_error(directory.path(), error);
        if found.gaps > 0 || is_distrusted {
            forget_claims(&tables, &mut found.recent).map_err(|error| damaged(&directory, &error))?;
            tables.add(&found.recent, found.last).map_err(failed)?;
            found.recent = Recent::default();
            log::set_aside(&path, found.segment, &directory.aside()).map_err(unusable)?;
            salvage::trust(&directory).map_err(unusable)?;
        } else if tables.last_batch().map_err(|error| damaged(&directory, &error))?.is_none() {
            // From now on a log without a file is one that lost it.
            tables.add(&Recent::default(), 0).map_err(failed)?;
        }
        let log = Log::begin(&path, found.segment + 1).map_err(unusable)?;
        Self::start(directory, tables, found, log, &options, true)
    }

    /// Opens the store of a stopped member to read it, and keeps the member from starting meanwhile. Nothing in its
    /// directory is changed: what is written goes to `scratch`, an existing directory that is the caller's to
    /// remove afterwards.
    ///
    /// # Errors
    /// See [`OpenError`]; a directory without a store is `Foreign`.
    pub fn open_stopped(path: impl AsRef<Path>, scratch: &Path) -> Result<Self, OpenError> {
        let directory = LockedDirectory::open_stopped(path.as_ref())?;
        let unusable = |source| OpenError::Unusable { path: directory.path().to_owned(), source };
        let copy = scratch.join("db");
        match mirror(&directory.database(), &copy) {
            // Its first start was cut short.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            mirrored => mirrored.map_err(unusable)?,
        }
        let options = DiskOptions { reserve_bytes: 0, ..DiskOptions::default() };
        let tables = open_tables(&directory, &copy, options.memory_bytes / 8)?;
        let mut found = recover(&directory, &tables, &directory.log())?;
        if found.gaps > 0 || salvage::is_flagged(&directory).map_err(unusable)? {
            forget_claims(&tables, &mut found.recent).map_err(|error| damaged(&directory, &error))?;
        }
        let log = Log::begin(scratch, found.segment + 1).map_err(unusable)?;
        Self::start(directory, tables, found, log, &options, false)
    }

    /// `feeds_tables` is whether what is written is given to the tables one day.
    fn start(
        directory: LockedDirectory,
        tables: Tables,
        found: Recovered,
        log: Log,
        options: &DiskOptions,
        feeds_tables: bool,
    ) -> Result<Self, OpenError> {
        let Recovered { recent, last, gaps, .. } = found;
        let files = Arc::new(Files {
            tables,
            is_rewrite_due: AtomicBool::new(false),
            damaged: AtomicBool::new(false),
            gaps,
            directory,
        });
        let policy = match options.durability {
            Durability::Buffered => SyncPolicy::OnRequest,
            Durability::Interval(interval) => SyncPolicy::Every(interval),
            Durability::Fsync => SyncPolicy::Always,
        };
        let path = files.directory.path();
        let unusable = |source| OpenError::Unusable { path: path.to_owned(), source };
        let background = feeds_tables.then(|| Background::start(&files, log.directory().to_owned()));
        let background = background.transpose().map_err(unusable)?;
        let reserve = Reserve { directory: path.into(), bytes: options.reserve_bytes };
        let memory = usize::try_from(options.memory_bytes).unwrap_or(usize::MAX);
        let disk = Disk { log, directory: path.to_owned(), background, recent_bytes_due: memory / 4 };
        let patience = Patience { stall_bound: options.stall_bound, bytes: memory - memory / 8 };
        let writer = Writer::start(disk, policy, patience, reserve, Start { recent, last });
        Ok(Self { writer: writer.map_err(unusable)?, files: Mutex::new(Some(Arc::clone(&files))) })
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

impl Engine for DiskEngine {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let files = self.files()?;
        if let Some(recent) = self.writer.recent(table, key)? {
            return Ok(recent);
        }
        files.tables.get(table, key).inspect_err(|error| files.note_damage(error))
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
            let mut stored = files.tables.range(table, &from, end.as_deref().or(to));
            let laid_over = lay_over(&mut page, &mut stored, changes, limit);
            if let Some(damage) = &stored.damage {
                files.note_damage(damage);
            }
            laid_over?;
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

    fn left_behind(&self) -> u64 {
        self.files().map_or(0, |files| files.gaps)
    }

    fn reclaim(&self, removed: u64) -> bool {
        let Ok(files) = self.files() else { return false };
        if removed < files.tables.len_about() as u64 / RECLAIMED_ONE_IN
            || files.free().is_none_or(|it| it / 2 < files.tables.bytes())
        {
            return false;
        }
        files.is_rewrite_due.store(true, Ordering::Relaxed);
        self.writer.begin_flush()
    }

    fn give_back(&self) {
        if self.writer.recent_bytes() >= IDLE_BYTES_MAX {
            self.writer.begin_flush();
        }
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
    /// Bytes that are free on their disk; `None` if it does not say.
    pub(super) fn free(&self) -> Option<u64> {
        free_bytes(self.directory.path())
    }

    /// Has the next opening leave behind what cannot be read.
    pub(super) fn note_damage(&self, error: &ReadError) {
        if matches!(error, ReadError::Damaged { .. }) && !self.damaged.swap(true, Ordering::Relaxed) {
            tracing::error!(%error, "the tables have unreadable blocks; the next start leaves them behind");
            salvage::flag(&self.directory);
        }
    }
}

fn recover(directory: &LockedDirectory, tables: &Tables, path: &Path) -> Result<Recovered, OpenError> {
    let flushed = tables.last_batch().map_err(|error| damaged(directory, &error))?;
    let found = log::recover(path, flushed.unwrap_or(0));
    let mut found =
        found.map_err(|source| OpenError::Unusable { path: directory.path().to_owned(), source })?;
    if flushed.is_some() && found.segment == 0 {
        found.gaps += 1;
    }
    if found.gaps > 0 {
        tracing::error!(path = %directory.path().display(), "parts of the log are damaged or gone; some writes are lost here");
    }
    Ok(found)
}

/// Removes what may claim what is not there. Clocks claim nothing then, which is the safe side: the store takes them up anew
/// from the versions that are there, and exchanges teach them the rest. Sums are made anew.
fn forget_claims(tables: &Tables, recent: &mut Recent) -> Result<(), ReadError> {
    for table in [Table::Clocks, Table::Sums, Table::Marks, Table::Meta, Table::Journal] {
        let mut claims: Vec<_> = recent.range(table, b"", None).map(|(key, _)| key.clone()).collect();
        for record in tables.range(table, b"", None) {
            claims.push(record?.0[..].into());
        }
        claims.retain(|key| table != Table::Meta || format::is_own_note(table, key));
        claims.into_iter().for_each(|key| recent.set(table, key, None));
    }
    Ok(())
}

/// The disk as the writer sees it.
struct Disk {
    log: Log,
    directory: PathBuf,
    /// None if nothing goes to the tables.
    background: Option<Background>,
    /// With so many bytes written lately in memory, the tables are given them.
    recent_bytes_due: usize,
}

impl Disk {
    fn failed(&self, error: &io::Error) -> Arc<str> {
        format!("{}: {error}", self.directory.display()).into()
    }
}

impl Sink for Disk {
    fn write(&mut self, batches: &Batches) -> Result<(), Arc<str>> {
        self.log.write(batches).map_err(|error| self.failed(&error))
    }

    fn sync(&mut self) -> Result<(), Arc<str>> {
        self.log.sync().map_err(|error| self.failed(&error))
    }

    fn free(&mut self) -> Option<u64> {
        free_bytes(&self.directory)
    }

    fn is_due(&self, recent_bytes: usize) -> bool {
        let is_much = self.log.bytes() >= LOG_BYTES_MAX || recent_bytes >= self.recent_bytes_due;
        is_much && self.background.is_some()
    }

    fn hand_over(
        &mut self,
        recent: Arc<Recent>,
        last: u64,
        done: Box<dyn FnOnce() + Send>,
    ) -> Result<(), Arc<str>> {
        let segment = self.log.segment();
        self.log.next().map_err(|error| self.failed(&error))?;
        let stretch = Stretch { recent, last, segment, done };
        let is_taken = self.background.as_ref().is_some_and(|background| background.take(stretch));
        if is_taken { Ok(()) } else { Err("nobody adds to the tables any more".into()) }
    }
}

fn free_bytes(directory: &Path) -> Option<u64> {
    match rustix::fs::statvfs(directory) {
        Ok(disk) => Some(disk.f_bavail.saturating_mul(disk.f_frsize)),
        Err(error) => {
            tracing::debug!(path = %directory.display(), %error, "the disk does not say how much is free");
            None
        }
    }
}

/// Merges what is stored with what was written lately over it, both in key order, until the page is full.
fn lay_over(
    page: &mut Page,
    stored: &mut Stored<'_>,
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

pub(super) fn open_tables(
    directory: &LockedDirectory,
    path: &Path,
    cache_bytes: u64,
) -> Result<Tables, OpenError> {
    Tables::open(path, cache_bytes).map_err(|error| open_error(directory.path(), error))
}

/// That the tables cannot be read through.
pub(super) fn damaged(directory: &LockedDirectory, error: &ReadError) -> OpenError {
    OpenError::Damaged { path: directory.path().to_owned(), reason: error.to_string() }
}

pub(super) fn open_error(path: &Path, error: lsm_tree::Error) -> OpenError {
    let path = path.to_owned();
    match error {
        lsm_tree::Error::Io(source) if !is_damage(&source) => OpenError::Unusable { path, source },
        other => OpenError::Damaged { path, reason: in_words(&other) },
    }
}
