//! The calling side of a stream: multiplexes concurrent calls, dispatches their responses, and closes a
//! connection that has gone silent. The request of a call that is abandoned or has expired is removed from the queue.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    Arrival, EnqueueError, Frame, FrameAdmission, FrameReader, FrameSender, GOODBYE, QueuedFrames,
    SenderHandle, StreamTap, framed,
};
use crate::codec::MESSAGE_BYTES_MAX;

/// The delay of [`CallError::Busy`]. A task that retries at once would otherwise never let its thread drain the queue.
const BUSY_DELAY: Duration = Duration::from_millis(1);

/// With this many queued requests, calls that no task awaits are rejected.
pub const QUEUED_CALLS_MAX: usize = 16 << 10;
/// The interval between liveness checks of a connection with calls in flight, in addition to four round-trip
/// times. If nothing arrives for one interval while a call waits, a keepalive is sent. If nothing arrives for
/// another, the connection is closed. QUIC alone would wait for its backed-off probe timer, which after a
/// network partition is as long as the outage was.
const LIVENESS_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The number of silent checks after which a connection is closed. The second limit applies while writes are
/// blocked: the keepalive is then queued too, and the peer may be busy with the data that it already has.
const SILENT_CHECKS_MAX: u32 = 2;
const SILENT_CHECKS_MAX_BLOCKED: u32 = 8;
/// A check that runs this much too late does not count, because the local machine was busy or suspended.
const CHECK_DELAY_MAX: Duration = Duration::from_millis(10);
/// The cap on the measured round-trip time. A node that was suspended measures its own pause as a round trip.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

/// The reason why a call got no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The stream was closed before the request was read. The request had no effect, and may be retried on
    /// another connection.
    #[error("the connection was closed before the request was sent")]
    NotSent,
    /// The request would wait too long in the send queue. The request was not sent.
    #[error("the connection's send queue is full")]
    Busy,
    /// The stream failed after the request was sent. The request may have been executed.
    #[error("the connection was lost before the response arrived")]
    Lost,
    /// The stream has made no progress for its [stall timeout](Caller::with_stall_timeout). The request may have been
    /// executed.
    #[error("the transfer made no progress")]
    Stalled,
    /// The request is longer than [`MESSAGE_BYTES_MAX`], and was not sent.
    #[error("the request exceeds the limit of {MESSAGE_BYTES_MAX} bytes")]
    TooLong,
}

impl From<EnqueueError> for CallError {
    fn from(error: EnqueueError) -> Self {
        match error {
            EnqueueError::Closed => Self::NotSent,
            EnqueueError::Full => Self::Busy,
            EnqueueError::TooLong => Self::TooLong,
        }
    }
}

/// Receives the responses to calls that no task awaits.
pub trait ResponseListener: fmt::Debug + Send + Sync {
    /// Handles the result of the call with this tag.
    fn on_response(&self, tag: u64, response: Result<Bytes, CallError>);
}

/// The calling side of a stream. It supports any number of concurrent calls, whose responses may arrive in
/// any order.
#[derive(Debug, Clone)]
pub struct Caller {
    frames: FrameSender,
    calls: Arc<CallState>,
}

/// The shared state of the calls on one stream.
#[derive(Debug)]
struct CallState {
    pending: Mutex<PendingCalls>,
    /// True if the stream has ended. It is set while `pending` is locked.
    is_closed: AtomicBool,
    /// Notified when a call starts while no other is in flight.
    busy: Notify,
    listener: Option<Arc<dyn ResponseListener>>,
    /// A weak reference, so that the writer ends when the last caller is dropped.
    sender: Weak<SenderHandle>,
    /// True once the stream has carried a large response. Only then is a cancellation worth a message.
    has_large_responses: AtomicBool,
}

#[derive(Debug, Default)]
struct PendingCalls {
    last_call: u64,
    waiting: BTreeMap<u64, ResponseTarget>,
    stall_timeout: Option<Duration>,
}

/// The recipient of a call's response.
#[derive(Debug)]
enum ResponseTarget {
    Task(oneshot::Sender<Result<Bytes, CallError>>),
    /// The listener. The call may be dropped without a result after `deadline`.
    Listener {
        tag: u64,
        deadline: Instant,
    },
}

