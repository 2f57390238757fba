//! Framing on a QUIC stream. Many calls are multiplexed on one stream, and each frame carries the id of its
//! call.
//!
//! ```text
//! 0              4         12
//! ├ kind, length ┼ call ───┼ body: `length` bytes ┤      numbers are little-endian
//! ```
//!
//! Frames that are queued together are written together, and frames that arrive together can be processed
//! together. This batching makes requests cheap. A large frame is sent in parts, as in HTTP/2.
//! Small frames pass between the parts, and the rest of an abandoned frame is not sent.
//!
//! [`Caller`] is the calling side; the node implements the responding side.

mod call;
mod parser;
mod queue;
mod tap;
mod writer;

use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};

use crate::codec::MESSAGE_BYTES_MAX;
use crate::socket::JUMBO_BYTES;

pub use call::{CallError, Caller, QUEUED_CALLS_MAX, ResponseListener};
pub use parser::Arrival;
use parser::FrameParser;
pub use queue::{FrameAdmission, QueuedFrames};
pub use tap::StreamTap;
use tap::{TappedInput, poll_input};
pub use writer::{EnqueueError, FrameQueue, FrameSender, QUEUE_MAX, StreamClosed, frame_queue};
use writer::{SenderHandle, write_frames};

/// The longest body of a small frame, in bytes.
pub const SMALL_BYTES_MAX: usize = 16 << 10;

/// After returning this many bytes of frames, a reader yields to other tasks, so that incoming datagrams are
/// not starved.
const YIELD_AFTER_BYTES: usize = 256 << 10;

/// The maximum size of one read from a stream.
const PACKET_BYTES: usize = JUMBO_BYTES as usize;

/// The call id of keepalive frames. They are empty, and readers skip them. A keepalive elicits a QUIC
/// acknowledgement, and counts as progress of its stream.
const KEEPALIVE: u64 = u64::MAX;
/// While one frame keeps arriving, its reader sends a keepalive this often. QUIC does not tell a sender how much of a
/// stream has arrived.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The call id of the last frame that a node sends before it stops. Requests that have no response by then
/// were not read.
pub const GOODBYE: u64 = u64::MAX - 1;

/// One request or response on a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// The call id, which the caller chooses and the response repeats.
    pub call: u64,
    /// The encoded message.
    pub body: Bytes,
}

/// The stream cannot be read any further. The connection is closed, or must be closed.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The connection or stream ended.
    #[error("stream ended: {0}")]
    Read(#[from] quinn::ReadError),
    /// A frame header declared a length above [`MESSAGE_BYTES_MAX`].
    #[error("a frame of {0} bytes exceeds the limit of {MESSAGE_BYTES_MAX} bytes")]
    TooLong(usize),
    /// A header does not fit the large frame that is being received.
    #[error("a frame has an unexpected header")]
    UnexpectedHeader,
    /// Nothing has arrived on the stream for this long.
    #[error("the transfer made no progress for {} s", .0.as_secs())]
    Stalled(Duration),
}

/// Reads frames from a stream.
#[derive(Debug)]
pub struct FrameReader {
    stream: quinn::RecvStream,
    parser: FrameParser,
    /// The bytes of frames that were returned since the last yield.
    bytes_since_yield: usize,
    /// The number of chunks that were read from the stream.
    chunks_read: Arc<AtomicUsize>,
    /// The time since which the current frame has been arriving without a report to its sender.
    unreported_since: Option<Instant>,
    /// The other direction of the stream.
    sender: Weak<SenderHandle>,
    tap: Option<Arc<dyn StreamTap>>,
}

impl FrameReader {
    /// Returns the next frame, or `None` at the end of the stream. This method is cancel-safe.
    ///
    /// # Errors
    /// Returns a [`FrameError`] if the stream fails or a frame is malformed.
    pub async fn next(&mut self) -> Result<Option<Frame>, FrameError> {
        loop {
            match self.next_arrival().await? {
                Some(Arrival::Frame(frame)) => return Ok(Some(frame)),
                Some(Arrival::Announced { .. } | Arrival::Cancelled(_)) => {}
                None => return Ok(None),
            }
        }
    }

