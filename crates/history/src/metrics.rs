//! Staleness and latency metrics of a history, per consistency level: how often reads were stale, how many
//! writes they missed, how soon writes became visible, and how long operations took. All metrics are computed
//! from client observations alone.
//!
//! The definitions, for a read `r` and the writes (puts and deletes) to its key:
//!
//! - `D(r)`: the writes acknowledged before `r` was sent. Equal times are concurrent: a write acknowledged at the
//!   instant when `r` is sent is still in flight.
//! - `w ⊑ r`, or `w` is **visible** to `r`: `r` returned `w`, or the causal context of `r` covers the dot of
//!   `w`, or `r` returned a write to which `w` is visible. A write inherits the visible writes of the
//!   operation whose context it supplied.
//! - `M(r)`: the **missed** writes, which are the writes in `D(r)` that are not visible to `r`. `r` is
//!   **stale** if it missed any write, even one sibling.
//!
//! Under [`DataModel::Register`](crate::history::DataModel), `w ⊑ r` holds unless `w` is ordered after the
//! returned version: `w` began after that version's write had ended or had been read, or the two writes overlap
//! and `w` is later in the [store's order](crate::history::Operation::store_order).
//!
//! For counters and sets, the returned value decides which writes are visible: see [`VisibilityEvidence`].
//! If the history does not decide whether a read was stale, the read is [uncertain](Proportion::uncertain).
//!
//! A causal context is assumed to be transitively closed, as in a correct store, so a history that records
//! contexts must also record the dots of acknowledged writes. Unanswered gets are counted but not checked. A
//! put is identified by its value and a delete by its dot. A delete whose dot the client never learned cannot
//! be identified, so it is not in `D`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::compact::{CompactHistory, CompactOperation};
use crate::history::ConsistencyLevel;
use crate::statistics::{BlockedTrials, BootstrapBlock, Proportion, Rate};

mod coordinators;
mod latency;
mod losses;
mod order;
mod outcomes;
mod reads;
mod regions;
mod staleness;
mod timeline;
mod visibility;
mod write_set;
mod writers;

use coordinators::{CoordinatorAccumulators, NodePairAccumulator};
pub use coordinators::{CoordinatorMetrics, NodePairStaleness};
pub use latency::{LatencyDistribution, LatencyQuantile, OperationLatencies};
use latency::{response_time_ns, service_time_ns};
pub use losses::{DiskLoss, LossCause, LossEvidence, LostWrite, UnobservedFault, lost_writes};
pub(crate) use order::CounterBounds;
pub use order::{VisibilityEvidence, WriteOrder};
pub use outcomes::{ReadOutcome, RequestOutcome, read_outcomes, request_outcomes};
pub use reads::{DISTRIBUTION_LEN_MAX, KStaleness, ReadAges, SiblingStats};
pub(crate) use reads::{SiblingAccumulator, StalenessAccumulator};
pub use regions::{RegionMetrics, WriterRegionStaleness};
pub use staleness::{ReadVerdict, StalenessChecker};
pub(crate) use staleness::{for_each_missed_set, is_violated};
pub use timeline::TimelineBucket;
pub(crate) use visibility::bin_edges;
pub use visibility::{VisibilityBin, VisibilityCurve, VisibilitySamples, VisibilityThreshold};
pub use write_set::{WriteIndex, WriteSet};

/// The parameters of [`measure`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MetricsSettings {
    /// The width of a timeline bucket in nanoseconds, at least 1. `None`, the default, selects a width that
    /// gives at most 120 buckets.
    pub bucket_ns: Option<u64>,
}

/// All metrics of one history.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HistoryMetrics {
    /// The time from the start of the run to the last timestamp in the history, in milliseconds.
    pub duration_ms: f64,
    /// The number of operations.
    pub operations: u64,
    /// The number of operations with an unknown outcome.
    pub unknown: u64,
    /// The number of rejected operations.
    pub rejected: u64,
    /// The stale read rate over all consistency levels.
    pub stale: Rate,
    /// The width of a timeline bucket, in milliseconds.
    pub bucket_ms: f64,
    /// The metrics of each consistency level that occurs, sorted by level.
    pub levels: Vec<LevelMetrics>,
    /// The response time: from the scheduled send time to completion, over all consistency levels.
    pub latency: OperationLatencies,
    /// The service time: from the actual send time to completion, without the wait in the load generator.
    pub service_time: OperationLatencies,
    /// The metrics of each node that clients sent an operation to.
    pub nodes: Vec<CoordinatorMetrics>,
    /// The metrics of each region in the history's header.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub regions: Vec<RegionMetrics>,
}

/// The metrics of one consistency level.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LevelMetrics {
    /// The consistency level.
    pub level: ConsistencyLevel,
    /// The number of operations.
    pub operations: u64,
    /// The number of answered gets. Other gets are counted in `unknown` or `rejected`.
    pub reads: u64,
    /// The number of puts and deletes, with any outcome.
    pub writes: u64,
    /// The number of operations with an unknown outcome.
    pub unknown: u64,
    /// The number of rejected operations.
    pub rejected: u64,
    /// The rate of answered reads that missed at least one acknowledged write.
    pub stale: Rate,
    /// The stale read rate for each pair of the node that received the read and the node that received the
    /// key's newest write.
    pub stale_after: Vec<NodePairStaleness>,
    /// The distribution of the number of acknowledged writes that reads missed.
    pub k_staleness: KStaleness,
    /// The percentiles of the age of reads.
    pub age: ReadAges,
    /// The t-visibility: how soon acknowledged writes became visible. `None` unless the reads were probes.
    pub visibility: Option<VisibilityCurve>,
    /// The distribution of the number of siblings per read.
    pub siblings: SiblingStats,
    /// The response time: from the scheduled send time to completion.
    pub latency: OperationLatencies,
    /// The service time: from the actual send time to completion, without the wait in the load generator.
    pub service_time: OperationLatencies,
    /// The metrics over time, in buckets of equal width.
    pub timeline: Vec<TimelineBucket>,
}

