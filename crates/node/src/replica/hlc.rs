//! The node's hybrid logical clock (HLC), which issues the timestamps of last-writer-wins buckets. See
//! Kulkarni, Demirbas, Madappa, Avva and Leone, "Logical Physical Clocks and Consistent Snapshots in Globally
//! Distributed Databases" (2014). The physical component is cluster time. The store reads this clock and
//! decides which version wins.

use std::sync::Arc;

use chinwag_storage::{HlcSource, HlcTimestamp};
use parking_lot::Mutex;

use crate::cluster_time::{ClusterTime, SKEW_MAX};

/// A hybrid logical clock: cluster time, and the highest timestamp issued or observed so far.
#[derive(Debug)]
pub(crate) struct HybridLogicalClock {
    cluster_time: Arc<ClusterTime>,
    latest: Mutex<Option<HlcTimestamp>>,
    /// See [`Config::wall_clock_timestamps`](crate::Config::wall_clock_timestamps).
    uses_wall_clock: bool,
}

impl HybridLogicalClock {
    pub(crate) fn new(cluster_time: Arc<ClusterTime>) -> Self {
        Self { cluster_time, latest: Mutex::default(), uses_wall_clock: false }
    }

    pub(crate) fn with_wall_clock(self, uses_wall_clock: bool) -> Self {
        Self { uses_wall_clock, ..self }
    }

    /// Observes a local or remote timestamp, so that the next one issued is higher. A timestamp too far in
    /// the future is ignored.
    pub(crate) fn observe(&self, timestamp: HlcTimestamp) {
        let timestamp = timestamp.without_epoch();
        if timestamp <= max_timestamp_at(self.cluster_time.now_ms()) {
            let mut latest = self.latest.lock();
            *latest = (*latest).max(Some(timestamp));
        }
    }
}

impl HlcSource for HybridLogicalClock {
    fn min_next(&self) -> HlcTimestamp {
        let now_us = self.cluster_time.now_us();
        let now_ms = now_us / 1000;
        let latest = *self.latest.lock();
        // If the clock was set back, earlier timestamps can now be too far in the future.
        let next = latest.map(HlcTimestamp::next).filter(|next| *next <= max_timestamp_at(now_ms));
        let current = HlcTimestamp::at_micros(now_us);
        next.map_or(current, |next| next.max(current))
    }

    fn max_plausible(&self) -> Option<HlcTimestamp> {
        self.cluster_time.agreed_ms().filter(|_| !self.uses_wall_clock).map(max_timestamp_at)
    }

    fn imposed(&self) -> Option<HlcTimestamp> {
        self.uses_wall_clock.then(|| HlcTimestamp::at_micros(self.cluster_time.wall_us().unsigned_abs()))
    }

    fn is_confirmed(&self) -> bool {
        self.cluster_time.is_confirmed()
    }
}

/// Returns the highest timestamp that a correct clock can have issued at `now_ms`.
fn max_timestamp_at(now_ms: u64) -> HlcTimestamp {
    HlcTimestamp::at(now_ms.saturating_add(u64::try_from(SKEW_MAX.as_millis()).unwrap_or(u64::MAX)))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
    use std::time::Duration;

    use super::*;
    use crate::environment::WallClock;

    #[derive(Debug)]
    struct ManualClock(AtomicU64);

    impl WallClock for ManualClock {
        fn now(&self) -> Duration {
            Duration::from_millis(self.0.load(Relaxed))
        }
    }

    #[tokio::test]
    async fn timestamps_increase_when_the_clock_stalls_or_steps_back_slightly() {
        let clock = Arc::new(ManualClock(AtomicU64::new(5000)));
        let hlc = HybridLogicalClock::new(Arc::new(ClusterTime::new(clock.clone())));
        assert_eq!(hlc.min_next(), HlcTimestamp::at(5000));
        hlc.observe(HlcTimestamp::at(5000));
        assert_eq!(hlc.min_next(), HlcTimestamp::at(5000).next());
        hlc.observe(HlcTimestamp::at(5900));
        clock.0.store(4950, Relaxed);
        assert_eq!(hlc.min_next(), HlcTimestamp::at(5900).next(), "above what others gave");
        hlc.observe(HlcTimestamp::at(8200));
        assert_eq!(
            hlc.min_next(),
            HlcTimestamp::at(5900).next(),
            "what is too far ahead does not move the clock"
        );
        clock.0.store(4000, Relaxed);
        assert_eq!(
            hlc.min_next(),
            HlcTimestamp::at(4000),
            "nor does what was given by a clock that went back by more"
        );
        assert_eq!(hlc.max_plausible(), None, "it has asked nobody for the time");
    }
}
