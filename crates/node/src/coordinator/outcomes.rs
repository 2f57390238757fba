//! The responder that receives a request's result, and the counters of request outcomes.

use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_protocol::memory::MemoryCharge;
use chinwag_protocol::metrics::Histogram;
use chinwag_protocol::typed::{TypedOp, TypedResult};
use chinwag_protocol::wire::{
    ErrorCode, ErrorResponse, GetResponse, KeyRequest, PutResponse, ReadSelection, Request, Response,
};

use super::combining::RequestGroup;
use super::typed::WaitingWrite;
use crate::cluster::wire::PeerResponse;
use crate::counters::Counter;
use crate::gate::Deadline;
use crate::reply::{ClientReply, ReplyHandle};

/// The outcome counters for each kind of request.
#[derive(Debug, Default)]
pub(crate) struct RequestOutcomes {
    pub(crate) gets: OutcomeCounters,
    pub(crate) puts: OutcomeCounters,
    pub(crate) deletes: OutcomeCounters,
    pub(crate) register_reads: OutcomeCounters,
    pub(crate) register_changes: OutcomeCounters,
    /// The number of gets that were served after waiting for their session's dependencies.
    pub(crate) waited: Counter,
    /// The number of gets with a maximum staleness that one replica answered alone.
    pub(crate) bounded_by_replica: Counter,
    /// The number of gets with a maximum staleness that continued as strict reads.
    pub(crate) bounded_by_quorum: Counter,
}

impl RequestOutcomes {
    /// Rejects a request before it reaches the coordinator, and counts the outcome.
    pub(crate) fn reject(&self, request: &Request, reply: ClientReply, error: ErrorResponse) {
        let Request::Key(request) = request else { return reply.send(Err(error)) };
        let counters = match request {
            KeyRequest::Read(read) if read.selection == ReadSelection::Register => &self.register_reads,
            KeyRequest::Read(_) => &self.gets,
            KeyRequest::Write(write) if write.is_for_register() => &self.register_changes,
            KeyRequest::Write(write) if write.is_delete() => &self.deletes,
            KeyRequest::Write(_) => &self.puts,
            KeyRequest::Resolve { .. } => &self.register_changes,
        };
        counters.respond(reply, Err(error));
    }
}

/// The outcome counters for one kind of request.
#[derive(Debug, Default)]
pub(crate) struct OutcomeCounters {
    pub(crate) ok: Counter,
    pub(crate) invalid: Counter,
    pub(crate) unavailable: Counter,
    pub(crate) unknown: Counter,
    pub(crate) internal: Counter,
    pub(crate) dependency_not_met: Counter,
    pub(crate) dependency_lost: Counter,
    /// The latencies of all requests, whatever their outcome.
    pub(crate) durations: Histogram,
}

/// The parts of a key that a get returns.
#[derive(Debug)]
pub(crate) struct GetContents {
    pub(super) include_metadata: bool,
    /// The members or fields that the get examines. The list is empty if the get needs the whole value.
    pub(super) entries: Vec<Bytes>,
    /// The reads to answer. The list is empty if the get returns the versions.
    pub(super) operations: Vec<TypedOp>,
}

/// The recipient of a request's result.
#[derive(Debug)]
pub(crate) enum Responder {
    /// A client that sent a get. `max_staleness` is the get's own or that of its bucket.
    Get { reply: ClientReply, contents: GetContents, max_staleness: Option<Duration> },
    /// A client that sent a put or a delete. `replies` is empty unless this node has evaluated the operations before the write.
    Put { reply: ClientReply, is_delete: bool, replies: Vec<TypedResult> },
    /// A peer that forwarded a put.
    Peer { reply: ReplyHandle, forwarder: NodeId },
    /// A write, which continues when the read that precedes it has succeeded.
    Write(Box<WaitingWrite>),
    /// The clients and peers whose typed writes have become one. `operation_counts` has the number of operations
    /// of each write.
    Combined { group: Box<RequestGroup>, operation_counts: Vec<usize> },
    /// The clients whose gets share one read.
    Shared(Box<RequestGroup>),
}

