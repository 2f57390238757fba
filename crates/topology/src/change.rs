//! Reconfiguration: computes the next configuration from an operator's request and the members' reports.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;

use chinwag_membership::{N_MAX, Name, NodeId, ReplicationFactor, Tokens};
use chinwag_safety::without_rule;
use serde::{Deserialize, Serialize};

use crate::configuration::digest;
use crate::next_move::can_receive;
use crate::{
    AcceptorStatus, AcceptorStatuses, Bucket, ClusterConfiguration, ClusterVersion, ConfigurationId,
    ConfiguredMember, ReplicaGroup, ReplicationClass, RingStatus, StorageId,
};

/// A node's report of its own state. A node persists all of this state before it reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    /// The id of the node's data directory.
    pub storage_id: StorageId,
    /// The id of the newest configuration that the node knows. The other fields refer to that configuration.
    pub configuration_id: ConfigurationId,
    /// True if the node has accepted a proposal for the next configuration. The proposal may have been chosen
    /// without any node learning it.
    pub has_accepted: bool,
    /// The zone that the node was started with. `None` keeps the configured zone.
    pub zone: Option<Name>,
    /// The weight that the node was started with. `None` keeps the configured weight.
    pub weight: Option<NonZeroU16>,
    /// True if the node joins only at an operator's request.
    pub joins_manually: bool,
    /// The replica groups of which the node is a replica, and whose data it has yet to synchronize with all
    /// other replicas. The value is true if the node already had a complete copy of the group, and false if
    /// its copy is being filled for the first time.
    pub incoming: BTreeMap<ReplicaGroup, bool>,
    /// The node's acceptor status in each replica group with registers. `None` until the node has confirmed
    /// that its data directory is the one that the cluster knows.
    pub acceptor_statuses: Option<AcceptorStatuses>,
    /// The number of replica groups whose data the node still stores although it is no longer one of their
    /// replicas.
    pub outgoing: u64,
    /// The number of keys for which the node stores a record.
    pub keys: u64,
    /// The number of hints that the node stores for other nodes.
    pub hints: u64,
    /// Problems that an operator should know of, such as a corrupt disk or a move that makes no progress.
    pub problem: Option<String>,
    /// The newest cluster version that the node supports. This field is not encoded: the receiver of a report
    /// sets the field from the protocol level of the connection.
    #[serde(skip)]
    pub supported_version: ClusterVersion,
    /// True if the node's disk is full or stalled. This field is not encoded: the receiver of a report with a
    /// `problem` asks the node.
    #[serde(skip)]
    pub rejects_writes: bool,
    /// The replica groups that the node has lost with its data directory, and has not copied since. This field is
    /// not encoded: the receiver of a report with an incomplete replica asks the node.
    #[serde(skip)]
    pub lost_replicas: BTreeSet<ReplicaGroup>,
}

/// The reports of the nodes that responded.
pub type NodeReports = BTreeMap<NodeId, NodeReport>;

/// A requested reconfiguration. Parts that are already in effect are skipped, so a request is safe to retry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConfigurationChange {
    /// Nodes to add to the ring. A member in this list gets the zone that it has reported.
    pub join: Vec<(Name, Tokens)>,
    /// Members to decommission: they hand off their data and then leave.
    pub leave: Vec<Name>,
    /// Dead members to remove without handoff.
    pub remove: Vec<Name>,
    /// Removes the members in `remove` even if acknowledged writes may be lost with them.
    pub accept_data_loss: bool,
    /// A bucket to create, or new settings for the existing bucket of that name.
    pub bucket: Option<Bucket>,
    /// A replication class, and its new replication factor.
    pub replication_factor: Option<(ReplicationClass, ReplicationFactor)>,
    /// The name of a bucket to delete.
    pub delete_bucket: Option<String>,
    /// A member whose acceptor state for registers was destroyed, so that it has forgotten its promises. Its
    /// replica groups get a new epoch. Acceptors then reject all ballots of earlier epochs, so the member
    /// cannot break a forgotten promise.
    pub bump_epoch_for: Option<NodeId>,
    /// The version to which the cluster is raised, unless the cluster has that version or a later one.
    pub version: Option<ClusterVersion>,
}

