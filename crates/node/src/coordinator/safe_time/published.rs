//! The replica clocks as this node last reported them to any peer. Each change gets a version number, so that
//! a response needs only the clocks that its requester lacks. This module does no IO.

use std::collections::BTreeMap;

use chinwag_merkle::ReplicaGroup;
use chinwag_storage::DotSet;

use crate::cluster::wire::{ChangedClocks, ClockCursor};

/// The last reported clock of each replica group.
#[derive(Debug)]
pub(super) struct PublishedClocks {
    cursor: ClockCursor,
    /// For each group, the version of its last change, and the clock.
    clocks: BTreeMap<ReplicaGroup, (u64, Option<DotSet>)>,
}

impl PublishedClocks {
    /// Creates the empty table of the node's start with the id `boot_id`.
    pub(super) const fn new(boot_id: u64) -> Self {
        Self { cursor: ClockCursor { boot_id, version: 0 }, clocks: BTreeMap::new() }
    }

    /// Records the `current` clocks of some groups, and returns those of them that have changed after `since`.
    /// Returns all of them if `since` is `None` or belongs to another start of this node.
    pub(super) fn changes_since(
        &mut self,
        since: Option<ClockCursor>,
        current: impl IntoIterator<Item = (ReplicaGroup, Option<DotSet>)>,
    ) -> ChangedClocks {
        let since = since.filter(|since| since.boot_id == self.cursor.boot_id).map(|since| since.version);
        let mut clocks = Vec::new();
        for (group, clock) in current {
            let version = match self.clocks.get(&group) {
                Some((version, published)) if *published == clock => *version,
                _ => {
                    self.cursor.version += 1;
                    self.clocks.insert(group, (self.cursor.version, clock.clone()));
                    self.cursor.version
                }
            };
            if since.is_none_or(|since| since < version) {
                clocks.push((group, clock));
            }
        }
        ChangedClocks { since, cursor: self.cursor, clocks }
    }
}