    /// Like [`next`](Self::next), but also reports the beginning of a large frame, and cancellations.
    ///
    /// # Errors
    /// Returns a [`FrameError`] if the stream fails or a frame is malformed.
    pub async fn next_arrival(&mut self) -> Result<Option<Arrival>, FrameError> {
        if self.bytes_since_yield > YIELD_AFTER_BYTES {
            self.bytes_since_yield = 0;
            yield_now().await;
        }
        loop {
            if let Some(arrival) = self.next_buffered()? {
                self.unreported_since = None;
                return Ok(Some(arrival));
            }
            let chunk = match &self.tap {
                None => self.stream.read_chunk(PACKET_BYTES, true).await,
                Some(tap) => {
                    match poll_fn(|context| poll_input(&**tap, &mut self.stream, PACKET_BYTES, context)).await
                    {
                        TappedInput::Released(frame) => return Ok(Some(Arrival::Frame(frame))),
                        TappedInput::Read(chunk) => chunk,
                    }
                }
            };
            let Some(chunk) = chunk? else { return Ok(None) };
            self.record_progress();
            self.parser.append(&chunk.bytes);
        }
    }

    /// Like [`next`](Self::next), but waits only while the other side sends bytes or reports that it receives some.
    ///
    /// # Errors
    /// Also returns [`FrameError::Stalled`], after one to two times `stall_timeout` without progress.
    pub async fn next_unless_stalled(
        &mut self,
        stall_timeout: Duration,
    ) -> Result<Option<Frame>, FrameError> {
        loop {
            let progress = self.progress();
            if let Ok(result) = timeout(stall_timeout, self.next()).await {
                return result;
            }
            if self.progress() == progress {
                return Err(FrameError::Stalled(stall_timeout));
            }
        }
    }

    /// Returns a number that changes whenever bytes arrive.
    pub fn progress(&self) -> usize {
        self.chunks_read.load(Relaxed)
    }

    /// Skips the body of the frame that was [announced](Arrival::Announced) last.
    pub fn discard_announced(&mut self) {
        self.parser.discard_announced();
    }

    fn record_progress(&mut self) {
        self.chunks_read.fetch_add(1, Relaxed);
        if self.parser.is_within_frame()
            && self.unreported_since.get_or_insert_with(Instant::now).elapsed() >= PROGRESS_INTERVAL
            && let Some(sender) = self.sender.upgrade()
        {
            self.unreported_since = None;
            FrameSender(sender).push_keepalive();
        }
    }

    /// Returns the next event if its bytes are already buffered, without reading from the stream.
    ///
    /// # Errors
    /// Returns a [`FrameError`] if a frame is malformed.
    pub fn next_buffered(&mut self) -> Result<Option<Arrival>, FrameError> {
        while let Some(arrival) = self.parser.next()? {
            if let Arrival::Cancelled(call) = arrival
                && let Some(sender) = self.sender.upgrade()
            {
                FrameSender(sender).if_open(|queue| queue.remove(call));
            }
            let Arrival::Frame(frame) = arrival else { return Ok(Some(arrival)) };
            self.bytes_since_yield += frame.body.len();
            let Some(tap) = &self.tap else { return Ok(Some(Arrival::Frame(frame))) };
            if let Some(frame) = tap.on_arrival(frame) {
                return Ok(Some(Arrival::Frame(frame)));
            }
        }
        Ok(self.tap.as_ref().and_then(|tap| tap.take_frame()).map(Arrival::Frame))
    }
}

/// Frames both directions of a stream of `connection`. Returns the reader, the sender, and a future that writes the
/// sender's frames. The future ends when all senders are dropped or the stream fails. `tap`, if given, observes all frames.
pub fn framed(
    connection: &quinn::Connection,
    send: quinn::SendStream,
    recv: quinn::RecvStream,
    tap: Option<Arc<dyn StreamTap>>,
) -> (FrameReader, FrameSender, impl Future<Output = ()> + Send + use<>) {
    let (sender, queue) = frame_queue();
    let reader = FrameReader {
        stream: recv,
        parser: FrameParser::default(),
        bytes_since_yield: 0,
        chunks_read: Arc::default(),
        unreported_since: None,
        sender: Arc::downgrade(&sender.0),
        tap: tap.clone(),
    };
    (reader, sender, write_frames(connection.clone(), send, queue, tap))
}

#[cfg(test)]
mod tests;
