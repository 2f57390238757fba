//! Coordinates a put or delete. The coordinator must be a replica of the key: it assigns the version's dot,
//! sends the state to the other primaries, and waits for the write quorum. A hint is stored for each primary
//! that cannot be reached.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_protocol::stall::WriteScope;
use chinwag_protocol::typed::{TypedOp, TypedResult};
use chinwag_protocol::wire::{
    ErrorCode, ErrorResponse, PlainWrite, PutResponse, RequestOptions, WriteBasis, WriteIdentity,
    WriteRequest,
};
use chinwag_safety::without_rule;
use chinwag_storage::{ClientContext, KeyState, NewSiblings, NewVersion, StorePutResult};
use chinwag_topology::{Placement, Quorum, QuorumRequirement, QuorumRule};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tracing::Instrument;

use super::hot_keys::KeyUse;
use super::outcomes::Responder;
use super::pending::{CoordinatedRequest, PendingPut, RequestKind, WaitingClient, WrittenVersion};
use super::quorum::WriteQuorum;
use super::session::ActiveSession;
use super::session_tokens::check_token_size;
use super::staleness::LoggedWrite;
use super::{Coordinator, names, quorum_unavailable};
use crate::buckets::{BucketKind, content, may_set_expiry};
use crate::cluster::levels::{check_zone_has_replicas, in_zone};
use crate::cluster::view::{ClusterView, PerReplica, ReplicaTarget, count_in_quorum};
use crate::cluster::{RESEND_PAUSE, RpcError};
use crate::gate::Deadline;
use crate::key_location::KeyLocation;
use crate::previous_release::ReplacedReads;
use crate::replica::{ReplicaWriteError, write_rejection};
use crate::tracer::TraceEvent;

/// How long a put waits for this node to learn cluster time before another primary is tried.
const CLUSTER_TIME_TIMEOUT: Duration = Duration::from_secs(1);
/// Backpressure on a client whose key has too many siblings: the error is delayed by this long, because the
/// client is likely to retry immediately and forever.
const SIBLING_ERROR_DELAY: Duration = Duration::from_millis(200);
/// The maximum number of bytes that one write adds to a session token: an actor, a replica group, a run of
/// dots and a timestamp, in each of its two dependency sets.
const TOKEN_GROWTH_MAX: usize = 128;
const CLUSTER_TIME_UNKNOWN: &str = "this node cannot timestamp the write, because it has not yet \
    synchronized its time with the cluster";

/// A write that the coordinator has applied to its own replica.
pub(super) struct LocalWrite {
    pub(super) stored: StorePutResult,
    /// The results of typed operations.
    pub(super) replies: Vec<TypedResult>,
}

/// The result of forwarding a put to one primary.
pub(super) enum ForwardOutcome {
    /// The result for the client.
    Finished(Result<PutResponse, ErrorResponse>),
    /// The primary has certainly done nothing, and may have returned an error.
    NotApplied(Option<ErrorResponse>),
    /// The primary has done nothing, and this node has just learned a new configuration.
    NewConfiguration,
}

/// A put that has passed validation.
#[derive(Debug)]
pub(super) struct ValidatedPut {
    pub(super) request: WriteRequest,
    pub(super) location: KeyLocation,
    /// The unsealed causal context, if the put has one.
    context: Option<ClientContext>,
}

impl ValidatedPut {
    /// Returns true if the put is to a last-writer-wins key, and is more than a value or a delete to store.
    fn is_lww_list(&self) -> bool {
        self.location.bucket.kind == BucketKind::Lww
            && (self.request.wants_replies || self.request.operations.len() > 1)
    }

    fn scope(&self) -> WriteScope {
        without_rule!(
            StallRuleCoversSiblings,
            if self.location.bucket.kind.has_siblings() {
                return WriteScope::Seen;
            }
        );
        match self.context {
            Some(_) => self.request.scope(),
            None => WriteScope::Any,
        }
    }
}

