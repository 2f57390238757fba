//! The storage engine interface: ordered column families, atomic write batches, and commits that become
//! durable in order.
//!
//! An engine does not interpret keys or records.

mod background;
mod commit;
mod device;
mod directory;
mod disk;
mod erasure;
#[cfg(test)]
mod faulty_disk;
mod files;
mod garbage_collector;
mod intercepted;
mod losses;
mod memory;
mod memtable;
mod mirror;
mod reader;
mod scan;
mod simulated;
mod sstables;
mod wal;
mod writer;

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
pub use commit::{Commit, CommitError};
pub use directory::{EngineOpenError, RESTORED_FILE};
pub use disk::{DiskEngine, DiskOptions, Durability, ReplayedDirectory};
pub use erasure::ErasureStatus;
#[cfg(test)]
pub(crate) use faulty_disk::{FaultyDisk, InjectedFault};
pub use intercepted::{EngineInterceptor, InterceptedEngine};
pub use losses::{KeyRange, LossReport, LostRange};
pub use memory::MemoryEngine;
pub use reader::{DiskReader, EngineRead, ReadKind};
pub use scan::{RecordPage, ScanLimit, ScanPage};
use serde::{Deserialize, Serialize};
pub use simulated::{CorruptedRecords, CorruptionKind, FileKind, IoFault, SimulatedDisk};
use smallvec::SmallVec;
#[cfg(test)]
pub(crate) use wal::batch_end_offsets;
pub use writer::WalAppender;

use crate::key::BucketId;

/// The column families of an engine. Each is an ordered map from byte keys to byte records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ColumnFamily {
    /// Key states, ordered by bucket, ring position and key.
    Keys,
    /// Hints for unreachable primaries, ordered by target node and then as in `Keys`.
    Hints,
    /// Replica clocks, ordered by replica group and actor.
    Clocks,
    /// The data directory's identity and named metadata.
    Meta,
    /// The digests of Merkle leaves, ordered by replica group and ring position. They can be rebuilt from
    /// `Keys`.
    LeafDigests,
    /// Dirty marks: the Merkle leaves that changed since their digests were checkpointed.
    DirtyLeaves,
    /// The acceptor state of registers, ordered by replica group, bucket and key, and each group's garbage
    /// collection watermark.
    Registers,
    /// The registers that hold no value, each with the time since which it has held none.
    RegisterTombstones,
    /// The keys and registers that have a value, ordered by bucket and key. The index can be rebuilt from
    /// `Keys` and `Registers`.
    Index,
    /// The change logs: recently changed keys, ordered by bucket and then newest first.
    ChangeLog,
}

impl ColumnFamily {
    /// All column families, in order of their numbers.
    pub const ALL: [Self; 10] = [
        Self::Keys,
        Self::Hints,
        Self::Clocks,
        Self::Meta,
        Self::LeafDigests,
        Self::DirtyLeaves,
        Self::Registers,
        Self::RegisterTombstones,
        Self::Index,
        Self::ChangeLog,
    ];

    /// The column family's name in messages and reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Keys => "keys",
            Self::Hints => "hints",
            Self::Clocks => "clocks",
            Self::Meta => "meta",
            Self::LeafDigests => "sums",
            Self::DirtyLeaves => "marks",
            Self::Registers => "registers",
            Self::RegisterTombstones => "absences",
            Self::Index => "index",
            Self::ChangeLog => "journal",
        }
    }

    /// The column family's number in checksums and keys on disk, which is also its index in
    /// [`ColumnFamily::ALL`].
    pub(crate) const fn number(self) -> u8 {
        match self {
            Self::Keys => 0,
            Self::Hints => 1,
            Self::Clocks => 2,
            Self::Meta => 3,
            Self::LeafDigests => 4,
            Self::DirtyLeaves => 5,
            Self::Registers => 6,
            Self::RegisterTombstones => 7,
            Self::Index => 8,
            Self::ChangeLog => 9,
        }
    }

    pub(crate) fn index(self) -> usize {
        usize::from(self.number())
    }

    /// True for a record that ordinary overwrites of keys create and remove all the time. Its removal does not mean
    /// that the store has become smaller.
    fn is_bookkeeping(self, key: &[u8]) -> bool {
        match self {
            Self::Keys | Self::Hints | Self::Registers | Self::RegisterTombstones => false,
            Self::Index => key.starts_with(&BucketId::RESERVED.0.to_be_bytes()),
            Self::Clocks | Self::Meta | Self::LeafDigests | Self::DirtyLeaves | Self::ChangeLog => true,
        }
    }

    /// True if the records contain the values of clients.
    const fn has_values(self) -> bool {
        matches!(self, Self::Keys | Self::Hints | Self::Registers)
    }

    /// How a change to this column family is restored if the WAL loses it.
    pub(crate) const fn recovery_source(self) -> RecoverySource {
        match self {
            Self::Meta => RecoverySource::SyncLog,
            Self::Registers => RecoverySource::Acceptors,
            Self::Keys | Self::Clocks => RecoverySource::AntiEntropy,
            Self::Hints
            | Self::LeafDigests
            | Self::DirtyLeaves
            | Self::RegisterTombstones
            | Self::Index
            | Self::ChangeLog => RecoverySource::Rebuild,
        }
    }
}

