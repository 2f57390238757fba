//! Schedule adherence of a load generator: how late operations were sent, and whether the cluster or the
//! generator was the bottleneck.

use std::fmt;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::compact::CompactHistory;
use crate::metrics::millis;
use crate::statistics::supports_quantile;
use crate::text::{milliseconds, percent};

/// The delay after which an operation counts as sent late. It is two timer ticks of one millisecond.
pub const LATE_SEND_THRESHOLD: Duration = Duration::from_millis(2);
/// The fraction of late operations above which the load generator is the bottleneck.
const BEHIND_MAX: f64 = 0.01;
/// The fraction of one core above which the load generator is considered CPU-bound.
const CPU_MAX: f64 = 0.95;
/// The largest send delay recorded, in nanoseconds. Larger delays are clamped.
const LATENESS_MAX_NS: u64 = 60_000_000_000;

/// Accumulates the operations that were sent late or not at all.
#[derive(Debug, Default)]
pub struct PacingStats {
    /// The scheduled time of each operation that was not sent, measured from the start of the workload.
    pub unsent: Vec<Duration>,
    /// The number of probes that waited more than [`LATE_SEND_THRESHOLD`] for the previous probe of their key.
    pub late: u64,
    /// The number of operations delayed by more than [`LATE_SEND_THRESHOLD`] although their session was idle.
    pub behind: u64,
    /// The send delays of operations whose session was idle, in nanoseconds.
    lateness: Option<Histogram<u64>>,
}

impl PacingStats {
    /// Records an operation that was sent `lateness` after its scheduled time. `is_idle` is false for a probe
    /// that waited for its key.
    pub fn record(&mut self, is_idle: bool, lateness: Duration) {
        if !is_idle {
            self.late += u64::from(lateness > LATE_SEND_THRESHOLD);
            return;
        }
        self.behind += u64::from(lateness > LATE_SEND_THRESHOLD);
        let nanos = u64::try_from(lateness.as_nanos()).unwrap_or(u64::MAX);
        self.lateness.get_or_insert_with(histogram).saturating_record(nanos);
    }

    /// Summarizes the send delays of the run that recorded `history`.
    #[must_use]
    pub fn summary(&self, history: &CompactHistory) -> LoadSummary {
        let free = self.lateness.as_ref();
        let quantile = |q| quantile_ms(free?, q);
        LoadSummary {
            late: self.late,
            behind: self.behind,
            idle: free.map_or(0, Histogram::len),
            lateness_p50_ms: quantile(0.5),
            lateness_p99_ms: quantile(0.99),
            lateness_max_ms: quantile(1.0),
            cpu_share: None,
            writes_stopped: None,
            measured_from_ms: millis(history.measured_from_ns()),
        }
    }
}

fn histogram() -> Histogram<u64> {
    Histogram::new_with_max(LATENESS_MAX_NS, 2).expect("a minute at 2 digits is within a histogram's range")
}

/// How well the load followed its schedule. The send delays apply only to an open loop, because a closed loop
/// has no schedule.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct LoadSummary {
    /// The number of probes sent more than 2 ms late because the previous probe of their key had not finished.
    /// No other operation waits for an earlier one.
    pub late: u64,
    /// The number of operations sent more than 2 ms late although their session was idle. The load generator
    /// was too slow.
    pub behind: u64,
    /// The number of operations that were sent without waiting for an earlier one.
    pub idle: u64,
    /// The median send delay of operations of idle sessions, in milliseconds.
    pub lateness_p50_ms: Option<f64>,
    /// The 99th percentile of the send delay of operations of idle sessions, in milliseconds.
    pub lateness_p99_ms: Option<f64>,
    /// The maximum send delay of operations of idle sessions, in milliseconds.
    pub lateness_max_ms: Option<f64>,
    /// The CPU usage of the load generator's process, if known; 1 is one core. In an experiment, the nodes
    /// run in the same process.
    pub cpu_share: Option<f64>,
    /// The start of the measurement, in milliseconds since the start of the run.
    pub measured_from_ms: f64,
    /// Set if the workload stopped writing while it continued to read.
    pub writes_stopped: Option<EarlyWriteStop>,
}

