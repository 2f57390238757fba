//! Model-based tests of the Merkle tree: a store that crashes, and versions that arrive in any order.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::{MerkleTree, TreeCheckpoint};
use crate::cutoff::{CUTOFF_PERIOD_MS, Cutoff};
use crate::digest::{Digest, EntryHash};
use crate::entries::{MerkleLeaf, TreeEntry};
use crate::interval::PrefixInterval;
use crate::leaf_index::RefineOutcome;
use crate::leaf_index::tests::{ModelStore, assert_matches_store, scan, scatter};

/// Changes that become durable atomically.
#[derive(Clone, Default)]
struct ModelBatch {
    record: Option<((u128, u16), Option<EntryHash>)>,
    mark: Option<PrefixInterval>,
    checkpoint: TreeCheckpoint,
}

/// The contents of a model disk.
#[derive(Clone, Default)]
struct ModelDisk {
    records: ModelStore,
    checkpointed: BTreeMap<u128, MerkleLeaf>,
    marks: BTreeSet<PrefixInterval>,
}

impl ModelDisk {
    fn apply(&mut self, batch: &ModelBatch) {
        if let Some((at, entry_hash)) = batch.record {
            self.records.remove(&at);
            self.records.extend(entry_hash.map(|entry_hash| (at, entry_hash)));
        }
        self.checkpointed.retain(|first, _| !batch.checkpoint.removed.contains(first));
        self.marks.retain(|mark| !batch.checkpoint.marks.contains(mark));
        self.checkpointed.extend(batch.checkpoint.leaves.iter().map(|leaf| (leaf.interval.first(), *leaf)));
        self.marks.extend(batch.mark.iter().chain(&batch.checkpoint.remaining_marks));
    }
}

/// A replica that writes, checkpoints and crashes.
struct CrashingReplica {
    /// The state that readers see, which includes every submitted batch.
    visible: ModelDisk,
    /// The state after a crash that loses all unsynced batches.
    durable: ModelDisk,
    /// Batches that are submitted but not yet durable.
    unsynced: Vec<ModelBatch>,
    tree: MerkleTree,
    /// The position at which the checkpoint continues.
    cursor: u128,
    random: u128,
}

impl CrashingReplica {
    fn new(interval: PrefixInterval, seed: u128) -> Self {
        let disks = [ModelDisk::default(), ModelDisk::default()];
        let [visible, durable] = disks;
        Self {
            visible,
            durable,
            unsynced: Vec::new(),
            tree: MerkleTree::new(interval),
            cursor: 0,
            random: seed,
        }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random = scatter(self.random, 1);
        usize::try_from(self.random >> 64).unwrap() % bound.max(1)
    }

    fn submit(&mut self, batch: ModelBatch) {
        self.visible.apply(&batch);
        self.unsynced.push(batch);
    }

    fn write(&mut self, at: (u128, u16), new: Option<EntryHash>) {
        let mark = self.tree.mark(at.0);
        let old = self.visible.records.get(&at).copied();
        self.submit(ModelBatch { record: Some((at, new)), mark, ..ModelBatch::default() });
        if let Some(overfull) = self.tree.apply(at.0, old, new, 0) {
            let refined = self.tree.refine(overfull, &scan(&self.visible.records, overfull));
            assert_matches!(refined, Ok(RefineOutcome::Exact | RefineOutcome::Restored));
        }
    }

    /// Runs inserts, overwrites or deletes in one region, so that leaves are split and joined.
    fn write_some(&mut self) {
        let kind = self.below(3);
        let depth = self.below(3) * 40;
        let interval = self.tree.leaf_index().interval();
        let below =
            (interval.last() ^ interval.first()).checked_shr(u32::try_from(depth).unwrap()).unwrap_or(0);
        for _ in 0..self.below(300) {
            let key = u16::try_from(self.below(1 << 12)).unwrap();
            let spread = scatter(u128::from(key), key) & below;
            let at = (interval.first() | spread, key);
            let at = if kind == 0 {
                at
            } else {
                self.visible.records.range(at..).next().map_or(at, |(at, _)| *at)
            };
            let entry_hash = EntryHash(scatter(self.random, key));
            let stays = kind < 2 || self.below(20) == 0;
            self.write(at, stays.then_some(entry_hash));
        }
    }

