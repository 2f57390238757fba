//! The sending side of a stream: the handles to its queue, and the task that passes the queued frames to QUIC.
//!
//! Bytes that QUIC has accepted can be neither dropped nor overtaken. The writer therefore gives QUIC little more than
//! its congestion window, as `TCP_NOTSENT_LOWAT` does for TCP, and a backlog stays in the queue.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout_at};

use super::parser::{FrameParser, HeaderKind};
use super::queue::{FrameAdmission, QueuedFrames, SendQueue};
use super::{Frame, KEEPALIVE, SMALL_BYTES_MAX, StreamTap, tap};
use crate::codec::{self, MESSAGE_BYTES_MAX};
use crate::memory::GuardedBytes;

/// A queue is full with this many frames of one size class.
pub const QUEUE_MAX: usize = 1024;
/// A queue is full with this many bytes of one size class.
const QUEUE_BYTES_MAX: usize = 4 << 20;
/// The bytes that QUIC may hold beyond its congestion window.
const UNSENT_BYTES_MAX: usize = 32 << 10;
/// The time for which one part of a large frame occupies a link with a long round trip.
const PART_TIME: Duration = Duration::from_millis(10);

impl QueuedFrames {
    /// Returns true if there are [`QUEUE_MAX`] frames, or 4 MiB.
    pub const fn is_full(&self) -> bool {
        self.count >= QUEUE_MAX || self.bytes >= QUEUE_BYTES_MAX
    }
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
    /// The frame would wait too long, or there is no memory for it.
    #[error("the connection's send queue is full")]
    Full,
}

/// The sending end of a frame queue. The stream is finished when all clones have been dropped.
#[derive(Debug, Clone)]
pub struct FrameSender(pub(super) Arc<SenderHandle>);

#[derive(Debug)]
pub(super) struct SenderHandle(Arc<SharedQueue>);

impl Drop for SenderHandle {
    fn drop(&mut self) {
        self.0.state.lock().is_finished = true;
        self.0.has_frames.notify_one();
    }
}

/// The state shared between the senders and the writer of a stream.
#[derive(Debug, Default)]
struct SharedQueue {
    state: Mutex<WriterState>,
    /// The number of queued frames. It is written under the lock, and read without it several times per request.
    frames: AtomicUsize,
    has_frames: Notify,
    has_space: Notify,
}

#[derive(Debug, Default)]
struct WriterState {
    queue: SendQueue,
    /// The number of times that the writer has taken bytes from the queue.
    writes: u64,
    /// True while the writer waits for QUIC.
    is_writing: bool,
    /// True if all senders have been dropped.
    is_finished: bool,
    /// True if the writer has stopped.
    is_closed: bool,
}

impl SharedQueue {
    /// Changes the state, and wakes the tasks that wait for that change.
    fn update<T>(&self, change: impl FnOnce(&mut WriterState) -> T) -> T {
        let mut state = self.state.lock();
        let before = state.queue.len();
        let result = change(&mut state);
        let after = state.queue.len();
        self.frames.store(after, Relaxed);
        drop(state);
        if before == 0 && after > 0 {
            self.has_frames.notify_one();
        } else if before > 0 && after <= before {
            self.has_space.notify_waiters();
        }
        result
    }

    /// Waits for a condition that holds for an empty queue.
    async fn wait_until(&self, condition: impl Fn(&SendQueue) -> bool) {
        let holds = || self.frames.load(Relaxed) == 0 || condition(&self.state.lock().queue);
        while !holds() {
            // Register before checking again, so that a notification after the check is not missed.
            let mut notified = pin!(self.has_space.notified());
            notified.as_mut().enable();
            if !holds() {
                notified.await;
            }
        }
    }
}

