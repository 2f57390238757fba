//! A client's connections: one to its contact node, which is the first configured node that responds, and
//! others to the replicas that the routing table selects. This module does not interpret the responses to
//! user requests.

mod calls;
mod clock;
mod slow_nodes;
mod zone;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

pub(crate) use calls::into_result;
use chinwag_protocol::frame::Caller;
use chinwag_protocol::tls::{DialError, EndpointKind};
use chinwag_protocol::wire::{Response, RoutingRequest};
use clock::OrderingClock;
use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, timeout, timeout_at};
use zone::ClientZone;

use crate::client::{SetupError, quic_config};
use crate::dns;
use crate::endpoint::ClientEndpoint;
use crate::happy_eyeballs::first_success;
use crate::route::{RouteTo, Routing, RoutingTable};
use crate::system::{ConnectConfig, random};

/// The handshake timeout. The next address is tried in parallel long before it expires.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// After all nodes were unreachable, requests fail immediately for this long instead of queueing behind new
/// attempts.
const RECONNECT_DELAY: Duration = Duration::from_millis(250);
/// A transfer fails after this long without a byte or a keepalive from the node.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The last address that could not be reached, and the cause.
type ConnectFailure = (SocketAddr, DialError);

#[derive(Debug)]
pub(crate) struct ConnectionManager {
    endpoint: parking_lot::Mutex<ClientEndpoint>,
    config: parking_lot::Mutex<quinn::ClientConfig>,
    /// The configured or resolved addresses of the possible contact nodes. Never empty.
    addresses: parking_lot::Mutex<Vec<SocketAddr>>,
    /// The source of fresh addresses and certificates, if the client was created by `Client::connect`.
    pub(crate) connect_config: Option<ConnectConfig>,
    contact_state: Mutex<ContactState>,
    zone: parking_lot::Mutex<ClientZone>,
    /// Held while a task connects to a node of the client's zone.
    connecting_to_zone: Mutex<()>,
    /// `None` if all requests go to the contact node.
    replicas: Option<parking_lot::Mutex<ReplicaConnections>>,
    /// Notified when a ring arrives or a replica is connected.
    routes_changed: Notify,
    pub(crate) clock: Arc<OrderingClock>,
}

#[derive(Debug, Default)]
struct ContactState {
    /// Index of the address in use, or to be tried next.
    next: usize,
    open: Option<Arc<NodeConnection>>,
    /// The time and cause of the last failure to reach any node.
    last_failure: Option<(Instant, ConnectFailure)>,
}

impl ContactState {
    fn open_connection(&self) -> Option<Arc<NodeConnection>> {
        self.open.clone().filter(|node| !node.caller.is_closed())
    }
}

/// The routing table, and the connections to replicas that it asked for.
#[derive(Debug, Default)]
struct ReplicaConnections {
    routes: RoutingTable,
    connected: BTreeMap<SocketAddr, Arc<NodeConnection>>,
}

/// A connection to one node.
#[derive(Debug)]
pub(crate) struct NodeConnection {
    pub(crate) address: SocketAddr,
    pub(crate) connection: quinn::Connection,
    pub(crate) caller: Caller,
    /// The stream for [transfers](chinwag_protocol::wire::RequestLane::Transfer).
    transfers: Caller,
    clock: Arc<OrderingClock>,
    /// Whether a task is probing the node, to learn if the node is slow.
    is_probed: AtomicBool,
}

impl ConnectionManager {
    /// Creates a manager for the nodes at `addresses`, without connecting.
    pub(crate) fn new(
        endpoint: ClientEndpoint,
        config: quinn::ClientConfig,
        addresses: &[SocketAddr],
        routes_by_key: bool,
    ) -> Result<Self, SetupError> {
        if addresses.is_empty() {
            return Err(SetupError::NoAddress);
        }
        let replicas = routes_by_key.then(parking_lot::Mutex::default);
        Ok(Self {
            endpoint: endpoint.into(),
            config: config.into(),
            addresses: addresses.to_vec().into(),
            connect_config: None,
            contact_state: Mutex::default(),
            zone: parking_lot::Mutex::default(),
            connecting_to_zone: Mutex::default(),
            replicas,
            routes_changed: Notify::new(),
            clock: Arc::default(),
        })
    }

    /// Creates a manager with this one's socket and identity that connects only to `address`.
    pub(crate) fn pinned_to(&self, address: SocketAddr) -> Result<Self, SetupError> {
        Self::new(self.endpoint.lock().share(), self.config(), &[address], false)
    }

