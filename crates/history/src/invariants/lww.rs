//! The last-writer-wins invariant: compares each key's final value with the times at which its writes were
//! assigned their versions. All times come from the history, not from the nodes' clocks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{FinalState, Invariant, InvariantViolation};
use crate::history::{Operation, OperationKind, OperationOutcome};

/// The clock skew tolerance in nanoseconds: of two writes at most this far apart, either may win. Each node's
/// clock may be off by one second in either direction.
pub(super) const CLOCK_SKEW_MAX_NS: u64 = 2_000_000_000;

/// Finds acknowledged writes in a last-writer-wins bucket that lost to an older write: the stored write was
/// assigned its version more than the clock skew tolerance (2 s) before the lost write was sent.
///
/// If no value is stored, the winner is taken to be the last delete that may have taken effect. A write
/// acknowledged by at most `disks_lost` replicas may have been on exactly the lost disks, so it is not
/// reported.
#[must_use]
pub fn lost_to_older_writes(
    operations: &[Operation],
    state: &FinalState,
    disks_lost: usize,
) -> Vec<InvariantViolation> {
    let mut by_key: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    let applied = |op: &&Operation| op.is_write() && !matches!(op.outcome, OperationOutcome::Rejected { .. });
    for write in operations.iter().filter(applied) {
        by_key.entry(&write.key).or_default().push(write);
    }
    by_key
        .into_iter()
        .flat_map(|(key, writes)| lost_to_older_on_key(key, &writes, state, disks_lost))
        .collect()
}

fn lost_to_older_on_key(
    key: &str,
    writes: &[&Operation],
    state: &FinalState,
    disks_lost: usize,
) -> Vec<InvariantViolation> {
    let versions = state.stored_versions(key);
    let stored: BTreeSet<&str> = versions.iter().filter_map(|version| version.value.as_deref()).collect();
    let is_stored = |write: &Operation| match &write.value {
        Some(value) => stored.contains(value.as_str()),
        // A delete has not lost while a replica still has its tombstone.
        None => stored.is_empty() || versions.iter().any(|version| Some(version.dot) == write.dot),
    };
    let Some(winner) =
        writes.iter().filter(|write| is_stored(write)).max_by_key(|write| versioned_by_ns(write))
    else {
        return if stored.is_empty() { lost(key, writes, disks_lost) } else { Vec::new() };
    };
    let threshold_ns = versioned_by_ns(winner).saturating_add(CLOCK_SKEW_MAX_NS);
    let undone =
        durable_writes(writes, disks_lost).filter(|write| !is_stored(write) && write.sent > threshold_ns);
    let violation = |write: &Operation| InvariantViolation {
        invariant: Invariant::LastWriterWins,
        key: key.to_owned(),
        operations: vec![write.id, winner.id],
        description: format!(
            "{} was acknowledged at {}, but lost to {}, which is {:.1} s older",
            format_write(write),
            write.level,
            format_write(winner),
            Duration::from_nanos(write.sent - versioned_by_ns(winner)).as_secs_f64()
        ),
    };
    undone.map(violation).collect()
}

/// Reports the durable writes of a key that has no stored value and no delete.
fn lost(key: &str, writes: &[&Operation], disks_lost: usize) -> Vec<InvariantViolation> {
    let violation = |write: &Operation| InvariantViolation {
        invariant: Invariant::LastWriterWins,
        key: key.to_owned(),
        operations: vec![write.id],
        description: format!(
            "{} was acknowledged at {}, but no version is stored",
            format_write(write),
            write.level
        ),
    };
    durable_writes(writes, disks_lost).map(violation).collect()
}

/// Returns the acknowledged writes that had more copies than there were lost disks.
fn durable_writes<'a>(writes: &[&'a Operation], disks_lost: usize) -> impl Iterator<Item = &'a Operation> {
    let survives_disk_loss = move |write: &&Operation| write.replicas.len().max(1) > disks_lost;
    writes.iter().copied().filter(|write| write.is_acknowledged_write()).filter(survives_disk_loss)
}

/// Returns the time by which a write had certainly been assigned its version: when a replica first stored it,
/// or when its client got the response.
fn versioned_by_ns(write: &Operation) -> u64 {
    let served = write.spans.iter().filter_map(|span| span.served).min();
    let answered = write.done.filter(|_| write.is_answered());
    served.into_iter().chain(answered).min().unwrap_or(u64::MAX)
}

fn format_write(write: &Operation) -> &str {
    match write.kind {
        OperationKind::Delete => "a delete",
        OperationKind::Put | OperationKind::Get => write.value.as_deref().unwrap_or("a value"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{RecordedVersion, ReplicaSpan};
    use crate::invariants::tests::{delete, put, unknown, value};

    /// Moves a write to start at the given second. The tests use the same number as the write's id.
    fn at(second: u64, mut write: Operation) -> Operation {
        (write.sent, write.done) = (second * 1_000_000_000, Some(second * 1_000_000_000 + 5_000_000));
        write
    }

    fn undone(writes: &[Operation], stored: &[RecordedVersion]) -> Vec<Vec<u64>> {
        let stored = BTreeMap::from([("k".to_owned(), stored.iter().cloned().collect())]);
        let state = FinalState { replicas: BTreeMap::from([("a".to_owned(), stored)]) };
        lost_to_older_writes(writes, &state, 0).into_iter().map(|it| it.operations).collect()
    }

    #[test]
    fn acknowledged_write_must_not_lose_to_older_write() {
        let writes = [at(1, put(1, None)), at(9, put(9, None))];
        assert_eq!(undone(&writes, &[value(9)]), [[0; 0]; 0]);
        assert_eq!(undone(&writes, &[value(1)]), [[9, 1]]);
        assert_eq!(undone(&writes, &[]), [[1], [9]], "nobody deleted anything");
        let close = [at(1, put(1, None)), at(3, put(3, None))];
        assert_eq!(undone(&close, &[value(1)]), [[0; 0]; 0], "clocks may differ by as much");
    }

    #[test]
    fn delete_is_ordered_like_a_put() {
        let writes = [at(1, put(1, None)), at(5, delete(5, 1)), at(9, put(9, None))];
        assert_eq!(undone(&writes, &[]), [[9, 5]]);
        assert_eq!(undone(&writes[..2], &[]), [[0; 0]; 0]);
        assert_eq!(undone(&writes[..2], &[value(1)]), [[5, 1]], "the value came back");
    }

    #[test]
    fn unknown_write_may_win_late_unless_traced_as_stored() {
        let mut early = unknown(at(1, put(1, None)));
        let writes = |early: &Operation| [early.clone(), at(9, put(9, None))];
        assert_eq!(undone(&writes(&early), &[value(1)]), [[0; 0]; 0]);
        early.spans = vec![ReplicaSpan { served: Some(1_000_000_000), ..ReplicaSpan::default() }];
        assert_eq!(undone(&writes(&early), &[value(1)]), [[9, 1]]);
    }
}
