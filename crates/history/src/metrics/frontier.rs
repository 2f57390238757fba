//! The elements of `D` as they come in, arranged so that what a read misses is found without looking at the rest.

use std::collections::{BTreeMap, BTreeSet};

use super::order::WriteOrder;
use super::write_set::{WriteIndex, WriteSet};

/// The elements of `D` so far.
#[derive(Debug)]
pub(super) struct Frontier<'a> {
    order: &'a WriteOrder<'a>,
    writes: FrontierIndex,
}

#[derive(Debug)]
enum FrontierIndex {
    /// By who knew whom: the maximal elements are at hand, and every other one hangs below one that knew it. `M` is closed
    /// upwards, so all of it is found by walking down from the maximal elements a read does not know.
    Causal { maximal: Vec<WriteIndex>, children: BTreeMap<WriteIndex, Vec<WriteIndex>> },
    /// By time: slots are in order of beginnings and a read knows a run from the first, so `M` is the rest of them. Entered
    /// has them as they came, with the times.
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

    /// Adds an element that entered `D` at this time, which is no earlier than the one before.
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

    /// Puts into `missing` what a read that knew `visible` misses, and says whether it knows no maximal element though there
    /// is one.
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

    /// Whether a maximal element is known, its slot being below `until`. It was over no earlier than the last one began, so
    /// it is among the last to enter.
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
