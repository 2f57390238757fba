//! The SSTables: one tree of the library `lsm-tree`, which leaves the write-ahead log to its user.
//!
//! This module implements the memtable flush and leveled compaction of a log-structured merge tree (O'Neil,
//! Cheng, Gawlick and O'Neil, *The Log-Structured Merge-Tree (LSM-Tree)*, 1996).
//!
//! Each key in the tree begins with the number of its column family. One further key holds the number of the
//! last batch that was flushed. A flush adds a whole memtable atomically, so the SSTables always hold the
//! state after some batch, apart from the ranges that [`salvage`] reports as lost.

mod catalog;
mod file;
mod salvage;

pub(super) use file::intact_blocks;
pub(super) use salvage::{CATALOG, DATABASE, LOSSES};

use super::losses::{KeyRange, LossReport, LostRange};
use super::memtable::Memtable;
use super::{ColumnFamily, EngineStatistics, ReadError};
use bytes::Bytes;
use lsm_tree::compaction::Leveled;
use lsm_tree::config::{CompressionPolicy, PinningPolicy};
use lsm_tree::{
    AbstractTree, AnyTree, Cache, Config, Guard, InternalValue, SeqNo, SequenceNumberCounter, ValueType,
};
use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use salvage::{SalvagedFile, SsTableInventory};
use std::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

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
    root: PathBuf,
    cache_bytes: u64,
    /// Shared by flushes and compactions, and held exclusively by salvage.
    maintenance: RwLock<()>,
    inventory: Mutex<SsTableInventory>,
    current: RwLock<CurrentTree>,
    flushes: AtomicU64,
    compactions: AtomicU64,
    /// The result of [`file_bytes`] after the last change of the files.
    bytes: AtomicU64,
}

/// The state that reads depend on.
struct CurrentTree {
    tree: AnyTree,
    /// The losses that the store has not been told of. Reads in their ranges fail.
    unreported: LossReport,
    /// True if salvage has replaced a file since the tree was opened.
    needs_reopening: bool,
}

impl SsTables {
    /// Opens the SSTables in the data directory `root`, creating them if there are none. `cache_bytes` is the
    /// size of the block cache.
    pub(super) fn open(root: &Path, cache_bytes: u64) -> lsm_tree::Result<Self> {
        let (inventory, tree) = SsTableInventory::open(root, cache_bytes)?;
        Ok(Self {
            bytes: file_bytes(&tree).into(),
            root: root.to_owned(),
            cache_bytes,
            maintenance: RwLock::new(()),
            inventory: Mutex::new(inventory),
            current: RwLock::new(CurrentTree {
                tree,
                unreported: LossReport::default(),
                needs_reopening: false,
            }),
            flushes: AtomicU64::new(0),
            compactions: AtomicU64::new(0),
        })
    }

    /// The number of the last batch that was flushed, or 0 if none was.
    pub(super) fn last_batch(&self) -> Result<u64, ReadError> {
        let stored = self
            .tree()
            .get(LAST_BATCH, SeqNo::MAX)
            .map_err(|error| read_error(ColumnFamily::Meta, &error))?;
        let stored = stored.and_then(|number| number.as_ref().try_into().ok()).map_or(0, u64::from_le_bytes);
        // Either copy of the number may be behind: the tree's after salvage, the catalog's after a crash.
        let mut inventory = self.inventory.lock();
        inventory.advance(stored);
        Ok(inventory.last_batch())
    }

