//! This member's hybrid logical clock: the stamps it gives to versions in buckets of kind `lww`, and those it takes. Owns no
//! judgement of a version: the store asks it for the time.

use std::sync::Arc;

use chinwag_storage::{Stamp, StampClock};
use parking_lot::Mutex;

use crate::clocks::{APART_MAX, Clocks};

/// The latest stamp that was given or taken, and the time.
#[derive(Debug)]
pub(crate) struct Stamps {
    clocks: Arc<Clocks>,
    latest: Mutex<Option<Stamp>>,
}

impl Stamps {
    pub(crate) fn new(clocks: Arc<Clocks>) -> Self {
        Self { clocks, latest: Mutex::default() }
    }

    /// Takes a stamp that was given here or elsewhere, so that the next is above it. One from too far ahead moves nothing.
    pub(crate) fn take(&self, stamp: Stamp) {
        let stamp = stamp.time();
        if stamp <= limit(self.clocks.now()) {
            let mut latest = self.latest.lock();
            *latest = (*latest).max(Some(stamp));
        }
    }
}

impl StampClock for Stamps {
    fn least(&self) -> Stamp {
        let now_us = self.clocks.now_us();
        let now = now_us / 1000;
        let latest = *self.latest.lock();
        // If the clock was set back, what was given before is from too far ahead now.
        let next = latest.map(Stamp::next).filter(|next| *next <= limit(now));
        let current = Stamp::at_micros(now_us);
        next.map_or(current, |next| next.max(current))
    }

    fn last(&self) -> Option<Stamp> {
        self.clocks.agreed().map(limit)
    }

    fn is_confirmed(&self) -> bool {
        self.clocks.is_confirmed()
    }
}

/// The last stamp that a clock which is right can have given.
fn limit(now: u64) -> Stamp {
    Stamp::at(now.saturating_add(u64::try_from(APART_MAX.as_millis()).unwrap_or(u64::MAX)))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
    use std::time::Duration;

    use super::*;
    use crate::parts::WallClock;

    #[derive(Debug)]
    struct HandClock(AtomicU64);

    impl WallClock for HandClock {
        fn now(&self) -> Duration {
            Duration::from_millis(self.0.load(Relaxed))
        }
    }

    #[tokio::test]
    async fn stamps_grow_although_the_clock_stands_or_goes_back_a_little() {
        let clock = Arc::new(HandClock(AtomicU64::new(5000)));
        let stamps = Stamps::new(Arc::new(Clocks::new(clock.clone())));
        assert_eq!(stamps.least(), Stamp::at(5000));
        stamps.take(Stamp::at(5000));
        assert_eq!(stamps.least(), Stamp::at(5000).next());
        stamps.take(Stamp::at(5900));
        clock.0.store(4950, Relaxed);
        assert_eq!(stamps.least(), Stamp::at(5900).next(), "above what others gave");
        stamps.take(Stamp::at(8200));
        assert_eq!(stamps.least(), Stamp::at(5900).next(), "what is too far ahead does not move the clock");
        clock.0.store(4000, Relaxed);
        assert_eq!(
            stamps.least(),
            Stamp::at(4000),
            "nor does what was given by a clock that went back by more"
        );
        assert_eq!(stamps.last(), None, "it has asked nobody for the time");
    }
}
