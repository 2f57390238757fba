//! Measures a history: how stale its reads were, how much was missing, how soon writes became visible, and how long
//! operations took, per consistency level. Every number comes from what clients saw; nothing is asked of the cluster.
//!
//! The definitions, for a read `r` and the writes (puts and deletes) of its key:
//!
//! - `D(r)`: the writes acknowledged before `r` was sent. The *observed* variant adds each write of unknown outcome from
//!   the moment an earlier read that returned it ended. Equal times are no order: such a write is still in flight.
//! - `w ⊑ r`: `r` returned `w`, or `r`'s context covers `w`'s dot, or `r` returned a version whose writer knew `w`. What a
//!   writer knew is what the operation whose context it supplied returned and covered, and so on back.
//! - `M(r)`: the writes of `D(r)` for which `w ⊑ r` does not hold. `r` is **stale** if there is one: a missing sibling
//!   counts. It is stale in the **lenient** sense if no maximal element of `D(r)` is known to it at all.
//!
//! Where a put overwrites whatever is there ([`DataModel::Register`](crate::history::DataModel)), a read knows whatever was not
//! certainly written later than what it returned: `w ⊑ r` unless `w` began after the returned version's write had ended, or
//! after a read that returned it had.
//!
//! A context is taken to cover the whole past of what it covers, as those of a correct store do, so a history that tells
//! contexts must tell the dots of acknowledged writes too. Gets without an answer
//! are left out and counted. A put is recognized by its value, a delete by its dot; a delete whose dot the client never
//! learned cannot be recognized, so it is no element of `D`.

use std::collections::BTreeMap;

use crate::compact::{CompactHistory, CompactOperation};
use crate::history::{ConsistencyLevel, Operation};
use serde::{Deserialize, Serialize};

mod block_bootstrap;
mod chain;
mod coordinators;
mod frontier;
mod interval;
mod latency;
mod order;
mod staleness;
mod timeline;
mod visibility;
mod write_set;
mod writers;

pub use block_bootstrap::{BlockedTrials, BootstrapBlock, BootstrapInterval, RateEstimate};
use coordinators::{CoordinatorAccumulators, NodePairAccumulator};
pub use coordinators::{CoordinatorMetrics, NodePairStaleness};
pub use interval::{Rate, wilson};
use interval::{isotonic, mean_interval};
pub use latency::{LatencyDistribution, LatencyQuantile, OperationLatencies, latencies, nearest_rank};
pub use order::{VisibilityEvidence, WriteOrder};
pub(crate) use staleness::for_each_missed_set;
pub use staleness::{ReadStaleness, ReadVerdict, StalenessChecker};
pub use timeline::TimelineBucket;
pub use visibility::{TVisibility, VisibilityBin, VisibilityCurve, VisibilityThreshold};
pub(crate) use visibility::{VisibilityHistogram, bin_edges};
pub use write_set::{WriteIndex, WriteSet};

/// The most entries of `KStaleness::exceeding` and of `SiblingStats::reads_by_count`; the last one of the latter holds the rest.
pub const DISTRIBUTION_LEN_MAX: usize = 17;

/// How to measure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetricsSettings {
    /// The least latency an operation of unknown outcome counts with: the client's time limit, in nanoseconds. It
    /// matters for operations the run ended before.
    pub timeout_ns: u64,
    /// The width of one bucket over time, in nanoseconds and at least 1; none to choose one that gives at most 120.
    pub bucket_ns: Option<u64>,
}

impl Default for MetricsSettings {
    fn default() -> Self {
        Self { timeout_ns: 1_000_000_000, bucket_ns: None }
    }
}

/// Everything measured of one history.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HistoryMetrics {
    /// From the run's start to the last moment in the history, in milliseconds.
    pub duration_ms: f64,
    /// All operations.
    pub operations: u64,
    /// Operations of unknown outcome.
    pub unknown: u64,
    /// Operations that were refused.
    pub errors: u64,
    /// Stale reads of all levels.
    pub stale: RateEstimate,
    /// The width of the buckets over time, in milliseconds.
    pub bucket_ms: f64,
    /// One entry per level that occurs, in the order of levels.
    pub levels: Vec<LevelMetrics>,
    /// Time from intended to done at all levels.
    pub latency: OperationLatencies,
    /// One entry per member that was sent an operation.
    pub members: Vec<CoordinatorMetrics>,
}

