//! Owns the matching of two replicas' items by shortened hashes; refuses to know how a list got here.

use std::collections::BTreeMap;

use super::scan_cache::PositionDigest;
use crate::digest::salted_hash;

/// How much of an item's salted hash a list shows.
///
/// A differing item is missed if as many differing items of the other side have its hash. So what counts is how many of
/// those there may be: in a long list, or in a cell where the other side holds far more.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum HashWidth {
    /// Both sides hold about as much: at most one in 8,192 is missed, if all differ.
    Narrow,
    /// The other side holds far more than this one.
    Wide,
    /// Nothing may be missed.
    Exact,
}

/// Bits of all hashes in an exact exchange.
pub(super) const EXACT_BITS: u32 = 60;

/// To a side that holds so many times what this one does, lists are wide.
const WIDE_RATIO: u64 = 8;

impl HashWidth {
    /// Of lists by a side that holds `local_count` keys, for one that holds `peer_count`.
    pub(super) const fn choose(local_count: u64, peer_count: u64) -> Self {
        if peer_count / WIDE_RATIO <= local_count { Self::Narrow } else { Self::Wide }
    }

    /// Bits for each item in a list of so many.
    pub(super) const fn bits(self, items: usize) -> u32 {
        let spare = match self {
            Self::Narrow => 13,
            Self::Wide => 22,
            Self::Exact => return EXACT_BITS,
        };
        spare + items.next_power_of_two().ilog2()
    }
}

/// The part of an item's salted hash that a list shows.
pub(super) fn short_hash(item: &PositionDigest, salt: u64, bits: u32) -> u64 {
    salted_hash(&item.digest, salt) & (u64::MAX >> (64 - bits))
}

/// The hashes of everything one side holds in a cell, in the order of positions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct HashList {
    pub(super) width: HashWidth,
    pub(super) hashes: Vec<u64>,
}

impl HashList {
    pub(super) const EMPTY: Self = Self { width: HashWidth::Narrow, hashes: Vec::new() };

    pub(super) const fn bits(&self) -> u32 {
        self.width.bits(self.hashes.len())
    }
}

/// What two sides do not have in common.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct ListDiff {
    /// Positions of this side's items.
    pub(super) local: Vec<u128>,
    /// Indices into the other side's list.
    pub(super) remote: Vec<usize>,
}

/// Matches items with a list. Where a hash occurs more often on one side, all of it counts as unmatched: a false
/// difference costs a read, a false match would cost an exchange.
pub(super) fn compare(items: &[PositionDigest], list: &HashList, salt: u64) -> ListDiff {
    let mut surplus: BTreeMap<u64, i64> = BTreeMap::new();
    let local_hashes: Vec<u64> = items.iter().map(|item| short_hash(item, salt, list.bits())).collect();
    local_hashes.iter().for_each(|hash| *surplus.entry(*hash).or_default() += 1);
    list.hashes.iter().for_each(|hash| *surplus.entry(*hash).or_default() -= 1);

    let differs = |hash: &u64| surplus.get(hash) != Some(&0);
    ListDiff {
        local: local_hashes
            .iter()
            .zip(items)
            .filter(|(hash, _)| differs(hash))
            .map(|(_, item)| item.position)
            .collect(),
        remote: (0..list.hashes.len()).filter(|index| differs(&list.hashes[*index])).collect(),
    }
}
