//! Entry hashes and digests: the keyed hash of one record, and the order-independent hash of a set of
//! records.
//!
//! A digest adds keyed hashes modulo 2^128. XOR would also be independent of order, but has two weaknesses. A
//! client that learned the hashes could easily choose a set of records whose hashes cancel out. And a record
//! that was applied twice by mistake would cancel itself. With addition, and a hash function whose key is
//! secret, two different sets have the same sum with a probability of 2^-128.

use std::fmt;
use std::hash::Hasher;
use std::ops::{AddAssign, SubAssign};

use siphasher::{sip::SipHasher24, sip128, sip128::Hasher128};

/// The version of the hashing scheme. It is sent on the wire, and must be stored with checkpointed digests.
/// It changes whenever the computation of an [`EntryHash`] changes.
pub const SCHEME: u8 = 3;

/// The secret key of the keyed hash function with which a cluster hashes its records. See [`entry_hash`].
///
/// All replicas must use the same secret key, or their hashes are not comparable. The key's bytes are never
/// printed; show [`TreeKey::id`] instead.
#[derive(Clone)]
pub struct TreeKey([u8; 16]);

impl TreeKey {
    /// Creates a key from 16 secret bytes, preferably derived from the cluster's secret.
    #[must_use]
    pub const fn new(secret: [u8; 16]) -> Self {
        Self(secret)
    }

    /// Returns the key's public fingerprint. Replicas with different fingerprints cannot compare their trees.
    #[must_use]
    pub fn id(&self) -> TreeKeyId {
        let fingerprint = sip128::SipHasher24::new_with_key(&self.0).hash(b"chinwag tree key").as_u128();
        TreeKeyId(u32::from_le_bytes(low_bytes(fingerprint)))
    }
}

impl fmt::Debug for TreeKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "TreeKey({})", self.id())
    }
}

/// The public fingerprint of the cluster's secret hashing key ([`TreeKey`]). Nodes compare these 32 bits to
/// check that they use the same key, without revealing it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, serde::Serialize, serde::Deserialize)]
pub struct TreeKeyId(#[serde(with = "postcard::fixint::le")] u32);

impl fmt::Display for TreeKeyId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:08x}", self.0)
    }
}

/// The keyed 128-bit hash of one key and the whole record that a replica stores for it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, serde::Serialize, serde::Deserialize)]
// Packed, because with the alignment of a `u128`, an `Option` of this type would take 32 bytes instead of 20.
// A busy replica holds millions of them.
#[repr(Rust, packed(4))]
pub struct EntryHash(#[serde(with = "postcard::fixint::le")] pub u128);

/// Hashes a key and its canonically encoded record with SipHash-1-3-128, which takes little more than half
/// the time of SipHash-2-4.
///
/// The additional rounds of SipHash-2-4 guard against an attacker who chooses inputs and sees their hashes in
/// order to recover the secret key. They are not needed here. A client chooses keys and values, but never
/// sees any bit of an entry hash or a digest: nodes exchange only salted hashes of digests, over connections
/// that clients cannot read. Even for an attacker who does see hashes, no practical attack on SipHash-1-3 is
/// known.
///
/// The hash covers the record's key and not just its position, because clients can make positions collide. It
/// covers the whole record, so that any difference between two replicas' states of the key is detected,
/// including corruption. A key has one entry hash, however many versions its record holds.
///
/// The hashed bytes are `record_key`, then `record`, then the length of `record_key` as 32 bits. The length
/// fixes the boundary between key and record. The record's length is not needed, because SipHash includes the
/// total length.
#[must_use]
pub fn entry_hash(tree_key: &TreeKey, record_key: &[u8], record: &[u8]) -> EntryHash {
    let mut hasher = sip128::SipHasher13::new_with_key(&tree_key.0);
    hasher.write(record_key);
    hasher.write(record);
    hasher.write(&low_bytes(record_key.len() as u128));
    EntryHash(hasher.finish128().as_u128())
}

/// The digest of a set of entries: their count, and the sum of their hashes modulo 2^128.
///
/// A digest depends only on the set, not on the order of updates. The count wraps like the sum, so removing
/// an entry that was never added is exactly undone by adding it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Digest {
    /// The number of entries in the set.
    pub count: u64,
    /// The sum of the entry hashes modulo 2^128.
    pub sum: u128,
}

impl Digest {
    /// The digest of the empty set.
    pub const EMPTY: Self = Self { count: 0, sum: 0 };

