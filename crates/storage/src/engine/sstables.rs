//! The SSTables: one tree of the library `lsm-tree`, which leaves the write-ahead log to its user.
//!
//! This module implements the memtable flush and leveled compaction of a log-structured merge tree (O'Neil,
//! Cheng, Gawlick and O'Neil, *The Log-Structured Merge-Tree (LSM-Tree)*, 1996).
//!
//! Each key in the tree begins with the number of its column family. One further key holds the number of the
//! last batch that was flushed. A flush adds a whole memtable atomically, so the SSTables always hold the
//! state after some batch, apart from the ranges that [`salvage`] reports as lost.
//!
//! The library writes and compacts the files, and keeps the manifest. Reads go through [`runs`], and [`garbage`]
//! rewrites single files.

mod catalog;
mod file;
mod garbage;
mod handles;
mod outline;
mod runs;
mod salvage;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::{fmt, fs};

use bytes::Bytes;
pub(super) use file::intact_blocks;
pub(super) use garbage::{GarbageEstimate, REWRITING};
use handles::FileOpener;
use itertools::{EitherOrBoth, Itertools as _};
use lsm_tree::compaction::Leveled;
use lsm_tree::file::TABLES_FOLDER;
use lsm_tree::{AbstractTree, AnyTree, InternalValue, Metrics, SeqNo, ValueType};
pub(super) use outline::OUTLINES;
use outline::Outline;
use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use runs::{Run, SsTable};
use rustix::io::Errno;
pub(super) use salvage::{CATALOG, DATABASE, LOSSES, REWRITTEN, SALVAGED};
use salvage::{SalvagedFile, SsTableInventory};
use tokio::time::Instant;

use super::files::{if_present, sync_directory};
use super::losses::{KeyRange, LossReport, LostRange};
use super::memtable::Memtable;
use super::scan::PageBudget;
use super::{ColumnFamily, EngineStatistics, ReadError, ScanLimit, ScanPage};

/// The target size of the files that a compaction writes. Small files limit how much a compaction writes
/// before it can delete its input, and so keep the disk reserve small.
const FILE_BYTES: u64 = 16 << 20;
/// The number of flushes that accumulate in level 0 before they are compacted. A compaction rewrites every
/// file that it overlaps, which with hashed keys is a whole level. A higher threshold lowers write
/// amplification and raises read amplification.
const L0_COMPACTION_THRESHOLD: u8 = 16;
/// The level 0 compaction threshold on a disk with less than [`LOW_SPACE_BYTES`] free. Such a compaction fits
/// into the disk reserve.
const L0_COMPACTION_THRESHOLD_LOW_SPACE: u8 = 4;
/// The free space below which the lower threshold applies: several times the bytes that the larger compaction
/// writes before it can delete its input.
const LOW_SPACE_BYTES: u64 = 4 << 30;
/// The snapshot watermark for compaction: the engine never reads from snapshots. With the next sequence
/// number as the watermark, the input files of a compaction would stay on disk until the next one.
const NO_SNAPSHOT: SeqNo = SeqNo::MAX;
/// The key of the last flushed batch's number. It sorts after the keys of all column families.
const LAST_BATCH: &[u8] = &[u8::MAX];

/// The SSTables of a data directory.
pub(super) struct SsTables {
    opener: FileOpener,
    /// Shared by flushes and compactions, and held exclusively by salvage and while the tree is reopened.
    maintenance: RwLock<()>,
    inventory: Mutex<SsTableInventory>,
    /// Locked during each read, so that no file is replaced meanwhile. The engine's caller locks it recursively, and so
    /// does not wait behind a writer that waits for a prefetch.
    current: RwLock<CurrentTree>,
    flushes: AtomicU64,
    compactions: AtomicU64,
    /// The result of [`file_bytes`] after the last change of the files.
    bytes: AtomicU64,
}

/// The state that reads depend on.
struct CurrentTree {
    tree: AnyTree,
    /// The files of `tree`, or their replacements.
    runs: Arc<[Run]>,
    /// The error with which reads fail until the tree is reopened, if a replacement could not be opened.
    unreadable: Option<String>,
    /// The block reads of the trees that were open before this one.
    earlier_reads: EngineStatistics,
    /// The losses that the store has not been told of. Reads in their ranges fail.
    unreported: LossReport,
    /// True if a file was replaced, or left behind by a failed compaction, since the tree was opened.
    needs_reopening: bool,
}