impl FrameSender {
    /// Queues `frame`, waiting while the queue is full. Frames that are queued with this method arrive in order.
    /// A stream that also [pushes](Self::push) frames may send only small ones in this way.
    ///
    /// # Errors
    /// Returns [`StreamClosed`] if the writer has stopped or the frame is too long.
    pub async fn send(&self, Frame { call, body }: Frame) -> Result<(), StreamClosed> {
        if body.len() > MESSAGE_BYTES_MAX {
            return Err(StreamClosed);
        }
        self.wait_for_capacity().await;
        self.if_open(|queue| queue.push_in_order(HeaderKind::Whole, call, &body)).ok_or(StreamClosed)
    }

    /// Encodes and queues a message without waiting. A small frame may overtake a large one. `admit` decides whether
    /// the frame is queued, from its length in bytes and the queued frames of its size class.
    ///
    /// # Errors
    /// Returns an [`EnqueueError`] if the writer has stopped, the message is too long, or `admit` fails.
    pub fn push<T: Serialize>(
        &self,
        call: u64,
        message: &T,
        admit: impl FnOnce(usize, QueuedFrames) -> FrameAdmission,
    ) -> Result<(), EnqueueError> {
        self.if_open(|queue| queue.push(call, |bytes| codec::encode_append(message, bytes), admit))
            .ok_or(EnqueueError::Closed)?
    }

    /// Like [`push`](Self::push), for an encoded message. A large body is shared instead of copied.
    pub(super) fn push_encoded(
        &self,
        call: u64,
        body: &Bytes,
        admit: impl FnOnce(usize, QueuedFrames) -> FrameAdmission,
    ) -> Result<(), EnqueueError> {
        let write = |mut bytes: Vec<u8>| {
            bytes.extend_from_slice(body);
            bytes
        };
        let push = |queue: &mut SendQueue| match body.len() {
            ..=SMALL_BYTES_MAX => queue.push(call, write, admit),
            _ => queue.push_large(call, body.clone(), admit),
        };
        self.if_open(push).ok_or(EnqueueError::Closed)?
    }

    /// Queues a frame that the reader skips, but that counts as progress. Does nothing if the queue is full or the writer
    /// has stopped.
    pub fn push_keepalive(&self) {
        self.if_open(|queue| {
            if !queue.small().is_full() {
                queue.push_in_order(HeaderKind::Whole, KEEPALIVE, &[]);
            }
        });
    }

    /// Calls `change` with the queue, unless the writer has stopped.
    pub(super) fn if_open<T>(&self, change: impl FnOnce(&mut SendQueue) -> T) -> Option<T> {
        self.0.0.update(|state| (!state.is_closed).then(|| change(&mut state.queue)))
    }

    /// Waits until the queue has space for small frames, or the writer has stopped.
    pub async fn wait_for_capacity(&self) {
        self.0.0.wait_until(|queue| !queue.small().is_full()).await;
    }

    /// Waits until the queue has space for large frames, or one of them has been queued for `age_max`.
    pub async fn wait_for_large_capacity(&self, age_max: Duration) {
        let large = self.0.0.state.lock().queue.large();
        if let Some(since) = large.since.filter(|since| large.is_full() && since.elapsed() < age_max) {
            timeout_at(since + age_max, self.0.0.wait_until(|queue| !queue.large().is_full())).await.ok();
        }
    }

    /// Waits until all frames have left the queue.
    pub async fn wait_until_empty(&self) {
        self.0.0.wait_until(|queue| queue.len() == 0).await;
    }

    /// Returns a future that resolves once the receiver has accepted nothing for one to two times `timeout`, although
    /// bytes were waiting. The future does not keep the stream open.
    pub fn stalled(&self, timeout: Duration) -> impl Future<Output = ()> + use<> {
        let shared = self.0.0.clone();
        async move {
            loop {
                let writes = shared.state.lock().writes;
                sleep(timeout).await;
                let state = shared.state.lock();
                if state.is_writing && state.writes == writes {
                    return;
                }
            }
        }
    }

    /// Returns the number of queued frames.
    pub fn queued(&self) -> usize {
        self.0.0.frames.load(Relaxed)
    }