/// The source from which recovery restores a change that the WAL has lost.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RecoverySource {
    /// The sync log holds a second copy of the change.
    SyncLog,
    /// The sync log holds the key, and the other acceptors hold the value.
    Acceptors,
    /// The key is unknown. Anti-entropy copies the change from the other replicas.
    AntiEntropy,
    /// The key is unknown. The whole column family is rebuilt or counted again locally.
    Rebuild,
}

/// An ordered key-value storage engine, on which a [`Store`](crate::Store) keeps its records.
///
/// Every engine keeps this contract, which `engine::tests` checks:
/// - A batch is atomic across all column families, even if the process crashes.
/// - A read that follows `commit` sees the batch, whether or not its `Commit` has resolved. Callers may
///   therefore read, modify and commit without waiting for the disk.
/// - Batches become durable in the order in which they were submitted. After one fails, the engine is
///   poisoned: it rejects every later read and write, so that no batch survives an earlier one that was lost.
pub trait Engine: Send + Sync + Debug {
    /// Returns the record at `key`, or `None` if there is none.
    ///
    /// # Errors
    /// See [`ReadError`].
    fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>, ReadError>;

    /// Returns records in key order until `limit` is reached, from `from` (inclusive) to `to` (exclusive;
    /// `None` means the end of the column family). The page ends sooner, and may be empty, if the engine
    /// had to skip many removed records. The time of one call is therefore bounded.
    ///
    /// # Errors
    /// See [`ReadError`].
    fn scan_page(
        &self,
        family: ColumnFamily,
        from: &[u8],
        to: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<ScanPage, ReadError>;

    /// Like [`scan_page`](Self::scan_page), but gives up soon if the disk is slow, because one page may need
    /// hundreds of disk reads. The [reader](Self::reader) then knows that scans are slow.
    ///
    /// # Errors
    /// [`ReadError::WouldBlock`] if the scan has given up. See [`ReadError`] for the other errors.
    fn try_scan_page(
        &self,
        family: ColumnFamily,
        from: &[u8],
        to: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<ScanPage, ReadError> {
        self.scan_page(family, from, to, limit)
    }

    /// Like [`scan_page`](Self::scan_page), but returns up to `records` records whatever their size, and
    /// however many removed records lie between them.
    ///
    /// # Errors
    /// See [`ReadError`].
    fn scan(
        &self,
        family: ColumnFamily,
        from: &[u8],
        to: Option<&[u8]>,
        records: usize,
    ) -> Result<RecordPage, ReadError> {
        scan::join_pages(from, records, |from, limit| self.scan_page(family, from, to, limit))
    }

    /// Returns the interface for prefetching, or `None` if reads never wait for a disk.
    fn reader(&self) -> Option<&dyn DiskReader> {
        None
    }

    /// Admission control: checks whether the engine accepts another batch now.
    ///
    /// Callers must check before they change any state that depends on the batch. `commit` itself applies no
    /// backpressure, so that a change is never rejected halfway. The write queue is bounded only if every
    /// caller checks.
    ///
    /// # Errors
    /// See [`AdmissionError`].
    fn admit(&self) -> Result<(), AdmissionError>;

    /// Submits a batch. The returned future resolves when this batch and all earlier ones are durable as
    /// configured; it may be dropped. An empty batch is a barrier: it resolves when all earlier batches have.
    fn commit(&self, batch: WriteBatch) -> Commit;

    /// True if the engine has found corruption since the last call of [`take_losses`](Self::take_losses).
    fn has_new_losses(&self) -> bool {
        false
    }

    /// Returns all corruption that the engine has found, in this process or an earlier one, and was not told
    /// to forget.
    ///
    /// Reads in a newly lost range fail with [`ReadError::Salvaging`] until this call, and succeed after it.
    /// The caller must therefore stop relying on the lost ranges before it reads again.
    fn take_losses(&self) -> LossReport {
        LossReport::default()
    }

    /// Forgets `handled`, a result of [`take_losses`](Self::take_losses) whose consequences the caller has
    /// made durable.
    fn forget_losses(&self, _handled: &LossReport) {}

    /// Salvages the data at which a read last failed with [`ReadError::Salvaging`], and blocks until that is
    /// done. The engine otherwise does it in the background.
    ///
    /// # Errors
    /// [`ReadError::Io`] if the disk cannot be read or has no space for the salvaged file.
    fn salvage(&self) -> Result<(), ReadError> {
        Ok(())
    }

    /// Lets the engine verify about `bytes` more of its files in the background, and salvage the corrupt
    /// ones.
    fn scrub(&self, _bytes: u64) {}

    /// Starts to remove from all files the key states, hints and votes that earlier batches have overwritten or deleted. The
    /// work runs in the background, and replaces any unfinished erasure.
    fn start_erasure(&self) {}

    /// The state of the latest [erasure](Self::start_erasure) since the engine was opened.
    fn erasure_status(&self) -> ErasureStatus {
        ErasureStatus::Finished
    }

    /// Starts to release memory that the engine holds only for performance.
    fn release_memory(&self) {}

    /// The durability level at which commits resolve. `None` for an engine that cannot lose power, such as one without a disk.
    fn durability(&self) -> Option<Durability> {
        None
    }

    /// The engine's activity since it was opened. All counts are 0 for an engine without a disk.
    fn statistics(&self) -> EngineStatistics {
        EngineStatistics::default()
    }

    /// Registers the observer of all later syncs of the WAL. Only the first call has an effect. An engine without a
    /// disk never calls the observer.
    fn on_sync(&self, _observer: SyncObserver) {}

    /// Reports whether commits make progress. Call this every few seconds: a stall is detected by comparing
    /// calls.
    fn health(&self) -> EngineHealth;

    /// Writes and syncs all submitted batches, regardless of the configured durability, and stops the engine.
    /// Blocks. A second call does nothing.
    ///
    /// # Errors
    /// See [`CloseError`].
    fn close(&self) -> Result<(), CloseError>;
}

/// Receives the duration of each sync of the WAL, whether or not the sync has succeeded. Commits wait for the call.
#[derive(Clone)]
pub struct SyncObserver(pub Arc<dyn Fn(Duration) + Send + Sync>);

impl Debug for SyncObserver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SyncObserver").finish_non_exhaustive()
    }
}