impl SsTables {
    /// Opens the SSTables in the data directory `root`, creating them if there are none. `cache_bytes` is the
    /// size of the block cache.
    pub(super) fn open(root: &Path, cache_bytes: u64) -> lsm_tree::Result<Self> {
        let opener = FileOpener::new(root, cache_bytes);
        let (inventory, tree) = SsTableInventory::open(&opener)?;
        Ok(Self {
            bytes: file_bytes(&tree).into(),
            maintenance: RwLock::new(()),
            inventory: Mutex::new(inventory),
            current: RwLock::new(CurrentTree {
                runs: runs_of(&tree, &opener, &[]),
                tree,
                unreadable: None,
                earlier_reads: EngineStatistics::default(),
                unreported: LossReport::default(),
                needs_reopening: false,
            }),
            opener,
            flushes: AtomicU64::new(0),
            compactions: AtomicU64::new(0),
        })
    }

    /// The number of the last batch that was flushed, or 0 if none was.
    pub(super) fn last_batch(&self) -> Result<u64, ReadError> {
        let stored =
            self.current.read().get(LAST_BATCH).map_err(|error| read_error(ColumnFamily::Meta, &error))?;
        let stored = stored.and_then(|number| number.as_ref().try_into().ok()).map_or(0, u64::from_le_bytes);
        // Either copy of the number may be behind: the tree's after salvage, the catalog's after a crash.
        let mut inventory = self.inventory.lock();
        inventory.advance(stored);
        Ok(inventory.last_batch())
    }

