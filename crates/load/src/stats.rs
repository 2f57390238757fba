//! The measurements of a load: latency histograms and counts of failures.

use std::fmt::Display;
use std::time::Duration;

use hdrhistogram::Histogram;

/// The number of significant digits that a latency histogram keeps.
const SIGNIFICANT_DIGITS: u8 = 3;

/// The measurements of one run.
#[derive(Debug, Clone, Default)]
pub struct LoadStats {
    /// The measurements of the gets.
    pub gets: OperationStats,
    /// The measurements of the puts.
    pub puts: OperationStats,
    /// The time from the start of the run until its last operation completed. Unless the run was stopped, this
    /// is at least its duration.
    pub elapsed: Duration,
    /// The number of times that an open loop had to wait because 10,000 operations were in flight. The waits count
    /// as latency.
    pub stalls: u64,
}

impl LoadStats {
    /// Returns the measurements of the gets and the puts together. If both have failed, the result has the
    /// first error of the gets.
    pub fn total(&self) -> OperationStats {
        OperationStats {
            latencies_us: self.gets.latencies_us.clone() + &self.puts.latencies_us,
            failed: self.gets.failed + self.puts.failed,
            first_error: self.gets.first_error().or_else(|| self.puts.first_error()).map(str::to_owned),
        }
    }
}

/// The latencies and failures of a set of operations.
#[derive(Debug, Clone)]
pub struct OperationStats {
    /// The latencies of all operations, including failed ones. The histogram grows to fit any value.
    latencies_us: Histogram<u64>,
    failed: u64,
    first_error: Option<String>,
}

impl Default for OperationStats {
    fn default() -> Self {
        let latencies_us = Histogram::new(SIGNIFICANT_DIGITS).expect("the histogram precision is valid");
        Self { latencies_us, failed: 0, first_error: None }
    }
}

impl OperationStats {
    /// Records the time until an operation succeeded or failed, and the error of a failed one.
    pub fn record(&mut self, latency: Duration, error: Option<impl Display>) {
        let latency_us = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        self.latencies_us.record(latency_us).expect("the histogram resizes automatically");
        if let Some(error) = error {
            self.failed += 1;
            self.first_error.get_or_insert_with(|| error.to_string());
        }
    }

    /// Returns the number of successful operations.
    pub fn succeeded(&self) -> u64 {
        self.latencies_us.len() - self.failed
    }

    /// Returns the number of failed operations.
    pub const fn failed(&self) -> u64 {
        self.failed
    }

    /// Returns the error message of the first failed operation.
    pub fn first_error(&self) -> Option<&str> {
        self.first_error.as_deref()
    }

    /// Returns the number of successful operations per second of `elapsed`.
    pub fn per_second(&self, elapsed: Duration) -> f64 {
        self.succeeded() as f64 / elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    /// Returns the latency at `quantile` (0 to 1), in milliseconds and to three significant digits, or 0 without
    /// operations. Failed operations are included, so that timeouts do not hide the slowest requests.
    pub fn latency_ms_at(&self, quantile: f64) -> f64 {
        self.latencies_us.value_at_quantile(quantile) as f64 / 1000.0
    }
}
