//! Client requests on registers: validation, and the mapping of CASPaxos outcomes to responses. Any node can
//! act as the proposer, whether or not it is a primary of the key.

use std::sync::Arc;

use bytes::Bytes;
use chinwag_consensus::register::{ProposerResult, RegisterList, RegisterOperation, RegisterUpdate};
use chinwag_protocol::codec;
use chinwag_protocol::register::{Expectation, OperationId, RegisterOutcome, RegisterResponse};
use chinwag_protocol::typed::{Expiry, TypedOp, TypedReply, TypedResult};
use chinwag_protocol::wire::{
    ErrorCode, ErrorResponse, KeyRequest, PlainWrite, ReadSelection, Response, WriteBasis, WriteIdentity,
    WriteRequest,
};
use chinwag_storage::RegisterKey;
use chinwag_topology::QuorumRule;
use tokio::time::{Instant, sleep};

use super::RegisterService;
use super::lists::{register_key, split_replies};
use super::paxos::ChangeDetails;
use crate::buckets::Bucket;
use crate::cluster::RESEND_PAUSE;
use crate::cluster::view::ClusterView;
use crate::coordinator::hot_keys::KeyUse;
use crate::coordinator::names;
use crate::coordinator::session::ActiveSession;
use crate::coordinator::session_tokens::check_token_size;
use crate::key_location::KeyLocation;
use crate::reply::ClientReply;
use crate::typed;

/// The maximum time by which an operation id may lie in the future: a thousand years, more than any wrong
/// clock. The bound ensures that later ids can still exceed it.
const ID_AHEAD_MAX_MS: u64 = 1000 * 365 * 86_400_000;

/// A client's request that may be proposed.
struct ValidatedRequest {
    location: KeyLocation,
    session: Option<Box<ActiveSession>>,
    operation: RegisterOperation,
    details: ChangeDetails,
    /// The size of the values in a change.
    written_bytes: usize,
    replies: PendingReplies,
}

/// The replies that follow from an outcome. Only those of a list that changes the register are part of the register's state.
enum PendingReplies {
    None,
    OfPlainSet,
    OfReads { operations: Vec<TypedOp>, condition: Option<Expectation> },
}

impl PendingReplies {
    fn add_to(self, outcome: RegisterOutcome, bucket: &Bucket, now_ms: u64) -> RegisterOutcome {
        let replied =
            |version, replies: Vec<TypedResult>| RegisterOutcome::Replied(version, codec::encode(&replies));
        match (self, outcome) {
            (Self::OfPlainSet, RegisterOutcome::Applied(version)) => {
                replied(Some(version), vec![Ok(TypedReply::Integer(1))])
            }
            (Self::OfReads { condition: Some(condition), .. }, RegisterOutcome::Found(current))
                if !condition.is_met_by(current.as_ref()) =>
            {
                RegisterOutcome::Mismatch(current)
            }
            (Self::OfReads { operations, .. }, RegisterOutcome::Found(current)) => {
                replied(None, typed::answer(register_key(current, now_ms), bucket, &operations))
            }
            (_, outcome) => outcome,
        }
    }
}

/// Returns the error for an operation that timed out. `code` tells whether the operation may have been
/// applied.
pub(super) fn no_majority(code: ErrorCode) -> ErrorResponse {
    ErrorResponse::new(code, "timed out waiting for a majority of the register's replicas to agree")
        .with_hint("check the nodes with `chinwag cluster status`")
}

impl RegisterService {
    /// Runs an operation on a register as its proposer. If only failed connections prevent a majority, first waits for
    /// up to half of the timeout. The other half leaves the client time to try another node.
    pub(crate) fn handle_client_request(self: &Arc<Self>, request: KeyRequest, reply: ClientReply) {
        if !self.lacks_only_connections(&request) {
            return self.propose(request, reply);
        }
        let this = self.clone();
        let wait_end = reply.deadline().halfway();
        self.context.tasks.spawn(async move {
            while Instant::now() < wait_end && this.lacks_only_connections(&request) {
                let Some(()) = this.context.run_until_cancelled(sleep(RESEND_PAUSE)).await else { return };
            }
            this.propose(request, reply);
        });
    }

    /// Returns true if this node cannot reach a majority of the acceptors, although gossip considers a majority alive.
    fn lacks_only_connections(&self, request: &KeyRequest) -> bool {
        let view = self.peers.view();
        let (bucket, key) = request.target();
        view.locate(bucket, key).is_ok_and(|location| {
            let alive = view
                .placement(location.group)
                .read_replicas()
                .iter()
                .filter(|&&node| view.is_reachable(node));
            self.check_majority(&view, &location).is_err()
                && alive.count() >= view.configuration.needed_for_read(location.group, &QuorumRule::Majority)
        })
    }

