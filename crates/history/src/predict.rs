//! Staleness prediction with the WARS model of probabilistically bounded staleness (PBS), from Bailis et al.,
//! "Probabilistically Bounded Staleness for Practical Partial Quorums" (VLDB 2012). The model has four
//! one-way delays per replica, and a read uses its first R responses. It does not model read repair, hinted
//! handoff, anti-entropy or failures.
//!
//! A write reaches replica `i` after `W_i`, and its acknowledgement reaches the coordinator `A_i` later. A
//! read reaches the replica after `R_i`, and its response arrives `S_i` later. The write completes at `w`,
//! the W-th smallest `W_i + A_i`. A read sent `t` after that uses the R replicas with the smallest `R_i +
//! S_i`, and is stale if it reached each of them before the write did: `w + t + R_i < W_i`. The read is
//! therefore fresh from `t* = min(W_i − R_i − w)` on. The probability of a fresh read is the distribution
//! function of `t*`, so one Monte Carlo pass serves every `t`.
//!
//! The paper's coordinator is not a replica, whereas chinwag's usually is: see [`CoordinatorModel`].
//!
//! The delays come from a published fit ([`predict`]), or from the traces of a run ([`MeasuredDelays`]). In
//! the second case the prediction is compared with the measurements of the same run.

use std::fmt;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};

use crate::metrics::{bin_edges, millis};
use crate::statistics::supports_quantile;

mod compare;
mod fits;
mod measured_delays;
mod text;

pub use compare::{
    ComparisonSettings, FreshnessComparison, FreshnessPoint, LatencyComparison, PbsComparison, TimeBinning,
};
pub use fits::{DelayMixture, LatencyFit, MixtureComponent, ParseFitError};
pub use measured_delays::{ExcludedReads, MeasuredDelays, RealizedDelays};

/// The largest supported replication factor.
pub const N_MAX: usize = 15;

/// The probabilities of a fresh read whose times are reported.
const TARGET_PROBABILITIES: [f64; 3] = [0.9, 0.99, 0.999];

/// The nodes that coordinate the write and the read. A coordinator reaches its own replica without any delay,
/// unless the delays [include its processing](LatencyFit::includes_processing).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CoordinatorModel {
    /// One replica coordinates the write, and another replica the read, if there is another.
    OtherReplica,
    /// Each request is coordinated by a uniformly random replica.
    RandomReplica,
    /// The coordinators are not replicas, as in the paper.
    Separate,
}

/// Describes the model in a sentence.
impl fmt::Display for CoordinatorModel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::OtherReplica => "One replica coordinates the write, and another replica the read.",
            Self::RandomReplica => "A random replica coordinates each request.",
            Self::Separate => "The coordinators are not replicas, as in the PBS paper.",
        })
    }
}

/// The PBS prediction for one choice of R and W.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PbsPrediction {
    /// The number of responses that a read waits for.
    pub r: usize,
    /// The number of acknowledgements that a write waits for.
    pub w: usize,
    /// The probability that a read sent at the instant when a write completes returns that write.
    pub fresh_immediately: f64,
    /// The times at which the probability of a fresh read reaches 90, 99 and 99.9 %.
    pub fresh_after: Vec<FreshAfter>,
    /// The probability of a fresh read at 0 ms, and at five times per decade from 0.01 ms until every trial is fresh.
    pub curve: Vec<FreshAfter>,
    /// For k from 1 to 5, the probability that a read misses all of the last k writes if each stays on only W
    /// random replicas.
    pub misses_last: [f64; 5],
    /// The 99.9th percentile of the read latency, in milliseconds.
    pub read_p99_9_ms: f64,
    /// The 99.9th percentile of the write latency, in milliseconds.
    pub write_p99_9_ms: f64,
    /// The value of `t*` in each trial, sorted, in milliseconds.
    #[serde(skip)]
    fresh_from: Vec<f64>,
}

/// The time after a write at which reads are fresh with a given probability.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct FreshAfter {
    /// The probability of a fresh read.
    pub probability: f64,
    /// The time since the write completed, in milliseconds.
    pub t_ms: f64,
}

/// A parameter of a prediction is out of range.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PredictError {
    /// N is out of range.
    #[error("N is {0}, but must be from 1 to {N_MAX}")]
    Replicas(usize),
    /// R or W is out of range.
    #[error("{name} is {given}, but must be from 1 to N ({n})")]
    Quorum {
        /// The parameter: `R` or `W`.
        name: &'static str,
        /// The value given.
        given: usize,
        /// The replication factor.
        n: usize,
    },
    /// There are too few trials for the predicted percentiles.
    #[error("{0} trials are too few for a 99.9th percentile")]
    TooFewTrials(usize),
}

impl PredictError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        matches!(self, Self::TooFewTrials(_)).then(|| "use at least 4000 trials".to_owned())
    }
}

/// Predicts staleness and latency for each `(R, W)` pair in `choices`, with replication factor `n`. All pairs
/// use the same `trials` random samples from `fit`.
///
/// # Errors
/// Returns a [`PredictError`] for the first parameter that is out of range.
pub fn predict(
    fit: &LatencyFit,
    coordinator: CoordinatorModel,
    n: usize,
    choices: &[(usize, usize)],
    trials: usize,
    seed: u64,
) -> Result<Vec<PbsPrediction>, PredictError> {
    if !(1..=N_MAX).contains(&n) {
        return Err(PredictError::Replicas(n));
    }
    for (name, given) in choices.iter().flat_map(|&(r, w)| [("R", r), ("W", w)]) {
        if !(1..=n).contains(&given) {
            return Err(PredictError::Quorum { name, given, n });
        }
    }
    if !supports_quantile(trials as u64, 0.999) {
        return Err(PredictError::TooFewTrials(trials));
    }
    let mut rng = StdRng::seed_from_u64(seed);
    let mut samples: Vec<TrialResults> = choices.iter().map(|_| TrialResults::default()).collect();
    for _ in 0..trials {
        let trial = WarsTrial::draw(fit, coordinator, n, &mut rng);
        for (&(r, w), samples) in choices.iter().zip(&mut samples) {
            samples.add(&trial, r, w);
        }
    }
    let predicted = choices.iter().zip(samples);
    Ok(predicted.map(|(&(r, w), samples)| samples.prediction(n, r, w)).collect())
}

