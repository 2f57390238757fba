//! WAL recovery: replays the batches that the SSTables lack, and decides what missing batches mean.
//!
//! | The missing batch is | Cause | Result |
//! |---|---|---|
//! | at or before the last sync in the sync log | corruption | the sync log restores its metadata and names its lost votes |
//! | after that sync | a power loss, or corruption after one | the tail is *uncertain*: votes may be lost, metadata is not |
//! | not described, because the sync log is lost too | two faults | all votes and the node's identity count as lost |
//!
//! Intact batches that follow a missing one are kept in every case, because they may be the last copy of a
//! write.
//!
//! The replica clocks are an exception. A clock from after a gap contains the versions that were lost, which
//! would then count as superseded. Yet a clock is the only proof of a delete whose tombstone was purged, so
//! recovery rolls the clocks back to the gap, and keeps the tombstones that were purged after it. This relies
//! on two conditions:
//!
//! - A clock is never written before the versions that it contains.
//! - No clock was reset since the gap. If a clock was reset, or the sync log does not describe the missing
//!   batches, all clocks count as lost.

use std::collections::BTreeSet;
use std::io;
use std::ops::RangeInclusive;

use bytes::Bytes;
use chinwag_safety::without_rule;

use super::sync_log::{SyncHistory, TrackedChange};
use super::{HEADER_BYTES, WalDirectories, WalFrame, files_of, next_frame, read_change, unpadded_len};
use crate::engine::device::Device;
use crate::engine::losses::{KeyRange, LossReport, LostRange};
use crate::engine::memtable::Memtable;
use crate::engine::{ColumnFamily, Metadata, RecoverySource};
use crate::format;

/// The state that the WAL adds to the SSTables.
#[derive(Debug, Default)]
pub(in crate::engine) struct RecoveredWal {
    /// The changes that the SSTables lack.
    pub(in crate::engine) memtable: Memtable,
    /// All metadata, including the records in the SSTables.
    pub(in crate::engine) metadata: Metadata,
    /// The number of the last batch.
    pub(in crate::engine) last_batch: u64,
    /// The number of the last segment, or 0 if there is none.
    pub(in crate::engine) segment: u64,
    pub(in crate::engine) losses: LossReport,
}

impl RecoveredWal {
    /// Deletes the metadata records that are valid only in the data directory that wrote them.
    pub(in crate::engine) fn drop_local_metadata(&mut self) {
        self.metadata.retain(|key, _| {
            let is_local = format::is_local_metadata(ColumnFamily::Meta, key);
            if is_local {
                self.memtable.set(ColumnFamily::Meta, key[..].into(), None);
            }
            !is_local
        });
    }
}

/// The state of the SSTables, from which recovery starts.
#[derive(Debug, Default)]
pub(in crate::engine) struct FlushedState {
    /// The number of the last batch in the SSTables.
    pub(in crate::engine) last_batch: u64,
    /// The metadata records in the SSTables.
    pub(in crate::engine) metadata: Metadata,
    /// True if the SSTables may have lost metadata records.
    pub(in crate::engine) is_metadata_corrupt: bool,
}

/// Reads the WAL and the sync log. Changes no file.
pub(in crate::engine) fn recover(
    device: &dyn Device,
    directories: &WalDirectories,
    flushed: FlushedState,
) -> io::Result<RecoveredWal> {
    let mut replay = WalReplay::default();
    replay.recovered.last_batch = flushed.last_batch;
    let sync_files = files_of(&directories.sync_log)?;
    for path in sync_files.values() {
        if !replay.history.read(&device.read(path)?) {
            replay.recovered.losses.report(format!("{} is corrupt", device.reported_path(path).display()));
        }
    }
    let segments = files_of(&directories.wal)?;
    for path in segments.values() {
        replay.read_segment(&device.read(path)?)?;
    }
    replay.recovered.segment = segments.keys().chain(sync_files.keys()).copied().max().unwrap_or(0);
    if replay.recovered.segment == 0 && flushed.last_batch > 0 {
        replay.recovered.losses.report("the write-ahead log and the sync log are missing".to_owned());
        replay.lose_everything();
    }
    let is_last_segment_missing =
        replay.recovered.segment > 0 && !segments.contains_key(&replay.recovered.segment);
    replay.end(is_last_segment_missing);
    Ok(replay.finish(flushed))
}

