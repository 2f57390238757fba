//! Frames on a QUIC stream: many requests share one stream, each frame says to which call it belongs.
//!
//! ```text
//! 0        4                 12
//! ├ length ┼ call ───────────┼ body: `length` bytes ┤      numbers are little-endian
//! ```
//!
//! Frames that are handed in together are written together, and those that arrive together can be taken up together: that is
//! what makes requests cheap. `call` is the caller's half; answering is the member's business.

mod call;

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::{Buf, Bytes, BytesMut};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::Notify;
use tokio::task::yield_now;

use crate::codec::{self, MESSAGE_BYTES_MAX};
use crate::socket::JUMBO_BYTES;

pub use call::{CallError, Caller, ResponseListener};

const HEADER_BYTES: usize = 12;
/// Most frames that wait to be written; whoever can wait with more does.
pub const QUEUE_MAX: usize = 1024;
/// Most bytes that wait likewise.
const QUEUE_BYTES_MAX: usize = 4 << 20;

/// After so many bytes of frames that had all arrived already, others have their turn: datagrams wait to be received meanwhile.
const YIELD_AFTER_BYTES: usize = 256 << 10;

/// What a stream keeps to write and read into while nothing comes: large messages are rare on most.
const SPARE_BYTES_MAX: usize = 64 << 10;

/// The most that one read of a stream usually brings.
const PACKET_BYTES: usize = JUMBO_BYTES as usize;

/// Frames of this call say nothing: they are sent to be acknowledged, and readers pass over them.
const KEEPALIVE: u64 = u64::MAX;

/// A frame of this call is the last that a member sends before it stops: whatever it has not answered by then it has not read.
pub const GOODBYE: u64 = u64::MAX - 1;

/// One message of one call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// Chosen by the caller, echoed in the answer.
    pub call: u64,
    /// The encoded message.
    pub body: Bytes,
}

/// The stream cannot be read further; the connection is closed or must be.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The connection or stream ended.
    #[error("stream ended: {0}")]
    Read(#[from] quinn::ReadError),
    /// A frame longer than [`MESSAGE_BYTES_MAX`] was announced.
    #[error("a frame of {0} bytes was announced, the limit is {MESSAGE_BYTES_MAX}")]
    TooLong(usize),
}

/// Reads frames from a stream.
#[derive(Debug)]
pub struct FrameReader {
    stream: quinn::RecvStream,
    buffer: BytesMut,
    /// Bytes of frames since others had their turn.
    bytes_since_yield: usize,
}

impl FrameReader {
    /// A reader at the start of `stream`.
    pub fn new(stream: quinn::RecvStream) -> Self {
        Self { stream, buffer: BytesMut::new(), bytes_since_yield: 0 }
    }

    /// The next frame, or `None` at the end of the stream. Cancel-safe: a dropped call loses nothing.
    ///
    /// # Errors
    /// [`FrameError`] when the stream broke or a frame is too long.
    pub async fn next(&mut self) -> Result<Option<Frame>, FrameError> {
        if self.bytes_since_yield > YIELD_AFTER_BYTES {
            self.bytes_since_yield = 0;
            yield_now().await;
        }
        loop {
            if let Some(frame) = self.next_buffered()? {
                return Ok(Some(frame));
            }
            match self.stream.read_chunk(next_read_size(&self.buffer), true).await? {
                Some(chunk) => append(&mut self.buffer, &chunk.bytes),
                None => return Ok(None),
            }
        }
    }

    /// The next frame if it came together with the last.
    ///
    /// # Errors
    /// [`FrameError::TooLong`].
    pub fn next_buffered(&mut self) -> Result<Option<Frame>, FrameError> {
        while let Some(frame) = split_frame(&mut self.buffer)? {
            if frame.call != KEEPALIVE {
                self.bytes_since_yield += frame.body.len();
                return Ok(Some(frame));
            }
        }
        Ok(None)
    }
}

/// How much is read next: no more than fits behind a long frame, which would be moved otherwise.
fn next_read_size(buffer: &BytesMut) -> usize {
    PACKET_BYTES.max(buffer.capacity() - buffer.len())
}

fn append(buffer: &mut BytesMut, chunk: &[u8]) {
    // A burst of short frames may have grown it.
    if buffer.is_empty() && buffer.capacity() > SPARE_BYTES_MAX {
        *buffer = BytesMut::new();
    }
    buffer.extend_from_slice(chunk);
}

/// Takes one whole frame off the front of `buffer`, if there is one.
fn split_frame(buffer: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
    let Some(mut header) = buffer.get(..HEADER_BYTES) else { return Ok(None) };
    let length = usize::try_from(header.get_u32_le()).unwrap_or(usize::MAX);
    let call = header.get_u64_le();
    if length > MESSAGE_BYTES_MAX {
        return Err(FrameError::TooLong(length));
    }
    if let Some(missing) = (HEADER_BYTES + length).checked_sub(buffer.len()).filter(|&it| it > 0) {
        // A long one is not moved again and again as it grows, nor for the beginning of the next.
        buffer.reserve(missing + PACKET_BYTES);
        return Ok(None);
    }
    buffer.advance(HEADER_BYTES);
    let body = buffer.split_to(length).freeze();
    if length > SPARE_BYTES_MAX {
        // What follows would keep all of its memory for as long as the stream is silent.
        *buffer = BytesMut::from(&buffer[..]);
    }
    Ok(Some(Frame { call, body }))
}

