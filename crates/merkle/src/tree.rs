//! A replica's Merkle tree (Merkle, "A Digital Signature Based on a Conventional Encryption Function", 1987):
//! the current leaf index, the recent versions of keys, and the checkpoint state. The tree does no I/O: its
//! caller, the *driver*, writes checkpoints, scans the store and supplies the time.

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
/// For each write, call [`mark`](Self::mark) while building the store's atomic write batch, submit the batch,
/// and then call [`apply`](Self::apply). For crash recovery, a tree's batches must become durable in the
/// order of submission, including the batch of a [`checkpoint`](Self::checkpoint).
#[derive(Debug)]
pub struct MerkleTree {
    leaf_index: LeafIndex,
    recent: RecentVersions,
    /// The intervals that the store has marked as written since the last checkpoint (see [`Self::mark`]),
    /// including the marks found at startup. The next checkpoint deletes these marks from the store.
    marks: BTreeSet<PrefixInterval>,
    /// The leaves that an earlier checkpoint saved, but that have since been joined into another leaf. The
    /// next checkpoint deletes them from the store. Each is identified by its first position.
    removed: BTreeSet<u128>,
    /// The position at which the lowest dirty leaf starts, or `None` if no leaf is dirty. A leaf is dirty if
    /// its digest was restored after a crash and may be out of date.
    first_dirty: Option<u128>,
}

/// A replica's Merkle tree as it was at a recent point in time, the cutoff. Two replicas find their
/// differences by comparing snapshots with the same cutoff.
#[derive(Clone, Debug)]
pub struct TreeSnapshot {
    /// The leaves and their digests as of the cutoff.
    pub leaf_index: LeafIndex,
    /// The point in time that the snapshot shows. Later writes are not included.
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
    /// The most that one call of [`apply`](Self::apply) or [`record_superseded`](Self::record_superseded)
    /// adds to [`history_bytes`](Self::history_bytes).
    pub const HISTORY_BYTES_PER_WRITE: u64 = recent::HISTORY_BYTES as u64;

    /// Creates the tree of a replica that has no keys in `interval`.
    #[must_use]
    pub fn new(interval: PrefixInterval) -> Self {
        Self::from_leaf_index(LeafIndex::new(interval))
    }

    /// Builds the tree from all entries of a replica in `interval`, in one pass in position order. The new
    /// tree assumes that the store holds no checkpoint for it, so the caller must delete any existing one.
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
    /// all [dirty marks](Self::mark) that are still stored. The leaves must have been hashed with the current
    /// [`SCHEME`](crate::SCHEME) and [secret key](crate::TreeKey).
    ///
    /// Leaves that overlap a mark, and ranges without a leaf, become *dirty*: their digests are unknown until
    /// they are scanned. Do not compare the tree with a peer's until
    /// [`next_dirty_leaf`](Self::next_dirty_leaf) returns `None`. Writes may be applied immediately.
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

    /// Announces a write to a key at `position`. If this is the first write to its leaf since the last
    /// checkpoint, returns a *dirty mark*, which the caller must store in the same atomic batch as the write.
    /// The mark is the leaf's interval. After a crash, it shows that the checkpointed digests in that
    /// interval may be stale. A caller that writes no checkpoints need not call this.
    ///
    /// # Panics
    /// Panics if `position` is outside the tree's interval.
    #[must_use = "the dirty mark must be stored in the write's batch, or the digest will be wrong after a \
        crash"]
    pub fn mark(&mut self, position: u128) -> Option<PrefixInterval> {
        let mark = self.leaf_index.flag(position, LeafFlags::MARKED)?;
        self.marks.insert(mark);
        Some(mark)
    }

