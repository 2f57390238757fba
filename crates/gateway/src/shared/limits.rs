//! Resource limits and timeouts for HTTP and RESP clients.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chinwag_protocol::memory::ClientIp;
use chinwag_protocol::wire::VALUE_BYTES_LIMIT;
use parking_lot::Mutex;

/// The maximum size of a request line and its headers. It fits the longest key and session token.
pub(crate) const HEAD_BYTES_MAX: usize = 64 << 10;
/// The largest value that any bucket accepts.
pub(crate) const BODY_BYTES_MAX: usize = VALUE_BYTES_LIMIT;
/// The memory for the requests and responses of a standalone gateway.
pub(crate) const BODIES_BYTES_MAX: usize = 64 << 20;
/// The number of HTTP connections beyond the connection limit, which serve only [`RESERVED_PATHS`]. A new
/// connection replaces the oldest one, so idle clients cannot keep a health check out.
pub(crate) const RESERVED_CONNECTIONS: usize = 64;
pub(crate) const RESERVED_PATHS: [&str; 3] = ["/health/live", "/health/ready", "/metrics"];
/// The time after which a reserved connection is closed, so that its client can obtain a regular one.
pub(crate) const RESERVED_LIFETIME: Duration = Duration::from_secs(10);
/// The timeout for a TLS handshake, and for the headers of the next request.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for sending a body, and for reading a response and sending the next request.
pub(crate) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);
/// For this long after shutdown begins, a connection may send one more request, whose response tells the
/// client to close. If the connection closed at once, the client could not tell whether a request that
/// crossed the close was executed.
pub(crate) const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);
/// The time for which a client is asked to wait before it repeats a rejected HTTP request.
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of concurrent requests on one HTTP/2 connection.
pub(crate) const STREAMS_MAX: u32 = 100;
/// The maximum number of requests that a connection may cancel within [`TRANSFER_TIMEOUT`].
pub(crate) const CANCELLED_MAX: usize = 1000;

/// The maximum size of a RESP command. It fits the largest value, or about 100,000 short arguments.
pub(crate) const COMMAND_BYTES_MAX: usize = 2 * BODY_BYTES_MAX;
/// The maximum size of a RESP command before authentication.
pub(crate) const UNAUTHENTICATED_BYTES_MAX: usize = 4 << 10;
/// The time within which a RESP command gets a reply. After 5 s, redis-py sends a command again.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of commands in flight on one RESP connection, unless they are small writes.
pub(crate) const PIPELINE_MAX: usize = 128;
/// A RESP connection starts no command while its unsent replies exceed this size.
pub(crate) const UNSENT_BYTES_MAX: usize = 16 << 20;

/// Whether a connection is within the connection limit, or is one of the [`RESERVED_CONNECTIONS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectionClass {
    Regular,
    Reserved,
}

/// The limit on a gateway's connections. A host may open a connection only if it then has at most as many as were free.
/// One host therefore stops at about half of the limit, a second one at a quarter, and so on.
#[derive(Debug)]
pub(crate) struct ConnectionLimit {
    capacity: usize,
    /// The number of connections: in total, and of each host.
    usage: Mutex<(usize, BTreeMap<ClientIp, usize>)>,
}

/// Counts one connection until it is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionPermit(Arc<ConnectionLimit>, ClientIp);

impl ConnectionLimit {
    pub(crate) fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self { capacity, usage: Mutex::default() })
    }

    pub(crate) fn try_acquire(self: &Arc<Self>, host: ClientIp) -> Option<ConnectionPermit> {
        let (total, by_host) = &mut *self.usage.lock();
        if by_host.get(&host).copied().unwrap_or_default() + *total >= self.capacity {
            return None;
        }
        *total += 1;
        *by_host.entry(host).or_default() += 1;
        Some(ConnectionPermit(self.clone(), host))
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let Self(limit, host) = self;
        let (total, by_host) = &mut *limit.usage.lock();
        *total -= 1;
        if let Some(count @ 2..) = by_host.remove(host) {
            by_host.insert(*host, count - 1);
        }
    }
}
