//! The [`Client`] and its basic requests.

mod access;
mod admin;
mod apply;
pub mod backup;
mod batch;
mod conflict;
mod erasure;
mod error;
mod failover;
mod lock;
mod multi_key;
mod prefix;
mod register;
mod replace;
mod request;
mod session;
mod typed;
mod update;
mod watch;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub use admin::AdminClient;
pub use apply::{Apply, ApplyResult};
pub use batch::{BatchError, batch};
use bytes::Bytes;
use chinwag_protocol::admin::BucketKind;
use chinwag_protocol::auth::Principal;
use chinwag_protocol::ids::client_initial_id;
use chinwag_protocol::metrics::Metric;
use chinwag_protocol::register::OperationId;
use chinwag_protocol::socket;
use chinwag_protocol::staleness::MaxStaleness;
use chinwag_protocol::tls::{TlsError, TlsIdentity};
use chinwag_protocol::typed::TypedOp;
use chinwag_protocol::wire::{
    Consistency, LocateResponse, MemberInfo, NodeRequest, RequestHandler, RequestOptions, Response, RingInfo,
    RoutingRequest, WatchCursor, WatchResponse, WriteRequest,
};
pub use erasure::{ErasureError, ErasureProgress, MemberFailure};
pub use error::{RequestError, SetupError};
pub use lock::{LEASE_DEFAULT, LEASE_RANGE, Lease, LeaseLost, LockError, LockRequest, LockWaitReason};
pub use multi_key::{KeyContents, KeyEntry, KeyPage, List};
use parking_lot::Mutex;
pub use prefix::PrefixDeletion;
pub use register::{RegisterChange, RegisterContents, RegisterError, VersionedValue};
pub use request::{ConflictingDelete, Get, GetResult, Put, PutResult, Sibling};
pub use session::{Session, SessionToken, SessionTokenError};
use tokio::time::Instant;
pub use update::{DeletePolicy, MergeError, UpdateError};
pub use watch::{ChangeBatch, ChangeCursor, CursorError, Watch};

use crate::ErrorCode;
use crate::connections::{ConnectionManager, NodeConnection};
use crate::context::Context;
use crate::endpoint::ClientEndpoint;
use crate::ids::OperationIdGenerator;
use crate::route::Routing;
use crate::system::ClientIdentity;
use crate::window::SharedWrites;

/// The default request timeout: 5 s. Override it with [`Client::with_timeout`], or for one request with
/// [`Get::timeout`] or [`Put::timeout`].
pub const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// The longest timeout that a request can carry: about 49 days. Capping timeouts at this value also keeps
/// deadlines from overflowing.
const TIMEOUT_MAX: Duration = Duration::from_millis(u32::MAX as u64);

/// A client of a chinwag cluster. Clones share their connections, and requests on one connection run
/// concurrently.
///
/// By default a client uses the bucket `default`, the consistency level [`Consistency::Quorum`], sloppy
/// quorums and a timeout of 5 s. [`Client::bucket`], [`Client::consistency`], [`Client::strict`] and
/// [`Client::with_timeout`] change these defaults.
#[derive(Debug, Clone)]
pub struct Client {
    transport: Transport,
    id_generator: Arc<OperationIdGenerator>,
    pub(crate) shared_writes: SharedWrites,
    /// The kind of each bucket whose ring this client has requested.
    kinds: Arc<Mutex<BTreeMap<String, BucketKind>>>,
    timeout: Duration,
    /// The bucket that requests address; `None` for `default`.
    bucket: Option<String>,
    /// Whether requests count only primaries toward their quorum, unless a request overrides it.
    strict: bool,
    /// The consistency level of requests that do not set their own.
    consistency: Consistency,
    /// The maximum staleness of gets that do not set their own.
    max_staleness: MaxStaleness,
    conflicting_delete: DeletePolicy,
    /// See [`Client::fail_fast`].
    fails_fast: bool,
    /// The principal whose permissions limit the requests; see [`Client::on_behalf_of`].
    principal: Option<Principal>,
    /// See [`Client::with_deadline`].
    deadline_ms: Option<u64>,
}

