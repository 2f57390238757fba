//! The answering side of streams: accepts connections, tells members from clients, feeds frames to a [`StreamService`].

use std::iter::{from_fn, once};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::vec::Drain;

use bytes::Bytes;
use chinwag_protocol::Role;
use chinwag_protocol::frame::{Frame, FrameError, FrameReader, FrameSender, GOODBYE, frame_writer};
use chinwag_protocol::wire::Request;
use rustls::pki_types::CertificateDer;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use crate::context::TaskGroup;
use crate::counters::{QueueHighWaterMarks, RejectionCounters};
use crate::reply::{ReplyBatch, ReplyHandle, ResponseStream};
use crate::transport::admission::{ADMISSION_TIMEOUT, MemoryLimiter};
use crate::transport::endpoint::Endpoint;

/// A stranger gets this long to complete its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a member that stops waits for the other side to take its last answers.
const GOODBYE_TIMEOUT: Duration = Duration::from_millis(500);
/// Most requests of one stream that are worked on at once; more wait unread.
pub(crate) const REQUESTS_PER_STREAM_MAX: usize = 512;

/// Most requests that are taken in hand together.
const BATCH_MAX: usize = 64;

/// A value is in so many places at least while its request is under way.
const VALUE_COPIES: usize = 4;

/// A stream whose first frame is of this call is an exchange, and belongs to the service.
pub(crate) const OPENING_CALL: u64 = 0;

/// What answers the requests of one kind of correspondent.
pub(crate) trait StreamService: Send + Sync + 'static {
    /// Takes requests in hand that have come together from a member; each is answered through `replies`, now or later. `None`
    /// if one of them is none.
    fn dispatch_peer_batch(
        self: &Arc<Self>,
        frames: Drain<'_, Frame>,
        replies: ReplyBatch<'_>,
    ) -> impl Future<Output = Option<()>> + Send;
    /// Takes a client's request in hand; the answer goes to `reply`, now or later.
    fn dispatch_client_request(self: &Arc<Self>, request: Request, reply: ReplyHandle);
    /// Refuses a client's request for which there is no memory; nothing was done.
    fn reject_overloaded(&self, reply: ReplyHandle);
    /// A stream that opened with [`OPENING_CALL`]: runs it to its end; `None` if what came is no exchange, which ends the
    /// connection.
    fn serve_exchange(
        &self,
        role: Role,
        opening: Bytes,
        reader: FrameReader,
        writer: FrameSender,
    ) -> impl Future<Output = Option<()>> + Send;
}

