//! Opens the library's tree, and single files outside that tree. All of them share one block cache. The SSTables share
//! one limit on file descriptors, and an outline is open only while one of its blocks is loaded.

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use lsm_tree::config::{CompressionPolicy, PinningPolicy};
use lsm_tree::{
    AbstractTree, AnyTree, Cache, Checksum, Config, DescriptorTable, Metrics, SequenceNumberCounter, Table,
    TreeId,
};

use super::DATABASE;
use super::file::{COMPRESSION, has_corrupt_footer};

/// The most SSTables that are kept open.
const DESCRIPTORS_MAX: usize = 384;

/// Opens the files of one data directory.
pub(super) struct FileOpener {
    pub(super) root: PathBuf,
    cache: Arc<Cache>,
    descriptors: Arc<DescriptorTable>,
    /// A table without capacity, for the outlines. The block cache answers most of their reads.
    no_descriptors: Arc<DescriptorTable>,
    /// The caches identify a file by the id of its tree and its own id. Each single file gets a tree id of its own,
    /// counting down, because the library counts up.
    next_tree_id: AtomicU64,
    /// The block reads of the single files.
    pub(super) metrics: Arc<Metrics>,
}

/// A file whose descriptor is closed with this handle, so that a replaced file frees its space at once.
pub(super) struct FileHandle {
    table: Table,
    tree_id: TreeId,
    descriptors: Arc<DescriptorTable>,
}

impl FileOpener {
    pub(super) fn new(root: &Path, cache_bytes: u64) -> Self {
        Self {
            root: root.to_owned(),
            cache: Arc::new(Cache::with_capacity_bytes(cache_bytes)),
            descriptors: Arc::new(DescriptorTable::new(DESCRIPTORS_MAX)),
            no_descriptors: Arc::new(DescriptorTable::new(0)),
            next_tree_id: TreeId::MAX.into(),
            metrics: Arc::default(),
        }
    }

    pub(super) fn open_tree(&self) -> lsm_tree::Result<AnyTree> {
        let seqno = SequenceNumberCounter::default();
        let visible = SequenceNumberCounter::default();
        let tree = Config::new(self.root.join(DATABASE), seqno.clone(), visible.clone())
            .use_cache(self.cache.clone())
            .use_descriptor_table(Some(self.descriptors.clone()))
            .data_block_compression_policy(CompressionPolicy::all(COMPRESSION))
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

    /// Opens a single SSTable. The library only stores `checksum`.
    pub(super) fn open_sstable(&self, path: PathBuf, checksum: Checksum) -> lsm_tree::Result<FileHandle> {
        self.open_file(path, checksum, &self.descriptors)
    }

    /// Like [`open_sstable`](Self::open_sstable), but the handle keeps no file descriptor.
    pub(super) fn open_outline(&self, path: PathBuf, checksum: Checksum) -> lsm_tree::Result<FileHandle> {
        self.open_file(path, checksum, &self.no_descriptors)
    }

    fn open_file(
        &self,
        path: PathBuf,
        checksum: Checksum,
        descriptors: &Arc<DescriptorTable>,
    ) -> lsm_tree::Result<FileHandle> {
        if has_corrupt_footer(&path)? {
            return Err(lsm_tree::Error::InvalidTrailer);
        }
        let tree_id = self.next_tree_id.fetch_sub(1, Relaxed);
        let [pins_filter, pins_index] = [false; 2];
        let table = Table::recover(
            path,
            checksum,
            0,
            tree_id,
            self.cache.clone(),
            Some(descriptors.clone()),
            pins_filter,
            pins_index,
            self.metrics.clone(),
        )?;
        Ok(FileHandle { table, tree_id, descriptors: descriptors.clone() })
    }

    /// Returns a handle for a file of the library's tree.
    pub(super) fn handle(&self, tree_id: TreeId, table: Table) -> FileHandle {
        FileHandle { table, tree_id, descriptors: self.descriptors.clone() }
    }
}

impl Deref for FileHandle {
    type Target = Table;

    fn deref(&self) -> &Table {
        &self.table
    }
}

impl Drop for FileHandle {
    fn drop(&mut self) {
        self.descriptors.remove_for_table(&(self.tree_id, self.table.id()).into());
    }
}
