//! The outcome of each measured request, from which a caller can count any figure for any period.

use super::latency::{has_timed_out, response_time_ns, service_time_ns};
use super::{ReadVerdict, StalenessChecker, WriteIndex, WriteOrder, WriteSet, is_violated};
use crate::compact::CompactHistory;
use crate::history::{DataModel, OperationKind};

/// The outcome and the latency of one request. Times are in nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestOutcome {
    /// The send time, since the start of the run.
    pub sent_ns: u64,
    /// True for a put or a delete.
    pub is_write: bool,
    /// True if the request was rejected, or if its outcome is unknown.
    pub has_failed: bool,
    /// True if the client gave up waiting, so that the latencies are lower bounds.
    pub has_timed_out: bool,
    /// The time from the scheduled send time to the end, or `None` if the request was rejected.
    pub response_ns: Option<u64>,
    /// The time from the actual send time to the end, or `None` if the request was rejected.
    pub service_ns: Option<u64>,
    /// Whether all replicas that responded were in the region of the contacted node. Without regions, that node must have
    /// answered alone. `None` if the history does not name the replicas.
    pub is_local: Option<bool>,
}

/// The result of one answered read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadOutcome {
    /// The read's staleness.
    pub verdict: ReadVerdict,
    /// Whether the read returned a value whose delete had been acknowledged before the read was sent. `None` if the history
    /// does not decide.
    pub has_deleted_value: Option<bool>,
    /// The number of values that the read returned.
    pub values: usize,
}

/// Iterates over the requests that were sent during the measurement.
pub fn request_outcomes(history: &CompactHistory) -> impl Iterator<Item = RequestOutcome> {
    let timeout_ns = history.timeout_ns();
    let measured =
        (0..).zip(history.entries()).filter(|(_, entry)| entry.sent_ns >= history.measured_from_ns());
    measured.map(move |(index, entry)| RequestOutcome {
        sent_ns: entry.sent_ns,
        is_write: entry.is_write(),
        has_failed: !entry.is_answered(),
        has_timed_out: has_timed_out(entry, timeout_ns),
        response_ns: response_time_ns(history, index, timeout_ns),
        service_ns: service_time_ns(history, index, timeout_ns),
        is_local: history.is_local(index),
    })
}

/// Iterates over the answered reads that were sent during the measurement, key by key and then in time order.
pub fn read_outcomes(history: &CompactHistory) -> impl Iterator<Item = ReadOutcome> {
    let of_keys = history.by_key().flat_map(|(_, operations)| {
        let order = history.write_order(&operations);
        let checker = StalenessChecker::new(&order);
        let deletes = Deletes::new(&order, history.model());
        let outcomes =
            checker.verdicts().into_iter().zip(&checker.reads).map(|(verdict, &read)| ReadOutcome {
                verdict,
                has_deleted_value: deletes.are_missed_by(read),
                values: operations[read].returned.iter().filter(|version| version.value.is_some()).count(),
            });
        Vec::from_iter(outcomes)
    });
    of_keys.filter(|read| read.verdict.sent_ns >= history.measured_from_ns())
}

/// The acknowledged deletes of one key.
struct Deletes<'a> {
    order: &'a WriteOrder<'a>,
    model: DataModel,
    deletes: WriteSet,
    /// With siblings, the earliest acknowledgment of a delete that has removed each write.
    removed_at_ns: Vec<u64>,
}

impl<'a> Deletes<'a> {
    fn new(order: &'a WriteOrder<'a>, model: DataModel) -> Self {
        let deletes = order.writes().filter(|(_, write)| write.kind == OperationKind::Delete);
        let mut deletes = Vec::from_iter(deletes.filter_map(|(index, it)| Some((it.answered_at()?, index))));
        deletes.sort_unstable();
        let mut removed_at_ns = vec![u64::MAX; order.writes().count()];
        let mut removed = WriteSet::default();
        for &(time_ns, delete) in deletes.iter().filter(|_| model == DataModel::Siblings) {
            let visible = order.visible_to_write(delete);
            visible.difference(&removed).for_each(|write| removed_at_ns[write as usize] = time_ns);
            removed = WriteSet::union([removed.ranges(), visible.ranges()].concat());
        }
        Self { order, model, deletes: deletes.into_iter().map(|(_, index)| index).collect(), removed_at_ns }
    }

    /// Returns whether the read with the operation index `read` has returned a deleted value.
    fn are_missed_by(&self, read: usize) -> Option<bool> {
        let order = self.order;
        let operation = order.operations()[read];
        let mut values = operation.returned.iter().filter(|version| version.value.is_some());
        if self.model == DataModel::Siblings {
            let mut writes = values.filter_map(|version| order.writer_of(version));
            return Some(writes.any(|write| self.removed_at_ns[write as usize] < operation.sent));
        }
        if values.next().is_none() {
            return Some(false);
        }
        let precedes = |write: WriteIndex| {
            self.deletes.contains(write) && order.write(write).done < Some(operation.sent)
        };
        // The writes of a register or a set are sorted by their send times.
        let invisible = self.deletes.difference(order.visible_to(read));
        let is_missed =
            invisible.take_while(|&delete| order.write(delete).sent < operation.sent).any(precedes);
        is_violated(is_missed, order.uncertain_for(read).any(precedes))
    }
}