/// Computes the metrics of a history. Operations sent before the start of the measurement are not counted,
/// but later reads are still expected to see their writes.
#[must_use]
pub fn measure(history: &CompactHistory, settings: &MetricsSettings) -> HistoryMetrics {
    let end_ns = history.end_ns();
    let from_ns = history.measured_from_ns();
    let bucket_ns =
        settings.bucket_ns.unwrap_or_else(|| timeline::bucket_width(end_ns.saturating_sub(from_ns))).max(1);
    let timeout_ns = history.timeout_ns();
    let mut stale = BlockedTrials::default();
    let mut accumulators: BTreeMap<ConsistencyLevel, LevelAccumulator<'_>> = BTreeMap::new();
    let measured = (0..).zip(history.entries()).filter(|(_, entry)| entry.sent_ns >= from_ns);
    let entry_indexes: Vec<u32> = measured.map(|(entry_index, _)| entry_index).collect();
    for &entry_index in &entry_indexes {
        accumulators.entry(history.level(entry_index)).or_default().entry_indexes.push(entry_index);
    }
    let mut nodes = CoordinatorAccumulators::new(history, entry_indexes.iter().copied());
    for key in 0..history.key_count() {
        let operations = history.operations(key);
        let order = history.write_order(&operations);
        let checker = StalenessChecker::new(&order);
        let verdicts = checker.verdicts().into_iter().zip(&checker.reads);
        for (verdict, &at) in verdicts.filter(|(verdict, _)| verdict.sent_ns >= from_ns) {
            let block = BootstrapBlock::new(key, verdict.sent_ns, end_ns);
            let bucket_index = verdict.sent_ns / bucket_ns;
            let is_stale = verdict.is_stale;
            stale.add(block, is_stale);
            let node_of = |at: usize| history.node(history.entry_indexes(key)[at]);
            nodes.add_read(node_of(at), bucket_index, is_stale);
            let accumulator = accumulators.entry(verdict.level).or_default();
            if let Some((_, write)) = checker.newest_before(verdict.sent_ns) {
                accumulator.stale_after.add(node_of(at), node_of(order.operation_index(write)), is_stale);
            }
            accumulator.add(block, &verdict, bucket_index, end_ns);
            accumulator.siblings.add(&operations[at], end_ns);
        }
    }
    let levels: Vec<LevelMetrics> = accumulators
        .into_iter()
        .map(|(level, accumulator)| accumulator.metrics(level, history, bucket_ns, timeout_ns))
        .collect();

    let latency = OperationLatencies::compute(history, &entry_indexes, timeout_ns, response_time_ns);
    HistoryMetrics {
        duration_ms: millis(end_ns),
        operations: levels.iter().map(|level| level.operations).sum(),
        unknown: levels.iter().map(|level| level.unknown).sum(),
        rejected: levels.iter().map(|level| level.rejected).sum(),
        stale: stale.estimate(BOOTSTRAP_SEED),
        bucket_ms: millis(bucket_ns),
        levels,
        service_time: OperationLatencies::compute(history, &entry_indexes, timeout_ns, service_time_ns),
        latency,
        nodes: nodes.metrics(history, bucket_ns, timeout_ns),
        regions: regions::measure_regions(history, timeout_ns),
    }
}

/// The random seed for bootstrap intervals. It is fixed so that a history's metrics are reproducible.
const BOOTSTRAP_SEED: u64 = 1;

/// Accumulates the metrics of one consistency level.
#[derive(Default)]
struct LevelAccumulator<'a> {
    /// The entry indexes of the level's operations.
    entry_indexes: Vec<u32>,
    staleness: StalenessAccumulator,
    siblings: SiblingAccumulator,
    stale_after: NodePairAccumulator<'a>,
    /// For each timeline bucket, the stale reads.
    reads_by_bucket: BTreeMap<u64, Proportion>,
}

impl LevelAccumulator<'_> {
    fn add(&mut self, block: BootstrapBlock, verdict: &ReadVerdict, bucket_index: u64, end_ns: u64) {
        self.staleness.add(block, verdict, end_ns);
        self.reads_by_bucket.entry(bucket_index).or_default().record(verdict.is_stale);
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
            reads: self.staleness.reads(),
            writes: operations_of(CompactOperation::is_write),
            unknown: operations_of(CompactOperation::is_unknown),
            rejected: operations_of(CompactOperation::is_rejected),
            stale: self.staleness.stale.estimate(BOOTSTRAP_SEED),
            stale_after: self.stale_after.metrics(),
            k_staleness: self.staleness.k_staleness(),
            age: self.staleness.ages(),
            visibility: history.has_probes.then(|| self.staleness.visibility.curve()),
            siblings: self.siblings.stats(),
            latency: OperationLatencies::compute(history, entry_indexes, timeout_ns, response_time_ns),
            service_time: OperationLatencies::compute(history, entry_indexes, timeout_ns, service_time_ns),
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

/// Counts the flags that are true.
fn count(flags: impl Iterator<Item = bool>) -> u64 {
    flags.filter(|&flag| flag).count() as u64
}

/// Converts nanoseconds to milliseconds.
pub fn millis(nanoseconds: u64) -> f64 {
    nanoseconds as f64 / 1e6
}

#[cfg(test)]
mod tests;
