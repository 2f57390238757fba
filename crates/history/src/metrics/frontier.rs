//! The frontier of `D`: an incremental index of the acknowledged writes that finds the writes a read missed
//! without scanning the others.

use std::collections::{BTreeMap, BTreeSet};

use super::order::WriteOrder;
use super::write_set::{WriteIndex, WriteSet};

/// The writes in `D` so far.
#[derive(Debug)]
pub(super) struct Frontier<'a> {
    order: &'a WriteOrder<'a>,
    writes: FrontierIndex,
}

#[derive(Debug)]
enum FrontierIndex {
    /// Causal order. `maximal` holds the maximal writes, and every other write is a child of a write that
    /// superseded it. `M` is upward closed, so a walk down from the maximal writes that are not visible to a
    /// read finds all of it.
    Causal { maximal: Vec<WriteIndex>, children: BTreeMap<WriteIndex, Vec<WriteIndex>> },
    /// Real-time order. Writes are indexed by start time and a prefix of them is visible to a read, so `M` is
    /// the remainder. `entered` lists the writes in order of insertion, with their times.
    RealTime { present: BTreeSet<WriteIndex>, entered: Vec<(u64, WriteIndex)> },
}

impl<'a> Frontier<'a> {
    pub(super) fn new(order: &'a WriteOrder<'a>) -> Self {
        let writes = if order.is_real_time() {
            FrontierIndex::RealTime { present: BTreeSet::new(), entered: Vec::new() }
        } else {
            FrontierIndex::Causal { maximal: Vec::new(), children: BTreeMap::new() }
        };
        Self { order, writes }
    }

    /// Adds a write that entered `D` at the given time. Times must not decrease.
    pub(super) fn insert(&mut self, time_ns: u64, write_index: WriteIndex) {
        match &mut self.writes {
            FrontierIndex::RealTime { present, entered } => {
                present.insert(write_index);
                entered.push((time_ns, write_index));
            }
            FrontierIndex::Causal { maximal, children } => {
                let supersedes_it =
                    |&other: &WriteIndex| self.order.visible_to_write(other).contains(write_index);
                if let Some(&newer) = maximal.iter().find(|other| supersedes_it(other)) {
                    children.entry(newer).or_default().push(write_index);
                    return;
                }
                let visible = self.order.visible_to_write(write_index);
                let superseded: Vec<WriteIndex> =
                    maximal.extract_if(.., |other| visible.contains(*other)).collect();
                if !superseded.is_empty() {
                    children.insert(write_index, superseded);
                }
                maximal.push(write_index);
            }
        }
    }

    /// Fills `missing` with the writes that are not in `visible`. Returns true if `D` is not empty and none
    /// of its maximal writes is in `visible`.
    pub(super) fn missing(&self, visible: &WriteSet, missing: &mut Vec<WriteIndex>) -> bool {
        missing.clear();
        match &self.writes {
            FrontierIndex::RealTime { present, entered } => {
                let until = visible.ranges().first().map_or(0, |&(_, until)| until);
                missing.extend(present.range(until..));
                !missing.is_empty() && !self.is_maximal_write_visible(entered, until, missing)
            }
            FrontierIndex::Causal { maximal, children } => {
                missing.extend(maximal.iter().filter(|write_index| !visible.contains(**write_index)));
                let missed_all_newest = !missing.is_empty() && missing.len() == maximal.len();
                let mut walked = 0;
                while let Some(write_index) = missing.get(walked) {
                    walked += 1;
                    let candidates = children.get(write_index).into_iter().flatten();
                    missing.extend(candidates.filter(|write_index| !visible.contains(**write_index)));
                }
                missed_all_newest
            }
        }
    }

    /// Returns true if a maximal write is visible, that is, has an index below `until`. A maximal write
    /// completed no earlier than the last write began, so it is among the last to be inserted.
    fn is_maximal_write_visible(
        &self,
        entered: &[(u64, WriteIndex)],
        until: WriteIndex,
        missing: &[WriteIndex],
    ) -> bool {
        let last = missing.iter().max().map_or(0, |&write_index| self.order.write(write_index).sent);
        let mut late = entered.iter().rev().take_while(|(time_ns, _)| *time_ns >= last);
        late.any(|&(_, write_index)| write_index < until && self.order.completed_by_ns(write_index) >= last)
    }
}
