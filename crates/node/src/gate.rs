//! The gate, which admits every request of QUIC clients, gateways and peers, and divides the node's thread among them.
//!
//! A request first gets a [`Ticket`] with its deadline and its memory, and holds that ticket until its response has left.
//!
//! - The request of a client then waits in the gate's [queue]. The gate rejects the request if the work in that queue would
//!   keep it from starting within half of its timeout. Once a request has started, it is no backlog, however long it waits
//!   for a peer, a change or a slow reader.
//! - A replica's read or write belongs to a request that has already started elsewhere. It waits only in its own stream, and
//!   [takes its turn](Gate::take_peer_turn) before the queue does.
//!
//! A rejection costs processor time too: over HTTP, about half as much as a success. The gate therefore *paces* its rejections.
//! Each turn of the gate's task earns a few of them. A request for which no rejection is left joins the queue instead. If that
//! request expires there, its rejection waits for up to three quarters of the timeout, which keeps its client from resending.
//! A rejection that is due before it has been earned is sent, but keeps one of its stream's request permits until it has been
//! earned. A client whose timeouts are short therefore slows only its own stream.

mod deadline;
mod group;
mod queue;

use std::collections::{BTreeMap, VecDeque};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_protocol::memory::{ClientIp, MemoryAccount, MemoryCharge, MemoryPool};
use chinwag_protocol::wire::{ErrorResponse, PutRequest, Request};
use chinwag_topology::EpochTag;
pub(crate) use deadline::Deadline;
pub(crate) use group::RequestGroup;
use parking_lot::Mutex;
use queue::{FairQueue, Lane, WaitLimit};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::config::NodeLimits;
use crate::context::TaskGroup;
use crate::counters::Counter;
use crate::environment::SimulatedProcessor;
use crate::reply::{ClientReply, RepeatableRead, ReplyHandle};

/// The most bytes of one client's requests that QUIC buffers until the node reads them.
pub(crate) const CLIENT_WINDOW_BYTES: u32 = 256 << 10;
/// The number of copies of a value that exist in memory while its request is in flight.
const VALUE_COPIES: usize = 4;
/// The memory of a request in flight, apart from its values.
pub(crate) const REQUEST_OVERHEAD_BYTES: usize = 1 << 10;
/// A node accepts one QUIC connection of a client for this much of its memory limit.
const MEMORY_PER_CONNECTION: u64 = 64 << 10;
/// The most requests that wait in the queue or for their rejection. Their memory is usually the lower limit.
const QUEUED_MAX: usize = 1 << 16;
/// The time for which one task serves requests before the other tasks run. Shorter slices send smaller packets. With longer ones,
/// a busy node starts more requests than its other tasks can finish.
const TIME_SLICE: Duration = Duration::from_micros(500);
/// The longest time for which the requests of peers pass one request of a client.
const PEER_PRIORITY_MAX: Duration = Duration::from_millis(100);
/// The number of rejections that each turn of the gate's task earns. A whole slice starts many times as many requests. A long
/// turn, which has served an expensive request, also earns one rejection for each millisecond.
const REJECTIONS_PER_TURN: usize = 8;
/// The most rejections that the gate saves up for a burst.
const REJECTION_CREDIT_MAX: usize = 256;
/// The time for which the gate counts as overloaded after it has used up its rejections. A node whose processor time is throttled
/// can drain its queue in each of its periods, and still be overloaded.
const OVERLOAD_PERIOD: Duration = Duration::from_secs(1);
pub(crate) const SLOW_DISK: &str = "the node's disk is too slow for the reads that are waiting";

/// The limits and the queue that the requests of all of a node's connections share.
#[derive(Debug)]
pub(crate) struct Gate {
    pub(crate) memory: MemoryPool,
    /// Holds the large values that in-process clients read, until a gateway charges them to a connection.
    pub(crate) in_process_memory: MemoryAccount,
    /// The number of client requests that were rejected as `overloaded`.
    pub(crate) rejected: Counter,
    /// Tracks the tickets.
    pub(crate) in_flight: TaskGroup,
    connections: Semaphore,
    /// Limits the streams that wait for memory, because QUIC buffers their further requests meanwhile.
    waiting_streams: Semaphore,
    state: Mutex<GateState>,
    has_requests: Notify,
    disk_wait_limit: Mutex<WaitLimit>,
    /// The arrival of each peer's request that waits for its turn. A stream has one such request at most.
    waiting_peers: Mutex<Vec<Instant>>,
    peer_served: Notify,
    processor: Option<Arc<dyn SimulatedProcessor>>,
}

