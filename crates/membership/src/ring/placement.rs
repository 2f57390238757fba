//! The ring: the preference list of each partition, as a pure function of the members' tokens (DeCandia et
//! al., "Dynamo: Amazon's Highly Available Key-value Store", 2007).

use std::fmt;
use std::num::NonZeroU8;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::partition::{PartitionId, Partitions};
use super::position::Position;
use crate::identity::NodeId;

/// The maximum replication factor.
pub const N_MAX: u8 = 15;

/// The length at which the ring cuts off a partition's preference list. The length must not change: the nodes
/// of a static cluster each compute their first placement from these lists, whichever release they run.
const PREFERENCE_LIST_MAX: usize = 23;

/// The number of fallbacks that the ring keeps per partition beyond [`N_MAX`] primaries. A smaller N leaves
/// more: 20 for the default of 3.
pub const FALLBACKS_MAX: usize = PREFERENCE_LIST_MAX - N_MAX as usize;

/// The replication factor N: the number of replicas of each partition, 1 to [`N_MAX`]. The default is 3.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u8", into = "u8")]
pub struct ReplicationFactor(NonZeroU8);

/// The replication factor is not a number from 1 to [`N_MAX`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("invalid replication factor {0}: expected 1 to {N_MAX}")]
pub struct ReplicationFactorError(String);

impl ReplicationFactor {
    /// Validates `n` and returns it as a replication factor.
    ///
    /// # Errors
    ///
    /// Returns an error if `n` is 0 or greater than [`N_MAX`].
    pub fn new(n: u8) -> Result<Self, ReplicationFactorError> {
        match NonZeroU8::new(n) {
            Some(n) if n.get() <= N_MAX => Ok(Self(n)),
            _ => Err(ReplicationFactorError(n.to_string())),
        }
    }

    /// Returns the replication factor as an integer.
    #[must_use]
    pub fn get(self) -> u8 {
        self.0.get()
    }
}

impl Default for ReplicationFactor {
    fn default() -> Self {
        Self::new(3).expect("3 is a valid replication factor")
    }
}

impl fmt::Display for ReplicationFactor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl FromStr for ReplicationFactor {
    type Err = ReplicationFactorError;

    fn from_str(text: &str) -> Result<Self, ReplicationFactorError> {
        match text.parse() {
            Ok(n) => Self::new(n),
            Err(_) => Err(ReplicationFactorError(format!("{text:?}"))),
        }
    }
}

impl TryFrom<u8> for ReplicationFactor {
    type Error = ReplicationFactorError;

    fn try_from(n: u8) -> Result<Self, ReplicationFactorError> {
        Self::new(n)
    }
}

impl From<ReplicationFactor> for u8 {
    fn from(factor: ReplicationFactor) -> Self {
        factor.get()
    }
}

/// The placement of partitions by tokens alone. A configuration of the `chinwag-topology` crate
/// starts from this placement and rebalances it.
///
/// The primaries of a partition are the first N distinct members clockwise from its last position, inclusive.
/// The following distinct members are its fallbacks, in order. Liveness is not considered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ring {
    partitions: Partitions,
    n: ReplicationFactor,

    /// All members that have a token, sorted by id.
    members: Vec<NodeId>,
    /// The concatenated preference lists: for each partition, `stride` distinct members clockwise from its
    /// last position.
    preference_lists: Vec<NodeId>,
    stride: usize,
}

impl Ring {
    /// Builds the ring from the members' token positions. The order of `members` does not matter.
    ///
    /// If two members have the same token, the member with the lower id comes first.
    pub fn build(
        partitions: Partitions,
        n: ReplicationFactor,
        members: impl IntoIterator<Item = (NodeId, Vec<Position>)>,
    ) -> Self {
        let mut tokens: Vec<(Position, NodeId)> = members
            .into_iter()
            .flat_map(|(member, positions)| positions.into_iter().map(move |position| (position, member)))
            .collect();
        tokens.sort_unstable();
        tokens.dedup();
        let mut members: Vec<NodeId> = tokens.iter().map(|&(_, member)| member).collect();
        members.sort_unstable();
        members.dedup();

        let stride = members.len().min(PREFERENCE_LIST_MAX);
        let preference_lists = preference_lists(partitions, &tokens, &members, stride);

        Self { partitions, n, members, preference_lists, stride }
    }

    /// Returns the primaries of `partition` in preference order: N members, or all members if there are
    /// fewer. The slice is empty if the partition does not exist.
    #[must_use]
    pub fn owners(&self, partition: PartitionId) -> &[NodeId] {
        let order = self.preference_list(partition);
        &order[..order.len().min(usize::from(self.n.get()))]
    }

    /// Returns the fallbacks of `partition` in preference order: at least [`FALLBACKS_MAX`], if the ring has
    /// enough members.
    #[must_use]
    pub fn fallbacks(&self, partition: PartitionId) -> &[NodeId] {
        &self.preference_list(partition)[self.owners(partition).len()..]
    }

    /// Returns the preference list of `partition`: the primaries, followed by the fallbacks. The list does
    /// not depend on N.
    #[must_use]
    pub fn preference_list(&self, partition: PartitionId) -> &[NodeId] {
        let start = usize::from(partition.0) * self.stride;
        self.preference_lists.get(start..start + self.stride).unwrap_or(&[])
    }

    /// Returns true if `member` is a primary of `partition`.
    #[must_use]
    pub fn is_owner(&self, partition: PartitionId, member: NodeId) -> bool {
        self.owners(partition).contains(&member)
    }

    /// Returns the number of partitions.
    #[must_use]
    pub fn partitions(&self) -> Partitions {
        self.partitions
    }

    /// Returns the replication factor.
    #[must_use]
    pub fn n(&self) -> ReplicationFactor {
        self.n
    }

    /// Returns all members on the ring, sorted by id.
    #[must_use]
    pub fn members(&self) -> &[NodeId] {
        &self.members
    }
}

/// Returns, for each partition, the first `stride` distinct members clockwise from its last position.
///
/// The function walks the ring once counterclockwise with a move-to-front list of the members: passing a
/// token moves its member to the front. The list is thus always in clockwise order from the current position.
/// Unlike a separate walk from each partition, the cost does not depend on how unevenly the tokens are
/// distributed.
fn preference_lists(
    partitions: Partitions,
    tokens: &[(Position, NodeId)],
    members: &[NodeId],
    stride: usize,
) -> Vec<NodeId> {
    // Only the first `stride` members of the list matter. A member that is not among them displaces the last.
    let mut order = members[..stride].to_vec();
    let move_to_front = |order: &mut Vec<NodeId>, member: NodeId| {
        let index = order.iter().position(|&other| other == member).unwrap_or(stride - 1);
        order.copy_within(..index, 1);
        order[0] = member;
    };
    // A first lap accounts for the tokens that the last partition reaches by wrapping around position 0.
    tokens.iter().rev().for_each(|&(_, member)| move_to_front(&mut order, member));

    let mut tokens = tokens.iter().rev().peekable();
    let mut reversed = Vec::with_capacity(partitions.iter().count() * stride);
    for partition in partitions.iter().rev() {
        while let Some((_, member)) = tokens.next_if(|(position, _)| *position >= partitions.last(partition))
        {
            move_to_front(&mut order, *member);
        }
        reversed.extend(order.iter().rev());
    }
    reversed.reverse();
    reversed
}

#[cfg(test)]
mod tests;
