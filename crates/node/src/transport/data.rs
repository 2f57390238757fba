//! The connection pool for requests to peers. Connections are opened on demand and reused, and each has a few
//! long-lived framed streams.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::frame::{
    CallError, Caller, Frame, FrameReader, FrameSender, ResponseListener, SMALL_BYTES_MAX, framed,
};
use chinwag_protocol::socket::canonical;
use chinwag_protocol::tls::{DialError, HandshakeMismatch, certificate_rejection};
use chinwag_protocol::{PeerCluster, codec, protocol_level};
use chinwag_topology::ClusterVersion;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use tracing::Instrument;

use crate::context::TaskGroup;
use crate::counters::QueueHighWaterMarks;
use crate::previous_release::CallConverter;
use crate::transport::endpoint::Endpoint;
use crate::transport::live_peers::LivePeers;
use crate::transport::serve::OPENING_CALL;

/// The number of streams for small requests per connection. With several, one lost packet does not block every request.
const STREAMS: usize = 4;
/// The handshake timeout. Without it, dialling a closed port would take 30 s to fail.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// A peer counts as failing once attempts to connect have been unsuccessful for this long. Other nodes are
/// used in its place until a connection succeeds.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// After a failed dial, requests fail immediately for this long instead of queueing behind new dials.
const REDIAL_PAUSE: Duration = Duration::from_millis(200);

/// After a handshake, requests wait this long for the membership protocol to find a live member at the address.
const ACCEPTANCE_TIMEOUT: Duration = Duration::from_secs(2);

/// A transfer fails after this long without progress. The peer may have to wait for its background budget.
const STALL_TIMEOUT: Duration = Duration::from_secs(8);

/// The purpose of a call, which determines its stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallKind {
    /// A call with a deadline.
    Request,
    /// A call with a deadline and a large request. QUIC serves streams in turn, so these calls delay no small request.
    LargeRequest,
    /// A call of any size, which fails only if it stalls. Transfers have their own stream, so they delay no request.
    Transfer,
    /// A call that compares two clusters. No other call is sent to a node of another cluster.
    Identification,
    /// A call that a node needs in order to become a member. It may be sent to a node that is not known to be live.
    Introduction,
}

impl CallKind {
    /// Returns true if the call may only be sent to one of the [`LivePeers`].
    const fn needs_live_peer(self) -> bool {
        !matches!(self, Self::Identification | Self::Introduction)
    }

    /// Returns the kind of a call whose encoded request is `body`.
    const fn with_body(self, body: &Bytes) -> Self {
        if matches!(self, Self::Request) && body.len() > SMALL_BYTES_MAX { Self::LargeRequest } else { self }
    }
}

/// A request to a peer that received no response.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum PeerConnectionError {
    /// The request was not sent, so it had no effect.
    #[error("cannot reach {address}: {reason}")]
    NotSent { address: SocketAddr, reason: String },
    /// One side rejected the other's certificate, or the request is too long. The request had no effect, and a retry
    /// will not help.
    #[error("{address}: {reason}")]
    Rejected { address: SocketAddr, reason: String },
    /// The request was sent but no response arrived. The peer may have executed it.
    #[error("{address} did not respond: {reason}")]
    NoResponse { address: SocketAddr, reason: String },
}

/// Receives the undecoded responses to requests that no task awaits.
pub(crate) trait RawResponseHandler: std::fmt::Debug + Send + Sync {
    /// Handles the response to the request that was sent with `tag`, or its failure.
    fn on_response(&self, tag: u64, result: Result<Bytes, PeerConnectionError>);
}

/// Passes one connection's responses to the pool's handler, and adds the peer's address to errors.
#[derive(Debug)]
struct ConnectionHandler {
    address: SocketAddr,
    connection: quinn::Connection,
    converter: CallConverter,
    handler: Arc<dyn RawResponseHandler>,
}

impl ResponseListener for ConnectionHandler {
    fn on_response(&self, tag: u64, result: Result<Bytes, CallError>) {
        let result = result.map_err(|error| from_call_error(self.address, &self.connection, &error));
        self.handler.on_response(tag, result.map(|body| self.converter.response(body)));
    }
}

