//! One ballot of one proposer: counts answers. Which value is proposed is the caller's.

use std::collections::BTreeSet;

use crate::acceptor::{Ballot, PaxosRequest, PaxosResponse};

/// One ballot, and at most one value. Answers may come late, twice, or from strangers; they must be to this ballot.
#[derive(Debug)]
pub struct Proposal<V> {
    acceptors: BTreeSet<u64>,
    ballot: Ballot,
    /// Who has agreed in the present phase.
    agreed: BTreeSet<u64>,
    phase: ProposalPhase<V>,
}

#[derive(Debug)]
enum ProposalPhase<V> {
    /// With the highest of what those have accepted that promised.
    Preparing(Option<(Ballot, V)>),
    Prepared,
    Accepting(V),
    Finished,
}

/// What follows from an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProposalEvent<V> {
    /// Nothing yet.
    Wait,
    /// A majority has promised: call [`Proposal::propose`].
    Prepared {
        /// The value that may have been chosen before. If there is none, none was.
        found: Option<V>,
    },
    /// A majority has accepted this.
    Chosen(V),
    /// Somebody has promised this higher ballot. What was proposed may still be chosen, by whoever finds it.
    Preempted(Ballot),
}

impl<V: Clone> Proposal<V> {
    /// Begins a ballot; returns it with what all `acceptors` are to be asked.
    pub fn prepare(acceptors: BTreeSet<u64>, ballot: Ballot) -> (Self, PaxosRequest<V>) {
        (
            Self { acceptors, ballot, agreed: BTreeSet::new(), phase: ProposalPhase::Preparing(None) },
            PaxosRequest::Prepare(ballot),
        )
    }

    /// Takes up a ballot that a majority has promised before: [`propose`](Self::propose) is next.
    pub(crate) fn resume(acceptors: BTreeSet<u64>, ballot: Ballot) -> Self {
        Self { acceptors, ballot, agreed: BTreeSet::new(), phase: ProposalPhase::Prepared }
    }

    pub(crate) const fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// Takes in an acceptor's answer.
    pub fn handle(&mut self, from: u64, response: PaxosResponse<V>) -> ProposalEvent<V> {
        if !self.acceptors.contains(&from) {
            return ProposalEvent::Wait;
        }
        match (&mut self.phase, response) {
            (ProposalPhase::Preparing(_) | ProposalPhase::Accepting(_), PaxosResponse::Nack(highest))
                if highest > self.ballot =>
            {
                self.phase = ProposalPhase::Finished;
                return ProposalEvent::Preempted(highest);
            }
            (ProposalPhase::Preparing(highest), PaxosResponse::Promise(accepted)) => {
                *highest = highest.take().into_iter().chain(accepted).max_by_key(|(ballot, _)| *ballot);
            }
            (ProposalPhase::Accepting(_), PaxosResponse::Accepted) => {}
            _ => return ProposalEvent::Wait,
        }
        self.agreed.insert(from);
        if self.agreed.len() <= self.acceptors.len() / 2 {
            return ProposalEvent::Wait;
        }
        match std::mem::replace(&mut self.phase, ProposalPhase::Finished) {
            ProposalPhase::Preparing(highest) => {
                self.phase = ProposalPhase::Prepared;
                ProposalEvent::Prepared { found: highest.map(|(_, value)| value) }
            }
            ProposalPhase::Accepting(value) => ProposalEvent::Chosen(value),
            ProposalPhase::Prepared | ProposalPhase::Finished => ProposalEvent::Wait,
        }
    }

    /// Proposes a value; returns what all acceptors are to be asked.
    ///
    /// # Panics
    /// Unless this is the first call after [`ProposalEvent::Prepared`].
    pub fn propose(&mut self, value: V) -> PaxosRequest<V> {
        assert!(
            matches!(self.phase, ProposalPhase::Prepared),
            "a ballot carries one value, once it is prepared"
        );
        self.agreed.clear();
        self.phase = ProposalPhase::Accepting(value.clone());
        PaxosRequest::Accept(self.ballot, value)
    }
}
