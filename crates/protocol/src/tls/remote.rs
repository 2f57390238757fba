//! The verification of the certificate of an inbound connection, and the identity that the certificate proves.
//!
//! The holder of an access token presents a self-signed certificate for [`TOKEN_NAME`]. The handshake then proves
//! only that the client has the private key, and the node looks up the public key in its access policy.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, SignatureScheme};

use super::{ALPN_CLIENT, EndpointKind, x509};
use crate::auth::{Fingerprint, Identity};

/// The DNS name that marks the self-signed certificate of an access token.
pub(super) const TOKEN_NAME: &str = "token.chinwag.internal";

/// The other side of an established connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RemoteParty {
    /// A node, which uses the peer protocol.
    Member,
    /// A client. The access policy must still accept its identity.
    Client(Identity),
    /// The holder of a certificate that has no usable name.
    Unnamed,
}

impl RemoteParty {
    /// Identifies the other side of `connection` by its certificate.
    pub fn of(connection: &quinn::Connection) -> Self {
        let identify = || {
            let chain = connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
            let handshake = connection.handshake_data()?.downcast::<quinn::crypto::rustls::HandshakeData>();
            Some(match Self::from_certificate(chain.first()?)? {
                Self::Member if handshake.ok()?.protocol?.starts_with(ALPN_CLIENT.as_bytes()) => {
                    Self::Client(Identity::Root)
                }
                party => party,
            })
        };
        identify().unwrap_or(Self::Unnamed)
    }

    pub(super) fn from_certificate(certificate: &CertificateDer<'_>) -> Option<Self> {
        // This case must come first: no authority vouches for the other names in a token's certificate.
        let identity = if has_name(certificate, TOKEN_NAME) {
            let key = ParsedCertificate::try_from(certificate).ok()?.subject_public_key_info();
            Identity::TokenKey(x509::common_name(certificate)?, Fingerprint::of(&key))
        } else if has_name(certificate, EndpointKind::Member.server_name()) {
            return Some(Self::Member);
        } else if has_name(certificate, EndpointKind::Client.server_name()) {
            Identity::Root
        } else {
            Identity::Certificate(x509::common_name(certificate)?)
        };
        Some(Self::Client(identity))
    }
}

fn has_name(certificate: &CertificateDer<'_>, name: &str) -> bool {
    let verify = || {
        let parsed = ParsedCertificate::try_from(certificate).ok()?;
        rustls::client::verify_server_name(&parsed, &ServerName::try_from(name).ok()?).ok()
    };
    verify().is_some()
}

/// Accepts the certificates of access tokens in addition to those that the inner verifier accepts. The inner
/// verifier checks every handshake's signature.
#[derive(Debug)]
pub(super) struct TokenCertificateVerifier(pub(super) Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for TokenCertificateVerifier {
    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        if has_name(certificate, TOKEN_NAME) {
            return Ok(ClientCertVerified::assertion());
        }
        self.0.verify_client_cert(certificate, intermediates, now)
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
