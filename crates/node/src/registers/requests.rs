//! Client requests on registers: validation, and the mapping of CASPaxos outcomes to responses. Any node can
//! act as the proposer, whether or not it is a primary of the key.

use std::sync::Arc;

use bytes::Bytes;
use chinwag_consensus::register::ProposerResult;
use chinwag_protocol::register::{
    RegisterList, RegisterOperation, RegisterOutcome, RegisterRequest, RegisterResponse, RegisterUpdate,
};
use chinwag_protocol::stall::WriteScope;
use chinwag_protocol::typed::Expiry;
use chinwag_protocol::wire::{ErrorCode, ErrorResponse, Response};
use chinwag_storage::RegisterKey;
use chinwag_topology::QuorumRule;
use tokio::time::{Instant, sleep};

use super::RegisterService;
use super::lists::{ValidatedList, split_replies};
use crate::cluster::RESEND_PAUSE;
use crate::cluster::view::ClusterView;
use crate::coordinator::hot_keys::KeyUse;
use crate::coordinator::names;
use crate::coordinator::session::ActiveSession;
use crate::coordinator::session_tokens::check_token_size;
use crate::key_location::KeyLocation;
use crate::reply::ClientReply;

/// The maximum time by which an operation id may lie in the future: a thousand years, more than any wrong
/// clock. The bound ensures that later ids can still exceed it.
const ID_AHEAD_MAX_MS: u64 = 1000 * 365 * 86_400_000;

/// A client's request that may be proposed.
struct ValidatedRequest {
    location: KeyLocation,
    session: Option<Box<ActiveSession>>,
    list: Option<Box<ValidatedList>>,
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
    pub(crate) fn handle_client_request(self: &Arc<Self>, request: RegisterRequest, reply: ClientReply) {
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
    fn lacks_only_connections(&self, request: &RegisterRequest) -> bool {
        let view = self.peers.view();
        view.locate(request.bucket.as_deref(), &request.key).is_ok_and(|location| {
            let alive = view
                .placement(location.group)
                .read_replicas()
                .iter()
                .filter(|&&node| view.is_reachable(node));
            self.check_majority(&view, &location).is_err()
                && alive.count() >= view.configuration.needed_for_read(location.group, &QuorumRule::Majority)
        })
    }

    fn propose(self: &Arc<Self>, mut request: RegisterRequest, reply: ClientReply) {
        let is_read = request.operation == RegisterOperation::Read;
        let deadline = reply.deadline();
        let validated = self.validate(&mut request, deadline.arrived_at);
        let respond = move |this: &Self, decided: Result<RegisterResponse, ErrorResponse>| {
            let outcomes = &this.coordinator.outcomes;
            let outcome = if is_read { &outcomes.register_reads } else { &outcomes.register_changes };
            outcome.respond(reply, decided.map(Response::Register));
        };
        match validated {
            Err(error) => respond(self, Err(error)),
            Ok(ValidatedRequest { location, session, list }) => {
                let key = RegisterKey::new(location.group, &location.key);
                let this = self.clone();
                let written_bytes = match &request.operation {
                    RegisterOperation::RegisterUpdate(update) => update.value.as_ref().map_or(0, Bytes::len),
                    RegisterOperation::Apply(list) => list.operations.len(),
                    _ => 0,
                };
                let on_done = move |result| {
                    let response = this.build_response(&location, result, session);
                    let bytes = match response.as_ref().map(|response| &response.outcome) {
                        Ok(RegisterOutcome::Found(Some(found))) => found.value.len(),
                        _ => written_bytes,
                    };
                    this.coordinator.record_cost(&location, KeyUse::of_register(bytes), deadline);
                    respond(&this, response);
                };
                self.paxos.propose(key, request.operation, list, deadline.end(), on_done);
            }
        }
    }

    /// Validates a request before anything is sent, and attaches the dependencies and the expiry time to a change.
    fn validate(
        &self,
        request: &mut RegisterRequest,
        began: Instant,
    ) -> Result<ValidatedRequest, ErrorResponse> {
        let view = self.peers.view();
        let location = view.locate(request.bucket.as_deref(), &request.key)?;
        if !location.bucket.kind.has_registers() {
            return Err(ErrorResponse::wrong_kind(format!(
                "register operations are not supported in bucket {:?}, which is of kind {}",
                location.bucket.name, location.bucket.kind
            ))
            .with_hint(
                "use get and put, or create a register bucket with `chinwag bucket create NAME --kind \
                 register`",
            ));
        }
        let session = request
            .session
            .as_ref()
            .map(|token| self.coordinator.session_tokens.open(token).map(Box::new))
            .transpose()?;
        let mut list = None;
        match &mut request.operation {
            RegisterOperation::RegisterUpdate(RegisterUpdate { id, .. })
            | RegisterOperation::Apply(RegisterList { id, .. })
            | RegisterOperation::Resolve(id)
                if (id.created_at_us / 1000).saturating_sub(self.context.cluster_time.now_ms())
                    > ID_AHEAD_MAX_MS =>
            {
                return Err(ErrorResponse::invalid("invalid operation id: its timestamp is in the future")
                    .with_hint("pass the id exactly as an earlier attempt returned it"));
            }
            RegisterOperation::RegisterUpdate(change) => {
                location.check_value(change.value.as_ref(), self.config.limits.value_bytes)?;
                self.context.stalls.check(WriteScope::of_register_change(change.expect.as_ref()), began)?;
                let cluster_time = &self.context.cluster_time;
                change.expires_at_ms = request.expiry.time_ms(match request.expiry {
                    Expiry::After(_) => cluster_time.time_for_expiry_ms()?,
                    Expiry::Never | Expiry::AtMs(_) => cluster_time.now_ms(),
                });
                change.dependencies = session.as_ref().map_or_else(Bytes::new, |it| it.dependencies());
            }
            RegisterOperation::Apply(change) => {
                self.context.stalls.check(WriteScope::of_register_list(change.expect.as_ref()), began)?;
                list = Some(Box::new(self.validate_list(&location, &change.operations, session.clone())?));
            }
            RegisterOperation::GarbageCollect
            | RegisterOperation::Expire
            | RegisterOperation::ForgetReplies(_) => {
                return Err(ErrorResponse::invalid("clients cannot request garbage collection of registers"));
            }
            RegisterOperation::Read | RegisterOperation::Resolve(_) => {}
        }
        self.topology.check_not_lost(location.group)?;
        self.check_majority(&view, &location)?;
        if !view.is_primary(location.group, self.peers.me) {
            self.coordinator.non_primary_requests.increment();
        }
        Ok(ValidatedRequest { location, session, list })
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
