//! The quorum advisor: finds the cheapest N, R and W for which a target fraction of reads is fresh a given
//! time after a write. Each candidate is first predicted from observed message delays and then simulated; the
//! measurement decides. [`BatchRunner::advise`](crate::batch::BatchRunner::advise) runs the search.
//!
//! Candidates are ordered by replication factor, then by R + W, then by predicted latency. Quorums larger
//! than needed to overlap (R + W = N + 1) are not considered. Only primaries count towards a quorum, because
//! fallbacks would break the overlap.

use std::num::NonZeroU8;
use std::time::Duration;

use chinwag_fuzz_net::Latency;
use chinwag_history::history::ConsistencyLevel;
use chinwag_history::predict::{DelaySamples, PredictError};
use chinwag_history::statistics::Rate;
use chinwag_node::membership::{N_MAX, ReplicationFactor};
use serde::Serialize;

use crate::spec::{ExperimentSpec, OperationMix, Precision, SamplingPlan, SeedRange, WorkloadSpec};
use crate::sweep::{Measurements, SeedBatch, SweepRun, TrialConfiguration};

/// The maximum number of probes per second.
const MAX_PROBE_RATE: f64 = 50.0;
/// The number of session pairs that send probes. In each pair one session writes and the other reads.
const SESSION_PAIRS: u16 = 32;
/// The minimum number of runs that the probes are spread over. Each run has different faults, so one run is
/// weak evidence.
const MIN_RUNS: f64 = 10.0;
/// Multiplies the number of probes that would suffice if none were stale, so that a few stale reads are
/// tolerated.
const PROBE_MARGIN: f64 = 4.0;
/// The minimum number of probes for any target. With fewer, neighboring candidates can hardly be
/// distinguished.
const MIN_PROBES: f64 = 2000.0;
/// The number of Monte Carlo trials per prediction.
const TRIALS: usize = 100_000;

/// A freshness target, and the experiment in which it must be met.
#[derive(Debug, Clone)]
pub struct AdviceQuery {
    /// The fraction of reads that must be fresh, strictly between 0 and 1.
    pub target_freshness: f64,
    /// The delay between the acknowledgement of a write and the read that probes for it. Must be at most
    /// half of the experiment's duration.
    pub read_delay: Duration,
    /// The topology, faults, bucket kind and repair mechanisms. Each candidate replaces N, R and W. Probes replace
    /// the workload, except for its routing, value sizes and session guarantees.
    pub spec: ExperimentSpec,
    /// If set, the only candidate to try, as `[N, R, W]`. R + W must be at most N + 1.
    pub only: Option<[u8; 3]>,
    /// If set, each candidate gets seeds until its fraction of fresh reads is known this precisely, instead of a
    /// fixed number of [probes](Self::probes). Only a precision below `1 - target_freshness` can show the target.
    pub precision: Option<Precision>,
    /// The number of seeds at which a candidate stops without reaching the precision.
    pub max_seeds: u64,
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
    /// The predicted 99.9th percentile latency of reads at the coordinator, in milliseconds.
    pub predicted_read_p99_9_ms: f64,
    /// The predicted 99.9th percentile latency of writes at the coordinator, in milliseconds.
    pub predicted_write_p99_9_ms: f64,
}

