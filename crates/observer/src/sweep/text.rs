//! The table cells of a sweep's results, for the terminal and the report.

use std::fmt;

use super::{Measurements, PairedDifference, SweepRow};
use crate::text::{decimal, interval, percent};

impl SweepRow<'_> {
    /// The headings of [`cells`](Self::cells).
    pub const HEADINGS: [&'static str; 9] = [
        "reads",
        "stale",
        "95 % interval",
        "failed",
        "unsent",
        "read p50",
        "read p99",
        "write p50",
        "write p99",
    ];

    /// The explanation of the latencies in [`cells`](Self::cells).
    pub const LEGEND: &'static str =
        "Latencies are response time / service time in ms. A dash means that there were too few requests.";

    /// Formats the row's figures.
    #[must_use]
    pub fn cells(&self) -> [String; 9] {
        let Measurements { read, write, read_service, write_service, .. } = self.measured;
        // The simulation's clock ticks in milliseconds, so decimals would overstate the precision.
        let times = |response: Option<f64>, service| match response {
            Some(_) => format!("{} / {}", decimal(response, 0), decimal(service, 0)),
            None => "-".to_owned(),
        };
        [
            self.stale.n.to_string(),
            percent(self.stale.rate),
            interval(&self.stale),
            percent(self.failed.rate),
            self.measured.total(|run| run.unsent).to_string(),
            times(read.p50_ms, read_service.p50_ms),
            times(read.p99_ms, read_service.p99_ms),
            times(write.p50_ms, write_service.p50_ms),
            times(write.p99_ms, write_service.p99_ms),
        ]
    }
}

/// Formats the difference and its interval in percentage points. The bounds are rounded outwards.
impl fmt::Display for PairedDifference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let low = libm::floor(self.low * 1e4) / 100.0;
        let high = libm::ceil(self.high * 1e4) / 100.0;
        write!(f, "{:+.2} ({low:+.2} to {high:+.2})", self.difference * 100.0)
    }
}
