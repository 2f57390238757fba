//! Tests of the false concurrency and false dominance checks.

use crate::history::{Operation, RecordedContext, RecordedVersion};
use crate::invariants::tests::{delete, dot, get, history, put, tombstone, unknown, value};
use crate::invariants::{FinalState, Invariant, check_sibling_invariants};

fn siblings(operations: &[Operation]) -> Vec<Vec<u64>> {
    violations(operations, Invariant::FalseConcurrency)
}

fn dropped(operations: &[Operation]) -> Vec<Vec<u64>> {
    violations(operations, Invariant::FalseDominance)
}

fn violations(operations: &[Operation], invariant: Invariant) -> Vec<Vec<u64>> {
    let nothing = FinalState::default();
    let all = check_sibling_invariants(&history(operations), &nothing, &nothing, 0).into_iter();
    all.filter(|violation| violation.invariant == invariant).map(|violation| violation.operations).collect()
}

/// Builds a get whose context covers the dots of all operations with ids up to `covered`.
fn get_with_context(id: u64, returned: &[u64], covered: u64) -> Operation {
    let mut get = get(id, returned);
    get.seen = Some(RecordedContext { vv: vec![(1, covered)], dots: Vec::new() });
    get
}

fn returning(mut get: Operation, version: RecordedVersion) -> Operation {
    get.returned.push(version);
    get
}

const NOTHING: &[Vec<u64>] = &[];

#[test]
fn concurrent_siblings_are_accepted() {
    assert_eq!(siblings(&[put(1, None), put(2, None), get(3, &[1, 2])]), NOTHING);
    // The second put follows a read of the first, but does not supply its context.
    assert_eq!(siblings(&[put(1, None), get(2, &[1]), put(3, None), get(4, &[1, 3])]), NOTHING);
    // Two puts supersede the same version.
    let fork = [put(1, None), get(2, &[1]), put(3, Some(2)), put(4, Some(2)), get(5, &[3, 4])];
    assert_eq!(siblings(&fork), NOTHING);
}

#[test]
fn superseded_sibling_is_false_concurrency() {
    let chain = [put(1, None), get(2, &[1]), put(3, Some(2))];
    let read = |returned: &[u64]| [&chain[..], &[put(4, Some(3)), get(9, returned)]].concat();
    assert_eq!(siblings(&read(&[1, 3])), [[9, 1, 3]]);
    assert_eq!(siblings(&read(&[1, 4])), [[9, 1, 4]], "through the one between");
    assert_eq!(siblings(&read(&[4])), NOTHING);
    // A write with an unknown outcome still supersedes its context.
    let indeterminate = [put(1, None), get(2, &[1]), unknown(put(3, Some(2))), get(4, &[1, 3])];
    assert_eq!(siblings(&indeterminate), [[4, 1, 3]]);
}

#[test]
fn deleted_value_returned_with_its_tombstone_is_false_concurrency() {
    let deleted = [put(1, None), get(2, &[1]), delete(3, 2), put(4, None)];
    let read = |returned: &[u64]| {
        let read = returning(get(9, returned), tombstone(3));
        [&deleted[..], &[read]].concat()
    };
    assert_eq!(siblings(&read(&[1])), [[9, 1, 3]]);
    assert_eq!(siblings(&read(&[4])), NOTHING);
    // The tombstone cannot be matched to a delete, because the delete's dot is unknown.
    let indeterminate =
        [put(1, None), get(2, &[1]), unknown(delete(3, 2)), returning(get(4, &[1]), tombstone(3))];
    assert_eq!(siblings(&indeterminate), NOTHING);
}

#[test]
fn retried_value_is_not_false_concurrency() {
    let again = RecordedVersion { dot: dot(7), ..value(1) };
    let operations = [unknown(put(1, None)), get(2, &[1]), put(3, Some(2)), returning(get(4, &[3]), again)];
    assert_eq!(siblings(&operations), NOTHING);
}

#[test]
fn context_may_cover_returned_and_superseded_writes() {
    assert_eq!(dropped(&[put(1, None), put(2, None), get_with_context(3, &[1, 2], 2)]), NOTHING);
    let chain = [put(1, None), get(2, &[1]), put(3, Some(2)), put(4, Some(3)), get_with_context(5, &[4], 4)];
    assert_eq!(dropped(&chain), NOTHING);
    // The read is stale, but its context does not cover the missed write.
    assert_eq!(dropped(&[put(1, None), put(2, None), get_with_context(3, &[1], 1)]), NOTHING);
    // The chain passes through a write with an unknown outcome that a read returned.
    let indeterminate = [put(1, None), get(2, &[1]), unknown(put(3, Some(2))), get(4, &[3]), put(5, Some(4))];
    assert_eq!(dropped(&[&indeterminate[..], &[get_with_context(6, &[5], 5)]].concat()), NOTHING);
}

#[test]
fn covered_write_that_was_not_superseded_is_false_dominance() {
    assert_eq!(
        dropped(&[put(1, None), put(2, None), get_with_context(3, &[2], 2)]),
        [[3, 1]],
        "a sibling was dropped"
    );
    assert_eq!(dropped(&[put(1, None), get_with_context(2, &[], 1)]), [[2, 1]]);
    // Coverage by a context is only the store's claim: the write that supplied this context never saw the
    // put.
    let claimed = [put(1, None), get_with_context(2, &[], 1), put(3, Some(2)), get_with_context(4, &[3], 3)];
    assert_eq!(dropped(&claimed), [[2, 1], [4, 1]]);
    // The put was not acknowledged, so its absence is allowed.
    assert_eq!(dropped(&[unknown(put(1, None)), get_with_context(2, &[], 1)]), NOTHING);
}

#[test]
fn delete_explains_absence_with_or_without_tombstone() {
    let operations = [put(1, None), get(2, &[1]), delete(3, 2)];
    let read = |read: Operation| [&operations[..], &[put(4, None), read]].concat();
    assert_eq!(dropped(&read(returning(get_with_context(5, &[4], 4), tombstone(3)))), NOTHING);
    assert_eq!(dropped(&read(get_with_context(5, &[4], 4))), NOTHING, "the tombstone is purged");
    assert_eq!(dropped(&read(get_with_context(5, &[], 4))), [[5, 4]], "the delete did not know this one");
    let indeterminate = [put(1, None), get(2, &[1]), unknown(delete(3, 2)), get_with_context(4, &[], 3)];
    assert_eq!(dropped(&indeterminate), NOTHING);
}

#[test]
fn read_with_unknown_writer_is_skipped() {
    assert_eq!(dropped(&[put(1, None), get_with_context(2, &[9], 9)]), NOTHING);
}
