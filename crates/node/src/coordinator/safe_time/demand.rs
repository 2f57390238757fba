//! The demand for safe times: how often a node requests its peers' replica clocks, given the bounded reads
//! that it has served recently. This module does no IO. Times are measured from the node's start.

use std::time::Duration;

/// A node refreshes its safe times this many times within the smallest maximum staleness. The remaining three
/// quarters of that time are left for the round trip and for late responses.
const ROUNDS_PER_BOUND: u32 = 4;
const PERIOD_MIN: Duration = Duration::from_millis(10);
const PERIOD_MAX: Duration = Duration::from_secs(1);
/// How long one read keeps its refresh period in effect.
const DEMAND_LIFETIME: Duration = Duration::from_secs(30);

/// The shortest refresh period that a recent read has needed, and the time at which that need ends.
#[derive(Debug, Default)]
pub(super) struct RefreshDemand(Option<(Duration, Duration)>);

impl RefreshDemand {
    /// Records a read with `max_staleness`. Returns true if the read starts the refreshes or shortens their
    /// period.
    pub(super) fn record_read(&mut self, max_staleness: Duration, now: Duration) -> bool {
        let needed = (max_staleness / ROUNDS_PER_BOUND).clamp(PERIOD_MIN, PERIOD_MAX);
        let current = self.period(now).unwrap_or(Duration::MAX);
        if needed <= current {
            self.0 = Some((needed, now + DEMAND_LIFETIME));
        }
        needed < current
    }

    /// Returns the time between two refreshes, or `None` if no recent read needs them.
    pub(super) fn period(&self, now: Duration) -> Option<Duration> {
        self.0.filter(|(_, end)| now < *end).map(|(period, _)| period)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn period_follows_the_smallest_recent_bound() {
        let mut demand = RefreshDemand::default();
        assert_eq!(demand.period(ms(0)), None);
        assert!(demand.record_read(ms(2000), ms(0)) && demand.record_read(ms(400), ms(1000)));
        assert!(!demand.record_read(ms(400), ms(2000)) && !demand.record_read(ms(2000), ms(31_000)));
        assert_eq!([31_999, 32_000].map(|now| demand.period(ms(now))), [Some(ms(100)), None]);
        assert!(demand.record_read(ms(2000), ms(32_000)));
        assert_eq!(demand.period(ms(32_000)), Some(ms(500)));
    }

    #[test]
    fn period_is_limited_in_both_directions() {
        let period = |max_staleness| {
            let mut demand = RefreshDemand::default();
            demand.record_read(max_staleness, ms(0));
            demand.period(ms(0))
        };
        assert_eq!([ms(1), Duration::MAX].map(period), [Some(PERIOD_MIN), Some(PERIOD_MAX)]);
    }
}
