//! TLS for simulations: handshakes that are deterministic and need no public-key cryptography.
//!
//! A simulated handshake has the messages and round trips of a real one, and its key shares and signatures
//! have the real sizes. The names and validity periods of certificates are checked, and packets are encrypted.
//! However, the shared secret is public and signatures are not verified, so the handshake protects nothing.
//!
//! Real nodes and clients cannot be made to use these handshakes. No setting selects this module, and only the
//! simulator may refer to it. The only key exchange here has a private group id, so a handshake with a real
//! endpoint fails in either direction.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use rustls::crypto::{
    ActiveKeyExchange, CryptoProvider, GetRandomFailed, KeyProvider, SecureRandom, SharedSecret,
    SupportedKxGroup, WebPkiSupportedAlgorithms,
};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm, UnixTime, alg_id,
};
use rustls::sign::{Signer, SigningKey};
use rustls::time_provider::TimeProvider;
use rustls::{CipherSuite, NamedGroup, SignatureAlgorithm, SignatureScheme};
use tokio::time::Instant;

use crate::tls::{TlsEnvironment, provider};

/// A group id from the range for private use (RFC 8446, section 4.2.7).
const NULL_GROUP: NamedGroup = NamedGroup::Unknown(0xfe00);
/// The key share and the shared secret of every handshake, as long as those of X25519. Connections still have
/// different keys, because TLS also derives them from the random numbers in the hello messages.
const NULL_KEY: &[u8] = &[0; 32];
/// The signature of every handshake, as long as an Ed25519 signature.
const NULL_SIGNATURE: &[u8] = &[0; 64];

/// Returns insecure, seeded TLS settings for one simulated endpoint. Their clock starts at `now`, the time
/// since the Unix epoch, and follows the clock of tokio.
///
/// rustls requires a `'static` source of randomness, so each call leaks about 300 bytes. A simulation makes
/// one call for each start of a node.
pub fn tls(seed: [u8; 32], now: Duration) -> TlsEnvironment {
    let mut cipher_suites = provider().cipher_suites;
    // Allow only one cipher suite, so that the packets do not depend on the hardware.
    cipher_suites.retain(|suite| suite.suite() == CipherSuite::TLS13_AES_128_GCM_SHA256);
    let provider = CryptoProvider {
        cipher_suites,
        kx_groups: vec![&NullKeyExchange],
        signature_verification_algorithms: WebPkiSupportedAlgorithms {
            all: &[&NullSignatures],
            mapping: &[(SignatureScheme::ED25519, &[&NullSignatures])],
        },
        secure_random: Box::leak(Box::new(SeededRandom(Mutex::new(StdRng::from_seed(seed))))),
        key_provider: &NullSignatures,
    };
    TlsEnvironment {
        provider: Arc::new(provider),
        time: Arc::new(SimulatedClock { start: now, started_at: Instant::now() }),
        protocol_level: crate::PROTOCOL_LEVEL,
    }
}

#[derive(Debug)]
struct SimulatedClock {
    start: Duration,
    started_at: Instant,
}

impl TimeProvider for SimulatedClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(self.start + self.started_at.elapsed()))
    }
}

#[derive(Debug)]
struct SeededRandom(Mutex<StdRng>);

impl SecureRandom for SeededRandom {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), GetRandomFailed> {
        self.0.lock().fill_bytes(bytes);
        Ok(())
    }
}

/// A key exchange that always yields [`NULL_KEY`].
#[derive(Debug)]
struct NullKeyExchange;

impl SupportedKxGroup for NullKeyExchange {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, rustls::Error> {
        Ok(Box::new(Self))
    }

    fn name(&self) -> NamedGroup {
        NULL_GROUP
    }
}

impl ActiveKeyExchange for NullKeyExchange {
    fn complete(self: Box<Self>, _peer_key: &[u8]) -> Result<SharedSecret, rustls::Error> {
        Ok(NULL_KEY.into())
    }

    fn pub_key(&self) -> &[u8] {
        NULL_KEY
    }

    fn group(&self) -> NamedGroup {
        NULL_GROUP
    }
}

/// A replacement for Ed25519 that always signs with [`NULL_SIGNATURE`], and accepts any signature.
#[derive(Debug)]
struct NullSignatures;

impl KeyProvider for NullSignatures {
    fn load_private_key(&self, _key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, rustls::Error> {
        Ok(Arc::new(Self))
    }
}

impl SigningKey for NullSignatures {
    fn choose_scheme(&self, _offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        Some(Box::new(Self))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ED25519
    }
}

impl Signer for NullSignatures {
    fn sign(&self, _message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        Ok(NULL_SIGNATURE.to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ED25519
    }
}

impl SignatureVerificationAlgorithm for NullSignatures {
    fn verify_signature(
        &self,
        _key: &[u8],
        _message: &[u8],
        _signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        Ok(())
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ED25519
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ED25519
    }
}
