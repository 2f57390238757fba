//! Which of some records is asked for: the choosers of YCSB, and Zipf's law itself. It answers with places; what records are
//! called, and which of them are there, it is told.
//!
//! What is YCSB's does as YCSB's code does (seen at d9faaac), oddities included: loads of the same name are there to be
//! compared.

use rand::RngExt as _;
use rand::rngs::StdRng;
use std::sync::Arc;

/// How records are chosen.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum KeyDistribution {
    /// All alike.
    Uniform,
    /// YCSB's: Zipf's law over ten thousand million ranks, each of which falls on one of the records by a hash. So even the
    /// most popular of a thousand has no more than 3.9 %, and the same ones are popular in every run.
    Zipfian,
    /// Zipf's law over the records themselves: the `i`-th most popular has a chance proportional to `i^-theta`, by which the
    /// most popular of a thousand has 12.9 % at 0.99.
    Zipf {
        /// The skew, from 0 (uniform) up; 0.99 is customary.
        theta: f64,
        /// Decides which record is how popular.
        seed: u64,
    },
    /// YCSB's: about by Zipf's law, the record inserted last being the most popular, the one before it the second and so on.
    Latest,
    /// The first records, 20 % of all and at least one, share 80 % of the draws alike; the others the rest.
    Hotspot,
    /// Counted back from the latest, record `i` has a chance proportional to `exp(-i g)`, where `g` is such that 95 % of an
    /// endless such sequence lie in the first 6/7 of the records there were at first.
    Exponential,
    /// One after the other, round and round.
    Sequential,
}

/// The skew of YCSB's `zipfian` and `latest`.
const THETA: f64 = 0.99;
/// YCSB's `zipfian` has a rank more than this number, which is its own.
const RANKS: u64 = 10_000_000_000;
/// The sum of `i^-0.99` over that many ranks, as YCSB has it.
const ZETA: f64 = 26.469_028_201_783_02;
/// One in so many records is hot.
const HOT_KEYS: usize = 5;
/// The share of draws that the hot records get.
const HOT_DRAWS: f64 = 0.8;
/// YCSB's `exponential.percentile` and `exponential.frac`.
const EXPONENTIAL: (f64, f64) = (0.95, 0.857_142_857_1);

/// Chooses among records as a [`KeyDistribution`] says.
#[derive(Debug, Clone)]
pub(super) enum KeySampler {
    Uniform {
        initial_count: usize,
    },
    Zipfian {
        ranks: ZipfRanks,
        modulus: u64,
    },
    /// The sum of the weights of each record and those before it.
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
    /// Chooses among `initial_count` records, at least one, to which others may come.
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

    /// Says how many records are likely to be inserted. `Zipfian` leaves room for twice as many: so which ones are popular
    /// does not change as they come.
    pub(super) fn expect_inserts(&mut self, inserts: u64) {
        if let Self::Zipfian { modulus, .. } = self {
            *modulus += 2 * inserts;
        }
    }

    /// The place of one of the first `count` records: all that there were at first, and those inserted since.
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
                // Rounding may leave the last sum a sliver below the total.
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
                // What would lie before the first record is never drawn.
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

/// Draws ranks nearly by Zipf's law without a table (Gray et al., "Quickly Generating Billion-Record Synthetic Databases",
/// SIGMOD 1994): the first two have their exact shares, the third one too much.
#[derive(Debug, Clone)]
pub(super) struct ZipfRanks {
    count: u64,
    /// The sum of `i^-0.99` over all ranks.
    zeta: f64,
    /// How many there were at first.
    initial_count: u64,
    /// Such that the ranks from the third on begin where the first two end. It is YCSB's, which computes it with the number
    /// there was at first: with k times as many ranks, those from the third to the 2k-th are never drawn.
    eta: f64,
}

/// The weights of the first two ranks.
const ZETA_2: f64 = 1.503_477_775_028_359_4;

impl ZipfRanks {
    fn new(count: u64, zeta: f64) -> Self {
        let mut ranks = Self { count, zeta, initial_count: count, eta: 0.0 };
        ranks.update_eta();
        ranks
    }

    /// As many ranks as there are records before the last one: YCSB's `latest` never asks for the very first.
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

/// YCSB's hash of a rank: FNV-1a with 64 bits, without its sign.
fn hash(rank: u64) -> u64 {
    const BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0100_0000_01b3;
    let hash =
        rank.to_le_bytes().iter().fold(BASIS, |hash, &byte| (hash ^ u64::from(byte)).wrapping_mul(PRIME));
    hash.cast_signed().unsigned_abs()
}
