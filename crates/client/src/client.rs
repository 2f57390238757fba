//! Requests to a cluster, and what comes of them.

mod admin;
mod multi_key;
mod register;
mod request;
mod session;
mod update;
mod watch;

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_protocol::codec;
use chinwag_protocol::credential::{Credential, CredentialError, DialError, certificate_rejection};
use chinwag_protocol::frame::CallError;
use chinwag_protocol::metrics::Metric;
use chinwag_protocol::socket;
use chinwag_protocol::wire::{
    AntiEntropyStatus, Consistency, DumpPage, ErrorCode, ErrorResponse, LocateResponse, MemberInfo,
    RepairReport, RepairScope, Request, RequestHandler, RequestOptions, Response, RingInfo, WatchCursor,
    WatchResponse,
};
use tokio::time::{Instant, timeout_at};

use crate::connections::{ConnectionManager, NodeConnection};
use crate::context::Context;
use crate::ids::OperationIdGenerator;
use crate::system::ConnectConfig;
pub use multi_key::{KeyEntry, KeyPage, List};
pub use register::{RegisterChange, RegisterError};
pub use request::{Get, GetResult, Put, PutResult, Sibling};
pub use session::{Session, SessionToken, SessionTokenError};
pub use update::{MergeError, UpdateError};
pub use watch::{ChangeBatch, ChangeCursor, CursorError, Watch};

/// How long a coordinator may take unless a request says otherwise.
pub const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// What an answer may take beyond the coordinator's own timeout before the connection is given up.
const RESPONSE_GRACE: Duration = Duration::from_millis(500);
/// A repair may move a whole disk.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(600);

/// A client. Clones share their connections; requests on one run side by side.
#[derive(Debug, Clone)]
pub struct Client {
    transport: Transport,
    id_generator: Arc<OperationIdGenerator>,
    timeout: Duration,
    /// Whose keys its requests are about; `None` for `default`.
    bucket: Option<String>,
    /// Whether its requests count primaries only, unless they are told otherwise.
    primaries: bool,
    /// Likewise how many replicas must answer.
    consistency: Consistency,
}

/// How a client reaches members.
#[derive(Debug, Clone)]
enum Transport {
    Quic(Arc<ConnectionManager>),
    InProcess(Arc<dyn RequestHandler>),
}