/// The role that the handshake proved.
pub(crate) fn role_of(connection: &quinn::Connection) -> Role {
    let identity = connection.peer_identity();
    let chain = identity.as_ref().and_then(|it| it.downcast_ref::<Vec<CertificateDer<'static>>>());
    chain.and_then(|chain| chain.first()).map_or(Role::Client, Role::from_certificate)
}

/// Accepts connections on `endpoint` until it is closed, handing each to `handle` with its role. After `stop` it refuses them.
pub(crate) async fn accept_loop<F, H>(
    endpoint: Endpoint,
    stop: CancellationToken,
    tasks: TaskGroup,
    handle: F,
) where
    F: Fn(Role, quinn::Connection) -> H + Clone + Send + 'static,
    H: Future<Output = ()> + Send + 'static,
{
    loop {
        let Some(incoming) = endpoint.quic.accept().await else { return };
        if stop.is_cancelled() {
            incoming.refuse();
            continue;
        }
        let remote = incoming.remote_address();
        let (handle, rejections) = (handle.clone(), endpoint.rejections.clone());
        let task = async move {
            let connection = match timeout(HANDSHAKE_TIMEOUT, incoming.into_future()).await {
                Ok(Ok(connection)) => connection,
                Ok(Err(error)) => {
                    rejections.handshakes.increment();
                    tracing::debug!(%remote, %error, "handshake failed");
                    return;
                }
                Err(_elapsed) => {
                    rejections.handshakes.increment();
                    return;
                }
            };
            handle(role_of(&connection), connection).await;
        };
        tasks.spawn(task.in_current_span());
    }
}

/// What serving a connection takes from the member.
#[derive(Debug, Clone)]
pub(crate) struct ServerContext {
    /// Where streams and exchanges run.
    pub(crate) tasks: TaskGroup,
    /// Where single requests are answered.
    pub(crate) request_tasks: TaskGroup,
    /// How full the queues ever were.
    pub(crate) queues: Arc<QueueHighWaterMarks>,
    /// Memory for clients' requests.
    pub(crate) memory_limiter: MemoryLimiter,
    /// When it is called nothing more is read; answers are still written.
    pub(crate) closing: CancellationToken,
    /// When it is called requests are dropped without an answer.
    pub(crate) stop: CancellationToken,
    /// Counts the streams that have not said goodbye.
    pub(crate) streams: TaskGroup,
    /// Where connections are counted that are closed for what they carried.
    pub(crate) rejections: Arc<RejectionCounters>,
}

/// Serves the streams of one connection until it closes.
pub(crate) async fn serve_connection<S: StreamService>(
    service: Arc<S>,
    role: Role,
    connection: quinn::Connection,
    context: ServerContext,
) {
    while let Ok((send, recv)) = connection.accept_bi().await {
        let (writer, writing) = frame_writer(send);
        let reader = FrameReader::new(recv);
        let (service, context, connection) = (service.clone(), context.clone(), connection.clone());
        let tasks = context.tasks.clone();
        let stream = serve_stream(service, role, connection, reader, writer, context);
        tasks.spawn(stream.in_current_span());
        tasks.spawn(writing.in_current_span());
    }
}

/// Serves one stream until it ends, or the member closes.
async fn serve_stream<S: StreamService>(
    service: Arc<S>,
    role: Role,
    connection: quinn::Connection,
    mut reader: FrameReader,
    writer: FrameSender,
    context: ServerContext,
) {
    let permits = Arc::new(Semaphore::new(REQUESTS_PER_STREAM_MAX));
    let (queues, rejections, _open) =
        (context.queues.clone(), context.rejections.clone(), context.streams.token());
    let last_response_bytes = AtomicUsize::new(0);
    let stream =
        Arc::new(ResponseStream { connection, frames: writer, queues, rejections, last_response_bytes });
    let outcome = tokio::select! {
        biased;
        () = context.closing.cancelled() => None,
        outcome = read_requests(&service, role, &mut reader, &stream, &permits, &context) => Some(outcome),
    };
    match outcome {
        Some(Some(opening)) => {
            let exchange = service.serve_exchange(role, opening, reader, stream.frames.clone());
            if context.closing.run_until_cancelled(exchange).await == Some(None) {
                stream.close_for_protocol_error();
            }
        }
        Some(None) => {}
        None => close_gracefully(reader, &stream, &permits, &context.stop).await,
    }
}

/// Once all that was taken is answered, tells the caller that it may ask another for the rest, and waits until it hangs up.
async fn close_gracefully(
    mut reader: FrameReader,
    stream: &ResponseStream,
    permits: &Semaphore,
    stop: &CancellationToken,
) {
    let all = REQUESTS_PER_STREAM_MAX.try_into().expect("they are a few hundred");
    stop.run_until_cancelled(permits.acquire_many(all)).await;
    if !stop.is_cancelled() && stream.frames.push_bytes(GOODBYE, &[]).is_ok() {
        timeout(GOODBYE_TIMEOUT, async { while let Ok(Some(_)) = reader.next().await {} }).await.ok();
    }
}

/// Takes the requests of one stream in hand, those that arrived together without a pause: what they cause is written together as well.
/// Returns at the stream's end, or with the opening of an exchange.
async fn read_requests<S: StreamService>(
    service: &Arc<S>,
    role: Role,
    reader: &mut FrameReader,
    stream: &Arc<ResponseStream>,
    permits: &Arc<Semaphore>,
    ServerContext { request_tasks, memory_limiter, .. }: &ServerContext,
) -> Option<Bytes> {
    let mut next = next_frame(reader, stream).await?;
    if next.call == OPENING_CALL {
        return Some(next.body);
    }
    // Since when the requests of this stream have found no memory.
    let mut starved_since = None;
    let mut batch = Vec::new();
    loop {
        let batch_limit = permits.available_permits().clamp(1, BATCH_MAX);
        // What is wrong with a frame is told when it is the next.
        batch.extend(once(next).chain(from_fn(|| reader.next_buffered().ok()?)).take(batch_limit));
        let frames = batch.drain(..);
        let acquired = permits.clone().acquire_many_owned(frames.len().try_into().ok()?).await.ok()?;
        stream.queues.requests.record(REQUESTS_PER_STREAM_MAX - permits.available_permits());
        let replies = ReplyBatch::new(stream, acquired, request_tasks);
        match role {
            // What members ask is part of some client's request: if it waited for memory, all might wait for each other.
            Role::Member => service.dispatch_peer_batch(frames, replies).await?,
            Role::Client => {
                admit_client_requests(service, frames, replies, memory_limiter, &mut starved_since).await?
            }
        }
        next = next_frame(reader, stream).await?;
    }
}

/// `None` at the stream's end.
async fn next_frame(reader: &mut FrameReader, stream: &ResponseStream) -> Option<Frame> {
    let ended = |error: &FrameError| {
        tracing::debug!(remote = %stream.connection.remote_address(), %error, "stream ended");
        if matches!(error, FrameError::TooLong(_)) {
            stream.close_for_protocol_error();
        }
    };
    reader.next().await.inspect_err(ended).ok()?
}

/// Takes a client's requests in hand, each once there is memory for it; `None` if one of them is none.
async fn admit_client_requests<S: StreamService>(
    service: &Arc<S>,
    frames: Drain<'_, Frame>,
    mut replies: ReplyBatch<'_>,
    memory_limiter: &MemoryLimiter,
    starved_since: &mut Option<Instant>,
) -> Option<()> {
    for Frame { call, body } in frames {
        replies.wait_for_capacity().await;
        let bytes = VALUE_COPIES * body.len().max(replies.stream.last_response_bytes.load(Ordering::Relaxed));
        let request = replies.decode(body)?;
        // Those behind one that waited have waited as long.
        let remaining = || {
            admission_timeout(&request)
                .saturating_sub(starved_since.get_or_insert_with(Instant::now).elapsed())
        };
        let memory = memory_limiter.acquire(bytes, remaining).await.inspect(|_| *starved_since = None);
        let reply = replies.defer(call, memory);
        if starved_since.is_some() {
            replies.stream.rejections.requests.increment();
            service.reject_overloaded(reply);
        } else {
            service.dispatch_client_request(request, reply);
        }
    }
    Some(())
}

/// How long a client's request may wait for memory, so that a refusal comes well before its deadline.
fn admission_timeout(request: &Request) -> Duration {
    let timeout_ms = match request {
        Request::Get { options, .. } | Request::Put { options, .. } => options.timeout_ms,
        Request::Register(request) => request.timeout_ms,
        _ => u32::MAX,
    };
    ADMISSION_TIMEOUT.min(Duration::from_millis(timeout_ms.into()) / 2)
}
