//! Confidence intervals for rates of correlated trials, by a block bootstrap. Reads of the same group of keys
//! in the same time interval form a block, and whole blocks are resampled. The result is deterministic for a
//! given seed.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};

use super::Rate;

/// The number of groups into which keys are divided.
const KEY_GROUPS: usize = 50;

/// The number of equal time intervals into which a run is divided.
const TIME_INTERVALS: usize = 20;

/// The number of bootstrap resamples.
const RESAMPLES: usize = 400;

/// The minimum number of non-empty blocks for a meaningful bootstrap.
const BLOCKS_MIN: usize = 10;

/// A rate with its Wilson interval and its bootstrap interval.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RateEstimate {
    /// The rate, with the interval that assumes independent trials.
    #[serde(flatten)]
    pub rate: Rate,
    /// The block bootstrap interval; `None` if it has no width, or if fewer than 10 blocks have trials.
    pub blocks: Option<BootstrapInterval>,
}

impl RateEstimate {
    /// Returns the rate with the smallest interval that contains both intervals.
    #[must_use]
    pub fn widest(&self) -> Rate {
        let Some(blocks) = self.blocks else { return self.rate };
        Rate { low: blocks.low.min(self.rate.low), high: blocks.high.max(self.rate.high), ..self.rate }
    }
}

/// A 95 % block bootstrap confidence interval of a rate.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct BootstrapInterval {
    /// The 2.5th percentile of the resampled rates.
    pub low: f64,
    /// The 97.5th percentile of the resampled rates.
    pub high: f64,
    /// The bootstrap variance divided by the variance of independent trials. This many reads carry the
    /// information of one independent read.
    pub design_effect: f64,
}

/// Counts of trials and hits per bootstrap block.
#[derive(Debug, Clone)]
pub struct BlockedTrials {
    blocks: Vec<(u64, u64)>,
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
        Self { blocks: vec![(0, 0); KEY_GROUPS * TIME_INTERVALS] }
    }
}

impl BlockedTrials {
    /// Records one trial.
    pub fn add(&mut self, block: BootstrapBlock, hit: bool) {
        let (hits, n) = &mut self.blocks[block.0];
        *hits += u64::from(hit);
        *n += 1;
    }

    /// Returns the rate of hits with its intervals. `seed` seeds the resampling.
    pub fn estimate(&self, seed: u64) -> RateEstimate {
        let filled: Vec<(u64, u64)> = self.blocks.iter().copied().filter(|(_, n)| *n > 0).collect();
        let sum = |blocks: &mut dyn Iterator<Item = (u64, u64)>| {
            blocks.fold((0, 0), |(hits, n), (more, of)| (hits + more, n + of))
        };
        let (hits, n) = sum(&mut filled.iter().copied());
        let rate = Rate::new(hits, n);
        if filled.len() < BLOCKS_MIN || hits == 0 || hits == n {
            return RateEstimate { rate, blocks: None };
        }
        let mut rng = StdRng::seed_from_u64(seed);
        let mut draws: Vec<f64> = (0..RESAMPLES)
            .map(|_| {
                let mut drawn = (0..filled.len()).map(|_| filled[rng.random_range(0..filled.len())]);
                let (hits, n) = sum(&mut drawn);
                hits as f64 / n as f64
            })
            .collect();
        draws.sort_unstable_by(f64::total_cmp);
        let mean = draws.iter().sum::<f64>() / RESAMPLES as f64;
        let variance =
            draws.iter().map(|draw| (draw - mean) * (draw - mean)).sum::<f64>() / (RESAMPLES - 1) as f64;
        let fraction = hits as f64 / n as f64;
        let independent = fraction * (1.0 - fraction) / n as f64;
        let blocks = BootstrapInterval {
            low: draws[RESAMPLES / 40],
            high: draws[RESAMPLES - 1 - RESAMPLES / 40],
            design_effect: variance / independent,
        };
        RateEstimate { rate, blocks: (blocks.low < blocks.high).then_some(blocks) }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::{BlockedTrials, BootstrapBlock};

    const RUN: u64 = 1000;

    /// Returns the design effect of ten reads per key and interval that are either identical or independent.
    fn effect(correlated: bool) -> f64 {
        let mut rng = StdRng::seed_from_u64(1);
        let mut trials = BlockedTrials::default();
        for key in 0..50 {
            for time_ns in (0..RUN).step_by(50) {
                let together = rng.random_bool(0.3);
                for _ in 0..10 {
                    let hit = if correlated { together } else { rng.random_bool(0.3) };
                    trials.add(BootstrapBlock::new(key, time_ns, RUN), hit);
                }
            }
        }
        let estimate = trials.estimate(7);
        let blocks = estimate.blocks.unwrap();
        let fraction = estimate.rate.rate.unwrap();
        assert!(blocks.low < fraction && fraction < blocks.high, "{estimate:?}");
        blocks.design_effect
    }

    #[test]
    fn ten_identical_reads_have_design_effect_of_ten() {
        let independent = effect(false);
        let correlated = effect(true);
        assert!((0.7..1.4).contains(&independent), "{independent}");
        assert!((8.0..12.5).contains(&correlated), "{correlated}");
    }

    #[test]
    fn zero_rate_has_no_bootstrap_interval() {
        let mut trials = BlockedTrials::default();
        for key in 0..40 {
            trials.add(BootstrapBlock::new(key, 3, RUN), false);
        }
        let estimate = trials.estimate(1);
        assert_eq!((estimate.rate.count, estimate.rate.n, estimate.blocks), (0, 40, None));
    }
}
