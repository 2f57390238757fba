//! The state machine of one request in flight: records replica responses, checks the read quorum or write
//! quorum, and decides on fallbacks, read repair and hints.

use std::sync::Arc;

use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::{Actor, Dot};

use super::{
    CoordinatedRequest, CoordinatorAction, CoordinatorActions, CoordinatorContext, REPLICA_INDEX_BITS,
    ReplicaRequest, ReplicaResponse, RequestKind,
};
use crate::cluster::view::{ClusterView, PerReplica, ReplicaTarget};
use crate::cluster::wire::ReadOptions;
use crate::coordinator::quorum::{ReadQuorum, ReplicaResult};
use crate::coordinator::session::MissingDependencies;
use crate::key_location::KeyLocation;

const NO_PRIMARY_RESPONDED: &str = "none of the key's owners answered from a complete copy, and whoever stands in for them \
    has only what was written since they are gone: nobody can say whether it has a value";
const TIMED_OUT: &str = "no answer in time";

/// A request in flight and the replicas that it was sent to.
#[derive(Debug)]
pub(super) struct PendingRequest<A> {
    pub(super) request: CoordinatedRequest<A>,
    pub(super) contacted: PerReplica<ReplicaTarget>,
    /// A bit mask of the replicas in `contacted` that have not responded.
    pub(super) waiting: u32,
    /// The response to a client that waits for the staleness verdict.
    pub(super) deferred_response: Option<Box<CoordinatorAction<A>>>,
}

impl<A> PendingRequest<A> {
    pub(super) fn is_awaited(&self) -> bool {
        matches!(&self.request.kind, RequestKind::Get { client, .. } | RequestKind::Put { client, .. } if client.responder.is_some())
    }

    pub(super) fn send_to(&mut self, id: u64, targets: &[ReplicaTarget]) -> CoordinatorAction<A> {
        let first = self.contacted.len();
        let tagged = (first..1 << REPLICA_INDEX_BITS).zip(targets);
        let tagged: PerReplica<_> =
            tagged.map(|(index, &target)| (id << REPLICA_INDEX_BITS | index as u64, target)).collect();
        self.contacted.extend(tagged.iter().map(|(_, target)| *target));
        self.waiting |= (1 << self.contacted.len()) - (1 << first);
        CoordinatorAction::Send(self.replica_request(tagged))
    }

    pub(super) fn replica_request(&self, mut targets: PerReplica<(u64, ReplicaTarget)>) -> ReplicaRequest {
        let CoordinatedRequest { location, view, trace, deadline, kind } = &self.request;
        let mut read_options = ReadOptions::default();
        let mut new_dot = None;
        let state = match kind {
            RequestKind::Get { client, session, .. } => {
                let requests_repair =
                    session.as_ref().is_some_and(|read| read.attempts > 0 && !read.is_local);
                read_options = ReadOptions {
                    is_strict: client.options.primaries,
                    is_session_read: session.is_some(),
                    requests_repair,
                };
                None
            }
            RequestKind::ReadRepair { state } => Some(state.clone()),
            RequestKind::Put { state, local_replica, written, .. } => {
                new_dot = Some(Dot::new(Actor(written.dot.0), written.dot.1));
                targets.retain(|(_, target)| Some(target.replica) != *local_replica);
                Some(state.clone())
            }
        };
        let location = location.clone();
        let view = view.clone();
        ReplicaRequest {
            location,
            view,
            trace: *trace,
            deadline: *deadline,
            read_options,
            state,
            new_dot,
            targets,
        }
    }

    pub(super) fn record_response(
        &mut self,
        target: ReplicaTarget,
        result: Result<ReplicaResponse, String>,
        actions: &mut CoordinatorActions<A>,
    ) {
        match &mut self.request.kind {
            RequestKind::Get { read_quorum, .. } => {
                let unexpected = || "the member answered another question".to_owned();
                let result = match result {
                    Ok(ReplicaResponse::State(state)) => Ok(state),
                    Ok(ReplicaResponse::SameState) => read_quorum.first().ok_or_else(unexpected),
                    Ok(ReplicaResponse::IncompleteState(state)) => {
                        return read_quorum.record_incomplete(target.replica, state);
                    }
                    Ok(ReplicaResponse::StateWithClock(state, clock)) => state
                        .or_else(|| read_quorum.first())
                        .inspect(|_| {
                            read_quorum.clock.union_with(&clock);
                        })
                        .ok_or_else(unexpected),
                    Ok(ReplicaResponse::Stored) => Err(unexpected()),
                    Err(reason) => Err(reason),
                };
                read_quorum.record(ReplicaResult { target, result });
            }
            RequestKind::Put { client, local_replica, .. }
                if Some(target.replica) == *local_replica && result.is_err() =>
            {
                // If the coordinator cannot store the write itself, the put fails whatever the other replicas
                // respond.
                let reason = result.err().unwrap_or_default();
                let error = ErrorResponse::internal(reason);
                actions.extend(
                    client.responder.take().map(|responder| CoordinatorAction::Reject { responder, error }),
                );
            }
            RequestKind::Put { write_quorum, .. } => {
                write_quorum.record(ReplicaResult { target, result: result.map(drop) })
            }
            RequestKind::ReadRepair { .. } => match result {
                Ok(_) => actions.push(CoordinatorAction::CountReadRepair),
                Err(reason) => {
                    tracing::debug!(%reason, "read repair did not reach a replica; anti-entropy will");
                }
            },
        }
    }

