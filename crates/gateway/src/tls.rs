//! The gateway's TLS certificate, and the files that it is loaded from.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use chinwag_client::TlsEnvironment;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use yasna::tags::TAG_SEQUENCE;

use crate::BindError;

#[derive(Debug)]
pub(crate) struct Certificate {
    files: (PathBuf, PathBuf),
    pub(crate) config: Arc<ServerConfig>,
    /// The expiry time, in seconds since the Unix epoch.
    pub(crate) expires_secs: Option<u64>,
}

impl Certificate {
    /// Loads a certificate chain and its key from PEM files.
    pub(crate) fn load(chain: &Path, key: &Path) -> Result<Self, BindError> {
        let files = (chain.to_owned(), key.to_owned());
        let certificates = CertificateDer::pem_file_iter(chain).and_then(Iterator::collect);
        let certificates: Vec<_> = certificates.map_err(|error| BindError::Pem(chain.to_owned(), error))?;
        let key = PrivateKeyDer::from_pem_file(key).map_err(|error| BindError::Pem(key.to_owned(), error))?;
        let config = ServerConfig::builder_with_provider(TlsEnvironment::default().provider)
            .with_safe_default_protocol_versions()?;
        let expires = certificates.first().and_then(|leaf| not_after(leaf));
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

/// Returns a certificate's expiry time. In RFC 5280, section 4.1, the validity is the third sequence of
/// `tbsCertificate`.
fn not_after(certificate: &[u8]) -> Option<u64> {
    let parts = |der: &[u8]| {
        yasna::parse_der(der, |reader| {
            reader.collect_sequence_of(|reader| Ok((reader.lookahead_tag()?, reader.read_der()?)))
        })
        .ok()
    };
    let (_, validity) =
        parts(&parts(certificate)?.first()?.1)?.into_iter().filter(|(tag, _)| *tag == TAG_SEQUENCE).nth(2)?;
    let (_, end) = parts(&validity)?.pop()?;
    let before_2050 = yasna::parse_der(&end, |reader| Ok(*reader.read_utctime()?.datetime()));
    let end = before_2050
        .or_else(|_| yasna::parse_der(&end, |reader| Ok(*reader.read_generalized_time()?.datetime())));
    end.ok()?.unix_timestamp().try_into().ok()
}
