//! Delays that were seen between a coordinator and other members, to predict for any choice of N, R and W. What was lost has
//! no delay, as the model has no failures.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::{Fit, PredictError, Prediction, Trial, drawn, quantile};
use crate::history::{Leg, Operation};

/// So many delays of a published fit are drawn.
const DRAWN: usize = 20_000;

/// Ways from a coordinator to another member and back, in milliseconds.
#[derive(Debug, Clone, Default)]
pub struct Seen {
    writes: Vec<(f64, f64)>,
    reads: Vec<(f64, f64)>,
}

impl Seen {
    /// Those of a history. It has none unless its members were in one process.
    #[must_use]
    pub fn of(operations: &[Operation]) -> Self {
        let mut seen = Self::default();
        for operation in operations {
            let coordinator = operation.coordinator();
            let others = operation.legs.iter().filter(|leg| Some(&*leg.replica) != coordinator);
            let ways = if operation.is_write() { &mut seen.writes } else { &mut seen.reads };
            ways.extend(others.filter_map(way));
        }
        seen
    }

    /// Those of a published fit, drawn from a seed.
    #[must_use]
    pub fn of_fit(fit: &Fit, seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut ways = |there: &super::Delay| {
            (0..DRAWN).map(|_| (there.draw(&mut rng), fit.other.draw(&mut rng))).collect::<Vec<_>>()
        };
        Self { writes: ways(&fit.write), reads: ways(&fit.other) }
    }

    /// Whether there is nothing to predict from.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty() || self.reads.is_empty()
    }

    /// One way of all, by the share that took no longer, in milliseconds.
    #[must_use]
    pub fn quantile_ms(&self, share: f64) -> f64 {
        let ways = self.writes.iter().chain(&self.reads);
        let mut ways: Vec<f64> = ways.flat_map(|&(there, back)| [there, back]).collect();
        ways.sort_unstable_by(f64::total_cmp);
        quantile(&ways, share)
    }

    /// Predicts for several choices of (R, W) in a cluster of so many `members`, each of which is asked alike.
    ///
    /// # Errors
    /// The first number that is out of range.
    ///
    /// # Panics
    /// If there is [nothing](Self::is_empty) to predict from.
    pub fn predict(
        &self,
        members: usize,
        n: usize,
        choices: &[(usize, usize)],
        trials: usize,
        seed: u64,
    ) -> Result<Vec<Prediction>, PredictError> {
        drawn(n, choices, trials, seed, |rng| self.trial(members, n, rng))
    }

    /// The first replica coordinates the write; the member that is asked to read may be a replica, too.
    fn trial(&self, members: usize, n: usize, rng: &mut StdRng) -> Trial {
        let reader = rng.random_range(0..members.max(n));
        let mut ways = |seen: &[(f64, f64)], here: usize| -> (Vec<f64>, Vec<f64>) {
            let way = |replica| if replica == here { Some(&(0.0, 0.0)) } else { seen.choose(rng) };
            (0..n).map(way).map(|way| *way.expect("some were seen")).unzip()
        };
        let (write, acknowledgement) = ways(&self.writes, 0);
        let (read, answer) = ways(&self.reads, reader);
        Trial::new(write, acknowledgement, read, answer)
    }
}

/// There and back, if it came back.
fn way(leg: &Leg) -> Option<(f64, f64)> {
    let (served, heard) = (leg.served?, leg.heard?);
    let millis = |from: u64, to: u64| crate::metrics::millis(to.saturating_sub(from));
    Some((millis(leg.asked, served), millis(served, heard)))
}
