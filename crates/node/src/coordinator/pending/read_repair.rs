//! The handler of a read repair in flight, which writes a get's merged state to the primaries that responded
//! with a stale one (DeCandia et al., "Dynamo: Amazon's Highly Available Key-value Store", 2007, section 5).
//! A blocking read repair also holds back the get's response until enough replicas have that state.

use std::sync::Arc;

use chinwag_membership::NodeId;
use chinwag_protocol::wire::{ErrorResponse, RequestOptions};
use chinwag_storage::KeyState;
use chinwag_topology::{QuorumRequirement, QuorumShortfall};
use tokio::time::Instant;

use super::request::{NextStep, RequestInfo};
use super::{CoordinatorAction, CoordinatorActions, GetOutcome, ReplicaResponse};
use crate::cluster::view::{PerReplica, ReplicaTarget};
use crate::coordinator::error::ReplicaError;
use crate::coordinator::read_policy::SpareReplicas;

/// The state of a read repair in flight.
#[derive(Debug)]
pub(in crate::coordinator) struct PendingRepair<A> {
    /// The merged state, which is written to the replicas.
    pub(in crate::coordinator) state: Arc<KeyState>,
    /// The get that waits for this repair. `None` in the background, and once the get has its response.
    pub(in crate::coordinator) blocked: Option<Box<BlockedGet<A>>>,
}

/// The progress of a get's blocking read repair. It stays valid if the key's placement changes.
#[derive(Debug)]
pub(in crate::coordinator) struct RepairProgress {
    /// The options of the get.
    pub(in crate::coordinator) options: RequestOptions,
    /// The deadline of the get.
    pub(in crate::coordinator) deadline: Instant,
    /// The primaries that have the merged state, or for which a fallback has responded.
    pub(in crate::coordinator) up_to_date: PerReplica<NodeId>,
    /// The primaries that have responded with a stale state, and to which no repair has been sent yet.
    pub(in crate::coordinator) stale: Vec<ReplicaTarget>,
}

impl RepairProgress {
    /// Returns the shortfall of a quorum with too few up-to-date replicas, or `None` if the get may respond.
    pub(in crate::coordinator) fn shortfall(
        &self,
        requirement: &QuorumRequirement,
    ) -> Option<QuorumShortfall> {
        requirement.shortfall(|_, quorum| quorum.count(self.up_to_date.iter().copied()))
    }
}

/// A get whose response waits for a blocking read repair.
#[derive(Debug)]
pub(in crate::coordinator) struct BlockedGet<A> {
    pub(in crate::coordinator) outcome: GetOutcome<A>,
    pub(in crate::coordinator) progress: RepairProgress,
    /// The quorums that must have the merged state.
    pub(in crate::coordinator) requirement: QuorumRequirement,
    pub(in crate::coordinator) spares: SpareReplicas,
    pub(in crate::coordinator) failed: Vec<(NodeId, ReplicaError)>,
}

impl<A> BlockedGet<A> {
    /// Returns the action that ends the get: its response, or an error if too few replicas are up to date.
    pub(in crate::coordinator) fn finish(self) -> CoordinatorAction<A> {
        let Some(QuorumShortfall { counted, needed }) = self.progress.shortfall(&self.requirement) else {
            return CoordinatorAction::RespondToGet(self.outcome);
        };
        let GetOutcome { responder, view, .. } = self.outcome;
        let failures: String =
            self.failed.iter().map(|(node, error)| format!("; {}: {error}", view.name(*node))).collect();
        let error = ErrorResponse::unknown(format!(
            "blocking read repair failed: {counted} of {needed} required replicas have the result{failures}"
        ))
        .with_hint("check the replicas with `chinwag cluster status`, or use a lower consistency level");
        CoordinatorAction::Reject { responder, error }
    }
}

impl<A> PendingRepair<A> {
    /// Records one replica's result.
    pub(super) fn record_response(
        &mut self,
        target: ReplicaTarget,
        result: Result<ReplicaResponse, ReplicaError>,
        actions: &mut CoordinatorActions<A>,
    ) {
        match &result {
            Ok(_) => actions.push(CoordinatorAction::CountReadRepair),
            Err(reason) => {
                tracing::debug!(%reason, "read repair failed; anti-entropy will repair the replica")
            }
        }
        let Some(blocked) = &mut self.blocked else { return };
        match result {
            Ok(_) => blocked.progress.up_to_date.push(target.replica),
            Err(error) => blocked.failed.push((target.replica, error)),
        }
    }

    /// Emits the actions that follow from the responses so far.
    pub(super) fn advance(
        &mut self,
        request: &RequestInfo<'_>,
        actions: &mut CoordinatorActions<A>,
    ) -> NextStep {
        if let Some(blocked) = &mut self.blocked {
            let expected = blocked.progress.up_to_date.iter().copied().chain(request.expected());
            let spares = blocked.spares.take_needed(&blocked.requirement, expected);
            if !spares.is_empty() {
                return NextStep::Contact(spares.into_vec());
            }
        }
        let is_decided = |blocked: &mut Box<BlockedGet<A>>| {
            request.all_responded && request.resending().next().is_none()
                || blocked.progress.shortfall(&blocked.requirement).is_none()
        };
        actions.extend(self.blocked.take_if(is_decided).map(|blocked| blocked.finish()));
        if self.blocked.is_some() { NextStep::Wait } else { request.wait_or_finish() }
    }
}
