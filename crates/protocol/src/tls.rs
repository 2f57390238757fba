//! Authentication: the certificates of nodes and clients, and the TLS configurations that use them.
//!
//! By default, every holder of the cluster secret derives the same certificate authority and issues its own
//! Ed25519 certificate. A certificate can also come from the operator's authority ([`TlsFiles`]) or, for a client,
//! from an access token. A connection to a node verifies the DNS name of [`EndpointKind::Member`], so a client's
//! certificate can neither impersonate a node nor use the peer protocol.

mod files;
mod rejection;
mod remote;
mod x509;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SerialNumber, date_time_ymd,
};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, pem};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::time_provider::TimeProvider;
use rustls::{RootCertStore, version};

pub use self::files::{NodeTls, TlsCertificates, TlsFiles, TlsMode};
pub use self::rejection::{
    CLOSE_INVALIDATED, DialError, HandshakeMismatch, certificate_rejection, reject_connection,
};
pub use self::remote::RemoteParty;
pub use self::x509::earliest_expiry;
use crate::auth::AccessToken;
use crate::level::{PROTOCOL_LEVEL, alpn_name, alpn_names, alpn_names_in};
use crate::secret::ClusterSecret;

/// The ALPN protocol names for request streams and for gossip datagrams, without the version.
const ALPN_REQUESTS: &str = "chinwag";
const ALPN_GOSSIP: &str = "chinwag-gossip";
/// The ALPN protocol name of clients that do not hold the cluster secret. It selects the client protocol even for
/// the holder of a node's certificate.
const ALPN_CLIENT: &str = "chinwag-client";

/// The common name of every authority that is derived from a cluster secret.
const DERIVED_AUTHORITY_NAME: &str = "chinwag cluster";

/// The kind of endpoint that holds a certificate, which determines the protocols that it may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndpointKind {
    /// Full access: gossip, replication and repair, in addition to client requests.
    Member,
    /// Access to the client protocol only: reads and writes through a coordinator.
    Client,
}

impl EndpointKind {
    /// Returns the DNS name that certificates of this kind contain.
    pub fn server_name(self) -> &'static str {
        match self {
            Self::Member => "member.chinwag.internal",
            Self::Client => "client.chinwag.internal",
        }
    }
}

/// The cryptography, randomness and clock that TLS handshakes use.
#[derive(Debug, Clone)]
pub struct TlsEnvironment {
    /// The cipher suites, key exchange groups and source of randomness.
    pub provider: Arc<CryptoProvider>,
    /// The wall clock against which certificates are validated.
    pub time: Arc<dyn TimeProvider>,
    /// The highest protocol level to announce to peers. Only tests of upgrades choose a level below [`PROTOCOL_LEVEL`].
    pub protocol_level: u16,
}

/// Returns the crypto provider for all handshakes.
#[expect(deprecated, reason = "what knows post-quantum algorithms takes long to build: see DECISIONS.md")]
pub(crate) fn provider() -> CryptoProvider {
    // The library's default list starts with P-384, which is many times slower in ring.
    let kx_groups = vec![rustls::crypto::ring::kx_group::X25519];
    CryptoProvider { kx_groups, ..rustls::crypto::ring::default_provider() }
}

impl Default for TlsEnvironment {
    /// Uses the operating system's randomness and clock.
    fn default() -> Self {
        Self {
            provider: Arc::new(provider()),
            time: Arc::new(rustls::time_provider::DefaultTimeProvider),
            protocol_level: PROTOCOL_LEVEL,
        }
    }
}

/// A certificate, its private key and the trusted certificate authorities: everything that either side of a
/// handshake needs.
#[derive(Debug)]
pub struct TlsIdentity {
    tls: TlsEnvironment,
    kind: EndpointKind,
    protocol: &'static str,
    cluster: Option<u64>,
    certificates: TlsCertificates,
}

