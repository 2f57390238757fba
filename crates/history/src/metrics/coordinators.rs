//! Operations by the member that coordinated them: which of them gave stale answers, or slow ones, and when.

use std::collections::BTreeMap;

use super::timeline::{TimelineBucket, timeline};
use super::{Rate, count};
use crate::compact::{CompactHistory, CompactOperation};
use serde::{Deserialize, Serialize};

/// What was measured of the operations that one member coordinated, at all levels.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CoordinatorMetrics {
    /// The member.
    pub member: String,
    /// All operations sent to it.
    pub operations: u64,
    /// Operations of unknown outcome.
    pub unknown: u64,
    /// Operations that were refused.
    pub errors: u64,
    /// Stale reads among those answered.
    pub stale: Rate,
    /// The run in the slices that levels have, too.
    pub timeline: Vec<TimelineBucket>,
}

/// Stale reads at one member after writes through one, which may be the same.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NodePairStaleness {
    /// The member that was asked.
    pub member: String,
    /// The member through which the key's newest acknowledged write had gone.
    pub writer: String,
    /// Stale reads among those answered.
    pub stale: Rate,
}

/// Answered reads and the stale ones among them, by the members asked to read and to write.
#[derive(Default)]
pub(super) struct NodePairAccumulator<'a>(BTreeMap<[&'a str; 2], (u64, u64)>);

impl<'a> NodePairAccumulator<'a> {
    pub(super) fn add(&mut self, reader: &'a str, writer: &'a str, is_stale: bool) {
        let (reads, stale) = self.0.entry([reader, writer]).or_default();
        *reads += 1;
        *stale += u64::from(is_stale);
    }

    pub(super) fn metrics(self) -> Vec<NodePairStaleness> {
        let pair = |([reader, writer], (reads, stale)): ([&str; 2], (u64, u64))| NodePairStaleness {
            member: reader.to_owned(),
            writer: writer.to_owned(),
            stale: Rate::new(stale, reads),
        };
        self.0.into_iter().map(pair).collect()
    }
}

/// What is counted of each member, by its name.
#[derive(Default)]
pub(super) struct CoordinatorAccumulators<'a>(BTreeMap<&'a str, CoordinatorAccumulator>);

#[derive(Default)]
struct CoordinatorAccumulator {
    entry_indexes: Vec<u32>,
    /// By slice of time: answered reads, and the stale ones among them.
    reads_by_bucket: BTreeMap<u64, (u64, u64)>,
}

impl<'a> CoordinatorAccumulators<'a> {
    /// Of operations by their places, in any order.
    pub(super) fn new(history: &'a CompactHistory, entry_indexes: impl Iterator<Item = u32>) -> Self {
        let mut nodes = Self::default();
        for entry_index in entry_indexes {
            nodes.0.entry(history.node(entry_index)).or_default().entry_indexes.push(entry_index);
        }
        nodes
    }

    /// Adds what became of an answered read that this member coordinated.
    pub(super) fn add_read(&mut self, node: &'a str, bucket_index: u64, is_stale: bool) {
        let (reads, stale) = self.0.entry(node).or_default().reads_by_bucket.entry(bucket_index).or_default();
        *reads += 1;
        *stale += u64::from(is_stale);
    }

    /// By name, `node2` before `node10`.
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
                let (reads, stale) = accumulator
                    .reads_by_bucket
                    .values()
                    .fold((0, 0), |sum, slice| (sum.0 + slice.0, sum.1 + slice.1));
                CoordinatorMetrics {
                    member: node.to_owned(),
                    operations: accumulator.entry_indexes.len() as u64,
                    unknown: count_where(CompactOperation::is_unknown),
                    errors: count_where(CompactOperation::is_rejected),
                    stale: Rate::new(stale, reads),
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
        nodes.sort_unstable_by(|one, other| {
            (one.member.len(), &one.member).cmp(&(other.member.len(), &other.member))
        });
        nodes
    }
}
