//! A QUIC endpoint with chinwag's settings. Every deviation from quinn's defaults is based on a measurement.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chinwag_protocol::ids::{SeededIds, initial_id_provider, is_client_initial_id};
use chinwag_protocol::socket::{
    accept_jumbo_datagrams, enable_jumbo_discovery, limit_receive_segments, tolerate_reordering,
};
use chinwag_protocol::tls::{DialError, NodeTls, TlsMode};
use chinwag_protocol::{ClusterSecret, EndpointKind, TlsEnvironment, TlsError, TlsIdentity};
use parking_lot::Mutex;
use quinn::{AckFrequencyConfig, IdleTimeout, Side, TimeSource, VarInt};
use rand::RngExt;
use rand::rngs::StdRng;

use crate::context::NodeContext;
use crate::counters::RejectionCounters;
use crate::environment::{Environment, SimulatedProcessor, SocketFactory, WallClock};
use crate::gate::CLIENT_WINDOW_BYTES;
use crate::tracer::MessageTap;
use crate::transport::mismatches::RecentMismatches;

/// The size of one connection's datagram send buffer, in bytes.
pub(crate) const DATAGRAM_BUFFER_BYTES: usize = 64 << 10;
/// The number of datagrams in one receive buffer of the gossip endpoint. QUIC sends no more than this at once,
/// and the default would take 2.4 MiB more memory.
const GOSSIP_SEGMENTS_MAX: usize = 10;
/// With this many open connections, further clients may delay their ACKs; see [`Endpoint::accept`].
const MANY_CONNECTIONS: usize = 32;

/// The number of streams that a client may open, and a peer until it is authenticated.
const CLIENT_STREAMS_MAX: u8 = 8;
/// The number of streams that a peer may open. Each has QUIC's default window of 1.25 MB, but most of them are for small
/// exchanges, which do not fill it.
const PEER_STREAMS_MAX: u16 = 356;

/// The time after which a node closes a connection for requests that carries no traffic.
pub const DATA_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Identifies one of a node's two endpoints.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Channel {
    /// Datagrams of the membership protocol.
    Gossip,
    /// Streams for peer requests, anti-entropy exchanges and clients.
    Data,
}

/// The sources of a node's certificates.
#[derive(Debug, Clone)]
pub(crate) struct CertificateSources {
    pub(crate) secret: ClusterSecret,
    pub(crate) node_tls: Option<NodeTls>,
    /// The id of the cluster that the node names in its handshakes.
    pub(crate) cluster: Option<u64>,
}

impl CertificateSources {
    /// Returns [`ClusterSecret::fingerprints`], or nothing if the node presents the operator's certificate.
    pub(crate) fn secret_fingerprints(&self) -> Vec<u32> {
        let presents_secret = self.node_tls.as_ref().is_none_or(|tls| tls.mode == TlsMode::Accept);
        if presents_secret { self.secret.fingerprints() } else { Vec::new() }
    }
}

impl Channel {
    fn identity(
        self,
        sources: &CertificateSources,
        tls: &TlsEnvironment,
        rng: &mut StdRng,
    ) -> Result<TlsIdentity, TlsError> {
        let identity = TlsIdentity::mint(&sources.secret, EndpointKind::Member, rng.random())?
            .with_node_tls(sources.node_tls.as_ref())
            .in_cluster(sources.cluster)
            .with_tls(tls.clone());
        Ok(match self {
            Self::Gossip => identity.for_gossip(),
            Self::Data => identity,
        })
    }

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Gossip => "gossip",
            Self::Data => "data",
        }
    }
}

/// The reason why an endpoint could not be opened. Nothing is listening.
#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    /// The address cannot be bound. The kind of `source` tells whether the address is in use, is not local,
    /// or has a privileged port.
    #[error("cannot listen on {address} ({channel}): {source}")]
    Bind {
        /// The requested address.
        address: SocketAddr,
        /// `gossip` or `data`.
        channel: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
    /// The cluster's certificate cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

impl EndpointError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        match self {
            Self::Tls(error) => error.hint(),
            Self::Bind { .. } => None,
        }
    }
}

