//! The requests under way: whom each has asked, which answers came, and what follows. A machine without tasks, sockets or a
//! clock: it is told what happened, and says what is to be done ([`CoordinatorAction`]). Refuses to do any of it. What follows from the answers
//! of one request is `request`'s.
//!
//! A request stays after its client has the answer, until all that were asked have answered or its time is over: late
//! answers show which replicas lag behind or missed a write, and whether the answer was stale.

mod request;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::{N_MAX, NodeId};
use chinwag_protocol::staleness::Staleness;
use chinwag_protocol::wire::{ErrorResponse, RequestOptions, WireDot};
use chinwag_storage::{Dot, DotSet, HlcTimestamp, KeyState};
use smallvec::{SmallVec, smallvec};
use tokio::time::Instant;

use super::quorum::{ReadQuorum, WriteQuorum};
use super::session::SessionRead;
use super::staleness::StalenessCounts;
use crate::cluster::view::{ClusterView, PerReplica, ReplicaTarget};
use crate::cluster::wire::ReadOptions;
use crate::key_location::KeyLocation;
use request::PendingRequest;

/// How many members one request may ask: former and new owners and a stand-in for each, in a few bits of a tag.
const REPLICA_INDEX_BITS: u32 = 5;
const _: () = assert!((4 * N_MAX as usize) < 1 << REPLICA_INDEX_BITS);

/// A request as it begins.
#[derive(Debug)]
pub(super) struct CoordinatedRequest<A> {
    pub(super) location: KeyLocation,
    /// Whom it goes by to its end.
    pub(super) view: Arc<ClusterView>,
    pub(super) trace: Option<u64>,
    pub(super) deadline: Instant,
    pub(super) kind: RequestKind<A>,
}

/// What is wanted of replicas.
#[derive(Debug)]
pub(super) enum RequestKind<A> {
    /// What they hold.
    Get {
        client: WaitingClient<A>,
        read_quorum: ReadQuorum,
        /// How many answers must count.
        needed: usize,
        /// Whether owners that lag behind are given what others hold.
        read_repair: bool,
        /// Until the client has its answer.
        session: Option<Box<SessionRead>>,
    },
    /// That they store this state. It is written at `local_replica` already, the first of those that are asked, which answers once
    /// it is durable; a put that begins anew under other owners has no such member.
    Put {
        client: WaitingClient<A>,
        write_quorum: WriteQuorum,
        state: Arc<KeyState>,
        local_replica: Option<NodeId>,
        written: WrittenVersion,
    },
    /// That they store this state, which others of them hold.
    ReadRepair { state: Arc<KeyState> },
}

/// Who waits for the outcome, and on what terms.
#[derive(Debug)]
pub(super) struct WaitingClient<A> {
    /// None once it has its answer.
    pub(super) responder: Option<A>,
    pub(super) options: RequestOptions,
    /// Whether fallbacks may stand in for owners that cannot be reached after all. They are asked once.
    pub(super) allow_fallbacks: bool,
}

/// What a put has made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct WrittenVersion {
    pub(super) dot: WireDot,
    /// What its client has seen now, sealed.
    pub(super) context: Bytes,
    /// What its session has, likewise.
    pub(super) session: Bytes,
}

/// What a replica has done.
#[derive(Debug, Clone)]
pub(super) enum ReplicaResponse {
    State(Arc<KeyState>),
    /// The same as the first one that answered, which is this member.
    SameState,
    /// It is an owner that is being filled.
    IncompleteState(Arc<KeyState>),
    /// To a session: what it holds unless that is the same, and what it has seen of the tree.
    StateWithClock(Option<Arc<KeyState>>, DotSet),
    Stored,
}

