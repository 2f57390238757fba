//! Merkle tree checkpoints, their recovery at startup, and the scrubber that continually compares the trees
//! with the records.
//!
//! The first write to a leaf after a checkpoint stores a dirty mark in its batch. A checkpoint stores the
//! digests of the changed leaves and deletes the marks, in one batch. Batches become durable in order, so a
//! stored digest without a mark is correct after any crash. At startup, the leaves that a mark overlaps and
//! those without a stored digest are dirty. Their tree is not compared with any peer's until they are rebuilt
//! ([`Store::rebuild_dirty_leaves`]).
//!
//! Scanning a leaf also recovers facts that only the records hold: which keys are deleted or will expire, and
//! the versions that a lost replica clock no longer contains. The caller sets the pace of all scans.

use std::collections::{BTreeMap, BTreeSet};

use super::Store;
use super::replica::StoreState;
use super::scan::{RecordCursor, entry_hash_of, read_state};
use crate::engine::{AdmissionError, ColumnFamily, Commit, ReadError, WriteBatch};
use crate::format::{self, LeafDigestBody, RecordError};
use crate::version::DotSet;
use bytes::Bytes;
use chinwag_merkle::{
    Digest, MerkleLeaf, MerkleTree, PrefixInterval, RefineOutcome, ReplicaGroup, SCHEME, TreeCheckpoint,
    TreeEntry,
};

/// The scrubber's statistics since the store was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ScrubStats {
    /// The number of Merkle leaves that were scanned.
    pub leaves: u64,
    /// The number of keys that were read.
    pub keys: u64,
    /// The number of leaves whose digest did not match their records. Each was rebuilt.
    pub mismatched: u64,
    /// The number of completed passes over all records.
    pub passes: u64,
}

/// The scrubber's position and statistics.
#[derive(Debug)]
pub(super) struct ScrubCursor {
    /// The replica group and ring position at which the scrubber continues.
    next: (ReplicaGroup, u128),
    stats: ScrubStats,
}

const FIRST_LEAF: (ReplicaGroup, u128) = (ReplicaGroup { partition: 0, n: 0 }, 0);

impl ScrubCursor {
    pub(super) fn new() -> Self {
        Self { next: FIRST_LEAF, stats: ScrubStats::default() }
    }
}

