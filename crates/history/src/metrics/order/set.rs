//! Visibility for sets and lists. A read misses a write only if no add-wins set (Shapiro et al.,
//! "Conflict-free Replicated Data Types", 2011) that has applied the write could return the same elements.

use std::collections::{BTreeMap, BTreeSet};

use super::{WriteIndex, WriteOrder, WriteSet, covers};
use crate::history::{Operation, OperationKind};

/// The adds and the removes of one element.
#[derive(Debug, Default)]
struct ElementWrites {
    adds: Vec<WriteIndex>,
    removes: Vec<WriteIndex>,
}

impl<'a> WriteOrder<'a> {
    /// Computes the visible sets of a set or list.
    pub(super) fn compute_element_visibility(&mut self) {
        let removed = self.removed_elements();
        let visible_to_read = |read: &Operation| {
            let present = BTreeSet::from_iter(read.returned.iter().filter_map(|it| it.value.as_deref()));
            let returned = read.returned.iter().flat_map(|version| self.possible_writers_of(read, version));
            let mut visible = Vec::from_iter(returned);
            for (element, writes) in &removed {
                if present.contains(element) {
                    visible.extend(
                        writes.removes.iter().filter(|&&remove| self.may_survive(writes, remove, read)),
                    );
                } else {
                    visible.extend(&writes.removes);
                    visible.extend(writes.adds.iter().filter(|&&add| self.may_be_removed(writes, add, read)));
                }
            }
            visible.into_iter().collect()
        };
        let visible = self.operations.iter().map(|operation| {
            Some(if operation.is_answered_read() { visible_to_read(operation) } else { WriteSet::default() })
        });
        self.visible = visible.collect();
        for (write_index, &index) in (0..).zip(&self.writes) {
            self.visible[index] = Some(WriteSet::from_iter([write_index]));
        }
    }

    /// Decides from causal contexts whether a read reflects an add and a remove that were concurrent with each
    /// other or with the read.
    pub(super) fn refine_element_visibility(&mut self) {
        let removed = self.removed_elements();
        for (index, read) in self.answered_reads() {
            let present = BTreeSet::from_iter(read.returned.iter().filter_map(|it| it.value.as_deref()));
            let mut results = Vec::new();
            for (element, writes) in &removed {
                if present.contains(element) {
                    results.extend(
                        writes
                            .removes
                            .iter()
                            .map(|&remove| (remove, self.has_survived(writes, remove, read))),
                    );
                } else {
                    results.extend(writes.adds.iter().map(|&add| (add, self.was_removed(writes, add, read))));
                }
            }
            results.retain(|&(write, result)| result != Some(true) && self.visible_to(index).contains(write));
            self.refine(index, &results);
        }
    }

    /// Returns whether an element that `read` returned would also be present with `remove` applied, if known.
    fn has_survived(&self, writes: &ElementWrites, remove: WriteIndex, read: &Operation) -> Option<bool> {
        let remove = self.write(remove);
        let is_added_later = |&add: &WriteIndex| {
            let sent = Some(self.write(add).sent);
            remove.done < sent && sent <= read.done
        };
        if !remove.may_remove_element() || writes.adds.iter().any(is_added_later) {
            return Some(true);
        }
        // The remove may have canceled only one of several adds.
        covers(read, remove).filter(|&is_covered| is_covered || writes.adds.len() == 1)
    }

    /// Returns whether an element that `read` did not return would also be absent with `add` applied, if known.
    fn was_removed(&self, writes: &ElementWrites, add: WriteIndex, read: &Operation) -> Option<bool> {
        let mut removes = writes
            .removes
            .iter()
            .map(|&remove| self.write(remove))
            .filter(|remove| remove.may_remove_element());
        if removes.clone().any(|remove| remove.answered_at().is_some_and(|time_ns| time_ns < read.sent)) {
            return Some(true);
        }
        // A remove with an unknown outcome may have emptied the set long ago, and a purge then erased the context.
        let has_known_outcomes = removes.all(Operation::is_answered);
        covers(read, self.write(add)).filter(|&is_covered| is_covered || has_known_outcomes)
    }

    /// Returns the writes of each element that has a remove.
    fn removed_elements(&self) -> BTreeMap<&'a str, ElementWrites> {
        let mut removed: BTreeMap<&str, ElementWrites> = BTreeMap::new();
        for (write_index, write) in self.writes() {
            let writes = removed.entry(write.value.as_deref().unwrap_or_default()).or_default();
            if write.kind == OperationKind::Put { &mut writes.adds } else { &mut writes.removes }
                .push(write_index);
        }
        removed.retain(|_, writes| !writes.removes.is_empty());
        removed
    }

    /// Returns true if `read` may return an element in spite of `remove`. A remove cancels only the adds that
    /// its replica has seen, so its effect is certain only on an element that was added once, and earlier.
    fn may_survive(&self, writes: &ElementWrites, remove: WriteIndex, read: &Operation) -> bool {
        let remove = self.write(remove);
        let mut adds = writes.adds.iter().filter(|&&add| Some(self.write(add).sent) <= read.done);
        match (adds.next(), adds.next()) {
            (Some(&only), None) => !remove.may_remove_element() || remove.sent < self.completed_by_ns(only),
            _ => true,
        }
    }

    /// Returns true if a remove may have canceled `add` before `read` ended.
    fn may_be_removed(&self, writes: &ElementWrites, add: WriteIndex, read: &Operation) -> bool {
        writes.removes.iter().map(|&remove| self.write(remove)).any(|remove| {
            remove.may_remove_element()
                && Some(remove.sent) <= read.done
                && remove.answered_at().is_none_or(|end_ns| self.write(add).sent <= end_ns)
        })
    }
}