    pub(super) fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let current = self.current.read_recursive();
        current.check_readable(family, |lost| lost.contains(key))?;
        current.get(&prefixed_key(family, key)).map_err(|error| read_error(family, &error))
    }

    /// Returns false if the key ranges and filters in memory show that no file has the key.
    pub(super) fn may_contain(&self, family: ColumnFamily, key: &[u8]) -> bool {
        runs::may_contain(&self.current.read_recursive().runs, &prefixed_key(family, key))
    }

    /// Waits for any change of the files, which overlapping prefetches could otherwise delay forever.
    pub(super) fn begin_prefetch(&self) -> impl Drop {
        self.current.read()
    }

    /// Returns one page of the records of `family` in `keys`, overlaid with the memtables' `changes` in that range.
    /// Fails with [`ReadError::WouldBlock`] at the `deadline`.
    pub(super) fn scan_page(
        &self,
        family: ColumnFamily,
        keys: &KeyRange,
        changes: Vec<(Bytes, Option<Bytes>)>,
        limit: ScanLimit,
        deadline: Option<Instant>,
    ) -> Result<ScanPage, ReadError> {
        let current = self.current.read_recursive();
        current.check_readable(family, |lost| lost.overlaps(keys))?;
        current
            .scan_page(&within_tree(family, keys), changes, limit, deadline)
            .map_err(|error| read_error(family, &error))?
            .ok_or(ReadError::WouldBlock)
    }

    /// The memtable flush: writes a memtable whose last batch has the number `last_batch` to a new SSTable,
    /// atomically and durably.
    pub(super) fn flush(&self, memtable: &Memtable, last_batch: u64) -> lsm_tree::Result<()> {
        self.add_run(memtable.all(), last_batch)
    }

    /// Adds records and deletions to level 0. They must be ordered by column family and key.
    ///
    /// The library's bulk ingestion would do the same, but it does not keep the new filters in memory.
    fn add_run(
        &self,
        records: impl IntoIterator<Item = (ColumnFamily, impl AsRef<[u8]>, Option<Bytes>)>,
        last_batch: u64,
    ) -> lsm_tree::Result<()> {
        self.change(|tree| {
            let seqno = tree.get_highest_seqno().map_or(0, |highest| highest + 1);
            let entry = |key, record| internal_value(key, seqno, record);
            let entries = records
                .into_iter()
                .map(|(family, key, record)| entry(prefixed_key(family, key.as_ref()), record))
                .chain([entry(LAST_BATCH.to_vec(), Some(last_batch.to_le_bytes().to_vec().into()))]);
            if let Some((files, _no_blob_files)) = tree.flush_to_tables(entries.map(Ok))? {
                // The maintenance worker repeats an outline that fails.
                files.iter().for_each(|file| drop(Outline::write(&self.opener, file)));
                tree.register_tables(&files, None, None, &[], 0)?;
            }
            self.flushes.fetch_add(1, Relaxed);
            self.inventory.lock().advance(last_batch);
            Ok(())
        })
    }

    /// Runs one step of compaction, given the disk's `free` bytes. Returns false if there was nothing to
    /// compact.
    pub(super) fn compact(&self, free: u64) -> lsm_tree::Result<bool> {
        let l0_threshold =
            if free < LOW_SPACE_BYTES { L0_COMPACTION_THRESHOLD_LOW_SPACE } else { L0_COMPACTION_THRESHOLD };
        let strategy =
            Arc::new(Leveled::default().with_table_target_size(FILE_BYTES).with_l0_threshold(l0_threshold));
        self.reopen_if_outdated()?;
        let old_ids = BTreeSet::from_iter(self.runs().iter().flatten().map(|table| table.file.id()));
        let compacted = self.change(|tree| {
            let shape =
                || (Vec::from_iter((0..7).map(|level| tree.level_table_count(level))), tree.disk_space());
            let before = shape();
            tree.compact(strategy, NO_SNAPSHOT)?;
            let has_compacted = before != shape();
            self.compactions.fetch_add(has_compacted.into(), Relaxed);
            Ok(has_compacted)
        });
        if compacted.is_err() {
            // Opening the tree removes the incomplete output, which may have filled the disk.
            self.current.write().needs_reopening = true;
            self.reopen_if_outdated()?;
        }
        self.outline_new_files(|id| !old_ids.contains(&id));
        compacted
    }

    /// Writes the outlines of the files that a compaction or a rewrite has just created. The maintenance worker repeats
    /// an outline that fails.
    fn outline_new_files(&self, is_new: impl Fn(u64) -> bool) {
        let _shared = self.maintenance.read_recursive();
        for table in
            self.runs().iter().flatten().filter(|table| is_new(table.file.id()) && !table.has_outline())
        {
            table.write_outline(&self.opener).ok();
        }
    }

    /// True if level 0 has twice the files at which a compaction starts.
    pub(super) fn is_compaction_overdue(&self) -> bool {
        self.statistics().level0_files >= 2 * u64::from(L0_COMPACTION_THRESHOLD)
    }

    /// Writes the outline of one file that has none. Returns false if all files have one, and then removes the
    /// outlines of the files that are gone.
    pub(super) fn write_outline(&self) -> lsm_tree::Result<bool> {
        let shared = self.maintenance.read();
        if let Some(table) = self.runs().iter().flatten().find(|table| !table.has_outline()) {
            return table.write_outline(&self.opener).map(|()| true);
        }
        drop(shared);
        // A flush writes its outline before the file is among the runs.
        if let Some(exclusive) = self.maintenance.try_write() {
            self.remove_obsolete_outlines(&exclusive)?;
        }
        Ok(false)
    }

    fn remove_obsolete_outlines(&self, _exclusive: &RwLockWriteGuard<'_, ()>) -> io::Result<()> {
        let runs = self.runs();
        let root = &self.opener.root;
        let live = BTreeSet::from_iter(runs.iter().flatten().map(|table| Outline::path(root, &table.file)));
        salvage::list_files(&root.join(OUTLINES))?
            .iter()
            .filter(|path| !live.contains(*path))
            .try_for_each(fs::remove_file)
    }

    /// Durably removes the files that compactions, rewrites and salvage have left behind.
    pub(super) fn remove_obsolete_files(&self) -> lsm_tree::Result<()> {
        let exclusive = self.maintenance.write();
        // Opening the tree removes the SSTables that are not in its manifest.
        self.current.write().needs_reopening = true;
        self.reopen_locked(&exclusive)?;
        self.remove_obsolete_outlines(&exclusive)?;
        let root = &self.opener.root;
        if_present(fs::remove_file(SalvagedFile::path(root)))?;
        if_present(sync_directory(&root.join(OUTLINES)))?;
        Ok(sync_directory(&root.join(DATABASE).join(TABLES_FOLDER))?)
    }

    /// Runs `change`, which may add and remove files, and then updates the catalog.
    fn change<T>(&self, change: impl FnOnce(&AnyTree) -> lsm_tree::Result<T>) -> lsm_tree::Result<T> {
        let _shared = self.maintenance.read();
        let tree = self.tree();
        let version = tree.current_version().id();
        let result = change(&tree);
        if tree.current_version().id() != version {
            let mut inventory = self.inventory.lock();
            // The old runs outlive the lock of the reads, because dropping them deletes files.
            let old_runs = self.runs();
            let runs = runs_of(&tree, &self.opener, &old_runs);
            self.current.write().runs = runs;
            self.record_files(&mut inventory, &tree)?;
        }
        result
    }

    /// Updates the catalog and the total size after the files of `tree` have changed.
    fn record_files(&self, inventory: &mut SsTableInventory, tree: &AnyTree) -> io::Result<()> {
        self.bytes.store(file_bytes(tree), Relaxed);
        inventory.update_catalog(tree)
    }

    /// Verifies the files that may contain keys of `suspect`, and salvages the corrupt ones. `None` means all
    /// files.
    pub(super) fn salvage(&self, suspect: Option<&LostRange>) -> lsm_tree::Result<()> {
        let keys = suspect.map_or(KeyRange::ALL, |suspect| within_tree(suspect.family, &suspect.keys));
        let files = self.inventory.lock().files_within(&keys);
        files.iter().try_for_each(|file| self.verify_file(file.id).map(drop))?;
        self.reopen_locked(&self.maintenance.write())
    }

    /// Verifies the first file whose id is `from` or higher, and salvages it if it is corrupt. Returns the
    /// file's id and its length in bytes, or `None` if there is no such file.
    pub(super) fn verify_file(&self, from: u64) -> lsm_tree::Result<Option<(u64, u64)>> {
        let next_file = || self.inventory.lock().file_from(from);
        let Some(file) = next_file() else { return Ok(None) };
        // Reading an intact file does not hold up flushes.
        let path = salvage::path_of(&self.opener.root, &file);
        if !file.matches(&path).inspect_err(|error| self.report_unreadable(file.id, error))? {
            let exclusive = self.maintenance.write();
            // A compaction may have removed the file in the meantime.
            self.inventory.lock().update_catalog(&self.tree())?;
            if let Some(file) = next_file()
                && let Some(replacement) = SalvagedFile::prepare(&self.opener.root, &file)?
            {
                let mut inventory = self.inventory.lock();
                self.current.write().expect_replacement(&replacement.losses);
                inventory.replace(replacement)?;
            }
            self.reopen_locked(&exclusive)?;
        }
        Ok(Some((file.id, fs::metadata(path).map_or(0, |metadata| metadata.len()))))
    }

    /// Reports a file that the system has found damaged. The file is kept, because the device may recover.
    fn report_unreadable(&self, id: u64, error: &io::Error) {
        if !is_media_error(error) {
            return;
        }
        let mut losses = LossReport::default();
        losses.report(format!("cannot read SSTable {id}: {error}"));
        let mut inventory = self.inventory.lock();
        self.current.write().unreported.append(losses.clone());
        // The report claims no loss, so it need not reach a disk that is failing.
        inventory.add_losses(losses).ok();
    }

    /// Makes the library's tree describe the files as they are now.
    fn reopen_if_outdated(&self) -> lsm_tree::Result<()> {
        let is_outdated = self.current.read().needs_reopening;
        if is_outdated { self.reopen_locked(&self.maintenance.write()) } else { Ok(()) }
    }

    /// Like [`reopen_if_outdated`](Self::reopen_if_outdated), for a caller that holds the maintenance lock.
    fn reopen_locked(&self, _exclusive: &RwLockWriteGuard<'_, ()>) -> lsm_tree::Result<()> {
        if !self.current.read().needs_reopening {
            return Ok(());
        }
        let mut inventory = self.inventory.lock();
        let tree = inventory.reopen(&self.opener)?;
        let runs = runs_of(&tree, &self.opener, &[]);
        let mut current = self.current.write();
        let reopened = CurrentTree {
            tree: tree.clone(),
            runs,
            unreadable: None,
            earlier_reads: with_block_reads(current.earlier_reads, current.tree.metrics()),
            unreported: std::mem::take(&mut current.unreported),
            needs_reopening: false,
        };
        let _closed_after_the_lock = std::mem::replace(&mut *current, reopened);
        drop(current);
        Ok(self.record_files(&mut inventory, &tree)?)
    }

    /// Adds losses that were found outside the SSTables to the report, durably.
    pub(super) fn add_losses(&self, losses: LossReport) -> io::Result<()> {
        self.inventory.lock().add_losses(losses)
    }

    /// True if salvage has found corruption since the last call of [`take_losses`](Self::take_losses).
    pub(super) fn has_unreported_losses(&self) -> bool {
        !self.current.read_recursive().unreported.is_empty()
    }

    /// See [`Engine::take_losses`](super::Engine::take_losses).
    pub(super) fn take_losses(&self) -> LossReport {
        let inventory = self.inventory.lock();
        self.current.write().unreported = LossReport::default();
        inventory.losses().clone()
    }

    /// See [`Engine::forget_losses`](super::Engine::forget_losses).
    pub(super) fn forget_losses(&self, handled: &LossReport) -> io::Result<()> {
        self.inventory.lock().forget_losses(handled)
    }

    /// The total size of the SSTable files in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// The approximate number of records, including overwritten and deleted ones.
    pub(super) fn approximate_len(&self) -> usize {
        let count: u64 = self.runs().iter().flatten().map(|table| table.file.metadata.item_count).sum();
        usize::try_from(count).unwrap_or(usize::MAX)
    }

    pub(super) fn statistics(&self) -> EngineStatistics {
        let CurrentTree { tree, earlier_reads, .. } = &*self.current.read_recursive();
        EngineStatistics {
            flushes: self.flushes.load(Relaxed),
            compactions: self.compactions.load(Relaxed),
            level0_files: tree.level_table_count(0).unwrap_or(0) as u64,
            sstable_bytes: self.bytes(),
            ..with_block_reads(with_block_reads(*earlier_reads, tree.metrics()), &self.opener.metrics)
        }
    }

    fn runs(&self) -> Arc<[Run]> {
        self.current.read().runs.clone()
    }

    fn tree(&self) -> AnyTree {
        self.current.read().tree.clone()
    }
}

