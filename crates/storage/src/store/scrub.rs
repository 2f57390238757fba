//! The scrubber, which continually compares the Merkle trees with the records, and the rebuilding of Merkle
//! leaves from their records.
//!
//! Scanning a leaf also recovers the versions that a lost replica clock no longer contains. The caller sets the pace
//! of all scans.

use std::ops::RangeInclusive;

use bytes::Bytes;
use chinwag_merkle::{PrefixInterval, RefineOutcome, ReplicaGroup, TreeEntry};

use super::Store;
use super::replica::StoreState;
use super::scan::{RecordCursor, entry_hash_of, read_state};
use crate::engine::{ColumnFamily, ReadError, WriteBatch};
use crate::format::{self, RecordError};
use crate::version::DotSet;

/// The scrubber's statistics since the store was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ScrubStats {
    /// The number of Merkle leaves that were scanned.
    pub leaves: u64,
    /// The number of keys that were read.
    pub keys: u64,
    /// The number of leaves whose digest did not match their records. Each was rebuilt.
    pub mismatched: u64,
    /// The number of completed passes over all records.
    pub passes: u64,
}

/// The scrubber's position and statistics.
#[derive(Debug)]
pub(super) struct ScrubCursor {
    /// The replica group and ring position at which the scrubber continues.
    next: (ReplicaGroup, u128),
    stats: ScrubStats,
}

const FIRST_LEAF: (ReplicaGroup, u128) = (ReplicaGroup { partition: 0, n: 0 }, 0);

impl ScrubCursor {
    pub(super) fn new() -> Self {
        Self { next: FIRST_LEAF, stats: ScrubStats::default() }
    }
}

impl Store {
    /// True if some Merkle leaves must be [rebuilt](Self::rebuild_dirty_leaves) after a crash or a loss.
    #[must_use]
    pub fn has_dirty_leaves(&self) -> bool {
        self.lock().forest.next_dirty_leaf().is_some()
    }

    /// Rebuilds up to `leaves` dirty Merkle leaves from their records, and returns true if more remain. While
    /// a group has dirty leaves, [`root`](Self::root) and [`exchange_snapshot`](Self::exchange_snapshot)
    /// return `None` for it.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn rebuild_dirty_leaves(&self, leaves: usize) -> Result<bool, ReadError> {
        for _ in 0..leaves {
            let mut inner = self.lock();
            let Some((group, leaf)) = inner.forest.next_dirty_leaf() else { return Ok(false) };
            if inner.rebuild_leaf(group, leaf)?.refined.is_none() {
                // Another call would fail on the same leaf. The reason has been logged.
                return Ok(false);
            }
        }
        Ok(self.has_dirty_leaves())
    }

    /// Splits some adjacent Merkle leaves that writes have made too large, with one scan of their records.
    /// Returns false if no leaf was waiting. Until a leaf is split, anti-entropy has to scan more keys for
    /// each difference.
    ///
    /// # Errors
    /// See [`ReadError`]. The next write to one of the leaves, or the scrubber, requests the split again.
    pub fn split_leaves(&self) -> Result<bool, ReadError> {
        let mut inner = self.lock();
        let Some((group, leaves)) = inner.forest.pop_oversized_leaves() else { return Ok(false) };
        inner.rebuild_leaves(group, &leaves)?;
        Ok(true)
    }

    /// Scrubs the next `leaves` Merkle leaves, cycling through all replica groups: reads their records and
    /// compares them with the digests. Rebuilds the leaves that do not match, and finds corrupt records
    /// before a client reads them.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn scrub(&self, leaves: usize) -> Result<ScrubStats, ReadError> {
        for _ in 0..leaves {
            self.lock().scrub_leaf()?;
        }
        Ok(self.scrub_stats())
    }

    /// The statistics of [`scrub`](Self::scrub).
    #[must_use]
    pub fn scrub_stats(&self) -> ScrubStats {
        self.lock().scrub_cursor.stats
    }
}

impl StoreState {
    /// Rebuilds a Merkle leaf from its records, and adds their versions to the replica clock.
    pub(super) fn rebuild_leaf(
        &mut self,
        group: ReplicaGroup,
        leaf: PrefixInterval,
    ) -> Result<LeafRebuild, ReadError> {
        self.rebuild_leaves(group, &[leaf])
    }

