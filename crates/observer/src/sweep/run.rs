//! Runs one configuration of a sweep: one simulation per seed, reduced to staleness and latency figures.

use std::time::Duration;

use chinwag_fuzz_net::{LinkFaults, Scenario};
use chinwag_node::membership::ReplicationFactor;
use serde::{Deserialize, Serialize};

use super::statistics::average;
use super::{KeyPattern, Sweep, SweepPoint};
use crate::compact::CompactHistory;
use crate::lab::{ClusterPlan, ClusterShape, Experiment, ExperimentError};
use crate::metrics::{StalenessChecker, VisibilityEvidence, WriteOrder, latencies, nearest_rank};
use crate::workload::{ContextSource, Workload, WorkloadKeys};

/// The number of keys that the clients share.
const KEY_COUNT: usize = 5;
/// The number of candidate key names, which is enough to put some on every preference list of fifty nodes.
const CANDIDATE_KEYS: usize = 4096;
/// The number of read-modify-writes per client and second.
const ROUNDS_PER_SECOND: f64 = 2.0;
/// The clients' timeout, which is the latency assumed for an operation without a response.
const TIMEOUT_NS: u64 = 1_000_000_000;

/// The results of one configuration of a sweep.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PointResult {
    /// The configuration.
    #[serde(flatten)]
    pub configuration: SweepPoint,
    /// The results of each seed, in the order of the seeds.
    pub runs: Vec<SweepRun>,
    /// The latency of reads, over all runs.
    pub read: LatencyPercentiles,
    /// The latency of writes, over all runs.
    pub write: LatencyPercentiles,
}

/// The results of one configuration with one seed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SweepRun {
    /// The seed.
    pub seed: u32,
    /// The number of successful reads.
    pub reads: u64,
    /// The number of successful reads that missed an acknowledged write.
    pub stale: u64,
    /// The number of failed reads: rejected because too few replicas were reachable, or timed out after one
    /// second.
    pub unanswered: u64,
    /// The mean latency of a read plus that of the write that follows it, in milliseconds. A timeout counts
    /// as one second. `None` if all reads or all writes were rejected.
    pub round_ms: Option<f64>,
}

/// Latency percentiles in milliseconds, measured from each operation's intended send time. `None` if all
/// operations were rejected.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct LatencyPercentiles {
    /// The median.
    pub p50_ms: Option<f64>,
    /// The 99th percentile.
    pub p99_ms: Option<f64>,
}

impl Sweep {
    /// Simulates one of the sweep's configurations with each seed in turn.
    ///
    /// # Errors
    /// [`ExperimentError`] if a simulation could not be completed.
    ///
    /// # Panics
    /// If called from within a tokio runtime, or if no runtime can be created.
    pub fn run(&self, configuration: &SweepPoint) -> Result<PointResult, ExperimentError> {
        let keys = configuration.keys();
        let mut runs = Vec::new();
        let mut reads = Vec::new();
        let mut writes = Vec::new();
        for seed in 1..=self.seeds {
            // The remainder of the division goes to the first seeds.
            let gets = configuration.gets / self.seeds + u32::from(seed <= configuration.gets % self.seeds);
            let history = configuration.experiment(&keys, gets, seed.into())?.simulate_history()?;
            let measured = RunMeasurements::of(&CompactHistory::from_history(&history));
            runs.push(SweepRun {
                seed,
                reads: measured.reads,
                stale: measured.stale,
                unanswered: u64::from(gets).saturating_sub(measured.reads),
                round_ms: average(&measured.read_latencies_ms)
                    .zip(average(&measured.write_latencies_ms))
                    .map(|(read, write)| read + write),
            });
            reads.extend(measured.read_latencies_ms);
            writes.extend(measured.write_latencies_ms);
        }
        let read = LatencyPercentiles::of(reads);
        let write = LatencyPercentiles::of(writes);
        Ok(PointResult { configuration: configuration.clone(), runs, read, write })
    }
}

