//! A chunk: a run of adjacent leaves, shared copy-on-write between the clones of a leaf index.

use std::sync::Arc;

use super::leaf::{LeafFlags, PackedLeaf};
use super::search::strided_search;
use crate::digest::Digest;
use crate::interval::PrefixInterval;

/// The maximum number of leaves in a chunk. It bounds the cost of copying a shared chunk on write, and of
/// searching one.
const CHUNK_LEAVES_MAX: usize = 32;
/// The maximum number of leaves in a newly built chunk. It is below `CHUNK_LEAVES_MAX`, so that some leaves
/// can be split before the chunk overflows.
const CHUNK_LEAVES_PACKED: usize = CHUNK_LEAVES_MAX * 3 / 4;
/// The minimum number of leaves in a chunk. A smaller chunk is merged with a neighbouring chunk, if there is
/// one.
const CHUNK_LEAVES_MIN: usize = CHUNK_LEAVES_MAX / 4;

/// Adjacent leaves in position order.
#[derive(Clone, Debug)]
pub(super) struct LeafChunk(Arc<[PackedLeaf]>);

impl LeafChunk {
    /// Packs leaves into evenly sized chunks of at most `CHUNK_LEAVES_PACKED` leaves.
    pub(super) fn pack(leaves: &[PackedLeaf]) -> impl Iterator<Item = Self> + '_ {
        let chunks = leaves.len().div_ceil(CHUNK_LEAVES_PACKED).max(1);
        let size = leaves.len().div_ceil(chunks).max(1);
        leaves.chunks(size).map(|leaves| Self(leaves.into()))
    }

    /// Adds `delta` to the digest of the leaf at `index`, and flags the leaf as changed. Returns the leaf's
    /// interval if the leaf now has too many keys and should be split.
    pub(super) fn add(&mut self, index: usize, delta: Digest) -> Option<PrefixInterval> {
        let leaf = &mut Arc::make_mut(&mut self.0)[index];
        leaf.add(delta);
        leaf.is_overfull().then(|| leaf.interval())
    }

    pub(super) fn set_flags(&mut self, index: usize, flags: LeafFlags) {
        Arc::make_mut(&mut self.0)[index].flags = flags;
    }

    /// Replaces one leaf with any number of leaves.
    pub(super) fn replace(&mut self, index: usize, replacement: &[PackedLeaf]) {
        self.0 = [&self.0[..index], replacement, &self.0[index + 1..]].concat().into();
    }

    pub(super) fn leaves(&self) -> &[PackedLeaf] {
        &self.0
    }

    pub(super) fn total(&self) -> Digest {
        self.0.iter().map(PackedLeaf::digest).sum()
    }

    /// Returns the index of the leaf that contains `position`, which must not precede the chunk.
    pub(super) fn index_of(&self, position: u128) -> usize {
        strided_search(&self.0, PackedLeaf::first, position)
    }

    /// Returns the lowest position of the chunk, or `u128::MAX` if the chunk is empty. No search sees an
    /// empty chunk, because the leaf index removes it immediately.
    pub(super) fn first(&self) -> u128 {
        self.0.first().map_or(u128::MAX, PackedLeaf::first)
    }

    pub(super) fn is_short(&self) -> bool {
        self.0.len() < CHUNK_LEAVES_MIN
    }

    pub(super) fn is_well_sized(&self) -> bool {
        !self.is_short() && self.0.len() <= CHUNK_LEAVES_MAX
    }

    /// Returns the size of the heap allocation in bytes, excluding allocator overhead.
    pub(super) fn bytes(&self) -> usize {
        let counters = 2 * size_of::<usize>();
        counters + size_of_val(&*self.0)
    }
}