#[derive(Debug, Default)]
struct WalReplay {
    history: SyncHistory,
    recovered: RecoveredWal,
    /// The metadata changes so far, each with its batch's number.
    metadata_changes: Vec<(u64, Bytes, Option<Bytes>)>,
    /// The keys of the register column family whose last change was in a corrupt batch.
    lost_votes: BTreeSet<Bytes>,
    /// True if a missing batch may have changed any column family.
    has_lost_batch: bool,
    /// True if a replica clock may have been reset in the first missing batch or later.
    may_have_reset_clock: bool,
    /// True if a missing batch may have changed metadata or any vote.
    has_lost_everything: bool,
    /// True if bytes that are neither a batch nor padding follow the last batch so far.
    has_trailing_bytes: bool,
}

impl WalReplay {
    fn read_segment(&mut self, bytes: &[u8]) -> io::Result<()> {
        const SHORTEST_FRAME: usize = HEADER_BYTES + size_of::<u64>();
        let mut position = 0;
        let end = unpadded_len(bytes);
        while position < end {
            let last = self.recovered.last_batch;
            // A stored value may itself contain frames, so a frame counts only if its number can occur at its
            // offset.
            let is_plausible = |offset: usize, number: u64| match number.checked_sub(last + 1) {
                None => offset == position,
                Some(skipped) => offset == 0 || skipped <= ((offset - position) / SHORTEST_FRAME) as u64,
            };
            let Some(frame) = next_frame(bytes, position, is_plausible) else {
                self.has_trailing_bytes = true;
                break;
            };
            position = frame.end;
            if frame.number > last {
                self.skip(last + 1..=frame.number - 1);
                self.apply(&frame)?;
            }
        }
        Ok(())
    }

    fn apply(&mut self, frame: &WalFrame<'_>) -> io::Result<()> {
        self.recovered.last_batch = frame.number;
        self.has_trailing_bytes = false;
        let mut changes = frame.payload;
        while !changes.is_empty() {
            let Some((family, key, record)) = read_change(&mut changes) else {
                let message = "cannot decode a WAL batch; it was written by another version of chinwag";
                return Err(io::Error::new(io::ErrorKind::InvalidData, message));
            };
            let record = record.map(Bytes::copy_from_slice);
            if family == ColumnFamily::Meta {
                // A change after the last sync on record was never acknowledged, and may depend on a missing
                // batch.
                if !self.recovered.losses.is_tail_uncertain {
                    self.metadata_changes.push((frame.number, Bytes::copy_from_slice(key), record));
                }
                continue;
            }
            if family == ColumnFamily::Registers {
                self.lost_votes.remove(key);
            }
            if self.rolls_clocks_back() {
                if family == ColumnFamily::Clocks {
                    self.may_have_reset_clock |= record.is_none();
                    continue;
                }
                if family == ColumnFamily::Keys && record.is_none() {
                    continue;
                }
            }
            self.recovered.memtable.set(family, key.into(), record);
        }
        Ok(())
    }

    /// True if a batch is missing, and the replica clocks from before that batch are still valid.
    const fn rolls_clocks_back(&self) -> bool {
        self.has_lost_batch && !self.may_have_reset_clock && !self.has_lost_everything
    }

