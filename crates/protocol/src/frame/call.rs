//! The caller's half of a stream: any number of calls at once, and who is told their answers. Gives a connection up on which
//! nothing comes any more.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep_until};

use super::{EnqueueError, Frame, FrameReader, FrameSender, GOODBYE, KEEPALIVE, SenderHandle, frame_writer};
use crate::codec::MESSAGE_BYTES_MAX;

/// With so many bytes waiting, whoever cannot wait is refused.
const QUEUED_BYTES_MAX: usize = 32 << 20;
/// How often a connection with calls under way is listened to, beyond four round trips: one on which nothing came while
/// a call waited is nudged, and given up if nothing comes for as long again. QUIC itself would wait for its backed-off
/// probe timer, which after a partition is as long as the partition was.
const LIVENESS_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How often nothing may have come before a connection is given up, and how often while it takes no more of what is to be
/// sent: then the nudge waits, too, and the other end may be busy with what it has.
const SILENT_CHECKS_MAX: u32 = 2;
const SILENT_CHECKS_MAX_BLOCKED: u32 = 8;
/// Who looks so much later than planned has not listened all the time: the machine is busy, or stood still.
const CHECK_DELAY_MAX: Duration = Duration::from_millis(10);
/// No round trip is believed to be longer: a member that stood still for a while has measured its own absence.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

/// A call got no answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The stream was closed before the request was read: nothing happened, another connection may be tried.
    #[error("the connection was closed before the request was sent")]
    NotSent,
    /// Too much waits to be sent to the other end: nothing happened.
    #[error("more waits to be sent to it than it takes")]
    Busy,
    /// The stream broke after the request went out: it may have been carried out.
    #[error("the connection was lost before the answer came")]
    Lost,
    /// The request is longer than [`MESSAGE_BYTES_MAX`]: nothing was sent.
    #[error("the request is larger than {MESSAGE_BYTES_MAX} bytes")]
    TooLong,
}

impl From<EnqueueError> for CallError {
    fn from(error: EnqueueError) -> Self {
        match error {
            EnqueueError::Closed => Self::NotSent,
            EnqueueError::TooLong => Self::TooLong,
        }
    }
}

/// Is told the answers to calls that nobody waits for in a task of their own.
pub trait ResponseListener: fmt::Debug + Send + Sync {
    /// What came of the call with this tag.
    fn on_response(&self, tag: u64, response: Result<Bytes, CallError>);
}

/// The caller's half of a stream: any number of calls at once, answered in any order.
#[derive(Debug, Clone)]
pub struct Caller {
    frames: FrameSender,
    calls: Arc<CallState>,
}

/// The calls of one stream.
#[derive(Debug)]
struct CallState {
    pending: Mutex<PendingCalls>,
    /// The stream has ended. It is set under the lock of `pending`.
    is_closed: AtomicBool,
    /// A call was made when there was none.
    busy: Notify,
    listener: Option<Arc<dyn ResponseListener>>,
}

#[derive(Debug, Default)]
struct PendingCalls {
    last_call: u64,
    waiting: BTreeMap<u64, ResponseTarget>,
}

/// Who is told the answer of a call.
#[derive(Debug)]
enum ResponseTarget {
    Task(oneshot::Sender<Result<Bytes, CallError>>),
    /// The listener, if the answer comes before it no longer listens.
    Listener {
        tag: u64,
        deadline: Instant,
    },
}

impl Caller {
    /// A caller on a stream of `connection` just opened, and the future that moves its bytes. If nothing comes on the
    /// connection for about half a second while a call waits, although it was nudged, the other end is gone or no packet
    /// gets through: the connection is closed.
    ///
    /// The future must be polled (spawned) by the owner; it ends when the stream does or when every clone of the
    /// caller is dropped.
    pub fn new(
        connection: quinn::Connection,
        send: quinn::SendStream,
        recv: quinn::RecvStream,
        listener: Option<Arc<dyn ResponseListener>>,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let (frames, writer) = frame_writer(send);
        let calls = Arc::new(CallState {
            pending: Mutex::default(),
            is_closed: false.into(),
            busy: Notify::new(),
            listener,
        });
        // Weak, as the writer ends when the last caller is dropped.
        let keepalive_sender = Arc::downgrade(&frames.0);
        let driven = calls.clone();
        let driver = async move {
            // The writer's end alone (all callers gone) also ends the reader: nobody is left to wait.
            let error = tokio::select! {
                biased;
                () = writer => CallError::Lost,
                error = read_responses(recv, &driven) => error,
                () = detect_silence(&connection, &driven, &keepalive_sender) => {
                    connection.close(0u32.into(), b"silent");
                    CallError::Lost
                }
            };
            driven.close(error);
        };
        (Self { frames, calls }, driver)
    }

    /// Sends one request and waits for its answer. Dropping the future forgets the call.
    ///
    /// # Errors
    /// [`CallError`] says whether the request may have been carried out.
    pub async fn call(&self, body: &[u8]) -> Result<Bytes, CallError> {
        self.call_with(|call| self.frames.push_bytes(call, body)).await
    }

