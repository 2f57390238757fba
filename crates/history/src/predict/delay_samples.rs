//! Empirical delays between coordinators and remote replicas, used to predict for any choice of N, R and W.
//! Lost messages are ignored, because the model has no failures.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::{LatencyFit, PbsPrediction, PredictError, WarsTrial, quantile, simulate};
use crate::history::{Operation, ReplicaSpan};

/// The number of samples drawn from a published fit, for writes and for reads.
const FIT_SAMPLES: usize = 20_000;

/// Samples of the request delay and the response delay between a coordinator and a remote replica, in
/// milliseconds.
#[derive(Debug, Clone, Default)]
pub struct DelaySamples {
    writes: Vec<(f64, f64)>,
    reads: Vec<(f64, f64)>,
}

impl DelaySamples {
    /// Collects the delays from the spans of a history. A history has spans only if its nodes ran in one
    /// process.
    #[must_use]
    pub fn from_operations(operations: &[Operation]) -> Self {
        let mut samples = Self::default();
        for operation in operations {
            let coordinator = operation.coordinator();
            let others = operation.spans.iter().filter(|span| Some(&*span.replica) != coordinator);
            let delays = if operation.is_write() { &mut samples.writes } else { &mut samples.reads };
            delays.extend(others.filter_map(one_way_delays));
        }
        samples
    }

    /// Samples delays from a fit with the given random seed.
    #[must_use]
    pub fn from_fit(fit: &LatencyFit, seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut delays = |outbound: &super::DelayMixture| {
            (0..FIT_SAMPLES).map(|_| (outbound.draw(&mut rng), fit.other.draw(&mut rng))).collect::<Vec<_>>()
        };
        Self { writes: delays(&fit.write), reads: delays(&fit.other) }
    }

    /// Returns true if there are no write samples or no read samples, so that no prediction is possible.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty() || self.reads.is_empty()
    }

    /// Returns a quantile of all one-way delays, in milliseconds. `fraction` is from 0 to 1.
    #[must_use]
    pub fn quantile_ms(&self, fraction: f64) -> f64 {
        let delays = self.writes.iter().chain(&self.reads);
        let mut delays: Vec<f64> = delays.flat_map(|&(outbound, inbound)| [outbound, inbound]).collect();
        delays.sort_unstable_by(f64::total_cmp);
        quantile(&delays, fraction)
    }

    /// Predicts staleness and latency for each `(R, W)` pair in `choices`, with replication factor `n`, in a
    /// cluster of `node_count` nodes that receive requests uniformly.
    ///
    /// # Errors
    /// Returns a [`PredictError`] for the first parameter that is out of range.
    ///
    /// # Panics
    /// Panics if the samples are [empty](Self::is_empty).
    pub fn predict(
        &self,
        node_count: usize,
        n: usize,
        choices: &[(usize, usize)],
        trials: usize,
        seed: u64,
    ) -> Result<Vec<PbsPrediction>, PredictError> {
        simulate(n, choices, trials, seed, |rng| self.trial(node_count, n, rng))
    }

    /// Draws one trial. The first replica coordinates the write, and the read's coordinator may also be a
    /// replica.
    fn trial(&self, node_count: usize, n: usize, rng: &mut StdRng) -> WarsTrial {
        let reader = rng.random_range(0..node_count.max(n));
        let mut delays = |samples: &[(f64, f64)], coordinator_index: usize| -> (Vec<f64>, Vec<f64>) {
            let delay_pair =
                |replica| if replica == coordinator_index { Some(&(0.0, 0.0)) } else { samples.choose(rng) };
            (0..n).map(delay_pair).map(|pair| *pair.expect("there is at least one sample")).unzip()
        };
        let (write, acknowledgement) = delays(&self.writes, 0);
        let (read, response) = delays(&self.reads, reader);
        WarsTrial::new(write, acknowledgement, read, response)
    }
}

/// Returns the request delay and the response delay of a span, if the response arrived.
fn one_way_delays(span: &ReplicaSpan) -> Option<(f64, f64)> {
    let served = span.served?;
    let heard = span.response_received?;
    let millis = |from: u64, to: u64| crate::metrics::millis(to.saturating_sub(from));
    Some((millis(span.request_sent, served), millis(served, heard)))
}
