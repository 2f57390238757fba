//! Whether the last writer won: what is held of each key in the end, against when each write was given its version. Trusts
//! no clock of a member: all times are the history's.

use super::{FinalState, Invariant, Violation};
use crate::history::{Kind, Operation, Outcome};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Of two writes that are no further apart, in nanoseconds, either may be the last: members' clocks may differ by a second,
/// and each may be off by that much in its own direction.
const CLOCKS_APART_MAX: u64 = 2_000_000_000;

/// Acknowledged writes, in a bucket that keeps the latest version, that are gone although what is held in their place had
/// been given its version before they were sent, by more than clocks may differ.
///
/// Where nothing is held, a delete is: the last that may have been carried out. With `disks_lost`, a write that no more
/// than so many members acknowledged may have gone with exactly those disks.
#[must_use]
pub fn undone_by_older(operations: &[Operation], state: &FinalState, disks_lost: usize) -> Vec<Violation> {
    let mut by_key: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    let applied = |op: &&Operation| op.is_write() && !matches!(op.outcome, Outcome::Refused { .. });
    for write in operations.iter().filter(applied) {
        by_key.entry(&write.key).or_default().push(write);
    }
    by_key.into_iter().flat_map(|(key, writes)| undone_on_key(key, &writes, state, disks_lost)).collect()
}

fn undone_on_key(key: &str, writes: &[&Operation], state: &FinalState, disks_lost: usize) -> Vec<Violation> {
    let held: BTreeSet<&str> = state.held(key).into_iter().filter_map(|it| it.value.as_deref()).collect();
    let is_held = |write: &Operation| match &write.value {
        Some(value) => held.contains(value.as_str()),
        None => held.is_empty(),
    };
    let Some(last) = writes.iter().filter(|write| is_held(write)).max_by_key(|write| given_by(write)) else {
        return if held.is_empty() { lost(key, writes, disks_lost) } else { Vec::new() };
    };
    let since = given_by(last).saturating_add(CLOCKS_APART_MAX);
    let undone = due(writes, disks_lost).filter(|write| !is_held(write) && write.sent > since);
    let violation = |write: &Operation| Violation {
        invariant: Invariant::LatestWriteKept,
        key: key.to_owned(),
        operations: vec![write.id, last.id],
        what: format!(
            "{} was acknowledged at {}, and {} is in its place, {:.1} s older",
            named(write),
            write.level,
            named(last),
            Duration::from_nanos(write.sent - given_by(last)).as_secs_f64()
        ),
    };
    undone.map(violation).collect()
}

/// Nothing is held, and nobody deleted anything.
fn lost(key: &str, writes: &[&Operation], disks_lost: usize) -> Vec<Violation> {
    let violation = |write: &Operation| Violation {
        invariant: Invariant::LatestWriteKept,
        key: key.to_owned(),
        operations: vec![write.id],
        what: format!("{} was acknowledged at {}, and nothing is held", named(write), write.level),
    };
    due(writes, disks_lost).map(violation).collect()
}

/// The writes that must not be gone for nothing.
fn due<'a>(writes: &[&'a Operation], disks_lost: usize) -> impl Iterator<Item = &'a Operation> {
    let outlives = move |write: &&Operation| write.replicas.len().max(1) > disks_lost;
    writes.iter().copied().filter(|write| write.is_acknowledged_write()).filter(outlives)
}

/// When a write had certainly been given its version: once any replica had it, or its client the answer.
fn given_by(write: &Operation) -> u64 {
    let served = write.legs.iter().filter_map(|leg| leg.served).min();
    let answered = write.done.filter(|_| write.is_answered());
    served.into_iter().chain(answered).min().unwrap_or(u64::MAX)
}

fn named(write: &Operation) -> &str {
    match write.kind {
        Kind::Delete => "a delete",
        Kind::Put | Kind::Get => write.value.as_deref().unwrap_or("a value"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Leg, Version};
    use crate::invariants::tests::{delete, put, unknown, value};

    /// A write that begins at this second; its id is the second too.
    fn at(second: u64, mut write: Operation) -> Operation {
        (write.sent, write.done) = (second * 1_000_000_000, Some(second * 1_000_000_000 + 5_000_000));
        write
    }

    fn undone(writes: &[Operation], held: &[Version]) -> Vec<Vec<u64>> {
        let held = BTreeMap::from([("k".to_owned(), held.iter().cloned().collect())]);
        let state = FinalState { replicas: BTreeMap::from([("a".to_owned(), held)]) };
        undone_by_older(writes, &state, 0).into_iter().map(|it| it.operations).collect()
    }

    #[test]
    fn an_acknowledged_write_is_not_gone_for_one_that_was_over_before_it() {
        let writes = [at(1, put(1, None)), at(9, put(9, None))];
        assert_eq!(undone(&writes, &[value(9)]), [[0; 0]; 0]);
        assert_eq!(undone(&writes, &[value(1)]), [[9, 1]]);
        assert_eq!(undone(&writes, &[]), [[1], [9]], "nobody deleted anything");
        let close = [at(1, put(1, None)), at(3, put(3, None))];
        assert_eq!(undone(&close, &[value(1)]), [[0; 0]; 0], "clocks may differ by as much");
    }

    #[test]
    fn a_delete_is_a_write_like_any_other() {
        let writes = [at(1, put(1, None)), at(5, delete(5, 1)), at(9, put(9, None))];
        assert_eq!(undone(&writes, &[]), [[9, 5]]);
        assert_eq!(undone(&writes[..2], &[]), [[0; 0]; 0]);
        assert_eq!(undone(&writes[..2], &[value(1)]), [[5, 1]], "the value came back");
    }

    #[test]
    fn a_write_of_unknown_outcome_may_come_late_unless_it_was_seen_to_be_stored() {
        let mut early = unknown(at(1, put(1, None)));
        let writes = |early: &Operation| [early.clone(), at(9, put(9, None))];
        assert_eq!(undone(&writes(&early), &[value(1)]), [[0; 0]; 0]);
        early.legs = vec![Leg { served: Some(1_000_000_000), ..Leg::default() }];
        assert_eq!(undone(&writes(&early), &[value(1)]), [[9, 1]]);
    }
}
