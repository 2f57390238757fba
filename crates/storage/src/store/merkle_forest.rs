//! The Merkle trees of all replica groups, and the set of buckets that have keys.
//!
//! This module reads no records. When a leaf must be rebuilt, it returns the leaf's interval for the caller
//! to scan.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use super::group_map::GroupMap;
use super::history_limit::HistoryLimit;
use crate::key::{BucketId, GroupLayout, StoreKey};
use chinwag_merkle::{
    Cutoff, Digest, EntryHash, LEAF_KEYS_MAX, MerkleLeaf, MerkleTree, PrefixInterval, RefineOutcome,
    ReplicaGroup, TreeCheckpoint, TreeEntry, TreeKey,
};

/// How long a tree remembers a key's previous entry hash, in milliseconds. A tree can be compared at any
/// cutoff within this window.
const HISTORY_WINDOW_MS: u64 = 20_000;
/// A version whose write time is further in the future than this counts at all cutoffs: its coordinator's
/// clock is wrong, and anti-entropy must not wait for that time.
const FUTURE_SKEW_MAX_MS: u64 = 60_000;
/// A leaf with more than [`LEAF_KEYS_MAX`] keys is split in the background. Writes help to split the leaf
/// only if it has more keys than this.
const UNSPLIT_KEYS_MAX: u64 = 4 * LEAF_KEYS_MAX;

#[derive(Debug)]
pub(super) struct MerkleForest {
    layout: GroupLayout,
    tree_key: TreeKey,
    /// The Merkle tree of each replica group. A group without an entry has no keys.
    trees: GroupMap<MerkleTree>,
    empty_tree: MerkleTree,
    /// The groups with dirty leaves, which must be rebuilt before the tree is compared with a peer's.
    dirty_groups: BTreeSet<ReplicaGroup>,
    /// The first positions of the leaves that writes have made too large.
    oversized: BTreeSet<(ReplicaGroup, u128)>,
    /// The buckets that hold, or once held, a key.
    buckets: BTreeSet<BucketId>,
    /// The wall time of the last call of `advance_time`, in milliseconds since 1970.
    now_ms: Option<u64>,
    history_limit: HistoryLimit,
}

impl MerkleForest {
    pub(super) fn new(layout: GroupLayout, tree_key: TreeKey, history_bytes: u64) -> Self {
        Self {
            layout,
            tree_key,
            trees: GroupMap::new(),
            empty_tree: MerkleTree::new(PrefixInterval::WHOLE),
            dirty_groups: BTreeSet::new(),
            oversized: BTreeSet::new(),
            buckets: BTreeSet::new(),
            now_ms: None,
            history_limit: HistoryLimit::new(history_bytes),
        }
    }

    pub(super) fn add_bucket(&mut self, bucket: BucketId) {
        self.buckets.insert(bucket);
    }

    /// Adds a tree that was restored from a checkpoint, or reset after a loss.
    pub(super) fn add_tree(&mut self, group: ReplicaGroup, tree: MerkleTree) {
        if tree.next_dirty_leaf().is_some() {
            self.dirty_groups.insert(group);
        }
        self.trees.insert(group, tree);
    }

    /// Marks the leaf of a key that is about to be written as dirty. If the leaf was clean, returns its
    /// interval, and the caller must store the dirty mark in the same batch as the write.
    pub(super) fn mark_dirty(&mut self, key: &StoreKey) -> Option<PrefixInterval> {
        self.tree_mut(self.layout.group_of(key)).mark(key.position)
    }

    /// Updates the Merkle tree for a key that was written, or removed if `new` is `None`. `written_at_ms` is
    /// the write time of the key's newest version. Returns true if the key's leaf is now
    /// [much too large](Self::much_too_large_leaf).
    pub(super) fn apply(
        &mut self,
        key: &StoreKey,
        old: Option<EntryHash>,
        new: Option<EntryHash>,
        written_at_ms: u64,
    ) -> bool {
        self.add_bucket(key.bucket);
        let time_ms = self.admit_to_history(written_at_ms);
        let group = self.layout.group_of(key);
        let Some(interval) = self.tree_mut(group).apply(key.position, old, new, time_ms) else {
            return false;
        };
        self.oversized.insert((group, interval.first()));
        self.much_too_large_leaf(group, key.position).is_some()
    }

