//! Authentication: certificates derived from the cluster secret, and the TLS configurations that use them.
//!
//! Every holder of the secret derives the same certificate authority and issues its own Ed25519 certificate.
//! The DNS name in the certificate states the holder's role. A connection to a node verifies the name of
//! [`Role::Member`], so a client credential gives access to the client protocol, but can neither impersonate
//! a node nor use the peer protocol.

use std::sync::Arc;
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SerialNumber};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::time_provider::TimeProvider;
use rustls::{RootCertStore, version};

use crate::revision::Revision;
use crate::secret::ClusterSecret;

/// The ALPN protocol names for request streams and for gossip datagrams, without the version.
const ALPN_REQUESTS: &str = "chinwag";
const ALPN_GOSSIP: &str = "chinwag-gossip";

/// How long a certificate is valid after it is issued.
pub const VALIDITY: Duration = Duration::from_secs(400 * 24 * 3600);
/// The maximum clock difference between two machines at which a new certificate is still accepted.
const CLOCK_SKEW: Duration = Duration::from_secs(24 * 3600);

/// The access that a certificate grants to its holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Full access: gossip, replication and repair, in addition to client requests.
    Member,
    /// Access to the client protocol only: reads and writes through a coordinator.
    Client,
}

impl Role {
    /// Returns the DNS name that certificates of this role contain.
    pub fn server_name(self) -> &'static str {
        match self {
            Self::Member => "member.chinwag.internal",
            Self::Client => "client.chinwag.internal",
        }
    }

    /// Returns the role of an already verified certificate: `Member` if it has that role's DNS name, and
    /// `Client` otherwise.
    pub fn from_certificate(certificate: &CertificateDer<'_>) -> Self {
        let names_member = || {
            let parsed = ParsedCertificate::try_from(certificate).ok()?;
            let name = ServerName::try_from(Self::Member.server_name()).ok()?;
            rustls::client::verify_server_name(&parsed, &name).ok()
        };
        if names_member().is_some() { Self::Member } else { Self::Client }
    }
}

/// The cryptography, randomness and clock that TLS handshakes use.
#[derive(Debug, Clone)]
pub struct TlsEnvironment {
    /// The cipher suites, key exchange groups and source of randomness.
    pub provider: Arc<CryptoProvider>,
    /// The wall clock against which certificates are validated.
    pub time: Arc<dyn TimeProvider>,
}

/// Returns the crypto provider for all handshakes.
#[expect(
    deprecated,
    reason = "what knows post-quantum algorithms takes long to build: see docs/reference/decisions.md"
)]
pub(crate) fn provider() -> CryptoProvider {
    // The library's default list starts with P-384, which is many times slower in ring.
    let kx_groups = vec![rustls::crypto::ring::kx_group::X25519];
    CryptoProvider { kx_groups, ..rustls::crypto::ring::default_provider() }
}

impl Default for TlsEnvironment {
    /// Uses the operating system's randomness and clock.
    fn default() -> Self {
        Self { provider: Arc::new(provider()), time: Arc::new(rustls::time_provider::DefaultTimeProvider) }
    }
}

/// A certificate, its private key and the trusted certificate authorities: everything that either side of a
/// handshake needs.
#[derive(Debug)]
pub struct Credential {
    tls: TlsEnvironment,
    role: Role,
    protocol: &'static str,
    authorities: Vec<CertificateDer<'static>>,
    certificate: CertificateDer<'static>,
    key: PrivateKeyDer<'static>,
}