/// What is to be done next.
#[derive(Debug)]
pub(super) enum CoordinatorAction<A> {
    Send(ReplicaRequest),
    /// Begin it anew: its key has other owners by now.
    Restart(Box<CoordinatedRequest<A>>),
    /// A session needs more than the answers so far: [end its attempt](PendingRequests::end_attempt) in a while.
    WaitForReplicas {
        id: u64,
        since: Instant,
    },
    /// A session's attempt was in vain: begin it anew after a pause, if there is time.
    RetryLater(Box<CoordinatedRequest<A>>),
    /// Tell a client what is known of its key, and by which replicas.
    RespondToGet {
        responder: A,
        location: KeyLocation,
        view: Arc<ClusterView>,
        state: Arc<KeyState>,
        replicas: PerReplica<NodeId>,
        /// With what these replicas have seen of the tree.
        session: Option<(Box<SessionRead>, DotSet)>,
        /// If the client has waited for it.
        staleness: Option<Staleness>,
    },
    /// Tell a client that its write is stored, and where.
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
    /// Give these owners what they lack.
    ReadRepair {
        location: KeyLocation,
        view: Arc<ClusterView>,
        trace: Option<u64>,
        state: Arc<KeyState>,
        stale: Vec<ReplicaTarget>,
    },
    /// One of them has it.
    CountReadRepair,
    /// Keep a write for owners that missed it.
    StoreHints {
        location: KeyLocation,
        state: Arc<KeyState>,
        missed: Vec<NodeId>,
    },
}

/// What follows from one event: mostly a step or none.
pub(super) type CoordinatorActions<A> = SmallVec<[CoordinatorAction<A>; 2]>;

/// What replicas are asked.
#[derive(Debug)]
pub(super) struct ReplicaRequest {
    pub(super) location: KeyLocation,
    pub(super) view: Arc<ClusterView>,
    pub(super) trace: Option<u64>,
    pub(super) deadline: Instant,
    /// If it is a read.
    pub(super) read_options: ReadOptions,
    /// What they are to store; they are read if there is nothing.
    pub(super) state: Option<Arc<KeyState>>,
    /// The one version of it that owners are expected to lack.
    pub(super) new_dot: Option<Dot>,
    /// Who, each with a tag that its answer is to bear.
    pub(super) targets: PerReplica<(u64, ReplicaTarget)>,
}

/// What a member knows that the machine does not.
pub(super) struct CoordinatorContext<'a> {
    /// The last stamp that can have been given to a version of this key by now.
    pub(super) max_timestamp: &'a dyn Fn(&KeyLocation) -> Option<HlcTimestamp>,
    pub(super) accepts_writes: &'a dyn Fn(NodeId) -> bool,
    pub(super) now: &'a dyn Fn() -> Instant,
    /// What time it is for the cluster, in milliseconds.
    pub(super) cluster_time_ms: &'a dyn Fn() -> u64,
}

/// All requests under way.
#[derive(Debug)]
pub(super) struct PendingRequests<A> {
    requests: BTreeMap<u64, Box<PendingRequest<A>>>,
    deadlines: BTreeSet<(Instant, u64)>,
    last_id: u64,
    is_closed: bool,
    pub(super) staleness: StalenessCounts,
}

impl<A> Default for PendingRequests<A> {
    fn default() -> Self {
        Self {
            requests: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            last_id: 0,
            is_closed: false,
            staleness: StalenessCounts::default(),
        }
    }
}

impl<A> PendingRequests<A> {
    /// Takes up a request that asks these members. Returns the tag that the first one's answer is to bear; `None` if nothing is
    /// taken up any more.
    pub(super) fn begin(
        &mut self,
        request: CoordinatedRequest<A>,
        targets: &[ReplicaTarget],
        actions: &mut CoordinatorActions<A>,
    ) -> Option<u64> {
        if self.is_closed {
            return None;
        }
        self.last_id += 1;
        self.deadlines.insert((request.deadline, self.last_id));
        let mut pending = Box::new(PendingRequest {
            request,
            contacted: PerReplica::new(),
            waiting: 0,
            deferred_response: None,
        });
        actions.push(pending.send_to(self.last_id, targets));
        self.requests.insert(self.last_id, pending);
        Some(self.last_id << REPLICA_INDEX_BITS)
    }

    /// Who was asked with a tag, and whether the request is followed; `None` if nobody waits for the answer any more.
    pub(super) fn awaited_target(&self, tag: u64) -> Option<(ReplicaTarget, Option<u64>)> {
        let (id, index) = split_tag(tag);
        let pending = self.requests.get(&id)?;
        let is_waiting = pending.waiting >> index & 1 == 1;
        Some((*pending.contacted.get(index).filter(|_| is_waiting)?, pending.request.trace))
    }

