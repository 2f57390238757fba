//! Checks that reads respect the causal order that clients can prove from the contexts they supplied. Where
//! that evidence is incomplete, no violation is reported.

use std::collections::{BTreeMap, BTreeSet};

use super::{FinalState, Invariant, InvariantViolation};
use crate::history::{Operation, OperationKind, RecordedDot, RecordedVersion};
use crate::metrics::{WriteIndex, WriteOrder};

/// Finds reads that returned two versions of which one superseded the other, directly or transitively. The
/// superseded version should not have been returned.
///
/// A value that appears under two dots was written twice by a retry. Superseding one copy does not supersede
/// the other, so such values are skipped.
pub(crate) fn false_concurrency_on(key: &str, order: &WriteOrder<'_>) -> Vec<InvariantViolation> {
    let unique_values = values_with_one_dot(order.operations());
    let reads = order.operations().iter().filter(|read| read.is_answered_read());
    reads.flat_map(|read| ordered_siblings(order, read, &unique_values, key)).collect()
}

/// Returns the values that appear under exactly one dot.
fn values_with_one_dot<'a>(operations: &[&'a Operation]) -> BTreeSet<&'a str> {
    let mut dots: BTreeMap<&str, BTreeSet<RecordedDot>> = BTreeMap::new();
    for operation in operations {
        let written = operation.value.as_deref().zip(operation.dot);
        let read =
            operation.returned.iter().filter_map(|version| Some((version.value.as_deref()?, version.dot)));
        for (value, dot) in written.into_iter().chain(read) {
            dots.entry(value).or_default().insert(dot);
        }
    }
    dots.into_iter().filter(|(_, dots)| dots.len() == 1).map(|(value, _)| value).collect()
}

fn ordered_siblings(
    order: &WriteOrder<'_>,
    read: &Operation,
    unique_values: &BTreeSet<&str>,
    key: &str,
) -> Vec<InvariantViolation> {
    let is_unambiguous = |version: &&RecordedVersion| {
        version.value.as_deref().is_none_or(|value| unique_values.contains(value))
    };
    let returned = read.returned.iter().filter(is_unambiguous);
    let slots: BTreeSet<WriteIndex> = returned.filter_map(|version| order.writer_of(version)).collect();
    let pairs = slots.iter().flat_map(|&old| slots.iter().map(move |&new| (old, new)));
    let ordered = pairs.filter(|&(old, new)| old != new && order.visible_to_write(new).contains(old));
    ordered
        .map(|(old, new)| {
            let old = order.write(old);
            let new = order.write(new);
            let what = format!(
                "a get returned {} as a sibling of {}, which supersedes it",
                format_value(old.value.as_deref()),
                format_value(new.value.as_deref())
            );
            violation(Invariant::FalseConcurrency, key, [read.id, old.id, new.id], what)
        })
        .collect()
}

/// Finds resurrected values: values that a primary stores at the end, although an acknowledged put or delete
/// superseded them.
///
/// `state` holds the contents of the primaries only, because a run does not wait for other replicas to
/// converge. Retried values are skipped as in [`false_concurrency_on`]. Superseding writes acknowledged by at
/// most `disks_lost` replicas are skipped too, because they may have been on exactly the lost disks.
pub(super) fn resurrected_on(
    key: &str,
    order: &WriteOrder<'_>,
    state: &FinalState,
    disks_lost: usize,
) -> Vec<InvariantViolation> {
    let unique_values = values_with_one_dot(order.operations());
    let is_unambiguous = |version: &&&RecordedVersion| {
        version.value.as_deref().is_some_and(|value| unique_values.contains(value))
    };
    let stored = state.stored_versions(key);
    let stored: BTreeSet<WriteIndex> =
        stored.iter().filter(is_unambiguous).filter_map(|version| order.writer_of(version)).collect();
    let survives_disk_loss = |write: &Operation| write.replicas.len().max(1) > disks_lost;
    let durable =
        order.writes().filter(|(_, write)| write.is_acknowledged_write() && survives_disk_loss(write));
    let resurrected = durable.flat_map(|(new, _)| {
        stored.iter().copied().filter(move |&old| old != new).map(move |old| (old, new))
    });
    let resurrected = resurrected.filter(|&(old, new)| order.visible_to_write(new).contains(old));
    let to_violation = |(old, new): (WriteIndex, WriteIndex)| {
        let old = order.write(old);
        let new = order.write(new);
        let value = format_value(old.value.as_deref());
        let by = format_value(new.value.as_deref());
        let what = format!("{value} is still stored, although the acknowledged write of {by} superseded it");
        violation(Invariant::NoResurrection, key, [old.id, new.id], what)
    };
    resurrected.map(to_violation).collect()
}

/// Finds acknowledged puts that a read's causal context covers, although the read returned neither the put
/// nor a version that provably superseded it. A write with that context would discard a value that no client
/// saw.
///
/// A delete that superseded the put explains its absence, whatever the delete's outcome and whether or not
/// its tombstone was returned.
pub(crate) fn false_dominance_on(key: &str, order: &WriteOrder<'_>) -> Vec<InvariantViolation> {
    let reads = (0..order.operations().len()).filter(|&index| order.operations()[index].is_answered_read());
    reads.flat_map(|index| silently_dropped(order, index, key)).collect()
}

fn silently_dropped(order: &WriteOrder<'_>, index: usize, key: &str) -> Vec<InvariantViolation> {
    let read = order.operations()[index];
    // If a returned value has no known writer, the versions that it superseded are unknown.
    let has_unknown_writer =
        |version: &RecordedVersion| version.value.is_some() && order.writer_of(version).is_none();
    let Some(seen) = read.seen.as_ref().filter(|_| !read.returned.iter().any(has_unknown_writer)) else {
        return Vec::new();
    };
    let covered = order.covered_by(seen);
    let unexplained = covered.difference(order.visible_to(index)).filter(|&write_index| {
        let write = order.write(write_index);
        // A dot learned only from reads may be one of several that a retried put was assigned.
        write.kind == OperationKind::Put && write.is_acknowledged_write() && write.dot.is_some()
    });
    let deleted = |write_index: WriteIndex| {
        let mut deletes = order.writes().filter(|(_, write)| write.kind == OperationKind::Delete);
        deletes.any(|(delete, _)| order.visible_to_write(delete).contains(write_index))
    };
    unexplained
        .filter(|&write_index| !deleted(write_index))
        .map(|write_index| {
            let write = order.write(write_index);
            let what = format!(
                "a get's context covers {}, but the get returned neither that version nor one that \
                 supersedes it",
                format_value(write.value.as_deref())
            );
            violation(Invariant::FalseDominance, key, [read.id, write.id], what)
        })
        .collect()
}

fn format_value(value: Option<&str>) -> &str {
    value.unwrap_or("a tombstone")
}

fn violation<const N: usize>(
    invariant: Invariant,
    key: &str,
    operations: [u64; N],
    description: String,
) -> InvariantViolation {
    InvariantViolation { invariant, key: key.to_owned(), operations: operations.to_vec(), description }
}

#[cfg(test)]
mod tests;
