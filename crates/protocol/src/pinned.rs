//! Deterministic TLS for simulations: all randomness in a handshake comes from a seed, so that a run is
//! reproducible byte for byte.
//!
//! These handshakes are insecure, because anyone who knows the seed can decrypt them. The module requires the
//! feature `pinned`, which only the observer enables, and only for its simulations.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use rustls::crypto::{
    ActiveKeyExchange, CryptoProvider, GetRandomFailed, SecureRandom, SharedSecret, SupportedKxGroup,
};
use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;
use rustls::{CipherSuite, NamedGroup};
use x25519_dalek::{PublicKey, StaticSecret};

use crate::credential::{TlsEnvironment, provider};

/// Returns seeded TLS settings for one simulated endpoint. Their clock is fixed at `now`, the time since the
/// Unix epoch.
///
/// rustls requires `'static` references, so each call leaks about 100 bytes. A simulation makes a few calls
/// per node.
pub fn tls(seed: [u8; 32], now: Duration) -> TlsEnvironment {
    let mut rng = StdRng::from_seed(seed);
    let mut provider = provider();
    // Allow only one cipher suite, so that the packets do not depend on the hardware.
    provider.cipher_suites.retain(|suite| suite.suite() == CipherSuite::TLS13_AES_128_GCM_SHA256);
    let provider = CryptoProvider {
        secure_random: Box::leak(Box::new(SeededRandom(Mutex::new(StdRng::from_rng(&mut rng))))),
        kx_groups: vec![Box::leak(Box::new(SeededX25519(Mutex::new(StdRng::from_rng(&mut rng)))))],
        ..provider
    };
    TlsEnvironment { provider: Arc::new(provider), time: Arc::new(FixedClock(now)) }
}

#[derive(Debug)]
struct FixedClock(Duration);

impl TimeProvider for FixedClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(self.0))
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

/// X25519 (RFC 7748) with key pairs generated from a seed.
#[derive(Debug)]
struct SeededX25519(Mutex<StdRng>);

impl SupportedKxGroup for SeededX25519 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, rustls::Error> {
        let bytes: [u8; 32] = self.0.lock().random();
        let secret = StaticSecret::from(bytes);
        let public = PublicKey::from(&secret).to_bytes();
        Ok(Box::new(Exchange { secret, public }))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519
    }
}

struct Exchange {
    secret: StaticSecret,
    public: [u8; 32],
}

impl fmt::Debug for Exchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Exchange(..)")
    }
}

impl ActiveKeyExchange for Exchange {
    fn complete(self: Box<Self>, peer_key: &[u8]) -> Result<SharedSecret, rustls::Error> {
        let peer_key: [u8; 32] =
            peer_key.try_into().map_err(|_wrong_length| rustls::PeerMisbehaved::InvalidKeyShare)?;
        let shared = self.secret.diffie_hellman(&PublicKey::from(peer_key));
        Ok(SharedSecret::from(&shared.as_bytes()[..]))
    }

    fn pub_key(&self) -> &[u8] {
        &self.public
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::X25519
    }
}