#[derive(Debug)]
struct GateState {
    queue: FairQueue<QueuedRequest>,
    /// The requests whose latest start has passed, by the time at which their rejection is due and by their number.
    expired: BTreeMap<(Instant, u64), Box<QueuedRequest>>,
    /// The number of rejections that the gate has earned and not sent.
    rejection_credit: usize,
    /// The request permits of the rejections that the gate has sent and not earned, oldest first.
    unearned_rejections: VecDeque<OwnedSemaphorePermit>,
    /// The end of the latest [`OVERLOAD_PERIOD`].
    overloaded_until: Option<Instant>,
    is_closed: bool,
}

/// The proof that a request was admitted. The request counts as in flight for as long as its ticket exists.
#[derive(Debug)]
pub(crate) struct Ticket {
    pub(crate) deadline: Deadline,
    /// The memory of the request, which passes to the response.
    pub(crate) memory: Option<MemoryCharge>,
    /// The request, if it starts again when its result does not fit in memory.
    pub(crate) read: Option<Box<RepeatableRead>>,
    _in_flight: TaskTrackerToken,
}

/// A request that this node is to coordinate.
#[derive(Debug)]
pub(crate) enum QueuedRequest {
    Client(Request, ClientReply),
    /// The first requests of a group.
    Group(Arc<RequestGroup>, Deadline),
    /// A further request of a group that has started. The gate does not reject such a request for its backlog.
    Continued(Request, ClientReply),
    /// A put that the peer `forwarder` has passed on.
    Forwarded {
        put: PutRequest,
        epoch_tag: EpochTag,
        forwarder: NodeId,
        reply: ReplyHandle,
    },
}

/// A request that has had no effect, and the error for its sender.
pub(crate) type Rejection = (Box<QueuedRequest>, ErrorResponse);

impl QueuedRequest {
    const fn deadline(&self) -> Deadline {
        match self {
            Self::Client(_, reply) | Self::Continued(_, reply) => reply.deadline(),
            Self::Group(_, deadline) => *deadline,
            Self::Forwarded { reply, .. } => reply.ticket.deadline,
        }
    }

    /// Returns the lane in which the request waits.
    fn lane(&self) -> Lane {
        match self {
            // A client's probe shows how long a request for an idle key would wait.
            Self::Client(Request::Ready, _) => Lane::PROBES,
            // The requests of administrators have no timeout.
            Self::Client(request, _) if request.timeout_ms().is_none() => Lane::URGENT,
            // Listings share the lane of the empty key.
            Self::Client(request, _) | Self::Continued(request, _) => {
                Lane::of_key(request.key().map_or(&[][..], |key| key))
            }
            Self::Group(..) => Lane::GROUPS,
            Self::Forwarded { put, .. } => Lane::of_key(&put.key),
        }
    }
}

/// The time for which a task has served requests without letting other tasks run.
#[derive(Debug)]
pub(crate) struct TimeSlice {
    began_at: Instant,
}

impl TimeSlice {
    pub(crate) fn begin() -> Self {
        Self { began_at: Instant::now() }
    }

    fn is_over(&self) -> bool {
        self.began_at.elapsed() >= TIME_SLICE
    }
}

