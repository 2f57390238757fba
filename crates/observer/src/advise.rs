//! The quorum advisor: finds the cheapest N, R and W for which a target fraction of reads is fresh a given
//! time after a write. [`BatchRunner::advise`](crate::batch::BatchRunner::advise) runs the search.
//!
//! Each candidate is simulated with the experiment's own cluster, links, faults and workload. Probes read a
//! sample of the workload's writes after the given time. A candidate meets the target only if the probes show
//! that it does, and no other evidence [disagrees](InconclusiveReason).
//!
//! Quorums larger than needed to overlap (R + W = N + 1) are not considered. Only primaries count towards a
//! quorum, because fallbacks would break the overlap.
//!
//! One candidate for each N has bounded reads: majorities that overlap, and the given time as the maximum
//! staleness. It counts as a candidate with R = 1, provided that one replica answers most of its reads.

use std::fmt;
use std::num::NonZeroU8;
use std::time::Duration;

use chinwag_history::history::ConsistencyLevel;
use chinwag_history::statistics::{Rate, average, pool_with_looks};
use chinwag_node::membership::{N_MAX, ReplicationFactor};
use serde::Serialize;

use crate::conditions::{describe_saturation, describe_settings};
use crate::experiment::PROBES_PER_REQUEST;
use crate::measures::{Measure, ResultTable, SeedResults};
use crate::spec::{ExperimentSpec, SamplingPlan, TimeOrOff};
use crate::sweep::{ProbeResults, SeedBatch, TrialConfiguration};
use crate::workload::SessionRouting;

/// The number of runs after which a candidate can first be rejected.
const SCREENING_RUNS: u64 = 3;
/// The number of runs after which a candidate can first be accepted, without random faults or a precision.
const MIN_RUNS: u64 = 10;
/// The second look at a candidate has this many times the probes of the first, so that some probes may be stale.
const SECOND_LOOK_FACTOR: u64 = 4;
/// A shortened run lasts at least this long, and this many times the longest delay of a probe or a message.
const RUN_MIN: Duration = Duration::from_secs(2);
const DELAYS_PER_RUN: u32 = 20;
/// The minimum number of probes for any target.
const MIN_PROBES: f64 = 500.0;
/// The fraction of a candidate's runs that, by clearly missing the target, makes the result inconclusive.
const MISSING_RUNS_LIMIT: f64 = 0.05;
/// The shortest delay for which bounded reads are tried: four times the nodes' shortest refresh period.
const BOUND_MIN: Duration = Duration::from_millis(40);

/// The utilization from which the additional load of the probes decides their freshness.
const SATURATED: f64 = 1.0 - PROBES_PER_REQUEST;

/// A freshness target, and the experiment in which it must be met.
#[derive(Debug, Clone)]
pub struct AdviceQuery {
    /// The fraction of reads that must be fresh, strictly between 0 and 1.
    pub target_freshness: f64,
    /// The delay between the acknowledgement of a write and the read that probes for it. Must be at most
    /// half of the experiment's duration.
    pub read_delay: Duration,
    /// The system to advise on. Each candidate replaces only N, R, W and the maximum staleness, and makes the
    /// quorums strict.
    pub spec: ExperimentSpec,
    /// If set, the only candidate to try, as `[N, R, W]`. R + W must be at most N + 1. The candidate has the
    /// maximum staleness of `spec`.
    pub only: Option<[u8; 3]>,
    /// The first seed, the maximum number of seeds and the precision. With a precision, each candidate gets seeds
    /// until its fraction of fresh probes is known that precisely, instead of a fixed number of
    /// [probes](Self::probes_per_look). Only a precision below `1 - target_freshness` can show the target.
    pub sampling: SamplingPlan,
}

/// One choice of N, R and W. It is displayed as `N=3 R=1 W=2`, or as `N=3 R=2 W=2 within 100ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct QuorumCandidate {
    /// The replication factor.
    pub n: u8,
    /// The number of responses that a read waits for.
    pub r: u8,
    /// The number of acknowledgements that a write waits for.
    pub w: u8,
    /// The maximum staleness of reads, if they have one.
    #[serde(with = "humantime_serde")]
    pub max_staleness: Option<Duration>,
    /// Whether each request goes to its key's first replica, in place of the experiment's routing.
    pub first_replica: bool,
}

