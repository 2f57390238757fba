//! Merkle tree checkpoints, and the recovery of the trees from them at startup.
//!
//! The first write to a leaf after a checkpoint stores a dirty mark in its batch. A checkpoint stores the
//! digests of the changed leaves and deletes the marks, in steps of one batch each. Batches become durable in order, so a
//! stored digest without a mark is correct after any crash. At startup, the leaves that a mark overlaps and
//! those without a stored digest are dirty. Their tree is not compared with any peer's until they are rebuilt
//! ([`Store::rebuild_dirty_leaves`]).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chinwag_merkle::{Digest, MerkleLeaf, MerkleTree, PrefixInterval, ReplicaGroup, SCHEME, TreeCheckpoint};

use super::Store;
use super::replica::StoreState;
use super::scan::RecordCursor;
use crate::engine::{AdmissionError, ColumnFamily, Commit, ReadError, WriteBatch};
use crate::format::{self, LeafDigestBody, RecordError};

/// The place at which a checkpoint continues. The default is the beginning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckpointCursor {
    group: ReplicaGroup,
    position: u128,
}

impl Default for CheckpointCursor {
    fn default() -> Self {
        Self { group: ReplicaGroup { partition: 0, class: 0 }, position: 0 }
    }
}

impl Store {
    /// Takes one step of storing the digests of the Merkle leaves that have changed, so that the next start need not scan
    /// them. A step writes at most 128 digests of one replica group. Returns the cursor of the next step, or `None` after
    /// the last one.
    ///
    /// # Errors
    /// See [`AdmissionError`]. The stored digests and dirty marks stay valid.
    pub fn step_checkpoint(
        &self,
        cursor: CheckpointCursor,
    ) -> Result<Option<CheckpointCursor>, AdmissionError> {
        self.engine.admit()?;
        let mut inner = self.lock();
        let Some(group) = inner.forest.group_from(cursor.group) else { return Ok(None) };
        // Without its dirty marks, a group would lose its scattered dots at the next start.
        let may_save = !inner.clocks.has_scattered_dots(group);
        let from = if group == cursor.group { cursor.position } else { 0 };
        let checkpoint =
            if may_save { inner.forest.checkpoint(group, from) } else { TreeCheckpoint::default() };
        if !checkpoint.is_empty() {
            drop(inner.save_checkpoint(group, &checkpoint));
        }
        let next_group = || match group.class.checked_add(1) {
            Some(class) => Some(ReplicaGroup { class, ..group }),
            None => Some(ReplicaGroup { partition: group.partition.checked_add(1)?, class: 0 }),
        };
        Ok(match checkpoint.next {
            Some(position) => Some(CheckpointCursor { group, position }),
            None => next_group().map(|group| CheckpointCursor { group, position: 0 }),
        })
    }

    /// Takes all steps of a checkpoint.
    pub(super) fn checkpoint(&self) -> Result<(), AdmissionError> {
        let mut next = Some(CheckpointCursor::default());
        while let Some(cursor) = next {
            next = self.step_checkpoint(cursor)?;
        }
        Ok(())
    }
}

impl StoreState {
    fn save_checkpoint(&mut self, group: ReplicaGroup, checkpoint: &TreeCheckpoint) -> Commit {
        let mut batch = WriteBatch::default();
        // Once the dirty marks are gone, no startup scan would recover the dots that the stored clock lacks.
        let unsaved = self.unsaved.remove(group).unwrap_or_default();
        self.put_clock(&mut batch, group, unsaved.actors());
        for first in &checkpoint.removed {
            batch.remove(ColumnFamily::LeafDigests, format::leaf_digest_key(group, *first));
        }
        for leaf in &checkpoint.leaves {
            let raw_key = format::leaf_digest_key(group, leaf.interval.first());
            let body = LeafDigestBody {
                scheme: SCHEME,
                key: self.forest.tree_key().id(),
                depth: leaf.interval.depth(),
                count: leaf.digest.count,
                sum: leaf.digest.sum,
            };
            let record = format::encode_record(ColumnFamily::LeafDigests, &raw_key, &body);
            batch.put(ColumnFamily::LeafDigests, raw_key, record);
        }
        for mark in &checkpoint.marks {
            batch.remove(ColumnFamily::DirtyLeaves, format::dirty_leaf_key(group, *mark));
        }
        for mark in &checkpoint.remaining_marks {
            format::set(
                &mut batch,
                ColumnFamily::DirtyLeaves,
                format::dirty_leaf_key(group, *mark),
                Some(&()),
            );
        }
        self.engine.commit(batch)
    }