/// A listening QUIC endpoint that can also dial peers.
#[derive(Debug, Clone)]
pub(crate) struct Endpoint {
    pub(crate) channel: Channel,
    pub(crate) quic: quinn::Endpoint,
    /// The runtime for the endpoint's tasks.
    pub(crate) runtime: Arc<dyn quinn::Runtime>,
    sockets: Arc<dyn SocketFactory>,
    handshake_config: Arc<Mutex<HandshakeConfig>>,
    pub(crate) rejections: Arc<RejectionCounters>,
    pub(crate) mismatches: Arc<RecentMismatches>,
    pub(crate) message_tap: Option<Arc<dyn MessageTap>>,
    pub(crate) processor: Option<Arc<dyn SimulatedProcessor>>,
}

/// The TLS and QUIC settings for future handshakes.
#[derive(Debug)]
struct HandshakeConfig {
    sources: CertificateSources,
    tls: TlsEnvironment,
    server: quinn::ServerConfig,
    client: quinn::ClientConfig,
    client_transport: Arc<quinn::TransportConfig>,
    /// The transport settings of `server`, but with QUIC's default ACK delay.
    delayed_ack_transport: Arc<quinn::TransportConfig>,
    /// The time at which the certificate expires, since the Unix epoch.
    expires_at: Duration,
}

impl HandshakeConfig {
    fn server_with_delayed_acks(&self) -> Arc<quinn::ServerConfig> {
        let mut server = self.server.clone();
        server.transport_config(self.delayed_ack_transport.clone());
        Arc::new(server)
    }
}

impl Endpoint {
    /// Binds `address` and listens.
    pub(crate) fn open(
        channel: Channel,
        name: &str,
        address: SocketAddr,
        sources: &CertificateSources,
        environment: &Environment,
        rng: &mut StdRng,
    ) -> Result<Self, EndpointError> {
        let identity = channel.identity(sources, &environment.tls, rng)?;
        let bind = |source| EndpointError::Bind { address, channel: channel.label(), source };
        let runtime = match channel {
            Channel::Gossip => environment.gossip_runtime.clone(),
            Channel::Data => environment.runtime.clone(),
        };
        let socket = environment.sockets.bind(address, &*runtime).map_err(bind)?;

        let token_key =
            ring::hkdf::Salt::new(ring::hkdf::HKDF_SHA256, &[]).extract(&rng.random::<[u8; 32]>());
        let mut server = quinn::ServerConfig::new(Arc::new(identity.quic_server()?), Arc::new(token_key));
        server.time_source(Arc::new(TokenTime(environment.clock.clone())));
        let has_jumbos = matches!(channel, Channel::Data) && environment.sockets.may_support_jumbo_frames();
        server.transport_config(Arc::new(transport(channel, Side::Server, has_jumbos, environment)));
        let mut delayed_ack_transport = transport(channel, Side::Server, has_jumbos, environment);
        delayed_ack_transport.ack_frequency_config(None);
        let client_transport = Arc::new(transport(channel, Side::Client, has_jumbos, environment));
        let client = client_config(&identity, &client_transport, rng)?;
        let mut config = endpoint_config(channel, name, &sources.secret, rng);
        let socket = match channel {
            Channel::Gossip => limit_receive_segments(socket, GOSSIP_SEGMENTS_MAX),
            Channel::Data if has_jumbos => accept_jumbo_datagrams(&mut config, socket),
            Channel::Data => socket,
        };
        let quic =
            quinn::Endpoint::new_with_abstract_socket(config, Some(server.clone()), socket, runtime.clone())
                .map_err(bind)?;
        let handshake_config = HandshakeConfig {
            sources: sources.clone(),
            tls: environment.tls.clone(),
            server,
            client,
            client_transport,
            delayed_ack_transport: Arc::new(delayed_ack_transport),
            expires_at: identity.expiry(),
        };
        Ok(Self {
            channel,
            quic,
            runtime,
            sockets: environment.sockets.clone(),
            message_tap: environment.message_tap.clone(),
            processor: environment.processor.clone(),
            handshake_config: Arc::new(Mutex::new(handshake_config)),
            rejections: Arc::default(),
            mismatches: Arc::default(),
        })
    }