impl PbsPrediction {
    /// Returns the probability that a read sent `t_ms` milliseconds after a write completed returns that
    /// write.
    #[must_use]
    pub fn fresh_at(&self, t_ms: f64) -> f64 {
        self.fresh_from.partition_point(|&from| from <= t_ms) as f64 / self.fresh_from.len() as f64
    }
}

/// The delays of one write and one read for each replica, in milliseconds.
#[derive(Debug)]
struct WarsTrial {
    write: Vec<f64>,
    /// The arrival times of the acknowledgements at the coordinator, sorted.
    acknowledged: Vec<f64>,
    read: Vec<f64>,
    /// The arrival time and the replica of each read response, sorted by time.
    responses: Vec<(f64, usize)>,
}

impl WarsTrial {
    fn draw(fit: &LatencyFit, coordinator: CoordinatorModel, n: usize, rng: &mut StdRng) -> Self {
        // Each coordinator is this replica, or else is at the site of this replica.
        let writer_near = 0;
        let reader_near =
            if coordinator == CoordinatorModel::OtherReplica { n - 1 } else { rng.random_range(0..n) };
        let sample_delays = |delay: &DelayMixture, near: usize, rng: &mut StdRng| -> Vec<f64> {
            let sample = |replica| match coordinator {
                _ if replica != near => delay.draw(rng) + fit.remote_delay_ms.unwrap_or(0.0),
                CoordinatorModel::OtherReplica | CoordinatorModel::RandomReplica
                    if !fit.includes_processing =>
                {
                    0.0
                }
                _ => delay.draw(rng),
            };
            (0..n).map(sample).collect()
        };
        let write = sample_delays(&fit.write, writer_near, rng);
        let acknowledgement = sample_delays(&fit.other, writer_near, rng);
        let read = sample_delays(&fit.other, reader_near, rng);
        let response = sample_delays(&fit.other, reader_near, rng);
        let mut acknowledged: Vec<f64> = write.iter().zip(acknowledgement).map(|(w, a)| w + a).collect();
        acknowledged.sort_unstable_by(f64::total_cmp);
        let mut responses: Vec<(f64, usize)> =
            read.iter().zip(response).map(|(r, s)| r + s).zip(0..).collect();
        responses.sort_by(|one, other| one.0.total_cmp(&other.0));
        Self { write, acknowledged, read, responses }
    }
}

/// The results of all trials for one choice of R and W.
#[derive(Debug, Default)]
struct TrialResults {
    fresh_from: Vec<f64>,
    reads: Vec<f64>,
    writes: Vec<f64>,
}

impl TrialResults {
    fn add(&mut self, trial: &WarsTrial, r: usize, w: usize) {
        let done = trial.acknowledged[w - 1];
        let from = |&(_, replica): &(f64, usize)| trial.write[replica] - trial.read[replica] - done;
        self.fresh_from.push(trial.responses[..r].iter().map(from).fold(f64::INFINITY, f64::min));
        self.reads.push(trial.responses[r - 1].0);
        self.writes.push(done);
    }

    fn prediction(mut self, n: usize, r: usize, w: usize) -> PbsPrediction {
        for samples in [&mut self.fresh_from, &mut self.reads, &mut self.writes] {
            samples.sort_unstable_by(f64::total_cmp);
        }
        let p = disjoint_probability(n, r, w);
        let fresh_after = TARGET_PROBABILITIES.map(|probability| FreshAfter {
            probability,
            t_ms: quantile(&self.fresh_from, probability).max(0.0),
        });
        let mut prediction = PbsPrediction {
            r,
            w,
            fresh_immediately: 0.0,
            fresh_after: fresh_after.to_vec(),
            curve: Vec::new(),
            misses_last: [1, 2, 3, 4, 5].map(|k| libm::pow(p, f64::from(k))),
            read_p99_9_ms: quantile(&self.reads, 0.999),
            write_p99_9_ms: quantile(&self.writes, 0.999),
            fresh_from: self.fresh_from,
        };
        prediction.fresh_immediately = prediction.fresh_at(0.0);
        let beyond_edges = (1..=20).map(|doublings| 1e6 * f64::from(1 << doublings));
        for t_ms in bin_edges().into_iter().map(millis).chain(beyond_edges) {
            let probability = prediction.fresh_at(t_ms);
            prediction.curve.push(FreshAfter { probability, t_ms });
            if probability >= 1.0 {
                break;
            }
        }
        prediction
    }
}

/// Returns the nearest-rank quantile of sorted samples.
fn quantile(ascending: &[f64], fraction: f64) -> f64 {
    let rank = libm::ceil(ascending.len() as f64 * fraction);
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a rank among samples")]
    let rank = (rank as usize).clamp(1, ascending.len());
    ascending[rank - 1]
}

/// Returns the probability that R random replicas include none of the W replicas that a write reached.
fn disjoint_probability(n: usize, r: usize, w: usize) -> f64 {
    (0..r).map(|at| n.saturating_sub(w + at) as f64 / (n - at) as f64).product()
}
