//! One member's part in deciding configurations, without IO: what it remembers as a voter, and one attempt as a proposer.

use std::sync::Arc;

use chinwag_consensus::{Answer, Ask, Ballot, Next, Proposal, Reply, Vote};
use chinwag_membership::NodeId;
use chinwag_membership::chain::{Configuration, Identity, Rule, Seats, Version};
use serde::{Deserialize, Serialize};

/// What is voted on.
pub(super) type Value = Arc<Configuration>;

/// The newest configuration and the vote on the next: one record, so that neither is ever found with another's other half.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Ledger {
    pub(crate) configuration: Value,
    vote: Vote<Value>,
    /// Who keeps it. Noted apart: a backup has the ledger, and not the right to vote.
    #[serde(skip)]
    pub(crate) identity: Identity,
    /// On which registers it votes under this configuration. Noted apart likewise.
    #[serde(skip)]
    pub(crate) seats: Seats,
}

impl Ledger {
    pub(crate) fn new(configuration: Configuration) -> Self {
        Self {
            configuration: Arc::new(configuration),
            vote: Vote::default(),
            identity: 0,
            seats: Seats::default(),
        }
    }

    /// The same once a configuration is known to be decided; `None` if that is no news, or none for `me`.
    pub(super) fn learning(&self, decided: &Value, me: NodeId) -> Option<Self> {
        let vote = if Rule::Slot.is_off() { self.vote.clone() } else { Vote::default() };
        let (identity, before) = (self.identity, &self.configuration);
        let seats =
            decided.supersedes(before, me).then(|| self.seats.following(before, decided, me, identity))?;
        Some(Self { configuration: decided.clone(), vote, identity, seats })
    }

    /// Votes on what follows `after`; `None` if `me` has no vote on that.
    pub(super) fn vote(&mut self, me: NodeId, after: &Version, ask: Ask<Value>) -> Option<Reply<Value>> {
        let is_due = after == self.configuration.version() || Rule::Past.is_off();
        let may_vote = self.configuration.is_voter(me, self.identity) || Rule::OldVoters.is_off();
        (is_due && may_vote).then(|| self.vote.answer(ask))
    }

    /// What it has accepted as the next configuration, which may or may not have been decided.
    pub(super) fn accepted(&self) -> Option<&Value> {
        self.vote.accepted()
    }
}

/// One ballot for the configuration after a given one.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) voters: Vec<NodeId>,
    proposal: Proposal<Value>,
    wanted: Value,
}

/// What follows from a voter's answer.
#[derive(Debug)]
pub(super) enum Turn {
    /// Ask all voters this.
    Ask(Ask<Value>),
    /// What was wanted, or what somebody else had begun.
    Decided(Value),
    /// By a ballot of this round.
    Outbid(u64),
}

impl Attempt {
    /// Begins to propose `wanted` as what follows `newest`; all voters are to be asked what is returned.
    pub(super) fn begin(newest: &Configuration, wanted: Value, at: Ballot) -> (Self, Ask<Value>) {
        let voters: Vec<NodeId> = if Rule::OldVoters.is_off() { &wanted } else { newest }.voters().collect();
        let (proposal, ask) = Proposal::prepare(voters.iter().map(|it| it.0).collect(), at);
        (Self { voters, proposal, wanted }, ask)
    }

    pub(super) fn handle(&mut self, from: NodeId, answer: Answer<Value>) -> Option<Turn> {
        match self.proposal.handle(from.0, answer) {
            Next::Wait => None,
            Next::Choose { found } => {
                let value = found.filter(|_| !Rule::Finish.is_off()).unwrap_or_else(|| self.wanted.clone());
                Some(Turn::Ask(self.proposal.propose(value)))
            }
            Next::Chosen(decided) => Some(Turn::Decided(decided)),
            Next::Outbid(highest) => Some(Turn::Outbid(highest.round)),
        }
    }
}

#[cfg(test)]
mod tests;
