//! The server side of the data endpoint: accepts connections, distinguishes peers from clients, and passes
//! their requests to a [`StreamService`]. It applies backpressure per stream, and authorizes
//! the requests of clients and reserves their memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::vec::Drain;

use bytes::Bytes;
use chinwag_protocol::auth::{Authorizer, Principal};
use chinwag_protocol::frame::{Frame, FrameReader, FrameSender, GOODBYE, framed};
use chinwag_protocol::memory::{MemoryAccount, MemoryCharge, WAIT_MAX};
use chinwag_protocol::stall::StallDetector;
use chinwag_protocol::tls::{CLOSE_INVALIDATED, RemoteParty, reject_connection};
use chinwag_protocol::wire::{ErrorResponse, Request};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::Instrument;

use crate::cluster_time::ClusterTime;
use crate::context::TaskGroup;
use crate::counters::{QueueHighWaterMarks, RejectionCounters};
use crate::gate::{Deadline, Gate};
use crate::previous_release;
use crate::reply::{ClientReply, ReadRepeater, RepeatableRead, ReplyBatch, ResponseStream};
use crate::tracer::MessageTap;
use crate::transport::endpoint::{Endpoint, apply_peer_limits};
use crate::transport::inbox::{CLIENT_STALL_TIMEOUT, Inbox, ReceivedRequest};

/// The timeout for an inbound handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a stopping node waits for the other side to receive its last responses.
const GOODBYE_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum number of requests in flight on one stream. Further requests wait in the stream's inbox.
pub(crate) const REQUESTS_PER_STREAM_MAX: usize = 512;

/// The maximum number of requests that are dispatched as one batch.
const BATCH_MAX: usize = 64;

/// How long a request waits for the memory that the stream's last response has needed. The request's own response may
/// be much smaller.
const ESTIMATE_WAIT_MAX: Duration = Duration::from_millis(100);

/// A stream whose first frame has this call number is an anti-entropy exchange, and is handed to the service.
pub(crate) const OPENING_CALL: u64 = 0;

