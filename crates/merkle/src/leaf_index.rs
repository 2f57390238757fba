//! Owns one adaptive directory of leaf sums over a slice of the position space; refuses to hold keys or to read a
//! store: where it needs keys it asks its host for a scan.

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

/// Two halves are joined again once they hold no more than this together. Half of what cuts them, so that a leaf on
/// the border is not cut and joined in turns.
const JOINED_KEYS_MAX: u64 = LEAF_KEYS_MAX / 2;

/// The sums of every key a replica holds in one slice of the position space, in leaves of at most
/// [`LEAF_KEYS_MAX`] keys.
///
/// Sums depend on the set of keys alone; the shape also on the order in which they came, so two replicas with equal
/// sums may be cut differently. Leaves lie in chunks shared between clones: cloning copies one pointer per chunk, and
/// a clone is a snapshot that later writes do not change.
#[derive(Clone, Debug)]
pub struct LeafIndex {
    interval: PrefixInterval,
    /// Never empty, ordered by position; together they tile `interval`.
    chunks: Vec<LeafChunk>,
    /// The lowest position of each chunk: what is searched first lies together.
    firsts: Vec<u128>,
    /// The sum of each chunk.
    totals: Vec<Digest>,
    total: Digest,
    /// Where the position flagged last is: most likely that is the one written next.
    last_flagged: Option<(u128, LeafLocation)>,
}

/// What a scan said about a leaf's sum.
#[must_use = "a drifted leaf is worth counting"]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RefineOutcome {
    /// The scan added up to the sum the leaf had.
    Exact,
    /// It did not: the store and the directory had drifted apart. The directory now says what the scan said.
    Drifted,
    /// The sum was from before a crash and not relied upon. The directory now says what the scan said.
    Restored,
}

/// A leaf could not be refined. The directory is as it was.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RefineError {
    /// The interval is not a leaf: it was cut or joined since. Nothing is owed; if a leaf is still over its limit,
    /// the next write to it asks again.
    #[error("{0:?} is no longer a leaf")]
    NotALeaf(PrefixInterval),
    /// The scan was wrong in itself; scan again.
    #[error(transparent)]
    Entries(#[from] InvalidScanError),
}

/// Where a leaf is.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct LeafLocation {
    chunk: usize,
    leaf: usize,
}

impl LeafIndex {
    /// The directory of a replica that holds nothing in `interval`.
    #[must_use]
    pub fn new(interval: PrefixInterval) -> Self {
        Self::from_leaves(
            interval,
            &[PackedLeaf::new(MerkleLeaf { interval, digest: Digest::EMPTY }, LeafFlags::CHANGED)],
        )
    }

    /// Builds the directory of everything a replica holds in `interval`, from one pass in the order of positions.
    ///
    /// # Errors
    /// If entries are out of order or outside the interval.
    pub fn from_entries(
        interval: PrefixInterval,
        entries: impl IntoIterator<Item = TreeEntry>,
    ) -> Result<Self, InvalidScanError> {
        let leaves = build_leaves(interval, entries.into_iter())?;
        let leaves: Vec<_> =
            leaves.into_iter().map(|leaf| PackedLeaf::new(leaf, LeafFlags::CHANGED)).collect();
        Ok(Self::from_leaves(interval, &leaves))
    }

    /// Puts saved leaves together again, which tile `interval` in order, each with its flags.
    pub(crate) fn from_checkpoint(
        interval: PrefixInterval,
        leaves: impl Iterator<Item = (MerkleLeaf, LeafFlags)>,
    ) -> Self {
        let leaves: Vec<_> = leaves.map(|(leaf, flags)| PackedLeaf::new(leaf, flags)).collect();
        Self::from_leaves(interval, &leaves)
    }

    /// Accounts for one written key: `old` is the element it had, `new` the one it has now, `None` where there is
    /// no record.
    ///
    /// Called after the write is committed, by one writer at a time. If the leaf is over its limit its interval is
    /// returned: the host scans it before the next write and calls [`refine`](Self::refine). A host that does not
    /// is asked again by every write to that leaf; sums stay right, exchanges read more.
    ///
    /// # Panics
    /// If `position` is outside the directory's interval, which is the caller's bug and would spoil the sums.
    #[must_use = "a leaf over its limit is to be scanned and refined"]
    pub fn apply(
        &mut self,
        position: u128,
        old: Option<EntryHash>,
        new: Option<EntryHash>,
    ) -> Option<PrefixInterval> {
        self.write(position, old, new, &mut Vec::new())
    }

    /// See [`apply`](Self::apply). Adds to `removed` the first positions of saved leaves that are no more: they were joined
    /// to their lower halves.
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

