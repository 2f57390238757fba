//! Key distributions: YCSB's request distributions (Cooper et al., "Benchmarking Cloud Serving Systems with
//! YCSB", 2010), and an exact Zipf distribution. This module chooses record indices; the caller supplies the
//! record count and the names.
//!
//! The YCSB distributions reproduce YCSB's code (at commit d9faaac), including its quirks, so that workloads
//! of the same name are comparable.

use rand::RngExt as _;
use rand::rngs::StdRng;
use std::sync::Arc;

/// The probability distribution with which records are chosen.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum KeyDistribution {
    /// All records are equally likely.
    Uniform,
    /// YCSB's `zipfian`: Zipf's law over ten billion ranks, each of which is hashed to a record. The most
    /// popular of a thousand records therefore gets only 3.9 % of the draws, and the same records are popular
    /// in every run.
    Zipfian,
    /// Zipf's law over the records themselves: the `i`-th most popular has a probability proportional to
    /// `i^-theta`. With a skew of 0.99, the most popular of a thousand records gets 12.9 % of the draws.
    Zipf {
        /// The skew, at least 0 (uniform). 0.99 is customary.
        theta: f64,
        /// Seeds the assignment of ranks to records.
        seed: u64,
    },
    /// YCSB's `latest`: approximately Zipf's law by recency, so that the record inserted last is the most
    /// popular.
    Latest,
    /// The first 20 % of the records, and at least one, share 80 % of the draws uniformly. The others share
    /// the rest.
    Hotspot,
    /// The record `i` places before the latest has a probability proportional to `exp(-i g)`. `g` is chosen
    /// so that 95 % of the untruncated distribution lies within 6/7 of the initial record count.
    Exponential,
    /// The records in order, round-robin.
    Sequential,
}

/// The skew of YCSB's `zipfian` and `latest`.
const THETA: f64 = 0.99;
/// YCSB's constant for the number of ranks. Its `zipfian` actually uses one rank more.
const RANKS: u64 = 10_000_000_000;
/// The sum of `i^-0.99` over that many ranks, as precomputed in YCSB.
const ZETA: f64 = 26.469_028_201_783_02;
/// One record in this many is hot.
const HOT_KEYS: usize = 5;
/// The fraction of draws that go to the hot records.
const HOT_DRAWS: f64 = 0.8;
/// YCSB's `exponential.percentile` and `exponential.frac`.
const EXPONENTIAL: (f64, f64) = (0.95, 0.857_142_857_1);

/// The sampling state of a [`KeyDistribution`].
#[derive(Debug, Clone)]
pub(super) enum KeySampler {
    Uniform {
        initial_count: usize,
    },
    Zipfian {
        ranks: ZipfRanks,
        modulus: u64,
    },
    /// Holds the cumulative weights of the records.
    Zipf {
        sums: Arc<Vec<f64>>,
    },
    Latest {
        ranks: ZipfRanks,
    },
    Hotspot {
        initial_count: usize,
    },
    Exponential {
        gamma: f64,
    },
    Sequential {
        initial_count: usize,
        draws: usize,
    },
}

impl KeySampler {
    /// Creates a sampler for `initial_count` initial records, at least one. More may be inserted later.
    pub(super) fn new(distribution: KeyDistribution, initial_count: usize) -> Self {
        match distribution {
            KeyDistribution::Uniform => Self::Uniform { initial_count },
            KeyDistribution::Zipfian => {
                Self::Zipfian { ranks: ZipfRanks::new(RANKS + 1, ZETA), modulus: initial_count as u64 + 1 }
            }
            KeyDistribution::Zipf { theta, .. } => {
                let mut sum = 0.0;
                let sums = (0..initial_count).map(|rank| {
                    sum += libm::pow((rank + 1) as f64, -theta);
                    sum
                });
                Self::Zipf { sums: Arc::new(sums.collect()) }
            }
            KeyDistribution::Latest => Self::Latest { ranks: ZipfRanks::for_latest(initial_count) },
            KeyDistribution::Hotspot => Self::Hotspot { initial_count },
            KeyDistribution::Exponential => {
                let (percentile, within) = EXPONENTIAL;
                Self::Exponential { gamma: -libm::log(1.0 - percentile) / (initial_count as f64 * within) }
            }
            KeyDistribution::Sequential => Self::Sequential { initial_count, draws: 0 },
        }
    }

    /// Sets the expected number of inserts. `Zipfian` reserves indices for twice as many, so that inserts do
    /// not change which records are popular.
    pub(super) fn expect_inserts(&mut self, inserts: u64) {
        if let Self::Zipfian { modulus, .. } = self {
            *modulus += 2 * inserts;
        }
    }

