//! Acceptor reconfiguration for registers: which nodes may vote in a replica group, and from which nodes a
//! new acceptor must copy state first.
//!
//! Each key of a register bucket is a Paxos instance. To *vote* is to respond to its prepare and accept
//! requests, and an acceptor's *votes* are the promises and accepted values that it has stored.
//!
//! The acceptors of a replica group are the replicas that serve its reads ([`Placement::read_replicas`]), and
//! their ballots carry the [epoch](Placement::epoch) of the group's placement. When the group moves to other
//! nodes, one configuration redirects its reads from the old replicas to the new ones
//! ([`MovePhase::ReadsSwitched`]). That configuration therefore also replaces the acceptors. The old and the
//! new acceptors never choose values at the same time, for these reasons:
//!
//! 1. An old acceptor stops voting as soon as it learns that configuration.
//! 2. A new acceptor votes only after it has copied the state of old acceptors that have stopped, either
//!    directly or from another new acceptor.
//! 3. The state comes from so many old acceptors that the others cannot form a majority. So the old acceptors
//!    can choose no further value, and the copy contains every value that they chose.

use std::collections::{BTreeMap, BTreeSet};

use chinwag_safety::without_rule;
use serde::{Deserialize, Serialize};

use crate::{
    ClusterConfiguration, Epoch, MovePhase, NodeReport, NodeReports, Placement, ReplicaGroup, StorageId,
};
use chinwag_membership::NodeId;

/// The acceptor status of one data directory in each replica group. A node must persist a change of these
/// statuses before it votes under them or reports them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptorStatuses(BTreeMap<ReplicaGroup, StoredStatus>);

/// The persisted form of an [`AcceptorStatus`]. A group without a stored status has
/// [`AcceptorStatus::NoState`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum StoredStatus {
    /// The node became a replica in a move, before the new replicas took over as acceptors. It has not voted
    /// as one of the new acceptors, so it has no votes that it could have forgotten.
    New,
    /// The node has all the state that an acceptor needs. If it acquired that state as a new acceptor in a
    /// move, the variant holds the [epoch of that move](Placement::move_epoch). The epoch shows whether the
    /// state is complete for the new set of acceptors, or only for the old one.
    Complete(Option<Epoch>),
}

/// A member's status as an acceptor for the registers of one replica group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AcceptorStatus {
    /// The member is an acceptor.
    Voting,
    /// The member was an acceptor until a move redirected the group's reads to the new replicas. It has
    /// stopped voting, and the new acceptors can copy its state. If it is also one of the new replicas, it
    /// must complete a state transfer before it votes again.
    Former,
    /// The member will be an acceptor and has not voted yet.
    New,
    /// The member has no usable acceptor state. Either it has none, or votes that it had stored were
    /// destroyed, for example by a disk failure.
    NoState,
}

/// The condition of one member's acceptor state for one range of register keys. State transfer uses it to
/// decide whether that member's copy of the range can be trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RangeCopy {
    /// The member's acceptor status, or [`AcceptorStatus::NoState`] if corruption may have destroyed votes in
    /// the range.
    pub status: AcceptorStatus,
    /// True if the member's write-ahead log ended in an incomplete record. That record may have been a vote
    /// that the member had already acknowledged, so the copy may lack a vote.
    pub is_uncertain: bool,
}

impl StoredStatus {
    fn voting(placement: &Placement) -> Self {
        Self::Complete((placement.phase() == MovePhase::ReadsSwitched).then(|| placement.move_epoch()))
    }
}

impl AcceptorStatuses {
    /// Returns the statuses of node `me` after it moves from configuration `before` to configuration
    /// `current`.
    #[must_use]
    pub fn after_reconfiguration(
        &self,
        before: &ClusterConfiguration,
        current: &ClusterConfiguration,
        me: NodeId,
        storage_id: StorageId,
    ) -> Self {
        // The configuration does not list this node, or lists it with another data directory, so this
        // directory has no status. An entry without a storage id is not a mismatch: such a member was listed
        // at bootstrap and has never voted, so it has no votes that this directory could lack.
        if current.members.get(&me).is_none_or(|it| it.storage_id.is_some_and(|it| it != storage_id)) {
            return Self::default();
        }
        let is_same_lineage = current.id == before.id || current.id.descends_from(&before.id);
        let next_status = |(group, placement): (ReplicaGroup, &Placement)| {
            let previous = self.0.get(&group).copied();
            let is_read_replica = placement.read_replicas().contains(&me);
            let status = if !is_read_replica && !placement.old_replicas().contains(&me) {
                let status = placement.contains(me).then_some(StoredStatus::New);
                without_rule!(StatusEndsWithOwnership, let status = previous.or(status));
                status
            } else if is_same_lineage && before.has_registers(group) {
                previous
            } else {
                // This node is a replica, and `before` gives it no status to carry over. There are two cases:
                // - The group had no registers in `before`.
                // - `current` does not descend from `before`, so the node has just begun to follow this
                //   cluster. The caller rejects a data directory with another cluster's registers.
                //
                // In both cases the node has never voted in this group, so its empty state is complete.
                Some(if is_read_replica {
                    StoredStatus::voting(placement)
                } else {
                    StoredStatus::Complete(None)
                })
            };
            Some((group, status?))
        };
        Self(current.register_placements().filter_map(next_status).collect())
    }

