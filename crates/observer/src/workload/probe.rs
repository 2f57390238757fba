//! Planning of staleness probes: which pair of sessions uses which key, and how long after the put's
//! acknowledgement the get follows. A delay is the cube of a stratified uniform sample, scaled to the range of
//! delays. A tenth of the probes thus fall into the first thousandth of the range, and a fifth into its upper
//! half, so that one run resolves both short and long times.

use std::ops::RangeInclusive;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::ProbeRead;

/// The number of equally likely strata of delays. Each is sampled once before any is sampled again.
pub(super) const STRATA: u32 = 200;

/// Selects a separate random stream for the delays, so that changing them leaves the plan's other draws
/// unchanged.
const STREAM: u64 = 0x70_726f_6265;

/// The writer, key and read of one probe.
#[derive(Debug)]
pub(super) struct PlannedProbe {
    pub(super) writer: u32,
    pub(super) key: String,
    pub(super) then_read: ProbeRead,
}

/// An endless sequence of probes. Session `2p` writes and session `2p + 1` reads. Each pair has its own keys,
/// and uses them round-robin.
#[derive(Debug)]
pub(super) struct ProbePlanner {
    delays: RangeInclusive<Duration>,
    pairs: u32,
    keys: Vec<String>,
    planned: u64,
    rng: StdRng,
    /// The strata that have not been sampled in this round.
    remaining_strata: Vec<u32>,
}

impl ProbePlanner {
    /// Creates a planner whose reads follow their puts by a delay in `delays`. There are as many pairs as
    /// both `sessions` (at least 2) and `keys` (at least 1) allow.
    pub(super) fn new(delays: RangeInclusive<Duration>, sessions: u32, keys: Vec<String>, seed: u64) -> Self {
        let pairs = (sessions / 2).min(u32::try_from(keys.len()).unwrap_or(u32::MAX)).max(1);
        let rng = StdRng::seed_from_u64(seed ^ STREAM);
        Self { delays, pairs, keys, planned: 0, rng, remaining_strata: Vec::new() }
    }

    /// Returns the next probe. The pairs take turns.
    pub(super) fn next(&mut self) -> PlannedProbe {
        let pairs = u64::from(self.pairs);
        let pair = self.planned % pairs;
        let round = self.planned / pairs;
        self.planned += 1;
        let keys_each = self.keys.len() as u64 / pairs;
        let key = usize::try_from(pair + pairs * (round % keys_each))
            .expect("the index is below the number of keys");
        let writer = 2 * u32::try_from(pair).expect("the index is below the number of pairs");
        let then_read = ProbeRead { session: writer + 1, after: self.next_delay() };
        PlannedProbe { writer, key: self.keys[key].clone(), then_read }
    }

    fn next_delay(&mut self) -> Duration {
        if self.remaining_strata.is_empty() {
            self.remaining_strata = (0..STRATA).collect();
            self.remaining_strata.shuffle(&mut self.rng);
        }
        let stratum = self.remaining_strata.pop().expect("a round has strata");
        let within: f64 = self.rng.random();
        let first = *self.delays.start();
        let last = *self.delays.end();
        let uniform = (f64::from(stratum) + within) / f64::from(STRATA);
        first + last.saturating_sub(first).mul_f64(uniform * uniform * uniform)
    }
}
