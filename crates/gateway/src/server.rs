//! The server: binds the ports for HTTP and RESP, and accepts connections until it is stopped. TLS and tokens
//! are required on every address except loopback.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use std::{fmt, io};

use chinwag_client::Client;
use chinwag_client::admin::BucketKind;
use chinwag_protocol::socket;
use parking_lot::Mutex;
use rustls::pki_types::pem;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::authenticator::Authenticator;
use crate::connection::{self, ByteStream};
use crate::limits::{
    BODIES_BYTES_MAX, ConnectionClass, HEAD_TIMEOUT, QuotaPool, RESERVED_CONNECTIONS, RESERVED_LIFETIME,
};
use crate::metrics::GatewayMetrics;
use crate::problem::{Code, Problem};
use crate::resp::{self, RespState};
use crate::tls::Certificate;
use crate::token::BearerTokenKey;

/// How long shutdown waits for requests in flight.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a bucket's kind is cached. A bucket can be deleted, and its name reused for another kind.
const KIND_LIFETIME: Duration = Duration::from_secs(1);
/// How long a request waits for a refresh before it uses the cached kind. The key's replicas may be reachable
/// although the contact node is not.
const KIND_REFRESH_TIMEOUT: Duration = Duration::from_millis(100);
/// The delay after `accept` fails, for example for lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The minimum interval between two warnings that a port rejects connections.
const REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Detects clients that have disappeared. RESP connections have no idle timeout.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new().with_time(Duration::from_secs(60));

/// The configuration of a gateway.
#[derive(Debug)]
pub struct GatewaySettings {
    /// The client through which the gateway reaches the cluster.
    pub client: Client,
    /// The client for register buckets. It should send each register's operations to the same replica as
    /// other clients do, because proposers on several nodes keep aborting each other's rounds.
    pub register_client: Client,
    /// Names in the `Host` header that are served without a token on a listener without TLS, besides loopback
    /// addresses and `localhost`. They are compared without regard to case or port.
    pub allowed_hosts: Vec<String>,
    /// The maximum number of HTTP and RESP connections, of which one client address can use about half. Up to 64
    /// further connections serve only health checks and metrics.
    pub connections_max: usize,
    /// Whether the gateway runs inside a node, to which `client` is connected. It then serves that node's
    /// metrics with its own.
    pub is_embedded: bool,
    /// Converts the tokens of clients to principals.
    pub authenticator: Authenticator,
}

/// A protocol that a gateway serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// The HTTP API, the metrics and the dashboard.
    Http,
    /// The Redis protocol, in versions 2 and 3.
    Resp,
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Http => "HTTP",
            Self::Resp => "the Redis protocol",
        })
    }
}

/// The bound ports of a gateway, which are not yet being served.
#[derive(Debug)]
pub struct GatewayListener {
    ports: Vec<Port>,
    tls: Option<Certificate>,
}

#[derive(Debug)]
struct Port {
    protocol: Protocol,
    socket: TcpListener,
    address: SocketAddr,
}

