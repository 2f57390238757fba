//! This node's acceptor status for the registers of each replica group, including its promotion to acceptor
//! after a state transfer. Votes are cast under the voter state's lock, so no vote can fall between a new
//! configuration and the state transfers made under it.

use std::collections::BTreeSet;

use chinwag_protocol::wire::ErrorResponse;
use chinwag_safety::without_rule;
use chinwag_storage::{LossRecovery, RegisterStore, Store, WriteError};
use chinwag_topology::{
    AcceptorStatus, AcceptorStatuses, ConfigurationChange, EpochTag, NodeReports, ReplicaGroup, RingStatus,
    VoterState,
};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Topology;
use crate::cluster::view::ClusterView;
use crate::cluster::wire::PeerResponse;
use crate::metadata;

/// Tracks the replica groups for which this node is waiting to become an acceptor.
#[derive(Debug)]
pub(super) struct AcceptorTracker {
    /// The register tables, which know the replica groups whose acceptor state is corrupt.
    registers: RegisterStore,
    /// Notified when the set of pending acceptors may have changed.
    pub(super) due: Notify,
    /// The pending replica groups for which a proposer has requested this node's vote.
    requested: Mutex<BTreeSet<ReplicaGroup>>,
    /// The replica groups for which an operator has accepted the loss of register state.
    salvaged: Mutex<BTreeSet<ReplicaGroup>>,
    /// The replica groups without acceptor state that have received a new epoch since the state was lost.
    pub(super) renewed: Mutex<BTreeSet<ReplicaGroup>>,
}

impl AcceptorTracker {
    pub(super) fn new(store: &Store) -> Self {
        Self {
            registers: store.registers(),
            due: Notify::new(),
            requested: Mutex::default(),
            salvaged: Mutex::default(),
            renewed: Mutex::default(),
        }
    }

    /// Returns the status recorded in `voter_state`, or [`AcceptorStatus::NoState`] if disk corruption may
    /// have destroyed votes.
    fn status(&self, voter_state: &VoterState, group: ReplicaGroup) -> AcceptorStatus {
        match voter_state.acceptor_statuses.status(&voter_state.configuration, group) {
            AcceptorStatus::Voting | AcceptorStatus::Former if self.registers.is_damaged(group) => {
                AcceptorStatus::NoState
            }
            status => status,
        }
    }
}

/// A replica group for which this node must complete a state transfer before it may vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PendingAcceptor {
    pub(crate) group: ReplicaGroup,
    pub(crate) epoch_tag: EpochTag,
    /// The status recorded in the voter state, which ignores disk corruption.
    pub(crate) status: AcceptorStatus,
    /// See [`RegisterStore::damage_count`].
    corruption_count: u64,
    /// Whether [`Topology::renew_epoch`] must be called before the state transfer.
    pub(crate) needs_epoch: bool,
    /// Whether an operator has accepted the loss of state, so that any remaining copy is enough.
    pub(crate) is_salvaged: bool,
}

/// The reason why this node does not vote.
#[derive(Debug)]
pub(crate) enum VoteRejection {
    EpochMismatch,
    NotAcceptor,
}

impl From<VoteRejection> for PeerResponse {
    fn from(rejection: VoteRejection) -> Self {
        match rejection {
            VoteRejection::EpochMismatch => Self::EpochMismatch,
            VoteRejection::NotAcceptor => {
                Self::Failed("the node is not yet an acceptor for these registers".to_owned())
            }
        }
    }
}

