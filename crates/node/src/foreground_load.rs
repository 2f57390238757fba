//! Counts the requests that a node serves, so that background work and caches can adapt to them.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::counters::Counter;

/// The node counts as idle after this long without a request.
const IDLE_AFTER: Duration = Duration::from_secs(60);

/// The numbers of requests since the node started, and the time of the last request for data.
#[derive(Debug, Default)]
pub(crate) struct ForegroundLoad {
    /// The number of client requests of any kind.
    pub(crate) client_requests: Counter,
    data_requests: Counter,
    last_request: Mutex<Option<Instant>>,
}

impl ForegroundLoad {
    /// Records `count` requests for data from a client or a peer.
    pub(crate) fn record_requests(&self, count: u64, now: Instant) {
        self.data_requests.add(count);
        *self.last_request.lock() = Some(now);
    }

    /// Returns the number of requests for data from clients and peers.
    pub(crate) fn data_requests(&self) -> u64 {
        self.data_requests.value()
    }

    /// Returns true if no request for data arrived within `IDLE_AFTER`, so that cached memory should be
    /// released.
    pub(crate) fn is_idle(&self) -> bool {
        self.last_request.lock().is_none_or(|last| last.elapsed() >= IDLE_AFTER)
    }
}
