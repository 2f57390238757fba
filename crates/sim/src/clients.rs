//! The QUIC clients of a testbed's nodes.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Weak};

use chinwag_client::{Client, ClusterSecret, EndpointKind, TlsIdentity, client};
use chinwag_fuzz_net::{FaultTable, FaultySocket, SimNet, SimRuntime};
use chinwag_node::{Node, SocketFactory as _, UdpSockets, WallClock};
use chinwag_protocol::ids::{SeededIds, initial_id_provider};
use chinwag_protocol::pinned;
use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::error::ClusterError;

/// The address that all simulated clients share unless they have a host.
const SHARED_ADDRESS: (Ipv4Addr, u16) = (Ipv4Addr::new(10, 255, 0, 1), 7000);
/// The address of the simulated hosts that have a name in the fault table.
const NAMED_HOST_IP: Ipv4Addr = Ipv4Addr::new(10, 255, 0, 2);

/// Creates the endpoints of clients.
#[derive(Debug, Clone)]
pub(crate) struct ClientNetwork {
    /// `None` on a live testbed.
    pub(crate) net: Option<SimNet>,
    pub(crate) table: FaultTable,
    pub(crate) runtime: SimRuntime,
    pub(crate) true_time: Arc<dyn WallClock>,
}

impl ClientNetwork {
    /// Creates a client for each node in `addresses`, by node name. All clients share one socket.
    pub(crate) fn clients<'a>(
        &self,
        secret: &ClusterSecret,
        addresses: impl Iterator<Item = (&'a String, SocketAddr)>,
        rng: &mut StdRng,
    ) -> Result<BTreeMap<String, Client>, ClusterError> {
        let (endpoint, identity) = self.endpoint(None, secret, rng)?;
        let client = |(name, address): (&String, SocketAddr)| {
            let config = client_config(&identity, rng)?;
            Ok((name.clone(), Client::with_quic(endpoint.clone(), config, &[address])?))
        };
        addresses.map(client).collect()
    }

    /// Creates an endpoint and its configuration on the host `name`, whose links can fail like those of a node.
    pub(crate) fn host(
        &self,
        name: &str,
        secret: &ClusterSecret,
        rng: &mut StdRng,
    ) -> Result<(quinn::Endpoint, quinn::ClientConfig), ClusterError> {
        let (endpoint, identity) = self.endpoint(Some(name), secret, rng)?;
        Ok((endpoint, client_config(&identity, rng)?))
    }

    fn endpoint(
        &self,
        host: Option<&str>,
        secret: &ClusterSecret,
        rng: &mut StdRng,
    ) -> Result<(quinn::Endpoint, TlsIdentity), ClusterError> {
        let identity = TlsIdentity::mint(secret, EndpointKind::Client, rng.random())?;
        let Some(net) = &self.net else {
            let runtime = Arc::new(quinn::TokioRuntime);
            let mut socket = UdpSockets.bind((Ipv4Addr::LOCALHOST, 0).into(), &*runtime)?;
            if let Some(host) = host {
                socket = FaultySocket::wrap(socket, &self.table, host)?;
            }
            let config = quinn::EndpointConfig::default();
            return Ok((quinn::Endpoint::new_with_abstract_socket(config, None, socket, runtime)?, identity));
        };
        let socket = match host {
            Some(host) => net.bind((NAMED_HOST_IP, 0).into(), host)?,
            None => net.bind_client(SHARED_ADDRESS.into())?,
        };
        let reset_key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &rng.random::<[u8; 32]>());
        let mut config = quinn::EndpointConfig::new(Arc::new(reset_key));
        config.rng_seed(Some(rng.random())).cid_generator(SeededIds::factory(rng));
        let runtime = self.runtime.for_node("clients");
        let endpoint = quinn::Endpoint::new_with_abstract_socket(config, None, socket, runtime)?;
        Ok((endpoint, identity.with_tls(pinned::tls(rng.random(), self.true_time.now()))))
    }
}

/// Returns a client's QUIC configuration, with connection ids that are drawn from `rng`.
fn client_config(identity: &TlsIdentity, rng: &mut StdRng) -> Result<quinn::ClientConfig, ClusterError> {
    let mut config = client::quic_config(identity)?;
    config.initial_dst_cid_provider(initial_id_provider(rng));
    Ok(config)
}

/// The clients with which the nodes' gateways send the requests for a register to its first replica, as in production. Each client is
/// on the host of its node, and so has that node's links.
#[derive(Debug)]
pub struct RegisterClients {
    network: ClientNetwork,
    secret: ClusterSecret,
    rng: StdRng,
    /// The client of each node's latest run, by node name.
    clients: BTreeMap<String, (Weak<Node>, Client)>,
}

impl RegisterClients {
    pub(crate) const fn new(network: ClientNetwork, secret: ClusterSecret, rng: StdRng) -> Self {
        Self { network, secret, rng, clients: BTreeMap::new() }
    }

    /// Returns the client of `node`, which is called `name`. Each run of a node has a client of its own.
    ///
    /// # Errors
    /// Fails if the socket or the certificate cannot be created.
    pub fn of(&mut self, name: &str, node: &Arc<Node>) -> Result<Client, ClusterError> {
        let run = Arc::downgrade(node);
        if let Some((_, client)) = self.clients.get(name).filter(|(known, _)| known.ptr_eq(&run)) {
            return Ok(client.clone());
        }
        let (endpoint, config) = self.network.host(name, &self.secret, &mut self.rng)?;
        let client = Client::with_quic_and_routing(endpoint, config, &[node.address()])?;
        self.clients.insert(name.to_owned(), (run, client.clone()));
        Ok(client)
    }
}
