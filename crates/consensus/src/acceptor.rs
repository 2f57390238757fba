//! What an acceptor is asked, answers and remembers. Storing it is the caller's.

use serde::{Deserialize, Serialize};

use crate::rule::PaxosRule;

/// Names one attempt of one proposer. Compared field by field, in this order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    /// Of the set of acceptors: any ballot of a later set outbids all of an earlier one.
    pub epoch: u64,
    /// From 1; raised to outbid another.
    pub round: u64,
    /// The proposer.
    pub member: u64,
    /// Which start of the proposer, so that it need not remember its rounds.
    pub generation: u64,
}

impl Ballot {
    /// The same proposer's next round.
    pub(crate) const fn next(self) -> Self {
        Self { round: self.round.saturating_add(1), ..self }
    }
}

/// What a proposer asks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PaxosRequest<V> {
    /// Accept nothing below this ballot, and say what you have accepted.
    Prepare(Ballot),
    /// Accept this value, unless you have promised a higher ballot.
    Accept(Ballot, V),
}

/// What an acceptor answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PaxosResponse<V> {
    /// To `Prepare`, with what it accepted last.
    Promise(Option<(Ballot, V)>),
    /// To `Accept`.
    Accepted,
    /// To either: it has promised this ballot.
    Nack(Ballot),
}

/// An answer, and when it may be sent.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub enum AcceptorReply<V> {
    /// Now: the vote is as it was.
    Immediate(PaxosResponse<V>),
    /// Once the vote would survive a loss of power.
    AfterSync(PaxosResponse<V>),
}

/// All that an acceptor must remember of one decision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptorState<V> {
    pub(crate) promised: Ballot,
    pub(crate) accepted: Option<(Ballot, V)>,
}

impl<V> Default for AcceptorState<V> {
    fn default() -> Self {
        Self { promised: Ballot::default(), accepted: None }
    }
}

impl<V: Clone> AcceptorState<V> {
    /// Promises, accepts or refuses. No ballot is promised twice, so one that is used twice cannot carry two values.
    pub fn handle_request(&mut self, request: PaxosRequest<V>) -> AcceptorReply<V> {
        match request {
            PaxosRequest::Prepare(ballot)
                if ballot > self.promised
                    || ballot == self.promised && PaxosRule::PromiseOnce.is_disabled() =>
            {
                self.promised = ballot;
                AcceptorReply::AfterSync(PaxosResponse::Promise(self.accepted.clone()))
            }
            PaxosRequest::Accept(ballot, value) if ballot >= self.promised => {
                *self = Self { promised: ballot, accepted: Some((ballot, value)) };
                AcceptorReply::AfterSync(PaxosResponse::Accepted)
            }
            PaxosRequest::Prepare(_) | PaxosRequest::Accept(..) => {
                AcceptorReply::Immediate(PaxosResponse::Nack(self.promised))
            }
        }
    }

    /// The value that was accepted last. It may or may not have been chosen.
    pub fn accepted(&self) -> Option<&V> {
        self.accepted.as_ref().map(|(_, value)| value)
    }
}