/// A certificate could not be issued or used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// The key seed is all zeros, so the private key would be guessable.
    #[error("the key seed is all zeros")]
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
    /// A PEM file cannot be read or decoded.
    #[error("cannot read {}: {}", .0.display(), .1)]
    Read(PathBuf, #[source] pem::Error),
    /// A file contains no item of the expected kind.
    #[error("{} contains no {} in PEM format", .0.display(), .1)]
    Missing(PathBuf, &'static str),
    /// The key in the first file does not belong to the certificate in the second file.
    #[error("the private key {} does not belong to the certificate {}", .0.display(), .1.display())]
    KeyMismatch(PathBuf, PathBuf),
    /// A node's CA file contains an authority that is derived from a secret. That secret would continue to grant
    /// access after a rotation, and in [`TlsMode::Require`].
    #[error("{} contains an authority with the reserved name {DERIVED_AUTHORITY_NAME:?}", .0.display())]
    DerivedAuthority(PathBuf),
    /// Nodes would reject the certificate.
    #[error("cannot use {}: {problem} ({detail})", path.display())]
    Unacceptable {
        /// The certificate's file.
        path: PathBuf,
        /// The reason for the rejection.
        problem: HandshakeMismatch,
        /// The TLS library's description.
        detail: String,
    },
}

impl TlsError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::ZeroSeed => {
                "fill the seed with random bytes, or use `Client::connect`, which generates a seed"
            }
            Self::DerivedAuthority(_) => {
                "remove that authority from the file; the output of `chinwag auth secret ca` is only for \
                 clients"
            }
            Self::Unacceptable { problem, .. } => problem.hint(),
            _ => return None,
        };
        Some(hint.to_owned())
    }
}

impl TlsIdentity {
    /// Issues a certificate for `kind`. It is valid from 1970 until 4096, so that no clock affects it. An expiry
    /// would protect nothing, because a holder of `secret` can issue another certificate at any time.
    ///
    /// `key_seed` becomes the private key, so it must be fresh randomness for each call.
    ///
    /// # Errors
    /// Returns a [`TlsError`] if `key_seed` is all zeros.
    pub fn mint(secret: &ClusterSecret, kind: EndpointKind, key_seed: [u8; 32]) -> Result<Self, TlsError> {
        if key_seed == [0; 32] {
            return Err(TlsError::ZeroSeed);
        }
        let authorities =
            secret.accepted().map(|accepted| authority(&accepted)).collect::<Result<Vec<_>, _>>()?;
        let mut params = CertificateParams::new(vec![kind.server_name().to_owned()])?;
        params.not_before = date_time_ymd(1970, 1, 1);
        params.not_after = date_time_ymd(4096, 1, 1);
        // The library's default serial number is a hash of the key, whose encoded length varies.
        params.serial_number = Some(SerialNumber::from(1u64));
        let key = ed25519(key_seed)?;
        let certificates = TlsCertificates {
            chain: vec![params.signed_by(&key, &authorities[0])?.der().clone()],
            key: private_key(&key),
            authorities: authorities.iter().map(|it| it.der().clone()).collect(),
        };
        Ok(Self {
            tls: TlsEnvironment::default(),
            kind,
            protocol: ALPN_REQUESTS,
            cluster: None,
            certificates,
        })
    }

    /// Returns the identity of a client that has a certificate from the operator's authority.
    pub fn from_certificates(certificates: TlsCertificates) -> Self {
        Self {
            tls: TlsEnvironment::default(),
            kind: EndpointKind::Client,
            protocol: ALPN_CLIENT,
            cluster: None,
            certificates,
        }
    }

