//! The compact in-memory representation of a leaf, and its checkpoint flags.

use super::search::halves;
use crate::digest::Digest;
use crate::entries::{LEAF_KEYS_MAX, MerkleLeaf};
use crate::interval::{POSITION_BITS, PrefixInterval};

/// The checkpoint and recovery state of a leaf.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LeafFlags(u8);

impl LeafFlags {
    /// The leaf has changed since it was last checkpointed.
    pub(crate) const CHANGED: Self = Self(1);
    /// The store already records that the leaf's whole interval was written after the last checkpoint.
    /// Further writes to the leaf need not record that again. See
    /// [`MerkleTree::mark`](crate::MerkleTree::mark).
    pub(crate) const MARKED: Self = Self(2);
    /// The digest was restored after a crash and may be wrong, so the leaf must be scanned.
    pub(crate) const DIRTY: Self = Self(4);
    /// A checkpoint has saved this leaf, or an earlier leaf that started at the same position. If this leaf
    /// is merged into another, the next checkpoint must delete that saved copy.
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

    /// Returns the flags of the leaf that results from joining this leaf with its `upper` sibling:
    ///
    /// - `CHANGED` is always set.
    /// - `MARKED` is set only if both siblings have it, because the flag must hold for the leaf's whole
    ///   interval.
    /// - `DIRTY` is set if either sibling has it, because one wrong digest makes the sum wrong.
    /// - `CHECKPOINTED` is taken from the lower sibling, because a leaf is saved under its first position,
    ///   and the joined leaf starts where the lower sibling did.
    const fn joined(self, upper: Self) -> Self {
        let both = self.0 & upper.0;
        let any = self.0 | upper.0;
        Self(both & Self::MARKED.0 | any & Self::DIRTY.0 | self.0 & Self::CHECKPOINTED.0).with(Self::CHANGED)
    }
}

/// A leaf packed into 40 bytes. A [`MerkleLeaf`] takes 64 because of the alignment of its `u128` fields.
#[derive(Clone, Copy, Debug)]
pub(super) struct PackedLeaf {
    first: [u64; 2],
    sum: [u64; 2],
    /// The number of keys. Removing a key that was never added makes the count wrap below zero. The field is
    /// signed so that such a count, extended to 64 bits, equals the wrapped count of a [`Digest`].
    count: i32,
    depth: u8,
    pub(super) flags: LeafFlags,
}

impl PackedLeaf {
    pub(super) fn new(leaf: MerkleLeaf, flags: LeafFlags) -> Self {
        let first = halves(leaf.interval.first());
        let sum = halves(leaf.digest.sum);
        let count = narrow(leaf.digest.count);
        Self { first, sum, count, depth: leaf.interval.depth(), flags }
    }

    pub(super) const fn first(&self) -> u128 {
        from_halves(self.first)
    }

    pub(super) fn digest(&self) -> Digest {
        Digest { count: i64::from(self.count).cast_unsigned(), sum: from_halves(self.sum) }
    }

    pub(super) fn interval(&self) -> PrefixInterval {
        PrefixInterval::new(self.first(), self.depth).expect("a leaf's bounds form a valid interval")
    }

    pub(super) fn leaf(&self) -> MerkleLeaf {
        MerkleLeaf { interval: self.interval(), digest: self.digest() }
    }

    /// Adds `delta` to the digest, and flags the leaf as changed.
    pub(super) fn add(&mut self, delta: Digest) {
        self.flags = self.flags.with(LeafFlags::CHANGED);
        self.sum = halves(from_halves(self.sum).wrapping_add(delta.sum));
        self.count = self.count.wrapping_add(narrow(delta.count));
    }

    /// Returns true if the leaf has too many keys and can be split.
    ///
    /// A leaf that covers a single position cannot be split, so it never counts as overfull, however many
    /// keys it has. Otherwise a client that writes many keys at one position could cause a useless scan with
    /// every write.
    pub(super) fn is_overfull(&self) -> bool {
        i64::from(self.count).cast_unsigned() > LEAF_KEYS_MAX && self.depth < POSITION_BITS
    }

    /// Joins this leaf and its upper sibling into one leaf.
    pub(super) fn joined(&self, upper: &Self, interval: PrefixInterval) -> Self {
        let digest = [self.digest(), upper.digest()].into_iter().sum();
        Self::new(MerkleLeaf { interval, digest }, self.flags.joined(upper.flags))
    }
}

const fn from_halves([high, low]: [u64; 2]) -> u128 {
    (high as u128) << 64 | low as u128
}

/// Returns the low 32 bits of a count, which suffice for any one leaf.
const fn narrow(count: u64) -> i32 {
    let [a, b, c, d, ..] = count.to_le_bytes();
    i32::from_le_bytes([a, b, c, d])
}