    /// Updates the tree for a written or removed record, after its batch was submitted to the store. `old`
    /// and `new` are the key's entry hashes before and after the write, or `None` if there is no record.
    /// `timestamp_ms` is the write time of the record's newest version, in milliseconds since the Unix epoch
    /// by its coordinator's clock. Pass 0 to make every snapshot include the write, however early its cutoff.
    ///
    /// If the key's leaf now has too many keys, returns the leaf's interval. Before the next write, the
    /// caller should then scan that interval and call [`refine`](Self::refine) to split the leaf. Until the
    /// leaf is split, every write to it returns the interval again.
    ///
    /// # Panics
    /// Panics if `position` is outside the tree's interval, because this bug in the caller would corrupt the
    /// digests.
    #[must_use = "a leaf that exceeds its limit must be scanned and split"]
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
    /// a successor. `current` is the record's current entry hash. `arrived` is the entry hash of a record
    /// that holds only the late version, and `timestamp_ms` is that version's write time.
    ///
    /// Replicas are compared as of a past time, the cutoff. If the cutoff falls between the two writes, a
    /// replica that received them in order reports the older version. This call makes the local tree report
    /// that version too, so that the comparison finds no false difference.
    ///
    /// If the late version changed the record, call [`apply`](Self::apply) first. Returns true if some cutoff now sees
    /// the late version.
    pub fn record_superseded(
        &mut self,
        position: u128,
        current: Option<EntryHash>,
        arrived: EntryHash,
        timestamp_ms: u64,
    ) -> bool {
        self.recent.record_superseded(position, current, arrived, timestamp_ms)
    }

    /// Rebuilds a leaf from a scan: corrects its digest, and splits it if it has too many keys. `entries`
    /// must be all of the store's entries in `interval`, in position order.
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

    /// Returns one step of a checkpoint: the unsaved changes of a bounded number of leaves, beginning with the leaf at
    /// the position `from`. Pass 0 for the first step, and [`TreeCheckpoint::next`] for each further one. Writes may be
    /// applied between the steps.
    ///
    /// The caller must store the step in one atomic batch. That batch must follow the batches of all writes applied so
    /// far, and precede those of all later writes. The checkpoint is empty until all leaves that
    /// [need a scan after a crash](Self::next_dirty_leaf) have been refined.
    pub fn checkpoint(&mut self, from: u128) -> TreeCheckpoint {
        if self.first_dirty.is_some() {
            return TreeCheckpoint::default();
        }
        let (leaves, saved) = self.leaf_index.take_changed(from);
        let next = saved.end().checked_add(1).filter(|next| self.leaf_index.interval().contains(*next));
        // An invalid checkpoint may have left leaves and marks outside the tree's interval.
        let first = if from == 0 { 0 } else { *saved.start() };
        let last = next.map_or(u128::MAX, |_| *saved.end());
        let is_joined = |first: &u128| {
            self.leaf_index.leaf_at(*first).is_some_and(|leaf| leaf.interval.first() != *first)
        };
        let removed = self.removed.extract_if(first..=last, |_| true).filter(is_joined).collect();
        let marks =
            Vec::from_iter(self.marks.extract_if(PrefixInterval::all_starting_in(first, last), |_| true));
        let remainder = next.zip(marks.iter().map(PrefixInterval::last).max());
        let remaining_marks =
            Vec::from_iter(remainder.into_iter().flat_map(|(from, to)| PrefixInterval::tile(from, to)));
        self.marks.extend(&remaining_marks);
        TreeCheckpoint { leaves, removed, marks, remaining_marks, next }
    }

    /// Makes all leaves [dirty](Self::next_dirty_leaf), so that the caller scans every record again. Returns a dirty
    /// mark, which the caller must store before any later write.
    #[must_use = "the dirty mark must be stored, or the scan does not continue after a crash"]
    pub fn invalidate(&mut self) -> PrefixInterval {
        let interval = self.leaf_index.interval();
        self.leaf_index.flag_all(LeafFlags::DIRTY);
        self.first_dirty = Some(interval.first());
        self.marks.insert(interval);
        interval
    }

    /// Divides the [dirty](Self::next_dirty_leaf) leaf at `position` into smaller dirty leaves, without a scan. After a
    /// crash, a dirty leaf may have millions of keys, which are too many for [`refine`](Self::refine). Returns false if
    /// that leaf is not dirty, or covers a single position.
    pub fn divide_dirty_leaf(&mut self, position: u128) -> bool {
        self.leaf_index.interval().contains(position) && self.leaf_index.divide_dirty(position)
    }

    /// Sets the *horizon*: the earliest cutoff as of which the tree can still be compared. The tree retains
    /// old versions of keys in order to reconstruct its past state, and this call discards those that only
    /// earlier cutoffs need. The tree retains no versions before the first call, so call this at startup and
    /// then every [`CUTOFF_PERIOD_MS`](crate::CUTOFF_PERIOD_MS).
    ///
    /// The horizon may move backwards, for example when the replica's clock is corrected. Discarded versions
    /// do not come back, so a snapshot at such an earlier cutoff may include writes that were made after it.
    pub fn set_horizon(&mut self, horizon: Cutoff) {
        self.recent.set_horizon(horizon);
    }

