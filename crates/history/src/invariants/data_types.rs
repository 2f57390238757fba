//! The invariants of counters and sets. The checks use only the values that clients read, in the manner of
//! Jepsen's `counter` and `set` checkers.

use std::collections::BTreeMap;

use super::{Invariant, InvariantViolation, unwritten_on_key};
use crate::check::UndecidedReason;
use crate::compact::CompactHistory;
use crate::history::{DataModel, Operation, OperationKind, OperationOutcome};
use crate::metrics::{CounterBounds, StalenessChecker, VisibilityEvidence, WriteOrder};

/// The result of [`check_data_type_invariants`].
#[derive(Debug)]
pub struct DataTypeCheck {
    /// The violated invariants.
    pub violations: Vec<InvariantViolation>,
    /// The number of counters with so many uncertain increments that only the bounds of their totals were checked.
    pub bounds_only_counters: u64,
}

/// Describes a count of [`DataTypeCheck::bounds_only_counters`]. Returns `None` for 0.
#[must_use]
pub fn bounds_only_note(counters: u64) -> Option<String> {
    (counters > 0).then(|| UndecidedReason::UncertainIncrements(counters).to_string())
}

/// Checks a history of counters or sets. `final_reads` holds a read of each key, sent after the replicas had
/// converged.
///
/// - No read of a counter exceeds the attempted increments, and no read of a set has an element that was not
///   added.
/// - The final value contains every acknowledged increment, and every acknowledged add that was not removed.
/// - The final value of a counter is a sum of attempted increments, each counted at most once.
/// - The final value contains no element whose removal was acknowledged.
///
/// A write that at most `disks_lost` replicas acknowledged may have been on exactly the lost disks, so its
/// outcome counts as unknown. A key without a successful final read is a violation.
#[must_use]
pub fn check_data_type_invariants(
    history: &CompactHistory,
    final_reads: &[Operation],
    disks_lost: usize,
) -> DataTypeCheck {
    let mut bounds_only_counters = 0;
    let answered = final_reads.iter().filter(|read| read.is_answered_read());
    let final_reads: BTreeMap<&str, &Operation> = answered.map(|read| (&*read.key, read)).collect();
    let mut violations = Vec::new();
    for (key, mut operations) in history.by_key() {
        let violation = |invariant, operations, description| InvariantViolation {
            invariant,
            key: key.to_owned(),
            operations,
            description,
        };
        let Some(&final_read) = final_reads.get(key) else {
            let description = "no node returned the key's final value".to_owned();
            violations.push(violation(Invariant::Converged, Vec::new(), description));
            continue;
        };
        operations
            .iter_mut()
            .filter(|it| it.replicas.len().max(1) <= disks_lost)
            .for_each(discard_acknowledgment);
        operations.push(final_read.clone());
        let order =
            WriteOrder::new(operations.iter().collect(), VisibilityEvidence::for_model(history.model()));
        let checker = StalenessChecker::new(&order);
        let mut lost = checker.missed_by(operations.len() - 1).map(|write| order.write(write));

        if history.model() == DataModel::Counter {
            let bounds = CounterBounds::new(&order);
            for read in operations.iter().filter(|it| it.is_answered_read()) {
                let description = bounds.describe_impossible(read);
                violations.extend(
                    description
                        .map(|description| violation(Invariant::ValueWritten, vec![read.id], description)),
                );
            }
            if lost.next().is_some() {
                let description = format!("the final {}", bounds.describe_stale(final_read));
                violations.push(violation(
                    Invariant::AcknowledgedWriteKept,
                    vec![final_read.id],
                    description,
                ));
            } else if bounds.describe_impossible(final_read).is_none() {
                match order.describe_inexact_total(final_read) {
                    Ok(None) => {}
                    Ok(Some(description)) => violations.push(violation(
                        Invariant::AcknowledgedWriteKept,
                        vec![final_read.id],
                        description,
                    )),
                    Err(_too_many) => bounds_only_counters += 1,
                }
            }
        } else {
            violations.extend(unwritten_on_key(key, &operations, &[]));
            violations.extend(lost.map(|write| {
                let (invariant, description) = describe_lost_set_write(write);
                violation(invariant, vec![write.id, final_read.id], description)
            }));
        }
    }
    DataTypeCheck { violations, bounds_only_counters }
}

fn describe_lost_set_write(write: &Operation) -> (Invariant, String) {
    let element = write.value.as_deref().unwrap_or_default();
    let level = write.level;
    if write.kind == OperationKind::Put {
        (
            Invariant::AcknowledgedWriteKept,
            format!("{element} was added at {level}, but is not in the final set"),
        )
    } else {
        (Invariant::NoResurrection, format!("{element} was removed at {level}, but is in the final set"))
    }
}