    /// Returns the status in a replica group. `configuration` must be the one for which these statuses were
    /// computed.
    pub fn status(&self, configuration: &ClusterConfiguration, group: ReplicaGroup) -> AcceptorStatus {
        let placement = configuration.placement(group);
        match self.0.get(&group) {
            None => AcceptorStatus::NoState,
            Some(StoredStatus::New) => {
                without_rule!(NewAcceptorTransfers, return AcceptorStatus::Voting);
                AcceptorStatus::New
            }
            Some(&complete)
                if placement.phase() == MovePhase::ReadsSwitched
                    && complete != StoredStatus::voting(placement) =>
            {
                without_rule!(RetainedAcceptorTransfers, return AcceptorStatus::Voting);
                AcceptorStatus::Former
            }
            Some(StoredStatus::Complete(_)) => AcceptorStatus::Voting,
        }
    }

    /// Makes the node a voting acceptor of a replica group. The node must have copied the state of its
    /// [sources](ClusterConfiguration::transfer_sources).
    pub fn promote(&mut self, configuration: &ClusterConfiguration, group: ReplicaGroup) {
        self.0.insert(group, StoredStatus::voting(configuration.placement(group)));
    }

    /// Removes the node's status in a replica group, which then reads as [`AcceptorStatus::NoState`]. Call
    /// this when votes that the node had stored were destroyed, for example by disk corruption.
    pub fn demote(&mut self, group: ReplicaGroup) {
        self.0.remove(&group);
    }
}

impl ClusterConfiguration {
    /// Returns the placements of the replica groups that have registers.
    pub fn register_placements(&self) -> impl Iterator<Item = (ReplicaGroup, &Placement)> {
        self.placements().filter(|(group, _)| self.has_registers(*group))
    }

    /// Returns true if `member` is a current member with this data directory.
    pub fn is_member_with_storage_id(&self, member: NodeId, storage_id: StorageId) -> bool {
        self.members
            .get(&member)
            .is_some_and(|entry| !entry.has_departed() && entry.storage_id == Some(storage_id))
    }

    pub(crate) fn acceptor_status(&self, group: ReplicaGroup, report: &NodeReport) -> Option<AcceptorStatus> {
        report
            .acceptor_statuses
            .as_ref()
            .filter(|_| report.configuration_id == self.id)
            .map(|statuses| statuses.status(self, group))
    }

    /// Returns the acceptors of a replica group that may still be waiting for a state transfer: those that
    /// are current members and have not reported the status [`AcceptorStatus::Voting`].
    pub fn catching_up(&self, group: ReplicaGroup, reports: &NodeReports) -> impl Iterator<Item = NodeId> {
        let is_voting = move |id| {
            reports.get(&id).and_then(|report| self.acceptor_status(group, report))
                == Some(AcceptorStatus::Voting)
        };
        let acceptors = self.placement(group).read_replicas().iter().copied();
        acceptors.filter(move |&id| self.has_registers(group) && self.is_current_member(id) && !is_voting(id))
    }

    /// Returns the peers whose state `member` must copy before it votes in a replica group, or `None` if too
    /// few of them have reported.
    pub fn transfer_sources(
        &self,
        group: ReplicaGroup,
        member: NodeId,
        reports: &NodeReports,
    ) -> Option<Vec<NodeId>> {
        let status_of = |id| self.acceptor_status(group, reports.get(&id)?);
        match status_of(member)? {
            AcceptorStatus::Voting => Some(Vec::new()),
            AcceptorStatus::NoState | AcceptorStatus::New | AcceptorStatus::Former => {
                let quorum = self.transfer_quorum(group, member, status_of(member)?, status_of)?;
                Some(quorum.into_iter().filter(|&id| id != member).collect())
            }
        }
    }

