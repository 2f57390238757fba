//! One member's part in deciding configurations, without IO: what it remembers as a voter, and one attempt as a proposer.

use std::sync::Arc;

use chinwag_consensus::{
    AcceptorReply, AcceptorState, Ballot, PaxosRequest, PaxosResponse, Proposal, ProposalEvent,
};
use chinwag_membership::NodeId;
use chinwag_membership::topology::{
    AcceptorStatuses, ClusterConfiguration, ConfigurationId, StorageId, TopologyRule,
};
use serde::{Deserialize, Serialize};

/// What is voted on.
pub(super) type ProposedConfiguration = Arc<ClusterConfiguration>;

/// The newest configuration and the vote on the next: one record, so that neither is ever found with another's other half.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct VoterState {
    pub(crate) configuration: ProposedConfiguration,
    acceptor: AcceptorState<ProposedConfiguration>,
    /// Who keeps it. Noted apart: a backup has the ledger, and not the right to vote.
    #[serde(skip)]
    pub(crate) storage_id: StorageId,
    /// On which registers it votes under this configuration. Noted apart likewise.
    #[serde(skip)]
    pub(crate) acceptor_statuses: AcceptorStatuses,
}

impl VoterState {
    pub(crate) fn new(configuration: ClusterConfiguration) -> Self {
        Self {
            configuration: Arc::new(configuration),
            acceptor: AcceptorState::default(),
            storage_id: 0,
            acceptor_statuses: AcceptorStatuses::default(),
        }
    }

    /// The same once a configuration is known to be decided; `None` if that is no news, or none for `me`.
    pub(super) fn after_learning(&self, decided: &ProposedConfiguration, me: NodeId) -> Option<Self> {
        let acceptor = if TopologyRule::ResetAcceptorState.is_disabled() {
            self.acceptor.clone()
        } else {
            AcceptorState::default()
        };
        let (storage_id, before) = (self.storage_id, &self.configuration);
        let acceptor_statuses = decided
            .supersedes(before, me)
            .then(|| self.acceptor_statuses.after_reconfiguration(before, decided, me, storage_id))?;
        Some(Self { configuration: decided.clone(), acceptor, storage_id, acceptor_statuses })
    }

    /// Votes on what follows `after`; `None` if `me` has no vote on that.
    pub(super) fn vote(
        &mut self,
        me: NodeId,
        after: &ConfigurationId,
        request: PaxosRequest<ProposedConfiguration>,
    ) -> Option<AcceptorReply<ProposedConfiguration>> {
        let is_current = after == self.configuration.id() || TopologyRule::VoteOnNextEpochOnly.is_disabled();
        let may_vote =
            self.configuration.is_voter(me, self.storage_id) || TopologyRule::OldVoters.is_disabled();
        (is_current && may_vote).then(|| self.acceptor.handle_request(request))
    }

    /// What it has accepted as the next configuration, which may or may not have been decided.
    pub(super) fn accepted(&self) -> Option<&ProposedConfiguration> {
        self.acceptor.accepted()
    }
}

/// One ballot for the configuration after a given one.
#[derive(Debug)]
pub(super) struct ReconfigurationBallot {
    pub(super) voters: Vec<NodeId>,
    proposal: Proposal<ProposedConfiguration>,
    wanted: ProposedConfiguration,
}

/// What follows from a voter's answer.
#[derive(Debug)]
pub(super) enum BallotAction {
    /// Ask all voters this.
    Broadcast(PaxosRequest<ProposedConfiguration>),
    /// What was wanted, or what somebody else had begun.
    Decided(ProposedConfiguration),
    /// By a ballot of this round.
    Preempted(u64),
}

impl ReconfigurationBallot {
    /// Begins to propose `wanted` as what follows `newest`; all voters are to be asked what is returned.
    pub(super) fn begin(
        newest: &ClusterConfiguration,
        wanted: ProposedConfiguration,
        ballot: Ballot,
    ) -> (Self, PaxosRequest<ProposedConfiguration>) {
        let voters: Vec<NodeId> =
            if TopologyRule::OldVoters.is_disabled() { &wanted } else { newest }.voters().collect();
        let (proposal, request) = Proposal::prepare(voters.iter().map(|it| it.0).collect(), ballot);
        (Self { voters, proposal, wanted }, request)
    }

    pub(super) fn handle(
        &mut self,
        from: NodeId,
        response: PaxosResponse<ProposedConfiguration>,
    ) -> Option<BallotAction> {
        match self.proposal.handle(from.0, response) {
            ProposalEvent::Wait => None,
            ProposalEvent::Prepared { found } => {
                let value = found
                    .filter(|_| !TopologyRule::AdoptAcceptedValue.is_disabled())
                    .unwrap_or_else(|| self.wanted.clone());
                Some(BallotAction::Broadcast(self.proposal.propose(value)))
            }
            ProposalEvent::Chosen(decided) => Some(BallotAction::Decided(decided)),
            ProposalEvent::Preempted(highest) => Some(BallotAction::Preempted(highest.round)),
        }
    }
}

#[cfg(test)]
mod tests;
