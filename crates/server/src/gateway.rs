//! The gateway inside a node, which serves HTTP and the Redis protocol.

mod threads;

use std::net::{Ipv4Addr, SocketAddr};

use chinwag_client::{Client, ClusterSecret, EndpointKind, SetupError, TlsIdentity};
use chinwag_gateway::{Gateway, GatewayListener, GatewaySettings, HostPort, Origin};
use chinwag_node::Node;
use chinwag_node::runtime::{process_metrics, resident_bytes};
use chinwag_protocol::auth::Authorizer;
use chinwag_protocol::tls::NodeTls;
pub use threads::GatewayThreads;

/// The gateway's client of the cluster could not be created.
#[derive(Debug, thiserror::Error)]
pub enum NodeGatewayError {
    /// The client's private key could not be generated.
    #[error("cannot read the operating system's random number generator: {0}")]
    Randomness(getrandom::Error),
    /// The client's certificate or socket could not be created.
    #[error(transparent)]
    Client(#[from] SetupError),
}

impl NodeGatewayError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        match self {
            Self::Client(error) => error.hint(),
            Self::Randomness(_) => None,
        }
    }
}

/// The settings that an operator chooses for a gateway. [`GatewaySettings`] describes them.
#[derive(Debug, Clone)]
pub struct GatewayOptions {
    /// The names in the `Host` header that are served without a token.
    pub allowed_hosts: Vec<String>,
    /// The origins of the web pages that may use the HTTP API.
    pub allowed_origins: Vec<Origin>,
    /// The address that Sentinel clients are given.
    pub resp_address: Option<HostPort>,
    /// The maximum number of connections.
    pub connections_max: usize,
}

impl GatewayOptions {
    /// Returns the settings of a standalone gateway in this process.
    pub fn into_settings(self, client: Client, authorizer: Authorizer) -> GatewaySettings {
        let Self { allowed_hosts, allowed_origins, resp_address, connections_max } = self;
        GatewaySettings {
            allowed_hosts,
            allowed_origins,
            resp_address,
            connections_max,
            resident_bytes,
            process_metrics,
            ..GatewaySettings::new(client, authorizer)
        }
    }
}

/// A node's gateway. It hands requests for keys to the node in memory. Requests for registers go through a
/// QUIC client, which sends them to the replica that all other clients use.
#[derive(Debug)]
pub struct NodeGateway {
    gateway: Gateway,
    register_client: Client,
    _threads: GatewayThreads,
}

impl NodeGateway {
    /// Starts serving the listener's ports for `node`, which listens for clients at `address`.
    pub fn start(
        listener: GatewayListener,
        node: &Node,
        mut address: SocketAddr,
        secret: &ClusterSecret,
        tls: Option<&NodeTls>,
        options: GatewayOptions,
        threads: GatewayThreads,
    ) -> Result<Self, NodeGatewayError> {
        if address.ip().is_unspecified() {
            // A socket on `[::]` also accepts IPv4, whereas `::1` is missing where IPv6 is disabled.
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        let register_client = Client::new(&[address], &mint_client_identity(secret, tls)?)?;
        let handler = if threads.threads.is_empty() { node.in_process() } else { node.request_queue() };
        let gateway = listener.serve(GatewaySettings {
            is_embedded: true,
            stall_detector: Some(threads.stalls.clone()),
            runtimes: threads.threads.iter().map(|thread| thread.runtime.clone()).collect(),
            memory: node.request_memory(),
            register_client: register_client.clone(),
            ..options.into_settings(Client::in_process(handler), node.authorizer())
        });
        Ok(Self { gateway, register_client, _threads: threads })
    }

    /// Rereads the TLS certificate, and renews the client's identity from the current `secret` and `tls`.
    pub(crate) fn refresh(&self, secret: &ClusterSecret, tls: Option<&NodeTls>) {
        reload_gateway_certificate(&self.gateway);
        let renew =
            |identity| Ok(self.register_client.set_tls_identity(&identity).map_err(SetupError::from)?);
        if let Err(error) = mint_client_identity(secret, tls).and_then(renew) {
            tracing::warn!(
                %error,
                hint = error.hint(),
                "cannot renew the gateway's client certificate; keeping the previous one"
            );
        }
    }

    /// Finishes the requests in flight, and stops.
    pub(crate) async fn stop(self) {
        self.gateway.stop().await;
        self.register_client.close().await;
    }
}

/// Reloads the gateway's TLS certificate from its files. Logs any problem.
pub fn reload_gateway_certificate(gateway: &Gateway) {
    if let Err(error) = gateway.reload_certificate() {
        tracing::warn!(
            %error,
            hint = error.hint(),
            "cannot reload the TLS certificate; keeping the previous one"
        );
    }
}

fn mint_client_identity(
    secret: &ClusterSecret,
    tls: Option<&NodeTls>,
) -> Result<TlsIdentity, NodeGatewayError> {
    let mut key_seed = [0; 32];
    getrandom::fill(&mut key_seed).map_err(NodeGatewayError::Randomness)?;
    Ok(TlsIdentity::mint(secret, EndpointKind::Client, key_seed)
        .map_err(SetupError::from)?
        .with_node_tls(tls))
}
