//! The keys of the store, and their assignment to replica groups.
//!
//! This module does not compute ring positions; the ring's partitioner does.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chinwag_merkle::{PrefixInterval, ReplicaGroup};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The id of a bucket. Ids are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BucketId(pub u32);

impl BucketId {
    /// The default bucket, which always exists.
    pub const DEFAULT: Self = Self(0);
    /// The id under which the store indexes keys by time. No bucket may have this id.
    pub const RESERVED: Self = Self(u32::MAX);

    /// The id of the first bucket called `name`: 0 for `default`, and otherwise the low 32 bits of the name's
    /// XXH3-64, but at least 1. Two names may have the same id, so the caller must reject such a collision
    /// when it creates a bucket.
    #[must_use]
    pub fn of(name: &str) -> Self {
        Self::of_incarnation(name, 0)
    }

    /// The id of a bucket that reuses the name of a deleted one. `incarnation` is the seed of the hash.
    #[must_use]
    pub fn of_incarnation(name: &str, incarnation: u32) -> Self {
        let [.., a, b, c, d] = xxh3_64_with_seed(name.as_bytes(), incarnation.into()).to_be_bytes();
        if name == "default" { Self::DEFAULT } else { Self(u32::from_be_bytes([a, b, c, d]).max(1)) }
    }
}

/// A key with its bucket and ring position. Keys sort as on disk: by bucket, then ring position, then key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct StoreKey {
    /// The key's bucket.
    pub bucket: BucketId,
    /// The key's position on the ring, as computed by the partitioner. A key's position never changes.
    pub position: u128,
    /// The key's bytes, as given by the client.
    pub key: Bytes,
}

impl StoreKey {
    /// Creates the key `key` of `bucket` at ring position `position`.
    pub fn new(bucket: BucketId, position: u128, key: impl Into<Bytes>) -> Self {
        Self { bucket, position, key: key.into() }
    }
}

/// The raw key of a register: its replica group, bucket and key, encoded and ordered as on disk.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "Bytes")]
pub struct RegisterKey(pub(crate) Bytes);

impl RegisterKey {
    /// The length of the encoded partition, replication class and bucket.
    const PREFIX_BYTES: usize = 7;

    /// Creates the key of the register `key` in the replica group `group`.
    #[must_use]
    pub fn new(group: ReplicaGroup, key: &StoreKey) -> Self {
        Self::of(group, key.bucket, &key.key)
    }

    /// Creates the key of a register from its parts. An empty `key` sorts before all registers of the bucket.
    #[must_use]
    pub fn of(group: ReplicaGroup, bucket: BucketId, key: &[u8]) -> Self {
        Self([&Self::prefix(group)[..], &bucket.0.to_be_bytes(), key].concat().into())
    }

    /// The prefix that all register keys of a replica group share.
    pub(crate) const fn prefix(group: ReplicaGroup) -> [u8; 3] {
        let [high, low] = group.partition.to_be_bytes();
        [high, low, group.class]
    }

    /// The register's replica group.
    #[must_use]
    pub fn group(&self) -> ReplicaGroup {
        ReplicaGroup { partition: u16::from_be_bytes([self.0[0], self.0[1]]), class: self.0[2] }
    }

    /// The register's bucket.
    #[must_use]
    pub fn bucket(&self) -> BucketId {
        BucketId(u32::from_be_bytes([self.0[3], self.0[4], self.0[5], self.0[6]]))
    }

    /// The register's key, as given by the client.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.0[Self::PREFIX_BYTES..]
    }
}

impl TryFrom<Bytes> for RegisterKey {
    type Error = &'static str;

    fn try_from(bytes: Bytes) -> Result<Self, Self::Error> {
        (bytes.len() >= Self::PREFIX_BYTES).then_some(Self(bytes)).ok_or("the register key is too short")
    }
}

impl AsRef<[u8]> for RegisterKey {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// The assignment of keys to replica groups. The ring is divided into Q equal partitions. Each partition has
/// one replica group for every replication class in use, because the set of replicas depends on both the
/// partition and the class.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupLayout {
    /// log2 of Q, from 0 to 16: the number of leading bits that the positions of a partition share.
    bits: u8,
    /// The default replication class, for buckets without an override.
    class: u8,
    bucket_classes: BTreeMap<BucketId, u8>,
}

impl GroupLayout {
    /// Returns `None` unless `partitions` is a power of two up to 65,536.
    pub(crate) fn new(partitions: u32, class: u8, bucket_classes: BTreeMap<BucketId, u8>) -> Option<Self> {
        let bits = u8::try_from(partitions.checked_ilog2()?).ok()?;
        (partitions.is_power_of_two() && bits <= 16).then_some(Self { bits, class, bucket_classes })
    }