    fn sync(&mut self, batches: usize) {
        for batch in self.unsynced.drain(..batches.min(self.unsynced.len())) {
            self.durable.apply(&batch);
        }
    }

    fn step_checkpoint(&mut self) {
        let checkpoint = self.tree.checkpoint(self.cursor);
        self.cursor = checkpoint.next.unwrap_or(0);
        if !checkpoint.is_empty() {
            self.submit(ModelBatch { checkpoint, ..ModelBatch::default() });
        }
    }

    fn checkpoint(&mut self) {
        self.cursor = 0;
        self.step_checkpoint();
        while self.cursor > 0 {
            self.step_checkpoint();
        }
    }

    /// Simulates a crash that loses the in-memory tree and some unsynced batches, then restores the tree from
    /// the disk. Returns the number of leaves that need a scan.
    fn crash(&mut self) -> usize {
        let kept = self.below(self.unsynced.len() + 1);
        self.sync(kept);
        self.unsynced.clear();
        self.cursor = 0;
        self.visible = self.durable.clone();
        let interval = self.tree.leaf_index().interval();
        let checkpointed = self.visible.checkpointed.values().copied();
        let marks = self.visible.marks.iter().copied();
        self.tree = MerkleTree::restore(interval, checkpointed, marks);

        let leaves: Vec<MerkleLeaf> = self.tree.leaf_index().leaves().collect();
        let is_dirty = |tree: &MerkleTree, leaf: &MerkleLeaf| {
            tree.leaf_index.next_flagged(leaf.interval.first(), super::LeafFlags::DIRTY)
                == Some(leaf.interval)
        };
        let (dirty, trusted): (Vec<_>, Vec<_>) =
            leaves.into_iter().partition(|leaf| is_dirty(&self.tree, leaf));
        for leaf in trusted {
            let digest: Digest =
                scan(&self.visible.records, leaf.interval).into_iter().map(|it| it.entry_hash).collect();
            assert_eq!(leaf.digest, digest, "a leaf that needs no scan is right");
        }
        for leaf in &dirty {
            let touched = self
                .visible
                .marks
                .iter()
                .any(|mark| mark.covers(&leaf.interval) || leaf.interval.covers(mark));
            assert!(
                touched || !self.visible.checkpointed.contains_key(&leaf.interval.first()),
                "nothing else is scanned"
            );
        }
        dirty.len()
    }

    /// Continues the recovery from a crash: rescans up to `leaves` of the leaves whose digests may be stale.
    fn recover(&mut self, leaves: usize) {
        for _ in 0..leaves {
            let Some(leaf) = self.tree.next_dirty_leaf() else { return };
            if scan(&self.visible.records, leaf).len() > 100 && self.tree.divide_dirty_leaf(leaf.first()) {
                continue;
            }
            let refined = self.tree.refine(leaf, &scan(&self.visible.records, leaf));
            assert_eq!(refined, Ok(RefineOutcome::Restored));
        }
    }
}

