//! Reduces the simulations of one configuration, one per seed, to staleness, failure and latency figures.

use chinwag_history::metrics::{
    LatencySamples, ReadAges, StalenessSamples, VisibilityCurve, VisibilitySamples, latencies, local_reads,
    lost_to_skew, millis, sample_staleness,
};
use chinwag_history::statistics::{
    MeanEstimate, Proportion, Rate, average, is_among_timeouts, nearest_rank, pool_over_seeds,
};
use serde::{Deserialize, Serialize};

use super::ProbeResults;
use crate::experiment::ExperimentResults;
use crate::summary::{Traffic, TrafficPerRequest};

/// The results of one configuration, over all its seeds.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Measurements {
    /// The results of each seed, in the order of the seeds.
    pub runs: Vec<SweepRun>,
    /// The response time of reads: from the scheduled send time to completion.
    pub read: LatencyStats,
    /// The response time of writes.
    pub write: LatencyStats,
    /// The service time of reads: from the actual send time to completion.
    pub read_service: LatencyStats,
    /// The service time of writes.
    pub write_service: LatencyStats,
    /// The percentiles of the age of the reads of all seeds.
    pub age: ReadAges,
    /// The t-visibility, pooled over the seeds. `None` unless the reads were probes.
    pub visibility: Option<VisibilityCurve>,
}

/// The results of one configuration with one seed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SweepRun {
    /// The seed.
    pub seed: u64,
    /// The number of successful reads.
    pub reads: u64,
    /// The number of successful reads that missed an acknowledged write.
    pub stale: u64,
    /// The number of further reads that may have been stale, which the history does not decide.
    pub uncertain: u64,
    /// The [age of the stalest read](crate::summary::RunSummary::stalest_ms) in milliseconds.
    pub stalest_ms: Option<f64>,
    /// The number of successful reads that were [local](local_reads).
    pub local_reads: u64,
    /// The traffic between the nodes.
    pub traffic: Option<Traffic>,
    /// See [`RunSummary::utilization`](crate::summary::RunSummary::utilization).
    pub utilization: Option<f64>,
    /// The number of acknowledged writes that were [lost to clock skew](lost_to_skew), if timestamps came from wall clocks.
    pub lost_to_skew: Option<u64>,
    /// The number of reads that were rejected or timed out.
    pub failed_reads: u64,
    /// The number of acknowledged writes.
    pub writes: u64,
    /// The number of writes that were rejected or timed out.
    pub failed_writes: u64,
    /// The number of operations that were planned but [not sent](crate::summary::RunSummary::unsent).
    pub unsent: u64,
    /// The results of the probes, if the configuration has a probe delay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freshness: Option<ProbeResults>,
    /// The mean response time of all reads and writes, in milliseconds. `None` if every request was rejected.
    pub mean_ms: Option<f64>,
}

/// Latencies in milliseconds. Timeouts count with the time that the client waited, and rejected requests are excluded. A
/// figure is `None` if there are [too few requests](chinwag_history::statistics::supports_quantile) for it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct LatencyStats {
    /// The mean.
    pub mean_ms: Option<f64>,
    /// The median.
    pub p50_ms: Option<f64>,
    /// The 99th percentile.
    pub p99_ms: Option<f64>,
    /// True if the median falls among timeouts.
    pub p50_is_lower_bound: bool,
    /// True if the 99th percentile falls among timeouts.
    pub p99_is_lower_bound: bool,
}

/// The counts and the latency samples of one simulation, without its preload and warm-up.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RunSamples {
    /// The numbers of requests.
    pub counts: SweepRun,
    reads: RequestTimes,
    writes: RequestTimes,
    stale_ages_ns: Vec<u64>,
    visibility: Option<VisibilitySamples>,
}

/// The latencies of the reads or the writes of one simulation, rounded to microseconds.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct RequestTimes {
    response_ms: Vec<f64>,
    service_ms: Vec<f64>,
    /// The number of requests whose latency is only a lower bound.
    timeouts: u64,
}

