//! The quorum intersection invariant: a read sees every acknowledged write whose quorum overlaps its own.
//! A read with a maximum staleness may miss only the writes of that last period.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::data_types::discard_acknowledgment;
use super::lww::CLOCK_SKEW_MAX_NS;
use super::{Invariant, InvariantViolation};
use crate::compact::CompactHistory;
use crate::history::ConsistencyLevel::{All, Count, EachQuorum, LocalQuorum, Quorum};
use crate::history::{DataModel, Operation, OperationKind};
use crate::metrics::{StalenessChecker, VisibilityEvidence, WriteOrder, for_each_missed_set, millis};

/// Finds reads that missed a write that was acknowledged before the read was sent, although their quorums
/// must overlap. A write at `all` overlaps every read. Otherwise two operations overlap if both reach
///
/// - a majority of all replicas: `quorum`, `each_quorum`, `all` and a number above N / 2; or
/// - a majority of the replicas in one region: `local_quorum` in that region, `each_quorum` and `all`.
///
/// If the history's reads have a [maximum staleness](crate::history::HistoryHeader::max_staleness_ns), a write
/// counts only if it was acknowledged more than that time before the read was sent.
///
/// Applies to runs without fallbacks. Reads that ended after `until_ns`, in nanoseconds, are not checked. In a
/// last-writer-wins bucket, only reads with a maximum staleness are checked, and a write counts only if it is
/// newer than the returned one by more than the clock skew tolerance (2 s).
#[must_use]
pub fn missed_by_quorums(history: &CompactHistory, until_ns: u64) -> Vec<InvariantViolation> {
    let (invariant, description) = match history.max_staleness_ns.map(millis) {
        Some(bound_ms) => (
            Invariant::StalenessBounded,
            format!("a read missed a write that was older than its maximum staleness of {bound_ms} ms"),
        ),
        None if history.model() == DataModel::Register => return Vec::new(),
        None => (
            Invariant::QuorumsOverlap,
            "a strict quorum read missed a write that an overlapping quorum had acknowledged".to_owned(),
        ),
    };
    let mut violations = Vec::new();
    for (number, (key, operations)) in history.by_key().enumerate() {
        let level = |index: usize| operations[index].level;
        let mut missed = missed_among(history, &operations, until_ns, |index| match level(index) {
            Count(count) => history.n.is_some_and(|n| u64::from(count.get()) > n / 2),
            level => matches!(level, Quorum | EachQuorum | All),
        });
        if operations.iter().any(|operation| operation.is_write() && operation.level == All) {
            missed.extend(missed_among(history, &operations, until_ns, |index| {
                !operations[index].is_write() || level(index) == All
            }));
        }
        let region_of = history.regions_of_operations(number);
        let local = (0..operations.len()).filter(|&index| level(index) == LocalQuorum);
        for region in local.map(|index| region_of[index]).collect::<BTreeSet<_>>() {
            missed.extend(missed_among(history, &operations, until_ns, |index| {
                matches!(level(index), EachQuorum | All)
                    || (level(index) == LocalQuorum && region_of[index] == region)
            }));
        }
        violations.extend(missed.into_iter().map(|(read, write)| InvariantViolation {
            invariant,
            key: key.to_owned(),
            operations: vec![write, read],
            description: description.clone(),
        }));
    }
    violations
}

