//! Root hashes: compares many Merkle trees in one message, with one salted root hash per tree.

use serde::{Deserialize, Serialize};

use crate::cutoff::Cutoff;
use crate::digest::{Digest, SCHEME, TreeKeyId, salted_hash};
use crate::wire::{MerkleDecodeError, VERSION, decode, encode};

/// The maximum number of Merkle trees whose roots one [`RootHashes`] message holds.
pub const ROOTS_MAX: usize = 16_384;

/// The id of a replication class: a set of buckets that share their replicas, and therefore their replication factor.
/// The id is part of stored keys, and stays the same when the replication factor changes.
pub type ReplicationClass = u8;

/// A replica group: the keys of one partition in all buckets of one replication class. These keys
/// share one set of replicas, and each replica keeps one Merkle tree for them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct ReplicaGroup {
    /// The partition of the ring.
    pub partition: u16,
    /// The class of the buckets.
    #[serde(rename = "n")]
    pub class: ReplicationClass,
}

/// The salted root hashes of the trees that two nodes share. The receiver responds with the trees that
/// differ.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RootHashes {
    version: u8,
    scheme: u8,
    key_id: TreeKeyId,
    cutoff: Cutoff,
    #[serde(with = "postcard::fixint::le")]
    salt: u64,
    entries: Vec<RootHash>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct RootHash {
    tree: ReplicaGroup,
    #[serde(with = "postcard::fixint::le")]
    salted: u64,
}

/// The reason why two nodes' trees cannot be compared. The nodes must not repair each other, because every
/// key would appear to differ and would be copied.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TreeMismatchError {
    /// The peer runs a release with a different message format.
    #[error("unsupported Merkle protocol version {0}; this node supports version {VERSION}")]
    Version(u8),
    /// The peer runs a release with a different hashing scheme.
    #[error("hash scheme mismatch: the peer uses {0}, but this node uses {SCHEME}")]
    Scheme(u8),
    /// The nodes hash their records with different secret keys, because their cluster secrets differ.
    #[error(
        "the cluster secrets differ: the peer's Merkle hash key has the fingerprint {other}, but this \
         node's has {own}"
    )]
    Key {
        /// The fingerprint of this node's secret hashing key.
        own: TreeKeyId,
        /// The fingerprint of the peer's secret hashing key.
        other: TreeKeyId,
    },
}

impl RootHashes {
    /// Creates a message with the salted hash of each root digest in `totals`. All digests must describe
    /// their trees as of `cutoff`. Only the first [`ROOTS_MAX`] trees are included; the others need another
    /// message.
    ///
    /// `salt` must be random and new for every message, so that a hash collision does not repeat.
    #[must_use]
    pub fn new(
        key_id: TreeKeyId,
        cutoff: Cutoff,
        salt: u64,
        totals: impl IntoIterator<Item = (ReplicaGroup, Digest)>,
    ) -> Self {
        let salted =
            |(tree, total): (ReplicaGroup, Digest)| RootHash { tree, salted: salted_hash(&total, salt) };
        let entries = totals.into_iter().take(ROOTS_MAX).map(salted).collect();
        Self { version: VERSION, scheme: SCHEME, key_id, cutoff, salt, entries }
    }

    /// Returns the point in time as of which the sender computed its root digests. The receiver must compute
    /// its digests as of the same time. If that time is too recent for the receiver, the receiver does not
    /// compare. It responds with its own, earlier cutoff, and the sender retries with that one.
    #[must_use]
    pub const fn cutoff(&self) -> Cutoff {
        self.cutoff
    }