impl RequestTimes {
    fn new(LatencySamples { response_ms, service_ms, timeouts }: LatencySamples) -> Self {
        let rounded = |times: Vec<f64>| times.into_iter().map(round_to_microseconds).collect();
        Self { response_ms: rounded(response_ms), service_ms: rounded(service_ms), timeouts }
    }
}

impl LatencyStats {
    pub(super) fn new(mut times_ms: Vec<f64>, timeouts: u64) -> Self {
        times_ms.sort_unstable_by(f64::total_cmp);
        let requests = times_ms.len() as u64;
        let [p50_ms, p99_ms] = [500, 990].map(|per_mille| nearest_rank(&times_ms, per_mille).copied());
        Self {
            mean_ms: average(&times_ms).map(round_to_microseconds),
            p50_ms,
            p99_ms,
            p50_is_lower_bound: p50_ms.is_some() && is_among_timeouts(0.5, timeouts, requests),
            p99_is_lower_bound: p99_ms.is_some() && is_among_timeouts(0.01, timeouts, requests),
        }
    }
}

impl From<ExperimentResults> for RunSamples {
    fn from(
        ExperimentResults { history, compact_history, unsent, traffic, utilization, .. }: ExperimentResults,
    ) -> Self {
        let StalenessSamples { stale, ages_ns, visibility } = sample_staleness(&compact_history);
        let stalest_ms = (stale.n > 0).then(|| millis(ages_ns.iter().copied().max().unwrap_or(0)));
        let mut counts = SweepRun {
            seed: history.header.seed.unwrap_or_default(),
            stale: stale.count,
            uncertain: stale.uncertain,
            stalest_ms,
            local_reads: local_reads(&compact_history).count,
            traffic,
            utilization,
            lost_to_skew: lost_to_skew(&compact_history).map(|lost| lost.count),
            unsent,
            ..SweepRun::default()
        };
        for operation in history.operations.iter().filter(|it| it.sent >= history.measured_from_ns) {
            match (operation.is_write(), operation.is_answered()) {
                (false, true) => counts.reads += 1,
                (false, false) => counts.failed_reads += 1,
                (true, true) => counts.writes += 1,
                (true, false) => counts.failed_writes += 1,
            }
        }
        let [reads, writes] = latencies(&compact_history, history.measured_from_ns);
        counts.mean_ms =
            average(&[&reads.response_ms[..], &writes.response_ms].concat()).map(round_to_microseconds);
        Self {
            counts,
            reads: RequestTimes::new(reads),
            writes: RequestTimes::new(writes),
            stale_ages_ns: ages_ns,
            visibility,
        }
    }
}

impl FromIterator<RunSamples> for Measurements {
    fn from_iter<I: IntoIterator<Item = RunSamples>>(runs: I) -> Self {
        let runs: Vec<RunSamples> = runs.into_iter().collect();
        let stats = |kind: fn(&RunSamples) -> &RequestTimes| {
            let times = || runs.iter().map(kind);
            let timeouts = times().map(|it| it.timeouts).sum();
            let response_ms = times().flat_map(|it| &it.response_ms).copied().collect();
            let service_ms = times().flat_map(|it| &it.service_ms).copied().collect();
            (LatencyStats::new(response_ms, timeouts), LatencyStats::new(service_ms, timeouts))
        };
        let (read, read_service) = stats(|run| &run.reads);
        let (write, write_service) = stats(|run| &run.writes);
        let stale_ages_ns = runs.iter().flat_map(|run| &run.stale_ages_ns).copied().collect();
        let probes: Option<Vec<_>> = runs.iter().map(|run| run.visibility.as_ref()).collect();
        Self {
            read,
            write,
            read_service,
            write_service,
            age: ReadAges::new(stale_ages_ns, runs.iter().map(|run| run.counts.reads).sum()),
            visibility: probes.map(|probes| VisibilitySamples::pool(&probes).curve()),
            runs: runs.into_iter().map(|run| run.counts).collect(),
        }
    }
}

impl Measurements {
    /// Returns the stale rate of each seed.
    #[must_use]
    pub fn stale_by_seed(&self) -> Vec<Rate> {
        self.runs.iter().map(SweepRun::stale_rate).collect()
    }

