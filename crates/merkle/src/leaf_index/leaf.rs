//! Owns how a leaf lies in memory, and what its tree's owner notes about it; refuses to know its neighbours.

use super::search::halves;
use crate::digest::Digest;
use crate::entries::{LEAF_KEYS_MAX, MerkleLeaf};
use crate::interval::{POSITION_BITS, PrefixInterval};

/// What a tree's owner notes of a leaf beside its sum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LeafFlags(u8);

impl LeafFlags {
    /// It is not what was last saved of it.
    pub(crate) const CHANGED: Self = Self(1);
    /// A mark that covers all of it was given out since it was last saved.
    pub(crate) const MARKED: Self = Self(2);
    /// Its sum is what was saved before a crash, and may be wrong: it is to be scanned.
    pub(crate) const DIRTY: Self = Self(4);
    /// A leaf was saved under its first position.
    pub(crate) const CHECKPOINTED: Self = Self(8);

    pub(crate) const fn has(self, flags: Self) -> bool {
        self.0 & flags.0 == flags.0
    }

    pub(crate) const fn has_any(self, flags: Self) -> bool {
        self.0 & flags.0 != 0
    }

    #[must_use]
    pub(crate) const fn with(self, flags: Self) -> Self {
        Self(self.0 | flags.0)
    }

    #[must_use]
    pub(crate) const fn without(self, flags: Self) -> Self {
        Self(self.0 & !flags.0)
    }

    /// Of a leaf that two others became: it has changed, is marked if both are, doubted if one is, and saved if the lower
    /// one is.
    const fn joined(self, upper: Self) -> Self {
        let (both, any) = (self.0 & upper.0, self.0 | upper.0);
        Self(both & Self::MARKED.0 | any & Self::DIRTY.0 | self.0 & Self::CHECKPOINTED.0).with(Self::CHANGED)
    }
}

/// A leaf as it is kept, in 40 bytes; a [`MerkleLeaf`] takes 64, for the alignment of its numbers.
#[derive(Clone, Copy, Debug)]
pub(super) struct PackedLeaf {
    first: [u64; 2],
    sum: [u64; 2],
    /// Signed: what was taken away too often widens to the count that [`Digest`] makes of it.
    count: i32,
    depth: u8,
    pub(super) flags: LeafFlags,
}

impl PackedLeaf {
    pub(super) fn new(leaf: MerkleLeaf, flags: LeafFlags) -> Self {
        let (first, sum, count) =
            (halves(leaf.interval.first()), halves(leaf.digest.sum), narrow(leaf.digest.count));
        Self { first, sum, count, depth: leaf.interval.depth(), flags }
    }

    pub(super) const fn first(&self) -> u128 {
        from_halves(self.first)
    }

    pub(super) fn digest(&self) -> Digest {
        Digest { count: i64::from(self.count).cast_unsigned(), sum: from_halves(self.sum) }
    }

    pub(super) fn interval(&self) -> PrefixInterval {
        PrefixInterval::new(self.first(), self.depth).expect("it was taken from an interval")
    }

    pub(super) fn leaf(&self) -> MerkleLeaf {
        MerkleLeaf { interval: self.interval(), digest: self.digest() }
    }

    /// Adds to the leaf, which then has changed.
    pub(super) fn add(&mut self, delta: Digest) {
        self.flags = self.flags.with(LeafFlags::CHANGED);
        self.sum = halves(from_halves(self.sum).wrapping_add(delta.sum));
        self.count = self.count.wrapping_add(narrow(delta.count));
    }

    /// Whether the leaf holds more than it should and could be cut. A single position cannot, so a leaf of one may
    /// grow without end: that bounds what keys with colliding positions can cause.
    pub(super) fn is_overfull(&self) -> bool {
        i64::from(self.count).cast_unsigned() > LEAF_KEYS_MAX && self.depth < POSITION_BITS
    }

    /// This lower half and the upper one as one leaf.
    pub(super) fn joined(&self, upper: &Self, interval: PrefixInterval) -> Self {
        let digest = [self.digest(), upper.digest()].into_iter().sum();
        Self::new(MerkleLeaf { interval, digest }, self.flags.joined(upper.flags))
    }
}

const fn from_halves([high, low]: [u64; 2]) -> u128 {
    (high as u128) << 64 | low as u128
}

/// The low bits of a count; one leaf never has more than they can say.
const fn narrow(count: u64) -> i32 {
    let [a, b, c, d, ..] = count.to_le_bytes();
    i32::from_le_bytes([a, b, c, d])
}
