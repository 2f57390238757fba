//! What became of each element of a set or list, as Jepsen's `set-full` has it: from when on every read has it, or none.

use std::collections::{BTreeMap, BTreeSet};

use crate::metrics::{Judge, Order, Slot};
use serde::{Deserialize, Serialize};

/// How many elements came to what.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Elements {
    /// All that a client tried to add.
    pub tried: u64,
    /// Those in every read from some read on.
    pub stable: u64,
    /// Of these, the ones that a read missed though they were known to be there: their add had ended, or a read that had them.
    pub stale: u64,
    /// Those known to be there, and in no read from some read on.
    pub lost: u64,
    /// Those of which no read tells: nobody read after they were known to be there, or nobody knew that they were.
    pub never_read: u64,
}

impl std::ops::AddAssign for Elements {
    fn add_assign(&mut self, other: Self) {
        self.tried += other.tried;
        self.stable += other.stable;
        self.stale += other.stale;
        self.lost += other.lost;
        self.never_read += other.never_read;
    }
}

/// What became of the elements of one key.
#[derive(Debug, Default)]
pub(crate) struct Course {
    pub(crate) elements: Elements,
    /// The writes of lost elements; one for each.
    pub(crate) lost: BTreeSet<Slot>,
}

/// What reads tell of one element. Reads go by their place in order of time.
#[derive(Debug, Default)]
struct Seen {
    /// When it was first known to be there.
    known: Option<u64>,
    /// The last read that had it, and the last that did not.
    present: Option<usize>,
    absent: Option<usize>,
    write: Option<Slot>,
}

impl Seen {
    fn learn(&mut self, time: Option<u64>) {
        self.known = [self.known, time].into_iter().flatten().min();
    }
}

impl Course {
    pub(crate) fn of(order: &Order<'_>, judge: &Judge<'_>) -> Self {
        let operations = order.operations();
        let tried = operations.iter().filter_map(|op| Some((op.value.as_deref()?, Seen::default())));
        let mut seen: BTreeMap<&str, Seen> = tried.collect();
        for (slot, write) in order.writes() {
            let Some(element) = write.value.as_deref().and_then(|value| seen.get_mut(value)) else {
                continue;
            };
            element.write = element.write.or(Some(slot));
            element.learn(write.done.filter(|_| write.is_answered()));
        }
        for (read, &at) in judge.reads.iter().enumerate() {
            for value in operations[at].returned.iter().filter_map(|version| version.value.as_deref()) {
                let Some(element) = seen.get_mut(value) else { continue };
                if element.present.map_or(0, |present| present + 1) < read {
                    element.absent = Some(read - 1);
                }
                element.present = Some(read);
                element.learn(operations[at].done);
            }
        }
        let mut course = Self::default();
        let last = judge.reads.len().checked_sub(1);
        for mut element in seen.into_values() {
            if element.present != last {
                element.absent = last;
            }
            // A read that was sent before the element was known to be there may well lack it.
            let is_missed = element.absent.zip(element.known);
            let is_missed = is_missed.is_some_and(|(read, known)| operations[judge.reads[read]].sent > known);
            course.add(&element, is_missed);
        }
        course
    }

    fn add(&mut self, element: &Seen, is_missed: bool) {
        let Elements { tried, stable, stale, lost, never_read } = &mut self.elements;
        *tried += 1;
        if element.absent < element.present {
            *stable += 1;
            *stale += u64::from(is_missed);
        } else if is_missed {
            *lost += 1;
            self.lost.extend(element.write);
        } else {
            *never_read += 1;
        }
    }
}