#[test]
fn trees_equal_a_rebuild_after_a_thousand_crashes() {
    let mut crashes = 0;
    let mut dirty = 0;
    let mut rescanned_all = 0;
    for seed in 0..40_u128 {
        let interval =
            if seed % 2 == 0 { PrefixInterval::WHOLE } else { PrefixInterval::new(0x77 << 120, 8).unwrap() };
        let mut replica = CrashingReplica::new(interval, seed);
        for _ in 0..25 {
            for _ in 0..replica.below(8) {
                match replica.below(8) {
                    0 => replica.checkpoint(),
                    1 => replica.sync(usize::MAX),
                    2 => {
                        let batches = replica.below(500);
                        replica.sync(batches);
                    }
                    3 => replica.recover(3),
                    4 | 5 => replica.step_checkpoint(),
                    _ => replica.write_some(),
                }
            }
            dirty += replica.crash();
            crashes += 1;
            if replica.below(2) == 0 {
                replica.recover(usize::MAX);
                assert_matches_store(&replica.tree.leaf_index, &replica.visible.records);
                rescanned_all += 1;
            }
        }
        replica.recover(usize::MAX);
        assert_matches_store(&replica.tree.leaf_index, &replica.visible.records);
        // A clean stop leaves nothing to scan.
        replica.checkpoint();
        replica.sync(usize::MAX);
        assert_eq!(replica.crash(), 0);
        assert_matches_store(&replica.tree.leaf_index, &replica.visible.records);
    }
    assert!(crashes == 1000 && dirty > 1000 && rescanned_all > 100, "{crashes} {dirty} {rescanned_all}");
}

#[test]
fn invalid_checkpointed_leaves_are_rescanned_and_removed() {
    let store: ModelStore = (0..500).map(|key| ((scatter(5, key), key), EntryHash(key.into()))).collect();
    let whole = MerkleTree::from_entries(PrefixInterval::WHOLE, scan(&store, PrefixInterval::WHOLE)).unwrap();
    let leaves: Vec<MerkleLeaf> = whole.leaf_index.leaves().collect();
    let half = MerkleLeaf { interval: PrefixInterval::new(1 << 127, 1).unwrap(), digest: Digest::EMPTY };
    let elsewhere = MerkleLeaf {
        interval: PrefixInterval::new(5 << 64, 128).unwrap(),
        digest: Digest { count: 9, sum: 9 },
    };

    let mut overlapping: Vec<MerkleLeaf> = leaves.iter().copied().chain([half, elsewhere]).collect();
    overlapping.sort_by_key(|leaf| leaf.interval);
    let mut with_a_gap = leaves.clone();
    with_a_gap.remove(3);
    for checkpointed in [overlapping, with_a_gap, Vec::new()] {
        let mut tree = MerkleTree::restore(PrefixInterval::WHOLE, checkpointed.iter().copied(), []);
        assert!(tree.checkpoint(0).is_empty(), "what is doubted is not saved");
        while let Some(leaf) = tree.next_dirty_leaf() {
            assert_eq!(tree.refine(leaf, &scan(&store, leaf)), Ok(RefineOutcome::Restored));
        }
        assert_matches_store(&tree.leaf_index, &store);

        let mut disk: BTreeMap<u128, MerkleLeaf> =
            checkpointed.iter().map(|leaf| (leaf.interval.first(), *leaf)).collect();
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            let TreeCheckpoint { leaves, removed, next, .. } = tree.checkpoint(from);
            disk.retain(|first, _| !removed.contains(first));
            disk.extend(leaves.iter().map(|leaf| (leaf.interval.first(), *leaf)));
            cursor = next;
        }
        assert!(disk.values().copied().eq(tree.leaf_index.leaves()), "what is saved is what is there");
    }
}

#[test]
fn no_bookkeeping_without_checkpoints_or_horizon() {
    let mut tree = MerkleTree::new(PrefixInterval::WHOLE);
    let mut store = ModelStore::new();
    let mut write = |tree: &mut MerkleTree, key: u16, new: Option<EntryHash>| {
        let at = (scatter(1, key), key);
        let old = match new {
            Some(new) => store.insert(at, new),
            None => store.remove(&at),
        };
        if let Some(overfull) = tree.apply(at.0, old, new, u64::MAX) {
            assert_eq!(tree.refine(overfull, &scan(&store, overfull)), Ok(RefineOutcome::Exact));
        }
    };
    (0..1000).for_each(|key| write(&mut tree, key, Some(EntryHash(1))));
    (0..1000).for_each(|key| write(&mut tree, key, None));
    assert!(tree.removed.is_empty() && tree.marks.is_empty(), "no leaf was ever saved");
    assert_eq!(tree.recent_keys(), 0, "no cut was ever named");
}

