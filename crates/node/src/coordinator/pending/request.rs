//! One request in flight: the replicas that it was sent to, and those that have yet to respond. The handler
//! for the request's kind decides what the responses mean.

use std::sync::Arc;

use chinwag_membership::NodeId;
use tokio::time::Instant;

use super::{
    CoordinatedRequest, CoordinatorAction, CoordinatorActions, CoordinatorContext, REPLICA_INDEX_BITS,
    ReplicaRequest, ReplicaResponse, RequestKind,
};
use crate::cluster::view::{ClusterView, PerReplica, ReplicaTarget};
use crate::cluster::wire::ReadOptions;
use crate::coordinator::error::ReplicaError;
use crate::coordinator::read_policy::SpareReplicas;
use crate::coordinator::staleness::StalenessCounts;
use crate::key_location::KeyLocation;

/// A request in flight and the replicas that it was sent to.
#[derive(Debug)]
pub(super) struct PendingRequest<A> {
    id: u64,
    pub(super) request: CoordinatedRequest<A>,
    contacted: PerReplica<ReplicaTarget>,
    /// A bit mask of the replicas in `contacted` that have not responded.
    waiting: u64,
    /// A bit mask of the replicas in `contacted` that had not responded at the last speculative retry.
    overdue: u64,
    /// A bit mask of the replicas in `contacted` whose connections have failed, and to which the request is sent again
    /// while a client waits. They count as failed, so that other replicas take their place at once.
    resending: u64,
    /// The instant of the next speculative retry, or else the deadline.
    pub(super) timer: Instant,
    /// The memory that the request holds after its client has the response, and 0 until then.
    pub(super) background_bytes: u64,
}

/// The parts of a request that do not depend on its kind, as the handlers see them.
pub(super) struct RequestInfo<'a> {
    pub(super) id: u64,
    pub(super) location: &'a KeyLocation,
    pub(super) view: &'a Arc<ClusterView>,
    pub(super) trace: Option<u64>,
    pub(super) deadline: Instant,
    pub(super) contacted: &'a [ReplicaTarget],
    /// Whether every contacted replica has responded, failed or timed out.
    pub(super) all_responded: bool,
    /// A bit mask of the replicas in `contacted` that have not responded.
    waiting: u64,
    /// A bit mask of the replicas in `contacted` that a speculative retry replaces.
    overdue: u64,
    resending: u64,
}

/// A handler's decision on how its request continues.
pub(super) enum NextStep {
    /// Wait for the replicas that have not responded.
    Wait,
    /// Send the request to these spare replicas or fallbacks, and wait for them.
    Contact(Vec<ReplicaTarget>),
    Finish,
}

impl RequestInfo<'_> {
    /// Returns the contacted replicas that have not responded.
    pub(super) fn awaited(&self) -> impl Iterator<Item = ReplicaTarget> {
        self.selected(self.waiting)
    }

    /// Returns the replicas that have failed, but may yet respond on a new connection.
    pub(super) fn resending(&self) -> impl Iterator<Item = ReplicaTarget> {
        self.selected(self.resending)
    }

    /// Returns the primaries whose responses are awaited and not overdue.
    pub(super) fn expected(&self) -> impl Iterator<Item = NodeId> {
        self.selected(self.waiting & !self.overdue).map(|target| target.primary())
    }

    fn selected(&self, mask: u64) -> impl Iterator<Item = ReplicaTarget> {
        let indexed = self.contacted.iter().enumerate();
        indexed.filter(move |(index, _)| mask >> index & 1 == 1).map(|(_, target)| *target)
    }

    /// Returns the next step of a request that contacts no further replica.
    pub(super) const fn wait_or_finish(&self) -> NextStep {
        if self.all_responded { NextStep::Finish } else { NextStep::Wait }
    }
}

