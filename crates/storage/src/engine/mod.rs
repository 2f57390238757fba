//! Owns the contract between the store and what it rests on: ordered tables, atomic batches, commits in order. Refuses
//! to know what the bytes mean.

mod background;
mod commit;
mod device;
mod directory;
mod disk;
#[cfg(test)]
mod faulty_disk;
mod files;
mod losses;
mod memory;
mod memtable;
mod mirror;
mod simulated;
mod sstables;
mod wal;
mod writer;

pub use commit::{Commit, CommitError};
pub use directory::EngineOpenError;
pub use disk::{DiskEngine, DiskOptions, Durability};
#[cfg(test)]
pub(crate) use faulty_disk::{FaultyDisk, InjectedFault};
pub use losses::{KeyRange, LossReport, LostRange};
pub use memory::MemoryEngine;
pub use simulated::{DamagedRecords, FileDamage, FileKind, IoFault, SimulatedDisk};
#[cfg(test)]
pub(crate) use wal::batch_end_offsets;
pub use writer::WalAppender;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The tables an engine keeps. Each maps byte keys to byte records in key order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ColumnFamily {
    /// Key states, by bucket, position and key.
    Keys,
    /// Key states parked for absent primaries, by target and then as in `Keys`.
    Hints,
    /// Replica clocks, by partition.
    Clocks,
    /// What the directory knows of itself: identity, notes.
    Meta,
    /// Sums of the trees' leaves, by tree and position. They can be made anew from `Keys`.
    LeafDigests,
    /// The leaves that were written to since their sums were saved.
    DirtyLeaves,
    /// Votes on registers, and what stands in for the forgotten ones, by tree, bucket and key.
    Registers,
    /// Those of the registers that hold no value, and since when.
    RegisterTombstones,
    /// The keys and registers that have a value, by bucket and key. It can be made anew from the tables above.
    Index,
    /// Which keys have changed lately, by bucket and with the newest first.
    ChangeLog,
}

impl ColumnFamily {
    /// Every table, in order.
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

    /// The table's name on disk.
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

    /// The table's number in checksums and keys on disk, which is also its index in [`ColumnFamily::ALL`].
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

