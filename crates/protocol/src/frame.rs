//! Framing on a QUIC stream. Many calls are multiplexed on one stream, and each frame carries the id of its
//! call.
//!
//! ```text
//! 0        4                 12
//! ├ length ┼ call ───────────┼ body: `length` bytes ┤      numbers are little-endian
//! ```
//!
//! Frames that are queued together are written together, and frames that arrive together can be processed
//! together. This batching makes requests cheap. [`Caller`] is the calling side; the node implements the
//! responding side.

mod call;
mod tap;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};

use crate::codec::{self, MESSAGE_BYTES_MAX};
use crate::socket::JUMBO_BYTES;

pub use call::{CallError, Caller, ResponseListener};
pub use tap::StreamTap;
use tap::{TappedInput, poll_input};

const HEADER_BYTES: usize = 12;
/// The maximum number of queued frames. Beyond it, senders that can wait are blocked.
pub const QUEUE_MAX: usize = 1024;
/// The maximum number of queued bytes. Beyond it, senders that can wait are blocked.
const QUEUE_BYTES_MAX: usize = 4 << 20;

/// After returning this many bytes of frames, a reader yields to other tasks, so that incoming datagrams are
/// not starved.
const YIELD_AFTER_BYTES: usize = 256 << 10;

/// The maximum buffer capacity that an idle stream retains. Large messages are rare on most streams.
const SPARE_BYTES_MAX: usize = 64 << 10;

/// The usual maximum size of one read from a stream.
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
    /// Nothing has arrived on the stream for this long.
    #[error("the transfer made no progress for {} s", .0.as_secs())]
    Stalled(Duration),
}

/// Reads frames from a stream.
#[derive(Debug)]
pub struct FrameReader {
    stream: quinn::RecvStream,
    buffer: BytesMut,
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
    /// Creates a reader at the start of `stream`.
    pub fn new(stream: quinn::RecvStream) -> Self {
        Self {
            stream,
            buffer: BytesMut::new(),
            bytes_since_yield: 0,
            chunks_read: Arc::default(),
            unreported_since: None,
            sender: Weak::new(),
            tap: None,
        }
    }

    /// Returns the next frame, or `None` at the end of the stream. This method is cancel-safe.
    ///
    /// # Errors
    /// Returns a [`FrameError`] if the stream fails or a frame is too long.
    pub async fn next(&mut self) -> Result<Option<Frame>, FrameError> {
        if self.bytes_since_yield > YIELD_AFTER_BYTES {
            self.bytes_since_yield = 0;
            yield_now().await;
        }
        loop {
            if let Some(frame) = self.next_buffered()? {
                self.unreported_since = None;
                return Ok(Some(frame));
            }
            let size = next_read_size(&self.buffer);
            let chunk = match &self.tap {
                None => self.stream.read_chunk(size, true).await,
                Some(tap) => {
                    match poll_fn(|context| poll_input(&**tap, &mut self.stream, size, context)).await {
                        TappedInput::Released(frame) => return Ok(Some(frame)),
                        TappedInput::Read(chunk) => chunk,
                    }
                }
            };
            let Some(chunk) = chunk? else { return Ok(None) };
            self.record_progress();
            append(&mut self.buffer, &chunk.bytes);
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
            let chunks_read = self.chunks_read.load(Relaxed);
            if let Ok(result) = timeout(stall_timeout, self.next()).await {
                return result;
            }
            if self.chunks_read.load(Relaxed) == chunks_read {
                return Err(FrameError::Stalled(stall_timeout));
            }
        }
    }

    fn record_progress(&mut self) {
        self.chunks_read.fetch_add(1, Relaxed);
        if !self.buffer.is_empty()
            && self.unreported_since.get_or_insert_with(Instant::now).elapsed() >= PROGRESS_INTERVAL
            && let Some(sender) = self.sender.upgrade()
        {
            self.unreported_since = None;
            FrameSender(sender).push_keepalive();
        }
    }

    /// Returns the next frame if it is already buffered, without reading from the stream.
    ///
    /// # Errors
    /// Returns [`FrameError::TooLong`] if a frame is too long.
    pub fn next_buffered(&mut self) -> Result<Option<Frame>, FrameError> {
        while let Some(frame) = split_frame(&mut self.buffer)? {
            if frame.call != KEEPALIVE {
                self.bytes_since_yield += frame.body.len();
                let Some(tap) = &self.tap else { return Ok(Some(frame)) };
                if let Some(frame) = tap.on_arrival(frame) {
                    return Ok(Some(frame));
                }
            }
        }
        Ok(self.tap.as_ref().and_then(|tap| tap.take_frame()))
    }
}

