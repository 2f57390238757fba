//! The store's part in ownership handoff: recording which replica groups are fully synced, and dropping a
//! group that has moved away.
//!
//! The store does not know the ring; the caller decides when to do either.

use std::collections::{BTreeMap, BTreeSet};

use super::identity::put_identity;
use super::replica::{LoadedState, StoreState};
use super::scan::{entry_hash_of, read_state};
use super::{StatePage, Store, WriteError, metadata};
use crate::engine::{Commit, ReadError, WriteBatch};
use crate::key::{BucketId, StoreKey};

use chinwag_merkle::{ReplicaGroup, ReplicationClass};
use chinwag_safety::without_rule;

/// The name of the metadata record that lists the synced replica groups.
const SYNCED_EPOCHS: &str = "own/filled";
/// The name of the metadata record for [`Store::held_since`].
const HELD_SINCE: &str = "own/held-since";

impl Store {
    /// The epoch for which the local replica of a group was last fully synced. `None` if it never was, or has
    /// lost data since.
    #[must_use]
    pub fn synced_epoch(&self, group: ReplicaGroup) -> Option<u64> {
        self.lock().synced_epochs.get(group).copied()
    }

    /// The epoch for which a group was first fully synced since it was last dropped. From then on, the change logs have had
    /// all changes of the group.
    #[must_use]
    pub fn held_since(&self, group: ReplicaGroup) -> Option<u64> {
        self.lock().held_since.get(&group).copied()
    }

    /// The number of times that a replica group has lost records since the store was opened. A loss
    /// invalidates earlier comparisons.
    #[must_use]
    pub fn loss_count(&self, group: ReplicaGroup) -> u64 {
        self.lock().loss_count(group)
    }

    /// Records the epoch for which each group is fully synced, or with `None` that it is not. Once a later
    /// commit has resolved, a recorded epoch survives a power loss, together with all earlier writes.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn set_synced_epoch(&self, epochs: &[(ReplicaGroup, Option<u64>)]) -> Result<(), WriteError> {
        self.admit_metadata()?;
        self.lock().set_synced_epoch(epochs);
        Ok(())
    }

    /// The replica groups of which this store has any state: records, a replica clock, or a synced epoch.
    #[must_use]
    pub fn stored_groups(&self) -> BTreeSet<ReplicaGroup> {
        let inner = self.lock();
        let clocks = inner.clocks.iter().filter(|(_, clock)| !clock.is_empty()).map(|(group, _)| group);
        inner
            .forest
            .groups()
            .into_iter()
            .chain(clocks)
            .chain(inner.synced_epochs.iter().map(|(group, _)| group))
            .collect()
    }

    /// The number of keys in a replica group that have a record.
    #[must_use]
    pub fn keys_in(&self, group: ReplicaGroup) -> u64 {
        self.lock().forest.with_tree(group, |merkle_tree| merkle_tree.leaf_index().total().count).unwrap_or(0)
    }

    /// Deletes up to `limit` records of a replica group that was handed off to other nodes, starting after
    /// the key `after`, or at the first key.
    ///
    /// A dot that the replica clock contains and the store lacks counts as superseded, here and on every peer
    /// that receives the clock. Each call therefore clears the clock first, and aborts the exchanges that
    /// began with it.
    ///
    /// # Errors
    /// See [`WriteError`]. A later call can delete the remaining records.
    pub fn drop_page(
        &self,
        group: ReplicaGroup,
        after: Option<&StoreKey>,
        limit: usize,
    ) -> Result<DroppedPage, WriteError> {
        self.admit_from_reserve()?;
        let mut inner = self.lock();
        let tree_key = inner.forest.tree_key().clone();
        let mut entry_hashes = Vec::new();
        let page: StatePage = inner.page_of_group(group, after, limit, |raw_key, record| {
            read_state(raw_key, record)
                .inspect(|_| entry_hashes.push(entry_hash_of(&tree_key, raw_key, record)))
        })?;
        let mut commit = self.engine.commit(inner.withdraw_group(group));
        for ((key, state), entry_hash) in page.states.iter().zip(entry_hashes) {
            // A watcher may have read an outdated value here, and must then read the key again.
            let is_moved = !inner.outdated_groups.contains(&group);
            let old = LoadedState { is_moved, ..LoadedState::stored(state.clone(), entry_hash) };
            // A write may rescan its Merkle leaf, which adds dots to the replica clock again.
            let batch = inner.withdraw_group(group);
            (commit, _) = inner.write(key, &old, None, batch);
        }
        Ok(DroppedPage { keys: page.states.len() as u64, bytes: page.bytes(), next: page.next, commit })
    }

    /// Sets the default replication class, and the classes of the buckets that override it. A bucket that has a
    /// record keeps its current class.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn set_classes(
        &self,
        mut default: ReplicationClass,
        mut bucket_classes: BTreeMap<BucketId, ReplicationClass>,
    ) -> Result<(), WriteError> {
        let mut inner = self.lock();
        let layout = inner.forest.layout();
        if layout.class() != default && self.stored_layout()?.has_records {
            default = layout.class();
        }
        if (layout.class(), layout.bucket_classes()) != (default, &bucket_classes) {
            self.admit_metadata()?;
            let current = inner.forest.layout().bucket_classes();
            for bucket in BTreeSet::from_iter(current.keys().chain(bucket_classes.keys()).copied()) {
                if current.get(&bucket) == bucket_classes.get(&bucket) || !inner.has_records_of(bucket)? {
                    continue;
                }
                match current.get(&bucket) {
                    Some(&class) => bucket_classes.insert(bucket, class),
                    None => bucket_classes.remove(&bucket),
                };
            }
            inner.forest.layout_mut().set_classes(default, bucket_classes);
            let mut batch = WriteBatch::default();
            put_identity(&mut batch, &inner.identity, inner.forest.layout());
            drop(self.engine.commit(batch));
        }
        Ok(())
    }
}