    /// Restores the Merkle trees from the checkpoint. Reads no key records, except the first one of each
    /// group that has no checkpoint. The groups in `with_lost_clocks` are marked entirely dirty, so that a
    /// scan rebuilds their replica clocks.
    pub(super) fn recover_trees(
        &mut self,
        with_lost_clocks: &BTreeSet<ReplicaGroup>,
    ) -> Result<(), ReadError> {
        let mut marks = self.load_dirty_marks()?;
        let mut digests = self.load_leaf_digests()?;
        for group in self.forest.layout().groups() {
            let Some(interval) = self.forest.layout().interval_of(group) else { continue };
            let digests = digests.remove(&group);
            let mut marks = marks.remove(&group);
            if with_lost_clocks.contains(&group) {
                marks.get_or_insert_default().push(interval);
            }
            if digests.is_some() || marks.is_some() || self.has_keys(group, interval)? {
                let restored =
                    MerkleTree::restore(interval, digests.unwrap_or_default(), marks.unwrap_or_default());
                self.forest.add_tree(group, restored);
            }
        }
        Ok(())
    }

    fn load_dirty_marks(&mut self) -> Result<BTreeMap<ReplicaGroup, Vec<PrefixInterval>>, ReadError> {
        let mut marks: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let mut records = RecordCursor::new(ColumnFamily::DirtyLeaves, Bytes::new(), None);
        while let Some((raw_key, _)) = records.next(&*self.engine)? {
            // A dirty mark has no body; its key is all that matters.
            if let Some((group, mark)) = format::parse_dirty_leaf_key(&raw_key) {
                marks.entry(group).or_default().push(mark);
            }
        }
        Ok(marks)
    }

    /// Loads the checkpointed leaves, except those that are corrupt or were hashed with another scheme or
    /// key.
    fn load_leaf_digests(&mut self) -> Result<BTreeMap<ReplicaGroup, Vec<MerkleLeaf>>, ReadError> {
        let mut digests: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let mut records = RecordCursor::new(ColumnFamily::LeafDigests, Bytes::new(), None);
        let key = self.forest.tree_key().id();
        while let Some((raw_key, record)) = records.next(&*self.engine)? {
            let body = format::decode_record::<LeafDigestBody>(ColumnFamily::LeafDigests, &raw_key, &record);
            let read = format::parse_leaf_digest_key(&raw_key)
                .ok_or(RecordError::Truncated)
                .and_then(|at| Ok((at, body?)));
            match read {
                Ok(((group, first), body)) if body.scheme == SCHEME && body.key == key => {
                    let digest = Digest { count: body.count, sum: body.sum };
                    let leaf = PrefixInterval::new(first, body.depth)
                        .map(|interval| MerkleLeaf { interval, digest });
                    digests.entry(group).or_default().extend(leaf);
                }
                Ok(((group, _), _)) => drop(digests.entry(group).or_default()),
                Err(error) => drop(self.count_corrupt(ColumnFamily::LeafDigests, &raw_key, &error)),
            }
        }
        Ok(digests)
    }

    fn has_keys(&self, group: ReplicaGroup, interval: PrefixInterval) -> Result<bool, ReadError> {
        for bucket in self.forest.buckets_of(group) {
            let from = format::position_bound(bucket, interval.first());
            let to = format::after_position(bucket, interval.last());
            if !self.engine.scan(ColumnFamily::Keys, &from, to.as_deref(), 1)?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