impl Gate {
    pub(crate) fn new(
        limits: &NodeLimits,
        in_flight: TaskGroup,
        processor: Option<Arc<dyn SimulatedProcessor>>,
    ) -> Self {
        let to_usize = |count| usize::try_from(count).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        let capacity = to_usize(limits.memory_budget().requests);
        let memory = MemoryPool::new(capacity).with_watch_capacity(to_usize(limits.memory_budget().watches));
        let state = GateState {
            queue: FairQueue::new(),
            expired: BTreeMap::new(),
            rejection_credit: REJECTION_CREDIT_MAX,
            unearned_rejections: VecDeque::new(),
            overloaded_until: None,
            is_closed: false,
        };
        Self {
            in_process_memory: memory.open_account("in-process", ClientIp(Ipv4Addr::LOCALHOST.into())),
            memory,
            rejected: Counter::default(),
            in_flight,
            connections: Semaphore::new(to_usize(limits.memory / MEMORY_PER_CONNECTION)),
            waiting_streams: Semaphore::new(capacity / CLIENT_WINDOW_BYTES as usize),
            state: Mutex::new(state),
            has_requests: Notify::new(),
            disk_wait_limit: Mutex::default(),
            waiting_peers: Mutex::default(),
            peer_served: Notify::new(),
            processor,
        }
    }

