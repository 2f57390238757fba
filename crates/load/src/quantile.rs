//! The rule that decides whether a sample is large enough for a quantile.

/// The standard normal quantile of a two-sided 95 % interval.
pub const Z_95: f64 = 1.959_963_984_540_054;

/// Returns whether `samples` observations are enough to report `quantile` (0 to 1).
///
/// The 95 % confidence interval of the quantile's rank must end within the sample. Otherwise the true
/// quantile may well exceed every observation. The median needs 4 samples, the 90th percentile 35, the 99th
/// 381 and the 99.9th 3,838. The quantile 1 stands for the sample's maximum, and needs one sample.
#[must_use]
pub fn supports_quantile(samples: u64, quantile: f64) -> bool {
    samples > 0 && quantile + rank_spread(quantile, samples) <= 1.0
}

/// Returns the half-width of the 95 % interval of a quantile's rank, as a fraction of the `samples`.
#[must_use]
pub fn rank_spread(quantile: f64, samples: u64) -> f64 {
    Z_95 * (quantile * (1.0 - quantile) / samples as f64).sqrt()
}
