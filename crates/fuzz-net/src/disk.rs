//! Disk faults as a scenario describes them. The supervisor of the nodes applies them; this crate does not
//! simulate disks.

use crate::duration::human;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::num::NonZeroUsize;
use std::time::Duration;

/// The settings of the simulated disks: the table `[disk]` of a scenario.
///
/// Nodes run the real storage engine if a scenario has this table or any disk fault. Otherwise they keep
/// their data in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct DiskSettings {
    /// When a write of a key is acknowledged. Default: `"fsync"`.
    pub durability: DiskDurability,
    /// The size in bytes at which a memtable is flushed. The default of 32,768 is small, so that compaction
    /// occurs even in short runs.
    pub memtable_bytes: NonZeroUsize,
}

impl Default for DiskSettings {
    fn default() -> Self {
        const MEMTABLE_BYTES: NonZeroUsize = NonZeroUsize::new(32 << 10).expect("the size is not zero");
        Self { durability: DiskDurability::Fsync, memtable_bytes: MEMTABLE_BYTES }
    }
}

/// When a simulated node acknowledges a write of a key. Acceptor state of registers is always synced first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DiskDurability {
    /// After the write reaches the operating system. A power loss may destroy the write.
    Buffered,
    /// After the write is synced.
    Fsync,
}

/// A fault that is injected into a node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// The crash that stopped the node was a power loss: all unsynced pages are lost, or a random subset of them.
    PowerLoss,
    /// A random file of a stopped node is corrupted at a random offset.
    Damage {
        /// The kind of corruption.
        damage: FileCorruption,
        /// The kind of file.
        file: DiskFile,
        /// If true, the corrupted range contains no record that is corrupted on another node.
        distinct: bool,
    },
    /// The data directory is copied, for a later [`Rollback`](Self::Rollback).
    Snapshot,
    /// The data directory of a stopped node is replaced with its last snapshot.
    Rollback,
    /// The disk misbehaves for some time.
    Io {
        /// How the disk misbehaves.
        problem: IoFaultKind,
        /// The duration of the fault.
        lasting: Duration,
    },
}

/// A way to corrupt a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileCorruption {
    /// One bit is inverted.
    FlipBit,
    /// One page of 4 KiB is overwritten with zeros.
    ZeroPage,
    /// The file is truncated.
    Truncate,
    /// The file is removed.
    Delete,
}

/// A kind of file in a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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
pub enum IoFaultKind {
    /// The disk has no free space.
    Full,
    /// Only a part of the node's reserve is free, so the node accepts only deletes.
    NearlyFull,
    /// Some reads fail.
    ReadErrors,
    /// Each read takes this long. The fault empties the node's key cache, and replaces an earlier fault of this kind.
    SlowReads(Duration),
    /// Writes fail. The node exits, and is restarted.
    WriteErrors,
    /// Syncs fail. The node exits, and is restarted.
    SyncErrors,
    /// No write makes progress.
    Stall,
}

/// The default of [`IoFaultKind::SlowReads`], which is typical of network block storage.
const DEFAULT_READ_LATENCY: Duration = Duration::from_millis(1);

/// The name of a disk fault in a scenario file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DiskFaultName {
    PowerLoss,
    FlipBit,
    ZeroPage,
    Truncate,
    Delete,
    Snapshot,
    Rollback,
    Full,
    NearlyFull,
    ReadErrors,
    SlowReads,
    WriteErrors,
    SyncErrors,
    Stall,
}

impl DiskFaultName {
    /// Returns the fault with this name. `file` and `distinct` apply to corruption, and `lasting` to an
    /// [`IoFaultKind`].
    pub(crate) const fn fault(self, file: DiskFile, distinct: bool, lasting: Duration) -> DiskFault {
        match self {
            Self::PowerLoss => DiskFault::PowerLoss,
            Self::FlipBit => DiskFault::Damage { damage: FileCorruption::FlipBit, file, distinct },
            Self::ZeroPage => DiskFault::Damage { damage: FileCorruption::ZeroPage, file, distinct },
            Self::Truncate => DiskFault::Damage { damage: FileCorruption::Truncate, file, distinct },
            Self::Delete => DiskFault::Damage { damage: FileCorruption::Delete, file, distinct },
            Self::Snapshot => DiskFault::Snapshot,
            Self::Rollback => DiskFault::Rollback,
            Self::Full => DiskFault::Io { problem: IoFaultKind::Full, lasting },
            Self::NearlyFull => DiskFault::Io { problem: IoFaultKind::NearlyFull, lasting },
            Self::ReadErrors => DiskFault::Io { problem: IoFaultKind::ReadErrors, lasting },
            Self::SlowReads => {
                DiskFault::Io { problem: IoFaultKind::SlowReads(DEFAULT_READ_LATENCY), lasting }
            }
            Self::WriteErrors => DiskFault::Io { problem: IoFaultKind::WriteErrors, lasting },
            Self::SyncErrors => DiskFault::Io { problem: IoFaultKind::SyncErrors, lasting },
            Self::Stall => DiskFault::Io { problem: IoFaultKind::Stall, lasting },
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

    pub(crate) const fn name(&self) -> DiskFaultName {
        match self {
            Self::PowerLoss => DiskFaultName::PowerLoss,
            Self::Damage { damage: FileCorruption::FlipBit, .. } => DiskFaultName::FlipBit,
            Self::Damage { damage: FileCorruption::ZeroPage, .. } => DiskFaultName::ZeroPage,
            Self::Damage { damage: FileCorruption::Truncate, .. } => DiskFaultName::Truncate,
            Self::Damage { damage: FileCorruption::Delete, .. } => DiskFaultName::Delete,
            Self::Snapshot => DiskFaultName::Snapshot,
            Self::Rollback => DiskFaultName::Rollback,
            Self::Io { problem: IoFaultKind::Full, .. } => DiskFaultName::Full,
            Self::Io { problem: IoFaultKind::NearlyFull, .. } => DiskFaultName::NearlyFull,
            Self::Io { problem: IoFaultKind::ReadErrors, .. } => DiskFaultName::ReadErrors,
            Self::Io { problem: IoFaultKind::SlowReads(_), .. } => DiskFaultName::SlowReads,
            Self::Io { problem: IoFaultKind::WriteErrors, .. } => DiskFaultName::WriteErrors,
            Self::Io { problem: IoFaultKind::SyncErrors, .. } => DiskFaultName::SyncErrors,
            Self::Io { problem: IoFaultKind::Stall, .. } => DiskFaultName::Stall,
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
                    FileCorruption::FlipBit => "flips a bit in",
                    FileCorruption::ZeroPage => "zeroes a page of",
                    FileCorruption::Truncate => "truncates",
                    FileCorruption::Delete => "loses",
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
                    IoFaultKind::Full => "is full",
                    IoFaultKind::NearlyFull => "is nearly full",
                    IoFaultKind::ReadErrors => "fails reads",
                    IoFaultKind::SlowReads(latency) => &format!("takes {} per read", human(*latency)),
                    IoFaultKind::WriteErrors => "fails writes",
                    IoFaultKind::SyncErrors => "fails syncs",
                    IoFaultKind::Stall => "stalls",
                };
                write!(f, "{problem} for {}", human(*lasting))
            }
        }
    }
}