impl<A> PendingRequest<A> {
    pub(super) fn new(id: u64, request: CoordinatedRequest<A>) -> Self {
        Self {
            id,
            timer: request.deadline,
            request,
            contacted: PerReplica::new(),
            waiting: 0,
            overdue: 0,
            resending: 0,
            background_bytes: 0,
        }
    }

    /// Sets and returns [`timer`](Self::timer).
    pub(super) fn set_timer(&mut self, now: impl FnOnce() -> Instant) -> Instant {
        let CoordinatedRequest { deadline, kind, .. } = &mut self.request;
        let retry = kind.spares().and_then(|spares| spares.next_retry(now));
        self.timer = retry.map_or(*deadline, |retry| retry.min(*deadline));
        self.timer
    }

    /// Lets spare replicas replace those that have not responded. Late responses still count.
    pub(super) const fn mark_overdue(&mut self) {
        self.overdue = self.waiting;
    }

    /// Returns true if a client still waits for the result.
    pub(super) const fn is_awaited(&self) -> bool {
        match &self.request.kind {
            RequestKind::Get(get) => get.client.is_waiting(),
            RequestKind::Put(put) => put.client.is_waiting(),
            RequestKind::ReadRepair(repair) => repair.blocked.is_some(),
        }
    }

    /// Sets and returns [`background_bytes`](Self::background_bytes) the first time that no client waits. Otherwise
    /// returns 0.
    pub(super) fn charge_if_background(&mut self) -> u64 {
        if self.background_bytes > 0 || self.is_awaited() {
            return 0;
        }
        // The state of a write also exists in encoded form.
        let value_bytes = match &self.request.kind {
            RequestKind::Get(get) => get.read_quorum.returned_bytes(),
            RequestKind::Put(put) => 2 * put.state.value_bytes(),
            RequestKind::ReadRepair(repair) => 2 * repair.state.value_bytes(),
        };
        self.background_bytes = (size_of::<Self>() + value_bytes) as u64;
        self.background_bytes
    }

    /// Emits the actions that withdraw the request from the replicas that have not responded.
    pub(super) fn abandon_replicas(&self, actions: &mut CoordinatorActions<A>) {
        actions.extend((0..self.contacted.len()).filter_map(|index| {
            let tag = self.id << REPLICA_INDEX_BITS | index as u64;
            Some(CoordinatorAction::Abandon { tag, replica: self.awaited_target(index)?.replica })
        }));
    }

    /// Returns the replica that was contacted at position `index`, unless it has responded.
    pub(super) fn awaited_target(&self, index: usize) -> Option<ReplicaTarget> {
        self.contacted.get(index).copied().filter(|_| (self.waiting | self.resending) >> index & 1 == 1)
    }

    /// Adds `targets` to the awaited replicas, and returns the action that sends the request to them.
    pub(super) fn send_to(&mut self, targets: &[ReplicaTarget]) -> CoordinatorAction<A> {
        let mut tagged = PerReplica::new();
        for (index, &target) in (self.contacted.len()..1 << REPLICA_INDEX_BITS).zip(targets) {
            self.contacted.push(target);
            self.waiting |= 1 << index;
            tagged.push((self.id << REPLICA_INDEX_BITS | index as u64, target));
        }
        CoordinatorAction::Send(self.replica_request(tagged))
    }

    /// Builds the read or write for `targets`.
    pub(super) fn replica_request(&self, mut targets: PerReplica<(u64, ReplicaTarget)>) -> ReplicaRequest {
        let CoordinatedRequest { location, view, trace, deadline, kind } = &self.request;
        let (read_options, state, new_dot) = match kind {
            RequestKind::Get(get) => (get.read_options(), None, None),
            RequestKind::Put(put) => {
                targets.retain(|(_, target)| !put.is_local(*target));
                (ReadOptions::default(), Some(put.state.clone()), Some(put.dot()))
            }
            RequestKind::ReadRepair(repair) => (ReadOptions::default(), Some(repair.state.clone()), None),
        };
        let dependencies = match kind {
            RequestKind::Get(get) => get.session.as_ref().and_then(|read| read.dependencies(location.group)),
            RequestKind::Put(_) | RequestKind::ReadRepair(_) => None,
        };
        ReplicaRequest {
            location: location.clone(),
            view: view.clone(),
            trace: *trace,
            message_trace: self.request.message_trace(),
            deadline: *deadline,
            read_options,
            dependencies,
            state,
            new_dot,
            targets,
        }
    }

