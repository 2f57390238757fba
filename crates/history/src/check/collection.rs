//! Whether a set or list that only grows is linearizable. No search is needed: what reads returned puts them in order, and with
//! them all that was added between two of them; then nobody may have ended before somebody began who comes earlier in it.

use std::collections::BTreeMap;

use crate::history::Operation;
use crate::metrics::{Judge, Order};

/// What is said of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Found {
    Linearizable,
    /// The operations that show that it is not.
    NotLinearizable(Vec<u64>),
    /// An element was appended to a list more than once: which of them a read returned is not known.
    Unknown,
}

/// An operation in the order. Those of one place may come in any order among themselves.
#[derive(Debug, Clone, Copy)]
struct Placed {
    place: usize,
    start: u64,
    end: u64,
    id: u64,
}

impl Placed {
    fn new(place: usize, operation: &Operation) -> Self {
        let end = operation.done.filter(|_| operation.is_answered()).unwrap_or(u64::MAX);
        Self { place, start: operation.sent, end, id: operation.id }
    }
}

/// Judges a key by its reads and writes.
pub(crate) fn judge(order: &Order<'_>, judge: &Judge<'_>, is_list: bool) -> Found {
    let reads = judge.reads.iter().map(|&at| order.operations()[at]);
    let mut reads: Vec<(&Operation, Vec<&str>)> = reads.map(|read| (read, elements(read, is_list))).collect();
    reads.sort_by_cached_key(|(_, elements)| elements.len());
    for ((one, fewer), (next, more)) in reads.iter().zip(reads.iter().skip(1)) {
        if !(if is_list { more.starts_with(fewer) } else { is_within(fewer, more) }) {
            return Found::NotLinearizable(vec![next.id, one.id]);
        }
    }
    let mut writers: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    for (_, write) in order.writes() {
        writers.entry(write.value.as_deref().unwrap_or_default()).or_default().push(write);
    }
    let has_unwritten = |elements: &[&str]| elements.iter().any(|element| !writers.contains_key(element));
    if let Some((read, _)) = reads.iter().find(|(_, elements)| has_unwritten(elements)) {
        return Found::NotLinearizable(vec![read.id]);
    }
    if is_list && writers.values().any(|writers| writers.len() > 1) {
        return Found::Unknown;
    }
    // Reads stand at odd places, behind the elements that they have.
    let mut placed: Vec<Placed> =
        reads.iter().map(|(read, elements)| Placed::new(2 * elements.len() + 1, read)).collect();
    let mut places: BTreeMap<&str, usize> = BTreeMap::new();
    for (read, elements) in &reads {
        for (at, &element) in elements.iter().enumerate() {
            let place = if is_list { 2 * (at + 1) } else { 2 * elements.len() };
            if *places.entry(element).or_insert(place) != place && is_list {
                return Found::NotLinearizable(vec![read.id]);
            }
        }
    }
    let behind = 2 * reads.last().map_or(0, |(_, elements)| elements.len()) + 2;
    placed.extend(writers.iter().filter_map(|(element, writers)| {
        let place = places.get(element).copied().unwrap_or(behind);
        first(writers.iter().map(|write| Placed::new(place, write)))
    }));
    // What nobody saw and nobody acknowledged may never have happened.
    placed.retain(|it| it.place < behind || it.end < u64::MAX);
    in_time(placed)
}

/// What a read returned: in its order for a list, and each element once for a set.
fn elements(read: &Operation, is_list: bool) -> Vec<&str> {
    let mut elements: Vec<&str> =
        read.returned.iter().filter_map(|version| version.value.as_deref()).collect();
    if !is_list {
        elements.sort_unstable();
        elements.dedup();
    }
    elements
}

/// Whether all of `fewer` are in `more`; both are in order.
fn is_within(fewer: &[&str], more: &[&str]) -> bool {
    let mut more = more.iter();
    fewer.iter().all(|element| more.any(|other| other == element))
}

