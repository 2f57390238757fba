//! Requests to other members: connections opened on demand and reused, a few long-lived framed streams on each.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::credential::{DialError, refused_certificate};
use chinwag_protocol::frame::{CallError, Caller, Frame, FrameReader, FrameSender, Listener, frame_writer};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use tracing::Instrument;

use crate::ambient::Tasks;
use crate::count::Queues;
use crate::transport::endpoint::Endpoint;
use crate::transport::serve::OPENING_CALL;

/// Framed streams per connection. Several, so that one lost packet does not hold up every request.
const STREAMS: usize = 4;
/// A member gets this long for a handshake; dialling a closed port would otherwise take 30 s to fail.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// A member that cannot be connected to in this time is in doubt: others are asked in its place until it can be.
pub(crate) const CONNECT_PATIENCE: Duration = Duration::from_millis(500);
/// After a dial failed, requests fail at once for this long instead of queueing behind new dials.
const REDIAL_PAUSE: Duration = Duration::from_millis(200);

/// A request to a member got no answer.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum LinkError {
    /// It never left: nothing happened there.
    #[error("cannot reach {address}: {reason}")]
    NotSent { address: SocketAddr, reason: String },
    /// One side refused the other's certificate: nothing happened, and trying again will not help.
    #[error("{address}: {reason}")]
    Refused { address: SocketAddr, reason: String },
    /// It left and no answer came: it may have been carried out.
    #[error("{address} did not answer: {reason}")]
    NoAnswer { address: SocketAddr, reason: String },
}

/// Is told what came of requests that no task waits for.
pub(crate) trait Asker: std::fmt::Debug + Send + Sync {
    /// The answer to the request with this tag, or why there is none.
    fn answered(&self, tag: u64, answer: Result<Bytes, LinkError>);
}

/// One connection's part in that: it knows who was asked.
#[derive(Debug)]
struct Hearing {
    address: SocketAddr,
    connection: quinn::Connection,
    asker: Arc<dyn Asker>,
}

impl Listener for Hearing {
    fn answered(&self, tag: u64, answer: Result<Bytes, CallError>) {
        self.asker
            .answered(tag, answer.map_err(|error| not_answered(self.address, &self.connection, &error)));
    }
}

/// All connections to other members, by their address.
#[derive(Debug, Clone)]
pub(crate) struct Links {
    endpoint: Endpoint,
    tasks: Tasks,
    queues: Arc<Queues>,
    links: Arc<Mutex<BTreeMap<SocketAddr, Arc<Link>>>>,
    asker: Arc<OnceLock<Arc<dyn Asker>>>,
}

/// One member's connection: the lock is held while dialling, so that many requests share one handshake.
#[derive(Debug, Default)]
struct Link {
    state: tokio::sync::Mutex<LinkState>,
    /// Since when it has been dialled in vain.
    missed: Mutex<Option<Instant>>,
}

#[derive(Debug, Default)]
enum LinkState {
    #[default]
    Closed,
    Open(Open),
    Failed {
        at: Instant,
        error: DialError,
    },
}

#[derive(Debug)]
struct Open {
    connection: quinn::Connection,
    callers: Vec<Caller>,
    /// The one that was handed the last request.
    turn: usize,
}

impl Link {
    /// Whether it has been dialled in vain for longer than anybody should wait for it.
    fn is_missed(&self) -> bool {
        self.missed.lock().is_some_and(|since| since.elapsed() >= CONNECT_PATIENCE)
    }
}

impl LinkState {
    fn just_failed(&self) -> bool {
        matches!(self, Self::Failed { at, .. } if at.elapsed() < REDIAL_PAUSE)
    }
}

impl Open {
    /// Whether the last request still waits to be written. The next one then joins it: requests that are made together travel together.
    fn is_gathering(&self) -> bool {
        self.callers[self.turn].queued() > 0
    }

    /// The stream whose turn it is.
    fn next(&mut self) -> &Caller {
        if !self.is_gathering() {
            self.turn = (self.turn + 1) % self.callers.len();
        }
        &self.callers[self.turn]
    }

    /// That and the connection, for who waits.
    fn lend(&mut self) -> (quinn::Connection, Caller) {
        (self.connection.clone(), self.next().clone())
    }

