//! Owns what a host's scan yields, and the canonical cut of it into leaves; refuses entries out of order or out of
//! place.

use std::collections::VecDeque;

use crate::digest::{Digest, EntryHash};
use crate::interval::PrefixInterval;

/// A leaf over this many keys is cut in two.
pub const LEAF_KEYS_MAX: u64 = 64;

/// One key of the store, as a tree sees it. Several keys may share a position.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TreeEntry {
    /// The key's place in the position space.
    pub position: u128,
    /// The hash of the key and its record.
    pub entry_hash: EntryHash,
}

/// A canonical interval of at most [`LEAF_KEYS_MAX`] keys, and their sum. The keys stay in the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MerkleLeaf {
    /// The positions the leaf covers.
    pub interval: PrefixInterval,
    /// The sum of every key in them.
    pub digest: Digest,
}

/// A scan cannot be right. Nothing was changed; the host scans again, and if that fails too, its order of keys is not
/// the order of their positions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidScanError {
    /// An entry came after one with a higher position.
    #[error("position {position:#034x} came after {previous:#034x}")]
    Unordered {
        /// The position out of order.
        position: u128,
        /// The higher one before it.
        previous: u128,
    },
    /// An entry lies outside the interval that was to be scanned.
    #[error("position {position:#034x} is not in {interval:?}")]
    Outside {
        /// The position out of place.
        position: u128,
        /// What was to be scanned.
        interval: PrefixInterval,
    },
}

/// Checks that entries ascend and stay within their interval.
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
        let (position, previous) = (entry.position, self.previous);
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

/// Cuts an interval into leaves, halving wherever there are over [`LEAF_KEYS_MAX`] keys.
///
/// It reads the entries once and holds no more of them than one leaf and one entry.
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
    /// The entries read and not yet in a leaf: enough of them to tell whether the next leaf would be over.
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
