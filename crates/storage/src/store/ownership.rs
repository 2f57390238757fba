//! Owns what a store does when trees come and go: which of its copies are complete, and how one is dropped. Refuses to know
//! who owns what; the caller says when.

use std::collections::{BTreeMap, BTreeSet};

use super::identity::{put_identity, put_note};
use super::replica::Replica;
use super::rule::Rule;
use super::{Store, WriteError};
use crate::engine::{Batch, Commit, ReadError};
use crate::key::{BucketId, StoreKey};

use chinwag_merkle::TreeId;

/// The note of the copies that are complete.
const FILLED: &str = "own/filled";

impl Store {
    /// The epoch for which the copy of a tree was last made complete; `None` if it never was, or has lost something since.
    #[must_use]
    pub fn filled(&self, tree: TreeId) -> Option<u64> {
        self.lock().filled.get(tree).copied()
    }

    /// How often a tree has lost records since the store was opened. What was compared before a loss proves nothing.
    #[must_use]
    pub fn losses(&self, tree: TreeId) -> u64 {
        self.lock().losses(tree)
    }

    /// Notes for which epoch the copies of these trees are complete, or that they are not. The former survives a loss of power,
    /// with all that was written before, once a later commit has resolved.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn set_filled(&self, trees: &[(TreeId, Option<u64>)]) -> Result<(), WriteError> {
        self.admit_metadata()?;
        self.lock().set_filled(trees);
        Ok(())
    }

    /// The trees of which anything is kept: records, a clock, or that the copy is complete.
    #[must_use]
    pub fn trees_kept(&self) -> BTreeSet<TreeId> {
        let replica = self.lock();
        let clocks = replica.clocks.iter().filter(|(_, clock)| !clock.is_empty()).map(|(tree, _)| tree);
        replica
            .contents
            .trees()
            .into_iter()
            .chain(clocks)
            .chain(replica.filled.iter().map(|(tree, _)| tree))
            .collect()
    }

    /// How many keys of a tree have a record.
    #[must_use]
    pub fn keys_in(&self, tree: TreeId) -> u64 {
        self.lock().contents.tree(tree, |it| it.directory().total().count).unwrap_or(0)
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
        tree: TreeId,
        after: Option<&StoreKey>,
        limit: usize,
    ) -> Result<Dropped, WriteError> {
        self.admit_from_reserve()?;
        let page = self.states_of(tree, after, limit)?;
        let mut replica = self.lock();
        let mut loaded = Vec::with_capacity(page.states.len());
        for (key, _) in &page.states {
            loaded.push((key, replica.load(key)?));
        }
        let mut commit = self.engine.commit(replica.disown(tree));
        for (key, old) in loaded {
            // A write may scan its leaf, which teaches the clock again.
            let batch = replica.disown(tree);
            (commit, _) = replica.write(key, &old, None, batch);
        }
        Ok(Dropped { keys: page.states.len() as u64, bytes: page.bytes(), next: page.next, commit })
    }

    /// Says how many replicas the keys of buckets have whose N is not the cluster's. A bucket that has a record keeps its N.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn set_own_n(&self, mut own_n: BTreeMap<BucketId, u8>) -> Result<(), WriteError> {
        let mut replica = self.lock();
        if *replica.contents.layout().own_n() != own_n {
            self.admit_metadata()?;
            for bucket in self.bound()?.to_buckets {
                match replica.contents.layout().own_n().get(&bucket) {
                    Some(&n) => own_n.insert(bucket, n),
                    None => own_n.remove(&bucket),
                };
            }
            replica.contents.layout_mut().set_own_n(own_n);
            let mut batch = Batch::default();
            put_identity(&mut batch, &replica.identity, replica.contents.layout());
            drop(self.engine.commit(batch));
        }
        Ok(())
    }
}

/// What a call of [`Store::drop_page`] dropped.
#[derive(Debug)]
pub struct Dropped {
    /// How many records.
    pub keys: u64,
    /// Their keys and values.
    pub bytes: u64,
    /// Where to go on; `None` once nothing is left.
    pub next: Option<StoreKey>,
    /// Resolves when they are gone for good.
    pub commit: Commit,
}

impl Replica {
    /// Reads which copies are complete.
    pub(super) fn recover_filled(&mut self) -> Result<(), ReadError> {
        let noted: Option<Vec<_>> = self.note(FILLED)?.and_then(|bytes| postcard::from_bytes(&bytes).ok());
        for (tree, epoch) in noted.unwrap_or_default() {
            self.filled.insert(tree, epoch);
        }
        Ok(())
    }

    pub(super) fn set_filled(&mut self, trees: &[(TreeId, Option<u64>)]) {
        let mut is_changed = false;
        for &(tree, epoch) in trees {
            let before = match epoch {
                Some(epoch) => self.filled.insert(tree, epoch),
                None => self.filled.remove(tree),
            };
            is_changed |= before != epoch;
        }
        if is_changed {
            let mut batch = Batch::default();
            put_note(
                &mut batch,
                FILLED,
                &postcard::to_stdvec(&Vec::from_iter(self.filled.iter())).expect("numbers always serialize"),
            );
            // Others act on a claim. One that is taken back need only reach the disk before what follows it.
            let claims = trees.iter().any(|(_, epoch)| epoch.is_some());
            drop(self.engine.commit(if claims { batch.synced() } else { batch }));
        }
    }

    /// Takes back all that this replica has claimed of a tree; the batch says so on disk.
    fn disown(&mut self, tree: TreeId) -> Batch {
        self.set_filled(&[(tree, None)]);
        if self.obeys(Rule::DropAlone) {
            *self.losses.entry(tree).or_default() += 1;
        }
        // The count of its own dots goes with the clock.
        if self.clock(tree).highest(self.identity.actor) > 0 && self.obeys(Rule::NewActor) {
            self.identity.actor = self.draw_actor();
        }
        if self.obeys(Rule::ClockFirst) {
            self.forget_clock(tree);
        }
        let mut batch = Batch::default();
        self.put_clock(&mut batch, tree, []);
        batch
    }
}