/// Handles to an open connection, and to one of its streams.
#[derive(Debug)]
pub(crate) struct PeerStream {
    pub(crate) connection: quinn::Connection,
    pub(crate) caller: Caller,
    converter: CallConverter,
}

/// The connections to all peers, by address.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionPool {
    pub(crate) live_peers: Arc<LivePeers>,
    endpoint: Endpoint,
    tasks: TaskGroup,
    queues: Arc<QueueHighWaterMarks>,
    peers: Arc<Mutex<BTreeMap<SocketAddr, Arc<PeerConnection>>>>,
    handler: Arc<OnceLock<Arc<dyn RawResponseHandler>>>,
    /// The protocol level of the last connection to each address.
    levels: Arc<Mutex<BTreeMap<SocketAddr, u16>>>,
}

/// The connection to one peer. The state's lock is held while dialling, so that concurrent requests share one
/// handshake.
#[derive(Debug, Default)]
struct PeerConnection {
    state: tokio::sync::Mutex<ConnectionState>,
    /// The start of the current series of unsuccessful dials.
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
    large_requests: Caller,
    transfers: Caller,
    cluster: PeerCluster,
    converter: CallConverter,
    opened_at: Instant,
    /// The index of the stream that carried the last request.
    current: usize,
}

impl PeerConnection {
    /// Returns true if dials have been unsuccessful for at least `CONNECT_TIMEOUT`.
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
    /// Returns true if the last request has not been written yet. The next request then uses the same stream,
    /// so that both are sent in one batch.
    fn is_batching(&self) -> bool {
        self.callers[self.current].queued() > 0
    }

    /// Returns the stream for the next call of `kind`. Requests use their streams in round-robin order.
    fn next(&mut self, kind: CallKind) -> Result<&Caller, PeerConnectionError> {
        if self.cluster == PeerCluster::Other && kind != CallKind::Identification {
            return Err(PeerConnectionError::NotSent {
                address: canonical(self.connection.remote_address()),
                reason: "the node at this address belongs to another cluster".to_owned(),
            });
        }
        match kind {
            CallKind::Transfer => return Ok(&self.transfers),
            CallKind::LargeRequest => return Ok(&self.large_requests),
            CallKind::Request | CallKind::Identification | CallKind::Introduction => {}
        }
        if !self.is_batching() {
            self.current = (self.current + 1) % self.callers.len();
        }
        Ok(&self.callers[self.current])
    }

    /// Returns handles to the connection and to the stream for the next call of `kind`.
    fn handles(&mut self, kind: CallKind) -> Result<PeerStream, PeerConnectionError> {
        let caller = self.next(kind)?.clone();
        Ok(PeerStream { connection: self.connection.clone(), caller, converter: self.converter })
    }

    fn is_usable(&self) -> bool {
        // Querying the connection takes QUIC's lock, so do it only once per batch.
        let is_open = self.is_batching() || self.connection.close_reason().is_none();
        is_open && !self.all_callers().any(Caller::is_closed)
    }

    fn all_callers(&self) -> impl Iterator<Item = &Caller> {
        self.callers.iter().chain([&self.large_requests, &self.transfers])
    }
}

impl ConnectionPool {
    pub(crate) fn new(endpoint: Endpoint, tasks: TaskGroup, queues: Arc<QueueHighWaterMarks>) -> Self {
        Self {
            live_peers: Arc::default(),
            endpoint,
            tasks,
            queues,
            peers: Arc::default(),
            handler: Arc::default(),
            levels: Arc::default(),
        }
    }

    /// Sets the handler for responses to [`ConnectionPool::send`]. Must be called once, before the first such
    /// request.
    pub(crate) fn set_handler(&self, handler: Arc<dyn RawResponseHandler>) {
        self.handler.set(handler).expect("the response handler is set only once");
    }

