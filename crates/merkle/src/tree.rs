//! A replica's Merkle tree (Merkle, "A Digital Signature Based on a Conventional Encryption Function", 1987):
//! the current leaf index, the recent versions of keys, and the checkpoint state. The driver writes
//! checkpoints, scans the store and supplies the time.

mod checkpoint;
mod recent;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use crate::cutoff::Cutoff;
use crate::digest::{Digest, EntryHash};
use crate::entries::{InvalidScanError, MerkleLeaf, TreeEntry};
use crate::interval::PrefixInterval;
use crate::leaf_index::{LeafFlags, LeafIndex, RefineError, RefineOutcome};
use recent::RecentVersions;

pub use checkpoint::TreeCheckpoint;

/// A replica's Merkle tree, which a single writer keeps in sync with the store.
///
/// For each write, call [`mark`](Self::mark) while building the batch, submit the batch to the store, and
/// then call [`apply`](Self::apply). For crash recovery, a tree's batches must become durable in the order of
/// submission, including the batch of a [`checkpoint`](Self::checkpoint).
#[derive(Debug)]
pub struct MerkleTree {
    leaf_index: LeafIndex,
    recent: RecentVersions,
    /// The dirty marks issued since the last checkpoint, and those found at startup.
    marks: BTreeSet<PrefixInterval>,
    /// The first positions of checkpointed leaves that have since been joined into another leaf.
    removed: BTreeSet<u128>,
    /// The first position of the first dirty leaf, or `None` if no leaf is dirty.
    first_dirty: Option<u128>,
}

/// A replica's Merkle tree as of a cutoff. An exchange compares two snapshots.
#[derive(Clone, Debug)]
pub struct TreeSnapshot {
    /// The leaves and their digests as of the cutoff.
    pub leaf_index: LeafIndex,
    /// The snapshot's cutoff.
    pub cutoff: Cutoff,
}

impl TreeSnapshot {
    /// Creates a snapshot that includes every version, however recent.
    #[must_use]
    pub const fn without_cutoff(leaf_index: LeafIndex) -> Self {
        Self { leaf_index, cutoff: Cutoff::NONE }
    }
}

impl MerkleTree {
    /// Creates the tree of a replica that has no keys in `interval`.
    #[must_use]
    pub fn new(interval: PrefixInterval) -> Self {
        Self::from_leaf_index(LeafIndex::new(interval))
    }

    /// Builds the tree from all entries of a replica in `interval`, in one pass in position order. The new
    /// tree has no checkpoint, so the caller must delete any older one.
    ///
    /// # Errors
    /// Fails if the entries are out of order or outside the interval.
    pub fn from_entries(
        interval: PrefixInterval,
        entries: impl IntoIterator<Item = TreeEntry>,
    ) -> Result<Self, InvalidScanError> {
        LeafIndex::from_entries(interval, entries).map(Self::from_leaf_index)
    }

    /// Restores a tree from the leaves that [`checkpoint`](Self::checkpoint) returned, in position order, and
    /// all remaining dirty marks. Do not pass leaves hashed with another [`SCHEME`](crate::SCHEME) or
    /// [`TreeKeyId`](crate::TreeKeyId). Ranges without a leaf become dirty, and must be scanned.
    ///
    /// Do not compare the tree with a peer's until [`first_dirty`](Self::first_dirty) returns `None`. Writes
    /// may be applied immediately.
    #[must_use]
    pub fn restore(
        interval: PrefixInterval,
        checkpointed: impl IntoIterator<Item = MerkleLeaf>,
        marks: impl IntoIterator<Item = PrefixInterval>,
    ) -> Self {
        let marks: BTreeSet<_> = marks.into_iter().collect();
        let (leaf_index, removed) = checkpoint::restore(interval, checkpointed, marks.iter().copied());
        let mut tree =
            Self { marks, removed, first_dirty: Some(interval.first()), ..Self::from_leaf_index(leaf_index) };
        tree.update_first_dirty();
        tree
    }