    /// Counts a client's QUIC connection for as long as the permit exists.
    pub(crate) fn admit_connection(&self) -> Result<SemaphorePermit<'_>, ErrorResponse> {
        self.connections.try_acquire().map_err(|_exhausted| {
            ErrorResponse::unavailable("the node has too many client connections")
                .with_hint("share one client among the tasks of a process, or raise the node's --memory")
        })
    }

    /// Reserves the memory for a request whose request or response has `length` bytes. The caller's stream serves no other
    /// request meanwhile, at most until `until`.
    pub(crate) async fn reserve(
        &self,
        account: &MemoryAccount,
        length: usize,
        until: Instant,
    ) -> Option<MemoryCharge> {
        let bytes = memory_for(length);
        if let Some(memory) = account.try_reserve(bytes) {
            return Some(memory);
        }
        let max_wait =
            Some(until.saturating_duration_since(Instant::now())).filter(|wait| !wait.is_zero())?;
        let _waiting = self.waiting_streams.try_acquire().ok()?;
        account.reserve(bytes, max_wait).await
    }

    pub(crate) fn ticket(&self, deadline: Deadline, memory: Option<MemoryCharge>) -> Ticket {
        Ticket { deadline, memory, read: None, _in_flight: self.in_flight.token() }
    }

    /// Queues `request`, which any thread may do. The caller must then [wake](Self::wake) the gate.
    ///
    /// # Errors
    /// Returns a rejection that is to be sent at once.
    pub(crate) fn submit(&self, request: QueuedRequest) -> Result<(), Rejection> {
        let request = Box::new(request);
        let (lane, deadline) = (request.lane(), request.deadline());
        let now = Instant::now();
        let state = &mut *self.state.lock();
        if state.is_closed {
            return Err((request, shutting_down()));
        }
        if state.queue.len() + state.expired.len() >= QUEUED_MAX {
            return Err((request, self.reject("too many requests wait for this node")));
        }
        if matches!(*request, QueuedRequest::Continued(..)) {
            state.queue.push(lane, request, deadline, deadline.end(), now);
            return Ok(());
        }
        let admitted = match (lane, self.peer_backlog(now)) {
            (Lane::URGENT | Lane::PROBES, _) => Ok(()),
            (_, Some(wait)) if now + wait > deadline.latest_start() => Err(wait),
            _ => state.queue.admit(lane, deadline, now),
        };
        let latest_start = match admitted {
            Ok(()) if state.overloaded_until > Some(now) && lane != Lane::PROBES => {
                deadline.latest_start_under_load()
            }
            Ok(()) => deadline.latest_start(),
            Err(_) if state.rejection_credit == 0 => deadline.latest_start_under_load(),
            Err(wait) => {
                state.rejection_credit -= 1;
                return Err((request, self.reject_for_backlog(wait)));
            }
        };
        state.queue.push(lane, request, deadline, latest_start, now);
        Ok(())
    }

    pub(crate) fn wake(&self) {
        self.has_requests.notify_one();
    }

    /// Passes each queued request to `serve` when its turn has come, or else to `reject`. Never returns.
    pub(crate) async fn run(&self, serve: impl Fn(QueuedRequest), reject: impl Fn(Rejection)) {
        loop {
            let slice = TimeSlice::begin();
            while let Some(request) = self.next_in(&slice) {
                match self.simulate_service(&request).await {
                    Ok(()) => serve(*request),
                    Err(error) => reject((request, error)),
                }
                if self.has_waiting_peers() {
                    break;
                }
            }
            let rejections = self.end_turn(slice.began_at.elapsed());
            let is_rejecting = !rejections.is_empty() || !self.state.lock().unearned_rejections.is_empty();
            rejections.into_iter().for_each(&reject);
            if is_rejecting || slice.is_over() {
                yield_now().await;
            }
            self.let_peers_pass(&reject).await;
            if self.state.lock().is_idle() {
                self.has_requests.notified().await;
            }
        }
    }

    /// Returns the next request that can still start in time, unless `slice` is over.
    fn next_in(&self, slice: &TimeSlice) -> Option<Box<QueuedRequest>> {
        let now = Some(Instant::now()).filter(|&now| now < slice.began_at + TIME_SLICE)?;
        let state = &mut *self.state.lock();
        state.remove_expired(now);
        state.queue.pop(now)
    }

    /// Earns the rejections of a turn that has taken `duration`, and spends them on the expired requests. A rejection that is due
    /// is returned in any case.
    fn end_turn(&self, duration: Duration) -> Vec<Rejection> {
        let now = Instant::now();
        let state = &mut *self.state.lock();
        state.remove_expired(now);
        let earned = REJECTIONS_PER_TURN + duration.as_millis().try_into().unwrap_or(REJECTION_CREDIT_MAX);
        let repaid = state.unearned_rejections.drain(..earned.min(state.unearned_rejections.len())).count();
        state.rejection_credit = (state.rejection_credit + earned - repaid).min(REJECTION_CREDIT_MAX);
        let mut rejections = Vec::new();
        while let Some(first) = state.expired.first_entry()
            && (state.rejection_credit > 0 || first.key().0 <= now)
        {
            let mut request = first.remove();
            if state.rejection_credit > 0 {
                state.rejection_credit -= 1;
            } else if let QueuedRequest::Client(_, reply) = &mut *request {
                state.unearned_rejections.extend(reply.take_permit());
            }
            let error = self.reject_for_backlog(now - request.deadline().arrived_at);
            rejections.push((request, error));
        }
        if state.rejection_credit == 0 {
            state.overloaded_until = Some(now + OVERLOAD_PERIOD);
        }
        rejections
    }

    /// Rejects all further requests, and returns those that are waiting.
    pub(crate) fn close(&self) -> Vec<Rejection> {
        let state = &mut *self.state.lock();
        state.is_closed = true;
        state.unearned_rejections.clear();
        let queued = std::iter::from_fn(|| state.queue.pop(Instant::now()));
        std::mem::take(&mut state.expired)
            .into_values()
            .chain(queued)
            .map(|request| (request, shutting_down()))
            .collect()
    }

    /// Waits until the node's thread serves the next request of a peer's stream.
    pub(crate) async fn take_peer_turn(&self, arrived_at: Instant, slice: &mut TimeSlice) {
        if slice.is_over() || self.processor.is_some() {
            let _waiting = WaitingPeer::new(self, arrived_at);
            if slice.is_over() {
                yield_now().await;
                *slice = TimeSlice::begin();
            }
            if let Some(processor) = &self.processor {
                processor.serve().await;
            }
        }
    }

    fn has_waiting_peers(&self) -> bool {
        !self.waiting_peers.lock().is_empty()
    }

    /// Returns the time for which the oldest waiting request of a peer has waited.
    fn peer_backlog(&self, now: Instant) -> Option<Duration> {
        self.waiting_peers.lock().iter().min().map(|&arrived_at| now - arrived_at)
    }

    /// Waits for the requests of peers. Each of their turns counts as a turn of the gate.
    async fn let_peers_pass(&self, reject: impl Fn(Rejection)) {
        let passing = async {
            while self.has_waiting_peers() {
                self.peer_served.notified().await;
                self.end_turn(Duration::ZERO).into_iter().for_each(&reject);
            }
        };
        if self.has_waiting_peers() {
            timeout(PEER_PRIORITY_MAX, passing).await.ok();
        }
    }

    /// In a simulation, waits for as long as a real node works on `request`. Fails if the requests of peers keep the processor
    /// for too long.
    async fn simulate_service(&self, request: &QueuedRequest) -> Result<(), ErrorResponse> {
        let Some(processor) = self.processor.as_ref().filter(|_| request.lane() != Lane::URGENT) else {
            return Ok(());
        };
        let deadline = request.deadline();
        let count = if let QueuedRequest::Group(group, _) = request { group.len() } else { 1 };
        let serving = async {
            for _ in 0..count {
                processor.serve().await;
            }
        };
        let served = timeout_at(deadline.latest_resume(), serving).await;
        served.map_err(|_elapsed| self.reject_for_backlog(deadline.arrived_at.elapsed()))
    }

    fn reject_for_backlog(&self, wait: Duration) -> ErrorResponse {
        let wait_ms = wait.as_millis();
        self.reject(format!(
            "the coordinator has more requests than it can serve, and is {wait_ms} ms behind"
        ))
    }

    /// Counts a request for which there was no memory, and returns its error.
    pub(crate) fn reject_for_memory(&self) -> ErrorResponse {
        self.reject("this connection has reached its memory limit for requests and unread responses")
    }

    /// Counts a watch for which there was no memory, and returns its error.
    pub(crate) fn reject_watch(&self) -> ErrorResponse {
        self.reject("this connection has reached its memory limit for waiting watches").with_hint(
            "watch a prefix instead of many keys, connect to another node, or raise the node's --memory",
        )
    }

    /// Returns true if a request that this node coordinates may wait for the disk's `backlog`.
    pub(crate) fn admits_disk_wait(&self, backlog: Duration, deadline: Deadline) -> bool {
        backlog <= self.disk_wait_limit.lock().update(backlog, deadline.latest_start(), Instant::now())
    }

    /// Counts a request that the disk cannot serve in time, and returns its error.
    pub(crate) fn reject_for_disk(&self) -> ErrorResponse {
        self.rejected.increment();
        ErrorResponse::overloaded(SLOW_DISK)
            .with_hint("retry after a short delay, or give the node more memory or a faster disk")
    }

    /// Fails if no time is left for a request that is about to start.
    pub(crate) fn check_unexpired(&self, deadline: Deadline) -> Result<(), ErrorResponse> {
        if Instant::now() > deadline.end() {
            return Err(self.reject("the request's timeout expired before this node could serve it"));
        }
        Ok(())
    }

    /// Counts a rejected request, and returns its error.
    fn reject(&self, reason: impl Into<String>) -> ErrorResponse {
        self.rejected.increment();
        ErrorResponse::overloaded(reason)
            .with_hint("retry after a short delay, or send fewer requests at a time")
    }
}