/// How a client reaches nodes.
#[derive(Debug, Clone)]
enum Transport {
    Quic(Arc<ConnectionManager>),
    InProcess(Arc<dyn RequestHandler>),
}

impl Client {
    /// Creates a client for the cluster that `nodes` belong to: a comma-separated list of `HOST:PORT`, tried
    /// in order. `secret` is the path of the file that contains the cluster secret. To connect with limited
    /// access, use [`Client::connect_as`].
    ///
    /// This call blocks while it resolves the names and reads the file. The first request opens the
    /// connection. For each connection the client rereads `secret` and generates a new key and certificate,
    /// and it resolves the names again when a node does not respond. It therefore survives certificate
    /// expiry, secret rotation and address changes. It routes requests as described at [`Client::new`].
    ///
    /// The defaults are the bucket `default`, quorum consistency, sloppy quorums and a timeout of 5 s.
    ///
    /// # Errors
    /// - [`SetupError::Url`]: one of the addresses is a URL.
    /// - [`SetupError::Resolve`]: none of the names resolves.
    /// - [`SetupError::Secret`]: the file cannot be read, or contains no secret.
    /// - [`SetupError::Tls`]: no usable certificate can be created from the secret.
    /// - [`SetupError::Socket`]: the UDP socket cannot be opened.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    ///
    /// # Examples
    /// ```no_run
    /// # use chinwag_client::Client;
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let client = Client::connect("db1:7001,db2:7001", "cluster.secret")?;
    /// client.put("greeting", "hello").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn connect(nodes: &str, secret: impl Into<PathBuf>) -> Result<Self, SetupError> {
        Self::connect_as(nodes, ClientIdentity::Secret(secret.into()))
    }

    /// Creates a client for the cluster that the nodes at `addresses` belong to. The first request opens the
    /// connection.
    ///
    /// The client learns the ring from the cluster. It then sends each get and put to a replica of the key,
    /// preferring the first reachable one in the preference list. All other requests go to the *contact
    /// node*, the first of `addresses` that responds. These include requests that concern one node (local
    /// gets, gets with metadata, and traced requests) and requests for keys that have no reachable replica.
    /// Requests at a local consistency level stay in the [client's zone](Client::set_zone).
    ///
    /// The defaults are the bucket `default`, quorum consistency, sloppy quorums and a timeout of 5 s.
    ///
    /// # Errors
    /// - [`SetupError::NoAddress`]: `addresses` is empty.
    /// - [`SetupError::Socket`]: the UDP socket cannot be opened.
    /// - [`SetupError::Tls`]: `identity` cannot be used.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    pub fn new(addresses: &[SocketAddr], identity: &TlsIdentity) -> Result<Self, SetupError> {
        Ok(Self::with_transport(Transport::Quic(bind_connections(addresses, identity)?.into())))
    }

    /// Creates a client on an existing QUIC endpoint, for example to share one socket among many clients or
    /// to use a simulated network. `config` comes from [`quic_config`].
    ///
    /// This client does not route by key: every request goes to the first of `addresses` that responds. Its
    /// defaults are those of [`Client::new`].
    ///
    /// # Errors
    /// [`SetupError::NoAddress`] if `addresses` is empty.
    pub fn with_quic(
        endpoint: quinn::Endpoint,
        config: quinn::ClientConfig,
        addresses: &[SocketAddr],
    ) -> Result<Self, SetupError> {
        Ok(Self::with_transport(Transport::Quic(
            ConnectionManager::new(ClientEndpoint::Supplied(endpoint), config, addresses, false)?.into(),
        )))
    }

    /// Like [`Client::with_quic`], but the client learns the ring and routes by key, as described at
    /// [`Client::new`].
    ///
    /// # Errors
    /// [`SetupError::NoAddress`] if `addresses` is empty.
    pub fn with_quic_and_routing(
        endpoint: quinn::Endpoint,
        config: quinn::ClientConfig,
        addresses: &[SocketAddr],
    ) -> Result<Self, SetupError> {
        let connections =
            ConnectionManager::new(ClientEndpoint::Supplied(endpoint), config, addresses, true)?;
        Ok(Self::with_transport(Transport::Quic(connections.into())))
    }

    /// Creates a client of a node that runs in this process. Its defaults are those of [`Client::new`].
    /// The client ignores [`Client::set_routing`] and [`Client::set_zone`], and uses the zone of its node.
    #[doc(hidden)]
    pub fn in_process(node: Arc<dyn RequestHandler>) -> Self {
        Self::with_transport(Transport::InProcess(node))
    }

    /// Returns a client for the requests of one command. If this client is [in-process](Self::in_process), an overloaded node
    /// rejects either all of those requests or none.
    #[doc(hidden)]
    #[must_use]
    pub fn new_group(&self) -> Self {
        let group = match &self.transport {
            Transport::InProcess(node) => node.clone().new_group(),
            Transport::Quic(_) => None,
        };
        Self { transport: group.map_or_else(|| self.transport.clone(), Transport::InProcess), ..self.clone() }
    }

    /// Returns a client with this client's identity and settings that sends all requests to the node at
    /// `address`, for example to read that node's [metrics](Self::metrics). The new client has its own
    /// connection. Returns `None` for an [in-process](Self::in_process) client, which cannot reach other nodes.
    pub fn pinned_to(&self, address: SocketAddr) -> Option<Self> {
        let Transport::Quic(connections) = &self.transport else { return None };
        Some(Self { transport: Transport::Quic(connections.pinned_to(address).ok()?.into()), ..self.clone() })
    }

    fn with_transport(transport: Transport) -> Self {
        Self {
            transport,
            id_generator: Arc::default(),
            shared_writes: SharedWrites::default(),
            kinds: Arc::default(),
            timeout: TIMEOUT_DEFAULT,
            bucket: None,
            strict: false,
            max_staleness: MaxStaleness::BucketDefault,
            consistency: Consistency::Quorum,
            principal: None,
            deadline_ms: None,
            conflicting_delete: DeletePolicy::default(),
            fails_fast: false,
        }
    }

    /// Presents `identity` in all later handshakes of this client and its clones. Open connections stay
    /// open. A client from [`Client::new`] needs this call when the cluster's secret changes, and before a
    /// certificate from a file expires.
    ///
    /// # Errors
    /// [`TlsError`] if the identity cannot be used. The client then keeps its previous identity.
    pub fn set_tls_identity(&self, identity: &TlsIdentity) -> Result<(), TlsError> {
        if let Transport::Quic(connections) = &self.transport {
            connections.set_config(quic_config(identity)?);
        }
        Ok(())
    }

    /// Chooses the node that coordinates the gets and puts of this client and its clones. The default is
    /// [`Routing::Automatic`].
    ///
    /// With another routing, the first requests also wait up to a second each for the ring and for a connection to the
    /// first replica. Requests at a local level stay in the client's zone, and registers always use their first replica.
    /// A client from [`Client::with_quic`] or [`Client::pinned_to`] ignores this call.
    pub fn set_routing(&self, routing: Routing) {
        if let Transport::Quic(connections) = &self.transport {
            connections.set_routing(routing);
        }
    }

    /// Sets the zone of this client and its clones.
    ///
    /// Requests at [`Consistency::LocalOne`] and [`Consistency::LocalQuorum`] go only to nodes of this zone, and
    /// fail with [`ErrorCode::Unavailable`] if none can be reached. Other gets and puts prefer the zone's
    /// replicas.
    ///
    /// By default, the first request at a local level sets the zone to that of the contact node. A client from
    /// [`Client::with_quic`] has no default: each request uses the zone of the node that receives it.
    pub fn set_zone(&self, zone: impl Into<String>) {
        if let Transport::Quic(connections) = &self.transport {
            connections.set_zone(zone.into());
        }
    }

    /// Returns this client with `timeout` for requests that do not set their own. The default is 5 s, and
    /// the timeout is capped at 49 days. Repairs and administrative changes have fixed timeouts.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout: timeout.min(TIMEOUT_MAX), ..self }
    }

    /// Returns this client with writes that no node orders after the [ordering time](chinwag_protocol::deadline) `deadline_ms`. A gateway
    /// uses this method for the deadline of its own client. By default, a write's deadline follows from its timeout alone.
    #[doc(hidden)]
    #[must_use]
    pub fn with_deadline(self, deadline_ms: Option<u64>) -> Self {
        Self { deadline_ms, ..self }
    }

    /// Returns the cluster's [ordering time](chinwag_protocol::deadline) in milliseconds, as far as this client knows it.
    #[doc(hidden)]
    pub fn ordering_time_ms(&self) -> Option<u64> {
        match &self.transport {
            Transport::Quic(connections) => connections.clock.time_ms(Instant::now()),
            Transport::InProcess(node) => node.ordering_time_ms(),
        }
    }

    /// Returns this client with reads that fail as soon as the client's only node has
    /// [failed](RequestError::is_node_failure). By default, a read reconnects until its timeout expires.
    ///
    /// This setting is for a caller that has one client for each node, and fails over among those clients itself.
    #[must_use]
    pub fn fail_fast(self) -> Self {
        Self { fails_fast: true, ..self }
    }

    /// Returns a client for the bucket `name` that shares this client's connections. Each bucket is a
    /// separate key namespace. The default bucket is `default`.
    ///
    /// This call does not check that the bucket exists. If it does not, requests fail with
    /// [`ErrorCode::Invalid`].
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(client: chinwag_client::Client) -> Result<(), chinwag_client::RequestError> {
    /// let carts = client.bucket("carts");
    /// carts.put("alice", "1 x tea").await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn bucket(&self, name: impl Into<String>) -> Self {
        Self { bucket: Some(name.into()), ..self.clone() }
    }

    /// Returns a client whose requests, if `strict` is true, count only primaries toward their quorum. No
    /// fallback is then used in place of an unreachable primary, so reads and writes with R + W > N either
    /// overlap or fail, even during a network partition.
    ///
    /// The default is false (sloppy quorum). Individual requests can override the setting.
    #[must_use]
    pub fn strict(&self, strict: bool) -> Self {
        Self { strict, ..self.clone() }
    }

    /// Returns a client whose gets have the given [maximum staleness](MaxStaleness) unless they set their own.
    /// The default is the bucket's setting. Updates and watches ignore the maximum staleness.
    /// [`Get::max_staleness`] says which gets accept a bound.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(client: chinwag_client::Client) -> Result<(), chinwag_client::RequestError> {
    /// let recent = client.strict(true).max_staleness(std::time::Duration::from_millis(500));
    /// let cart = recent.get("alice").await?;
    /// println!("{} siblings, at most {:?} old", cart.siblings.len(), cart.staleness_bound);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn max_staleness(&self, max_staleness: impl Into<MaxStaleness>) -> Self {
        Self { max_staleness: max_staleness.into(), ..self.clone() }
    }

    /// Returns a client whose requests use the given consistency level unless they set their own. The default
    /// is [`Consistency::Quorum`].
    #[must_use]
    pub fn consistency(&self, consistency: Consistency) -> Self {
        Self { consistency, ..self.clone() }
    }

    /// Reads `key` (1 byte to 4 KiB) from this client's bucket.
    ///
    /// Returns a builder: set options, then `.await` it. The coordinator responds once R replicas have
    /// responded. R and the timeout are the client's (by default a quorum and 5 s) unless
    /// [`Get::consistency`] and [`Get::timeout`] set them.
    ///
    /// A missing, deleted or expired key yields no siblings. Concurrent writes yield several: merge them, and
    /// pass the result's context to [`Put::context`]. In a typed bucket, use [`GetResult::into_value`].
    ///
    /// # Errors
    /// - [`RequestError::Connect`]: no node can be reached.
    /// - [`ErrorCode::Unavailable`]: fewer than R replicas are reachable. Retry, or lower the consistency
    ///   level.
    /// - [`ErrorCode::Unknown`]: fewer than R replicas responded in time. A read is always safe to retry.
    /// - [`ErrorCode::Invalid`]: the bucket does not exist, the key is invalid, or R exceeds the
    ///   replication factor.
    /// - [`ErrorCode::WrongKind`]: the bucket holds registers; use [`Client::read`].
    ///
    /// # Examples
    /// ```no_run
    /// # use chinwag_client::{Client, Consistency, RequestError};
    /// # async fn example(client: Client) -> Result<(), RequestError> {
    /// let cart = client.get("cart").consistency(Consistency::One).await?;
    /// for sibling in &cart.siblings {
    ///     println!("{:?}", sibling.value);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn get(&self, key: impl Into<Bytes>) -> Get<'_> {
        Get::new(self, key.into())
    }

    /// Writes `value` to `key` (1 byte to 4 KiB) in this client's bucket.
    ///
    /// Returns a builder: set options, then `.await` it. The coordinator responds once W replicas have stored
    /// the write. W and the timeout are the client's (by default a quorum and 5 s) unless
    /// [`Put::consistency`] and [`Put::timeout`] set them.
    ///
    /// By default the write has no causal context, so the value becomes a sibling of any existing values.
    /// [`Put::context`] makes it replace the values that were read. In a last-writer-wins or typed bucket,
    /// the value replaces the existing one without a context. [`Put::ttl`] makes the value expire.
    ///
    /// # Errors
    /// - [`RequestError::Connect`] or [`ErrorCode::Unavailable`]: no node, or fewer than W replicas, can
    ///   be reached. Nothing was changed.
    /// - [`ErrorCode::Invalid`]: the bucket does not exist, the key or the context is invalid, the value
    ///   is too large (over 1 MiB by default), the key would have too many siblings (over 100 by default), or
    ///   W exceeds the replication factor. Nothing was changed.
    /// - [`ErrorCode::WrongKind`]: the bucket holds registers, or a context was given in a
    ///   last-writer-wins bucket. Nothing was changed.
    /// - [`ErrorCode::Unknown`] or [`ErrorCode::Internal`]: the request timed out or the node failed.
    ///   The write may have been applied, and a retry may create a duplicate sibling.
    ///
    /// # Examples
    /// ```no_run
    /// # use chinwag_client::{Client, RequestError};
    /// # async fn example(client: Client) -> Result<(), RequestError> {
    /// let cart = client.get("cart").await?;
    /// client.put("cart", "2 x tea").context(cart.context).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Put<'_> {
        Put::new(self, key.into(), Some(value.into()), None)
    }

    /// Deletes the versions of `key` that `context` covers. A value that was written concurrently survives.
    /// In a last-writer-wins or typed bucket, pass `None`. For a register, use
    /// [`delete_register`](Self::delete_register).
    ///
    /// Returns a builder with the options and defaults of [`Client::put`]: unless set otherwise, a quorum and
    /// 5 s.
    ///
    /// # Errors
    /// The errors of [`Client::put`], and [`ErrorCode::WrongKind`] if `context` is `None` in a siblings
    /// bucket.
    ///
    /// # Examples
    /// ```no_run
    /// # use chinwag_client::{Client, RequestError};
    /// # async fn example(client: Client) -> Result<(), RequestError> {
    /// let cart = client.get("cart").await?;
    /// client.delete("cart", cart.context).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn delete(&self, key: impl Into<Bytes>, context: impl Into<Option<Context>>) -> Put<'_> {
        Put::new(self, key.into(), None, context.into())
    }

    /// Returns the contact node's membership list, sorted by name.
    ///
    /// # Errors
    /// [`RequestError`] if no node responds within the client's timeout (5 s by default). Nothing was
    /// changed.
    pub async fn members(&self) -> Result<Vec<MemberInfo>, RequestError> {
        match self.send(RoutingRequest::Members, self.timeout).await? {
            Response::Members(members) => Ok(members),
            other => Err(unexpected_response(other)),
        }
    }

    /// Returns the contact node's view of the ring for this client's bucket: the owners of each partition.
    ///
    /// # Errors
    /// [`ErrorCode::Invalid`] if the bucket does not exist, or another [`RequestError`] if no node
    /// responds within the client's timeout (5 s by default). Nothing was changed.
    pub async fn ring(&self) -> Result<RingInfo, RequestError> {
        match self.send(RoutingRequest::Ring { bucket: self.bucket.clone() }, self.timeout).await? {
            Response::Ring(ring) => {
                self.kinds.lock().insert(self.bucket_name().to_owned(), ring.kind);
                Ok(ring)
            }
            other => Err(unexpected_response(other)),
        }
    }

    fn bucket_name(&self) -> &str {
        self.bucket.as_deref().unwrap_or("default")
    }

    /// Returns the kind of this client's bucket. Only the first call of this client and its clones requests the [ring](Self::ring), so
    /// the result is out of date if the bucket has since been replaced by one of another kind.
    ///
    /// # Errors
    /// The errors of [`Client::ring`], with [`ErrorCode::Unavailable`] in place of an unknown outcome.
    pub async fn bucket_kind(&self) -> Result<BucketKind, RequestError> {
        let known = self.kinds.lock().get(self.bucket_name()).copied();
        match known {
            Some(kind) => Ok(kind),
            None => self.fetch_kind().await,
        }
    }

    /// Asks a node for the kind of this client's bucket.
    async fn fetch_kind(&self) -> Result<BucketKind, RequestError> {
        Ok(self.ring().await.map_err(RequestError::into_unapplied)?.kind)
    }

    /// Returns true if a request failed with `error` only because the bucket no longer has the kind `assumed`. The client then knows
    /// the new kind.
    async fn has_kind_changed(&self, assumed: BucketKind, error: &RequestError) -> bool {
        error.code() == ErrorCode::WrongKind && self.fetch_kind().await.is_ok_and(|kind| kind != assumed)
    }

    /// Returns the partition and the replicas of `key` in this client's bucket.
    ///
    /// # Errors
    /// [`ErrorCode::Invalid`] if the bucket does not exist or the key is invalid, or another
    /// [`RequestError`] if no node responds within the client's timeout (5 s by default). Nothing was
    /// changed.
    pub async fn locate(&self, key: impl Into<Bytes>) -> Result<LocateResponse, RequestError> {
        let request = RoutingRequest::Locate { bucket: self.bucket.clone(), key: key.into() };
        match self.send(request, self.timeout).await? {
            Response::Locate(located) => Ok(located),
            other => Err(unexpected_response(other)),
        }
    }

    /// Returns the contact node's metrics, always in the same order.
    ///
    /// # Errors
    /// [`RequestError`] if no node responds within the client's timeout (5 s by default). Nothing was
    /// changed.
    pub async fn metrics(&self) -> Result<Vec<Metric>, RequestError> {
        match self.send(NodeRequest::Metrics, self.timeout).await? {
            Response::Metrics(metrics) => Ok(metrics),
            other => Err(unexpected_response(other)),
        }
    }

    /// Long-polls for membership changes.
    ///
    /// Without a cursor, returns the full membership list. Given the cursor of the previous response, returns
    /// the changes since then as soon as there are any. Returns no changes if there are none within
    /// `timeout`, which the node caps at 30 s.
    ///
    /// # Errors
    /// [`RequestError`] if no node responds within `timeout` plus the client's timeout (5 s by default).
    /// Nothing was changed. Retry with the same cursor: if changes were missed, the response is the full
    /// list.
    pub async fn watch_members(
        &self,
        after: Option<WatchCursor>,
        timeout: Duration,
    ) -> Result<WatchResponse, RequestError> {
        let request = NodeRequest::WatchMembers { after, wait_ms: to_timeout_ms(timeout) };
        match self.send(request, timeout.min(TIMEOUT_MAX) + self.timeout).await? {
            Response::WatchMembers(watched) => Ok(watched),
            other => Err(unexpected_response(other)),
        }
    }

    /// Returns the contact node's cluster time, since the Unix epoch. Values and credentials expire by that time.
    ///
    /// # Errors
    /// [`RequestError`] if no node responds within the client's timeout (5 s by default).
    pub async fn cluster_time(&self) -> Result<Duration, RequestError> {
        Ok(Duration::from_micros(self.first_id().await?.created_at_us))
    }

    async fn first_id(&self) -> Result<OperationId, RequestError> {
        match self.send(RoutingRequest::FirstId, self.timeout).await? {
            Response::FirstId(id) => Ok(id),
            other => Err(unexpected_response(other)),
        }
    }

    /// Closes the connections of this client and its clones, and notifies the nodes at once. Later requests
    /// open new connections.
    pub async fn close(&self) {
        if let Transport::Quic(connections) = &self.transport {
            connections.close().await;
        }
    }

    fn options(&self) -> RequestOptions {
        RequestOptions {
            consistency: self.consistency,
            strict: self.strict,
            timeout_ms: to_timeout_ms(self.timeout),
            trace: None,
            staleness: false,
        }
    }

    /// Returns a write of `key` in this client's bucket, with this client's options.
    fn new_write(&self, key: Bytes, operations: Vec<TypedOp>) -> WriteRequest {
        let write = WriteRequest::new(self.bucket.clone(), key, operations, self.options());
        WriteRequest { deadline_ms: self.deadline_ms, ..write }
    }

    fn routing(&self) -> Routing {
        match &self.transport {
            Transport::Quic(connections) => connections.routing(),
            Transport::InProcess(_) => Routing::Automatic,
        }
    }

    /// Returns the connected replicas of `key`. Returns none for a traced request, which must measure the
    /// contact node.
    async fn replicas(&self, key: &[u8], options: &RequestOptions) -> Vec<Arc<NodeConnection>> {
        match &self.transport {
            Transport::Quic(connections) if options.trace.is_none() => {
                connections.routed_replicas(&self.bucket, key, self.timeout).await
            }
            Transport::Quic(_) | Transport::InProcess(_) => Vec::new(),
        }
    }
}