    /// Discards the retained old versions of all keys, so that a snapshot shows the current state, however
    /// early its cutoff. Call this when a replica has lost or dropped records. Otherwise a snapshot at an
    /// earlier cutoff would show older versions of those records, which the replica does not have either.
    pub fn clear_history(&mut self) {
        self.recent.clear();
    }

    /// Returns the first leaf whose digest may be stale after a crash. The caller must scan the leaf's
    /// interval in the store, and pass the entries to [`refine`](Self::refine).
    #[must_use]
    pub fn next_dirty_leaf(&self) -> Option<PrefixInterval> {
        self.leaf_index.next_flagged(self.first_dirty?, LeafFlags::DIRTY)
    }

    /// Returns the leaf index of the replica's current state.
    #[must_use]
    pub const fn leaf_index(&self) -> &LeafIndex {
        &self.leaf_index
    }

    /// Returns the digest of all keys as they were at `cutoff`. Returns `None` if the tree no longer retains
    /// versions that old (see [`set_horizon`](Self::set_horizon)).
    #[must_use]
    pub fn total_at(&self, cutoff: Cutoff) -> Option<Digest> {
        let mut total = self.recent.can_rewind_to(cutoff).then(|| self.leaf_index.total())?;
        self.recent.for_each_change(cutoff, self.leaf_index.interval(), |_, current, at_cutoff| {
            current.into_iter().for_each(|entry_hash| total.remove(entry_hash));
            at_cutoff.into_iter().for_each(|entry_hash| total.add(entry_hash));
        });
        Some(total)
    }

    /// Returns a snapshot of the tree as it was at `cutoff`. Returns `None` if the tree no longer retains
    /// versions that old (see [`set_horizon`](Self::set_horizon)).
    #[must_use]
    pub fn snapshot_at(&self, cutoff: Cutoff) -> Option<TreeSnapshot> {
        let mut leaf_index = self.recent.can_rewind_to(cutoff).then(|| self.leaf_index.clone())?;
        self.recent.for_each_change(cutoff, leaf_index.interval(), |position, current, at_cutoff| {
            // Undoing a delete may give a leaf too many keys. That affects only this temporary copy of the
            // index, so the leaf is not split.
            let _overfull = leaf_index.apply(position, current, at_cutoff);
        });
        Some(TreeSnapshot { leaf_index, cutoff })
    }

    /// Converts a scan of the current store into the entries as of `cutoff`, by undoing all later writes. An
    /// exchange needs this so that its scans agree with its snapshot. `entries` must be all of the store's
    /// entries in `interval`, scanned since the last [`apply`](Self::apply).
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

    /// Returns the time from which comparisons see a key's current record: only a cutoff later than this time
    /// includes the record. The key is identified by its `position` and its `current` entry hash. The time is
    /// in milliseconds since the Unix epoch, rounded down to a multiple of
    /// [`CUTOFF_PERIOD_MS`](crate::CUTOFF_PERIOD_MS). It is 0 if every cutoff includes the record.
    ///
    /// The time is normally the record's own timestamp. But if clocks differ, a record can replace a version
    /// that has a later timestamp. The later timestamp is then used.
    #[must_use]
    pub fn included_after_ms(&self, position: u128, current: Option<EntryHash>) -> u64 {
        self.recent.included_after_ms(position, current)
    }

    /// Returns true if a key at `position` was written at or after the cutoff. Such a write may still be on
    /// its way to another replica, so the caller should not yet repair a difference at that position.
    #[must_use]
    pub fn is_recent(&self, position: u128, cutoff: Cutoff) -> bool {
        self.recent.is_recent(position, cutoff)
    }

    /// Returns the number of recently written keys for which the tree retains old versions.
    #[must_use]
    pub fn recent_keys(&self) -> usize {
        self.recent.len()
    }

    /// Returns the approximate memory that the retained old versions use, in bytes. Takes constant time.
    #[must_use]
    pub fn history_bytes(&self) -> u64 {
        self.recent.bytes() as u64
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
