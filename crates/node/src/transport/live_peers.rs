//! The addresses to which this node may send data: those of the members that it knows to be live.
//!
//! A node learns of live members only from a peer that has accepted it under its name. A node that runs on a copy of
//! a running member's data directory is never accepted, and therefore sends no data to the peers that it remembers.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

/// The addresses of the live members, and the other addresses for which requests are waiting.
#[derive(Debug, Default)]
pub(crate) struct LivePeers {
    live: watch::Sender<BTreeSet<SocketAddr>>,
    /// Bounded by the number of open connections.
    awaited: Mutex<BTreeSet<SocketAddr>>,
    has_awaited: Notify,
}

impl LivePeers {
    /// Replaces the addresses of the live members.
    pub(crate) fn set(&self, addresses: BTreeSet<SocketAddr>) {
        self.live.send_replace(addresses);
    }

    pub(crate) fn contains(&self, address: SocketAddr) -> bool {
        self.live.borrow().contains(&address)
    }

    /// Returns true as soon as a live member has `address`, or false at `deadline`.
    pub(super) async fn wait_for(&self, address: SocketAddr, deadline: Instant) -> bool {
        if !self.contains(address) && Instant::now() < deadline {
            self.awaited.lock().insert(address);
            self.has_awaited.notify_one();
            let mut live = self.live.subscribe();
            timeout_at(deadline, async { live.wait_for(|it| it.contains(&address)).await.is_ok() })
                .await
                .ok();
        }
        self.contains(address)
    }

    /// Waits until requests are waiting, and returns their addresses. The membership protocol should contact them.
    pub(crate) async fn take_awaited(&self) -> BTreeSet<SocketAddr> {
        self.has_awaited.notified().await;
        std::mem::take(&mut self.awaited.lock())
    }
}