    /// Sends a request to the peer at `address` without waiting, and dials the peer if necessary. The handler
    /// receives the result, unless it arrives after `deadline`.
    pub(crate) fn send(
        &self,
        address: SocketAddr,
        kind: CallKind,
        tag: u64,
        deadline: Instant,
        body: &Bytes,
    ) {
        let kind = kind.with_body(body);
        let enqueue = |open: &mut OpenConnection| {
            let body = open.converter.request(body)?;
            let caller = open.next(kind).ok()?;
            caller.send_tagged(tag, deadline, &body).ok().map(|()| caller.queued())
        };
        if self.live_peers.contains(address)
            && let Some(Some(queued)) = self.if_open(address, enqueue)
        {
            self.queues.request_frames.record(queued);
            return;
        }
        let pool = self.clone();
        let body = body.clone();
        let sending = async move {
            let sent = match pool.open(address, kind).await {
                Ok(_) if Instant::now() >= deadline => return,
                Ok(PeerStream { connection, caller, converter }) => {
                    converter.request(&body).ok_or_else(|| needs_upgrade(address)).and_then(|body| {
                        let sent = caller.send_tagged(tag, deadline, &body);
                        sent.map_err(|error| from_call_error(address, &connection, &error))
                    })
                }
                Err(error) => Err(error),
            };
            if let (Err(error), Some(handler)) = (sent, pool.handler.get()) {
                handler.on_response(tag, Err(error));
            }
        };
        self.tasks.spawn(sending.in_current_span());
    }

    /// Drops the unsent bytes of the request that was [sent](Self::send) with `tag`.
    pub(crate) fn abandon(&self, address: SocketAddr, tag: u64) {
        self.if_open(address, |open| open.all_callers().for_each(|caller| caller.abandon_tagged(tag)));
    }

    /// Calls `using` with the open connection to `address`, if there is one.
    fn if_open<T>(&self, address: SocketAddr, using: impl FnOnce(&mut OpenConnection) -> T) -> Option<T> {
        let peers = self.peers.lock();
        match &mut *peers.get(&address)?.state.try_lock().ok()? {
            ConnectionState::Open(open) if open.is_usable() => Some(using(open)),
            ConnectionState::Open(_) | ConnectionState::Closed | ConnectionState::Failed { .. } => None,
        }
    }

    /// Returns true if a request to `address` needs no handshake.
    pub(crate) fn is_open(&self, address: SocketAddr) -> bool {
        self.if_open(address, |_| ()).is_some()
    }

    /// Returns QUIC's estimate of the round-trip time to `address`, or `None` if no connection is open.
    pub(crate) fn round_trip(&self, address: SocketAddr) -> Option<Duration> {
        self.if_open(address, |open| open.connection.rtt())
    }

    /// Returns the protocol level of the last connection to `address`, or `None` if there has been no connection.
    pub(crate) fn level(&self, address: SocketAddr) -> Option<u16> {
        self.levels.lock().get(&address).copied()
    }

    /// Returns the cause if a handshake with `address` was rejected recently.
    pub(crate) fn mismatch_at(&self, address: SocketAddr) -> Option<HandshakeMismatch> {
        self.endpoint.mismatches.at(address)
    }

    /// Ensures that there is a connection to the peer at `address`. No request has been sent if this fails.
    pub(crate) async fn ready(&self, address: SocketAddr) -> Result<(), PeerConnectionError> {
        self.open(address, CallKind::Request).await.map(drop)
    }

    /// Returns the cluster of the node at `address`, as far as an open connection shows it.
    pub(crate) fn cluster_at(&self, address: SocketAddr) -> PeerCluster {
        self.if_open(address, |open| open.cluster).unwrap_or(PeerCluster::Unknown)
    }

    /// Records the cluster of the node at `address`, for as long as the current connection is open.
    pub(crate) fn set_cluster_at(&self, address: SocketAddr, cluster: PeerCluster) {
        self.if_open(address, |open| open.cluster = cluster);
    }

