//! Zone-aware quorums, as in Cassandra's consistency levels `LOCAL_ONE`, `LOCAL_QUORUM` and `EACH_QUORUM`.
//!
//! A zone-aware rule divides each replica set of a request by zone. During a move, a write therefore needs
//! its quorums among both the old and the new replicas of a zone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chinwag_membership::{Name, NodeId};
use chinwag_safety::without_rule;
use serde::{Deserialize, Serialize};

use crate::balance::{replicas_per_zone, zone_sizes};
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
    /// A majority of the replicas.
    Majority,
    /// All replicas.
    All,
}

impl QuorumRule {
    /// Returns true if the rule counts responses by zone.
    pub const fn is_per_zone(&self) -> bool {
        match self {
            Self::OneIn(_) | Self::MajorityIn(_) | Self::MajorityInEachZone => true,
            Self::Count(_) | Self::Majority | Self::All => false,
        }
    }

    /// Returns the number of responses that the rule needs from this many replicas.
    const fn needed_of(&self, replicas: usize) -> usize {
        match self {
            Self::Count(count) => *count,
            Self::OneIn(_) => 1,
            Self::Majority | Self::MajorityIn(_) | Self::MajorityInEachZone => replicas / 2 + 1,
            Self::All => replicas,
        }
    }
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
        let replicas = self.placement(group).read_set();
        if rule.is_per_zone() {
            QuorumRequirement::per_zone(self.quorums_among(replicas, rule))
        } else {
            QuorumRequirement::from_iter([self.quorum_of_set(group, replicas, rule)])
        }
    }

    /// Returns the number of replicas that a read under `rule` needs, in all zones together.
    pub fn needed_for_read(&self, group: ReplicaGroup, rule: &QuorumRule) -> usize {
        self.read_requirement(group, rule).quorums().iter().map(|quorum| quorum.needed).sum()
    }

    /// Returns the quorums of a write. Every rule includes all replicas, so that the write is also sent to
    /// the zones that need not acknowledge it.
    pub fn write_requirement(&self, group: ReplicaGroup, rule: &QuorumRule) -> QuorumRequirement {
        let sets = self.placement(group).write_sets();
        if !rule.is_per_zone() {
            return sets.map(|set| self.quorum_of_set(group, set, rule)).collect();
        }
        let quorums = sets.clone().flat_map(|set| self.quorums_among(set, rule));
        QuorumRequirement::per_zone(
            quorums.chain(sets.map(|set| Quorum { replicas: set.clone(), needed: 0 })),
        )
    }

    /// Applies a rule without zones to the old or the new `replicas` of `group`.
    ///
    /// While the replication factor changes, the two sets have different sizes, and each needs its own majority. A
    /// cluster with fewer than N members still counts by N, so that a level means as many copies as usual.
    fn quorum_of_set(&self, group: ReplicaGroup, replicas: &Arc<[NodeId]>, rule: &QuorumRule) -> Quorum {
        let placement = self.placement(group);
        let n = usize::from(self.replication_factor(group.class).get());
        let size = if placement.target().len() < n { n.max(replicas.len()) } else { replicas.len() };
        without_rule!(QuorumOfEachSet, let size = n);
        let needed = rule.needed_of(size);
        // If only the old replicas are too few, all of them are enough.
        let needed = if needed <= placement.replicas().len() { needed.min(replicas.len()) } else { needed };
        Quorum { replicas: replicas.clone(), needed }
    }

    /// Returns the zones in which some partition would be certain of fewer replicas than now, if each node in `zones`
    /// were an active member in its zone.
    pub fn weakened_zones(&self, zones: &BTreeMap<NodeId, Option<Name>>) -> BTreeSet<Name> {
        let mut members = BTreeMap::from_iter(self.active_members().map(|(id, member)| (id, &member.zone)));
        let before = zone_sizes(members.values().copied());
        members.extend(zones.iter().map(|(&id, zone)| (id, zone)));
        let after = zone_sizes(members.into_values());
        let is_weakened = |zone: &&Option<Name>| {
            self.used_classes().any(|class| {
                let n = self.replication_factor(class).get().into();
                let [before, after] = [&before, &after]
                    .map(|sizes| sizes.get(zone).map_or(0, |&size| replicas_per_zone(sizes, n).0.min(size)));
                after < before
            })
        };
        before.keys().copied().filter(is_weakened).flatten().cloned().collect()
    }

    /// Returns the members that have not reported under this configuration, and that together form a quorum for
    /// some key of `bucket`. Such members could keep acknowledging writes under an earlier configuration. A
    /// majority of one zone's replicas is a quorum too, except for registers.
    pub fn unreported_quorum_members(&self, bucket: &Bucket, reports: &NodeReports) -> BTreeSet<NodeId> {
        let is_unreported = |id: &NodeId| {
            self.is_current_member(*id) && reports.get(id).is_none_or(|it| it.configuration_id != self.id)
        };
        let placements = self.placements_of(bucket.class(&self.parameters));
        let mut members = BTreeSet::new();
        for replicas in placements.flat_map(|(_, placement)| [placement.replicas(), placement.old_replicas()])
        {
            let rule = if bucket.kind.has_registers() {
                QuorumRule::Majority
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
        let quorum_in = |zone: Option<&Name>| {
            let replicas: Arc<[_]> =
                replicas.iter().copied().filter(|&id| self.zone_of(id) == zone).collect();
            Quorum { needed: rule.needed_of(replicas.len()), replicas }
        };
        match rule {
            QuorumRule::Count(_) | QuorumRule::Majority | QuorumRule::All => {
                vec![Quorum { replicas: replicas.into(), needed: rule.needed_of(replicas.len()) }]
            }
            QuorumRule::OneIn(zone) | QuorumRule::MajorityIn(zone) => vec![quorum_in(zone.as_ref())],
            QuorumRule::MajorityInEachZone => {
                let zones: BTreeSet<_> = replicas.iter().map(|&id| self.zone_of(id)).collect();
                zones.into_iter().map(quorum_in).collect()
            }
        }
    }
}
