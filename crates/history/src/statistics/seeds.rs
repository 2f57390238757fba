//! Confidence intervals over seeds. The requests of one run are correlated, so each seed counts as one sample,
//! and two configurations are compared seed by seed.

use statrs::distribution::{ContinuousCDF as _, Normal};

use super::interval::{IntervalEstimate, Proportion, Rate, score_interval, t_critical_value};

/// The probability that an interval misses.
const ALPHA: f64 = 0.05;

/// The mean of independent samples.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct MeanEstimate {
    /// The mean.
    pub mean: f64,
    /// Half the width of the 95 % confidence interval from Student's t-distribution. `None` with fewer than
    /// two distinct samples, which give no estimate of the variance.
    pub margin: Option<f64>,
}

impl MeanEstimate {
    /// Estimates the mean of `samples`. Returns `None` without samples.
    #[must_use]
    pub fn of(samples: &[f64]) -> Option<Self> {
        let mean = average(samples)?;
        let degrees_of_freedom = samples.len() - 1;
        let squares: f64 = samples.iter().map(|sample| (sample - mean) * (sample - mean)).sum();
        let margin = t_critical_value(ALPHA, degrees_of_freedom)
            .filter(|_| samples.iter().any(|sample| sample.total_cmp(&samples[0]).is_ne()))
            .map(|t| t * libm::sqrt(squares / degrees_of_freedom as f64 / samples.len() as f64));
        Some(Self { mean, margin })
    }
}

/// The difference between two figures that were measured with the same sequence of seeds, and its confidence
/// interval. Runs at the same position form a pair. Pairs with different seeds are valid too, but give a wider
/// interval.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct PairedDifference {
    /// The difference between the pooled rates, or between the means.
    pub difference: f64,
    /// The lower bound of the interval.
    pub low: f64,
    /// The upper bound of the interval.
    pub high: f64,
}

impl PairedDifference {
    /// Calls [`of_rates`](Self::of_rates) for a 95 % confidence interval.
    #[must_use]
    pub fn of(baseline: &[Rate], other: &[Rate]) -> Option<Self> {
        Self::of_rates(baseline, other, ALPHA)
    }

    /// Computes `other` minus `baseline` from one rate per seed. The interval misses with the probability
    /// `alpha`. Returns `None` if either side has no trials.
    ///
    /// The interval covers both Student's interval of the differences per seed and the interval for independent
    /// trials (Newcombe, 1998, method 10), which has a width even if all seeds agree. A single seed gives the
    /// interval from -1 to 1.
    #[must_use]
    pub fn of_rates(baseline: &[Rate], other: &[Rate], alpha: f64) -> Option<Self> {
        let [[baseline_min, baseline_max], [other_min, other_max]] = [baseline, other].map(extremes);
        Some(Self {
            difference: sum(other).rate? - sum(baseline).rate?,
            low: Self::of_exact_rates(&baseline_max, &other_min, alpha)?.low,
            high: Self::of_exact_rates(&baseline_min, &other_max, alpha)?.high,
        })
    }

    fn of_exact_rates(baseline: &[Rate], other: &[Rate], alpha: f64) -> Option<Self> {
        let critical_value = Normal::standard().inverse_cdf(1.0 - alpha.clamp(0.0, 1.0) / 2.0);
        let estimate = |runs| {
            let Rate { rate, n, .. } = sum(runs);
            Some(IntervalEstimate::new(rate?, score_interval(rate?, n as f64, critical_value)))
        };
        let IntervalEstimate { value: difference, low, high } = estimate(other)?.minus(estimate(baseline)?);
        let margin = paired_margin(&rate_errors(baseline)?, &rate_errors(other)?, alpha);
        Some(Self {
            difference,
            low: low.min(difference - margin).max(-1.0),
            high: high.max(difference + margin).min(1.0),
        })
    }

    /// Computes the mean of `other` minus the mean of `baseline` from one value per seed, with Student's
    /// interval, which misses with the probability `alpha`. A single seed gives infinite bounds. Returns `None`
    /// if either side is empty.
    #[must_use]
    pub fn of_means(baseline: &[f64], other: &[f64], alpha: f64) -> Option<Self> {
        let errors = |values: &[f64]| {
            let mean = average(values)?;
            Some(Vec::from_iter(values.iter().map(|value| (value - mean) / values.len() as f64)))
        };
        let difference = average(other)? - average(baseline)?;
        let margin = paired_margin(&errors(baseline)?, &errors(other)?, alpha);
        Some(Self { difference, low: difference - margin, high: difference + margin })
    }
}

/// Returns each seed's contribution to the error of the pooled rate, or `None` without trials.
fn rate_errors(runs: &[Rate]) -> Option<Vec<f64>> {
    let total = sum(runs);
    let rate = total.rate?;
    Some(runs.iter().map(|run| (run.count as f64 - rate * run.n as f64) / total.n as f64).collect())
}

/// Returns the margin of a difference, from each seed's contribution to the errors of its two sides. The
/// contributions of a shared seed cancel as far as its two runs agree. With equal numbers of seeds and trials,
/// the result is the margin of Student's paired interval.
fn paired_margin(baseline: &[f64], other: &[f64], alpha: f64) -> f64 {
    let shared = baseline.len().min(other.len());
    let Some(t) = t_critical_value(alpha, shared.saturating_sub(1)) else { return f64::INFINITY };
    let errors = (0..baseline.len().max(other.len()))
        .map(|index| other.get(index).unwrap_or(&0.0) - baseline.get(index).unwrap_or(&0.0));
    let squares: f64 = errors.map(|error| error * error).sum();
    t * libm::sqrt(squares * shared as f64 / (shared - 1) as f64)
}