/// The reason why a change was rejected. The configuration is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// No node of this name has ever joined.
    #[error("{0} is not a member of the cluster")]
    UnknownMember(Name),
    /// A node that should join has not reported.
    #[error("no node named {0} is waiting to join this cluster")]
    NotWaiting(Name),
    /// A node that should join has left or was removed earlier. It cannot join again with the same data
    /// directory, or while a placement still lists it as a replica.
    #[error("{0} was decommissioned or removed, and cannot rejoin yet")]
    Retired(Name),
    /// A member that should be decommissioned has not reported.
    #[error("{0} is not responding, so it cannot hand off its data")]
    Unreachable(Name),
    /// A member that should be removed is still reporting.
    #[error("cannot remove {0}, because it is still running")]
    StillRunning(Name),
    /// There would be too few members. Holds the number of members and the replication factor.
    #[error("a replication factor of {1} requires at least {1} members, but the cluster would have only {0}")]
    TooFewMembers(usize, u8),
    /// The removal may lose acknowledged writes. See [`ClusterConfiguration::partitions_at_risk`].
    #[error("the removal could lose acknowledged writes in {} partitions{}", .partitions.len(), also_down(.unresponsive))]
    DataLoss {
        /// The partitions at risk.
        partitions: BTreeSet<u16>,
        /// The members that would remain, and have not reported.
        unresponsive: BTreeSet<Name>,
    },
    /// A bucket of this name exists with another kind or replication factor.
    #[error("bucket `{0}` already exists with a different kind or replication factor")]
    ConflictingBucket(String),
    /// A new bucket needs a new replication class, and all ids are in use.
    #[error("no bucket has this replication factor, and the cluster already has {N_MAX} replication classes")]
    TooManyClasses,
    /// These members do not support the requested cluster version.
    #[error("cannot raise the cluster version, because these members run an older release: {}", list(.0))]
    OutdatedMembers(BTreeSet<Name>),
    /// These members have not reported, and so may not support the requested cluster version.
    #[error("cannot raise the cluster version, because these members are not responding: {}", list(.0))]
    UnresponsiveMembers(BTreeSet<Name>),
}

fn list(names: &BTreeSet<Name>) -> String {
    Vec::from_iter(names.iter().map(Name::as_str)).join(", ")
}

fn also_down(names: &BTreeSet<Name>) -> String {
    if names.is_empty() {
        String::new()
    } else {
        format!("; other members are not responding: {}", list(names))
    }
}

impl ChangeError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::UnknownMember(_) => "list the members with `chinwag cluster status`",
            Self::NotWaiting(_) => {
                "start the node with `--join manual --seed-node ADDRESS`, using the address of any member"
            }
            Self::Retired(_) => {
                "wait until the node has handed off its data and exited, and then start it with a new data \
                 directory"
            }
            Self::Unreachable(name) => {
                &format!("start the node or, if it is permanently lost, run `chinwag cluster remove {name}`")
            }
            Self::StillRunning(name) => {
                &format!("run `chinwag cluster decommission {name}`, which hands off the node's data first")
            }
            Self::TooFewMembers(..) => "add a node first",
            Self::DataLoss { .. } => {
                "restart one of the failed nodes, or accept the loss with --data-is-lost (together with \
                 --dry-run, that flag only lists the partitions)"
            }
            Self::ConflictingBucket(_) => {
                "a bucket's kind cannot change; to change its replication factor, run \
                 `chinwag bucket set NAME --n N`"
            }
            Self::TooManyClasses => "use the replication factor of an existing bucket",
            Self::OutdatedMembers(_) => "restart these members with the new release, one at a time",
            Self::UnresponsiveMembers(_) => {
                "start these members with the new release or, if they are permanently lost, remove them with \
                 `chinwag cluster remove`"
            }
        };
        Some(hint.to_owned())
    }
}

