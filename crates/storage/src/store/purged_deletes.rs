//! The deletes that this replica has purged, and that other replicas may still store.
//!
//! Replicas purge at different times. A put that has no context, or the context of an absent key, must also replace a
//! tombstone that only the other replicas still have, or readers would see a conflict. A replica clock contains that
//! tombstone's dot, but the whole clock would add every actor of the group's history to each new key. The store therefore
//! remembers the actors of recently purged tombstones, and the put takes only their entries from the clock.
//!
//! The actors are stored in one metadata record, which is written only when an actor is added or forgotten.

use std::collections::BTreeSet;

use chinwag_merkle::ReplicaGroup;
use chinwag_safety::without_rule;

use super::replica::StoreState;
use super::{Store, metadata};
use crate::engine::{ReadError, WriteBatch};
use crate::version::{Actor, ClientContext, Dot, DotSet, KeyState};

const METADATA_NAME: &str = "purged-deletes";

/// The actors of recently purged tombstones.
#[derive(Debug, Default)]
pub(super) struct PurgedDeletes {
    actors: BTreeSet<Actor>,
    /// Those of `actors` of which a tombstone was purged in the current purge period.
    current: BTreeSet<Actor>,
}

impl PurgedDeletes {
    /// Remembers the tombstones of a record that `batch` removes.
    pub(super) fn record(&mut self, batch: &mut WriteBatch, removed: &KeyState) {
        without_rule!(PutReplacesPurgedDeletes, return);
        for tombstone in removed.siblings().iter().filter(|sibling| sibling.is_tombstone()) {
            self.current.insert(tombstone.dot.actor);
            if self.actors.insert(tombstone.dot.actor) {
                metadata::put_encoded(batch, METADATA_NAME, &self.actors);
            }
        }
    }

    /// Returns a part of a group's replica `clock` that contains the group's recently purged tombstones.
    fn within(&self, clock: &DotSet) -> DotSet {
        let mut dots = DotSet::EMPTY;
        // A purge waits until the clocks have no gap below the tombstone's dot.
        for &actor in &self.actors {
            if let Some((_, seq)) = clock.of_actor(actor).vector().next() {
                dots.advance(Dot::new(actor, seq));
            }
        }
        dots
    }
}

impl Store {
    /// Begins a new *purge period*, and forgets the deletes that were purged before the period that ends. The first
    /// period begins when the store is opened.
    ///
    /// A put that creates a key replaces the purged deletes that the store remembers. Call this method only after each
    /// replica group was found equal on all other replicas during the period, so that none still has such a delete.
    pub fn end_purge_period(&self) {
        let purged = &mut self.lock().purged_deletes;
        let current = std::mem::take(&mut purged.current);
        if purged.actors != current && self.engine.admit().is_ok() {
            purged.actors = current;
            let mut batch = WriteBatch::default();
            metadata::put_encoded(&mut batch, METADATA_NAME, &purged.actors);
            drop(self.engine.commit(batch));
        }
    }
}

impl StoreState {
    /// Returns a few entries of a replica clock. They contain each purged delete in `group` that a write with `context`
    /// replaces, and that another replica may still store.
    pub(super) fn purged_deletes_covered_by(
        &self,
        context: Option<&ClientContext>,
        group: ReplicaGroup,
    ) -> DotSet {
        let own_clock = self.clock(group);
        let Some(ClientContext { replica_clock, .. }) = context else {
            return self.purged_deletes.within(own_clock);
        };
        // An incomplete replica may have learned a dot from a peer's clock, and never have stored the tombstone.
        let is_complete = self.synced_epochs.get(group).is_some();
        let mut dots = DotSet::EMPTY;
        for actor in replica_clock.actors() {
            let entry = replica_clock.of_actor(actor);
            let knows_purges = is_complete && own_clock.includes(&entry);
            if !knows_purges || self.purged_deletes.actors.contains(&actor) {
                dots.union_with(&entry);
            }
        }
        dots
    }

    pub(super) fn load_purged_deletes(&mut self) -> Result<(), ReadError> {
        without_rule!(PurgedDeletesSurviveRestart, return Ok(()));
        self.purged_deletes.actors = self.decoded_metadata(METADATA_NAME)?.unwrap_or_default();
        Ok(())
    }
}
