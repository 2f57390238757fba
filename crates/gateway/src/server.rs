//! The server: binds the ports for HTTP and RESP, and accepts connections until it is stopped. TLS and tokens
//! are required on every address except loopback.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use chinwag_protocol::socket;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{DuplexStream, duplex};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;

use crate::http;
use crate::resp::{self, RespState};
use crate::shared::error::BindError;
use crate::shared::limits::{ConnectionClass, HEAD_TIMEOUT, RESERVED_CONNECTIONS, RESERVED_LIFETIME};
use crate::shared::metrics::GatewayMetrics;
use crate::shared::settings::{GatewaySettings, Protocol};
use crate::shared::state::GatewayState;
use crate::shared::tls::Certificate;
use crate::shared::{ByteStream, Endpoints};

/// The buffer size of each direction of an in-memory connection.
const IN_MEMORY_BUFFER_BYTES: usize = 64 << 10;
/// How long shutdown waits for requests in flight.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay after `accept` fails, for example for lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The minimum interval between two warnings that a port rejects connections.
const REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Detects clients that have disappeared. RESP connections have no idle timeout.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new().with_time(Duration::from_secs(60));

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

/// A handle to a running gateway. Dropping it does not stop the gateway.
#[derive(Debug)]
pub struct Gateway {
    state: Arc<GatewayState>,
    resp_state: Arc<RespState>,
}

impl GatewayListener {
    /// Binds an address for each protocol. `tls` gives the paths of the PEM files of a certificate chain and
    /// its key. With TLS, clients of every protocol need a token.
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

    /// Returns the address that was bound for `protocol`, if any.
    pub fn address(&self, protocol: Protocol) -> Option<SocketAddr> {
        self.ports.iter().find(|port| port.protocol == protocol).map(|port| port.address)
    }

    /// Starts serving on the current tokio runtime.
    pub fn serve(self, settings: GatewaySettings) -> Gateway {
        let gateway =
            GatewayState::new(settings, GatewayMetrics::new(http::route_names()), self.tls.is_some());
        let resp_state = RespState::start(&gateway);
        *gateway.certificate.lock() = self.tls;
        for port in self.ports {
            gateway.spawn(port.accept(gateway.clone(), resp_state.clone()));
        }
        Gateway { state: gateway, resp_state }
    }
}

impl Port {
    async fn accept(self, gateway: Arc<GatewayState>, resp_state: Arc<RespState>) {
        let Self { protocol, socket, address } = self;
        let mut reserved = VecDeque::<JoinHandle<_>>::new();
        let mut next_warning_at = Instant::now();
        let current = Handle::current();
        let mut runtimes = gateway.settings.runtimes.iter().cycle();
        loop {
            // The runtime that serves the connection registers its socket again.
            let accepted = socket.accept().await.and_then(|(stream, from)| Ok((stream.into_std()?, from)));
            let runtime = runtimes.next().unwrap_or(&current);
            let Ok((stream, from)) = accepted
                .inspect_err(|error| tracing::warn!(%address, %error, "failed to accept a connection"))
            else {
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            let from = socket::canonical(from);
            let Some(permit) = gateway.connections.try_acquire(from.ip().into()) else {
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
                        resp_state.clone(),
                        protocol,
                        ConnectionClass::Reserved,
                        from.ip(),
                        stream,
                    );
                    reserved.push_back(gateway.tasks.spawn_on(timeout(RESERVED_LIFETIME, serving), runtime));
                } else if gateway.certificate.lock().is_none() {
                    SockRef::from(&stream).send(resp::TOO_MANY_CLIENTS).ok();
                }
                continue;
            };
            let this = gateway.clone();
            let resp_state = resp_state.clone();
            let serving = async move {
                let open = &this.metrics.connections(protocol).open;
                open.fetch_add(1, Relaxed);
                serve_connection(
                    this.clone(),
                    resp_state,
                    protocol,
                    ConnectionClass::Regular,
                    from.ip(),
                    stream,
                )
                .await;
                open.fetch_sub(1, Relaxed);
                drop(permit);
            };
            gateway.tasks.spawn_on(serving, runtime);
        }
    }
}

async fn serve_connection(
    gateway: Arc<GatewayState>,
    resp_state: Arc<RespState>,
    protocol: Protocol,
    class: ConnectionClass,
    remote: IpAddr,
    stream: std::net::TcpStream,
) {
    let Ok(stream) = TcpStream::from_std(stream) else { return };
    let Ok(local) = stream.local_addr() else { return };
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
    serve_stream(gateway, resp_state, protocol, class, Endpoints { local, remote }, stream).await;
}

async fn serve_stream(
    gateway: Arc<GatewayState>,
    resp_state: Arc<RespState>,
    protocol: Protocol,
    class: ConnectionClass,
    endpoints: Endpoints,
    stream: Box<dyn ByteStream>,
) {
    let abort = gateway.abort.clone();
    let serving = async {
        match protocol {
            Protocol::Http => http::serve(gateway, endpoints.remote.into(), class, stream).await,
            Protocol::Resp => resp::serve(gateway, resp_state, endpoints, stream).await,
        }
    };
    abort.run_until_cancelled(serving).await;
}

impl Gateway {
    /// Opens a connection without a socket, for example in a simulation, and returns the client's end.
    ///
    /// The connection counts as coming from 127.0.0.1. It has no TLS and is exempt from the connection limit,
    /// but it needs a token if other connections do.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    pub fn connect_in_memory(&self, protocol: Protocol) -> DuplexStream {
        let (client, server) = duplex(IN_MEMORY_BUFFER_BYTES);
        self.state.tasks.spawn(serve_stream(
            self.state.clone(),
            self.resp_state.clone(),
            protocol,
            ConnectionClass::Regular,
            Endpoints::IN_MEMORY,
            Box::new(server),
        ));
        client
    }

    /// Reloads the certificate and its key from their files, for new connections. Does nothing without TLS.
    ///
    /// # Errors
    /// [`BindError`] if the files cannot be loaded. The gateway then keeps its previous certificate.
    pub fn reload_certificate(&self) -> Result<(), BindError> {
        self.state.certificate.lock().as_mut().map_or(Ok(()), Certificate::reload)
    }

    /// Closes all ports and connections without responding to the requests in flight, as a crash would.
    pub async fn abort(self) {
        self.state.abort.cancel();
        self.stop().await;
    }

    /// Stops accepting connections, and waits up to 3 s for the requests in flight.
    pub async fn stop(self) {
        self.state.stop.cancel();
        self.state.tasks.close();
        timeout(STOP_TIMEOUT, self.state.tasks.wait()).await.ok();
    }
}
