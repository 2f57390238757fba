//! The coordinator's sans-IO state machine. It tracks the requests in flight: the replicas that each was sent
//! to, and the responses so far. It has no tasks, sockets or clock. The driver feeds it events and executes
//! the [`CoordinatorAction`]s that it returns.
//!
//! `request` tracks the replicas of a single request, and passes their responses to the handler for the
//! request's kind: `get`, `put` or `read_repair`. `session` holds a get back until the responses satisfy its
//! session.
//!
//! A request stays in the table after the client has its response, until all replicas have responded or the
//! deadline passes. Late responses drive read repair and hinted handoff, and show whether the response
//! missed a write. If a slow replica lets such *background* requests use up their memory, the oldest ones time out early.

mod get;
mod put;
mod read_repair;
mod request;
mod session;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use chinwag_membership::{N_MAX, NodeId};
use chinwag_protocol::staleness::Staleness;
use chinwag_protocol::typed::TypedResult;
use chinwag_protocol::wire::{ErrorResponse, RequestOptions, WireDot};
use chinwag_storage::{Dot, DotSet, HlcTimestamp, KeyState, StoreKey};
pub(super) use get::PendingGet;
pub(super) use put::PendingPut;
pub(super) use read_repair::{BlockedGet, PendingRepair, RepairProgress};
use request::PendingRequest;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::error::ReplicaError;
use super::read_policy::SpareReplicas;
use super::session::SessionRead;
use super::staleness::{LoggedWrite, StalenessCounts, SuspectRead};
use crate::cluster::view::{ClusterView, PerReplica, ReplicaTarget};
use crate::cluster::wire::ReadOptions;
use crate::key_location::KeyLocation;

/// The number of tag bits for the index of a replica within a request. A request can contact the old and new
/// primaries, and a fallback for each.
const REPLICA_INDEX_BITS: u32 = 6;
const _: () = assert!((4 * N_MAX as usize) < 1 << REPLICA_INDEX_BITS);

/// A request that the coordinator runs against a key's replicas.
#[derive(Debug)]
pub(super) struct CoordinatedRequest<A> {
    pub(super) location: KeyLocation,
    /// The cluster view when the request began; used until it completes.
    pub(super) view: Arc<ClusterView>,
    pub(super) trace: Option<u64>,
    pub(super) deadline: Instant,
    pub(super) kind: RequestKind<A>,
}

impl<A> CoordinatedRequest<A> {
    /// Returns the trace id under which the coordinator reports its messages. A read repair has none, because
    /// its writes would be mistaken for the reads of its get.
    fn message_trace(&self) -> Option<u64> {
        self.trace.filter(|_| !matches!(self.kind, RequestKind::ReadRepair(_)))
    }
}

/// The kind of a request, with the state specific to that kind.
#[derive(Debug)]
pub(super) enum RequestKind<A> {
    Get(PendingGet<A>),
    Put(PendingPut<A>),
    ReadRepair(PendingRepair<A>),
}

impl<A> RequestKind<A> {
    /// Returns the responder of the client, unless no client waits for the request.
    pub(super) fn into_responder(self) -> Option<A> {
        match self {
            Self::Get(PendingGet { client, .. }) | Self::Put(PendingPut { client, .. }) => client.responder,
            Self::ReadRepair(repair) => repair.blocked.map(|blocked| blocked.outcome.responder),
        }
    }

    /// Returns the replicas that the request may yet contact for a waiting client.
    fn spares(&mut self) -> Option<&mut SpareReplicas> {
        match self {
            Self::Get(get) => get.client.is_waiting().then_some(&mut get.spares),
            Self::Put(_) => None,
            Self::ReadRepair(repair) => repair.blocked.as_mut().map(|blocked| &mut blocked.spares),
        }
    }
}