    /// Like [`rebuild_leaf`](Self::rebuild_leaf), for adjacent leaves in ascending order. The result has the
    /// outcome of the last leaf.
    fn rebuild_leaves(
        &mut self,
        group: ReplicaGroup,
        leaves: &[PrefixInterval],
    ) -> Result<LeafRebuild, ReadError> {
        let positions = leaves[0].first()..=leaves[leaves.len() - 1].last();
        let mut scan = self.read_leaves(group, &positions)?;
        // Reporting a corrupt record may rewrite it or rebuild its leaf, so it must happen while the tree
        // still includes the record.
        while let Some((raw_key, error)) =
            scan.corrupt.iter().find(|(raw_key, _)| !self.is_known_corrupt(raw_key))
        {
            self.report_corrupt(ColumnFamily::Keys, raw_key, error);
            scan = self.read_leaves(group, &positions)?;
        }
        let mut refined = None;
        let mut rest = &scan.entries[..];
        for &leaf in leaves {
            let (entries, later) = rest.split_at(rest.partition_point(|entry| entry.position <= leaf.last()));
            refined = self.forest.refine(group, leaf, entries);
            rest = later;
        }
        let new_runs = self.clocks.or_default(group).union_new_runs(&scan.stored_dots);
        if !new_runs.is_empty() {
            let mut batch = WriteBatch::default();
            self.put_clock(&mut batch, group, new_runs.iter().map(|dot| dot.actor));
            drop(self.engine.commit(batch));
        }
        Ok(LeafRebuild { refined, keys: scan.entries.len() as u64 })
    }

    fn read_leaves(
        &self,
        group: ReplicaGroup,
        positions: &RangeInclusive<u128>,
    ) -> Result<LeafScan, ReadError> {
        let mut scan = LeafScan::default();
        for bucket in self.forest.buckets_of(group) {
            let from = format::position_bound(bucket, *positions.start());
            let mut records =
                RecordCursor::new(ColumnFamily::Keys, from, format::after_position(bucket, *positions.end()));
            while let Some((raw_key, record)) = records.next(&*self.engine)? {
                match read_state(&raw_key, &record) {
                    Ok((key, state)) => {
                        let entry_hash = entry_hash_of(self.forest.tree_key(), &raw_key, &record);
                        scan.entries.push(TreeEntry { position: key.position, entry_hash });
                        for sibling in state.siblings() {
                            scan.stored_dots.insert(sibling.dot);
                        }
                    }
                    Err(error) => scan.corrupt.push((raw_key, error)),
                }
            }
        }
        scan.entries.sort_unstable();
        Ok(scan)
    }

    fn scrub_leaf(&mut self) -> Result<(), ReadError> {
        let next = self.forest.leaf_from(self.scrub_cursor.next);
        let next = next.or_else(|| self.forest.leaf_from(FIRST_LEAF));
        let Some((group, leaf)) = next else { return Ok(()) };
        let stats = &mut self.scrub_cursor.stats;
        stats.passes += u64::from(stats.leaves > 0 && (group, leaf.first()) < self.scrub_cursor.next);
        let LeafRebuild { refined, keys } = self.rebuild_leaf(group, leaf)?;
        let ScrubCursor { next, stats } = &mut self.scrub_cursor;
        *next = match leaf.last().checked_add(1) {
            Some(position) => (group, position),
            None => (ReplicaGroup { n: group.n.saturating_add(1), ..group }, 0),
        };
        stats.leaves += 1;
        stats.keys += keys;
        if refined == Some(RefineOutcome::Drifted) {
            stats.mismatched += 1;
            let ReplicaGroup { partition, n } = group;
            tracing::error!(partition, n, "Merkle leaf did not match the stored records; rebuilt it");
        }
        Ok(())
    }
}

/// The result of reading the records of adjacent Merkle leaves.
#[derive(Default)]
struct LeafScan {
    entries: Vec<TreeEntry>,
    /// The dots of the stored versions.
    stored_dots: DotSet,
    corrupt: Vec<(Bytes, RecordError)>,
}

/// The result of rebuilding one Merkle leaf.
pub(super) struct LeafRebuild {
    refined: Option<RefineOutcome>,
    keys: u64,
}
