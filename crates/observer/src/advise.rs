//! The quorum advisor: finds the cheapest N, R and W for which a target fraction of reads is fresh a given
//! time after a write. Each candidate is first predicted from observed message delays and then simulated; the
//! measurement decides.
//!
//! Candidates are ordered by replication factor, then by R + W, then by predicted latency. Quorums larger
//! than needed to overlap (R + W = N + 1) are not considered. Only primaries count towards a quorum, because
//! fallbacks would break the overlap.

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

/// The maximum number of probes per second.
const MAX_PROBE_RATE: f64 = 50.0;
/// The number of session pairs that send probes. In each pair one session writes and the other reads.
const SESSION_PAIRS: u32 = 32;
/// The minimum number of runs that the probes are spread over. Each run has different faults, so one run is
/// weak evidence.
const MIN_RUNS: f64 = 10.0;
/// Multiplies the number of probes that would suffice if none were stale, so that a few stale reads are
/// tolerated.
const PROBE_MARGIN: f64 = 4.0;
/// The minimum number of probes for any target. With fewer, neighbouring candidates can hardly be
/// distinguished.
const MIN_PROBES: f64 = 2000.0;
/// The number of Monte Carlo trials per prediction.
const TRIALS: usize = 100_000;

/// A freshness target, and the cluster and scenario in which it must be met.
#[derive(Debug, Clone)]
pub struct AdviceQuery {
    /// The fraction of reads that must be fresh, strictly between 0 and 1.
    pub target_freshness: f64,
    /// The delay between the acknowledgement of a write and the read that probes for it.
    pub read_delay: Duration,
    /// The number of nodes in the cluster.
    pub nodes: u16,
    /// The prefix of the node names.
    pub name_prefix: &'static str,
    /// The smallest replication factor to consider.
    pub min_replication_factor: u8,
    /// The network and node faults to inject.
    pub scenario: Scenario,
    /// If set, each read belongs to the same session as its write, with these guarantees, and is sent to
    /// another node.
    pub guarantees: Option<Guarantees>,
}

/// One choice of N, R and W, with its predicted freshness and latency.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct QuorumCandidate {
    /// The replication factor.
    pub n: u8,
    /// The number of responses that a read waits for.
    pub r: u8,
    /// The number of acknowledgements that a write waits for.
    pub w: u8,
    /// The fraction of reads predicted to be fresh.
    pub predicted: f64,
    /// The sum of the predicted 99.9th percentile latencies of reads and of writes, in milliseconds.
    pub latency_ms: f64,
}

/// The accumulated results of probing one candidate.
#[derive(Debug, Clone, Default)]
pub struct ProbeResults {
    fresh: BlockedTrials,
    /// The number of reads that failed or timed out.
    pub unanswered: u64,
    /// The latencies of the successful reads.
    latencies_ns: Vec<u64>,
}

impl AdviceQuery {
    /// Returns a one-minute scenario without faults, whose link latency is a log-normal distribution fitted
    /// to the observed delays.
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

    /// Returns the candidates to consider, cheapest first.
    ///
    /// # Errors
    /// [`PredictError`] if the model cannot make a prediction for one of the replication factors.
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

    /// Returns the number of probe reads to send: enough for the lower bound of the confidence interval to
    /// reach the target even if a few reads are stale.
    #[must_use]
    pub fn probes(&self) -> u64 {
        // If none of n reads is stale, the lower bound of the Wilson score interval is n / (n + z²).
        const Z_SQUARE: f64 = 3.841_458_820_694_124;
        let minimum = Z_SQUARE * self.target_freshness / (1.0 - self.target_freshness);
        ceil_to_u64(libm::fmax(minimum * PROBE_MARGIN, MIN_PROBES))
    }

    /// Returns the number of runs needed to send all probes. The runs use the seeds 1, 2, 3 and so on.
    #[must_use]
    pub fn runs(&self) -> u64 {
        ceil_to_u64(self.probes() as f64 / (self.rate() * self.scenario.duration().as_secs_f64()))
    }

    /// Returns the number of probe reads per second.
    fn rate(&self) -> f64 {
        MAX_PROBE_RATE.min(self.probes() as f64 / MIN_RUNS / self.scenario.duration().as_secs_f64())
    }

    /// Simulates the scenario once with the given N, R and W under a probe workload, and returns the history.
    ///
    /// # Errors
    /// [`ExperimentError`] if the simulation could not be completed.
    ///
    /// # Panics
    /// If called from within a tokio runtime, or if no runtime can be created.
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
    /// Adds the reads of one run. Session guarantees turn a stale read into an error, so if `in_sessions` is
    /// true a failed read counts as not fresh.
    pub fn add(&mut self, history: &History, in_sessions: bool) {
        let ledger = CompactHistory::from_history(history);
        for key in 0..ledger.key_count() {
            let operations = ledger.operations(key);
            let order = WriteOrder::new(operations.iter().collect(), VisibilityEvidence::ReturnedOrCovered);
            for verdict in StalenessChecker::new(&order).verdicts() {
                // All runs share one set of sample blocks, of which there are many.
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

    /// Returns the 99th percentile latency of the successful reads, in milliseconds.
    #[must_use]
    pub fn read_p99_ms(&self) -> Option<f64> {
        let mut latencies_ns = self.latencies_ns.clone();
        latencies_ns.sort_unstable();
        nearest_rank(&latencies_ns, 990).map(|&latency_ns| latency_ns as f64 / 1e6)
    }

    /// Returns the fraction of reads that were fresh. The confidence interval accounts for the correlation
    /// between reads of the same key at about the same time.
    #[must_use]
    pub fn fresh(&self) -> Rate {
        self.fresh.estimate(1).widest()
    }
}

/// Rounds up to an integer.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a number of reads or runs")]
fn ceil_to_u64(number: f64) -> u64 {
    libm::ceil(number) as u64
}

/// Converts N, R or W, which are at most [`N_MAX`].
fn to_u8(number: usize) -> u8 {
    u8::try_from(number).unwrap_or(N_MAX)
}

#[cfg(test)]
mod tests;