/// Returns the quorums that make a write visible to a read at `all`, before and after a move switches the reads: one
/// of the new replicas, and one of the old ones. No quorum is needed for a set that contains `coordinator`, so the
/// result is empty unless the partition moves.
fn readable_quorums(
    placement: &Placement,
    requirement: &QuorumRequirement,
    coordinator: NodeId,
) -> Vec<Quorum> {
    let (new, old) = (placement.replicas(), placement.old_replicas());
    without_rule!(WriteToNewReplica, let new = &[][..]);
    without_rule!(WriteToOldReplica, let old = &[][..]);
    let sets = [new, old].into_iter().filter(|set| !set.is_empty() && !set.contains(&coordinator));
    sets.map(|set| Quorum {
        replicas: set.iter().copied().filter(|&it| requirement.counts(it)).collect(),
        needed: 1,
    })
    .collect()
}

/// Returns the error for a write that can reach none of the replicas of a [readable quorum](readable_quorums).
fn unreadable_write_error(view: &ClusterView, quorum: &Quorum) -> ErrorResponse {
    ErrorResponse::unavailable(format!(
        "the key's partition is moving, so a write must also reach one of these replicas: {}",
        names(view, quorum.replicas.iter().copied()).join(", ")
    ))
    .with_hint("connect to another node, or run `chinwag cluster status` to find the unreachable nodes")
}

impl Coordinator {
    /// Coordinates a put if this node is a primary of the key, and forwards it to a primary otherwise. A put that a peer
    /// has forwarded is forwarded again only by a node with a [slow disk](super::slow_disk).
    pub(crate) fn put(&self, request: WriteRequest, responder: Responder) {
        self.attempt_put(request, responder, true);
    }

    /// Makes one attempt at [`Self::put`]. A change of the configuration can cause further attempts.
    pub(super) fn attempt_put(&self, request: WriteRequest, responder: Responder, is_first_attempt: bool) {
        let view = self.peers.view();
        match self.validate_put(&view, request) {
            Ok(put) if put.is_lww_list() => self.start_lww_list(view, put, responder),
            Ok(put) => self.route_put(view, put, responder, is_first_attempt),
            Err(error) => responder.reject(&self.outcomes, error),
        }
    }

    pub(super) fn route_put(
        &self,
        view: Arc<ClusterView>,
        put: ValidatedPut,
        responder: Responder,
        is_first_attempt: bool,
    ) {
        let me = self.peers.me;
        let is_primary = view.is_primary(put.location.group, me);
        if !is_primary && is_first_attempt {
            self.non_primary_requests.increment();
        }
        // Forward to another primary if this node's disk is full, or if the write needs cluster time and
        // that time is not known yet.
        let is_forwarded = matches!(responder, Responder::Peer { .. });
        let can_coordinate = is_forwarded || is_primary && self.accepts(me, put.request.is_delete());
        if can_coordinate && self.check_time(&put).is_ok() {
            if is_primary && self.must_reroute(&view, &put, &responder) {
                return self.reroute(put, responder);
            }
            return self.coordinate(view, put, responder);
        }
        let Some(this) = self.this.upgrade() else { return };
        let putting = async move {
            let time_error = if can_coordinate { this.await_time(&put).await.err() } else { None };
            if is_forwarded || can_coordinate && time_error.is_none() {
                return this.coordinate(this.peers.view(), put, responder);
            }
            match this.forward(&put, responder.deadline(), time_error).await {
                Some(result) => this.relay(&put, responder, result),
                None => this.attempt_put(put.request, responder, false),
            }
        };
        self.context.tasks.spawn(putting.in_current_span());
    }

    /// Passes the `result` of a forwarded put to its sender.
    pub(super) fn relay(
        &self,
        put: &ValidatedPut,
        responder: Responder,
        result: Result<PutResponse, ErrorResponse>,
    ) {
        match result {
            Err(error) => self.reject_validated(responder, error, put.request.options),
            Ok(response) => {
                let write = LoggedWrite::relayed(&put.location, response.dot);
                self.staleness_checks.record_acknowledgement(write, &[], &responder);
                responder.respond_to_put(&self.outcomes, Ok(response));
            }
        }
    }