    /// Returns the number of possible contact nodes.
    pub(crate) fn address_count(&self) -> usize {
        self.addresses.lock().len()
    }

    /// Closes all connections and notifies the nodes at once. Later requests open new connections.
    pub(crate) async fn close(&self) {
        let replicas = self.replicas.as_ref().map(|replicas| std::mem::take(&mut *replicas.lock()));
        let replicas = replicas.into_iter().flat_map(|replicas| replicas.connected.into_values());
        let contact = self.contact_state.lock().await.open.take();
        let zone_contact = self.zone.lock().contact.take();
        for node in contact.into_iter().chain(zone_contact).chain(replicas) {
            node.connection.close(0u32.into(), b"done");
        }
        // Let each connection's task send its close frame. If the caller shut down the runtime first, the
        // node would keep the connection until its idle timeout.
        tokio::task::yield_now().await;
    }

    /// Returns the open connection to the contact node, or connects to the next address that accepts.
    pub(crate) async fn contact(
        self: &Arc<Self>,
        deadline: Instant,
    ) -> Result<Arc<NodeConnection>, ConnectFailure> {
        match self.contact_state.try_lock().ok().and_then(|it| it.open_connection()) {
            Some(contact) => Ok(contact),
            // Boxed because this future is large, and would otherwise be part of every request's future.
            None => Box::pin(self.connect_to_contact(deadline)).await,
        }
    }

    async fn connect_to_contact(
        self: &Arc<Self>,
        deadline: Instant,
    ) -> Result<Arc<NodeConnection>, ConnectFailure> {
        // The lock is held while a task connects.
        let mut contact_state = match timeout_at(deadline, self.contact_state.lock()).await {
            Ok(contact_state) => contact_state,
            Err(_elapsed) => return Err((self.addresses.lock()[0], timeout_error())),
        };
        if let Some(contact) = contact_state.open_connection() {
            return Ok(contact);
        }
        contact_state.open = None;
        if contact_state.last_failure.as_ref().is_none_or(|(when, _)| when.elapsed() > RECONNECT_DELAY) {
            let known = self.addresses.lock().clone();
            let count = known.len();
            let addresses = (contact_state.next..).take(count).map(|index| known[index % count]);
            let attempts = addresses.map(|address| self.clone().connect(address, deadline));
            let reached = first_success(attempts).await;
            if self.connect_config.is_some() && !matches!(reached, Ok((0, _))) {
                tokio::spawn(self.clone().refresh_addresses());
            }
            match reached {
                Ok((index, (contact, driver))) => {
                    tokio::spawn(driver);
                    contact_state.next = (contact_state.next + index) % count;
                    contact_state.open = Some(contact.clone());
                    contact_state.last_failure = None;
                    return Ok(contact);
                }
                Err(failed) => contact_state.last_failure = failed.map(|failure| (Instant::now(), failure)),
            }
        }
        Err(contact_state.last_failure.clone().expect("a client tries at least one address").1)
    }

    /// Resolves the host names again, after a node did not respond.
    async fn refresh_addresses(self: Arc<Self>) {
        if let Some(ConnectConfig { hosts, .. }) = &self.connect_config {
            hosts.refresh(dns::lookup, |found| *self.addresses.lock() = found).await;
        }
    }

    /// Uses `config` for all later handshakes.
    pub(crate) fn set_config(&self, config: quinn::ClientConfig) {
        *self.config.lock() = config;
    }

    /// Returns the QUIC configuration, with a new certificate if one can be created and otherwise with the
    /// previous one.
    fn config(&self) -> quinn::ClientConfig {
        let mut config = self.config.lock();
        if let Some(new) = self
            .connect_config
            .as_ref()
            .filter(|it| it.identity.can_be_reread())
            .and_then(|source| quic_config(&source.identity.tls_identity().ok()?).ok())
        {
            *config = new;
        }
        config.clone()
    }

    /// Drops the contact connection if `failed` belongs to it, so that the next address is tried. Does
    /// nothing if another request has already replaced the connection.
    pub(crate) fn rotate_contact(&self, failed: &Caller) {
        self.zone.lock().rotate_contact(failed);
        // The task that holds the lock is already replacing the connection.
        let Ok(mut contact_state) = self.contact_state.try_lock() else { return };
        if contact_state.open.as_ref().is_some_and(|open| open.caller.is_same(failed)) {
            contact_state.open = None;
            contact_state.next += 1;
        }
    }