impl Store {
    /// Rebuilds up to `leaves` dirty Merkle leaves from their records, and returns true if more remain. While
    /// a group has dirty leaves, [`root`](Self::root) and [`outset`](Self::exchange_snapshot) return `None`
    /// for it.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn rebuild_dirty_leaves(&self, leaves: usize) -> Result<bool, ReadError> {
        for _ in 0..leaves {
            let mut inner = self.lock();
            let Some((group, leaf)) = inner.forest.next_dirty_leaf() else { return Ok(false) };
            if inner.rebuild_leaf(group, leaf)?.refined.is_none() {
                // Another call would fail on the same leaf. The reason has been logged.
                return Ok(false);
            }
        }
        Ok(self.lock().forest.next_dirty_leaf().is_some())
    }

    /// Scrubs the next `leaves` Merkle leaves, cycling through all replica groups: reads their records and
    /// compares them with the digests. Rebuilds the leaves that do not match, and finds corrupt records
    /// before a client reads them.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn scrub(&self, leaves: usize) -> Result<ScrubStats, ReadError> {
        for _ in 0..leaves {
            self.lock().scrub_leaf()?;
        }
        Ok(self.scrub_stats())
    }

    /// The statistics of [`scrub`](Self::scrub).
    #[must_use]
    pub fn scrub_stats(&self) -> ScrubStats {
        self.lock().scrub_cursor.stats
    }

    /// Stores the digests of the Merkle leaves that have changed, so that the next start need not scan them.
    /// Writes one batch for each replica group.
    ///
    /// # Errors
    /// See [`AdmissionError`]. The previous checkpoint stays valid.
    pub fn checkpoint(&self) -> Result<(), AdmissionError> {
        self.engine.admit()?;
        let mut inner = self.lock();
        for (group, checkpoint) in inner.forest.checkpoints() {
            drop(inner.save_checkpoint(group, &checkpoint));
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

    /// Rebuilds a Merkle leaf from its records, and adds their versions to the replica clock and the
    /// tombstone index.
    pub(super) fn rebuild_leaf(
        &mut self,
        group: ReplicaGroup,
        leaf: PrefixInterval,
    ) -> Result<LeafRebuild, ReadError> {
        let mut scan = self.read_leaf(group, leaf)?;
        // Reporting a corrupt record may rewrite it or rebuild this leaf, so it must happen while the tree
        // still includes the record.
        while let Some((raw_key, error)) =
            scan.corrupt.iter().find(|(raw_key, _)| !self.is_known_corrupt(raw_key))
        {
            self.report_corrupt(ColumnFamily::Keys, raw_key, error);
            scan = self.read_leaf(group, leaf)?;
        }
        let refined = self.forest.refine(group, leaf, &scan.entries);
        let new_runs = self.clocks.or_default(group).union_new_runs(&scan.stored_dots);
        if !new_runs.is_empty() {
            let mut batch = WriteBatch::default();
            self.put_clock(&mut batch, group, new_runs.iter().map(|dot| dot.actor));
            drop(self.engine.commit(batch));
        }
        Ok(LeafRebuild { refined, keys: scan.entries.len() as u64 })
    }

    fn read_leaf(&mut self, group: ReplicaGroup, leaf: PrefixInterval) -> Result<LeafScan, ReadError> {
        let mut scan = LeafScan::default();
        for bucket in self.forest.buckets_of(group).collect::<Vec<_>>() {
            let from = format::position_bound(bucket, leaf.first());
            let mut records =
                RecordCursor::new(ColumnFamily::Keys, from, format::after_position(bucket, leaf.last()));
            while let Some((raw_key, record)) = records.next(&*self.engine)? {
                match read_state(&raw_key, &record) {
                    Ok((key, state)) => {
                        let entry_hash = entry_hash_of(self.forest.tree_key(), &raw_key, &record);
                        scan.entries.push(TreeEntry { position: key.position, entry_hash });
                        for sibling in state.siblings() {
                            scan.stored_dots.insert(sibling.dot);
                        }
                        self.tombstones.update(group, &key, Some(&state), Some(&state));
                    }
                    Err(error) => scan.corrupt.push((raw_key, error)),
                }
            }
        }
        scan.entries.sort_unstable();
        Ok(scan)
    }

    fn scrub_leaf(&mut self) -> Result<(), ReadError> {
        let next = self.forest.leaf_from(self.scrub_cursor.next);
        let next = next.or_else(|| self.forest.leaf_from(FIRST_LEAF));
        let Some((group, leaf)) = next else { return Ok(()) };
        let stats = &mut self.scrub_cursor.stats;
        stats.passes += u64::from(stats.leaves > 0 && (group, leaf.first()) < self.scrub_cursor.next);
        let LeafRebuild { refined, keys } = self.rebuild_leaf(group, leaf)?;
        let ScrubCursor { next, stats } = &mut self.scrub_cursor;
        *next = match leaf.last().checked_add(1) {
            Some(position) => (group, position),
            None => (ReplicaGroup { n: group.n.saturating_add(1), ..group }, 0),
        };
        stats.leaves += 1;
        stats.keys += keys;
        if refined == Some(RefineOutcome::Drifted) {
            stats.mismatched += 1;
            let ReplicaGroup { partition, n } = group;
            tracing::error!(partition, n, "a leaf did not say what the records say; it was set right");
        }
        Ok(())
    }
}

/// The result of reading the records of one Merkle leaf.
#[derive(Default)]
struct LeafScan {
    entries: Vec<TreeEntry>,
    /// The dots of the stored versions.
    stored_dots: DotSet,
    corrupt: Vec<(Bytes, RecordError)>,
}

/// The result of rebuilding one Merkle leaf.
pub(super) struct LeafRebuild {
    refined: Option<RefineOutcome>,
    keys: u64,
}
