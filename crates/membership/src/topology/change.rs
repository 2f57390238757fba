//! What may follow a configuration: what an operator asks for, and the steps that members' reports allow.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;

use serde::{Deserialize, Serialize};

use super::balance::balance;
use super::{
    AcceptorStatus, AcceptorStatuses, Bucket, ClusterConfiguration, ConfigurationId, ConfiguredMember,
    MovePhase, Placement, ReplicaGroup, RingStatus, StorageId, TopologyRule, digest,
};
use crate::{Name, NodeId, Tokens};

/// What a member says of itself. All of it is durable before it is said.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    /// Of its data directory.
    pub storage_id: StorageId,
    /// The newest configuration it knows, which the rest goes by.
    pub configuration_id: ConfigurationId,
    /// Whether it has accepted a next one, which may have been decided without anybody knowing.
    pub has_accepted: bool,
    /// The zone it was started with; without one it keeps what it has.
    pub zone: Option<Name>,
    /// Its weight, likewise.
    pub weight: Option<NonZeroU16>,
    /// Whether it is to be admitted by an operator alone.
    pub joins_manually: bool,
    /// What it owns and has yet to compare with all other owners, each with whether its copy was complete before.
    pub incoming: BTreeMap<ReplicaGroup, bool>,
    /// Its part in registers; `None` while it is not sure that the directory is the one that the cluster knows.
    pub acceptor_statuses: Option<AcceptorStatuses>,
    /// How many slots it holds and does not own.
    pub outgoing: u64,
    /// Keys it has a record of.
    pub keys: u64,
    /// Writes it keeps for others.
    pub hints: u64,
    /// Problems that an operator should know of, such as a corrupt disk or a move that makes no progress.
    pub problem: Option<String>,
}

/// Of the members that answered.
pub type NodeReports = BTreeMap<NodeId, NodeReport>;

/// What is asked for. Whatever of it is so already is passed over, so that it can be asked again.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConfigurationChange {
    /// To be admitted.
    pub join: Vec<(Name, Tokens)>,
    /// To hand over what they have.
    pub leave: Vec<Name>,
    /// To be given up.
    pub remove: Vec<Name>,
    /// Nodes that were never members and that hold an earlier cluster's data. They are recorded as removed.
    pub abandon: Vec<Name>,
    /// Remove them even if acknowledged writes may go with them.
    pub accept_data_loss: bool,
    /// To be made, or to take the place of the one with its name.
    pub bucket: Option<Bucket>,
    /// Has lost votes on registers: what it owns gets a new epoch, in which it has promised nothing.
    pub bump_epoch_for: Option<NodeId>,
}

/// Why a change cannot be. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The name was never admitted.
    #[error("{0} is not a member: `chinwag status` lists them")]
    UnknownMember(Name),
    /// One that is to join does not report.
    #[error("{0} does not wait to join this cluster: start it with --seed and the address of a member")]
    NotWaiting(Name),
    /// One that is to join was here before.
    #[error(
        "{0} has left or was removed: let it run until it has handed over its data and exits. After that it can join \
         again with a new data directory"
    )]
    Retired(Name),
    /// One that is to leave does not report.
    #[error(
        "{0} does not answer, and so cannot hand over: start it, or `chinwag remove {0}` if it will not come back"
    )]
    Unreachable(Name),
    /// One that is to be removed reports.
    #[error("{0} runs: `chinwag leave {0}` has it hand over what it holds")]
    StillRunning(Name),
    /// How many members would be left, and the N they are too few for.
    #[error("keys with {1} replicas need as many members, and there would be {0}: add one first")]
    TooFewMembers(usize, u8),
    /// See [`ClusterConfiguration::partitions_at_risk`].
    #[error(
        "writes that a quorum acknowledged may be on no other member, in {} partitions: bring a member back, or accept the loss \
         with --data-is-lost (with --dry-run it only names them)", .0.len()
    )]
    DataLoss(BTreeSet<u16>),
    /// A bucket of that name has another kind or N.
    #[error("the bucket {0} exists with another kind or n, and these never change: choose another name")]
    ImmutableBucketSettings(String),
}

