//! The steady-state test: detects a trend in latency or throughput over the measured part of a run. It does
//! not diagnose the cause of a trend.

use crate::compact::CompactHistory;
use serde::{Deserialize, Serialize};

/// The number of windows into which the measured part is divided.
const WINDOWS: usize = 20;
/// The minimum number of operations per window for a meaningful median.
const OPERATIONS_MIN: usize = 10;
/// The critical value of a two-sided test at the 0.5 % level. Two series are tested, so the combined false
/// positive rate is at most 1 % (Bonferroni correction).
const Z_MAX: f64 = 2.807;

/// The result of the steady-state test.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SteadyStateVerdict {
    /// There are too few operations for the test.
    #[default]
    TooShort,
    /// There is no significant trend.
    Steady,
    /// Latency or throughput has a trend, so the averages of this run depend on its length.
    NotSteady,
}

/// The Mann-Kendall trend test on 20 windows (Mann, "Nonparametric Tests Against Trend", 1945; Kendall, "Rank
/// Correlation Methods", 1975). The test detects monotonic trends, and may miss a temporary change such as a
/// fault.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct SteadyStateTest {
    /// The result of the test.
    pub verdict: SteadyStateVerdict,
    /// The z-score of the windows' median latencies, positive for a rising trend; `None` if the run is too
    /// short.
    pub latency_z: Option<f64>,
    /// The z-score of the number of answered operations per window, positive for a rising trend; `None` if
    /// the run is too short.
    pub throughput_z: Option<f64>,
}

impl SteadyStateTest {
    /// Runs the test on the operations sent since the start of the measurement.
    #[must_use]
    pub fn run(history: &CompactHistory) -> Self {
        let from_ns = history.measured_from_ns();
        let measured = || (0..).zip(history.entries()).filter(|(_, entry)| entry.sent_ns >= from_ns);
        let Some(until_ns) = measured().map(|(_, entry)| entry.sent_ns).max() else { return Self::default() };
        let width_ns = (until_ns - from_ns) / WINDOWS as u64 + 1;
        let mut windows = vec![Vec::new(); WINDOWS];
        let mut answered = vec![0.0; WINDOWS];
        for (entry_index, entry) in measured() {
            let window = |time_ns: u64| usize::try_from((time_ns - from_ns) / width_ns).unwrap_or(usize::MAX);
            let done = entry.done_ns;
            windows[window(entry.sent_ns)].push(done - history.intended_ns(entry_index).min(done));
            if let Some(count) = answered.get_mut(window(done))
                && entry.is_answered()
            {
                *count += 1.0;
            }
        }
        if windows.iter().any(|window| window.len() < OPERATIONS_MIN) {
            return Self::default();
        }
        let medians: Vec<f64> = windows.iter_mut().map(|window| median(window)).collect();
        let latency = mann_kendall(&medians);
        let throughput = mann_kendall(&answered);
        let is_steady = latency.abs() <= Z_MAX && throughput.abs() <= Z_MAX;
        let verdict = if is_steady { SteadyStateVerdict::Steady } else { SteadyStateVerdict::NotSteady };
        Self { verdict, latency_z: Some(latency), throughput_z: Some(throughput) }
    }
}

fn median(latencies: &mut [u64]) -> f64 {
    let middle = latencies.len() / 2;
    *latencies.select_nth_unstable(middle).1 as f64
}

/// Returns the z-score of Kendall's S, with tie and continuity corrections. Returns 0 if all values are
/// equal.
fn mann_kendall(series: &[f64]) -> f64 {
    let pairs = (0..series.len()).flat_map(|i| (0..i).map(move |j| (j, i)));
    let sign = |(earlier, later): (usize, usize)| match series[later].total_cmp(&series[earlier]) {
        std::cmp::Ordering::Greater => 1.0,
        std::cmp::Ordering::Equal => 0.0,
        std::cmp::Ordering::Less => -1.0,
    };
    let s: f64 = pairs.map(sign).sum();
    let weight = |n: f64| n * (n - 1.0) * (2.0 * n + 5.0);
    let mut sorted = series.to_vec();
    sorted.sort_unstable_by(f64::total_cmp);
    let ties: f64 = sorted.chunk_by(|left, right| left == right).map(|tied| weight(tied.len() as f64)).sum();
    let variance = (weight(series.len() as f64) - ties) / 18.0;
    if s == 0.0 || variance == 0.0 { 0.0 } else { (s - s.signum()) / variance.sqrt() }
}

#[cfg(test)]
mod tests;