impl QuorumCandidate {
    /// Returns the key by which candidates are ordered, cheapest first.
    fn cost(self) -> impl Ord {
        let Self { r, w, max_staleness, .. } = self;
        let awaited_reads = if max_staleness.is_some() { 1 } else { r };
        (u16::from(awaited_reads) + u16::from(w), max_staleness, r.max(w), r)
    }
}

impl fmt::Display for QuorumCandidate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "N={} R={} W={}", self.n, self.r, self.w)?;
        if self.first_replica {
            f.write_str(" at the first replica")?;
        }
        self.max_staleness.map_or(Ok(()), |bound| write!(f, " within {}", TimeOrOff(Some(bound))))
    }
}

/// Whether a candidate meets the freshness target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case", tag = "verdict", content = "reason")]
pub enum AdviceVerdict {
    /// The confidence interval of the probes is at or above the target, and no other evidence disagrees.
    Meets,
    /// The confidence interval of the probes is below the target.
    Misses,
    /// The candidate meets the target, but most of its bounded reads needed a quorum, so the bound saves little.
    NoGain,
    /// The simulations do not decide.
    Inconclusive(InconclusiveReason),
}

/// Why the simulations of a candidate do not decide whether it meets the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum InconclusiveReason {
    /// A node was busy for at least nine tenths of a run.
    Saturated,
    /// Most reads or most writes failed, or most operations were never sent.
    WorkloadNotServed,
    /// No probe succeeded, for example because the workload has no writes.
    NoProbes,
    /// The confidence interval of the probes contains the target.
    IntervalContainsTarget,
    /// The workload's own reads are below the target.
    WorkloadDisagrees,
    /// The prediction from the message delays is below the target.
    PredictionDisagrees,
    /// In at least one run of 20, the confidence interval of that run's probes is below the target.
    RunsDisagree,
}

impl fmt::Display for InconclusiveReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Saturated => "a node was saturated; lower --rate",
            Self::WorkloadNotServed => "most reads or most writes failed, or were never sent",
            Self::NoProbes => "no write was followed by a successful probe",
            Self::IntervalContainsTarget => "the confidence interval contains the target",
            Self::WorkloadDisagrees => "the probes meet the target, but the workload's own reads do not",
            Self::PredictionDisagrees => "the probes meet the target, but the prediction does not",
            Self::RunsDisagree => "the probes meet the target on average, but clearly miss it in some runs",
        })
    }
}

/// The measured results of one candidate.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct CandidateResult {
    /// The candidate.
    #[serde(flatten)]
    pub candidate: QuorumCandidate,
    /// Whether the candidate meets the target.
    #[serde(flatten)]
    pub verdict: AdviceVerdict,
    /// The fraction of `probes` that were fresh; `None` without probes.
    pub fresh: Option<f64>,
    /// The lower bound of the 95 % confidence interval of `fresh`.
    pub low: f64,
    /// The upper bound of the 95 % confidence interval of `fresh`.
    pub high: f64,
    /// The number of [probes](crate::sweep::ProbeResults::probes).
    pub probes: u64,
    /// The fraction of fresh probes that the PBS model [predicts](crate::sweep::ProbeResults::predicted).
    pub predicted: Option<f64>,
    /// The fraction of the workload's successful reads that saw every write which was at least as old as the
    /// query's delay; `None` without reads.
    pub workload_fresh: Option<f64>,
    /// The fraction of the workload's successful reads that one replica answered alone; `None` without reads.
    pub single_replica_reads: Option<f64>,
    /// The number of a key's replicas that can be down while its reads and writes both succeed.
    pub tolerated_failures: u8,
    /// The figures of the workload's own requests.
    pub results: ResultTable,
    /// Whether `fresh` is as precise as requested; `None` if the query has no precision.
    pub precision_reached: Option<bool>,
}