    /// Returns the connected replicas of a key or a partition, in the order in which to try them. Opens
    /// missing connections and refreshes the ring in the background, for later requests. `ring_timeout`
    /// limits each request of the refresh.
    pub(crate) fn replicas(
        self: &Arc<Self>,
        bucket: &Option<String>,
        to: RouteTo<'_>,
        ring_timeout: Duration,
    ) -> Vec<Arc<NodeConnection>> {
        self.route(bucket, to, ring_timeout).0
    }

    pub(crate) fn set_routing(&self, routing: Routing) {
        if let Some(replicas) = &self.replicas {
            replicas.lock().routes.routing = routing;
        }
    }

    pub(crate) fn routing(&self) -> Routing {
        self.replicas.as_ref().map(|replicas| replicas.lock().routes.routing).unwrap_or_default()
    }

    /// Returns the replicas for a get or a put, in the order of the client's [`Routing`]. A chosen routing waits
    /// for the route, but no longer than `timeout`.
    pub(crate) async fn routed_replicas(
        self: &Arc<Self>,
        bucket: &Option<String>,
        key: &[u8],
        timeout: Duration,
    ) -> Vec<Arc<NodeConnection>> {
        let routing = self.routing();
        if routing == Routing::Automatic {
            return self.replicas(bucket, RouteTo::Key(key), timeout);
        }
        let deadline = Instant::now() + timeout;
        self.announce_bucket(bucket, deadline).await;
        let mut replicas = self.awaited_replicas(bucket, key, timeout, deadline).await;
        if routing == Routing::RandomReplica
            && let Some(first) = usize::from_le_bytes(random()).checked_rem(replicas.len())
        {
            replicas.rotate_left(first);
        }
        replicas
    }

    /// Prepares the first operation on `bucket`: connects to the contact node, from which
    /// [`awaited_replicas`](Self::awaited_replicas) then requests the ring. The operation itself reports a
    /// failure to connect.
    pub(crate) async fn announce_bucket(self: &Arc<Self>, bucket: &Option<String>, deadline: Instant) {
        let Some(replicas) = &self.replicas else { return };
        let is_first_use = !replicas.lock().routes.has_requested_ring(bucket);
        if is_first_use && self.contact(deadline).await.is_ok() {
            replicas.lock().routes.await_ring(bucket, Instant::now());
        }
    }

    /// Like [`replicas`](Self::replicas), but a new client first waits briefly for the ring and for a connection
    /// to the key's first replica. For a register, any other node would compete as a second proposer, and
    /// could be preempted for hundreds of milliseconds while the register is busy.
    pub(crate) async fn awaited_replicas(
        self: &Arc<Self>,
        bucket: &Option<String>,
        key: &[u8],
        ring_timeout: Duration,
        deadline: Instant,
    ) -> Vec<Arc<NodeConnection>> {
        loop {
            let changed = self.routes_changed.notified();
            match self.route(bucket, RouteTo::Key(key), ring_timeout) {
                (_, Some(until)) if Instant::now() < deadline => {
                    drop(timeout_at(until.min(deadline), changed).await)
                }
                (targets, _) => return targets,
            }
        }
    }

    /// Returns the connected replicas, and the time until which a better route may still be found.
    fn route(
        self: &Arc<Self>,
        bucket: &Option<String>,
        to: RouteTo<'_>,
        ring_timeout: Duration,
    ) -> (Vec<Arc<NodeConnection>>, Option<Instant>) {
        let Some(replicas) = &self.replicas else { return (Vec::new(), None) };
        let mut replicas = replicas.lock();
        let ReplicaConnections { routes, connected } = &mut *replicas;
        let is_open =
            |address: &SocketAddr| connected.get(address).is_some_and(|address| !address.caller.is_closed());
        let route = routes.route(bucket, to, &self.zone.lock().addresses, is_open, Instant::now());
        let targets: Vec<_> =
            route.targets.iter().filter_map(|address| connected.get(address).cloned()).collect();
        drop(replicas);
        for address in route.connect {
            tokio::spawn(self.clone().connect_to_replica(address));
        }
        if route.refresh_ring {
            tokio::spawn(self.clone().refresh_ring(bucket.clone(), targets.first().cloned(), ring_timeout));
        }
        (targets, route.incomplete_until)
    }