    pub(super) fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let current = self.current.read();
        current.check_readable(family, |lost| lost.contains(key))?;
        let record = current.tree.get(prefixed_key(family, key), SeqNo::MAX);
        Ok(record.map_err(|error| read_error(family, &error))?.map(Bytes::from))
    }

    /// The records of `family` in `keys`, in key order. The caller must stop at the first error.
    pub(super) fn range(
        &self,
        family: ColumnFamily,
        keys: &KeyRange,
    ) -> Result<impl Iterator<Item = Result<(Bytes, Bytes), ReadError>> + use<>, ReadError> {
        let current = self.current.read();
        current.check_readable(family, |lost| lost.overlaps(keys))?;
        let KeyRange { from, to } = within_tree(family, keys);
        let to = to.unwrap_or_default().max(from.clone());
        Ok(current.tree.range(from..to, SeqNo::MAX, None).map(move |entry| match entry.into_inner() {
            Ok((tree_key, record)) => Ok((Bytes::from(tree_key).slice(1..), Bytes::from(record))),
            Err(error) => Err(read_error(family, &error)),
        }))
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
            let entry = |key, record: Option<Bytes>| match record {
                Some(record) => InternalValue::from_components(key, record, seqno, ValueType::Value),
                None => InternalValue::new_tombstone(key, seqno),
            };
            let entries = records
                .into_iter()
                .map(|(family, key, record)| entry(prefixed_key(family, key.as_ref()), record))
                .chain([entry(LAST_BATCH.to_vec(), Some(last_batch.to_le_bytes().to_vec().into()))]);
            if let Some((files, _no_blob_files)) = tree.flush_to_tables(entries.map(Ok))? {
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
        self.change(|tree| {
            let shape =
                || (Vec::from_iter((0..7).map(|level| tree.level_table_count(level))), tree.disk_space());
            let before = shape();
            tree.compact(strategy, NO_SNAPSHOT)?;
            let has_compacted = before != shape();
            self.compactions.fetch_add(has_compacted.into(), Relaxed);
            Ok(has_compacted)
        })
    }

    /// Runs a major compaction: rewrites all files without deleted and overwritten records. The old and the
    /// new files are both on disk until it ends.
    pub(super) fn major_compact(&self) -> lsm_tree::Result<()> {
        self.change(|tree| tree.major_compact(FILE_BYTES, NO_SNAPSHOT))?;
        self.compactions.fetch_add(1, Relaxed);
        Ok(())
    }

    /// Runs `change`, which may add and remove files, and then updates the catalog.
    fn change<T>(&self, change: impl FnOnce(&AnyTree) -> lsm_tree::Result<T>) -> lsm_tree::Result<T> {
        let _shared = self.maintenance.read();
        let tree = self.tree();
        let version = tree.current_version().id();
        let result = change(&tree)?;
        if tree.current_version().id() != version {
            self.record_files(&tree)?;
        }
        Ok(result)
    }

    /// Updates the catalog and the total size after the files of `tree` have changed.
    fn record_files(&self, tree: &AnyTree) -> io::Result<()> {
        let mut inventory = self.inventory.lock();
        self.bytes.store(file_bytes(tree), Relaxed);
        inventory.update_catalog(tree)
    }

    /// Verifies the files that may contain keys of `suspect`, and salvages the corrupt ones. `None` means all
    /// files.
    pub(super) fn salvage(&self, suspect: Option<&LostRange>) -> lsm_tree::Result<()> {
        let keys = suspect.map_or(KeyRange::ALL, |suspect| within_tree(suspect.family, &suspect.keys));
        let files = self.inventory.lock().files_within(&keys);
        files.iter().try_for_each(|file| self.verify_file(file.id).map(drop))?;
        self.reopen_if_needed(&self.maintenance.write())
    }

    /// Verifies the first file whose id is `from` or higher, and salvages it if it is corrupt. Returns the
    /// file's id and its length in bytes, or `None` if there is no such file.
    pub(super) fn verify_file(&self, from: u64) -> lsm_tree::Result<Option<(u64, u64)>> {
        let next_file = || self.inventory.lock().file_from(from);
        let Some(file) = next_file() else { return Ok(None) };
        // Reading an intact file does not hold up flushes.
        let path = salvage::path_of(&self.root, &file);
        if !file.matches(&path).inspect_err(|error| self.report_unreadable(file.id, error))? {
            let exclusive = self.maintenance.write();
            // A compaction may have removed the file in the meantime.
            self.inventory.lock().update_catalog(&self.tree())?;
            if let Some(file) = next_file()
                && let Some(replacement) = SalvagedFile::prepare(&self.root, &file)?
            {
                let mut inventory = self.inventory.lock();
                self.current.write().expect_replacement(&replacement.losses);
                inventory.replace(replacement)?;
            }
            self.reopen_if_needed(&exclusive)?;
        }
        Ok(Some((file.id, std::fs::metadata(path).map_or(0, |metadata| metadata.len()))))
    }

    /// Reports a file that the system cannot read. The file is kept, because the error may be temporary.
    fn report_unreadable(&self, id: u64, error: &io::Error) {
        let mut losses = LossReport::default();
        losses.report(format!("cannot read SSTable {id}: {error}"));
        let mut inventory = self.inventory.lock();
        self.current.write().unreported.append(losses.clone());
        // The report claims no loss, so it need not reach a disk that is failing.
        inventory.add_losses(losses).ok();
    }

    fn reopen_if_needed(&self, _exclusive: &RwLockWriteGuard<'_, ()>) -> lsm_tree::Result<()> {
        if self.current.read().needs_reopening {
            let tree = open_tree(&self.root, self.cache_bytes)?;
            self.record_files(&tree)?;
            let mut current = self.current.write();
            current.tree = tree;
            current.needs_reopening = false;
        }
        Ok(())
    }

    /// Adds losses that were found outside the SSTables to the report, durably.
    pub(super) fn add_losses(&self, losses: LossReport) -> io::Result<()> {
        self.inventory.lock().add_losses(losses)
    }

    /// True if salvage has found corruption since the last call of [`take_losses`](Self::take_losses).
    pub(super) fn has_unreported_losses(&self) -> bool {
        !self.current.read().unreported.is_empty()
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
        self.tree().approximate_len()
    }

    pub(super) fn statistics(&self) -> EngineStatistics {
        let tree = self.tree();
        EngineStatistics {
            block_cache_hits: tree.metrics().block_load_cached_count() as u64,
            block_cache_misses: tree.metrics().block_load_io_count() as u64,
            flushes: self.flushes.load(Relaxed),
            compactions: self.compactions.load(Relaxed),
            level0_files: tree.level_table_count(0).unwrap_or(0) as u64,
            sstable_bytes: self.bytes(),
        }
    }

    fn tree(&self) -> AnyTree {
        self.current.read().tree.clone()
    }
}

