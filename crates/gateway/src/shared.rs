//! The parts of a gateway that do not depend on the protocol. `state` holds them for all connections.

pub(crate) mod backlog;
pub(crate) mod error;
pub(crate) mod limits;
pub(crate) mod metrics;
pub(crate) mod policy_follower;
pub(crate) mod settings;
pub(crate) mod state;
#[cfg(test)]
pub(crate) mod test_support;
pub(crate) mod tls;
pub(crate) mod turns;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use tokio::io::{AsyncRead, AsyncWrite};

/// The addresses of a connection's two ends.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Endpoints {
    pub(crate) local: SocketAddr,
    pub(crate) remote: IpAddr,
}

impl Endpoints {
    /// The addresses that stand for a connection without a socket.
    pub(crate) const IN_MEMORY: Self = Self {
        local: SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0),
        remote: IpAddr::V4(Ipv4Addr::LOCALHOST),
    };
}

/// A byte stream, with or without TLS.
pub(crate) trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}