/// Returns the size of the next read. It is limited to the spare capacity, so that a partly read large frame
/// is not reallocated.
fn next_read_size(buffer: &BytesMut) -> usize {
    PACKET_BYTES.max(buffer.capacity() - buffer.len())
}

fn append(buffer: &mut BytesMut, chunk: &[u8]) {
    // Release the capacity left over from a burst of small frames.
    if buffer.is_empty() && buffer.capacity() > SPARE_BYTES_MAX {
        *buffer = BytesMut::new();
    }
    buffer.extend_from_slice(chunk);
}

/// Removes one complete frame from the front of `buffer`, if there is one.
fn split_frame(buffer: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
    let Some(mut header) = buffer.get(..HEADER_BYTES) else { return Ok(None) };
    let length = usize::try_from(header.get_u32_le()).unwrap_or(usize::MAX);
    let call = header.get_u64_le();
    if length > MESSAGE_BYTES_MAX {
        return Err(FrameError::TooLong(length));
    }
    if let Some(missing) = (HEADER_BYTES + length).checked_sub(buffer.len()).filter(|&it| it > 0) {
        // Reserve the whole frame and the start of the next, so that a large frame is not copied repeatedly
        // as it grows.
        buffer.reserve(missing + PACKET_BYTES);
        return Ok(None);
    }
    buffer.advance(HEADER_BYTES);
    let body = buffer.split_to(length).freeze();
    if length > SPARE_BYTES_MAX {
        // Otherwise the remaining bytes would keep the large allocation alive for as long as the stream is
        // idle.
        *buffer = BytesMut::from(&buffer[..]);
    }
    Ok(Some(Frame { call, body }))
}

/// The sending end of a frame queue. The stream is finished when all clones have been dropped.
#[derive(Debug, Clone)]
pub struct FrameSender(Arc<SenderHandle>);

#[derive(Debug)]
struct SenderHandle(Arc<SharedQueue>);

impl Drop for SenderHandle {
    fn drop(&mut self) {
        self.0.queue.lock().is_finished = true;
        self.0.has_frames.notify_one();
    }
}

/// The state shared between the senders and the writer of a stream.
#[derive(Debug, Default)]
struct SharedQueue {
    queue: Mutex<Queue>,
    /// The numbers of queued frames and bytes. They are written under the queue's lock, and read without it
    /// several times per request.
    frames: AtomicUsize,
    bytes: AtomicUsize,
    has_frames: Notify,
    has_space: Notify,
}

impl SharedQueue {
    fn update_counters(&self, queue: &Queue) {
        self.frames.store(queue.frames, Relaxed);
        self.bytes
            .store(queue.chunks.iter().map(|it| it.0.len()).sum::<usize>() + queue.bytes.len(), Relaxed);
    }

    /// Updates the counters and wakes waiting senders, after frames have left the queue.
    fn notify_space(&self, queue: &Queue) {
        self.update_counters(queue);
        self.has_space.notify_waiters();
    }

    fn has_capacity(&self) -> bool {
        self.frames.load(Relaxed) < QUEUE_MAX && self.bytes.load(Relaxed) < QUEUE_BYTES_MAX
    }
}

#[derive(Debug, Default)]
struct Queue {
    /// Finished chunks, which are written first. They are too large to be copied when more frames are
    /// appended. Each has the number of frames that end in it.
    chunks: VecDeque<(Bytes, usize)>,
    /// The chunk to which new frames are appended.
    bytes: Vec<u8>,
    /// The number of frames in `chunks` and `bytes` together.
    frames: usize,
    /// The number of frames and bytes in the previous batch.
    last_batch_frames: usize,
    last_batch_bytes: usize,
    /// True if the previous batch is still being written, because QUIC cannot accept it yet.
    is_writing: bool,
    /// True if all senders have been dropped.
    is_finished: bool,
    /// True if the writer has stopped.
    is_closed: bool,
}

impl Queue {
    /// Returns true if frames are arriving in batches, so that it pays to wait for the rest of this one.
    fn expects_more(&self) -> bool {
        self.frames.max(self.last_batch_frames) > 1
    }

