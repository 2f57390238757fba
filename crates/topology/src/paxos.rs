//! The sans-IO core of reconfiguration: a voter's durable state and one ballot of a proposer. Each epoch is
//! decided by one instance of single-decree Paxos (Lamport, "Paxos Made Simple", 2001).

use std::sync::Arc;

use chinwag_consensus::{
    AcceptorReply, AcceptorState, Ballot, PaxosRequest, PaxosResponse, Proposal, ProposalEvent,
};
use chinwag_membership::NodeId;
use chinwag_safety::without_rule;
use serde::{Deserialize, Serialize};

use crate::{AcceptorStatuses, ClusterConfiguration, ConfigurationId, StorageId};

/// The value that voters decide on: the next configuration.
pub type ProposedConfiguration = Arc<ClusterConfiguration>;

/// A voter's durable state: the newest configuration, and the Paxos acceptor state for deciding the next one.
/// Both are stored in one record, so they are always updated together.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct VoterState {
    /// The newest decided configuration that this node knows.
    pub configuration: ProposedConfiguration,
    pub(crate) acceptor: AcceptorState<ProposedConfiguration>,
    /// The id of the data directory that holds this state. It is stored outside this record, because a
    /// restored copy keeps the record. A restored node may have forgotten promises, so it must not
    /// inherit the id that entitles it to vote.
    #[serde(skip)]
    pub storage_id: StorageId,
    /// This node's acceptor status for the registers of each replica group under this configuration. It is
    /// stored separately, like `storage_id`.
    #[serde(skip)]
    pub acceptor_statuses: AcceptorStatuses,
}

impl VoterState {
    /// Returns the state of a voter that knows `configuration` and has not voted on its successor. The caller
    /// sets the storage id and the acceptor statuses.
    pub fn new(configuration: impl Into<ProposedConfiguration>) -> Self {
        Self {
            configuration: configuration.into(),
            acceptor: AcceptorState::default(),
            storage_id: 0,
            acceptor_statuses: AcceptorStatuses::default(),
        }
    }

    /// Returns the state after learning that `decided` was chosen, or `None` if `decided` does not supersede
    /// the current configuration for node `me`.
    pub fn after_learning(&self, decided: &ProposedConfiguration, me: NodeId) -> Option<Self> {
        let acceptor = AcceptorState::default();
        without_rule!(ResetAcceptorState, let acceptor = self.acceptor.clone());
        let storage_id = self.storage_id;
        let before = &self.configuration;
        let acceptor_statuses = decided
            .supersedes(before)
            .then(|| self.acceptor_statuses.after_reconfiguration(before, decided, me, storage_id))?;
        Some(Self { configuration: decided.clone(), acceptor, storage_id, acceptor_statuses })
    }

    /// Handles a Paxos request for the configuration that follows `after`. Returns `None` if `me` may not
    /// vote on that configuration.
    pub fn vote(
        &mut self,
        me: NodeId,
        after: &ConfigurationId,
        request: PaxosRequest<ProposedConfiguration>,
    ) -> Option<AcceptorReply<ProposedConfiguration>> {
        let is_current = after == self.configuration.id();
        let may_vote = self.configuration.is_voter(me, self.storage_id);
        without_rule!(VoteOnNextEpochOnly, let is_current = true);
        without_rule!(CurrentVotersDecide, let may_vote = true);
        (is_current && may_vote).then(|| self.acceptor.handle_request(request))
    }

    /// Returns the value that this voter has accepted as the next configuration. The value may or may not
    /// have been decided.
    pub fn accepted(&self) -> Option<&ProposedConfiguration> {
        self.acceptor.accepted()
    }
}

/// One ballot for the configuration that follows a given one.
#[derive(Debug)]
pub struct ReconfigurationBallot {
    /// The members to which this ballot's requests are sent.
    pub voters: Vec<NodeId>,
    proposal: Proposal<ProposedConfiguration>,
    wanted: ProposedConfiguration,
}

/// The proposer's next action after a voter's response.
#[derive(Debug)]
pub enum BallotAction {
    /// Send this request to all voters.
    Broadcast(PaxosRequest<ProposedConfiguration>),
    /// A value was decided: the proposer's own, or one that another proposer had started.
    Decided(ProposedConfiguration),
    /// A voter rejected the ballot because it has promised a higher one. Holds the round of that higher
    /// ballot.
    Preempted(u64),
}

impl ReconfigurationBallot {
    /// Starts a ballot that proposes `wanted` as the successor of `newest`. The caller must send the returned
    /// prepare request to all voters.
    pub fn begin(
        newest: &ClusterConfiguration,
        wanted: ProposedConfiguration,
        ballot: Ballot,
    ) -> (Self, PaxosRequest<ProposedConfiguration>) {
        without_rule!(CurrentVotersDecide, let newest = &*wanted);
        let voters: Vec<NodeId> = newest.voters().collect();
        let (proposal, request) = Proposal::prepare(voters.iter().map(|it| it.0).collect(), ballot);
        (Self { voters, proposal, wanted }, request)
    }

    /// Handles the response of the voter `from`. Returns `None` if the ballot waits for more responses.
    pub fn handle(
        &mut self,
        from: NodeId,
        response: PaxosResponse<ProposedConfiguration>,
    ) -> Option<BallotAction> {
        match self.proposal.handle(from.0, response) {
            ProposalEvent::Wait => None,
            ProposalEvent::Prepared { found } => {
                without_rule!(AdoptAcceptedValue, let found = None);
                let value = found.unwrap_or_else(|| self.wanted.clone());
                Some(BallotAction::Broadcast(self.proposal.propose(value)))
            }
            ProposalEvent::Chosen(decided) => Some(BallotAction::Decided(decided)),
            ProposalEvent::Preempted(highest) => Some(BallotAction::Preempted(highest.round)),
        }
    }
}

#[cfg(test)]
mod tests;
