//! The 95 % confidence interval of the time at which a t-visibility curve reaches a target.
//!
//! A *point* is the reads with one value of `t`, and a *crossing* is the index of the first point at which the
//! curve meets the target. The interval spans the crossings that at least one of two tests accepts:
//!
//! - The likelihood ratio test for independent reads (Banerjee and Wellner, "Confidence Intervals for Current
//!   Status Data", 2005).
//! - Student's test over batches, which allows for reads that share a write or a fault.

use super::{BATCHES, PackedRead, fresh_count};
use crate::statistics::t_critical_value;

/// The 95th percentile of χ² with one degree of freedom, which applies if `t` has few distinct values. The
/// percentile for a continuous `t` is 2.29, so the test is then conservative.
const DEVIANCE_MAX: f64 = 3.841;

/// Returns the first and the last crossing of the interval around the crossing `fitted`.
pub(super) fn plausible_crossings(points: &[&[PackedRead]], fitted: usize, target: f64) -> (usize, usize) {
    let counts = points.iter().map(|point| (fresh_count(point) as f64, point.len() as f64));
    let before = log_likelihood_ratios(counts.clone(), target);
    let after =
        log_likelihood_ratios(counts.rev().map(|(fresh, reads)| (reads - fresh, reads)), 1.0 - target);
    let log_ratio = |crossing: usize| before[crossing] + after[points.len() - crossing];
    let is_likely = |crossing: &usize| 2.0 * (log_ratio(fitted) - log_ratio(*crossing)) <= DEVIANCE_MAX;
    let first = (0..fitted).find(is_likely).unwrap_or(fitted);
    let last = (fitted..=points.len()).rfind(is_likely).unwrap_or(fitted);

    let mut has_reads = [false; BATCHES];
    points.iter().copied().flatten().for_each(|read| has_reads[read.batch()] = true);
    let batches = has_reads.into_iter().filter(|&has_reads| has_reads).count();
    let (earlier, later) = points.split_at(fitted);
    (
        first.min(fitted - longest_prefix_near_target(earlier.iter().copied().rev(), batches, target)),
        last.max(fitted + longest_prefix_near_target(later.iter().copied(), batches, target)),
    )
}

/// For each prefix of the `(hits, trials)` in `counts`, starting with the empty prefix, returns the log-likelihood
/// of the best non-decreasing probability that never exceeds `limit`, minus that of the constant `limit`.
fn log_likelihood_ratios(counts: impl Iterator<Item = (f64, f64)>, limit: f64) -> Vec<f64> {
    struct Pool {
        hits: f64,
        trials: f64,
        /// The sum over this pool and all earlier pools.
        log_ratio: f64,
    }
    let term =
        |count: f64, expected: f64| if count > 0.0 { count * libm::log(count / expected) } else { 0.0 };
    let mut pools: Vec<Pool> = Vec::new();
    let mut log_ratios = vec![0.0];
    for (mut hits, mut trials) in counts {
        while let Some(last) = pools.pop_if(|last| last.hits * trials >= hits * last.trials) {
            hits += last.hits;
            trials += last.trials;
        }
        let mut log_ratio = pools.last().map_or(0.0, |pool| pool.log_ratio);
        if hits < limit * trials {
            log_ratio += term(hits, limit * trials) + term(trials - hits, (1.0 - limit) * trials);
        }
        pools.push(Pool { hits, trials, log_ratio });
        log_ratios.push(log_ratio);
    }
    log_ratios
}

/// Returns the length of the longest prefix of `points` whose rate of fresh reads does not differ significantly
/// from `target`, given the variation between the `batches` that have reads.
fn longest_prefix_near_target<'a>(
    points: impl Iterator<Item = &'a [PackedRead]>,
    batches: usize,
    target: f64,
) -> usize {
    let Some(critical_value) = t_critical_value(0.05, batches.saturating_sub(1)) else { return 0 };
    let factor = critical_value * critical_value * batches as f64 / (batches - 1) as f64;
    let square = |value: f64| value * value;
    let mut by_batch = [(0.0, 0.0); BATCHES];
    let mut total = (0.0, 0.0);
    let mut longest = 0;
    for (length, point) in (1..).zip(points) {
        for read in point {
            for (fresh, reads) in [&mut by_batch[read.batch()], &mut total] {
                *fresh += f64::from(read.is_fresh());
                *reads += 1.0;
            }
        }
        let (fresh, reads) = total;
        let rate = fresh / reads;
        let residuals: f64 = by_batch.iter().map(|(fresh, reads)| square(fresh - rate * reads)).sum();
        if square(fresh - target * reads) <= factor * residuals {
            longest = length;
        }
    }
    longest
}