    /// Returns the leaf at `position` if its split cannot wait. The caller must scan that leaf and pass its entries to
    /// [`refine`](Self::refine).
    pub(super) fn much_too_large_leaf(&self, group: ReplicaGroup, position: u128) -> Option<PrefixInterval> {
        self.oversized_leaf(group, position)
            .filter(|leaf| leaf.digest.count > UNSPLIT_KEYS_MAX)
            .map(|leaf| leaf.interval)
    }

    /// Returns the leaf at `position` if it needs a split. In a tree with dirty leaves, the number of keys to scan is
    /// unknown, so splits wait for the rebuild.
    fn oversized_leaf(&self, group: ReplicaGroup, position: u128) -> Option<MerkleLeaf> {
        let leaf = self.leaf(group, position)?;
        (leaf.digest.count > LEAF_KEYS_MAX && !leaf.interval.is_point() && self.is_clean(group))
            .then_some(leaf)
    }

    /// Splits the oversized leaves whose entries are all among `entries`, which must be in order of position.
    pub(super) fn split_known_leaves(&mut self, group: ReplicaGroup, mut entries: &[TreeEntry]) {
        while let Some(leaf) = entries.first().and_then(|first| self.leaf(group, first.position)) {
            let (within, later) =
                entries.split_at(entries.partition_point(|entry| entry.position <= leaf.interval.last()));
            let digest: Digest = within.iter().map(|entry| entry.entry_hash).collect();
            if digest == leaf.digest && self.oversized_leaf(group, leaf.interval.first()).is_some() {
                self.refine(group, leaf.interval, within);
            }
            entries = later;
        }
    }

    /// Removes the first leaves that wait to be split, and returns their positions. The leaves are adjacent, so that one
    /// scan covers them, and have about [`UNSPLIT_KEYS_MAX`] keys at most.
    pub(super) fn pop_oversized_leaves(&mut self) -> Option<(ReplicaGroup, RangeInclusive<u128>)> {
        let (group, first) = loop {
            let (group, position) = self.oversized.pop_first()?;
            if let Some(leaf) = self.oversized_leaf(group, position) {
                break (group, leaf);
            }
        };
        let mut keys = 0;
        let next = |leaf: &MerkleLeaf| self.oversized_leaf(group, leaf.interval.last().checked_add(1)?);
        let leaves = std::iter::successors(Some(first), next).take_while(|leaf| {
            let has_space = keys < UNSPLIT_KEYS_MAX;
            keys += leaf.digest.count;
            has_space
        });
        Some((group, first.interval.first()..=leaves.last()?.interval.last()))
    }

    /// The leaves of a group that lie entirely within `positions`.
    pub(super) fn leaves_within(
        &self,
        group: ReplicaGroup,
        positions: &RangeInclusive<u128>,
    ) -> Vec<PrefixInterval> {
        let leaf_at = |position| {
            Some(self.leaf(group, position)?.interval).filter(|leaf| leaf.last() <= *positions.end())
        };
        let leaves =
            std::iter::successors(leaf_at(*positions.start()), |leaf| leaf_at(leaf.last().checked_add(1)?));
        leaves.filter(|leaf| leaf.first() >= *positions.start()).collect()
    }

    /// The root digest of a group as of a cutoff. `None` if the group does not exist or has dirty leaves, or if the
    /// cutoff is too old.
    pub(super) fn digest_at(&self, group: ReplicaGroup, cutoff: Cutoff) -> Option<Digest> {
        self.layout.interval_of(group).filter(|_| self.is_clean(group))?;
        self.trees.get(group).unwrap_or(&self.empty_tree).total_at(cutoff)
    }

    fn leaf(&self, group: ReplicaGroup, position: u128) -> Option<MerkleLeaf> {
        self.trees.get(group)?.leaf_index().leaf_at(position)
    }

    /// The time from which comparisons include the key's current state; see
    /// [`MerkleTree::included_after_ms`].
    pub(super) fn counts_from(&self, key: &StoreKey, current: Option<EntryHash>) -> u64 {
        let tree = self.trees.get(self.layout.group_of(key));
        tree.map_or(0, |tree| tree.included_after_ms(key.position, current))
    }