/// The result of a get that has reached its read quorum.
#[derive(Debug)]
pub(super) struct GetOutcome<A> {
    pub(super) responder: A,
    pub(super) location: KeyLocation,
    pub(super) view: Arc<ClusterView>,
    /// The merged state of the responses.
    pub(super) state: Arc<KeyState>,
    /// Like `state`, but without the clocks of the replicas that have no record of the key.
    pub(super) records: Arc<KeyState>,
    /// The replicas that contributed to `state`.
    pub(super) replicas: PerReplica<NodeId>,
    /// The session's read state, and the merged replica clock of the responding replicas.
    pub(super) session: Option<(Box<SessionRead>, DotSet)>,
    /// The staleness verdict, if the client waited for it.
    pub(super) staleness: Option<Staleness>,
    /// The blocking read repair that must precede the response.
    pub(super) repair: Option<Box<RepairProgress>>,
}

/// The client that waits for a request's result, and its options.
#[derive(Debug)]
pub(super) struct WaitingClient<A> {
    /// `None` once the client has its response.
    pub(super) responder: Option<A>,
    pub(super) options: RequestOptions,
    /// Whether fallbacks may still be contacted in place of primaries that fail to respond. They are
    /// contacted at most once.
    pub(super) allow_fallbacks: bool,
}

impl<A> WaitingClient<A> {
    pub(super) const fn new(responder: A, options: RequestOptions, allow_fallbacks: bool) -> Self {
        Self { responder: Some(responder), options, allow_fallbacks }
    }

    /// Returns true until the client has its response.
    const fn is_waiting(&self) -> bool {
        self.responder.is_some()
    }

    /// Responds with `error`, unless the client already has its response.
    fn reject(&mut self, error: ErrorResponse, actions: &mut CoordinatorActions<A>) {
        actions.extend(self.responder.take().map(|responder| CoordinatorAction::Reject { responder, error }));
    }
}

/// The version that a put created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct WrittenVersion {
    pub(super) dot: WireDot,
    /// The sealed causal context to return to the client.
    pub(super) context: Bytes,
    /// The sealed session token to return to the client.
    pub(super) session: Bytes,
    /// The results of typed operations.
    pub(super) replies: Vec<TypedResult>,
    /// The number of siblings that the write has left on the local replica, in a bucket with siblings.
    pub(super) sibling_count: Option<usize>,
    pub(super) timestamp: Option<u64>,
    /// The entry for the acknowledgement log.
    pub(super) logged: LoggedWrite,
}

/// A replica's successful response.
#[derive(Debug, Clone)]
pub(super) enum ReplicaResponse {
    State(Arc<KeyState>),
    /// The replica's state equals that of the first response, which is the coordinator's own.
    SameState,
    /// The state at a primary that is still streaming the partition.
    IncompleteState(Arc<KeyState>),
    /// The state at a primary that has lost its data directory, and has not copied the partition since.
    LostState(Arc<KeyState>),
    /// The response to a session read: the state, unless it equals the coordinator's, and the replica clock
    /// of the key's group.
    StateWithClock(Option<Arc<KeyState>>, DotSet),
    Stored,
}

/// An action for the driver to execute.
#[derive(Debug)]
pub(super) enum CoordinatorAction<A> {
    Send(ReplicaRequest),
    /// The connection to a replica has failed. Call [`PendingRequests::resend`] after a pause. Reads and merges of
    /// a key's state are safe to repeat.
    ResendLater {
        tag: u64,
        replica: NodeId,
    },
    /// Drop the unsent bytes of the request to a replica, whose response is no longer awaited.
    Abandon {
        tag: u64,
        replica: NodeId,
    },
    /// Restart the request, because its key now has other primaries.
    Restart(Box<CoordinatedRequest<A>>),
    /// The responses so far do not satisfy a session. Call [`PendingRequests::end_attempt`] after a delay.
    WaitForReplicas {
        id: u64,
        since: Instant,
    },
    /// An attempt did not satisfy a session. Retry it after a pause, if the deadline allows.
    RetryLater(Box<CoordinatedRequest<A>>),
    /// Respond to a get, after its blocking read repair if it has one.
    RespondToGet(GetOutcome<A>),
    /// Determine whether a get that missed writes was stale. If the client waits for the verdict, send it the
    /// `response` by the `deadline`.
    CheckStaleness {
        read: Box<SuspectRead>,
        response: Option<Box<GetOutcome<A>>>,
        deadline: Instant,
    },
    /// Acknowledge a put, and name the replicas that stored it.
    RespondToPut {
        responder: A,
        view: Arc<ClusterView>,
        version: WrittenVersion,
        replicas: PerReplica<NodeId>,
    },
    Reject {
        responder: A,
        error: ErrorResponse,
    },
    /// Write the merged state to the stale primaries in the background.
    ReadRepair {
        location: KeyLocation,
        view: Arc<ClusterView>,
        trace: Option<u64>,
        state: Arc<KeyState>,
        stale: Vec<ReplicaTarget>,
    },
    /// The replicas of a typed key have returned different states to a get. `state` is the one with the most siblings.
    RecordDivergence {
        key: StoreKey,
        state: Arc<KeyState>,
    },
    /// A stale primary has acknowledged a read repair.
    CountReadRepair,
    /// Store hints for the primaries that missed a write.
    StoreHints {
        location: KeyLocation,
        state: Arc<KeyState>,
        missed: Vec<NodeId>,
    },
}

