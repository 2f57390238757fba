//! Seeded random streams. A stream is a function of its seed and labels, and a test pins its values, so that
//! a recorded seed reproduces the same faults after a dependency upgrade.

use std::f64::consts::TAU;

use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};
use rand_xoshiro::{SplitMix64, Xoshiro256PlusPlus};

/// A stream from xoshiro256++ (Blackman and Vigna, "Scrambled Linear Pseudorandom Number Generators", 2019).
#[derive(Clone, Debug)]
pub(crate) struct RandomStream(Xoshiro256PlusPlus);

impl RandomStream {
    /// Creates the stream for `seed` and `labels`. Streams with different labels are independent.
    pub(crate) fn new(seed: u64, labels: &[&str]) -> Self {
        let mut state = splitmix(seed);
        for label in labels {
            state = splitmix(state ^ fnv1a(label));
        }
        Self(Xoshiro256PlusPlus::seed_from_u64(state))
    }

    /// Returns a uniform value in `[0, 1)`.
    pub(crate) fn unit(&mut self) -> f64 {
        const STEPS: f64 = (1u64 << 53) as f64;
        (self.0.next_u64() >> 11) as f64 / STEPS
    }
}

/// Maps a uniform value in `[0, 1)` to an integer below `n`. Returns 0 if `n` is 0.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a product below n, which is a u64"
)]
pub(crate) fn below(n: u64, unit: f64) -> u64 {
    // Rounding may reach n itself when n is large.
    ((n as f64 * unit) as u64).min(n.saturating_sub(1))
}

/// Maps two uniform values to a standard normal value (the Box-Muller transform).
///
/// `libm` gives the same bits on every platform, whereas `f64::ln` and `f64::cos` use the platform's math
/// library.
pub(crate) fn standard_normal(u1: f64, u2: f64) -> f64 {
    libm::sqrt(-2.0 * libm::log(1.0 - u1)) * libm::cos(TAU * u2)
}

fn splitmix(state: u64) -> u64 {
    SplitMix64::seed_from_u64(state).next_u64()
}

fn fnv1a(text: &str) -> u64 {
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_generator_is_xoshiro256_plus_plus() {
        // The expected values come from the authors' C implementation, started from the state 1, 2, 3, 4.
        let mut state = [0; 32];
        [state[0], state[8], state[16], state[24]] = [1, 2, 3, 4];
        let mut stream = RandomStream(Xoshiro256PlusPlus::from_seed(state));
        let drawn: [u64; 4] = std::array::from_fn(|_| stream.0.next_u64());
        assert_eq!(drawn, [41_943_041, 58_720_359, 3_588_806_011_781_223, 3_591_011_842_654_386]);
    }

    #[test]
    fn a_seed_and_labels_give_the_same_values_as_in_version_0_1() {
        let mut stream = RandomStream::new(7, &["a", "b"]);
        let drawn: [u64; 3] = std::array::from_fn(|_| stream.0.next_u64());
        assert_eq!(drawn, [473_737_175_027_723_301, 4_597_915_892_203_141_817, 14_589_243_959_738_883_760]);
    }

    #[test]
    fn labels_and_their_order_give_different_streams() {
        let first = |seed, labels: &[&str]| RandomStream::new(seed, labels).0.next_u64();
        assert_eq!(first(1, &["a", "b"]), first(1, &["a", "b"]));
        assert_ne!(first(1, &["a", "b"]), first(1, &["b", "a"]));
        assert_ne!(first(1, &["a", "b"]), first(1, &["ab"]));
        assert_ne!(first(1, &["a", "b"]), first(2, &["a", "b"]));
    }

    #[test]
    fn normal_values_have_mean_zero_and_variance_one() {
        let mut stream = RandomStream::new(7, &["normal"]);
        let n = 20_000;
        let values: Vec<f64> = (0..n).map(|_| standard_normal(stream.unit(), stream.unit())).collect();
        let mean = values.iter().sum::<f64>() / f64::from(n);
        let variance = values.iter().map(|v| (v - mean).powi(2)).sum::<f64>() / f64::from(n);
        assert!(mean.abs() < 0.03, "{mean}");
        assert!((variance - 1.0).abs() < 0.05, "{variance}");
    }
}