/// Of several adds of one element to a set the first put it there, whichever that was: it began with or after the first of them
/// to begin, and was over when the first of them ended.
fn first(writes: impl Iterator<Item = Placed> + Clone) -> Option<Placed> {
    let start = writes.clone().map(|write| write.start).min()?;
    writes.min_by_key(|write| write.end).map(|write| Placed { start, ..write })
}

/// Whether nobody ended before somebody began who comes earlier in the order.
fn in_time(mut placed: Vec<Placed>) -> Found {
    placed.sort_by_cached_key(|it| it.place);
    // The one that began last among all that come earlier.
    let mut latest: Option<Placed> = None;
    for same in placed.chunk_by(|one, next| one.place == next.place) {
        if let Some(before) = latest
            && let Some(late) = same.iter().find(|it| it.end < before.start)
        {
            return Found::NotLinearizable(vec![before.id, late.id]);
        }
        latest = latest.into_iter().chain(same.iter().copied()).max_by_key(|it| it.start);
    }
    Found::Linearizable
}

#[cfg(test)]
mod tests {
    use super::{Found, judge};
    use crate::history::{Dot, Kind, Level, Operation, Outcome, Version};
    use crate::metrics::{Evidence, Judge, Order};
    use proptest::prelude::{Just, Strategy, any, prop, prop_oneof, proptest};

    /// An operation: when it was sent and for how long, whether it was answered, and the elements it returned if it read.
    type Drawn = (u64, u64, bool, Option<Vec<u8>>);

    fn operations() -> impl Strategy<Value = Vec<Drawn>> {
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

    /// Writes add 0, 1 and so on, in the order drawn.
    fn told(drawn: &[Drawn]) -> Vec<Operation> {
        let mut next = 0;
        let of = |(id, (sent, length, answered, returned)): (usize, &Drawn)| {
            let kind = if returned.is_some() { Kind::Get } else { Kind::Put };
            let mut operation = Operation::new(id as u64, 0, "", kind, Level::One, "");
            operation.sent = *sent;
            if *answered || returned.is_some() {
                (operation.done, operation.outcome) = (Some(sent + length), Outcome::Ok);
            }
            match returned {
                Some(elements) => {
                    let version = |it: &u8| Version { value: Some(it.to_string()), dot: Dot::NONE };
                    operation.returned = elements.iter().map(version).collect();
                }
                None => {
                    operation.value = Some(next.to_string());
                    next += 1;
                }
            }
            operation
        };
        drawn.iter().enumerate().map(of).collect()
    }

    /// Whether some order explains every answer: each is tried.
    fn is_explained(left: &[&Operation], state: &[&str], is_list: bool) -> bool {
        let end = |it: &Operation| it.done.unwrap_or(u64::MAX);
        if left.iter().all(|it| it.done.is_none()) {
            return true;
        }
        (0..left.len()).any(|at| {
            let mut left = left.to_vec();
            let next = left.remove(at);
            if left.iter().any(|other| end(other) < next.sent) {
                return false;
            }
            if let Some(element) = next.value.as_deref() {
                return is_explained(&left, &[state, &[element]].concat(), is_list);
            }
            let mut returned: Vec<&str> =
                next.returned.iter().filter_map(|version| version.value.as_deref()).collect();
            let mut state_now = state.to_vec();
            if !is_list {
                returned.sort_unstable();
                state_now.sort_unstable();
            }
            returned == state_now && is_explained(&left, state, is_list)
        })
    }

    proptest! {
        #[test]
        fn the_order_of_reads_says_what_every_order_says(drawn in operations(), is_list in any::<bool>()) {
            let operations = told(&drawn);
            let order = Order::new(operations.iter().collect(), Evidence::Returned);
            let found = judge(&order, &Judge::new(&order), is_list) == Found::Linearizable;
            let every: Vec<&Operation> = operations.iter().collect();
            assert_eq!(found, is_explained(&every, &[], is_list), "{operations:#?}");
        }
    }
}