impl AdviceQuery {
    /// Describes the conditions under which the candidates were `tried`. Every line ends with a newline.
    #[must_use]
    pub fn describe_conditions(&self, tried: &[CandidateResult]) -> String {
        describe_settings(&self.spec.sweep_configuration(), true)
            + &describe_saturation(tried.iter().map(|it| &it.results))
    }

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
        u8::try_from(self.spec.shape().names().len()).unwrap_or(N_MAX).min(N_MAX)
    }

    /// Returns the candidates with the replication factor `n`, cheapest first: by R + W, then by the number of
    /// failures that they tolerate, and then by R. Bounded reads count as R = 1, and follow the other candidates
    /// with their sum.
    #[must_use]
    pub fn candidates(&self, n: u8) -> Vec<QuorumCandidate> {
        let quorums = (1..=n).flat_map(|r| (1..=n - r + 1).map(move |w| (r, w)));
        let candidate =
            |(r, w), max_staleness| QuorumCandidate { n, r, w, max_staleness, first_replica: false };
        if let Some(only) = self.only {
            let chosen = quorums.filter(|&(r, w)| only == [n, r, w]);
            return chosen.map(|quorums| candidate(quorums, self.spec.replication.max_staleness.0)).collect();
        }
        let mut candidates = Vec::from_iter(quorums.map(|quorums| candidate(quorums, None)));
        if n > 1 && self.read_delay >= BOUND_MIN && !self.spec.models_another_store() {
            candidates.push(candidate((n / 2 + 1, n.div_ceil(2)), Some(self.read_delay)));
        }
        candidates.sort_by_key(|candidate| candidate.cost());
        candidates
    }

    /// Returns R = W = 1 with routing to the first replica, unless the search would already try or must not try that
    /// candidate. Only clients that route by key can use it, so it does not end the search.
    #[must_use]
    pub fn routed_candidate(&self) -> Option<QuorumCandidate> {
        let is_new = self.only.is_none() && self.spec.workload.routing != SessionRouting::FirstReplica;
        is_new.then(|| QuorumCandidate {
            n: self.min_replication_factor(),
            r: 1,
            w: 1,
            max_staleness: None,
            first_replica: true,
        })
    }

    /// Returns the numbers of probes after which a candidate is examined. The first look can show the target if
    /// no probe is stale. Only a candidate that the first look leaves undecided gets the second one.
    #[must_use]
    pub fn probes_per_look(&self) -> [u64; 2] {
        // If none of n reads is stale, the lower bound of the Wilson score interval is n / (n + z²). Each look has an
        // error rate of 2.5 %.
        const Z_SQUARE: f64 = 5.023_886_187_314_888;
        let minimum = Z_SQUARE * self.target_freshness / (1.0 - self.target_freshness);
        [1, SECOND_LOOK_FACTOR].map(|factor| ceil_to_u64(libm::fmax(minimum * factor as f64, MIN_PROBES)))
    }

    /// Returns a duration in which ten runs make the probes of the first look. Returns the experiment's own duration if
    /// that is shorter, or if the conditions may change during a run. A run may be shortened only if the cluster
    /// [keeps up](crate::batch::BatchRunner::keeps_up).
    #[must_use]
    pub fn sufficient_duration(&self) -> Duration {
        let ExperimentSpec { scenario, topology, workload, .. } = &self.spec;
        let links = scenario.links();
        let has_faults =
            !scenario.steps().is_empty() || scenario.nemesis().is_some() || links.burst_loss.is_some();
        let has_queues = links.bandwidth.is_some() || scenario.disk().is_some();
        let has_phases = workload.trace.is_some()
            || workload.writes_until.is_some()
            || !(workload.ramp + workload.warm_up).is_zero();
        if has_faults || has_queues || has_phases {
            return scenario.duration();
        }
        let between_regions = topology.rtt_ms.iter().flatten().copied().fold(0.0, f64::max) / 1000.0;
        let delay = self.read_delay.saturating_add(links.latency.longest()).as_secs_f64() + between_regions;
        let probing =
            self.probes_per_look()[0] as f64 / (MIN_RUNS as f64 * PROBES_PER_REQUEST * workload.rate);
        let seconds = ceil_to_u64(probing.max(delay * f64::from(DELAYS_PER_RUN)));
        Duration::from_secs(seconds).max(RUN_MIN).min(scenario.duration())
    }

    /// Pools the fresh probes of several runs, with an interval that allows for the stopping rule. The first look can
    /// only accept a candidate, so only the lower bound needs a correction.
    fn estimate(&self, by_seed: &[Rate]) -> Rate {
        let estimate = self.sampling.estimate(by_seed);
        if self.sampling.precision.is_some() {
            estimate
        } else {
            Rate { low: pool_with_looks(by_seed, 2).low, ..estimate }
        }
    }

    /// Returns the number of probes that a candidate needs, given its runs so far.
    fn probes_needed(&self, by_seed: &[Rate], min_runs: u64) -> u64 {
        let [first, second] = self.probes_per_look();
        let is_enough = |runs: &&[Rate]| {
            runs.len() as u64 >= min_runs && runs.iter().map(|run| run.n).sum::<u64>() >= first
        };
        let is_undecided = |runs| self.estimate(runs).low < self.target_freshness;
        match (0..=by_seed.len()).map(|count| &by_seed[..count]).find(is_enough) {
            Some(first_look) if is_undecided(first_look) || is_undecided(by_seed) => second,
            _ => first,
        }
    }

    /// Returns the experiment with the candidate's N, R and W, and with probes.
    ///
    /// # Panics
    /// If `n` is not from 1 to 15.
    #[must_use]
    pub fn configuration(&self, candidate: QuorumCandidate) -> TrialConfiguration {
        let QuorumCandidate { n, r, w, max_staleness, first_replica } = candidate;
        let mut spec = self.spec.clone();
        spec.replication.n = Some(ReplicationFactor::new(n).expect("a candidate has a valid N"));
        spec.replication.r = NonZeroU8::new(r).map(ConsistencyLevel::Count);
        spec.replication.write_consistency = NonZeroU8::new(w).map(ConsistencyLevel::Count);
        spec.replication.strict = true;
        if first_replica {
            spec.workload.routing = SessionRouting::FirstReplica;
        }
        spec.replication.max_staleness = TimeOrOff(max_staleness);
        TrialConfiguration { label: candidate.to_string(), spec, probe_delay: Some(self.read_delay) }
    }

    /// Returns the next seeds for a candidate that has had these `runs`, or `None` if it can be evaluated.
    ///
    /// A candidate stops early if it misses the target by twice its margin of error.
    /// Such a stop can only reject a candidate.
    #[must_use]
    pub fn next_batch(&self, runs: &[SeedResults]) -> Option<SeedBatch> {
        let plan = self.sampling;
        let by_seed = fresh_by_seed(runs);
        let Rate { rate, high, n: probes, .. } = plan.estimate(&by_seed);
        let needs_more_runs = plan.precision.is_some() || self.spec.scenario.nemesis().is_some();
        let min_runs = if needs_more_runs { SamplingPlan::MIN_SEEDS } else { MIN_RUNS };
        let done = runs.len() as u64;
        let total = match rate {
            _ if done == 0 => SCREENING_RUNS,
            _ if !SeedResults::served_workload(runs) || is_saturated(runs) => return None,
            Some(rate) if rate + 2.0 * (high - rate) < self.target_freshness => return None,
            _ if done < min_runs => min_runs,
            None => return None,
            Some(_) if plan.precision.is_some() => return plan.next_batch(&by_seed),
            Some(_) => self
                .probes_needed(&by_seed, min_runs)
                .saturating_mul(done)
                .div_ceil(probes)
                .min(2 * done)
                .min(plan.max_seeds),
        };
        let seeds = (done..total).map(|offset| plan.seeds.first().wrapping_add(offset)).collect();
        (done < total).then_some(SeedBatch { seeds, expected_total: None })
    }

    /// Compares the measurements of a candidate's [configuration](Self::configuration) with the target.
    #[must_use]
    pub fn evaluate(&self, candidate: QuorumCandidate, measured: &ResultTable) -> CandidateResult {
        self.evaluate_with_costs(candidate, measured, measured)
    }

    /// Like [`evaluate`](Self::evaluate), but takes the [results](CandidateResult::results) from `costs`.
    pub(crate) fn evaluate_with_costs(
        &self,
        candidate: QuorumCandidate,
        measured: &ResultTable,
        costs: &ResultTable,
    ) -> CandidateResult {
        let target = self.target_freshness;
        let by_seed = fresh_by_seed(&measured.seeds);
        let fresh = self.estimate(&by_seed);
        let is_overlapping = candidate.r > candidate.n.saturating_sub(candidate.w);
        let predicted = if is_overlapping && candidate.max_staleness <= Some(self.read_delay) {
            // In the model, overlapping quorums are fresh with any delays.
            Some(1.0)
        } else if candidate.max_staleness.is_some() {
            None
        } else {
            average(&Vec::from_iter(measured.seeds.iter().filter_map(|run| run.freshness?.predicted)))
        };
        let share_of_reads = |count: fn(ProbeResults) -> u64| {
            let total = measured.seeds.iter().filter_map(|run| run.freshness).map(count).sum();
            Rate::new(total, measured.figure(Measure::Stale).n).rate
        };
        let workload_fresh = share_of_reads(|it| it.stale_reads).map(|stale| 1.0 - stale);
        let single_replica_reads = share_of_reads(|it| it.single_replica_reads);
        let has_useless_bound = candidate.max_staleness.is_some() && single_replica_reads < Some(0.5);
        let missing_runs = by_seed.iter().filter(|run| run.high < target).count() as f64;
        let doubts = [
            (!SeedResults::served_workload(&measured.seeds), InconclusiveReason::WorkloadNotServed),
            (fresh.n == 0, InconclusiveReason::NoProbes),
            (fresh.low < target, InconclusiveReason::IntervalContainsTarget),
            (workload_fresh.is_some_and(|fresh| fresh < target), InconclusiveReason::WorkloadDisagrees),
            (predicted.is_some_and(|fresh| fresh < target), InconclusiveReason::PredictionDisagrees),
            (missing_runs / by_seed.len() as f64 >= MISSING_RUNS_LIMIT, InconclusiveReason::RunsDisagree),
        ];
        let verdict = match doubts.into_iter().find(|(applies, _)| *applies) {
            _ if is_saturated(&measured.seeds) => AdviceVerdict::Inconclusive(InconclusiveReason::Saturated),
            _ if fresh.high < target => AdviceVerdict::Misses,
            Some((_, reason)) => AdviceVerdict::Inconclusive(reason),
            None if has_useless_bound && self.only.is_none() => AdviceVerdict::NoGain,
            None => AdviceVerdict::Meets,
        };
        CandidateResult {
            candidate,
            verdict,
            fresh: fresh.rate,
            low: fresh.low,
            high: fresh.high,
            probes: fresh.n,
            predicted,
            workload_fresh,
            single_replica_reads,
            tolerated_failures: candidate.n.saturating_sub(candidate.r.max(candidate.w)),
            results: costs.clone(),
            precision_reached: self.sampling.is_precise(&by_seed),
        }
    }
}

fn is_saturated(runs: &[SeedResults]) -> bool {
    runs.iter().any(|run| run.figure(Measure::Utilization).value >= Some(SATURATED))
}

/// Returns the fraction of fresh probes in each run.
fn fresh_by_seed(runs: &[SeedResults]) -> Vec<Rate> {
    let probed = runs.iter().filter_map(|run| run.freshness);
    probed.map(|results| Rate::new(results.fresh_probes, results.probes)).collect()
}

/// Rounds up to an integer.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a number of reads")]
fn ceil_to_u64(number: f64) -> u64 {
    libm::ceil(number) as u64
}
