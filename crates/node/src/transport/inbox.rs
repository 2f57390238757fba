//! The requests that have arrived on one stream and wait to be served. The inbox keeps reading while earlier requests
//! are served, so that the gate knows how long each request has waited.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use chinwag_protocol::frame::{Arrival, Frame, FrameError, FrameReader};
use chinwag_protocol::memory::{MemoryCharge, WAIT_MAX};
use chinwag_protocol::stall::UNREAD_MAX;
use tokio::time::{Instant, timeout};

use super::endpoint::allow_extra_bytes;
use crate::gate::CLIENT_WINDOW_BYTES;
use crate::reply::ResponseStream;

/// The most bytes that an inbox reads ahead. QUIC buffers fewer, so most of a backlog is visible.
const READ_AHEAD_BYTES_MAX: usize = 2 << 20;
/// A client is disconnected once a request or its responses have made no progress for one to two times this long.
pub(super) const CLIENT_STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A request that has not been decoded yet.
#[derive(Debug)]
pub(crate) struct ReceivedRequest {
    pub(crate) frame: Frame,
    pub(crate) arrived_at: Instant,
    /// Whether the request may have waited for an unknown time before `arrived_at`, because its stream was left unread.
    pub(crate) was_unread: bool,
    /// The memory of a large client request, which was reserved before its body was read.
    pub(super) memory: Option<MemoryCharge>,
}

impl ReceivedRequest {
    const fn size(&self) -> usize {
        size_of::<Self>() + self.frame.body.len()
    }
}

/// A client's request that is larger than the receive window, and has not arrived completely.
#[derive(Debug)]
struct LargeRequest {
    call: u64,
    length: usize,
    /// The stream is not read until this memory is reserved.
    memory: Option<MemoryCharge>,
}

#[derive(Debug)]
pub(super) struct Inbox<'a> {
    reader: &'a mut FrameReader,
    stream: &'a ResponseStream,
    /// A peer's requests belong to client requests that were already admitted, so making them wait for memory could
    /// deadlock.
    is_peer: bool,
    requests: VecDeque<ReceivedRequest>,
    bytes: usize,
    /// Covers the requests that were read ahead.
    memory: MemoryCharge,
    large: Option<LargeRequest>,
    /// The instant at which the inbox has stopped reading for lack of memory.
    paused_at: Option<Instant>,
    /// The end of the last long pause. The requests that waited in QUIC's buffers arrive soon after it.
    resumed_at: Option<Instant>,
    has_ended: bool,
}

impl<'a> Inbox<'a> {
    pub(super) fn new(reader: &'a mut FrameReader, stream: &'a ResponseStream, is_peer: bool) -> Self {
        let memory = stream.memory.charge(0);
        Self {
            reader,
            stream,
            is_peer,
            requests: VecDeque::new(),
            bytes: 0,
            memory,
            large: None,
            paused_at: None,
            resumed_at: None,
            has_ended: false,
        }
    }

    /// Waits for the oldest request, and reads nothing beyond it. Returns `None` at the end of the stream.
    pub(super) async fn peek(&mut self) -> Option<&Frame> {
        while self.requests.is_empty() && !self.has_ended {
            match &self.large {
                None => self.receive().await,
                Some(LargeRequest { memory: None, .. }) => self.reserve_large().await,
                Some(_) => self.receive_unless_stalled().await,
            }
        }
        self.requests.front().map(|request| &request.frame)
    }

    /// Moves up to `limit` requests that have arrived to `batch`.
    pub(super) fn take_batch(&mut self, limit: usize, batch: &mut Vec<ReceivedRequest>) {
        // Buffered bytes have arrived together with the latest request.
        let Some(arrived_at) = self.requests.back().map(|request| request.arrived_at) else { return };
        // A malformed frame is ignored here, and reported by the next read.
        while self.requests.len() < limit
            && self.may_read()
            && let Ok(Some(arrival)) = self.reader.next_buffered()
        {
            self.record(arrival, arrived_at);
        }
        let count = limit.min(self.requests.len());
        batch.extend(self.requests.drain(..count).inspect(|request| self.bytes -= request.size()));
        self.memory.set(self.memory.bytes().min(self.bytes));
        if self.requests.is_empty() {
            self.requests.shrink_to(2 * limit);
        }
    }

    /// Reads further requests, within the bound and the connection's memory. This method is cancel-safe.
    pub(super) async fn read_ahead(&mut self) -> Infallible {
        while self.may_read() && self.bytes < READ_AHEAD_BYTES_MAX && self.memory.try_set(self.bytes) {
            self.receive().await;
        }
        self.paused_at.get_or_insert_with(Instant::now);
        pending().await
    }

    fn may_read(&self) -> bool {
        !self.has_ended && self.large.as_ref().is_none_or(|large| large.memory.is_some())
    }

    async fn receive(&mut self) {
        if self.paused_at.take().is_some_and(|paused_at| paused_at.elapsed() > UNREAD_MAX) {
            self.resumed_at = Some(Instant::now());
        }
        match self.reader.next_arrival().await {
            Ok(Some(arrival)) => return self.record(arrival, Instant::now()),
            Ok(None) => {}
            Err(FrameError::TooLong(_) | FrameError::UnexpectedHeader) => {
                self.stream.close_for_protocol_error()
            }
            Err(error) => {
                tracing::debug!(remote = %self.stream.connection.remote_address(), %error, "stream ended")
            }
        }
        self.has_ended = true;
    }

    async fn receive_unless_stalled(&mut self) {
        let progress = self.reader.progress();
        if timeout(CLIENT_STALL_TIMEOUT, self.receive()).await.is_err() && self.reader.progress() == progress
        {
            self.stream.connection.close(0u32.into(), b"the request has stalled");
        }
    }

    fn record(&mut self, arrival: Arrival, arrived_at: Instant) {
        match arrival {
            Arrival::Frame(frame) => {
                let memory =
                    self.large.take_if(|large| large.call == frame.call).and_then(|large| large.memory);
                let was_unread =
                    self.resumed_at.is_some_and(|resumed_at| arrived_at < resumed_at + UNREAD_MAX);
                let request = ReceivedRequest { frame, arrived_at, was_unread, memory };
                self.bytes += request.size();
                self.requests.push_back(request);
            }
            Arrival::Announced { call, length } => {
                let needs_memory = !self.is_peer && length > CLIENT_WINDOW_BYTES as usize;
                self.large = needs_memory.then_some(LargeRequest { call, length, memory: None });
            }
            Arrival::Cancelled(call) => drop(self.large.take_if(|large| large.call == call)),
        }
    }

    /// Reserves the memory of the large request, or rejects that request without storing its body.
    async fn reserve_large(&mut self) {
        let Some(large) = self.large.take() else { return };
        let ResponseStream { gate, memory, .. } = self.stream;
        let now = Instant::now();
        self.paused_at.get_or_insert(now);
        if let Some(memory) = gate.reserve(memory, large.length, now + WAIT_MAX).await {
            allow_extra_bytes(&self.stream.connection, large.length);
            self.large = Some(LargeRequest { memory: Some(memory), ..large });
        } else {
            self.reader.discard_announced();
            self.stream.frames.wait_for_capacity().await;
            self.stream.reject_client(large.call, gate.reject_for_memory());
        }
    }
}
