//! A history's keys as single registers: which behave as one, and how far the others are from it. Keys of siblings are no
//! registers; they are counted and left out.

use std::collections::{BTreeMap, BTreeSet};

use super::CheckSettings;
use super::metric::CheckMetric;
use crate::atomicity::search::{Concatenate, SearchResult, search};
use crate::atomicity::{ABSENT, AFTER_ALL, KeyClusters, RegisterAction, RegisterCall, TimeNs, ValueId};
use crate::compact::NEVER;
use crate::history::{OperationKind, OperationOutcome};
use crate::metrics::{WriteOrder, millis};
use serde::{Deserialize, Serialize};

/// How keys did as registers.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RegisterReport {
    /// Keys with any operation.
    pub keys: u64,
    /// Of these, the ones whose operations are those of a register: no read of them returned two values.
    pub registers: u64,
    /// Of those, the ones whose values were each written once, so that they have zones: they are what Γ, Δ and 2-atomicity
    /// are about. A key with deletes has none.
    pub zoned: u64,
    /// Γ: by how much operations would have to be longer.
    pub gamma: Option<AtomicityDistances>,
    /// Δ: by how much reads would have to begin earlier.
    pub delta: Option<AtomicityDistances>,
    /// Keys each of whose reads returned one of the last two writes.
    pub two_atomic: Option<u64>,
    /// Linearizable keys, those that are not, and those not decided within the budget.
    pub linearizable: Option<LinearizabilityCounts>,
}

/// An amount over all zoned keys.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct AtomicityDistances {
    /// Keys for which it is 0.
    pub none: u64,
    /// The median over the others, in milliseconds.
    pub p50_ms: Option<f64>,
    /// The greatest, in milliseconds; without keys for which no amount is enough.
    pub max_ms: Option<f64>,
    /// Keys for which no amount is enough: a read ended before what it returned was written, or nobody wrote it.
    pub endless: u64,
}

/// Verdicts on keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinearizabilityCounts {
    /// Keys some order explains.
    pub yes: u64,
    /// Keys none does.
    pub no: u64,
    /// Keys for which the budget was spent first.
    pub unknown: u64,
    /// Of those, the ones for which the texts put together by the search took all their space: no budget decides them.
    pub too_long: u64,
}

/// Tallies over keys.
#[derive(Debug, Default)]
pub(crate) struct RegisterAccumulator {
    totals: RegisterReport,
    gammas: Vec<TimeNs>,
    deltas: Vec<TimeNs>,
    two_atomic: u64,
    linearizable: LinearizabilityCounts,
}

impl RegisterAccumulator {
    /// Adds a key of siblings, which is left out.
    pub(crate) fn add_key_with_siblings(&mut self) {
        self.totals.keys += 1;
    }

    /// Adds a key whose elements are never overwritten; names the operations that show that it is not linearizable.
    pub(crate) fn add_collection(&mut self, result: super::collection::CollectionResult) -> Option<Vec<u64>> {
        use super::collection::CollectionResult;
        self.totals.keys += 1;
        self.totals.registers += 1;
        let (count, evidence) = match result {
            CollectionResult::Linearizable => (&mut self.linearizable.yes, None),
            CollectionResult::NotLinearizable(evidence) => (&mut self.linearizable.no, Some(evidence)),
            CollectionResult::Unknown => (&mut self.linearizable.unknown, None),
        };
        *count += 1;
        evidence
    }

    /// Adds a key by its calls; names those that show that it is not linearizable.
    pub(crate) fn add(
        &mut self,
        calls: &[RegisterCall],
        strings: &mut impl Concatenate,
        settings: &CheckSettings,
    ) -> Option<Vec<u64>> {
        self.totals.keys += 1;
        self.totals.registers += 1;
        let clusters = KeyClusters::from_calls(calls).ok();
        if let Some(clusters) = &clusters {
            self.totals.zoned += 1;
            let endless = clusters.unwritten_read().map(|_| AFTER_ALL);
            let amount_of = |conflict: Option<crate::atomicity::ZoneConflict>| {
                conflict.map_or(0, |conflict| conflict.amount_ns)
            };
            self.gammas.push(endless.unwrap_or_else(|| amount_of(clusters.gamma())));
            self.deltas.push(endless.unwrap_or_else(|| amount_of(clusters.delta())));
            self.two_atomic += u64::from(clusters.is_two_atomic());
        }
        if !settings.wants(CheckMetric::Linearizability) {
            return None;
        }
        let (verdict, calls) = match clusters {
            // One key is linearizable exactly if it is atomic, and zones say so at once.
            Some(clusters) => match (clusters.unwritten_read(), clusters.gamma()) {
                (Some(read), _) => (SearchResult::NotLinearizable(read), Some(vec![read])),
                (None, Some(conflict)) => {
                    (SearchResult::NotLinearizable(conflict.calls[0]), Some(conflict.calls))
                }
                (None, None) => (SearchResult::Linearizable, None),
            },
            None => match search(calls, strings, settings.step_budget) {
                SearchResult::NotLinearizable(call) => {
                    (SearchResult::NotLinearizable(call), Some(vec![call]))
                }
                other => (other, None),
            },
        };
        self.linearizable.too_long +=
            u64::from(verdict == SearchResult::Unknown && strings.is_over_memory_limit());
        *match verdict {
            SearchResult::Linearizable => &mut self.linearizable.yes,
            SearchResult::NotLinearizable(_) => &mut self.linearizable.no,
            SearchResult::Unknown => &mut self.linearizable.unknown,
        } += 1;
        calls
    }

