//! The leaf index: the leaves of a Merkle tree and their digests, over one interval of positions. Leaves are
//! split and joined as keys come and go. The index stores no keys, so it asks its caller to scan the store
//! when it needs them.

mod chunk;
mod leaf;
mod search;
mod split;
#[cfg(test)]
pub(crate) mod tests;

use std::ops::RangeInclusive;

use crate::digest::{Digest, EntryHash};
use crate::entries::{InvalidScanError, LEAF_KEYS_MAX, MerkleLeaf, TreeEntry, build_leaves};
use crate::interval::PrefixInterval;
use chunk::LeafChunk;
use leaf::PackedLeaf;
use search::{halves, interpolation_search};

pub(crate) use leaf::LeafFlags;
pub use split::LeafIndexJoinError;

/// Two sibling leaves are joined once they hold at most this many keys together. The value is half of the
/// size above which a leaf is split, so that a few inserts and deletes cannot split and join the same leaves
/// repeatedly.
const JOINED_KEYS_MAX: u64 = LEAF_KEYS_MAX / 2;
/// The most leaves that one step of a checkpoint saves.
const CHECKPOINT_LEAVES_MAX: usize = if cfg!(test) { 5 } else { 128 };
/// The most leaves that one step of a checkpoint examines.
const EXAMINED_LEAVES_MAX: usize = if cfg!(test) { 20 } else { 1 << 14 };

/// The digests of all keys that a replica holds in one interval of positions, in leaves of at most
/// [`LEAF_KEYS_MAX`] keys.
///
/// Digests depend only on the set of keys. Leaf boundaries also depend on the order of writes, so two
/// replicas with equal digests may have different leaves. Leaves are stored in copy-on-write chunks: cloning
/// copies one pointer per chunk, and a clone is a snapshot that later writes do not change.
#[derive(Clone, Debug)]
pub struct LeafIndex {
    interval: PrefixInterval,
    /// The leaves in position order, in at least one chunk. Together they cover `interval` without gaps or
    /// overlaps.
    chunks: Vec<LeafChunk>,
    /// The lowest position of each chunk, stored contiguously to make the search cache-friendly.
    firsts: Vec<u128>,
    /// The digest of each chunk.
    totals: Vec<Digest>,
    total: Digest,
    /// The position that was last passed to `flag`, and the location of its leaf. A write usually flags a
    /// position and then updates it, so this cache saves the second search.
    last_flagged: Option<(u128, LeafLocation)>,
}

/// The result of comparing a leaf's digest with a scan of the store.
#[must_use = "a mismatched leaf should be reported"]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RefineOutcome {
    /// The scan matched the leaf's digest.
    Exact,
    /// The leaf's digest did not match the store. The leaf index now matches the scan.
    Drifted,
    /// The leaf's digest was restored after a crash and may have been stale, so it was not compared. The leaf
    /// index now matches the scan.
    Restored,
}

/// An error from [`LeafIndex::refine`], which rebuilds a leaf from a scan. The leaf index is unchanged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RefineError {
    /// The interval is not a leaf, because it has since been split or joined. No action is needed: if a leaf
    /// still has too many keys, the next write to it requests another scan.
    #[error("the key range {0:?} is no longer a leaf of the Merkle tree")]
    NotALeaf(PrefixInterval),
    /// The scan was invalid; scan again.
    #[error(transparent)]
    Entries(#[from] InvalidScanError),
}

/// The location of a leaf: the index of its chunk, and its index within the chunk.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct LeafLocation {
    chunk: usize,
    leaf: usize,
}

impl LeafIndex {
    /// Creates the leaf index of a replica that has no keys in `interval`.
    #[must_use]
    pub fn new(interval: PrefixInterval) -> Self {
        Self::from_leaves(
            interval,
            &[PackedLeaf::new(MerkleLeaf { interval, digest: Digest::EMPTY }, LeafFlags::CHANGED)],
        )
    }

