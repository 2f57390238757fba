//! The server side of the data endpoint: accepts connections, distinguishes peers from clients, and passes
//! their requests to a [`StreamService`]. It applies backpressure per stream, and authorization and
//! admission control to clients.

use std::iter::{from_fn, once};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::vec::Drain;

use bytes::Bytes;
use chinwag_protocol::auth::{Authorizer, Principal};
use chinwag_protocol::frame::{Frame, FrameError, FrameReader, FrameSender, GOODBYE, framed};
use chinwag_protocol::protocol_level;
use chinwag_protocol::tls::{CLOSE_INVALIDATED, RemoteParty, reject_connection};
use chinwag_protocol::wire::{ErrorResponse, Request};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use crate::context::TaskGroup;
use crate::counters::{QueueHighWaterMarks, RejectionCounters};
use crate::environment::SimulatedProcessor;
use crate::reply::{ReplyBatch, ReplyHandle, ResponseStream};
use crate::tracer::MessageTap;
use crate::transport::admission::{ADMISSION_TIMEOUT, MemoryLimiter};
use crate::transport::endpoint::Endpoint;

/// The timeout for an inbound handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a stopping node waits for the other side to receive its last responses.
const GOODBYE_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum number of requests in flight on one stream. Further requests stay unread, which applies
/// backpressure to the sender.
pub(crate) const REQUESTS_PER_STREAM_MAX: usize = 512;

/// The maximum number of requests that are dispatched as one batch.
const BATCH_MAX: usize = 64;

/// The minimum number of copies of a value that exist in memory while its request is in flight.
const VALUE_COPIES: usize = 4;

/// A stream whose first frame has this call number is an anti-entropy exchange, and is handed to the service.
pub(crate) const OPENING_CALL: u64 = 0;

/// The handler for the requests that arrive on streams.
pub(crate) trait StreamService: Send + Sync + 'static {
    /// Fails if the peer that has opened `connection` must be rejected.
    fn check_peer(&self, connection: &quinn::Connection) -> Result<(), ErrorResponse>;
    /// Dispatches a batch of peer requests. Each gets its response through `replies`, immediately or later.
    /// Returns `None` if a request is malformed.
    fn dispatch_peer_batch(
        self: &Arc<Self>,
        frames: Drain<'_, Frame>,
        replies: ReplyBatch<'_>,
    ) -> impl Future<Output = Option<()>> + Send;
    /// Dispatches a client request. The response goes to `reply`, immediately or later.
    fn dispatch_client_request(self: &Arc<Self>, request: Request, reply: ReplyHandle);
    /// Rejects a client request that was not authorized or not admitted. The request had no effect.
    fn reject_client_request(&self, request: &Request, reply: ReplyHandle, error: ErrorResponse);
    /// Serves a peer's stream that began with [`OPENING_CALL`] until it ends. Returns `None` on a protocol error,
    /// which closes the connection.
    fn serve_exchange(
        &self,
        opening: Bytes,
        reader: FrameReader,
        stream: &ResponseStream,
    ) -> impl Future<Output = Option<()>> + Send;
}

/// The authenticated sender of a connection's requests.
#[derive(Debug, Clone)]
enum Requester {
    Peer,
    Client(Principal),
}

