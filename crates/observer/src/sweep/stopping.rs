//! The sequential stopping rule, which adds seeds until a rate is known to a given precision.
//!
//! The rule is the fixed-width procedure of Chow and Robbins, "On the Asymptotic Theory of Fixed-Width
//! Sequential Confidence Intervals for the Mean", 1965, applied in batches. The reads of one run are correlated,
//! so each seed is one sample. Stopping at the first narrow interval would favor samples whose variance is low
//! by chance. Three measures counter that bias:
//!
//! - The first batch has at least [`SamplingPlan::MIN_SEEDS`] seeds.
//! - The variance is inflated by a factor that falls from 6 towards 1 as seeds are added.
//! - The reported interval has the requested width, even if the data suggests a narrower one.
//!
//! The margin is never below that of Wilson's interval, so a count of zero also needs enough reads.

use chinwag_history::statistics::{Rate, pool_over_seeds};

use crate::spec::SamplingPlan;

/// The number of seeds at which the variance is doubled. Crashes cause rare bursts of stale reads, which a small
/// sample often misses. The value was chosen with `benches/calibration/precision.sh`: at 20, coverage fell as low as 88 %.
const INFLATION_SEEDS: f64 = 100.0;

/// The seeds that a configuration needs next.
#[derive(Debug, Clone, PartialEq)]
pub struct SeedBatch {
    /// The seeds, which may be simulated in any order. There is at least one.
    pub seeds: Vec<u64>,
    /// A forecast of the configuration's final number of seeds. `None` before the first results.
    pub expected_total: Option<f64>,
}

impl SamplingPlan {
    /// The minimum number of seeds if there is a precision.
    pub const MIN_SEEDS: u64 = 20;

    /// Returns the next seeds to simulate, or `None` if the configuration is finished. `runs` has the rate of
    /// each seed of all earlier batches. The batches depend on nothing else, so results are reproducible.
    #[must_use]
    pub fn next_batch(&self, runs: &[Rate]) -> Option<SeedBatch> {
        let done = runs.len() as u64;
        let (total, expected_total) = match self.precision {
            None => (self.seeds.count(), None),
            Some(_) if runs.is_empty() => (self.seeds.count().max(Self::MIN_SEEDS), None),
            Some(precision) => {
                let excess = inflated_margin(runs).filter(|&margin| margin > precision.fraction())?
                    / precision.fraction();
                let total = self.max_seeds.min(done + done.div_ceil(4));
                let expected = (done as f64 * excess * excess).clamp(total as f64, self.max_seeds as f64);
                (total, Some(expected))
            }
        };
        let seeds = (done..total).map(|offset| self.seeds.first().wrapping_add(offset)).collect();
        (done < total).then_some(SeedBatch { seeds, expected_total })
    }

    /// Returns whether `runs` determine the rate as precisely as requested, or `None` without a precision.
    #[must_use]
    pub fn is_precise(&self, runs: &[Rate]) -> Option<bool> {
        let precision = self.precision?;
        Some(inflated_margin(runs).is_some_and(|margin| margin <= precision.fraction()))
    }

    /// Returns the pooled rate of `runs`, with a 95 % confidence interval that allows for the stopping rule.
    #[must_use]
    pub fn estimate(&self, runs: &[Rate]) -> Rate {
        let pooled = pool_over_seeds(runs);
        let (Some(precision), Some(rate), Some(margin)) =
            (self.precision, pooled.rate, inflated_margin(runs))
        else {
            return pooled;
        };
        let margin = margin.max(precision.fraction());
        Rate { low: (rate - margin).max(0.0), high: (rate + margin).min(1.0), ..pooled }
    }
}

/// Returns the longer side of the pooled rate's interval after inflating the variance, or `None` without trials.
fn inflated_margin(runs: &[Rate]) -> Option<f64> {
    let Rate { rate, low, high, .. } = pool_over_seeds(runs);
    let inflation = 1.0 + INFLATION_SEEDS / runs.len() as f64;
    Some(f64::max(rate? - low, high - rate?) * libm::sqrt(inflation))
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    fn plan(precision: &str) -> SamplingPlan {
        SamplingPlan { precision: Some(precision.parse().unwrap()), ..SamplingPlan::default() }
    }

    fn sample(plan: &SamplingPlan, mut run: impl FnMut(u64) -> Rate) -> Vec<Rate> {
        let mut runs = Vec::new();
        while let Some(batch) = plan.next_batch(&runs) {
            runs.extend(batch.seeds.into_iter().map(&mut run));
        }
        runs
    }

    /// Each population lists equally likely numbers of stale reads in a run of 200 reads. Their variances are 4
    /// to 10 times those of independent reads.
    #[test]
    fn intervals_cover_the_true_rate_of_overdispersed_runs() {
        let populations = [
            [0, 0, 0, 0, 0, 0, 0, 0, 0, 6],
            [0, 0, 0, 0, 0, 1, 1, 1, 8, 12],
            [0, 1, 3, 4, 6, 8, 10, 14, 19, 30],
        ];
        let plan = plan("0.5%");
        let mut rng = StdRng::seed_from_u64(1);
        for population in populations {
            let truth = population.iter().sum::<u64>() as f64 / 2000.0;
            let covered = (0..1000).filter(|_| {
                let runs = sample(&plan, |_| Rate::new(population[rng.random_range(0..10)], 200));
                assert_eq!(plan.is_precise(&runs), Some(true));
                let estimate = plan.estimate(&runs);
                (estimate.low..=estimate.high).contains(&truth)
            });
            let covered = covered.count();
            assert!(covered >= 920, "{covered} of 1000 for {population:?}");
        }
    }

    #[test]
    fn zero_count_needs_enough_reads() {
        assert_eq!(sample(&plan("0.5%"), |_| Rate::new(0, 200)).len(), 20);
        let estimate = plan("0.5%").estimate(&sample(&plan("0.5%"), |_| Rate::new(0, 5)));
        assert_eq!((estimate.low, estimate.high), (0.0, 0.005));
        assert!((765..1100).contains(&estimate.n), "{estimate:?}");
    }

    #[test]
    fn precision_is_not_reached_at_the_limit_or_without_reads() {
        let plan = SamplingPlan { max_seeds: 30, ..plan("0.5%") };
        let runs = sample(&plan, |seed| Rate::new(seed % 2 * 100, 200));
        assert_eq!((runs.len(), plan.is_precise(&runs)), (30, Some(false)));
        assert!(plan.estimate(&runs).high > 0.3);
        let runs = sample(&plan, |_| Rate::new(0, 0));
        assert_eq!((runs.len(), plan.is_precise(&runs)), (20, Some(false)));
    }
}
