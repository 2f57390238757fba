//! Owns a tree as a replica keeps it: the directory of what it holds now, what became of keys lately, and what is to be
//! saved of it; refuses to do the saving, the scanning or the reading of clocks.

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

/// A replica's tree, kept beside its store by one writer.
///
/// For each write, in this order: [`mark`](Self::mark) while its batch is made, the batch is handed to the store,
/// [`apply`](Self::apply). For persistence the batches of a tree must become durable in the order in which they were
/// handed over, a [`checkpoint`](Self::checkpoint)'s among them.
#[derive(Debug)]
pub struct MerkleTree {
    leaf_index: LeafIndex,
    recent: RecentVersions,
    /// Marks given out since the last checkpoint, and those found at the start.
    marks: BTreeSet<PrefixInterval>,
    /// First positions under which a leaf is saved that was joined to another since.
    removed: BTreeSet<u128>,
    /// No leaf that ends below is doubted; `None` if none is at all.
    first_dirty: Option<u128>,
}

/// What a replica held at a cut: what an exchange is about.
#[derive(Clone, Debug)]
pub struct TreeSnapshot {
    /// The sums as of the cut.
    pub leaf_index: LeafIndex,
    /// The cut.
    pub cutoff: Cutoff,
}

impl TreeSnapshot {
    /// Everything a replica holds now, however young.
    #[must_use]
    pub const fn without_cutoff(leaf_index: LeafIndex) -> Self {
        Self { leaf_index, cutoff: Cutoff::NONE }
    }
}

impl MerkleTree {
    /// The tree of a replica that holds nothing in `interval`.
    #[must_use]
    pub fn new(interval: PrefixInterval) -> Self {
        Self::from_leaf_index(LeafIndex::new(interval))
    }

    /// Builds the tree of everything a replica holds in `interval`, from one pass in the order of positions. Nothing of
    /// it is saved yet: what may be from former times is to be deleted.
    ///
    /// # Errors
    /// If entries are out of order or outside the interval.
    pub fn from_entries(
        interval: PrefixInterval,
        entries: impl IntoIterator<Item = TreeEntry>,
    ) -> Result<Self, InvalidScanError> {
        LeafIndex::from_entries(interval, entries).map(Self::from_leaf_index)
    }

    /// Puts a tree together from what [`checkpoint`](Self::checkpoint) had the host save: the leaves, in the order of
    /// positions, and all marks that are left. Leaves hashed under another [`SCHEME`](crate::SCHEME) or
    /// [`TreeKeyId`](crate::TreeKeyId) must not be given; any that are missing are scanned.
    ///
    /// Until [`first_dirty`](Self::first_dirty) has nothing more the tree's sums are not to be compared with anyone's. Writes
    /// may come at once.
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

    /// Says that a key at `position` is about to be written. If a mark is returned it goes into the same batch: until the
    /// next checkpoint it says that the sums saved of that interval may be wrong. A host that saves nothing need not ask.
    ///
    /// # Panics
    /// If `position` is outside the tree's interval.
    #[must_use = "a mark that is not in the write's batch leaves a wrong sum after a crash"]
    pub fn mark(&mut self, position: u128) -> Option<PrefixInterval> {
        let mark = self.leaf_index.flag(position, LeafFlags::MARKED)?;
        self.marks.insert(mark);
        Some(mark)
    }

    /// Accounts for a key whose record was written or removed, once its batch was handed to the store. `old` is the
    /// element it had, `new` the one it has now, `None` where there is no record. `timestamp_ms` is when the newest version in
    /// the record was written, in milliseconds since 1970 by its coordinator's clock; 0 if it counts at once.
    ///
    /// A leaf that is returned is over its limit: the host scans it before the next write and calls
    /// [`refine`](Self::refine). One that does not is asked again by every write to the leaf.
    ///
    /// # Panics
    /// If `position` is outside the tree's interval, which is the caller's bug and would spoil the sums.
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