/// Accepts connections on `endpoint` until it is closed, and passes each to `handle` with its remote party.
/// Rejects new connections once `stop` is cancelled.
pub(crate) async fn accept_loop<F, H>(
    endpoint: Endpoint,
    stop: CancellationToken,
    tasks: TaskGroup,
    handle: F,
) where
    F: Fn(RemoteParty, quinn::Connection) -> H + Clone + Send + 'static,
    H: Future<Output = ()> + Send + 'static,
{
    loop {
        let Some(incoming) = endpoint.quic.accept().await else { return };
        if stop.is_cancelled() {
            incoming.refuse();
            continue;
        }
        let remote = incoming.remote_address();
        let connecting = endpoint.accept(incoming);
        let handle = handle.clone();
        let rejections = endpoint.rejections.clone();
        let task = async move {
            let connection = match timeout(HANDSHAKE_TIMEOUT, async { connecting?.await }).await {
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
            handle(RemoteParty::of(&connection), connection).await;
        };
        tasks.spawn(task.in_current_span());
    }
}

/// The node state that serving a connection needs.
#[derive(Debug, Clone)]
pub(crate) struct ServerContext {
    /// Runs the tasks of streams and exchanges.
    pub(crate) tasks: TaskGroup,
    /// Tracks the requests in flight.
    pub(crate) request_tasks: TaskGroup,
    /// The high-water marks of the node's queues.
    pub(crate) queues: Arc<QueueHighWaterMarks>,
    /// Authenticates clients.
    pub(crate) authorizer: Authorizer,
    /// Admission control for client requests.
    pub(crate) memory_limiter: MemoryLimiter,
    /// Once cancelled, no more requests are read. Responses are still written.
    pub(crate) closing: CancellationToken,
    /// Once cancelled, requests are dropped without a response.
    pub(crate) stop: CancellationToken,
    /// Tracks the streams that have not been closed gracefully yet.
    pub(crate) streams: TaskGroup,
    /// Counts protocol errors and rejected requests.
    pub(crate) rejections: Arc<RejectionCounters>,
    /// Observes the streams that peers open.
    pub(crate) message_tap: Option<Arc<dyn MessageTap>>,
    /// Delays requests in a simulation.
    pub(crate) processor: Option<Arc<dyn SimulatedProcessor>>,
}

/// Authenticates the other side of a connection, and serves it until the connection closes or the client's
/// credential is no longer valid.
pub(crate) async fn serve_connection<S: StreamService>(
    service: Arc<S>,
    party: RemoteParty,
    connection: quinn::Connection,
    context: ServerContext,
) {
    let remote = connection.remote_address().ip().to_canonical();
    let principal = match party {
        RemoteParty::Member => match service.check_peer(&connection) {
            Ok(()) => return serve_streams(&service, Requester::Peer, &connection, &context).await,
            Err(error) => Err(error),
        },
        RemoteParty::Client(identity) => context.authorizer.authenticate(identity, remote),
        RemoteParty::Unnamed => Err(context
            .authorizer
            .reject_unidentified(remote, "the certificate does not have exactly one common name")
            .with_hint("issue a certificate with the credential's name as its common name (CN)")),
    };
    match principal {
        Ok(principal) => tokio::select! {
            biased;
            error = principal.invalidated() => connection.close(CLOSE_INVALIDATED, error.message.as_bytes()),
            () = serve_streams(&service, Requester::Client(principal.clone()), &connection, &context) => {}
        },
        Err(error) => {
            context.rejections.handshakes.increment();
            reject_connection(&connection, &error);
        }
    }
}

/// Serves the streams of one connection until it closes.
async fn serve_streams<S: StreamService>(
    service: &Arc<S>,
    requester: Requester,
    connection: &quinn::Connection,
    context: &ServerContext,
) {
    let message_tap = context.message_tap.as_ref().filter(|_| matches!(requester, Requester::Peer));
    while let Ok((send, recv)) = connection.accept_bi().await {
        let tap = message_tap.map(|tap| tap.on_stream(connection, send.id()));
        let (reader, writer, writing) = framed(send, recv, tap);
        let service = service.clone();
        let context = context.clone();
        let connection = connection.clone();
        let tasks = context.tasks.clone();
        let stream = serve_stream(service, requester.clone(), connection, reader, writer, context);
        tasks.spawn(stream.in_current_span());
        tasks.spawn(writing.in_current_span());
    }
}

/// Serves one stream until it ends or the node shuts down.
async fn serve_stream<S: StreamService>(
    service: Arc<S>,
    requester: Requester,
    connection: quinn::Connection,
    mut reader: FrameReader,
    writer: FrameSender,
    context: ServerContext,
) {
    let permits = Arc::new(Semaphore::new(REQUESTS_PER_STREAM_MAX));
    let queues = context.queues.clone();
    let rejections = context.rejections.clone();
    let _open = context.streams.token();
    let last_response_bytes = AtomicUsize::new(0);
    let stream = Arc::new(ResponseStream {
        level: protocol_level(&connection),
        connection,
        frames: writer,
        queues,
        rejections,
        last_response_bytes,
        round_trip_us: 0.into(),
    });
    let outcome = tokio::select! {
        biased;
        () = context.closing.cancelled() => None,
        outcome = read_requests(&service, &requester, &mut reader, &stream, &permits, &context) => Some(outcome),
    };
    match outcome {
        Some(Some(_)) if matches!(requester, Requester::Client(_)) => stream.close_for_protocol_error(),
        Some(Some(opening)) => {
            // Boxed, so that the task of a request stream does not reserve the large state of an exchange.
            let exchange = Box::pin(service.serve_exchange(opening, reader, &stream));
            if context.closing.run_until_cancelled(exchange).await == Some(None) {
                stream.close_for_protocol_error();
            }
        }
        Some(None) => {}
        None => close_gracefully(reader, &stream, &permits, &context.stop).await,
    }
}

/// Closes a stream gracefully: waits until all accepted requests have their responses, tells the caller that
/// it may retry the rest elsewhere, and waits for it to disconnect.
async fn close_gracefully(
    mut reader: FrameReader,
    stream: &ResponseStream,
    permits: &Semaphore,
    stop: &CancellationToken,
) {
    let all = REQUESTS_PER_STREAM_MAX.try_into().expect("the request limit fits in 32 bits");
    stop.run_until_cancelled(permits.acquire_many(all)).await;
    if !stop.is_cancelled() && stream.frames.push_bytes(GOODBYE, &[]).is_ok() {
        timeout(GOODBYE_TIMEOUT, async { while let Ok(Some(_)) = reader.next().await {} }).await.ok();
    }
}

/// Reads and dispatches the requests of one stream. Requests that arrived together are dispatched as one
/// batch, so that their writes are batched too. Returns `None` at the end of the stream, or the opening frame
/// if the stream is an exchange.
async fn read_requests<S: StreamService>(
    service: &Arc<S>,
    requester: &Requester,
    reader: &mut FrameReader,
    stream: &Arc<ResponseStream>,
    permits: &Arc<Semaphore>,
    ServerContext { request_tasks, memory_limiter, processor, .. }: &ServerContext,
) -> Option<Bytes> {
    let mut next = next_frame(reader, stream).await?;
    if next.call == OPENING_CALL {
        return Some(next.body);
    }
    // The instant since which this stream's requests have been waiting for memory.
    let mut starved_since = None;
    let mut batch = Vec::new();
    loop {
        let batch_limit = permits.available_permits().clamp(1, BATCH_MAX);
        // A malformed frame is ignored here, and reported when it is read as the next frame.
        batch.extend(once(next).chain(from_fn(|| reader.next_buffered().ok()?)).take(batch_limit));
        let frames = batch.drain(..);
        let count = frames.len().try_into().ok()?;
        if let Some(processor) = processor {
            processor.serve(count).await;
        }
        let acquired = permits.clone().acquire_many_owned(count).await.ok()?;
        stream.queues.requests.record(REQUESTS_PER_STREAM_MAX - permits.available_permits());
        stream.update_round_trip();
        let replies = ReplyBatch::new(stream, acquired, request_tasks);
        match requester {
            // Peer requests bypass admission control. They are part of client requests that were already
            // admitted, so making them wait could deadlock.
            Requester::Peer => service.dispatch_peer_batch(frames, replies).await?,
            Requester::Client(principal) => {
                admit_client_requests(service, principal, frames, replies, memory_limiter, &mut starved_since)
                    .await?
            }
        }
        next = next_frame(reader, stream).await?;
    }
}

/// Returns the next frame, or `None` at the end of the stream.
async fn next_frame(reader: &mut FrameReader, stream: &ResponseStream) -> Option<Frame> {
    let ended = |error: &FrameError| {
        tracing::debug!(remote = %stream.connection.remote_address(), %error, "stream ended");
        if matches!(error, FrameError::TooLong(_)) {
            stream.close_for_protocol_error();
        }
    };
    reader.next().await.inspect_err(ended).ok()?
}

/// Dispatches the authorized requests of a batch, each once admission control has reserved its memory. Returns
/// `None` if a request is malformed.
async fn admit_client_requests<S: StreamService>(
    service: &Arc<S>,
    principal: &Principal,
    frames: Drain<'_, Frame>,
    mut replies: ReplyBatch<'_>,
    memory_limiter: &MemoryLimiter,
    starved_since: &mut Option<Instant>,
) -> Option<()> {
    for Frame { call, body } in frames {
        replies.wait_for_capacity().await;
        let bytes = VALUE_COPIES * body.len().max(replies.stream.last_response_bytes.load(Ordering::Relaxed));
        let request = replies.decode(body)?;
        if let Err(denial) = principal.authorize(&request) {
            service.reject_client_request(&request, replies.defer(call, None), denial);
            continue;
        }
        // Requests queued behind one that waited for memory have waited just as long.
        let remaining = || {
            admission_timeout(&request)
                .saturating_sub(starved_since.get_or_insert_with(Instant::now).elapsed())
        };
        let memory = memory_limiter.acquire(bytes, remaining).await.inspect(|_| *starved_since = None);
        let reply = replies.defer(call, memory);
        if starved_since.is_some() {
            replies.stream.rejections.requests.increment();
            let error =
                ErrorResponse::overloaded("this node has reached its memory limit for in-flight requests")
                    .with_hint("retry after a short delay, or connect to another node");
            service.reject_client_request(&request, reply, error);
        } else {
            service.dispatch_client_request(request, reply);
        }
    }
    Some(())
}

/// Returns how long a client request may wait for memory, so that a rejection arrives well before the
/// request's deadline.
fn admission_timeout(request: &Request) -> Duration {
    let timeout_ms = match request {
        Request::Get { options, .. } => options.timeout_ms,
        Request::Put(request) => request.options.timeout_ms,
        Request::Register(request) => request.timeout_ms,
        _ => u32::MAX,
    };
    ADMISSION_TIMEOUT.min(Duration::from_millis(timeout_ms.into()) / 2)
}