/// The measured results of one candidate.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct CandidateResult {
    /// The candidate.
    #[serde(flatten)]
    pub candidate: QuorumCandidate,
    /// The fraction of `reads` that were fresh; `None` without reads.
    pub fresh: Option<f64>,
    /// The lower bound of the 95 % confidence interval of `fresh`.
    pub low: f64,
    /// The upper bound of the 95 % confidence interval of `fresh`.
    pub high: f64,
    /// The number of successful reads. Session guarantees turn a stale read into an error, so with guarantees
    /// the failed reads are included, as not fresh.
    pub reads: u64,
    /// The number of reads that were rejected or timed out.
    pub failed_reads: u64,
    /// The number of writes that were rejected or timed out. No read follows such a write.
    pub failed_writes: u64,
    /// The fraction of reads and writes that succeeded; `None` without requests.
    pub availability: Option<f64>,
    /// The number of a key's replicas that can be down while its reads and writes both succeed.
    pub tolerated_failures: u8,
    /// The 99th percentile service time of reads in milliseconds, including timeouts; `None` with too few reads.
    pub read_p99_ms: Option<f64>,
    /// The 99th percentile service time of writes in milliseconds, including timeouts; `None` with too few writes.
    pub write_p99_ms: Option<f64>,
    /// True if `read_p99_ms` falls among timeouts.
    pub read_p99_is_lower_bound: bool,
    /// True if `write_p99_ms` falls among timeouts.
    pub write_p99_is_lower_bound: bool,
    /// The number of seeds that were simulated.
    pub seeds: usize,
    /// Whether `fresh` is as precise as requested; `None` if the query has no precision.
    pub precision_reached: Option<bool>,
    /// The target fraction of fresh reads.
    pub target: f64,
    /// True if `low` is at least `target`.
    pub meets: bool,
}

/// Returns a log-normal link latency with the median, the 99th percentile and the maximum of `delays`.
#[must_use]
pub fn fitted_latency(delays: &DelaySamples) -> Latency {
    /// The 99 % quantile of the standard normal distribution.
    const Z_99: f64 = 2.326;
    let [median, p99, max] = [0.5, 0.99, 1.0].map(|quantile| delays.quantile_ms(quantile).max(0.001));
    let to_duration = |ms: f64| Duration::from_secs_f64(ms / 1000.0);
    Latency::LogNormal {
        median: to_duration(median),
        sigma: libm::log(p99 / median) / Z_99,
        cap: to_duration(max),
    }
}

impl AdviceQuery {
    /// Returns the freshness target as a percentage, rounded to remove floating-point noise.
    #[must_use]
    pub fn target_percent(&self) -> f64 {
        (self.target_freshness * 1e8).round() / 1e6
    }

    /// Returns the replication factor at which the search starts.
    #[must_use]
    pub fn min_replication_factor(&self) -> u8 {
        self.only.map_or_else(|| self.spec.replication.replication_factor().get(), |[n, ..]| n)
    }

    /// Returns the largest replication factor that the cluster allows.
    #[must_use]
    pub fn max_replication_factor(&self) -> u8 {
        to_u8(self.spec.shape().names().len()).min(N_MAX)
    }

    /// Returns the candidates with the replication factor `n`, cheapest first.
    ///
    /// # Errors
    /// [`PredictError`] if `n` is not from 1 to 15.
    ///
    /// # Panics
    /// If `delays` is empty.
    pub fn candidates(&self, n: u8, delays: &DelaySamples) -> Result<Vec<QuorumCandidate>, PredictError> {
        let choices: Vec<_> =
            (1..=n).flat_map(|r| (1..=n - r + 1).map(move |w| (r.into(), w.into()))).collect();
        let mut candidates: Vec<QuorumCandidate> = delays
            .predict(self.spec.shape().names().len(), n.into(), &choices, TRIALS, 1)?
            .iter()
            .map(|prediction| QuorumCandidate {
                n,
                r: to_u8(prediction.r),
                w: to_u8(prediction.w),
                predicted: prediction.fresh_at(self.read_delay.as_secs_f64() * 1000.0),
                latency_ms: prediction.read_p99_9_ms + prediction.write_p99_9_ms,
                predicted_read_p99_9_ms: prediction.read_p99_9_ms,
                predicted_write_p99_9_ms: prediction.write_p99_9_ms,
            })
            .collect();
        candidates.sort_by(|one, other| {
            (one.r + one.w).cmp(&(other.r + other.w)).then(one.latency_ms.total_cmp(&other.latency_ms))
        });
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
        ceil_to_u64(MIN_RUNS.max(self.probes() as f64 / (self.max_rate() * self.probing_seconds())))
    }

    /// Returns the most probes per second. A pair of sessions is busy until its read, so long delays lower the rate.
    fn max_rate(&self) -> f64 {
        MAX_PROBE_RATE.min(f64::from(SESSION_PAIRS) / (2.0 * self.read_delay.as_secs_f64()))
    }

