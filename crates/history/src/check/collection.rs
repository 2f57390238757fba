//! The linearizability check for grow-only sets and lists. No search is needed: the returned elements order
//! the reads, and place each add between two reads. The key is linearizable if no operation ended before the
//! start of an operation that precedes it in this order.

use std::collections::BTreeMap;

use crate::history::{Operation, OperationKind};
use crate::metrics::{StalenessChecker, WriteOrder};

/// The result for one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CollectionResult {
    Linearizable,
    /// Holds the ids of the operations that prove the violation.
    NotLinearizable(Vec<u64>),
    /// An element was appended to a list more than once, so the append that a read returned is ambiguous.
    /// Or elements were removed from a set, so the returned elements do not order the reads.
    Unknown,
}

/// An operation and its rank in the order. Operations of equal rank may be linearized in any order.
#[derive(Debug, Clone, Copy)]
struct RankedOperation {
    rank: usize,
    start_ns: u64,
    end_ns: u64,
    id: u64,
}

impl RankedOperation {
    fn new(rank: usize, operation: &Operation) -> Self {
        let end_ns = operation.answered_at().unwrap_or(u64::MAX);
        Self { rank, start_ns: operation.sent, end_ns, id: operation.id }
    }
}

/// Checks whether the reads and writes of one set or list are linearizable.
pub(crate) fn check_collection(
    order: &WriteOrder<'_>,
    check: &StalenessChecker<'_>,
    is_list: bool,
) -> CollectionResult {
    if order.writes().any(|(_, write)| write.kind == OperationKind::Delete) {
        return CollectionResult::Unknown;
    }
    let reads = check.reads.iter().map(|&index| order.operations()[index]);
    let mut reads: Vec<(&Operation, Vec<&str>)> = reads.map(|read| (read, elements(read, is_list))).collect();
    reads.sort_by_cached_key(|(_, elements)| elements.len());
    for ((one, fewer), (next, more)) in reads.iter().zip(reads.iter().skip(1)) {
        if !(if is_list { more.starts_with(fewer) } else { is_subset(fewer, more) }) {
            return CollectionResult::NotLinearizable(vec![next.id, one.id]);
        }
    }
    let mut writers: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    for (_, write) in order.writes() {
        writers.entry(write.value.as_deref().unwrap_or_default()).or_default().push(write);
    }
    let has_unwritten = |elements: &[&str]| elements.iter().any(|element| !writers.contains_key(element));
    if let Some((read, _)) = reads.iter().find(|(_, elements)| has_unwritten(elements)) {
        return CollectionResult::NotLinearizable(vec![read.id]);
    }
    if is_list && writers.values().any(|writers| writers.len() > 1) {
        return CollectionResult::Unknown;
    }
    // Reads get odd ranks, after the adds of the elements that they returned.
    let mut ranked: Vec<RankedOperation> =
        reads.iter().map(|(read, elements)| RankedOperation::new(2 * elements.len() + 1, read)).collect();
    let mut ranks: BTreeMap<&str, usize> = BTreeMap::new();
    for (read, elements) in &reads {
        for (index, &element) in elements.iter().enumerate() {
            let rank = if is_list { 2 * (index + 1) } else { 2 * elements.len() };
            if *ranks.entry(element).or_insert(rank) != rank && is_list {
                return CollectionResult::NotLinearizable(vec![read.id]);
            }
        }
    }
    let last_rank = 2 * reads.last().map_or(0, |(_, elements)| elements.len()) + 2;
    ranked.extend(writers.iter().filter_map(|(element, writers)| {
        let rank = ranks.get(element).copied().unwrap_or(last_rank);
        earliest_add(writers.iter().map(|write| RankedOperation::new(rank, write)))
    }));
    // An unacknowledged add that no read returned may never have taken effect.
    ranked.retain(|operation| operation.rank < last_rank || operation.end_ns < u64::MAX);
    check_real_time_order(ranked)
}

/// Returns the elements of a read: in order for a list, sorted and deduplicated for a set.
fn elements(read: &Operation, is_list: bool) -> Vec<&str> {
    let mut elements: Vec<&str> =
        read.returned.iter().filter_map(|version| version.value.as_deref()).collect();
    if !is_list {
        elements.sort_unstable();
        elements.dedup();
    }
    elements
}

/// Returns true if `fewer` is a subset of `more`. Both must be sorted.
fn is_subset(fewer: &[&str], more: &[&str]) -> bool {
    let mut more = more.iter();
    fewer.iter().all(|element| more.any(|other| other == element))
}