/// A certificate could not be issued or used.
#[derive(Debug, thiserror::Error)]
pub enum CredentialError {
    /// The key seed is all zeros, so the private key would be guessable.
    #[error(
        "the key seed is all zeros\n\
         hint: fill the seed with random bytes, or use `Client::connect`, which generates a seed"
    )]
    ZeroSeed,
    /// The certificate could not be generated.
    #[error("cannot create a certificate: {0}")]
    Mint(#[from] rcgen::Error),
    /// A TLS configuration could not be built from the certificate.
    #[error("cannot set up TLS: {0}")]
    Tls(#[from] rustls::Error),
    /// The client certificate verifier could not be built from the certificate authority.
    #[error("cannot set up TLS client verification: {0}")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
    /// The crypto provider lacks TLS 1.3 with AES-128-GCM, which QUIC needs for its initial packets.
    #[error("the TLS library does not support QUIC's initial cipher suite")]
    InitialCipherSuite(#[from] quinn::crypto::rustls::NoInitialCipherSuite),
}

impl Credential {
    /// Issues a certificate for `role`. It is valid from one day before `now`, the time since the Unix epoch,
    /// until [`VALIDITY`] after it.
    ///
    /// `key_seed` becomes the private key, so it must be fresh randomness for each call.
    ///
    /// # Errors
    /// Returns a [`CredentialError`] if `key_seed` is all zeros, or if `now` cannot be encoded in a
    /// certificate.
    pub fn mint(
        secret: &ClusterSecret,
        role: Role,
        key_seed: [u8; 32],
        now: Duration,
    ) -> Result<Self, CredentialError> {
        if key_seed == [0; 32] {
            return Err(CredentialError::ZeroSeed);
        }
        let authorities =
            secret.accepted().map(|accepted| authority(&accepted)).collect::<Result<Vec<_>, _>>()?;
        let mut params = CertificateParams::new(vec![role.server_name().to_owned()])?;
        params.not_before = to_date_time(now.saturating_sub(CLOCK_SKEW));
        params.not_after = to_date_time(now + VALIDITY);
        // The library's default serial number is a hash of the key, whose encoded length varies.
        params.serial_number = Some(SerialNumber::from(1u64));
        let key = ed25519(key_seed)?;
        let certificate = params.signed_by(&key, &authorities[0])?.der().clone();
        let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
        let tls = TlsEnvironment::default();
        let authorities = authorities.iter().map(|it| it.der().clone()).collect();
        Ok(Self { tls, role, protocol: ALPN_REQUESTS, authorities, certificate, key })
    }

    /// Replaces the credential's cryptography, randomness and clock. Simulations use this to be
    /// deterministic.
    pub fn with_tls(mut self, tls: TlsEnvironment) -> Self {
        self.tls = tls;
        self
    }

    /// Switches the credential to the gossip protocol. Gossip and requests use different ALPN names, so that
    /// connecting to the wrong kind of address fails in the handshake.
    pub fn for_gossip(mut self) -> Self {
        self.protocol = ALPN_GOSSIP;
        self
    }

    /// Returns the role that this credential grants.
    pub fn role(&self) -> Role {
        self.role
    }

    /// Returns a QUIC client configuration that presents this certificate and trusts only this cluster's
    /// certificate authorities.
    ///
    /// # Errors
    /// Returns a [`CredentialError`] if the TLS library rejects the certificate.
    pub fn quic_client(&self) -> Result<quinn::crypto::rustls::QuicClientConfig, CredentialError> {
        let mut config =
            rustls::ClientConfig::builder_with_details(self.tls.provider.clone(), self.tls.time.clone())
                .with_protocol_versions(&[&version::TLS13])?
                .with_root_certificates(self.roots()?)
                .with_client_auth_cert(vec![self.certificate.clone()], self.key.clone_key())?;
        config.alpn_protocols = Revision::alpn_names(self.protocol);
        config.resumption = rustls::client::Resumption::disabled();
        Ok(config.try_into()?)
    }

    /// Returns a QUIC server configuration that accepts any certificate of this cluster, regardless of role.
    ///
    /// # Errors
    /// Returns a [`CredentialError`] if the TLS library rejects the certificate.
    pub fn quic_server(&self) -> Result<quinn::crypto::rustls::QuicServerConfig, CredentialError> {
        let roots = Arc::new(self.roots()?);
        let verifier =
            WebPkiClientVerifier::builder_with_provider(roots, self.tls.provider.clone()).build()?;
        let mut config =
            rustls::ServerConfig::builder_with_details(self.tls.provider.clone(), self.tls.time.clone())
                .with_protocol_versions(&[&version::TLS13])?
                .with_client_cert_verifier(verifier)
                .with_single_cert(vec![self.certificate.clone()], self.key.clone_key())?;
        config.alpn_protocols = Revision::alpn_names(self.protocol);
        config.send_tls13_tickets = 0;
        Ok(config.try_into()?)
    }

    fn roots(&self) -> Result<RootCertStore, CredentialError> {
        let mut roots = RootCertStore::empty();
        self.authorities.iter().try_for_each(|authority| roots.add(authority.clone()))?;
        Ok(roots)
    }
}

/// Derives the certificate authority from the secret. All holders of the secret get the same one.
fn authority(secret: &ClusterSecret) -> Result<CertifiedIssuer<'static, KeyPair>, CredentialError> {
    let mut params = CertificateParams::new(Vec::new())?;
    params.distinguished_name.push(DnType::CommonName, "chinwag cluster");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.serial_number = Some(SerialNumber::from(0u64));
    Ok(CertifiedIssuer::self_signed(params, ed25519(secret.derive("certificate authority"))?)?)
}

/// The reason why one side rejected the other in a handshake. No request was processed, and retries fail
/// until the cause is fixed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeMismatch {
    /// A certificate was issued under another cluster secret.
    #[error("the two sides have different cluster secrets")]
    Secret,
    /// A certificate is expired or not yet valid, according to the verifier's clock.
    #[error("a certificate is expired or not yet valid according to the other side's clock")]
    Clock,
    /// The other side uses another protocol or protocol version.
    #[error("the address is a gossip port, or belongs to an incompatible program or version")]
    Protocol,
}

