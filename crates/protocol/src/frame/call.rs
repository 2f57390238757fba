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

use super::{Frame, FrameReader, FrameSender, GOODBYE, NUDGE, Sender, Unsent, frame_writer};
use crate::codec::MESSAGE_BYTES_MAX;

/// With so many bytes waiting, whoever cannot wait is refused.
const WAITING_BYTES_MAX: usize = 32 << 20;
/// How often a connection with calls under way is listened to, beyond four round trips: one on which nothing came while
/// a call waited is nudged, and given up if nothing comes for as long again. QUIC itself would wait for its backed-off
/// probe timer, which after a partition is as long as the partition was.
const SILENCE_MAX: Duration = Duration::from_millis(200);
/// How often nothing may have come before a connection is given up, and how often while it takes no more of what is to be
/// sent: then the nudge waits, too, and the other end may be busy with what it has.
const SILENT_LOOKS: u32 = 2;
const SILENT_LOOKS_FULL: u32 = 8;
/// Who looks so much later than planned has not listened all the time: the machine is busy, or stood still.
const LATE: Duration = Duration::from_millis(10);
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

impl From<Unsent> for CallError {
    fn from(unsent: Unsent) -> Self {
        match unsent {
            Unsent::Closed => Self::NotSent,
            Unsent::TooLong => Self::TooLong,
        }
    }
}

/// Is told the answers to calls that nobody waits for in a task of their own.
pub trait Listener: fmt::Debug + Send + Sync {
    /// What came of the call with this tag.
    fn answered(&self, tag: u64, answer: Result<Bytes, CallError>);
}

/// The caller's half of a stream: any number of calls at once, answered in any order.
#[derive(Debug, Clone)]
pub struct Caller {
    frames: FrameSender,
    calls: Arc<Calls>,
}

/// The calls of one stream.
#[derive(Debug)]
struct Calls {
    pending: Mutex<Pending>,
    /// The stream has ended. It is set under the lock of `pending`.
    is_closed: AtomicBool,
    /// A call was made when there was none.
    busy: Notify,
    listener: Option<Arc<dyn Listener>>,
}

#[derive(Debug, Default)]
struct Pending {
    last_call: u64,
    waiting: BTreeMap<u64, Waiting>,
}