/// A client could not be set up. Nothing was sent.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// No address of a member was given.
    #[error("no member to connect to: give the address of at least one")]
    NoAddress,
    /// None of the members' names has an address.
    #[error("cannot resolve `{0}`, which is to be HOST:PORT with commas between several: {1}")]
    Resolve(String, #[source] std::io::Error),
    /// The file with the secret cannot be read, or holds none.
    #[error("cannot read the cluster secret {}: {}", .0.display(), .1)]
    Secret(PathBuf, #[source] std::io::Error),
    /// The local UDP socket could not be opened.
    #[error("cannot open a UDP socket: {0}")]
    Socket(#[from] std::io::Error),
    /// The credential cannot be used.
    #[error(transparent)]
    Credential(#[from] CredentialError),
}

/// A request was not answered with what it asked for.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// No member could be reached: nothing was sent, safe to retry.
    #[error("cannot reach {address}: {reason}")]
    Connect {
        /// The last address tried.
        address: SocketAddr,
        /// Why not: whether it is worth another try.
        reason: DialError,
    },
    /// The request is wrong; nothing was changed. Repeating it gives the same answer.
    #[error("{0}")]
    Invalid(String),
    /// The key's bucket is of another kind than the request: a get of a register or a read of anything else, a context where the
    /// last writer wins, a delete without one among siblings. Nothing was changed; repeating it gives the same answer.
    #[error("{0}")]
    WrongKind(String),
    /// Too few replicas can be reached; nothing was changed, safe to retry.
    #[error("{0}")]
    Unavailable(String),
    /// No answer in time: a write may have been applied. Read the key to find out.
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// The member failed while it worked on the request: a write may have been applied.
    #[error("the member failed: {0}")]
    Internal(String),
    /// The answer is not of this protocol; the member is of another version.
    #[error("the member answered with something else than was asked for: {0}")]
    Protocol(String),
    /// No owner that could be reached in time had what the [`Session`] depends on; the text names the partition and the
    /// versions. Safe to retry, here or at another member.
    #[error("dependency not met: {0}")]
    DependencyNotMet(String),
    /// The session depends on writes whose every copy is gone. Repeating it gives the same answer, until somebody
    /// [accepts the loss](Get::accept_loss).
    #[error("dependency lost: {0}")]
    DependencyLost(String),
    /// The session's token would pass 16 KiB; nothing was changed. It shrinks once all owners are up to date.
    #[error("{0}")]
    TokenTooLarge(String),
}

impl RequestError {
    /// Whether a write that failed so is known to have changed nothing.
    pub fn nothing_changed(&self) -> bool {
        match self {
            Self::Connect { .. }
            | Self::Invalid(_)
            | Self::WrongKind(_)
            | Self::Unavailable(_)
            | Self::DependencyNotMet(_)
            | Self::DependencyLost(_)
            | Self::TokenTooLarge(_) => true,
            Self::Unknown(_) | Self::Internal(_) | Self::Protocol(_) => false,
        }
    }

    /// Whether the same request may succeed a little later.
    pub fn is_retryable(&self) -> bool {
        matches!(
            self,
            Self::Connect { reason: DialError::Failed(_), .. }
                | Self::Unavailable(_)
                | Self::Unknown(_)
                | Self::DependencyNotMet(_)
        )
    }
}

impl Client {
    /// A client of the cluster that `nodes` belong to: `HOST:PORT`, with commas between several, which are tried in order.
    ///
    /// For each connection it draws a key and reads the file `secret` anew, and it looks the names up again when a member does not
    /// answer: it outlasts its certificates, a change of the secret, and new addresses. Otherwise it is as one from [`Client::new`].
    ///
    /// # Errors
    /// [`SetupError`] if no name has an address or the file holds no secret. Must be called within a tokio runtime.
    pub fn connect(nodes: &str, secret: impl Into<PathBuf>) -> Result<Self, SetupError> {
        let connect_config = ConnectConfig { nodes: nodes.to_owned(), secret: secret.into() };
        let mut connections =
            bind_connections(&connect_config.resolve_blocking()?, &connect_config.credential()?)?;
        connections.connect_config = Some(connect_config);
        Ok(Self::with_transport(Transport::Quic(connections.into())))
    }

    /// A client of the cluster that the members at `addresses` belong to, which are tried in order. It connects with the first
    /// request, and learns from the cluster who owns which key: gets and puts then go to an owner of their key, the same one as
    /// long as it can be reached. Everything else goes to the first address that answers: what is about one member (gets that
    /// are local or ask for evidence, and all that is traced, among it), and what no owner can be reached for.
    ///
    /// # Errors
    /// [`SetupError`] if there is no address, no socket or no usable credential. Must be called within a tokio runtime.
    pub fn new(addresses: &[SocketAddr], credential: &Credential) -> Result<Self, SetupError> {
        Ok(Self::with_transport(Transport::Quic(bind_connections(addresses, credential)?.into())))
    }

    /// A client that uses a given QUIC endpoint, with a configuration made by [`quic_config`]: many clients on one
    /// socket, or a simulated one. It asks the members at `addresses` alone, the first one that answers, whoever owns a key.
    ///
    /// # Errors
    /// As [`Client::new`].
    pub fn with_quic(
        endpoint: quinn::Endpoint,
        config: quinn::ClientConfig,
        addresses: &[SocketAddr],
    ) -> Result<Self, SetupError> {
        Ok(Self::with_transport(Transport::Quic(
            ConnectionManager::new(endpoint, config, addresses, false)?.into(),
        )))
    }

    /// A client of a member that runs in this process.
    pub fn in_process(node: Arc<dyn RequestHandler>) -> Self {
        Self::with_transport(Transport::InProcess(node))
    }

    fn with_transport(transport: Transport) -> Self {
        Self {
            transport,
            id_generator: Arc::default(),
            timeout: TIMEOUT_DEFAULT,
            bucket: None,
            primaries: false,
            consistency: Consistency::Quorum,
        }
    }

    /// Presents `credential` in all later handshakes of this client and its clones. Open connections stay open. A client from
    /// [`Client::new`] needs this call before its certificate expires, and when the cluster's secret changes.
    ///
    /// # Errors
    /// [`CredentialError`] if the credential cannot be used. The client then keeps its previous credential.
    pub fn set_credential(&self, credential: &Credential) -> Result<(), CredentialError> {
        if let Transport::Quic(connections) = &self.transport {
            connections.set_config(quic_config(credential)?);
        }
        Ok(())
    }

    /// The same client with another timeout for requests that set none of their own, [`Client::repair`] excepted.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// The same client, on the same connections, for the keys of a bucket: a key names another thing in each. A client is
    /// of the bucket `default` until told otherwise.
    ///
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

    /// The same client, whose requests count primaries only unless they are told otherwise: no fallback may stand in for an
    /// unreachable replica, so that reads and writes with R + W > N meet in a divided cluster too, or fail.
    #[must_use]
    pub fn primaries(&self, primaries: bool) -> Self {
        Self { primaries, ..self.clone() }
    }

    /// The same client, whose requests wait for so many replicas unless they are told otherwise: a quorum at first.
    #[must_use]
    pub fn consistency(&self, consistency: Consistency) -> Self {
        Self { consistency, ..self.clone() }
    }

    /// Reads `key`. Await the request, or set its options first.
    pub fn get(&self, key: impl Into<Bytes>) -> Get<'_> {
        Get::new(self, key.into())
    }

    /// Writes `value` to `key`. Without a context the value becomes a sibling of whatever is there; in a bucket in which the
    /// last writer wins it takes its place.
    pub fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Put<'_> {
        Put::new(self, key.into(), Some(value.into()), None)
    }

    /// Deletes what `context` has seen of `key`; a concurrent value survives. In a bucket in which the last writer wins give
    /// `None`. For a register there is [`delete_register`](Self::delete_register).
    pub fn delete(&self, key: impl Into<Bytes>, context: impl Into<Option<Context>>) -> Put<'_> {
        Put::new(self, key.into(), None, context.into())
    }

    /// The members the coordinator knows, in name order.
    ///
    /// # Errors
    /// [`RequestError`]; nothing was changed.
    pub async fn members(&self) -> Result<Vec<MemberInfo>, RequestError> {
        match self.send(Request::Members, self.timeout).await? {
            Response::Members(members) => Ok(members),
            other => Err(unexpected_response(other)),
        }
    }

    /// Who owns which partition for the keys of this client's bucket, as the coordinator sees it.
    ///
    /// # Errors
    /// [`RequestError`]; nothing was changed.
    pub async fn ring(&self) -> Result<RingInfo, RequestError> {
        match self.send(Request::Ring { bucket: self.bucket.clone() }, self.timeout).await? {
            Response::Ring(ring) => Ok(ring),
            other => Err(unexpected_response(other)),
        }
    }

    /// Where `key` lives.
    ///
    /// # Errors
    /// [`RequestError`]; nothing was changed.
    pub async fn locate(&self, key: impl Into<Bytes>) -> Result<LocateResponse, RequestError> {
        let request = Request::Locate { bucket: self.bucket.clone(), key: key.into() };
        match self.send(request, self.timeout).await? {
            Response::Locate(located) => Ok(located),
            other => Err(unexpected_response(other)),
        }
    }

    /// One page of what the coordinator itself holds; give the page's `next` to go on.
    ///
    /// # Errors
    /// [`RequestError`]; nothing was changed.
    pub async fn dump(&self, after: Option<Bytes>) -> Result<DumpPage, RequestError> {
        match self.send(Request::Dump { after }, self.timeout).await? {
            Response::Dump(page) => Ok(page),
            other => Err(unexpected_response(other)),
        }
    }

    /// One page of all that the coordinator itself has stored, for a backup, and what to give for the next.
    ///
    /// # Errors
    /// [`RequestError`]; nothing was changed.
    pub async fn backup(&self, after: Option<Bytes>) -> Result<(Bytes, Option<Bytes>), RequestError> {
        match self.send(Request::Backup { after }, self.timeout).await? {
            Response::Backup { page, next } => Ok((page, next)),
            other => Err(unexpected_response(other)),
        }
    }

    /// Has the coordinator run one round of anti-entropy with each member it shares a partition with, and waits for it.
    ///
    /// # Errors
    /// [`RequestError`]; a broken-off repair has changed nothing but what it repaired.
    pub async fn repair(&self) -> Result<RepairReport, RequestError> {
        self.repair_within(RepairScope::default()).await
    }

    /// The same with one member or for some partitions only.
    ///
    /// # Errors
    /// [`RequestError`]; a broken-off repair has changed nothing but what it repaired.
    pub async fn repair_within(&self, scope: RepairScope) -> Result<RepairReport, RequestError> {
        match self.send(Request::Repair(scope), REPAIR_TIMEOUT).await? {
            Response::Repair(report) => Ok(report),
            other => Err(unexpected_response(other)),
        }
    }

    /// When the coordinator's trees were last equal to those of others, of one partition or of all.
    ///
    /// # Errors
    /// [`RequestError`]; nothing was changed.
    pub async fn anti_entropy(&self, partition: Option<u16>) -> Result<Vec<AntiEntropyStatus>, RequestError> {
        match self.send(Request::AntiEntropy { partition }, self.timeout).await? {
            Response::AntiEntropy(pairs) => Ok(pairs),
            other => Err(unexpected_response(other)),
        }
    }

    /// What the coordinator counts and measures of itself, always in the same order.
    ///
    /// # Errors
    /// [`RequestError`]; nothing was changed.
    pub async fn metrics(&self) -> Result<Vec<Metric>, RequestError> {
        match self.send(Request::Metrics, self.timeout).await? {
            Response::Metrics(metrics) => Ok(metrics),
            other => Err(unexpected_response(other)),
        }
    }

    /// Waits for what becomes of the members: answers with their table at first, then, given the cursor of the answer
    /// before, with the changes since, as soon as there are any. With none after `timeout` (the member may have less:
    /// half a minute) it answers with none.
    ///
    /// # Errors
    /// [`RequestError`]; nothing was changed. Ask again with the same cursor: if changes were missed, the answer is the
    /// whole table.
    pub async fn watch_members(
        &self,
        after: Option<WatchCursor>,
        timeout: Duration,
    ) -> Result<WatchResponse, RequestError> {
        let request = Request::Watch { after, wait_ms: to_timeout_ms(timeout) };
        match self.send(request, timeout + self.timeout).await? {
            Response::Watch(watched) => Ok(watched),
            other => Err(unexpected_response(other)),
        }
    }

    /// Ends the connections; the members learn of it at once. Later requests open new ones.
    pub async fn close(&self) {
        if let Transport::Quic(connections) = &self.transport {
            connections.close().await;
        }
    }

    fn options(&self) -> RequestOptions {
        RequestOptions {
            consistency: self.consistency,
            primaries: self.primaries,
            timeout_ms: to_timeout_ms(self.timeout),
            trace: None,
            staleness: false,
        }
    }

    /// Sends a request to the contact, and gives its answer.
    async fn send(&self, request: Request, timeout: Duration) -> Result<Response, RequestError> {
        self.send_with_failover(Vec::new(), request, timeout).await
    }

    /// Sends a request until one member has received it, and gives its answer: `replicas` first, as long as they do not serve, and
    /// then the contact.
    async fn send_with_failover(
        &self,
        replicas: Vec<Arc<NodeConnection>>,
        request: Request,
        timeout: Duration,
    ) -> Result<Response, RequestError> {
        match &self.transport {
            Transport::Quic(connections) => {
                Self::send_over_quic(connections, replicas, &request, timeout).await
            }
            Transport::InProcess(node) => send_in_process(node, request).await,
        }
    }

    async fn send_over_quic(
        connections: &Arc<ConnectionManager>,
        replicas: Vec<Arc<NodeConnection>>,
        request: &Request,
        timeout: Duration,
    ) -> Result<Response, RequestError> {
        let is_write = matches!(request, Request::Put { .. });
        let mut replicas = replicas.into_iter();
        let mut replica_error = None;
        let mut attempts_left = connections.address_count();
        let deadline = Instant::now() + timeout + RESPONSE_GRACE;
        loop {
            let replica = replicas.next();
            let is_replica = replica.is_some();
            let node = match replica {
                Some(replica) => replica,
                None => {
                    attempts_left = attempts_left.saturating_sub(1);
                    let contact = connections.contact(deadline).await;
                    contact.map_err(|(address, reason)| {
                        replica_error.take().unwrap_or(RequestError::Connect { address, reason })
                    })?
                }
            };
            let &NodeConnection { address, ref connection, ref caller } = &*node;
            let error = match timeout_at(deadline, caller.request(request)).await {
                Ok(Ok(response)) => match decode_response(&response) {
                    Err(error @ RequestError::Unavailable(_)) if is_replica => {
                        connections.mark_rings_stale();
                        replica_error = Some(error);
                        continue;
                    }
                    response => {
                        if lacks_coverage(request, &response) && connections.address_count() > 1 {
                            connections.rotate_contact(caller);
                        }
                        return response;
                    }
                },
                Ok(Err(CallError::TooLong)) => {
                    return Err(RequestError::Invalid(CallError::TooLong.to_string()));
                }
                Ok(Err(error)) => error,
                Err(_elapsed) => {
                    return Err(RequestError::Unknown(format!("{address} did not answer in time")));
                }
            };
            if is_replica {
                connections.mark_rings_stale();
            }
            connections.rotate_contact(caller);
            if let Some(reason) = certificate_rejection(connection) {
                if attempts_left == 0 {
                    return Err(RequestError::Connect { address, reason });
                }
                continue;
            }
            match error {
                CallError::Lost if is_write || attempts_left == 0 => {
                    return Err(RequestError::Unknown(format!("{address}: {error}")));
                }
                error if attempts_left == 0 => {
                    return Err(RequestError::Connect {
                        address,
                        reason: DialError::Failed(error.to_string()),
                    });
                }
                _ => {}
            }
        }
    }

    /// The owners of `key` that can be asked; none for a request that is traced, as it measures the contact.
    fn replicas(&self, key: &[u8], options: &RequestOptions) -> Vec<Arc<NodeConnection>> {
        match &self.transport {
            Transport::Quic(connections) if options.trace.is_none() => {
                connections.replicas(&self.bucket, key, self.timeout)
            }
            Transport::Quic(_) | Transport::InProcess(_) => Vec::new(),
        }
    }
}

