//! Resource limits and timeouts for HTTP and RESP clients.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use chinwag_protocol::wire::VALUE_BYTES_LIMIT;
use parking_lot::Mutex;

/// The maximum size of a request line and its headers. It fits the longest key and session token.
pub(crate) const HEAD_BYTES_MAX: usize = 64 << 10;
/// The largest value that any bucket accepts.
pub(crate) const BODY_BYTES_MAX: usize = VALUE_BYTES_LIMIT;
/// The memory limit for all request and response bodies in flight.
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
/// The maximum number of concurrent requests on one HTTP/2 connection.
pub(crate) const STREAMS_MAX: u32 = 100;
/// The maximum number of requests that a connection may cancel within [`TRANSFER_TIMEOUT`].
pub(crate) const CANCELLED_MAX: usize = 1000;
/// Responses up to this size are not charged to the memory quota.
pub(crate) const UNCHARGED_RESPONSE_BYTES: usize = 4 << 10;

/// The maximum size of a RESP command. It fits the largest value, or about 100,000 short arguments.
pub(crate) const COMMAND_BYTES_MAX: usize = 2 * BODY_BYTES_MAX;
/// The maximum size of a RESP command before authentication.
pub(crate) const UNAUTHENTICATED_BYTES_MAX: usize = 4 << 10;
/// The time within which a RESP command gets a reply. After 5 s, redis-py sends a command again.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of commands in flight on one RESP connection.
pub(crate) const PIPELINE_MAX: usize = 128;
/// A RESP connection starts no command while its unsent replies exceed this size.
pub(crate) const UNSENT_BYTES_MAX: usize = 16 << 20;

/// Whether a connection is within the connection limit, or is one of the [`RESERVED_CONNECTIONS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectionClass {
    Regular,
    Reserved,
}

/// Identifies a client for quotas: an IPv4 address, or an IPv6 /64 network, because an IPv6 host has many
/// addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClientIp(pub(crate) IpAddr);

impl From<IpAddr> for ClientIp {
    fn from(address: IpAddr) -> Self {
        Self(match address.to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            address @ IpAddr::V4(_) => address,
        })
    }
}

/// A limited resource that clients share, such as connections or memory.
///
/// A client's request is granted only if the client's total, including that request, is at most the amount
/// that was free before the request. A client that acquires small amounts therefore stops at about half of
/// the capacity, where it holds as much as remains free. A second such client stops at a quarter, and so on,
/// which leaves room for others. A single large request, however, can take everything that is free.
#[derive(Debug)]
pub(crate) struct QuotaPool {
    capacity: usize,
    /// The amount in use: in total, and by each client.
    usage: Mutex<(usize, BTreeMap<ClientIp, usize>)>,
}

/// An amount acquired from a pool, which is released on drop.
#[derive(Debug)]
pub(crate) struct QuotaPermit(Arc<QuotaPool>, ClientIp, usize);

/// The memory of a buffer whose size changes. A buffer of up to [`UNCHARGED_RESPONSE_BYTES`] is not charged.
#[derive(Debug)]
pub(crate) struct MemoryCharge {
    permit: QuotaPermit,
    bytes: usize,
}

impl QuotaPool {
    pub(crate) fn new(size: usize) -> Arc<Self> {
        Arc::new(Self { capacity: size, usage: Mutex::default() })
    }

    pub(crate) fn try_acquire(self: &Arc<Self>, client_ip: ClientIp, amount: usize) -> Option<QuotaPermit> {
        let mut permit = QuotaPermit(self.clone(), client_ip, 0);
        permit.resize(amount, Overdraft::Rejected).then_some(permit)
    }

    /// Charges memory that is already allocated, even if it exceeds the client's quota.
    pub(crate) fn charge(self: &Arc<Self>, client_ip: ClientIp, bytes: usize) -> MemoryCharge {
        let mut charge = MemoryCharge { permit: QuotaPermit(self.clone(), client_ip, 0), bytes: 0 };
        charge.set(bytes);
        charge
    }

    #[cfg(test)]
    pub(crate) fn in_use(&self) -> usize {
        self.usage.lock().0
    }
}

/// Whether a permit may grow beyond its client's quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Overdraft {
    Allowed,
    Rejected,
}

impl QuotaPermit {
    /// Changes the permit's amount, and returns true if the change was granted.
    fn resize(&mut self, wanted: usize, overdraft: Overdraft) -> bool {
        let Self(pool, client_ip, amount) = self;
        if wanted == *amount {
            return true;
        }
        let (total, by_client) = &mut *pool.usage.lock();
        let client_total = by_client.get(client_ip).copied().unwrap_or_default() - *amount + wanted;
        if overdraft == Overdraft::Rejected && wanted > *amount && client_total + *total > pool.capacity {
            return false;
        }
        *total = *total - *amount + wanted;
        *amount = wanted;
        match client_total {
            0 => by_client.remove(client_ip),
            _ => by_client.insert(*client_ip, client_total),
        };
        true
    }
}

impl Drop for QuotaPermit {
    fn drop(&mut self) {
        self.resize(0, Overdraft::Allowed);
    }
}

impl MemoryCharge {
    /// Records the buffer's size, even if it exceeds the client's quota.
    pub(crate) fn set(&mut self, bytes: usize) {
        self.resize(bytes, Overdraft::Allowed);
    }

    /// Records the buffer's size, or returns false if the client's quota does not allow that growth.
    pub(crate) fn try_set(&mut self, bytes: usize) -> bool {
        self.resize(bytes, Overdraft::Rejected)
    }

    pub(crate) fn try_add(&mut self, bytes: usize) -> bool {
        self.try_set(self.bytes + bytes)
    }

    /// Releases the charge, and returns the buffer's size.
    pub(crate) fn release(self) -> usize {
        self.bytes
    }

    /// Returns true if the buffer is charged, and its client cannot acquire any more memory.
    pub(crate) fn is_over_quota(&self) -> bool {
        let QuotaPermit(pool, client_ip, amount) = &self.permit;
        *amount > 0 && pool.try_acquire(*client_ip, 1).is_none()
    }

    fn resize(&mut self, bytes: usize, overdraft: Overdraft) -> bool {
        let is_granted = self.permit.resize(bytes.saturating_sub(UNCHARGED_RESPONSE_BYTES), overdraft);
        if is_granted {
            self.bytes = bytes;
        }
        is_granted
    }
}
