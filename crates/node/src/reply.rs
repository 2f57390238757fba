//! Handles for sending a response: over the stream on which the request arrived, or to a client in this
//! process. A response counts against its connection's memory until the other side has acknowledged it.

use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use chinwag_protocol::codec;
use chinwag_protocol::frame::{EnqueueError, FrameAdmission, FrameSender, QueuedFrames, SMALL_BYTES_MAX};
use chinwag_protocol::listing::PollRequest;
use chinwag_protocol::memory::{MemoryAccount, MemoryCharge};
use chinwag_protocol::wire::{ErrorResponse, Request, Response, TimedResponse};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::sleep;
use tokio_util::task::task_tracker::{TaskTracker, TaskTrackerToken};

use crate::cluster_time::ClusterTime;
use crate::counters::{QueueHighWaterMarks, RejectionCounters};
use crate::gate::{Deadline, Gate, Ticket, memory_for, shutting_down};
use crate::previous_release::{PreviousPeerResponse, PreviousResponse};

/// The number of a stream's request permits that deliberately delayed responses may never use.
const RESERVED_PERMITS: usize = 128;
/// The memory of a waiting watch, besides that of any request.
const WAITING_WATCH_BYTES: usize = 5 << 10;

/// Starts a client's read again, after its result did not fit in the connection's memory.
pub(crate) trait ReadRepeater: Send + Sync {
    /// Executes `read` once `bytes` of memory are reserved, or rejects it.
    fn repeat_read(self: Arc<Self>, read: Request, bytes: usize, reply: ClientReply);
}

/// The response to a peer, whose type belongs to a higher layer.
pub(crate) trait PeerReply: Serialize + Clone + Into<PreviousPeerResponse> {
    /// Returns the response that replaces one which could not be queued.
    fn unsent(error: EnqueueError) -> Self;
}

/// A client's request that changes nothing, and can therefore start again.
#[derive(Debug)]
pub(crate) struct RepeatableRead {
    request: Request,
    repeater: Weak<dyn ReadRepeater>,
}

impl RepeatableRead {
    /// Returns `None` if `request` is not a read.
    pub(crate) fn new(request: &Request, repeater: &Arc<impl ReadRepeater + 'static>) -> Option<Box<Self>> {
        request
            .is_read()
            .then(|| Self { request: request.clone(), repeater: Arc::downgrade(repeater) as _ }.into())
    }
}

/// The sending half of a stream on which a client or peer sends requests.
#[derive(Debug)]
pub(crate) struct ResponseStream {
    pub(crate) connection: quinn::Connection,
    /// True if the requester runs the [previous release](crate::previous_release).
    pub(crate) is_previous_release: bool,
    pub(crate) cluster_time: Arc<ClusterTime>,
    pub(crate) frames: FrameSender,
    pub(crate) memory: MemoryAccount,
    pub(crate) gate: Arc<Gate>,
    /// Tracks the writes that are in flight without one of the stream's permits.
    pub(crate) forwarded_puts: TaskTracker,
    pub(crate) queues: Arc<QueueHighWaterMarks>,
    /// Counts the connections that are closed for protocol errors.
    pub(crate) rejections: Arc<RejectionCounters>,
    /// The size of the last response, which the gate uses as an estimate for the next.
    pub(crate) last_response_bytes: AtomicUsize,
    /// The connection's round-trip time in microseconds, as of the latest batch of requests.
    pub(crate) round_trip_us: AtomicU64,
}

impl ResponseStream {
    /// Copies QUIC's estimate of the round-trip time, so that requests need not lock the connection to read
    /// it.
    pub(crate) fn update_round_trip(&self) {
        let round_trip_us = self.connection.rtt().as_micros().try_into().unwrap_or(u64::MAX);
        self.round_trip_us.store(round_trip_us, Ordering::Relaxed);
    }