/// Connections from a socket of their own.
fn bind_connections(
    addresses: &[SocketAddr],
    credential: &Credential,
) -> Result<ConnectionManager, SetupError> {
    // A socket of IPv6 reaches both families; a machine without IPv6 still reaches the addresses of IPv4.
    let bind_dual_stack = || socket::bind((Ipv6Addr::UNSPECIFIED, 0).into());
    let bind_v4 = || socket::bind((Ipv4Addr::UNSPECIFIED, 0).into());
    let socket = if addresses.iter().any(SocketAddr::is_ipv6) {
        bind_dual_stack().or_else(|_no_ipv6| bind_v4())?
    } else {
        bind_v4()?
    };
    let runtime = Arc::new(quinn::TokioRuntime);
    let mut config = quinn::EndpointConfig::default();
    let socket =
        socket::accept_jumbo_datagrams(&mut config, quinn::Runtime::wrap_udp_socket(&*runtime, socket)?);
    let endpoint = quinn::Endpoint::new_with_abstract_socket(config, None, socket, runtime)?;
    ConnectionManager::new(endpoint, quic_config(credential)?, addresses, true)
}

/// The QUIC settings of a client that shows `credential`.
///
/// # Errors
/// [`CredentialError`] if the credential cannot be used.
pub fn quic_config(credential: &Credential) -> Result<quinn::ClientConfig, CredentialError> {
    let mut config = quinn::ClientConfig::new(Arc::new(credential.quic_client()?));
    config.transport_config(Arc::new(transport_config()));
    Ok(config)
}