/// Who is told the answer of a call.
#[derive(Debug)]
enum Waiting {
    Task(oneshot::Sender<Result<Bytes, CallError>>),
    /// The listener, if the answer comes before it no longer listens.
    Listener {
        tag: u64,
        until: Instant,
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
        listener: Option<Arc<dyn Listener>>,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let (frames, writer) = frame_writer(send);
        let calls = Arc::new(Calls {
            pending: Mutex::default(),
            is_closed: false.into(),
            busy: Notify::new(),
            listener,
        });
        // Weak, as the writer ends when the last caller is dropped.
        let nudges = Arc::downgrade(&frames.0);
        let driven = calls.clone();
        let driver = async move {
            // The writer's end alone (all callers gone) also ends the reader: nobody is left to wait.
            let error = tokio::select! {
                biased;
                () = writer => CallError::Lost,
                error = read_answers(recv, &driven) => error,
                () = silence(&connection, &driven, &nudges) => {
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
        self.call_by(|call| self.frames.push_bytes(call, body)).await
    }

    /// The same with a request that is not encoded yet.
    ///
    /// # Errors
    /// Likewise.
    pub async fn request<T: Serialize>(&self, request: &T) -> Result<Bytes, CallError> {
        self.call_by(|call| self.frames.push(call, request)).await
    }

    async fn call_by(&self, push: impl FnOnce(u64) -> Result<usize, Unsent>) -> Result<Bytes, CallError> {
        self.frames.room().await;
        let (sender, answer) = oneshot::channel();
        let call = self.calls.add(Waiting::Task(sender))?;
        let forget = Forget { caller: self, call };
        push(call)?;
        let answer = answer.await;
        // Whoever has answered has removed it.
        std::mem::forget(forget);
        answer.unwrap_or(Err(CallError::Lost))
    }

    /// Sends one request at once; the listener is told what came of it, if that is known before `until`. If this fails it is
    /// told nothing.
    ///
    /// # Errors
    /// [`CallError`]; nothing was sent.
    pub fn ask(&self, tag: u64, until: Instant, body: &Bytes) -> Result<(), CallError> {
        if self.frames.0.0.bytes.load(Relaxed) > WAITING_BYTES_MAX {
            return Err(CallError::Busy);
        }
        let call = self.calls.add(Waiting::Listener { tag, until })?;
        self.frames.push_shared(call, body).map(drop).map_err(|unsent| {
            self.calls.pending.lock().waiting.remove(&call);
            CallError::from(unsent)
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

impl Calls {
    /// A number for a call.
    fn add(&self, waiting: Waiting) -> Result<u64, CallError> {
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
    fn answer(&self, Frame { call, body }: Frame) {
        let waiting = self.pending.lock().waiting.remove(&call);
        if let Some(waiting) = waiting {
            self.tell(waiting, Ok(body));
        }
    }

    fn tell(&self, waiting: Waiting, answer: Result<Bytes, CallError>) {
        match (waiting, &self.listener) {
            (Waiting::Task(sender), _) => drop(sender.send(answer)),
            (Waiting::Listener { tag, .. }, Some(listener)) => listener.answered(tag, answer),
            (Waiting::Listener { .. }, None) => {}
        }
    }

    /// Ends all calls.
    fn close(&self, error: CallError) {
        let mut pending = self.pending.lock();
        self.is_closed.store(true, Relaxed);
        let waiting = std::mem::take(&mut pending.waiting);
        drop(pending);
        for waiting in waiting.into_values() {
            self.tell(waiting, Err(error));
        }
    }
}

/// Removes a call that nobody waits for any more.
struct Forget<'a> {
    caller: &'a Caller,
    call: u64,
}

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        self.caller.calls.pending.lock().waiting.remove(&self.call);
    }
}

/// Returns what has become of the calls that are left.
async fn read_answers(stream: quinn::RecvStream, calls: &Calls) -> CallError {
    let mut reader = FrameReader::new(stream);
    loop {
        match reader.next().await {
            Ok(Some(Frame { call: GOODBYE, .. })) => return CallError::NotSent,
            Ok(Some(frame)) => calls.answer(frame),
            Ok(None) => return CallError::Lost,
            Err(error) => {
                tracing::debug!(%error, "stream cannot be read");
                return CallError::Lost;
            }
        }
    }
}

/// Returns once nothing has come on `connection` for a while, although a call waited all the time and it was nudged.
async fn silence(connection: &quinn::Connection, calls: &Calls, nudges: &Weak<Sender>) {
    let heard = || connection.stats().udp_rx.datagrams;
    let mut silent = 0;
    loop {
        while calls.pending.lock().waiting.is_empty() {
            silent = 0;
            calls.busy.notified().await;
        }
        let (before, last_call) = (heard(), calls.pending.lock().last_call);
        let due = Instant::now() + SILENCE_MAX + 4 * connection.rtt().min(ROUND_TRIP_MAX);
        sleep_until(due).await;
        let is_late = due.elapsed() > LATE;
        let mut pending = calls.pending.lock();
        let now = Instant::now();
        pending.waiting.retain(|_, it| !matches!(it, Waiting::Listener { until, .. } if *until <= now));
        let waited = pending.waiting.first_key_value().is_some_and(|(&call, _)| call <= last_call);
        drop(pending);
        if !waited || is_late || heard() != before {
            silent = 0;
            continue;
        }
        silent += 1;
        let Some(sender) = nudges.upgrade().map(FrameSender) else { return };
        let most = if sender.0.0.queue.lock().is_writing { SILENT_LOOKS_FULL } else { SILENT_LOOKS };
        if silent >= most {
            return;
        }
        if silent == 1 {
            sender.push_bytes(NUDGE, &[]).ok();
        }
    }
}
