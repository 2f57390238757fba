//! How much a client may take, and for how long.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// Of a request's line and headers: room for the longest key and session.
pub(crate) const HEAD_BYTES_MAX: usize = 64 << 10;
/// The longest value that any bucket takes.
pub(crate) const BODY_BYTES_MAX: usize = 2 << 20;
/// Of all bodies that are under way.
pub(crate) const BODIES_BYTES_MAX: usize = 64 << 20;
/// Half of the files that a process may usually have open: the store needs the rest.
pub(crate) const CONNECTIONS_MAX: usize = 512;
/// For a handshake, and for the headers of the next request.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(15);
/// For sending a body, and for taking an answer and asking again.
pub(crate) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);
/// For so long after the stop a connection may bring one more request, and is told to close with the answer. Its client could not tell
/// whether a request that crossed the closing was carried out.
pub(crate) const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);
/// Requests at once on one connection of HTTP/2.
pub(crate) const STREAMS_MAX: u32 = 100;
/// Requests that such a connection may give up within [`TRANSFER_TIMEOUT`].
pub(crate) const CANCELLED_MAX: usize = 1000;
/// Answers up to this size do not count among the bodies under way.
pub(crate) const UNCHARGED_RESPONSE_BYTES: usize = 4 << 10;

/// One client, as far as can be told: an address, or a network of IPv6, where a host has many.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClientIp(IpAddr);

impl From<IpAddr> for ClientIp {
    fn from(address: IpAddr) -> Self {
        Self(match address.to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            address @ IpAddr::V4(_) => address,
        })
    }
}

/// Something that clients share. None gets more once it holds as much as is left: half for the first, a quarter for the second.
#[derive(Debug)]
pub(crate) struct QuotaPool {
    capacity: usize,
    /// In all, and by each.
    usage: Mutex<(usize, BTreeMap<ClientIp, usize>)>,
}

/// A part of a pool, until it is dropped.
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