/// Combines several adds of one element into the add that took effect first. Whichever add that was, it took
/// effect between the earliest start and the earliest end among them.
fn earliest_add(writes: impl Iterator<Item = RankedOperation> + Clone) -> Option<RankedOperation> {
    let start_ns = writes.clone().map(|write| write.start_ns).min()?;
    writes.min_by_key(|write| write.end_ns).map(|write| RankedOperation { start_ns, ..write })
}

/// Checks that no operation ended before the start of an operation with a lower rank.
fn check_real_time_order(mut ranked: Vec<RankedOperation>) -> CollectionResult {
    ranked.sort_by_cached_key(|it| it.rank);
    // The operation with the latest start among all lower ranks.
    let mut latest: Option<RankedOperation> = None;
    for same in ranked.chunk_by(|one, next| one.rank == next.rank) {
        if let Some(before) = latest
            && let Some(late) = same.iter().find(|operation| operation.end_ns < before.start_ns)
        {
            return CollectionResult::NotLinearizable(vec![before.id, late.id]);
        }
        latest = latest.into_iter().chain(same.iter().copied()).max_by_key(|it| it.start_ns);
    }
    CollectionResult::Linearizable
}

#[cfg(test)]
mod tests {
    use super::{CollectionResult, check_collection};
    use crate::history::{
        ConsistencyLevel, Operation, OperationKind, OperationOutcome, RecordedDot, RecordedVersion,
    };
    use crate::metrics::{StalenessChecker, VisibilityEvidence, WriteOrder};
    use proptest::prelude::{Just, Strategy, any, prop, prop_oneof, proptest};

    /// A generated operation: its send time, its duration, whether it was answered, and the returned elements
    /// if it is a read.
    type GeneratedOperation = (u64, u64, bool, Option<Vec<u8>>);

    fn operations() -> impl Strategy<Value = Vec<GeneratedOperation>> {
        let returned = prop_oneof![
            Just(None),
            Just(Some(vec![])),
            Just(Some(vec![0])),
            Just(Some(vec![1])),
            Just(Some(vec![0, 1])),
            Just(Some(vec![1, 0])),
            Just(Some(vec![2, 0, 1])),
        ];
        prop::collection::vec((0u64..20, 0u64..10, any::<bool>(), returned), 1..7)
    }

    /// Builds the operations. The writes add the elements 0, 1 and so on, in order.
    fn build_operations(generated: &[GeneratedOperation]) -> Vec<Operation> {
        let mut next = 0;
        let build = |(id, (sent, length, answered, returned)): (usize, &GeneratedOperation)| {
            let kind = if returned.is_some() { OperationKind::Get } else { OperationKind::Put };
            let mut operation = Operation::new(id as u64, 0, "", kind, ConsistencyLevel::One, "");
            operation.sent = *sent;
            if *answered || returned.is_some() {
                (operation.done, operation.outcome) = (Some(sent + length), OperationOutcome::Ok);
            }
            match returned {
                Some(elements) => {
                    let version = |element: &u8| RecordedVersion {
                        value: Some(element.to_string()),
                        dot: RecordedDot::NONE,
                    };
                    operation.returned = elements.iter().map(version).collect();
                }
                None => {
                    operation.value = Some(next.to_string());
                    next += 1;
                }
            }
            operation
        };
        generated.iter().enumerate().map(build).collect()
    }

    /// Tries every order of the operations, and returns true if one explains all responses.
    fn is_explained(remaining: &[&Operation], state: &[&str], is_list: bool) -> bool {
        let end_ns = |operation: &Operation| operation.done.unwrap_or(u64::MAX);
        if remaining.iter().all(|it| it.done.is_none()) {
            return true;
        }
        (0..remaining.len()).any(|index| {
            let mut remaining = remaining.to_vec();
            let next = remaining.remove(index);
            if remaining.iter().any(|other| end_ns(other) < next.sent) {
                return false;
            }
            if let Some(element) = next.value.as_deref() {
                return is_explained(&remaining, &[state, &[element]].concat(), is_list);
            }
            let mut returned: Vec<&str> =
                next.returned.iter().filter_map(|version| version.value.as_deref()).collect();
            let mut state_now = state.to_vec();
            if !is_list {
                returned.sort_unstable();
                state_now.sort_unstable();
            }
            returned == state_now && is_explained(&remaining, state, is_list)
        })
    }

    proptest! {
        #[test]
        fn collection_check_matches_exhaustive_search(generated in operations(), is_list in any::<bool>()) {
            let operations = build_operations(&generated);
            let order = WriteOrder::new(operations.iter().collect(), VisibilityEvidence::Returned);
            let found = check_collection(&order, &StalenessChecker::new(&order), is_list) == CollectionResult::Linearizable;
            let every: Vec<&Operation> = operations.iter().collect();
            assert_eq!(found, is_explained(&every, &[], is_list), "{operations:#?}");
        }
    }
}
