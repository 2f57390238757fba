//! Per-element analysis of sets and lists, as in Jepsen's `set-full` checker: whether each element eventually
//! appears in all reads or in none.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::history::OperationKind;
use crate::metrics::{StalenessChecker, WriteIndex, WriteOrder};

/// The number of set or list elements with each outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ElementCounts {
    /// Elements that a client attempted to add.
    pub attempted: u64,
    /// Elements that appear in every read from some read on.
    pub stable: u64,
    /// Stable elements that a read missed after they were known to exist, that is, after their add or a read
    /// that returned them had ended.
    pub stale: u64,
    /// Elements that were known to exist, and are absent from every read from some read on.
    pub lost: u64,
    /// Elements with no evidence either way: they were never known to exist, or no read was sent after that.
    /// Also counts elements whose final state is unknown, because the final reads failed or disagree.
    pub never_read: u64,
    /// Elements that a client removed, or may have removed.
    pub removed: u64,
    /// Removed elements that a final read returned, although their removal was acknowledged.
    pub resurrected: u64,
}

impl ElementCounts {
    /// Returns the number of elements whose final state was checked.
    pub(crate) fn checked(self) -> u64 {
        self.stable + self.lost + self.removed
    }
}

impl std::ops::AddAssign for ElementCounts {
    fn add_assign(&mut self, other: Self) {
        self.attempted += other.attempted;
        self.stable += other.stable;
        self.stale += other.stale;
        self.lost += other.lost;
        self.never_read += other.never_read;
        self.removed += other.removed;
        self.resurrected += other.resurrected;
    }
}

/// The outcomes of the elements of one key.
#[derive(Debug, Default)]
pub(crate) struct ElementOutcomes {
    pub(crate) elements: ElementCounts,
    /// One write for each lost or resurrected element.
    pub(crate) lost: BTreeSet<WriteIndex>,
}

/// The observations of one element. Reads are identified by their position in send order.
#[derive(Debug, Default)]
struct ElementObservations {
    /// The earliest time at which the element was known to exist, in nanoseconds.
    known_since_ns: Option<u64>,
    /// The last read that returned the element, and the last read that did not.
    last_present: Option<usize>,
    last_absent: Option<usize>,
    write: Option<WriteIndex>,
    may_be_removed: bool,
    is_in_final_read: bool,
    /// An acknowledged add and an acknowledged remove that a final read missed.
    lost_add: Option<WriteIndex>,
    lost_remove: Option<WriteIndex>,
}

impl ElementObservations {
    fn record_known(&mut self, time_ns: Option<u64>) {
        self.known_since_ns = [self.known_since_ns, time_ns].into_iter().flatten().min();
    }
}

impl ElementOutcomes {
    /// Classifies the elements of one key. `final_reads` holds operation indexes.
    pub(crate) fn new(order: &WriteOrder<'_>, checker: &StalenessChecker<'_>, final_reads: &[usize]) -> Self {
        let missed = BTreeSet::from_iter(final_reads.iter().flat_map(|&read| checker.missed_by(read)));
        let operations = order.operations();
        let adds = operations.iter().filter(|it| it.kind == OperationKind::Put);
        let tried = adds.filter_map(|op| Some((op.value.as_deref()?, ElementObservations::default())));
        let mut observations: BTreeMap<&str, ElementObservations> = tried.collect();
        for (write_index, write) in order.writes() {
            let Some(element) = write.value.as_deref().and_then(|value| observations.get_mut(value)) else {
                continue;
            };
            let lost = missed.get(&write_index).copied();
            if write.kind == OperationKind::Put {
                element.write = element.write.or(Some(write_index));
                element.lost_add = element.lost_add.or(lost);
                element.record_known(write.answered_at());
            } else {
                element.may_be_removed |= write.may_remove_element();
                element.lost_remove = element.lost_remove.or(lost);
            }
        }
        for (read, &index) in checker.reads.iter().enumerate() {
            let is_final = final_reads.contains(&index);
            for value in operations[index].returned.iter().filter_map(|version| version.value.as_deref()) {
                let Some(element) = observations.get_mut(value) else { continue };
                if element.last_present.map_or(0, |last_present| last_present + 1) < read {
                    element.last_absent = Some(read - 1);
                }
                element.last_present = Some(read);
                element.is_in_final_read |= is_final;
                element.record_known(operations[index].done);
            }
        }
        let mut outcomes = Self::default();
        let last = checker.reads.len().checked_sub(1);
        for mut element in observations.into_values() {
            if element.last_present != last {
                element.last_absent = last;
            }
            // A read sent before the element was known to exist is allowed to miss it.
            let is_missed = element.last_absent.zip(element.known_since_ns);
            let is_missed = is_missed
                .is_some_and(|(read, known_since_ns)| operations[checker.reads[read]].sent > known_since_ns);
            outcomes.add(&element, is_missed);
        }
        outcomes
    }

    fn add(&mut self, element: &ElementObservations, is_missed: bool) {
        let ElementCounts { attempted, stable, stale, lost, never_read, removed, resurrected } =
            &mut self.elements;
        *attempted += 1;
        if let Some(add) = element.lost_add {
            *lost += 1;
            self.lost.insert(add);
        } else if element.may_be_removed {
            *removed += 1;
            *resurrected += u64::from(element.lost_remove.is_some());
            self.lost.extend(element.lost_remove);
        } else if element.last_absent < element.last_present {
            *stable += 1;
            *stale += u64::from(is_missed);
        } else if is_missed && !element.is_in_final_read {
            *lost += 1;
            self.lost.extend(element.write);
        } else {
            *never_read += 1;
        }
    }
}