    /// The number of partitions, Q.
    pub(crate) const fn partitions(&self) -> u32 {
        1 << self.bits
    }

    /// The default replication class, for buckets without an override.
    pub(crate) const fn class(&self) -> u8 {
        self.class
    }

    pub(crate) const fn bucket_classes(&self) -> &BTreeMap<BucketId, u8> {
        &self.bucket_classes
    }

    pub(crate) fn set_classes(&mut self, default: u8, bucket_classes: BTreeMap<BucketId, u8>) {
        self.class = default;
        self.bucket_classes = bucket_classes;
    }

    /// The replica group of a key.
    pub(crate) fn group_of(&self, key: &StoreKey) -> ReplicaGroup {
        ReplicaGroup { partition: self.partition_of(key.position), class: self.class_of(key.bucket) }
    }

    /// The partition that a position falls into: its top log2(Q) bits.
    fn partition_of(&self, position: u128) -> u16 {
        let top = position.checked_shr(u128::BITS - u32::from(self.bits)).unwrap_or(0);
        u16::try_from(top).expect("a partition number fits in 16 bits")
    }

    /// The replication class of a bucket.
    pub(crate) fn class_of(&self, bucket: BucketId) -> u8 {
        self.bucket_classes.get(&bucket).copied().unwrap_or(self.class)
    }

    /// All replica groups, in order.
    pub(crate) fn groups(&self) -> impl Iterator<Item = ReplicaGroup> + use<> {
        let classes: BTreeSet<u8> = self.bucket_classes.values().copied().chain([self.class]).collect();
        let last = u16::try_from(self.partitions() - 1).expect("a partition number fits in 16 bits");
        (0..=last).flat_map(move |partition| {
            classes.clone().into_iter().map(move |class| ReplicaGroup { partition, class })
        })
    }

    /// The ring positions of a replica group's partition; `None` if the group does not exist.
    pub(crate) fn interval_of(&self, group: ReplicaGroup) -> Option<PrefixInterval> {
        let is_used =
            group.class == self.class || self.bucket_classes.values().any(|&class| class == group.class);
        if !is_used || u32::from(group.partition) >= self.partitions() {
            return None;
        }
        let first = u128::from(group.partition).checked_shl(u128::BITS - u32::from(self.bits)).unwrap_or(0);
        PrefixInterval::new(first, self.bits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(partitions: u32) -> Option<GroupLayout> {
        GroupLayout::new(partitions, 3, BTreeMap::from([(BucketId(9), 5), (BucketId(10), 3)]))
    }

    #[test]
    fn partitions_tile_the_ring() {
        for partitions in [1, 2, 256, 65_536] {
            let layout = layout(partitions).unwrap();
            let mut next = Some(0);
            for partition in 0..partitions {
                let partition = u16::try_from(partition).unwrap();
                let interval = layout.interval_of(ReplicaGroup { partition, class: 3 }).unwrap();
                assert_eq!(Some(interval.first()), next);
                assert_eq!(layout.partition_of(interval.first()), partition);
                assert_eq!(layout.partition_of(interval.last()), partition);
                next = interval.last().checked_add(1);
            }
            assert_eq!(next, None);
        }
    }

    #[test]
    fn partition_count_must_be_a_power_of_two_up_to_65536() {
        for partitions in [0, 3, 255, 131_072, u32::MAX] {
            assert_eq!(layout(partitions), None, "{partitions}");
        }
        assert_eq!(layout(256).unwrap().interval_of(ReplicaGroup { partition: 256, class: 3 }), None);
    }

    #[test]
    fn each_partition_has_a_group_for_every_replication_factor() {
        let layout = layout(2).unwrap();
        let group = |partition, class| ReplicaGroup { partition, class };
        assert_eq!(layout.groups().collect::<Vec<_>>(), [group(0, 3), group(0, 5), group(1, 3), group(1, 5)]);
        let group_in = |bucket| layout.group_of(&StoreKey::new(BucketId(bucket), u128::MAX, "k"));
        assert_eq!([group_in(0), group_in(9), group_in(10)], [group(1, 3), group(1, 5), group(1, 3)]);
        assert_eq!(layout.interval_of(group(0, 4)), None);
        assert_eq!(layout.interval_of(group(1, 3)), layout.interval_of(group(1, 5)));
    }

    #[test]
    fn bucket_ids_are_stable() {
        assert_eq!(BucketId::of("default"), BucketId::DEFAULT);
        assert_eq!(BucketId::of("carts"), BucketId(1_749_125_778));
    }
}
