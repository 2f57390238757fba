//! Delays that were seen between a coordinator and other members, to predict for any choice of N, R and W. What was lost has
//! no delay, as the model has no failures.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::{LatencyFit, PbsPrediction, PredictError, WarsTrial, quantile, simulate};
use crate::history::{Operation, ReplicaSpan};

/// So many delays of a published fit are drawn.
const FIT_SAMPLES: usize = 20_000;

/// Ways from a coordinator to another member and back, in milliseconds.
#[derive(Debug, Clone, Default)]
pub struct DelaySamples {
    writes: Vec<(f64, f64)>,
    reads: Vec<(f64, f64)>,
}

impl DelaySamples {
    /// Those of a history. It has none unless its members were in one process.
    #[must_use]
    pub fn from_operations(operations: &[Operation]) -> Self {
        let mut samples = Self::default();
        for operation in operations {
            let coordinator = operation.coordinator();
            let others = operation.legs.iter().filter(|span| Some(&*span.replica) != coordinator);
            let delays = if operation.is_write() { &mut samples.writes } else { &mut samples.reads };
            delays.extend(others.filter_map(one_way_delays));
        }
        samples
    }

    /// Those of a published fit, drawn from a seed.
    #[must_use]
    pub fn from_fit(fit: &LatencyFit, seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut delays = |outbound: &super::DelayMixture| {
            (0..FIT_SAMPLES).map(|_| (outbound.draw(&mut rng), fit.other.draw(&mut rng))).collect::<Vec<_>>()
        };
        Self { writes: delays(&fit.write), reads: delays(&fit.other) }
    }

    /// Whether there is nothing to predict from.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty() || self.reads.is_empty()
    }

    /// One way of all, by the share that took no longer, in milliseconds.
    #[must_use]
    pub fn quantile_ms(&self, fraction: f64) -> f64 {
        let delays = self.writes.iter().chain(&self.reads);
        let mut delays: Vec<f64> = delays.flat_map(|&(outbound, inbound)| [outbound, inbound]).collect();
        delays.sort_unstable_by(f64::total_cmp);
        quantile(&delays, fraction)
    }

    /// Predicts for several choices of (R, W) in a cluster of so many `node_count`, each of which is asked alike.
    ///
    /// # Errors
    /// The first number that is out of range.
    ///
    /// # Panics
    /// If there is [nothing](Self::is_empty) to predict from.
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

    /// The first replica coordinates the write; the member that is asked to read may be a replica, too.
    fn trial(&self, node_count: usize, n: usize, rng: &mut StdRng) -> WarsTrial {
        let reader = rng.random_range(0..node_count.max(n));
        let mut delays = |samples: &[(f64, f64)], coordinator_index: usize| -> (Vec<f64>, Vec<f64>) {
            let delay_pair =
                |replica| if replica == coordinator_index { Some(&(0.0, 0.0)) } else { samples.choose(rng) };
            (0..n).map(delay_pair).map(|pair| *pair.expect("some were seen")).unzip()
        };
        let (write, acknowledgement) = delays(&self.writes, 0);
        let (read, response) = delays(&self.reads, reader);
        WarsTrial::new(write, acknowledgement, read, response)
    }
}

/// There and back, if it came back.
fn one_way_delays(span: &ReplicaSpan) -> Option<(f64, f64)> {
    let (served, heard) = (span.served?, span.heard?);
    let millis = |from: u64, to: u64| crate::metrics::millis(to.saturating_sub(from));
    Some((millis(span.asked, served), millis(served, heard)))
}
