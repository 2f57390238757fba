//! Tests of the key distributions: chi-square tests with fixed seeds against an independent statement of each
//! definition, or comparisons with four million draws of YCSB's own code (at commit d9faaac).

use std::collections::BTreeMap;

use super::{KeyDistribution, WorkloadKeys};
use rand::SeedableRng as _;
use rand::rngs::StdRng;

const KEYS: usize = 100;
const DRAWS: usize = 200_000;

/// Returns how often each key was drawn, indexed by the number in its name.
fn drawn(mut keys: WorkloadKeys) -> Vec<f64> {
    let mut rng = StdRng::seed_from_u64(11);
    let mut counts: BTreeMap<usize, u32> = BTreeMap::new();
    for _ in 0..DRAWS {
        let key = keys.choose(&mut rng).trim_start_matches("key").parse().unwrap();
        *counts.entry(key).or_default() += 1;
    }
    let last = counts.last_key_value().unwrap().0 + 1;
    (0..last.max(KEYS)).map(|key| f64::from(counts.get(&key).copied().unwrap_or(0))).collect()
}

fn records(distribution: KeyDistribution) -> WorkloadKeys {
    WorkloadKeys::records("key", KEYS, distribution).unwrap()
}

/// Returns Pearson's chi-square statistic. The weights need not sum to 1.
fn chi_square(drawn: &[f64], weights: &[f64]) -> f64 {
    assert_eq!(drawn.len(), weights.len());
    let total: f64 = weights.iter().sum();
    let expected = weights.iter().map(|weight| DRAWS as f64 * weight / total);
    drawn
        .iter()
        .zip(expected)
        .map(|(drawn, expected)| (drawn - expected) * (drawn - expected) / expected)
        .sum()
}

/// The critical value at a significance level of 0.001, for 99 degrees of freedom.
const CRITICAL_VALUE: f64 = 148.2;

fn assert_fits(drawn: &[f64], weights: &[f64]) {
    let found = chi_square(drawn, weights);
    assert!(found < CRITICAL_VALUE, "{found}: {drawn:?}");
}

/// Returns the weights of Zipf's law: rank i of n, counted from 1, has the probability `(1 / i^theta) / sum(1
/// / j^theta)`.
fn zipf(theta: f64, n: usize) -> Vec<f64> {
    (1..=n).map(|i| (i as f64).powf(-theta)).collect()
}

#[test]
fn uniform_keys_are_equally_likely() {
    assert_fits(&drawn(records(KeyDistribution::Uniform)), &[1.0; KEYS]);
}

#[test]
fn zipf_keys_follow_zipfs_law_in_shuffled_order() {
    let by_key = drawn(records(KeyDistribution::Zipf { theta: 0.99, seed: 3 }));
    let mut by_rank = by_key.clone();
    by_rank.sort_by(|left, right| right.total_cmp(left));
    assert_fits(&by_rank, &zipf(0.99, KEYS));
    assert!(
        chi_square(&by_key, &zipf(0.99, KEYS)) > 1000.0 * CRITICAL_VALUE,
        "key 0 need not be the most popular"
    );
    // The test is sensitive enough to distinguish 0.99 from 0.97.
    assert!(chi_square(&by_rank, &zipf(0.97, KEYS)) > CRITICAL_VALUE);
}

/// Returns the percentage of draws that went to the keys with these numbers.
fn percent(drawn: &[f64], keys: &[usize]) -> f64 {
    keys.iter().map(|&key| drawn[key]).sum::<f64>() * 100.0 / DRAWS as f64
}

fn assert_near(found: f64, expected: f64, tolerance: f64) {
    assert!((found - expected).abs() < tolerance, "{found} is not {expected}");
}

#[test]
fn zipfian_hot_keys_match_ycsb() {
    let cases = [
        (100, [87, 35, 90, 38, 99, 50, 96, 77, 47, 25], [4.64, 20.2]),
        (256, [42, 3, 120, 81, 154, 115, 98, 59, 37, 76], [4.10, 16.0]),
        (1000, [144, 610, 213, 679, 10, 545, 942, 476, 436, 902], [3.87, 12.6]),
    ];
    for (count, top, [hottest, ten]) in cases {
        let drawn = drawn(WorkloadKeys::records("key", count, KeyDistribution::Zipfian).unwrap());
        assert_near(percent(&drawn, &top[..1]), hottest, 0.15);
        assert_near(percent(&drawn, &top), ten, 0.3);
    }
}

#[test]
fn latest_distribution_matches_ycsb_after_inserts() {
    let cases = [
        (0, [12.96, 6.51, 5.10, 3.63, 2.83, 2.31, 1.96]),
        (500, [12.25, 6.16, 0.0, 3.66, 2.85, 2.33, 1.99]),
        (2000, [11.22, 5.63, 0.0, 0.0, 0.0, 0.0, 1.99]),
    ];
    for (inserts, percentages) in cases {
        let mut keys = WorkloadKeys::records("key", 1000, KeyDistribution::Latest).unwrap();
        (0..inserts).for_each(|_| keys.grow());
        let drawn = drawn(keys);
        for (back, wanted) in percentages.into_iter().enumerate() {
            assert_near(percent(&drawn, &[999 + inserts - back]), wanted, 0.25);
        }
    }
}

#[test]
fn a_fifth_of_the_keys_is_hot() {
    let weights: Vec<f64> = (0..KEYS).map(|key| if key < 20 { 0.8 / 20.0 } else { 0.2 / 80.0 }).collect();
    assert_fits(&drawn(records(KeyDistribution::Hotspot)), &weights);
    let mut alone = WorkloadKeys::uniform(vec!["7".to_owned()]).unwrap();
    assert_eq!(alone.choose(&mut StdRng::seed_from_u64(1)), "7");
    let mut alone = WorkloadKeys::distributed(vec![vec!["7".to_owned()]], KeyDistribution::Hotspot).unwrap();
    assert_eq!(alone.choose(&mut StdRng::seed_from_u64(1)), "7");
}

/// YCSB draws the key `-ln(u) / gamma` places before the last, and draws again if there is no such key;
/// `gamma = -ln(0.05) / (n * 6/7)`.
#[test]
fn exponential_popularity_decays_from_the_last_key() {
    let gamma = -(0.05f64.ln()) / (KEYS as f64 * 0.857_142_857_1);
    let chance = |back: f64| (-gamma * back).exp() - (-gamma * (back + 1.0)).exp();
    let weights: Vec<f64> = (0..KEYS).rev().map(|back| chance(back as f64)).collect();
    assert_fits(&drawn(records(KeyDistribution::Exponential)), &weights);
}

#[test]
fn sequential_keys_are_round_robin() {
    let mut keys = WorkloadKeys::records("key", 3, KeyDistribution::Sequential).unwrap();
    let mut rng = StdRng::seed_from_u64(1);
    let taken: Vec<String> = (0..7).map(|_| keys.choose(&mut rng).to_owned()).collect();
    assert_eq!(taken, ["key0", "key1", "key2", "key0", "key1", "key2", "key0"]);
}