/// The handler for the requests that arrive on streams.
pub(crate) trait StreamService: ReadRepeater + 'static {
    /// Fails if the peer that has opened `connection` must be rejected.
    fn check_peer(&self, connection: &quinn::Connection) -> Result<(), ErrorResponse>;
    /// Dispatches a batch of peer requests. Each gets its response through `replies`, immediately or later.
    /// Returns `None` if a request is malformed.
    fn dispatch_peer_batch(
        self: &Arc<Self>,
        batch: Drain<'_, ReceivedRequest>,
        replies: ReplyBatch<'_>,
    ) -> impl Future<Output = Option<()>> + Send;
    /// Passes a client's request to the gate. The response goes to `reply`, immediately or later.
    fn submit_client_request(&self, request: Request, reply: ClientReply);
    /// Rejects a client's request before it has reached the gate's queue.
    fn reject_client_request(&self, request: &Request, reply: ClientReply, error: ErrorResponse);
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
        let mismatches = endpoint.mismatches.clone();
        let task = async move {
            let connection = match timeout(HANDSHAKE_TIMEOUT, async { connecting?.await }).await {
                Ok(Ok(connection)) => connection,
                Ok(Err(error)) => {
                    rejections.handshakes.increment();
                    tracing::debug!(%remote, %error, "handshake failed");
                    mismatches.record(remote, &error.into());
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
    /// The high-water marks of the node's queues.
    pub(crate) queues: Arc<QueueHighWaterMarks>,
    /// Authenticates clients.
    pub(crate) authorizer: Authorizer,
    pub(crate) gate: Arc<Gate>,
    pub(crate) stalls: Arc<StallDetector>,
    pub(crate) cluster_time: Arc<ClusterTime>,
    /// Once cancelled, no more requests are read. Responses are still written.
    pub(crate) closing: CancellationToken,
    /// Once cancelled, requests are dropped without a response.
    pub(crate) stop: CancellationToken,
    /// Tracks the streams that have not been closed gracefully yet.
    pub(crate) streams: TaskGroup,
    /// Counts protocol errors and rejected connections.
    pub(crate) rejections: Arc<RejectionCounters>,
    /// Observes the streams that peers open.
    pub(crate) message_tap: Option<Arc<dyn MessageTap>>,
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
            Ok(()) => {
                apply_peer_limits(&connection);
                return serve_streams(&service, Requester::Peer, &connection, &context).await;
            }
            Err(error) => Err(error),
        },
        RemoteParty::Client(identity) => context.authorizer.authenticate(identity, remote),
        RemoteParty::Unnamed => Err(context
            .authorizer
            .reject_unidentified(remote, "the certificate does not have exactly one common name")
            .with_hint("issue a certificate with the credential's name as its common name (CN)")),
    };
    match principal.and_then(|principal| Ok((principal, context.gate.admit_connection()?))) {
        Ok((principal, _permit)) => tokio::select! {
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
    let is_peer = matches!(requester, Requester::Peer);
    let message_tap = context.message_tap.as_ref().filter(|_| is_peer);
    let protocol = if is_peer { "peer" } else { "quic" };
    let memory = context.gate.memory.open_account(protocol, connection.remote_address().ip().into());
    while let Ok((send, recv)) = connection.accept_bi().await {
        let tap = message_tap.map(|tap| tap.on_stream(connection, send.id()));
        let (reader, writer, writing) = framed(connection, send, recv, tap);
        let stalled = writer.stalled(CLIENT_STALL_TIMEOUT);
        let service = service.clone();
        let context = context.clone();
        let connection = connection.clone();
        let tasks = context.tasks.clone();
        let stream = serve_stream(
            service,
            requester.clone(),
            connection.clone(),
            reader,
            writer,
            memory.clone(),
            context,
        );
        let writing = async move {
            tokio::select! {
                biased;
                () = writing => {}
                () = stalled, if !is_peer => connection.close(0u32.into(), b"the client does not read its responses"),
            }
        };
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
    memory: MemoryAccount,
    context: ServerContext,
) {
    let permits = Arc::new(Semaphore::new(REQUESTS_PER_STREAM_MAX));
    let queues = context.queues.clone();
    let rejections = context.rejections.clone();
    let _open = context.streams.token();
    let last_response_bytes = AtomicUsize::new(0);
    let stream = Arc::new(ResponseStream {
        is_previous_release: previous_release::is_spoken_on(&connection),
        cluster_time: context.cluster_time.clone(),
        connection,
        frames: writer,
        memory,
        gate: context.gate.clone(),
        forwarded_puts: TaskTracker::new(),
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
    stream.forwarded_puts.close();
    stop.run_until_cancelled(stream.forwarded_puts.wait()).await;
    let goodbye = async {
        // The goodbye must not overtake a large response.
        stream.frames.wait_until_empty().await;
        if stream.frames.send(Frame { call: GOODBYE, body: Bytes::new() }).await.is_ok() {
            while let Ok(Some(_)) = reader.next().await {}
        }
    };
    if !stop.is_cancelled() {
        timeout(GOODBYE_TIMEOUT, goodbye).await.ok();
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
    ServerContext { stalls, .. }: &ServerContext,
) -> Option<Bytes> {
    let mut inbox = Inbox::new(reader, stream, matches!(requester, Requester::Peer));
    if let Frame { call: OPENING_CALL, body } = inbox.peek().await? {
        return Some(body.clone());
    }
    let mut batch = Vec::new();
    loop {
        inbox.take_batch(permits.available_permits().clamp(1, BATCH_MAX), &mut batch);
        let dispatch = async {
            let acquired = permits.clone().acquire_many_owned(batch.len().try_into().ok()?).await.ok()?;
            stream.queues.requests.record(REQUESTS_PER_STREAM_MAX - permits.available_permits());
            stream.update_round_trip();
            let replies = ReplyBatch::new(stream, acquired);
            match requester {
                Requester::Peer => service.dispatch_peer_batch(batch.drain(..), replies).await,
                Requester::Client(principal) => {
                    submit_client_requests(service, principal, batch.drain(..), replies, stalls).await
                }
            }
        };
        tokio::select! {
            biased;
            dispatched = dispatch => dispatched?,
            never = inbox.read_ahead() => match never {},
        }
        inbox.peek().await?;
    }
}

/// Submits the authorized requests of a batch for which the node has memory, and rejects the others. Returns `None` if a
/// request is malformed.
async fn submit_client_requests(
    service: &Arc<impl StreamService>,
    principal: &Principal,
    batch: Drain<'_, ReceivedRequest>,
    mut replies: ReplyBatch<'_>,
    stalls: &StallDetector,
) -> Option<()> {
    replies.wait_for_capacity().await;
    for ReceivedRequest { frame, arrived_at, was_unread, mut memory } in batch {
        let request = replies.decode(&frame.body, previous_release::decode_request)?;
        let deadline = Deadline::new(arrived_at, request.timeout_ms());
        let mut admitted = principal.authorize(&request);
        if was_unread {
            admitted = admitted.and_then(|()| stalls.check_unread(request.write_scope()));
        }
        if admitted.is_ok() && memory.is_none() {
            memory = reserve_memory(replies.stream, &request, frame.body.len(), deadline).await;
            admitted = memory.as_ref().map(drop).ok_or_else(|| replies.stream.gate.reject_for_memory());
        }
        let mut reply = replies.defer(frame.call, deadline, memory);
        match admitted {
            Ok(()) => {
                reply.ticket.read = RepeatableRead::new(&request, service);
                service.submit_client_request(request, ClientReply::Stream(reply));
            }
            Err(error) => service.reject_client_request(&request, ClientReply::Stream(reply), error),
        }
    }
    Some(())
}

/// Reserves the memory for a request of `length` bytes and, if possible, for a response like the stream's last one.
async fn reserve_memory(
    ResponseStream { gate, memory, last_response_bytes, .. }: &ResponseStream,
    request: &Request,
    length: usize,
    deadline: Deadline,
) -> Option<MemoryCharge> {
    let until = memory_deadline(request, deadline);
    let estimate = last_response_bytes.load(Ordering::Relaxed);
    if estimate > length
        && let Some(memory) =
            gate.reserve(memory, estimate, until.min(Instant::now() + ESTIMATE_WAIT_MAX)).await
    {
        return Some(memory);
    }
    gate.reserve(memory, length, until).await
}

/// Returns the instant until which `request` may wait for memory.
pub(crate) fn memory_deadline(request: &Request, deadline: Deadline) -> Instant {
    if request.timeout_ms().is_some() { deadline.latest_start() } else { deadline.arrived_at + WAIT_MAX }
}
