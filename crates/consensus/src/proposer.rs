//! The Paxos proposer for one ballot. It counts responses; the caller picks the value to propose.

use std::collections::BTreeSet;

use crate::acceptor::{Ballot, PaxosRequest, PaxosResponse};

/// A proposer's state for one ballot, in which it proposes at most one value. Responses may be late,
/// duplicated or from unknown acceptors, but the caller must pass only responses to this ballot's requests.
#[derive(Debug)]
pub struct Proposal<V> {
    acceptors: BTreeSet<u64>,
    ballot: Ballot,
    /// The acceptors that have responded positively in the current phase.
    agreed: BTreeSet<u64>,
    phase: ProposalPhase<V>,
}

#[derive(Debug)]
enum ProposalPhase<V> {
    /// Holds the accepted value with the highest ballot among the promises so far.
    Preparing(Option<(Ballot, V)>),
    Prepared,
    Accepting(V),
    Finished,
}

/// The result of handling a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProposalEvent<V> {
    /// More responses are needed.
    Wait,
    /// A majority has promised. The caller should now call [`Proposal::propose`].
    Prepared {
        /// The value that may have been chosen in an earlier ballot. `None` means that no earlier ballot has
        /// chosen a value.
        found: Option<V>,
    },
    /// A majority has accepted this value.
    Chosen(V),
    /// The ballot has failed, because an acceptor has promised this higher ballot. If the failed ballot had
    /// already proposed a value, a later proposer may still find that value and get it chosen.
    Preempted(Ballot),
}

impl<V: Clone> Proposal<V> {
    /// Starts a ballot. Returns the proposal and the prepare request to send to all `acceptors`.
    pub fn prepare(acceptors: BTreeSet<u64>, ballot: Ballot) -> (Self, PaxosRequest<V>) {
        (
            Self { acceptors, ballot, agreed: BTreeSet::new(), phase: ProposalPhase::Preparing(None) },
            PaxosRequest::Prepare(ballot),
        )
    }

    /// Resumes a ballot that a majority has already promised. The next step is [`propose`](Self::propose).
    pub(crate) fn resume(acceptors: BTreeSet<u64>, ballot: Ballot) -> Self {
        Self { acceptors, ballot, agreed: BTreeSet::new(), phase: ProposalPhase::Prepared }
    }

    pub(crate) const fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// Handles the response of acceptor `from`.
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

    /// Proposes `value`, and returns the accept request to send to all acceptors.
    ///
    /// # Panics
    /// Panics unless this is the first call after [`ProposalEvent::Prepared`].
    pub fn propose(&mut self, value: V) -> PaxosRequest<V> {
        assert!(
            matches!(self.phase, ProposalPhase::Prepared),
            "a value is proposed only once, after the prepare phase"
        );
        self.agreed.clear();
        self.phase = ProposalPhase::Accepting(value.clone());
        PaxosRequest::Accept(self.ballot, value)
    }
}
