//! Register metrics over all keys: which keys are linearizable, and how far the others are from atomic. Keys
//! with siblings are not registers; they are counted and skipped.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::CheckSettings;
use super::metric::CheckMetric;
use crate::atomicity::search::{Concatenate, SearchResult, search};
use crate::atomicity::{ABSENT, AFTER_ALL, KeyClusters, RegisterAction, RegisterCall, TimeNs, ValueId};
use crate::compact::NEVER;
use crate::history::{OperationKind, OperationOutcome};
use crate::metrics::{WriteOrder, millis};
use crate::statistics::nearest_rank;

/// The default of [`CheckSettings::step_budget`].
pub(super) const DEFAULT_STEP_BUDGET: u64 = 10_000_000;

/// The linearizability and atomicity results over all keys.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RegisterReport {
    /// The number of keys with at least one operation.
    pub keys: u64,
    /// The number of keys that can be checked as registers, because no read returned siblings.
    pub registers: u64,
    /// The number of registers whose written values are unique, so that zones apply. Γ, Δ and 2-atomicity
    /// cover only these keys. A key with deletes is not among them.
    pub zoned: u64,
    /// Γ: how much operations would have to be extended for a key to be atomic.
    pub gamma: Option<AtomicityDistances>,
    /// Δ: how much earlier reads would have to start for a key to be atomic.
    pub delta: Option<AtomicityDistances>,
    /// The number of keys whose reads all returned one of the last two writes.
    pub two_atomic: Option<u64>,
    /// The number of keys that are linearizable, not linearizable, or undecided.
    pub linearizable: Option<LinearizabilityCounts>,
}

/// The distribution of Γ or Δ over the keys that have zones.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct AtomicityDistances {
    /// The number of keys for which the value is 0.
    pub zero: u64,
    /// The median of the positive, finite values, in milliseconds; `None` with too few values.
    pub p50_ms: Option<f64>,
    /// The largest finite value, in milliseconds.
    pub max_ms: Option<f64>,
    /// The number of keys for which the value is infinite: a read returned a value that was never written or,
    /// for Δ, was written after the read ended.
    pub infinite: u64,
}

/// The number of keys with each linearizability result.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinearizabilityCounts {
    /// Linearizable keys.
    pub yes: u64,
    /// Keys that are not linearizable.
    pub no: u64,
    /// Keys that could not be decided, usually because the step budget ran out.
    pub unknown: u64,
    /// Undecided keys whose search hit the memory limit for concatenated strings. A larger budget does not
    /// decide them.
    pub too_long: u64,
}

/// Accumulates the register metrics over keys.
#[derive(Debug, Default)]
pub(crate) struct RegisterAccumulator {
    totals: RegisterReport,
    gammas: Vec<TimeNs>,
    deltas: Vec<TimeNs>,
    two_atomic: u64,
    linearizable: LinearizabilityCounts,
}

impl RegisterAccumulator {
    /// Counts a key that is skipped because it has siblings.
    pub(crate) fn add_key_with_siblings(&mut self) {
        self.totals.keys += 1;
    }

    /// Records the result for a set or list. Returns the ids of the operations that prove a linearizability
    /// violation, if any.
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

    /// Checks and records one register. Returns the ids of the calls that prove a linearizability violation,
    /// if any.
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
            // One key is linearizable if and only if it is atomic, which zones decide without a search.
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
            zero: none as u64,
            p50_ms: nearest_rank(finite, 500).map(in_ms),
            max_ms: finite.last().map(in_ms),
            infinite: endless as u64,
        }
    }
}

/// Returns true if the reads and writes of one key are shown to be linearizable within the default step budget.
pub(crate) fn is_linearizable(order: &WriteOrder<'_>) -> bool {
    register_calls(order, false).is_some_and(|calls| match KeyClusters::from_calls(&calls) {
        Ok(clusters) => clusters.unwritten_read().is_none() && clusters.gamma().is_none(),
        Err(_not_unique) => search(&calls, &mut NoAppends, DEFAULT_STEP_BUDGET) == SearchResult::Linearizable,
    })
}

/// Converts one key's operations to register calls. Returns `None` if a read returned siblings.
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
                if matches!(operation.outcome, OperationOutcome::Rejected { .. }) =>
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

/// Turns each write into a compare-and-set that expects the value of its basis operation. Drops writes with
/// an unknown outcome whose value was never observed: they explain no response, and each would double the
/// search space.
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

/// Assigns numeric ids to the values of one key.
#[derive(Debug, Default)]
struct ValueIds<'a>(BTreeMap<&'a str, ValueId>);

impl<'a> ValueIds<'a> {
    fn id_of(&mut self, value: Option<&'a String>) -> ValueId {
        let next = ValueId::try_from(self.0.len() + 1).expect("a key has fewer than 2^32 values");
        value.map_or(ABSENT, |value| *self.0.entry(value).or_insert(next))
    }
}

/// Converts nanoseconds to a call time. Times beyond about 36 years are clamped to [`AFTER_ALL`].
pub(crate) fn call_time(nanoseconds: u64) -> TimeNs {
    TimeNs::try_from(nanoseconds).map_or(AFTER_ALL, |time| time.min(AFTER_ALL))
}

/// The concatenation for histories that have no appends.
#[derive(Debug)]
pub(crate) struct NoAppends;

impl Concatenate for NoAppends {
    fn concatenate(&mut self, _: ValueId, _: ValueId) -> ValueId {
        ABSENT
    }
}