    /// Returns the index of one of the `count` records that exist now, including the inserted ones.
    pub(super) fn choose(&mut self, count: usize, rng: &mut StdRng) -> usize {
        match self {
            Self::Uniform { initial_count } => rng.random_range(0..*initial_count),
            Self::Zipfian { ranks, modulus } => loop {
                let index = hash(ranks.draw(rng)) % *modulus;
                if let Some(index) = usize::try_from(index).ok().filter(|index| *index < count) {
                    return index;
                }
            },
            Self::Zipf { sums } => {
                let at = rng.random::<f64>() * sums.last().copied().unwrap_or(0.0);
                // Rounding errors may leave the last cumulative weight just below the total.
                sums.partition_point(|&sum| sum <= at).min(sums.len() - 1)
            }
            Self::Latest { ranks } => {
                ranks.grow(count);
                let back = usize::try_from(ranks.draw(rng)).unwrap_or(usize::MAX);
                (count - 1).saturating_sub(back)
            }
            Self::Hotspot { initial_count } => {
                let hot = (*initial_count / HOT_KEYS).max(1);
                let is_hot = rng.random::<f64>() < HOT_DRAWS || hot == *initial_count;
                if is_hot { rng.random_range(0..hot) } else { rng.random_range(hot..*initial_count) }
            }
            Self::Exponential { gamma } => {
                // Truncate the distribution, so that no draw lies before the first record.
                let all = libm::expm1(-*gamma * count as f64);
                let back = truncate(-libm::log1p(rng.random::<f64>() * all) / *gamma);
                (count - 1).saturating_sub(usize::try_from(back).unwrap_or(usize::MAX))
            }
            Self::Sequential { initial_count, draws } => {
                let index = *draws % *initial_count;
                *draws += 1;
                index
            }
        }
    }
}

/// Draws ranks from an approximate Zipf distribution without a table (Gray et al., "Quickly Generating
/// Billion-Record Synthetic Databases", SIGMOD 1994). The first two ranks have their exact probabilities, and
/// the third is drawn too often.
#[derive(Debug, Clone)]
pub(super) struct ZipfRanks {
    count: u64,
    /// The sum of `i^-0.99` over all ranks.
    zeta: f64,
    /// The initial number of ranks.
    initial_count: u64,
    /// Chosen so that the third and later ranks begin where the first two end. As in YCSB, it is computed
    /// from the initial count: with k times as many ranks, those from the third to the 2k-th are never drawn.
    eta: f64,
}

/// The sum of the weights of the first two ranks.
const ZETA_2: f64 = 1.503_477_775_028_359_4;

impl ZipfRanks {
    fn new(count: u64, zeta: f64) -> Self {
        let mut ranks = Self { count, zeta, initial_count: count, eta: 0.0 };
        ranks.update_eta();
        ranks
    }

    /// Creates one rank fewer than there are records, because YCSB's `latest` never chooses the very first
    /// record.
    fn for_latest(records: usize) -> Self {
        let mut ranks = Self::new(0, 0.0);
        ranks.grow(records);
        ranks.initial_count = ranks.count;
        ranks.update_eta();
        ranks
    }

    fn grow(&mut self, records: usize) {
        let count = records as u64 - 1;
        if count > self.count {
            self.zeta += (self.count..count).map(|rank| libm::pow((rank + 1) as f64, -THETA)).sum::<f64>();
            self.count = count;
            self.update_eta();
        }
    }

    fn update_eta(&mut self) {
        self.eta =
            (1.0 - libm::pow(2.0 / self.initial_count as f64, 1.0 - THETA)) / (1.0 - ZETA_2 / self.zeta);
    }

    fn draw(&self, rng: &mut StdRng) -> u64 {
        let draw: f64 = rng.random();
        let at = draw * self.zeta;
        if at < 1.0 {
            0
        } else if at < ZETA_2 {
            1
        } else {
            let share = libm::pow(self.eta * draw - self.eta + 1.0, 1.0 / (1.0 - THETA));
            truncate(self.count as f64 * share)
        }
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the whole part, and 0 of no number"
)]
fn truncate(number: f64) -> u64 {
    number as u64
}

/// YCSB's hash of a rank: the absolute value of the 64-bit FNV-1a hash.
fn hash(rank: u64) -> u64 {
    const BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0100_0000_01b3;
    let hash =
        rank.to_le_bytes().iter().fold(BASIS, |hash, &byte| (hash ^ u64::from(byte)).wrapping_mul(PRIME));
    hash.cast_signed().unsigned_abs()
}
