//! The replica clocks of a store, with a hash of each clock that is kept until the clock changes.

use std::ops::Deref;

use chinwag_merkle::{EntryHash, ReplicaGroup, TreeKey, entry_hash};

use super::group_map::GroupMap;
use crate::version::DotSet;

/// The replica clock of each group. A group without an entry has seen nothing.
#[derive(Debug)]
pub(super) struct GroupClocks {
    clocks: GroupMap<DotSet>,
    hashes: GroupMap<EntryHash>,
}

impl GroupClocks {
    pub(super) const fn new() -> Self {
        Self { clocks: GroupMap::new(), hashes: GroupMap::new() }
    }

    pub(super) fn or_default(&mut self, group: ReplicaGroup) -> &mut DotSet {
        self.hashes.remove(group);
        self.clocks.or_default(group)
    }

    pub(super) fn remove(&mut self, group: ReplicaGroup) -> Option<DotSet> {
        self.hashes.remove(group);
        self.clocks.remove(group)
    }

    /// Returns the hash of a group's clock without the dots `excluded`.
    pub(super) fn hash(&mut self, tree_key: &TreeKey, group: ReplicaGroup, excluded: &DotSet) -> EntryHash {
        let compute = || {
            let mut clock = self.clocks.get(group).cloned().unwrap_or_default();
            clock.subtract(excluded);
            entry_hash(tree_key, b"clock", &postcard::to_stdvec(&clock).expect("a clock always serializes"))
        };
        if excluded.is_empty() { *self.hashes.or_insert_with(group, compute) } else { compute() }
    }
}

impl Deref for GroupClocks {
    type Target = GroupMap<DotSet>;

    fn deref(&self) -> &Self::Target {
        &self.clocks
    }
}