    /// Replaces a leaf by the canonical cut of everything the store holds in it, `entries` being all of it in the
    /// order of positions. The scan is believed over the sum.
    ///
    /// # Errors
    /// If `interval` is not a leaf (any more) or the entries cannot be a scan of it.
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
        let flags = leaf.flags.without(LeafFlags::DIRTY).with(LeafFlags::CHANGED);
        // What was saved at the first of them is now about that one.
        let flags = |index| if index == 0 { flags } else { flags.without(LeafFlags::CHECKPOINTED) };
        let leaves = leaves.into_iter().enumerate().map(|(index, leaf)| PackedLeaf::new(leaf, flags(index)));
        self.chunks[location.chunk].replace(location.leaf, &leaves.collect::<Vec<_>>());
        self.repack(location.chunk..=location.chunk);
        Ok(outcome)
    }

    /// Flags the leaf around a position; the leaf, if it had not all of the flags.
    ///
    /// # Panics
    /// If `position` is outside the directory's interval.
    pub(crate) fn flag(&mut self, position: u128, flags: LeafFlags) -> Option<PrefixInterval> {
        assert!(self.interval.contains(position), "{position:#034x} is not in {:?}", self.interval);
        let location = self.locate(position);
        self.last_flagged = Some((position, location));
        let leaf = self.packed_leaf(location);
        if leaf.flags.has(flags) {
            return None;
        }
        let (interval, flags) = (leaf.interval(), leaf.flags.with(flags));
        self.chunks[location.chunk].set_flags(location.leaf, flags);
        Some(interval)
    }

    /// Takes the leaves that have changed since it was asked last, to be saved. No leaf is changed or marked after that.
    pub(crate) fn take_changed(&mut self) -> Vec<MerkleLeaf> {
        let mut changed = Vec::new();
        let both = LeafFlags::CHANGED.with(LeafFlags::MARKED);
        for chunk in &mut self.chunks {
            for index in 0..chunk.leaves().len() {
                let leaf = chunk.leaves()[index];
                if leaf.flags.has(LeafFlags::CHANGED) {
                    changed.push(leaf.leaf());
                }
                if leaf.flags.has_any(both) {
                    chunk.set_flags(index, leaf.flags.without(both).with(LeafFlags::CHECKPOINTED));
                }
            }
        }
        changed
    }

    /// The first leaf, at or after a position, that has these flags.
    pub(crate) fn next_flagged(&self, position: u128, flags: LeafFlags) -> Option<PrefixInterval> {
        let from = self.interval.contains(position).then(|| self.locate(position))?;
        let mut leaves = self.packed_leaves_from(from);
        leaves.find(|leaf| leaf.flags.has(flags)).map(PackedLeaf::interval)
    }

    /// The slice of the position space this directory is about.
    #[must_use]
    pub const fn interval(&self) -> PrefixInterval {
        self.interval
    }

    /// The sum of everything in the directory: what two replicas compare first.
    #[must_use]
    pub const fn total(&self) -> Digest {
        self.total
    }

    /// The sum of an interval made of whole leaves; `None` if it lies strictly inside a leaf, where only a scan can
    /// tell, or outside the directory.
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

    /// The leaf that covers `position`; `None` if it is outside the directory.
    #[must_use]
    pub fn leaf_at(&self, position: u128) -> Option<MerkleLeaf> {
        self.interval.contains(position).then(|| self.packed_leaf(self.locate(position)).leaf())
    }

    /// All leaves in the order of positions.
    pub fn leaves(&self) -> impl Iterator<Item = MerkleLeaf> + '_ {
        self.packed_leaves_from(LeafLocation::default()).map(PackedLeaf::leaf)
    }

    /// Bytes of memory that this directory alone would take: clones share most of them. The allocator's own aside.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let chunks: usize = self.chunks.iter().map(LeafChunk::bytes).sum();
        let pointers = self.chunks.capacity() * size_of::<LeafChunk>();
        let firsts = self.firsts.capacity() * size_of::<u128>();
        size_of::<Self>() + chunks + pointers + firsts + self.totals.capacity() * size_of::<Digest>()
    }

    /// The leaves that overlap `interval`, in the order of positions; none if it is outside the directory.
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

    /// A directory of leaves that tile `interval` in order.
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

    /// Joins the leaf at `position` with its other half for as long as both are small. Needs no scan: sums add.
    fn join_small(&mut self, position: u128, removed: &mut Vec<u128>) {
        while let Some((lower, upper, joined)) = self.joinable(position) {
            let moved = self.packed_leaf(upper);
            removed.extend(moved.flags.has(LeafFlags::CHECKPOINTED).then(|| moved.first()));
            self.chunks[upper.chunk].replace(upper.leaf, &[]);
            self.chunks[lower.chunk].replace(lower.leaf, &[joined]);
            self.repack(lower.chunk..=upper.chunk);
        }
    }

    /// The leaf at `position` and its other half, in order, and what they would be as one leaf, if they are both leaves
    /// and small.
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

    /// Follows chunks whose leaves were replaced, and brings them back to a good size: cuts those that are too long, and
    /// joins one that became short to its neighbour.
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
