//! Zone-aware quorums, as in Cassandra's consistency levels `LOCAL_ONE`, `LOCAL_QUORUM` and `EACH_QUORUM`.
//!
//! A zone-aware rule divides each replica set of a request by zone. During a move, a write therefore needs
//! its quorums among both the old and the new replicas of a zone.

use std::collections::BTreeSet;
use std::sync::Arc;

use chinwag_membership::{Name, NodeId};
use serde::{Deserialize, Serialize};

use crate::{Bucket, ClusterConfiguration, NodeReports, Quorum, QuorumRequirement, ReplicaGroup};

/// A consistency level as one coordinator applies it. The zone `None` consists of the members without a zone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuorumRule {
    /// This many replicas, in any zones.
    Count(usize),
    /// One replica in this zone.
    OneIn(Option<Name>),
    /// A majority of the replicas in this zone.
    MajorityIn(Option<Name>),
    /// A majority of the replicas in every zone that has a replica.
    MajorityInEachZone,
}

impl ClusterConfiguration {
    /// Returns the zone of `member`, or `None` if the member has no zone or is unknown.
    pub fn zone_of(&self, member: NodeId) -> Option<&Name> {
        self.members.get(&member)?.zone.as_ref()
    }

    /// Returns true if any active member has a zone.
    pub fn uses_zones(&self) -> bool {
        self.active_members().any(|(_, member)| member.zone.is_some())
    }

    /// Returns the quorums of a read. A rule for one zone includes no replica of another zone. If the zone
    /// has no replica, its quorum is empty and cannot be reached.
    pub fn read_requirement(&self, group: ReplicaGroup, rule: &QuorumRule) -> QuorumRequirement {
        let placement = self.placement(group);
        match rule {
            QuorumRule::Count(r) => QuorumRequirement::from_iter([placement.read_quorum(*r)]),
            _ => QuorumRequirement::per_zone(self.quorums_among(placement.read_replicas(), rule)),
        }
    }

    /// Returns the quorums of a write. Every rule includes all replicas, so that the write is also sent to
    /// the zones that need not acknowledge it.
    pub fn write_requirement(&self, group: ReplicaGroup, rule: &QuorumRule) -> QuorumRequirement {
        let placement = self.placement(group);
        if let QuorumRule::Count(w) = rule {
            return placement.write_quorums(*w);
        }
        let recipients = placement.write_quorums(0);
        let sets = recipients.quorums().iter();
        let quorums = sets.clone().flat_map(|set| self.quorums_among(&set.replicas, rule));
        QuorumRequirement::per_zone(quorums.chain(sets.cloned()))
    }

    /// Returns the members that have not reported under this configuration, and that together form a quorum for
    /// some key of `bucket`. Such members could keep acknowledging writes under an earlier configuration. A
    /// majority of one zone's replicas is a quorum too, except for registers.
    pub fn unreported_quorum_members(&self, bucket: &Bucket, reports: &NodeReports) -> BTreeSet<NodeId> {
        let n = bucket.replication_factor(self.parameters.n).get();
        let is_unreported = |id: &NodeId| {
            self.is_current_member(*id) && reports.get(id).is_none_or(|it| it.configuration_id != self.id)
        };
        let placements = self.placements().filter(|(group, _)| group.n == n);
        let mut members = BTreeSet::new();
        for replicas in placements.flat_map(|(_, placement)| [placement.replicas(), placement.old_replicas()])
        {
            let rule = if bucket.kind.has_registers() {
                QuorumRule::Count(replicas.len() / 2 + 1)
            } else {
                QuorumRule::MajorityInEachZone
            };
            for quorum in self.quorums_among(replicas, &rule) {
                let unreported = quorum.replicas.iter().copied().filter(is_unreported);
                if unreported.clone().count() >= quorum.needed {
                    members.extend(unreported);
                }
            }
        }
        members
    }

    /// Applies `rule` to one replica set.
    fn quorums_among(&self, replicas: &[NodeId], rule: &QuorumRule) -> Vec<Quorum> {
        let majority_in = |zone: Option<&Name>| {
            let replicas: Arc<[_]> =
                replicas.iter().copied().filter(|&id| self.zone_of(id) == zone).collect();
            Quorum { needed: replicas.len() / 2 + 1, replicas }
        };
        match rule {
            QuorumRule::Count(needed) => vec![Quorum { replicas: replicas.into(), needed: *needed }],
            QuorumRule::OneIn(zone) => vec![Quorum { needed: 1, ..majority_in(zone.as_ref()) }],
            QuorumRule::MajorityIn(zone) => vec![majority_in(zone.as_ref())],
            QuorumRule::MajorityInEachZone => {
                let zones: BTreeSet<_> = replicas.iter().map(|&id| self.zone_of(id)).collect();
                zones.into_iter().map(majority_in).collect()
            }
        }
    }
}