impl HandshakeMismatch {
    /// Classifies a handshake error. Returns `None` if neither side rejected the other.
    #[must_use]
    pub fn from_error(error: &quinn::ConnectionError) -> Option<Self> {
        let code = match error {
            quinn::ConnectionError::ConnectionClosed(close) => close.error_code,
            quinn::ConnectionError::TransportError(transport) => transport.code,
            quinn::ConnectionError::VersionMismatch => return Some(Self::Protocol),
            _ => return None,
        };
        // TLS alerts arrive as QUIC errors 0x100 + alert (RFC 9001 section 4.8); RFC 8446 section 6 has their
        // numbers.
        match u64::from(code).checked_sub(0x100)? {
            // certificate_expired is also sent for a certificate that is not valid yet.
            45 => Some(Self::Clock),
            // All other alerts about certificates and their issuers.
            42..=44 | 46 | 48 | 49 | 51 | 116 => Some(Self::Secret),
            0..=255 => Some(Self::Protocol),
            _ => None,
        }
    }
}

/// A connection to a node could not be established. No request was processed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DialError {
    /// The node did not respond or is unreachable. A retry may succeed.
    #[error("{0}")]
    Failed(String),
    /// One side rejected the other. Retries fail until the cause is fixed.
    #[error("TLS handshake failed: {1} ({0})")]
    Rejected(String, HandshakeMismatch),
}

impl From<quinn::ConnectionError> for DialError {
    fn from(error: quinn::ConnectionError) -> Self {
        let reason = error.to_string();
        match HandshakeMismatch::from_error(&error) {
            Some(mismatch) => Self::Rejected(reason, mismatch),
            None => Self::Failed(reason),
        }
    }
}

/// Returns the error if `connection` was closed because a certificate was rejected.
///
/// In TLS 1.3 the client sees the connection as open before the server has verified the client's certificate.
/// If the server then rejects it, the server has not read any data that was sent in the meantime.
#[must_use]
pub fn certificate_rejection(connection: &quinn::Connection) -> Option<DialError> {
    let closed = DialError::from(connection.close_reason()?);
    matches!(closed, DialError::Rejected(_, HandshakeMismatch::Secret | HandshakeMismatch::Clock))
        .then_some(closed)
}

fn ed25519(seed: [u8; 32]) -> Result<KeyPair, CredentialError> {
    // RFC 8410 section 7: PKCS#8 version 1 around a raw Ed25519 private key.
    const PKCS8_PREFIX: [u8; 16] =
        [0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];
    let der = [&PKCS8_PREFIX[..], &seed].concat();
    Ok(KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(der), &rcgen::PKCS_ED25519)?)
}

