//! Tests of each invariant on histories that barely satisfy it and on histories that violate it.

use std::collections::BTreeMap;

use super::{
    FinalState, Invariant, InvariantViolation, lost_acknowledged_writes, not_converged, reused_dots,
    unwritten_values,
};
use crate::compact::CompactHistory;
use crate::history::{
    ConsistencyLevel, DataModel, History, HistoryHeader, Operation, OperationKind, OperationOutcome,
    RecordedDot, RecordedVersion,
};

fn operation(kind: OperationKind, id: u64) -> Operation {
    let mut operation = Operation::new(id, 0, "a", kind, ConsistencyLevel::Quorum, "k");
    (operation.sent, operation.done, operation.outcome) = (id * 10, Some(id * 10 + 5), OperationOutcome::Ok);
    operation
}

/// Builds an acknowledged put of `v<id>`, sent at 10 times its id.
pub(super) fn put(id: u64, basis: Option<u64>) -> Operation {
    let mut put = operation(OperationKind::Put, id);
    (put.value, put.dot, put.basis) = (Some(format!("v{id}")), Some(dot(id)), basis);
    put
}

pub(super) fn delete(id: u64, basis: u64) -> Operation {
    let mut delete = operation(OperationKind::Delete, id);
    (delete.dot, delete.basis) = (Some(dot(id)), Some(basis));
    delete
}

pub(super) fn get(id: u64, returned: &[u64]) -> Operation {
    let mut get = operation(OperationKind::Get, id);
    get.returned = returned.iter().map(|&put| value(put)).collect();
    get
}

pub(super) fn unknown(mut operation: Operation) -> Operation {
    operation.outcome = OperationOutcome::Unknown { reason: "timeout".to_owned() };
    if operation.kind == OperationKind::Delete {
        operation.dot = None;
    }
    operation
}

pub(super) fn dot(id: u64) -> RecordedDot {
    RecordedDot { actor: 1, seq: id }
}

pub(super) fn value(put: u64) -> RecordedVersion {
    RecordedVersion { value: Some(format!("v{put}")), dot: dot(put) }
}

pub(super) fn tombstone(delete: u64) -> RecordedVersion {
    RecordedVersion { value: None, dot: dot(delete) }
}

pub(super) fn history(operations: &[Operation]) -> CompactHistory {
    CompactHistory::from_history(&History { operations: operations.to_vec(), ..History::default() })
}

/// Builds a final state from the versions of key `k` on replicas a, b and c.
fn state(replicas: &[&[RecordedVersion]]) -> FinalState {
    let stored = ["a", "b", "c"].into_iter().zip(replicas).map(|(replica, versions)| {
        (replica.to_owned(), BTreeMap::from([("k".to_owned(), versions.iter().cloned().collect())]))
    });
    FinalState { replicas: stored.collect() }
}

fn lost(operations: &[Operation], stored: &[RecordedVersion]) -> Vec<u64> {
    let violations = lost_acknowledged_writes(&history(operations), &state(&[stored]), 0);
    assert!(violations.iter().all(|violation| violation.invariant == Invariant::AcknowledgedWriteKept));
    violations.into_iter().flat_map(|violation| violation.operations).collect()
}

#[test]
fn write_is_lost_unless_some_replica_stores_it() {
    assert_eq!(lost(&[put(1, None), put(2, None)], &[value(1), value(2)]), Vec::<u64>::new());
    assert_eq!(lost(&[put(1, None), put(2, None)], &[value(2)]), [1], "a sibling was dropped");
    assert_eq!(lost(&[put(1, None)], &[]), [1]);
    // One replica is enough; convergence is a separate invariant.
    let somewhere = state(&[&[], &[value(1)]]);
    assert!(lost_acknowledged_writes(&history(&[put(1, None)]), &somewhere, 0).is_empty());
}

