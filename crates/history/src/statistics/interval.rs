//! Confidence intervals for independent observations (Wilson and Student's t), and isotonic
//! regression.

use std::iter::Sum;

use chinwag_load::Z_95;
use serde::{Deserialize, Serialize};
use statrs::distribution::{ContinuousCDF as _, StudentsT};

/// The number of hits among `n` trials, without a confidence interval.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Proportion {
    /// `count / n`; `None` if there were no trials.
    pub rate: Option<f64>,
    /// The number of trials that are known to be hits.
    pub count: u64,
    /// The number of further trials that may be hits. Unless it is 0, `rate` and `count` are lower bounds.
    pub uncertain: u64,
    /// The number of trials.
    pub n: u64,
}

impl Proportion {
    /// Creates the proportion of `count` hits in `n` trials. `count` is clamped to `n`.
    #[must_use]
    pub fn new(count: u64, n: u64) -> Self {
        let count = count.min(n);
        Self { rate: (n > 0).then(|| count as f64 / n as f64), count, uncertain: 0, n }
    }

    /// Records one trial. `is_hit` is `None` if the trial's result is unknown.
    pub fn record(&mut self, is_hit: Option<bool>) {
        let trial =
            Self { uncertain: is_hit.is_none().into(), ..Self::new((is_hit == Some(true)).into(), 1) };
        *self = [*self, trial].into_iter().sum();
    }

    /// Returns the proportions in which none and in which all of the uncertain trials are hits.
    #[must_use]
    pub fn extremes(self) -> [Self; 2] {
        [self.count, self.count.saturating_add(self.uncertain)].map(|count| Self::new(count, self.n))
    }
}

impl Sum for Proportion {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), |sum, part| Self {
            uncertain: sum.uncertain.saturating_add(part.uncertain),
            ..Self::new(sum.count.saturating_add(part.count), sum.n.saturating_add(part.n))
        })
    }
}

/// A [`Proportion`] with a 95 % confidence interval, which holds for any results of the uncertain trials.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Rate {
    /// `count / n`; `None` if there were no trials.
    pub rate: Option<f64>,
    /// The number of trials that are known to be hits.
    pub count: u64,
    /// The number of further trials that may be hits. Unless it is 0, `rate` and `count` are lower bounds.
    pub uncertain: u64,
    /// The number of trials.
    pub n: u64,
    /// The lower bound of the interval.
    pub low: f64,
    /// The upper bound of the interval.
    pub high: f64,
}

impl Rate {
    /// Creates the rate of `count` hits in `n` independent trials. `count` is clamped to `n`.
    #[must_use]
    pub fn new(count: u64, n: u64) -> Self {
        Proportion::new(count, n).into()
    }

    /// Returns the counts without the interval.
    #[must_use]
    pub const fn proportion(&self) -> Proportion {
        Proportion { rate: self.rate, count: self.count, uncertain: self.uncertain, n: self.n }
    }
}

/// Adds the Wilson score interval, which assumes independent trials.
impl From<Proportion> for Rate {
    fn from(proportion @ Proportion { rate, count, uncertain, n }: Proportion) -> Self {
        let [(low, _), (_, high)] =
            proportion.extremes().map(|extreme| extreme.rate.map_or((0.0, 1.0), |rate| wilson(rate, n)));
        Self { rate, count, uncertain, n, low, high }
    }
}

/// A measured value and its confidence interval.
#[derive(Debug, Clone, Copy)]
pub(super) struct IntervalEstimate {
    /// The measured value.
    pub(super) value: f64,
    /// The lower bound of the interval.
    pub(super) low: f64,
    /// The upper bound of the interval.
    pub(super) high: f64,
}

impl IntervalEstimate {
    /// Creates an estimate from a value and the bounds of its interval.
    #[must_use]
    pub(super) fn new(value: f64, (low, high): (f64, f64)) -> Self {
        Self { value, low, high }
    }

    /// Subtracts an independent estimate by the method of variance estimates recovery (Zou and Donner,
    /// "Construction of confidence limits about effect measures", 2008), which preserves the asymmetry of the
    /// intervals. For two Wilson intervals, this is method 10 of Newcombe (1998).
    #[must_use]
    pub(super) fn minus(self, baseline: Self) -> Self {
        let value = self.value - baseline.value;
        Self {
            value,
            low: value - libm::hypot(self.value - self.low, baseline.high - baseline.value),
            high: value + libm::hypot(self.high - self.value, baseline.value - baseline.low),
        }
    }
}

/// Returns the critical value of Student's t-distribution for a two-sided interval that misses with the
/// probability `alpha`. Returns `None` for zero degrees of freedom, or if `alpha` is not a probability.
pub(crate) fn t_critical_value(alpha: f64, degrees_of_freedom: usize) -> Option<f64> {
    let distribution = StudentsT::new(0.0, 1.0, degrees_of_freedom as f64).ok()?;
    (0.0..=1.0).contains(&alpha).then(|| distribution.inverse_cdf(1.0 - alpha / 2.0))
}

/// Returns the 95 % Wilson score interval of the proportion `proportion` in `n` trials. `n` must be at least
/// 1.
fn wilson(proportion: f64, n: u64) -> (f64, f64) {
    score_interval(proportion, n as f64, Z_95)
}