impl ClusterConfiguration {
    /// Returns the next configuration: applies `change`, and every step of a move that `reports` allow.
    /// Returns `None` if there is nothing to decide.
    ///
    /// # Errors
    /// Returns a [`ChangeError`] if `change` is invalid or unsafe. The error's message names the remedy.
    pub fn next(
        &self,
        change: &ConfigurationChange,
        reports: &NodeReports,
    ) -> Result<Option<Self>, ChangeError> {
        let mut reports = reports.clone();
        reports.retain(|_, report| {
            without_rule!(JoinNeedsCurrentReport, return true);
            report.configuration_id == self.id
        });
        let mut next = self.successor();
        next.apply_joins(&change.join, &reports)?;
        next.apply_departures(change, &reports)?;
        // The reports were made under this configuration, so only this one can interpret them.
        let at_risk = self.partitions_at_risk(&change.remove, &reports);
        without_rule!(AssessRiskInReportedEpoch,
            let at_risk = self.successor().partitions_at_risk(&change.remove, &reports));
        if !at_risk.is_empty() && !change.accept_data_loss {
            let unreported = next.current_members().filter(|id| !reports.contains_key(id));
            let unresponsive = unreported.map(|id| next.members[&id].name.clone()).collect();
            return Err(ChangeError::DataLoss { partitions: at_risk, unresponsive });
        }
        if let Some((class, n)) = change.replication_factor {
            next.set_replication_factor(class, n)?;
        }
        next.ensure_enough_members(self, change)?;
        next.apply_reports(self, change, &reports);
        if let Some(member) = change.bump_epoch_for {
            next.bump_epochs_of(member);
        }
        if let Some(bucket) = &change.bucket {
            next.set_bucket(bucket)?;
        }
        if let Some(name) = &change.delete_bucket {
            next.delete_bucket(name);
        }
        if self.needs_migration() {
            next.check_support(ClusterVersion::NEWEST, &reports)?;
            next.raise_version(ClusterVersion::OLDEST, &reports)?;
        }
        if let Some(version) = change.version.filter(|&version| version > next.version) {
            next.raise_version(version, &reports)?;
        }
        if self.id.epoch() == 0 {
            next.version = reports.values().map(|it| it.supported_version).min().unwrap_or(self.version);
        }
        // Only an operator's request comes with the reports of all members that respond.
        let is_requested =
            !change.leave.is_empty() || !change.remove.is_empty() || change.replication_factor.is_some();
        let avoided =
            next.current_members().filter(|&id| is_requested && !can_receive(id, &reports)).collect();
        next.advance_rebalance(self, &reports, &avoided);
        next.update_voters(&reports);
        if self.id.epoch() == 0 {
            next.id.begin_generation(digest(&next));
        }
        // If a voter has accepted a proposal, that proposal may have been chosen without any node learning
        // it. Only another ballot can settle that, so return a successor even if nothing else changes.
        let has_pending_proposal = reports.values().any(|it| it.has_accepted);
        if !has_pending_proposal && next == self.successor() {
            return Ok(None);
        }
        next.id.set_digest(digest(&next));
        Ok(Some(next))
    }

    /// Returns true if `report` shows that its sender, a read replica of the group, has all of the group's
    /// data.
    pub fn is_complete(&self, group: ReplicaGroup, report: &NodeReport) -> bool {
        report.incoming.get(&group) != Some(&false)
            && (!self.has_registers(group)
                || self.acceptor_status(group, report) == Some(AcceptorStatus::Voting))
    }

    /// Returns the nodes in `reports` that will join without an operator's request.
    pub fn automatic_joins(&self, reports: &NodeReports) -> BTreeSet<NodeId> {
        let held = self.nodes_held_for_zones(reports);
        let joining =
            reports.iter().filter(|&(&id, report)| self.asks_to_join(id, report) && !held.contains_key(&id));
        joining.map(|(&id, _)| id).collect()
    }

    fn asks_to_join(&self, node: NodeId, report: &NodeReport) -> bool {
        !self.is_current_member(node)
            && !report.joins_manually
            && !self.is_retired(node, report.storage_id)
            && !self.has_zone_mismatch(report)
    }

    /// Returns the nodes whose join or new zone waits for an operator, each with the zones that it would
    /// [weaken](Self::weakened_zones). No node waits if the cluster is known to have no keys.
    pub fn nodes_held_for_zones(&self, reports: &NodeReports) -> BTreeMap<NodeId, BTreeSet<Name>> {
        let mut held = BTreeMap::new();
        if self.has_no_keys(reports) {
            return held;
        }
        let mut accepted = BTreeMap::new();
        for (&id, report) in reports {
            let is_active = self.ring_status(id) == Some(RingStatus::Active);
            let has_new_zone = report.zone.is_some() && report.zone.as_ref() != self.zone_of(id);
            if is_active && has_new_zone || self.asks_to_join(id, report) {
                accepted.insert(id, report.zone.clone());
                let weakened = self.weakened_zones(&accepted);
                if !weakened.is_empty() {
                    accepted.remove(&id);
                    held.insert(id, weakened);
                }
            }
        }
        held
    }

    /// Returns true if every current member has reported that it stores no key.
    pub fn has_no_keys(&self, reports: &NodeReports) -> bool {
        self.current_members().all(|id| reports.get(&id).is_some_and(|report| report.keys == 0))
    }