#[test]
fn register_must_store_its_last_write() {
    let lost = |stored: &[RecordedVersion]| {
        let header = HistoryHeader { model: DataModel::Register, ..HistoryHeader::default() };
        let operations = vec![put(1, None), put(2, None)];
        let compact = CompactHistory::from_history(&History { header, operations, ..History::default() });
        lost_acknowledged_writes(&compact, &state(&[stored]), 0).len()
    };
    assert_eq!([lost(&[value(2)]), lost(&[value(1)]), lost(&[])], [0, 1, 2]);
}

#[test]
fn transitively_superseded_write_is_not_lost() {
    let chain = [put(1, None), get(2, &[1]), put(3, Some(2)), put(4, Some(3)), get(5, &[4]), put(6, Some(5))];
    assert!(lost(&chain, &[value(6)]).is_empty());
    assert_eq!(lost(&chain, &[value(1)]), [3, 4, 6]);
    // Losing the last write also loses every write that only it superseded.
    assert_eq!(lost(&chain, &[]), [1, 3, 4, 6]);
}

#[test]
fn context_coverage_alone_does_not_supersede_a_write() {
    let mut covering = get(2, &[]);
    covering.seen = Some(crate::history::RecordedContext { vv: vec![(1, 1)], dots: Vec::new() });
    assert_eq!(lost(&[put(1, None), covering, put(3, Some(2))], &[value(3)]), [1]);
}

#[test]
fn unknown_write_supersedes_only_if_it_took_effect() {
    let operations = [put(1, None), get(2, &[1]), unknown(put(3, Some(2)))];
    assert!(lost(&operations, &[value(3)]).is_empty());
    assert_eq!(lost(&operations, &[]), [1]);
    // The write was read, and then superseded by put 5.
    let observed = [&operations[..], &[get(4, &[3]), put(5, Some(4))]].concat();
    assert!(lost(&observed, &[value(5)]).is_empty());
}

#[test]
fn delete_is_lost_only_if_deleted_value_reappears() {
    let operations = [put(1, None), get(2, &[1]), delete(3, 2)];
    assert!(lost(&operations, &[tombstone(3)]).is_empty());
    assert!(lost(&operations, &[]).is_empty(), "the tombstone was purged");
    assert_eq!(lost(&operations, &[value(1)]), [3], "the value came back");
    // The delete does not supersede a concurrent write.
    let concurrent = [&operations[..], &[put(4, None)]].concat();
    assert_eq!(lost(&concurrent, &[tombstone(3)]), [4]);
    assert!(lost(&concurrent, &[tombstone(3), value(4)]).is_empty());
}

#[test]
fn a_delete_of_unknown_outcome_explains_absence_and_nothing_else() {
    let operations = [put(1, None), put(2, None), get(3, &[1, 2]), unknown(delete(4, 3))];
    assert!(lost(&operations, &[]).is_empty());
    assert!(lost(&operations, &[value(1), value(2)]).is_empty());
    assert_eq!(lost(&operations, &[value(2)]), [1], "a delete takes both or none");
}

#[test]
fn rejected_and_unknown_writes_cannot_be_lost() {
    let mut rejected = put(1, None);
    rejected.outcome = OperationOutcome::Rejected { reason: "no".to_owned() };
    assert!(lost(&[rejected, unknown(put(2, None))], &[]).is_empty());
}

#[test]
fn write_must_survive_fewer_lost_disks_than_copies() {
    let on = |id, replicas: &[&str]| {
        let mut put = put(id, None);
        put.replicas = replicas.iter().map(|&name| name.to_owned()).collect();
        put
    };
    let operations = history(&[on(1, &[]), on(2, &["a"]), on(3, &["a", "b"]), on(4, &["a", "b", "c"])]);
    let lost = |disks_lost| -> Vec<u64> {
        let violations = lost_acknowledged_writes(&operations, &state(&[]), disks_lost);
        violations.into_iter().flat_map(|violation| violation.operations).collect()
    };
    assert_eq!(lost(0), [1, 2, 3, 4]);
    assert_eq!(lost(1), [3, 4], "whoever acknowledged the first, it was one member at least");
    assert_eq!(lost(2), [4]);
    assert!(lost(3).is_empty());
}

