//! The scrubber, which compares the Merkle trees with the records, and the rebuilding of Merkle leaves from their
//! records.
//!
//! The caller sets the pace. A *step* reads about 256 KiB, or fewer bytes if it reaches the end of its leaves.

use chinwag_merkle::{PrefixInterval, RefineOutcome, ReplicaGroup, TreeEntry};

use super::Store;
use super::clocks::Gaps;
use super::leaf_scan::{LeafScan, ScannedRange};
use super::page::InsertedEntries;
use super::replica::StoreState;
use crate::engine::{ReadError, ReadKind};

/// The scrubber's statistics since the store was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ScrubStats {
    /// The number of Merkle leaves that were scanned.
    pub leaves: u64,
    /// The number of keys in those leaves.
    pub keys: u64,
    /// The length of the records that were read, in bytes.
    pub bytes: u64,
    /// The number of leaves whose digest did not match their records. Each was rebuilt.
    pub mismatched: u64,
    /// The number of completed passes over all records.
    pub passes: u64,
    /// The number of keys that the current pass has read, or `None` between two passes.
    pub keys_in_pass: Option<u64>,
}

/// The unfinished scan of each kind of work on Merkle leaves.
#[derive(Debug, Default)]
pub(super) struct LeafMaintenance {
    rebuild: Option<LeafScan>,
    split: Option<LeafScan>,
    scrub: Option<LeafScan>,
    stats: ScrubStats,
    pub(super) inserted: InsertedEntries,
}

#[cfg(test)]
impl LeafMaintenance {
    /// The number of entries that the unfinished scan of a dirty leaf holds.
    pub(super) fn rebuilt_keys(&self) -> usize {
        self.rebuild.as_ref().map_or(0, LeafScan::len)
    }
}

/// A dirty leaf is divided if its scan has found this many keys, and has not ended.
const DIRTY_LEAF_KEYS_MAX: usize = 1024;
const FIRST_LEAF: (ReplicaGroup, u128) = (ReplicaGroup { partition: 0, class: 0 }, 0);

impl Store {
    /// True if some Merkle leaves must be [rebuilt](Self::rebuild_dirty_leaves) after a crash or a loss.
    #[must_use]
    pub fn has_dirty_leaves(&self) -> bool {
        self.lock().forest.next_dirty_leaf().is_some()
    }

    /// Rebuilds dirty Merkle leaves from their records, and returns true if more remain. Each of up to `steps` steps
    /// reads one leaf or about 256 KiB. While a group has dirty leaves, [`root`](Self::root) and
    /// [`exchange_snapshot`](Self::exchange_snapshot) return `None` for it.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn rebuild_dirty_leaves(&self, steps: usize) -> Result<bool, ReadError> {
        for _ in 0..steps {
            let mut inner = self.lock();
            let unfinished = inner.leaves.rebuild.take();
            let Some(leaf) = inner.forest.next_dirty_leaf() else { return Ok(false) };
            let mut scan = unfinished.unwrap_or_else(|| inner.begin_leaf_scan(leaf));
            match inner.step_scan(&mut scan) {
                // Another call would fail on the same leaf. The reason has been logged.
                Ok(Some(entries)) if inner.refine_leaves(&scan.range, &entries).contains(&None) => {
                    return Ok(false);
                }
                Ok(Some(_)) if inner.forest.is_clean(scan.range.group) => {
                    inner.absorb_scattered_dots(scan.range.group, Gaps::Closing)
                }
                Ok(Some(_)) => {}
                Ok(None)
                    if scan.len() >= DIRTY_LEAF_KEYS_MAX
                        && inner
                            .forest
                            .divide_dirty_leaf(scan.range.group, *scan.range.positions.start()) => {}
                unfinished => {
                    inner.leaves.rebuild = Some(scan);
                    unfinished?;
                }
            }
        }
        Ok(self.has_dirty_leaves())
    }

    /// Takes one step of splitting the Merkle leaves that writes have made too large, which reads about 256 KiB at
    /// most. Returns false if no leaf was waiting. Until a leaf is split, anti-entropy has to scan more keys for
    /// each difference.
    ///
    /// # Errors
    /// See [`ReadError`]. The next write to one of the leaves, or the scrubber, requests the split again.
    pub fn split_leaves(&self) -> Result<bool, ReadError> {
        let mut inner = self.lock();
        let scan = inner.leaves.split.take().or_else(|| {
            let (group, positions) = inner.forest.pop_oversized_leaves()?;
            Some(inner.begin_scan(group, positions))
        });
        scan.map_or(Ok(false), |scan| inner.step_split(scan).map(|()| true))
    }

    /// Scrubs the next Merkle leaves, cycling through all replica groups: reads their records and compares them with
    /// the digests. Rebuilds the leaves that do not match, and finds corrupt records before a client reads them. Each
    /// of the `steps` reads one leaf or about 256 KiB.
    ///
    /// # Errors
    /// See [`ReadError`]. The next call repeats the step.
    pub fn scrub(&self, steps: usize) -> Result<ScrubStats, ReadError> {
        for _ in 0..steps {
            self.lock().step_scrub()?;
        }
        Ok(self.scrub_stats())
    }

    /// The statistics of [`scrub`](Self::scrub).
    #[must_use]
    pub fn scrub_stats(&self) -> ScrubStats {
        self.lock().leaves.stats
    }
}

