//! The requests that others make of this member now. Owns the one measure of whether there are any, by which work that can
//! wait makes way; refuses to answer them.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::counters::Counter;

/// For so long after a request others are expected.
pub(crate) const BUSY_WINDOW: Duration = Duration::from_millis(100);
/// After so long without one a member is idle.
const IDLE_AFTER: Duration = Duration::from_secs(60);

/// What was asked of this member, and when last.
#[derive(Debug, Default)]
pub(crate) struct ForegroundLoad {
    /// Requests that came from clients, whatever they were about.
    pub(crate) client_requests: Counter,
    last_request: Mutex<Option<Instant>>,
}

impl ForegroundLoad {
    /// Notes that a request for data came, from a client or another member.
    pub(crate) fn record_request(&self, now: Instant) {
        *self.last_request.lock() = Some(now);
    }

    /// Whether there are requests for data, which go before all that can wait.
    pub(crate) fn is_busy(&self) -> bool {
        self.had_request_within(BUSY_WINDOW)
    }

    /// Whether there has been none for so long that memory is better given back.
    pub(crate) fn is_idle(&self) -> bool {
        !self.had_request_within(IDLE_AFTER)
    }

    fn had_request_within(&self, window: Duration) -> bool {
        let last = *self.last_request.lock();
        last.is_some_and(|last| last.elapsed() < window)
    }
}
