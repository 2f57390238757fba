//! Tests that a compact history preserves operations, and rejects the same files as the full history reader.

use std::assert_matches;

use super::CompactHistory;
use crate::history::{
    ConsistencyLevel, History, HistoryReadError, Operation, OperationKind, OperationOutcome, RecordedContext,
    RecordedDot, RecordedVersion,
};

fn history() -> History {
    let dot = RecordedDot { actor: u64::MAX, seq: 3 };
    let operation = |id, kind, key| Operation::new(id, 7, "", kind, ConsistencyLevel::Quorum, key);
    let mut put = operation(1, OperationKind::Put, "a");
    (put.sent, put.intended, put.done, put.value) = (5, 2, Some(9), Some("x".to_owned()));
    put.replicas = vec![String::new(); 2];
    (put.dot, put.outcome) = (Some(dot), OperationOutcome::Ok);
    let mut get = operation(2, OperationKind::Get, "b");
    (get.done, get.outcome, get.basis) = (Some(4), OperationOutcome::Ok, None);
    get.returned =
        vec![RecordedVersion { value: Some("y".to_owned()), dot }, RecordedVersion { value: None, dot }];
    get.seen = Some(RecordedContext { vv: vec![(9, 300)], dots: vec![dot] });
    let mut delete = operation(3, OperationKind::Delete, "a");
    (delete.basis, delete.outcome) = (Some(2), OperationOutcome::Unknown { reason: String::new() });
    (delete.intended, delete.sent) = (3, 3 + (1 << 33));
    History { operations: vec![put, get, delete], ..History::default() }
}

#[test]
fn operations_round_trip() {
    let history = history();
    let compact = CompactHistory::from_history(&history);
    assert_eq!((compact.len(), compact.end_ns(), compact.key_count()), (3, 3 + (1 << 33), 2));
    assert_eq!([compact.key(0), compact.key(1)], ["a", "b"]);
    assert_eq!((compact.entry_indexes(0), compact.entry_indexes(1)), ([0, 2].as_slice(), [1].as_slice()));
    for (entry_index, operation) in (0..).zip(&history.operations) {
        let expected = Operation { key: String::new(), ..operation.clone() };
        assert_eq!(compact.operation(entry_index), expected);
    }
}

#[test]
fn widen_extends_both_ends_and_preserves_never() {
    let mut compact = CompactHistory::from_history(&history());
    compact.widen(3);
    let times: Vec<_> = compact.entries().iter().map(|entry| (entry.sent_ns, entry.done_ns)).collect();
    assert_eq!(times, [(2, 12), (0, 7), (1 << 33, super::NEVER)]);
}

#[test]
fn invalid_files_are_rejected() {
    let read = |operations: &[Operation]| {
        let history = History { operations: operations.to_vec(), ..History::default() };
        CompactHistory::read(history.write(Vec::new()).unwrap().as_slice())
    };
    let operations = history().operations;
    assert_eq!(read(&operations).unwrap().len(), 3);
    let twice = [1, 0, 2, 1, 2].map(|at: usize| operations[at].clone());
    assert_matches!(read(&twice), Err(HistoryReadError::IdRepeated { line: 5, id: 2, first: 2 }));
    let backwards = [2, 1, 0].map(|at: usize| operations[at].clone());
    assert_eq!(read(&backwards).unwrap().len(), 3);
    let collision = [operations[0].clone(), Operation { id: 5, ..operations[0].clone() }];
    assert_matches!(read(&collision), Err(HistoryReadError::ValueRepeated { line: 3, id: 5, first: 2 }));
    let early = [Operation { done: Some(1), ..operations[0].clone() }];
    assert_matches!(read(&early), Err(HistoryReadError::Impossible { line: 2, id: 1, .. }));
}

#[test]
fn entry_fits_in_56_bytes() {
    assert!(size_of::<super::CompactOperation>() <= 56);
}
