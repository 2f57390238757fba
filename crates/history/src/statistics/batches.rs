//! Confidence intervals for correlated observations, by the method of batch means.
//!
//! A run is divided into consecutive batches. The variance is estimated from the differences between
//! neighboring batches (von Neumann et al., "The Mean Square Successive Difference", 1941). A burst therefore
//! counts as about one observation, while a long scripted fault, which every repetition of the run shares,
//! adds little uncertainty.

use super::interval::t_critical_value;

/// The number of batches.
const BATCHES: usize = 20;

/// The degrees of freedom of the variance estimate: about two thirds of the number of differences.
const DEGREES_OF_FREEDOM: usize = 12;

/// Returns the two-sided critical value of Student's t-distribution for a variance from
/// [`batch_design_effect`]. `alpha` is the probability, between 0 and 1, that the interval misses. For any
/// other `alpha`, the result is infinite.
#[must_use]
pub fn batch_critical_value(alpha: f64) -> f64 {
    t_critical_value(alpha, DEGREES_OF_FREEDOM).unwrap_or(f64::INFINITY)
}

/// Returns the design effect of a proportion: the number of trials, at least 1, that carry the information of
/// one independent trial.
///
/// `counts` holds the hits and trials of consecutive parts of a run. Returns `None` if one of the 20 batches
/// has no trials.
pub fn batch_design_effect(counts: impl ExactSizeIterator<Item = (u64, u64)>) -> Option<f64> {
    Some(variance_ratio(successive_differences(counts)?.into_iter()))
}

/// Returns the [design effect](batch_design_effect) of the difference between two proportions, from the counts
/// of two runs over the same periods. Changes that both runs share cancel out.
#[must_use]
pub fn paired_design_effect(counts: [&[(u64, u64)]; 2]) -> Option<f64> {
    let [first, second] = counts.map(|counts| successive_differences(counts.iter().copied()));
    let pairs = first?.into_iter().zip(second?);
    Some(variance_ratio(pairs.map(|(first, second)| (second.0 - first.0, first.1 + second.1))))
}

/// Returns the changes of the proportion between batches, each with its variance for independent trials.
fn successive_differences(counts: impl ExactSizeIterator<Item = (u64, u64)>) -> Option<Vec<(f64, f64)>> {
    let parts = counts.len();
    let mut batches = [(0.0, 0.0); BATCHES];
    for (index, (hits, trials)) in counts.enumerate() {
        let batch = &mut batches[index * BATCHES / parts];
        *batch = (batch.0 + hits as f64, batch.1 + trials as f64);
    }
    let (hits, trials) = batches.iter().fold((0.0, 0.0), |sum, batch| (sum.0 + batch.0, sum.1 + batch.1));
    let variance = hits / trials * (1.0 - hits / trials);
    let differences = batches.array_windows().map(|[earlier, later]| {
        (later.0 / later.1 - earlier.0 / earlier.1, variance / earlier.1 + variance / later.1)
    });
    batches.iter().all(|batch| batch.1 > 0.0).then(|| differences.collect())
}

fn variance_ratio(differences: impl Iterator<Item = (f64, f64)>) -> f64 {
    let varying = differences.filter(|(_, variance)| *variance > 0.0);
    let squares = varying.map(|(difference, variance)| difference * difference / variance);
    (squares.sum::<f64>() / (BATCHES - 1) as f64).max(1.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn critical_values_match_the_published_table() {
        for (alpha, expected) in [(0.05, 2.179), (0.01, 3.055), (0.001, 4.318)] {
            assert!((batch_critical_value(alpha) - expected).abs() < 0.001, "{alpha}");
        }
    }

    #[test]
    fn a_burst_counts_as_about_one_observation() {
        let burst = (0..40).map(|part| (if part == 20 { 80 } else { 0 }, 100));
        assert!((80.0..90.0).contains(&batch_design_effect(burst).unwrap()));
        assert_eq!(batch_design_effect((0..50).map(|_| (2, 100))), Some(1.0));
        assert_eq!(batch_design_effect((0..19).map(|_| (2, 100))), None);
    }
}
