//! Owns what is known in memory of the records as a whole: the trees, and which buckets there are. Refuses to
//! read records; where it needs some it names the interval.

use std::collections::BTreeSet;

use super::group_map::GroupMap;
use crate::key::{BucketId, GroupLayout, StoreKey};
use chinwag_merkle::{
    Cutoff, Digest, EntryHash, MerkleTree, PrefixInterval, RefineOutcome, TreeCheckpoint, TreeEntry, TreeId,
    TreeKey,
};

/// For how long it is remembered what a key was before it was written, in milliseconds: comparisons at any cut since
/// then can be answered.
const HISTORY_WINDOW_MS: u64 = 20_000;
/// A version from further ahead than this counts at once: its coordinator's clock is wrong, and nobody should wait for it.
const FUTURE_SKEW_MAX_MS: u64 = 60_000;

#[derive(Debug)]
pub(super) struct MerkleForest {
    layout: GroupLayout,
    tree_key: TreeKey,
    /// Those that are missing hold nothing.
    trees: GroupMap<MerkleTree>,
    /// Those with leaves that must be scanned before they are compared with anyone's.
    dirty_groups: BTreeSet<TreeId>,
    /// The buckets that hold, or once held, a key.
    buckets: BTreeSet<BucketId>,
    /// The time that was told last, in milliseconds of wall time since 1970.
    now_ms: Option<u64>,
}

impl MerkleForest {
    pub(super) const fn new(layout: GroupLayout, tree_key: TreeKey) -> Self {
        Self {
            layout,
            tree_key,
            trees: GroupMap::new(),
            dirty_groups: BTreeSet::new(),
            buckets: BTreeSet::new(),
            now_ms: None,
        }
    }

    pub(super) fn add_bucket(&mut self, bucket: BucketId) {
        self.buckets.insert(bucket);
    }

    /// Takes a tree as it was put together at the start.
    pub(super) fn add_tree(&mut self, group: TreeId, tree: MerkleTree) {
        if tree.next_dirty_leaf().is_some() {
            self.dirty_groups.insert(group);
        }
        self.trees.insert(group, tree);
    }

    /// Says that a key is about to be written; a mark that is returned goes into the same batch.
    pub(super) fn mark_dirty(&mut self, key: &StoreKey) -> Option<PrefixInterval> {
        self.tree_mut(self.layout.group_of(key)).mark(key.position)
    }

    /// Accounts for a key that was written, or removed if there is no `new`; `written_at_ms` is when its youngest version was
    /// written. An interval that is returned has grown too large for one leaf: its entries are wanted by
    /// [`refine`](Self::refine).
    pub(super) fn apply(
        &mut self,
        key: &StoreKey,
        old: Option<EntryHash>,
        new: Option<EntryHash>,
        written_at_ms: u64,
    ) -> Option<PrefixInterval> {
        self.add_bucket(key.bucket);
        let time_ms = self.effective_time_ms(written_at_ms);
        self.tree_mut(self.layout.group_of(key)).apply(key.position, old, new, time_ms)
    }

    /// From when on comparisons count what a key holds: see [`MerkleTree::included_after_ms`].
    pub(super) fn counts_from(&self, key: &StoreKey, current: Option<EntryHash>) -> u64 {
        let tree = self.trees.get(self.layout.group_of(key));
        tree.map_or(0, |tree| tree.included_after_ms(key.position, current))
    }

    /// Accounts for a version that arrived late, and what it would be alone: see [`MerkleTree::record_superseded`].
    pub(super) fn record_late_version(
        &mut self,
        key: &StoreKey,
        current: Option<EntryHash>,
        arrived: EntryHash,
        written_at_ms: u64,
    ) {
        let time_ms = self.effective_time_ms(written_at_ms);
        self.tree_mut(self.layout.group_of(key)).record_superseded(key.position, current, arrived, time_ms);
    }

    /// Makes the leaf that covers `interval` say what the store says; `None` if the leaf is another by now.
    pub(super) fn refine(
        &mut self,
        group: TreeId,
        interval: PrefixInterval,
        entries: &[TreeEntry],
    ) -> Option<RefineOutcome> {
        let tree = self.tree_mut(group);
        let refined = tree.refine(interval, entries);
        let is_dirty = tree.next_dirty_leaf().is_some();
        if !is_dirty {
            self.dirty_groups.remove(&group);
        }
        // If not, sums stay right; the next write to the leaf asks again.
        refined.inspect_err(|error| tracing::warn!(%error, "a leaf was not refined")).ok()
    }