    /// How a change to this table is restored if the WAL loses it.
    pub(crate) const fn recovery_source(self) -> RecoverySource {
        match self {
            Self::Meta => RecoverySource::SyncLog,
            Self::Registers => RecoverySource::Acceptors,
            Self::Keys
            | Self::Hints
            | Self::Clocks
            | Self::LeafDigests
            | Self::DirtyLeaves
            | Self::RegisterTombstones
            | Self::Index
            | Self::ChangeLog => RecoverySource::Repair,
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
    /// The key is unknown. The whole table is rebuilt locally or repaired from other replicas.
    Repair,
}

/// Where key states rest.
///
/// The contract every engine keeps, and `engine::tests` holds each against:
/// - A batch takes effect whole or not at all, over all tables, also when the process dies.
/// - A read that follows `commit` sees the batch, whether or not its `Commit` has resolved. Callers may therefore read,
///   modify and commit without waiting for the disk.
/// - Batches become durable in the order they were submitted. After one fails the engine is poisoned: it refuses every
///   later read and write, so that no batch can outlive an earlier one that was lost.
pub trait Engine: Send + Sync + Debug {
    /// The record at `key`.
    ///
    /// # Errors
    /// See [`ReadError`].
    fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>, ReadError>;

    /// Up to `limit` records in key order, from `from` on and below `to` (`None`: to the table's end). Fewer than
    /// `limit` means there are no more.
    ///
    /// # Errors
    /// See [`ReadError`].
    fn scan(
        &self,
        family: ColumnFamily,
        from: &[u8],
        to: Option<&[u8]>,
        limit: usize,
    ) -> Result<RecordPage, ReadError>;

    /// Whether the engine would take another batch now. Callers ask before they change anything on the strength of a
    /// batch to come: `commit` itself takes what it is given, so that a change once made is not refused half-way. The
    /// queue is bounded as long as every caller asks.
    ///
    /// # Errors
    /// See [`AdmissionError`].
    fn admit(&self) -> Result<(), AdmissionError>;

    /// Submits a batch. The returned future resolves when the batch, and with it every earlier one, is durable as
    /// configured; it may be dropped. An empty batch is a barrier: it resolves when all earlier ones have.
    fn commit(&self, batch: WriteBatch) -> Commit;

    /// True if the engine has found damage since the last call of [`take_losses`](Self::take_losses).
    fn has_new_losses(&self) -> bool {
        false
    }

    /// All damage that the engine has found, in this process or an earlier one, and was not told to forget.
    ///
    /// Reads in a newly lost range fail with [`ReadError::Salvaging`] until this call, and succeed after it. The caller
    /// must therefore stop relying on the lost ranges before it reads again.
    fn take_losses(&self) -> LossReport {
        LossReport::default()
    }

    /// Forgets `handled`, a result of [`take_losses`](Self::take_losses) whose consequences the caller has made durable.
    fn forget_losses(&self, _handled: &LossReport) {}

    /// Salvages the data at which a read last failed with [`ReadError::Salvaging`], and blocks until that is done. The
    /// engine otherwise does it in the background.
    ///
    /// # Errors
    /// [`ReadError::Io`] if the disk cannot be read or has no space for the salvaged file.
    fn salvage(&self) -> Result<(), ReadError> {
        Ok(())
    }

    /// Lets the engine verify about `bytes` more of its files in the background, and salvage the damaged ones.
    fn scrub(&self, _bytes: u64) {}

    /// Begins to give back the space of so many records that were removed, rather than leave that to later writes. False if it
    /// is not worth the work, or cannot be done now.
    fn reclaim(&self, _removed: u64) -> bool {
        true
    }

    /// Begins to give back memory that it keeps for the sake of speed.
    fn release_memory(&self) {}

    /// When a commit counts as done. `None` for an engine without a disk.
    fn durability(&self) -> Option<Durability> {
        None
    }

    /// Whether commits get through. To be asked every few seconds.
    fn health(&self) -> EngineHealth;

    /// Writes out all that was submitted, makes it durable whatever the configured durability, and stops. Blocks;
    /// calling it again does nothing.
    ///
    /// # Errors
    /// See [`CloseError`].
    fn close(&self) -> Result<(), CloseError>;
}

/// Records in key order.
pub type RecordPage = Vec<(Bytes, Bytes)>;

/// All records of [`ColumnFamily::Meta`], by key.
type Metadata = BTreeMap<Bytes, Bytes>;

/// A key of a table. A short one needs no memory of its own, and is compared without following a pointer.
pub(crate) type RawKey = SmallVec<[u8; 40]>;

/// Changes that take effect together.
#[derive(Debug, Clone, Default)]
pub struct WriteBatch {
    changes: SmallVec<[BatchEntry; 2]>,
    sync: bool,
}

/// One change of a batch: a record to write, or `None` to remove what is there.
#[derive(Debug, Clone)]
struct BatchEntry {
    family: ColumnFamily,
    key: RawKey,
    record: Option<Bytes>,
}

impl WriteBatch {
    /// Writes `record` at `key`, over what is there.
    pub fn put(&mut self, family: ColumnFamily, key: impl AsRef<[u8]>, record: impl Into<Bytes>) {
        self.changes.push(BatchEntry {
            family,
            key: RawKey::from_slice(key.as_ref()),
            record: Some(record.into()),
        });
    }

    /// Removes what is at `key`, if anything.
    pub fn remove(&mut self, family: ColumnFamily, key: impl AsRef<[u8]>) {
        self.changes.push(BatchEntry { family, key: RawKey::from_slice(key.as_ref()), record: None });
    }

    /// Asks that this batch survive a loss of power, whatever the engine's configured durability. The disk engine does
    /// that for every batch that changes [`ColumnFamily::Meta`].
    #[must_use]
    pub const fn synced(mut self) -> Self {
        self.sync = true;
        self
    }

    /// Whether that was asked.
    #[must_use]
    pub const fn is_synced(&self) -> bool {
        self.sync
    }

    /// What it changes, in order: where, and the record to write there or `None` to remove what is there.
    pub fn changes(&self) -> impl Iterator<Item = (ColumnFamily, &[u8], Option<&Bytes>)> {
        self.changes.iter().map(|change| (change.family, &change.key[..], change.record.as_ref()))
    }

    /// True if the batch changes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }
}

/// Why a read failed. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The record does not match its checksum. It is lost here; other replicas have it.
    #[error("damaged data in table {}: {reason}", .family.name())]
    Corrupt {
        /// The table that was read.
        family: ColumnFamily,
        /// The engine's words.
        reason: String,
    },
    /// The read met a corrupt file, which the engine is salvaging. Try again in a few seconds, or at another replica.
    #[error("corrupt data in table {} is being salvaged ({reason}); try again in a few seconds", .family.name())]
    Salvaging {
        /// The table that was read.
        family: ColumnFamily,
        /// The kind of corruption.
        reason: String,
    },
    /// The operating system refused to read. Trying again may help; if not, the disk needs a person.
    #[error("cannot read table {}: {reason}", .family.name())]
    Io {
        /// The table that was read.
        family: ColumnFamily,
        /// The system's words.
        reason: String,
    },
    /// The engine was closed or poisoned; see [`AdmissionError`].
    #[error(transparent)]
    Rejected(#[from] AdmissionError),
}

/// Why the engine takes no batch now. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AdmissionError {
    /// More is queued than the disk has kept up with. Try again a little later, or elsewhere.
    #[error("the disk does not keep up: too many writes are queued")]
    Busy,
    /// Less is free on the disk than is kept in reserve for what the engine itself must go on writing. Reads go on;
    /// writes do by themselves as soon as there is space. What only removes records may be committed all the same.
    #[error(
        "the disk of {} is full: {} MiB free, {} MiB needed; reads go on, and writes will once there is space",
        .directory.display(), .free >> 20, .needed.div_ceil(1 << 20)
    )]
    NoSpace {
        /// The data directory.
        directory: Arc<Path>,
        /// Bytes free when the disk was last looked at.
        free: u64,
        /// Bytes that must be free before anything is written.
        needed: u64,
    },
    /// The disk has not finished a write for more than a second, although some wait. Reads go on; writes do by themselves as
    /// soon as it answers.
    #[error("the disk of {} does not answer; reads go on, and writes will once it does", .directory.display())]
    Stalled {
        /// The data directory.
        directory: Arc<Path>,
    },
    /// An earlier commit failed. The process must stop; a new start reads what the disk really holds.
    #[error("an earlier write to disk failed, nothing more is read or written until a restart")]
    Poisoned,
    /// The engine was closed. Nothing to do but stop.
    #[error("the store is closed")]
    Closed,
}