    /// Runs a put on this node.
    pub(super) fn coordinate(&self, view: Arc<ClusterView>, put: ValidatedPut, responder: Responder) {
        if let Err(error) = self.admit(&view, &put, responder.deadline()) {
            responder.reject(&self.outcomes, error);
        } else if !matches!(responder, Responder::Combined { .. }) && self.busy_keys.must_track(&put) {
            self.start_or_combine(put, responder);
        } else if self.needs_read(&view, &put.location, &put.request) {
            self.read_before_write(view, put, responder);
        } else {
            self.write_and_replicate(view, put, responder);
        }
    }

    /// Decides whether this node may now create a version for a put. All conditions can change
    /// while a put waits, so nothing may be awaited between this call and the write.
    pub(super) fn admit(
        &self,
        view: &ClusterView,
        put: &ValidatedPut,
        deadline: Deadline,
    ) -> Result<(), ErrorResponse> {
        if !view.is_primary(put.location.group, self.peers.me) {
            return Err(ErrorResponse::unavailable("the key's partition has just moved to other nodes")
                .with_hint("retry the request"));
        }
        self.topology.check_not_lost(put.location.group)?;
        self.check_time(put)?;
        self.check_not_late(put, deadline)
    }

    /// Fails if the put's deadline has passed, or if the stall rule forbids the put.
    fn check_not_late(&self, put: &ValidatedPut, deadline: Deadline) -> Result<(), ErrorResponse> {
        self.context.stalls.check(put.scope(), deadline.arrived_at)?;
        self.context.cluster_time.check_deadline(put.request.deadline_ms)
    }

    /// Validates a put before anything is sent, and applies the bucket's settings to its options.
    fn validate_put(&self, view: &ClusterView, mut put: WriteRequest) -> Result<ValidatedPut, ErrorResponse> {
        let location = view.locate(put.bucket.as_deref(), &put.key)?;
        location.check_is_register(false)?;
        self.quorum_rule(view, &location, put.options)?;
        location.check_write(&put, self.config.limits.value_bytes)?;
        // No staleness bound covers a write that a fallback has acknowledged.
        put.options.strict |= location.bucket.read_policy.max_staleness.is_some();
        let context = match &put.basis {
            Some(WriteBasis::Context(sealed)) => {
                self.context_key.open(sealed, &location.key).map_err(|error| {
                    ErrorResponse::invalid(error.to_string()).with_optional_hint(error.hint())
                })?
            }
            Some(WriteBasis::Condition(_)) | None => None,
        };
        without_rule!(EmptyContextIsAContext, let context = context.filter(|it| put.is_delete() || !it.is_empty()));
        Ok(ValidatedPut { request: put, location, context })
    }

    /// Rejects a put that has passed validation. An `Invalid` error at this stage means too many siblings,
    /// and is delayed by up to [`SIBLING_ERROR_DELAY`].
    fn reject_validated(&self, mut responder: Responder, error: ErrorResponse, options: RequestOptions) {
        if let Responder::Combined { group, .. } = responder {
            return group
                .responders
                .into_iter()
                .for_each(|part| self.reject_validated(part, error.clone(), options));
        }
        let (Responder::Put { reply, .. }, ErrorCode::Invalid, Some(this)) =
            (&mut responder, error.code, self.this.upgrade())
        else {
            return responder.reject(&self.outcomes, error);
        };
        if !reply.release_memory() {
            return responder.reject(&self.outcomes, error);
        }
        let pause = SIBLING_ERROR_DELAY.min(Duration::from_millis(options.timeout_ms.into()) / 4);
        self.context.tasks.spawn(async move {
            this.context.run_until_cancelled(sleep(pause)).await;
            responder.reject(&this.outcomes, error);
        });
    }

