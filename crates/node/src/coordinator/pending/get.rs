//! The handler of a get in flight: responds once the read quorum is reached, tries spare replicas and then
//! fallbacks if it is not, and starts read repair.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_protocol::staleness::Staleness;
use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::KeyState;
use chinwag_topology::{QuorumRequirement, QuorumShortfall, ReadRepair};
use tokio::time::Instant;

use super::request::{NextStep, RequestInfo};
use super::{
    CoordinatorAction, CoordinatorActions, CoordinatorContext, GetOutcome, RepairProgress, ReplicaResponse,
    WaitingClient,
};
use crate::cluster::view::{ClusterView, PerReplica, ReplicaTarget};
use crate::cluster::wire::ReadOptions;
use crate::coordinator::error::{ReplicaError, lost_replicas_error};
use crate::coordinator::names;
use crate::coordinator::quorum::{ReadQuorum, ReplicaResult};
use crate::coordinator::read_policy::{ReadPurpose, SpareReplicas};
use crate::coordinator::session::SessionRead;
use crate::coordinator::staleness::{StalenessCounts, SuspectRead};
use crate::key_location::KeyLocation;

const NO_PRIMARY_RESPONDED: &str = "cannot determine whether the key exists: no primary replica with \
    complete data responded. Fallbacks store only recent writes, and a primary is incomplete until it has caught up";

/// The state of a get in flight.
#[derive(Debug)]
pub(in crate::coordinator) struct PendingGet<A> {
    pub(in crate::coordinator) client: WaitingClient<A>,
    pub(in crate::coordinator) read_quorum: ReadQuorum,
    /// The session's read state, until the client has its response.
    pub(in crate::coordinator) session: Option<Box<SessionRead>>,
    /// Why the key is read. The read before a typed write does not count in the staleness statistics.
    pub(in crate::coordinator) purpose: ReadPurpose,
    /// The estimated round-trip time to the client.
    pub(in crate::coordinator) client_round_trip: Duration,
    /// The instant at which the get arrived at this node.
    began: Instant,
    pub(in crate::coordinator) spares: SpareReplicas,
    read_repair: ReadRepair,
    /// The state that a blocking read repair writes, and the primaries to which it is sent.
    repaired: Option<(Arc<KeyState>, Vec<ReplicaTarget>)>,
    /// The response to a client that waits for the staleness verdict.
    deferred_response: Option<Box<GetOutcome<A>>>,
}

impl<A> PendingGet<A> {
    /// Creates a get that responds once `requirement` is met.
    pub(in crate::coordinator) fn new(
        client: WaitingClient<A>,
        began: Instant,
        requirement: QuorumRequirement,
        read_repair: ReadRepair,
        session: Option<Box<SessionRead>>,
    ) -> Self {
        Self {
            client,
            read_quorum: ReadQuorum::new(requirement),
            session,
            purpose: ReadPurpose::Get,
            client_round_trip: Duration::ZERO,
            began,
            spares: SpareReplicas::default(),
            read_repair,
            repaired: None,
            deferred_response: None,
        }
    }

    /// Returns the options of the reads that are sent to the replicas.
    pub(super) fn read_options(&self) -> ReadOptions {
        ReadOptions {
            is_strict: self.client.options.strict,
            is_session_read: self.session.is_some(),
            requests_repair: self.session.as_ref().is_some_and(|read| read.attempts > 0 && !read.is_local),
        }
    }

    /// Records one replica's result in the read quorum.
    pub(super) fn record_response(
        &mut self,
        target: ReplicaTarget,
        result: Result<ReplicaResponse, ReplicaError>,
    ) {
        let read_quorum = &mut self.read_quorum;
        let result = match result {
            Ok(ReplicaResponse::State(state)) => Ok(state),
            Ok(ReplicaResponse::SameState) => read_quorum.first().ok_or(ReplicaError::UnexpectedResponse),
            Ok(ReplicaResponse::IncompleteState(state)) => {
                return read_quorum.record_incomplete(target.replica, state, ReplicaError::Incomplete);
            }
            Ok(ReplicaResponse::LostState(state)) => {
                return read_quorum.record_incomplete(target.replica, state, ReplicaError::LostDirectory);
            }
            Ok(ReplicaResponse::StateWithClock(state, clock)) => {
                match state.or_else(|| read_quorum.first()) {
                    Some(state) => {
                        read_quorum.clock.union_with(&clock);
                        Ok(state)
                    }
                    None => Err(ReplicaError::UnexpectedResponse),
                }
            }
            Ok(ReplicaResponse::Stored) => Err(ReplicaError::UnexpectedResponse),
            Err(error) => Err(error),
        };
        read_quorum.record(ReplicaResult { target, result });
    }