/// Gives a successful write an unknown outcome, so that a read may include the write or miss it.
pub(super) fn discard_acknowledgment(operation: &mut Operation) {
    if operation.is_write() && operation.outcome == OperationOutcome::Ok {
        operation.outcome = OperationOutcome::Unknown { reason: String::new() };
    }
}

#[cfg(test)]
mod tests {
    use super::Invariant::{AcknowledgedWriteKept, Converged, NoResurrection, QuorumsOverlap, ValueWritten};
    use super::*;
    use crate::history::{ConsistencyLevel, History, RecordedDot, RecordedVersion};
    use crate::invariants::missed_by_quorums;

    /// Parses an operation of the form `KIND[:REMARK] VALUE...`. Two replicas acknowledge it by default.
    fn operation((id, text): (u64, &str)) -> Operation {
        let mut words = text.split(' ');
        let name = words.next().unwrap();
        let (kind, remark) = name.split_once(':').unwrap_or((name, ""));
        let kind = serde_json::from_value(kind.into()).unwrap();
        let mut operation = Operation {
            sent: 10 * id,
            done: Some(10 * id + 5),
            outcome: OperationOutcome::Ok,
            replicas: vec![String::new(); 2],
            ..Operation::new(id, 0, "a", kind, ConsistencyLevel::Quorum, "k")
        };
        match remark {
            "one" => (operation.level, operation.replicas) = (ConsistencyLevel::One, vec![String::new()]),
            "unknown" => operation.outcome = OperationOutcome::Unknown { reason: String::new() },
            "rejected" => operation.outcome = OperationOutcome::Rejected { reason: String::new() },
            "absent" => operation.outcome = OperationOutcome::NotFound,
            other => assert_eq!(other, ""),
        }
        if operation.is_write() {
            operation.value = words.next().map(str::to_owned);
        }
        operation.returned = words
            .map(|word| RecordedVersion { value: Some(word.to_owned()), dot: RecordedDot::NONE })
            .collect();
        operation
    }

    /// Checks sequential operations at strict quorum, with one lost disk. The last one is the final read.
    fn assert_violations(model: DataModel, cases: &[(&str, &[Invariant])]) {
        for (script, expected) in cases {
            let mut history = History {
                operations: (0..).zip(script.split(", ")).map(operation).collect(),
                ..History::default()
            };
            history.header.model = model;
            assert_eq!(History::read(&history.write(Vec::new()).unwrap()[..]).unwrap(), history);
            let final_read = history.operations.pop().unwrap();
            let history = CompactHistory::from_history(&history);
            let mut found = check_data_type_invariants(&history, &[final_read], 1).violations;
            found.extend(missed_by_quorums(&history, u64::MAX));
            assert_eq!(Vec::from_iter(found.iter().map(|it| it.invariant)), *expected, "{script}: {found:?}");
        }
    }

    #[test]
    fn each_counter_invariant_can_fail() {
        assert_violations(
            DataModel::Counter,
            &[
                ("put 1, put 1, get 2", &[]),
                ("put 1, put 1, get 1", &[AcknowledgedWriteKept]),
                ("put 1, put 1, get 3", &[ValueWritten]),
                ("put 1, get:one 2, put 1, get 2", &[ValueWritten]),
                ("put 1, put:rejected 1, get 2", &[ValueWritten]),
                ("put 1, put:unknown 1, get 1, get 2", &[]),
                ("put 10, put:unknown 13, get 13", &[AcknowledgedWriteKept]),
                ("put 10, put:unknown 13, get 20", &[AcknowledgedWriteKept]),
                ("put:one 1, put 1, get 1, get 1", &[]),
                ("put 1, get:one 0, get 1", &[]),
                ("put 1, get 0, get 1", &[QuorumsOverlap]),
                ("put 1, get:unknown", &[Converged]),
            ],
        );
    }

    #[test]
    fn each_set_invariant_can_fail() {
        assert_violations(
            DataModel::Set,
            &[
                ("put a, put b, delete a, get b", &[]),
                ("put a, put b, get b", &[AcknowledgedWriteKept]),
                ("put a, delete a, get a", &[NoResurrection]),
                ("put a, get a b", &[ValueWritten]),
                ("put a, delete:unknown a, get a, get", &[]),
                ("put a, delete:absent a, get a", &[]),
                ("put a, delete:absent a, get", &[AcknowledgedWriteKept]),
                ("put a, put:one b, delete:one a, get a, get a", &[]),
                ("put a, get:one, delete a, get:one a, get", &[]),
                ("put a, get, delete a, get a, get", &[QuorumsOverlap, QuorumsOverlap]),
            ],
        );
    }
}