    /// Records a version that arrived after a newer one. `arrived` is the entry hash that the late state has
    /// on its own; see [`MerkleTree::record_superseded`].
    pub(super) fn record_late_version(
        &mut self,
        key: &StoreKey,
        current: Option<EntryHash>,
        arrived: EntryHash,
        written_at_ms: u64,
    ) -> bool {
        let time_ms = self.admit_to_history(written_at_ms);
        self.tree_mut(self.layout.group_of(key)).record_superseded(key.position, current, arrived, time_ms)
    }

    /// See [`MerkleTree::invalidate`].
    pub(super) fn invalidate(&mut self, group: ReplicaGroup) -> PrefixInterval {
        self.dirty_groups.insert(group);
        self.tree_mut(group).invalidate()
    }

    /// See [`MerkleTree::divide_dirty_leaf`].
    pub(super) fn divide_dirty_leaf(&mut self, group: ReplicaGroup, position: u128) -> bool {
        self.tree_mut(group).divide_dirty_leaf(position)
    }

    /// Rebuilds the leaf `interval` from `entries`, a scan of its records. Returns `None` if the tree rejects
    /// the scan, for example because `interval` is no longer a leaf.
    pub(super) fn refine(
        &mut self,
        group: ReplicaGroup,
        interval: PrefixInterval,
        entries: &[TreeEntry],
    ) -> Option<RefineOutcome> {
        let tree = self.tree_mut(group);
        let refined = tree.refine(interval, entries);
        let is_dirty = tree.next_dirty_leaf().is_some();
        if !is_dirty {
            self.dirty_groups.remove(&group);
        }
        // After a failure the digests are still correct, and the next write to the leaf requests another
        // scan.
        refined.inspect_err(|error| tracing::warn!(%error, "failed to split a Merkle leaf")).ok()
    }

    /// Sets the wall time, in milliseconds since 1970, and drops history that is older than the window. The
    /// trees keep history only after the first call.
    pub(super) fn advance_time(&mut self, now_ms: u64) {
        self.now_ms = Some(now_ms);
        let oldest_cutoff = Cutoff::at(now_ms, HISTORY_WINDOW_MS);
        self.trees.iter_mut().for_each(|(_, tree)| tree.set_horizon(oldest_cutoff));
        self.history_limit.record_expiry();
    }

    /// If `now_ms` is more than the history window before the previous time, returns a time at which all history
    /// has left the window.
    pub(super) fn end_of_history_if_set_back(&self, now_ms: u64) -> Option<u64> {
        let previous_ms =
            self.now_ms.filter(|previous_ms| previous_ms.saturating_sub(now_ms) > HISTORY_WINDOW_MS)?;
        Some(previous_ms.saturating_add(FUTURE_SKEW_MAX_MS + 2 * HISTORY_WINDOW_MS))
    }

    /// See [`MerkleTree::clear_history`].
    pub(super) fn clear_history(&mut self, group: ReplicaGroup) {
        if let Some(tree) = self.trees.get_mut(group) {
            tree.clear_history();
        }
    }

    /// The wall time of the last call of `advance_time`; `None` before the first call.
    pub(super) const fn now_ms(&self) -> Option<u64> {
        self.now_ms
    }

    /// True if a version written at `written_at_ms` counts at every cutoff at which the trees can still be
    /// compared.
    pub(super) fn is_before_window(&self, written_at_ms: u64) -> bool {
        self.now_ms.is_none_or(|now_ms| Cutoff::at(now_ms, HISTORY_WINDOW_MS).includes(written_at_ms))
    }

    /// The next dirty leaf, which must be rebuilt before its tree is compared with a peer's.
    pub(super) fn next_dirty_leaf(&self) -> Option<(ReplicaGroup, PrefixInterval)> {
        let group = *self.dirty_groups.first()?;
        self.trees.get(group)?.next_dirty_leaf().map(|leaf| (group, leaf))
    }

    /// The first group from `group` on that has a tree.
    pub(super) fn group_from(&self, group: ReplicaGroup) -> Option<ReplicaGroup> {
        self.trees.iter_from(group).next().map(|(group, _)| group)
    }