impl<A> CoordinatorAction<A> {
    /// Returns the response to a get whose client has waited for the staleness `verdict`.
    pub(super) fn respond_with_staleness(outcome: GetOutcome<A>, verdict: Staleness) -> Self {
        Self::RespondToGet(GetOutcome { staleness: Some(verdict), ..outcome })
    }
}

/// The actions that result from one event. There is usually at most one.
pub(super) type CoordinatorActions<A> = SmallVec<CoordinatorAction<A>, 2>;

/// A read or write to send to some replicas.
#[derive(Debug)]
pub(super) struct ReplicaRequest {
    pub(super) location: KeyLocation,
    pub(super) view: Arc<ClusterView>,
    pub(super) trace: Option<u64>,
    /// See [`CoordinatedRequest::message_trace`].
    pub(super) message_trace: Option<u64>,
    pub(super) deadline: Instant,
    /// The options of a read. Ignored for a write.
    pub(super) read_options: ReadOptions,
    /// See [`SessionRead::dependencies`].
    pub(super) dependencies: Option<DotSet>,
    /// The state to write, or `None` for a read.
    pub(super) state: Option<Arc<KeyState>>,
    /// The dot of the only version that the primaries are expected to lack, which allows a delta write.
    pub(super) new_dot: Option<Dot>,
    /// The replicas, each with the tag that identifies its response.
    pub(super) targets: PerReplica<(u64, ReplicaTarget)>,
}

/// The state machine's access to node state and time.
pub(super) struct CoordinatorContext<'a> {
    /// Returns the highest timestamp that a correct clock can have issued by now for a version of this key.
    pub(super) max_timestamp: &'a dyn Fn(&KeyLocation) -> Option<HlcTimestamp>,
    pub(super) accepts_writes: &'a dyn Fn(NodeId) -> bool,
    pub(super) now: &'a dyn Fn() -> Instant,
}

/// The table of all requests in flight.
#[derive(Debug)]
pub(super) struct PendingRequests<A> {
    requests: BTreeMap<u64, Box<PendingRequest<A>>>,
    /// For each request, its next speculative retry or else its deadline.
    timers: BTreeSet<(Instant, u64)>,
    /// The memory of the requests for which no client waits, and its limit.
    background_bytes: u64,
    background_bytes_max: u64,
    last_id: u64,
    is_closed: bool,
    pub(super) staleness: StalenessCounts,
    /// The number of [`CoordinatorAction::CheckStaleness`] actions whose verdicts the driver has yet to
    /// count.
    pub(super) checks_in_flight: usize,
}

impl<A> PendingRequests<A> {
    pub(super) fn new(background_bytes_max: u64) -> Self {
        Self {
            background_bytes: 0,
            background_bytes_max,
            requests: BTreeMap::new(),
            timers: BTreeSet::new(),
            last_id: 0,
            is_closed: false,
            staleness: StalenessCounts::default(),
            checks_in_flight: 0,
        }
    }

