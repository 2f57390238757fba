//! Computes the staleness of every answered read, with one sweep over time per key. A read takes one search for
//! each range of its visible writes, plus one step for each write that it missed.

use std::collections::BTreeSet;

use super::order::WriteOrder;
use super::write_set::WriteIndex;
use crate::history::{ConsistencyLevel, Operation, OperationOutcome};

/// The staleness of one answered read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadVerdict {
    /// The read's operation id.
    pub operation: u64,
    /// The read's consistency level.
    pub level: ConsistencyLevel,
    /// The read's send time, in nanoseconds.
    pub sent_ns: u64,
    /// The number of acknowledged writes that the read is known to have missed, `|M|`.
    pub missing: u64,
    /// Nanoseconds from the acknowledgement of the oldest missed write to the read; `None` if no write was missed.
    pub age_ns: Option<u64>,
    /// Whether the read missed an acknowledged write; `None` if the history does not decide.
    pub is_stale: Option<bool>,
    /// Nanoseconds from the end of the key's latest acknowledged write to the read; `None` if there was no
    /// such write.
    pub since_write_ns: Option<u64>,
    /// Whether a write to the key was concurrent with the read. A write with an unknown outcome counts as in
    /// flight only until its client timed out. Otherwise one lost response would mark its key as contended
    /// for the rest of the run.
    pub contended: bool,
}

/// Computes the staleness of the reads of one key.
#[derive(Debug)]
pub struct StalenessChecker<'a> {
    order: &'a WriteOrder<'a>,
    /// The operation indexes of the answered reads, sorted by send time.
    pub(crate) reads: Vec<usize>,
    /// The acknowledged writes, each entering `D` at its acknowledgement.
    pub(crate) acknowledged: TimedWrites,
    /// The acknowledged writes, plus each write with an unknown outcome from the end of the first read that
    /// returned it.
    pub(crate) observed: TimedWrites,
}

/// Writes with the times at which they enter `D`, sorted by time.
pub(crate) type TimedWrites = Vec<(u64, WriteIndex)>;

impl<'a> StalenessChecker<'a> {
    /// Creates a checker for the key that `order` describes.
    pub fn new(order: &'a WriteOrder<'a>) -> Self {
        let operations = order.operations();
        let mut reads: Vec<usize> =
            (0..operations.len()).filter(|&index| operations[index].is_answered_read()).collect();
        reads.sort_by_cached_key(|&index| (operations[index].sent, operations[index].id));
        let acknowledged = acknowledged_writes(order);
        let mut observed = [acknowledged.clone(), observed_writes(order)].concat();
        observed.sort_unstable();
        Self { order, reads, acknowledged, observed }
    }

    /// Returns the staleness of each answered read, in order of send time.
    pub fn verdicts(&self) -> Vec<ReadVerdict> {
        let order = self.order;
        let intervals = WriteIntervals::new(order);
        let mut verdicts = Vec::with_capacity(self.reads.len());
        let reads = self.reads.iter().map(|&index| (order.operations()[index].sent, index));
        for_each_missed_set(order, reads, &self.acknowledged, |index, missing| {
            let read = order.operations()[index];
            verdicts.push(ReadVerdict {
                operation: read.id,
                level: read.level,
                sent_ns: read.sent,
                missing: missing.len() as u64,
                age_ns: missing.iter().filter_map(|&write| Some(read.sent - order.write(write).done?)).max(),
                is_stale: is_violated(!missing.is_empty(), self.possibly_missed_by(index).next().is_some()),
                since_write_ns: self.newest_before(read.sent).map(|(end, _)| read.sent - end),
                contended: intervals.overlaps(read),
            });
        });
        verdicts
    }

    /// Returns the acknowledged writes that the read with the operation index `read` may or may not have missed.
    pub(crate) fn possibly_missed_by(&self, read: usize) -> impl Iterator<Item = WriteIndex> {
        let order = self.order;
        let sent = order.operations()[read].sent;
        // Widening has moved the write's end and the read's start towards each other by two bounds, and their clocks may differ
        // by one more.
        let latest_ns = sent.saturating_add(order.clock_bound_ns.saturating_mul(3));
        let [first, end] = [sent, latest_ns]
            .map(|time_ns| self.acknowledged.partition_point(|&(end_ns, _)| end_ns < time_ns));
        let within_skew = self.acknowledged[first..end].iter().map(|&(_, write)| write);
        order
            .uncertain_for(read)
            .filter(move |&write| order.write(write).answered_at().is_some_and(|time_ns| time_ns < latest_ns))
            .chain(within_skew.filter(move |&write| !order.visible_to(read).contains(write)))
    }