    /// Emits the actions that follow from the responses so far.
    pub(super) fn advance(
        &mut self,
        request: &RequestInfo<'_>,
        context: &CoordinatorContext<'_>,
        actions: &mut CoordinatorActions<A>,
    ) -> NextStep {
        if self.client.is_waiting() {
            let expected = self.read_quorum.counted_primaries().chain(request.expected());
            let spares = self.spares.take_needed(&self.read_quorum.requirement, expected);
            if !spares.is_empty() {
                return NextStep::Contact(spares.into_vec());
            }
        }
        if self.wait_for_session(request, context, actions) {
            return request.wait_or_finish();
        }
        if request.all_responded && !self.client.options.strict && self.session.is_none() {
            self.read_quorum.count_incomplete();
        }
        let has_quorum = self.read_quorum.shortfall().is_none();
        if let Some(responder) = self.client.responder.take_if(|_| has_quorum) {
            let merged = self.read_quorum.merged((context.max_timestamp)(request.location));
            if merged.siblings().is_empty() && self.read_quorum.has_only_fallbacks() {
                self.client.responder = Some(responder);
                return self.wait_for_primary_or_reject(request, actions);
            }
            self.respond(responder, merged, request, actions);
        }
        if !request.all_responded {
            return NextStep::Wait;
        }
        if self.client.is_waiting() {
            return self.try_fallbacks_or_reject(request, actions);
        }
        if request.location.bucket.kind.is_typed()
            && self.purpose != ReadPurpose::BeforeWrite
            && let Some(state) = self.read_quorum.largest_if_divergent()
        {
            actions.push(CoordinatorAction::RecordDivergence { key: request.location.key.clone(), state });
        }
        if self.read_repair != ReadRepair::Off {
            actions.extend(self.plan_background_repair(request, context));
        }
        NextStep::Finish
    }

    /// Handles a quorum that has found nothing, but includes no replica that could know of older writes.
    fn wait_for_primary_or_reject(
        &mut self,
        request: &RequestInfo<'_>,
        actions: &mut CoordinatorActions<A>,
    ) -> NextStep {
        let lost = names(request.view, self.read_quorum.lost_primaries());
        let error = if lost.is_empty() {
            ErrorResponse::unavailable(NO_PRIMARY_RESPONDED)
                .with_hint("check which nodes are down with `chinwag cluster members`")
        } else if request.resending().next().is_some() {
            return NextStep::Wait;
        } else {
            lost_replicas_error(&lost)
        };
        self.client.reject(error, actions);
        NextStep::Finish
    }

    /// Returns the read repair that follows all responses, or `None` if no primary needs one.
    fn plan_background_repair(
        &self,
        request: &RequestInfo<'_>,
        context: &CoordinatorContext<'_>,
    ) -> Option<CoordinatorAction<A>> {
        let state = self.read_quorum.merged((context.max_timestamp)(request.location));
        let mut stale = self.read_quorum.stale_primaries(&state);
        if let Some((_, repaired)) = self.repaired.as_ref().filter(|(written, _)| *written == state) {
            stale.retain(|target| !repaired.contains(target));
        }
        (!stale.is_empty()).then(|| CoordinatorAction::ReadRepair {
            location: request.location.clone(),
            view: request.view.clone(),
            trace: request.trace,
            state,
            stale,
        })
    }

    /// Returns the blocking read repair that precedes a response with the `merged` state, if there is one.
    fn plan_blocking_repair(
        &mut self,
        merged: &Arc<KeyState>,
        request: &RequestInfo<'_>,
    ) -> Option<Box<RepairProgress>> {
        if self.read_repair != ReadRepair::Blocking || merged.siblings().is_empty() {
            return None;
        }
        let stale = self.read_quorum.stale_primaries(merged);
        let is_up_to_date = |primary: &NodeId| stale.iter().all(|target| target.replica != *primary);
        let up_to_date = self.read_quorum.counted_primaries().filter(is_up_to_date).collect();
        self.repaired = Some((merged.clone(), stale.clone()));
        let options = self.client.options;
        Some(Box::new(RepairProgress { options, deadline: request.deadline, up_to_date, stale }))
    }

