//! How well a load kept to its plan, and whether it was the cluster that was too slow or whoever made the load.

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use std::ops::AddAssign;
use std::time::Duration;

use crate::compact::CompactHistory;
use crate::metrics::millis;
use crate::steady_state::SteadyStateTest;

/// An operation sent later than this after it was due is late: timers go off on ticks of a millisecond, and this is two.
pub const LATE_SEND_THRESHOLD: Duration = Duration::from_millis(2);
/// If so many of the operations of idle sessions were sent late, the load was not what was planned.
const BEHIND_MAX: f64 = 0.01;
/// If the process that makes the load takes so much of a core, whatever it waited for, it waited for itself.
const CPU_MAX: f64 = 0.95;
/// Longer delays count as this, in nanoseconds.
const LATENESS_MAX_NS: u64 = 60_000_000_000;

/// What was sent late or not at all, as it comes in.
#[derive(Debug, Default)]
pub struct PacingStats {
    /// Operations that were planned and not sent.
    pub unsent: u64,
    /// Operations sent [`LATE_SEND_THRESHOLD`] because their session still waited for an earlier one.
    pub late: u64,
    /// Operations sent [`LATE_SEND_THRESHOLD`] although their session was free.
    pub behind: u64,
    /// How late the operations of free sessions were sent, in nanoseconds.
    lateness: Option<Histogram<u64>>,
}

impl PacingStats {
    /// Notes an operation that was sent so long after it was due, by a session that waited for that time or not.
    pub fn record(&mut self, is_idle: bool, lateness: Duration) {
        if !is_idle {
            self.late += u64::from(lateness > LATE_SEND_THRESHOLD);
            return;
        }
        self.behind += u64::from(lateness > LATE_SEND_THRESHOLD);
        let nanos = u64::try_from(lateness.as_nanos()).unwrap_or(u64::MAX);
        self.lateness.get_or_insert_with(histogram).saturating_record(nanos);
    }

    /// What it amounts to. `history` says whether the measured part was steady.
    #[must_use]
    pub fn summary(&self, history: &CompactHistory) -> LoadSummary {
        let free = self.lateness.as_ref();
        let quantile = |q| free.map(|delays| millis(delays.value_at_quantile(q)));
        LoadSummary {
            late: self.late,
            behind: self.behind,
            free: free.map_or(0, Histogram::len),
            lateness_p50_ms: quantile(0.5),
            lateness_p99_ms: quantile(0.99),
            lateness_max_ms: quantile(1.0),
            cpu_share: None,
            measured_from_ms: millis(history.measured_from_ns()),
            steadiness: SteadyStateTest::run(history),
        }
    }
}

impl AddAssign for PacingStats {
    fn add_assign(&mut self, other: Self) {
        self.unsent += other.unsent;
        self.late += other.late;
        self.behind += other.behind;
        if let Some(lateness) = other.lateness {
            let sum = self.lateness.get_or_insert_with(histogram);
            sum.add(lateness).expect("both have the same range");
        }
    }
}

fn histogram() -> Histogram<u64> {
    Histogram::new_with_max(LATENESS_MAX_NS, 2).expect("a minute at 2 digits is within a histogram's range")
}

/// How well the load kept to its plan. All of it is about an open loop; a closed one has no times to keep to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct LoadSummary {
    /// Operations sent more than 2 ms after they were due because their session still waited for an earlier one: the
    /// cluster was slow, or the sessions too few.
    pub late: u64,
    /// Operations sent as late although their session was free: whoever makes the load was too slow.
    pub behind: u64,
    /// Operations whose session was free when they were due.
    pub free: u64,
    /// How late those were sent: the median.
    pub lateness_p50_ms: Option<f64>,
    /// 99 % were sent at most so late.
    pub lateness_p99_ms: Option<f64>,
    /// The latest.
    pub lateness_max_ms: Option<f64>,
    /// CPU time per time of the process that made the load, where known: 1 is one core. In an experiment the members share
    /// that process.
    pub cpu_share: Option<f64>,
    /// Milliseconds since the run's start: what was sent earlier is not measured.
    pub measured_from_ms: f64,
    /// Whether what is measured was steady.
    pub steadiness: SteadyStateTest,
}

impl LoadSummary {
    /// Why the load was not what was planned, if whoever made it was to blame.
    #[must_use]
    pub fn bottleneck(&self) -> Option<String> {
        let behind = self.behind as f64 / self.free.max(1) as f64;
        if behind > BEHIND_MAX {
            let percent = behind * 100.0;
            return Some(format!(
                "{percent:.1} % of operations were sent more than 2 ms after they were due though their session was free"
            ));
        }
        let share = self.cpu_share.filter(|&share| share > CPU_MAX)?;
        Some(format!("the process that made it took {:.0} % of a core", share * 100.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pacing(free: u64, behind: u64) -> PacingStats {
        let mut pacing = PacingStats::default();
        (0..free - behind).for_each(|_| pacing.record(true, Duration::from_micros(500)));
        let mut other = PacingStats { unsent: 3, ..PacingStats::default() };
        (0..behind).for_each(|_| other.record(true, Duration::from_millis(4)));
        other.record(false, Duration::from_millis(30));
        other.record(false, LATE_SEND_THRESHOLD);
        pacing += other;
        pacing
    }

    #[test]
    fn late_sends_of_idle_sessions_indicate_generator_bottleneck() {
        let found = |free, behind| pacing(free, behind).summary(&CompactHistory::default());
        let on_schedule = found(1000, 10);
        assert_eq!((on_schedule.free, on_schedule.behind, on_schedule.late), (1000, 10, 1));
        assert_eq!(on_schedule.bottleneck(), None);
        assert!((on_schedule.lateness_p50_ms.unwrap() - 0.5).abs() < 0.01);
        assert!((on_schedule.lateness_max_ms.unwrap() - 4.0).abs() < 0.1);

        let text = found(1000, 11).bottleneck().unwrap();
        assert!(text.starts_with("1.1 % of operations"), "{text}");
        assert_eq!(pacing(10, 1).unsent, 3);
    }

    #[test]
    fn saturated_core_is_a_bottleneck() {
        let busy = LoadSummary { cpu_share: Some(0.97), ..LoadSummary::default() };
        assert_eq!(busy.bottleneck().unwrap(), "the process that made it took 97 % of a core");
        assert_eq!(LoadSummary { cpu_share: Some(0.9), ..busy }.bottleneck(), None);
    }
}