    /// Returns the trees whose roots differ from the local ones, in message order. `total` gives a tree's
    /// local root digest at the message's cutoff, or `None` for a tree that this node does not have; such
    /// trees are skipped.
    ///
    /// # Errors
    /// Fails if the sender uses a different protocol version or hashing scheme, or if the fingerprint of its
    /// secret hashing key is not `key_id`.
    pub fn differing(
        &self,
        key_id: TreeKeyId,
        mut total: impl FnMut(ReplicaGroup) -> Option<Digest>,
    ) -> Result<Vec<ReplicaGroup>, TreeMismatchError> {
        if self.version != VERSION {
            return Err(TreeMismatchError::Version(self.version));
        }
        check_hashing(self.scheme, self.key_id, key_id)?;
        let mut differs = |root: &&RootHash| {
            total(root.tree).is_some_and(|total| salted_hash(&total, self.salt) != root.salted)
        };
        Ok(self.entries.iter().filter(|root| differs(root)).map(|root| root.tree).collect())
    }

    /// Encodes the message, in about 11 bytes per tree.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Decodes a message produced by [`encode`](Self::encode).
    ///
    /// # Errors
    /// Fails if the bytes are too long, hold too many trees, have another protocol version, or are malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, MerkleDecodeError> {
        let roots: Self = decode(bytes)?;
        if roots.entries.len() > ROOTS_MAX { Err(MerkleDecodeError::TooLong(bytes.len())) } else { Ok(roots) }
    }
}

/// Checks that the peer computes entry hashes as this node does, so that their digests are comparable.
/// `scheme` is the version of the peer's hashing scheme. `other` and `own` are the fingerprints of the secret
/// hashing keys of the peer and of this node.
pub(crate) fn check_hashing(scheme: u8, other: TreeKeyId, own: TreeKeyId) -> Result<(), TreeMismatchError> {
    if scheme != SCHEME {
        return Err(TreeMismatchError::Scheme(scheme));
    }
    if other != own {
        return Err(TreeMismatchError::Key { own, other });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::digest::{EntryHash, TreeKey};

    const TREES: u16 = 256;
    const CUTOFF: Cutoff = Cutoff::at(1_800_000_000_000, 5_000);

    fn tree(partition: u16) -> ReplicaGroup {
        ReplicaGroup { partition, class: 3 }
    }

    fn total(tree: ReplicaGroup) -> Digest {
        (0..tree.partition).map(|value| EntryHash(u128::from(value) * 77)).collect()
    }

    #[test]
    fn only_known_differing_trees_are_reported() {
        let id = TreeKey::new([1; 16]).id();
        let roots = RootHashes::new(id, CUTOFF, 99, (0..TREES).map(tree).map(|tree| (tree, total(tree))));
        let roots = RootHashes::decode(&roots.encode()).unwrap();
        assert_eq!(roots.cutoff(), CUTOFF);
        assert_eq!(roots.differing(id, |tree| Some(total(tree))), Ok(vec![]));

        let changed = |at: ReplicaGroup| match at.partition {
            7 | 200 => Some(Digest { sum: 1, ..total(at) }),
            8 => None,
            _ => Some(total(at)),
        };
        assert_eq!(roots.differing(id, changed), Ok(vec![tree(7), tree(200)]));
    }

    #[test]
    fn a_tree_costs_at_most_twelve_bytes() {
        let id = TreeKey::new([1; 16]).id();
        let roots = RootHashes::new(id, CUTOFF, 99, (0..TREES).map(tree).map(|tree| (tree, total(tree))));
        assert!(roots.encode().len() <= 12 * usize::from(TREES));
    }

    #[test]
    fn different_key_scheme_or_version_is_rejected() {
        let own = TreeKey::new([1; 16]).id();
        let other = TreeKey::new([2; 16]).id();
        let roots = RootHashes::new(other, CUTOFF, 99, [(tree(1), Digest::EMPTY)]);
        assert_eq!(roots.differing(own, |_| None), Err(TreeMismatchError::Key { own, other }));

        let roots = RootHashes { scheme: SCHEME + 1, ..RootHashes::new(own, CUTOFF, 99, []) };
        assert_eq!(roots.differing(own, |_| None), Err(TreeMismatchError::Scheme(SCHEME + 1)));

        let mut bytes = RootHashes::new(own, CUTOFF, 99, []).encode();
        bytes[0] = VERSION + 1;
        assert_eq!(RootHashes::decode(&bytes), Err(MerkleDecodeError::Version(VERSION + 1)));
    }
}
