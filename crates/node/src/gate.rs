//! The gate, which admits every request of QUIC clients, gateways and peers, and divides the node's thread among them.
//!
//! A request first gets a [`Ticket`] with its deadline and its memory, and holds that ticket until its response has left.
//!
//! - The request of a client then waits in the gate's [queue]. The gate rejects the request if the work in that queue would
//!   keep it from starting within half of its timeout. Once a request has started, it is no backlog, however long it waits
//!   for a peer, a change or a slow reader.
//! - A replica's read or write belongs to a request that has already started elsewhere. It waits only in its own stream, which
//!   serves a whole batch of requests between two time slices of the queue.

mod deadline;
mod group;
mod queue;

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_protocol::memory::{ClientIp, MemoryAccount, MemoryCharge, MemoryPool};
use chinwag_protocol::wire::{ErrorResponse, Request, RequestLane, WriteRequest};
use chinwag_topology::EpochTag;
pub(crate) use deadline::Deadline;
pub(crate) use group::RequestGroup;
use parking_lot::Mutex;
use queue::{FairQueue, Lane, WaitLimit};
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};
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
/// The most requests that wait in the queue. Their memory is usually the lower limit.
const QUEUED_MAX: usize = 1 << 16;
/// The time for which the gate starts requests before the other tasks run. Shorter slices send smaller packets. With longer ones,
/// a busy node starts more requests than its other tasks can finish.
const TIME_SLICE: Duration = Duration::from_micros(500);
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
    processor: Option<Arc<dyn SimulatedProcessor>>,
}

#[derive(Debug)]
struct GateState {
    queue: FairQueue<QueuedRequest>,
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
        put: WriteRequest,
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
            Self::Client(request, _) | Self::Continued(request, _) => match request.lane() {
                RequestLane::Key(key, _) => Lane::of_key(key),
                RequestLane::Scan(_) => Lane::of_key(&[]),
                RequestLane::Probe => Lane::PROBES,
                RequestLane::Control | RequestLane::Transfer => Lane::URGENT,
            },
            Self::Group(..) => Lane::GROUPS,
            Self::Forwarded { put, .. } => Lane::of_key(&put.key),
        }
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
        Self {
            in_process_memory: memory.open_account("in-process", ClientIp(Ipv4Addr::LOCALHOST.into())),
            memory,
            rejected: Counter::default(),
            in_flight,
            connections: Semaphore::new(to_usize(limits.memory / MEMORY_PER_CONNECTION)),
            waiting_streams: Semaphore::new(capacity / CLIENT_WINDOW_BYTES as usize),
            state: Mutex::new(GateState { queue: FairQueue::new(), is_closed: false }),
            has_requests: Notify::new(),
            disk_wait_limit: Mutex::default(),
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
        if state.queue.len() >= QUEUED_MAX {
            return Err((request, self.reject("too many requests wait for this node")));
        }
        let latest_start = match (&*request, lane) {
            (QueuedRequest::Continued(..), _) => deadline.end(),
            (_, Lane::URGENT | Lane::PROBES) => deadline.latest_start(),
            _ => match state.queue.admit(lane, deadline, now) {
                Ok(()) => deadline.latest_start(),
                Err(wait) => return Err((request, self.reject_for_backlog(wait))),
            },
        };
        state.queue.push(lane, request, deadline, latest_start, now);
        Ok(())
    }

    pub(crate) fn wake(&self) {
        self.has_requests.notify_one();
    }

    /// Passes each queued request to `serve` when its turn has come, or else to `reject`. Never returns.
    pub(crate) async fn run(&self, serve: impl Fn(QueuedRequest), reject: impl Fn(Rejection) + Sync) {
        let reject_expired = || std::iter::from_fn(|| self.pop_expired()).for_each(&reject);
        loop {
            reject_expired();
            let slice_end = Instant::now() + TIME_SLICE;
            while let Some(request) = self.pop_before(slice_end) {
                match self.simulate_service(&request).await {
                    Ok(()) => serve(*request),
                    Err(error) => reject((request, error)),
                }
                if let Some(processor) = &self.processor {
                    processor.finish_batches(&reject_expired).await;
                }
            }
            if Instant::now() >= slice_end {
                yield_now().await;
            }
            if self.state.lock().queue.end_busy_period_if_empty() {
                self.has_requests.notified().await;
            }
        }
    }

    /// Removes a request that can no longer start in time.
    fn pop_expired(&self) -> Option<Rejection> {
        let request = self.state.lock().queue.pop_expired(Instant::now())?;
        let error = self.reject_for_backlog(request.deadline().arrived_at.elapsed());
        Some((request, error))
    }

    /// Removes the request whose turn has come, unless `slice_end` has passed.
    fn pop_before(&self, slice_end: Instant) -> Option<Box<QueuedRequest>> {
        let now = Some(Instant::now()).filter(|&now| now < slice_end)?;
        self.state.lock().queue.pop(now)
    }

    /// Rejects all further requests, and returns those that are waiting.
    pub(crate) fn close(&self) -> Vec<Rejection> {
        let state = &mut *self.state.lock();
        state.is_closed = true;
        std::iter::from_fn(|| state.queue.pop(Instant::now()))
            .map(|request| (request, shutting_down()))
            .collect()
    }

    /// In a simulation, waits for as long as a real node works on a replica's request.
    pub(crate) async fn simulate_peer_service(&self) {
        if let Some(processor) = &self.processor {
            processor.serve().await;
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

/// Returns the memory of a request in flight whose request or response has `length` bytes.
pub(crate) const fn memory_for(length: usize) -> usize {
    REQUEST_OVERHEAD_BYTES + VALUE_COPIES * length
}

pub(crate) fn shutting_down() -> ErrorResponse {
    ErrorResponse::unavailable("this node is shutting down").with_hint("connect to another node")
}