    /// Returns the end time and the index of the last write acknowledged before `time_ns`.
    pub(crate) fn newest_before(&self, time_ns: u64) -> Option<(u64, WriteIndex)> {
        let before = self.acknowledged.partition_point(|&(end, _)| end < time_ns);
        before.checked_sub(1).map(|last| self.acknowledged[last])
    }

    /// Returns the acknowledged writes that the read with the operation index `read` missed, earliest first.
    pub(crate) fn missed_by(&self, read: usize) -> impl Iterator<Item = WriteIndex> {
        let sent = self.order.operations()[read].sent;
        let before = self.acknowledged.iter().take_while(move |(end, _)| *end < sent);
        before.map(|&(_, write)| write).filter(move |&write| !self.order.visible_to(read).contains(write))
    }
}

/// Returns whether a read violated a rule, or `None` if a violation is possible but not proven.
pub(crate) fn is_violated(is_proven: bool, is_possible: bool) -> Option<bool> {
    (is_proven || !is_possible).then_some(is_proven)
}

/// Sweeps over `reads`, which are `(time_ns, operation index)` pairs sorted by time. For each, calls `visit`
/// with the read's index and the missed writes among those that entered `D` before that time.
pub(crate) fn for_each_missed_set(
    order: &WriteOrder<'_>,
    reads: impl Iterator<Item = (u64, usize)>,
    writes: &TimedWrites,
    mut visit: impl FnMut(usize, &[WriteIndex]),
) {
    let mut writes = writes.iter().peekable();
    let mut expected = BTreeSet::new();
    let mut missing = Vec::new();
    for (time_ns, index) in reads {
        while let Some(&(_, write_index)) = writes.next_if(|(entered, _)| *entered < time_ns) {
            expected.insert(write_index);
        }
        missing.clear();
        missing.extend(order.visible_to(index).gaps().flat_map(|(from, to)| expected.range(from..to)));
        visit(index, &missing);
    }
}

/// Returns the acknowledged writes with their end times, sorted by time.
fn acknowledged_writes(order: &WriteOrder<'_>) -> TimedWrites {
    let writes = order
        .writes()
        .filter(|&(write_index, write)| write.is_answered() && order.is_identifiable(write_index));
    let mut ends: TimedWrites =
        writes.filter_map(|(write_index, write)| Some((write.done?, write_index))).collect();
    ends.sort_unstable();
    ends
}

/// Returns the writes with an unknown outcome that a read returned, each with the end of the first such read.
fn observed_writes(order: &WriteOrder<'_>) -> TimedWrites {
    let first = order.first_read_ends();
    let unknown =
        order.writes().filter(|(_, write)| matches!(write.outcome, OperationOutcome::Unknown { .. }));
    unknown.filter_map(|(write_index, _)| Some((first[write_index as usize]?, write_index))).collect()
}

/// The sorted start times and the sorted end times of a key's writes.
struct WriteIntervals {
    sent: Vec<u64>,
    done: Vec<u64>,
}

impl WriteIntervals {
    fn new(order: &WriteOrder<'_>) -> Self {
        let mut sent: Vec<u64> = order.writes().map(|(_, write)| write.sent).collect();
        let mut done: Vec<u64> = order.writes().map(|(_, write)| write.done.unwrap_or(u64::MAX)).collect();
        sent.sort_unstable();
        done.sort_unstable();
        Self { sent, done }
    }

    /// Returns true if any write is concurrent with the read: more writes began before the read ended than
    /// ended before the read began.
    fn overlaps(&self, read: &Operation) -> bool {
        let began = self.sent.partition_point(|&sent| read.done.is_none_or(|done| sent < done));
        let ended = self.done.partition_point(|&done| done < read.sent);
        began > ended
    }
}