impl Responder {
    /// Returns the parts of the key that this recipient of a read needs.
    pub(super) fn get_contents(&self) -> &GetContents {
        static VERSIONS: GetContents =
            GetContents { include_metadata: false, entries: Vec::new(), operations: Vec::new() };
        if let Self::Get { contents, .. } = self { contents } else { &VERSIONS }
    }

    /// Records the replies that a client's put returns if it succeeds.
    pub(super) fn set_replies(&mut self, evaluated: Vec<TypedResult>) {
        if let Self::Put { replies, .. } = self {
            *replies = evaluated;
        }
    }

    /// Records the maximum staleness of a get, so that its response states a bound, and its error the reason
    /// for the strict read.
    pub(super) const fn set_max_staleness(&mut self, bound: Duration) {
        if let Self::Get { max_staleness, .. } = self {
            *max_staleness = Some(bound);
        }
    }

    /// Returns the estimated round-trip time to the client, or to the peer that forwarded the request.
    pub(super) fn round_trip(&self) -> Duration {
        match self {
            Self::Get { reply, .. } | Self::Put { reply, .. } => reply.round_trip(),
            Self::Peer { reply, .. } => reply.round_trip(),
            Self::Write(write) => write.responder.round_trip(),
            Self::Combined { group, .. } | Self::Shared(group) => {
                group.responders.iter().map(Self::round_trip).max().unwrap_or_default()
            }
        }
    }

    pub(super) fn deadline(&self) -> Deadline {
        match self {
            Self::Get { reply, .. } | Self::Put { reply, .. } => reply.deadline(),
            Self::Peer { reply, .. } => reply.ticket.deadline,
            Self::Write(write) => write.responder.deadline(),
            Self::Combined { group, .. } | Self::Shared(group) => group.deadline(),
        }
    }

    /// Returns the peer that has forwarded a put.
    pub(super) fn forwarder(&self) -> Option<NodeId> {
        match self {
            Self::Peer { forwarder, .. } => Some(*forwarder),
            Self::Combined { group, .. } => group.responders.first()?.forwarder(),
            Self::Get { .. } | Self::Put { .. } | Self::Write(_) | Self::Shared(_) => None,
        }
    }

    /// Returns the memory of a client's get.
    pub(super) const fn read_memory(&mut self) -> Option<&mut MemoryCharge> {
        match self {
            Self::Get { reply, .. } => reply.ticket().memory.as_mut(),
            Self::Put { .. }
            | Self::Peer { .. }
            | Self::Write(_)
            | Self::Combined { .. }
            | Self::Shared(_) => None,
        }
    }

    pub(super) fn is_disconnected(&self) -> bool {
        match self {
            Self::Get { reply, .. } | Self::Put { reply, .. } => reply.is_abandoned(),
            Self::Peer { reply, .. } => reply.is_abandoned(),
            Self::Write(write) => write.responder.is_disconnected(),
            Self::Combined { group, .. } | Self::Shared(group) => {
                group.responders.iter().all(Self::is_disconnected)
            }
        }
    }

    pub(super) fn respond_to_get(
        self,
        outcomes: &RequestOutcomes,
        outcome: Result<GetResponse, ErrorResponse>,
    ) {
        self.respond(outcomes, outcome.map(Response::Get));
    }

    pub(super) fn respond_to_put(
        mut self,
        outcomes: &RequestOutcomes,
        mut outcome: Result<PutResponse, ErrorResponse>,
    ) {
        if let (Self::Put { replies, .. }, Ok(response)) = (&mut self, &mut outcome) {
            response.replies.append(replies);
        }
        self.respond(outcomes, outcome.map(Response::Put));
    }

    pub(super) fn reject(self, outcomes: &RequestOutcomes, error: ErrorResponse) {
        self.respond(outcomes, Err(error));
    }

