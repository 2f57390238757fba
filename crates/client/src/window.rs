//! The window that bounds the requests in flight of every command on many keys, in the client and in the gateway.
//!
//! A write waits for a sync, which it shares with all other writes in flight. A narrow window therefore waits for one sync after
//! another, whereas a wide one lets requests expire on a slow link or node, and fills the memory with large values.
//!
//! A window always admits a few operations, its *base*. Beyond the base, it is bounded by bytes. The limit follows the measured
//! delivery rate, so that a write takes a small part of its timeout (Cardwell et al., "BBR: Congestion-Based Congestion Control", 2016).
//!
//! An operation is any future that sends one request at a time. The client reports each request to the window that is polling it.
//! The size of a read is unknown until its response has arrived, so only writes exceed the base.

#[cfg(test)]
mod tests;

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use chinwag_protocol::typed::TypedOp;
use futures_util::stream::{FuturesOrdered, Stream, StreamExt as _};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::task::futures::TaskLocalFuture;
use tokio::time::Instant;

use crate::Client;

/// The base of the window of a command on many keys.
pub const BASE_OPERATIONS: usize = 32;
/// The limit of a window that has measured no rate yet. It admits about 100 small writes, which even a very slow node serves in time.
pub const INITIAL_BYTES: usize = 32 << 10;
const LIMIT_BYTES_MAX: usize = 512 << 10;
/// The bytes that a write counts in addition to its request, for its response and for the work of the nodes.
const WRITE_OVERHEAD_BYTES: usize = 320;
/// A window aims at a latency of this fraction of the timeout, because a busy node rejects a request after a quarter.
const TIMEOUT_DIVISOR: u32 = 5;
/// The highest latency at which a window aims. A node with a backlog of 2 s sheds requests, whatever their timeouts.
const TARGET_LATENCY_MAX: Duration = Duration::from_millis(750);
/// The writes that the windows of a client and its clones share. A window grows only while it has fewer writes than are free, so one
/// window stops at half of this number, and two windows stop at a third each.
const SHARED_WRITES_MAX: usize = 2048;

tokio::task_local! {
    static CURRENT_OPERATION: Arc<OperationUsage>;
}

/// Operations that run concurrently, and whose outputs the stream yields in order.
pub struct Window<F: Future> {
    operations: FuturesOrdered<TrackedOperation<F>>,
    usage: Arc<Mutex<WindowUsage>>,
    base: usize,
    is_success: fn(&F::Output) -> bool,
}

/// Runs the operations of a stream in a [`Window`], and yields their results in order.
#[must_use = "a stream does nothing until it is polled"]
pub struct Windowed<S, F: Future> {
    /// `None` once the stream has ended.
    unstarted: Option<Pin<Box<S>>>,
    window: Window<F>,
}

/// The number of writes in the windows of a client and its clones.
#[derive(Debug, Clone, Default)]
pub(crate) struct SharedWrites(Arc<AtomicUsize>);

#[derive(Debug, Default)]
struct WindowUsage {
    /// The number of operations whose latest request is a write.
    writes: usize,
    write_bytes: usize,
    limit_bytes: usize,
    /// The bytes of all writes that have succeeded. The sum wraps around.
    delivered_bytes: usize,
    /// The count of the client that has sent the latest write.
    shared: Option<SharedWrites>,
}

/// One operation's part of its window, which it holds until its output has been yielded.
struct OperationUsage {
    window: Arc<Mutex<WindowUsage>>,
    /// The size of the values that the operation has read, and may still hold.
    read_bytes: AtomicUsize,
    write: Mutex<Option<SentWrite>>,
}

struct SentWrite {
    bytes: usize,
    sent_at: Instant,
    target_latency: Duration,
    /// The window's `delivered_bytes` at `sent_at`.
    delivered_before: usize,
    shared: SharedWrites,
}

struct TrackedOperation<F: Future> {
    future: Pin<Box<TaskLocalFuture<Arc<OperationUsage>, F>>>,
    usage: Arc<OperationUsage>,
    is_success: fn(&F::Output) -> bool,
}

impl<F: Future> Window<F> {
    /// Creates a window that admits `base` operations until it has measured a rate. An output for which `is_success` returns false
    /// shrinks the window to its base.
    pub fn new(base: usize, is_success: fn(&F::Output) -> bool) -> Self {
        Self { operations: FuturesOrdered::new(), usage: Arc::default(), base, is_success }
    }

    /// Adds an operation, which starts when the window is next polled.
    pub fn push(&mut self, operation: F) {
        let usage = Arc::new(OperationUsage {
            window: self.usage.clone(),
            read_bytes: AtomicUsize::new(0),
            write: Mutex::default(),
        });
        let future = Box::pin(CURRENT_OPERATION.scope(usage.clone(), operation));
        self.operations.push_back(TrackedOperation { future, usage, is_success: self.is_success });
    }

    /// Returns true if another operation may start. Any poll can free capacity, even one that yields nothing.
    pub fn has_capacity(&self) -> bool {
        if self.operations.len() < self.base {
            return true;
        }
        let usage = self.usage.lock();
        let shared_writes = usage.shared.as_ref().map_or(0, |shared| shared.0.load(Relaxed));
        self.operations.len() < self.base + usage.writes
            && usage.write_bytes < usage.limit_bytes
            && usage.writes + shared_writes < SHARED_WRITES_MAX
    }

    /// Returns true if the outputs of all operations have been yielded.
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }
}

impl<F: Future> Stream for Window<F> {
    type Item = F::Output;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<F::Output>> {
        self.operations.poll_next_unpin(context).map(|finished| finished.map(|(output, _usage)| output))
    }
}