/// What a client connection asks of QUIC: noticed within seconds when the member is gone, kept open when idle.
fn transport_config() -> quinn::TransportConfig {
    let mut transport = quinn::TransportConfig::default();
    // A batch is a few packets, which its answer acknowledges in passing. With more, a small congestion window would wait for a timer.
    let mut ack = quinn::AckFrequencyConfig::default();
    ack.ack_eliciting_threshold(3_u8.into());
    transport.ack_frequency_config(Some(ack));
    // Its requests are never larger than the other end takes.
    socket::enable_jumbo_discovery(&mut transport);
    transport.keep_alive_interval(Some(Duration::from_secs(3)));
    transport.max_idle_timeout(Some(quinn::IdleTimeout::from(quinn::VarInt::from_u32(10_000))));
    transport
}

impl From<ErrorResponse> for RequestError {
    fn from(error: ErrorResponse) -> Self {
        match error.code {
            ErrorCode::Invalid => Self::Invalid(error.message),
            ErrorCode::WrongKind => Self::WrongKind(error.message),
            ErrorCode::Unavailable => Self::Unavailable(error.message),
            ErrorCode::Unknown => Self::Unknown(error.message),
            ErrorCode::Internal => Self::Internal(error.message),
            ErrorCode::DependencyNotMet => Self::DependencyNotMet(error.message),
            ErrorCode::DependencyLost => Self::DependencyLost(error.message),
            ErrorCode::TokenTooLarge => Self::TokenTooLarge(error.message),
        }
    }
}