impl CurrentTree {
    fn get(&self, key: &[u8]) -> lsm_tree::Result<Option<Bytes>> {
        runs::lookup(&self.runs, key)?.map_or(Ok(None), |(entry, table)| table.load(entry))
    }

    /// `keys` are keys of the tree. The keys of `changes` and of the result lack the number of the column family.
    /// Returns `None` at the `deadline`.
    fn scan_page(
        &self,
        keys: &KeyRange,
        changes: Vec<(Bytes, Option<Bytes>)>,
        limit: ScanLimit,
        deadline: Option<Instant>,
    ) -> lsm_tree::Result<Option<ScanPage>> {
        runs::scan(&self.runs, keys).process_results(|stored| {
            let mut budget = PageBudget::new(limit);
            let mut page = ScanPage::default();
            for newest in
                changes.into_iter().merge_join_by(stored, |(key, _), (entry, _)| key[..].cmp(&entry.key[1..]))
            {
                if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                    return Ok(None);
                }
                let (key, is_admitted, record) = match newest {
                    EitherOrBoth::Left((key, record)) | EitherOrBoth::Both((key, record), _) => {
                        (key, budget.admit(record.as_ref().map(Bytes::len)), record)
                    }
                    EitherOrBoth::Right((entry, table)) if budget.admit(entry.record_bytes()) => {
                        (entry.key.slice(1..), true, table.load(entry)?)
                    }
                    EitherOrBoth::Right((entry, _)) => (entry.key.slice(1..), false, None),
                };
                if !is_admitted {
                    page.next = Some(key);
                    break;
                }
                page.records.extend(record.map(|record| (key, record)));
            }
            Ok(Some(page))
        })?
    }

    /// Directs reads to the file that has just replaced the file `id` on the disk.
    fn replace_file(&mut self, id: u64, opened: lsm_tree::Result<Arc<SsTable>>) -> lsm_tree::Result<()> {
        self.needs_reopening = true;
        let replacement = opened.inspect_err(|error| self.unreadable = Some(describe_error(error)))?;
        if let Some(table) =
            Arc::make_mut(&mut self.runs).iter_mut().flatten().find(|table| table.file.id() == id)
        {
            *table = replacement;
        }
        Ok(())
    }

    /// Fails if `is_read` is true for a range of `family` whose loss the store has not been told of.
    fn check_readable(
        &self,
        family: ColumnFamily,
        is_read: impl Fn(&KeyRange) -> bool,
    ) -> Result<(), ReadError> {
        if let Some(reason) = &self.unreadable {
            return Err(ReadError::Io { family, reason: reason.clone() });
        }
        if self.unreported.ranges_of(family).any(is_read) {
            return Err(ReadError::Salvaging { family, reason: "a corrupt block was dropped".to_owned() });
        }
        Ok(())
    }

    fn expect_replacement(&mut self, losses: &LossReport) {
        self.unreported.append(losses.clone());
        self.needs_reopening = true;
    }
}