impl<F: Future> fmt::Debug for Window<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Window").field("usage", &self.usage).finish_non_exhaustive()
    }
}

impl<T, E, F: Future<Output = Result<T, E>>, S: Stream<Item = F>> Windowed<S, F> {
    /// Creates the window of a command on many keys.
    pub fn new(operations: S) -> Self {
        let window = Window::new(BASE_OPERATIONS, Result::is_ok);
        Self { unstarted: Some(Box::pin(operations)), window }.starting_at(INITIAL_BYTES)
    }

    /// Sets the limit that applies until the window has measured a rate. The default is [`INITIAL_BYTES`].
    pub fn starting_at(self, limit_bytes: usize) -> Self {
        self.window.usage.lock().limit_bytes = limit_bytes;
        self
    }

    /// Sets the number of operations that the window always admits. The default is [`BASE_OPERATIONS`]. With 0, each operation
    /// starts only after the previous one has ended.
    pub const fn with_base(mut self, base: usize) -> Self {
        self.window.base = base;
        self
    }
}

impl<F: Future, S: Stream<Item = F>> Stream for Windowed<S, F> {
    type Item = F::Output;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<F::Output>> {
        let Self { unstarted, window } = &mut *self;
        loop {
            let mut is_starved = false;
            while !is_starved && (window.is_empty() || window.has_capacity()) {
                match unstarted.as_mut().map(|operations| operations.as_mut().poll_next(context)) {
                    Some(Poll::Ready(Some(operation))) => window.push(operation),
                    Some(Poll::Ready(None)) => *unstarted = None,
                    Some(Poll::Pending) | None => is_starved = true,
                }
            }
            match window.poll_next_unpin(context) {
                Poll::Ready(None) if unstarted.is_some() => return Poll::Pending,
                // The new operations have turned out to be small writes.
                Poll::Pending if !is_starved && window.has_capacity() => {}
                polled => return polled,
            }
        }
    }
}

impl<S, F: Future> fmt::Debug for Windowed<S, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Windowed").field("window", &self.window).finish_non_exhaustive()
    }
}

impl<F: Future> Future for TrackedOperation<F> {
    type Output = (F::Output, Arc<OperationUsage>);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let output = ready!(self.future.as_mut().poll(context));
        self.usage.finish((self.is_success)(&output));
        Poll::Ready((output, self.usage.clone()))
    }
}

impl OperationUsage {
    fn begin_write(&self, request_bytes: usize, timeout: Duration, shared: &SharedWrites) {
        self.release_write();
        let bytes = WRITE_OVERHEAD_BYTES + request_bytes + self.read_bytes.load(Relaxed);
        let mut window = self.window.lock();
        window.writes += 1;
        window.write_bytes += bytes;
        window.shared = Some(shared.clone());
        shared.0.fetch_add(1, Relaxed);
        let delivered_before = window.delivered_bytes;
        drop(window);
        *self.write.lock() = Some(SentWrite {
            bytes,
            sent_at: Instant::now(),
            target_latency: (timeout / TIMEOUT_DIVISOR).min(TARGET_LATENCY_MAX),
            delivered_before,
            shared: shared.clone(),
        });
    }

    fn release_write(&self) {
        let Some(SentWrite { bytes, shared, .. }) = self.write.lock().take() else { return };
        let mut window = self.window.lock();
        window.writes -= 1;
        window.write_bytes -= bytes;
        shared.0.fetch_sub(1, Relaxed);
    }

    /// Sets the window's limit from the rate at which writes have succeeded while this operation's write was in flight.
    fn finish(&self, is_success: bool) {
        let Some(write) = &*self.write.lock() else { return };
        let mut window = self.window.lock();
        if !is_success {
            window.limit_bytes = 0;
            return;
        }
        window.delivered_bytes = window.delivered_bytes.wrapping_add(write.bytes);
        let delivered = window.delivered_bytes.wrapping_sub(write.delivered_before) as u128;
        let latency = write.sent_at.elapsed();
        let sustainable = delivered * write.target_latency.as_micros() / latency.as_micros().max(1);
        let sustainable = usize::try_from(sustainable).unwrap_or(usize::MAX).min(LIMIT_BYTES_MAX);
        // The first response of a sync has seen few others succeed, so only a late response shrinks the window.
        let is_late = latency > write.target_latency;
        window.limit_bytes = if is_late { sustainable } else { window.limit_bytes.max(sustainable) };
    }
}

impl Drop for OperationUsage {
    fn drop(&mut self) {
        self.release_write();
    }
}

impl Client {
    /// Reports a write whose response is short to the window of the current operation, if there is one.
    pub(crate) fn report_write(&self, request: &impl Serialize, timeout: Duration) {
        report(|usage| {
            let bytes = postcard::serialized_size(request).unwrap_or(LIMIT_BYTES_MAX);
            usage.begin_write(bytes, timeout, &self.shared_writes);
        });
    }
}

/// Reports a request whose response may have any size.
pub(crate) fn report_read() {
    report(OperationUsage::release_write);
}

/// Reports the size of the values that a read has returned.
pub(crate) fn report_values(bytes: impl FnOnce() -> usize) {
    report(|usage| _ = usage.read_bytes.fetch_add(bytes(), Relaxed));
}

fn report(update: impl FnOnce(&OperationUsage)) {
    CURRENT_OPERATION.try_with(|usage| update(usage)).ok();
}

/// Returns true if `operation` is a write whose reply has no value.
pub const fn is_write_with_short_reply(operation: &TypedOp) -> bool {
    match operation {
        TypedOp::Set(_, options) | TypedOp::SetIf(.., options) => !options.get,
        TypedOp::GetDelete | TypedOp::GetExpire(_) => false,
        other => !other.is_read(),
    }
}