    /// Sends the response to a peer's `call`. Sends an error instead if the response exceeds the message size limit, or if it is
    /// large and earlier responses have used up the peer's memory.
    pub(crate) fn send<R: PeerReply>(&self, call: u64, response: &R) {
        let admit = |length, ahead: QueuedFrames| {
            if length <= SMALL_BYTES_MAX || !ahead.is_full() {
                return Ok(Some(self.memory.charge(length)));
            }
            self.memory.try_reserve(length).map(Some).ok_or(EnqueueError::Full)
        };
        if let Err(error) = self.push_to_peer(call, response, admit) {
            self.push_to_peer(call, &R::unsent(error), |length, _| self.overdraw(length)).ok();
        }
    }

    /// Sends an error to a client. Does nothing if the stream is closed.
    pub(crate) fn reject_client(&self, call: u64, error: ErrorResponse) {
        self.push_to_client(call, Response::Error(error), |length, _| self.overdraw(length)).ok();
    }

    /// Admits a short response, even beyond the connection's memory.
    fn overdraw(&self, length: usize) -> FrameAdmission {
        Ok(Some(self.memory.charge(length)))
    }

    fn push_to_peer(
        &self,
        call: u64,
        response: &impl PeerReply,
        admit: impl FnOnce(usize, QueuedFrames) -> FrameAdmission,
    ) -> Result<(), EnqueueError> {
        if self.is_previous_release {
            return self.push(call, &response.clone().into(), admit);
        }
        self.push(call, response, admit)
    }

    fn push_to_client(
        &self,
        call: u64,
        response: Response,
        admit: impl FnOnce(usize, QueuedFrames) -> FrameAdmission,
    ) -> Result<(), EnqueueError> {
        if self.is_previous_release {
            return self.push(call, &PreviousResponse::from(response), admit);
        }
        self.push(
            call,
            &TimedResponse { response, ordering_time_ms: self.cluster_time.ordering_time_ms() },
            admit,
        )
    }

    fn push<T: Serialize>(
        &self,
        call: u64,
        response: &T,
        admit: impl FnOnce(usize, QueuedFrames) -> FrameAdmission,
    ) -> Result<(), EnqueueError> {
        self.frames.push(call, response, |length, ahead| {
            self.last_response_bytes.store(length, Ordering::Relaxed);
            admit(length, ahead).inspect(|_| self.queues.response_frames.record(ahead.count + 1))
        })
    }

    /// Closes the connection because of a protocol error.
    pub(crate) fn close_for_protocol_error(&self) {
        close_for_protocol_error(&self.connection, &self.rejections);
    }
}

/// The handle for responding to one request. The request counts as in flight as long as the handle exists.
#[derive(Debug)]
pub(crate) struct ReplyHandle {
    pub(crate) stream: Arc<ResponseStream>,
    call: u64,
    pub(crate) ticket: Ticket,
    /// One of the stream's request permits.
    permit: Option<OwnedSemaphorePermit>,
    forwarded_put: Option<TaskTrackerToken>,
}

impl ReplyHandle {
    /// See [`ResponseStream::send`].
    pub(crate) fn send(self, response: &impl PeerReply) {
        self.stream.send(self.call, response);
    }

    /// Sends a response to a client. Returns false if the request is repeated instead, because it is a read whose
    /// response does not fit in memory now.
    fn send_to_client(mut self, response: Response) -> bool {
        let mut memory = self.ticket.memory.take().unwrap_or_else(|| self.stream.memory.charge(0));
        let (is_read, mut needed) = (self.ticket.read.is_some(), 0);
        let pushed = self.stream.push_to_client(self.call, response, |length, _| {
            needed = length;
            let fits = if is_read { memory.try_set(length) } else { memory.try_overdraw(length) };
            if fits { Ok(Some(memory)) } else { Err(EnqueueError::Full) }
        });
        let error = match pushed {
            Ok(()) | Err(EnqueueError::Closed) => return true,
            Err(EnqueueError::TooLong) => {
                ErrorResponse::internal("the response exceeds the message size limit")
            }
            Err(EnqueueError::Full) if is_read => {
                ClientReply::Stream(self).repeat_read(memory_for(needed));
                return false;
            }
            Err(EnqueueError::Full) => {
                ErrorResponse::unknown("the node has served the request, but has no memory for the response")
            }
        };
        self.stream.reject_client(self.call, error);
        true
    }

