//! Owns what of the trees outlives the process: sums and marks in the store, and what a start makes of them; and the
//! walk that compares trees with records for ever. Refuses to set the pace; the caller does.
//!
//! A write that is the first to its leaf since the last checkpoint carries a mark. A checkpoint saves the sums of the
//! leaves that changed and removes the marks, in one batch. So a saved sum without a mark is right, whenever the process
//! ended: batches become durable in order. At the start the leaves that a mark touches, and all of which nothing was
//! saved, are doubted: their tree is compared with nobody's until they were scanned ([`Store::rebuild_dirty_leaves`]).
//!
//! A scan teaches what only records know: which keys are deleted or will expire, and versions that a lost clock no
//! longer covers.

use std::collections::{BTreeMap, BTreeSet};

use super::Store;
use super::replica::StoreState;
use super::scan::{RecordCursor, entry_hash_of, read_state};
use crate::engine::{AdmissionError, ColumnFamily, Commit, ReadError, WriteBatch};
use crate::format::{self, LeafDigestBody, RecordError};
use crate::version::DotSet;
use bytes::Bytes;
use chinwag_merkle::{
    Digest, MerkleLeaf, MerkleTree, PrefixInterval, RefineOutcome, SCHEME, TreeCheckpoint, TreeEntry, TreeId,
};

/// What the walk over all records has seen since the store was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ScrubStats {
    /// Leaves read.
    pub leaves: u64,
    /// Keys read.
    pub keys: u64,
    /// Leaves whose sum was not that of their records. Each was set right.
    pub mismatched: u64,
    /// Times that every record was read.
    pub passes: u64,
}

/// How far the walk has come.
#[derive(Debug)]
pub(super) struct ScrubCursor {
    /// The position in a tree at which it goes on.
    next: (TreeId, u128),
    stats: ScrubStats,
}

const FIRST_LEAF: (TreeId, u128) = (TreeId { partition: 0, n: 0 }, 0);

impl ScrubCursor {
    pub(super) fn new() -> Self {
        Self { next: FIRST_LEAF, stats: ScrubStats::default() }
    }
}

impl Store {
    /// Scans up to `leaves` of the leaves that are in doubt since the start; true if there are more. Until there are none
    /// of a tree, [`root`](Self::root) and [`outset`](Self::exchange_snapshot) do not know it.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn rebuild_dirty_leaves(&self, leaves: usize) -> Result<bool, ReadError> {
        for _ in 0..leaves {
            let mut inner = self.lock();
            let Some((group, leaf)) = inner.forest.next_dirty_leaf() else { return Ok(false) };
            if inner.rebuild_leaf(group, leaf)?.refined.is_none() {
                // It would be the same leaf again; the log has said why.
                return Ok(false);
            }
        }
        Ok(self.lock().forest.next_dirty_leaf().is_some())
    }

    /// Reads the records of the next `leaves` leaves, of all trees in turn, and compares them with the sums: what drifted is
    /// set right, and damaged records are found before anyone asks for them.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn scrub(&self, leaves: usize) -> Result<ScrubStats, ReadError> {
        for _ in 0..leaves {
            self.lock().scrub_leaf()?;
        }
        Ok(self.scrub_stats())
    }

    /// What [`scrub`](Self::scrub) has seen.
    #[must_use]
    pub fn scrub_stats(&self) -> ScrubStats {
        self.lock().scrub_cursor.stats
    }

    /// Saves what changed of the trees, so that the next start need not scan it. A batch for each tree.
    ///
    /// # Errors
    /// See [`AdmissionError`]; what was saved before stays.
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
    fn save_checkpoint(&mut self, group: TreeId, checkpoint: &TreeCheckpoint) -> Commit {
        let mut batch = WriteBatch::default();
        // Without the marks nobody would read the records for what the stored clock lacks.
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

    /// Puts the trees together from what was saved. No record of a key is read but the first of trees of which nothing was.
    /// What a scan would teach the clocks of `with_lost_clocks` trees is to be learned.
    pub(super) fn recover_trees(&mut self, with_lost_clocks: &BTreeSet<TreeId>) -> Result<(), ReadError> {
        let mut marks = self.load_dirty_marks()?;
        let mut digests = self.load_leaf_digests()?;
        for group in self.forest.layout().groups() {
            let Some(interval) = self.forest.layout().interval_of(group) else { continue };
            let (digests, mut marks) = (digests.remove(&group), marks.remove(&group));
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

    fn load_dirty_marks(&mut self) -> Result<BTreeMap<TreeId, Vec<PrefixInterval>>, ReadError> {
        let mut marks: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let mut records = RecordCursor::new(ColumnFamily::DirtyLeaves, Bytes::new(), None);
        while let Some((raw_key, _)) = records.next(&*self.engine)? {
            // That it is there is all that a mark says.
            if let Some((group, mark)) = format::parse_dirty_leaf_key(&raw_key) {
                marks.entry(group).or_default().push(mark);
            }
        }
        Ok(marks)
    }

    /// The leaves that were saved, but for those that cannot be read or were hashed otherwise.
    fn load_leaf_digests(&mut self) -> Result<BTreeMap<TreeId, Vec<MerkleLeaf>>, ReadError> {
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

    fn has_keys(&self, group: TreeId, interval: PrefixInterval) -> Result<bool, ReadError> {
        for bucket in self.forest.buckets_of(group) {
            let from = format::position_bound(bucket, interval.first());
            let to = format::after_position(bucket, interval.last());
            if !self.engine.scan(ColumnFamily::Keys, &from, to.as_deref(), 1)?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Makes a leaf of a tree say what the records say, and takes in what else they say.
    pub(super) fn rebuild_leaf(
        &mut self,
        group: TreeId,
        leaf: PrefixInterval,
    ) -> Result<LeafRebuild, ReadError> {
        let mut scan = self.read_leaf(group, leaf)?;
        // Reporting one may write it again, or read the leaf itself: as long as the tree still counts it.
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

    fn read_leaf(&mut self, group: TreeId, leaf: PrefixInterval) -> Result<LeafScan, ReadError> {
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
            None => (TreeId { n: group.n.saturating_add(1), ..group }, 0),
        };
        stats.leaves += 1;
        stats.keys += keys;
        if refined == Some(RefineOutcome::Drifted) {
            stats.mismatched += 1;
            let TreeId { partition, n } = group;
            tracing::error!(partition, n, "a leaf did not say what the records say; it was set right");
        }
        Ok(())
    }
}

/// The records of a leaf.
#[derive(Default)]
struct LeafScan {
    entries: Vec<TreeEntry>,
    /// The dots of their versions.
    stored_dots: DotSet,
    corrupt: Vec<(Bytes, RecordError)>,
}

/// What a scan of a leaf found.
pub(super) struct LeafRebuild {
    refined: Option<RefineOutcome>,
    keys: u64,
}