/// Binds a new UDP socket and creates a connection manager on it.
fn bind_connections(
    addresses: &[SocketAddr],
    identity: &TlsIdentity,
) -> Result<ConnectionManager, SetupError> {
    ConnectionManager::new(ClientEndpoint::bind()?, quic_config(identity)?, addresses, true)
}

/// Returns the QUIC configuration of a client that authenticates with `identity`. Connections send a
/// keep-alive every 3 s, and time out after 10 s of silence.
///
/// # Errors
/// [`TlsError`] if the identity cannot be used.
pub fn quic_config(identity: &TlsIdentity) -> Result<quinn::ClientConfig, TlsError> {
    let mut config = quinn::ClientConfig::new(Arc::new(identity.quic_client()?));
    config
        .transport_config(Arc::new(transport_config()))
        .initial_dst_cid_provider(Arc::new(client_initial_id));
    Ok(config)
}

/// Returns the QUIC transport settings, which keep an idle connection open and detect a dead node within
/// seconds.
fn transport_config() -> quinn::TransportConfig {
    let mut transport = quinn::TransportConfig::default();
    // Let the node receive up to three packets before it must send an ACK. A batch of requests usually fits
    // in that many, so its ACK travels with the response instead of in a packet of its own. The threshold
    // must stay low: if it exceeded the congestion window, the client could not send enough packets to
    // trigger an ACK, and would stall until the node's ACK timer fires.
    let mut ack = quinn::AckFrequencyConfig::default();
    ack.ack_eliciting_threshold(3_u8.into());
    // The node must acknowledge a reordered packet at once. After the ACK delay, the packet would count as lost.
    ack.reordering_threshold(1_u8.into());
    transport.ack_frequency_config(Some(ack));
    // Nodes open no streams to clients, and QUIC allocates state for every stream that it allows.
    transport.max_concurrent_bidi_streams(0_u8.into()).max_concurrent_uni_streams(0_u8.into());
    // Jumbo datagrams never exceed the size that the node accepts.
    socket::enable_jumbo_discovery(&mut transport);
    socket::tolerate_reordering(&mut transport);
    transport.keep_alive_interval(Some(Duration::from_secs(3)));
    transport.max_idle_timeout(Some(quinn::IdleTimeout::from(quinn::VarInt::from_u32(10_000))));
    transport
}

fn unexpected_response(response: Response) -> RequestError {
    // Report only the variant's name, because its contents may be user data.
    let kind: String = format!("{response:?}").chars().take_while(|it| it.is_alphanumeric()).collect();
    RequestError::Protocol(kind)
}

/// Converts a timeout to its wire format, clamped to the range from 1 ms to about 49 days.
fn to_timeout_ms(timeout: Duration) -> u32 {
    u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX).max(1)
}