impl Caller {
    /// Creates a caller on a newly opened stream of `connection`. Returns the caller, and a future that
    /// drives the stream.
    ///
    /// The owner must poll or spawn the future. It ends when the stream ends or all clones of the caller are
    /// dropped.
    ///
    /// If nothing arrives on the connection for about half a second while a call is in flight, despite a
    /// keepalive, the peer is considered unreachable and the connection is closed.
    pub fn new(
        connection: quinn::Connection,
        send: quinn::SendStream,
        recv: quinn::RecvStream,
        listener: Option<Arc<dyn ResponseListener>>,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        Self::with_tap(connection, send, recv, listener, None)
    }

    /// Like [`new`](Self::new), but `tap`, if given, observes the stream's frames.
    pub fn with_tap(
        connection: quinn::Connection,
        send: quinn::SendStream,
        recv: quinn::RecvStream,
        listener: Option<Arc<dyn ResponseListener>>,
        tap: Option<Arc<dyn StreamTap>>,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let (reader, frames, writer) = framed(&connection, send, recv, tap);
        let calls = Arc::new(CallState {
            pending: Mutex::default(),
            is_closed: false.into(),
            busy: Notify::new(),
            listener,
            sender: Arc::downgrade(&frames.0),
            has_large_responses: false.into(),
        });
        let driven = calls.clone();
        let chunks_read = reader.chunks_read.clone();
        let driver = async move {
            // The writer ends when all callers are dropped. That also ends the reader, because no call is
            // left to wait.
            let error = tokio::select! {
                biased;
                () = writer => CallError::Lost,
                error = read_responses(reader, &driven) => error,
                () = detect_silence(&connection, &driven, &chunks_read) => {
                    connection.close(0u32.into(), b"silent");
                    CallError::Lost
                }
            };
            driven.close(error);
        };
        (Self { frames, calls }, driver)
    }

    /// Makes all calls fail with [`CallError::Stalled`] once they have waited for `timeout` while nothing arrived on
    /// the stream. A long request or response, or a long queue, does not cause that error however slow the link is.
    #[must_use]
    pub fn with_stall_timeout(self, timeout: Duration) -> Self {
        self.calls.pending.lock().stall_timeout = Some(timeout);
        self
    }

    /// Sends a frame that has no effect, except that QUIC acknowledges it.
    pub fn send_keepalive(&self) {
        self.frames.push_keepalive();
    }

    /// Sends an encoded request and waits for its response. Dropping the future abandons the call.
    ///
    /// # Errors
    /// Returns a [`CallError`], which tells whether the request may have been executed.
    pub async fn call(&self, body: &Bytes) -> Result<Bytes, CallError> {
        self.call_with(|call| self.frames.push_encoded(call, body, |_, _| Ok(None))).await
    }

    /// Encodes and sends a request, and waits for its response. Dropping the future abandons the call.
    ///
    /// # Errors
    /// Returns a [`CallError`], which tells whether the request may have been executed.
    pub async fn request<T: Serialize>(&self, request: &T) -> Result<Bytes, CallError> {
        self.call_with(|call| self.frames.push(call, request, |_, _| Ok(None))).await
    }

    /// Like [`request`](Self::request), for a request that its sender will abandon at `deadline`.
    ///
    /// # Errors
    /// Also returns [`CallError::Busy`] after a millisecond, if earlier requests have been queued for half of the remaining time.
    pub async fn request_by<T: Serialize>(&self, request: &T, deadline: Instant) -> Result<Bytes, CallError> {
        self.call_with(|call| self.frames.push(call, request, |_, ahead| admit_by(deadline, ahead))).await
    }

    async fn call_with(
        &self,
        push: impl FnOnce(u64) -> Result<(), EnqueueError>,
    ) -> Result<Bytes, CallError> {
        let (sender, response) = oneshot::channel();
        let call = self.calls.register(ResponseTarget::Task(sender))?;
        if let Err(error) = push(call) {
            self.calls.pending.lock().waiting.remove(&call);
            if error == EnqueueError::Full {
                sleep(BUSY_DELAY).await;
            }
            return Err(error.into());
        }
        let guard = CancelGuard { caller: self, call };
        let response = response.await;
        // The entry was already removed when the result was delivered.
        std::mem::forget(guard);
        response.unwrap_or(Err(CallError::Lost))
    }

