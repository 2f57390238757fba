//! Confidence intervals for rates of correlated trials, by a block bootstrap. Reads of the same group of keys
//! in the same time interval form a block, and whole blocks are resampled. The result is deterministic for a
//! given seed.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{Proportion, Rate};

/// The number of groups into which keys are divided.
const KEY_GROUPS: usize = 50;

/// The number of equal time intervals into which a run is divided.
const TIME_INTERVALS: usize = 20;

/// The number of bootstrap resamples.
const RESAMPLES: usize = 400;

/// The minimum number of non-empty blocks for a meaningful bootstrap.
const BLOCKS_MIN: usize = 10;

/// Counts of trials and hits per bootstrap block.
#[derive(Debug, Clone)]
pub struct BlockedTrials {
    blocks: Vec<Proportion>,
}

/// The bootstrap block of a trial.
#[derive(Debug, Clone, Copy)]
pub struct BootstrapBlock(usize);

impl BootstrapBlock {
    /// Returns the block for a key number and a time, in a run of length `run_ns`. Both times are in
    /// nanoseconds.
    pub fn new(key: usize, time_ns: u64, run_ns: u64) -> Self {
        let interval = u128::from(time_ns) * TIME_INTERVALS as u128 / (u128::from(run_ns) + 1);
        let interval =
            usize::try_from(interval).map_or(TIME_INTERVALS - 1, |interval| interval.min(TIME_INTERVALS - 1));
        Self(key % KEY_GROUPS * TIME_INTERVALS + interval)
    }
}

impl Default for BlockedTrials {
    fn default() -> Self {
        Self { blocks: vec![Proportion::default(); KEY_GROUPS * TIME_INTERVALS] }
    }
}

impl BlockedTrials {
    /// Records one trial. `is_hit` is `None` if the trial's result is unknown.
    pub fn add(&mut self, block: BootstrapBlock, is_hit: Option<bool>) {
        self.blocks[block.0].record(is_hit);
    }

    /// Returns the rate of hits. Its interval covers both the bootstrap interval and the interval for independent
    /// trials. `seed` seeds the resampling.
    pub fn estimate(&self, seed: u64) -> Rate {
        let filled = Vec::from_iter(self.blocks.iter().copied().filter(|block| block.n > 0));
        let rate = Rate::from(filled.iter().copied().sum::<Proportion>());
        if filled.len() < BLOCKS_MIN || rate.count + rate.uncertain == 0 {
            return rate;
        }
        let mut rng = StdRng::seed_from_u64(seed);
        let mut lowest = Vec::new();
        let mut highest = Vec::new();
        for _ in 0..RESAMPLES {
            let drawn: Proportion =
                (0..filled.len()).map(|_| filled[rng.random_range(0..filled.len())]).sum();
            let [low, high] = drawn.extremes();
            lowest.extend(low.rate);
            highest.extend(high.rate);
        }
        lowest.sort_unstable_by(f64::total_cmp);
        highest.sort_unstable_by(f64::total_cmp);
        let tail = RESAMPLES / 40;
        Rate { low: rate.low.min(lowest[tail]), high: rate.high.max(highest[RESAMPLES - 1 - tail]), ..rate }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::{BlockedTrials, BootstrapBlock, Rate};

    const RUN: u64 = 1000;

    /// Returns the interval's width relative to Wilson's, for blocks of ten identical or independent reads.
    fn width(correlated: bool) -> f64 {
        let mut rng = StdRng::seed_from_u64(1);
        let mut trials = BlockedTrials::default();
        for key in 0..50 {
            for time_ns in (0..RUN).step_by(50) {
                let together = rng.random_bool(0.3);
                for _ in 0..10 {
                    let hit = if correlated { together } else { rng.random_bool(0.3) };
                    trials.add(BootstrapBlock::new(key, time_ns, RUN), Some(hit));
                }
            }
        }
        let estimate = trials.estimate(7);
        let independent = Rate::from(estimate.proportion());
        (estimate.high - estimate.low) / (independent.high - independent.low)
    }

    #[test]
    fn ten_identical_reads_widen_the_interval_by_the_root_of_ten() {
        let independent = width(false);
        let correlated = width(true);
        assert!((1.0..1.2).contains(&independent), "{independent}");
        assert!((2.8..3.55).contains(&correlated), "{correlated}");
    }

    #[test]
    fn zero_rate_has_no_bootstrap_interval() {
        let mut trials = BlockedTrials::default();
        for key in 0..40 {
            trials.add(BootstrapBlock::new(key, 3, RUN), Some(false));
        }
        let estimate = trials.estimate(1);
        assert_eq!(estimate, Rate::new(0, 40));
    }
}