impl ClusterConfiguration {
    /// The configuration after this one: with `change`, and with each step that is due by `reports`. `None` if there is nothing
    /// to decide.
    ///
    /// # Errors
    /// [`ChangeError`] says what to do instead.
    pub fn next(
        &self,
        change: &ConfigurationChange,
        reports: &NodeReports,
    ) -> Result<Option<Self>, ChangeError> {
        let mut reports = reports.clone();
        reports.retain(|_, report| {
            report.configuration_id == self.id || TopologyRule::JoinNeedsCurrentReport.is_disabled()
        });
        let mut next = self.successor();
        next.apply_joins(&change.join, &reports)?;
        next.apply_departures(change, &reports)?;
        for name in &change.abandon {
            let removed = || ConfiguredMember {
                status: RingStatus::Removed,
                ..ConfiguredMember::new(name.clone(), Tokens::default())
            };
            next.members.entry(name.id()).or_insert_with(removed);
        }
        // The reports were made under this configuration, so only this one can interpret them.
        let at_risk = self.partitions_at_risk(&change.remove, &reports);
        if !at_risk.is_empty() && !change.accept_data_loss {
            return Err(ChangeError::DataLoss(at_risk));
        }
        next.ensure_enough_members(self, change)?;
        next.apply_reports(self, &reports);
        if let Some(member) = change.bump_epoch_for {
            next.bump_epochs_of(member);
        }
        let advances = self.phase() != MovePhase::Stable && self.blocking_members(&reports).is_empty();
        // Reads do not turn to owners that are just being replaced.
        if advances && (self.phase() == MovePhase::ReadsSwitched || next.members == self.members) {
            next.placements.values_mut().for_each(|placement| {
                placement.advance(next.id.epoch(), |owner| self.is_current_member(owner))
            });
        }
        if (advances || next.members != self.members)
            && (next.phase() != MovePhase::ReadsSwitched || TopologyRule::FreezeAfterSwitch.is_disabled())
        {
            next.rebalance();
        }
        if let Some(bucket) = &change.bucket {
            next.set_bucket(bucket)?;
        }
        next.update_voters(&reports);
        if self.id.epoch() == 0 {
            next.id.begin_generation(digest(&next));
        }
        // What a voter has accepted is either found and finished, or outbid.
        let has_pending_proposal = reports.values().any(|it| it.has_accepted);
        Ok((has_pending_proposal || next != self.successor()).then_some(next))
    }

    /// Whom the next step of the move waits for: new owners that are not filled, or former ones that have not heard that reads
    /// have turned and new ones that have yet to copy the registers. `reports` go by this configuration.
    pub fn blocking_members(&self, reports: &NodeReports) -> BTreeSet<NodeId> {
        let mut blocking = BTreeSet::new();
        for (group, placement) in self.placements() {
            let is_unsynced =
                |id: &&NodeId| reports.get(id).is_none_or(|report| report.incoming.contains_key(&group));
            let has_not_reported = |id: &&NodeId| self.is_current_member(**id) && !reports.contains_key(id);
            match placement.phase() {
                MovePhase::Streaming if !TopologyRule::SyncBeforeSwitch.is_disabled() => {
                    blocking.extend(placement.replicas().iter().filter(is_unsynced))
                }
                MovePhase::ReadsSwitched if !TopologyRule::SwitchBeforeEnd.is_disabled() => {
                    blocking.extend(placement.old_replicas().iter().filter(has_not_reported));
                    blocking.extend(
                        self.catching_up(group, reports)
                            .filter(|_| !TopologyRule::TransferBeforeEnd.is_disabled()),
                    );
                }
                MovePhase::Stable | MovePhase::Streaming | MovePhase::ReadsSwitched => {}
            }
        }
        blocking
    }

    /// The partitions of which a quorum of copies is lost without the members in `remove`: with them, with those that were
    /// removed before, and with disks that have not been filled again.
    pub fn partitions_at_risk(&self, remove: &[Name], reports: &NodeReports) -> BTreeSet<u16> {
        let removing: Vec<NodeId> =
            remove.iter().map(Name::id).filter(|&id| self.is_current_member(id)).collect();
        let is_at_risk = |&(group, placement): &(ReplicaGroup, &Placement)| {
            let is_incomplete = |id| reports.get(id).is_some_and(|report| !self.is_complete(group, report));
            let read_replicas = placement.read_replicas();
            let lost = read_replicas
                .iter()
                .filter(|&id| removing.contains(id) || !self.is_current_member(*id) || is_incomplete(id));
            read_replicas.iter().any(|id| removing.contains(id))
                && lost.count() >= read_replicas.len().min(usize::from(group.n / 2 + 1))
        };
        self.placements().filter(is_at_risk).map(|(group, _)| group.partition).collect()
    }

    /// Whether a reader of a slot that reports so has all of it.
    pub fn is_complete(&self, group: ReplicaGroup, report: &NodeReport) -> bool {
        report.incoming.get(&group) != Some(&false)
            && (!self.has_registers(group)
                || self.acceptor_status(group, report) == Some(AcceptorStatus::Voting))
    }

    /// Whether one that reports so will become a member without anybody asking.
    pub fn joins_automatically(&self, member: NodeId, report: &NodeReport) -> bool {
        !self.is_current_member(member)
            && !report.joins_manually
            && !self.is_retired(member, report.storage_id)
            && !self.has_zone_mismatch(report)
    }

    /// Whether a newcomer has no zone among members that have one, or the reverse. Nodes without a zone count as one zone, so
    /// the newcomer may get a replica of every partition.
    pub fn has_zone_mismatch(&self, report: &NodeReport) -> bool {
        let uses_zones = self.active_members().any(|(_, member)| member.zone.is_some());
        match report.zone {
            None => uses_zones,
            Some(_) => {
                !uses_zones && self.active_members().count() >= usize::from(self.parameters.n.get()).max(2)
            }
        }
    }

