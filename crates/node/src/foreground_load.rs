//! Tracks whether the node is serving foreground requests, so that background work can yield to them.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::counters::Counter;

/// The number of keys that background work processes in one step. Requests wait until a step has ended, so this
/// number determines their tail latency during a repair or a backup (see `benches/backup.py`).
pub(crate) const KEYS_PER_STEP: usize = 32;
/// The node counts as busy for this long after a request.
pub(crate) const BUSY_WINDOW: Duration = Duration::from_millis(100);
/// The node counts as idle after this long without a request.
const IDLE_AFTER: Duration = Duration::from_secs(60);

/// The number of client requests and the time of the last request for data.
#[derive(Debug, Default)]
pub(crate) struct ForegroundLoad {
    /// The number of client requests of any kind.
    pub(crate) client_requests: Counter,
    last_request: Mutex<Option<Instant>>,
}

impl ForegroundLoad {
    /// Records a request for data from a client or a peer.
    pub(crate) fn record_request(&self, now: Instant) {
        *self.last_request.lock() = Some(now);
    }

    /// Returns true if a request for data arrived within `BUSY_WINDOW`. Such requests take priority over
    /// background work.
    pub(crate) fn is_busy(&self) -> bool {
        self.had_request_within(BUSY_WINDOW)
    }

    /// Returns true if no request for data arrived within `IDLE_AFTER`, so that cached memory should be
    /// released.
    pub(crate) fn is_idle(&self) -> bool {
        !self.had_request_within(IDLE_AFTER)
    }

    fn had_request_within(&self, window: Duration) -> bool {
        let last = *self.last_request.lock();
        last.is_some_and(|last| last.elapsed() < window)
    }
}