/// A version: its key, timestamp and entry hash.
type TestVersion = (u16, u64, EntryHash);

/// A last-writer-wins replica that applies versions in the order given.
struct LwwReplica {
    tree: MerkleTree,
    store: ModelStore,
    timestamps: BTreeMap<u16, u64>,
}

/// Returns the store key of a key number. Every three keys share a position.
fn at(key: u16) -> (u128, u16) {
    (scatter(9, key / 3), key)
}

impl LwwReplica {
    fn new(horizon: Cutoff) -> Self {
        let mut new = Self {
            tree: MerkleTree::new(PrefixInterval::WHOLE),
            store: ModelStore::new(),
            timestamps: BTreeMap::new(),
        };
        (0..200).for_each(|key| new.apply((key, 0, EntryHash(scatter(4, key)))));
        new.tree.set_horizon(horizon);
        new
    }

    fn apply(&mut self, (key, timestamp_ms, entry_hash): TestVersion) {
        let (position, _) = at(key);
        let current = self.store.get(&at(key)).copied();
        if self.timestamps.get(&key).is_none_or(|newest| *newest < timestamp_ms) {
            self.timestamps.insert(key, timestamp_ms);
            self.store.insert(at(key), entry_hash);
            if let Some(overfull) = self.tree.apply(position, current, Some(entry_hash), timestamp_ms) {
                assert_eq!(
                    self.tree.refine(overfull, &scan(&self.store, overfull)),
                    Ok(RefineOutcome::Exact)
                );
            }
        } else {
            self.tree.record_superseded(position, current, entry_hash, timestamp_ms);
        }
    }
}

/// Returns the store that a replica should show as of `cutoff`: for each key, the newest of `versions` before
/// that time, or else the key's initial record.
fn store_at(cutoff: Cutoff, versions: &[TestVersion]) -> ModelStore {
    let mut latest: BTreeMap<u16, (u64, EntryHash)> =
        (0..200).map(|key| (key, (0, EntryHash(scatter(4, key))))).collect();
    for (key, timestamp_ms, entry_hash) in versions {
        let newest = latest.get_mut(key).unwrap();
        if cutoff.includes(*timestamp_ms) && newest.0 < *timestamp_ms {
            *newest = (*timestamp_ms, *entry_hash);
        }
    }
    latest.into_iter().map(|(key, (_, entry_hash))| (at(key), entry_hash)).collect()
}

