//! Measured values with their uncertainty (two standard errors) and their sample size.

use std::fmt;

/// One measured value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Estimate {
    pub(crate) value: f64,
    /// Two standard errors.
    noise: f64,
    /// The sample size, in trials or node-hours.
    pub(crate) n: f64,
    unit: &'static str,
    /// True if the value is an event rate.
    is_rate: bool,
}

impl Estimate {
    /// Returns the mean of a sample, or `None` if the sample is empty.
    pub(crate) fn mean(sample: &[f64]) -> Option<Self> {
        let n = sample.len() as f64;
        let value = sample.iter().sum::<f64>() / n;
        let variance = sample.iter().map(|x| (x - value).powi(2)).sum::<f64>() / (n - 1.0).max(1.0);
        (n > 0.0).then_some(Self { noise: 2.0 * (variance / n).sqrt(), ..Self::exact(value, n, "") })
    }

    /// Returns a percentile of a sample, or `None` if the sample is so small that the percentile would be its
    /// maximum. The noise is the distance to the order statistic whose rank is two standard errors lower.
    pub(crate) fn percentile(sample: &[f64], percent: usize) -> Option<Self> {
        let mut sorted = sample.to_vec();
        sorted.sort_by(f64::total_cmp);
        let n = sorted.len();
        if n * (100 - percent) < 100 {
            return None;
        }
        let rank = ((n - 1) * percent + 50) / 100;
        let below = (4 * n * percent * (100 - percent)).isqrt() / 100;
        let value = sorted[rank];
        let noise = value - sorted[rank.saturating_sub(below)];
        Some(Self { noise, ..Self::exact(value, n as f64, "") })
    }

    /// Returns the rate of `count` events in `n` trials or node-hours.
    pub(crate) fn rate(count: u64, n: f64, unit: &'static str) -> Self {
        let count = count as f64;
        Self { noise: 2.0 * count.sqrt() / n, is_rate: true, ..Self::exact(count / n, n, unit) }
    }

    /// Returns a value whose sample is so large that its error is negligible.
    pub(crate) fn exact(value: f64, n: f64, unit: &'static str) -> Self {
        Self { value, noise: 0.0, n, unit, is_rate: false }
    }

    /// Returns true if this value is not significantly greater than `other`, which was measured in the same
    /// way with sample size `n`. The threshold is two standard errors of the difference, assuming equal true
    /// values.
    pub(crate) fn is_within_noise_of(&self, other: f64, n: f64) -> bool {
        let noise = if self.is_rate {
            let pooled = (self.value * self.n + other * n) / (self.n + n);
            2.0 * (pooled / self.n + pooled / n).sqrt()
        } else {
            self.noise.hypot(self.noise * (self.n / n).sqrt())
        };
        self.value.is_finite() && self.value - other <= noise
    }
}

impl fmt::Display for Estimate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let noise = if self.noise > 0.0 && self.value.is_finite() {
            format!(" ±{}", number(self.noise))
        } else {
            String::new()
        };
        let n = if self.n < 10.0 { format!("{:.1}", self.n) } else { format!("{:.0}", self.n) };
        let n = n.trim_end_matches(".0");
        f.pad(&format!("{}{noise} ({n}{})", number(self.value), self.unit))
    }
}

/// Formats a value with about three significant digits.
pub(crate) fn number(value: f64) -> String {
    match value {
        0.0 => "0".to_owned(),
        f64::INFINITY => "never".to_owned(),
        v if v < 0.1 => format!("{v:.3}"),
        v if v < 10.0 => format!("{v:.2}"),
        v if v < 100.0 => format!("{v:.1}"),
        v => format!("{v:.0}"),
    }
}