/// What was measured at one consistency level.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LevelMetrics {
    /// The level.
    pub level: ConsistencyLevel,
    /// All operations.
    pub operations: u64,
    /// Gets that were answered; the others are in `unknown` or `errors`.
    pub reads: u64,
    /// Puts and deletes, whatever their outcome.
    pub writes: u64,
    /// Operations of unknown outcome.
    pub unknown: u64,
    /// Operations that were refused.
    pub errors: u64,
    /// Answered reads with any acknowledged write missing.
    pub stale: RateEstimate,
    /// Answered reads that know nothing of the newest acknowledged writes.
    pub stale_lenient: RateEstimate,
    /// As `stale`, among acknowledged or observed writes.
    pub stale_observed: RateEstimate,
    /// As `stale_lenient`, among acknowledged or observed writes.
    pub stale_lenient_observed: RateEstimate,
    /// Stale reads by the member asked and the one that had taken the key's newest write, for each two with such reads.
    #[serde(default)]
    pub stale_after: Vec<NodePairStaleness>,
    /// How many acknowledged writes reads missed.
    pub k_staleness: KStaleness,
    /// How soon an acknowledged write was visible.
    pub visibility: TVisibility,
    /// Concurrent values per read.
    pub siblings: SiblingStats,
    /// Time from intended to done.
    pub latency: OperationLatencies,
    /// The run in equal slices of time.
    pub timeline: Vec<TimelineBucket>,
}

/// The distribution of `|M(r)|` over answered reads.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct KStaleness {
    /// The mean; absent without reads.
    pub mean: Option<f64>,
    /// The 95 % interval of the mean, as if reads were independent; absent with fewer than two.
    #[serde(default)]
    pub mean_within: Option<(f64, f64)>,
    /// The most writes one read missed.
    pub max: u64,
    /// At index `j`, the share of reads that missed more than `j` writes; ends where it reaches 0, or at
    /// [`DISTRIBUTION_LEN_MAX`] entries.
    pub exceeding: Vec<f64>,
}

/// Values returned per read that returned any.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SiblingStats {
    /// The mean; absent if no read returned a value.
    pub mean: Option<f64>,
    /// The 95 % interval of the mean, as if reads were independent; absent with fewer than two.
    #[serde(default)]
    pub mean_within: Option<(f64, f64)>,
    /// 99 % of reads returned at most this many.
    pub p99: u64,
    /// The most one read returned.
    pub max: u64,
    /// At index `i`, the answered reads that returned `i` values; the last of [`DISTRIBUTION_LEN_MAX`] holds all above.
    pub reads_by_count: Vec<u64>,
}

