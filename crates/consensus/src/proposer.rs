//! One ballot of one proposer: counts answers. Which value is proposed is the caller's.

use std::collections::BTreeSet;

use crate::acceptor::{Answer, Ask, Ballot};

/// One ballot, and at most one value. Answers may come late, twice, or from strangers; they must be to this ballot.
#[derive(Debug)]
pub struct Proposal<V> {
    acceptors: BTreeSet<u64>,
    at: Ballot,
    /// Who has agreed in the present phase.
    agreed: BTreeSet<u64>,
    phase: Phase<V>,
}

#[derive(Debug)]
enum Phase<V> {
    /// With the highest of what those have accepted that promised.
    Preparing(Option<(Ballot, V)>),
    Prepared,
    Accepting(V),
    Over,
}

/// What follows from an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next<V> {
    /// Nothing yet.
    Wait,
    /// A majority has promised: call [`Proposal::propose`].
    Choose {
        /// The value that may have been chosen before. If there is none, none was.
        found: Option<V>,
    },
    /// A majority has accepted this.
    Chosen(V),
    /// Somebody has promised this higher ballot. What was proposed may still be chosen, by whoever finds it.
    Outbid(Ballot),
}

impl<V: Clone> Proposal<V> {
    /// Begins a ballot; returns it with what all `acceptors` are to be asked.
    pub fn prepare(acceptors: BTreeSet<u64>, at: Ballot) -> (Self, Ask<V>) {
        (Self { acceptors, at, agreed: BTreeSet::new(), phase: Phase::Preparing(None) }, Ask::Prepare(at))
    }

    /// Takes up a ballot that a majority has promised before: [`propose`](Self::propose) is next.
    pub(crate) fn resume(acceptors: BTreeSet<u64>, at: Ballot) -> Self {
        Self { acceptors, at, agreed: BTreeSet::new(), phase: Phase::Prepared }
    }

    pub(crate) const fn ballot(&self) -> Ballot {
        self.at
    }

    /// Takes in an acceptor's answer.
    pub fn handle(&mut self, from: u64, answer: Answer<V>) -> Next<V> {
        if !self.acceptors.contains(&from) {
            return Next::Wait;
        }
        match (&mut self.phase, answer) {
            (Phase::Preparing(_) | Phase::Accepting(_), Answer::Refused(highest)) if highest > self.at => {
                self.phase = Phase::Over;
                return Next::Outbid(highest);
            }
            (Phase::Preparing(highest), Answer::Promise(accepted)) => {
                *highest = highest.take().into_iter().chain(accepted).max_by_key(|(at, _)| *at);
            }
            (Phase::Accepting(_), Answer::Accepted) => {}
            _ => return Next::Wait,
        }
        self.agreed.insert(from);
        if self.agreed.len() <= self.acceptors.len() / 2 {
            return Next::Wait;
        }
        match std::mem::replace(&mut self.phase, Phase::Over) {
            Phase::Preparing(highest) => {
                self.phase = Phase::Prepared;
                Next::Choose { found: highest.map(|(_, value)| value) }
            }
            Phase::Accepting(value) => Next::Chosen(value),
            Phase::Prepared | Phase::Over => Next::Wait,
        }
    }

    /// Proposes a value; returns what all acceptors are to be asked.
    ///
    /// # Panics
    /// Unless this is the first call after [`Next::Choose`].
    pub fn propose(&mut self, value: V) -> Ask<V> {
        assert!(matches!(self.phase, Phase::Prepared), "a ballot carries one value, once it is prepared");
        self.agreed.clear();
        self.phase = Phase::Accepting(value.clone());
        Ask::Accept(self.at, value)
    }
}
