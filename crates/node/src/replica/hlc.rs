//! The node's hybrid logical clock (HLC), which issues the timestamps of last-writer-wins buckets. See
//! Kulkarni, Demirbas, Madappa, Avva and Leone, "Logical Physical Clocks and Consistent Snapshots in Globally
//! Distributed Databases" (2014). The physical component is the high-water time, which is cluster time as if it had
//! never been set back. A correction of all clocks therefore never changes the order of the timestamps. The store
//! decides which version wins.

use std::cell::LazyCell;
use std::sync::Arc;

use chinwag_safety::without_rule;
use chinwag_storage::{HlcSource, HlcTimestamp, LwwTime};
use parking_lot::Mutex;

use crate::cluster_time::{ClusterTime, HighWaterTime, SKEW_MAX};

/// A hybrid logical clock: the high-water time, and the highest timestamp issued or observed so far.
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
    /// the future is ignored, but starts a comparison with the peers, because this node may be behind.
    pub(crate) fn observe(&self, timestamp: HlcTimestamp) {
        self.observe_all([timestamp]);
    }

    /// [Observes](Self::observe) each of `timestamps`.
    pub(crate) fn observe_all(&self, timestamps: impl IntoIterator<Item = HlcTimestamp>) {
        let max_plausible = LazyCell::new(|| max_timestamp_at(self.physical_time().time_us));
        for timestamp in timestamps.into_iter().map(HlcTimestamp::without_epoch) {
            if timestamp <= *max_plausible {
                let mut latest = self.latest.lock();
                *latest = (*latest).max(Some(timestamp));
            } else {
                self.cluster_time.request_confirmation();
            }
        }
    }

    /// Returns the lowest time for a new version: not before the current time, and above all timestamps that were observed.
    pub(crate) fn now(&self) -> LwwTime {
        let HighWaterTime { time_us, setback_ms } = self.physical_time();
        let current = HlcTimestamp::at_micros(time_us);
        // The latest timestamp may come from this node's wrong wall clock, before the node learned cluster time.
        let next =
            self.latest.lock().map(HlcTimestamp::next).filter(|next| *next <= max_timestamp_at(time_us));
        let is_confirmed = fits(time_us) && self.cluster_time.current_ms().is_some();
        without_rule!(HighWaterTimestamps, let is_confirmed = false);
        LwwTime { timestamp: next.map_or(current, |next| next.max(current)), setback_ms, is_confirmed }
    }

    /// Returns the high-water time, or cluster time if no timestamp can hold the high-water time.
    fn physical_time(&self) -> HighWaterTime {
        without_rule!(HighWaterTimestamps, return self.plain_time());
        let high_water = self.cluster_time.high_water();
        if fits(high_water.time_us) { high_water } else { self.plain_time() }
    }

    fn plain_time(&self) -> HighWaterTime {
        HighWaterTime { time_us: self.cluster_time.now_us(), setback_ms: 0 }
    }
}

impl HlcSource for HybridLogicalClock {
    fn max_plausible(&self) -> Option<HlcTimestamp> {
        let can_judge = !self.uses_wall_clock && self.cluster_time.agreed_ms().is_some();
        can_judge.then(|| self.physical_time().time_us).filter(|&time_us| fits(time_us)).map(max_timestamp_at)
    }

    fn imposed(&self) -> Option<HlcTimestamp> {
        self.uses_wall_clock.then(|| HlcTimestamp::at_micros(self.cluster_time.wall_us().unsigned_abs()))
    }

    fn is_confirmed(&self) -> bool {
        self.cluster_time.request_confirmation()
    }
}

/// Returns true if a timestamp can hold the time `time_us`.
const fn fits(time_us: u64) -> bool {
    time_us / 1000 < HlcTimestamp::MILLIS_MAX
}

/// Returns the highest timestamp that a correct clock can have issued at `time_us`.
fn max_timestamp_at(time_us: u64) -> HlcTimestamp {
    HlcTimestamp::at((time_us / 1000).saturating_add(u64::try_from(SKEW_MAX.as_millis()).unwrap_or(u64::MAX)))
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
        assert_eq!(hlc.now().timestamp, HlcTimestamp::at(5000));
        hlc.observe(HlcTimestamp::at(5000));
        assert_eq!(hlc.now().timestamp, HlcTimestamp::at(5000).next());
        hlc.observe(HlcTimestamp::at(5900));
        clock.0.store(4950, Relaxed);
        assert_eq!(hlc.now().timestamp, HlcTimestamp::at(5900).next(), "above what others gave");
        hlc.observe(HlcTimestamp::at(8200));
        assert_eq!(
            hlc.now().timestamp,
            HlcTimestamp::at(5900).next(),
            "what is too far ahead does not move the clock"
        );
        clock.0.store(4000, Relaxed);
        assert_eq!(
            hlc.now().timestamp,
            HlcTimestamp::at(4000),
            "nor does what was given by a clock that went back by more"
        );
        assert_eq!(hlc.max_plausible(), None, "it has asked nobody for the time");
    }
}
