//! The entries that a scan of the store returns: their validation, and their division into leaves.

use std::collections::VecDeque;

use crate::digest::{Digest, EntryHash};
use crate::interval::PrefixInterval;

/// The maximum number of keys in a leaf. A larger leaf is split in half.
pub const LEAF_KEYS_MAX: u64 = 64;

/// One key of the store, reduced to its position and hash. Several keys may share a position.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TreeEntry {
    /// The key's position on the ring.
    pub position: u128,
    /// The hash of the key and its record.
    pub entry_hash: EntryHash,
}

/// A leaf of a Merkle tree: an interval with at most [`LEAF_KEYS_MAX`] keys, and their digest. The keys stay
/// in the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MerkleLeaf {
    /// The positions the leaf covers.
    pub interval: PrefixInterval,
    /// The digest of all keys in the interval.
    pub digest: Digest,
}

/// An error in the entries that the caller read from its store. The operation that received them changed
/// nothing. The caller should scan again; if that also fails, its store is not ordered by position.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidScanError {
    /// An entry came after one with a higher position.
    #[error("the scanned keys are out of order: ring position {position:#034x} came after {previous:#034x}")]
    Unordered {
        /// The out-of-order position.
        position: u128,
        /// The higher position that preceded it.
        previous: u128,
    },
    /// An entry lies outside the interval that was to be scanned.
    #[error("the key at ring position {position:#034x} is outside the scanned range {interval:?}")]
    Outside {
        /// The position outside the interval.
        position: u128,
        /// The interval that was to be scanned.
        interval: PrefixInterval,
    },
}

/// An iterator adapter that checks that entries are in position order and within an interval.
pub(crate) struct ValidatedEntries<I> {
    entries: I,
    interval: PrefixInterval,
    previous: u128,
}

impl<I: Iterator<Item = TreeEntry>> ValidatedEntries<I> {
    pub(crate) const fn new(interval: PrefixInterval, entries: I) -> Self {
        Self { entries, interval, previous: interval.first() }
    }
}

impl<I: Iterator<Item = TreeEntry>> Iterator for ValidatedEntries<I> {
    type Item = Result<TreeEntry, InvalidScanError>;

    fn next(&mut self) -> Option<Self::Item> {
        let entry = self.entries.next()?;
        let position = entry.position;
        let previous = self.previous;
        if !self.interval.contains(position) {
            return Some(Err(InvalidScanError::Outside { position, interval: self.interval }));
        }
        if position < previous {
            return Some(Err(InvalidScanError::Unordered { position, previous }));
        }
        self.previous = position;
        Some(Ok(entry))
    }
}

/// Divides an interval into leaves, halving every subinterval that has more than [`LEAF_KEYS_MAX`] keys.
///
/// Reads the entries once, and holds at most `LEAF_KEYS_MAX + 1` of them in memory.
pub(crate) fn build_leaves(
    interval: PrefixInterval,
    entries: impl Iterator<Item = TreeEntry>,
) -> Result<Vec<MerkleLeaf>, InvalidScanError> {
    let mut builder = LeafBuilder {
        entries: ValidatedEntries::new(interval, entries),
        lookahead: VecDeque::new(),
        leaves: Vec::new(),
    };
    builder.build(interval)?;
    Ok(builder.leaves)
}

struct LeafBuilder<I> {
    entries: ValidatedEntries<I>,
    /// Entries read but not yet assigned to a leaf: enough to tell whether the next leaf would be overfull.
    lookahead: VecDeque<TreeEntry>,
    leaves: Vec<MerkleLeaf>,
}

impl<I: Iterator<Item = TreeEntry>> LeafBuilder<I> {
    fn build(&mut self, interval: PrefixInterval) -> Result<(), InvalidScanError> {
        let mut digest = Digest::EMPTY;
        if let Some((lower, upper)) = interval.halves() {
            self.read_ahead()?;
            let inside = self.lookahead.partition_point(|entry| entry.position <= interval.last());
            if inside as u64 > LEAF_KEYS_MAX {
                self.build(lower)?;
                return self.build(upper);
            }
            self.lookahead.drain(..inside).for_each(|entry| digest.add(entry.entry_hash));
        } else {
            while let Some(entry) = self.next_within(interval)? {
                digest.add(entry.entry_hash);
            }
        }
        self.leaves.push(MerkleLeaf { interval, digest });
        Ok(())
    }

    fn read_ahead(&mut self) -> Result<(), InvalidScanError> {
        while self.lookahead.len() as u64 <= LEAF_KEYS_MAX
            && let Some(entry) = self.entries.next()
        {
            self.lookahead.push_back(entry?);
        }
        Ok(())
    }

    fn next_within(&mut self, interval: PrefixInterval) -> Result<Option<TreeEntry>, InvalidScanError> {
        self.read_ahead()?;
        Ok(self.lookahead.pop_front_if(|entry| interval.contains(entry.position)))
    }
}