    /// Announces a write to a key at `position`. Returns a dirty mark if one must be stored in the write's
    /// batch. Until the next checkpoint, the mark records that the checkpointed digests of its interval may
    /// be stale. A driver that writes no checkpoints need not call this.
    ///
    /// # Panics
    /// Panics if `position` is outside the tree's interval.
    #[must_use = "a mark that is not in the write's batch leaves a wrong sum after a crash"]
    pub fn mark(&mut self, position: u128) -> Option<PrefixInterval> {
        let mark = self.leaf_index.flag(position, LeafFlags::MARKED)?;
        self.marks.insert(mark);
        Some(mark)
    }

    /// Updates the tree for a written or removed record, after its batch was submitted to the store. `old`
    /// and `new` are the key's entry hashes before and after the write, or `None` if there is no record.
    /// `timestamp_ms` is the write time of the record's newest version, in milliseconds since the Unix epoch
    /// by its coordinator's clock. Pass 0 to include the write at every cutoff.
    ///
    /// Returns the leaf's interval if the leaf is overfull. The driver should then scan it and call
    /// [`refine`](Self::refine) before the next write. Otherwise every write to that leaf returns the
    /// interval again.
    ///
    /// # Panics
    /// Panics if `position` is outside the tree's interval, because this bug in the caller would corrupt the
    /// digests.
    #[must_use = "a leaf over its limit is to be scanned and refined"]
    pub fn apply(
        &mut self,
        position: u128,
        old: Option<EntryHash>,
        new: Option<EntryHash>,
        timestamp_ms: u64,
    ) -> Option<PrefixInterval> {
        self.recent.apply(position, old, new, timestamp_ms);
        let mut removed = Vec::new();
        let overfull = self.leaf_index.write(position, old, new, &mut removed);
        self.removed.extend(removed);
        overfull
    }

    /// Records a version that arrived late, when the key's record already had a newer version as a sibling or
    /// a successor. `current` is the record's current entry hash, and `arrived` is the hash that the late
    /// version would have alone. Other replicas stored that version for a while, so without this call a
    /// cutoff between the two versions would show a false difference.
    ///
    /// If the late version changed the record, call [`apply`](Self::apply) first.
    pub fn record_superseded(
        &mut self,
        position: u128,
        current: Option<EntryHash>,
        arrived: EntryHash,
        timestamp_ms: u64,
    ) {
        self.recent.record_superseded(position, current, arrived, timestamp_ms);
    }

    /// Rebuilds a leaf from `entries`, which must be all of the store's entries in `interval`, in position
    /// order.
    ///
    /// # Errors
    /// Fails if `interval` is not currently a leaf, or if the entries are out of order or outside it.
    pub fn refine(
        &mut self,
        interval: PrefixInterval,
        entries: &[TreeEntry],
    ) -> Result<RefineOutcome, RefineError> {
        let outcome = self.leaf_index.refine(interval, entries)?;
        self.update_first_dirty();
        Ok(outcome)
    }

    /// Returns the changes to persist since the last checkpoint. Their batch must follow those of all writes
    /// applied so far, and precede those of all later writes. The checkpoint is empty while any leaf is
    /// dirty.
    pub fn checkpoint(&mut self) -> TreeCheckpoint {
        if self.first_dirty.is_some() {
            return TreeCheckpoint::default();
        }
        let mut removed = std::mem::take(&mut self.removed);
        removed.retain(|first| {
            self.leaf_index.leaf_at(*first).is_some_and(|leaf| leaf.interval.first() != *first)
        });
        TreeCheckpoint {
            leaves: self.leaf_index.take_changed(),
            removed: removed.into_iter().collect(),
            marks: std::mem::take(&mut self.marks).into_iter().collect(),
        }
    }

    /// Sets the horizon, the oldest cutoff at which the tree can be compared, and discards versions that only
    /// older cutoffs need. Recent versions are retained only after the first call, so call this at startup
    /// and once per cutoff period. The horizon may move backwards, because the replica's clock may have been
    /// wrong. Writes whose history was already discarded are then also included at the earlier cutoffs.
    pub fn set_horizon(&mut self, horizon: Cutoff) {
        self.recent.set_horizon(horizon);
    }

    /// Discards all version history, so that every cutoff shows the current state. Use this when a replica
    /// has lost or dropped records, and must not appear to have the versions that they replaced.
    pub fn clear_history(&mut self) {
        self.recent.clear();
    }