    /// Returns the part of a run in which a write is early enough for its read to be sent.
    fn probing_seconds(&self) -> f64 {
        self.spec.scenario.duration().saturating_sub(self.read_delay).as_secs_f64()
    }

    /// Returns the experiment with the given N, R and W under a probe workload.
    ///
    /// # Panics
    /// If `n` is not from 1 to 15.
    #[must_use]
    pub fn configuration(&self, [n, r, w]: [u8; 3]) -> TrialConfiguration {
        let mut spec = self.spec.clone();
        spec.replication.n = Some(ReplicationFactor::new(n).expect("a candidate has a valid N"));
        spec.replication.r = NonZeroU8::new(r).map(ConsistencyLevel::Count);
        spec.replication.write_consistency = NonZeroU8::new(w).map(ConsistencyLevel::Count);
        spec.replication.strict = true;
        spec.workload = WorkloadSpec {
            workload: OperationMix::Probe,
            rate: self.probes() as f64 / self.runs() as f64 / self.probing_seconds(),
            clients: (2 * SESSION_PAIRS).into(),
            records: SESSION_PAIRS.into(),
            routing: spec.workload.routing,
            guarantee: spec.workload.guarantee,
            value_bytes: spec.workload.value_bytes,
            ..WorkloadSpec::default()
        };
        TrialConfiguration { label: format!("N={n} R={r} W={w}"), spec, probe_delay: Some(self.read_delay) }
    }

    /// Returns the next seeds for a candidate that has had these `runs`, or `None` if it can be evaluated.
    ///
    /// A candidate stops before it reaches the precision if it misses the target by twice its margin of error.
    /// Such a stop can only reject a candidate.
    #[must_use]
    pub fn next_batch(&self, runs: &[SweepRun]) -> Option<SeedBatch> {
        let plan = self.sampling_plan();
        let by_seed = self.fresh_by_seed(runs);
        let Rate { rate, high, .. } = plan.estimate(&by_seed);
        let is_ruled_out = rate.is_some_and(|rate| rate + 2.0 * (high - rate) < self.target_freshness);
        if is_ruled_out { None } else { plan.next_batch(&by_seed) }
    }

    fn sampling_plan(&self) -> SamplingPlan {
        let seeds = if self.precision.is_some() { SamplingPlan::MIN_SEEDS } else { self.runs() };
        SamplingPlan { seeds: SeedRange::up_to(seeds), precision: self.precision, max_seeds: self.max_seeds }
    }

    fn fresh_by_seed(&self, runs: &[SweepRun]) -> Vec<Rate> {
        let has_guarantees = self.spec.workload.guarantee.is_some();
        let reads = |run: &SweepRun| run.reads + if has_guarantees { run.failed_reads } else { 0 };
        runs.iter().map(|run| Rate::new(run.reads - run.stale, reads(run))).collect()
    }

    /// Compares the measurements of a candidate's [configuration](Self::configuration) with the target.
    #[must_use]
    pub fn evaluate(&self, candidate: QuorumCandidate, measured: &Measurements) -> CandidateResult {
        let plan = self.sampling_plan();
        let by_seed = self.fresh_by_seed(&measured.runs);
        let fresh = plan.estimate(&by_seed);
        CandidateResult {
            candidate,
            fresh: fresh.rate,
            low: fresh.low,
            high: fresh.high,
            reads: fresh.n,
            failed_reads: measured.total(|run| run.failed_reads),
            failed_writes: measured.total(|run| run.failed_writes),
            availability: measured.failed().rate.map(|failed| 1.0 - failed),
            tolerated_failures: candidate.n.saturating_sub(candidate.r.max(candidate.w)),
            read_p99_ms: measured.read_service.p99_ms,
            write_p99_ms: measured.write_service.p99_ms,
            read_p99_is_lower_bound: measured.read_service.p99_is_lower_bound,
            write_p99_is_lower_bound: measured.write_service.p99_is_lower_bound,
            seeds: by_seed.len(),
            precision_reached: plan.is_precise(&by_seed),
            target: self.target_freshness,
            meets: fresh.low >= self.target_freshness,
        }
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