    /// See [`MerkleTree::checkpoint`].
    pub(super) fn checkpoint(&mut self, group: ReplicaGroup, from: u128) -> TreeCheckpoint {
        self.tree_mut(group).checkpoint(from)
    }

    pub(super) const fn layout(&self) -> &GroupLayout {
        &self.layout
    }

    pub(super) const fn layout_mut(&mut self) -> &mut GroupLayout {
        &mut self.layout
    }

    pub(super) const fn tree_key(&self) -> &TreeKey {
        &self.tree_key
    }

    /// The buckets whose keys may belong to a replica group, in order.
    pub(super) fn buckets_of(&self, group: ReplicaGroup) -> impl Iterator<Item = BucketId> {
        self.buckets.iter().copied().filter(move |&bucket| self.layout.class_of(bucket) == group.class)
    }

    /// Calls `read` with a group's Merkle tree, which is empty if the group has no keys. Returns `None` if
    /// the group does not exist.
    pub(super) fn with_tree<T>(&self, group: ReplicaGroup, read: impl FnOnce(&MerkleTree) -> T) -> Option<T> {
        let interval = self.layout.interval_of(group)?;
        Some(match self.trees.get(group) {
            Some(tree) => read(tree),
            None => read(&MerkleTree::new(interval)),
        })
    }

    /// True if the group's tree has no dirty leaves, so that all its digests are correct.
    pub(super) fn is_clean(&self, group: ReplicaGroup) -> bool {
        !self.dirty_groups.contains(&group)
    }

    /// The leaf at a position of a group's tree, or else the first leaf of a later group that has a tree. Trees
    /// with dirty leaves are skipped.
    pub(super) fn leaf_from(
        &self,
        (group, position): (ReplicaGroup, u128),
    ) -> Option<(ReplicaGroup, PrefixInterval)> {
        self.trees.iter_from(group).filter(|&(group, _)| self.is_clean(group)).find_map(
            |(candidate, tree)| {
                let whole = tree.leaf_index().interval();
                let position = if candidate == group { position.max(whole.first()) } else { whole.first() };
                tree.leaf_index().leaf_at(position).map(|leaf| (candidate, leaf.interval))
            },
        )
    }

    /// The replica groups that have a key, or may have one, in order.
    pub(super) fn groups(&self) -> Vec<ReplicaGroup> {
        let may_have_keys =
            |group, tree: &MerkleTree| !tree.leaf_index().total().is_empty() || !self.is_clean(group);
        self.trees
            .iter()
            .filter(|&(group, tree)| may_have_keys(group, tree))
            .map(|(group, _)| group)
            .collect()
    }

    /// The combined digest of all trees.
    pub(super) fn total(&self) -> Digest {
        self.trees.iter().map(|(_, tree)| tree.leaf_index().total()).sum()
    }

    /// The write time to use for cutoffs: `written_at_ms`, or 0 if that is implausibly far in the future.
    pub(super) fn effective_time_ms(&self, written_at_ms: u64) -> u64 {
        let is_implausible =
            self.now_ms.is_some_and(|now_ms| written_at_ms > now_ms.saturating_add(FUTURE_SKEW_MAX_MS));
        if is_implausible { 0 } else { written_at_ms }
    }

    /// Returns the write time with which a tree records a version. The time is 0, which needs no history, if
    /// the history is full.
    fn admit_to_history(&mut self, written_at_ms: u64) -> u64 {
        let measure = || self.trees.iter().map(|(_, tree)| tree.history_bytes()).sum();
        if self.history_limit.admit(measure) { self.effective_time_ms(written_at_ms) } else { 0 }
    }

    fn tree_mut(&mut self, group: ReplicaGroup) -> &mut MerkleTree {
        self.trees.or_insert_with(group, || {
            let interval =
                self.layout.interval_of(group).expect("every key's replica group has a Merkle tree");
            let mut tree = MerkleTree::new(interval);
            if let Some(now_ms) = self.now_ms {
                tree.set_horizon(Cutoff::at(now_ms, HISTORY_WINDOW_MS));
            }
            tree
        })
    }
}
