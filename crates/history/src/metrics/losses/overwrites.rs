//! Finds the write that has replaced each write of a register, and decides whether its client did so on purpose.
//!
//! A write is replaced by the first write to take effect among those that are ordered after it. The store's timestamps give
//! that order. Without timestamps, real time orders the writes that do not overlap, and any overlapping write may be the
//! replacement.

use std::collections::BTreeMap;

use super::{Fates, LossCause, Replacement};
use crate::history::{Operation, OperationKind, RecordedDot, RecordedVersion};
use crate::metrics::{WriteIndex, WriteOrder};

/// The writes of one register, indexed for the search of replacements.
pub(super) struct Overwrites<'a> {
    order: &'a WriteOrder<'a>,
    /// The writes that have a timestamp, in the store's order. Empty unless all acknowledged writes have one.
    timestamped: Successors,
    /// The other writes, by send time.
    others: Successors,
    /// For each of `others`, the latest end of that write and of those before it.
    others_ended_by_ns: Vec<u64>,
    /// The writes on whose values other writes are based, each with the earliest send time of those writes.
    seen: BTreeMap<WriteIndex, u64>,
}

/// A sequence of writes.
struct Successors {
    writes: Vec<WriteIndex>,
    /// For each position, the first among the writes from there on that have taken effect.
    first: Vec<Option<FirstWrite>>,
}

/// The first of several writes.
#[derive(Clone, Copy)]
struct FirstWrite {
    /// The earliest time by which a write had taken effect, and that write.
    completed: (u64, WriteIndex),
    /// The earliest send time, which may be that of another write.
    sent_ns: u64,
}

impl FirstWrite {
    fn min(self, other: Self) -> Self {
        Self { completed: self.completed.min(other.completed), sent_ns: self.sent_ns.min(other.sent_ns) }
    }
}

impl Successors {
    fn new(order: &WriteOrder<'_>, writes: Vec<WriteIndex>) -> Self {
        let mut first = Vec::from_iter(writes.iter().map(|&it| {
            let time_ns = order.completed_by_ns(it);
            (time_ns < u64::MAX)
                .then(|| FirstWrite { completed: (time_ns, it), sent_ns: order.write(it).sent })
        }));
        for position in (1..writes.len()).rev() {
            first[position - 1] =
                first[position - 1..=position].iter().flatten().copied().reduce(FirstWrite::min);
        }
        Self { writes, first }
    }

    /// Returns the first among the writes after the leading ones that `is_skipped`.
    fn first_after(&self, is_skipped: impl Fn(WriteIndex) -> bool) -> Option<FirstWrite> {
        *self.first.get(self.writes.partition_point(|&write| is_skipped(write)))?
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

    /// Returns the replacement of a write. `last_read_ns` is the start of the last read that returned the write.
    pub(super) fn replacement(&self, index: WriteIndex, last_read_ns: Option<u64>) -> Replacement {
        let order = self.order;
        let write = order.write(index);
        let by_timestamp = self.timestamped.first_after(|other| rank(order.write(other)) <= rank(write));
        let by_real_time = self.others.first_after(|other| Some(order.write(other).sent) <= write.done);
        let first = by_timestamp.into_iter().chain(by_real_time).reduce(FirstWrite::min);
        let (replaced_by_ns, replacement) = first.map(|it| it.completed).unzip();
        let seen_ns = self.seen.get(&index).copied();
        let certain_ns = first.map(|it| it.sent_ns).into_iter().chain(seen_ns).min();

        let ended_before = self.others_ended_by_ns.partition_point(|&end_ns| end_ns < write.sent);
        let possible = self.others.writes[ended_before..]
            .iter()
            .copied()
            .take_while(|&other| replaced_by_ns.is_none_or(|time_ns| order.write(other).sent < time_ns))
            .filter(|&other| {
                other != index && order.write(other).done.is_none_or(|end_ns| end_ns >= write.sent)
            })
            .filter(|&other| last_read_ns.is_none_or(|read_ns| read_ns <= order.completed_by_ns(other)));
        let possible_ns =
            possible.clone().next().map(|other| order.write(other).sent).into_iter().chain(certain_ns).min();
        let fates: Fates = match seen_ns {
            Some(_) => [None].into(),
            None => possible.chain(replacement).filter_map(|other| self.fate(index, other)).collect(),
        };
        Replacement { fates, certain_ns, possible_ns }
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

/// Returns the writes on whose values other writes are based, each with the earliest send time of those writes. A write with a
/// lower timestamp has replaced nothing.
fn seen_writes(order: &WriteOrder<'_>) -> BTreeMap<WriteIndex, u64> {
    let applied = order.writes().filter(|&(index, _)| order.completed_by_ns(index) < u64::MAX);
    let seen = applied.filter_map(|(_, write)| {
        let is_older = move |&source: &WriteIndex| {
            write.store_order.is_none() || rank(order.write(source)) < rank(write)
        };
        Some(sources(order, order.basis_of(write)?).filter(is_older).map(|source| (source, write.sent)))
    });
    // The writes are sorted by their send times.
    let mut earliest = BTreeMap::new();
    for (source, sent_ns) in seen.flatten() {
        earliest.entry(source).or_insert(sent_ns);
    }
    earliest
}