    /// Builds the leaf index from all entries of a replica in `interval`, in one pass in position order.
    ///
    /// # Errors
    /// Fails if the entries are out of order or outside the interval.
    pub fn from_entries(
        interval: PrefixInterval,
        entries: impl IntoIterator<Item = TreeEntry>,
    ) -> Result<Self, InvalidScanError> {
        let leaves = build_leaves(interval, entries.into_iter())?;
        let leaves: Vec<_> =
            leaves.into_iter().map(|leaf| PackedLeaf::new(leaf, LeafFlags::CHANGED)).collect();
        Ok(Self::from_leaves(interval, &leaves))
    }

    /// Rebuilds a leaf index from checkpointed leaves and their flags. The leaves must be in position order,
    /// and cover `interval` without gaps or overlaps.
    pub(crate) fn from_checkpoint(
        interval: PrefixInterval,
        leaves: impl Iterator<Item = (MerkleLeaf, LeafFlags)>,
    ) -> Self {
        let leaves: Vec<_> = leaves.map(|(leaf, flags)| PackedLeaf::new(leaf, flags)).collect();
        Self::from_leaves(interval, &leaves)
    }

    /// Updates the digests for one written key. `old` and `new` are its entry hashes before and after the
    /// write, or `None` if there is no record.
    ///
    /// Call this after the write is committed, from one writer at a time.
    ///
    /// If the key's leaf now has too many keys, returns the leaf's interval. Before the next write, the
    /// caller should then scan that interval and call [`refine`](Self::refine) to split the leaf. Until the
    /// leaf is split, every write to it returns the interval again. The digests stay correct in the meantime,
    /// but comparing the leaf with another replica reads more keys.
    ///
    /// # Panics
    /// Panics if `position` is outside the interval, because this bug in the caller would corrupt the
    /// digests.
    #[must_use = "a leaf that exceeds its limit must be scanned and split"]
    pub fn apply(
        &mut self,
        position: u128,
        old: Option<EntryHash>,
        new: Option<EntryHash>,
    ) -> Option<PrefixInterval> {
        self.write(position, old, new, &mut Vec::new())
    }

    /// Like [`apply`](Self::apply), but also reports which checkpointed leaves no longer exist. Deleting a
    /// key may cause two small sibling leaves to be joined, which removes the upper one. If a checkpoint has
    /// saved the upper leaf, its first position is appended to `removed`, so that the next checkpoint deletes
    /// the saved copy.
    pub(crate) fn write(
        &mut self,
        position: u128,
        old: Option<EntryHash>,
        new: Option<EntryHash>,
        removed: &mut Vec<u128>,
    ) -> Option<PrefixInterval> {
        assert!(self.interval.contains(position), "{position:#034x} is not in {:?}", self.interval);
        let mut delta = Digest::EMPTY;
        old.into_iter().for_each(|element| delta.remove(element));
        new.into_iter().for_each(|element| delta.add(element));

        let location = match self.last_flagged.take() {
            Some((flagged, location)) if flagged == position => location,
            Some(_) | None => self.locate(position),
        };
        self.total += delta;
        self.totals[location.chunk] += delta;
        let overfull = self.chunks[location.chunk].add(location.leaf, delta);
        if old.is_some() && new.is_none() && overfull.is_none() {
            self.join_small(position, removed);
        }
        overfull
    }

    /// Rebuilds a leaf from a scan, halving it until no part has more than [`LEAF_KEYS_MAX`] keys. `entries`
    /// must be all of the store's entries in `interval`, in position order. If the scan disagrees with the
    /// leaf's digest, the digest is corrected.
    ///
    /// # Errors
    /// Fails if `interval` is not currently a leaf, or if the entries are out of order or outside it.
    pub fn refine(
        &mut self,
        interval: PrefixInterval,
        entries: &[TreeEntry],
    ) -> Result<RefineOutcome, RefineError> {
        if !self.interval.covers(&interval) {
            return Err(RefineError::NotALeaf(interval));
        }
        let location = self.locate(interval.first());
        let leaf = *self.packed_leaf(location);
        if leaf.interval() != interval {
            return Err(RefineError::NotALeaf(interval));
        }
        let leaves = build_leaves(interval, entries.iter().copied())?;
        let mut delta: Digest = leaves.iter().map(|leaf| leaf.digest).sum();
        delta -= leaf.digest();
        let outcome = match delta {
            _ if leaf.flags.has(LeafFlags::DIRTY) => RefineOutcome::Restored,
            Digest::EMPTY if leaves.len() == 1 => return Ok(RefineOutcome::Exact),
            Digest::EMPTY => RefineOutcome::Exact,
            _ => RefineOutcome::Drifted,
        };
        self.total += delta;
        self.replace_leaf(location, leaves, leaf.flags.without(LeafFlags::DIRTY));
        Ok(outcome)
    }

