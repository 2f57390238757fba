//! Advice: the cheapest N, R and W with which enough reads are fresh soon enough after a write. It predicts each choice from
//! delays that were seen, and then runs it: what is measured decides.
//!
//! Cheaper is, first, fewer copies of each key; then fewer answers waited for, of a read and a write together; then the shorter
//! latency, as predicted. R and W beyond what makes them overlap (R + W = N + 1) are not considered. Only owners count, as
//! fallbacks would undo the overlap.

use std::num::NonZeroU8;
use std::time::Duration;

use chinwag_client::Guarantees;
use chinwag_fuzz_net::{Latency, LinkFaults, Scenario};
use chinwag_node::membership::{N_MAX, ReplicationFactor};
use serde::Serialize;

use crate::compact::CompactHistory;
use crate::history::{ConsistencyLevel, History};
use crate::lab::{ClusterPlan, ClusterShape, Experiment, ExperimentError};
use crate::metrics::{
    BlockedTrials, BootstrapBlock, Rate, StalenessChecker, VisibilityEvidence, WriteOrder, nearest_rank,
};
use crate::predict::{DelaySamples, PredictError};
use crate::workload::{Workload, WorkloadKeys};

/// Probes a second, in a scenario of ordinary length.
const MAX_PROBE_RATE: f64 = 50.0;
/// Pairs of sessions that probe: one writes, the other reads.
const SESSION_PAIRS: u32 = 32;
/// So many runs at least share the probes: each has faults of its own, and those of one are little evidence.
const MIN_RUNS: f64 = 10.0;
/// So many times the probes that would do if none were stale: then a few may be.
const PROBE_MARGIN: f64 = 4.0;
/// However little is asked, with fewer probes a choice is hardly told from the next.
const MIN_PROBES: f64 = 2000.0;
/// What is drawn for a prediction.
const TRIALS: usize = 100_000;

/// What is asked for, and where.
#[derive(Debug, Clone)]
pub struct AdviceQuery {
    /// The share of reads that must be fresh, above 0 and below 1.
    pub target_freshness: f64,
    /// Reads are sent so long after a write of another client was acknowledged.
    pub read_delay: Duration,
    /// How many members the cluster has.
    pub nodes: u16,
    /// What their names begin with.
    pub name_prefix: &'static str,
    /// With fewer copies of each key a choice is not considered.
    pub min_replication_factor: u8,
    /// What network and members suffer.
    pub scenario: Scenario,
    /// With these, each read is of its write's session, at another member.
    pub guarantees: Option<Guarantees>,
}

/// One choice of N, R and W, and what the model says of it.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct QuorumCandidate {
    /// Copies of each key.
    pub n: u8,
    /// Answers a read waits for.
    pub r: u8,
    /// Answers a write waits for.
    pub w: u8,
    /// The share of reads predicted to be fresh.
    pub predicted: f64,
    /// What 99.9 % of reads take at most and what 99.9 % of writes do, together, as predicted.
    pub latency_ms: f64,
}

/// What probing a choice has shown so far.
#[derive(Debug, Clone, Default)]
pub struct ProbeResults {
    fresh: BlockedTrials,
    /// Reads without an answer.
    pub unanswered: u64,
    /// How long the others took, in nanoseconds.
    latencies_ns: Vec<u64>,
}

impl AdviceQuery {
    /// A network whose delays are spread like those seen, with nothing else amiss, for a minute.
    #[must_use]
    pub fn fitted_scenario(delays: &DelaySamples) -> Scenario {
        /// The 99 % quantile of the standard normal distribution.
        const Z_99: f64 = 2.326;
        let [median, p99, max] = [0.5, 0.99, 1.0].map(|quantile| delays.quantile_ms(quantile).max(0.001));
        let to_duration = |ms: f64| Duration::from_secs_f64(ms / 1000.0);
        let sigma = libm::log(p99 / median) / Z_99;
        let latency = Latency::LogNormal { median: to_duration(median), sigma, cap: to_duration(max) };
        Scenario::steady(
            "delays as seen",
            Duration::from_secs(60),
            LinkFaults { latency, ..LinkFaults::default() },
        )
    }

    /// The choices to consider, the cheapest first.
    ///
    /// # Errors
    /// [`PredictError`] if so many copies cannot be predicted for.
    pub fn candidates(&self, delays: &DelaySamples) -> Result<Vec<QuorumCandidate>, PredictError> {
        let mut candidates = Vec::new();
        for n in self.min_replication_factor..=N_MAX.min(u8::try_from(self.nodes).unwrap_or(N_MAX)) {
            let pairs = (1..=n).flat_map(|r| (1..=n + 1 - r).map(move |w| (r, w)));
            let choices: Vec<(usize, usize)> = pairs.map(|(r, w)| (r.into(), w.into())).collect();
            let after_ms = self.read_delay.as_secs_f64() * 1000.0;
            let predictions = delays.predict(self.nodes.into(), n.into(), &choices, TRIALS, 1)?;
            let mut candidates_for_n: Vec<QuorumCandidate> = predictions
                .iter()
                .map(|prediction| QuorumCandidate {
                    n,
                    r: to_u8(prediction.r),
                    w: to_u8(prediction.w),
                    predicted: prediction.fresh_at(after_ms),
                    latency_ms: prediction.read_p99_9_ms + prediction.write_p99_9_ms,
                })
                .collect();
            candidates_for_n.sort_by(|one, other| {
                (one.r + one.w).cmp(&(other.r + other.w)).then(one.latency_ms.total_cmp(&other.latency_ms))
            });
            candidates.extend(candidates_for_n);
        }
        Ok(candidates)
    }

