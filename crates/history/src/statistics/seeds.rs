//! Confidence intervals over seeds. The requests of one run are correlated, so each seed counts as one sample,
//! and two configurations are compared seed by seed.

use super::interval::{IntervalEstimate, Rate, t_critical_value};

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

/// The difference between two rates that were measured with the same sequence of seeds, from -1 to 1.
///
/// The 95 % confidence interval covers both Student's interval of the differences per seed and the interval for
/// independent trials (Newcombe, 1998, method 10). The latter has a width even if all seeds agree.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct PairedDifference {
    /// The difference between the pooled rates.
    pub difference: f64,
    /// The lower bound of the interval.
    pub low: f64,
    /// The upper bound of the interval.
    pub high: f64,
}

impl PairedDifference {
    /// Computes `other` minus `baseline` from one rate per seed. Returns `None` if either has no trials.
    #[must_use]
    pub fn of(baseline: &[Rate], other: &[Rate]) -> Option<Self> {
        let estimate = |runs| {
            let total = sum(runs);
            Some(IntervalEstimate::new(total.rate?, (total.low, total.high)))
        };
        let IntervalEstimate { value: difference, low, high } = estimate(other)?.minus(estimate(baseline)?);
        let margin = paired_margin(baseline, other).unwrap_or(0.0);
        Some(Self {
            difference,
            low: low.min(difference - margin).max(-1.0),
            high: high.max(difference + margin).min(1.0),
        })
    }
}

/// Returns the margin of the difference between two pooled rates, from each seed's contribution to its error.
/// The contributions of a shared seed cancel as far as its two runs agree. With equal numbers of seeds and
/// trials, the result is the margin of Student's paired interval.
fn paired_margin(baseline: &[Rate], other: &[Rate]) -> Option<f64> {
    let mut contributions = vec![0.0; baseline.len().max(other.len())];
    for (runs, sign) in [(baseline, -1.0), (other, 1.0)] {
        let total = sum(runs);
        for (contribution, run) in contributions.iter_mut().zip(runs) {
            *contribution += sign * (run.count as f64 - total.rate? * run.n as f64) / total.n as f64;
        }
    }
    let squares: f64 = contributions.iter().map(|contribution| contribution * contribution).sum();
    let shared = baseline.len().min(other.len());
    let degrees_of_freedom = shared.checked_sub(1)?;
    Some(
        t_critical_value(ALPHA, degrees_of_freedom)?
            * libm::sqrt(squares * shared as f64 / degrees_of_freedom as f64),
    )
}

/// Pools the rates of several runs with one seed each. The trials within a run are correlated, so the 95 %
/// confidence interval is the wider of two: the interval for independent trials, and Student's interval with
/// each run as one sample.
#[must_use]
pub fn pool_over_seeds(runs: &[Rate]) -> Rate {
    let rate = sum(runs);
    let Some(share) = rate.rate else { return rate };
    let margin = margin(runs.iter().filter_map(|run| run.rate));
    Rate { low: rate.low.min(share - margin).max(0.0), high: rate.high.max(share + margin).min(1.0), ..rate }
}

fn sum(runs: &[Rate]) -> Rate {
    Rate::new(runs.iter().map(|run| run.count).sum(), runs.iter().map(|run| run.n).sum())
}

/// Returns the margin of the mean of `samples`, or 0 if the samples do not vary.
fn margin(samples: impl Iterator<Item = f64>) -> f64 {
    MeanEstimate::of(&samples.collect::<Vec<_>>()).and_then(|mean| mean.margin).unwrap_or(0.0)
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
    fn seeds_that_agree_give_no_interval_of_zero_width() {
        // Newcombe (1998), table II, method 10: 56/70 - 48/80.
        let published = PairedDifference::of(&[Rate::new(24, 40); 2], &[Rate::new(28, 35); 2]).unwrap();
        assert_eq!(published.to_string(), "+20.00 (+5.24 to +33.39)");
        let none = [Rate::new(0, 1_000_000); 2];
        assert_eq!(PairedDifference::of(&none, &none).unwrap().to_string(), "+0.00 (-0.01 to +0.01)");
        assert_eq!(MeanEstimate::of(&[0.1; 3]).unwrap().margin, None);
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