    /// Records the result of the replica that was contacted at position `index`. Does nothing if that
    /// replica has already responded.
    pub(super) fn record_response(
        &mut self,
        index: usize,
        result: Result<ReplicaResponse, ReplicaError>,
        actions: &mut CoordinatorActions<A>,
    ) {
        let Some(target) = self.awaited_target(index) else { return };
        let has_failed_before = self.resending >> index & 1 == 1;
        self.waiting &= !(1 << index);
        self.resending &= !(1 << index);
        let is_connection_failure =
            matches!(&result, Err(ReplicaError::Rpc(error)) if error.is_connection_failure());
        if is_connection_failure && self.is_awaited() {
            self.resending |= 1 << index;
            let tag = self.id << REPLICA_INDEX_BITS | index as u64;
            actions.push(CoordinatorAction::ResendLater { tag, replica: target.replica });
        }
        if has_failed_before && result.is_err() {
            return;
        }
        match &mut self.request.kind {
            RequestKind::Get(get) => get.record_response(target, result),
            RequestKind::Put(put) => put.record_response(target, result, actions),
            RequestKind::ReadRepair(repair) => repair.record_response(target, result, actions),
        }
    }

    /// Treats every replica that has not responded as failed. No further replica is contacted afterwards.
    pub(super) fn time_out(&mut self, actions: &mut CoordinatorActions<A>) {
        for index in 0..self.contacted.len() {
            self.record_response(index, Err(ReplicaError::TimedOut), actions);
        }
        match &mut self.request.kind {
            RequestKind::Get(get) => get.client.allow_fallbacks = false,
            RequestKind::Put(put) => put.client.allow_fallbacks = false,
            RequestKind::ReadRepair(_) => {}
        }
        if let Some(spares) = self.request.kind.spares() {
            *spares = SpareReplicas::default();
        }
    }

    /// Emits the actions that follow from the responses so far. Returns true if the request is finished.
    pub(super) fn advance(
        &mut self,
        context: &CoordinatorContext<'_>,
        actions: &mut CoordinatorActions<A>,
    ) -> bool {
        let CoordinatedRequest { location, view, trace, deadline, kind } = &mut self.request;
        let request = RequestInfo {
            id: self.id,
            location,
            view,
            trace: *trace,
            deadline: *deadline,
            contacted: &self.contacted,
            all_responded: self.waiting == 0,
            waiting: self.waiting,
            overdue: self.overdue,
            resending: self.resending,
        };
        let next_step = match kind {
            RequestKind::Get(get) => get.advance(&request, context, actions),
            RequestKind::Put(put) => put.advance(&request, context, actions),
            RequestKind::ReadRepair(repair) => repair.advance(&request, actions),
        };
        match next_step {
            NextStep::Wait => false,
            NextStep::Contact(targets) => {
                actions.push(self.send_to(&targets));
                false
            }
            NextStep::Finish => true,
        }
    }

    /// Ends a finished request. A get's staleness is counted or checked.
    pub(super) fn finish(
        &mut self,
        context: &CoordinatorContext<'_>,
        counts: &mut StalenessCounts,
    ) -> Option<CoordinatorAction<A>> {
        let CoordinatedRequest { location, view, deadline, kind, .. } = &mut self.request;
        let RequestKind::Get(get) = kind else { return None };
        get.staleness(location, view, *deadline, context, counts)
    }
}