impl Topology {
    /// Returns this node's acceptor statuses, provided that the configuration lists this data directory and a
    /// rollback has been ruled out.
    fn verified_statuses<'a>(&self, voter_state: &'a VoterState) -> Option<&'a AcceptorStatuses> {
        let is_verified =
            voter_state.configuration.is_member_with_storage_id(self.me, voter_state.storage_id)
                && self.rollback.is_ruled_out();
        is_verified.then_some(&voter_state.acceptor_statuses)
    }

    /// Returns the acceptor statuses that this node reports to peers. A replica group with corrupt votes is
    /// reported as having no state.
    pub(super) fn reported_statuses(&self, voter_state: &VoterState) -> Option<AcceptorStatuses> {
        let mut statuses = self.verified_statuses(voter_state)?.clone();
        for (group, _) in voter_state.configuration.register_placements() {
            if self.acceptors.status(voter_state, group) == AcceptorStatus::NoState {
                statuses.demote(group);
            }
        }
        Some(statuses)
    }

    /// Calls `vote` if this node is an acceptor of `group` under `epoch_tag`. Also returns the node's index
    /// among the acceptors.
    pub(crate) fn as_acceptor<T>(
        &self,
        group: ReplicaGroup,
        epoch_tag: EpochTag,
        vote: impl FnOnce() -> T,
    ) -> Result<(u8, T), VoteRejection> {
        let voter_state = self.voter_state.lock();
        let newest = &voter_state.configuration;
        without_rule!(AcceptorChecksEpoch, let epoch_tag = newest.epoch_tag(group));
        if newest.epoch_tag(group) != epoch_tag {
            return Err(VoteRejection::EpochMismatch);
        }
        let (index, _) = (0..)
            .zip(newest.placement(group).read_replicas().iter())
            .find(|(_, node)| **node == self.me)
            .ok_or(VoteRejection::NotAcceptor)?;
        self.verified_statuses(&voter_state).ok_or(VoteRejection::NotAcceptor)?;
        if self.acceptors.status(&voter_state, group) != AcceptorStatus::Voting {
            self.acceptors.requested.lock().insert(group);
            return Err(VoteRejection::NotAcceptor);
        }
        self.rollback.due.notify_one();
        Ok((index, vote()))
    }

    /// Calls `read` to serve a state transfer of `group` under `epoch_tag`. Also returns the status recorded
    /// in the voter state.
    pub(crate) fn as_transfer_source<T>(
        &self,
        group: ReplicaGroup,
        epoch_tag: EpochTag,
        read: impl FnOnce() -> T,
    ) -> Result<(AcceptorStatus, T), VoteRejection> {
        let voter_state = self.voter_state.lock();
        without_rule!(TransferFromSealed, let epoch_tag = voter_state.configuration.epoch_tag(group));
        if voter_state.configuration.epoch_tag(group) != epoch_tag {
            return Err(VoteRejection::EpochMismatch);
        }
        // A removed node cannot rule out a rollback, so only a forced recovery may use its copy.
        if voter_state.configuration.ring_status(self.me) == Some(RingStatus::Removed) {
            return Ok((AcceptorStatus::NoState, read()));
        }
        Ok((
            self.verified_statuses(&voter_state)
                .ok_or(VoteRejection::NotAcceptor)?
                .status(&voter_state.configuration, group),
            read(),
        ))
    }

    /// Returns true if this node votes on `group` under `epoch_tag` and its disk has lost none of the votes.
    pub(crate) fn has_all_votes(&self, group: ReplicaGroup, epoch_tag: EpochTag) -> bool {
        let voter_state = self.voter_state.lock();
        voter_state.configuration.epoch_tag(group) == epoch_tag
            && self.verified_statuses(&voter_state).is_some()
            && self.acceptors.status(&voter_state, group) == AcceptorStatus::Voting
    }

    /// Waits until the set of pending acceptors may have changed.
    pub(crate) async fn pending_acceptors_changed(&self) {
        self.acceptors.due.notified().await;
    }

    /// Returns the replica groups for which this node is waiting to become an acceptor.
    pub(crate) fn pending_acceptors(&self) -> Vec<PendingAcceptor> {
        let voter_state = self.voter_state.lock();
        voter_state
            .configuration
            .register_placements()
            .filter_map(|(group, _)| self.pending_acceptor(&voter_state, group))
            .collect()
    }

    fn pending_acceptor(&self, voter_state: &VoterState, group: ReplicaGroup) -> Option<PendingAcceptor> {
        let VoterState { configuration, acceptor_statuses, .. } = voter_state;
        let tracker = &self.acceptors;
        let status = tracker.status(voter_state, group);
        let is_acceptor = configuration.is_current_member(self.me)
            && configuration.placement(group).read_replicas().contains(&self.me);
        (is_acceptor && status != AcceptorStatus::Voting).then(|| PendingAcceptor {
            group,
            epoch_tag: configuration.epoch_tag(group),
            status: acceptor_statuses.status(configuration, group),
            corruption_count: tracker.registers.damage_count(),
            needs_epoch: status == AcceptorStatus::NoState && !tracker.renewed.lock().contains(&group),
            is_salvaged: tracker.salvaged.lock().contains(&group),
        })
    }

    /// Returns true if this node had to reject a vote request for `group` because it is not an acceptor yet.
    pub(crate) fn is_vote_requested(&self, group: ReplicaGroup) -> bool {
        self.acceptors.requested.lock().contains(&group)
    }

    /// Has the voters decide a new epoch for all replica groups of this node. This invalidates any ballots
    /// that the node promised before it lost its state.
    pub(crate) async fn renew_epoch(&self) -> Result<(), ErrorResponse> {
        let without_state =
            self.pending_acceptors().into_iter().filter(|it| it.needs_epoch).map(|it| it.group);
        let change = ConfigurationChange { bump_epoch_for: Some(self.me), ..ConfigurationChange::default() };
        let mut proposal_fn = |view: &ClusterView, reports: &NodeReports| {
            view.configuration.next(&change, reports).map_err(ErrorResponse::from)
        };
        let storage_id = self.voter_state.lock().storage_id;
        self.decide(&mut proposal_fn).await?;
        if self.voter_state.lock().configuration.is_member_with_storage_id(self.me, storage_id) {
            self.acceptors.renewed.lock().extend(without_state);
        }
        Ok(())
    }

    /// Promotes this node to acceptor of the replica groups in `transferred`, except those whose state has
    /// changed during the transfer.
    pub(crate) fn promote_to_acceptor(&self, transferred: &[PendingAcceptor]) {
        let voter_state = &mut *self.voter_state.lock();
        let AcceptorTracker { registers, requested, salvaged, renewed, .. } = &self.acceptors;
        let mut statuses = voter_state.acceptor_statuses.clone();
        let groups = transferred
            .iter()
            .filter(|pending| self.pending_acceptor(voter_state, pending.group) == Some(**pending));
        let groups: Vec<ReplicaGroup> = groups.map(|pending| pending.group).collect();
        groups.iter().for_each(|&group| statuses.promote(&voter_state.configuration, group));
        if !groups.is_empty()
            && self.store.put_metadata(metadata::ACCEPTOR_STATUSES, &metadata::encode(&statuses)).is_ok()
        {
            voter_state.acceptor_statuses = statuses;
            registers.mark_repaired(|group| groups.contains(&group));
            [requested, salvaged, renewed]
                .iter()
                .for_each(|set| set.lock().retain(|it| !groups.contains(it)));
        }
    }

    /// Wakes the state transfer task to look for replica groups whose votes must be transferred again.
    pub(crate) fn notify_possible_corruption(&self) {
        self.acceptors.due.notify_one();
    }

    /// Lets the store recover from newly detected corruption, while no vote is cast or transferred. See
    /// [`Store::recover`].
    pub(crate) fn recover_store(&self) -> Result<Option<LossRecovery>, WriteError> {
        let _no_votes_meanwhile = self.voter_state.lock();
        let recovery = self.store.recover();
        if !matches!(recovery, Ok(None)) {
            self.notify_possible_corruption();
        }
        recovery
    }

    /// Records that an operator allows the replica groups `groups` to continue from whatever register state
    /// is left.
    pub(crate) fn accept_loss(&self, groups: &[ReplicaGroup]) {
        let voter_state = self.voter_state.lock();
        let own = groups
            .iter()
            .copied()
            .filter(|&group| self.pending_acceptor(&voter_state, group).is_some())
            .collect();
        *self.acceptors.salvaged.lock() = own;
        self.acceptors.due.notify_one();
    }
}