    /// Accounts for batches that are missing.
    fn skip(&mut self, missing: RangeInclusive<u64>) {
        if missing.is_empty() {
            return;
        }
        self.has_lost_batch = true;
        self.may_have_reset_clock |= !self.history.describes(&missing);
        let last_synced = if self.history.exists { self.history.synced } else { u64::MAX };
        without_rule!(TolerateUnsyncedHoles, let last_synced = u64::MAX);
        self.recovered.losses.is_tail_uncertain |= *missing.end() > last_synced;
        let corrupt = *missing.start()..=last_synced.min(*missing.end());
        if corrupt.is_empty() {
            return;
        }
        let first = corrupt.start();
        let last = corrupt.end();
        let batches =
            if first == last { format!("batch {first}") } else { format!("batches {first} to {last}") };
        self.recovered.losses.report(format!("the write-ahead log has lost {batches}"));
        if !self.history.describes(&corrupt) {
            self.lose_everything();
        }
        for (&batch, changes) in self.history.changes.range(corrupt) {
            for change in changes.iter().cloned() {
                match change {
                    TrackedChange::Metadata { key, record } => {
                        self.metadata_changes.push((batch, key, record))
                    }
                    TrackedChange::Vote { key } => drop(self.lost_votes.insert(key)),
                    TrackedChange::ClockReset => self.may_have_reset_clock = true,
                }
            }
        }
    }

    fn lose_everything(&mut self) {
        self.has_lost_batch = true;
        self.has_lost_everything = true;
    }

    /// Accounts for the batches that may be missing after the last intact one.
    fn end(&mut self, is_last_segment_missing: bool) {
        without_rule!(DetectLostTail, return);
        let missing = self.recovered.last_batch + 1..=self.history.synced;
        let may_have_continued = self.has_trailing_bytes || is_last_segment_missing || !missing.is_empty();
        self.skip(missing);
        self.recovered.last_batch = self.recovered.last_batch.max(self.history.synced);
        self.recovered.losses.is_tail_uncertain |= may_have_continued && !self.history.is_closed;
    }

    fn finish(mut self, flushed: FlushedState) -> RecoveredWal {
        self.recover_metadata(flushed);
        self.recovered.losses.are_keys_rolled_back = self.rolls_clocks_back();
        let losses = &mut self.recovered.losses;
        for family in ColumnFamily::ALL {
            let is_lost = match family.recovery_source() {
                RecoverySource::SyncLog => false,
                RecoverySource::Acceptors => self.has_lost_everything,
                RecoverySource::AntiEntropy => self.has_lost_batch && !losses.are_keys_rolled_back,
                RecoverySource::Rebuild => self.has_lost_batch,
            };
            if is_lost {
                losses.lose_family(family);
            }
        }
        let lost_votes = self.lost_votes.iter().map(|key| KeyRange::single(key));
        losses.ranges.extend(lost_votes.map(|keys| LostRange { family: ColumnFamily::Registers, keys }));
        self.recovered
    }

    /// Rebuilds the metadata from whichever copy is intact, and adds the difference from the SSTables to the
    /// memtable.
    fn recover_metadata(&mut self, flushed: FlushedState) {
        let copy = self.history.metadata.take();
        let copy = copy.filter(|(batch, _)| flushed.is_metadata_corrupt && *batch >= flushed.last_batch);
        let is_lost = self.has_lost_everything || flushed.is_metadata_corrupt && copy.is_none();
        let (base, mut metadata) = copy.unwrap_or_else(|| (flushed.last_batch, flushed.metadata.clone()));
        for (_, key, record) in self.metadata_changes.drain(..).filter(|(batch, ..)| *batch > base) {
            match record {
                Some(record) => metadata.insert(key, record),
                None => metadata.remove(&key),
            };
        }
        if is_lost {
            self.recovered.losses.report("both copies of the node's metadata are corrupt".to_owned());
            // Without these records the node takes a new identity, and claims neither votes nor complete
            // partitions.
            metadata.retain(|key, _| !format::is_local_metadata(ColumnFamily::Meta, key));
        }
        for key in flushed.metadata.keys().chain(metadata.keys()) {
            if flushed.metadata.get(key) != metadata.get(key) {
                self.recovered.memtable.set(ColumnFamily::Meta, key[..].into(), metadata.get(key).cloned());
            }
        }
        self.recovered.metadata = metadata;
    }
}