    /// The same with a request that is not encoded yet.
    ///
    /// # Errors
    /// Likewise.
    pub async fn request<T: Serialize>(&self, request: &T) -> Result<Bytes, CallError> {
        self.call_with(|call| self.frames.push(call, request)).await
    }

    async fn call_with(
        &self,
        push: impl FnOnce(u64) -> Result<usize, EnqueueError>,
    ) -> Result<Bytes, CallError> {
        self.frames.wait_for_capacity().await;
        let (sender, response) = oneshot::channel();
        let call = self.calls.register(ResponseTarget::Task(sender))?;
        let guard = CancelGuard { caller: self, call };
        push(call)?;
        let response = response.await;
        // Whoever has answered has removed it.
        std::mem::forget(guard);
        response.unwrap_or(Err(CallError::Lost))
    }

    /// Sends one request at once; the listener is told what came of it, if that is known before `deadline`. If this fails it is
    /// told nothing.
    ///
    /// # Errors
    /// [`CallError`]; nothing was sent.
    pub fn send_tagged(&self, tag: u64, deadline: Instant, body: &Bytes) -> Result<(), CallError> {
        if self.frames.0.0.bytes.load(Relaxed) > QUEUED_BYTES_MAX {
            return Err(CallError::Busy);
        }
        let call = self.calls.register(ResponseTarget::Listener { tag, deadline })?;
        self.frames.push_shared(call, body).map(drop).map_err(|error| {
            self.calls.pending.lock().waiting.remove(&call);
            CallError::from(error)
        })
    }

    /// How many requests wait to be written.
    pub fn queued(&self) -> usize {
        self.frames.queued()
    }

    /// Whether both are clones of one caller.
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.calls, &other.calls)
    }

    /// Whether the stream has ended: calls will fail with [`CallError::NotSent`].
    pub fn is_closed(&self) -> bool {
        self.calls.is_closed.load(Relaxed)
    }
}

impl CallState {
    /// A number for a call.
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

    /// Hands an answer to whoever waits for it. Nobody does for that of a call that timed out.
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

    /// Ends all calls.
    fn close(&self, error: CallError) {
        let mut pending = self.pending.lock();
        self.is_closed.store(true, Relaxed);
        let waiting = std::mem::take(&mut pending.waiting);
        drop(pending);
        for waiting in waiting.into_values() {
            self.deliver(waiting, Err(error));
        }
    }
}

/// Removes a call that nobody waits for any more.
struct CancelGuard<'a> {
    caller: &'a Caller,
    call: u64,
}

impl Drop for CancelGuard<'_> {
    fn drop(&mut self) {
        self.caller.calls.pending.lock().waiting.remove(&self.call);
    }
}

/// Returns what has become of the calls that are left.
async fn read_responses(stream: quinn::RecvStream, calls: &CallState) -> CallError {
    let mut reader = FrameReader::new(stream);
    loop {
        match reader.next().await {
            Ok(Some(Frame { call: GOODBYE, .. })) => return CallError::NotSent,
            Ok(Some(frame)) => calls.dispatch(frame),
            Ok(None) => return CallError::Lost,
            Err(error) => {
                tracing::debug!(%error, "stream cannot be read");
                return CallError::Lost;
            }
        }
    }
}

/// Returns once nothing has come on `connection` for a while, although a call waited all the time and it was nudged.
async fn detect_silence(
    connection: &quinn::Connection,
    calls: &CallState,
    keepalive_sender: &Weak<SenderHandle>,
) {
    let datagrams_received = || connection.stats().udp_rx.datagrams;
    let mut silent_checks = 0;
    loop {
        while calls.pending.lock().waiting.is_empty() {
            silent_checks = 0;
            calls.busy.notified().await;
        }
        let (before, last_call) = (datagrams_received(), calls.pending.lock().last_call);
        let due = Instant::now() + LIVENESS_CHECK_INTERVAL + 4 * connection.rtt().min(ROUND_TRIP_MAX);
        sleep_until(due).await;
        let is_late = due.elapsed() > CHECK_DELAY_MAX;
        let mut pending = calls.pending.lock();
        let now = Instant::now();
        pending.waiting.retain(
            |_, target| !matches!(target, ResponseTarget::Listener { deadline, .. } if *deadline <= now),
        );
        let waited = pending.waiting.first_key_value().is_some_and(|(&call, _)| call <= last_call);
        drop(pending);
        if !waited || is_late || datagrams_received() != before {
            silent_checks = 0;
            continue;
        }
        silent_checks += 1;
        let Some(sender) = keepalive_sender.upgrade().map(FrameSender) else { return };
        let limit =
            if sender.0.0.queue.lock().is_writing { SILENT_CHECKS_MAX_BLOCKED } else { SILENT_CHECKS_MAX };
        if silent_checks >= limit {
            return;
        }
        if silent_checks == 1 {
            sender.push_bytes(KEEPALIVE, &[]).ok();
        }
    }
}