impl fmt::Debug for SsTables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SsTables").field("root", &self.opener.root).finish_non_exhaustive()
    }
}

/// Returns the runs of `tree`. A file that is among `known` keeps its handle.
fn runs_of(tree: &AnyTree, opener: &FileOpener, known: &[Run]) -> Arc<[Run]> {
    let known = BTreeMap::from_iter(known.iter().flatten().map(|table| (table.file.id(), table)));
    let open = |file: &lsm_tree::Table| match known.get(&file.id()) {
        Some(&table) => table.clone(),
        None => SsTable::new(opener, opener.handle(tree.id(), file.clone())),
    };
    tree.current_version()
        .iter_levels()
        .flat_map(|level| level.iter())
        .map(|run| run.iter().map(open).collect())
        .collect()
}

fn with_block_reads(mut statistics: EngineStatistics, reads: &Metrics) -> EngineStatistics {
    statistics.block_cache_hits += reads.block_load_cached_count() as u64;
    statistics.block_cache_misses += reads.block_load_io_count() as u64;
    statistics
}

/// Returns the library's form of a record, or of a deletion marker for `None`.
fn internal_value(key: Vec<u8>, seqno: SeqNo, record: Option<Bytes>) -> InternalValue {
    match record {
        Some(record) => InternalValue::from_components(key, record, seqno, ValueType::Value),
        None => InternalValue::new_tombstone(key, seqno),
    }
}

