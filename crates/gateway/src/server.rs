//! Listens, and serves connections until it is stopped. Refuses to speak without TLS and tokens anywhere but on loopback.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use chinwag_client::Client;
use chinwag_client::admin::BucketKind;
use parking_lot::Mutex;
use rustls::pki_types::pem;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::connection::{self, ByteStream};
use crate::limits::{BODIES_BYTES_MAX, CONNECTIONS_MAX, HEAD_TIMEOUT, QuotaPool};
use crate::metrics::GatewayMetrics;
use crate::problem::{Code, Problem};
use crate::tls::Certificate;
use crate::token::BearerTokenKey;

/// Requests under way get this long for their answers.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// After the system has refused a connection, as for want of files.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// What a gateway stands on.
#[derive(Debug)]
pub struct GatewaySettings {
    /// Whom it asks.
    pub client: Client,
    /// The client for register buckets. It should send each register's operations to the same replica as other clients do,
    /// because proposers on several nodes keep aborting each other's rounds.
    pub register_client: Client,
    /// Names in the `Host` header that are served without a token on a listener without TLS, besides loopback addresses and
    /// `localhost`. They are compared without regard to case or port.
    pub allowed_hosts: Vec<String>,
    /// Whether `client` is one member alone, whose metrics it is to serve with its own.
    pub is_embedded: bool,
    /// Checks tokens, until [`Gateway::set_tokens`].
    pub tokens: BearerTokenKey,
    /// The time since 1970, by which they expire.
    pub now: fn() -> Duration,
}

/// A port that is taken and not yet served.
#[derive(Debug)]
pub struct GatewayListener {
    socket: TcpListener,
    address: SocketAddr,
    tls: Option<Certificate>,
}

