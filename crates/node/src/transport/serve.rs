//! The answering side of streams: accepts connections, tells members from clients, feeds frames to a [`Service`].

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

use crate::ambient::Tasks;
use crate::count::{Queues, TurnedAway};
use crate::reply::{Line, Replies, Reply};
use crate::transport::endpoint::Endpoint;
use crate::transport::room::{PATIENCE, Room};

/// A stranger gets this long to complete its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a member that stops waits for the other side to take its last answers.
const GOODBYE_TIMEOUT: Duration = Duration::from_millis(500);
/// Most requests of one stream that are worked on at once; more wait unread.
pub(crate) const REQUESTS_PER_STREAM_MAX: usize = 512;

/// Most requests that are taken in hand together.
const TOGETHER_MAX: usize = 64;

/// A value is in so many places at least while its request is under way.
const COPIES: usize = 4;

/// A stream whose first frame is of this call is an exchange, and belongs to the service.
pub(crate) const OPENING_CALL: u64 = 0;

/// What answers the requests of one kind of correspondent.
pub(crate) trait Service: Send + Sync + 'static {
    /// Takes requests in hand that have come together from a member; each is answered through `replies`, now or later. `None`
    /// if one of them is none.
    fn take_from_member(
        self: &Arc<Self>,
        frames: Drain<'_, Frame>,
        replies: Replies<'_>,
    ) -> impl Future<Output = Option<()>> + Send;
    /// Takes a client's request in hand; the answer goes to `reply`, now or later.
    fn take_from_client(self: &Arc<Self>, request: Request, reply: Reply);
    /// Refuses a client's request for which there is no memory; nothing was done.
    fn refuse_for_memory(&self, reply: Reply);
    /// A stream that opened with [`OPENING_CALL`]: runs it to its end; `None` if what came is no exchange, which ends the
    /// connection.
    fn exchange(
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
    chain.and_then(|chain| chain.first()).map_or(Role::Client, Role::of)
}

/// Accepts connections on `endpoint` until it is closed, handing each to `handle` with its role. After `stop` it refuses them.
pub(crate) async fn accept_loop<F, H>(endpoint: Endpoint, stop: CancellationToken, tasks: Tasks, handle: F)
where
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
        let (handle, turned_away) = (handle.clone(), endpoint.turned_away.clone());
        let serving = async move {
            let connection = match timeout(HANDSHAKE_TIMEOUT, incoming.into_future()).await {
                Ok(Ok(connection)) => connection,
                Ok(Err(error)) => {
                    turned_away.handshakes.increment();
                    tracing::debug!(%remote, %error, "handshake failed");
                    return;
                }
                Err(_elapsed) => {
                    turned_away.handshakes.increment();
                    return;
                }
            };
            handle(role_of(&connection), connection).await;
        };
        tasks.spawn(serving.in_current_span());
    }
}

/// What serving a connection takes from the member.
#[derive(Debug, Clone)]
pub(crate) struct Serving {
    /// Where streams and exchanges run.
    pub(crate) tasks: Tasks,
    /// Where single requests are answered.
    pub(crate) answering: Tasks,
    /// How full the queues ever were.
    pub(crate) queues: Arc<Queues>,
    /// Memory for clients' requests.
    pub(crate) room: Room,
    /// When it is called nothing more is read; answers are still written.
    pub(crate) closing: CancellationToken,
    /// When it is called requests are dropped without an answer.
    pub(crate) stop: CancellationToken,
    /// Counts the streams that have not said goodbye.
    pub(crate) streams: Tasks,
    /// Where connections are counted that are closed for what they carried.
    pub(crate) turned_away: Arc<TurnedAway>,
}

/// Serves the streams of one connection until it closes.
pub(crate) async fn serve_connection<S: Service>(
    service: Arc<S>,
    role: Role,
    connection: quinn::Connection,
    serving: Serving,
) {
    while let Ok((send, recv)) = connection.accept_bi().await {
        let (writer, writing) = frame_writer(send);
        let reader = FrameReader::new(recv);
        let (service, serving, connection) = (service.clone(), serving.clone(), connection.clone());
        let tasks = serving.tasks.clone();
        let stream = serve_stream(service, role, connection, reader, writer, serving);
        tasks.spawn(stream.in_current_span());
        tasks.spawn(writing.in_current_span());
    }
}

