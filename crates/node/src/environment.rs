//! A node's injected dependencies: sockets, clocks, randomness and storage. Production, live experiments and
//! simulation differ only in these.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use chinwag_protocol::TlsEnvironment;
use chinwag_protocol::metrics::Metric;
use chinwag_storage::Engine;
use chinwag_topology::ClusterVersion;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::background::ElapsedTime;
use crate::tracer::{MessageTap, RequestTracer};

/// Opens UDP sockets: real, faulty or simulated ones.
pub trait SocketFactory: fmt::Debug + Send + Sync {
    /// Binds a socket to `address`. Port 0 lets the system choose. The tasks that use the socket run on
    /// `runtime`.
    ///
    /// # Errors
    /// Returns the operating system's error if the address cannot be bound.
    fn bind(
        &self,
        address: SocketAddr,
        runtime: &dyn quinn::Runtime,
    ) -> io::Result<Arc<dyn quinn::AsyncUdpSocket>>;

    /// Returns how many datagrams the socket at this address has dropped because its buffer was full, if that
    /// is known.
    fn drops(&self, _address: SocketAddr) -> Option<u64> {
        None
    }

    /// Returns true if the node should probe for jumbo datagrams, larger than Ethernet's MTU. The default is
    /// false, which suits a network that models Ethernet.
    fn may_support_jumbo_frames(&self) -> bool {
        false
    }
}

/// Creates the congestion controller of each connection for requests.
pub trait CongestionControl: quinn::congestion::ControllerFactory + fmt::Debug + Send + Sync {}

/// A source of wall clock time. A node never reads the system clock directly.
pub trait WallClock: fmt::Debug + Send + Sync {
    /// Returns the time since the Unix epoch.
    fn now(&self) -> Duration;

    /// Returns a monotonic time that also advances while the machine is suspended, which an [`Instant`] does not. Only the
    /// difference between two readings with the same `origin` has a meaning. The default is the time since `origin`.
    fn uptime(&self, origin: Instant) -> Duration {
        origin.elapsed()
    }
}

/// The processor of a simulated node. Without one, a node's work takes no simulated time.
pub trait SimulatedProcessor: fmt::Debug + Send + Sync {
    /// Waits for as long as the node needs for one request, after those that arrived earlier.
    fn serve(&self) -> Pin<Box<dyn Future<Output = ()> + Send>>;

    /// Waits for the requests of peers, which a real node serves in whole batches between those of its clients.
    /// Calls `after_each` whenever one of them has ended.
    fn finish_batches<'a>(
        &'a self,
        after_each: &'a (dyn Fn() + Sync),
    ) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>>;
}

/// Measures how long a node's thread has had no task to run. Background work adapts to that time.
///
/// The owner of the node's runtime calls [`start`](Self::start) and [`stop`](Self::stop). If it never does,
/// the node estimates its load from the number of requests alone.
#[derive(Debug, Default)]
pub struct IdleTimer {
    started: Mutex<Option<Instant>>,
    idle: ElapsedTime,
}

impl IdleTimer {
    /// Records that the thread is about to sleep.
    pub fn start(&self) {
        *self.started.lock() = Some(Instant::now());
    }

    /// Records that the thread has woken up.
    pub fn stop(&self) {
        if let Some(started) = self.started.lock().take() {
            self.idle.add(started.elapsed());
        }
    }

    /// Returns the total time for which the thread has slept.
    pub fn total(&self) -> Duration {
        self.idle.total()
    }
}

/// The socket factory for the operating system's UDP sockets.
#[derive(Debug, Clone, Copy)]
pub struct UdpSockets;

impl SocketFactory for UdpSockets {
    fn bind(
        &self,
        address: SocketAddr,
        runtime: &dyn quinn::Runtime,
    ) -> io::Result<Arc<dyn quinn::AsyncUdpSocket>> {
        runtime.wrap_udp_socket(chinwag_protocol::socket::bind(address)?)
    }

    fn drops(&self, address: SocketAddr) -> Option<u64> {
        chinwag_protocol::socket::dropped_datagrams(address)
    }

    fn may_support_jumbo_frames(&self) -> bool {
        true
    }
}

/// The external dependencies of a node.
#[derive(Debug, Clone)]
pub struct Environment {
    /// The factory for the node's UDP sockets.
    pub sockets: Arc<dyn SocketFactory>,
    /// The runtime for the node's tasks and for QUIC's timers and tasks.
    pub runtime: Arc<dyn quinn::Runtime>,
    /// The runtime for gossip tasks. In production it has a thread of its own.
    pub gossip_runtime: Arc<dyn quinn::Runtime>,
    /// The runtime that encodes and decodes pages of keys. In production it has a thread of its own.
    pub worker_runtime: Arc<dyn quinn::Runtime>,
    /// The idle time of the thread that runs `runtime`.
    pub idle_timer: Arc<IdleTimer>,
    /// The wall clock. It is used for generations, value expiry and last-writer-wins
    /// timestamps. It never orders versions in other kinds of bucket.
    pub clock: Arc<dyn WallClock>,
    /// The cryptography, randomness and certificate clock for TLS handshakes. Production uses the system's.
    pub tls: TlsEnvironment,
    /// The storage engine.
    pub engine: Arc<dyn Engine>,
    /// The seed of all the node's randomness. It comes from the operating system in production and from the
    /// scenario in simulation.
    pub seed: [u8; 32],
    /// The tracer that receives the events of traced requests. Production uses none.
    pub tracer: Option<Arc<dyn RequestTracer>>,
    /// The observer of all messages to and from peers. Production uses none.
    pub message_tap: Option<Arc<dyn MessageTap>>,
    /// The model of the time that requests take. Production uses none.
    pub processor: Option<Arc<dyn SimulatedProcessor>>,
    /// Replaces QUIC's default congestion control. Production uses none.
    pub congestion_control: Option<Arc<dyn CongestionControl>>,
    /// How long a node or a client may take to notice a message. A read that follows a missed write by less
    /// than this time is undecided instead of stale. Production uses [`Self::OS_SCHEDULING_DELAY`], and a
    /// simulation uses zero.
    pub scheduling_delay: Duration,
    /// Returns the metrics of the node's process. A simulated node has none.
    pub process_metrics: fn() -> Vec<Metric>,
    /// Whether the node may check the cluster's health in the background, for its metrics. A simulated node does not
    /// by default.
    pub checks_health: bool,
}

impl Environment {
    /// Returns the newest cluster version that the node supports.
    pub(crate) fn supported_version(&self) -> ClusterVersion {
        ClusterVersion::supported_at(self.tls.protocol_level)
    }

    /// The scheduling delay to allow for on a busy machine. QUIC's round-trip time is an average that hides such
    /// delays, and the delayed reads are the most likely ones to miss a write.
    pub const OS_SCHEDULING_DELAY: Duration = Duration::from_millis(20);
}