/// Returns the Wilson score interval of a proportion, for a positive number of independent `trials` and any
/// critical value.
#[must_use]
pub(super) fn score_interval(proportion: f64, trials: f64, critical_value: f64) -> (f64, f64) {
    let square = critical_value * critical_value / trials;
    let centre = proportion + square / 2.0;
    let spread =
        critical_value * libm::sqrt(proportion * (1.0 - proportion) / trials + square / (4.0 * trials));
    // At 0 and 1 the bound is exact, so avoid the rounding error of the formula.
    let low = if proportion <= 0.0 { 0.0 } else { (centre - spread) / (1.0 + square) };
    let high = if proportion >= 1.0 { 1.0 } else { (centre + spread) / (1.0 + square) };
    (low, high)
}

/// Computes the weighted least-squares isotonic (non-decreasing) regression with the pool adjacent violators
/// algorithm. Points are `(mean, weight)` pairs sorted by the independent variable. Weights must be positive.
#[must_use]
pub(crate) fn isotonic(points: &[(f64, f64)]) -> Vec<f64> {
    // Each pool is its mean, weight and number of points.
    let mut pools: Vec<(f64, f64, usize)> = Vec::new();
    for &(mean, weight) in points {
        let mut pool = (mean, weight, 1);
        while let Some(last) = pools.pop_if(|last| last.0 >= pool.0) {
            let weight = last.1 + pool.1;
            pool = ((last.0 * last.1 + pool.0 * pool.1) / weight, weight, last.2 + pool.2);
        }
        pools.push(pool);
    }
    pools.into_iter().flat_map(|(mean, _, len)| std::iter::repeat_n(mean, len)).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop, proptest};

    use super::{Rate, isotonic, t_critical_value};

    fn near(left: f64, right: f64, within: f64) {
        assert!((left - right).abs() <= within, "{left} is not {right} within {within}");
    }

    #[test]
    fn wilson_gives_the_published_intervals() {
        let two = Rate::new(2, 3000);
        near(two.low, 0.000_18, 0.000_005);
        near(two.high, 0.002_4, 0.000_05);
        let eight = Rate::new(8, 3000);
        near(eight.low, 0.001_4, 0.000_05);
        near(eight.high, 0.005_3, 0.000_05);
        // Newcombe 1998, table I, method 3.
        let newcombe = Rate::new(81, 263);
        near(newcombe.low, 0.2553, 0.000_05);
        near(newcombe.high, 0.3662, 0.000_05);
    }

    #[test]
    fn students_t_matches_the_published_table() {
        for (degrees_of_freedom, expected) in
            [(1, 12.706), (2, 4.303), (9, 2.262), (30, 2.042), (120, 1.980), (1000, 1.962), (100_000, 1.960)]
        {
            near(t_critical_value(0.05, degrees_of_freedom).unwrap(), expected, 0.000_5);
        }
        assert_eq!(t_critical_value(0.05, 0), None);
        assert_eq!(t_critical_value(f64::INFINITY, 12), None);
    }

    #[test]
    fn interval_of_rate_zero_or_one_is_one_sided() {
        let none = Rate::new(0, 2995);
        assert_eq!((none.rate, none.low), (Some(0.0), 0.0));
        near(none.high, 3.84 / 2998.84, 0.000_005);
        assert_eq!(Rate::new(7, 7).high, 1.0);
        let nothing = Rate::new(0, 0);
        assert_eq!((nothing.rate, nothing.low, nothing.high), (None, 0.0, 1.0));
    }

    #[test]
    fn isotonic_fit_pools_decreasing_points() {
        assert_eq!(isotonic(&[]), Vec::<f64>::new());
        assert_eq!(isotonic(&[(0.1, 1.0), (0.4, 9.0), (0.4, 1.0)]), [0.1, 0.4, 0.4]);
        assert_eq!(isotonic(&[(1.0, 1.0), (0.0, 1.0), (1.0, 1.0)]), [0.5, 0.5, 1.0]);
        assert_eq!(isotonic(&[(3.0, 1.0), (2.0, 1.0), (1.0, 2.0)]), [1.75; 3]);
        assert_eq!(isotonic(&[(0.5, 1.0), (1.0, 3.0), (0.2, 1.0)]), [0.5, 0.8, 0.8]);
    }

    proptest! {
        #[test]
        fn isotonic_fit_is_monotone_mean_preserving_and_idempotent(
            points in prop::collection::vec((0.0..1.0f64, 0.5..9.0f64), 1..30)
        ) {
            let fit = isotonic(&points);
            assert!(fit.windows(2).all(|pair| pair[0] <= pair[1]));
            let total = |values: &mut dyn Iterator<Item = (f64, f64)>| values.map(|(v, w)| v * w).sum::<f64>();
            let weights = points.iter().map(|point| point.1);
            near(total(&mut points.iter().copied()), total(&mut fit.iter().copied().zip(weights.clone())), 1e-9);
            let again = isotonic(&fit.iter().copied().zip(weights).collect::<Vec<_>>());
            for (first, second) in fit.iter().zip(again) {
                near(*first, second, 1e-12);
            }
        }
    }
}
