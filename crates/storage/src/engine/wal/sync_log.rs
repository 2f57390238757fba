//! The sync log: the record of how far the write-ahead log (WAL) was synced, and of what the synced batches
//! changed.
//!
//! Each WAL segment has a sync log file with the same name in another directory, so that one fault cannot
//! damage both. The sync log holds the "persist records" and the second copy of the "metainfo" of
//! *Protocol-Aware Recovery for Consensus-Based Storage* (Alagappan et al., FAST 2018):
//!
//! - After each WAL sync, and before the synced batches are acknowledged, an [`SyncLogEntry::Synced`] is
//!   appended. The entry names the registers that the batches changed, so that recovery knows which votes a
//!   corrupt batch held.
//! - The sync log has a full copy of the node's metadata. No other replica could restore that data.
//! - The entry also marks the batches that reset a replica clock, so that recovery knows whether the clocks
//!   from before a corrupt batch are still valid.
//!
//! The sync log itself is synced only after a metadata change and at shutdown, so a vote on a register costs
//! one sync. After a power loss the sync log may therefore understate how far the WAL was synced. It never
//! overstates it, and it has every metadata change that was acknowledged.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{frame_at, next_frame, unpadded_len};
use crate::engine::{BatchEntry, ColumnFamily, Metadata, RecoverySource};

/// One entry of the sync log. It is stored in a WAL frame, whose number is that of the last batch written so
/// far.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum SyncLogEntry {
    /// The first entry of a file: all metadata.
    Start(Metadata),
    /// All batches up to the frame's number are synced.
    Synced {
        /// The number of the last batch that was synced before.
        after: u64,
        /// The tracked changes of the batches in between, each with its batch's number.
        changes: Vec<(u64, TrackedChange)>,
    },
    /// The engine was closed: no batch follows the frame's number.
    Closed,
}

/// A change that the sync log records.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum TrackedChange {
    /// A metadata record was written, or removed.
    Metadata { key: Bytes, record: Option<Bytes> },
    /// The record at this key of the register column family was written or removed.
    Vote { key: Bytes },
    /// An entry of a replica clock was removed.
    ClockReset,
}

impl TrackedChange {
    /// An upper bound on the bytes that this change and its batch's number take in an entry.
    pub(super) fn encoded_bytes_max(&self) -> usize {
        const OVERHEAD_BYTES: usize = 32;
        match self {
            Self::Metadata { key, record } => {
                OVERHEAD_BYTES + key.len() + record.as_ref().map_or(0, Bytes::len)
            }
            Self::Vote { key } => OVERHEAD_BYTES + key.len(),
            Self::ClockReset => OVERHEAD_BYTES,
        }
    }

    /// The sync log's record of `change`. `None` if other replicas can restore the column family without
    /// knowing the key.
    pub(super) fn of(change: &BatchEntry) -> Option<Self> {
        if change.family == ColumnFamily::Clocks && change.record.is_none() {
            return Some(Self::ClockReset);
        }
        let key = || Bytes::copy_from_slice(&change.key);
        match change.family.recovery_source() {
            RecoverySource::SyncLog => Some(Self::Metadata { key: key(), record: change.record.clone() }),
            RecoverySource::Acceptors => Some(Self::Vote { key: key() }),
            RecoverySource::AntiEntropy | RecoverySource::Rebuild => None,
        }
    }
}

impl SyncLogEntry {
    /// True if the sync log is synced after this entry.
    pub(super) fn needs_sync(&self) -> bool {
        match self {
            Self::Start(_) | Self::Closed => true,
            Self::Synced { changes, .. } => {
                changes.iter().any(|(_, change)| matches!(change, TrackedChange::Metadata { .. }))
            }
        }
    }
}

/// The contents of all sync log files of a data directory.
#[derive(Debug, Default)]
pub(super) struct SyncHistory {
    /// False if there is no file, because the directory is new or the sync log was lost.
    pub(super) exists: bool,
    /// All batches up to this number were synced.
    pub(super) synced: u64,
    /// True if the last process shut down cleanly.
    pub(super) is_closed: bool,
    /// The newest copy of all metadata, and the number of the last batch that it includes.
    pub(super) metadata: Option<(u64, Metadata)>,
    /// The tracked changes by batch number.
    pub(super) changes: BTreeMap<u64, Vec<TrackedChange>>,
    /// The batches whose tracked changes are all known, in ascending order.
    described: Vec<RangeInclusive<u64>>,
}

impl SyncHistory {
    /// Adds the contents of the next file. Returns false if a part of the file that was synced is corrupt.
    pub(super) fn read(&mut self, bytes: &[u8]) -> bool {
        self.exists = true;
        self.is_closed = false;
        let mut position = 0;
        let mut has_hole = false;
        let mut is_intact = true;
        let end = unpadded_len(bytes);
        while position < end
            && let Some(frame) = next_frame(bytes, position, |_, _| true)
        {
            has_hole |= frame_at(bytes, position).is_none();
            position = frame.end;
            match postcard::from_bytes::<SyncLogEntry>(frame.payload) {
                Ok(entry) => {
                    is_intact &= !(has_hole && entry.needs_sync());
                    self.add(frame.number, entry);
                }
                Err(_) => is_intact = false,
            }
        }
        is_intact
    }

    fn add(&mut self, number: u64, entry: SyncLogEntry) {
        match entry {
            SyncLogEntry::Start(metadata) => self.metadata = Some((number, metadata)),
            SyncLogEntry::Synced { after, changes } => {
                self.synced = self.synced.max(number);
                self.described.push(after.saturating_add(1)..=number);
                for (batch, change) in changes {
                    self.changes.entry(batch).or_default().push(change);
                }
            }
            SyncLogEntry::Closed => {
                self.synced = self.synced.max(number);
                self.is_closed = true;
            }
        }
    }

    /// True if the tracked changes of all these batches are known.
    pub(super) fn describes(&self, batches: &RangeInclusive<u64>) -> bool {
        let mut next = *batches.start();
        for described in &self.described {
            if described.contains(&next) {
                next = described.end().saturating_add(1);
            }
        }
        next > *batches.end()
    }
}