impl GateState {
    /// Returns true if no request waits. The queue's busy period then ends.
    fn is_idle(&mut self) -> bool {
        self.queue.end_busy_period_if_empty()
            && self.expired.is_empty()
            && self.unearned_rejections.is_empty()
    }

    fn remove_expired(&mut self, now: Instant) {
        while let Some((number, request)) = self.queue.pop_expired(now) {
            let due = match *request {
                // The forwarder needs the rest of the timeout for its own response.
                QueuedRequest::Forwarded { .. } => now,
                QueuedRequest::Client(..) | QueuedRequest::Group(..) | QueuedRequest::Continued(..) => {
                    request.deadline().latest_resume()
                }
            };
            self.expired.insert((due, number), request);
        }
    }
}

/// Counts one request of a peer as waiting for its turn.
struct WaitingPeer<'a> {
    gate: &'a Gate,
    arrived_at: Instant,
}

impl<'a> WaitingPeer<'a> {
    fn new(gate: &'a Gate, arrived_at: Instant) -> Self {
        gate.waiting_peers.lock().push(arrived_at);
        Self { gate, arrived_at }
    }
}

impl Drop for WaitingPeer<'_> {
    fn drop(&mut self) {
        let mut waiting = self.gate.waiting_peers.lock();
        if let Some(index) = waiting.iter().position(|&arrived_at| arrived_at == self.arrived_at) {
            waiting.swap_remove(index);
        }
        self.gate.peer_served.notify_one();
    }
}