/// Serves one stream until it ends, or the member closes.
async fn serve_stream<S: Service>(
    service: Arc<S>,
    role: Role,
    connection: quinn::Connection,
    mut reader: FrameReader,
    writer: FrameSender,
    serving: Serving,
) {
    let places = Arc::new(Semaphore::new(REQUESTS_PER_STREAM_MAX));
    let (queues, turned_away, _open) =
        (serving.queues.clone(), serving.turned_away.clone(), serving.streams.token());
    let answer_bytes = AtomicUsize::new(0);
    let line = Arc::new(Line { connection, frames: writer, queues, turned_away, answer_bytes });
    let taken = tokio::select! {
        biased;
        () = serving.closing.cancelled() => None,
        taken = take_requests(&service, role, &mut reader, &line, &places, &serving) => Some(taken),
    };
    match taken {
        Some(Some(opening)) => {
            let exchange = service.exchange(role, opening, reader, line.frames.clone());
            if serving.closing.run_until_cancelled(exchange).await == Some(None) {
                line.refuse();
            }
        }
        Some(None) => {}
        None => say_goodbye(reader, &line, &places, &serving.stop).await,
    }
}

/// Once all that was taken is answered, tells the caller that it may ask another for the rest, and waits until it hangs up.
async fn say_goodbye(mut reader: FrameReader, line: &Line, places: &Semaphore, stop: &CancellationToken) {
    let all = REQUESTS_PER_STREAM_MAX.try_into().expect("they are a few hundred");
    stop.run_until_cancelled(places.acquire_many(all)).await;
    if !stop.is_cancelled() && line.frames.push_bytes(GOODBYE, &[]).is_ok() {
        timeout(GOODBYE_TIMEOUT, async { while let Ok(Some(_)) = reader.next().await {} }).await.ok();
    }
}

/// Takes the requests of one stream in hand, those that arrived together without a pause: what they cause is written together as well.
/// Returns at the stream's end, or with the opening of an exchange.
async fn take_requests<S: Service>(
    service: &Arc<S>,
    role: Role,
    reader: &mut FrameReader,
    line: &Arc<Line>,
    places: &Arc<Semaphore>,
    Serving { answering, room, .. }: &Serving,
) -> Option<Bytes> {
    let mut next = next_frame(reader, line).await?;
    if next.call == OPENING_CALL {
        return Some(next.body);
    }
    // Since when the requests of this stream have found no memory.
    let mut starved_since = None;
    let mut together = Vec::new();
    loop {
        let most = places.available_permits().clamp(1, TOGETHER_MAX);
        // What is wrong with a frame is told when it is the next.
        together.extend(once(next).chain(from_fn(|| reader.arrived().ok()?)).take(most));
        let frames = together.drain(..);
        let taken = places.clone().acquire_many_owned(frames.len().try_into().ok()?).await.ok()?;
        line.queues.requests.note(REQUESTS_PER_STREAM_MAX - places.available_permits());
        let replies = Replies::new(line, taken, answering);
        match role {
            // What members ask is part of some client's request: if it waited for memory, all might wait for each other.
            Role::Member => service.take_from_member(frames, replies).await?,
            Role::Client => take_from_client(service, frames, replies, room, &mut starved_since).await?,
        }
        next = next_frame(reader, line).await?;
    }
}

/// `None` at the stream's end.
async fn next_frame(reader: &mut FrameReader, line: &Line) -> Option<Frame> {
    let ended = |error: &FrameError| {
        tracing::debug!(remote = %line.connection.remote_address(), %error, "stream ended");
        if matches!(error, FrameError::TooLong(_)) {
            line.refuse();
        }
    };
    reader.next().await.inspect_err(ended).ok()?
}

/// Takes a client's requests in hand, each once there is memory for it; `None` if one of them is none.
async fn take_from_client<S: Service>(
    service: &Arc<S>,
    frames: Drain<'_, Frame>,
    mut replies: Replies<'_>,
    room: &Room,
    starved_since: &mut Option<Instant>,
) -> Option<()> {
    for Frame { call, body } in frames {
        replies.room().await;
        let bytes = COPIES * body.len().max(replies.line.answer_bytes.load(Ordering::Relaxed));
        let request = replies.decode(body)?;
        // Those behind one that waited have waited as long.
        let left =
            || patience(&request).saturating_sub(starved_since.get_or_insert_with(Instant::now).elapsed());
        let memory = room.take(bytes, left).await.inspect(|_| *starved_since = None);
        let reply = replies.later(call, memory);
        if starved_since.is_some() {
            replies.line.turned_away.requests.increment();
            service.refuse_for_memory(reply);
        } else {
            service.take_from_client(request, reply);
        }
    }
    Some(())
}

/// How long a client's request may wait for memory, so that a refusal comes well before its deadline.
fn patience(request: &Request) -> Duration {
    let timeout_ms = match request {
        Request::Get { options, .. } | Request::Put { options, .. } => options.timeout_ms,
        Request::Register(request) => request.timeout_ms,
        _ => u32::MAX,
    };
    PATIENCE.min(Duration::from_millis(timeout_ms.into()) / 2)
}