/// Pools the rates of several runs with one seed each. A single run gives the interval from 0 to 1.
///
/// The trials within a run are correlated, so the 95 % confidence interval starts from Student's interval with
/// each run as one sample. Random faults make a few runs much worse than the others, and that interval alone
/// then ends too early. The interval therefore also covers Wilson's interval for the effective number of trials
/// (Kott and Carr, 1997), and is extended towards the longer tail by the first term of the Edgeworth expansion
/// (Hall, "The Bootstrap and Edgeworth Expansion", 1992). It is never narrower than for independent trials.
#[must_use]
pub fn pool_over_seeds(runs: &[Rate]) -> Rate {
    pool_with_looks(runs, 1)
}

/// Like [`pool_over_seeds`], for a measurement that may stop at any of several `looks` at its results. The looks share
/// the error rate of 5 % equally (Bonferroni's correction).
#[must_use]
pub fn pool_with_looks(runs: &[Rate], looks: u8) -> Rate {
    let alpha = ALPHA / f64::from(looks.max(1));
    let [lowest, highest] = extremes(runs).map(|runs| pool_exact_rates(&runs, alpha));
    Rate { low: lowest.low, high: highest.high, ..sum(runs) }
}

/// Returns the runs with none and with all of their uncertain trials as hits.
fn extremes(runs: &[Rate]) -> [Vec<Rate>; 2] {
    [0, 1].map(|side| runs.iter().map(|run| run.proportion().extremes()[side].into()).collect())
}

fn pool_exact_rates(runs: &[Rate], alpha: f64) -> Rate {
    let pooled = sum(runs);
    let (Some(rate), Some(errors)) = (pooled.rate, rate_errors(runs)) else { return pooled };
    let (low, high) =
        score_interval(rate, pooled.n as f64, Normal::standard().inverse_cdf(1.0 - alpha / 2.0));
    let pooled = Rate { low: low.min(pooled.low), high: high.max(pooled.high), ..pooled };
    let sampled = runs.iter().filter(|run| run.n > 0).count();
    let Some(t) = t_critical_value(alpha, sampled - 1) else { return Rate { low: 0.0, high: 1.0, ..pooled } };
    let seeds = sampled as f64;
    let variance = errors.iter().map(|error| error * error).sum::<f64>() * seeds / (seeds - 1.0);
    if variance == 0.0 {
        return pooled;
    }
    let margin = t * libm::sqrt(variance);
    let (low, high) = score_interval(rate, rate * (1.0 - rate) / variance, t);
    let cubes: f64 = errors.iter().map(|error| error * error * error).sum();
    // Two errors are symmetric, so their cubes add up to zero.
    let third_moment = cubes * seeds * seeds / (seeds - 1.0) / (seeds - 2.0).max(1.0);
    let shift = third_moment / variance * (2.0 * t * t + 1.0) / 6.0;
    Rate {
        low: (low.min(rate - margin) + shift.min(0.0)).min(pooled.low).max(0.0),
        high: (high.max(rate + margin) + shift.max(0.0)).max(pooled.high).min(1.0),
        ..pooled
    }
}

fn sum(runs: &[Rate]) -> Rate {
    runs.iter().map(Rate::proportion).sum::<Proportion>().into()
}

/// Returns the arithmetic mean, or `None` without values.
#[must_use]
pub fn average(values: &[f64]) -> Option<f64> {
    (!values.is_empty()).then(|| values.iter().sum::<f64>() / values.len() as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_looks_use_the_normal_quantile_for_half_the_error_rate() {
        // Wilson's lower bound without a failure is n / (n + z²), and the 98.75 % quantile is 2.2414.
        let low = pool_with_looks(&[Rate::new(50, 50); 2], 2).low;
        assert!((low - 100.0 / (100.0 + 2.2414 * 2.2414)).abs() < 1e-6, "{low}");
    }

    #[test]
    fn seeds_that_agree_give_no_interval_of_zero_width() {
        // Newcombe (1998), table II, method 10: 56/70 - 48/80.
        let published = PairedDifference::of(&[Rate::new(24, 40); 2], &[Rate::new(28, 35); 2]).unwrap();
        assert_eq!(published.to_string(), "+20.00 (+5.24 to +33.39)");
        let none = [Rate::new(0, 1_000_000); 2];
        assert_eq!(PairedDifference::of(&none, &none).unwrap().to_string(), "+0.00 (-0.01 to +0.01)");
        assert_eq!(MeanEstimate::of(&[0.1; 3]).unwrap().margin, None);
    }

    #[test]
    fn one_seed_bounds_nothing() {
        let run = [Rate::new(50, 1000)];
        assert_eq!(pool_over_seeds(&run), Rate { low: 0.0, high: 1.0, ..run[0] });
        let difference = PairedDifference::of(&run, &[Rate::new(0, 1000)]).unwrap();
        assert_eq!((difference.low, difference.high), (-1.0, 1.0));
    }

    #[test]
    fn differences_are_paired_by_seed() {
        let rates = |stale: [u64; 4]| stale.map(|stale| Rate::new(stale, 100));
        let baseline = rates([5, 20, 50, 80]);
        assert!(PairedDifference::of(&baseline, &rates([15, 30, 60, 90])).unwrap().low > 0.0);
        assert!(PairedDifference::of(&baseline, &rates([90, 60, 30, 15])).unwrap().low < 0.0);
        let unshared = [rates([15, 30, 60, 90]); 2].concat();
        assert!(PairedDifference::of(&baseline, &unshared).unwrap().low < 0.0, "only shared seeds cancel");
    }
}
