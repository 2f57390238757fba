//! Owns what a store does when trees come and go: which of its copies are complete, and how one is dropped. Refuses to know
//! who owns what; the caller says when.

use std::collections::{BTreeMap, BTreeSet};

use super::identity::{put_identity, put_metadata};
use super::replica::StoreState;
use super::rule::SafetyRule;
use super::{Store, WriteError};
use crate::engine::{Commit, ReadError, WriteBatch};
use crate::key::{BucketId, StoreKey};

use chinwag_merkle::TreeId;

/// The note of the copies that are complete.
const SYNCED_EPOCHS: &str = "own/filled";

impl Store {
    /// The epoch for which the copy of a tree was last made complete; `None` if it never was, or has lost something since.
    #[must_use]
    pub fn synced_epoch(&self, group: TreeId) -> Option<u64> {
        self.lock().synced_epochs.get(group).copied()
    }

    /// How often a tree has lost records since the store was opened. What was compared before a loss proves nothing.
    #[must_use]
    pub fn loss_count(&self, group: TreeId) -> u64 {
        self.lock().loss_count(group)
    }

    /// Notes for which epoch the copies of these trees are complete, or that they are not. The former survives a loss of power,
    /// with all that was written before, once a later commit has resolved.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn set_synced_epoch(&self, epochs: &[(TreeId, Option<u64>)]) -> Result<(), WriteError> {
        self.admit_metadata()?;
        self.lock().set_synced_epoch(epochs);
        Ok(())
    }

    /// The trees of which anything is kept: records, a clock, or that the copy is complete.
    #[must_use]
    pub fn stored_groups(&self) -> BTreeSet<TreeId> {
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

    /// How many keys of a tree have a record.
    #[must_use]
    pub fn keys_in(&self, group: TreeId) -> u64 {
        self.lock().forest.with_tree(group, |merkle_tree| merkle_tree.leaf_index().total().count).unwrap_or(0)
    }

    /// Drops up to `limit` records of a tree that others own and have, beyond `after` or from its start.
    ///
    /// A dot that the clock covers and the store lacks counts as overwritten, here and for whoever is told. So the clock goes
    /// first, each time, and exchanges that began with it end.
    ///
    /// # Errors
    /// See [`WriteError`]; the rest can be dropped later.
    pub fn drop_page(
        &self,
        group: TreeId,
        after: Option<&StoreKey>,
        limit: usize,
    ) -> Result<DroppedPage, WriteError> {
        self.admit_from_reserve()?;
        let page = self.states_of(group, after, limit)?;
        let mut inner = self.lock();
        let mut loaded = Vec::with_capacity(page.states.len());
        for (key, _) in &page.states {
            loaded.push((key, inner.load(key)?));
        }
        let mut commit = self.engine.commit(inner.withdraw_group(group));
        for (key, old) in loaded {
            // A write may scan its leaf, which teaches the clock again.
            let batch = inner.withdraw_group(group);
            (commit, _) = inner.write(key, &old, None, batch);
        }
        Ok(DroppedPage { keys: page.states.len() as u64, bytes: page.bytes(), next: page.next, commit })
    }

    /// Says how many replicas the keys of buckets have whose N is not the cluster's. A bucket that has a record keeps its N.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn set_bucket_n(&self, mut bucket_n: BTreeMap<BucketId, u8>) -> Result<(), WriteError> {
        let mut inner = self.lock();
        if *inner.forest.layout().bucket_n() != bucket_n {
            self.admit_metadata()?;
            for bucket in self.stored_layout()?.buckets_in_use {
                match inner.forest.layout().bucket_n().get(&bucket) {
                    Some(&n) => bucket_n.insert(bucket, n),
                    None => bucket_n.remove(&bucket),
                };
            }
            inner.forest.layout_mut().set_bucket_n(bucket_n);
            let mut batch = WriteBatch::default();
            put_identity(&mut batch, &inner.identity, inner.forest.layout());
            drop(self.engine.commit(batch));
        }
        Ok(())
    }
}

/// What a call of [`Store::drop_page`] dropped.
#[derive(Debug)]
pub struct DroppedPage {
    /// How many records.
    pub keys: u64,
    /// Their keys and values.
    pub bytes: u64,
    /// Where to go on; `None` once nothing is left.
    pub next: Option<StoreKey>,
    /// Resolves when they are gone for good.
    pub commit: Commit,
}

impl StoreState {
    /// Reads which copies are complete.
    pub(super) fn load_synced_epochs(&mut self) -> Result<(), ReadError> {
        let stored: Option<Vec<_>> =
            self.metadata(SYNCED_EPOCHS)?.and_then(|bytes| postcard::from_bytes(&bytes).ok());
        for (group, epoch) in stored.unwrap_or_default() {
            self.synced_epochs.insert(group, epoch);
        }
        Ok(())
    }

    pub(super) fn set_synced_epoch(&mut self, epochs: &[(TreeId, Option<u64>)]) {
        let mut is_changed = false;
        for &(group, epoch) in epochs {
            let before = match epoch {
                Some(epoch) => self.synced_epochs.insert(group, epoch),
                None => self.synced_epochs.remove(group),
            };
            is_changed |= before != epoch;
        }
        if is_changed {
            let mut batch = WriteBatch::default();
            put_metadata(
                &mut batch,
                SYNCED_EPOCHS,
                &postcard::to_stdvec(&Vec::from_iter(self.synced_epochs.iter()))
                    .expect("numbers always serialize"),
            );
            // Others act on a claim. One that is taken back need only reach the disk before what follows it.
            let claims = epochs.iter().any(|(_, epoch)| epoch.is_some());
            drop(self.engine.commit(if claims { batch.synced() } else { batch }));
        }
    }

    /// Takes back all that this replica has claimed of a tree; the batch says so on disk.
    fn withdraw_group(&mut self, group: TreeId) -> WriteBatch {
        self.set_synced_epoch(&[(group, None)]);
        if self.obeys(SafetyRule::DropAbortsExchanges) {
            *self.loss_counts.entry(group).or_default() += 1;
        }
        // The count of its own dots goes with the clock.
        if self.clock(group).highest(self.identity.actor) > 0 && self.obeys(SafetyRule::DropRenewsActor) {
            self.identity.actor = self.generate_actor();
        }
        if self.obeys(SafetyRule::DropClockFirst) {
            self.reset_clock(group);
        }
        let mut batch = WriteBatch::default();
        self.put_clock(&mut batch, group, []);
        batch
    }
}