fn to_date_time(unix_time: Duration) -> time::OffsetDateTime {
    time::OffsetDateTime::UNIX_EPOCH + unix_time
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

    use rustls::pki_types::UnixTime;

    use super::*;

    const NOW: Duration = Duration::from_secs(1_800_000_000);
    const DAY: Duration = Duration::from_secs(24 * 3600);

    /// A wall clock that always returns the same time.
    #[derive(Debug)]
    struct FixedClock(Duration);

    impl TimeProvider for FixedClock {
        fn current_time(&self) -> Option<UnixTime> {
            Some(UnixTime::since_unix_epoch(self.0))
        }
    }

    fn credential_at(secret: u8, role: Role, now: Duration) -> Credential {
        let secret = ClusterSecret::from_bytes([secret; 32]);
        let tls = TlsEnvironment { time: Arc::new(FixedClock(now)), ..TlsEnvironment::default() };
        Credential::mint(&secret, role, [3; 32], now).unwrap().with_tls(tls)
    }

    fn credential(secret: u8, role: Role) -> Credential {
        credential_at(secret, role, NOW)
    }

    #[test]
    fn zero_key_seed_is_rejected() {
        let minted = Credential::mint(&ClusterSecret::from_bytes([1; 32]), Role::Client, [0; 32], VALIDITY);
        assert!(matches!(minted, Err(CredentialError::ZeroSeed)));
    }

    #[test]
    fn role_is_read_from_certificate() {
        for role in [Role::Member, Role::Client] {
            assert_eq!(Role::from_certificate(&credential(1, role).certificate), role);
        }
        assert_eq!(Role::from_certificate(&CertificateDer::from(vec![1, 2, 3])), Role::Client);
    }

    #[test]
    fn same_secret_gives_the_same_authority() {
        let member = credential(1, Role::Member);
        assert_eq!(member.authorities, credential(1, Role::Client).authorities);
        assert_ne!(member.authorities, credential(2, Role::Member).authorities);
        member.quic_client().unwrap();
        member.quic_server().unwrap();
    }

    #[cfg(feature = "pinned")]
    #[tokio::test]
    async fn real_and_simulated_endpoints_reject_each_other_despite_the_same_secret() {
        let real = credential(1, Role::Member);
        let simulated = credential(1, Role::Member).with_tls(crate::pinned::tls([1; 32], NOW));
        for (client, server) in [(&real, &simulated), (&simulated, &real)] {
            let error = handshake_error(client, server.quic_server().unwrap()).await;
            assert!(matches!(error, DialError::Rejected(_, HandshakeMismatch::Protocol)), "{error}");
        }
    }

    /// Connects `client` to `server`, and returns the client's error for the rejected handshake.
    async fn handshake_error(
        client: &Credential,
        server: quinn::crypto::rustls::QuicServerConfig,
    ) -> DialError {
        let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let server = quinn::ServerConfig::with_crypto(Arc::new(server));
        let server = quinn::Endpoint::server(server, any_port).unwrap();
        let config = quinn::ClientConfig::new(Arc::new(client.quic_client().unwrap()));
        let endpoint = quinn::Endpoint::client(any_port).unwrap();
        let name = Role::Member.server_name();
        let dialling = endpoint.connect_with(config, server.local_addr().unwrap(), name).unwrap();
        let dial = async {
            let connection = match dialling.await {
                Ok(connection) => connection,
                Err(error) => return error.into(),
            };
            connection.closed().await;
            certificate_rejection(&connection).expect("it was closed over a certificate")
        };
        let accept = async { server.accept().await.unwrap().await.expect_err("one side refuses the other") };
        tokio::join!(dial, accept).0
    }

    #[tokio::test]
    async fn wrong_secret_and_clock_skew_give_distinct_errors() {
        let client = |now| credential_at(1, Role::Client, now);
        for (member, mismatch) in [
            (credential(2, Role::Member), HandshakeMismatch::Secret),
            // First the node rejects the client's certificate as not yet valid, and then the client rejects
            // the node's.
            (credential_at(1, Role::Member, NOW - 3 * DAY), HandshakeMismatch::Clock),
            (credential_at(1, Role::Member, NOW + 3 * DAY), HandshakeMismatch::Clock),
            // The node's certificate has expired.
            (credential_at(1, Role::Member, NOW - 401 * DAY), HandshakeMismatch::Clock),
        ] {
            let error = handshake_error(&client(NOW), member.quic_server().unwrap()).await;
            assert!(matches!(error, DialError::Rejected(_, actual) if actual == mismatch), "{error}");
        }
    }

    #[tokio::test]
    async fn other_protocol_is_reported_as_protocol_mismatch() {
        let member = credential(1, Role::Member);
        let other = rustls::ServerConfig::builder_with_provider(member.tls.provider.clone())
            .with_protocol_versions(&[&version::TLS13])
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![member.certificate.clone()], member.key.clone_key());
        let mut other = other.unwrap();
        other.alpn_protocols = vec![b"h3".to_vec()];
        let other = quinn::crypto::rustls::QuicServerConfig::try_from(other).unwrap();
        let error = handshake_error(&credential(1, Role::Client), other).await;
        assert!(matches!(error, DialError::Rejected(_, HandshakeMismatch::Protocol)), "{error}");
    }
}