    /// Appends a frame whose body is produced by `write`, and returns the body's length.
    fn add(&mut self, call: u64, write: impl FnOnce(Vec<u8>) -> Vec<u8>) -> Result<usize, EnqueueError> {
        if self.bytes.len() > SPARE_BYTES_MAX {
            self.finish_chunk();
        }
        let mut bytes = std::mem::take(&mut self.bytes);
        if self.frames == 0 {
            // Zeroing the buffer brings it into the CPU cache in one pass. Otherwise each frame would cause
            // its own cache miss.
            bytes.resize(self.last_batch_bytes.next_power_of_two().min(SPARE_BYTES_MAX), 0);
            bytes.clear();
        }
        let start = bytes.len();
        bytes.extend([0; HEADER_BYTES]);
        self.bytes = write(bytes);
        let length = self.bytes.len() - start - HEADER_BYTES;
        let header = header(call, length).inspect_err(|_too_long| self.bytes.truncate(start))?;
        self.bytes[start..][..HEADER_BYTES].copy_from_slice(&header);
        self.frames += 1;
        Ok(length)
    }

    /// Appends a frame whose body becomes a separate chunk, without copying it.
    fn add_shared(&mut self, call: u64, body: &Bytes) -> Result<usize, EnqueueError> {
        self.bytes.extend(header(call, body.len())?);
        self.finish_chunk();
        self.chunks.push_back((body.clone(), 1));
        self.frames += 1;
        Ok(body.len())
    }

    fn finish_chunk(&mut self) {
        let frames = self.frames - self.chunks.iter().map(|it| it.1).sum::<usize>();
        self.chunks.push_back((std::mem::take(&mut self.bytes).into(), frames));
    }
}

fn header(call: u64, length: usize) -> Result<[u8; HEADER_BYTES], EnqueueError> {
    let length =
        u32::try_from(length).ok().filter(|_| length <= MESSAGE_BYTES_MAX).ok_or(EnqueueError::TooLong)?;
    let mut header = [0; HEADER_BYTES];
    header[..4].copy_from_slice(&length.to_le_bytes());
    header[4..].copy_from_slice(&call.to_le_bytes());
    Ok(header)
}

/// The frame was not sent, because the stream's writer has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the stream is closed")]
pub struct StreamClosed;

/// The reason why a frame was not queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum EnqueueError {
    /// The stream's writer has stopped.
    #[error("the stream is closed")]
    Closed,
    /// The message is longer than [`MESSAGE_BYTES_MAX`].
    #[error("the message exceeds the limit of {MESSAGE_BYTES_MAX} bytes")]
    TooLong,
}

impl FrameSender {
    /// Queues `frame`, waiting while the queue is full.
    ///
    /// # Errors
    /// Returns [`StreamClosed`] if the writer has stopped or the frame is too long.
    pub async fn send(&self, frame: Frame) -> Result<(), StreamClosed> {
        self.wait_for_capacity().await;
        self.push_bytes(frame.call, &frame.body).map(drop).map_err(|_error| StreamClosed)
    }

    /// Encodes and queues a message without waiting, even if the queue is full. Returns the encoded length. A
    /// caller that pushes many messages must apply backpressure with
    /// [`wait_for_capacity`](Self::wait_for_capacity).
    ///
    /// # Errors
    /// Returns an [`EnqueueError`] if the writer has stopped or the message is too long.
    pub fn push<T: Serialize>(&self, call: u64, message: &T) -> Result<usize, EnqueueError> {
        self.add(|queue| queue.add(call, |bytes| codec::encode_append(message, bytes)))
    }

    /// Queues an already encoded message without waiting, even if the queue is full. Returns its length.
    ///
    /// # Errors
    /// Returns an [`EnqueueError`] if the writer has stopped or the message is too long.
    pub fn push_bytes(&self, call: u64, body: &[u8]) -> Result<usize, EnqueueError> {
        let write = |mut bytes: Vec<u8>| {
            bytes.extend_from_slice(body);
            bytes
        };
        self.add(|queue| queue.add(call, write))
    }

    /// Queues a frame that the reader skips, but that counts as progress. Does nothing if the writer has stopped.
    pub fn push_keepalive(&self) {
        self.push_bytes(KEEPALIVE, &[]).ok();
    }

    /// Queues an encoded message that is also sent on other streams. A large body is shared instead of
    /// copied.
    fn push_shared(&self, call: u64, body: &Bytes) -> Result<usize, EnqueueError> {
        if body.len() <= SPARE_BYTES_MAX {
            return self.push_bytes(call, body);
        }
        self.add(|queue| queue.add_shared(call, body))
    }