    /// Returns the fraction of the reads and writes sent that were rejected or timed out.
    #[must_use]
    pub fn failed(&self) -> Rate {
        self.pooled(|run| Rate::new(run.failed_reads + run.failed_writes, run.requests()))
    }

    /// Returns the fraction of the reads sent that were rejected or timed out.
    #[must_use]
    pub fn failed_reads(&self) -> Rate {
        self.pooled(|run| Rate::new(run.failed_reads, run.failed_reads + run.reads))
    }

    /// Returns the fraction of successful reads that were [local](local_reads).
    #[must_use]
    pub fn local_reads(&self) -> Rate {
        self.pooled(|run| Rate::new(run.local_reads, run.reads))
    }

    /// Returns the age of the stalest read of any seed, in milliseconds.
    #[must_use]
    pub fn stalest_ms(&self) -> Option<f64> {
        self.runs.iter().filter_map(|run| run.stalest_ms).reduce(f64::max)
    }

    /// Returns the fraction of acknowledged writes that were lost to clock skew, if timestamps came from wall clocks.
    #[must_use]
    pub fn lost_to_skew(&self) -> Option<f64> {
        let lost = self.runs.iter().map(|run| run.lost_to_skew).sum::<Option<u64>>()?;
        Proportion::new(lost, self.total(|run| run.writes)).rate
    }

    /// Returns the highest [utilization](SweepRun::utilization) of any seed.
    #[must_use]
    pub fn utilization(&self) -> Option<f64> {
        self.runs.iter().filter_map(|run| run.utilization).reduce(f64::max)
    }

    /// Returns the traffic between the nodes per request.
    #[must_use]
    pub fn per_request(&self) -> TrafficPerRequest {
        TrafficPerRequest::of(self.runs.iter().map(|run| (run.traffic, run.requests())))
    }

    /// Returns the mean of [`SweepRun::mean_ms`] over the seeds that have one.
    #[must_use]
    pub fn mean_ms(&self) -> Option<MeanEstimate> {
        MeanEstimate::of(&self.runs.iter().filter_map(|run| run.mean_ms).collect::<Vec<_>>())
    }

    /// Returns false if most reads or most writes failed, or if most operations were never sent. Staleness and
    /// latency then describe a much lighter workload than the one that was requested.
    pub(crate) fn served_workload(&self) -> bool {
        SweepRun::served_workload(&self.runs)
    }

    /// Returns true if there are stale reads, and several seeds all gave the same counts.
    pub(super) fn seeds_have_no_effect(&self) -> bool {
        let [first, others @ ..] = &self.runs[..] else { return false };
        let is_same = |run: &SweepRun| (run.stale, run.reads) == (first.stale, first.reads);
        first.stale > 0 && !others.is_empty() && others.iter().all(is_same)
    }

    fn pooled(&self, rate: impl Fn(&SweepRun) -> Rate) -> Rate {
        pool_over_seeds(&self.runs.iter().map(rate).collect::<Vec<_>>())
    }

    pub(crate) fn total(&self, count: fn(&SweepRun) -> u64) -> u64 {
        self.runs.iter().map(count).sum()
    }
}

impl SweepRun {
    /// See [`Measurements::served_workload`].
    pub(crate) fn served_workload(runs: &[Self]) -> bool {
        let total = |count: fn(&Self) -> u64| runs.iter().map(count).sum::<u64>();
        total(|run| run.failed_reads) <= total(|run| run.reads)
            && total(|run| run.failed_writes) <= total(|run| run.writes)
            && total(|run| run.unsent)
                <= total(|run| run.reads + run.writes + run.failed_reads + run.failed_writes)
    }

    /// Returns the fraction of successful reads that were stale.
    #[must_use]
    pub fn stale_rate(&self) -> Rate {
        Proportion { uncertain: self.uncertain, ..Proportion::new(self.stale, self.reads) }.into()
    }

    const fn requests(&self) -> u64 {
        self.reads + self.failed_reads + self.writes + self.failed_writes
    }
}

fn round_to_microseconds(milliseconds: f64) -> f64 {
    libm::round(milliseconds * 1000.0) / 1000.0
}