    /// Treats every replica that has not responded as failed.
    pub(super) fn time_out(&mut self, actions: &mut CoordinatorActions<A>) {
        for (index, target) in self.contacted.clone().into_iter().enumerate() {
            if self.waiting >> index & 1 == 0 {
                continue;
            }
            if let RequestKind::Put { client, local_replica, .. } = &mut self.request.kind
                && Some(target.replica) == *local_replica
            {
                let error = ErrorResponse::unknown("this member's disk did not store it in time");
                actions.extend(
                    client.responder.take().map(|responder| CoordinatorAction::Reject { responder, error }),
                );
            } else {
                self.record_response(target, Err(TIMED_OUT.to_owned()), actions);
            }
        }
        self.waiting = 0;
        match &mut self.request.kind {
            RequestKind::Get { client, .. } | RequestKind::Put { client, .. } => {
                client.allow_fallbacks = false
            }
            RequestKind::ReadRepair { .. } => {}
        }
    }

    /// Emits the actions that follow from the responses so far. Returns true if the request is finished.
    pub(super) fn advance(
        &mut self,
        id: u64,
        context: &CoordinatorContext<'_>,
        actions: &mut CoordinatorActions<A>,
    ) -> bool {
        let all_responded = self.waiting == 0;
        if self.must_wait(id, context, actions) {
            return all_responded;
        }
        let CoordinatedRequest { location, view, trace, kind, .. } = &mut self.request;
        let fallbacks = match kind {
            RequestKind::ReadRepair { .. } => return all_responded,
            RequestKind::Get { client, read_quorum, needed, read_repair, session } => {
                if all_responded && !client.options.primaries && session.is_none() {
                    read_quorum.count_incomplete();
                }
                if let Some(responder) = client.responder.take_if(|_| read_quorum.counted() >= *needed) {
                    let state = read_quorum.merged((context.max_timestamp)(location));
                    if state.siblings().is_empty() && read_quorum.has_only_fallbacks() {
                        actions.push(CoordinatorAction::Reject {
                            responder,
                            error: ErrorResponse::unavailable(NO_PRIMARY_RESPONDED),
                        });
                        return true;
                    }
                    let location = location.clone();
                    let view = view.clone();
                    let state = read_quorum.visible(state);
                    let replicas = read_quorum.replicas().collect();
                    let session = session.take().map(|read| (read, std::mem::take(&mut read_quorum.clock)));
                    read_quorum.returned = Some(state.clone());
                    let response = CoordinatorAction::RespondToGet {
                        responder,
                        location,
                        view,
                        state,
                        replicas,
                        session,
                        staleness: None,
                    };
                    match client.options.staleness {
                        true => self.deferred_response = Some(Box::new(response)),
                        false => actions.push(response),
                    }
                }
                if client.responder.is_none() {
                    if all_responded && *read_repair {
                        actions.extend(CoordinatorAction::read_repair(
                            location,
                            view,
                            *trace,
                            read_quorum,
                            context,
                        ));
                    }
                    return all_responded;
                }

                if all_responded && std::mem::take(&mut client.allow_fallbacks) {
                    view.extra_fallbacks(
                        location.group,
                        &read_quorum.missed(view, location.group),
                        &self.contacted,
                        |_| true,
                    )
                } else {
                    Vec::new()
                }
            }
            RequestKind::Put { client, write_quorum, state, local_replica, written } => {
                let is_stored_locally = local_replica.is_none_or(|local_replica| {
                    write_quorum.acknowledged().any(|replica| replica == local_replica)
                });
                let has_quorum = is_stored_locally && write_quorum.shortfall().is_none();
                if let Some(responder) = client.responder.take_if(|_| has_quorum) {
                    let view = view.clone();
                    let version = written.clone();
                    actions.push(CoordinatorAction::RespondToPut {
                        responder,
                        view,
                        version,
                        replicas: write_quorum.acknowledged().collect(),
                    });
                }
                if client.responder.is_none() {
                    if all_responded && is_stored_locally && !write_quorum.missed.is_empty() {
                        let missed = std::mem::take(&mut write_quorum.missed);
                        actions.push(CoordinatorAction::StoreHints {
                            location: location.clone(),
                            state: state.clone(),
                            missed,
                        });
                    }
                    return all_responded;
                }
                if all_responded && std::mem::take(&mut client.allow_fallbacks) {
                    write_quorum.allow_fallbacks();
                    view.extra_fallbacks(
                        location.group,
                        &write_quorum.missed,
                        &self.contacted,
                        context.accepts_writes,
                    )
                } else {
                    Vec::new()
                }
            }
        };
        if !fallbacks.is_empty() {
            actions.push(self.send_to(id, &fallbacks));
        } else if all_responded {
            // The request has failed, but hints must still be stored for the replicas that missed it.
            self.reject(actions);
            return self.advance(id, context, actions);
        }
        false
    }