    /// Forwards the put to the first primary that can be connected to. The next primary is tried only if the
    /// previous one certainly did nothing. If no primary accepts the put, the last error is returned;
    /// `last_error` is this node's own. Returns `None` if this node has just learned a new configuration, so
    /// that the put must restart with its remaining time.
    ///
    /// A put at a local level is forwarded only within this node's zone, because the primary counts the
    /// replicas of its own zone.
    async fn forward(
        &self,
        put: &ValidatedPut,
        deadline: Deadline,
        mut last_error: Option<ErrorResponse>,
    ) -> Option<Result<PutResponse, ErrorResponse>> {
        let peers = &self.peers;
        let ValidatedPut { request, location, .. } = put;
        let view = peers.view();
        let zone = self.zone(&view);
        let is_local = request.options.consistency.is_local() && view.configuration.uses_zones();
        let mut primaries = peers.primaries_by_responsiveness(&view, location.group, zone);
        primaries.retain(|&primary| !is_local || view.configuration.zone_of(primary) == zone);
        let mut primaries = VecDeque::from(primaries);
        while let Some(primary) = primaries.pop_front() {
            if primary == peers.me || !self.accepts(primary, request.is_delete()) {
                continue;
            }
            let next_attempt = Instant::now() + RESEND_PAUSE;
            if !peers.wait_for_connection(primary, deadline.end()).await {
                if last_error.is_none() && next_attempt < deadline.end() && peers.view().is_reachable(primary)
                {
                    sleep_until(next_attempt).await;
                    primaries.push_back(primary);
                }
                continue;
            }
            match self.forward_to(primary, &view, put, deadline).await {
                ForwardOutcome::Finished(result) => return Some(result),
                ForwardOutcome::NotApplied(error) => last_error = error.or(last_error),
                ForwardOutcome::NewConfiguration => return None,
            }
        }
        Some(Err(last_error.unwrap_or_else(|| self.no_primary_error(&view, location, is_local))))
    }

    /// Sends `put` to `primary`, unless the put is [late](Self::check_not_late).
    pub(super) async fn forward_to(
        &self,
        primary: NodeId,
        view: &ClusterView,
        put: &ValidatedPut,
        deadline: Deadline,
    ) -> ForwardOutcome {
        use ForwardOutcome::{Finished, NewConfiguration, NotApplied};
        let Self { peers, topology, .. } = self;
        if let Err(error) = self.check_not_late(put, deadline) {
            return Finished(Err(error));
        }
        let group = put.location.group;
        let options = RequestOptions { timeout_ms: deadline.remaining_ms(), ..put.request.options };
        let mut forwarded = WriteRequest { options, ..put.request.clone() };
        let replaced_reads = ReplacedReads::of(&mut forwarded, view.configuration.version());
        let response = topology.replica_rpc().forward_put(primary, view.epoch_tag(group), forwarded);
        match timeout_at(deadline.end(), peers.ping_if_overdue(group, response)).await {
            // With the little time that is left, another attempt would probably end with an unknown outcome.
            Ok(Ok(Err(error)))
                if error.code == ErrorCode::Overloaded
                    && Instant::now() > deadline.latest_start_under_load() =>
            {
                Finished(Err(error))
            }
            Ok(Ok(Err(error))) if error.code.is_unavailable() => NotApplied(Some(error)),
            Ok(Ok(result)) => Finished(result.map(|it| replaced_reads.answer(it, &put.location.bucket))),
            Ok(Err(RpcError::EpochMismatch)) if peers.view().epoch_tag(group) != view.epoch_tag(group) => {
                NewConfiguration
            }
            Ok(Err(RpcError::NoSpace(_) | RpcError::EpochMismatch)) => NotApplied(None),
            Ok(Err(error)) if error.is_not_sent() => {
                tracing::debug!(%error, "failed to forward the write; trying the next primary");
                NotApplied(None)
            }
            Ok(Err(error)) => Finished(Err(ErrorResponse::unknown(error.to_string()))),
            Err(_elapsed) => Finished(Err(ErrorResponse::unknown(format!(
                "the write was forwarded to {}, which did not respond in time",
                view.name(primary)
            )))),
        }
    }