    fn is_usable(&self) -> bool {
        // Asking QUIC takes its lock, so it is asked once for requests that travel together.
        let is_open = self.is_gathering() || self.connection.close_reason().is_none();
        is_open && !self.callers.iter().any(Caller::is_closed)
    }
}

impl Links {
    pub(crate) fn new(endpoint: Endpoint, tasks: Tasks, queues: Arc<Queues>) -> Self {
        Self { endpoint, tasks, queues, links: Arc::default(), asker: Arc::default() }
    }

    /// Names who [asks](Self::ask); once, before anybody does.
    pub(crate) fn ask_for(&self, asker: Arc<dyn Asker>) {
        self.asker.set(asker).expect("a member has one asker");
    }

    /// Sends a request to the member at `address`, dialling it if need be. The asker is told what came of it, or nothing if
    /// that takes longer than `until`.
    pub(crate) fn ask(&self, address: SocketAddr, tag: u64, until: Instant, body: &Bytes) {
        let ask = |open: &mut Open| {
            let caller = open.next();
            caller.ask(tag, until, body).map(|()| caller.queued())
        };
        if let Some(Ok(queued)) = self.if_open(address, ask) {
            self.queues.calls.note(queued);
            return;
        }
        let (links, body) = (self.clone(), body.clone());
        let asking = async move {
            let asked = match links.open(address).await {
                Ok((connection, caller)) => {
                    let asked = caller.ask(tag, until, &body);
                    asked.map_err(|error| not_answered(address, &connection, &error))
                }
                Err(error) => Err(error),
            };
            if let (Err(error), Some(asker)) = (asked, links.asker.get()) {
                asker.answered(tag, Err(error));
            }
        };
        self.tasks.spawn(asking.in_current_span());
    }

    /// Uses the open connection to `address`, if there is one.
    fn if_open<T>(&self, address: SocketAddr, using: impl FnOnce(&mut Open) -> T) -> Option<T> {
        let links = self.links.lock();
        match &mut *links.get(&address)?.state.try_lock().ok()? {
            LinkState::Open(open) if open.is_usable() => Some(using(open)),
            LinkState::Open(_) | LinkState::Closed | LinkState::Failed { .. } => None,
        }
    }

    /// Sees to it that there is a connection to the member at `address`. What fails so has sent nothing.
    pub(crate) async fn ready(&self, address: SocketAddr) -> Result<(), LinkError> {
        self.open(address).await.map(drop)
    }

    /// Whether the member at `address` has not been reached for a while, though it was tried. It is tried again in the
    /// background whenever somebody asks this, so that the doubt ends soon after its reason.
    pub(crate) fn is_in_doubt(&self, address: SocketAddr) -> bool {
        let Some(link) = self.links.lock().get(&address).filter(|it| it.is_missed()).cloned() else {
            return false;
        };
        // Whoever holds the lock is dialling.
        if link.state.try_lock().is_ok_and(|state| !state.just_failed()) {
            let links = self.clone();
            let dialling = async move { drop(links.open_patiently(address, &link).await) };
            self.tasks.spawn(dialling.in_current_span());
        }
        true
    }

    /// Takes in that the member at `address` has just been met. A dial that began before it was there may take long, as what
    /// a closed port was sent is repeated ever more rarely: the next request dials anew.
    pub(crate) fn is_there(&self, address: SocketAddr) {
        let mut links = self.links.lock();
        if links.get(&address).is_some_and(|link| link.is_missed()) {
            links.remove(&address);
        }
    }

    /// Sends a request to the member at `address` and waits for its answer, as long as the connection lives.
    pub(crate) async fn call(
        &self,
        address: SocketAddr,
        request: &(impl Serialize + Sync),
    ) -> Result<Bytes, LinkError> {
        let (connection, caller) = self.open(address).await?;
        self.queues.calls.note(caller.queued() + 1);
        caller.request(request).await.map_err(|error| not_answered(address, &connection, &error))
    }

