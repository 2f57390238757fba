//! Checkpoints of a Merkle tree, and recovery from them after a crash. This module does no I/O; the crate's
//! caller reads and writes the store.
//!
//! The persistent state is the leaves as of the last checkpoint, plus a *dirty mark* for every leaf written
//! since. A mark is the interval of that leaf. It is stored in the same atomic batch as the first write to
//! the leaf, so no write is durable without a mark.
//!
//! After a crash, a checkpointed leaf that overlaps a mark may have a stale digest. It is *dirty*, and must
//! be scanned. A mark's interval may be larger or smaller than the checkpointed leaves, because leaves may
//! have been split or joined since the checkpoint.

use std::collections::BTreeSet;

use crate::digest::Digest;
use crate::entries::MerkleLeaf;
use crate::interval::PrefixInterval;
use crate::leaf_index::{LeafFlags, LeafIndex};

/// One step of a checkpoint: the unsaved changes to a range of a Merkle tree's leaves, to be stored in one atomic
/// batch. After a crash, only the leaves that were written after their latest checkpoint need a scan.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct TreeCheckpoint {
    /// The leaves to store. The storage key of a leaf is the first position of its interval, and the leaf
    /// replaces any leaf stored under that key.
    pub leaves: Vec<MerkleLeaf>,
    /// The stored leaves to delete, each identified by the first position of its interval.
    pub removed: Vec<u128>,
    /// The [dirty marks](crate::MerkleTree::mark) to delete. They marked stored digests as out of date, and
    /// this checkpoint updates those digests.
    pub marks: Vec<PrefixInterval>,
    /// The dirty marks to store in place of the parts of `marks` that lie beyond this step.
    pub remaining_marks: Vec<PrefixInterval>,
    /// The position at which the next step begins, or `None` if this step is the last one.
    pub next: Option<u128>,
}

impl TreeCheckpoint {
    /// Returns true if there is nothing to write.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.leaves.is_empty() && self.removed.is_empty() && self.marks.is_empty()
    }
}

/// Builds a leaf index from the `checkpointed` leaves, which are in position order. `marks` are the intervals
/// that were written after the checkpoint. Also returns the first positions of the leaves that were dropped
/// as invalid.
///
/// A range of positions is flagged as dirty, so that it will be scanned, if it overlaps a mark, or if its
/// checkpointed leaves are missing or overlap each other.
pub(super) fn restore(
    interval: PrefixInterval,
    checkpointed: impl IntoIterator<Item = MerkleLeaf>,
    marks: impl IntoIterator<Item = PrefixInterval>,
) -> (LeafIndex, BTreeSet<u128>) {
    let (mut leaves, invalid) = tiled(interval, checkpointed);
    let marks = outermost(marks);
    for (leaf, flags) in &mut leaves {
        let after = marks.partition_point(|mark| mark.first() <= leaf.interval.last());
        let Some(mark) = after.checked_sub(1).map(|index| marks[index]) else { continue };
        if mark.covers(&leaf.interval) {
            *flags = flags.with(LeafFlags::MARKED);
        }
        if mark.last() >= leaf.interval.first() {
            *flags = flags.with(LeafFlags::DIRTY);
        }
    }
    (LeafIndex::from_checkpoint(interval, leaves.into_iter()), invalid)
}

/// Returns leaves that cover `interval` exactly, and the first positions of the leaves that were dropped. A
/// checkpointed leaf is dropped if it overlaps an earlier one or lies outside `interval`. Gaps are filled
/// with empty leaves that are flagged as needing a scan.
fn tiled(
    interval: PrefixInterval,
    checkpointed: impl IntoIterator<Item = MerkleLeaf>,
) -> (Vec<(MerkleLeaf, LeafFlags)>, BTreeSet<u128>) {
    let mut leaves = Vec::<(MerkleLeaf, LeafFlags)>::new();
    let mut invalid = BTreeSet::new();
    let fill = |leaves: &mut Vec<_>, from: u128, to: u128| {
        let gaps =
            PrefixInterval::tile(from, to).map(|interval| MerkleLeaf { interval, digest: Digest::EMPTY });
        leaves.extend(gaps.map(|gap| (gap, LeafFlags::DIRTY)));
    };
    let mut next = Some(interval.first());
    for leaf in checkpointed {
        let first = leaf.interval.first();
        let Some(from) = next.filter(|from| *from <= first && interval.covers(&leaf.interval)) else {
            // This leaf overlaps an earlier one, or lies outside the tree. It is unknown which leaves are
            // wrong, so all leaves so far must be scanned.
            leaves.iter_mut().for_each(|(_, flags)| *flags = flags.with(LeafFlags::DIRTY));
            invalid.insert(first);
            continue;
        };
        if let Some(to) = first.checked_sub(1) {
            fill(&mut leaves, from, to);
        }
        leaves.push((leaf, LeafFlags::CHECKPOINTED));
        next = leaf.interval.last().checked_add(1).filter(|next| *next <= interval.last());
    }
    if let Some(from) = next {
        fill(&mut leaves, from, interval.last());
    }
    (leaves, invalid)
}

/// Returns the intervals in `marks` that do not lie inside another one. They are disjoint and sorted.
fn outermost(marks: impl IntoIterator<Item = PrefixInterval>) -> Vec<PrefixInterval> {
    let mut marks: Vec<_> = marks.into_iter().collect();
    // Among marks with the same first position, the largest sorts first.
    marks.sort_unstable();
    marks.dedup_by(|mark, outer| outer.covers(mark));
    marks
}