    /// Returns a batch of only this request, for a dispatch that was postponed. The batch takes over the request's permit.
    pub(crate) fn take_batch(&mut self) -> Option<ReplyBatch<'_>> {
        Some(ReplyBatch::new(&self.stream, self.permit.take()?))
    }

    /// Returns the permit of a forwarded put to its stream. Such a put waits for other nodes, whose own requests may need the
    /// permit.
    pub(crate) fn release_permit(&mut self) {
        self.forwarded_put = Some(self.stream.forwarded_puts.token());
        self.permit = None;
    }

    /// Returns the estimated round-trip time to the requester.
    pub(crate) fn round_trip(&self) -> Duration {
        Duration::from_micros(self.stream.round_trip_us.load(Ordering::Relaxed))
    }

    /// Returns true if the requester's connection has closed.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.stream.connection.close_reason().is_some()
    }

    /// Closes the connection because the request was malformed.
    pub(crate) fn close_for_protocol_error(self) {
        self.stream.close_for_protocol_error();
    }
}

/// The response side of a batch of requests that arrived together. An immediate response is written directly
/// to the stream and needs no [`ReplyHandle`].
#[derive(Debug)]
pub(crate) struct ReplyBatch<'a> {
    pub(crate) stream: &'a Arc<ResponseStream>,
    /// One request permit for each request of the batch.
    permits: OwnedSemaphorePermit,
}

impl<'a> ReplyBatch<'a> {
    pub(crate) const fn new(stream: &'a Arc<ResponseStream>, permits: OwnedSemaphorePermit) -> Self {
        Self { stream, permits }
    }

    /// Decodes the request in a frame, with `decode_previous` if its sender runs the previous release. Closes the connection if the
    /// frame is malformed.
    pub(crate) fn decode<T: DeserializeOwned>(
        &self,
        body: &[u8],
        decode_previous: fn(&[u8]) -> Option<T>,
    ) -> Option<T> {
        let request =
            if self.stream.is_previous_release { decode_previous(body) } else { codec::decode(body).ok() };
        if request.is_none() {
            self.stream.close_for_protocol_error();
        }
        request
    }

    /// Backpressure: waits until the stream's send queue has space. Called before each request, so that a
    /// requester that does not read its responses cannot submit more requests.
    pub(crate) async fn wait_for_capacity(&self) {
        self.stream.frames.wait_for_capacity().await;
    }

    /// Returns the handle for responding to `call` later.
    pub(crate) fn defer(
        &mut self,
        call: u64,
        deadline: Deadline,
        memory: Option<MemoryCharge>,
    ) -> ReplyHandle {
        let permit = self.permits.split(1).expect("one permit was acquired for each request");
        ReplyHandle {
            stream: self.stream.clone(),
            call,
            ticket: self.stream.gate.ticket(deadline, memory),
            permit: Some(permit),
            forwarded_put: None,
        }
    }
}

/// The handle for responding to a client.
#[derive(Debug)]
pub(crate) enum ClientReply {
    Stream(ReplyHandle),
    InProcess { sender: oneshot::Sender<Response>, ticket: Ticket },
}

impl ClientReply {
    pub(crate) const fn deadline(&self) -> Deadline {
        match self {
            Self::Stream(ReplyHandle { ticket, .. }) | Self::InProcess { ticket, .. } => ticket.deadline,
        }
    }

    pub(crate) fn send(self, response: Result<Response, ErrorResponse>) {
        self.try_send(response);
    }