    /// Starts a request to `targets`. Returns the response tag of the first target, or `None` if the table is
    /// closed.
    pub(super) fn begin(
        &mut self,
        request: CoordinatedRequest<A>,
        targets: &[ReplicaTarget],
        now: impl FnOnce() -> Instant,
        actions: &mut CoordinatorActions<A>,
    ) -> Option<u64> {
        if self.is_closed {
            return None;
        }
        self.last_id += 1;
        let mut pending = Box::new(PendingRequest::new(self.last_id, request));
        self.timers.insert((pending.set_timer(now), self.last_id));
        actions.push(pending.send_to(targets));
        self.background_bytes += pending.charge_if_background();
        self.requests.insert(self.last_id, pending);
        Some(self.last_id << REPLICA_INDEX_BITS)
    }

    /// Returns the id of the request that has started last.
    pub(super) const fn last_id(&self) -> u64 {
        self.last_id
    }

    /// Returns true if a request with an id of at most `id` is unfinished.
    pub(super) fn has_request_up_to(&self, id: u64) -> bool {
        self.requests.range(..=id).next().is_some()
    }

    /// Returns the target that `tag` refers to and the request's trace id, or `None` if that response is no
    /// longer awaited.
    pub(super) fn awaited_target(&self, tag: u64) -> Option<(ReplicaTarget, Option<u64>)> {
        let (id, index) = split_tag(tag);
        let pending = self.requests.get(&id)?;
        Some((pending.awaited_target(index)?, pending.request.message_trace()))
    }

    /// Records the response or failure of the replica that `tag` refers to.
    pub(super) fn record_response(
        &mut self,
        tag: u64,
        result: Result<ReplicaResponse, ReplicaError>,
        context: &CoordinatorContext<'_>,
        actions: &mut CoordinatorActions<A>,
    ) {
        let (id, index) = split_tag(tag);
        let Some(pending) = self.requests.get_mut(&id) else { return };
        if pending.awaited_target(index).is_none() {
            return;
        }
        pending.record_response(index, result, actions);
        if pending.advance(context, actions) {
            self.finish(id, context, actions);
        } else {
            self.background_bytes += pending.charge_if_background();
        }
        self.limit_background_requests(context, actions);
    }

    /// Removes the get that `tag` belongs to, if its client waits and `condition` holds for that client. Returns the client.
    pub(super) fn remove_get_if(&mut self, tag: u64, condition: impl FnOnce(&mut A) -> bool) -> Option<A> {
        let id = split_tag(tag).0;
        let RequestKind::Get(get) = &mut self.requests.get_mut(&id)?.request.kind else { return None };
        let responder = get.client.responder.take_if(condition)?;
        self.remove(id);
        Some(responder)
    }

    /// Times out the oldest background requests until the others fit in memory. A put then leaves a hint.
    fn limit_background_requests(
        &mut self,
        context: &CoordinatorContext<'_>,
        actions: &mut CoordinatorActions<A>,
    ) {
        while self.background_bytes > self.background_bytes_max
            && let Some((&id, oldest)) =
                self.requests.iter().find(|(_, pending)| pending.background_bytes > 0)
            && oldest.background_bytes < self.background_bytes
        {
            oldest.abandon_replicas(actions);
            self.time_out(id, context, actions);
        }
    }

    /// Continues after a replica reported an epoch mismatch and the two nodes have synced their
    /// configurations. `view` is this node's current view, and `agree` says whether the replica now has the
    /// same configuration.
    pub(super) fn handle_catch_up(
        &mut self,
        tag: u64,
        view: &ClusterView,
        agree: bool,
        context: &CoordinatorContext<'_>,
        actions: &mut CoordinatorActions<A>,
    ) {
        let id = split_tag(tag).0;
        let Some(pending) = self.awaited_target(tag).and_then(|_| self.requests.get(&id)) else { return };
        let CoordinatedRequest { location, view: initial_view, .. } = &pending.request;
        let is_outdated = view.epoch_tag(location.group) != initial_view.epoch_tag(location.group);
        if is_outdated && pending.is_awaited() {
            actions
                .extend(self.remove(id).map(|pending| CoordinatorAction::Restart(Box::new(pending.request))));
        } else if agree && !is_outdated {
            self.resend(tag, actions);
        } else {
            self.record_response(tag, Err(ReplicaError::EpochMismatch), context, actions);
        }
    }