    /// Opens a stream of its own to the member at `address`, for an exchange.
    pub(crate) async fn open_exchange(
        &self,
        address: SocketAddr,
        opening: Bytes,
    ) -> Result<(FrameReader, FrameSender), LinkError> {
        let not_sent = |reason: String| LinkError::NotSent { address, reason };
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
        let link = self.links.lock().remove(&address);
        // A link that is being dialled right now ends by its own timeout.
        if let Some(link) = link
            && let Ok(mut state) = link.state.try_lock()
            && let LinkState::Open(open) = std::mem::take(&mut *state)
        {
            open.connection.close(0u32.into(), b"gone");
        }
    }

    /// The connection to `address`, dialled if there is none, and the stream whose turn it is. A dial goes on when the
    /// caller gives up: the next one finds it done.
    async fn open(&self, address: SocketAddr) -> Result<(quinn::Connection, Caller), LinkError> {
        if let Some(opened) = self.if_open(address, Open::lend) {
            return Ok(opened);
        }
        let link = self.links.lock().entry(address).or_default().clone();
        let links = self.clone();
        let (hand_over, opened) = oneshot::channel();
        // The caller may have given up.
        let opening = async move { drop(hand_over.send(links.open_patiently(address, &link).await)) };
        self.tasks.spawn(opening.in_current_span());
        match opened.await {
            Ok(opened) => opened,
            Err(_ended) => Err(LinkError::NotSent { address, reason: "the member is stopping".to_owned() }),
        }
    }

    async fn open_patiently(
        &self,
        address: SocketAddr,
        link: &Link,
    ) -> Result<(quinn::Connection, Caller), LinkError> {
        let mut state = link.state.lock().await;
        match &*state {
            LinkState::Open(open) if open.is_usable() => {}
            LinkState::Failed { at, error } if at.elapsed() < REDIAL_PAUSE => {
                return Err(not_dialled(address, error));
            }
            LinkState::Open(_) | LinkState::Failed { .. } | LinkState::Closed => {
                link.missed.lock().get_or_insert_with(Instant::now);
                *state = match self.dial(address).await {
                    Ok(open) => {
                        *link.missed.lock() = None;
                        LinkState::Open(open)
                    }
                    Err(error) => LinkState::Failed { at: Instant::now(), error },
                };
            }
        }
        match &mut *state {
            LinkState::Open(open) => Ok(open.lend()),
            LinkState::Failed { error, .. } => Err(not_dialled(address, error)),
            LinkState::Closed => unreachable!("a dial opens the link or fails"),
        }
    }

    async fn dial(&self, address: SocketAddr) -> Result<Open, DialError> {
        let connection = match timeout(DIAL_TIMEOUT, self.endpoint.dial(address)).await {
            Ok(connection) => connection?,
            Err(_elapsed) => {
                return Err(DialError::Failed(format!("no answer within {} s", DIAL_TIMEOUT.as_secs())));
            }
        };
        let asker = self.asker.get().cloned();
        let hearing = |asker| Hearing { address, connection: connection.clone(), asker };
        let listener = asker.map(|asker| Arc::new(hearing(asker)) as Arc<dyn Listener>);
        let mut callers = Vec::with_capacity(STREAMS);
        for _ in 0..STREAMS {
            let (send, recv) = connection.open_bi().await?;
            let (caller, driver) = Caller::new(connection.clone(), send, recv, listener.clone());
            self.tasks.spawn(driver.in_current_span());
            callers.push(caller);
        }
        Ok(Open { connection, callers, turn: 0 })
    }
}

fn not_dialled(address: SocketAddr, error: &DialError) -> LinkError {
    let reason = error.to_string();
    match error {
        DialError::Failed(_) => LinkError::NotSent { address, reason },
        DialError::Refused(..) => LinkError::Refused { address, reason },
    }
}

/// Why a request that was handed to a connection has no answer.
fn not_answered(address: SocketAddr, connection: &quinn::Connection, error: &CallError) -> LinkError {
    if let Some(refused) = refused_certificate(connection) {
        return not_dialled(address, &refused);
    }
    let reason = error.to_string();
    match error {
        CallError::NotSent | CallError::Busy | CallError::TooLong => LinkError::NotSent { address, reason },
        CallError::Lost => LinkError::NoAnswer { address, reason },
    }
}
