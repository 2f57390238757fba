//! Runs one configuration: a simulation for each seed, and what its clients saw in numbers.

use std::time::Duration;

use chinwag_fuzz_net::{LinkFaults, Scenario};
use chinwag_node::membership::ReplicationFactor;
use serde::{Deserialize, Serialize};

use super::sums::average;
use super::{Configuration, Pattern, Sweep};
use crate::compact::CompactHistory;
use crate::lab::{ClusterPlan, Experiment, ExperimentError, Shape};
use crate::metrics::{StalenessChecker, VisibilityEvidence, WriteOrder, latencies, nearest_rank};
use crate::workload::{Basis, Keys, Workload};

/// How many keys the clients share.
const KEYS: usize = 5;
/// Keys are looked for among so many names: on each preference list of fifty members there are some.
const NAMES: usize = 4096;
/// How often a second a client reads a key and writes it back.
const ROUNDS_PER_SECOND: f64 = 2.0;
/// What an operation without an answer took at least: the time its client waits.
const TIME_LIMIT: u64 = 1_000_000_000;

/// What came of one configuration.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Outcome {
    /// Its settings.
    #[serde(flatten)]
    pub configuration: Configuration,
    /// One for each seed, in their order.
    pub runs: Vec<Run>,
    /// How long reads took, over all runs.
    pub read: Took,
    /// How long writes took.
    pub write: Took,
}

/// What clients saw with one seed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Run {
    /// The seed.
    pub seed: u32,
    /// Reads that were answered.
    pub reads: u64,
    /// Those that missed an acknowledged write.
    pub stale: u64,
    /// Reads without an answer: refused, as too few replicas could be reached, or given up after a second.
    pub unanswered: u64,
    /// A read and the write that follows took so long together on average, in milliseconds, one given up counting as a
    /// second; absent if all were refused.
    pub round_ms: Option<f64>,
}

/// Latencies in milliseconds, from when an operation was due; absent if all were refused.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Took {
    /// The median.
    pub p50_ms: Option<f64>,
    /// 99 % took at most this.
    pub p99_ms: Option<f64>,
}

impl Sweep {
    /// Simulates one of its configurations, with one seed after the other.
    ///
    /// # Errors
    /// [`ExperimentError`] if a simulation could not be run to its end.
    ///
    /// # Panics
    /// If called from within a tokio runtime, or if no runtime can be made.
    pub fn run(&self, configuration: &Configuration) -> Result<Outcome, ExperimentError> {
        let keys = configuration.keys();
        let (mut runs, mut reads, mut writes) = (Vec::new(), Vec::new(), Vec::new());
        for seed in 1..=self.seeds {
            // What does not divide evenly falls to the first seeds.
            let gets = configuration.gets / self.seeds + u32::from(seed <= configuration.gets % self.seeds);
            let history = configuration.experiment(&keys, gets, seed.into())?.trial()?;
            let seen = Seen::of(&CompactHistory::from_history(&history));
            runs.push(Run {
                seed,
                reads: seen.reads,
                stale: seen.stale,
                unanswered: u64::from(gets).saturating_sub(seen.reads),
                round_ms: average(&seen.read_times)
                    .zip(average(&seen.write_times))
                    .map(|(read, write)| read + write),
            });
            reads.extend(seen.read_times);
            writes.extend(seen.write_times);
        }
        let (read, write) = (Took::of(reads), Took::of(writes));
        Ok(Outcome { configuration: configuration.clone(), runs, read, write })
    }
}

impl Configuration {
    fn shape(&self) -> Shape {
        let n = ReplicationFactor::new(self.n).expect("a sweep has no other n");
        Shape::Copies { members: self.nodes, named: "node", n }
    }

    /// The keys of its load, on as many preference lists as its pattern wants.
    fn keys(&self) -> Vec<String> {
        let names: Vec<String> = (0..NAMES).map(|number| format!("key{number}")).collect();
        let lists = self.shape().by_preference_list(&names);
        match self.pattern {
            Pattern::Clustered => {
                let fullest = lists.into_iter().max_by_key(Vec::len).unwrap_or_default();
                fullest.into_iter().take(KEYS).collect()
            }
            // Lists that follow each other have their first owner in common: those chosen are far apart.
            Pattern::Distributed => {
                let list = |key: usize| if lists.len() < KEYS { key } else { key * lists.len() / KEYS };
                (0..KEYS).map(|key| lists[list(key) % lists.len()][key / lists.len()].clone()).collect()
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
            update: Basis::Read,
            levels: vec![(self.r, 1.0)],
            write_level: Some(self.w),
            ..Workload::new(Keys::zipfian(keys.to_vec()).expect("every list has a key"), seed)
        };
        let shape = self.shape();
        // It ends when the first operation is due that is one too many.
        let end = workload.clone().plan()?.nth(gets as usize).map_or(Duration::ZERO, |it| it.intended);
        let links = LinkFaults { latency: self.delay.clone(), drop: self.drop, ..LinkFaults::default() };
        let mut scenario = Scenario::steady("sweep", end, links);
        if self.down > 0.0 {
            let away = Duration::from_secs(60).div_f64(self.up);
            scenario = scenario.with_crashes(self.down * f64::from(self.nodes), away);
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

/// What the clients of one run saw.
#[derive(Debug, Default)]
struct Seen {
    reads: u64,
    stale: u64,
    /// Milliseconds.
    read_times: Vec<f64>,
    write_times: Vec<f64>,
}

impl Seen {
    fn of(ledger: &CompactHistory) -> Self {
        let (mut seen, from) = (Self::default(), ledger.measured_from_ns());
        for key in 0..ledger.key_count() {
            let operations = ledger.operations(key);
            let order = WriteOrder::new(operations.iter().collect(), VisibilityEvidence::ReturnedOrCovered);
            for verdict in StalenessChecker::new(&order).verdicts().iter().filter(|it| it.sent_ns >= from) {
                seen.reads += 1;
                seen.stale += u64::from(verdict.acknowledged.missing > 0);
            }
        }
        [seen.read_times, seen.write_times] = latencies(ledger, from, TIME_LIMIT);
        seen
    }
}

impl Took {
    fn of(mut times: Vec<f64>) -> Self {
        times.sort_unstable_by(f64::total_cmp);
        let quantile = |thousandths| nearest_rank(&times, thousandths).copied();
        Self { p50_ms: quantile(500), p99_ms: quantile(990) }
    }
}