    fn propose(self: &Arc<Self>, request: KeyRequest, reply: ClientReply) {
        let is_read = matches!(request, KeyRequest::Read(_));
        let deadline = reply.deadline();
        let respond = move |this: &Self, decided: Result<RegisterResponse, ErrorResponse>| {
            let outcomes = &this.coordinator.outcomes;
            let outcome = if is_read { &outcomes.register_reads } else { &outcomes.register_changes };
            outcome.respond(reply, decided.map(Response::Register));
        };
        let ValidatedRequest { location, session, operation, details, written_bytes, replies } =
            match self.validate(request, deadline.arrived_at) {
                Ok(validated) => validated,
                Err(error) => return respond(self, Err(error)),
            };
        let key = RegisterKey::new(location.group, &location.key);
        let this = self.clone();
        let on_done = move |result| {
            let response = this.build_response(&location, result, session);
            let bytes = match response.as_ref().map(|response| &response.outcome) {
                Ok(RegisterOutcome::Found(Some(found))) => found.value.len(),
                _ => written_bytes,
            };
            this.coordinator.record_cost(&location, KeyUse::of_register(bytes), deadline);
            let with_replies = |response: RegisterResponse| RegisterResponse {
                outcome: replies.add_to(response.outcome, &location.bucket, response.now_ms),
                ..response
            };
            respond(&this, response.map(with_replies));
        };
        self.paxos.propose(key, operation, details, deadline.end(), on_done);
    }

    /// Validates a request before anything is sent.
    fn validate(&self, request: KeyRequest, arrived_at: Instant) -> Result<ValidatedRequest, ErrorResponse> {
        let view = self.peers.view();
        let (bucket, key) = request.target();
        let location = view.locate(bucket, key)?;
        location.check_is_register(true)?;
        let token = match &request {
            KeyRequest::Read(read) => read.session.as_ref(),
            KeyRequest::Write(write) => write.session.as_ref(),
            KeyRequest::Resolve { .. } => None,
        };
        let mut validated = ValidatedRequest {
            location,
            session: token
                .map(|token| self.coordinator.session_tokens.open(token).map(Box::new))
                .transpose()?,
            operation: RegisterOperation::Read,
            details: ChangeDetails::default(),
            written_bytes: 0,
            replies: PendingReplies::None,
        };
        match request {
            KeyRequest::Read(read) => {
                validated.location.check_read(&read.selection)?;
                if let ReadSelection::Replies { operations, condition } = read.selection {
                    validated.replies = PendingReplies::OfReads { operations, condition };
                }
            }
            KeyRequest::Write(write) => self.validate_change(write, arrived_at, &mut validated)?,
            KeyRequest::Resolve { id, .. } => {
                validated.operation = RegisterOperation::Resolve(self.check_id(id)?)
            }
        }
        let location = &validated.location;
        self.topology.check_not_lost(location.group)?;
        self.check_majority(&view, location)?;
        if !view.is_primary(location.group, self.peers.me) {
            self.coordinator.non_primary_requests.increment();
        }
        Ok(validated)
    }

    /// Makes `write` the operation of `validated`, with the session's dependencies and the expiry time.
    fn validate_change(
        &self,
        write: WriteRequest,
        arrived_at: Instant,
        validated: &mut ValidatedRequest,
    ) -> Result<(), ErrorResponse> {
        let ValidatedRequest { location, session, operation, details, written_bytes, replies } = validated;
        let (id, acked_before_us) = match write.identity {
            Some(WriteIdentity::Operation { id, acked_before_us }) => (self.check_id(id)?, acked_before_us),
            Some(WriteIdentity::KeyedOperation(id)) => (self.check_id(id)?, RegisterUpdate::KEYED),
            Some(WriteIdentity::IdempotencyKey(_)) | None => return Err(location.register_error()),
        };
        location.check_write(&write, self.config.limits.value_bytes)?;
        let cluster_time = &self.context.cluster_time;
        self.context.stalls.check(write.scope(), arrived_at)?;
        cluster_time.check_deadline(write.deadline_ms)?;
        details.deadline_ms = write.deadline_ms;
        *written_bytes = write.operations.iter().filter_map(typed::longest_value).map(Bytes::len).sum();
        let expect = match &write.basis {
            Some(WriteBasis::Condition(condition)) => Some(condition.clone()),
            Some(WriteBasis::Context(_)) | None => None,
        };
        let Some(PlainWrite { value, expiry }) = write.as_plain_write() else {
            details.list = Some(self.validate_list(location, write.operations, session.clone())?.into());
            *operation = RegisterOperation::Apply(RegisterList { id, acked_before_us, expect });
            return Ok(());
        };
        let expiry = expiry.unwrap_or(Expiry::Never);
        let expires_at_ms = expiry.time_ms(match expiry {
            Expiry::After(_) => cluster_time.time_for_expiry_ms()?,
            Expiry::Never | Expiry::AtMs(_) => cluster_time.now_ms(),
        });
        let dependencies = session.as_ref().map_or_else(Bytes::new, |session| session.dependencies());
        let value = value.cloned();
        let update = RegisterUpdate { id, acked_before_us, expect, value, expires_at_ms, dependencies };
        *operation = RegisterOperation::RegisterUpdate(update);
        *replies = if write.wants_replies { PendingReplies::OfPlainSet } else { PendingReplies::None };
        Ok(())
    }