impl SweepPoint {
    fn shape(&self) -> ClusterShape {
        let n = ReplicationFactor::new(self.n).expect("a sweep has no other n");
        ClusterShape::Custom { nodes: self.nodes, name_prefix: "node", n }
    }

    /// Returns the workload's keys, on as many preference lists as the pattern requires.
    fn keys(&self) -> Vec<String> {
        let names: Vec<String> = (0..CANDIDATE_KEYS).map(|number| format!("key{number}")).collect();
        let lists = self.shape().by_preference_list(&names, &[]);
        match self.pattern {
            KeyPattern::Clustered => {
                let fullest = lists.into_iter().max_by_key(Vec::len).unwrap_or_default();
                fullest.into_iter().take(KEY_COUNT).collect()
            }
            // Adjacent lists share their first primary, so choose lists that are far apart.
            KeyPattern::Distributed => {
                let list =
                    |key: usize| if lists.len() < KEY_COUNT { key } else { key * lists.len() / KEY_COUNT };
                (0..KEY_COUNT).map(|key| lists[list(key) % lists.len()][key / lists.len()].clone()).collect()
            }
        }
    }

    pub(super) fn experiment(
        &self,
        keys: &[String],
        gets: u32,
        seed: u64,
    ) -> Result<Experiment, ExperimentError> {
        let workload = Workload {
            sessions: self.clients,
            rate: f64::from(self.clients) * ROUNDS_PER_SECOND,
            preload: true,
            read_share: 0.0,
            delete_share: 0.0,
            context_share: 1.0,
            update: ContextSource::Read,
            levels: vec![(self.r, 1.0)],
            write_level: Some(self.w),
            ..Workload::new(WorkloadKeys::zipfian(keys.to_vec()).expect("every list has a key"), seed)
        };
        let shape = self.shape();
        // The run ends when the first operation beyond `gets` is due.
        let end = workload.clone().plan()?.nth(gets as usize).map_or(Duration::ZERO, |it| it.intended);
        let links = LinkFaults { latency: self.delay.clone(), drop: self.drop, ..LinkFaults::default() };
        let mut scenario = Scenario::steady("sweep", end, links);
        if self.down > 0.0 {
            let mean_downtime = Duration::from_secs(60).div_f64(self.up);
            scenario = scenario.with_crashes(self.down * f64::from(self.nodes), mean_downtime);
        }
        let names = shape.names();
        Ok(Experiment {
            cluster: ClusterPlan::new(shape),
            scenario: scenario.with_nemesis(seed, names.iter().map(|name| name.as_str())),
            workload,
            keys: keys.to_vec(),
            seed,
            configuration: serde_json::Value::Null,
        })
    }
}

/// The reads and latencies of one run.
#[derive(Debug, Default)]
struct RunMeasurements {
    reads: u64,
    stale: u64,
    read_latencies_ms: Vec<f64>,
    write_latencies_ms: Vec<f64>,
}

impl RunMeasurements {
    fn of(history: &CompactHistory) -> Self {
        let mut measured = Self::default();
        let from = history.measured_from_ns();
        for key in 0..history.key_count() {
            let operations = history.operations(key);
            let order = WriteOrder::new(operations.iter().collect(), VisibilityEvidence::ReturnedOrCovered);
            for verdict in
                StalenessChecker::new(&order).verdicts().iter().filter(|verdict| verdict.sent_ns >= from)
            {
                measured.reads += 1;
                measured.stale += u64::from(verdict.acknowledged.missing > 0);
            }
        }
        [measured.read_latencies_ms, measured.write_latencies_ms] = latencies(history, from, TIMEOUT_NS);
        measured
    }
}

impl LatencyPercentiles {
    fn of(mut times: Vec<f64>) -> Self {
        times.sort_unstable_by(f64::total_cmp);
        let quantile = |thousandths| nearest_rank(&times, thousandths).copied();
        Self { p50_ms: quantile(500), p99_ms: quantile(990) }
    }
}
