//! Statistical rules that run summaries, comparisons and sweeps share.

/// A measured value and its confidence interval.
#[derive(Debug, Clone, Copy)]
pub(crate) struct IntervalEstimate {
    pub(crate) value: f64,
    pub(crate) low: f64,
    pub(crate) high: f64,
}

impl IntervalEstimate {
    pub(crate) fn new(value: f64, (low, high): (f64, f64)) -> Self {
        Self { value, low, high }
    }

    /// Subtracts an independent estimate by the method of variance estimates recovery (Zou and Donner,
    /// "Construction of confidence limits about effect measures", 2008), which preserves the asymmetry of the
    /// intervals. For two Wilson intervals, this is method 10 of Newcombe (1998).
    pub(crate) fn minus(self, baseline: Self) -> Self {
        let value = self.value - baseline.value;
        Self {
            value,
            low: value - libm::hypot(self.value - self.low, baseline.high - baseline.value),
            high: value + libm::hypot(self.high - self.value, baseline.value - baseline.low),
        }
    }
}

/// Returns true if the latency that the fraction `tail` of requests exceed is that of a timeout, and therefore
/// only a lower bound.
pub(crate) fn is_among_timeouts(tail: f64, timeouts: u64, requests: u64) -> bool {
    timeouts as f64 > tail * requests as f64
}