    /// Returns true if attempts to connect to `address` have been failing for a while. Each such call starts
    /// another attempt in the background, so that the condition clears soon after the peer recovers.
    pub(crate) fn is_failing(&self, address: SocketAddr) -> bool {
        let Some(peer) = self.peers.lock().get(&address).filter(|it| it.is_failing()).cloned() else {
            return false;
        };
        // If the lock is held, a dial is already in progress.
        if peer.state.try_lock().is_ok_and(|state| !state.just_failed()) {
            let pool = self.clone();
            let dialling = async move { drop(pool.open_or_dial(address, CallKind::Request, &peer).await) };
            self.tasks.spawn(dialling.in_current_span());
        }
        true
    }

    /// Forgets the failed dials to `address` after the peer has been seen alive, so that the next request
    /// dials again. An earlier dial could take long to succeed, because its retransmissions back off
    /// exponentially.
    pub(crate) fn reset_failures(&self, address: SocketAddr) {
        let mut peers = self.peers.lock();
        if peers.get(&address).is_some_and(|peer| peer.is_failing()) {
            peers.remove(&address);
        }
    }

    /// Sends a request to the peer at `address` and waits for the response, as long as the connection lives.
    pub(crate) async fn call(
        &self,
        address: SocketAddr,
        kind: CallKind,
        request: &(impl Serialize + Sync),
    ) -> Result<Bytes, PeerConnectionError> {
        let body = codec::encode(request);
        let PeerStream { connection, caller, converter } = self.open(address, kind.with_body(&body)).await?;
        let body = converter.request(&body).ok_or_else(|| needs_upgrade(address))?;
        self.queues.request_frames.record(caller.queued() + 1);
        let response = caller.call(&body).await.map(|body| converter.response(body));
        response.map_err(|error| {
            if let Some(rejection) = certificate_rejection(&connection) {
                self.endpoint.mismatches.record(address, &rejection);
            }
            from_call_error(address, &connection, &error)
        })
    }

    /// Opens a dedicated stream to the peer at `address` for an anti-entropy exchange.
    pub(crate) async fn open_exchange(
        &self,
        address: SocketAddr,
        opening: Bytes,
    ) -> Result<(FrameReader, FrameSender), PeerConnectionError> {
        let not_sent = |reason: String| PeerConnectionError::NotSent { address, reason };
        let PeerStream { connection, .. } = self.open(address, CallKind::Transfer).await?;
        let (send, recv) = connection.open_bi().await.map_err(|error| not_sent(error.to_string()))?;
        let tap = self.endpoint.message_tap.as_ref().map(|tap| tap.on_stream(&connection, send.id()));
        let (reader, writer, writing) = framed(&connection, send, recv, tap);
        self.tasks.spawn(writing.in_current_span());
        let frame = Frame { call: OPENING_CALL, body: opening };
        writer.send(frame).await.map_err(|closed| not_sent(closed.to_string()))?;
        Ok((reader, writer))
    }

    /// Closes the connection to `address` because the peer is down or has restarted.
    pub(crate) fn disconnect(&self, address: SocketAddr) {
        let peer = self.peers.lock().remove(&address);
        // A dial in progress ends by its own timeout.
        if let Some(peer) = peer
            && let Ok(mut state) = peer.state.try_lock()
            && let ConnectionState::Open(open) = std::mem::take(&mut *state)
        {
            open.connection.close(0u32.into(), b"gone");
        }
    }

    /// Returns the connection to `address` and the stream for the next call of `kind`, once such a call may be sent.
    pub(crate) async fn open(
        &self,
        address: SocketAddr,
        kind: CallKind,
    ) -> Result<PeerStream, PeerConnectionError> {
        let opened = self.connect(address, kind).await?;
        if kind.needs_live_peer() && !self.live_peers.contains(address) {
            let opened_at = self.if_open(address, |open| open.opened_at).unwrap_or_else(Instant::now);
            if !self.live_peers.wait_for(address, opened_at + ACCEPTANCE_TIMEOUT).await {
                let reason = "no live member that has accepted this node is known at this address".to_owned();
                return Err(PeerConnectionError::NotSent { address, reason });
            }
            // The connection is closed if the member has restarted.
            return self.connect(address, kind).await;
        }
        Ok(opened)
    }