    /// How many reads to send: enough that the lower end of the interval can be as high as what is asked for although a few are
    /// stale.
    #[must_use]
    pub fn probes(&self) -> u64 {
        // Of n reads, none stale, Wilson's interval begins at n / (n + z²).
        const Z_SQUARE: f64 = 3.841_458_820_694_124;
        let minimum = Z_SQUARE * self.target_freshness / (1.0 - self.target_freshness);
        ceil_to_u64(libm::fmax(minimum * PROBE_MARGIN, MIN_PROBES))
    }

    /// How many runs it takes to send them: each with a seed of its own, from 1 on.
    #[must_use]
    pub fn runs(&self) -> u64 {
        ceil_to_u64(self.probes() as f64 / (self.rate() * self.scenario.duration().as_secs_f64()))
    }

    /// Reads a second.
    fn rate(&self) -> f64 {
        MAX_PROBE_RATE.min(self.probes() as f64 / MIN_RUNS / self.scenario.duration().as_secs_f64())
    }

    /// Simulates the scenario once with a choice, probing it.
    ///
    /// # Errors
    /// [`ExperimentError`] if the simulation could not be run to its end.
    ///
    /// # Panics
    /// If called from within a tokio runtime, or if no runtime can be made.
    pub fn run(&self, [n, r, w]: [u8; 3], seed: u64) -> Result<History, ExperimentError> {
        let n = ReplicationFactor::new(n).expect("no other n is considered");
        let shape = ClusterShape::Custom { nodes: self.nodes, n, name_prefix: self.name_prefix };
        let keys: Vec<String> = (0..SESSION_PAIRS).map(|key| format!("key{key}")).collect();
        let level =
            |responses| NonZeroU8::new(responses).map_or(ConsistencyLevel::One, ConsistencyLevel::Count);
        let workload = Workload {
            sessions: 2 * SESSION_PAIRS,
            rate: self.rate(),
            levels: vec![(level(r), 1.0)],
            write_level: Some(level(w)),
            primaries: true,
            guarantees: self.guarantees,
            probe: Some(self.read_delay..=self.read_delay),
            ..Workload::new(WorkloadKeys::uniform(keys.clone()).expect("there are keys"), seed)
        };
        let names = shape.names();
        let scenario = self.scenario.with_nemesis(seed, names.iter().map(|name| name.as_str()));
        let cluster = ClusterPlan::new(shape);
        let configuration = serde_json::Value::Null;
        Experiment { cluster, scenario, workload, keys, seed, configuration }.simulate_history()
    }
}

impl ProbeResults {
    /// Adds the reads of one run. A session is refused what would be stale: of those `in_sessions`, one without an answer is not fresh.
    pub fn add(&mut self, history: &History, in_sessions: bool) {
        let ledger = CompactHistory::from_history(history);
        for key in 0..ledger.key_count() {
            let operations = ledger.operations(key);
            let order = WriteOrder::new(operations.iter().collect(), VisibilityEvidence::ReturnedOrCovered);
            for verdict in StalenessChecker::new(&order).verdicts() {
                // Runs share the blocks, which are many.
                self.fresh.add(
                    BootstrapBlock::new(key, verdict.sent_ns, ledger.end_ns()),
                    verdict.acknowledged.missing == 0,
                );
            }
            for read in operations.iter().filter(|it| !it.is_write()) {
                if read.is_answered_read() {
                    self.latencies_ns.extend(read.done.map(|done| done.saturating_sub(read.sent)));
                    continue;
                }
                self.unanswered += 1;
                if in_sessions {
                    self.fresh.add(BootstrapBlock::new(key, read.sent, ledger.end_ns()), false);
                }
            }
        }
    }

    /// What 99 % of the answered reads took at most, in milliseconds.
    #[must_use]
    pub fn read_p99_ms(&self) -> Option<f64> {
        let mut latencies_ns = self.latencies_ns.clone();
        latencies_ns.sort_unstable();
        nearest_rank(&latencies_ns, 990).map(|&latency_ns| latency_ns as f64 / 1e6)
    }

    /// The share of reads that were fresh. Its interval knows that reads of one key and moment resemble each other.
    #[must_use]
    pub fn fresh(&self) -> Rate {
        self.fresh.estimate(1).widest()
    }
}

/// The next whole number.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a number of reads or runs")]
fn ceil_to_u64(number: f64) -> u64 {
    libm::ceil(number) as u64
}

/// N, R and W are at most 7.
fn to_u8(number: usize) -> u8 {
    u8::try_from(number).unwrap_or(N_MAX)
}

#[cfg(test)]
mod tests;
