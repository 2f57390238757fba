//! Hash lists, the last step of an exchange. For a small interval of positions (a *cell*), one side sends a
//! truncated hash of each *item*: the keys at one position. The other side matches these hashes against its
//! own items.

use std::collections::BTreeMap;

use super::scan_cache::PositionDigest;
use crate::digest::salted_hash;

/// The number of bits of each item's salted hash that a list contains.
///
/// A difference is missed if an item that only one side has gets the same truncated hash as an item that only
/// the other side has, because the two then appear to match. The more unmatched items there are, the more
/// likely such a collision is. Hashes are therefore wider in a long list, and wider still if the receiver has
/// far more keys than the sender.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum HashWidth {
    /// Both sides have similar key counts. Even if all items differ, at most one in 8,192 is missed.
    Narrow,
    /// The peer has far more keys than the local side.
    Wide,
    /// Full-width hashes, for an exchange that must miss nothing.
    Exact,
}

/// The width of all hashes in an exact exchange, in bits.
pub(super) const EXACT_BITS: u32 = 60;

/// A sender uses wide hashes if the receiver has more than about this many times as many keys.
const WIDE_RATIO: u64 = 8;

impl HashWidth {
    /// Chooses the width for a sender with `local_count` keys and a receiver with `peer_count` keys.
    pub(super) const fn choose(local_count: u64, peer_count: u64) -> Self {
        if peer_count / WIDE_RATIO <= local_count { Self::Narrow } else { Self::Wide }
    }

    /// Returns the bits per item in a list of `items` items.
    pub(super) const fn bits(self, items: usize) -> u32 {
        let spare = match self {
            Self::Narrow => 13,
            Self::Wide => 22,
            Self::Exact => return EXACT_BITS,
        };
        spare + items.next_power_of_two().ilog2()
    }
}

/// Returns the low `bits` bits of an item's salted hash.
pub(super) fn short_hash(item: &PositionDigest, salt: u64, bits: u32) -> u64 {
    salted_hash(&item.digest, salt) & (u64::MAX >> (64 - bits))
}

/// The truncated hashes of all of one side's items in a cell, in position order.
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

/// The items that did not match between the local side and the peer's list.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct ListDiff {
    /// The positions of the unmatched local items.
    pub(super) local: Vec<u128>,
    /// The indices of the unmatched items in the peer's list.
    pub(super) remote: Vec<usize>,
}

/// Matches local items against the peer's list.
///
/// If a hash occurs more often on one side than on the other, it is unknown which of the items with that hash
/// differ, so all of them count as unmatched. Reporting an equal item costs only a read, whereas missing a
/// differing item would cost another exchange.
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