    /// Returns true if the joining node that sent `report` has no zone while members have one.
    ///
    /// All nodes without a zone count as one zone, so the joining node would be alone in its zone. Replicas
    /// are spread over zones, so that node could get a replica of every partition.
    pub fn has_zone_mismatch(&self, report: &NodeReport) -> bool {
        report.zone.is_none() && self.uses_zones()
    }

    /// Returns the members that keep a cluster without zones from applying the zones in `reports`: those that
    /// have not reported a zone. The result is empty if zones already apply, or if no member reports one.
    ///
    /// The first zones are recorded together. Otherwise, the first member with a zone would be alone in that
    /// zone, and would get a replica of every partition.
    pub fn members_blocking_zones(&self, reports: &NodeReports) -> BTreeSet<NodeId> {
        let (zoned, unzoned): (BTreeSet<_>, _) =
            self.current_members().partition(|id| reports.get(id).is_some_and(|it| it.zone.is_some()));
        if self.uses_zones() || zoned.is_empty() { BTreeSet::new() } else { unzoned }
    }

    /// Returns true if the node is not a current member and is allowed to join with this data directory.
    pub fn may_join(&self, member: NodeId, storage_id: StorageId) -> bool {
        let is_retired = self.is_retired(member, storage_id);
        without_rule!(NoRejoin, let is_retired = false);
        !self.is_current_member(member) && !is_retired && !self.is_in_any_placement(member)
    }

    /// Checks that every current member has reported, and supports `version`.
    ///
    /// # Errors
    /// [`ChangeError::OutdatedMembers`] or [`ChangeError::UnresponsiveMembers`].
    pub fn check_support(&self, version: ClusterVersion, reports: &NodeReports) -> Result<(), ChangeError> {
        let (reported, unresponsive): (Vec<_>, Vec<_>) =
            self.current_members().partition(|id| reports.contains_key(id));
        let outdated =
            Vec::from_iter(reported.into_iter().filter(|id| reports[id].supported_version < version));
        let names = |ids: &[NodeId]| ids.iter().map(|id| self.members[id].name.clone()).collect();
        if !outdated.is_empty() {
            return Err(ChangeError::OutdatedMembers(names(&outdated)));
        }
        if !unresponsive.is_empty() {
            return Err(ChangeError::UnresponsiveMembers(names(&unresponsive)));
        }
        Ok(())
    }

    /// Raises the version, and bumps the epoch of every replica group. A coordinator and a replica that have the
    /// same epoch tag therefore have the same version.
    ///
    /// A node of an older release cannot decode the result. Such a node thus counts towards no quorum of the other
    /// nodes, and cannot send the report that it needs in order to join.
    fn raise_version(&mut self, version: ClusterVersion, reports: &NodeReports) -> Result<(), ChangeError> {
        self.check_support(version, reports)?;
        self.version = version;
        self.placements.values_mut().for_each(|placement| placement.bump_epoch(self.id.epoch()));
        Ok(())
    }

    pub(crate) fn is_in_any_placement(&self, member: NodeId) -> bool {
        self.placements().any(|(_, placement)| placement.contains(member))
    }

    fn apply_joins(&mut self, join: &[(Name, Tokens)], reports: &NodeReports) -> Result<(), ChangeError> {
        for (name, tokens) in join {
            if let Some(member) = self.members.get_mut(&name.id()).filter(|it| !it.has_departed()) {
                // Joining cancels a decommission that is in progress.
                member.status = RingStatus::Active;
                continue;
            }
            let report = reports.get(&name.id()).ok_or_else(|| ChangeError::NotWaiting(name.clone()))?;
            if !self.may_join(name.id(), report.storage_id) {
                return Err(ChangeError::Retired(name.clone()));
            }
            self.members.insert(name.id(), ConfiguredMember::new(name.clone(), tokens.clone()));
        }
        Ok(())
    }

    fn apply_departures(
        &mut self,
        change: &ConfigurationChange,
        reports: &NodeReports,
    ) -> Result<(), ChangeError> {
        let leaving = change.leave.iter().map(|name| (name, RingStatus::Leaving));
        for (name, status) in leaving.chain(change.remove.iter().map(|name| (name, RingStatus::Removed))) {
            let id = name.id();
            let member = self.members.get_mut(&id).ok_or_else(|| ChangeError::UnknownMember(name.clone()))?;
            match (status, reports.contains_key(&id)) {
                _ if member.has_departed() || member.status == status => continue,
                (RingStatus::Removed, true) => return Err(ChangeError::StillRunning(name.clone())),
                (RingStatus::Removed, false) => {}
                (_, false) => return Err(ChangeError::Unreachable(name.clone())),

                (_, true) => {}
            }
            member.status = status;
            if status == RingStatus::Removed {
                self.bump_epochs_of(id);
            }
        }
        Ok(())
    }