    /// Sends an encoded request without waiting. The listener receives the result with `tag`, if it is known
    /// before `deadline`.
    ///
    /// # Errors
    /// Returns a [`CallError`] if the request was not sent. The listener is not called in that case.
    pub fn send_tagged(&self, tag: u64, deadline: Instant, body: &Bytes) -> Result<(), CallError> {
        if self.queued() >= QUEUED_CALLS_MAX {
            return Err(CallError::Busy);
        }
        let call = self.calls.register(ResponseTarget::Listener { tag, deadline })?;
        self.frames.push_encoded(call, body, |_, ahead| admit_by(deadline, ahead)).map_err(|error| {
            self.calls.pending.lock().waiting.remove(&call);
            CallError::from(error)
        })
    }

    /// Abandons the call that was sent with `tag`, unless the queue is empty. The listener is not called.
    pub fn abandon_tagged(&self, tag: u64) {
        if self.queued() == 0 {
            return;
        }
        let has_tag = |target: &_| matches!(target, ResponseTarget::Listener { tag: own, .. } if *own == tag);
        let call = self.calls.pending.lock().waiting.iter().find(|it| has_tag(it.1)).map(|it| *it.0);
        if let Some(call) = call {
            self.calls.abandon(call);
        }
    }

    /// Returns the number of requests that wait to be written.
    pub fn queued(&self) -> usize {
        self.frames.queued()
    }

    /// Returns true if both are clones of the same caller.
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.calls, &other.calls)
    }

    /// Returns true if the stream has ended, so that calls fail with [`CallError::NotSent`].
    pub fn is_closed(&self) -> bool {
        self.calls.is_closed.load(Relaxed)
    }
}

/// Rejects a request that would probably expire in the queue, where it would only delay later requests.
fn admit_by(deadline: Instant, ahead: QueuedFrames) -> FrameAdmission {
    let is_too_late = |since| {
        let now = Instant::now();
        now - since > (deadline - now) / 2
    };
    if ahead.since.is_some_and(is_too_late) { Err(EnqueueError::Full) } else { Ok(None) }
}

impl CallState {
    /// Unregisters a call, and returns its recipient. The unsent bytes of its request or its response are dropped.
    fn abandon(&self, call: u64) -> Option<ResponseTarget> {
        let target = self.pending.lock().waiting.remove(&call)?;
        if let Some(sender) = self.sender.upgrade() {
            FrameSender(sender).if_open(|queue| {
                if !queue.remove(call) && self.has_large_responses.load(Relaxed) && !queue.small().is_full() {
                    queue.push_cancellation(call, false);
                }
            });
        }
        Some(target)
    }

    /// Abandons the calls that `select` accepts, and returns their recipients.
    fn abandon_where(&self, select: impl Fn(&ResponseTarget) -> bool) -> Vec<ResponseTarget> {
        let calls =
            Vec::from_iter(self.pending.lock().waiting.iter().filter(|it| select(it.1)).map(|it| *it.0));
        calls.into_iter().filter_map(|call| self.abandon(call)).collect()
    }

    /// Registers a call and returns its id.
    fn register(&self, waiting: ResponseTarget) -> Result<u64, CallError> {
        let mut pending = self.pending.lock();
        if self.is_closed.load(Relaxed) {
            return Err(CallError::NotSent);
        }
        if pending.waiting.is_empty() {
            self.busy.notify_one();
        }
        pending.last_call += 1;
        let call = pending.last_call;
        pending.waiting.insert(call, waiting);
        Ok(call)
    }

    /// Delivers a response to its recipient. A response to a call that timed out is dropped.
    fn dispatch(&self, Frame { call, body }: Frame) {
        let waiting = self.pending.lock().waiting.remove(&call);
        if let Some(waiting) = waiting {
            self.deliver(waiting, Ok(body));
        }
    }

