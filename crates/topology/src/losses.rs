//! Data loss: the partitions that were lost with their replicas' data directories, and those that the removal of
//! members would endanger.

use std::collections::{BTreeMap, BTreeSet};

use chinwag_membership::{Name, NodeId};

use crate::{AcceptorStatus, ClusterConfiguration, NodeReports, Placement, QuorumRule, ReplicaGroup};

impl ClusterConfiguration {
    /// Returns the replicas in `reports` from which a node that lacks the data of `group` can copy it. A replica that
    /// has lost its data directory is no source, and neither is a new replica that is still being filled.
    pub fn copy_sources(&self, group: ReplicaGroup, reports: &NodeReports) -> impl Iterator<Item = NodeId> {
        let placement = self.placement(group);
        self.current_replicas(group).filter(move |id| {
            let has_served_reads =
                placement.read_replicas().contains(id) || placement.old_replicas().contains(id);
            reports.get(id).is_some_and(|report| {
                !report.lost_replicas.contains(&group)
                    && (has_served_reads || report.incoming.get(&group) != Some(&false))
            })
        })
    }

    /// Returns true if `reports` show no [source](Self::copy_sources) of `group`, although a replica has not reported
    /// or has lost its data directory. A copy among the other replicas would then make missing keys look absent.
    pub fn lacks_copy_source(&self, group: ReplicaGroup, reports: &NodeReports) -> bool {
        self.copy_sources(group, reports).next().is_none()
            && self
                .current_replicas(group)
                .any(|id| reports.get(&id).is_none_or(|report| report.lost_replicas.contains(&group)))
    }

    /// Returns the replica groups of which all replicas have reported, and whose data was lost with the data directories
    /// of those replicas.
    pub fn lost_groups(&self, reports: &NodeReports) -> BTreeSet<ReplicaGroup> {
        let candidates = reports.values().flat_map(|report| report.lost_replicas.iter().copied());
        let is_lost = |&group: &ReplicaGroup| {
            self.current_replicas(group).all(|id| reports.contains_key(&id))
                && self.lacks_copy_source(group, reports)
        };
        candidates.filter(is_lost).collect()
    }

    /// Returns true if `member` has a new data directory, and the nodes in `reports` can still restore something
    /// that the member needs in order to vote: its entry in the configuration, or the state of registers.
    pub fn can_restore_votes(&self, member: NodeId, reports: &NodeReports) -> bool {
        let Some(report) = reports.get(&member) else { return false };
        let can_transfer = |group| self.can_transfer_votes(group, member, reports);
        self.has_majority(reports)
            && (self.has_other_storage_id(member, report.storage_id)
                || self.groups_without_votes(member, reports).any(can_transfer))
    }

    /// Returns the replica groups in which `member` cannot restore its votes, although a replica in `reports` has the
    /// registers. Each group maps to such a replica.
    pub fn register_copy_sources(
        &self,
        member: NodeId,
        reports: &NodeReports,
    ) -> BTreeMap<ReplicaGroup, NodeId> {
        let has_majority = self.has_majority(reports);
        let with_source = |group| {
            let is_voting = |id: &NodeId| {
                reports.get(id).and_then(|report| self.acceptor_status(group, report))
                    == Some(AcceptorStatus::Voting)
            };
            Some((group, self.current_replicas(group).find(is_voting)?))
        };
        self.groups_without_votes(member, reports)
            .filter(|&group| !(has_majority && self.can_transfer_votes(group, member, reports)))
            .filter_map(with_source)
            .collect()
    }

    /// Returns the partitions that could lose a write at `quorum` if the members in `remove` were removed.
    ///
    /// Such a write is stored on at least one primary, and its other copies may be hints on any members. A partition is
    /// therefore at risk if the members that are to be removed, down or incomplete number a write quorum, and include a
    /// primary.
    pub fn partitions_at_risk(&self, remove: &[Name], reports: &NodeReports) -> BTreeSet<u16> {
        let removing =
            BTreeSet::from_iter(remove.iter().map(Name::id).filter(|&id| self.is_current_member(id)));
        if removing.is_empty() {
            return BTreeSet::new();
        }
        let may_lack_hints = |id: &NodeId| {
            removing.contains(id) || reports.get(id).is_none_or(|report| !report.lost_replicas.is_empty())
        };
        let doubtful = BTreeSet::from_iter(self.current_members().filter(may_lack_hints));
        let is_at_risk = |&(group, placement): &(ReplicaGroup, &Placement)| {
            let primaries = placement.read_replicas();
            let lacks_writes = |id: &&NodeId| {
                removing.contains(id)
                    || !self.is_current_member(**id)
                    || reports.get(id).is_none_or(|report| !self.is_complete(group, report))
            };
            let lacking = primaries.iter().filter(lacks_writes).count();
            let fallbacks = doubtful.iter().filter(|id| !primaries.contains(id)).count();
            let quorum = primaries.len().min(self.needed_for_read(group, &QuorumRule::Majority));
            self.uses_class(group.class) && lacking > 0 && lacking + fallbacks >= quorum
        };
        self.placements().filter(is_at_risk).map(|(group, _)| group.partition).collect()
    }

    fn groups_without_votes(
        &self,
        member: NodeId,
        reports: &NodeReports,
    ) -> impl Iterator<Item = ReplicaGroup> {
        let groups = self.register_placements().map(|(group, _)| group);
        groups.filter(move |&group| self.catching_up(group, reports).any(|id| id == member))
    }

    fn can_transfer_votes(&self, group: ReplicaGroup, member: NodeId, reports: &NodeReports) -> bool {
        let status_of = |id| self.acceptor_status(group, reports.get(&id)?);
        self.transfer_quorum(group, member, AcceptorStatus::NoState, status_of).is_some()
    }

    /// Returns the old and the new replicas of `group`, except members that have departed.
    fn current_replicas(&self, group: ReplicaGroup) -> impl Iterator<Item = NodeId> {
        self.placement(group).write_replicas().filter(|&id| self.is_current_member(id))
    }
}
