//! The error of starting a gateway.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use rustls::pki_types::pem;

use super::settings::Protocol;

/// An error in binding the gateway's port or loading its certificate.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// The address is not loopback and TLS is off, so anyone who can reach it could read and write all keys.
    #[error("{0} on {1} requires TLS, because the address is reachable from other machines")]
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

impl BindError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        matches!(self, Self::NeedsTls(..))
            .then(|| "set --http-cert and --http-key, or listen on 127.0.0.1".to_owned())
    }
}
