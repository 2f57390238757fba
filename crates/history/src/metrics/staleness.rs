//! Judges each answered read: one sweep per key over time, holding the maximal elements of what is acknowledged. A key
//! with `n` operations costs `O(n log n + n·|F|·log n)` and, for a stale read, the number of writes it missed.

use super::chain::longest_chain;
use super::frontier::Frontier;
use super::order::WriteOrder;
use super::write_set::WriteIndex;
use crate::history::{ConsistencyLevel, Operation, OperationOutcome};

/// What one answered read missed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadVerdict {
    /// The read's operation id.
    pub operation: u64,
    /// Its level.
    pub level: ConsistencyLevel,
    /// When it was sent, in nanoseconds.
    pub sent_ns: u64,
    /// Judged against acknowledged writes.
    pub acknowledged: ReadStaleness,
    /// Judged against acknowledged or observed writes.
    pub observed: ReadStaleness,
    /// Nanoseconds from the end of the key's latest acknowledged write to this read; none if there was no write.
    pub since_write_ns: Option<u64>,
    /// Whether a write of the key was in flight while the read was. A write of unknown outcome counts as in flight until
    /// its client gave up: longer, and one lost answer would take its key out of the curves for the rest of the run.
    pub contended: bool,
}

/// A read against one choice of `D`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReadStaleness {
    /// The size of `M`.
    pub missing: u64,
    /// The length of the longest chain in `M`, each write of it having known the one before.
    pub chain: u64,
    /// Nanoseconds from when the first element of `M` entered `D` to the read; none if nothing is missing.
    pub age_ns: Option<u64>,
    /// Whether `D` is not empty and no maximal element of it is known to the read.
    pub missed_all_newest: bool,
}

/// Judges the reads of one key.
#[derive(Debug)]
pub struct StalenessChecker<'a> {
    order: &'a WriteOrder<'a>,
    /// The places of answered reads, by time sent.
    pub(crate) reads: Vec<usize>,
    /// The elements of `D` and when they enter it, ascending: acknowledged writes, at their end.
    pub(crate) acknowledged: TimedWrites,
    /// As above, with each write of unknown outcome once a read that returned it has ended.
    pub(crate) observed: TimedWrites,
}

/// Elements of `D` and when they enter it, ascending by that.
pub(crate) type TimedWrites = Vec<(u64, WriteIndex)>;

impl<'a> StalenessChecker<'a> {
    /// Prepares to judge the reads of the key that `order` is of.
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

    /// What each answered read missed, by time sent.
    pub fn verdicts(&self) -> Vec<ReadVerdict> {
        let order = self.order;
        let by_acknowledged = self.staleness_per_read(&self.acknowledged);
        let by_observed = if self.observed.len() == self.acknowledged.len() {
            by_acknowledged.clone()
        } else {
            self.staleness_per_read(&self.observed)
        };
        let intervals = WriteIntervals::new(order);
        let combined = self.reads.iter().zip(by_acknowledged).zip(by_observed);
        combined
            .map(|((&index, acknowledged), observed)| {
                let read = order.operations()[index];
                ReadVerdict {
                    operation: read.id,
                    level: read.level,
                    sent_ns: read.sent,
                    acknowledged,
                    observed,
                    since_write_ns: self.newest_before(read.sent).map(|(end, _)| read.sent - end),
                    contended: intervals.overlaps(read),
                }
            })
            .collect()
    }

    /// The acknowledged write that ended last before `time_ns`, and when.
    pub(crate) fn newest_before(&self, time_ns: u64) -> Option<(u64, WriteIndex)> {
        let before = self.acknowledged.partition_point(|&(end, _)| end < time_ns);
        before.checked_sub(1).map(|last| self.acknowledged[last])
    }

    fn staleness_per_read(&self, writes: &TimedWrites) -> Vec<ReadStaleness> {
        let mut entered = vec![0; self.order.writes().count()];
        for &(time_ns, write_index) in writes {
            entered[write_index as usize] = time_ns;
        }
        let mut staleness_per_read = Vec::with_capacity(self.reads.len());
        let reads = self.reads.iter().map(|&index| (self.order.operations()[index].sent, index));
        for_each_missed_set(self.order, reads, writes, |index, missing, missed_all_newest| {
            let sent = self.order.operations()[index].sent;
            staleness_per_read.push(ReadStaleness {
                missing: missing.len() as u64,
                chain: longest_chain(self.order, missing),
                age_ns: missing.iter().map(|&write_index| sent - entered[write_index as usize]).max(),
                missed_all_newest,
            });
        });
        staleness_per_read
    }
}

/// Calls `visit` with the place of each read, the elements it misses among those that entered `D` before its time, and
/// whether it knows none of the maximal ones. Reads come ascending by their times.
pub(crate) fn for_each_missed_set(
    order: &WriteOrder<'_>,
    reads: impl Iterator<Item = (u64, usize)>,
    writes: &TimedWrites,
    mut visit: impl FnMut(usize, &[WriteIndex], bool),
) {
    let mut writes = writes.iter().peekable();
    let mut frontier = Frontier::new(order);
    let mut missing = Vec::new();
    for (time_ns, index) in reads {
        while let Some(&(entered, write_index)) = writes.next_if(|(entered, _)| *entered < time_ns) {
            frontier.insert(entered, write_index);
        }
        let missed_all_newest = frontier.missing(order.visible_to(index), &mut missing);
        visit(index, &missing, missed_all_newest);
    }
}

/// Acknowledged writes and when they became elements of `D`, ascending.
fn acknowledged_writes(order: &WriteOrder<'_>) -> TimedWrites {
    let writes = order
        .writes()
        .filter(|&(write_index, write)| write.is_answered() && order.is_identifiable(write_index));
    let mut ends: TimedWrites =
        writes.filter_map(|(write_index, write)| Some((write.done?, write_index))).collect();
    ends.sort_unstable();
    ends
}

/// Writes of unknown outcome that a read returned, and when the first such read ended.
fn observed_writes(order: &WriteOrder<'_>) -> TimedWrites {
    let first = order.first_read_ends();
    let unknown =
        order.writes().filter(|(_, write)| matches!(write.outcome, OperationOutcome::Unknown { .. }));
    unknown.filter_map(|(write_index, _)| Some((first[write_index as usize]?, write_index))).collect()
}

/// When the key's writes were in flight.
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

    /// Whether any write began before the read ended and was not over before it began: those that began, less those that
    /// were over, as whatever was over had begun.
    fn overlaps(&self, read: &Operation) -> bool {
        let began = self.sent.partition_point(|&sent| read.done.is_none_or(|done| sent < done));
        let ended = self.done.partition_point(|&done| done < read.sent);
        began > ended
    }
}
