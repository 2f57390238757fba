//! Visibility for sets and lists. A read misses a write only if no add-wins set (Shapiro et al.,
//! "Conflict-free Replicated Data Types", 2011) that has applied the write could return the same elements.

use std::collections::{BTreeMap, BTreeSet};

use super::{WriteIndex, WriteOrder, WriteSet};
use crate::history::{Operation, OperationKind};

/// The adds and the removes of one element.
#[derive(Debug, Default)]
struct ElementWrites {
    adds: Vec<WriteIndex>,
    removes: Vec<WriteIndex>,
}

impl WriteOrder<'_> {
    /// Computes the visible sets of a set or list.
    pub(super) fn compute_element_visibility(&mut self) {
        let mut removed: BTreeMap<&str, ElementWrites> = BTreeMap::new();
        for (write_index, write) in self.writes() {
            let writes = removed.entry(write.value.as_deref().unwrap_or_default()).or_default();
            if write.kind == OperationKind::Put { &mut writes.adds } else { &mut writes.removes }
                .push(write_index);
        }
        removed.retain(|_, writes| !writes.removes.is_empty());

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