    /// Returns the first leaf whose digest may be stale after a crash. The driver must scan and
    /// [refine](Self::refine) it.
    #[must_use]
    pub fn next_dirty_leaf(&self) -> Option<PrefixInterval> {
        self.leaf_index.next_flagged(self.first_dirty?, LeafFlags::DIRTY)
    }

    /// Returns the leaf index of the replica's current state.
    #[must_use]
    pub const fn leaf_index(&self) -> &LeafIndex {
        &self.leaf_index
    }

    /// Returns the root digest as of a cutoff, or `None` if the cutoff is below the horizon.
    #[must_use]
    pub fn total_at(&self, cutoff: Cutoff) -> Option<Digest> {
        let mut total = self.recent.can_rewind_to(cutoff).then(|| self.leaf_index.total())?;
        self.recent.for_each_change(cutoff, self.leaf_index.interval(), |_, current, at_cutoff| {
            current.into_iter().for_each(|entry_hash| total.remove(entry_hash));
            at_cutoff.into_iter().for_each(|entry_hash| total.add(entry_hash));
        });
        Some(total)
    }

    /// Returns a snapshot as of a cutoff, or `None` if the cutoff is below the horizon.
    #[must_use]
    pub fn snapshot_at(&self, cutoff: Cutoff) -> Option<TreeSnapshot> {
        let mut leaf_index = self.recent.can_rewind_to(cutoff).then(|| self.leaf_index.clone())?;
        self.recent.for_each_change(cutoff, leaf_index.interval(), |position, current, at_cutoff| {
            // A leaf that becomes overfull here is overfull only in the snapshot, so it needs no split.
            let _overfull = leaf_index.apply(position, current, at_cutoff);
        });
        Some(TreeSnapshot { leaf_index, cutoff })
    }

    /// Rewinds a scan of `interval` to a cutoff, for an exchange over a snapshot. `entries` must be all of
    /// the store's entries in the interval, scanned since the last [`apply`](Self::apply).
    #[must_use]
    pub fn entries_at(
        &self,
        cutoff: Cutoff,
        interval: PrefixInterval,
        mut entries: Vec<TreeEntry>,
    ) -> Vec<TreeEntry> {
        self.recent.for_each_change(cutoff, interval, |position, current, at_cutoff| {
            let entry = |entry_hash| TreeEntry { position, entry_hash };
            match (
                current.map(|current| entries.iter().position(|scanned| *scanned == entry(current))),
                at_cutoff,
            ) {
                (Some(Some(index)), Some(at_cutoff)) => entries[index] = entry(at_cutoff),
                (Some(Some(index)), None) => drop(entries.remove(index)),
                (Some(None), _) | (None, None) => {}
                (None, Some(at_cutoff)) => {
                    entries.insert(
                        entries.partition_point(|scanned| scanned.position < position),
                        entry(at_cutoff),
                    );
                }
            }
        });
        entries
    }

    /// Returns the time after which cutoffs include the current record of the key at `position`, whose entry
    /// hash is `current`. The time is in milliseconds since the Unix epoch, rounded down to a cutoff period,
    /// or 0 if every cutoff includes the record. It is later than the record's write time if the record
    /// replaced a version with a timestamp from a faster clock.
    #[must_use]
    pub fn included_after_ms(&self, position: u128, current: Option<EntryHash>) -> u64 {
        self.recent.included_after_ms(position, current)
    }

    /// Returns true if a key at `position` was written at or after the cutoff. A difference there may be just
    /// a write in flight, and is not repaired yet.
    #[must_use]
    pub fn is_recent(&self, position: u128, cutoff: Cutoff) -> bool {
        self.recent.is_recent(position, cutoff)
    }

    /// Returns the number of keys whose recent versions are retained.
    #[must_use]
    pub fn recent_keys(&self) -> usize {
        self.recent.len()
    }

    const fn from_leaf_index(leaf_index: LeafIndex) -> Self {
        Self {
            leaf_index,
            recent: RecentVersions::new(),
            marks: BTreeSet::new(),
            removed: BTreeSet::new(),
            first_dirty: None,
        }
    }

    fn update_first_dirty(&mut self) {
        self.first_dirty = self.next_dirty_leaf().map(|leaf| leaf.first());
    }
}
