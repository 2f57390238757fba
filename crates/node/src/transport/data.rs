//! Requests to other members: connections opened on demand and reused, a few long-lived framed streams on each.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::credential::{DialError, certificate_rejection};
use chinwag_protocol::frame::{
    CallError, Caller, Frame, FrameReader, FrameSender, ResponseListener, frame_writer,
};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use tracing::Instrument;

use crate::context::TaskGroup;
use crate::counters::QueueHighWaterMarks;
use crate::transport::endpoint::Endpoint;
use crate::transport::serve::OPENING_CALL;

/// Framed streams per connection. Several, so that one lost packet does not hold up every request.
const STREAMS: usize = 4;
/// A member gets this long for a handshake; dialling a closed port would otherwise take 30 s to fail.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// A member that cannot be connected to in this time is in doubt: others are asked in its place until it can be.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// After a dial failed, requests fail at once for this long instead of queueing behind new dials.
const REDIAL_PAUSE: Duration = Duration::from_millis(200);

/// A request to a member got no answer.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum PeerConnectionError {
    /// It never left: nothing happened there.
    #[error("cannot reach {address}: {reason}")]
    NotSent { address: SocketAddr, reason: String },
    /// One side refused the other's certificate: nothing happened, and trying again will not help.
    #[error("{address}: {reason}")]
    Rejected { address: SocketAddr, reason: String },
    /// It left and no answer came: it may have been carried out.
    #[error("{address} did not answer: {reason}")]
    NoResponse { address: SocketAddr, reason: String },
}

/// Is told what came of requests that no task waits for.
pub(crate) trait RawResponseHandler: std::fmt::Debug + Send + Sync {
    /// The answer to the request with this tag, or why there is none.
    fn on_response(&self, tag: u64, result: Result<Bytes, PeerConnectionError>);
}

/// One connection's part in that: it knows who was asked.
#[derive(Debug)]
struct ConnectionHandler {
    address: SocketAddr,
    connection: quinn::Connection,
    handler: Arc<dyn RawResponseHandler>,
}

impl ResponseListener for ConnectionHandler {
    fn on_response(&self, tag: u64, result: Result<Bytes, CallError>) {
        self.handler.on_response(
            tag,
            result.map_err(|error| from_call_error(self.address, &self.connection, &error)),
        );
    }
}

/// All connections to other members, by their address.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionPool {
    endpoint: Endpoint,
    tasks: TaskGroup,
    queues: Arc<QueueHighWaterMarks>,
    peers: Arc<Mutex<BTreeMap<SocketAddr, Arc<PeerConnection>>>>,
    handler: Arc<OnceLock<Arc<dyn RawResponseHandler>>>,
}

/// One member's connection: the lock is held while dialling, so that many requests share one handshake.
#[derive(Debug, Default)]
struct PeerConnection {
    state: tokio::sync::Mutex<ConnectionState>,
    /// Since when it has been dialled in vain.
    failing_since: Mutex<Option<Instant>>,
}

#[derive(Debug, Default)]
enum ConnectionState {
    #[default]
    Closed,
    Open(OpenConnection),
    Failed {
        at: Instant,
        error: DialError,
    },
}

#[derive(Debug)]
struct OpenConnection {
    connection: quinn::Connection,
    callers: Vec<Caller>,
    /// The one that was handed the last request.
    current: usize,
}

impl PeerConnection {
    /// Whether it has been dialled in vain for longer than anybody should wait for it.
    fn is_failing(&self) -> bool {
        self.failing_since.lock().is_some_and(|since| since.elapsed() >= CONNECT_TIMEOUT)
    }
}

impl ConnectionState {
    fn just_failed(&self) -> bool {
        matches!(self, Self::Failed { at, .. } if at.elapsed() < REDIAL_PAUSE)
    }
}

impl OpenConnection {
    /// Whether the last request still waits to be written. The next one then joins it: requests that are made together travel together.
    fn is_batching(&self) -> bool {
        self.callers[self.current].queued() > 0
    }

    /// The stream whose turn it is.
    fn next(&mut self) -> &Caller {
        if !self.is_batching() {
            self.current = (self.current + 1) % self.callers.len();
        }
        &self.callers[self.current]
    }

    /// That and the connection, for who waits.
    fn handles(&mut self) -> (quinn::Connection, Caller) {
        (self.connection.clone(), self.next().clone())
    }

    fn is_usable(&self) -> bool {
        // Asking QUIC takes its lock, so it is asked once for requests that travel together.
        let is_open = self.is_batching() || self.connection.close_reason().is_none();
        is_open && !self.callers.iter().any(Caller::is_closed)
    }
}

