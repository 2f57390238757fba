//! Partitions: the equal slices of the ring, and the mapping from a position to its partition.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::position::Position;

/// The maximum number of partitions of a cluster.
pub const PARTITIONS_MAX: u32 = 65_536;

/// With fewer partitions per member than this, ownership becomes uneven.
const PARTITIONS_PER_MEMBER: usize = 10;

/// A partition's number, counted clockwise from position 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PartitionId(pub u16);

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// The number of partitions of the ring: a power of two from 1 to [`PARTITIONS_MAX`]. The default is 256.
///
/// The number is fixed when the cluster is bootstrapped, because the partition is the unit of storage,
/// hashing, repair and handoff.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u32", into = "u32")]
pub struct Partitions {
    /// The base-2 logarithm of the number of partitions, 0 to 16.
    bits: u32,
}

/// The number of partitions is not a power of two from 1 to [`PARTITIONS_MAX`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("invalid partition count {0}: expected a power of two from 1 to {PARTITIONS_MAX}")]
pub struct PartitionsError(String);

impl Partitions {
    /// Divides the ring into `count` partitions.
    ///
    /// # Errors
    ///
    /// Returns an error if `count` is not a power of two from 1 to [`PARTITIONS_MAX`].
    pub fn new(count: u32) -> Result<Self, PartitionsError> {
        if count.is_power_of_two() && count <= PARTITIONS_MAX {
            Ok(Self { bits: count.trailing_zeros() })
        } else {
            Err(PartitionsError(count.to_string()))
        }
    }

    /// Returns the recommended number for a cluster of `members` nodes: the smallest that gives each member
    /// at least ten partitions, but no less than the default and no more than [`PARTITIONS_MAX`].
    #[must_use]
    pub fn recommended(members: usize) -> Self {
        let wanted = members.saturating_mul(PARTITIONS_PER_MEMBER).max(Self::default().count_usize());
        let power = wanted.checked_next_power_of_two().unwrap_or(usize::MAX);
        Self::new(u32::try_from(power).unwrap_or(PARTITIONS_MAX).min(PARTITIONS_MAX))
            .expect("a power of two that is capped at the maximum is valid")
    }

    /// Returns true if there are enough partitions for even ownership among `members` nodes. If not, the
    /// caller should warn and suggest [`Partitions::recommended`].
    #[must_use]
    pub fn is_enough_for(self, members: usize) -> bool {
        members.saturating_mul(PARTITIONS_PER_MEMBER) <= self.count_usize()
    }

    /// Returns the number of partitions.
    #[must_use]
    pub fn count(self) -> u32 {
        1 << self.bits
    }

    /// Returns the partition that contains `position`.
    #[must_use]
    pub fn of(self, position: Position) -> PartitionId {
        // With a single partition the shift is by 128 bits, which overflows. That partition has number 0.
        let number = position.0.checked_shr(128 - self.bits).unwrap_or(0);
        PartitionId(u16::try_from(number).expect("at most 16 bits are left after the shift"))
    }

    /// Returns the lowest position of `partition`.
    #[must_use]
    pub fn first(self, partition: PartitionId) -> Position {
        Position(u128::from(partition.0).checked_shl(128 - self.bits).unwrap_or(0))
    }

    /// Returns the highest position of `partition`.
    #[must_use]
    pub fn last(self, partition: PartitionId) -> Position {
        Position(self.first(partition).0 | u128::MAX.checked_shr(self.bits).unwrap_or(0))
    }

    /// Returns true if `partition` exists.
    #[must_use]
    pub fn contains(self, partition: PartitionId) -> bool {
        u32::from(partition.0) < self.count()
    }

    /// Returns all partitions in clockwise order.
    pub fn iter(self) -> impl DoubleEndedIterator<Item = PartitionId> + Clone {
        let last = u16::try_from(self.count() - 1).expect("a partition number fits in 16 bits");
        (0..=last).map(PartitionId)
    }

    fn count_usize(self) -> usize {
        1 << self.bits
    }
}

impl Default for Partitions {
    fn default() -> Self {
        Self { bits: 8 }
    }
}

impl fmt::Display for Partitions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.count(), f)
    }
}

impl FromStr for Partitions {
    type Err = PartitionsError;

    fn from_str(text: &str) -> Result<Self, PartitionsError> {
        match text.parse() {
            Ok(count) => Self::new(count),
            Err(_) => Err(PartitionsError(format!("{text:?}"))),
        }
    }
}

impl TryFrom<u32> for Partitions {
    type Error = PartitionsError;

    fn try_from(count: u32) -> Result<Self, PartitionsError> {
        Self::new(count)
    }
}

impl From<Partitions> for u32 {
    fn from(partitions: Partitions) -> Self {
        partitions.count()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};
    use proptest::prop_assert_eq;

    use super::*;

    #[test]
    fn minimum_and_maximum_partition_counts_work() {
        let one = Partitions::new(1).unwrap();
        assert_eq!(one.of(Position(u128::MAX)), PartitionId(0));
        assert_eq!((one.first(PartitionId(0)), one.last(PartitionId(0))), (Position(0), Position(u128::MAX)));
        let most = Partitions::new(PARTITIONS_MAX).unwrap();
        assert_eq!(most.of(Position(u128::MAX)), PartitionId(u16::MAX));
        assert_eq!(most.iter().count(), 65_536);
    }

    #[test]
    fn invalid_partition_counts_are_rejected() {
        for text in ["0", "3", "131072", "-1", "many"] {
            let error = text.parse::<Partitions>().unwrap_err().to_string();
            assert!(error.contains("power of two from 1 to 65536") && error.contains(text), "{error}");
        }
    }

    #[test]
    fn recommendation_is_ten_partitions_per_member() {
        let default = Partitions::default();
        assert!(default.is_enough_for(25) && !default.is_enough_for(26));
        assert_eq!(Partitions::recommended(4), default);
        assert_eq!(Partitions::recommended(100).count(), 1_024);
        assert_eq!(Partitions::recommended(usize::MAX).count(), PARTITIONS_MAX);
    }

    proptest! {
        #[test]
        fn every_position_lies_within_its_partition(bits in 0_u32..=16, position in any::<u128>()) {
            let partitions = Partitions::new(1 << bits).unwrap();
            let partition = partitions.of(Position(position));
            prop_assert_eq!(partitions.contains(partition), true);
            prop_assert_eq!((partitions.first(partition)..=partitions.last(partition)).contains(&Position(position)), true);
            prop_assert_eq!(partitions.of(partitions.first(partition)), partition);
            prop_assert_eq!(partitions.of(partitions.last(partition)), partition);
        }
    }
}