    /// Responds with the `merged` state, or defers the response if the client waits for the staleness
    /// verdict.
    fn respond(
        &mut self,
        responder: A,
        merged: Arc<KeyState>,
        request: &RequestInfo<'_>,
        actions: &mut CoordinatorActions<A>,
    ) {
        let state = self.read_quorum.visible(merged.clone());
        if self.purpose != ReadPurpose::BeforeWrite {
            self.read_quorum.record_returned(state.clone());
        }
        let outcome = GetOutcome {
            responder,
            location: request.location.clone(),
            view: request.view.clone(),
            state,
            repair: self.plan_blocking_repair(&merged, request),
            records: merged,
            replicas: self.read_quorum.replicas().collect(),
            session: self.session.take().map(|read| (read, mem::take(&mut self.read_quorum.clock))),
            staleness: None,
        };
        if self.client.options.staleness {
            self.deferred_response = Some(Box::new(outcome));
        } else {
            actions.push(CoordinatorAction::RespondToGet(outcome));
        }
    }

    /// Handles a read quorum that the contacted replicas did not reach. Fallbacks are tried at most once.
    fn try_fallbacks_or_reject(
        &mut self,
        request: &RequestInfo<'_>,
        actions: &mut CoordinatorActions<A>,
    ) -> NextStep {
        let RequestInfo { location, view, contacted, .. } = request;
        if mem::take(&mut self.client.allow_fallbacks) {
            let missed = self.read_quorum.missed();
            let fallbacks = view.extra_fallbacks(
                location.group,
                &self.read_quorum.requirement,
                &missed,
                contacted,
                |_| true,
            );
            if !fallbacks.is_empty() {
                return NextStep::Contact(fallbacks);
            }
        }
        if request.resending().next().is_some() {
            return NextStep::Wait;
        }
        self.client.reject(self.quorum_error(view), actions);
        NextStep::Finish
    }

    /// Builds the error for a get to which too few replicas responded.
    fn quorum_error(&self, view: &ClusterView) -> ErrorResponse {
        let failures: Vec<_> = self
            .read_quorum
            .failed
            .iter()
            .map(|(node, error)| format!("{}: {error}", view.name(*node)))
            .collect();
        let QuorumShortfall { counted, needed } = self.read_quorum.shortfall().unwrap_or_default();
        ErrorResponse::unknown(format!(
            "read quorum not reached: {counted} of {needed} required replicas responded in time ({})",
            failures.join("; ")
        ))
    }

    /// Compares the client's result with all responses. Counts the verdict if the result lacks nothing, and
    /// requests a staleness check otherwise. Not inlined, so that profiles show its cost.
    #[inline(never)]
    pub(super) fn staleness(
        &mut self,
        location: &KeyLocation,
        view: &ClusterView,
        deadline: Instant,
        context: &CoordinatorContext<'_>,
        counts: &mut StalenessCounts,
    ) -> Option<CoordinatorAction<A>> {
        if !self.read_quorum.has_returned() {
            return None;
        }
        let response = self.deferred_response.take();
        let level = self.client.options.consistency;
        let primaries: PerReplica<_> = self.read_quorum.responding_primaries().collect();
        let has_all_primaries = primaries.len() >= view.placement(location.group).read_replicas().len();
        let Some(missed) = self.read_quorum.missed_writes(location, (context.max_timestamp)(location)) else {
            let verdict = if has_all_primaries { Staleness::Fresh } else { Staleness::Unverified };
            counts.count(view, &location.bucket, level, verdict);
            return response.map(|outcome| CoordinatorAction::respond_with_staleness(*outcome, verdict));
        };
        let read = SuspectRead {
            bucket: location.bucket.clone(),
            level,
            began: self.began,
            client_round_trip: self.client_round_trip,
            primaries,
            has_all_primaries,
            missed,
        };
        Some(CoordinatorAction::CheckStaleness { read: Box::new(read), response, deadline })
    }
}