impl ConnectionPool {
    pub(crate) fn new(endpoint: Endpoint, tasks: TaskGroup, queues: Arc<QueueHighWaterMarks>) -> Self {
        Self { endpoint, tasks, queues, peers: Arc::default(), handler: Arc::default() }
    }

    /// Names who [asks](Self::send); once, before anybody does.
    pub(crate) fn set_handler(&self, handler: Arc<dyn RawResponseHandler>) {
        self.handler.set(handler).expect("a member has one asker");
    }

    /// Sends a request to the member at `address`, dialling it if need be. The asker is told what came of it, or nothing if
    /// that takes longer than `deadline`.
    pub(crate) fn send(&self, address: SocketAddr, tag: u64, deadline: Instant, body: &Bytes) {
        let enqueue = |open: &mut OpenConnection| {
            let caller = open.next();
            caller.send_tagged(tag, deadline, body).map(|()| caller.queued())
        };
        if let Some(Ok(queued)) = self.if_open(address, enqueue) {
            self.queues.request_frames.record(queued);
            return;
        }
        let (pool, body) = (self.clone(), body.clone());
        let sending = async move {
            let sent = match pool.open(address).await {
                Ok((connection, caller)) => {
                    let sent = caller.send_tagged(tag, deadline, &body);
                    sent.map_err(|error| from_call_error(address, &connection, &error))
                }
                Err(error) => Err(error),
            };
            if let (Err(error), Some(handler)) = (sent, pool.handler.get()) {
                handler.on_response(tag, Err(error));
            }
        };
        self.tasks.spawn(sending.in_current_span());
    }

    /// Uses the open connection to `address`, if there is one.
    fn if_open<T>(&self, address: SocketAddr, using: impl FnOnce(&mut OpenConnection) -> T) -> Option<T> {
        let peers = self.peers.lock();
        match &mut *peers.get(&address)?.state.try_lock().ok()? {
            ConnectionState::Open(open) if open.is_usable() => Some(using(open)),
            ConnectionState::Open(_) | ConnectionState::Closed | ConnectionState::Failed { .. } => None,
        }
    }

    /// Sees to it that there is a connection to the member at `address`. What fails so has sent nothing.
    pub(crate) async fn ready(&self, address: SocketAddr) -> Result<(), PeerConnectionError> {
        self.open(address).await.map(drop)
    }

    /// Whether the member at `address` has not been reached for a while, though it was tried. It is tried again in the
    /// background whenever somebody asks this, so that the doubt ends soon after its reason.
    pub(crate) fn is_failing(&self, address: SocketAddr) -> bool {
        let Some(peer) = self.peers.lock().get(&address).filter(|it| it.is_failing()).cloned() else {
            return false;
        };
        // Whoever holds the lock is dialling.
        if peer.state.try_lock().is_ok_and(|state| !state.just_failed()) {
            let pool = self.clone();
            let dialling = async move { drop(pool.open_or_dial(address, &peer).await) };
            self.tasks.spawn(dialling.in_current_span());
        }
        true
    }

    /// Takes in that the member at `address` has just been met. A dial that began before it was there may take long, as what
    /// a closed port was sent is repeated ever more rarely: the next request dials anew.
    pub(crate) fn reset_failures(&self, address: SocketAddr) {
        let mut peers = self.peers.lock();
        if peers.get(&address).is_some_and(|peer| peer.is_failing()) {
            peers.remove(&address);
        }
    }

    /// Sends a request to the member at `address` and waits for its answer, as long as the connection lives.
    pub(crate) async fn call(
        &self,
        address: SocketAddr,
        request: &(impl Serialize + Sync),
    ) -> Result<Bytes, PeerConnectionError> {
        let (connection, caller) = self.open(address).await?;
        self.queues.request_frames.record(caller.queued() + 1);
        caller.request(request).await.map_err(|error| from_call_error(address, &connection, &error))
    }

    /// Opens a stream of its own to the member at `address`, for an exchange.
    pub(crate) async fn open_exchange(
        &self,
        address: SocketAddr,
        opening: Bytes,
    ) -> Result<(FrameReader, FrameSender), PeerConnectionError> {
        let not_sent = |reason: String| PeerConnectionError::NotSent { address, reason };
        let (connection, _) = self.open(address).await?;
        let (send, recv) = connection.open_bi().await.map_err(|error| not_sent(error.to_string()))?;
        let (writer, writing) = frame_writer(send);
        self.tasks.spawn(writing.in_current_span());
        let frame = Frame { call: OPENING_CALL, body: opening };
        writer.send(frame).await.map_err(|closed| not_sent(closed.to_string()))?;
        Ok((FrameReader::new(recv), writer))
    }

