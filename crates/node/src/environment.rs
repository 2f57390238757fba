//! What a member is handed instead of reaching for it: sockets, clocks, randomness, a disk. Production, a live
//! experiment and a simulation differ in these and in nothing else.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chinwag_protocol::TlsEnvironment;
use chinwag_storage::Engine;

use crate::tracer::RequestTracer;

/// Opens UDP sockets: real, faulty or simulated ones.
pub trait SocketFactory: fmt::Debug + Send + Sync {
    /// A socket bound to `address`; port 0 lets the system choose.
    ///
    /// # Errors
    /// What the operating system says when the address cannot be bound.
    fn bind(&self, address: SocketAddr) -> io::Result<Arc<dyn quinn::AsyncUdpSocket>>;

    /// How many datagrams for the socket at this address were dropped because its buffer was full, if that is known.
    fn drops(&self, _address: SocketAddr) -> Option<u64> {
        None
    }

    /// Whether datagrams larger than Ethernet's are worth trying. A network that stands for Ethernet says no.
    fn may_support_jumbo_frames(&self) -> bool {
        false
    }
}

/// Tells the wall time. Nothing in a member asks the machine for it.
pub trait WallClock: fmt::Debug + Send + Sync {
    /// Time since 1970.
    fn now(&self) -> Duration;

    /// For how long the machine has slept, as far as it knows: meanwhile its steady clock stood still.
    fn time_suspended(&self) -> Duration {
        Duration::ZERO
    }
}

/// Real UDP sockets of this machine.
#[derive(Debug, Clone, Copy)]
pub struct UdpSockets;

impl SocketFactory for UdpSockets {
    fn bind(&self, address: SocketAddr) -> io::Result<Arc<dyn quinn::AsyncUdpSocket>> {
        quinn::Runtime::wrap_udp_socket(&quinn::TokioRuntime, chinwag_protocol::socket::bind(address)?)
    }

    fn drops(&self, address: SocketAddr) -> Option<u64> {
        chinwag_protocol::socket::dropped_datagrams(address)
    }

    fn may_support_jumbo_frames(&self) -> bool {
        true
    }
}

/// All that a member takes from its surroundings.
#[derive(Debug, Clone)]
pub struct Environment {
    /// Where its sockets come from.
    pub sockets: Arc<dyn SocketFactory>,
    /// What runs its tasks, and QUIC's timers and tasks.
    pub runtime: Arc<dyn quinn::Runtime>,
    /// The same for gossip: in production these go first, on the same thread.
    pub gossip_runtime: Arc<dyn quinn::Runtime>,
    /// Wall time, for certificates and generations, for when values expire, and for which write is the last in a bucket of
    /// kind `lww`; never for ordering other versions.
    pub clock: Arc<dyn WallClock>,
    /// Cryptography, randomness and certificate time of its handshakes: the system's in production.
    pub tls: TlsEnvironment,
    /// Where its records are.
    pub engine: Arc<dyn Engine>,
    /// Seed of all its randomness: from the operating system in production, from the scenario in simulation.
    pub seed: [u8; 32],
    /// Who is told of the messages of traced requests: nobody in production.
    pub tracer: Option<Arc<dyn RequestTracer>>,
}
