//! One member's part in deciding configurations, without IO: what it remembers as a voter, and one attempt as a proposer.

use std::sync::Arc;

use chinwag_consensus::{Answer, Ask, Ballot, Next, Proposal, Reply, Vote};
use chinwag_membership::NodeId;
use chinwag_membership::chain::{Configuration, Identity, Rule, Seats, Version};
use serde::{Deserialize, Serialize};

/// What is voted on.
pub(super) type ProposedConfiguration = Arc<Configuration>;

/// The newest configuration and the vote on the next: one record, so that neither is ever found with another's other half.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct VoterState {
    pub(crate) configuration: ProposedConfiguration,
    acceptor: Vote<ProposedConfiguration>,
    /// Who keeps it. Noted apart: a backup has the ledger, and not the right to vote.
    #[serde(skip)]
    pub(crate) storage_id: Identity,
    /// On which registers it votes under this configuration. Noted apart likewise.
    #[serde(skip)]
    pub(crate) acceptor_statuses: Seats,
}

impl VoterState {
    pub(crate) fn new(configuration: Configuration) -> Self {
        Self {
            configuration: Arc::new(configuration),
            acceptor: Vote::default(),
            storage_id: 0,
            acceptor_statuses: Seats::default(),
        }
    }

    /// The same once a configuration is known to be decided; `None` if that is no news, or none for `me`.
    pub(super) fn after_learning(&self, decided: &ProposedConfiguration, me: NodeId) -> Option<Self> {
        let acceptor = if Rule::Slot.is_off() { self.acceptor.clone() } else { Vote::default() };
        let (storage_id, before) = (self.storage_id, &self.configuration);
        let acceptor_statuses = decided
            .supersedes(before, me)
            .then(|| self.acceptor_statuses.following(before, decided, me, storage_id))?;
        Some(Self { configuration: decided.clone(), acceptor, storage_id, acceptor_statuses })
    }

    /// Votes on what follows `after`; `None` if `me` has no vote on that.
    pub(super) fn vote(
        &mut self,
        me: NodeId,
        after: &Version,
        request: Ask<ProposedConfiguration>,
    ) -> Option<Reply<ProposedConfiguration>> {
        let is_current = after == self.configuration.version() || Rule::Past.is_off();
        let may_vote = self.configuration.is_voter(me, self.storage_id) || Rule::OldVoters.is_off();
        (is_current && may_vote).then(|| self.acceptor.answer(request))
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
    Broadcast(Ask<ProposedConfiguration>),
    /// What was wanted, or what somebody else had begun.
    Decided(ProposedConfiguration),
    /// By a ballot of this round.
    Preempted(u64),
}

impl ReconfigurationBallot {
    /// Begins to propose `wanted` as what follows `newest`; all voters are to be asked what is returned.
    pub(super) fn begin(
        newest: &Configuration,
        wanted: ProposedConfiguration,
        ballot: Ballot,
    ) -> (Self, Ask<ProposedConfiguration>) {
        let voters: Vec<NodeId> = if Rule::OldVoters.is_off() { &wanted } else { newest }.voters().collect();
        let (proposal, request) = Proposal::prepare(voters.iter().map(|it| it.0).collect(), ballot);
        (Self { voters, proposal, wanted }, request)
    }

    pub(super) fn handle(
        &mut self,
        from: NodeId,
        response: Answer<ProposedConfiguration>,
    ) -> Option<BallotAction> {
        match self.proposal.handle(from.0, response) {
            Next::Wait => None,
            Next::Choose { found } => {
                let value = found.filter(|_| !Rule::Finish.is_off()).unwrap_or_else(|| self.wanted.clone());
                Some(BallotAction::Broadcast(self.proposal.propose(value)))
            }
            Next::Chosen(decided) => Some(BallotAction::Decided(decided)),
            Next::Outbid(highest) => Some(BallotAction::Preempted(highest.round)),
        }
    }
}

#[cfg(test)]
mod tests;