impl StoreState {
    /// Takes one step of splitting if the leaf at `position` is much too large. Logs a failure. With a slow disk, only
    /// [`Store::split_leaves`] splits leaves.
    pub(super) fn help_to_split(&mut self, group: ReplicaGroup, position: u128) {
        let Some(leaf) = self.forest.much_too_large_leaf(group, position) else { return };
        if self.engine.reader().is_some_and(|reader| reader.is_slow(ReadKind::Scan)) {
            return;
        }
        let scan = self.leaves.split.take().unwrap_or_else(|| self.begin_leaf_scan((group, leaf)));
        if let Err(error) = self.step_split(scan) {
            tracing::warn!(%error, "failed to split a Merkle leaf; retrying at the next write to the leaf");
        }
    }

    fn step_split(&mut self, mut scan: LeafScan) -> Result<(), ReadError> {
        let stepped = self.step_scan(&mut scan);
        match &stepped {
            Ok(Some(entries)) => drop(self.refine_leaves(&scan.range, entries)),
            Ok(None) | Err(ReadError::WouldBlock) => self.leaves.split = Some(scan),
            Err(_) => {}
        }
        stepped.map(drop)
    }

    fn step_scrub(&mut self) -> Result<(), ReadError> {
        let Some(mut scan) = self.leaves.scrub.take().or_else(|| self.begin_scrub_at(FIRST_LEAF)) else {
            return Ok(());
        };
        let stepped = self.step_scan(&mut scan);
        self.leaves.stats.bytes += std::mem::take(&mut scan.bytes);
        let earlier_keys = *self.leaves.stats.keys_in_pass.get_or_insert(0);
        let Ok(Some(entries)) = stepped else {
            self.leaves.scrub = Some(scan);
            return stepped.map(drop);
        };
        let group @ ReplicaGroup { partition, class } = scan.range.group;
        if self.refine_leaves(&scan.range, &entries).contains(&Some(RefineOutcome::Drifted)) {
            self.leaves.stats.mismatched += 1;
            tracing::error!(partition, class, "Merkle leaf did not match the stored records; rebuilt it");
        }
        self.leaves.scrub = self.begin_scrub_at(match scan.range.positions.end().checked_add(1) {
            Some(position) => (group, position),
            None => (ReplicaGroup { partition, class: class.saturating_add(1) }, 0),
        });
        let LeafMaintenance { scrub: next_scan, stats, .. } = &mut self.leaves;
        stats.leaves += 1;
        stats.keys += entries.len() as u64;
        stats.passes += u64::from(next_scan.is_none());
        stats.keys_in_pass = next_scan.is_some().then_some(earlier_keys + entries.len() as u64);
        Ok(())
    }

    fn begin_scrub_at(&mut self, start: (ReplicaGroup, u128)) -> Option<LeafScan> {
        self.forest.leaf_from(start).map(|leaf| self.begin_leaf_scan(leaf))
    }

    fn begin_leaf_scan(&mut self, (group, leaf): (ReplicaGroup, PrefixInterval)) -> LeafScan {
        self.begin_scan(group, leaf.first()..=leaf.last())
    }

    /// Rebuilds the leaves that lie within a finished scan now. Another scan may have split the original ones.
    fn refine_leaves(&mut self, range: &ScannedRange, entries: &[TreeEntry]) -> Vec<Option<RefineOutcome>> {
        let leaves = self.forest.leaves_within(range.group, &range.positions);
        leaves
            .into_iter()
            .map(|leaf| self.forest.refine(range.group, leaf, entries_within(entries, leaf)))
            .collect()
    }
}

/// Returns the part of `entries`, which must be in order of position, that belongs to `leaf`.
pub(super) fn entries_within(entries: &[TreeEntry], leaf: PrefixInterval) -> &[TreeEntry] {
    let from = entries.partition_point(|entry| entry.position < leaf.first());
    let to = entries.partition_point(|entry| entry.position <= leaf.last());
    &entries[from..to]
}
