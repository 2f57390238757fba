//! Rates with an interval that knows how reads resemble each other: those of one key and one stretch of time are kept
//! together, and whole blocks are drawn anew (a block bootstrap). Pure arithmetic from a seed that is handed in.

use super::Rate;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};

/// Keys are put into this many groups.
const KEY_GROUPS: usize = 50;

/// The run is cut into this many equal stretches.
const TIME_INTERVALS: usize = 20;

/// How often all blocks are drawn anew.
const RESAMPLES: usize = 400;

/// With fewer blocks than this that hold any trial, drawing them anew says nothing.
const BLOCKS_MIN: usize = 10;

/// A rate with both intervals.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RateEstimate {
    /// The rate, with the interval of independent trials.
    #[serde(flatten)]
    pub rate: Rate,
    /// The interval of dependent ones; none if nothing happened, everything did, or there are fewer than 10 blocks.
    pub blocks: Option<BootstrapInterval>,
}

impl RateEstimate {
    /// The rate with one interval: from the lower of the two lower ends to the higher of the two upper ones.
    #[must_use]
    pub fn widest(&self) -> Rate {
        let Some(blocks) = self.blocks else { return self.rate };
        Rate { low: blocks.low.min(self.rate.low), high: blocks.high.max(self.rate.high), ..self.rate }
    }
}

/// What drawing blocks anew says of a rate.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct BootstrapInterval {
    /// 2.5 % of the draws have a lower rate.
    pub low: f64,
    /// 2.5 % of the draws have a higher one.
    pub high: f64,
    /// How many times the variance of independent trials the draws vary: so many reads count as one.
    pub design_effect: f64,
}

/// Trials by block.
#[derive(Debug, Clone)]
pub struct BlockedTrials {
    blocks: Vec<(u64, u64)>,
}

/// Where a trial belongs.
#[derive(Debug, Clone, Copy)]
pub struct BootstrapBlock(usize);

impl BootstrapBlock {
    /// By the number of its key and its time in a run of this length.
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
    /// Counts a trial.
    pub fn add(&mut self, block: BootstrapBlock, hit: bool) {
        let (hits, n) = &mut self.blocks[block.0];
        *hits += u64::from(hit);
        *n += 1;
    }

    /// The rate of hits.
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
        RateEstimate { rate, blocks: Some(blocks) }
    }
}

#[cfg(test)]
mod tests {
    use super::{BlockedTrials, BootstrapBlock};
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    const RUN: u64 = 1000;

    /// Ten reads of each key and stretch, alike or not.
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
        let (independent, correlated) = (effect(false), effect(true));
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