    /// Whether one that is not a member could be made one.
    pub fn may_join(&self, member: NodeId, storage_id: StorageId) -> bool {
        let is_retired = self.is_retired(member, storage_id) && !TopologyRule::NoRejoin.is_disabled();
        !self.is_current_member(member) && !is_retired && !self.is_in_any_placement(member)
    }

    fn is_in_any_placement(&self, member: NodeId) -> bool {
        self.placements().any(|(_, placement)| placement.contains(member))
    }

    fn apply_joins(&mut self, join: &[(Name, Tokens)], reports: &NodeReports) -> Result<(), ChangeError> {
        for (name, tokens) in join {
            if let Some(member) = self.members.get_mut(&name.id()).filter(|it| !it.has_departed()) {
                // One that is leaving stays after all.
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

    /// Has those refused that ask about anything a member owns, and have not heard of this epoch.
    fn bump_epochs_of(&mut self, member: NodeId) {
        self.placements
            .values_mut()
            .filter(|it| it.contains(member))
            .for_each(|placement| placement.bump_epoch(self.id.epoch()));
    }

    /// Lets nobody leave who is needed for N replicas. One that was leaving stays if its successor is removed.
    fn ensure_enough_members(
        &mut self,
        before: &Self,
        change: &ConfigurationChange,
    ) -> Result<(), ChangeError> {
        let (n, remaining) =
            (self.placements.0.keys().copied().max().unwrap_or(1), self.active_members().count());
        let lacking = before.active_members().count().min(n.into()).saturating_sub(remaining);
        let leaving = self.members.values_mut().filter(|member| member.status == RingStatus::Leaving);
        leaving.take(lacking).for_each(|member| member.status = RingStatus::Active);
        if lacking > 0 && !change.leave.is_empty() || self.active_members().next().is_none() {
            return Err(ChangeError::TooFewMembers(remaining, n));
        }
        Ok(())
    }

    /// Takes in what members say of themselves under `before`: a new directory, zone or weight; that all is handed over.
    fn apply_reports(&mut self, before: &Self, reports: &NodeReports) {
        for (&id, report) in reports {
            let Some(member) = self.members.get_mut(&id).filter(|it| !it.has_departed()) else { continue };
            member.storage_id = Some(report.storage_id);
            member.zone = report.zone.clone().or_else(|| member.zone.take());
            member.weight = report.weight.unwrap_or(member.weight);
            let is_voter = before.voters.contains_key(&id) && !TopologyRule::ReplaceVoterFirst.is_disabled();
            let is_needed =
                || report.outgoing > 0 || report.hints > 0 || is_voter || before.is_in_any_placement(id);
            if member.status == RingStatus::Leaving && !is_needed() {
                member.status = RingStatus::Left;
            }
        }
    }

    /// Moves each partition towards those that should own it.
    fn rebalance(&mut self) {
        let ring = self.ring();
        for (n, mut placements) in std::mem::take(&mut self.placements.0) {
            let current_replicas: Vec<&[NodeId]> =
                placements.iter().map(|placement| &placement.read_replicas()[..]).collect();
            let targets = balance(self, &ring, n, &current_replicas);
            placements
                .iter_mut()
                .zip(targets)
                .for_each(|(placement, target)| placement.start_move(target, self.id.epoch()));
            self.placements.set(n, placements);
        }
    }

    fn set_bucket(&mut self, bucket: &Bucket) -> Result<(), ChangeError> {
        let (n, members) = (self.parameters.n, self.active_members().count());
        let bucket_n = bucket.replication_factor(n).get();
        match self.buckets.iter_mut().find(|existing| existing.name == bucket.name) {
            Some(known) if known.immutable_settings(n) != bucket.immutable_settings(n) => {
                return Err(ChangeError::ImmutableBucketSettings(bucket.name.clone()));
            }
            Some(known) => known.clone_from(bucket),
            None if bucket_n > n.get() && usize::from(bucket_n) > members => {
                return Err(ChangeError::TooFewMembers(members, bucket_n));
            }
            None => self.buckets.push(bucket.clone()),
        }
        self.place_new_buckets();
        Ok(())
    }

    /// Finds owners for each N that no bucket had before.
    pub(super) fn place_new_buckets(&mut self) {
        let replication_factors: Vec<_> =
            self.buckets.iter().filter_map(|it| it.n).chain([self.parameters.n]).collect();
        for n in replication_factors {
            if !self.placements.0.contains_key(&n.get()) {
                let no_replicas: Vec<&[NodeId]> =
                    self.parameters.partitions.iter().map(|_| &[][..]).collect();
                let owners = balance(self, &self.ring(), n.get(), &no_replicas).into_iter();
                let placements =
                    owners.map(|replicas| Placement::initial(replicas, self.id.epoch())).collect();
                self.placements.set(n.get(), placements);
            }
        }
    }
}