    /// Bumps the epoch of all replica groups of `member`, so that replicas reject requests sent under an
    /// older epoch.
    fn bump_epochs_of(&mut self, member: NodeId) {
        self.placements
            .values_mut()
            .filter(|it| it.contains(member))
            .for_each(|placement| placement.bump_epoch(self.id.epoch()));
    }

    /// Keeps at least N members active, where N is the highest replication factor in use. Rejects a
    /// decommission that would leave fewer. If the removal of a dead member would leave fewer, cancels
    /// decommissions that are in progress instead.
    fn ensure_enough_members(
        &mut self,
        before: &Self,
        change: &ConfigurationChange,
    ) -> Result<(), ChangeError> {
        let n = self.used_classes().map(|class| self.replication_factor(class).get()).max().unwrap_or(1);
        let remaining = self.active_members().count();
        let lacking = before.active_members().count().min(n.into()).saturating_sub(remaining);
        let leaving = self.members.values_mut().filter(|member| member.status == RingStatus::Leaving);
        leaving.take(lacking).for_each(|member| member.status = RingStatus::Active);
        if lacking > 0 && !change.leave.is_empty() || self.active_members().next().is_none() {
            return Err(ChangeError::TooFewMembers(remaining, n));
        }
        Ok(())
    }

    /// Applies the reports, which were made under `before`: records each member's storage id, zone and
    /// weight, and marks a leaving member as left once it is no longer needed.
    fn apply_reports(&mut self, before: &Self, change: &ConfigurationChange, reports: &NodeReports) {
        let mut held = before.nodes_held_for_zones(reports);
        held.retain(|&id, _| change.join.iter().all(|(name, _)| name.id() != id));
        let zones_apply = self.members_blocking_zones(reports).is_empty();
        for (&id, report) in reports {
            let Some(member) = self.members.get_mut(&id).filter(|it| !it.has_departed()) else { continue };
            member.storage_id = Some(report.storage_id);
            member.zone = report
                .zone
                .clone()
                .filter(|_| zones_apply && !held.contains_key(&id))
                .or_else(|| member.zone.take());
            member.weight = report.weight.unwrap_or(member.weight);
            if member.status == RingStatus::Leaving && !before.still_needs(id, report) {
                member.status = RingStatus::Left;
            }
        }
    }

    fn set_bucket(&mut self, bucket: &Bucket) -> Result<(), ChangeError> {
        let n = self.default_replication_factor();
        let mut bucket = bucket.clone();
        let count = self.buckets().len();
        // No two buckets have the same database number.
        for other in self.buckets[..count].iter_mut().filter(|other| other.db == bucket.db) {
            other.db = None;
        }
        match self.buckets[..count].iter_mut().find(|existing| existing.name == bucket.name) {
            Some(known)
                if known.kind != bucket.kind
                    || known.replication_factor(n) != bucket.replication_factor(n) =>
            {
                return Err(ChangeError::ConflictingBucket(bucket.name));
            }
            Some(known) => {
                bucket.n = known.n;
                bucket.lifecycle.class = known.lifecycle.class;
                // No proposer may keep using an earlier version floor.
                if std::mem::replace(known, bucket.clone()).lifecycle.version_floor
                    != bucket.lifecycle.version_floor
                {
                    self.bump_epochs_for(&bucket);
                }
            }
            None => {
                self.assign_class(&mut bucket)?;
                self.buckets.insert(count, bucket);
            }
        }
        self.place_new_classes();
        Ok(())
    }

    fn delete_bucket(&mut self, name: &str) {
        let Some(index) = self.buckets().iter().position(|bucket| bucket.name == name) else { return };
        let mut bucket = self.buckets.remove(index);
        bucket.lifecycle.is_deleted = true;
        self.bump_epochs_for(&bucket);
        self.buckets.push(bucket);
        self.index_classes();
    }

    /// Bumps the epoch of the replica groups of `bucket`, so that a coordinator must learn of this configuration
    /// before the replicas serve it.
    fn bump_epochs_for(&mut self, bucket: &Bucket) {
        for placement in self.placements.0.get_mut(&bucket.class(&self.parameters)).into_iter().flatten() {
            placement.bump_epoch(self.id.epoch());
        }
    }
}