    fn check_id(&self, id: OperationId) -> Result<OperationId, ErrorResponse> {
        if (id.created_at_us / 1000).saturating_sub(self.context.cluster_time.now_ms()) > ID_AHEAD_MAX_MS {
            return Err(ErrorResponse::invalid("invalid operation id: its timestamp is in the future")
                .with_hint("pass the id exactly as an earlier attempt returned it"));
        }
        Ok(id)
    }

    /// Rejects a request early if no majority of acceptors is reachable. Its outcome is then certain, and the
    /// client can safely retry on another node.
    pub(super) fn check_majority(
        &self,
        view: &ClusterView,
        location: &KeyLocation,
    ) -> Result<(), ErrorResponse> {
        let acceptors = view.placement(location.group).read_replicas();
        let needed = view.configuration.needed_for_read(location.group, &QuorumRule::Majority);
        let unreachable: Vec<_> = acceptors
            .iter()
            .copied()
            .filter(|&node| self.peers.voting_address(view, node).is_none())
            .collect();
        if acceptors.len() - unreachable.len() >= needed {
            return Ok(());
        }
        let reachable = acceptors.len() - unreachable.len();
        let mut error = ErrorResponse::unavailable(format!(
            "quorum unavailable: {needed} of the register's replicas required, {reachable} reachable"
        ));
        if acceptors.len() < needed {
            return Err(
                error.with_hint("the cluster is too small; start more nodes with `--seed-node ADDRESS`")
            );
        }
        let unreachable = names(view, unreachable).join(", ");
        error.add_detail(&format!("{} cannot reach {unreachable}", view.name(self.peers.me)));
        Err(error.with_hint("check which nodes are down with `chinwag cluster members`"))
    }

    /// Like [`no_majority`], but names the acceptors that reject writes.
    pub(super) fn timed_out(&self, location: &KeyLocation, code: ErrorCode) -> ErrorResponse {
        ErrorResponse {
            code,
            ..self.coordinator.with_rejection_reasons(&self.peers.view(), location, no_majority(code))
        }
    }

    fn build_response(
        &self,
        location: &KeyLocation,
        result: ProposerResult,
        session: Option<Box<ActiveSession>>,
    ) -> Result<RegisterResponse, ErrorResponse> {
        let (outcome, seen_dependencies) = match result {
            ProposerResult::NotApplied => return Err(self.timed_out(location, ErrorCode::Unavailable)),
            ProposerResult::Unknown => return Err(self.timed_out(location, ErrorCode::Unknown)),
            ProposerResult::Decided(RegisterOutcome::Replied(version, kept), _) => {
                let (replies, dependencies) = split_replies(&kept)?;
                (RegisterOutcome::Replied(version, replies), dependencies)
            }
            ProposerResult::Decided(
                outcome @ (RegisterOutcome::Found(_) | RegisterOutcome::Mismatch(_)),
                dependencies,
            ) => (outcome, dependencies),
            ProposerResult::Decided(outcome, _) => (outcome, Bytes::new()),
        };
        let now_ms = self.context.cluster_time.now_ms();
        let Some(mut session) = session else {
            return Ok(RegisterResponse { outcome, now_ms, session: Bytes::new() });
        };
        if !seen_dependencies.is_empty() {
            session.inherit(&session.inherited_dependencies(&seen_dependencies)?);
        }
        let session = self.coordinator.session_tokens.seal(&mut session);
        // A list has checked the size before its write.
        if matches!(outcome, RegisterOutcome::Found(_) | RegisterOutcome::Mismatch(_)) {
            check_token_size(session.len())?;
        }
        Ok(RegisterResponse { outcome, now_ms, session })
    }
}
