//! The connections of a client: to its contact, the first of the members it was given that answers, and to owners of keys, once
//! `route` knows the way. Refuses to judge answers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chinwag_protocol::codec;
use chinwag_protocol::credential::{DialError, Role};
use chinwag_protocol::frame::Caller;
use chinwag_protocol::wire::{Request, Response};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use crate::client::{SetupError, quic_config};
use crate::happy_eyeballs::first_success;
use crate::route::RoutingTable;
use crate::system::ConnectConfig;

/// How long a member gets to complete a handshake. The next one is tried long before.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// After no member could be reached, requests fail at once for this long instead of queueing behind new attempts.
const RECONNECT_DELAY: Duration = Duration::from_millis(250);

/// Where no member was reached last, and why.
type ConnectFailure = (SocketAddr, DialError);

#[derive(Debug)]
pub(crate) struct ConnectionManager {
    endpoint: quinn::Endpoint,
    config: parking_lot::Mutex<quinn::ClientConfig>,
    /// Those that it was given, or has found behind their names: one at least.
    addresses: parking_lot::Mutex<Vec<SocketAddr>>,
    /// Where both are had anew, if it was told.
    pub(crate) connect_config: Option<ConnectConfig>,
    contact_state: Mutex<ContactState>,
    /// `None` if all requests go to the contact.
    replicas: Option<parking_lot::Mutex<ReplicaConnections>>,
}

#[derive(Debug, Default)]
struct ContactState {
    /// Index of the address in use, or to be tried next.
    next: usize,
    open: Option<Arc<NodeConnection>>,
    /// When and why no member could be reached.
    last_failure: Option<(Instant, ConnectFailure)>,
}

impl ContactState {
    fn open_connection(&self) -> Option<Arc<NodeConnection>> {
        self.open.clone().filter(|node| !node.caller.is_closed())
    }
}

/// The members that are asked for the keys they own.
#[derive(Debug, Default)]
struct ReplicaConnections {
    routes: RoutingTable,
    connected: BTreeMap<SocketAddr, Arc<NodeConnection>>,
}

/// A member that is connected to.
#[derive(Debug)]
pub(crate) struct NodeConnection {
    pub(crate) address: SocketAddr,
    pub(crate) connection: quinn::Connection,
    pub(crate) caller: Caller,
}

impl ConnectionManager {
    /// None yet, to members at `addresses`.
    pub(crate) fn new(
        endpoint: quinn::Endpoint,
        config: quinn::ClientConfig,
        addresses: &[SocketAddr],
        routes_by_key: bool,
    ) -> Result<Self, SetupError> {
        if addresses.is_empty() {
            return Err(SetupError::NoAddress);
        }
        let replicas = routes_by_key.then(parking_lot::Mutex::default);
        Ok(Self {
            endpoint,
            config: config.into(),
            addresses: addresses.to_vec().into(),
            connect_config: None,
            contact_state: Mutex::default(),
            replicas,
        })
    }

    /// How many members could be its contact.
    pub(crate) fn address_count(&self) -> usize {
        self.addresses.lock().len()
    }

    /// Ends them; the members learn of it at once. Later requests open new ones.
    pub(crate) async fn close(&self) {
        let replicas = self.replicas.as_ref().map(|replicas| std::mem::take(&mut *replicas.lock()));
        let replicas = replicas.into_iter().flat_map(|replicas| replicas.connected.into_values());
        let contact = self.contact_state.lock().await.open.take();
        for node in contact.into_iter().chain(replicas) {
            node.connection.close(0u32.into(), b"done");
        }
        // A goodbye is sent by the connection's own task: whoever ends the runtime next would silence it, and the member would
        // hold the connection until it idles out.
        tokio::task::yield_now().await;
    }

    /// The open connection to the contact, or a new one to the next address that takes it.
    pub(crate) async fn contact(
        self: &Arc<Self>,
        deadline: Instant,
    ) -> Result<Arc<NodeConnection>, ConnectFailure> {
        match self.contact_state.try_lock().ok().and_then(|it| it.open_connection()) {
            Some(contact) => Ok(contact),
            // This future is large, and every request would carry it.
            None => Box::pin(self.connect_to_contact(deadline)).await,
        }
    }

