//! Hash lists, the last step of an exchange. For a small interval of positions (a *cell*), one side sends a
//! truncated hash of each *item*: the keys at one position. The other side matches these hashes against its
//! own items.

use std::collections::BTreeMap;

use super::scan_cache::PositionDigest;
use crate::digest::salted_hash;

/// Determines the length of the hashes in a hash list, which has one truncated hash for each *item* (the keys
/// at one position).
///
/// Suppose that each side has an item that the other lacks. If their truncated hashes collide, the two items
/// appear to match, and the difference is missed. The more items differ, the more likely such a collision is.
/// Hashes are therefore wider in a long list, and wider still if the receiver has far more keys than the
/// sender.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum HashWidth {
    /// The list's receiver does not have far more keys than its sender. Even if all items differ, at most one
    /// in 8,192 is missed.
    Narrow,
    /// The list's receiver has far more keys than its sender, so each hash has more chances to collide.
    Wide,
    /// Hashes of `EXACT_BITS` bits, for an exchange that must miss no difference.
    Exact,
}

/// The width, in bits, of all hashes in an exchange that must miss no difference. See
/// [`MerkleExchange::exact`](super::MerkleExchange::exact).
pub(super) const EXACT_BITS: u32 = 60;

/// The ratio of the receiver's key count to the sender's above which a list uses [`HashWidth::Wide`].
const WIDE_RATIO: u64 = 8;

impl HashWidth {
    /// Chooses the width for a sender with `local_count` keys and a receiver with `peer_count` keys.
    pub(super) const fn choose(local_count: u64, peer_count: u64) -> Self {
        if peer_count / WIDE_RATIO <= local_count { Self::Narrow } else { Self::Wide }
    }

    /// Returns the width of each hash, in bits, in a list of `items` hashes.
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

/// Describes one replica's keys in an interval: one truncated hash for each position that has keys, in
/// position order.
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

/// The result of comparing the local keys in an interval with the peer's list of hashes for that interval.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct ListDiff {
    /// The positions of the local keys whose hashes have no match in the peer's list.
    pub(super) local: Vec<u128>,
    /// The indices of the hashes in the peer's list that have no local match.
    pub(super) remote: Vec<usize>,
}

/// Compares the hashes of the local `items` with the peer's `list` of hashes for the same interval, and
/// returns those on each side that have no match.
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