/// Checks the operations of one key whose indexes `is_included` accepts. Maps the id of each read that missed
/// a write to the id of one such write.
fn missed_among(
    history: &CompactHistory,
    operations: &[Operation],
    until_ns: u64,
    is_included: impl Fn(usize) -> bool,
) -> BTreeMap<u64, u64> {
    let model = history.model();
    let bound_ns = history.max_staleness_ns.unwrap_or(0);
    let mut operations = Cow::Borrowed(operations);
    if model == DataModel::Counter {
        // The visible increments are inferred from the acknowledged ones.
        let excluded = operations.to_mut().iter_mut().enumerate().filter(|(index, _)| !is_included(*index));
        excluded.for_each(|(_, operation)| discard_acknowledgment(operation));
    }
    let order = &WriteOrder::new(operations.iter().collect(), VisibilityEvidence::for_model(model));
    let StalenessChecker { mut reads, mut acknowledged, .. } = StalenessChecker::new(order);
    acknowledged.retain(|&(_, write)| is_included(order.operation_index(write)));
    reads.retain(|&read| is_included(read) && operations[read].done <= Some(until_ns));
    let reads = reads.into_iter().map(|read| (operations[read].sent.saturating_sub(bound_ns), read));
    let mut missed = BTreeMap::new();
    for_each_missed_set(order, reads, &acknowledged, |read, missing| {
        let read = &operations[read];
        // After a tombstone is purged, reads show no trace of the delete or of the versions that it deleted.
        let is_deleted = |write| {
            order.writes().any(|(index, delete)| {
                delete.kind == OperationKind::Delete
                    && Some(delete.sent) < read.done
                    && order.visible_to_write(index).contains(write)
            })
        };
        let is_resurrected = |write| {
            let values = read.returned.iter().filter(|it| it.value.is_some());
            values
                .filter_map(|version| order.writer_of(version))
                .any(|returned| order.visible_to_write(write).contains(returned))
        };
        // The last writer is decided by timestamps, which need not follow the order of the writes.
        let may_have_lost = |write| {
            let mut winners = read.returned.iter().filter_map(|version| order.writer_of(version));
            let versioned_by_ns = |winner| order.write(winner).answered_at().unwrap_or(u64::MAX);
            winners.any(|winner| {
                order.write(write).sent <= versioned_by_ns(winner).saturating_add(CLOCK_SKEW_MAX_NS)
            })
        };
        let write = missing.iter().find(|&&write| match model {
            DataModel::Counter | DataModel::Set => true,
            DataModel::Register if may_have_lost(write) => false,
            DataModel::Register | DataModel::Siblings | DataModel::List => {
                !is_deleted(write) || is_resurrected(write)
            }
        });
        missed.extend(write.map(|&write| (read.id, order.write(write).id)));
    });
    missed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::ConsistencyLevel::LocalOne;
    use crate::history::{History, OperationOutcome, RecordedVersion, Region};

    /// Returns the invariant that a read violates, which is sent at `read_ms` and returns only the first of two
    /// writes. The writes are acknowledged at 0 and at `second_ms`.
    fn violated(model: DataModel, bound_ms: Option<u64>, second_ms: u64, read_ms: u64) -> Option<Invariant> {
        let operation = |id, kind, at_ms: u64| Operation {
            sent: at_ms * 1_000_000,
            done: Some(at_ms * 1_000_000),
            outcome: OperationOutcome::Ok,
            ..Operation::new(id, 0, "a", kind, Quorum, "k")
        };
        let put = |id: u64, at_ms| Operation {
            value: Some(id.to_string()),
            ..operation(id, OperationKind::Put, at_ms)
        };
        let first = RecordedVersion { value: Some("1".to_owned()), dot: (1, 1).into() };
        let read = Operation { returned: vec![first], ..operation(3, OperationKind::Get, read_ms) };
        let mut history =
            History { operations: vec![put(1, 0), put(2, second_ms), read], ..History::default() };
        history.header.model = model;
        history.header.max_staleness_ns = bound_ms.map(|bound_ms| bound_ms * 1_000_000);
        missed_by_quorums(&CompactHistory::from_history(&history), u64::MAX).pop().map(|it| it.invariant)
    }

    #[test]
    fn bounded_read_may_miss_only_the_writes_within_its_bound() {
        use DataModel::{Register, Set, Siblings};
        for model in [Siblings, Set, Register] {
            assert_eq!(violated(model, Some(500), 3000, 3500), None);
            assert_eq!(violated(model, Some(500), 3000, 3501), Some(Invariant::StalenessBounded));
        }
        assert_eq!(violated(Siblings, None, 3000, 3001), Some(Invariant::QuorumsOverlap));
        assert_eq!(violated(Register, Some(500), 2000, 9000), None, "the first write may have won");
    }

    #[test]
    fn only_overlapping_quorums_must_see_each_other() {
        let count = |count: u8| Count(count.try_into().unwrap());
        // The write's level, the read's level, and whether they overlap within a region and across regions.
        let cases = [
            (Quorum, Quorum, [true, true]),
            (EachQuorum, Quorum, [true, true]),
            (EachQuorum, LocalQuorum, [true, true]),
            (LocalQuorum, EachQuorum, [true, true]),
            (LocalQuorum, LocalQuorum, [true, false]),
            (Quorum, LocalQuorum, [false, false]),
            (LocalQuorum, Quorum, [false, false]),
            (EachQuorum, LocalOne, [false, false]),
            (All, LocalOne, [true, true]),
            (count(3), Quorum, [true, true]),
            (count(3), count(2), [false, false]),
        ];
        let regions = ["a", "b"].map(|name| Region {
            name: name.to_owned(),
            nodes: vec![format!("{name}0"), format!("{name}1")],
            client_share: 1.0,
            rtt_ms: vec![1.0; 2],
        });
        for (write_level, read_level, expected) in cases {
            let is_violation = |reader| {
                let write = Operation {
                    done: Some(1),
                    value: Some("v".to_owned()),
                    outcome: OperationOutcome::Ok,
                    ..Operation::new(0, 0, "a0", OperationKind::Put, write_level, "k")
                };
                let read = Operation {
                    sent: 2,
                    done: Some(3),
                    outcome: OperationOutcome::NotFound,
                    ..Operation::new(1, 1, reader, OperationKind::Get, read_level, "k")
                };
                let mut history = History { operations: vec![write, read], ..History::default() };
                history.header.regions = regions.to_vec();
                history.header.configuration = serde_json::json!({ "n": 4 });
                !missed_by_quorums(&CompactHistory::from_history(&history), u64::MAX).is_empty()
            };
            assert_eq!(["a1", "b0"].map(is_violation), expected, "{write_level}, {read_level}");
        }
    }
}