    fn respond(self, outcomes: &RequestOutcomes, response: Result<Response, ErrorResponse>) {
        let (reply, outcome) = match self {
            Self::Get { reply, max_staleness: None, .. } => (reply, &outcomes.gets),
            Self::Get { reply, max_staleness: Some(bound), .. } => {
                return outcomes.gets.respond(reply, bounded_response(response, bound));
            }
            Self::Put { reply, is_delete: false, .. } => (reply, &outcomes.puts),
            Self::Put { reply, is_delete: true, .. } => (reply, &outcomes.deletes),
            Self::Peer { reply, .. } => return respond_to_peer(reply, response),
            Self::Combined { group, operation_counts } => {
                let response = response.and_then(|response| match response {
                    Response::Put(response) => Ok(response),
                    _ => Err(ErrorResponse::internal("a combined write returned an unexpected response")),
                });
                return group.respond_to_writes(&operation_counts, outcomes, response);
            }
            Self::Shared(gets) => {
                let misrouted = || ErrorResponse::internal("a shared read returned a single response");
                let error = response.err().unwrap_or_else(misrouted);
                return gets.responders.into_iter().for_each(|get| get.reject(outcomes, error.clone()));
            }
            Self::Write(write) => {
                let misrouted = || {
                    ErrorResponse::internal(
                        "the read step of a read-modify-write returned an unexpected response",
                    )
                };
                return write.reject(outcomes, response.err().unwrap_or_else(misrouted));
            }
        };
        outcome.respond(reply, response);
    }
}

/// Completes the response to a get with `max_staleness`. The result of a strict read has a bound of zero.
fn bounded_response(
    mut response: Result<Response, ErrorResponse>,
    max_staleness: Duration,
) -> Result<Response, ErrorResponse> {
    match &mut response {
        Ok(Response::Get(GetResponse { staleness_bound: bound @ None, .. })) => *bound = Some(Duration::ZERO),
        Err(error) if matches!(error.code, ErrorCode::Unavailable | ErrorCode::Unknown) => {
            error.message =
                format!("cannot guarantee a staleness of at most {max_staleness:?}: {}", error.message);
            error.hint = Some(
                "check which nodes are down with `chinwag cluster members`; to accept an older result, raise \
                 the maximum staleness or set it to `off`"
                    .to_owned(),
            );
        }
        Ok(_) | Err(_) => {}
    }
    response
}

/// Sends the outcome of a forwarded write to the peer that forwarded it.
fn respond_to_peer(reply: ReplyHandle, response: Result<Response, ErrorResponse>) {
    let response = match response {
        Ok(Response::Put(response)) => PeerResponse::Coordinated(Ok(response)),
        Ok(_) => return reply.close_for_protocol_error(),
        Err(error) => PeerResponse::Coordinated(Err(error)),
    };
    reply.send(&response);
}

impl OutcomeCounters {
    /// Sends the response to a client and counts its outcome.
    pub(crate) fn respond(&self, reply: ClientReply, response: Result<Response, ErrorResponse>) {
        let error_code = response.as_ref().err().map(|error| error.code);
        let duration = reply.deadline().arrived_at.elapsed();
        if reply.try_send(response) {
            self.count(error_code);
            self.durations.observe(duration);
        }
    }

    fn count(&self, error_code: Option<ErrorCode>) {
        let outcome = match error_code {
            None => &self.ok,
            Some(
                ErrorCode::Invalid
                | ErrorCode::WrongKind
                | ErrorCode::Unauthenticated
                | ErrorCode::Forbidden
                | ErrorCode::DataAtRisk,
            ) => &self.invalid,
            Some(
                ErrorCode::Unavailable
                | ErrorCode::Overloaded
                | ErrorCode::DiskFull
                | ErrorCode::TokenTooLarge,
            ) => &self.unavailable,
            Some(ErrorCode::Unknown) => &self.unknown,
            Some(ErrorCode::Internal) => &self.internal,
            Some(ErrorCode::DependencyNotMet) => &self.dependency_not_met,
            Some(ErrorCode::DependencyLost) => &self.dependency_lost,
        };
        outcome.increment();
    }
}