/// The member keeps to the request's timeout itself.
async fn send_in_process(node: &Arc<dyn RequestHandler>, request: Request) -> Result<Response, RequestError> {
    let response = node.clone().handle_request(request).await;
    into_result(response.map_err(|_dropped| RequestError::Unknown("the member has stopped".to_owned()))?)
}

/// Whether a member has reached too few owners for a listing or a watch: another may reach more.
fn lacks_coverage(request: &Request, response: &Result<Response, RequestError>) -> bool {
    match response {
        Ok(Response::List(listed)) => listed.incomplete.is_some(),
        Err(RequestError::Unavailable(_)) => matches!(request, Request::List(_) | Request::Changes(_)),
        Ok(_) | Err(_) => false,
    }
}

fn decode_response(response: &[u8]) -> Result<Response, RequestError> {
    into_result(codec::decode(response).map_err(|error| RequestError::Protocol(error.to_string()))?)
}

fn into_result(response: Response) -> Result<Response, RequestError> {
    match response {
        Response::Error(error) => Err(error.into()),
        response => Ok(response),
    }
}

fn unexpected_response(response: Response) -> RequestError {
    // The kind of answer alone: what is in it may be somebody's data.
    let kind: String = format!("{response:?}").chars().take_while(|it| it.is_alphanumeric()).collect();
    RequestError::Protocol(kind)
}

/// A timeout as it travels: from 1 ms to 49 days.
fn to_timeout_ms(timeout: Duration) -> u32 {
    u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX).max(1)
}