    /// Returns a smallest set of nodes from which the node `member` must copy the Paxos state before it may
    /// vote, or `None` if not enough nodes have usable state. `own_status` is the status of `member`.
    /// `status_of` returns the status of a node, or `None` if that node's state is not usable.
    ///
    /// If `own_status` is `New` or `Former`, the returned nodes together hold every value that the old
    /// acceptors chose. Otherwise they hold every chosen value.
    pub(crate) fn transfer_quorum(
        &self,
        group: ReplicaGroup,
        member: NodeId,
        own_status: AcceptorStatus,
        status_of: impl Fn(NodeId) -> Option<AcceptorStatus>,
    ) -> Option<Vec<NodeId>> {
        let pick = |among: &[NodeId], status: AcceptorStatus, needed: usize| {
            without_rule!(TransferFromQuorum, let needed = 1);
            let mut matching: Vec<_> =
                among.iter().copied().filter(|&id| status_of(id) == Some(status)).collect();
            matching.sort_by_key(|&id| id != member);
            matching.get(..needed).map(<[NodeId]>::to_vec)
        };
        // A chosen value was accepted by a majority. Any half of the acceptors, rounded up, includes a member
        // of that majority, and so has the value.
        let placement = self.placement(group);
        let acceptors = placement.read_replicas();
        let old_acceptors = placement.old_replicas();
        match own_status {
            AcceptorStatus::Voting | AcceptorStatus::NoState => {
                pick(acceptors, AcceptorStatus::Voting, acceptors.len().div_ceil(2))
            }
            // This member has not voted since the acceptors changed, so it needs only the values that the old
            // acceptors chose. An acceptor that is already voting has copied all of them.
            AcceptorStatus::New | AcceptorStatus::Former => pick(acceptors, AcceptorStatus::Voting, 1)
                .or_else(|| {
                    pick(old_acceptors, AcceptorStatus::Former, old_acceptors.len().div_ceil(2).max(1))
                }),
        }
    }

    /// Returns the members whose copies of one key range `member` must merge before it votes in that range
    /// again. Returns `None` if a chosen value could be missing from all usable copies. `own_status` is the
    /// status that `member` would have without any corruption. `copies` describes the available copies,
    /// including the member's own.
    ///
    /// The intact copies suffice if every majority includes one of them. Otherwise the
    /// [uncertain](RangeCopy::is_uncertain) copies are used too, but only once all replicas have responded.
    /// All surviving copies are then merged, so a chosen value is missed only if every acceptor that accepted
    /// it has lost it.
    pub fn copies_to_merge(
        &self,
        group: ReplicaGroup,
        member: NodeId,
        own_status: AcceptorStatus,
        copies: &BTreeMap<NodeId, RangeCopy>,
    ) -> Option<BTreeSet<NodeId>> {
        let have_all_responded = self
            .placement(group)
            .write_replicas()
            .all(|id| copies.contains_key(&id) || !self.is_current_member(id));
        // A former acceptor's copy dates from the change of acceptors. If `member` has voted since then, the
        // new acceptors may have deleted and garbage-collected registers that the copy still contains.
        // Merging the copy would bring them back, so it is usable only for a member that has not voted since.
        let is_current = |status| match status {
            AcceptorStatus::Voting => true,
            AcceptorStatus::Former => matches!(own_status, AcceptorStatus::New | AcceptorStatus::Former),
            AcceptorStatus::New | AcceptorStatus::NoState => false,
        };
        let usable = |allows_uncertain: bool| {
            let status_of = |id| {
                let copy = copies.get(&id).filter(|copy| allows_uncertain || !copy.is_uncertain)?;
                Some(copy.status).filter(|&status| is_current(status))
            };
            self.transfer_quorum(group, member, own_status, status_of)?;
            Some(copies.keys().copied().filter(|&id| status_of(id).is_some()).collect())
        };
        usable(false).or_else(|| usable(have_all_responded))
    }

    /// Returns true if every replica of the group that is a current member has reported its acceptor status
    /// under this configuration.
    pub fn have_all_replicas_reported(&self, group: ReplicaGroup, reports: &NodeReports) -> bool {
        let has_reported =
            |id| reports.get(&id).and_then(|report| self.acceptor_status(group, report)).is_some();
        self.placement(group).write_replicas().all(|id| !self.is_current_member(id) || has_reported(id))
    }