    /// Builds the error for a put that could not be forwarded to any primary, or to any in this node's zone.
    fn no_primary_error(&self, view: &ClusterView, location: &KeyLocation, is_local: bool) -> ErrorResponse {
        let mut what = "owners".to_owned();
        if is_local {
            let zone = self.zone(view);
            let requirement =
                view.configuration.write_requirement(location.group, &QuorumRule::OneIn(zone.cloned()));
            if let Err(error) = check_zone_has_replicas(&requirement, zone) {
                return error;
            }
            what = format!("primaries {}", in_zone(zone));
        }
        self.with_rejection_reasons(view, location, quorum_unavailable(0, 1, &what, view.members.len()))
    }

    /// Appends to a put's error the reasons of the primaries that reject writes. A full disk or, failing
    /// that, an overloaded disk determines the code and the hint.
    pub(crate) fn with_rejection_reasons(
        &self,
        view: &ClusterView,
        location: &KeyLocation,
        mut error: ErrorResponse,
    ) -> ErrorResponse {
        for primary in view.primaries(location.group) {
            if let Some(reason) = self.write_rejection_reason(primary) {
                error.add_detail(&format!("{} is rejecting writes: {reason}", view.name(primary)));
                if reason.code != ErrorCode::Unavailable && error.code != ErrorCode::DiskFull {
                    error = ErrorResponse { message: error.message, ..reason };
                }
            }
        }
        error
    }

    /// Returns true unless `node`, which may be this node, is known to reject writes.
    pub(super) fn accepts_writes(&self, node: NodeId) -> bool {
        self.accepts(node, false)
    }

    /// Like [`accepts_writes`](Self::accepts_writes), for a write that may be a delete. A full disk still takes deletes.
    pub(super) fn accepts(&self, node: NodeId, is_delete: bool) -> bool {
        if node == self.peers.me {
            return self.replica.admit(is_delete).is_ok();
        }
        self.peers
            .write_rejection_reason(node)
            .is_none_or(|reason| is_delete && reason.code == ErrorCode::DiskFull)
    }

    /// Returns the reason why `node`, which may be this node, is known to reject writes.
    fn write_rejection_reason(&self, node: NodeId) -> Option<ErrorResponse> {
        if node == self.peers.me {
            return self.replica.admit(false).as_ref().err().map(write_rejection);
        }
        self.peers.write_rejection_reason(node)
    }

    /// Fails unless this node knows the time well enough for `put`. A timestamp may come from the node's own wall
    /// clock as a last resort. An expiry time may not, because a slow clock would make the value expire at once.
    fn check_time(&self, put: &ValidatedPut) -> Result<(), ErrorResponse> {
        let bucket = &put.location.bucket;
        let cluster_time = &self.context.cluster_time;
        let needs_cluster_time = !bucket.kind.has_siblings() && !self.config.wall_clock_timestamps;
        if needs_cluster_time && (!cluster_time.is_ready() || cluster_time.detect_jump()) {
            return Err(ErrorResponse::unavailable(CLUSTER_TIME_UNKNOWN)
                .with_hint("retry in a few seconds, or connect to another node"));
        }
        if put.request.operations.iter().any(|operation| may_set_expiry(bucket, operation)) {
            cluster_time.time_for_expiry_ms()?;
        }
        Ok(())
    }

    /// Waits until [`Self::check_time`] succeeds, for at most `CLUSTER_TIME_TIMEOUT`.
    async fn await_time(&self, put: &ValidatedPut) -> Result<(), ErrorResponse> {
        let deadline = Instant::now() + CLUSTER_TIME_TIMEOUT;
        self.context.cluster_time.wait_until(deadline, || self.check_time(put).is_ok()).await;
        self.check_time(put)
    }