    /// Resends a request that is still awaiting a response. A write is resent with the full state.
    pub(super) fn resend(&self, tag: u64, actions: &mut CoordinatorActions<A>) {
        if let Some(((target, _), pending)) =
            self.awaited_target(tag).zip(self.requests.get(&split_tag(tag).0))
        {
            actions.push(CoordinatorAction::Send(ReplicaRequest {
                new_dot: None,
                ..pending.replica_request([(tag, target)].into())
            }));
        }
    }

    /// Starts the speculative retries that are due, and times out the requests whose deadlines have passed.
    pub(super) fn expire(
        &mut self,
        now: Instant,
        context: &CoordinatorContext<'_>,
        actions: &mut CoordinatorActions<A>,
    ) {
        while let Some(&(_, id)) = self.timers.first().filter(|(due, _)| *due <= now) {
            self.timers.pop_first();
            match self.requests.get_mut(&id) {
                Some(pending) if now < pending.request.deadline => {
                    pending.mark_overdue();
                    if pending.advance(context, actions) {
                        self.finish(id, context, actions);
                    } else {
                        self.timers.insert((pending.set_timer(|| now), id));
                    }
                }
                _ => self.time_out(id, context, actions),
            }
        }
    }

    /// Ends an attempt of a session's read, unless the read has been served meanwhile.
    pub(super) fn end_attempt(
        &mut self,
        id: u64,
        context: &CoordinatorContext<'_>,
        actions: &mut CoordinatorActions<A>,
    ) {
        if self.requests.get(&id).is_some_and(|pending| pending.is_awaited()) {
            self.time_out(id, context, actions);
        }
    }

    fn time_out(&mut self, id: u64, context: &CoordinatorContext<'_>, actions: &mut CoordinatorActions<A>) {
        if let Some(pending) = self.requests.get_mut(&id) {
            pending.time_out(actions);
            let is_finished = pending.advance(context, actions);
            debug_assert!(is_finished, "a request finishes once no replica is awaited");
        }
        self.finish(id, context, actions);
    }

    /// Removes a finished request. Only a session's read can still be without a response at this point.
    fn finish(&mut self, id: u64, context: &CoordinatorContext<'_>, actions: &mut CoordinatorActions<A>) {
        let Some(mut pending) = self.remove(id) else { return };
        if pending.is_awaited() {
            return actions.push(CoordinatorAction::RetryLater(Box::new(pending.request)));
        }
        let action = pending.finish(context, &mut self.staleness);
        self.checks_in_flight +=
            usize::from(matches!(action, Some(CoordinatorAction::CheckStaleness { .. })));
        actions.extend(action);
    }

    /// Returns true if a get has yet to be counted in `staleness`.
    pub(super) fn has_uncounted_gets(&self) -> bool {
        self.checks_in_flight > 0
            || self.requests.values().any(|pending| matches!(pending.request.kind, RequestKind::Get(_)))
    }

    /// Returns the instant at which [`expire`](Self::expire) must be called next.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.timers.first().map(|(due, _)| *due)
    }

    /// Drops all requests, and ignores any that start later.
    pub(super) fn close(&mut self) {
        *self = Self { is_closed: true, staleness: std::mem::take(&mut self.staleness), ..Self::new(0) };
    }

    fn remove(&mut self, id: u64) -> Option<Box<PendingRequest<A>>> {
        let pending = self.requests.remove(&id)?;
        self.timers.remove(&(pending.timer, id));
        self.background_bytes -= pending.background_bytes;
        Some(pending)
    }
}

fn split_tag(tag: u64) -> (u64, usize) {
    (tag >> REPLICA_INDEX_BITS, usize::from(tag.to_le_bytes()[0] & ((1 << REPLICA_INDEX_BITS) - 1)))
}

#[cfg(test)]
mod tests;