    /// Takes in what came of asking somebody.
    pub(super) fn record_response(
        &mut self,
        tag: u64,
        result: Result<ReplicaResponse, String>,
        context: &CoordinatorContext<'_>,
        actions: &mut CoordinatorActions<A>,
    ) {
        let (id, index) = split_tag(tag);
        let Some(pending) = self.requests.get_mut(&id) else { return };
        let Some(&target) = pending.contacted.get(index).filter(|_| pending.waiting >> index & 1 == 1) else {
            return;
        };
        pending.waiting &= !(1 << index);
        pending.record_response(target, result, actions);
        if pending.advance(id, context, actions) {
            self.finish(id, context, actions);
        }
    }

    /// Takes in that somebody went by other owners than the request, and that the two have caught up since: `view` is this member's
    /// now, and `agree` whether it is the other's too.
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
            self.record_response(tag, Err("it goes by other owners".to_owned()), context, actions);
        }
    }

    /// Repeats a question that is still open, with the whole state if it is a write.
    pub(super) fn resend(&self, tag: u64, actions: &mut CoordinatorActions<A>) {
        if let Some(((target, _), pending)) =
            self.awaited_target(tag).zip(self.requests.get(&split_tag(tag).0))
        {
            actions.push(CoordinatorAction::Send(ReplicaRequest {
                new_dot: None,
                ..pending.replica_request(smallvec![(tag, target)])
            }));
        }
    }

    /// Ends what takes longer than it may.
    pub(super) fn expire(
        &mut self,
        now: Instant,
        context: &CoordinatorContext<'_>,
        actions: &mut CoordinatorActions<A>,
    ) {
        while let Some(&(_, id)) = self.deadlines.first().filter(|(deadline, _)| *deadline <= now) {
            self.time_out(id, context, actions);
        }
    }

    /// Ends a session's attempt, unless it was served meanwhile.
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
            let is_finished = pending.advance(id, context, actions);
            debug_assert!(is_finished, "nobody is left to answer");
        }
        self.finish(id, context, actions);
    }

    /// Removes a row from which nothing more follows. Only a session's read can still be without its answer.
    fn finish(&mut self, id: u64, context: &CoordinatorContext<'_>, actions: &mut CoordinatorActions<A>) {
        let Some(mut pending) = self.remove(id) else { return };
        if pending.is_awaited() {
            return actions.push(CoordinatorAction::RetryLater(Box::new(pending.request)));
        }
        let verdict = self.record_staleness(&pending.request, context);
        if let Some(CoordinatorAction::RespondToGet { staleness, .. }) =
            pending.deferred_response.as_deref_mut()
        {
            *staleness = verdict;
            actions.extend(pending.deferred_response.map(|action| *action));
        }
    }

    /// Counts whether a get that has all its replies was stale. Not inlined, so that a profile shows what it costs.
    #[inline(never)]
    fn record_staleness(
        &mut self,
        request: &CoordinatedRequest<A>,
        context: &CoordinatorContext<'_>,
    ) -> Option<Staleness> {
        let CoordinatedRequest {
            location,
            view,
            deadline,
            kind: RequestKind::Get { client, read_quorum, .. },
            ..
        } = request
        else {
            return None;
        };
        let began_ms = || {
            let since = (context.now)() + Duration::from_millis(client.options.timeout_ms.into()) - *deadline;
            (context.cluster_time_ms)().saturating_sub(since.as_millis().try_into().unwrap_or(u64::MAX))
        };
        let verdict = read_quorum.staleness(
            view.placement(location.group).read_replicas().len(),
            (context.max_timestamp)(location),
            began_ms,
        )?;
        self.staleness.count(location, client.options.consistency, verdict);
        Some(verdict)
    }

    /// When something is to be ended, if nothing happens before.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Drops all requests, and whatever comes.
    pub(super) fn close(&mut self) {
        *self = Self { is_closed: true, staleness: std::mem::take(&mut self.staleness), ..Self::default() };
    }

    fn remove(&mut self, id: u64) -> Option<Box<PendingRequest<A>>> {
        let pending = self.requests.remove(&id)?;
        self.deadlines.remove(&(pending.request.deadline, id));
        Some(pending)
    }
}

fn split_tag(tag: u64) -> (u64, usize) {
    (tag >> REPLICA_INDEX_BITS, usize::from(tag.to_le_bytes()[0] & ((1 << REPLICA_INDEX_BITS) - 1)))
}

#[cfg(test)]
mod tests;