    /// Returns the identity of a client that has `token`, and trusts the authorities in the PEM file `ca`.
    ///
    /// # Errors
    /// Returns a [`TlsError`] if the file cannot be read or contains no certificate.
    pub fn from_token(token: &AccessToken, ca: &Path) -> Result<Self, TlsError> {
        let mut params = CertificateParams::new([remote::TOKEN_NAME.to_owned()])?;
        params.distinguished_name.push(DnType::CommonName, token.name());
        let key = token.key_pair();
        Ok(Self::from_certificates(TlsCertificates {
            authorities: files::read_certificates(ca)?,
            chain: vec![params.self_signed(&key)?.der().clone()],
            key: private_key(&key),
        }))
    }

    /// Combines a [minted](Self::mint) identity with a node's certificates from the operator's authority, as
    /// their [`TlsMode`] prescribes. `None` changes nothing.
    pub fn with_node_tls(mut self, node_tls: Option<&NodeTls>) -> Self {
        let Some(NodeTls { certificates, mode }) = node_tls else { return self };
        if *mode == TlsMode::Require {
            self.certificates.authorities.clear();
        }
        self.certificates.authorities.extend_from_slice(&certificates.authorities);
        if *mode != TlsMode::Accept {
            self.certificates.chain.clone_from(&certificates.chain);
            self.certificates.key.clone_from(&certificates.key);
            if self.kind == EndpointKind::Client {
                self.protocol = ALPN_CLIENT;
            }
        }
        self
    }

    /// Returns the [earliest expiry](earliest_expiry) of the certificate chain and the trusted authorities.
    pub fn expiry(&self) -> Duration {
        self.certificates.expiry()
    }

    /// Replaces the identity's cryptography, randomness and clock. Simulations use this to be
    /// deterministic.
    pub fn with_tls(mut self, tls: TlsEnvironment) -> Self {
        self.tls = tls;
        self
    }

    /// Switches the identity to the gossip protocol. Gossip and requests use different ALPN names, so that
    /// connecting to the wrong kind of address fails in the handshake.
    pub fn for_gossip(mut self) -> Self {
        self.protocol = ALPN_GOSSIP;
        self
    }

    /// Sets the id of the cluster to which the node belongs; see [`PeerCluster`](crate::PeerCluster).
    pub fn in_cluster(mut self, cluster: Option<u64>) -> Self {
        self.cluster = cluster;
        self
    }

    /// Returns the kind of endpoint that this identity belongs to.
    pub fn kind(&self) -> EndpointKind {
        self.kind
    }

    /// Returns a QUIC client configuration that presents this certificate and trusts only this cluster's
    /// certificate authorities.
    ///
    /// # Errors
    /// Returns a [`TlsError`] if the TLS library rejects the certificate.
    pub fn quic_client(&self) -> Result<quinn::crypto::rustls::QuicClientConfig, TlsError> {
        let mut config =
            rustls::ClientConfig::builder_with_details(self.tls.provider.clone(), self.tls.time.clone())
                .with_protocol_versions(&[&version::TLS13])?
                .with_root_certificates(root_store(&self.certificates.authorities)?)
                .with_client_auth_cert(self.certificates.chain.clone(), self.certificates.key.clone_key())?;
        config.alpn_protocols = if self.kind == EndpointKind::Client {
            vec![alpn_name(self.protocol, PROTOCOL_LEVEL)]
        } else {
            alpn_names_in(self.cluster, self.protocol, self.tls.protocol_level)
        };
        config.resumption = rustls::client::Resumption::disabled();
        Ok(config.try_into()?)
    }