/// What an engine says of itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EngineHealth {
    /// Commits get through.
    Healthy,
    /// The disk is full: nothing is admitted until there is space. Nothing is broken; see [`AdmissionError::NoSpace`].
    NoSpace {
        /// For a person: which disk, how much is free and how much is needed.
        reason: String,
    },
    /// No commit finished for longer than the configured bound although some are waiting. The engine may hang for good;
    /// the process should report it and exit, because a silent hang is worse than a crash.
    Stalled {
        /// How many submitted batches wait.
        waiting: usize,
        /// For how long nothing finished, as seen by whoever asks for the health.
        stalled_for: Duration,
    },
    /// A commit failed; see [`AdmissionError::Poisoned`].
    Poisoned {
        /// The engine's words.
        reason: String,
    },
}

/// Why closing did not end well. The process should exit either way.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CloseError {
    /// A commit failed, now or earlier. What was not acknowledged may be lost.
    #[error("not everything could be written: {reason}")]
    Poisoned {
        /// The engine's words.
        reason: String,
    },
    /// The writer did not finish within the configured bound and was left behind. What was not acknowledged may be
    /// lost; the directory stays locked until the process ends.
    #[error("the disk engine did not finish within {timeout:?}")]
    Stalled {
        /// The configured bound.
        timeout: Duration,
    },
}

#[cfg(test)]
mod tests;