    /// Returns the replica groups in which a state transfer is needed but impossible: all replicas have
    /// reported, and too few of them have complete acceptor state to copy from. The latest writes to the
    /// registers of these groups may be lost.
    pub fn lost_registers(&self, reports: &NodeReports) -> Vec<ReplicaGroup> {
        let is_lost = |&(group, _): &(ReplicaGroup, &Placement)| {
            let mut catching_up = self.catching_up(group, reports).peekable();
            self.have_all_replicas_reported(group, reports)
                && catching_up.peek().is_some()
                && catching_up.all(|id| self.transfer_sources(group, id, reports).is_none())
        };
        self.register_placements().filter(is_lost).map(|(group, _)| group).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::{Bucket, BucketKind, ChangeError, ConfigurationChange};
    use chinwag_membership::{
        ClusterParameters, KeySpace, Name, Partitioner, Partitions, ReplicationFactor, Tokens,
    };
    use chinwag_safety::SafetyRule;

    const GROUP: ReplicaGroup = ReplicaGroup { partition: 0, class: 3 };

    fn parameters() -> ClusterParameters {
        ClusterParameters {
            partitioner: Partitioner::Md5,
            partitions: Partitions::default(),
            initial_n: ReplicationFactor::default(),
            key_space: KeySpace::Bytes,
        }
    }

    fn name(name: char) -> Name {
        Name::new(name.to_string()).unwrap()
    }

    /// Returns a cluster of `nodes` with a register bucket, and reports in which each node is a voting
    /// acceptor.
    fn cluster(nodes: &str) -> (ClusterConfiguration, NodeReports) {
        let bucket = Bucket { kind: BucketKind::Register, ..Bucket::new("registers") };
        let members = nodes.chars().map(|node| (name(node), Tokens::default()));
        let configuration = ClusterConfiguration::from_member_list(parameters(), vec![bucket], members);
        let empty = ClusterConfiguration::empty(parameters());
        let report = |id| {
            let acceptor_statuses =
                Some(AcceptorStatuses::default().after_reconfiguration(&empty, &configuration, id, 0));
            (
                id,
                NodeReport {
                    configuration_id: configuration.id.clone(),
                    acceptor_statuses,
                    ..NodeReport::default()
                },
            )
        };
        let reports = configuration.current_members().map(report).collect();
        (configuration, reports)
    }

    #[test]
    fn removing_dead_node_loses_data_only_without_intact_quorum() {
        let (configuration, mut reports) = cluster("abcd");
        reports.remove(&name('d').id());
        let removal = ConfigurationChange { remove: vec![name('d')], ..ConfigurationChange::default() };
        assert!(configuration.next(&removal, &reports).is_ok());
        let misjudged =
            SafetyRule::AssessRiskInReportedEpoch.with_disabled(|| configuration.next(&removal, &reports));
        assert_matches!(misjudged, Err(ChangeError::DataLoss { .. }));

        reports.get_mut(&name('c').id()).unwrap().acceptor_statuses = Some(AcceptorStatuses::default());
        assert_matches!(configuration.next(&removal, &reports), Err(ChangeError::DataLoss { .. }));
    }

    /// Returns the nodes whose copies node a merges. `copies` has one character for each of a, b and c: `i`
    /// (intact), `u` (uncertain), `l` (lost) or `-` (no response).
    fn merged(copies: &str) -> Option<String> {
        let copy = |(node, copy): (char, char)| {
            let status = if copy == 'l' { AcceptorStatus::NoState } else { AcceptorStatus::Voting };
            (copy != '-').then(|| (name(node).id(), RangeCopy { status, is_uncertain: copy == 'u' }))
        };
        let copies = "abc".chars().zip(copies.chars()).filter_map(copy).collect();
        let merged =
            cluster("abc").0.copies_to_merge(GROUP, name('a').id(), AcceptorStatus::Voting, &copies)?;
        Some("abc".chars().filter(|&node| merged.contains(&name(node).id())).collect())
    }

    #[test]
    fn range_is_recovered_from_intact_copies_that_intersect_every_majority() {
        assert_eq!(merged("lii").as_deref(), Some("bc"));
        assert_eq!(merged("uii").as_deref(), Some("bc"));
        assert_eq!(merged("ili").as_deref(), Some("ac"));
        assert_eq!([merged("lli"), merged("li-"), merged("llu")], [None, None, None]);
    }

    #[test]
    fn uncertain_copies_count_only_when_all_replicas_have_responded() {
        assert_eq!(merged("uuu").as_deref(), Some("abc"));
        assert_eq!(merged("lui").as_deref(), Some("bc"));
        assert_eq!([merged("ui-"), merged("uu-")], [None, None]);
    }
}