/// Measures a history: what was sent before its `measured_from_ns` is known to the reads that follow, and counted nowhere.
#[must_use]
pub fn measure(history: &CompactHistory, settings: &MetricsSettings) -> HistoryMetrics {
    let end_ns = history.end_ns();
    let bucket_ns = settings.bucket_ns.unwrap_or_else(|| timeline::bucket_width(end_ns)).max(1);

    let from_ns = history.measured_from_ns();
    let mut stale = BlockedTrials::default();
    let mut accumulators: BTreeMap<ConsistencyLevel, LevelAccumulator<'_>> = BTreeMap::new();
    let measured = (0..).zip(history.entries()).filter(|(_, entry)| entry.sent_ns >= from_ns);
    let entry_indexes: Vec<u32> = measured.map(|(entry_index, _)| entry_index).collect();
    for &entry_index in &entry_indexes {
        accumulators
            .entry(history.entries()[entry_index as usize].level)
            .or_default()
            .entry_indexes
            .push(entry_index);
    }
    let mut nodes = CoordinatorAccumulators::new(history, entry_indexes.iter().copied());
    for key in 0..history.key_count() {
        let operations = history.operations(key);
        let order =
            WriteOrder::new(operations.iter().collect(), VisibilityEvidence::for_model(history.model()));
        let checker = StalenessChecker::new(&order);
        let verdicts = checker.verdicts().into_iter().zip(&checker.reads);
        for (verdict, &at) in verdicts.filter(|(verdict, _)| verdict.sent_ns >= from_ns) {
            let block = BootstrapBlock::new(key, verdict.sent_ns, end_ns);
            let (bucket_index, is_stale) = (verdict.sent_ns / bucket_ns, verdict.acknowledged.missing > 0);
            stale.add(block, is_stale);
            let node_of = |at: usize| history.node(history.entry_indexes(key)[at]);
            nodes.add_read(node_of(at), bucket_index, is_stale);
            let accumulator = accumulators.entry(verdict.level).or_default();
            if let Some((_, write)) = checker.newest_before(verdict.sent_ns) {
                accumulator.stale_after.add(node_of(at), node_of(order.operation_index(write)), is_stale);
            }
            accumulator.add(block, &verdict, values_in(&operations[at]), bucket_index);
        }
    }
    let levels: Vec<LevelMetrics> = accumulators
        .into_iter()
        .map(|(level, accumulator)| accumulator.metrics(level, history, bucket_ns, settings.timeout_ns))
        .collect();

    HistoryMetrics {
        duration_ms: millis(end_ns),
        operations: levels.iter().map(|level| level.operations).sum(),
        unknown: levels.iter().map(|level| level.unknown).sum(),
        errors: levels.iter().map(|level| level.errors).sum(),
        stale: stale.estimate(BOOTSTRAP_SEED),
        bucket_ms: millis(bucket_ns),
        levels,
        latency: OperationLatencies::compute(history, &entry_indexes, settings.timeout_ns),
        members: nodes.metrics(history, bucket_ns, settings.timeout_ns),
    }
}

/// The seed of what is drawn for intervals: a history has one summary.
const BOOTSTRAP_SEED: u64 = 1;

/// What is counted of one level, read by read.
#[derive(Default)]
struct LevelAccumulator<'a> {
    /// Where the level's operations are in the ledger.
    entry_indexes: Vec<u32>,
    stale: BlockedTrials,
    stale_lenient: BlockedTrials,
    stale_observed: BlockedTrials,
    stale_lenient_observed: BlockedTrials,
    stale_after: NodePairAccumulator<'a>,
    reads_by_missing: BTreeMap<u64, u64>,
    reads_by_values: BTreeMap<usize, u64>,
    visibility: [VisibilityHistogram; 2],
    /// By slice of time: answered reads, and the stale ones among them.
    reads_by_bucket: BTreeMap<u64, (u64, u64)>,
}

impl LevelAccumulator<'_> {
    fn add(&mut self, block: BootstrapBlock, verdict: &ReadVerdict, values: usize, bucket_index: u64) {
        let ReadVerdict { acknowledged, observed, .. } = verdict;
        let is_stale = acknowledged.missing > 0;
        self.stale.add(block, is_stale);
        self.stale_lenient.add(block, acknowledged.missed_all_newest);
        self.stale_observed.add(block, observed.missing > 0);
        self.stale_lenient_observed.add(block, observed.missed_all_newest);
        *self.reads_by_missing.entry(acknowledged.missing).or_default() += 1;
        *self.reads_by_values.entry(values).or_default() += 1;
        if let Some(t) = verdict.since_write_ns {
            self.visibility[usize::from(verdict.contended)].add(t, !is_stale);
        }
        let (reads, stale) = self.reads_by_bucket.entry(bucket_index).or_default();
        *reads += 1;
        *stale += u64::from(is_stale);
    }

    fn metrics(
        mut self,
        level: ConsistencyLevel,
        history: &CompactHistory,
        bucket_ns: u64,
        timeout_ns: u64,
    ) -> LevelMetrics {
        let entry = |entry_index: u32| &history.entries()[entry_index as usize];
        self.entry_indexes.sort_by_cached_key(|&entry_index| entry(entry_index).sent_ns);
        let entry_indexes = self.entry_indexes.as_slice();
        let operations_of =
            |wanted: fn(&CompactOperation) -> bool| count(entry_indexes.iter().map(|&at| wanted(entry(at))));
        LevelMetrics {
            level,
            operations: entry_indexes.len() as u64,
            reads: self.reads_by_missing.values().sum(),
            writes: operations_of(CompactOperation::is_write),
            unknown: operations_of(CompactOperation::is_unknown),
            errors: operations_of(CompactOperation::is_rejected),
            stale: self.stale.estimate(BOOTSTRAP_SEED),
            stale_lenient: self.stale_lenient.estimate(BOOTSTRAP_SEED),
            stale_observed: self.stale_observed.estimate(BOOTSTRAP_SEED),
            stale_lenient_observed: self.stale_lenient_observed.estimate(BOOTSTRAP_SEED),
            stale_after: self.stale_after.metrics(),
            k_staleness: KStaleness::from_histogram(&self.reads_by_missing),
            visibility: TVisibility {
                settled: self.visibility[0].curve(),
                contended: self.visibility[1].curve(),
            },
            siblings: SiblingStats::from_histogram(&self.reads_by_values),
            latency: OperationLatencies::compute(history, entry_indexes, timeout_ns),
            timeline: timeline::timeline(
                history,
                entry_indexes,
                &self.reads_by_bucket,
                bucket_ns,
                timeout_ns,
            ),
        }
    }
}

