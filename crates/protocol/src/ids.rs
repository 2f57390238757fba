//! QUIC connection ids: seeded ones in place of the library's own randomness, and those that mark a client.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quinn::{ConnectionId, ConnectionIdGenerator};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The length of the connection ids that this endpoint issues, in bytes.
const LOCAL_ID_BYTES: usize = 8;
/// The length of the destination id in a client's initial packet, in bytes. RFC 9000 section 7.2 requires at
/// least 8.
const INITIAL_ID_BYTES: usize = 20;
/// The start of an initial id that marks a client. The other 12 bytes are random.
const CLIENT_ID_PREFIX: &[u8] = b"cwclient";

/// A seeded generator of this endpoint's connection ids.
///
/// It treats every id as valid, so that a restarted node responds to packets of its previous run's
/// connections with a stateless reset. If unknown ids were discarded, peers would keep sending for 30 s
/// without a response.
pub struct SeededIds(StdRng);

impl SeededIds {
    /// Returns a factory of generators, for use in an endpoint configuration.
    pub fn factory(rng: &mut StdRng) -> impl Fn() -> Box<dyn ConnectionIdGenerator> + Send + Sync + 'static {
        let rng = Mutex::new(StdRng::from_rng(rng));
        move || {
            let mut rng = rng.lock();
            Box::new(Self(StdRng::from_rng(&mut *rng)))
        }
    }
}

impl fmt::Debug for SeededIds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SeededIds(..)")
    }
}

impl ConnectionIdGenerator for SeededIds {
    fn generate_cid(&mut self) -> ConnectionId {
        ConnectionId::new(&self.0.random::<[u8; LOCAL_ID_BYTES]>())
    }

    fn cid_len(&self) -> usize {
        LOCAL_ID_BYTES
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

/// Returns a generator of initial destination connection ids, for use in a client configuration.
pub fn initial_id_provider(rng: &mut StdRng) -> Arc<dyn Fn() -> ConnectionId + Send + Sync> {
    let rng = Mutex::new(StdRng::from_rng(rng));
    Arc::new(move || {
        let mut rng = rng.lock();
        ConnectionId::new(&rng.random::<[u8; INITIAL_ID_BYTES]>())
    })
}

/// Returns a random initial destination connection id that marks the connection as a client's.
///
/// A node must choose a connection's transport settings before the handshake proves the other side's role.
/// The mark affects only those settings, and grants no rights.
///
/// # Panics
/// Panics if the operating system provides no random numbers, as QUIC's default generator does.
pub fn client_initial_id() -> ConnectionId {
    let random = ring::rand::generate(&ring::rand::SystemRandom::new());
    let mut id: [u8; INITIAL_ID_BYTES] = random.expect("the system provides random numbers").expose();
    id[..CLIENT_ID_PREFIX.len()].copy_from_slice(CLIENT_ID_PREFIX);
    ConnectionId::new(&id)
}

/// Returns true if `id` came from [`client_initial_id`].
pub fn is_client_initial_id(id: &ConnectionId) -> bool {
    id.starts_with(CLIENT_ID_PREFIX)
}