    /// Tells the time, in milliseconds of wall time since 1970. From the first call on young versions are remembered.
    pub(super) fn advance_time(&mut self, now_ms: u64) {
        self.now_ms = Some(now_ms);
        let oldest_cutoff = Cutoff::at(now_ms, HISTORY_WINDOW_MS);
        self.trees.iter_mut().for_each(|(_, tree)| tree.set_horizon(oldest_cutoff));
    }

    /// See [`MerkleTree::clear_history`].
    pub(super) fn clear_history(&mut self, group: TreeId) {
        if let Some(tree) = self.trees.get_mut(group) {
            tree.clear_history();
        }
    }

    /// The time that was told last; `None` if none was.
    pub(super) const fn now_ms(&self) -> Option<u64> {
        self.now_ms
    }

    /// Whether a version written then no longer counts as young for any comparison.
    pub(super) fn is_before_window(&self, written_at_ms: u64) -> bool {
        self.now_ms.is_none_or(|now_ms| Cutoff::at(now_ms, HISTORY_WINDOW_MS).includes(written_at_ms))
    }

    /// A leaf that must be scanned before its tree is compared with anyone's.
    pub(super) fn next_dirty_leaf(&self) -> Option<(TreeId, PrefixInterval)> {
        let group = *self.dirty_groups.first()?;
        self.trees.get(group)?.next_dirty_leaf().map(|leaf| (group, leaf))
    }

    /// What to save of the trees: see [`MerkleTree::checkpoint`].
    pub(super) fn checkpoints(&mut self) -> Vec<(TreeId, TreeCheckpoint)> {
        let checkpoints = self.trees.iter_mut().map(|(group, tree)| (group, tree.checkpoint()));
        checkpoints.filter(|(_, checkpoint)| !checkpoint.is_empty()).collect()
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

    /// The buckets whose keys a tree may hold, in order.
    pub(super) fn buckets_of(&self, group: TreeId) -> impl Iterator<Item = BucketId> {
        self.buckets.iter().copied().filter(move |&bucket| self.layout.n_of(bucket) == group.n)
    }

    /// The leaf that accounts for a key.
    pub(super) fn leaf_at(&self, key: &StoreKey) -> Option<PrefixInterval> {
        let tree = self.trees.get(self.layout.group_of(key))?;
        tree.leaf_index().leaf_at(key.position).map(|leaf| leaf.interval)
    }

    /// Shows a tree; `None` if there is no such tree. One that holds nothing is shown empty.
    pub(super) fn with_tree<T>(&self, group: TreeId, read: impl FnOnce(&MerkleTree) -> T) -> Option<T> {
        let interval = self.layout.interval_of(group)?;
        Some(match self.trees.get(group) {
            Some(tree) => read(tree),
            None => read(&MerkleTree::new(interval)),
        })
    }

    /// Whether all of a tree's sums can be relied upon.
    pub(super) fn is_clean(&self, group: TreeId) -> bool {
        !self.dirty_groups.contains(&group)
    }

    /// The leaf at a position of a tree, or the first after it in any tree that was ever written to.
    pub(super) fn leaf_from(&self, (group, position): (TreeId, u128)) -> Option<(TreeId, PrefixInterval)> {
        self.trees.iter_from(group).find_map(|(candidate, tree)| {
            let whole = tree.leaf_index().interval();
            let position = if candidate == group { position.max(whole.first()) } else { whole.first() };
            tree.leaf_index().leaf_at(position).map(|leaf| (candidate, leaf.interval))
        })
    }

    /// The trees that hold a key, or may, in order.
    pub(super) fn groups(&self) -> Vec<TreeId> {
        let may_have_keys =
            |group, tree: &MerkleTree| !tree.leaf_index().total().is_empty() || !self.is_clean(group);
        self.trees
            .iter()
            .filter(|&(group, tree)| may_have_keys(group, tree))
            .map(|(group, _)| group)
            .collect()
    }

    /// Of all trees together.
    pub(super) fn total(&self) -> Digest {
        self.trees.iter().map(|(_, tree)| tree.leaf_index().total()).sum()
    }

    /// When a version is taken to have been written that says so.
    pub(super) fn effective_time_ms(&self, written_at_ms: u64) -> u64 {
        let is_implausible =
            self.now_ms.is_some_and(|now_ms| written_at_ms > now_ms.saturating_add(FUTURE_SKEW_MAX_MS));
        if is_implausible { 0 } else { written_at_ms }
    }

    fn tree_mut(&mut self, group: TreeId) -> &mut MerkleTree {
        self.trees.or_insert_with(group, || {
            let interval = self.layout.interval_of(group).expect("a key's tree exists");
            let mut tree = MerkleTree::new(interval);
            if let Some(now_ms) = self.now_ms {
                tree.set_horizon(Cutoff::at(now_ms, HISTORY_WINDOW_MS));
            }
            tree
        })
    }
}
