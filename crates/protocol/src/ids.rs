//! QUIC connection ids from a seeded random number generator, in place of the library's own randomness.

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