    /// Adds one entry.
    pub const fn add(&mut self, entry_hash: EntryHash) {
        self.count = self.count.wrapping_add(1);
        self.sum = self.sum.wrapping_add(entry_hash.0);
    }

    /// Removes one entry.
    pub const fn remove(&mut self, entry_hash: EntryHash) {
        self.count = self.count.wrapping_sub(1);
        self.sum = self.sum.wrapping_sub(entry_hash.0);
    }

    /// Returns true if the count is zero.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }
}

impl AddAssign for Digest {
    fn add_assign(&mut self, other: Self) {
        self.count = self.count.wrapping_add(other.count);
        self.sum = self.sum.wrapping_add(other.sum);
    }
}

impl SubAssign for Digest {
    fn sub_assign(&mut self, other: Self) {
        self.count = self.count.wrapping_sub(other.count);
        self.sum = self.sum.wrapping_sub(other.sum);
    }
}

impl FromIterator<EntryHash> for Digest {
    fn from_iter<I: IntoIterator<Item = EntryHash>>(entry_hashes: I) -> Self {
        let mut digest = Self::EMPTY;
        entry_hashes.into_iter().for_each(|entry_hash| digest.add(entry_hash));
        digest
    }
}

impl std::iter::Sum for Digest {
    fn sum<I: Iterator<Item = Self>>(digests: I) -> Self {
        let mut total = Self::EMPTY;
        digests.for_each(|digest| total += digest);
        total
    }
}

/// Hashes a digest with `salt`, a random number that is new for each comparison of two replicas. Nodes send
/// each other only these hashes, never the digests.
///
/// Most of these hashes are truncated before they are sent, so two different digests occasionally collide,
/// which hides a difference. The next comparison uses another salt, and finds the difference.
#[must_use]
pub fn salted_hash(digest: &Digest, salt: u64) -> u64 {
    let mut bytes = [0; 24];
    bytes[..8].copy_from_slice(&digest.count.to_le_bytes());
    bytes[8..].copy_from_slice(&digest.sum.to_le_bytes());
    SipHasher24::new_with_keys(salt, !salt).hash(&bytes)
}

fn low_bytes(value: u128) -> [u8; 4] {
    let [a, b, c, d, ..] = value.to_le_bytes();
    [a, b, c, d]
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn hash_values_are_stable() {
        let key = TreeKey::new(*b"0123456789abcdef");
        assert_eq!(
            entry_hash(&key, b"key", b"record"),
            EntryHash(174_399_863_724_390_591_889_011_147_906_482_937_340)
        );
        assert_eq!(key.id().to_string(), "e7ae6635");
        assert_eq!(salted_hash(&Digest { count: 3, sum: 5 }, 7), 13_680_774_249_425_722_864);
    }

    #[test]
    fn a_key_is_never_printed() {
        let key = TreeKey::new(*b"0123456789abcdef");
        assert_eq!(format!("{key:?}"), format!("TreeKey({})", key.id()));
        assert_ne!(key.id(), TreeKey::new([0; 16]).id());
    }

    #[test]
    fn boundary_between_key_and_record_affects_the_hash() {
        let key = TreeKey::new([7; 16]);
        assert_ne!(entry_hash(&key, b"ab", b"c"), entry_hash(&key, b"a", b"bc"));
        assert_ne!(entry_hash(&key, b"", b"abc"), entry_hash(&key, b"abc", b""));
    }

    proptest! {
        #[test]
        fn digest_depends_only_on_the_set(
            entry_hashes in proptest::collection::vec(any::<u128>().prop_map(EntryHash), 1..50),
            split in any::<proptest::sample::Index>(),
        ) {
            let whole: Digest = entry_hashes.iter().copied().collect();
            let (head, tail) = entry_hashes.split_at(split.index(entry_hashes.len()));
            let (head, tail): (Digest, Digest) = (head.iter().copied().collect(), tail.iter().copied().collect());
            prop_assert_eq!([tail, head].into_iter().sum::<Digest>(), whole);
            let mut rest = whole;
            rest -= head;
            prop_assert_eq!(rest, tail);

            let mut emptied = Digest::EMPTY;
            entry_hashes.iter().for_each(|entry_hash| emptied.remove(*entry_hash));
            entry_hashes.iter().rev().for_each(|entry_hash| emptied.add(*entry_hash));
            prop_assert_eq!(emptied, Digest::EMPTY);
        }
    }
}
