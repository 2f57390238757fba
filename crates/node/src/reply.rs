//! Where the answers to requests go: back over the stream that each came on, or to a client in this process. Refuses to know who asked.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use chinwag_protocol::codec;
use chinwag_protocol::frame::{EnqueueError, FrameSender};
use chinwag_protocol::wire::{ErrorResponse, Response};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::context::TaskGroup;
use crate::counters::{QueueHighWaterMarks, RejectionCounters};

/// Of a stream's places for requests, so many are never taken by answers that are held back.
const RESERVED_PERMITS: usize = 128;

/// The stream of a correspondent that asks.
#[derive(Debug)]
pub(crate) struct ResponseStream {
    pub(crate) connection: quinn::Connection,
    pub(crate) frames: FrameSender,
    pub(crate) queues: Arc<QueueHighWaterMarks>,
    /// Where connections are counted that are closed for what they carried.
    pub(crate) rejections: Arc<RejectionCounters>,
    /// How long the last answer was: as much is expected of the next.
    pub(crate) last_response_bytes: AtomicUsize,
}

impl ResponseStream {
    /// Answers a call, with `too_long` if the answer is longer than the other side would take.
    pub(crate) fn send<T: Serialize>(&self, call: u64, response: &T, too_long: impl FnOnce(&str) -> T) {
        let Self { frames, queues, last_response_bytes, .. } = self;
        queues.response_frames.record(frames.queued() + 1);
        match frames.push(call, response) {
            Ok(bytes) => last_response_bytes.store(bytes, Ordering::Relaxed),
            Err(EnqueueError::TooLong) => {
                frames.push(call, &too_long("the answer is longer than a message may be")).ok();
            }
            // Nobody waits for the answer.
            Err(EnqueueError::Closed) => {}
        }
    }

    /// Who sends what has no place here loses its connection.
    pub(crate) fn close_for_protocol_error(&self) {
        close_for_protocol_error(&self.connection, &self.rejections);
    }
}

/// What a request takes as long as it is under way: a place among those of its stream, and memory if it is a client's.
type Permits = (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>);

/// The answer that one request waits for. As long as it is held the request is under way.
#[derive(Debug)]
pub(crate) struct ReplyHandle {
    stream: Arc<ResponseStream>,
    call: u64,
    permits: Option<Permits>,
    _in_flight: TaskTrackerToken,
}

impl ReplyHandle {
    /// See [`ResponseStream::send`].
    pub(crate) fn send<T: Serialize>(self, response: &T, too_long: impl FnOnce(&str) -> T) {
        self.stream.send(self.call, response, too_long);
    }

    /// Whether who asked has gone.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.stream.connection.close_reason().is_some()
    }

    /// Ends the connection: what came was no request.
    pub(crate) fn close_for_protocol_error(self) {
        self.stream.close_for_protocol_error();
    }
}

/// The way back for requests that came together. What is answered at once goes straight to the line, and costs no [`ReplyHandle`].
#[derive(Debug)]
pub(crate) struct ReplyBatch<'a> {
    pub(crate) stream: &'a Arc<ResponseStream>,
    /// One for each request.
    permits: OwnedSemaphorePermit,
    request_tasks: &'a TaskGroup,
}

impl<'a> ReplyBatch<'a> {
    pub(crate) const fn new(
        stream: &'a Arc<ResponseStream>,
        permits: OwnedSemaphorePermit,
        request_tasks: &'a TaskGroup,
    ) -> Self {
        Self { stream, permits, request_tasks }
    }

    /// The request in a frame. If it is none the connection ends.
    pub(crate) fn decode<T: DeserializeOwned>(&self, body: Bytes) -> Option<T> {
        codec::decode(&body).inspect_err(|_malformed| self.stream.close_for_protocol_error()).ok()
    }

    /// To be waited for before each request: of whoever does not take its answers no more are taken.
    pub(crate) async fn wait_for_capacity(&self) {
        self.stream.frames.wait_for_capacity().await;
    }

    /// For the call with this number, which is answered later.
    pub(crate) fn defer(&mut self, call: u64, memory: Option<OwnedSemaphorePermit>) -> ReplyHandle {
        let permit = self.permits.split(1).expect("there is a place for each request");
        ReplyHandle {
            stream: self.stream.clone(),
            call,
            permits: Some((permit, memory)),
            _in_flight: self.request_tasks.token(),
        }
    }
}

/// The answer that a client waits for.
#[derive(Debug)]
pub(crate) struct ClientReply {
    to: Recipient,
    /// When the request was taken in hand.
    pub(crate) began: Instant,
}

#[derive(Debug)]
enum Recipient {
    Stream(ReplyHandle),
    InProcess { sender: oneshot::Sender<Response>, _in_flight: TaskTrackerToken },
}

impl From<ReplyHandle> for ClientReply {
    fn from(reply: ReplyHandle) -> Self {
        Self { to: Recipient::Stream(reply), began: Instant::now() }
    }
}

impl ClientReply {
    pub(crate) fn in_process(sender: oneshot::Sender<Response>, in_flight: TaskTrackerToken) -> Self {
        Self { to: Recipient::InProcess { sender, _in_flight: in_flight }, began: Instant::now() }
    }

    pub(crate) fn send(self, response: Result<Response, ErrorResponse>) {
        let response = response.unwrap_or_else(Response::Error);
        match self.to {
            Recipient::Stream(reply) => {
                reply.send(&response, |reason| Response::Error(ErrorResponse::internal(reason)))
            }
            Recipient::InProcess { sender, .. } => drop(sender.send(response)),
        }
    }

    /// Gives its place and memory to other requests, and waits until the client has gone: for a request that changes nothing, waits
    /// for long, and has a bound of its own.
    pub(crate) async fn release_and_wait_closed(&mut self) {
        match &mut self.to {
            Recipient::Stream(reply) => {
                drop(reply.permits.take());
                reply.stream.connection.closed().await;
            }
            Recipient::InProcess { sender, .. } => sender.closed().await,
        }
    }

    /// Gives its memory to other requests, and says whether a short answer can be held back without keeping those of its stream waiting.
    pub(crate) fn release_memory(&mut self) -> bool {
        let Recipient::Stream(ReplyHandle { permits: Some((permit, memory)), .. }) = &mut self.to else {
            return true;
        };
        *memory = None;
        permit.semaphore().available_permits() >= RESERVED_PERMITS
    }

    /// Whether the client has gone.
    pub(crate) fn is_abandoned(&self) -> bool {
        match &self.to {
            Recipient::Stream(reply) => reply.is_abandoned(),
            Recipient::InProcess { sender, .. } => sender.is_closed(),
        }
    }
}

/// Closes a connection because of what came over it.
pub(crate) fn close_for_protocol_error(connection: &quinn::Connection, rejections: &RejectionCounters) {
    // Requests may come after the one that was refused.
    if connection.close_reason().is_none() {
        rejections.connections.increment();
        tracing::warn!(remote = %connection.remote_address(), "sent bytes that have no place here; disconnecting it");
        connection.close(1u32.into(), b"this has no place here");
    }
}
