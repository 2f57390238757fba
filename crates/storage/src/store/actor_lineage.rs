//! The lineage of a store: the actors that it has used since it last crashed or lost data.
//!
//! Every start uses a new actor, and every actor keeps its own subtotal in each counter. To keep counters from
//! growing with every restart, the current actor *folds* the subtotals of its predecessors into its own. Folding is
//! safe under two conditions:
//!
//! - **The subtotals are final.** A lineage continues only after a clean shutdown, and ends when the store loses
//!   or drops records. The store therefore has the last subtotal of each predecessor.
//! - **No other actor folds them.** A restored copy of the directory has the same predecessors as the original.
//!   An actor therefore folds only in a replica group in which every replica has seen one of its dots, and has seen
//!   no unknown actor of the lineage. Of two successors, the later one then finds the earlier one.
//!
//! The actors of a lineage share their highest bits. If unrelated actors share these bits by chance, the only
//! effect is that a new lineage begins.

use std::collections::{BTreeMap, BTreeSet};

use chinwag_merkle::ReplicaGroup;
use chinwag_safety::without_rule;

use super::replica::StoreState;
use super::{Store, metadata};
use crate::engine::{ColumnFamily, ReadError, WriteBatch};
use crate::format;
use crate::key::StoreKey;
use crate::version::{Actor, DotSet, KeyState};

/// The name of the metadata record that lists the lineage. It exists only between a clean shutdown and the next
/// start.
const METADATA_NAME: &str = "own/lineage";
/// The bits that all actors of a lineage share.
const SHARED_BITS: u64 = 0xffff << 48;
/// The most keys of one replica group that wait to be folded. Further keys are folded by their next write.
const WAITING_KEYS_MAX: usize = 256;

/// The predecessors of the current actor, and the progress of folding their subtotals.
#[derive(Debug, Default)]
pub(super) struct ActorLineage {
    predecessors: BTreeSet<Actor>,
    /// The groups in which the current actor is known to be the only successor.
    confirmed: BTreeSet<ReplicaGroup>,
    /// The keys that were written before their group was confirmed, and have subtotals to fold.
    waiting: BTreeMap<ReplicaGroup, BTreeSet<StoreKey>>,
}

impl ActorLineage {
    /// True if the current actor may fold the subtotals of `actor` in `group`.
    pub(super) fn may_fold(&self, group: ReplicaGroup, actor: Actor) -> bool {
        self.predecessors.contains(&actor) && self.confirmed.contains(&group)
    }

    /// Remembers a written key whose subtotals cannot be folded yet.
    pub(super) fn record_write(&mut self, group: ReplicaGroup, key: &StoreKey, state: &KeyState) {
        if !self.confirmed.contains(&group)
            && state.subtotal_actors().any(|actor| self.predecessors.contains(&actor))
        {
            let keys = self.waiting.entry(group).or_default();
            if keys.len() < WAITING_KEYS_MAX {
                keys.insert(key.clone());
            }
        }
    }
}

impl Store {
    /// The replica groups in which counters wait for [`confirm_lineage`](Self::confirm_lineage).
    #[must_use]
    pub fn groups_with_unfolded_subtotals(&self) -> Vec<ReplicaGroup> {
        self.lock().lineage.waiting.keys().copied().collect()
    }

    /// Allows writes in `group` to fold the subtotals from before this store's clean restarts, if that is safe.
    /// `peer_clocks` are the current replica clocks of all other replicas. Returns the keys that were written
    /// before, which the caller should pass to [`compact_typed`](Self::compact_typed).
    pub fn confirm_lineage(&self, group: ReplicaGroup, peer_clocks: &[DotSet]) -> BTreeSet<StoreKey> {
        let mut inner = self.lock();
        let current = inner.identity.actor;
        let actors = peer_clocks.iter().chain([inner.clock(group)]).flat_map(DotSet::actors);
        let has_forked = actors
            .into_iter()
            .any(|actor| (actor.0 ^ current.0) & SHARED_BITS == 0 && !inner.is_in_lineage(actor));
        let is_announced = peer_clocks.iter().all(|clock| clock.highest(current) > 0);
        without_rule!(FoldOnlyAsSoleSuccessor, let has_forked = false);
        without_rule!(AnnounceBeforeFold, let is_announced = true);
        if has_forked {
            inner.begin_lineage();
        } else if is_announced {
            inner.lineage.confirmed.insert(group);
            return inner.lineage.waiting.remove(&group).unwrap_or_default();
        }
        BTreeSet::new()
    }
}

impl StoreState {
    pub(super) fn is_in_lineage(&self, actor: Actor) -> bool {
        actor == self.identity.actor || self.lineage.predecessors.contains(&actor)
    }

    /// Switches to a new actor that has no predecessors.
    pub(super) fn begin_lineage(&mut self) {
        self.identity.actor = self.generate_actor();
        self.lineage = ActorLineage::default();
    }

    /// Chooses the actor of a store that is being opened. The lineage continues if the store was closed cleanly and
    /// `is_intact`. `batch` must be durable before the actor is used.
    pub(super) fn open_lineage(&mut self, is_intact: bool, batch: &mut WriteBatch) -> Result<(), ReadError> {
        self.begin_lineage();
        let Some(predecessors) = self.decoded_metadata::<BTreeSet<Actor>>(METADATA_NAME)? else {
            return Ok(());
        };
        batch.remove(ColumnFamily::Meta, format::metadata_key(METADATA_NAME));
        let successor = predecessors
            .first()
            .map(|first| Actor(first.0 & SHARED_BITS | self.identity.actor.0 & !SHARED_BITS));
        if let Some(successor) = successor.filter(|&actor| is_intact && !self.has_seen_actor(actor)) {
            self.identity.actor = successor;
            self.lineage.predecessors = predecessors;
        }
        Ok(())
    }

    /// Stores the lineage for the next start. The current actor issues no dot afterwards.
    pub(super) fn close_lineage(&mut self) {
        let mut actors = std::mem::take(&mut self.lineage.predecessors);
        actors.extend(Some(self.identity.actor).filter(|&actor| self.has_seen_actor(actor)));
        self.begin_lineage();
        if !actors.is_empty() && self.engine.admit().is_ok() {
            let mut batch = WriteBatch::default();
            metadata::put_encoded(&mut batch, METADATA_NAME, &actors);
            drop(self.engine.commit(batch));
        }
    }
}