    /// Returns a QUIC server configuration that accepts any certificate of this cluster, regardless of kind, and
    /// the certificate of any token. The server must check the [`RemoteParty`] before it reads from a connection.
    ///
    /// # Errors
    /// Returns a [`TlsError`] if the TLS library rejects the certificate.
    pub fn quic_server(&self) -> Result<quinn::crypto::rustls::QuicServerConfig, TlsError> {
        let mut verifier = self.client_verifier()?;
        let mut protocols = alpn_names_in(self.cluster, self.protocol, self.tls.protocol_level);
        if self.protocol == ALPN_REQUESTS {
            verifier = Arc::new(remote::TokenCertificateVerifier(verifier));
            // A node that announces a lower level to its peers still serves the clients of this build.
            protocols.push(alpn_name(ALPN_REQUESTS, PROTOCOL_LEVEL));
            protocols.extend(alpn_names(ALPN_CLIENT, PROTOCOL_LEVEL));
        }
        let mut config =
            rustls::ServerConfig::builder_with_details(self.tls.provider.clone(), self.tls.time.clone())
                .with_protocol_versions(&[&version::TLS13])?
                .with_client_cert_verifier(verifier)
                .with_single_cert(self.certificates.chain.clone(), self.certificates.key.clone_key())?;
        config.alpn_protocols = protocols;
        config.send_tls13_tickets = 0;
        Ok(config.try_into()?)
    }

    fn client_verifier(&self) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
        let roots = root_store(&self.certificates.authorities)?;
        Ok(WebPkiClientVerifier::builder_with_provider(roots, self.tls.provider.clone()).build()?)
    }
}

fn root_store(authorities: &[CertificateDer<'static>]) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    authorities.iter().try_for_each(|authority| roots.add(authority.clone()))?;
    Ok(Arc::new(roots))
}

fn private_key(key: &KeyPair) -> Arc<PrivateKeyDer<'static>> {
    Arc::new(PrivatePkcs8KeyDer::from(key.serialize_der()).into())
}

/// Derives the certificate authority from the secret. All holders of the secret get the same one.
fn authority(secret: &ClusterSecret) -> Result<CertifiedIssuer<'static, KeyPair>, TlsError> {
    let mut params = CertificateParams::new(Vec::new())?;
    params.distinguished_name.push(DnType::CommonName, DERIVED_AUTHORITY_NAME);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.serial_number = Some(SerialNumber::from(0u64));
    Ok(CertifiedIssuer::self_signed(params, ed25519(secret.derive("certificate authority"))?)?)
}

