//! Chooses the next move of a replica group towards its target.
//!
//! A write during a move needs a quorum of the new replicas. A group therefore gains one replica at a time, as in
//! ScyllaDB, so that its other replicas form that quorum if the new one fails.

use chinwag_membership::NodeId;
use chinwag_safety::without_rule;

use crate::placement::is_same_set;
use crate::{ClusterConfiguration, NodeReports, Placement, RingStatus};

/// Returns true if `member` has reported that it accepts writes.
pub(crate) fn can_receive(member: NodeId, reports: &NodeReports) -> bool {
    reports.get(&member).is_some_and(|report| !report.rejects_writes)
}

impl ClusterConfiguration {
    /// Returns the replicas after the next move from the read replicas of `placement`. A move in progress is kept
    /// if possible. Returns the read replicas if the group has its target, or must wait for a member.
    pub(crate) fn next_replicas(&self, placement: &Placement, reports: &NodeReports) -> Vec<NodeId> {
        let (from, target) = (&**placement.read_replicas(), placement.target());
        without_rule!(OneReplicaAtATime, return target.to_vec());
        let mut arriving = Vec::from_iter(target.iter().copied().filter(|id| !from.contains(id)));
        let mut departing = Vec::from_iter(from.iter().copied().filter(|id| !target.contains(id)));
        let is_in_move = |id: &NodeId| placement.replicas().contains(id) != from.contains(id);
        let shares_zone =
            |id, with: &[NodeId]| with.iter().any(|&other| self.zone_of(other) == self.zone_of(id));

        // A failed replica would block a move that retains it, and counts towards no write quorum in any case.
        let has_failed = |id: &NodeId| {
            without_rule!(FullReplicaDepartsFirst, return !self.is_current_member(*id));
            !self.is_current_member(*id) || reports.get(id).is_some_and(|report| report.rejects_writes)
        };
        let failed = Vec::from_iter(departing.iter().copied().filter(has_failed));
        let streaming = arriving.iter().copied().filter(is_in_move).count();
        let gains = failed.len().max(streaming).max(1).min(arriving.len());
        arriving.retain(|id| is_in_move(id) || can_receive(*id, reports));
        if arriving.len() < gains {
            return from.to_vec();
        }
        // A replica is replaced within its zone, so that the zone keeps its local quorums.
        arriving.sort_by_key(|&id| (!shares_zone(id, &failed), !is_in_move(&id)));
        arriving.truncate(gains);
        departing.sort_by_key(|&id| {
            let is_active = self.ring_status(id) == Some(RingStatus::Active);
            (!failed.contains(&id), !shares_zone(id, &arriving), !is_in_move(&id), is_active)
        });
        let losses = (from.len() + gains).saturating_sub(target.len()).max(failed.len());
        let of_target = target.iter().copied().filter(|id| from.contains(id) || arriving.contains(id));
        let next = Vec::from_iter(of_target.chain(departing.into_iter().skip(losses)));

        let has_majority =
            |set: &[NodeId]| set.iter().filter(|&&id| can_receive(id, reports)).count() > set.len() / 2;
        let would_stop_writes =
            has_majority(from) && !has_majority(&next) && !is_same_set(&next, placement.replicas());
        without_rule!(MoveKeepsMajority, let would_stop_writes = false);
        if would_stop_writes { from.to_vec() } else { next }
    }
}
