//! Disk faults as a scenario describes them. The host applies them; this crate has no disk of its own.

use crate::duration::human;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::num::NonZeroUsize;
use std::time::Duration;

/// The settings of the simulated disks: the table `[disk]` of a scenario.
///
/// Nodes run the real storage engine if a scenario has this table or any disk fault. Otherwise they keep their data in
/// memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct DiskSettings {
    /// When a write of a key is acknowledged. Default: `"fsync"`.
    pub durability: DiskDurability,
    /// The size in bytes at which a memtable is flushed. The default of 32,768 lets short runs reach compaction.
    pub memtable_bytes: NonZeroUsize,
}

impl Default for DiskSettings {
    fn default() -> Self {
        const MEMTABLE_BYTES: NonZeroUsize = NonZeroUsize::new(32 << 10).expect("the size is not zero");
        Self { durability: DiskDurability::Fsync, memtable_bytes: MEMTABLE_BYTES }
    }
}

/// When a simulated node acknowledges a write of a key. Votes on registers are always synced first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskDurability {
    /// Once the operating system has the write. A power loss may destroy it.
    Buffered,
    /// Once the write is synced.
    Fsync,
}

/// One thing that happens to a node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// The crash that stopped the node was a power loss: a random subset of the unsynced pages is lost.
    PowerLoss,
    /// A random file of a stopped node is damaged at a random place.
    Damage {
        /// The kind of damage that is done to the file.
        damage: FileDamage,
        /// The kind of file.
        file: DiskFile,
        /// If true, the place holds no record that is damaged on another node.
        distinct: bool,
    },
    /// The data directory is copied, for a later [`Rollback`](Self::Rollback).
    Snapshot,
    /// The data directory of a stopped node is replaced with its last snapshot.
    Rollback,
    /// The disk misbehaves for some time.
    Io {
        /// How the disk misbehaves.
        problem: IoProblem,
        /// For how long.
        lasting: Duration,
    },
}

/// A way to damage a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileDamage {
    /// One bit is inverted.
    FlipBit,
    /// One page of 4 KiB is overwritten with zeros.
    ZeroPage,
    /// The file loses its end.
    Truncate,
    /// The file is removed.
    Delete,
}

/// A kind of file in a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskFile {
    /// A segment of the write-ahead log.
    Wal,
    /// The record of how far the write-ahead log was synced.
    SyncLog,
    /// An SSTable.
    Sstable,
    /// The list of SSTables, or its second copy.
    Manifest,
}

/// A way in which a running disk misbehaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoProblem {
    /// The disk has no free space.
    Full,
    /// Some reads fail.
    ReadErrors,
    /// Writes fail. The node exits, and is restarted.
    WriteErrors,
    /// Syncs fail. The node exits, and is restarted.
    SyncErrors,
    /// No write makes progress.
    Stall,
}

/// The name of a disk fault in a scenario file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FaultName {
    PowerLoss,
    FlipBit,
    ZeroPage,
    Truncate,
    Delete,
    Snapshot,
    Rollback,
    Full,
    ReadErrors,
    WriteErrors,
    SyncErrors,
    Stall,
}

impl FaultName {
    /// The fault of this name. `file` and `distinct` apply to damage, and `lasting` to an [`IoProblem`].
    pub(crate) const fn fault(self, file: DiskFile, distinct: bool, lasting: Duration) -> DiskFault {
        match self {
            Self::PowerLoss => DiskFault::PowerLoss,
            Self::FlipBit => DiskFault::Damage { damage: FileDamage::FlipBit, file, distinct },
            Self::ZeroPage => DiskFault::Damage { damage: FileDamage::ZeroPage, file, distinct },
            Self::Truncate => DiskFault::Damage { damage: FileDamage::Truncate, file, distinct },
            Self::Delete => DiskFault::Damage { damage: FileDamage::Delete, file, distinct },
            Self::Snapshot => DiskFault::Snapshot,
            Self::Rollback => DiskFault::Rollback,
            Self::Full => DiskFault::Io { problem: IoProblem::Full, lasting },
            Self::ReadErrors => DiskFault::Io { problem: IoProblem::ReadErrors, lasting },
            Self::WriteErrors => DiskFault::Io { problem: IoProblem::WriteErrors, lasting },
            Self::SyncErrors => DiskFault::Io { problem: IoProblem::SyncErrors, lasting },
            Self::Stall => DiskFault::Io { problem: IoProblem::Stall, lasting },
        }
    }
}

impl DiskFault {
    /// True if the fault can only happen while its node is down.
    #[must_use]
    pub const fn needs_stopped_node(&self) -> bool {
        match self {
            Self::PowerLoss | Self::Damage { .. } | Self::Rollback => true,
            Self::Snapshot | Self::Io { .. } => false,
        }
    }

    pub(crate) const fn name(&self) -> FaultName {
        match self {
            Self::PowerLoss => FaultName::PowerLoss,
            Self::Damage { damage: FileDamage::FlipBit, .. } => FaultName::FlipBit,
            Self::Damage { damage: FileDamage::ZeroPage, .. } => FaultName::ZeroPage,
            Self::Damage { damage: FileDamage::Truncate, .. } => FaultName::Truncate,
            Self::Damage { damage: FileDamage::Delete, .. } => FaultName::Delete,
            Self::Snapshot => FaultName::Snapshot,
            Self::Rollback => FaultName::Rollback,
            Self::Io { problem: IoProblem::Full, .. } => FaultName::Full,
            Self::Io { problem: IoProblem::ReadErrors, .. } => FaultName::ReadErrors,
            Self::Io { problem: IoProblem::WriteErrors, .. } => FaultName::WriteErrors,
            Self::Io { problem: IoProblem::SyncErrors, .. } => FaultName::SyncErrors,
            Self::Io { problem: IoProblem::Stall, .. } => FaultName::Stall,
        }
    }
}

/// Completes the sentence "the disk of node a ...".
impl fmt::Display for DiskFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PowerLoss => f.write_str("loses power"),
            Self::Damage { damage, file, distinct: _ } => {
                let damage = match damage {
                    FileDamage::FlipBit => "flips a bit in",
                    FileDamage::ZeroPage => "zeroes a page of",
                    FileDamage::Truncate => "truncates",
                    FileDamage::Delete => "loses",
                };
                let file = match file {
                    DiskFile::Wal => "a WAL segment",
                    DiskFile::SyncLog => "a sync log file",
                    DiskFile::Sstable => "an SSTable",
                    DiskFile::Manifest => "a manifest file",
                };
                write!(f, "{damage} {file}")
            }
            Self::Snapshot => f.write_str("is copied to a snapshot"),
            Self::Rollback => f.write_str("is rolled back to its snapshot"),
            Self::Io { problem, lasting } => {
                let problem = match problem {
                    IoProblem::Full => "is full",
                    IoProblem::ReadErrors => "fails reads",
                    IoProblem::WriteErrors => "fails writes",
                    IoProblem::SyncErrors => "fails syncs",
                    IoProblem::Stall => "stalls",
                };
                write!(f, "{problem} for {}", human(*lasting))
            }
        }
    }
}