/// The activity and the shape of an engine's LSM tree.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EngineStatistics {
    /// The SSTable blocks that reads have found in the block cache.
    pub block_cache_hits: u64,
    /// The SSTable blocks that reads have loaded from files.
    pub block_cache_misses: u64,
    /// The memtable flushes that have finished.
    pub flushes: u64,
    /// The compactions that have finished, including the rewrites of single files.
    pub compactions: u64,
    /// The current number of SSTables in level 0. A read of a key checks each of them.
    pub level0_files: u64,
    /// The current size of all SSTables, in bytes.
    pub sstable_bytes: u64,
    /// An estimate of the part of `sstable_bytes` that holds deleted and overwritten records.
    pub reclaimable_bytes: u64,
    /// The free space of the data directory's disk, in bytes. `None` if there is no disk, or if the system does not report it.
    pub free_bytes: Option<u64>,
}

/// All records of [`ColumnFamily::Meta`], by key.
type Metadata = BTreeMap<Bytes, Bytes>;

/// An encoded key within a column family. A short key is stored inline, so it needs no allocation and is
/// compared without following a pointer.
pub(crate) type RawKey = SmallVec<u8, 40>;

/// A set of changes that is applied atomically.
#[derive(Debug, Clone, Default)]
pub struct WriteBatch {
    changes: SmallVec<BatchEntry, 2>,
    sync: bool,
    is_metadata_expendable: bool,
}

/// One change of a batch: a record to write, or `None` to delete the key.
#[derive(Debug, Clone)]
struct BatchEntry {
    family: ColumnFamily,
    key: RawKey,
    record: Option<Bytes>,
}

impl WriteBatch {
    /// Writes `record` at `key`, replacing any existing record.
    pub fn put(&mut self, family: ColumnFamily, key: impl AsRef<[u8]>, record: impl Into<Bytes>) {
        self.changes.push(BatchEntry {
            family,
            key: RawKey::from(key.as_ref()),
            record: Some(record.into()),
        });
    }

    /// Deletes the record at `key`, if there is one.
    pub fn remove(&mut self, family: ColumnFamily, key: impl AsRef<[u8]>) {
        self.changes.push(BatchEntry { family, key: RawKey::from(key.as_ref()), record: None });
    }

    /// Requests a sync, so that this batch survives a power loss regardless of the configured durability. The
    /// disk engine syncs every batch that changes [`ColumnFamily::Meta`], unless that change is
    /// [expendable](Self::with_expendable_metadata).
    #[must_use]
    pub const fn synced(mut self) -> Self {
        self.sync = true;
        self
    }