    /// Returns true if the writer waits for QUIC to accept more bytes.
    pub(super) fn is_blocked(&self) -> bool {
        self.0.0.state.lock().is_writing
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
    /// Appends the next bytes to write to `chunks`, including at most `part_bytes` of a large frame. Returns false
    /// once all senders are dropped and the queue is empty.
    pub async fn next(&mut self, part_bytes: usize, chunks: &mut Vec<Bytes>) -> bool {
        loop {
            let has_chunks = self.0.update(|state| {
                state.is_writing = state.queue.len() > 0;
                state.writes += 1;
                state.queue.pop(part_bytes, chunks);
                (state.is_writing || state.is_finished).then_some(state.is_writing)
            });
            if let Some(has_chunks) = has_chunks {
                return has_chunks;
            }
            self.0.has_frames.notified().await;
            if self.0.state.lock().queue.expects_more() {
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
        self.0.update(|state| *state = WriterState { is_closed: true, ..WriterState::default() });
    }
}

/// Counts the bytes that QUIC holds for a stream. QUIC drops a chunk once the receiver has acknowledged all of it.
#[derive(Debug, Default)]
struct UnacknowledgedBytes {
    count: AtomicUsize,
    decreased: Notify,
}

struct ChunkGuard(Arc<UnacknowledgedBytes>, usize);

impl Drop for ChunkGuard {
    fn drop(&mut self) {
        self.0.count.fetch_sub(self.1, Relaxed);
        self.0.decreased.notify_one();
    }
}

impl UnacknowledgedBytes {
    fn track(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        self.count.fetch_add(bytes.len(), Relaxed);
        Bytes::from_owner(GuardedBytes { _guard: ChunkGuard(self.clone(), bytes.len()), bytes })
    }

    /// Waits until QUIC needs more bytes, or the connection has closed. Returns the size for the next part of a large
    /// frame. Acknowledgements show only for whole chunks, so the size of the `last_write` is tolerated in addition.
    async fn wait_for_demand(&self, connection: &quinn::Connection, last_write: usize) -> usize {
        while let excess @ 1.. = self.count.load(Relaxed).saturating_sub(last_write.max(UNSENT_BYTES_MAX)) {
            let path = connection.stats().path;
            let window = usize::try_from(path.cwnd).unwrap_or(usize::MAX);
            if excess <= window {
                let parts =
                    usize::try_from(path.rtt.as_millis() / PART_TIME.as_millis()).unwrap_or(usize::MAX);
                return (window / parts.max(4)).max(SMALL_BYTES_MAX);
            }
            tokio::select! {
                biased;
                () = self.decreased.notified() => {}
                _ = connection.closed() => break,
            }
        }
        SMALL_BYTES_MAX
    }
}

/// Writes the frames of `queue` until all senders are dropped or the stream fails.
pub(super) async fn write_frames(
    connection: quinn::Connection,
    mut stream: quinn::SendStream,
    mut queue: FrameQueue,
    tap: Option<Arc<dyn StreamTap>>,
) {
    let unacknowledged = Arc::<UnacknowledgedBytes>::default();
    let mut tapped = FrameParser::default();
    let mut chunks = Vec::new();
    let mut part_bytes = SMALL_BYTES_MAX;
    while queue.next(part_bytes, &mut chunks).await {
        let length = chunks.iter().map(Bytes::len).sum();
        for chunk in chunks.drain(..) {
            if let Some(tap) = &tap {
                tap::report_sent(&**tap, &mut tapped, &chunk);
            }
            if let Err(error) = stream.write_chunk(unacknowledged.track(chunk)).await {
                tracing::debug!(%error, "failed to write to the stream");
                return;
            }
        }
        part_bytes = unacknowledged.wait_for_demand(&connection, length).await;
    }
    // An error means that the stream is already closed, which is the goal here.
    stream.finish().ok();
}