/// The key in the LSM tree for a key of a column family.
fn prefixed_key(family: ColumnFamily, key: &[u8]) -> Vec<u8> {
    [&[family.number()], key].concat()
}

/// The LSM tree's key range for a key range of one column family.
fn within_tree(family: ColumnFamily, keys: &KeyRange) -> KeyRange {
    let to = keys.to.as_ref().map_or_else(|| vec![family.number() + 1], |to| prefixed_key(family, to));
    KeyRange { from: prefixed_key(family, &keys.from).into(), to: Some(to.into()) }
}

/// Splits a range of the LSM tree's keys into one range for each column family that it overlaps.
pub(super) fn split_by_family(range: &KeyRange) -> impl Iterator<Item = LostRange> {
    ColumnFamily::ALL.into_iter().filter_map(|family| {
        let KeyRange { from, to } = range.intersection(&KeyRange::prefixed(&[family.number()]))?;
        let to = to.filter(|to| to[0] == family.number()).map(|to| to.slice(1..));
        Some(LostRange { family, keys: KeyRange { from: from.slice(1..), to } })
    })
}

fn read_error(family: ColumnFamily, error: &lsm_tree::Error) -> ReadError {
    let reason = describe_error(error);
    if is_corruption(error) {
        ReadError::Salvaging { family, reason }
    } else {
        ReadError::Io { family, reason }
    }
}

/// True if the error means that a file is corrupt, truncated or missing.
pub(super) fn is_corruption(error: &lsm_tree::Error) -> bool {
    !matches!(error, lsm_tree::Error::Io(error) if !is_io_corruption(error))
}

/// Describes an `lsm-tree` error for an operator. The library's own messages are `Debug` output.
pub(super) fn describe_error(error: &lsm_tree::Error) -> String {
    use lsm_tree::Error;
    match error {
        Error::Io(error) => return error.to_string(),
        Error::ChecksumMismatch { .. } => "block checksum mismatch",
        Error::Decompress(_) => "cannot decompress a block",
        Error::InvalidVersion(_) => "unsupported SSTable format version",
        Error::Unrecoverable => "SSTable files are missing or corrupt",
        other => {
            tracing::debug!(?other, "SSTable operation failed");
            "cannot decode the SSTable files"
        }
    }
    .to_owned()
}

/// The total length of the live files. The library's own figure leaves out their indexes and filters.
fn file_bytes(tree: &AnyTree) -> u64 {
    let length = |file: &lsm_tree::Table| file.path.metadata().map_or(0, |metadata| metadata.len());
    tree.current_version().iter_tables().map(length).sum()
}

/// True if an I/O error means that a file is missing, truncated or invalid, rather than temporarily
/// inaccessible.
fn is_io_corruption(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof | ErrorKind::InvalidData)
}

/// True if the device or the file system cannot return the stored bytes. Other errors, such as a lack of file
/// descriptors, memory or permission, say nothing about the data.
fn is_media_error(error: &io::Error) -> bool {
    match Errno::from_io_error(error) {
        Some(Errno::IO | Errno::BADMSG) => true,
        #[cfg(target_os = "linux")]
        Some(Errno::UCLEAN) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests;