    /// Applies `change` to the sources of each endpoint, and renews its certificate. Open connections are not affected.
    pub(crate) fn renew_all(
        endpoints: &[Self],
        context: &NodeContext,
        change: impl Fn(&mut CertificateSources),
    ) -> Result<(), TlsError> {
        endpoints.iter().try_for_each(|endpoint| context.with_rng(|rng| endpoint.renew(&change, rng)))
    }

    fn renew(&self, change: impl FnOnce(&mut CertificateSources), rng: &mut StdRng) -> Result<(), TlsError> {
        let config = &mut *self.handshake_config.lock();
        let mut sources = config.sources.clone();
        change(&mut sources);
        let identity = self.channel.identity(&sources, &config.tls, rng)?;
        (config.server.crypto, config.client) =
            (Arc::new(identity.quic_server()?), client_config(&identity, &config.client_transport, rng)?);
        config.sources = sources;
        config.expires_at = identity.expiry();
        self.quic.set_server_config(Some(config.server.clone()));
        Ok(())
    }

    /// Returns the sources of the current certificate.
    pub(crate) fn sources(&self) -> CertificateSources {
        self.handshake_config.lock().sources.clone()
    }

    /// See [`SocketFactory::drops`].
    pub(crate) fn drops(&self) -> Option<u64> {
        self.sockets.drops(self.quic.local_addr().ok()?)
    }

    /// Returns the earliest expiry of the node's certificates, since the Unix epoch. The operator's certificate
    /// counts even if the node does not present it yet, because the node cannot start with an expired one.
    pub(crate) fn expires(&self) -> Duration {
        let config = self.handshake_config.lock();
        config
            .sources
            .node_tls
            .iter()
            .map(|tls| tls.certificates.expiry())
            .fold(config.expires_at, Duration::min)
    }

    /// Starts the handshake of an inbound connection.
    ///
    /// A node normally asks for an ACK within 1 ms. When the load is spread over many clients, a client rarely
    /// has another request by then, so the node receives a separate ACK for every response. Such clients
    /// therefore get QUIC's default of 25 ms, and a response that is lost is resent that much later. Peers
    /// always keep the short delay, because their loss recovery determines staleness.
    pub(crate) fn accept(
        &self,
        incoming: quinn::Incoming,
    ) -> Result<quinn::Connecting, quinn::ConnectionError> {
        if !is_client_initial_id(&incoming.orig_dst_cid()) || self.quic.open_connections() < MANY_CONNECTIONS
        {
            return incoming.accept();
        }
        let server = self.handshake_config.lock().server_with_delayed_acks();
        incoming.accept_with(server)
    }

    /// Connects to the node at `address`.
    pub(crate) async fn dial(&self, address: SocketAddr) -> Result<quinn::Connection, DialError> {
        let connecting = self
            .quic
            .connect_with(
                self.handshake_config.lock().client.clone(),
                address,
                EndpointKind::Member.server_name(),
            )
            .map_err(|error| DialError::Failed(error.to_string()))?;
        connecting.await.map_err(DialError::from)
    }
}

/// Returns the settings for outgoing connections.
fn client_config(
    identity: &TlsIdentity,
    transport: &Arc<quinn::TransportConfig>,
    rng: &mut StdRng,
) -> Result<quinn::ClientConfig, TlsError> {
    let mut client = quinn::ClientConfig::new(Arc::new(identity.quic_client()?));
    client.initial_dst_cid_provider(initial_id_provider(rng)).transport_config(transport.clone());
    Ok(client)
}