/// The end of a workload's writes before the end of its reads. Replicas converge once writes stop, so the
/// later reads lower the stale rate. `Display` formats a warning.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct EarlyWriteStop {
    /// The time at which writes stopped, in milliseconds since the start of the run.
    pub at_ms: f64,
    /// The fraction of the measured, answered reads that were sent later.
    pub later_read_share: f64,
}

impl EarlyWriteStop {
    /// Describes a stop at `at_ns`, in nanoseconds since the start of the run. Returns `None` if no measured
    /// read follows.
    #[must_use]
    pub fn new(history: &CompactHistory, at_ns: u64) -> Option<Self> {
        let measured = history.entries().iter().filter(|entry| entry.sent_ns >= history.measured_from_ns());
        let reads = measured.filter(|entry| entry.is_answered() && !entry.is_write());
        let later = reads.clone().filter(|read| read.sent_ns > at_ns).count();
        (later > 0)
            .then(|| Self { at_ms: millis(at_ns), later_read_share: later as f64 / reads.count() as f64 })
    }
}

impl fmt::Display for EarlyWriteStop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "writes stopped at the last heal ({}); {} of the reads came later, which lowers the stale \
             rate (see --writes-until)",
            milliseconds(Some(self.at_ms)),
            percent(Some(self.later_read_share))
        )
    }
}

impl LoadSummary {
    /// Returns an explanation if the load generator itself was the bottleneck.
    #[must_use]
    pub fn bottleneck(&self) -> Option<String> {
        let behind = self.behind as f64 / self.idle.max(1) as f64;
        if behind > BEHIND_MAX {
            let percent = behind * 100.0;
            return Some(format!(
                "{percent:.1} % of operations were sent more than 2 ms late although their client was idle"
            ));
        }
        let late = self.late as f64 / self.late.saturating_add(self.idle).max(1) as f64;
        if late > BEHIND_MAX {
            return Some(format!("{} of probes waited for a free key (see --records)", percent(Some(late))));
        }
        let share = self.cpu_share.filter(|&share| share > CPU_MAX)?;
        Some(format!("its process used {:.0} % of a CPU core", share * 100.0))
    }
}

/// Returns a quantile of a histogram of nanoseconds, in milliseconds, or `None` with too few values.
fn quantile_ms(nanoseconds: &Histogram<u64>, quantile: f64) -> Option<f64> {
    supports_quantile(nanoseconds.len(), quantile).then(|| millis(nanoseconds.value_at_quantile(quantile)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pacing(free: u64, behind: u64) -> PacingStats {
        let mut pacing = PacingStats::default();
        (0..free - behind).for_each(|_| pacing.record(true, Duration::from_micros(500)));
        (0..behind).for_each(|_| pacing.record(true, Duration::from_millis(4)));
        pacing.record(false, Duration::from_millis(30));
        pacing.record(false, LATE_SEND_THRESHOLD);
        pacing
    }

    #[test]
    fn late_sends_of_idle_sessions_indicate_generator_bottleneck() {
        let found = |free, behind| pacing(free, behind).summary(&CompactHistory::default());
        let on_schedule = found(1000, 10);
        assert_eq!((on_schedule.idle, on_schedule.behind, on_schedule.late), (1000, 10, 1));
        assert_eq!(on_schedule.bottleneck(), None);
        assert!((on_schedule.lateness_p50_ms.unwrap() - 0.5).abs() < 0.01);
        assert!((on_schedule.lateness_max_ms.unwrap() - 4.0).abs() < 0.1);

        let text = found(1000, 11).bottleneck().unwrap();
        assert!(text.starts_with("1.1 % of operations"), "{text}");
    }

    #[test]
    fn saturated_core_is_a_bottleneck() {
        let busy = LoadSummary { cpu_share: Some(0.97), ..LoadSummary::default() };
        assert_eq!(busy.bottleneck().unwrap(), "its process used 97 % of a CPU core");
        assert_eq!(LoadSummary { cpu_share: Some(0.9), ..busy }.bottleneck(), None);
    }
}