fn check_at(replica: &LwwReplica, cutoff: Cutoff, versions: &[TestVersion]) {
    let truth = store_at(cutoff, versions);
    let total: Digest = truth.values().copied().collect();
    assert_eq!(replica.tree.total_at(cutoff), Some(total));
    let snapshot = replica.tree.snapshot_at(cutoff).unwrap();
    assert_eq!(snapshot.leaf_index.total(), total);
    for leaf in snapshot.leaf_index.leaves() {
        let entries = replica.tree.entries_at(cutoff, leaf.interval, scan(&replica.store, leaf.interval));
        let mut sorted = entries.clone();
        sorted.sort_unstable();
        let mut expected = scan(&truth, leaf.interval);
        expected.sort_unstable();
        assert_eq!(sorted, expected);
        assert!(entries.is_sorted_by_key(|entry| entry.position));
        assert_eq!(leaf.digest, entries.iter().map(|entry| entry.entry_hash).collect());
    }
    let recent: BTreeSet<u128> = replica
        .timestamps
        .iter()
        .filter(|(_, timestamp_ms)| !cutoff.includes(**timestamp_ms))
        .map(|(key, _)| at(*key).0)
        .collect();
    for key in 0..200 {
        assert_eq!(replica.tree.is_recent(at(key).0, cutoff), recent.contains(&at(key).0));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn replicas_agree_at_a_cutoff_for_any_arrival_order(
        writes in proptest::collection::vec((0u16..200, 0u64..6 * CUTOFF_PERIOD_MS, any::<u128>()), 0..400),
        order in any::<u128>(),
    ) {
        let start = 1_000 * CUTOFF_PERIOD_MS;
        // Coordinators never give two versions of a key the same timestamp.
        let mut timestamps = BTreeSet::new();
        let versions: Vec<TestVersion> = writes
            .into_iter()
            .filter(|(key, after, _)| timestamps.insert((*key, *after)))
            .map(|(key, after, entry_hash)| (key, start + after, EntryHash(entry_hash)))
            .collect();
        let horizon = Cutoff::at(start, 0);
        let mut shuffled = versions.clone();
        shuffled.sort_by_key(|(key, timestamp_ms, _)| scatter(order ^ u128::from(*timestamp_ms), *key));
        let mut one = LwwReplica::new(horizon);
        let mut other = LwwReplica::new(horizon);
        versions.iter().for_each(|version| one.apply(*version));
        shuffled.iter().for_each(|version| other.apply(*version));

        for replica in [&mut one, &mut other] {
            for pruned in 0..7 {
                for later in pruned..8 {
                    check_at(replica, Cutoff::at(start + later * CUTOFF_PERIOD_MS, 0), &versions);
                }
                prop_assert!(pruned == 0 || replica.tree.snapshot_at(horizon).is_none(), "what is settled is forgotten");
                replica.tree.set_horizon(Cutoff::at(start + (pruned + 1) * CUTOFF_PERIOD_MS, 0));
            }
            prop_assert_eq!(replica.tree.recent_keys(), 0);
        }
    }
}

proptest! {
    /// After each write, `included_after_ms` must return the highest timestamp of any write to that key,
    /// rounded down to a multiple of `CUTOFF_PERIOD_MS`. It must return 0 if that timestamp is before
    /// `horizon`, because the tree does not record such old writes.
    #[test]
    fn write_is_included_after_its_keys_highest_timestamp(
        writes in proptest::collection::vec((0u16..60, 0..3 * CUTOFF_PERIOD_MS), 0..200),
    ) {
        let horizon = 50 * CUTOFF_PERIOD_MS;
        let mut tree = MerkleTree::new(PrefixInterval::WHOLE);
        let mut keys = BTreeMap::new();
        tree.set_horizon(Cutoff::at(horizon, 0));
        for (number, (key, after)) in (0..).zip(writes) {
            // Each write is 100 ms after the previous one, and `after` adds a clock skew of up to three
            // periods. Time starts one period before `horizon`, so some of the first timestamps precede it.
            let timestamp_ms = horizon - CUTOFF_PERIOD_MS + 100 * number + after;
            let (position, _) = at(key);
            let new = Some(EntryHash(number.into()));
            let (current, latest) = keys.entry(key).or_insert((None, 0));
            assert_eq!(tree.apply(position, std::mem::replace(current, new), new, timestamp_ms), None);
            *latest = timestamp_ms.max(*latest);
            let expected = if *latest < horizon { 0 } else { *latest - *latest % CUTOFF_PERIOD_MS };
            prop_assert_eq!(tree.included_after_ms(position, new), expected);
        }
    }
}

#[test]
fn deletes_and_inserts_are_rewound_to_the_cutoff() {
    let start = 50 * CUTOFF_PERIOD_MS;
    let old = Cutoff::at(start, 0);
    let now = Cutoff::at(start + 3 * CUTOFF_PERIOD_MS, 0);
    let first = EntryHash(7);
    let second = EntryHash(8);
    let mut tree =
        MerkleTree::from_entries(PrefixInterval::WHOLE, [TreeEntry { position: 5, entry_hash: first }])
            .unwrap();
    tree.set_horizon(old);
    assert_eq!(tree.apply(5, Some(first), None, start), None);
    assert_eq!(tree.apply(6, None, Some(second), start), None);
    let at = |tree: &MerkleTree, cutoff, entries: &[u128]| {
        let entries = entries
            .iter()
            .map(|position| TreeEntry { position: *position, entry_hash: EntryHash(position + 2) });
        tree.entries_at(cutoff, PrefixInterval::WHOLE, entries.collect())
            .iter()
            .map(|it| it.position)
            .collect::<Vec<_>>()
    };
    assert_eq!(at(&tree, old, &[6]), [5]);
    assert_eq!(at(&tree, now, &[6]), [6]);
    assert_eq!(tree.total_at(old), Some([first].into_iter().collect()));
    assert_eq!(tree.total_at(now), Some([second].into_iter().collect()));
    // Reinsert the key at position 5 one millisecond after its deletion, so that no cutoff falls between the
    // two writes.
    assert_eq!(tree.apply(5, None, Some(first), start + 1), None);
    assert_eq!(tree.total_at(old), Some([first].into_iter().collect()));
    assert_eq!(tree.total_at(now), Some([first, second].into_iter().collect()));
}

#[test]
fn horizon_moves_back_when_a_fast_clock_is_corrected() {
    let now = 50 * CUTOFF_PERIOD_MS;
    let ahead = 90 * CUTOFF_PERIOD_MS;
    let mut tree = MerkleTree::new(PrefixInterval::WHOLE);
    tree.set_horizon(Cutoff::at(ahead, 0));
    assert_eq!(tree.apply(1, None, Some(EntryHash(1)), now), None);
    assert_eq!(tree.total_at(Cutoff::at(now, 0)), None);
    tree.set_horizon(Cutoff::at(now, 0));
    assert_eq!(tree.apply(2, None, Some(EntryHash(2)), now), None);
    assert_eq!(
        tree.total_at(Cutoff::at(now, 0)),
        Some([EntryHash(1)].into_iter().collect()),
        "the first counts at once"
    );
}

#[test]
fn hot_key_retains_one_version_per_cutoff_period() {
    let start = 50 * CUTOFF_PERIOD_MS;
    let mut tree = MerkleTree::new(PrefixInterval::WHOLE);
    tree.set_horizon(Cutoff::at(start, 0));
    let mut current = None;
    for write in 0..10_000_u64 {
        let new = Some(EntryHash(u128::from(write) + 1));
        assert_eq!(tree.apply(1, current, new, start + write * 1_000), None);
        current = new;
    }
    let kept = tree.recent.versions();
    assert!(tree.recent_keys() == 1 && kept <= super::recent::VERSIONS_MAX, "{kept}");
    let last = Cutoff::at(start + 10_000 * 1_000, 0);
    assert_eq!(tree.total_at(last.previous()), Some([EntryHash(9_995)].into_iter().collect()));
}

#[test]
fn history_size_follows_writes_late_versions_and_expiry() {
    let mut tree = MerkleTree::new(PrefixInterval::WHOLE);
    tree.set_horizon(Cutoff::at(10_000, 0));
    assert_eq!(tree.apply(1, None, Some(EntryHash(1)), 10_000), None);
    assert_eq!(tree.history_bytes(), MerkleTree::HISTORY_BYTES_PER_WRITE);
    assert_eq!(tree.apply(1, Some(EntryHash(1)), Some(EntryHash(3)), 20_000), None);
    tree.record_superseded(1, Some(EntryHash(3)), EntryHash(2), 15_000);
    assert_eq!(tree.recent.versions(), 2);
    assert!(tree.history_bytes() > MerkleTree::HISTORY_BYTES_PER_WRITE);
    tree.set_horizon(Cutoff::at(15_000, 0));
    assert_eq!(tree.recent.versions(), 1);
    tree.set_horizon(Cutoff::at(25_000, 0));
    assert_eq!(tree.history_bytes(), 0);
}
