//! Owns what of a tree outlives a crash, and the putting together of it; refuses to write or read it: the host does.
//!
//! Saved are the leaves as they were at the last checkpoint, and a mark for every leaf written to since. A mark is
//! an interval; it is in the batch of the first write to its leaf, so no write is durable without one. A saved leaf that
//! a mark touches may have any sum, and is scanned. Marks may have been given out for leaves of other shapes than those
//! saved: it is overlap that counts.

use std::collections::BTreeSet;

use crate::digest::Digest;
use crate::entries::MerkleLeaf;
use crate::interval::PrefixInterval;
use crate::leaf_index::{LeafFlags, LeafIndex};

/// What to write in one batch, so that a crash from then on costs a scan of no more than what was written since.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct TreeCheckpoint {
    /// Leaves to save, each under its first position, in place of what is saved there.
    pub leaves: Vec<MerkleLeaf>,
    /// First positions of saved leaves that are no more.
    pub removed: Vec<u128>,
    /// Marks to delete.
    pub marks: Vec<PrefixInterval>,
}

impl TreeCheckpoint {
    /// Whether there is nothing to write.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.leaves.is_empty() && self.removed.is_empty() && self.marks.is_empty()
    }
}

/// A directory of saved leaves in the order of positions, and of the marks with them. What is missing, overlaps or is
/// touched by a mark is doubted. Beside it, first positions of leaves that cannot be true.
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

/// Fills what no leaf covers with doubted ones, and leaves out what does not lie beside the others.
fn tiled(
    interval: PrefixInterval,
    checkpointed: impl IntoIterator<Item = MerkleLeaf>,
) -> (Vec<(MerkleLeaf, LeafFlags)>, BTreeSet<u128>) {
    let (mut leaves, mut invalid) = (Vec::<(MerkleLeaf, LeafFlags)>::new(), BTreeSet::new());
    let fill = |leaves: &mut Vec<_>, from: u128, to: u128| {
        let gaps =
            PrefixInterval::tile(from, to).map(|interval| MerkleLeaf { interval, digest: Digest::EMPTY });
        leaves.extend(gaps.map(|gap| (gap, LeafFlags::DIRTY)));
    };
    let mut next = Some(interval.first());
    for leaf in checkpointed {
        let first = leaf.interval.first();
        let Some(from) = next.filter(|from| *from <= first && interval.covers(&leaf.interval)) else {
            // Leaves of two shapes are there at once, and the one that came first may not be the true one.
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

/// The marks that no other covers: apart from each other, in order.
fn outermost(marks: impl IntoIterator<Item = PrefixInterval>) -> Vec<PrefixInterval> {
    let mut marks: Vec<_> = marks.into_iter().collect();
    // Of those that begin together, the largest comes first.
    marks.sort_unstable();
    marks.dedup_by(|mark, outer| outer.covers(mark));
    marks
}
