//! Certificates from the operator's own certificate authority, in PEM files.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use chinwag_text::input;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::CertifiedKey;
use rustls::{AlertDescription, InconsistentKeys};

use super::{
    DERIVED_AUTHORITY_NAME, EndpointKind, HandshakeMismatch, RemoteParty, TlsEnvironment, TlsError,
    TlsIdentity, provider, root_store, x509,
};
use crate::auth::Fingerprint;

/// The paths of a certificate, its private key and the trusted certificate authorities, all in PEM format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificates of one or more trusted authorities.
    pub ca: PathBuf,
    /// The certificate, followed by any intermediate certificates.
    pub cert: PathBuf,
    /// The unencrypted RSA, ECDSA or Ed25519 key, in PKCS #8, PKCS #1 or SEC 1 format.
    pub key: PathBuf,
}

/// The contents of [`TlsFiles`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsCertificates {
    pub(super) authorities: Vec<CertificateDer<'static>>,
    /// Never empty.
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) key: Arc<PrivateKeyDer<'static>>,
}

/// A stage of the migration from the cluster secret to the operator's certificate authority. Nodes in adjacent
/// stages accept each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsMode {
    /// The node trusts both authorities, and presents a certificate that is derived from the secret.
    Accept,
    /// The node trusts both authorities, and presents the operator's certificate.
    Prefer,
    /// The node trusts only the operator's authority. The secret grants no access.
    Require,
}

/// A node's certificates from the operator's authority.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeTls {
    /// The certificates, from [`TlsFiles::read_for_node`].
    pub certificates: TlsCertificates,
    /// The extent to which the certificates replace the cluster secret.
    pub mode: TlsMode,
}

impl TlsCertificates {
    /// Returns the [earliest expiry](super::earliest_expiry) of the certificate chain and the trusted authorities.
    pub fn expiry(&self) -> Duration {
        x509::earliest_expiry(self.chain.iter().chain(&self.authorities))
    }

    /// Returns a short hash of each trusted authority's certificate.
    pub fn authority_fingerprints(&self) -> BTreeSet<u32> {
        self.authorities.iter().map(|authority| Fingerprint::of(authority).short()).collect()
    }
}

impl TlsFiles {
    /// Reads the files.
    ///
    /// # Errors
    /// Returns a [`TlsError`] if a file cannot be read, or if the key does not belong to the certificate.
    pub fn read(&self) -> Result<TlsCertificates, TlsError> {
        let authorities = read_certificates(&self.ca)?;
        let chain = read_certificates(&self.cert)?;
        let key = read_pem(&self.key)
            .and_then(|text| PrivateKeyDer::from_pem_slice(&text))
            .map_err(|error| pem_error(&self.key, "unencrypted private key", error))?;
        CertifiedKey::from_der(chain.clone(), key.clone_key(), &provider())
            .map_err(|error| self.explain(error))?;
        Ok(TlsCertificates { authorities, chain, key: Arc::new(key) })
    }

    /// Reads the files, and checks that a peer with the same authorities would accept the certificate as a node's,
    /// at the time of the clock in `tls`.
    ///
    /// # Errors
    /// The errors of [`TlsFiles::read`], [`TlsError::DerivedAuthority`], and
    /// [`TlsError::Unacceptable`] if the certificate is expired, is
    /// untrusted, or lacks a node's name or key usages.
    pub fn read_for_node(&self, tls: &TlsEnvironment) -> Result<TlsCertificates, TlsError> {
        let certificates = self.read()?;
        let mut authority_names = certificates.authorities.iter().filter_map(|it| x509::common_name(it));
        if authority_names.any(|name| name == DERIVED_AUTHORITY_NAME) {
            return Err(TlsError::DerivedAuthority(self.ca.clone()));
        }
        let (leaf, intermediates) = certificates.chain.split_first().expect("a chain is never empty");
        let now = tls.time.current_time().ok_or(rustls::Error::FailedToGetCurrentTime)?;
        let name =
            ServerName::try_from(EndpointKind::Member.server_name()).expect("the constant is a DNS name");
        WebPkiServerVerifier::builder_with_provider(
            root_store(&certificates.authorities)?,
            tls.provider.clone(),
        )
        .build()?
        .verify_server_cert(leaf, intermediates, &name, &[], now)
        .map_err(|error| self.explain(error))?;
        TlsIdentity::from_certificates(certificates.clone())
            .client_verifier()?
            .verify_client_cert(leaf, intermediates, now)
            .map_err(|error| self.explain(error))?;
        if RemoteParty::from_certificate(leaf) != Some(RemoteParty::Member) {
            return Err(
                self.unacceptable(HandshakeMismatch::Name, "a wildcard name is not accepted".to_owned())
            );
        }
        Ok(certificates)
    }

    fn explain(&self, error: rustls::Error) -> TlsError {
        match error {
            rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
                TlsError::KeyMismatch(self.key.clone(), self.cert.clone())
            }
            rustls::Error::InvalidCertificate(error) => {
                let detail = error.to_string();
                match HandshakeMismatch::from_alert(AlertDescription::from(error)) {
                    HandshakeMismatch::Secret => self.unacceptable(HandshakeMismatch::Untrusted, detail),
                    problem => self.unacceptable(problem, detail),
                }
            }
            other => other.into(),
        }
    }

    fn unacceptable(&self, problem: HandshakeMismatch, detail: String) -> TlsError {
        TlsError::Unacceptable { path: self.cert.clone(), problem, detail }
    }
}

/// Reads at least one certificate from a PEM file.
pub(super) fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    read_pem(path)
        .and_then(|text| CertificateDer::pem_slice_iter(&text).collect())
        .and_then(|all: Vec<_>| if all.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(all) })
        .map_err(|error| pem_error(path, "certificate", error))
}

fn read_pem(path: &Path) -> Result<Vec<u8>, pem::Error> {
    input::CREDENTIAL.read(path).map_err(pem::Error::Io)
}

fn pem_error(path: &Path, expected: &'static str, error: pem::Error) -> TlsError {
    match error {
        pem::Error::NoItemsFound => TlsError::Missing(path.to_owned(), expected),
        other => TlsError::Read(path.to_owned(), other),
    }
}