    fn add(
        &self,
        add: impl FnOnce(&mut Queue) -> Result<usize, EnqueueError>,
    ) -> Result<usize, EnqueueError> {
        let shared = &self.0.0;
        let mut queue = shared.queue.lock();
        if queue.is_closed {
            return Err(EnqueueError::Closed);
        }
        let was_empty = queue.frames == 0;
        let added = add(&mut queue);
        shared.update_counters(&queue);
        drop(queue);
        if was_empty {
            shared.has_frames.notify_one();
        }
        added
    }

    /// Waits until the queue is not full, or the writer has stopped.
    pub async fn wait_for_capacity(&self) {
        let shared = &self.0.0;
        while !shared.has_capacity() {
            // Register before checking again, so that a notification after the check is not missed.
            let mut notified = pin!(shared.has_space.notified());
            notified.as_mut().enable();
            if !shared.has_capacity() {
                notified.await;
            }
        }
    }

    /// Returns the number of queued frames.
    pub fn queued(&self) -> usize {
        self.0.0.frames.load(Relaxed)
    }
}

/// Creates a frame queue, and returns its sending and receiving ends.
pub fn frame_queue() -> (FrameSender, FrameQueue) {
    let shared = Arc::new(SharedQueue::default());
    (FrameSender(Arc::new(SenderHandle(shared.clone()))), FrameQueue(shared))
}

/// The receiving end of a frame queue.
#[derive(Debug)]
pub struct FrameQueue(Arc<SharedQueue>);

impl FrameQueue {
    /// Returns the next chunk of bytes to write, or `None` once all senders are dropped and the queue is
    /// empty.
    pub async fn next(&mut self) -> Option<Bytes> {
        loop {
            {
                let mut queue = self.0.queue.lock();
                queue.is_writing = queue.frames > 0;
                if let Some((chunk, frames)) = queue.chunks.pop_front() {
                    queue.frames -= frames;
                    self.0.notify_space(&queue);
                    return Some(chunk);
                }
                if queue.is_writing {
                    let bytes = std::mem::take(&mut queue.bytes);
                    queue.last_batch_bytes = bytes.len();
                    queue.last_batch_frames = std::mem::take(&mut queue.frames);
                    self.0.notify_space(&queue);
                    return Some(Bytes::from(bytes));
                }
                if queue.is_finished {
                    return None;
                }
            }
            self.0.has_frames.notified().await;
            if self.0.queue.lock().expects_more() {
                // Yield once for the tasks that are ready now, and once for the responses that wait for the
                // WAL append that follows.
                yield_now().await;
                yield_now().await;
            }
        }
    }
}

impl Drop for FrameQueue {
    fn drop(&mut self) {
        let mut queue = self.0.queue.lock();
        *queue = Queue { is_closed: true, ..Queue::default() };
        self.0.notify_space(&queue);
    }
}

/// Creates a frame queue for `stream`. Returns its sender, and a future that writes the frames. The future
/// ends when all senders are dropped or the stream fails.
pub fn frame_writer(stream: quinn::SendStream) -> (FrameSender, impl Future<Output = ()> + Send + 'static) {
    let (sender, queue) = frame_queue();
    (sender, write_frames(stream, queue, None))
}

/// Frames both directions of a stream. Returns a [`FrameReader`] and the two results of [`frame_writer`].
/// `tap`, if given, observes all frames.
pub fn framed(
    send: quinn::SendStream,
    recv: quinn::RecvStream,
    tap: Option<Arc<dyn StreamTap>>,
) -> (FrameReader, FrameSender, impl Future<Output = ()> + Send + 'static) {
    let (sender, queue) = frame_queue();
    let reader =
        FrameReader { tap: tap.clone(), sender: Arc::downgrade(&sender.0), ..FrameReader::new(recv) };
    (reader, sender, write_frames(send, queue, tap))
}

async fn write_frames(mut stream: quinn::SendStream, mut queue: FrameQueue, tap: Option<Arc<dyn StreamTap>>) {
    let mut partial_frame = BytesMut::new();
    while let Some(frames) = queue.next().await {
        if let Some(tap) = &tap {
            tap::report_sent(&**tap, &mut partial_frame, &frames);
        }
        if let Err(error) = stream.write_chunk(frames).await {
            tracing::debug!(%error, "failed to write to the stream");
            return;
        }
    }
    // An error means that the stream is already closed, which is the goal here.
    stream.finish().ok();
}

#[cfg(test)]
mod tests;