    /// Replaces a leaf with `parts`, which cover its interval. The parts get `flags`, and count as changed.
    fn replace_leaf(
        &mut self,
        location: LeafLocation,
        parts: impl IntoIterator<Item = MerkleLeaf>,
        flags: LeafFlags,
    ) {
        let flags = flags.with(LeafFlags::CHANGED);
        // `CHECKPOINTED` means that a saved leaf starts at this leaf's first position. Of the new leaves,
        // only the first starts where the old leaf did, so only that one can inherit the flag.
        let flags = |index| if index == 0 { flags } else { flags.without(LeafFlags::CHECKPOINTED) };
        let leaves = parts.into_iter().enumerate().map(|(index, leaf)| PackedLeaf::new(leaf, flags(index)));
        self.chunks[location.chunk].replace(location.leaf, &leaves.collect::<Vec<_>>());
        self.repack(location.chunk..=location.chunk);
    }

    /// Sets flags on the leaf that contains `position`. Returns the leaf's interval unless all the flags were
    /// already set.
    ///
    /// # Panics
    /// Panics if `position` is outside the interval of the whole index.
    pub(crate) fn flag(&mut self, position: u128, flags: LeafFlags) -> Option<PrefixInterval> {
        assert!(self.interval.contains(position), "{position:#034x} is not in {:?}", self.interval);
        let location = self.locate(position);
        self.last_flagged = Some((position, location));
        let leaf = self.packed_leaf(location);
        if leaf.flags.has(flags) {
            return None;
        }
        let interval = leaf.interval();
        let flags = leaf.flags.with(flags);
        self.chunks[location.chunk].set_flags(location.leaf, flags);
        Some(interval)
    }

    /// Returns the next leaves that changed since they were last returned, which the caller saves in a checkpoint, and
    /// the positions that were examined. The search begins with the leaf that contains `from`, and ends after
    /// [`CHECKPOINT_LEAVES_MAX`] changed leaves or [`EXAMINED_LEAVES_MAX`] leaves.
    ///
    /// Updates the flags to match: `CHANGED` and `MARKED` are cleared, and the leaves that had either become
    /// `CHECKPOINTED`.
    pub(crate) fn take_changed(&mut self, from: u128) -> (Vec<MerkleLeaf>, RangeInclusive<u128>) {
        let start = self.locate(from.clamp(self.interval.first(), self.interval.last()));
        let first = self.packed_leaf(start).first();
        let both = LeafFlags::CHANGED.with(LeafFlags::MARKED);
        let mut changed = Vec::new();
        let mut examined = 0;
        for (number, chunk) in self.chunks.iter_mut().enumerate().skip(start.chunk) {
            let skipped = if number == start.chunk { start.leaf } else { 0 };
            for index in skipped..chunk.leaves().len() {
                let leaf = chunk.leaves()[index];
                if leaf.flags.has(LeafFlags::CHANGED) {
                    changed.push(leaf.leaf());
                }
                if leaf.flags.has_any(both) {
                    chunk.set_flags(index, leaf.flags.without(both).with(LeafFlags::CHECKPOINTED));
                }
                examined += 1;
                if changed.len() == CHECKPOINT_LEAVES_MAX || examined == EXAMINED_LEAVES_MAX {
                    return (changed, first..=leaf.interval().last());
                }
            }
        }
        (changed, first..=self.interval.last())
    }

    /// Sets flags on all leaves.
    pub(crate) fn flag_all(&mut self, flags: LeafFlags) {
        for chunk in &mut self.chunks {
            for index in 0..chunk.leaves().len() {
                chunk.set_flags(index, chunk.leaves()[index].flags.with(flags));
            }
        }
    }

