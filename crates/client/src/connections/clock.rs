//! A client's estimate of the cluster's [ordering time](chinwag_protocol::deadline), from the times in responses.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The estimate runs slower than the client's clock by one part in this many, which exceeds the drift of a working clock.
const DRIFT_DIVISOR: u32 = 1024;

/// A lower bound on the ordering time. A deadline that derives from it can pass too early, but not too late.
#[derive(Debug, Default)]
pub(crate) struct OrderingClock(Mutex<ClockState>);

#[derive(Debug, Default)]
struct ClockState {
    has_response: bool,
    /// A time in milliseconds that the cluster had reached at that instant.
    reading: Option<(u64, Instant)>,
}

impl OrderingClock {
    /// Returns true if any node has responded, even one that does not know the time.
    pub(super) fn has_response(&self) -> bool {
        self.0.lock().has_response
    }

    /// Returns the estimate at `now`, in milliseconds.
    pub(crate) fn time_ms(&self, now: Instant) -> Option<u64> {
        self.0.lock().time_ms(now)
    }

    /// Records that the response to a request from `sent_at` has arrived at `now`, with the node's `time_ms`.
    ///
    /// The ordering time is now between `time_ms` and that time plus the round trip. An estimate in this range stays, so a delayed
    /// response does not set the estimate back.
    pub(super) fn record(&self, time_ms: Option<u64>, sent_at: Instant, now: Instant) {
        let mut state = self.0.lock();
        state.has_response = true;
        if let Some(earliest_ms) = time_ms {
            let possible = earliest_ms..=earliest_ms.saturating_add(millis(now - sent_at));
            let estimate_ms = state.time_ms(now).filter(|estimate_ms| possible.contains(estimate_ms));
            state.reading = Some((estimate_ms.unwrap_or(earliest_ms), now));
        }
    }
}

impl ClockState {
    fn time_ms(&self, now: Instant) -> Option<u64> {
        let (time_ms, read_at) = self.reading?;
        let elapsed = now - read_at;
        Some(time_ms.saturating_add(millis(elapsed - elapsed / DRIFT_DIVISOR)))
    }
}

fn millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_follows_jumps_of_the_time_but_not_a_delayed_response() {
        let (clock, start) = (OrderingClock::default(), Instant::now());
        let at = |millis| start + Duration::from_millis(millis);
        clock.record(None, at(0), at(0));
        assert_eq!((clock.has_response(), clock.time_ms(at(0))), (true, None));

        clock.record(Some(50_000), at(0), at(0));
        assert_eq!(clock.time_ms(at(10_240)), Some(60_230));
        clock.record(Some(50_001), at(0), at(10_240));
        clock.record(None, at(10_240), at(10_240));
        assert_eq!(clock.time_ms(at(10_240)), Some(60_230));

        for jumped_ms in [9_000_000, 7] {
            clock.record(Some(jumped_ms), at(10_240), at(10_250));
            assert_eq!(clock.time_ms(at(10_250)), Some(jumped_ms));
        }
    }
}
