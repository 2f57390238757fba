//! Finds the write that has replaced each write of a register, and decides whether its client did so on purpose.
//!
//! A write is replaced by the first write to take effect among those that are ordered after it. The store's timestamps give
//! that order. Without timestamps, real time orders the writes that do not overlap, and any overlapping write may be the
//! replacement.

use super::{Fates, LossCause};
use crate::history::{Operation, OperationKind, RecordedDot, RecordedVersion};
use crate::metrics::{WriteIndex, WriteOrder, WriteSet};

/// The writes of one register, indexed for the search of replacements.
pub(super) struct Overwrites<'a> {
    order: &'a WriteOrder<'a>,
    /// The writes that have a timestamp, in the store's order. Empty unless all acknowledged writes have one.
    timestamped: Successors,
    /// The other writes, by send time.
    others: Successors,
    /// For each of `others`, the latest end of that write and of those before it.
    others_ended_by_ns: Vec<u64>,
    /// The writes on whose values other writes are based.
    seen: WriteSet,
}

/// A sequence of writes. For each position, `first_completed` has the write from there on that took effect first.
struct Successors {
    writes: Vec<WriteIndex>,
    first_completed: Vec<(u64, WriteIndex)>,
}

impl Successors {
    fn new(order: &WriteOrder<'_>, writes: Vec<WriteIndex>) -> Self {
        let mut first_completed = Vec::from_iter(writes.iter().map(|&it| (order.completed_by_ns(it), it)));
        for position in (1..writes.len()).rev() {
            first_completed[position - 1] = first_completed[position - 1].min(first_completed[position]);
        }
        Self { writes, first_completed }
    }

    /// Returns the write that took effect first, with the time, among those after the leading writes that `is_skipped`.
    fn first_after(&self, is_skipped: impl Fn(WriteIndex) -> bool) -> Option<(u64, WriteIndex)> {
        let position = self.writes.partition_point(|&write| is_skipped(write));
        self.first_completed.get(position).copied().filter(|&(time_ns, _)| time_ns < u64::MAX)
    }
}

impl<'a> Overwrites<'a> {
    pub(super) fn new(order: &'a WriteOrder<'a>) -> Self {
        let has_timestamps = order.writes().all(|(_, it)| it.store_order.is_some() || !it.is_answered());
        let (mut timestamped, others): (Vec<_>, Vec<_>) = order
            .writes()
            .map(|(index, _)| index)
            .partition(|&index| has_timestamps && order.write(index).store_order.is_some());
        timestamped.sort_by_key(|&index| rank(order.write(index)));
        let others_ended_by_ns = others.iter().scan(0, |latest_ns, &index| {
            *latest_ns = order.write(index).done.unwrap_or(u64::MAX).max(*latest_ns);
            Some(*latest_ns)
        });
        Self {
            order,
            timestamped: Successors::new(order, timestamped),
            others_ended_by_ns: others_ended_by_ns.collect(),
            others: Successors::new(order, others),
            seen: seen_writes(order),
        }
    }

    /// Returns true if a write that has taken effect is based on the value of `write`.
    pub(super) fn was_seen(&self, write: WriteIndex) -> bool {
        self.seen.contains(write)
    }

    /// Returns the fate that each possible replacement means for a write that no client has [seen](Self::was_seen), and the time
    /// by which the write has certainly been replaced. `last_read_ns` is the start of the last read that returned the write.
    pub(super) fn fates(&self, index: WriteIndex, last_read_ns: Option<u64>) -> (Fates, Option<u64>) {
        let order = self.order;
        let write = order.write(index);
        let by_timestamp = self.timestamped.first_after(|other| rank(order.write(other)) <= rank(write));
        let by_real_time = self.others.first_after(|other| Some(order.write(other).sent) <= write.done);
        let (replaced_by_ns, replacement) = by_timestamp.into_iter().chain(by_real_time).min().unzip();

        let ended_before = self.others_ended_by_ns.partition_point(|&end_ns| end_ns < write.sent);
        let possible = self.others.writes[ended_before..]
            .iter()
            .copied()
            .take_while(|&other| replaced_by_ns.is_none_or(|time_ns| order.write(other).sent < time_ns))
            .filter(|&other| {
                other != index && order.write(other).done.is_none_or(|end_ns| end_ns >= write.sent)
            })
            .filter(|&other| last_read_ns.is_none_or(|read_ns| read_ns <= order.completed_by_ns(other)));
        (possible.chain(replacement).filter_map(|other| self.fate(index, other)).collect(), replaced_by_ns)
    }

    /// Returns the fate of a write if `replacement` has replaced it, or `None` if a third write must have come between them.
    fn fate(&self, index: WriteIndex, replacement: WriteIndex) -> Option<Option<LossCause>> {
        let [write, other] = [index, replacement].map(|it| self.order.write(it));
        let follows = |operation: &Operation| write.done < Some(operation.sent);
        let cause = match self.order.basis_of(other) {
            _ if write.kind == OperationKind::Delete && other.kind == OperationKind::Delete => None,
            _ if self.order.completed_by_ns(replacement) < write.sent => Some(LossCause::ClockSkew),
            None => (!follows(other)).then_some(LossCause::ConcurrentWrite),
            Some(basis) if sources(self.order, basis).any(|source| source == index) => None,
            Some(basis) if !follows(self.order.operations()[basis]) => Some(LossCause::ConcurrentWrite),
            Some(basis) if !self.order.visible_to(basis).contains(index) => Some(LossCause::StaleRead),
            // The read has found no value, because the tombstone was purged.
            Some(basis)
                if write.kind == OperationKind::Delete && !has_value(self.order.operations()[basis]) =>
            {
                None
            }
            Some(_) => return None,
        };
        Some(cause)
    }
}

fn rank(write: &Operation) -> impl Ord + use<> {
    (write.store_order, write.dot)
}

fn has_value(read: &Operation) -> bool {
    read.returned.iter().any(|version| version.value.is_some())
}

/// Returns the writes whose versions the operation with the index `basis` has read or written.
fn sources<'a>(order: &'a WriteOrder<'_>, basis: usize) -> impl Iterator<Item = WriteIndex> + 'a {
    let operation = order.operations()[basis];
    let written =
        operation.value.clone().map(|value| RecordedVersion { value: Some(value), dot: RecordedDot::NONE });
    operation.returned.iter().cloned().chain(written).filter_map(|version| order.writer_of(&version))
}

/// Returns the writes on whose values other writes are based. A write with a lower timestamp has replaced nothing.
fn seen_writes(order: &WriteOrder<'_>) -> WriteSet {
    let applied = order.writes().filter(|&(index, _)| order.completed_by_ns(index) < u64::MAX);
    let seen = applied.filter_map(|(_, write)| {
        let is_older = move |&source: &WriteIndex| {
            write.store_order.is_none() || rank(order.write(source)) < rank(write)
        };
        Some(sources(order, order.basis_of(write)?).filter(is_older))
    });
    seen.flatten().collect()
}