    async fn connect_to_contact(
        self: &Arc<Self>,
        deadline: Instant,
    ) -> Result<Arc<NodeConnection>, ConnectFailure> {
        // Whoever holds the lock is dialling.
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

    /// Looks the members' names up again, as one of them did not answer.
    async fn refresh_addresses(self: Arc<Self>) {
        if let Some(connect_config) = &self.connect_config
            && let found = connect_config.resolve().await
            && !found.is_empty()
        {
            *self.addresses.lock() = found;
        }
    }

    /// Uses `config` for all later handshakes.
    pub(crate) fn set_config(&self, config: quinn::ClientConfig) {
        *self.config.lock() = config;
    }

    /// With a new certificate if one can be minted, and else with the last: a pipe gives its secret once.
    fn config(&self) -> quinn::ClientConfig {
        let mut config = self.config.lock();
        if let Some(new) = self
            .connect_config
            .as_ref()
            .filter(|it| it.secret.is_file())
            .and_then(|source| quic_config(&source.credential().ok()?).ok())
        {
            *config = new;
        }
        config.clone()
    }

    /// Gives up the connection that `failed` is on, unless another request has replaced it already.
    pub(crate) fn rotate_contact(&self, failed: &Caller) {
        // Whoever holds the lock is replacing it.
        let Ok(mut contact_state) = self.contact_state.try_lock() else { return };
        if contact_state.open.as_ref().is_some_and(|open| open.caller.is_same(failed)) {
            contact_state.open = None;
            contact_state.next += 1;
        }
    }

    /// The owners of `key` that are connected to, in the order in which they are to be asked. What is missing for the requests to
    /// come is seen to meanwhile, with so much patience.
    pub(crate) fn replicas(
        self: &Arc<Self>,
        bucket: &Option<String>,
        key: &[u8],
        ring_timeout: Duration,
    ) -> Vec<Arc<NodeConnection>> {
        let Some(replicas) = &self.replicas else { return Vec::new() };
        let mut replicas = replicas.lock();
        let ReplicaConnections { routes, connected } = &mut *replicas;
        let is_open =
            |address: &SocketAddr| connected.get(address).is_some_and(|address| !address.caller.is_closed());
        let route = routes.route(bucket, key, is_open, Instant::now());
        let targets: Vec<_> =
            route.targets.iter().filter_map(|address| connected.get(address).cloned()).collect();
        drop(replicas);
        for address in route.connect {
            tokio::spawn(self.clone().connect_to_replica(address));
        }
        if route.refresh_ring {
            tokio::spawn(self.clone().refresh_ring(bucket.clone(), targets.first().cloned(), ring_timeout));
        }
        targets
    }

    /// An owner did not serve: who owns what may have changed.
    pub(crate) fn mark_rings_stale(&self) {
        if let Some(replicas) = &self.replicas {
            replicas.lock().routes.mark_stale();
        }
    }

    /// Learns who owns the keys of a bucket, from this owner or else the contact. It connects to nobody for it: the client may have
    /// been closed.
    async fn refresh_ring(
        self: Arc<Self>,
        bucket: Option<String>,
        replica: Option<Arc<NodeConnection>>,
        ring_timeout: Duration,
    ) {
        let Some(replicas) = &self.replicas else { return };
        let node = match replica {
            None => self.contact_state.lock().await.open.clone(),
            replica => replica,
        };
        let call = async |request| {
            let response = node.as_ref()?.caller.request(&request);
            codec::decode(&timeout(ring_timeout, response).await.ok()?.ok()?).ok()
        };
        let ring = call(Request::Ring { bucket: bucket.clone() }).await;
        let members = call(Request::Members).await;
        let routes = &mut replicas.lock().routes;
        match (ring, members) {
            (Some(Response::Ring(ring)), Some(Response::Members(members))) => {
                routes.set_ring(&bucket, ring, &members);
            }
            _ => routes.mark_stale(),
        }
    }

    /// Connects to an owner, unless it is the contact.
    async fn connect_to_replica(self: Arc<Self>, address: SocketAddr) {
        let Some(replicas) = &self.replicas else { return };
        let contact = self.contact_state.lock().await.open_connection();
        let replica = match contact.filter(|it| it.address == address) {
            Some(contact) => contact,
            None => match self.clone().connect(address, Instant::now() + CONNECT_TIMEOUT).await {
                Ok((replica, driver)) => {
                    tokio::spawn(driver);
                    // A member learns of a stream with its first request, and only then says goodbye on it.
                    timeout(CONNECT_TIMEOUT, replica.caller.request(&Request::Ready)).await.ok();
                    replica
                }
                Err(_unreachable) => return,
            },
        };
        let ReplicaConnections { routes, connected } = &mut *replicas.lock();
        // A client that was closed meanwhile has forgotten whom it tried.
        if routes.was_attempted(&address) {
            connected.retain(|_, node| !node.caller.is_closed());
            connected.insert(address, replica);
        }
    }

    /// Shakes hands with the member at `address`, and opens the stream for requests, whose future is to be spawned.
    async fn connect(
        self: Arc<Self>,
        address: SocketAddr,
        deadline: Instant,
    ) -> Result<(Arc<NodeConnection>, impl Future<Output = ()> + Send + 'static), ConnectFailure> {
        let handshake = async {
            let connecting = self
                .endpoint
                .connect_with(self.config(), address, Role::Member.server_name())
                .map_err(|error| DialError::Failed(error.to_string()))?;
            let connection = connecting.await?;
            let (send, recv) = connection.open_bi().await?;
            let (caller, driver) = Caller::new(connection.clone(), send, recv, None);
            Ok((Arc::new(NodeConnection { address, connection, caller }), driver))
        };
        match timeout_at(deadline.min(Instant::now() + CONNECT_TIMEOUT), handshake).await {
            Ok(connected) => connected.map_err(|reason| (address, reason)),
            Err(_elapsed) => Err((address, timeout_error())),
        }
    }
}

/// Nobody said anything.
fn timeout_error() -> DialError {
    DialError::Failed("no answer in time".to_owned())
}