/// The result of [`Store::drop_page`].
#[derive(Debug)]
pub struct DroppedPage {
    /// The number of deleted records.
    pub keys: u64,
    /// The size of the deleted keys and values, in bytes.
    pub bytes: u64,
    /// The key after which the next call continues; `None` if no record is left.
    pub next: Option<StoreKey>,
    /// Resolves when the deletions are durable.
    pub commit: Commit,
}

impl StoreState {
    /// Loads the synced epochs from the metadata.
    pub(super) fn load_synced_epochs(&mut self) -> Result<(), ReadError> {
        let stored: Option<Vec<_>> = self.decoded_metadata(SYNCED_EPOCHS)?;
        self.held_since = self.decoded_metadata(HELD_SINCE)?.unwrap_or_default();
        for (group, epoch) in stored.unwrap_or_default() {
            self.held_since.entry(group).or_insert(epoch);
            self.synced_epochs.insert(group, epoch);
        }
        Ok(())
    }

    pub(super) fn set_synced_epoch(&mut self, epochs: &[(ReplicaGroup, Option<u64>)]) {
        let mut is_changed = false;
        for &(group, epoch) in epochs {
            let before = match epoch {
                Some(epoch) => {
                    self.held_since.entry(group).or_insert(epoch);
                    self.synced_epochs.insert(group, epoch)
                }
                None => self.synced_epochs.remove(group),
            };
            is_changed |= before != epoch;
        }
        if is_changed {
            let mut batch = WriteBatch::default();
            metadata::put_encoded(&mut batch, SYNCED_EPOCHS, &Vec::from_iter(self.synced_epochs.iter()));
            metadata::put_encoded(&mut batch, HELD_SINCE, &self.held_since);
            // Peers act on a synced epoch, so it needs a sync. A withdrawal only has to reach the disk before
            // the writes that follow it.
            let claims = epochs.iter().any(|(_, epoch)| epoch.is_some());
            drop(self.engine.commit(if claims { batch.synced() } else { batch }));
        }
    }

    /// Withdraws this replica's synced epoch and replica clock for a group. Returns a batch that stores the
    /// cleared clock.
    fn withdraw_group(&mut self, group: ReplicaGroup) -> WriteBatch {
        self.set_synced_epoch(&[(group, None)]);
        self.abort_exchanges(group);
        // The actor's sequence counter is lost with the clock, so the actor must not issue further dots.
        // The last subtotals of its predecessors are dropped too.
        let has_issued_dots = self.clock(group).actors().into_iter().any(|actor| self.is_in_lineage(actor));
        without_rule!(DropRenewsActor, let has_issued_dots = false);
        if has_issued_dots {
            self.begin_lineage();
        }
        without_rule!(DropClockFirst, return WriteBatch::default());
        self.reset_clock(group);
        let mut batch = WriteBatch::default();
        self.put_clock(&mut batch, group, []);
        if self.held_since.remove(&group).is_some() {
            metadata::put_encoded(&mut batch, HELD_SINCE, &self.held_since);
        }
        batch
    }

    /// Makes the group's running exchanges fail: each compares the loss count with the one at its start.
    fn abort_exchanges(&mut self, group: ReplicaGroup) {
        without_rule!(DropAbortsExchanges, return);
        *self.loss_counts.entry(group).or_default() += 1;
    }
}