    /// Divides the dirty leaf that contains `position` into up to 16 dirty leaves of equal width. The first of them keeps
    /// the digest. Returns false if the leaf is not dirty, or covers a single position.
    pub(crate) fn divide_dirty(&mut self, position: u128) -> bool {
        let location = self.locate(position);
        let leaf = *self.packed_leaf(location);
        if !leaf.flags.has(LeafFlags::DIRTY) || leaf.interval().is_point() {
            return false;
        }
        let mut parts = vec![leaf.interval()];
        for _ in 0..4 {
            let halves = |part: PrefixInterval| {
                part.halves().map_or_else(|| vec![part], |(lower, upper)| vec![lower, upper])
            };
            parts = parts.into_iter().flat_map(halves).collect();
        }
        let digest = |interval: PrefixInterval| {
            if interval.first() == leaf.first() { leaf.digest() } else { Digest::EMPTY }
        };
        let leaves = parts.into_iter().map(|interval| MerkleLeaf { interval, digest: digest(interval) });
        self.replace_leaf(location, leaves, leaf.flags);
        true
    }

    /// Returns the first leaf at or after `position` that has all of `flags`.
    pub(crate) fn next_flagged(&self, position: u128, flags: LeafFlags) -> Option<PrefixInterval> {
        let from = self.interval.contains(position).then(|| self.locate(position))?;
        let mut leaves = self.packed_leaves_from(from);
        leaves.find(|leaf| leaf.flags.has(flags)).map(PackedLeaf::interval)
    }

    /// Returns the interval of positions that this leaf index covers.
    #[must_use]
    pub const fn interval(&self) -> PrefixInterval {
        self.interval
    }

    /// Returns the root digest: the digest of all keys in the index.
    #[must_use]
    pub const fn total(&self) -> Digest {
        self.total
    }

    /// Returns the digest of the keys in `interval`, by adding up the digests of its leaves. Returns `None`
    /// if `interval` extends outside the index. Also returns `None` if `interval` is only a part of one leaf,
    /// because only a scan of the store can then give the digest.
    #[must_use]
    pub fn digest_of(&self, interval: PrefixInterval) -> Option<Digest> {
        if !self.interval.covers(&interval) {
            return None;
        }
        let from = self.locate(interval.first());
        if !interval.covers(&self.packed_leaf(from).interval()) {
            return None;
        }
        let to = self.locate(interval.last());
        let leaves = |chunk: usize| self.chunks[chunk].leaves();
        let digest_of = |leaves: &[PackedLeaf]| leaves.iter().map(PackedLeaf::digest).sum::<Digest>();
        if from.chunk == to.chunk {
            return Some(digest_of(&leaves(from.chunk)[from.leaf..=to.leaf]));
        }
        let mut digest: Digest = self.totals[from.chunk + 1..to.chunk].iter().copied().sum();
        digest += digest_of(&leaves(from.chunk)[from.leaf..]);
        digest += digest_of(&leaves(to.chunk)[..=to.leaf]);
        Some(digest)
    }

    /// Returns the leaf that contains `position`, or `None` if the position is outside the index.
    #[must_use]
    pub fn leaf_at(&self, position: u128) -> Option<MerkleLeaf> {
        self.interval.contains(position).then(|| self.packed_leaf(self.locate(position)).leaf())
    }