    /// Returns the connection to `address` and the stream for the next request, and dials if necessary. The
    /// dial continues if the caller is cancelled, so that the next caller finds it finished.
    async fn connect(&self, address: SocketAddr, kind: CallKind) -> Result<PeerStream, PeerConnectionError> {
        if let Some(opened) = self.if_open(address, |open| open.handles(kind)) {
            return opened;
        }
        let peer = self.peers.lock().entry(address).or_default().clone();
        let pool = self.clone();
        let (sender, opened) = oneshot::channel();
        // The caller may have been cancelled.
        let opening = async move { drop(sender.send(pool.open_or_dial(address, kind, &peer).await)) };
        self.tasks.spawn(opening.in_current_span());
        match opened.await {
            Ok(opened) => opened,
            Err(_ended) => {
                Err(PeerConnectionError::NotSent { address, reason: "the node is shutting down".to_owned() })
            }
        }
    }

    async fn open_or_dial(
        &self,
        address: SocketAddr,
        kind: CallKind,
        peer: &PeerConnection,
    ) -> Result<PeerStream, PeerConnectionError> {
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
                    Err(error) => {
                        self.endpoint.mismatches.record(address, &error);
                        ConnectionState::Failed { at: Instant::now(), error }
                    }
                };
            }
        }
        match &mut *state {
            ConnectionState::Open(open) => open.handles(kind),
            ConnectionState::Failed { error, .. } => Err(from_dial_error(address, error)),
            ConnectionState::Closed => unreachable!("a connection attempt either succeeds or fails"),
        }
    }

    async fn dial(&self, address: SocketAddr) -> Result<OpenConnection, DialError> {
        let connection = match timeout(DIAL_TIMEOUT, self.endpoint.dial(address)).await {
            Ok(connection) => connection?,
            Err(_elapsed) => {
                return Err(DialError::Failed(format!(
                    "connection timed out after {} s",
                    DIAL_TIMEOUT.as_secs()
                )));
            }
        };
        self.levels.lock().extend(protocol_level(&connection).map(|level| (address, level)));
        let handler = self.handler.get().cloned();
        let converter = CallConverter::of(&connection);
        let connection_handler =
            |handler| ConnectionHandler { address, connection: connection.clone(), converter, handler };
        let listener =
            handler.map(|handler| Arc::new(connection_handler(handler)) as Arc<dyn ResponseListener>);
        let mut callers = Vec::new();
        for _ in 0..STREAMS + 2 {
            let (send, recv) = connection.open_bi().await?;
            let tap = self.endpoint.message_tap.as_ref().map(|tap| tap.on_stream(&connection, send.id()));
            let (caller, driver) = Caller::with_tap(connection.clone(), send, recv, listener.clone(), tap);
            self.tasks.spawn(driver.in_current_span());
            callers.push(caller);
        }
        let transfers = callers.remove(STREAMS).with_stall_timeout(STALL_TIMEOUT);
        Ok(OpenConnection {
            cluster: PeerCluster::of(&connection),
            converter,
            opened_at: Instant::now(),
            connection,
            large_requests: callers.remove(STREAMS),
            callers,
            transfers,
            current: 0,
        })
    }
}

fn needs_upgrade(address: SocketAddr) -> PeerConnectionError {
    let reason = format!("the node must be upgraded to release {}", ClusterVersion::NEWEST);
    PeerConnectionError::Rejected { address, reason }
}

fn from_dial_error(address: SocketAddr, error: &DialError) -> PeerConnectionError {
    let reason = error.to_string();
    match error {
        DialError::Failed(_) => PeerConnectionError::NotSent { address, reason },
        DialError::Rejected(..) | DialError::Denied(_) => PeerConnectionError::Rejected { address, reason },
    }
}

/// Classifies the failure of a request that was passed to a connection.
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
        CallError::TooLong => PeerConnectionError::Rejected { address, reason },
        CallError::NotSent | CallError::Busy => PeerConnectionError::NotSent { address, reason },
        CallError::Lost | CallError::Stalled => PeerConnectionError::NoResponse { address, reason },
    }
}