    pub(crate) fn report(mut self, settings: &CheckSettings) -> RegisterReport {
        let wants = |metric| settings.wants(metric);
        self.totals.gamma =
            wants(CheckMetric::Gamma).then(|| AtomicityDistances::from_distances(self.gammas));
        self.totals.delta =
            wants(CheckMetric::Delta).then(|| AtomicityDistances::from_distances(self.deltas));
        self.totals.two_atomic = wants(CheckMetric::TwoAtomicity).then_some(self.two_atomic);
        self.totals.linearizable = wants(CheckMetric::Linearizability).then_some(self.linearizable);
        self.totals
    }
}

impl AtomicityDistances {
    fn from_distances(mut distances: Vec<TimeNs>) -> Self {
        distances.sort_unstable();
        let none = distances.partition_point(|&distance| distance <= 0);
        let endless = distances.len() - distances.partition_point(|&distance| distance < AFTER_ALL);
        let finite = &distances[none..distances.len() - endless];
        let in_ms = |distance: &TimeNs| millis(distance.unsigned_abs());
        Self {
            none: none as u64,
            p50_ms: finite.get(finite.len().saturating_sub(1) / 2).map(in_ms),
            max_ms: finite.last().map(in_ms),
            endless: endless as u64,
        }
    }
}

/// The calls on one key; none if a read returned two values.
pub(crate) fn register_calls(order: &WriteOrder<'_>, compare_and_set: bool) -> Option<Vec<RegisterCall>> {
    let mut value_ids = ValueIds::default();
    let calls = order.operations().iter().filter_map(|operation| {
        let action = match operation.kind {
            OperationKind::Get if !operation.is_answered_read() => return None,
            OperationKind::Get => {
                let mut values = operation.returned.iter().filter_map(|version| version.value.as_ref());
                let value = values.next();
                if values.next().is_some() {
                    return Some(None);
                }
                RegisterAction::Read(value_ids.id_of(value))
            }
            OperationKind::Put | OperationKind::Delete
                if matches!(operation.outcome, OperationOutcome::Refused { .. }) =>
            {
                return None;
            }
            OperationKind::Put => RegisterAction::Write(value_ids.id_of(operation.value.as_ref())),
            OperationKind::Delete => RegisterAction::Write(ABSENT),
        };
        let end = if operation.is_answered() { operation.done.unwrap_or(NEVER) } else { NEVER };
        Some(Some(RegisterCall {
            id: operation.id,
            start: call_time(operation.sent),
            end: call_time(end),
            action,
        }))
    });
    let calls: Vec<RegisterCall> = calls.collect::<Option<_>>()?;
    Some(if compare_and_set { to_compare_and_set(calls, order) } else { calls })
}

/// The same calls, with each write expecting the value of its basis. A write of unknown outcome that nobody saw is left out: to
/// have happened explains nothing, and each would double the search.
fn to_compare_and_set(mut calls: Vec<RegisterCall>, order: &WriteOrder<'_>) -> Vec<RegisterCall> {
    let value = |call: &RegisterCall| {
        let (RegisterAction::Read(value)
        | RegisterAction::Write(value)
        | RegisterAction::CompareAndSet(_, value)
        | RegisterAction::Append(value)) = call.action;
        value
    };
    let values: BTreeMap<u64, ValueId> = calls.iter().map(|call| (call.id, value(call))).collect();
    let expected: BTreeMap<u64, ValueId> = order
        .operations()
        .iter()
        .filter_map(|operation| Some((operation.id, *values.get(&operation.basis?)?)))
        .collect();
    let read = calls.iter().filter(|call| matches!(call.action, RegisterAction::Read(_))).map(value);
    let seen: BTreeSet<ValueId> = read.chain(expected.values().copied()).collect();
    calls.retain(|call| call.end < AFTER_ALL || seen.contains(&value(call)));
    for call in &mut calls {
        if let Some(&old) = expected.get(&call.id) {
            call.action = RegisterAction::CompareAndSet(old, value(call));
        }
    }
    calls
}

/// A key's values by number.
#[derive(Debug, Default)]
struct ValueIds<'a>(BTreeMap<&'a str, ValueId>);

impl<'a> ValueIds<'a> {
    fn id_of(&mut self, value: Option<&'a String>) -> ValueId {
        let next = ValueId::try_from(self.0.len() + 1).expect("a key has fewer than 2^32 values");
        value.map_or(ABSENT, |value| *self.0.entry(value).or_insert(next))
    }
}

/// Nanoseconds as a time of a call: 36 years are as good as never.
pub(crate) fn call_time(nanoseconds: u64) -> TimeNs {
    TimeNs::try_from(nanoseconds).map_or(AFTER_ALL, |time| time.min(AFTER_ALL))
}

/// Values of histories that never append.
#[derive(Debug)]
pub(crate) struct NoAppends;

impl Concatenate for NoAppends {
    fn concatenate(&mut self, _: ValueId, _: ValueId) -> ValueId {
        ABSENT
    }
}