impl CurrentTree {
    /// Fails if `is_read` is true for a range of `family` whose loss the store has not been told of.
    fn check_readable(
        &self,
        family: ColumnFamily,
        is_read: impl Fn(&KeyRange) -> bool,
    ) -> Result<(), ReadError> {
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
        f.debug_struct("SsTables").field("root", &self.root).finish_non_exhaustive()
    }
}

fn open_tree(root: &Path, cache_bytes: u64) -> lsm_tree::Result<AnyTree> {
    let seqno = SequenceNumberCounter::default();
    let visible = SequenceNumberCounter::default();
    let tree = Config::new(root.join(DATABASE), seqno.clone(), visible.clone())
        .use_cache(Arc::new(Cache::with_capacity_bytes(cache_bytes)))
        .data_block_compression_policy(CompressionPolicy::all(file::COMPRESSION))
        // A get checks the filter of every file in level 0, so those filters are whole and stay in memory.
        // Each takes less than 1 % of its memtable. The other filters and all indexes are partitioned, so
        // that their memory does not grow with the data. Pinning has no effect on a partitioned filter.
        .filter_block_partitioning_policy(PinningPolicy::new([false, true]))
        .filter_block_pinning_policy(PinningPolicy::all(true))
        .index_block_partitioning_policy(PinningPolicy::all(true))
        .open()?;
    let next = tree.get_highest_seqno().map_or(1, |highest| highest + 1);
    seqno.fetch_max(next);
    visible.fetch_max(next);
    Ok(tree)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn library_errors_have_readable_messages() {
        let failing = lsm_tree::Error::Io(io::Error::from(ErrorKind::PermissionDenied));
        assert_eq!(
            read_error(ColumnFamily::Keys, &failing).to_string(),
            "cannot read table keys: permission denied"
        );
        for error in [lsm_tree::Error::Unrecoverable, lsm_tree::Error::InvalidTrailer] {
            let message = describe_error(&error);
            assert!(!message.contains(&format!("{error:?}")), "{message}");
        }
    }

    #[test]
    fn statistics_match_the_files_and_the_reads() {
        let directory = tempfile::tempdir().unwrap();
        let sstables = SsTables::open(directory.path(), 1 << 20).unwrap();
        let bytes_on_disk = || -> u64 {
            let files = std::fs::read_dir(directory.path().join("db/tables")).unwrap();
            files.map(|file| file.unwrap().metadata().unwrap().len()).sum()
        };
        // The keys of all three runs interleave, and each run has many blocks.
        for run in 0..3_u32 {
            let record =
                |index: u32| (ColumnFamily::Keys, (3 * index + run).to_be_bytes(), Some(vec![0; 500].into()));
            sstables.add_run((0..100).map(record), run.into()).unwrap();
        }
        let flushed = sstables.statistics();
        assert_eq!((flushed.flushes, flushed.compactions, flushed.level0_files), (3, 0, 3));
        assert_eq!(flushed.sstable_bytes, bytes_on_disk());

        // The key is in the oldest run. The filters of the newer runs are in memory, so the get reads one
        // index block, which the catalog has cached, and one data block.
        let get = || {
            let before = sstables.statistics();
            sstables.get(ColumnFamily::Keys, &150_u32.to_be_bytes()).unwrap().unwrap();
            let after = sstables.statistics();
            (
                after.block_cache_hits - before.block_cache_hits,
                after.block_cache_misses - before.block_cache_misses,
            )
        };
        assert_eq!([get(), get()], [(1, 1), (2, 0)]);

        sstables.major_compact().unwrap();
        let compacted = sstables.statistics();
        assert_eq!((compacted.compactions, compacted.level0_files), (1, 0));
        assert_eq!(compacted.sstable_bytes, bytes_on_disk());
    }

    #[test]
    fn major_compaction_drops_deleted_records() {
        let directory = tempfile::tempdir().unwrap();
        let sstables = SsTables::open(directory.path(), 1 << 20).unwrap();
        for record in [Some(Bytes::from("record")), None] {
            sstables
                .add_run(
                    (0..1000_u32).map(|index| (ColumnFamily::Registers, index.to_be_bytes(), record.clone())),
                    1,
                )
                .unwrap();
        }
        sstables.major_compact().unwrap();
        assert_eq!(
            (
                sstables.approximate_len(),
                std::fs::read_dir(directory.path().join("db/tables")).unwrap().count()
            ),
            (1, 1)
        );
    }
}
