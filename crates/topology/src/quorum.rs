//! Quorums: the replicas that must respond before a request succeeds (Gifford, "Weighted Voting for
//! Replicated Data", 1979).
//!
//! A request's [`QuorumRequirement`] is a list of quorums, all of which must be reached. Most requests have
//! one. A write during a move has two, of the new and of the old replicas: a joint quorum.

use std::sync::Arc;

use chinwag_membership::NodeId;
use smallvec::SmallVec;

/// A set of replicas, and the number of them that must respond.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Quorum {
    /// The replicas, in preference order.
    pub replicas: Arc<[NodeId]>,
    /// The number of responses required. If it exceeds the number of replicas, the request cannot succeed.
    /// If it is 0, the replicas receive the request, but the coordinator does not wait for them.
    pub needed: usize,
}

impl Quorum {
    /// Returns how many of `nodes` are replicas of this quorum.
    pub fn count(&self, nodes: impl IntoIterator<Item = NodeId>) -> usize {
        nodes.into_iter().filter(|node| self.replicas.contains(node)).count()
    }
}

/// The quorums that a request must all reach. A replica counts towards every quorum that contains it. Up to
/// two quorums need no heap allocation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QuorumRequirement {
    quorums: SmallVec<Quorum, 2>,
    is_per_zone: bool,
}

/// The state of a quorum that has not been reached.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QuorumShortfall {
    /// The number of responses that count towards the quorum.
    pub counted: usize,
    /// The number of responses required.
    pub needed: usize,
}

impl QuorumRequirement {
    /// Creates a requirement that counts responses by zone.
    pub(crate) fn per_zone(quorums: impl IntoIterator<Item = Quorum>) -> Self {
        Self { is_per_zone: true, ..Self::from_iter(quorums) }
    }

    /// Returns true if responses are counted by zone. A fallback must then be in its primary's zone.
    pub fn is_per_zone(&self) -> bool {
        self.is_per_zone
    }

    /// Returns true if a response of `node` helps to meet the requirement.
    pub fn counts(&self, node: NodeId) -> bool {
        self.quorums.iter().any(|quorum| quorum.needed > 0 && quorum.replicas.contains(&node))
    }

    /// Returns the quorums.
    pub fn quorums(&self) -> &[Quorum] {
        &self.quorums
    }

    /// Returns true if `node` is a replica of any quorum.
    pub fn includes(&self, node: NodeId) -> bool {
        self.quorums.iter().any(|quorum| quorum.replicas.contains(&node))
    }

    /// Returns the shortfall of the first quorum that is not reached, or `None` if the requirement is met.
    /// `count` is given each quorum with its index, and returns the responses that count towards it.
    pub fn shortfall(&self, count: impl Fn(usize, &Quorum) -> usize) -> Option<QuorumShortfall> {
        self.quorums.iter().enumerate().find_map(|(index, quorum)| {
            let counted = count(index, quorum);
            (counted < quorum.needed).then_some(QuorumShortfall { counted, needed: quorum.needed })
        })
    }
}

impl FromIterator<Quorum> for QuorumRequirement {
    fn from_iter<I: IntoIterator<Item = Quorum>>(quorums: I) -> Self {
        Self { quorums: quorums.into_iter().collect(), is_per_zone: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requirement_is_met_once_every_quorum_is_reached() {
        let quorum = |replicas: [u64; 3], needed| Quorum { replicas: replicas.map(NodeId).into(), needed };
        let requirement =
            QuorumRequirement::from_iter([quorum([1, 2, 3], 2), quorum([3, 4, 5], 2), quorum([6, 7, 8], 1)]);
        let shortfall = |responded: &[u64]| {
            requirement.shortfall(|_, quorum| quorum.count(responded.iter().copied().map(NodeId)))
        };
        assert_eq!(shortfall(&[1, 4, 5, 9]), Some(QuorumShortfall { counted: 1, needed: 2 }));
        assert_eq!(shortfall(&[1, 3, 4]), Some(QuorumShortfall { counted: 0, needed: 1 }));
        assert_eq!(shortfall(&[1, 3, 4, 8]), None);
        assert!(requirement.includes(NodeId(8)) && !requirement.includes(NodeId(9)));
    }
}