    /// Accounts for a version that arrived late: the key's record, `current`, has a younger one beside it or in its place.
    /// `arrived` is the element that what arrived would have alone. Other replicas had it for a while; without it a
    /// comparison at a cut between the two versions would show a difference.
    ///
    /// To be called after [`apply`](Self::apply), if what arrived changed the record.
    pub fn record_superseded(
        &mut self,
        position: u128,
        current: Option<EntryHash>,
        arrived: EntryHash,
        timestamp_ms: u64,
    ) {
        self.recent.record_superseded(position, current, arrived, timestamp_ms);
    }

    /// Makes a leaf say what the store says, `entries` being all that it holds there, in the order of positions.
    ///
    /// # Errors
    /// If `interval` is not a leaf (any more), or the entries cannot be a scan of it.
    pub fn refine(
        &mut self,
        interval: PrefixInterval,
        entries: &[TreeEntry],
    ) -> Result<RefineOutcome, RefineError> {
        let outcome = self.leaf_index.refine(interval, entries)?;
        self.update_first_dirty();
        Ok(outcome)
    }

    /// What to save of the tree now. Its batch must come after those of all writes applied so far and before those of
    /// all later ones. Empty while leaves are doubted.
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

    /// Forgets what only comparisons at cuts below `horizon` would ask for. Young versions are remembered from the first
    /// call on, so it is to be called at the start, and whenever time brings another cut. The floor may sink, as the clock of a
    /// replica may have been wrong: then what it has forgotten counts at the cuts in between, too.
    pub fn set_horizon(&mut self, horizon: Cutoff) {
        self.recent.set_horizon(horizon);
    }

    /// Forgets what keys were before their young versions: at every cut the tree shows what is held now. For a replica that has
    /// lost or dropped records, and must not seem to hold what they replaced.
    pub fn clear_history(&mut self) {
        self.recent.clear();
    }

    /// A leaf whose sum is from before a crash and may be wrong: to be scanned and [refined](Self::refine).
    #[must_use]
    pub fn next_dirty_leaf(&self) -> Option<PrefixInterval> {
        self.leaf_index.next_flagged(self.first_dirty?, LeafFlags::DIRTY)
    }

    /// The sums of all that the replica holds now.
    #[must_use]
    pub const fn leaf_index(&self) -> &LeafIndex {
        &self.leaf_index
    }

    /// The sum of all that the replica held at a cut; `None` if the cut is below the floor.
    #[must_use]
    pub fn total_at(&self, cutoff: Cutoff) -> Option<Digest> {
        let mut total = self.recent.can_rewind_to(cutoff).then(|| self.leaf_index.total())?;
        self.recent.for_each_change(cutoff, self.leaf_index.interval(), |_, current, at_cutoff| {
            current.into_iter().for_each(|entry_hash| total.remove(entry_hash));
            at_cutoff.into_iter().for_each(|entry_hash| total.add(entry_hash));
        });
        Some(total)
    }

    /// What the replica held at a cut; `None` if the cut is below the floor.
    #[must_use]
    pub fn snapshot_at(&self, cutoff: Cutoff) -> Option<TreeSnapshot> {
        let mut leaf_index = self.recent.can_rewind_to(cutoff).then(|| self.leaf_index.clone())?;
        self.recent.for_each_change(cutoff, leaf_index.interval(), |position, current, at_cutoff| {
            // A leaf that is over its limit is so in the snapshot alone.
            let _overfull = leaf_index.apply(position, current, at_cutoff);
        });
        Some(TreeSnapshot { leaf_index, cutoff })
    }

    /// What a scan of `interval` would have found at a cut, from what it finds now: for an exchange over a snapshot.
    /// `entries` is all that the store holds there, scanned since the last [`apply`](Self::apply).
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

    /// From when on comparisons count what the key at `position` holds, in milliseconds since 1970 and rounded down to a
    /// cut; 0 if all do. That is later than it was written if it took the place of what a clock ahead of its own had stamped.
    #[must_use]
    pub fn included_after_ms(&self, position: u128, current: Option<EntryHash>) -> u64 {
        self.recent.included_after_ms(position, current)
    }

    /// Whether a key at `position` was written since a cut. A difference there may be no more than a write under way:
    /// it is not repaired now.
    #[must_use]
    pub fn is_recent(&self, position: u128, cutoff: Cutoff) -> bool {
        self.recent.is_recent(position, cutoff)
    }

    /// Keys whose young versions are remembered.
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