/// A gateway cannot listen. Nothing was started.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// Anybody who reaches the address could read and write all keys.
    #[error(
        "other machines can reach {0}, so HTTP there needs TLS and tokens: give --http-cert and --http-key, or use 127.0.0.1"
    )]
    NeedsTls(SocketAddr),
    /// A file holds no certificate, or no key.
    #[error("cannot read {} as PEM: {}", .0.display(), .1)]
    Pem(PathBuf, #[source] pem::Error),
    /// The two do not belong together, or are of a kind that is not supported.
    #[error("the certificate and the key cannot be used: {0}")]
    Tls(#[from] rustls::Error),
    /// The system does not give the address.
    #[error("cannot listen on {0} for HTTP: {1}")]
    Socket(SocketAddr, #[source] io::Error),
}

/// A gateway that runs. Dropping it leaves it running.
#[derive(Debug)]
pub struct Gateway(Arc<GatewayState>);

/// What all connections have in common.
#[derive(Debug)]
pub(crate) struct GatewayState {
    pub(crate) settings: GatewaySettings,
    pub(crate) needs_token: bool,
    pub(crate) tokens: Mutex<BearerTokenKey>,
    pub(crate) certificate: Mutex<Option<Certificate>>,
    pub(crate) connections: Arc<QuotaPool>,
    /// For bodies, in bytes.
    pub(crate) memory: Arc<QuotaPool>,
    pub(crate) metrics: GatewayMetrics,
    /// No bucket goes, and none changes its kind.
    kinds: Mutex<BTreeMap<String, BucketKind>>,
    pub(crate) stop: CancellationToken,
    tasks: TaskTracker,
}

impl GatewayListener {
    /// Takes a port. `tls` names the PEM files of a certificate chain and its key; with them every request needs a token.
    ///
    /// # Errors
    /// See [`BindError`].
    pub async fn bind(address: SocketAddr, tls: Option<(&Path, &Path)>) -> Result<Self, BindError> {
        if tls.is_none() && !address.ip().is_loopback() {
            return Err(BindError::NeedsTls(address));
        }
        let tls = tls.map(|(chain, key)| Certificate::load(chain, key)).transpose()?;
        let socket = TcpListener::bind(address).await.map_err(|error| BindError::Socket(address, error))?;
        Ok(Self { address: socket.local_addr().unwrap_or(address), socket, tls })
    }

    /// Where it is asked, with the port that the system chose.
    pub fn url(&self) -> String {
        format!("{}://{}", if self.tls.is_some() { "https" } else { "http" }, self.address)
    }

    /// Begins to serve, on the ambient tokio runtime.
    pub fn serve(mut self, settings: GatewaySettings) -> Gateway {
        let gateway = GatewayState::new(settings, self.tls.is_some());
        *gateway.certificate.lock() = self.tls.take();
        gateway.tasks.spawn(gateway.stop.clone().run_until_cancelled_owned(self.accept(gateway.clone())));
        Gateway(gateway)
    }

    async fn accept(self, gateway: Arc<GatewayState>) {
        loop {
            let Ok((stream, from)) = self
                .socket
                .accept()
                .await
                .inspect_err(|error| tracing::warn!(%error, "an HTTP connection was not taken"))
            else {
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            let Some(permit) = gateway.connections.try_acquire(from.ip().into(), 1) else {
                gateway.metrics.rejected_connections.fetch_add(1, Relaxed);
                continue;
            };
            stream.set_nodelay(true).ok();
            let (this, tls) =
                (gateway.clone(), gateway.certificate.lock().as_ref().map(|it| it.config.clone()));
            gateway.tasks.spawn(async move {
                let stream: Box<dyn ByteStream> = match tls.map(TlsAcceptor::from) {
                    None => Box::new(stream),
                    Some(tls) => match timeout(HEAD_TIMEOUT, tls.accept(stream)).await {
                        Ok(Ok(stream)) => Box::new(stream),
                        Ok(Err(_)) | Err(_) => return,
                    },
                };
                connection::serve(this, from.ip().into(), stream).await;
                drop(permit);
            });
        }
    }
}

impl Gateway {
    /// Checks tokens with another key from now on.
    pub fn set_tokens(&self, tokens: BearerTokenKey) {
        *self.0.tokens.lock() = tokens;
    }

    /// Shows new connections the certificate that its files hold now, if it has any.
    ///
    /// # Errors
    /// [`BindError`]; it goes on with the one it had.
    pub fn reload_certificate(&self) -> Result<(), BindError> {
        self.0.certificate.lock().as_mut().map_or(Ok(()), Certificate::reload)
    }

    /// Takes no more connections, and waits a few seconds at most for the requests under way.
    pub async fn stop(self) {
        self.0.stop.cancel();
        self.0.tasks.close();
        timeout(STOP_TIMEOUT, self.0.tasks.wait()).await.ok();
    }
}

impl GatewayState {
    pub(crate) fn new(settings: GatewaySettings, needs_token: bool) -> Arc<Self> {
        Arc::new(Self {
            tokens: Mutex::new(settings.tokens.clone()),
            certificate: Mutex::default(),
            settings,
            needs_token,
            connections: QuotaPool::new(CONNECTIONS_MAX),
            memory: QuotaPool::new(BODIES_BYTES_MAX),
            metrics: GatewayMetrics::new(),
            kinds: Mutex::default(),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
        })
    }

    pub(crate) async fn bucket_kind(&self, bucket: &str, client: &Client) -> Result<BucketKind, Problem> {
        if let Some(kind) = self.kinds.lock().get(bucket) {
            return Ok(*kind);
        }
        let buckets = Box::pin(client.buckets()).await.map_err(Problem::from_read_error)?;
        let mut kinds = self.kinds.lock();
        kinds.extend(buckets.into_iter().filter_map(|settings| Some((settings.name, settings.kind?))));
        kinds
            .get(bucket)
            .copied()
            .ok_or_else(|| Problem::new(Code::NoBucket, format!("there is no bucket {bucket:?}")))
    }
}