    /// Closes the connection to `address`: the member there is down, or a newer one has taken its place.
    pub(crate) fn disconnect(&self, address: SocketAddr) {
        let peer = self.peers.lock().remove(&address);
        // A link that is being dialled right now ends by its own timeout.
        if let Some(peer) = peer
            && let Ok(mut state) = peer.state.try_lock()
            && let ConnectionState::Open(open) = std::mem::take(&mut *state)
        {
            open.connection.close(0u32.into(), b"gone");
        }
    }

    /// The connection to `address`, dialled if there is none, and the stream whose turn it is. A dial goes on when the
    /// caller gives up: the next one finds it done.
    async fn open(&self, address: SocketAddr) -> Result<(quinn::Connection, Caller), PeerConnectionError> {
        if let Some(opened) = self.if_open(address, OpenConnection::handles) {
            return Ok(opened);
        }
        let peer = self.peers.lock().entry(address).or_default().clone();
        let pool = self.clone();
        let (sender, opened) = oneshot::channel();
        // The caller may have given up.
        let opening = async move { drop(sender.send(pool.open_or_dial(address, &peer).await)) };
        self.tasks.spawn(opening.in_current_span());
        match opened.await {
            Ok(opened) => opened,
            Err(_ended) => {
                Err(PeerConnectionError::NotSent { address, reason: "the member is stopping".to_owned() })
            }
        }
    }

    async fn open_or_dial(
        &self,
        address: SocketAddr,
        peer: &PeerConnection,
    ) -> Result<(quinn::Connection, Caller), PeerConnectionError> {
        let mut state = peer.state.lock().await;
        match &*state {
            ConnectionState::Open(open) if open.is_usable() => {}
            ConnectionState::Failed { at, error } if at.elapsed() < REDIAL_PAUSE => {
                return Err(from_dial_error(address, error));
            }
            ConnectionState::Open(_) | ConnectionState::Failed { .. } | ConnectionState::Closed => {
                peer.failing_since.lock().get_or_insert_with(Instant::now);
                *state = match self.dial(address).await {
                    Ok(open) => {
                        *peer.failing_since.lock() = None;
                        ConnectionState::Open(open)
                    }
                    Err(error) => ConnectionState::Failed { at: Instant::now(), error },
                };
            }
        }
        match &mut *state {
            ConnectionState::Open(open) => Ok(open.handles()),
            ConnectionState::Failed { error, .. } => Err(from_dial_error(address, error)),
            ConnectionState::Closed => unreachable!("a dial opens the link or fails"),
        }
    }

    async fn dial(&self, address: SocketAddr) -> Result<OpenConnection, DialError> {
        let connection = match timeout(DIAL_TIMEOUT, self.endpoint.dial(address)).await {
            Ok(connection) => connection?,
            Err(_elapsed) => {
                return Err(DialError::Failed(format!("no answer within {} s", DIAL_TIMEOUT.as_secs())));
            }
        };
        let handler = self.handler.get().cloned();
        let connection_handler =
            |handler| ConnectionHandler { address, connection: connection.clone(), handler };
        let listener =
            handler.map(|handler| Arc::new(connection_handler(handler)) as Arc<dyn ResponseListener>);
        let mut callers = Vec::with_capacity(STREAMS);
        for _ in 0..STREAMS {
            let (send, recv) = connection.open_bi().await?;
            let (caller, driver) = Caller::new(connection.clone(), send, recv, listener.clone());
            self.tasks.spawn(driver.in_current_span());
            callers.push(caller);
        }
        Ok(OpenConnection { connection, callers, current: 0 })
    }
}

fn from_dial_error(address: SocketAddr, error: &DialError) -> PeerConnectionError {
    let reason = error.to_string();
    match error {
        DialError::Failed(_) => PeerConnectionError::NotSent { address, reason },
        DialError::Rejected(..) => PeerConnectionError::Rejected { address, reason },
    }
}

/// Why a request that was handed to a connection has no answer.
fn from_call_error(
    address: SocketAddr,
    connection: &quinn::Connection,
    error: &CallError,
) -> PeerConnectionError {
    if let Some(rejection) = certificate_rejection(connection) {
        return from_dial_error(address, &rejection);
    }
    let reason = error.to_string();
    match error {
        CallError::NotSent | CallError::Busy | CallError::TooLong => {
            PeerConnectionError::NotSent { address, reason }
        }
        CallError::Lost => PeerConnectionError::NoResponse { address, reason },
    }
}