    /// Returns the write quorum under `view` and the replicas to write to, from the key's preference list.
    pub(super) fn plan_write(
        &self,
        view: &ClusterView,
        location: &KeyLocation,
        options: RequestOptions,
        is_delete: bool,
    ) -> Result<(WriteQuorum, PerReplica<ReplicaTarget>), ErrorResponse> {
        let requirement =
            view.configuration.write_requirement(location.group, &self.quorum_rule(view, location, options)?);
        let preference_list =
            self.preference_list(view, location.group, self.is_sloppy(options), &requirement, |node| {
                self.accepts(node, is_delete && view.is_primary(location.group, node))
            });
        let mut preference_list =
            preference_list.map_err(|error| self.with_rejection_reasons(view, location, error))?;
        let readable = readable_quorums(view.placement(location.group), &requirement, self.peers.me);
        if let Some(quorum) = readable.iter().find(|it| count_in_quorum(&preference_list.primaries, it) == 0)
        {
            return Err(self.with_rejection_reasons(view, location, unreadable_write_error(view, quorum)));
        }
        let write_quorum = WriteQuorum::new(requirement, &preference_list).with_strict_quorums(readable);
        preference_list.primaries.extend(preference_list.fallbacks);
        Ok((write_quorum, preference_list.primaries))
    }

    /// Restarts a put whose version already has its dot: sends the state to the key's current primaries and
    /// counts a new write quorum.
    pub(super) fn restart_put(
        &self,
        location: KeyLocation,
        state: Arc<KeyState>,
        written: WrittenVersion,
        options: RequestOptions,
        deadline: Instant,
        responder: Responder,
    ) {
        let view = self.peers.view();
        match self.plan_write(&view, &location, options, state.is_deleted()) {
            Ok((write_quorum, targets)) => {
                let client = WaitingClient::new(responder, options, self.is_sloppy(options));
                let kind = RequestKind::Put(PendingPut {
                    client,
                    write_quorum,
                    state,
                    local_replica: None,
                    written,
                });
                self.begin(
                    CoordinatedRequest { location, view, trace: options.trace, deadline, kind },
                    &targets,
                );
            }
            Err(error) => {
                responder.reject(&self.outcomes, ErrorResponse { code: ErrorCode::Unknown, ..error })
            }
        }
    }

    /// Writes the put's version to the local replica. Also returns the updated session token.
    fn write_local(
        &self,
        view: &ClusterView,
        location: &KeyLocation,
        context: Option<&ClientContext>,
        put: WriteRequest,
    ) -> Result<(LocalWrite, Bytes), ErrorResponse> {
        let mut session = self.open_session(put.session.as_ref())?;
        let written = if location.bucket.kind.is_typed() {
            self.write_typed(view, location, put, session.as_mut())?
        } else {
            let dependencies = match &mut session {
                Some(session) => self.prepare_session_put(location, session)?,
                None => Bytes::new(),
            };
            let versions = self.new_versions(location, &put, &dependencies)?;
            let stored = self.replica.put(location, context, versions)?;
            LocalWrite { stored, replies: Vec::new() }
        };
        let Some(mut session) = session else { return Ok((written, Bytes::new())) };
        let StorePutResult { dot, state, context, .. } = &written.stored;
        for version in state
            .siblings()
            .iter()
            .filter(|sibling| sibling.dot == *dot || context.dots.contains(sibling.dot))
        {
            session.record_write(location.group, version, self.replica.max_timestamp());
        }
        Ok((written, self.session_tokens.seal(&mut session)))
    }

    /// Returns the versions that `put` adds to a key that is not typed.
    fn new_versions(
        &self,
        location: &KeyLocation,
        put: &WriteRequest,
        dependencies: &Bytes,
    ) -> Result<NewSiblings, ErrorResponse> {
        let now_ms = self.context.cluster_time.now_ms();
        let writes = (0..).zip(put.operations.iter().filter_map(TypedOp::as_plain_write));
        let mut versions = writes.map(|(index, PlainWrite { value, expiry })| NewVersion {
            content: content(&location.bucket, value.cloned(), expiry, now_ms),
            dependencies: dependencies.clone(),
            idempotency_key: match put.identity {
                Some(WriteIdentity::IdempotencyKey(first)) => Some(first.wrapping_add(index)),
                _ => None,
            },
        });
        let first = versions.next().ok_or_else(|| ErrorResponse::internal("a write has nothing to store"))?;
        Ok(NewSiblings { first, others: versions.collect() })
    }

