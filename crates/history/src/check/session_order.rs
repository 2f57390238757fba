//! Read-your-writes and monotonic reads in a history without invocations, where the only known order is that
//! of each session's operations.

use std::collections::{BTreeMap, BTreeSet};

use super::{Anomaly, CheckMetric};
use crate::import::{CallAction, CallOutcome, EdnText, ImportedCall, RegisterValue};

/// The states of one key that a session has written or read.
#[derive(Default)]
struct SessionView<'a> {
    /// The register's latest value; `None` before the session's first operation.
    value: Option<&'a RegisterValue>,
    /// The register's earlier values, each with the call that showed a newer value.
    superseded: BTreeMap<&'a RegisterValue, &'a ImportedCall>,
    /// The elements that no client removes, each with the call that first added or returned the element.
    elements: BTreeMap<&'a EdnText, &'a ImportedCall>,
}

/// Finds the reads that returned an older state than their session had written or read. `calls` are the calls
/// on one key that did not fail, in the order of the file, and `initial` is the initial value of a register.
pub(super) fn find_regressions(calls: &[&ImportedCall], initial: &RegisterValue) -> Vec<Anomaly> {
    let mut write_counts = BTreeMap::from([(initial, 1_u64)]);
    let mut removed = BTreeSet::new();
    for call in calls {
        match &call.action {
            CallAction::Write(value) | CallAction::CompareAndSet(_, value) => {
                *write_counts.entry(value).or_default() += 1;
            }
            CallAction::Remove(element) => _ = removed.insert(element),
            _ => {}
        }
    }
    let mut sessions: BTreeMap<u32, SessionView<'_>> = BTreeMap::new();
    let mut anomalies = Vec::new();
    for &call in calls.iter().filter(|call| call.outcome == CallOutcome::Answered) {
        let view = sessions.entry(call.process).or_default();
        let contradicted = match &call.action {
            // A value that was written twice may return.
            CallAction::Read(value) => {
                view.superseded.get(value).filter(|_| write_counts.get(value) == Some(&1))
            }
            CallAction::ReadAll(elements) => {
                let returned = BTreeSet::from_iter(elements);
                view.elements.iter().find(|(element, _)| !returned.contains(*element)).map(|(_, call)| call)
            }
            _ => None,
        };
        if let Some(earlier) = contradicted {
            anomalies.push(describe(call, earlier));
            continue;
        }
        let elements = match &call.action {
            CallAction::Read(value) | CallAction::Write(value) | CallAction::CompareAndSet(_, value) => {
                let previous = view.value.replace(value).unwrap_or(initial);
                view.superseded.extend((previous != value).then_some((previous, call)));
                continue;
            }
            CallAction::Add(element) => std::slice::from_ref(element),
            CallAction::ReadAll(elements) => elements,
            CallAction::Append(_) | CallAction::Remove(_) => continue,
        };
        for element in elements.iter().filter(|element| !removed.contains(element)) {
            view.elements.entry(element).or_insert(call);
        }
    }
    anomalies
}

fn describe(read: &ImportedCall, earlier: &ImportedCall) -> Anomaly {
    let (name, missed) = match earlier.action {
        CallAction::Read(_) | CallAction::ReadAll(_) => {
            (CheckMetric::MonotonicReads, "a value returned by get")
        }
        _ => (CheckMetric::ReadYourWrites, "put"),
    };
    Anomaly {
        name,
        key: read.key.clone(),
        operations: vec![read.id, earlier.id],
        description: format!("get {} missed {missed} {} of the same session", read.id, earlier.id),
    }
}