    /// Makes the batch's changes of [`ColumnFamily::Meta`] only as durable as a key. They cause no sync and get no second
    /// copy, so a power loss or a corrupt log can bring back the earlier records.
    #[must_use]
    pub const fn with_expendable_metadata(mut self) -> Self {
        self.is_metadata_expendable = true;
        self
    }

    /// True if the batch requests a sync.
    #[must_use]
    pub const fn is_synced(&self) -> bool {
        self.sync
    }

    /// The changes in order: the column family, the key, and the record to write or `None` for a deletion.
    pub fn changes(&self) -> impl Iterator<Item = (ColumnFamily, &[u8], Option<&Bytes>)> {
        self.changes.iter().map(|change| (change.family, &change.key[..], change.record.as_ref()))
    }

    /// True if the batch changes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }
}

/// The reason why a read failed. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The record does not match its checksum. It is lost on this node, but other replicas have it.
    #[error("corrupt data in table {}: {reason}", .family.name())]
    Corrupt {
        /// The column family that was read.
        family: ColumnFamily,
        /// A description of the corruption.
        reason: String,
    },
    /// The read met a corrupt file, which the engine is salvaging. Try again in a few seconds, or at another
    /// replica.
    #[error("table {} is temporarily unavailable during recovery from corruption ({reason})", .family.name())]
    Salvaging {
        /// The column family that was read.
        family: ColumnFamily,
        /// The kind of corruption.
        reason: String,
    },
    /// The operating system returned a read error. A retry may succeed; if not, an operator must check the
    /// disk.
    #[error("cannot read table {}: {reason}", .family.name())]
    Io {
        /// The column family that was read.
        family: ColumnFamily,
        /// The operating system's error message.
        reason: String,
    },
    /// The read would wait for a slow disk. This error occurs only within [`ReadAttempts`](crate::ReadAttempts), which
    /// reports the read to prefetch.
    #[error("the read would wait for the disk")]
    WouldBlock,
    /// The engine was closed or poisoned; see [`AdmissionError`].
    #[error(transparent)]
    Rejected(#[from] AdmissionError),
}

/// The reason why the engine accepts no batch now. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AdmissionError {
    /// Backpressure: the write queue and the memtables are at their memory limit. Retry later, or at another
    /// replica.
    #[error("the disk is overloaded: too many writes are queued")]
    Busy,
    /// The disk's free space is below the reserve that the engine keeps for its own writes. Reads continue,
    /// and writes resume as soon as there is space. A batch that only deletes records may still be committed.
    #[error(
        "the disk of {} is full: {} MiB free, {} MiB needed; the node is read-only until space is freed",
        .directory.display(), .free >> 20, .needed.div_ceil(1 << 20)
    )]
    NoSpace {
        /// The data directory.
        directory: Arc<Path>,
        /// The free space at the last check, in bytes.
        free: u64,
        /// The free space that is needed before writes resume, in bytes.
        needed: u64,
    },
    /// Writes are pending, and the disk has completed none for a second or more. Reads continue, and writes
    /// resume as soon as the disk responds.
    #[error("the disk of {} is stalled; the node is read-only until the disk responds", .directory.display())]
    Stalled {
        /// The data directory.
        directory: Arc<Path>,
    },
    /// An earlier commit failed. The process must stop; a restart recovers the state that is really on disk.
    #[error("the store is unavailable until the node restarts, because a disk write failed")]
    Poisoned,
    /// The engine was closed.
    #[error("the store is closed")]
    Closed,
}

/// The health of an engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EngineHealth {
    /// Commits make progress.
    Healthy,
    /// The disk is full, and no write is admitted until there is space. No data is lost; see
    /// [`AdmissionError::NoSpace`].
    NoSpace {
        /// A message for the operator: the data directory, the free space and the space needed.
        reason: String,
    },
    /// Commits are pending, and none has finished within the configured stall timeout. The engine may never
    /// recover. The process should report the stall and exit, because a silent hang is worse than a crash.
    Stalled {
        /// The number of submitted batches that have not finished.
        waiting: usize,
        /// The time without progress, measured on the caller's clock.
        stalled_for: Duration,
    },
    /// A commit failed; see [`AdmissionError::Poisoned`].
    Poisoned {
        /// The error message of the failed commit.
        reason: String,
    },
}

/// The reason why closing an engine failed. The process should exit in either case.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CloseError {
    /// A commit failed, now or earlier. Unacknowledged writes may be lost.
    #[error("some writes were not persisted: {reason}")]
    Poisoned {
        /// The error message of the failed commit.
        reason: String,
    },
    /// The writer thread or a prefetch made no progress in time, and was abandoned. Unacknowledged writes
    /// may be lost, and the data directory stays locked until the process exits.
    #[error("the storage engine did not close within {timeout:?}")]
    Stalled {
        /// The time for which the engine has waited.
        timeout: Duration,
    },
}

#[cfg(test)]
mod tests;
