//! The parts of a gateway that do not depend on the protocol. `state` holds them for all connections.

pub(crate) mod error;
pub(crate) mod limits;
pub(crate) mod metrics;
pub(crate) mod policy_follower;
pub(crate) mod settings;
pub(crate) mod state;
#[cfg(test)]
pub(crate) mod test_support;
pub(crate) mod tls;

use tokio::io::{AsyncRead, AsyncWrite};

/// A byte stream, with or without TLS.
pub(crate) trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}