    /// Marks the cached rings as possibly stale, after a replica failed to serve a request.
    pub(crate) fn mark_rings_stale(&self) {
        if let Some(replicas) = &self.replicas {
            replicas.lock().routes.mark_stale();
        }
    }

    /// Fetches a bucket's ring from `replica`, or else from the contact node. Leaves no new connection open,
    /// because the client may have been closed.
    async fn refresh_ring(
        self: Arc<Self>,
        bucket: Option<String>,
        replica: Option<Arc<NodeConnection>>,
        ring_timeout: Duration,
    ) {
        let Some(replicas) = &self.replicas else { return };
        let replica = replica.or_else(|| self.zone.lock().open_contact());
        let node = match replica {
            None => self.contact_state.lock().await.open.clone(),
            replica => replica,
        };
        let call = async |request: RoutingRequest| {
            timeout(ring_timeout, node.as_ref()?.call(&request.into())).await.ok()?.ok()?.ok()
        };
        let ring = call(RoutingRequest::Ring { bucket: bucket.clone() }).await;
        let members = call(RoutingRequest::Members).await;
        match (ring, members) {
            (Some(Response::Ring(ring)), Some(Response::Members(members))) => {
                replicas.lock().routes.set_ring(&bucket, ring, &members);
                self.routes_changed.notify_waiters();
            }
            _ => self.mark_rings_stale(),
        }
        let uses_zone = self.zone.lock().is_in_use();
        if uses_zone && let Some(node) = node {
            self.refresh_zone(&node, Instant::now() + CONNECT_TIMEOUT).await.ok();
        }
    }

    /// Connects to a replica. Reuses the contact connection if it has the same address.
    async fn connect_to_replica(self: Arc<Self>, address: SocketAddr) {
        let Some(replicas) = &self.replicas else { return };
        let contact = self.contact_state.lock().await.open_connection();
        let replica = match contact.filter(|it| it.address == address) {
            Some(contact) => contact,
            None => match self.clone().connect(address, Instant::now() + CONNECT_TIMEOUT).await {
                Ok((replica, driver)) => {
                    tokio::spawn(driver);
                    // A node learns of a stream only with its first request, and cannot announce its shutdown
                    // on the stream before then.
                    timeout(CONNECT_TIMEOUT, replica.call(&RoutingRequest::Ready.into())).await.ok();
                    replica
                }
                Err(_unreachable) => return,
            },
        };
        let ReplicaConnections { routes, connected } = &mut *replicas.lock();
        // If the client was closed meanwhile, the attempt is no longer recorded and the connection is
        // dropped.
        if routes.was_attempted(&address) {
            connected.retain(|_, node| !node.caller.is_closed());
            connected.insert(address, replica);
            self.routes_changed.notify_waiters();
        }
    }

    /// Connects to the node at `address` and opens the streams. The caller must spawn the returned future, which
    /// drives the streams.
    async fn connect(
        self: Arc<Self>,
        address: SocketAddr,
        deadline: Instant,
    ) -> Result<(Arc<NodeConnection>, impl Future<Output = ()> + Send + 'static), ConnectFailure> {
        let handshake = async {
            let endpoint = self.endpoint.lock().for_dial(address);
            let connecting = endpoint
                .connect_with(self.config(), address, EndpointKind::Member.server_name())
                .map_err(|error| DialError::Failed(error.to_string()))?;
            let connection = connecting.await?;
            let (send, recv) = connection.open_bi().await?;
            let (caller, driver) = Caller::new(connection.clone(), send, recv, None);
            let (send, recv) = connection.open_bi().await?;
            let (transfers, transfer_driver) = Caller::new(connection.clone(), send, recv, None);
            let transfers = transfers.with_stall_timeout(STALL_TIMEOUT);
            let clock = self.clock.clone();
            Ok((
                Arc::new(NodeConnection {
                    address,
                    connection,
                    caller,
                    transfers,
                    clock,
                    is_probed: false.into(),
                }),
                async {
                    tokio::join!(biased; driver, transfer_driver);
                },
            ))
        };
        match timeout_at(deadline.min(Instant::now() + CONNECT_TIMEOUT), handshake).await {
            Ok(connected) => connected.map_err(|reason| (address, reason)),
            Err(_elapsed) => Err((address, timeout_error())),
        }
    }
}

fn timeout_error() -> DialError {
    DialError::Failed("connection timed out".to_owned())
}