/// Returns the endpoint settings. The stateless reset key is fixed per node, so that a restarted node can
/// reset the connections of its previous process.
fn endpoint_config(
    channel: Channel,
    name: &str,
    secret: &ClusterSecret,
    rng: &mut StdRng,
) -> quinn::EndpointConfig {
    let reset_key = secret.derive(&format!("quic stateless reset {} {name}", channel.label()));
    let reset_key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &reset_key);
    let mut config = quinn::EndpointConfig::new(Arc::new(reset_key));
    config.cid_generator(SeededIds::factory(rng));
    config.rng_seed(Some(rng.random()));
    config
}

/// Adapts the node's wall clock for QUIC, which uses it to date address validation tokens.
struct TokenTime(Arc<dyn WallClock>);

impl TimeSource for TokenTime {
    fn now(&self) -> SystemTime {
        UNIX_EPOCH + self.0.now()
    }
}

fn transport(
    channel: Channel,
    side: Side,
    has_jumbos: bool,
    environment: &Environment,
) -> quinn::TransportConfig {
    let mut transport = quinn::TransportConfig::default();
    // QUIC allocates state for every stream that the other side may open. The only streams are bidirectional
    // ones, which the dialing side of a data connection opens.
    transport.max_concurrent_uni_streams(0_u8.into());
    if matches!((channel, side), (Channel::Data, Side::Server)) {
        transport
            .max_concurrent_bidi_streams(CLIENT_STREAMS_MAX.into())
            .receive_window(CLIENT_WINDOW_BYTES.into());
        // Nothing would read these datagrams.
        transport.datagram_receive_buffer_size(None);
    } else {
        transport.max_concurrent_bidi_streams(0_u8.into());
    }
    if has_jumbos {
        enable_jumbo_discovery(&mut transport);
    }
    // Lost handshake packets are retransmitted after three times this value. With the default of 333 ms, a
    // dial across a lossy or recently healed link would take seconds.
    transport.initial_rtt(Duration::from_millis(100));
    match channel {
        Channel::Gossip => {
            // Probes act as the keep-alive. A full buffer drops the oldest datagram, so a small buffer keeps
            // the sent datagrams fresh.
            transport.max_idle_timeout(Some(idle(Duration::from_secs(600))));
            transport.datagram_send_buffer_size(DATAGRAM_BUFFER_BYTES);
            transport.datagram_receive_buffer_size(Some(256 << 10));
            // Every gossip datagram fits into QUIC's minimum MTU.
            transport.mtu_discovery_config(None);
        }
        Channel::Data => {
            // Outlast a short network partition, so that service resumes immediately when it heals.
            transport.max_idle_timeout(Some(idle(DATA_IDLE_TIMEOUT)));
            tolerate_reordering(&mut transport);
            if let Some(factory) = &environment.congestion_control {
                transport.congestion_controller_factory(factory.clone());
            }
            // The default ACK delay of 25 ms would add to the recovery time of every lost packet.
            let mut ack = AckFrequencyConfig::default();
            ack.max_ack_delay(Some(Duration::from_millis(1)));
            // A batch is a few packets, and its response carries the ACK. By default, every second packet
            // would trigger a separate ACK packet.
            ack.ack_eliciting_threshold(9_u8.into());
            transport.ack_frequency_config(Some(ack));
        }
    }
    transport
}

/// Lifts the limits with which every inbound connection begins, once the other side is known to be a peer.
pub(super) fn apply_peer_limits(connection: &quinn::Connection) {
    connection.set_max_concurrent_bi_streams(PEER_STREAMS_MAX.into());
    connection.set_receive_window(u32::MAX.into());
}

/// Lets a client send `bytes` beyond its window, once. QUIC never takes back the credit that a larger window has given.
pub(super) fn allow_extra_bytes(connection: &quinn::Connection, bytes: usize) {
    connection.set_receive_window((CLIENT_WINDOW_BYTES + u32::try_from(bytes).unwrap_or_default()).into());
    connection.set_receive_window(CLIENT_WINDOW_BYTES.into());
}

fn idle(timeout: Duration) -> IdleTimeout {
    let millis =
        u32::try_from(timeout.as_millis()).expect("the idle timeout in milliseconds fits in 32 bits");
    VarInt::from_u32(millis).into()
}