/// Where frames are handed in to be written. The stream is finished once all clones are gone.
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

/// What waits for the writer of a stream.
#[derive(Debug, Default)]
struct SharedQueue {
    queue: Mutex<Queue>,
    /// How many frames and bytes are in it. They are set under its lock, and read without, several times for each request.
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

    /// Says that some have left the queue.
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
    /// Pieces that go first, and are too long to be moved for more to follow them; each with the number of frames that end in it.
    chunks: VecDeque<(Bytes, usize)>,
    /// Whole frames.
    bytes: Vec<u8>,
    /// Of both.
    frames: usize,
    /// How many were taken last, and how long they were.
    last_batch_frames: usize,
    last_batch_bytes: usize,
    /// What was taken last is still being written: QUIC has no room for it yet.
    is_writing: bool,
    /// Nothing follows.
    is_finished: bool,
    /// Nobody writes any more.
    is_closed: bool,
}

impl Queue {
    /// Whether frames come in groups, so that it pays to wait for the rest of this one.
    fn expects_more(&self) -> bool {
        self.frames.max(self.last_batch_frames) > 1
    }

    /// Adds a frame whose body is what `write` adds, and says how long that is.
    fn add(&mut self, call: u64, write: impl FnOnce(Vec<u8>) -> Vec<u8>) -> Result<usize, EnqueueError> {
        if self.bytes.len() > SPARE_BYTES_MAX {
            self.finish_chunk();
        }
        let mut bytes = std::mem::take(&mut self.bytes);
        if self.frames == 0 {
            // Filling it brings it into the processor's cache all at once. Otherwise every frame would wait for its part.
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

    /// Adds a frame whose body is a piece of its own.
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

/// The stream's writer has stopped: the frame was not sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the stream is closed")]
pub struct StreamClosed;

/// A frame was not sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum EnqueueError {
    /// The stream's writer has stopped.
    #[error("the stream is closed")]
    Closed,
    /// The message is longer than [`MESSAGE_BYTES_MAX`].
    #[error("the message is longer than {MESSAGE_BYTES_MAX} bytes")]
    TooLong,
}

impl FrameSender {
    /// Queues `frame`; waits while the queue is full.
    ///
    /// # Errors
    /// [`StreamClosed`] if the frame will not be sent.
    pub async fn send(&self, frame: Frame) -> Result<(), StreamClosed> {
        self.wait_for_capacity().await;
        self.push_bytes(frame.call, &frame.body).map(drop).map_err(|_error| StreamClosed)
    }

    /// Queues a message at once, however much waits, and says how many bytes it takes: whoever does so many times sees to it that
    /// there is [room](Self::wait_for_capacity).
    ///
    /// # Errors
    /// [`EnqueueError`] if it will not be sent.
    pub fn push<T: Serialize>(&self, call: u64, message: &T) -> Result<usize, EnqueueError> {
        self.add(|queue| queue.add(call, |bytes| codec::encode_append(message, bytes)))
    }

    /// The same with a message that is encoded already.
    ///
    /// # Errors
    /// [`EnqueueError`] if it will not be sent.
    pub fn push_bytes(&self, call: u64, body: &[u8]) -> Result<usize, EnqueueError> {
        let write = |mut bytes: Vec<u8>| {
            bytes.extend_from_slice(body);
            bytes
        };
        self.add(|queue| queue.add(call, write))
    }

    /// The same with one that others are sent too: a long one is not copied.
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

    /// Waits until the queue is not full, or nobody writes any more.
    pub async fn wait_for_capacity(&self) {
        let shared = &self.0.0;
        while !shared.has_capacity() {
            // Made before the second look, so that no room that there is after it goes unnoticed.
            let mut notified = pin!(shared.has_space.notified());
            notified.as_mut().enable();
            if !shared.has_capacity() {
                notified.await;
            }
        }
    }

    /// How many frames wait to be written.
    pub fn queued(&self) -> usize {
        self.0.0.frames.load(Relaxed)
    }
}

/// A queue of frames: where they are handed in, and where they come out.
pub fn frame_queue() -> (FrameSender, FrameQueue) {
    let shared = Arc::new(SharedQueue::default());
    (FrameSender(Arc::new(SenderHandle(shared.clone()))), FrameQueue(shared))
}

/// Where queued frames come out.
#[derive(Debug)]
pub struct FrameQueue(Arc<SharedQueue>);

impl FrameQueue {
    /// What is to be written next; `None` once nothing follows.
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
                // Once for all that is ready to run, and once for the answers that wait for the append which follows.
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

/// A queue of frames for `stream` and the future that writes them, which ends when all senders are gone or the stream is.
pub fn frame_writer(stream: quinn::SendStream) -> (FrameSender, impl Future<Output = ()> + Send + 'static) {
    let (sender, queue) = frame_queue();
    (sender, write_frames(stream, queue))
}

async fn write_frames(mut stream: quinn::SendStream, mut queue: FrameQueue) {
    while let Some(frames) = queue.next().await {
        if let Err(error) = stream.write_chunk(frames).await {
            tracing::debug!(%error, "stream cannot be written");
            return;
        }
    }
    // An error here means the stream is gone already, which is what finishing asks for.
    stream.finish().ok();
}

#[cfg(test)]
mod tests;