    /// Returns true for a session's read that the responses so far do not satisfy, but later ones may.
    fn must_wait(
        &mut self,
        id: u64,
        context: &CoordinatorContext<'_>,
        actions: &mut CoordinatorActions<A>,
    ) -> bool {
        let CoordinatedRequest { location, view, kind, .. } = &mut self.request;
        let RequestKind::Get { client, read_quorum, needed, session: Some(read), .. } = kind else {
            return false;
        };
        if client.responder.is_none() {
            return false;
        }
        if !read_quorum.will_count(*needed) {
            return read.waiting.is_some();
        }
        let missing = if read_quorum.counted() < *needed {
            Ok(Some(MissingDependencies::default()))
        } else {
            let max_timestamp = (context.max_timestamp)(location);
            let state = read_quorum.visible(read_quorum.merged(max_timestamp));
            read.check_dependencies(
                location.group,
                &state,
                &read_quorum.clock,
                view.configuration.id().epoch(),
                max_timestamp,
            )
        };
        match missing {
            Ok(None) => false,
            Ok(Some(missing)) => {
                let since = read.wait_for(missing, (context.now)());
                if !std::mem::replace(&mut read_quorum.is_behind, true) && self.waiting != 0 {
                    actions.push(CoordinatorAction::WaitForReplicas { id, since });
                }
                true
            }
            Err(error) => {
                actions.extend(
                    client.responder.take().map(|responder| CoordinatorAction::Reject { responder, error }),
                );
                false
            }
        }
    }

    /// Fails the request because too few replicas responded.
    fn reject(&mut self, actions: &mut CoordinatorActions<A>) {
        let CoordinatedRequest { view, kind, .. } = &mut self.request;
        let (client, error) = match kind {
            RequestKind::ReadRepair { .. } => return,
            RequestKind::Get { client, read_quorum, needed, read_repair, .. } => {
                *read_repair = false;
                let reasons =
                    read_quorum.failed.iter().map(|(node, reason)| format!("{}: {reason}", view.name(*node)));
                let have = read_quorum.counted();
                let reasons = reasons.collect::<Vec<_>>().join("; ");
                (client, format!("{have} of {needed} replicas answered in time ({reasons})"))
            }
            RequestKind::Put { client, write_quorum, .. } => {
                let (have, needed) = write_quorum.shortfall().unwrap_or_default();
                let replicas: PerReplica<_> = write_quorum.acknowledged().map(|it| view.name(it)).collect();
                let reasons: String =
                    write_quorum.reasons.iter().map(|reason| format!("; {reason}")).collect();
                let replicas = replicas.join(", ");
                (client, format!("{have} of {needed} replicas stored it in time ({replicas}){reasons}"))
            }
        };
        let error = ErrorResponse::unknown(error);
        actions
            .extend(client.responder.take().map(|responder| CoordinatorAction::Reject { responder, error }));
    }
}

impl<A> CoordinatorAction<A> {
    /// Returns the read repair for the primaries that responded to a get with a stale state, if there are
    /// any.
    fn read_repair(
        location: &KeyLocation,
        view: &Arc<ClusterView>,
        trace: Option<u64>,
        read_quorum: &ReadQuorum,
        context: &CoordinatorContext<'_>,
    ) -> Option<Self> {
        let state = read_quorum.merged((context.max_timestamp)(location));
        let stale = read_quorum.stale_primaries(&state);
        (!stale.is_empty()).then(|| Self::ReadRepair {
            location: location.clone(),
            view: view.clone(),
            trace,
            state,
            stale,
        })
    }
}
