//! Resource limits and timeouts for HTTP clients.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// The maximum size of a request line and its headers. It fits the longest key and session token.
pub(crate) const HEAD_BYTES_MAX: usize = 64 << 10;
/// The largest value that any bucket accepts.
pub(crate) const BODY_BYTES_MAX: usize = 2 << 20;
/// The memory limit for all request and response bodies in flight.
pub(crate) const BODIES_BYTES_MAX: usize = 64 << 20;
/// Half of the usual limit on open files. The store needs the rest.
pub(crate) const CONNECTIONS_MAX: usize = 512;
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

impl QuotaPool {
    pub(crate) fn new(size: usize) -> Arc<Self> {
        Arc::new(Self { capacity: size, usage: Mutex::default() })
    }

    pub(crate) fn try_acquire(self: &Arc<Self>, client_ip: ClientIp, amount: usize) -> Option<QuotaPermit> {
        let (total, by_client) = &mut *self.usage.lock();
        let client_total = by_client.get(&client_ip).copied().unwrap_or_default() + amount;
        (client_total <= self.capacity - *total).then(|| {
            *total += amount;
            by_client.insert(client_ip, client_total);
            QuotaPermit(self.clone(), client_ip, amount)
        })
    }

    pub(crate) fn in_use(&self) -> usize {
        self.usage.lock().0
    }
}

impl Drop for QuotaPermit {
    fn drop(&mut self) {
        let Self(pool, client_ip, amount) = self;
        let (total, by_client) = &mut *pool.usage.lock();
        *total -= *amount;
        let remaining = by_client.remove(client_ip).unwrap_or_default() - *amount;
        by_client.extend((remaining > 0).then_some((*client_ip, remaining)));
    }
}