    /// Orders a put after the session's earlier requests. Returns the dependencies to store with the put.
    fn prepare_session_put(
        &self,
        location: &KeyLocation,
        session: &mut ActiveSession,
    ) -> Result<Bytes, ErrorResponse> {
        self.check_token_growth(session)?;
        if let Some(timestamp) = session.state.timestamp() {
            self.replica.observe_timestamp(timestamp);
        }
        Ok(if location.bucket.kind.uses_timestamps() {
            session.lww_dependencies(location.group)
        } else {
            session.dependencies()
        })
    }

    /// Fails if one more write could make the session's token too large. Once the version is written, the put
    /// can no longer be rejected.
    pub(super) fn check_token_growth(&self, session: &mut ActiveSession) -> Result<(), ErrorResponse> {
        check_token_size(self.session_tokens.seal(session).len() + TOKEN_GROWTH_MAX)
    }

    /// Writes the version of an [admitted](Self::admit) put locally, and replicates it to the other replicas.
    pub(super) fn write_and_replicate(
        &self,
        view: Arc<ClusterView>,
        put: ValidatedPut,
        responder: Responder,
    ) {
        let ValidatedPut { request: put, location, context } = put;
        let me = self.peers.me;
        let options = put.options;
        let plan = self.plan_write(&view, &location, options, put.is_delete());
        let started = plan.and_then(|(write_quorum, targets)| {
            self.replica.trace_message(options.trace, me, TraceEvent::RequestSent);
            Ok((write_quorum, targets, self.write_local(&view, &location, context.as_ref(), put)?))
        });
        let (write_quorum, mut targets, (LocalWrite { stored: written, replies }, session)) = match started {
            Ok(started) => started,
            Err(error) => return self.reject_validated(responder, error, options),
        };
        self.replica.trace_message(options.trace, me, TraceEvent::Served);
        let mut requests = 1;
        if let Responder::Combined { group, .. } = &responder {
            group.record_state(&written.state);
            requests = group.responders.len();
        }
        self.record_cost(&location, KeyUse::of(&written.state, requests), responder.deadline());
        let logged = LoggedWrite::new(&location, &written);
        let context = self.seal_context(&location, written.context);
        let count_siblings = || written.state.visible_siblings(self.context.cluster_time.now_ms()).count();
        let sibling_count = location.bucket.kind.has_siblings().then(count_siblings);
        let version = WrittenVersion {
            dot: (written.dot.actor.0, written.dot.seq),
            context,
            session,
            replies,
            sibling_count,
            timestamp: written.timestamp.map(u64::from),
            logged,
        };
        let deadline = responder.deadline().end();
        let client = WaitingClient::new(responder, options, self.is_sloppy(options));
        let kind = RequestKind::Put(PendingPut {
            client,
            write_quorum,
            state: written.state,
            local_replica: Some(me),
            written: version,
        });
        targets.retain(|target| target.replica != me);
        targets.insert(0, ReplicaTarget { replica: me, hint_for: None });
        let trace = options.trace;
        // Replication runs concurrently with the local commit.
        let Some(tag) = self.begin(CoordinatedRequest { location, view, trace, deadline, kind }, &targets)
        else {
            return;
        };
        let this = self.this.clone();
        self.replica.on_durable(written.commit, move |durable| {
            let Some(this) = this.upgrade() else { return };
            this.replica.trace_message(trace, me, TraceEvent::ResponseReceived);
            this.record_local_write(tag, durable.map_err(ReplicaWriteError::from));
        });
    }
}

/// Builds the response to a put.
pub(super) fn build_put_response(
    view: &ClusterView,
    WrittenVersion { dot, context, session, replies, sibling_count, timestamp, .. }: WrittenVersion,
    replicas: PerReplica<NodeId>,
) -> PutResponse {
    PutResponse { context, dot, replicas: names(view, replicas), session, replies, sibling_count, timestamp }
}
