//! The handler of a put in flight: acknowledges the put once the write quorum is reached, tries fallbacks if
//! it is not, and stores hints for the primaries that missed the write.

use std::mem;
use std::sync::Arc;

use chinwag_membership::NodeId;
use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::{Actor, Dot, KeyState};
use chinwag_topology::QuorumShortfall;

use super::request::{NextStep, RequestInfo};
use super::{
    CoordinatorAction, CoordinatorActions, CoordinatorContext, ReplicaResponse, WaitingClient, WrittenVersion,
};
use crate::cluster::view::{ClusterView, PerReplica, ReplicaTarget};
use crate::coordinator::error::ReplicaError;
use crate::coordinator::quorum::{ReplicaResult, WriteQuorum};

/// The state of a put in flight.
#[derive(Debug)]
pub(in crate::coordinator) struct PendingPut<A> {
    pub(in crate::coordinator) client: WaitingClient<A>,
    pub(in crate::coordinator) write_quorum: WriteQuorum,
    /// The key's state with the new version, which is written to the replicas.
    pub(in crate::coordinator) state: Arc<KeyState>,
    /// The coordinator, which is the first target: it has already written the state, and responds once that
    /// is durable. `None` for a put that was restarted under a new configuration.
    pub(in crate::coordinator) local_replica: Option<NodeId>,
    pub(in crate::coordinator) written: WrittenVersion,
}

impl<A> PendingPut<A> {
    /// Returns the dot of the new version.
    pub(super) fn dot(&self) -> Dot {
        let (actor, seq) = self.written.dot;
        Dot::new(Actor(actor), seq)
    }

    /// Returns true if `target` is the replica that created the version.
    pub(super) fn is_local(&self, target: ReplicaTarget) -> bool {
        self.local_replica == Some(target.replica)
    }

    /// Records one replica's result in the write quorum. If the coordinator cannot store the write itself,
    /// the put fails whatever the other replicas respond.
    pub(super) fn record_response(
        &mut self,
        target: ReplicaTarget,
        result: Result<ReplicaResponse, ReplicaError>,
        actions: &mut CoordinatorActions<A>,
    ) {
        match result {
            Err(ReplicaError::TimedOut) if self.is_local(target) => {
                self.client
                    .reject(ErrorResponse::unknown("the write to the coordinator's disk timed out"), actions);
            }
            Err(error) if self.is_local(target) => {
                self.client.reject(ErrorResponse::internal(error.to_string()), actions);
            }
            result => self.write_quorum.record(ReplicaResult { target, result: result.map(drop) }),
        }
    }

    /// Emits the actions that follow from the responses so far.
    pub(super) fn advance(
        &mut self,
        request: &RequestInfo<'_>,
        context: &CoordinatorContext<'_>,
        actions: &mut CoordinatorActions<A>,
    ) -> NextStep {
        let has_quorum = self.is_stored_locally() && self.write_quorum.shortfall().is_none();
        if let Some(responder) = self.client.responder.take_if(|_| has_quorum) {
            actions.push(CoordinatorAction::RespondToPut {
                responder,
                view: request.view.clone(),
                version: self.written.clone(),
                replicas: self.write_quorum.acknowledged().collect(),
            });
        }
        // A put at a local level tries fallbacks, or fails, without waiting for the other zones.
        if self.client.is_waiting() && !request.awaited().any(|target| self.counts(target)) {
            let fallbacks = self.choose_fallbacks(request, context);
            if !fallbacks.is_empty() {
                return NextStep::Contact(fallbacks);
            }
            if request.resending().any(|target| self.counts(target)) {
                return NextStep::Wait;
            }
            self.client.reject(self.quorum_error(request.view), actions);
        }
        if !request.all_responded {
            return NextStep::Wait;
        }
        // A put that missed its quorum needs hints too, because its version stays on some replicas.
        if self.is_stored_locally() && !self.write_quorum.missed.is_empty() {
            actions.push(CoordinatorAction::StoreHints {
                location: request.location.clone(),
                state: self.state.clone(),
                missed: mem::take(&mut self.write_quorum.missed),
            });
        }
        NextStep::Finish
    }

    /// Returns true if the response of `target` matters to the client.
    fn counts(&self, target: ReplicaTarget) -> bool {
        self.is_local(target) || self.write_quorum.requirement.counts(target.primary())
    }

    /// Returns true once the version is durable on the replica that created it.
    fn is_stored_locally(&self) -> bool {
        self.local_replica
            .is_none_or(|local| self.write_quorum.acknowledged().any(|replica| replica == local))
    }

    /// Returns fallbacks for the primaries that missed the write, and lets them count towards the write
    /// quorum. Fallbacks are tried at most once.
    fn choose_fallbacks(
        &mut self,
        request: &RequestInfo<'_>,
        context: &CoordinatorContext<'_>,
    ) -> Vec<ReplicaTarget> {
        if !mem::take(&mut self.client.allow_fallbacks) {
            return Vec::new();
        }
        self.write_quorum.allow_fallbacks();
        let RequestInfo { location, view, contacted, .. } = request;
        let WriteQuorum { requirement, missed, .. } = &self.write_quorum;
        view.extra_fallbacks(location.group, requirement, missed, contacted, context.accepts_writes)
    }

    /// Builds the error for a put that too few replicas stored.
    fn quorum_error(&self, view: &ClusterView) -> ErrorResponse {
        let QuorumShortfall { counted, needed } = self.write_quorum.shortfall().unwrap_or_default();
        let replicas: PerReplica<_> = self.write_quorum.acknowledged().map(|it| view.name(it)).collect();
        let replicas = replicas.join(", ");
        let mut errors = Vec::from_iter(self.write_quorum.errors.iter().map(|error| format!("; {error}")));
        errors.dedup();
        let errors = errors.concat();
        ErrorResponse::unknown(format!(
            "write quorum not reached: {counted} of {needed} required replicas acknowledged in time \
             ({replicas}){errors}"
        ))
    }
}