impl KStaleness {
    /// From how many reads missed how many writes.
    pub(crate) fn from_histogram(reads_by_missing: &BTreeMap<u64, u64>) -> Self {
        let reads = reads_by_missing.values().sum();
        let max = reads_by_missing.last_key_value().map_or(0, |(&missing, _)| missing);
        let above = |j: u64| reads_by_missing.range(j + 1..).map(|(_, reads)| reads).sum();
        let all = reads_by_missing.iter().map(|(missing, reads)| missing * reads).sum();
        Self {
            mean: fraction(all, reads),
            mean_within: mean_interval(reads_by_missing.iter().map(|(&missing, &reads)| (missing, reads))),
            max,
            exceeding: (0..=max)
                .take(DISTRIBUTION_LEN_MAX)
                .filter_map(|j| fraction(above(j), reads))
                .collect(),
        }
    }
}

impl SiblingStats {
    /// From how many answered reads returned how many values.
    fn from_histogram(reads_by_values: &BTreeMap<usize, u64>) -> Self {
        let max = reads_by_values.last_key_value().map_or(0, |(&values, _)| values);
        let mut reads_by_count = vec![0; if reads_by_values.is_empty() { 0 } else { max + 1 }];
        reads_by_count.truncate(DISTRIBUTION_LEN_MAX);
        for (&values, reads) in reads_by_values {
            reads_by_count[values.min(DISTRIBUTION_LEN_MAX - 1)] += reads;
        }
        let non_empty = || reads_by_values.range(1..);
        let reads: u64 = non_empty().map(|(_, reads)| reads).sum();
        let returned = non_empty().map(|(&values, reads)| values as u64 * reads).sum();
        let within =
            |at: usize| non_empty().take_while(|(values, _)| **values <= at).map(|(_, reads)| reads).sum();
        let p99 = non_empty().map(|(&values, _)| values).find(|&values| {
            let within: u64 = within(values);
            within * 100 >= reads * 99
        });
        Self {
            mean: fraction(returned, reads),
            mean_within: mean_interval(non_empty().map(|(&values, &reads)| (values as u64, reads))),
            p99: p99.unwrap_or(0) as u64,
            max: max as u64,
            reads_by_count,
        }
    }
}

fn values_in(read: &Operation) -> usize {
    read.returned.iter().filter(|version| version.value.is_some()).count()
}

/// How many are true.
fn count(flags: impl Iterator<Item = bool>) -> u64 {
    flags.filter(|&flag| flag).count() as u64
}

/// A share of a whole; none of nothing.
fn fraction(part: u64, whole: u64) -> Option<f64> {
    (whole > 0).then(|| part as f64 / whole as f64)
}

/// Nanoseconds as milliseconds.
pub fn millis(nanoseconds: u64) -> f64 {
    nanoseconds as f64 / 1e6
}

#[cfg(test)]
mod tests;