fn unwritten(operations: &[Operation], stored: &[RecordedVersion]) -> Vec<InvariantViolation> {
    unwritten_values(&history(operations), &state(&[stored]))
}

#[test]
fn values_come_from_puts() {
    assert!(unwritten(&[put(1, None), unknown(put(2, None)), get(3, &[1, 2])], &[value(2)]).is_empty());
    assert!(unwritten(&[], &[tombstone(1)]).is_empty());

    let invented = unwritten(&[get(3, &[9])], &[value(8)]);
    assert_eq!(invented[0].operations, [3]);
    assert_eq!(invented[0].description, "a get returned v9, which was never written to this key");
    assert_eq!(
        (invented[1].key.as_str(), invented[1].description.as_str()),
        ("k", "a stores v8, which was never written to this key")
    );

    let mut rejected = put(1, None);
    rejected.outcome = OperationOutcome::Rejected { reason: "no".to_owned() };
    assert_eq!(unwritten(&[rejected, get(3, &[1])], &[])[0].operations, [3, 1]);

    let mut elsewhere = put(1, None);
    elsewhere.key = "other".to_owned();
    assert_eq!(unwritten(&[elsewhere, get(3, &[1])], &[]).len(), 1);

    let early = unwritten(&[get(1, &[2]), put(2, None)], &[]);
    assert_eq!(early[0].description, "a get returned v2, which had not been written yet");
}

#[test]
fn primaries_must_store_same_versions() {
    let owners = |names: &[&str]| {
        BTreeMap::from([("k".to_owned(), names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>())])
    };
    let both = [value(1), value(2)];
    assert!(not_converged(&state(&[&both, &both]), &owners(&["a", "b"])).is_empty());
    // The contents of a node that is not a primary are ignored.
    assert!(not_converged(&state(&[&both, &both, &[]]), &owners(&["a", "b"])).is_empty());

    let found = not_converged(&state(&[&both, &[value(2)], &both]), &owners(&["a", "b", "c"]));
    assert_eq!((found.len(), found[0].invariant), (1, Invariant::Converged));
    assert_eq!(found[0].description, "on a, c: v1 and v2; on b: v2");
    // A primary that could not be queried counts as diverged. A value and its tombstone also differ.
    assert_eq!(not_converged(&state(&[&both]), &owners(&["a", "b"])).len(), 1);
    assert_eq!(not_converged(&state(&[&[value(1)], &[tombstone(1)]]), &owners(&["a", "b"])).len(), 1);
}

#[test]
fn dot_identifies_one_value() {
    let find_reused = |operations: &[Operation], stored: &[RecordedVersion]| {
        reused_dots(&history(operations), &state(&[stored]), |_| 0)
    };
    assert!(find_reused(&[put(1, None), get(2, &[1])], &[value(1)]).is_empty());

    let reused = RecordedVersion { value: Some("v7".to_owned()), dot: dot(1) };
    let found = find_reused(&[put(1, None), get(2, &[1])], std::slice::from_ref(&reused));
    assert_eq!(found[0].operations, [1, 2]);
    assert_eq!(found[0].description, "dot (1, 1) was assigned to several versions: v1 of k and v7 of k");
    let mut read = get(2, &[]);
    read.returned = vec![tombstone(1)];
    assert_eq!(find_reused(&[put(1, None), read], &[]).len(), 1);

    // Two keys may share a dot only if they are in different partitions.
    let mut other = put(1, None);
    (other.key, other.id) = ("other".to_owned(), 9);
    let both = history(&[put(1, None), other]);
    let nothing = FinalState::default();
    assert_eq!(reused_dots(&both, &nothing, |_| 0)[0].operations, [1, 9]);
    assert!(reused_dots(&both, &nothing, str::len).is_empty());
}
