//! Metrics per region: the staleness, failures and latency of each region's clients, and the regions whose
//! writes those clients missed.

use serde::{Deserialize, Serialize};

use super::latency::response_time_ns;
use super::{
    BOOTSTRAP_SEED, OperationLatencies, StalenessChecker, count, for_each_missed_set, is_violated, millis,
};
use crate::compact::{CompactHistory, CompactOperation};
use crate::history::Region;
use crate::statistics::{BlockedTrials, BootstrapBlock, Proportion, Rate};

/// The metrics of the clients in one region, over all consistency levels.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RegionMetrics {
    /// The region.
    #[serde(flatten)]
    pub region: Region,
    /// The number of operations.
    pub operations: u64,
    /// The number of operations with an unknown outcome.
    pub unknown: u64,
    /// The number of rejected operations.
    pub rejected: u64,
    /// The rate of answered reads that missed at least one acknowledged write.
    pub stale: Rate,
    /// The latency from the scheduled send time to completion.
    pub latency: OperationLatencies,
    /// The staleness with respect to the writes of each region, in the order of the regions.
    pub stale_by_writer: Vec<WriterRegionStaleness>,
}

/// The staleness of one region's reads with respect to the writes that were made in one region.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct WriterRegionStaleness {
    /// The name of the region in which the writes were made.
    pub writer: String,
    /// The rate of answered reads that missed at least one of those writes. A read that missed writes of
    /// several regions counts for each of them.
    pub stale: Proportion,
    /// The longest time from the acknowledgement of such a write to the start of a read that missed it, in
    /// milliseconds. `None` if no write was missed.
    pub max_age_ms: Option<f64>,
}

/// Accumulates the reads of one region.
struct RegionReads {
    stale: BlockedTrials,
    /// For each writer region, the reads that missed a write, and the greatest age in nanoseconds.
    missed: Vec<(Proportion, Option<u64>)>,
}

/// Computes the metrics of each region in the history's header.
pub(super) fn measure_regions(history: &CompactHistory, timeout_ns: u64) -> Vec<RegionMetrics> {
    if history.regions.is_empty() {
        return Vec::new();
    }
    let metrics = |(index, RegionReads { stale, missed })| {
        let measured =
            (0..).zip(history.entries()).filter(|(_, entry)| entry.sent_ns >= history.measured_from_ns());
        let (entry_indexes, entries): (Vec<u32>, Vec<&CompactOperation>) =
            measured.filter(|&(entry_index, _)| history.region(entry_index) == Some(index)).unzip();
        let stale = stale.estimate(BOOTSTRAP_SEED);
        let by_writer =
            history.regions.iter().zip(missed).map(|(writer, (reads, age_ns))| WriterRegionStaleness {
                writer: writer.name.clone(),
                stale: reads,
                max_age_ms: age_ns.map(millis),
            });
        RegionMetrics {
            region: history.regions[index].clone(),
            operations: entries.len() as u64,
            unknown: count(entries.iter().map(|it| it.is_unknown())),
            rejected: count(entries.iter().map(|it| it.is_rejected())),
            latency: OperationLatencies::compute(history, &entry_indexes, timeout_ns, response_time_ns),
            stale_by_writer: by_writer.collect(),
            stale,
        }
    };
    reads_by_region(history).into_iter().enumerate().map(metrics).collect()
}

fn reads_by_region(history: &CompactHistory) -> Vec<RegionReads> {
    let no_reads = |_| RegionReads {
        stale: BlockedTrials::default(),
        missed: vec![(Proportion::default(), None); history.regions.len()],
    };
    let mut regions: Vec<RegionReads> = history.regions.iter().map(no_reads).collect();
    let end_ns = history.end_ns();
    for key in 0..history.key_count() {
        let operations = history.operations(key);
        let region_of = history.regions_of_operations(key);
        let order = history.write_order(&operations);
        let checker = StalenessChecker::new(&order);
        let reads = checker.reads.iter().map(|&read| (operations[read].sent, read));
        let measured = reads.filter(|&(sent_ns, _)| sent_ns >= history.measured_from_ns());
        for_each_missed_set(&order, measured, &checker.acknowledged, |read, missing| {
            let Some(reader) = region_of[read] else { return };
            let sent_ns = operations[read].sent;
            let is_stale =
                is_violated(!missing.is_empty(), checker.possibly_missed_by(read).next().is_some());
            regions[reader].stale.add(BootstrapBlock::new(key, sent_ns, end_ns), is_stale);
            for (writer, (reads, max_age_ns)) in regions[reader].missed.iter_mut().enumerate() {
                let is_of_writer = |write| region_of[order.operation_index(write)] == Some(writer);
                let writes = missing.iter().filter(|&&write| is_of_writer(write));
                let age_ns = writes.filter_map(|&write| Some(sent_ns - order.write(write).done?)).max();
                reads.record(is_violated(
                    age_ns.is_some(),
                    checker.possibly_missed_by(read).any(is_of_writer),
                ));
                *max_age_ns = age_ns.max(*max_age_ns);
            }
        });
    }
    regions
}
