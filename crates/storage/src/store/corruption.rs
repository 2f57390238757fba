//! The store's response to a corrupt record: the record is rewritten from the key cache, or else the replica
//! clock, the Merkle tree and the hint backlog stop claiming it.
//!
//! The scrubber looks for corrupt records, and anti-entropy restores them.

use super::replica::{LoadedState, StoreState};
use crate::engine::{ColumnFamily, WriteBatch};
use crate::format::{self, RecordError};
use crate::key::StoreKey;
use crate::version::DotSet;
use bytes::Bytes;
use chinwag_merkle::ReplicaGroup;
use chinwag_safety::without_rule;

impl StoreState {
    /// Handles a corrupt record the first time it is found: counts it, and removes it from the replica clock,
    /// Merkle tree or hint backlog. Other replicas then see that the key is missing from the tree, and repair
    /// it.
    pub(super) fn report_corrupt(&mut self, family: ColumnFamily, raw_key: &Bytes, cause: &RecordError) {
        if !self.count_corrupt(family, raw_key, cause) {
            return;
        }
        match family {
            ColumnFamily::Keys => {
                let Some(key) = format::parse_state_key(raw_key) else { return };
                // The current reader misses the record even if it can be rewritten, so exchanges in progress
                // must abort.
                *self.loss_counts.entry(self.group_of(&key)).or_default() += 1;
                if self.rewrite_from_cache(&key) {
                    return;
                }
                self.rebuild_group(self.group_of(&key));
            }
            ColumnFamily::Hints => {
                if let Some((target, _)) = format::parse_hint_key(raw_key) {
                    self.recount_hints(target);
                }
            }
            ColumnFamily::Clocks
            | ColumnFamily::Meta
            | ColumnFamily::LeafDigests
            | ColumnFamily::DirtyLeaves
            | ColumnFamily::Registers
            | ColumnFamily::RegisterTombstones
            | ColumnFamily::Index
            | ColumnFamily::ChangeLog => {}
        }
    }

    /// Rewrites a key's record from the key cache, in which case nothing is lost. Returns false if the key is
    /// not cached or the engine rejects writes. In the latter case the cached state is dropped too, so that
    /// reads agree with the Merkle tree.
    fn rewrite_from_cache(&mut self, key: &StoreKey) -> bool {
        let Some((state, entry_hash)) = self.cache.get(key).map(|cached| (cached.state(), cached.entry_hash))
        else {
            return false;
        };
        if self.engine.admit().is_err() {
            self.cache.remove(key);
            return false;
        }
        let old = LoadedState { entry_hash: Some(entry_hash), ..LoadedState::default() };
        drop(self.write(key, &old, Some(&state), WriteBatch::default()));
        true
    }

    /// True if the record at this raw key of `ColumnFamily::Keys` was already reported as corrupt.
    pub(super) fn is_known_corrupt(&self, raw_key: &Bytes) -> bool {
        self.known_corrupt.contains(&(ColumnFamily::Keys, raw_key.clone()))
    }

    /// Counts and logs a corrupt record. Returns false if it was already known.
    pub(super) fn count_corrupt(
        &mut self,
        family: ColumnFamily,
        raw_key: &Bytes,
        cause: &RecordError,
    ) -> bool {
        let is_new = self.known_corrupt.insert((family, raw_key.clone()));
        if is_new {
            // The recovery that follows runs only once.
            super::nonblocking::allow_blocking();
            self.counters.corrupt_records += 1;
            let raw_key = format::describe_key(family, raw_key);
            tracing::error!(table = family.name(), place = %raw_key, bad = %cause, "found a corrupt \
                record; treating it as missing");
            self.last_corruption = Some(format!("a record in table {} is corrupt: {cause}", family.name()));
        }
        is_new
    }

    /// Begins to rebuild a group's Merkle tree and replica clock from the stored versions, after a record was lost. The
    /// old clock may contain the lost versions, so this replica would reject them. The new clock claims less, which is
    /// safe, and exchanges restore the rest. The [scan of the dirty leaves](super::Store::rebuild_dirty_leaves) does the
    /// work.
    ///
    /// The clock is not written here. While the record stays corrupt, the next start finds it again; and the
    /// write that replaces the record is committed together with this clock.
    fn rebuild_group(&mut self, group: ReplicaGroup) {
        let mark = format::dirty_leaf_key(group, self.forest.invalidate(group));
        let mut batch = WriteBatch::default();
        format::set(&mut batch, ColumnFamily::DirtyLeaves, mark, Some(&()));
        drop(self.engine.commit(batch));
        without_rule!(RebuildClockAfterLoss, return);
        self.set_synced_epoch(&[(group, None)]);
        self.renew_actor(&DotSet::EMPTY);
        self.reset_clock(group);
    }
}
