//! The memory for the requests and responses of all connections, on every protocol.
//!
//! Each connection has an account in one pool. An account may grow in two cases:
//!
//! - The account stays within its **guaranteed share**, which no other connection can take.
//! - Afterwards, the pool has at least as much free memory as the mean of what the connection and its host hold. One
//!   connection therefore stops at half of the pool, and many connections of one host stop at two thirds. This rule
//!   is from Choudhury and Hahne, "Dynamic Queue Length Thresholds for Shared-Memory Packet Switches" (1998).
//!
//! Waiting watches hold their memory for a long time. They have a second pool with the same rules, so that they leave room for
//! requests and responses.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// The longest time for which a request waits for memory if its timeout is not known.
pub const WAIT_MAX: Duration = Duration::from_secs(2);
/// A charge can always grow to this size, so that a short response never fails.
pub const SMALL_BYTES: usize = 4 << 10;
/// The limits of a guaranteed share. Between them, the connections divide a quarter of the pool equally.
const SHARE_BYTES_MIN: usize = 8 << 10;
const SHARE_BYTES_MAX: usize = 256 << 10;

/// Identifies a host: an IPv4 address, or an IPv6 /64 network, because an IPv6 host has many addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientIp(pub IpAddr);

impl From<IpAddr> for ClientIp {
    fn from(address: IpAddr) -> Self {
        Self(match address.to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            address @ IpAddr::V4(_) => address,
        })
    }
}