/// Returns the memory of a request in flight whose request or response has `length` bytes.
pub(crate) const fn memory_for(length: usize) -> usize {
    REQUEST_OVERHEAD_BYTES + VALUE_COPIES * length
}

pub(crate) fn shutting_down() -> ErrorResponse {
    ErrorResponse::unavailable("this node is shutting down").with_hint("connect to another node")
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use chinwag_protocol::Consistency;
    use chinwag_protocol::staleness::MaxStaleness;
    use chinwag_protocol::wire::RequestOptions;
    use tokio::sync::{mpsc, oneshot};
    use tokio::time::advance;

    use super::*;

    const TIMEOUT_MS: u32 = 8000;

    fn new_gate() -> Gate {
        let tasks = TaskGroup::new(Arc::new(quinn::TokioRuntime), mpsc::channel(1).0);
        Gate::new(&NodeLimits::default(), tasks, None)
    }

    fn get() -> Request {
        Request::Get {
            bucket: None,
            key: Bytes::new(),
            options: RequestOptions {
                consistency: Consistency::One,
                strict: false,
                timeout_ms: TIMEOUT_MS,
                trace: None,
                staleness: false,
            },
            local: false,
            max_staleness: MaxStaleness::default(),
            include_metadata: false,
            session: None,
            accept_loss: false,
            entries: Vec::new(),
        }
    }

    /// Submits `count` requests for one key, and returns the number of those that are rejected at once.
    fn submit(gate: &Gate, count: usize) -> usize {
        let request = || {
            let ticket = gate.ticket(Deadline::new(Instant::now(), Some(TIMEOUT_MS)), None);
            QueuedRequest::Client(get(), ClientReply::InProcess { sender: oneshot::channel().0, ticket })
        };
        (0..count).filter(|_| gate.submit(request()).is_err()).count()
    }

    fn rejections_after(gate: &Gate, turn_ms: u64) -> usize {
        gate.end_turn(Duration::from_millis(turn_ms)).len()
    }

    #[tokio::test(start_paused = true)]
    async fn expired_requests_are_rejected_as_turns_earn_it_and_at_the_latest_before_their_timeout() {
        let gate = new_gate();
        assert_eq!(submit(&gate, 1000), 0);
        advance(Duration::from_millis(4001)).await;
        assert!(gate.next_in(&TimeSlice::begin()).is_none());
        assert_eq!([0, 0, 0, 20].map(|turn_ms| rejections_after(&gate, turn_ms)), [256, 8, 8, 28]);
        advance(Duration::from_millis(2000)).await;
        assert_eq!(rejections_after(&gate, 0), 700);
        assert!(gate.state.lock().is_idle());
    }

    #[tokio::test(start_paused = true)]
    async fn request_for_which_no_rejection_is_left_may_start_within_a_quarter_of_its_timeout() {
        let gate = new_gate();
        assert_eq!(submit(&gate, 3), 0);
        advance(Duration::from_secs(1)).await;
        assert_eq!(submit(&gate, 300), 256);
        assert_eq!(std::iter::from_fn(|| gate.next_in(&TimeSlice::begin())).take(10).count(), 10);
        advance(Duration::from_millis(2001)).await;
        assert!(gate.next_in(&TimeSlice::begin()).is_none());
        assert_eq!(gate.state.lock().expired.len(), 3 + 44 - 10);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_must_start_within_a_quarter_of_their_timeout_for_a_second_after_a_flood_of_rejections()
    {
        for (pause_ms, can_start) in [(900, false), (1100, true)] {
            let gate = new_gate();
            submit(&gate, 300);
            advance(Duration::from_millis(6001)).await;
            assert_eq!(rejections_after(&gate, 0), 300);
            assert!(gate.state.lock().is_idle());
            advance(Duration::from_millis(pause_ms)).await;
            assert_eq!(submit(&gate, 1), 0);
            advance(Duration::from_millis(2001)).await;
            assert_eq!(gate.next_in(&TimeSlice::begin()).is_some(), can_start);
        }
    }
}
