//! The addresses to which this node may send data: those of the members that it knows to be live.
//!
//! A node learns of live members only from a peer that has accepted it under its name. A node that runs on a copy of
//! a running member's data directory is never accepted, and therefore sends no data to the peers that it remembers.
//! A copy may still take a new node for its peer, so a node also accepts no data from a process that it has refused.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// The most addresses of refused processes that are remembered.
const REFUSED_MAX: usize = 256;

/// The addresses of the live members, and the other addresses for which requests are waiting.
#[derive(Debug, Default)]
pub(crate) struct LivePeers {
    live: Mutex<BTreeSet<SocketAddr>>,
    /// A `watch` channel would wake its receivers in a random order, which no simulation could repeat.
    live_changed: Notify,
    /// Bounded by the number of open connections.
    awaited: Mutex<BTreeSet<SocketAddr>>,
    has_awaited: Notify,
    /// The addresses of the processes that were last refused, and that have not become live members since.
    refused: Mutex<VecDeque<SocketAddr>>,
}

impl LivePeers {
    /// Replaces the addresses of the live members.
    pub(crate) fn set(&self, addresses: BTreeSet<SocketAddr>) {
        self.refused.lock().retain(|address| !addresses.contains(address));
        *self.live.lock() = addresses;
        self.live_changed.notify_waiters();
    }

    pub(crate) fn contains(&self, address: SocketAddr) -> bool {
        self.live.lock().contains(&address)
    }

    /// Records that the process at `address` has the name of another running process.
    pub(crate) fn refuse(&self, address: SocketAddr) {
        if !self.contains(address) && !self.is_refused(address) {
            let mut refused = self.refused.lock();
            refused.push_front(address);
            refused.truncate(REFUSED_MAX);
        }
    }

    pub(crate) fn is_refused(&self, address: SocketAddr) -> bool {
        self.refused.lock().contains(&address)
    }

    /// Returns true as soon as a live member has `address`, or false at `deadline`.
    pub(super) async fn wait_for(&self, address: SocketAddr, deadline: Instant) -> bool {
        if Instant::now() < deadline {
            self.awaited.lock().insert(address);
            self.has_awaited.notify_one();
        }
        loop {
            let changed = self.live_changed.notified();
            if self.contains(address) {
                return true;
            }
            if timeout_at(deadline, changed).await.is_err() {
                return false;
            }
        }
    }

    /// Waits until requests are waiting, and returns their addresses. The membership protocol should contact them.
    pub(crate) async fn take_awaited(&self) -> BTreeSet<SocketAddr> {
        self.has_awaited.notified().await;
        std::mem::take(&mut self.awaited.lock())
    }
}
