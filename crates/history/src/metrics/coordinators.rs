//! Metrics per coordinator: staleness and latency over time, grouped by the node that the client contacted.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::count;
use super::timeline::{TimelineBucket, timeline};
use crate::compact::{CompactHistory, CompactOperation};
use crate::statistics::Proportion;

/// The metrics of the operations that clients sent to one node, over all consistency levels.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CoordinatorMetrics {
    /// The node's name.
    pub node: String,
    /// The number of operations sent to the node.
    pub operations: u64,
    /// The number of operations with an unknown outcome.
    pub unknown: u64,
    /// The number of rejected operations.
    pub rejected: u64,
    /// The stale rate of answered reads.
    pub stale: Proportion,
    /// The metrics over time, in the same buckets as the timelines of the consistency levels.
    pub timeline: Vec<TimelineBucket>,
}

/// The stale rate of reads through one node that follow a write through a given node, which may be the same
/// one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NodePairStaleness {
    /// The node that received the reads.
    pub node: String,
    /// The node that received the key's newest acknowledged write.
    pub writer: String,
    /// The stale rate of answered reads.
    pub stale: Proportion,
}

/// Counts answered and stale reads per pair of the read's node and the write's node.
#[derive(Default)]
pub(super) struct NodePairAccumulator<'a>(BTreeMap<[&'a str; 2], Proportion>);

impl<'a> NodePairAccumulator<'a> {
    pub(super) fn add(&mut self, reader: &'a str, writer: &'a str, is_stale: Option<bool>) {
        self.0.entry([reader, writer]).or_default().record(is_stale);
    }

    pub(super) fn metrics(self) -> Vec<NodePairStaleness> {
        let pair = |([reader, writer], stale): ([&str; 2], Proportion)| NodePairStaleness {
            node: reader.to_owned(),
            writer: writer.to_owned(),
            stale,
        };
        self.0.into_iter().map(pair).collect()
    }
}

/// The accumulators of all nodes, by name.
#[derive(Default)]
pub(super) struct CoordinatorAccumulators<'a>(BTreeMap<&'a str, CoordinatorAccumulator>);

#[derive(Default)]
struct CoordinatorAccumulator {
    entry_indexes: Vec<u32>,
    /// For each timeline bucket, the stale reads.
    reads_by_bucket: BTreeMap<u64, Proportion>,
}

impl<'a> CoordinatorAccumulators<'a> {
    /// Groups the operations with the given entry indexes by node. The indexes may be in any order.
    pub(super) fn new(history: &'a CompactHistory, entry_indexes: impl Iterator<Item = u32>) -> Self {
        let mut nodes = Self::default();
        for entry_index in entry_indexes {
            nodes.0.entry(history.node(entry_index)).or_default().entry_indexes.push(entry_index);
        }
        nodes
    }

    /// Records an answered read that this node coordinated.
    pub(super) fn add_read(&mut self, node: &'a str, bucket_index: u64, is_stale: Option<bool>) {
        self.0.entry(node).or_default().reads_by_bucket.entry(bucket_index).or_default().record(is_stale);
    }

    /// Returns the metrics sorted by name, with `node2` before `node10`.
    pub(super) fn metrics(
        self,
        history: &CompactHistory,
        bucket_ns: u64,
        timeout_ns: u64,
    ) -> Vec<CoordinatorMetrics> {
        let entry = |entry_index: &u32| &history.entries()[*entry_index as usize];
        let mut nodes: Vec<CoordinatorMetrics> = self
            .0
            .into_iter()
            .map(|(node, mut accumulator)| {
                accumulator.entry_indexes.sort_by_cached_key(|entry_index| entry(entry_index).sent_ns);
                let count_where = |wanted: fn(&CompactOperation) -> bool| {
                    count(accumulator.entry_indexes.iter().map(|entry_index| wanted(entry(entry_index))))
                };
                CoordinatorMetrics {
                    node: node.to_owned(),
                    operations: accumulator.entry_indexes.len() as u64,
                    unknown: count_where(CompactOperation::is_unknown),
                    rejected: count_where(CompactOperation::is_rejected),
                    stale: accumulator.reads_by_bucket.values().copied().sum(),
                    timeline: timeline(
                        history,
                        &accumulator.entry_indexes,
                        &accumulator.reads_by_bucket,
                        bucket_ns,
                        timeout_ns,
                    ),
                }
            })
            .collect();
        nodes
            .sort_unstable_by(|one, other| (one.node.len(), &one.node).cmp(&(other.node.len(), &other.node)));
        nodes
    }
}
