//! The ring: which members own each partition, and who stands in for them. A pure function of tokens.

use std::fmt;
use std::num::NonZeroU8;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::partition::{PartitionId, Partitions};
use super::position::Position;
use crate::identity::NodeId;

/// Most copies a partition may have.
pub const N_MAX: u8 = 7;

/// Most fallbacks the ring names per partition: enough for every owner to be down twice over.
pub const FALLBACKS_MAX: usize = 16;

/// N: how many members own each partition, 1 to [`N_MAX`], by default 3.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u8", into = "u8")]
pub struct ReplicationFactor(NonZeroU8);

/// The number of copies is out of range.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("n, the number of copies, is 1 to {N_MAX}, not {0}")]
pub struct ReplicationFactorError(String);

impl ReplicationFactor {
    /// Checks `n`.
    ///
    /// # Errors
    ///
    /// If `n` is 0 or above [`N_MAX`].
    pub fn new(n: u8) -> Result<Self, ReplicationFactorError> {
        match NonZeroU8::new(n) {
            Some(n) if n.get() <= N_MAX => Ok(Self(n)),
            _ => Err(ReplicationFactorError(n.to_string())),
        }
    }

    /// The number.
    #[must_use]
    pub fn get(self) -> u8 {
        self.0.get()
    }
}

impl Default for ReplicationFactor {
    fn default() -> Self {
        Self::new(3).expect("3 is within the range of copies")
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

/// Who would own what if tokens alone decided: what a [configuration](crate::topology::ClusterConfiguration) starts from.
///
/// A partition belongs to the first N distinct members met clockwise from its last position, that one included;
/// the next distinct members are its fallbacks, in order. Liveness has no say.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ring {
    partitions: Partitions,
    n: ReplicationFactor,

    /// All members that have a token, in order of their handles.
    members: Vec<NodeId>,
    /// For each partition in turn, `stride` distinct members clockwise from its last position.
    preference_lists: Vec<NodeId>,
    stride: usize,
}

impl Ring {
    /// Places the members. The order in which they are given makes no difference.
    ///
    /// Where two members have the same token, the one with the lower handle comes first.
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

        let stride = members.len().min(usize::from(N_MAX) + FALLBACKS_MAX);
        let preference_lists = preference_lists(partitions, &tokens, &members, stride);

        Self { partitions, n, members, preference_lists, stride }
    }

    /// The preference list: the members that own `partition`, the primary of all first. N of them, or all members
    /// if there are fewer. Empty for a partition that does not exist.
    #[must_use]
    pub fn owners(&self, partition: PartitionId) -> &[NodeId] {
        let order = self.preference_list(partition);
        &order[..order.len().min(usize::from(self.n.get()))]
    }

    /// The members that stand in for owners of `partition`, in order; at least [`FALLBACKS_MAX`] if there are as many.
    #[must_use]
    pub fn fallbacks(&self, partition: PartitionId) -> &[NodeId] {
        &self.preference_list(partition)[self.owners(partition).len()..]
    }

    /// Owners and then fallbacks of `partition`, whatever N is: its first N members are the owners.
    #[must_use]
    pub fn preference_list(&self, partition: PartitionId) -> &[NodeId] {
        let start = usize::from(partition.0) * self.stride;
        self.preference_lists.get(start..start + self.stride).unwrap_or(&[])
    }

    /// Whether `member` owns `partition`.
    #[must_use]
    pub fn is_owner(&self, partition: PartitionId, member: NodeId) -> bool {
        self.owners(partition).contains(&member)
    }

    /// The partitions the ring is cut into.
    #[must_use]
    pub fn partitions(&self) -> Partitions {
        self.partitions
    }

    /// How many members own each partition, if there are as many.
    #[must_use]
    pub fn n(&self) -> ReplicationFactor {
        self.n
    }

    /// All members on the ring, in order of their handles.
    #[must_use]
    pub fn members(&self) -> &[NodeId] {
        &self.members
    }
}

/// For each partition the first `stride` distinct members clockwise from its last position.
///
/// One walk against the clock with a list of the members in which whoever's token is passed moves to the front: the
/// list is always in the order in which the members are met clockwise from here. Its cost does not depend on how
/// unevenly the tokens lie, as that of a walk from each partition to its last fallback would.
fn preference_lists(
    partitions: Partitions,
    tokens: &[(Position, NodeId)],
    members: &[NodeId],
    stride: usize,
) -> Vec<NodeId> {
    let mut order = members.to_vec();
    let move_to_front = |order: &mut Vec<NodeId>, member: NodeId| {
        let index = order.iter().position(|&other| other == member);
        order[..=index.expect("every token's member is listed")].rotate_right(1);
    };
    // A lap ahead, for what lies beyond position 0 as seen from the last partition.
    tokens.iter().rev().for_each(|&(_, member)| move_to_front(&mut order, member));

    let mut tokens = tokens.iter().rev().peekable();
    let mut reversed = Vec::with_capacity(partitions.iter().count() * stride);
    for partition in partitions.iter().rev() {
        while let Some((_, member)) = tokens.next_if(|(position, _)| *position >= partitions.last(partition))
        {
            move_to_front(&mut order, *member);
        }
        reversed.extend(order.iter().take(stride).rev());
    }
    reversed.reverse();
    reversed
}

#[cfg(test)]
mod tests;