/// A protocol's name and a host. The protocols count separately, because a gateway serves some requests through a QUIC
/// connection from its own host.
type HostKey = (&'static str, ClientIp);

/// The memory that the connections of one server share. See the [module documentation](self) for the rules.
///
/// # Examples
/// ```
/// use std::net::IpAddr;
///
/// use chinwag_protocol::memory::MemoryPool;
///
/// let pool = MemoryPool::new(64 << 20);
/// let connection = pool.open_account("http", IpAddr::from([10, 0, 0, 1]).into());
/// let response = connection.try_reserve(1 << 20);
/// assert_eq!(pool.in_use(), 1 << 20);
/// drop(response);
/// assert_eq!(pool.in_use(), 0);
/// ```
#[derive(Debug, Clone)]
pub struct MemoryPool(Arc<Mutex<PoolState>>);

#[derive(Debug, Default)]
struct PoolState {
    capacity: usize,
    in_use: usize,
    accounts: usize,
    /// The bytes that each host with an open account holds.
    hosts: BTreeMap<HostKey, Weak<AtomicUsize>>,
    /// The reservations that wait, in the order of their arrival.
    waiters: VecDeque<Waiter>,
    /// The pool of the waiting watches, unless they share this one.
    watches: Option<MemoryPool>,
}

#[derive(Debug)]
struct Waiter {
    account: MemoryAccount,
    bytes: usize,
    granted: oneshot::Sender<MemoryCharge>,
}

/// The memory of one connection. Clones refer to the same account.
#[derive(Debug, Clone)]
pub struct MemoryAccount(Arc<AccountState>);

/// The counters change only while the pool is locked.
#[derive(Debug)]
struct AccountState {
    pool: MemoryPool,
    host: HostKey,
    held: AtomicUsize,
    held_by_host: Arc<AtomicUsize>,
    /// The connection's account in the pool of the watches, from its first watch on.
    watches: OnceLock<MemoryAccount>,
}

/// An amount of memory in an account, which is released on drop.
#[derive(Debug)]
pub struct MemoryCharge {
    account: MemoryAccount,
    bytes: usize,
}

impl MemoryPool {
    /// Creates a pool of `capacity` bytes.
    pub fn new(capacity: usize) -> Self {
        Self(Arc::new(Mutex::new(PoolState { capacity, ..PoolState::default() })))
    }

    /// Gives the waiting watches a separate pool of `capacity` bytes.
    #[must_use]
    pub fn with_watch_capacity(self, capacity: usize) -> Self {
        self.0.lock().watches = Some(Self::new(capacity));
        self
    }

    /// Returns the pool of the waiting watches.
    #[must_use]
    pub fn watches(&self) -> Self {
        self.0.lock().watches.as_ref().unwrap_or(self).clone()
    }

    /// Opens the account of a connection from `host` that uses the named protocol.
    pub fn open_account(&self, protocol: &'static str, host: ClientIp) -> MemoryAccount {
        let host = (protocol, host);
        let mut pool = self.0.lock();
        pool.accounts += 1;
        let held_by_host = pool.hosts.get(&host).and_then(Weak::upgrade).unwrap_or_default();
        pool.hosts.insert(host, Arc::downgrade(&held_by_host));
        MemoryAccount(Arc::new(AccountState {
            pool: self.clone(),
            host,
            held: 0.into(),
            held_by_host,
            watches: OnceLock::new(),
        }))
    }

    /// Returns the size of the pool in bytes.
    pub fn capacity(&self) -> usize {
        self.0.lock().capacity
    }

    /// Returns the bytes that all accounts hold.
    pub fn in_use(&self) -> usize {
        self.0.lock().in_use
    }
}

impl PoolState {
    /// Returns true if a charge in `account` may grow from `old` to `new` bytes.
    fn allows(&self, account: &AccountState, old: usize, new: usize) -> bool {
        let held = account.held.load(Relaxed) - old;
        if held + new <= (self.capacity / 4 / self.accounts).clamp(SHARE_BYTES_MIN, SHARE_BYTES_MAX) {
            return true;
        }
        // One message may be larger than the pool. Only a part of it counts here if its host holds little else.
        let held_by_host = account.held_by_host.load(Relaxed);
        let little = self.capacity / 8;
        let new = if held_by_host <= little { new.min(old + little) } else { new };
        let mean = held.midpoint(held_by_host - old) + new;
        self.in_use - old + new + mean <= self.capacity
    }

    fn record(&mut self, account: &AccountState, old: usize, new: usize) {
        self.in_use = self.in_use - old + new;
        for held in [&account.held, &*account.held_by_host] {
            held.store(held.load(Relaxed) - old + new, Relaxed);
        }
    }

    /// Charges and returns the waiters that now fit, and those that have stopped waiting.
    fn take_ready_waiters(&mut self) -> Vec<Waiter> {
        let mut ready = Vec::new();
        let mut index = 0;
        while let Some(Waiter { account, bytes, granted }) = self.waiters.get(index) {
            let is_abandoned = granted.is_closed();
            if (is_abandoned || self.allows(&account.0, 0, *bytes))
                && let Some(waiter) = self.waiters.remove(index)
            {
                let bytes = if is_abandoned { 0 } else { waiter.bytes };
                self.record(&waiter.account.0, 0, bytes);
                ready.push(Waiter { bytes, ..waiter });
            } else {
                index += 1;
            }
        }
        ready
    }
}

/// Hands the waiters their charges. The pool must not be locked, because a charge that is dropped locks it.
fn grant(waiters: Vec<Waiter>) {
    for Waiter { account, bytes, granted } in waiters {
        granted.send(MemoryCharge { account, bytes }).ok();
    }
}

impl MemoryAccount {
    /// Charges memory that is already allocated, even beyond the account's limit.
    pub fn charge(&self, bytes: usize) -> MemoryCharge {
        let mut charge = MemoryCharge { account: self.clone(), bytes: 0 };
        charge.set(bytes);
        charge
    }

    /// Reserves `bytes`, or returns `None` if the account may not grow by that much.
    pub fn try_reserve(&self, bytes: usize) -> Option<MemoryCharge> {
        let mut charge = self.charge(0);
        charge.set_if(bytes, |pool, account| pool.allows(account, 0, bytes)).then_some(charge)
    }

    /// Reserves `bytes` in the [pool of the waiting watches](MemoryPool::watches), or returns `None` if they do not fit.
    pub fn try_reserve_for_watch(&self, bytes: usize) -> Option<MemoryCharge> {
        let AccountState { pool, host: (protocol, host), watches, .. } = &*self.0;
        watches.get_or_init(|| pool.watches().open_account(protocol, *host)).try_reserve(bytes)
    }

    /// Reserves `bytes`, or returns `None` after `max_wait`. A reservation that does not fit delays no other one.
    pub async fn reserve(&self, bytes: usize, max_wait: Duration) -> Option<MemoryCharge> {
        let (granted, charge) = oneshot::channel();
        let ready = {
            let mut pool = self.0.pool.0.lock();
            pool.waiters.push_back(Waiter { account: self.clone(), bytes, granted });
            pool.take_ready_waiters()
        };
        grant(ready);
        timeout(max_wait, charge).await.ok()?.ok()
    }
}

impl Drop for AccountState {
    fn drop(&mut self) {
        let mut pool = self.pool.0.lock();
        pool.accounts -= 1;
        if Arc::into_inner(std::mem::take(&mut self.held_by_host)).is_some() {
            pool.hosts.remove(&self.host);
        }
    }
}

impl MemoryCharge {
    /// Returns the size of the charge in bytes.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the size, even beyond the account's limit.
    pub fn set(&mut self, bytes: usize) {
        self.set_if(bytes, |_, _| true);
    }

    /// Changes the size, or returns false if the account may not grow by that much.
    pub fn try_set(&mut self, bytes: usize) -> bool {
        let old = self.bytes;
        self.set_if(bytes, |pool, account| bytes <= SMALL_BYTES || pool.allows(account, old, bytes))
    }

    /// Adds to the size, or returns false if the account may not grow by that much.
    pub fn try_add(&mut self, bytes: usize) -> bool {
        self.try_set(self.bytes + bytes)
    }

    /// Like [`try_set`](Self::try_set), but fails only if the whole pool is in use. This method is for the response to
    /// a request that cannot be repeated.
    pub fn try_overdraw(&mut self, bytes: usize) -> bool {
        self.try_set(bytes) || self.set_if(bytes, |pool, _| pool.in_use < pool.capacity)
    }

    /// Returns true if the charge is not small, and its account may not grow any further.
    pub fn is_at_limit(&self) -> bool {
        self.bytes > SMALL_BYTES && !self.account.0.pool.0.lock().allows(&self.account.0, 0, 1)
    }

    /// Adds `other`, which must be a charge in the same account.
    pub fn merge(&mut self, mut other: Self) {
        debug_assert!(Arc::ptr_eq(&self.account.0, &other.account.0));
        self.bytes += std::mem::take(&mut other.bytes);
    }

    /// Holds the charge until the returned bytes, and all slices of them, have been dropped.
    pub fn attach(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(GuardedBytes { bytes, _guard: self })
    }

    fn set_if(&mut self, bytes: usize, may_grow: impl FnOnce(&PoolState, &AccountState) -> bool) -> bool {
        if bytes == self.bytes {
            return true;
        }
        let account = &self.account.0;
        let mut pool = account.pool.0.lock();
        let grows = bytes > self.bytes;
        if grows && !may_grow(&pool, account) {
            return false;
        }
        pool.record(account, std::mem::replace(&mut self.bytes, bytes), bytes);
        if !grows {
            let ready = pool.take_ready_waiters();
            drop(pool);
            grant(ready);
        }
        true
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// An owner for [`Bytes::from_owner`] that drops a guard together with the bytes.
pub(crate) struct GuardedBytes<G> {
    pub(crate) bytes: Bytes,
    pub(crate) _guard: G,
}

impl<G> AsRef<[u8]> for GuardedBytes<G> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use super::*;

    const MIB: usize = 1 << 20;

    fn account(pool: &MemoryPool, host: u8) -> MemoryAccount {
        pool.open_account("quic", IpAddr::from([10, 0, 0, host]).into())
    }

    #[test]
    fn one_connection_gets_half_and_one_host_two_thirds() {
        let pool = MemoryPool::new(60 * MIB);
        let connection = account(&pool, 1);
        assert_eq!(Vec::from_iter(from_fn(|| connection.try_reserve(MIB))).len(), 30);
        let charges = Vec::from_iter(from_fn(|| account(&pool, 1).try_reserve(MIB)));
        assert_eq!(charges.len(), 39);
        assert!(account(&pool, 2).try_reserve(10 * MIB).is_some());
        drop((charges, connection));
        let pool = pool.0.lock();
        assert_eq!((pool.in_use, pool.accounts, pool.hosts.len()), (0, 0, 0));
    }

    #[test]
    fn oversized_message_is_served_alone_and_takes_no_guaranteed_share() {
        let pool = MemoryPool::new(8 * MIB);
        let _oversized = account(&pool, 1).try_reserve(20 * MIB).unwrap();
        let other = account(&pool, 1);
        assert!(other.try_reserve(SHARE_BYTES_MAX).is_some());
        assert!(other.try_reserve(SHARE_BYTES_MAX + 1).is_none() && !other.charge(0).try_overdraw(MIB));
    }

    #[tokio::test(start_paused = true)]
    async fn released_memory_goes_to_the_first_waiter_that_fits() {
        let pool = MemoryPool::new(8 * MIB);
        let connection = account(&pool, 1);
        let mut held = connection.charge(4 * MIB);
        let reserve = |bytes| connection.reserve(bytes, WAIT_MAX);
        let (large, first, second, ()) =
            tokio::join!(biased; reserve(2 * MIB), reserve(MIB), reserve(MIB), async { held.set(3 * MIB) });
        assert_eq!([large, first, second].map(|charge| charge.is_some()), [false, true, false]);
        assert_eq!((pool.in_use(), pool.0.lock().waiters.len()), (3 * MIB, 0));
    }
}