    /// Like [`send`](Self::send), but returns false if the request will be [repeated](ReadRepeater) instead.
    pub(crate) fn try_send(self, response: Result<Response, ErrorResponse>) -> bool {
        let response = response.unwrap_or_else(Response::Error);
        match self {
            Self::Stream(reply) => reply.send_to_client(response),
            Self::InProcess { sender, .. } => {
                sender.send(response).ok();
                true
            }
        }
    }

    /// Releases the memory of a read, and starts that read again once `bytes` of memory are reserved for it.
    pub(crate) fn repeat_read(mut self, bytes: usize) {
        let ticket = self.ticket();
        ticket.memory = None;
        match ticket.read.as_ref().and_then(|read| Some((read.repeater.upgrade()?, read.request.clone()))) {
            Some((repeater, read)) => repeater.repeat_read(read, bytes, self),
            None => self.send(Err(shutting_down())),
        }
    }

    /// Moves the request's memory to the pool of the waiting watches, and returns that charge. A gateway charges the watches of
    /// its own connections.
    pub(crate) fn reserve_for_watch(
        &mut self,
        request: &PollRequest,
    ) -> Result<Option<MemoryCharge>, ErrorResponse> {
        let Self::Stream(ReplyHandle { stream, ticket: Ticket { memory: Some(memory), .. }, .. }) = self
        else {
            return Ok(None);
        };
        let charge = stream
            .memory
            .try_reserve_for_watch(WAITING_WATCH_BYTES + memory_for(codec::encode(request).len()));
        memory.set(0);
        charge.map(Some).ok_or_else(|| stream.gate.reject_watch())
    }

    /// Releases the request's permit and waits until the client disconnects. This method is meant for long-running
    /// read-only requests, whose number only their memory limits.
    pub(crate) async fn release_and_wait_closed(&mut self) {
        match self {
            Self::Stream(reply) => {
                reply.permit = None;
                reply.stream.connection.closed().await;
            }
            Self::InProcess { sender, .. } => sender.closed().await,
        }
    }

    /// Tells the client regularly that its request is still being served.
    pub(crate) async fn send_keepalives(&self) -> Infallible {
        loop {
            sleep(Duration::from_secs(5)).await;
            if let Self::Stream(reply) = self {
                reply.stream.frames.push_keepalive();
            }
        }
    }

    pub(crate) const fn ticket(&mut self) -> &mut Ticket {
        match self {
            Self::Stream(ReplyHandle { ticket, .. }) | Self::InProcess { ticket, .. } => ticket,
        }
    }

    /// Releases the request's memory. Returns true if a short response can be delayed without blocking other
    /// requests on the stream.
    pub(crate) fn release_memory(&mut self) -> bool {
        let Self::Stream(ReplyHandle { permit: Some(permit), ticket, .. }) = self else {
            return true;
        };
        ticket.memory = None;
        permit.semaphore().available_permits() >= RESERVED_PERMITS
    }

    /// Returns the estimated round-trip time to the client, which is zero within this process.
    pub(crate) fn round_trip(&self) -> Duration {
        match self {
            Self::Stream(reply) => reply.round_trip(),
            Self::InProcess { .. } => Duration::ZERO,
        }
    }

    /// Returns true if the client has disconnected.
    pub(crate) fn is_abandoned(&self) -> bool {
        match self {
            Self::Stream(reply) => reply.is_abandoned(),
            Self::InProcess { sender, .. } => sender.is_closed(),
        }
    }
}

/// Closes a connection because of a protocol error.
pub(crate) fn close_for_protocol_error(connection: &quinn::Connection, rejections: &RejectionCounters) {
    // More requests may follow the malformed one, so count and log only the first.
    if connection.close_reason().is_none() {
        rejections.connections.increment();
        tracing::warn!(remote = %connection.remote_address(), "protocol error; closing the connection");
        connection.close(1u32.into(), b"protocol error");
    }
}