/// An error in binding the gateway's port or loading its certificate.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// The address is not loopback and TLS is off, so anyone who can reach it could read and write all keys.
    #[error(
        "{0} on {1} requires TLS, because the address is reachable from other machines\n\
         hint: set --http-cert and --http-key, or listen on 127.0.0.1"
    )]
    NeedsTls(Protocol, SocketAddr),
    /// A PEM file cannot be read, or contains no certificate or key.
    #[error("cannot read {} as PEM: {}", .0.display(), .1)]
    Pem(PathBuf, #[source] pem::Error),
    /// The certificate and the key do not match, or are of an unsupported type.
    #[error("invalid TLS certificate or private key: {0}")]
    Tls(#[from] rustls::Error),
    /// The operating system cannot bind the address.
    #[error("cannot listen on {1} for {0}: {2}")]
    Socket(Protocol, SocketAddr, #[source] io::Error),
}

/// A handle to a running gateway. Dropping it does not stop the gateway.
#[derive(Debug)]
pub struct Gateway(Arc<GatewayState>);

/// The state that all connections share.
#[derive(Debug)]
pub(crate) struct GatewayState {
    pub(crate) settings: GatewaySettings,
    pub(crate) needs_token: bool,
    pub(crate) certificate: Mutex<Option<Certificate>>,
    pub(crate) connections: Arc<QuotaPool>,
    /// The memory quota for HTTP bodies and for RESP commands and replies, in bytes.
    pub(crate) memory: Arc<QuotaPool>,
    pub(crate) metrics: GatewayMetrics,
    /// A cache of bucket kinds, each with the time at which it was fetched.
    kinds: Mutex<BTreeMap<String, (BucketKind, Instant)>>,
    pub(crate) resp: RespState,
    pub(crate) stop: CancellationToken,
    tasks: TaskTracker,
}

impl GatewayListener {
    /// Binds an address for each protocol. `tls` gives the paths of the PEM files of a certificate chain and its
    /// key. With TLS, clients of every protocol need a token.
    ///
    /// # Errors
    /// - [`BindError::NeedsTls`]: `tls` is `None` and an address is not a loopback address.
    /// - [`BindError::Pem`] or [`BindError::Tls`]: the certificate or the key cannot be loaded.
    /// - [`BindError::Socket`]: an address cannot be bound.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    pub fn bind(
        addresses: &[(Protocol, SocketAddr)],
        tls: Option<(&Path, &Path)>,
    ) -> Result<Self, BindError> {
        let tls = tls.map(|(chain, key)| Certificate::load(chain, key)).transpose()?;
        let mut ports = Vec::new();
        for &(protocol, address) in addresses {
            if tls.is_none() && !address.ip().is_loopback() {
                return Err(BindError::NeedsTls(protocol, address));
            }
            let socket = socket::listen(address)
                .and_then(TcpListener::from_std)
                .map_err(|error| BindError::Socket(protocol, address, error))?;
            ports.push(Port { protocol, address: socket.local_addr().unwrap_or(address), socket });
        }
        Ok(Self { ports, tls })
    }

    /// Returns the base URL of each protocol, with the port that was actually bound.
    pub fn urls(&self) -> Vec<String> {
        let scheme = |protocol| match (protocol, &self.tls) {
            (Protocol::Http, None) => "http",
            (Protocol::Http, Some(_)) => "https",
            (Protocol::Resp, None) => "redis",
            (Protocol::Resp, Some(_)) => "rediss",
        };
        self.ports.iter().map(|port| format!("{}://{}", scheme(port.protocol), port.address)).collect()
    }

    /// Starts serving on the current tokio runtime.
    pub fn serve(self, settings: GatewaySettings) -> Gateway {
        let gateway = GatewayState::new(settings, self.tls.is_some());
        *gateway.certificate.lock() = self.tls;
        for port in self.ports {
            gateway.tasks.spawn(gateway.stop.clone().run_until_cancelled_owned(port.accept(gateway.clone())));
        }
        Gateway(gateway)
    }
}

impl Port {
    async fn accept(self, gateway: Arc<GatewayState>) {
        let Self { protocol, socket, address } = self;
        let mut reserved = VecDeque::<JoinHandle<_>>::new();
        let mut next_warning_at = Instant::now();
        loop {
            let accepted = socket.accept().await;
            let Ok((stream, from)) = accepted
                .inspect_err(|error| tracing::warn!(%address, %error, "failed to accept a connection"))
            else {
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            let from = socket::canonical(from);
            let Some(permit) = gateway.connections.try_acquire(from.ip().into(), 1) else {
                gateway.metrics.connections(protocol).rejected.fetch_add(1, Relaxed);
                if next_warning_at <= Instant::now() {
                    next_warning_at = Instant::now() + REJECTION_LOG_INTERVAL;
                    tracing::warn!(
                        %address,
                        client = %from.ip(),
                        limit = gateway.settings.connections_max,
                        hint = "close idle connections, or raise --connections-max",
                        "rejecting connections, because the total or per-address limit is reached"
                    );
                }
                if protocol == Protocol::Http {
                    reserved.retain(|task| !task.is_finished());
                    if reserved.len() == RESERVED_CONNECTIONS
                        && let Some(oldest) = reserved.pop_front()
                    {
                        oldest.abort();
                    }
                    let serving = serve_connection(
                        gateway.clone(),
                        protocol,
                        ConnectionClass::Reserved,
                        from.ip(),
                        stream,
                    );
                    reserved.push_back(gateway.tasks.spawn(timeout(RESERVED_LIFETIME, serving)));
                } else if gateway.certificate.lock().is_none() {
                    SockRef::from(&stream).send(resp::TOO_MANY_CLIENTS).ok();
                }
                continue;
            };
            let this = gateway.clone();
            gateway.tasks.spawn(async move {
                let open = &this.metrics.connections(protocol).open;
                open.fetch_add(1, Relaxed);
                serve_connection(this.clone(), protocol, ConnectionClass::Regular, from.ip(), stream).await;
                open.fetch_sub(1, Relaxed);
                drop(permit);
            });
        }
    }
}

async fn serve_connection(
    gateway: Arc<GatewayState>,
    protocol: Protocol,
    class: ConnectionClass,
    remote: IpAddr,
    stream: TcpStream,
) {
    stream.set_nodelay(true).ok();
    SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE).ok();
    let tls = gateway.certificate.lock().as_ref().map(|it| it.config.clone());
    let stream: Box<dyn ByteStream> = match tls.map(TlsAcceptor::from) {
        None => Box::new(stream),
        Some(tls) => match timeout(HEAD_TIMEOUT, tls.accept(stream)).await {
            Ok(Ok(stream)) => Box::new(stream),
            Ok(Err(_)) | Err(_) => return,
        },
    };
    match protocol {
        Protocol::Http => connection::serve(gateway, remote.into(), class, stream).await,
        Protocol::Resp => resp::serve(gateway, remote, stream).await,
    }
}

impl Gateway {
    /// Replaces the key that verifies signed tokens, if the gateway accepts such tokens.
    pub fn set_tokens(&self, tokens: BearerTokenKey) {
        self.0.settings.authenticator.rotate_signing_key(tokens);
    }

    /// Reloads the certificate and its key from their files, for new connections. Does nothing without TLS.
    ///
    /// # Errors
    /// [`BindError`] if the files cannot be loaded. The gateway then keeps its previous certificate.
    pub fn reload_certificate(&self) -> Result<(), BindError> {
        self.0.certificate.lock().as_mut().map_or(Ok(()), Certificate::reload)
    }

    /// Stops accepting connections, and waits up to 3 s for the requests in flight.
    pub async fn stop(self) {
        self.0.stop.cancel();
        self.0.tasks.close();
        timeout(STOP_TIMEOUT, self.0.tasks.wait()).await.ok();
    }
}

impl GatewayState {
    pub(crate) fn new(settings: GatewaySettings, needs_token: bool) -> Arc<Self> {
        Arc::new(Self {
            certificate: Mutex::default(),
            connections: QuotaPool::new(settings.connections_max),
            settings,
            needs_token,
            memory: QuotaPool::new(BODIES_BYTES_MAX),
            metrics: GatewayMetrics::new(),
            kinds: Mutex::default(),
            resp: RespState::default(),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
        })
    }

    pub(crate) fn forget_bucket_kind(&self, bucket: &str) {
        self.kinds.lock().remove(bucket);
    }

    /// Returns a bucket's kind. The first request that finds an expired cache entry refreshes it.
    pub(crate) async fn bucket_kind(&self, bucket: &str, client: &Client) -> Result<BucketKind, Problem> {
        let expired = match self.kinds.lock().get_mut(bucket) {
            Some((kind, fetched_at)) if fetched_at.elapsed() < KIND_LIFETIME => return Ok(*kind),
            Some((kind, fetched_at)) => {
                *fetched_at = Instant::now();
                Some(*kind)
            }
            None => None,
        };
        let fetching = Box::pin(client.buckets());
        let buckets = match expired {
            None => fetching.await.map_err(Problem::from_read_error)?,
            Some(kind) => match timeout(KIND_REFRESH_TIMEOUT, fetching).await {
                Ok(Ok(buckets)) => buckets,
                Ok(Err(_)) | Err(_) => return Ok(kind),
            },
        };
        let now = Instant::now();
        let mut kinds = self.kinds.lock();
        *kinds =
            buckets.into_iter().filter_map(|settings| Some((settings.name, (settings.kind?, now)))).collect();
        kinds
            .get(bucket)
            .map(|(kind, _)| *kind)
            .ok_or_else(|| Problem::new(Code::NoBucket, format!("bucket {bucket:?} does not exist")))
    }
}
