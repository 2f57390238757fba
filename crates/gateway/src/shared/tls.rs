//! The gateway's TLS certificate, and the files that it is loaded from.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use chinwag_client::TlsEnvironment;
use chinwag_protocol::tls::earliest_expiry;
use chinwag_text::input;
use rustls::ServerConfig;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::TLS13;

use super::error::BindError;

#[derive(Debug)]
pub(crate) struct Certificate {
    files: (PathBuf, PathBuf),
    pub(crate) config: Arc<ServerConfig>,
    /// The earliest expiry in the chain, in seconds since the Unix epoch.
    pub(crate) expires_secs: u64,
}

impl Certificate {
    /// Loads a certificate chain and its key from PEM files.
    pub(crate) fn load(chain: &Path, key: &Path) -> Result<Self, BindError> {
        let files = (chain.to_owned(), key.to_owned());
        let read = |path| input::CREDENTIAL.read(path).map_err(pem::Error::Io);
        let certificates = read(chain).and_then(|text| CertificateDer::pem_slice_iter(&text).collect());
        let certificates: Vec<_> = certificates.map_err(|error| BindError::Pem(chain.to_owned(), error))?;
        let key = read(key)
            .and_then(|text| PrivateKeyDer::from_pem_slice(&text))
            .map_err(|error| BindError::Pem(key.to_owned(), error))?;
        let config = ServerConfig::builder_with_provider(TlsEnvironment::default().provider)
            .with_protocol_versions(&[&TLS13])?;
        let expires = earliest_expiry(&certificates).as_secs();
        let mut config = config.with_no_client_auth().with_single_cert(certificates, key)?;
        config.alpn_protocols = ["h2", "http/1.1", "http/1.0"].map(Vec::from).into();
        Ok(Self { files, expires_secs: expires, config: Arc::new(config) })
    }

    /// Loads the files again. On failure, the current certificate is kept.
    pub(crate) fn reload(&mut self) -> Result<(), BindError> {
        *self = Self::load(&self.files.0, &self.files.1)?;
        Ok(())
    }
}