/// Returns the certificates of the authorities that are derived from `secret`, in PEM format. They are not secret.
///
/// # Errors
/// Returns a [`TlsError`] if a certificate cannot be generated.
pub fn authorities_pem(secret: &ClusterSecret) -> Result<String, TlsError> {
    // RFC 7468 prescribes lines of 64 characters.
    const BYTES_PER_LINE: usize = 48;
    let encode = |secret| {
        let lines: Vec<_> =
            authority(&secret)?.der().chunks(BYTES_PER_LINE).map(|it| STANDARD.encode(it)).collect();
        Ok(format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n")))
    };
    secret.accepted().map(encode).collect()
}

pub(crate) fn ed25519(seed: [u8; 32]) -> Result<KeyPair, TlsError> {
    // RFC 8410 section 7: PKCS#8 version 1 around a raw Ed25519 private key.
    const PKCS8_PREFIX: [u8; 16] =
        [0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];
    let der = [&PKCS8_PREFIX[..], &seed].concat();
    Ok(KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(der), &rcgen::PKCS_ED25519)?)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::net::{Ipv4Addr, SocketAddr};

    use quinn::crypto::rustls::QuicServerConfig;
    use rustls::pki_types::UnixTime;

    use super::*;
    use crate::auth::Identity;
    use crate::codec::PROTOCOL_VERSION;
    use crate::protocol_level;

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

    fn identity_at(secret: u8, kind: EndpointKind, now: Duration) -> TlsIdentity {
        let secret = ClusterSecret::from_bytes([secret; 32]);
        let tls = TlsEnvironment { time: Arc::new(FixedClock(now)), ..TlsEnvironment::default() };
        TlsIdentity::mint(&secret, kind, [3; 32]).unwrap().with_tls(tls)
    }

    /// Returns an identity whose certificate is valid only around `now`, like those of other authorities.
    fn dated_identity(kind: EndpointKind, now: Duration) -> TlsIdentity {
        let mut params = CertificateParams::new([kind.server_name().to_owned()]).unwrap();
        params.not_before = date_time_ymd(1970, 1, 1) + now - DAY;
        params.not_after = params.not_before + 401 * DAY;
        let authority = authority(&ClusterSecret::from_bytes([1; 32])).unwrap();
        let mut identity = identity_at(1, kind, now);
        identity.certificates.chain =
            vec![params.signed_by(&ed25519([3; 32]).unwrap(), &authority).unwrap().into()];
        identity
    }

    fn identity(secret: u8, kind: EndpointKind) -> TlsIdentity {
        identity_at(secret, kind, NOW)
    }

    #[test]
    fn zero_key_seed_is_rejected() {
        let minted = TlsIdentity::mint(&ClusterSecret::from_bytes([1; 32]), EndpointKind::Client, [0; 32]);
        assert_matches!(minted, Err(TlsError::ZeroSeed));
    }

    #[test]
    fn kind_is_read_from_certificate() {
        let party = |kind| RemoteParty::from_certificate(&identity(1, kind).certificates.chain[0]);
        assert_eq!(party(EndpointKind::Member), Some(RemoteParty::Member));
        assert_eq!(party(EndpointKind::Client), Some(RemoteParty::Client(Identity::Root)));
        assert_eq!(RemoteParty::from_certificate(&CertificateDer::from(vec![1, 2, 3])), None);
    }

    #[test]
    fn self_signed_certificate_proves_only_its_key_whatever_its_names() {
        let verifier =
            remote::TokenCertificateVerifier(identity(1, EndpointKind::Member).client_verifier().unwrap());
        let party = |names: &[&str]| {
            let params = CertificateParams::new(Vec::from_iter(names.iter().map(ToString::to_string)));
            let certificate = params.unwrap().self_signed(&ed25519([4; 32]).unwrap()).unwrap();
            verifier.verify_client_cert(certificate.der(), &[], UnixTime::since_unix_epoch(NOW)).ok()?;
            RemoteParty::from_certificate(certificate.der())
        };
        for name in [EndpointKind::Member, EndpointKind::Client].map(EndpointKind::server_name) {
            assert_eq!(party(&[name]), None);
            for names in [[name, remote::TOKEN_NAME], [name, "*.chinwag.internal"]] {
                assert_matches!(party(&names), Some(RemoteParty::Client(Identity::TokenKey(..))));
            }
        }
    }

    #[test]
    fn same_secret_gives_the_same_authority() {
        let member = identity(1, EndpointKind::Member);
        assert_eq!(
            member.certificates.authorities,
            identity(1, EndpointKind::Client).certificates.authorities
        );
        assert_ne!(
            member.certificates.authorities,
            identity(2, EndpointKind::Member).certificates.authorities
        );
        member.quic_client().unwrap();
        member.quic_server().unwrap();
    }

    #[cfg(feature = "pinned")]
    #[tokio::test]
    async fn real_and_simulated_endpoints_reject_each_other_despite_the_same_secret() {
        let real = identity(1, EndpointKind::Member);
        let simulated = identity(1, EndpointKind::Member).with_tls(crate::pinned::tls([1; 32], NOW));
        for (client, server) in [(&real, &simulated), (&simulated, &real)] {
            let error = handshake_error(client, server.quic_server().unwrap()).await;
            assert_matches!(error, DialError::Rejected(_, HandshakeMismatch::Protocol), "{error}");
        }
    }

    /// Starts a handshake, and returns the client's attempt and the server's endpoint.
    fn connect(client: &TlsIdentity, server: QuicServerConfig) -> (quinn::Connecting, quinn::Endpoint) {
        let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let server = quinn::ServerConfig::with_crypto(Arc::new(server));
        let server = quinn::Endpoint::server(server, any_port).unwrap();
        let config = quinn::ClientConfig::new(Arc::new(client.quic_client().unwrap()));
        let endpoint = quinn::Endpoint::client(any_port).unwrap();
        let name = EndpointKind::Member.server_name();
        (endpoint.connect_with(config, server.local_addr().unwrap(), name).unwrap(), server)
    }

    /// Connects `client` to `server`, and returns the client's error for the rejected handshake.
    async fn handshake_error(client: &TlsIdentity, server: QuicServerConfig) -> DialError {
        let (dialling, server) = connect(client, server);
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
        let client = |now| dated_identity(EndpointKind::Client, now);
        for (member, mismatch) in [
            (identity(2, EndpointKind::Member), HandshakeMismatch::Secret),
            // First the node rejects the client's certificate as not yet valid, and then the client rejects
            // the node's.
            (dated_identity(EndpointKind::Member, NOW - 3 * DAY), HandshakeMismatch::Clock),
            (dated_identity(EndpointKind::Member, NOW + 3 * DAY), HandshakeMismatch::Clock),
            // The node's certificate has expired.
            (dated_identity(EndpointKind::Member, NOW - 401 * DAY), HandshakeMismatch::Clock),
        ] {
            let error = handshake_error(&client(NOW), member.quic_server().unwrap()).await;
            assert_matches!(error, DialError::Rejected(_, actual) if actual == mismatch, "{error}");
        }
    }

    #[tokio::test]
    async fn certificate_from_the_secret_is_accepted_whatever_the_clocks_show() {
        let in_1970 = identity_at(1, EndpointKind::Member, Duration::ZERO);
        let in_2136 = identity_at(1, EndpointKind::Member, NOW + 40_000 * DAY);
        let current = identity(1, EndpointKind::Member);
        let dated = dated_identity(EndpointKind::Member, NOW);
        for (client, server) in
            [(&in_1970, &in_2136), (&in_2136, &in_1970), (&current, &dated), (&dated, &current)]
        {
            let (dialling, server) = connect(client, server.quic_server().unwrap());
            let (dialled, accepted) = tokio::join!(dialling, async { server.accept().await.unwrap().await });
            dialled.and(accepted).unwrap();
        }
    }

    /// Returns the configuration of a node that accepts only the ALPN names `protocols`.
    fn server_with_protocols(protocols: &[&str]) -> QuicServerConfig {
        let member = identity(1, EndpointKind::Member);
        let other = rustls::ServerConfig::builder_with_provider(member.tls.provider.clone())
            .with_protocol_versions(&[&version::TLS13])
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(member.certificates.chain.clone(), member.certificates.key.clone_key());
        let mut other = other.unwrap();
        other.alpn_protocols = protocols.iter().map(|&name| name.into()).collect();
        other.try_into().unwrap()
    }

    #[tokio::test]
    async fn other_protocol_or_older_version_is_reported_as_protocol_mismatch() {
        for protocols in [&["h3"][..], &["chinwag/12"], &["chinwag/13.2", "chinwag/13"], &["chinwag/17.1"]] {
            for kind in [EndpointKind::Member, EndpointKind::Client] {
                let error = handshake_error(&identity(1, kind), server_with_protocols(protocols)).await;
                assert_matches!(error, DialError::Rejected(_, HandshakeMismatch::Protocol), "{error}");
            }
        }
    }

    #[tokio::test]
    async fn handshake_with_a_later_release_selects_the_level_of_this_build() {
        let name = |level| format!("chinwag/{PROTOCOL_VERSION}.{level}");
        let later = server_with_protocols(&[&name(PROTOCOL_LEVEL + 1), &name(PROTOCOL_LEVEL)]);
        let (dialling, server) = connect(&identity(1, EndpointKind::Member), later);
        let (dialled, accepted) = tokio::join!(dialling, async { server.accept().await.unwrap().await });
        for connection in [dialled, accepted] {
            assert_eq!(protocol_level(&connection.unwrap()), Some(PROTOCOL_LEVEL));
        }
    }
}
