//! The QUIC endpoint from which a client opens its connections.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::sync::Arc;

use chinwag_protocol::socket;

/// The endpoint for a client's next connection.
#[derive(Debug)]
pub(crate) enum ClientEndpoint {
    /// An endpoint of the application, which the client never replaces.
    Supplied(quinn::Endpoint),
    /// An endpoint that the client has bound, and the addresses that the client has dialed from it.
    Bound { endpoint: quinn::Endpoint, dialed: BTreeSet<SocketAddr> },
}

impl ClientEndpoint {
    /// Binds a new UDP socket.
    pub(crate) fn bind() -> io::Result<Self> {
        bind_endpoint().map(|endpoint| Self::Bound { endpoint, dialed: BTreeSet::new() })
    }

    /// Returns the same endpoint for another client.
    pub(crate) fn share(&self) -> Self {
        match self {
            Self::Supplied(endpoint) => Self::Supplied(endpoint.clone()),
            Self::Bound { endpoint, .. } => {
                Self::Bound { endpoint: endpoint.clone(), dialed: BTreeSet::new() }
            }
        }
    }

    /// Returns the endpoint from which to dial `address`.
    ///
    /// A repeated dial gets a new UDP port if one is available, because a load balancer sends all packets from one
    /// port to the same node, even if that node is dead. The previous socket closes with its last connection.
    pub(crate) fn for_dial(&mut self, address: SocketAddr) -> quinn::Endpoint {
        match self {
            Self::Supplied(endpoint) => endpoint.clone(),
            Self::Bound { endpoint, dialed } => {
                if !dialed.insert(address)
                    && let Ok(new) = bind_endpoint()
                {
                    *endpoint = new;
                    *dialed = BTreeSet::from([address]);
                }
                endpoint.clone()
            }
        }
    }
}

fn bind_endpoint() -> io::Result<quinn::Endpoint> {
    // The nodes may advertise addresses of either family.
    let socket = socket::bind((Ipv6Addr::UNSPECIFIED, 0).into())?;
    let runtime = Arc::new(quinn::TokioRuntime);
    let mut config = quinn::EndpointConfig::default();
    let socket =
        socket::accept_jumbo_datagrams(&mut config, quinn::Runtime::wrap_udp_socket(&*runtime, socket)?);
    quinn::Endpoint::new_with_abstract_socket(config, None, socket, runtime)
}
