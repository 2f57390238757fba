//! The Paxos acceptor: its requests, responses and state. The caller persists the state.

use chinwag_safety::without_rule;
use serde::{Deserialize, Serialize};

/// A ballot number, which identifies one attempt of one proposer. Ballots are compared field by field, in
/// declaration order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    /// The epoch of the acceptor set. Every ballot of a later epoch is higher than all ballots of an earlier
    /// one.
    pub epoch: u64,
    /// The round, starting at 1. A proposer raises it to preempt another ballot.
    pub round: u64,
    /// The proposer's id.
    pub member: u64,
    /// A number that is different each time the proposer's process starts. A restarted proposer may therefore
    /// repeat a round without repeating a ballot, and need not persist its rounds.
    pub generation: u64,
}

impl Ballot {
    /// Returns the ballot for the same proposer's next round.
    pub(crate) const fn next(self) -> Self {
        Self { round: self.round.saturating_add(1), ..self }
    }
}

/// A request from a proposer to an acceptor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PaxosRequest<V> {
    /// Phase 1: promise to accept no lower ballot, and return the last accepted value.
    Prepare(Ballot),
    /// Phase 2: accept this value, unless a higher ballot has been promised.
    Accept(Ballot, V),
}

/// An acceptor's response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PaxosResponse<V> {
    /// The response to `Prepare`, with the last accepted ballot and value, if any.
    Promise(Option<(Ballot, V)>),
    /// The response to an `Accept` that succeeded.
    Accepted,
    /// The request was rejected, because the acceptor has promised this ballot.
    Nack(Ballot),
}

/// An acceptor's response, together with the condition for sending it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub enum AcceptorReply<V> {
    /// The acceptor's state is unchanged, so the response may be sent immediately.
    Immediate(PaxosResponse<V>),
    /// The response may be sent only after the acceptor's state is durable.
    AfterSync(PaxosResponse<V>),
}

/// The state that an acceptor must persist for one Paxos instance: its promised ballot, and its last accepted
/// ballot and value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptorState<V> {
    pub(crate) promised: Ballot,
    pub(crate) accepted: Option<(Ballot, V)>,
}

impl<V> PaxosRequest<V> {
    /// Converts the request's value, if it has one.
    pub fn map<W>(self, convert: impl FnOnce(V) -> W) -> PaxosRequest<W> {
        match self {
            Self::Prepare(ballot) => PaxosRequest::Prepare(ballot),
            Self::Accept(ballot, value) => PaxosRequest::Accept(ballot, convert(value)),
        }
    }
}

impl<V> PaxosResponse<V> {
    /// Converts the response's value, if it has one.
    pub fn map<W>(self, convert: impl FnOnce(V) -> W) -> PaxosResponse<W> {
        match self {
            Self::Promise(accepted) => {
                PaxosResponse::Promise(accepted.map(|(ballot, value)| (ballot, convert(value))))
            }
            Self::Accepted => PaxosResponse::Accepted,
            Self::Nack(ballot) => PaxosResponse::Nack(ballot),
        }
    }
}

impl<V> AcceptorState<V> {
    /// Converts the accepted value, if there is one.
    pub fn map<W>(self, convert: impl FnOnce(V) -> W) -> AcceptorState<W> {
        let accepted = self.accepted.map(|(ballot, value)| (ballot, convert(value)));
        AcceptorState { promised: self.promised, accepted }
    }
}

impl<V> Default for AcceptorState<V> {
    fn default() -> Self {
        Self { promised: Ballot::default(), accepted: None }
    }
}

impl<V: Clone> AcceptorState<V> {
    /// Returns true if `ballot` may be promised.
    ///
    /// An acceptor never promises the same ballot twice. If a proposer reuses a ballot by mistake, at most
    /// one of the two attempts gets a majority of promises, so the ballot cannot carry two values.
    fn may_promise(&self, ballot: Ballot) -> bool {
        without_rule!(PromiseOnce, return ballot >= self.promised);
        ballot > self.promised
    }

    /// Handles a request, and responds with a promise, an acceptance or a nack.
    pub fn handle_request(&mut self, request: PaxosRequest<V>) -> AcceptorReply<V> {
        match request {
            PaxosRequest::Prepare(ballot) if self.may_promise(ballot) => {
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

    /// Returns the last accepted value. It may or may not have been chosen.
    pub fn accepted(&self) -> Option<&V> {
        self.accepted.as_ref().map(|(_, value)| value)
    }
}
