//! Checkpoints of a Merkle tree, and recovery from them after a crash. The driver does the reading and
//! writing.
//!
//! The persistent state is the leaves as of the last checkpoint, plus a *dirty mark* for every leaf written
//! since. A mark is the interval of that leaf. It is stored in the same atomic batch as the first write to
//! the leaf, so no write is durable without a mark.
//!
//! After a crash, a checkpointed leaf that overlaps a mark may have a stale digest. It is *dirty*, and must
//! be scanned. A mark need not equal any checkpointed leaf, because leaves may have been split or joined
//! since the checkpoint.

use std::collections::BTreeSet;

use crate::digest::Digest;
use crate::entries::MerkleLeaf;
use crate::interval::PrefixInterval;
use crate::leaf_index::{LeafFlags, LeafIndex};

/// The changes to persist in one batch, so that recovery from a later crash scans only the leaves written
/// since.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct TreeCheckpoint {
    /// The leaves to store, each keyed by its first position and replacing any leaf stored there.
    pub leaves: Vec<MerkleLeaf>,
    /// The first positions of stored leaves to delete.
    pub removed: Vec<u128>,
    /// The dirty marks to delete.
    pub marks: Vec<PrefixInterval>,
}

impl TreeCheckpoint {
    /// Returns true if there is nothing to write.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.leaves.is_empty() && self.removed.is_empty() && self.marks.is_empty()
    }
}

/// Builds a leaf index from checkpointed leaves, in position order, and dirty marks. A range is flagged as
/// dirty, so that it will be scanned, if it has no leaf, if its leaves contradict each other, or if it
/// overlaps a mark. Also returns the first positions of the invalid leaves that were dropped.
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

/// Fills gaps with dirty leaves, and drops leaves that overlap an earlier leaf or lie outside `interval`.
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

/// Returns the marks that no other mark covers. They are disjoint and sorted.
fn outermost(marks: impl IntoIterator<Item = PrefixInterval>) -> Vec<PrefixInterval> {
    let mut marks: Vec<_> = marks.into_iter().collect();
    // Among marks with the same first position, the largest sorts first.
    marks.sort_unstable();
    marks.dedup_by(|mark, outer| outer.covers(mark));
    marks
}