    fn deliver(&self, waiting: ResponseTarget, response: Result<Bytes, CallError>) {
        match (waiting, &self.listener) {
            (ResponseTarget::Task(sender), _) => drop(sender.send(response)),
            (ResponseTarget::Listener { tag, .. }, Some(listener)) => listener.on_response(tag, response),
            (ResponseTarget::Listener { .. }, None) => {}
        }
    }

    /// Fails all calls in flight with `error`, and rejects new ones.
    fn close(&self, error: CallError) {
        let pending = self.pending.lock();
        self.is_closed.store(true, Relaxed);
        drop(pending);
        self.fail_all(error);
    }

    fn fail_all(&self, error: CallError) {
        for waiting in self.abandon_where(|_| true) {
            self.deliver(waiting, Err(error));
        }
    }
}

/// Abandons a call when its future is dropped.
struct CancelGuard<'a> {
    caller: &'a Caller,
    call: u64,
}

impl Drop for CancelGuard<'_> {
    fn drop(&mut self) {
        self.caller.calls.abandon(self.call);
    }
}

/// Dispatches responses until the stream ends, and returns the error for the calls that are still in flight.
async fn read_responses(mut reader: FrameReader, calls: &CallState) -> CallError {
    loop {
        match reader.next_arrival().await {
            Ok(Some(Arrival::Frame(Frame { call: GOODBYE, .. }))) => return CallError::NotSent,
            Ok(Some(Arrival::Frame(frame))) => calls.dispatch(frame),
            Ok(Some(Arrival::Announced { .. })) => calls.has_large_responses.store(true, Relaxed),
            Ok(Some(Arrival::Cancelled(_))) => {}
            Ok(None) => return CallError::Lost,
            Err(error) => {
                tracing::debug!(%error, "failed to read from the stream");
                return CallError::Lost;
            }
        }
    }
}

/// Returns when nothing has arrived on `connection` for several checks, although a call was in flight and a
/// keepalive was sent. Meanwhile enforces the deadlines and the stall timeout.
async fn detect_silence(connection: &quinn::Connection, calls: &CallState, chunks_read: &AtomicUsize) {
    let datagrams_received = || connection.stats().udp_rx.datagrams;
    let mut silent_checks = 0;
    let mut stalled_for = Duration::ZERO;
    loop {
        while calls.pending.lock().waiting.is_empty() {
            silent_checks = 0;
            stalled_for = Duration::ZERO;
            calls.busy.notified().await;
        }
        let before = datagrams_received();
        let last_call = calls.pending.lock().last_call;
        let chunks_before = chunks_read.load(Relaxed);
        let interval = LIVENESS_CHECK_INTERVAL + 4 * connection.rtt().min(ROUND_TRIP_MAX);
        let due = Instant::now() + interval;
        sleep_until(due).await;
        let is_late = due.elapsed() > CHECK_DELAY_MAX;
        let now = Instant::now();
        calls.abandon_where(
            |target| matches!(target, ResponseTarget::Listener { deadline, .. } if *deadline <= now),
        );
        let pending = calls.pending.lock();
        let waited = pending.waiting.first_key_value().is_some_and(|(&call, _)| call <= last_call);
        let is_stalled = waited && chunks_read.load(Relaxed) == chunks_before;
        stalled_for = if is_stalled { stalled_for + interval } else { Duration::ZERO };
        let has_timed_out = pending.stall_timeout.is_some_and(|timeout| stalled_for >= timeout);
        drop(pending);
        if has_timed_out {
            stalled_for = Duration::ZERO;
            calls.fail_all(CallError::Stalled);
        }
        if !waited || is_late || datagrams_received() != before {
            silent_checks = 0;
            continue;
        }
        silent_checks += 1;
        let Some(sender) = calls.sender.upgrade().map(FrameSender) else { return };
        let limit = if sender.is_blocked() { SILENT_CHECKS_MAX_BLOCKED } else { SILENT_CHECKS_MAX };
        if silent_checks >= limit {
            return;
        }
        if silent_checks == 1 {
            sender.push_keepalive();
        }
    }
}