    /// Returns all leaves in position order.
    pub fn leaves(&self) -> impl Iterator<Item = MerkleLeaf> + '_ {
        self.packed_leaves_from(LeafLocation::default()).map(PackedLeaf::leaf)
    }

    /// Returns the memory use in bytes, excluding allocator overhead. Chunks shared with clones are counted
    /// in full.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let chunks: usize = self.chunks.iter().map(LeafChunk::bytes).sum();
        let pointers = self.chunks.capacity() * size_of::<LeafChunk>();
        let firsts = self.firsts.capacity() * size_of::<u128>();
        size_of::<Self>() + chunks + pointers + firsts + self.totals.capacity() * size_of::<Digest>()
    }

    /// Returns the leaves that overlap `interval`, in position order. Returns none unless the index covers
    /// `interval`.
    pub(crate) fn leaves_overlapping(
        &self,
        interval: PrefixInterval,
    ) -> impl Iterator<Item = MerkleLeaf> + '_ {
        let location = self.interval.covers(&interval).then(|| self.locate(interval.first()));
        location
            .into_iter()
            .flat_map(|location| self.packed_leaves_from(location))
            .take_while(move |leaf| leaf.first() <= interval.last())
            .map(PackedLeaf::leaf)
    }

    /// Builds a leaf index from leaves that are in position order and cover `interval` without gaps or
    /// overlaps.
    fn from_leaves(interval: PrefixInterval, leaves: &[PackedLeaf]) -> Self {
        let chunks: Vec<_> = LeafChunk::pack(leaves).collect();
        let firsts = chunks.iter().map(LeafChunk::first).collect();
        let totals: Vec<_> = chunks.iter().map(LeafChunk::total).collect();
        let total = totals.iter().copied().sum();
        Self { interval, chunks, firsts, totals, total, last_flagged: None }
    }

    fn packed_leaves_from(&self, location: LeafLocation) -> impl Iterator<Item = &PackedLeaf> + '_ {
        let rest = &self.chunks[location.chunk..];
        rest.iter().flat_map(LeafChunk::leaves).skip(location.leaf)
    }

    fn packed_leaf(&self, location: LeafLocation) -> &PackedLeaf {
        &self.chunks[location.chunk].leaves()[location.leaf]
    }

    fn locate(&self, position: u128) -> LeafLocation {
        let [fraction, _] = halves(position.checked_shl(self.interval.depth().into()).unwrap_or(0));
        let chunk = interpolation_search(&self.firsts, fraction, position);
        LeafLocation { chunk, leaf: self.chunks[chunk].index_of(position) }
    }

    /// Repeatedly joins the leaf at `position` with its sibling while they have at most `JOINED_KEYS_MAX`
    /// keys together. No scan is needed, because the joined digest is the sum of the two digests.
    fn join_small(&mut self, position: u128, removed: &mut Vec<u128>) {
        while let Some((lower, upper, joined)) = self.joinable(position) {
            let moved = self.packed_leaf(upper);
            removed.extend(moved.flags.has(LeafFlags::CHECKPOINTED).then(|| moved.first()));
            self.chunks[upper.chunk].replace(upper.leaf, &[]);
            self.chunks[lower.chunk].replace(lower.leaf, &[joined]);
            self.repack(lower.chunk..=upper.chunk);
        }
    }

    /// Checks whether the leaf at `position` can be joined with its sibling: the sibling interval must be a
    /// single leaf, and the two must be small enough. If so, returns the locations of the lower and the upper
    /// leaf, and the joined leaf.
    fn joinable(&self, position: u128) -> Option<(LeafLocation, LeafLocation, PackedLeaf)> {
        let interval = self.packed_leaf(self.locate(position)).interval().parent()?;
        if !self.interval.covers(&interval) {
            return None;
        }
        let [lower, upper] = [interval.first(), interval.last()].map(|position| self.locate(position));
        let leaves = [lower, upper].map(|location| self.packed_leaf(location));
        let are_siblings = Some((leaves[0].interval(), leaves[1].interval())) == interval.halves();
        let joined = leaves[0].joined(leaves[1], interval);
        (are_siblings && joined.digest().count <= JOINED_KEYS_MAX).then_some((lower, upper, joined))
    }

    /// Updates `firsts` and `totals` after leaves were replaced in the chunks with the indices `changed`.
    /// Also splits chunks that now have too many leaves, and merges a chunk that has too few with a
    /// neighbour.
    fn repack(&mut self, changed: RangeInclusive<usize>) {
        self.last_flagged = None;
        let (mut from, mut to) = changed.into_inner();
        let mut packed = self.chunks[from..=to].to_vec();
        if !packed.iter().all(LeafChunk::is_well_sized) {
            // A short chunk is packed together with a neighbour; which one does not matter.
            if packed.iter().any(LeafChunk::is_short) {
                if to + 1 < self.chunks.len() {
                    to += 1;
                } else {
                    from = from.saturating_sub(1);
                }
            }
            let leaves = self.chunks[from..=to].iter().flat_map(LeafChunk::leaves).copied();
            packed = LeafChunk::pack(&leaves.collect::<Vec<_>>()).collect();
        }
        self.firsts.splice(from..=to, packed.iter().map(LeafChunk::first));
        self.totals.splice(from..=to, packed.iter().map(LeafChunk::total));
        self.chunks.splice(from..=to, packed);
    }
}
