//! Measures the cost of maintaining a tree: time per write, memory, recovery, and splitting at arbitrary
//! positions.

use std::hint::black_box;

use chinwag_merkle::{Cutoff, EntryHash, LeafIndex, MerkleTree, PrefixInterval, TreeEntry, entry_hash};

use crate::cpu::{nanos_each, seconds};
use crate::data::SortedReplica;
use crate::fixed::FixedFanoutTree;
use crate::pair::{SplitMix, tree_key};

/// The number of timed writes.
const WRITES: usize = 1 << 18;

/// The CPU time per write in nanoseconds, including computing the old and new entry hashes.
pub(crate) struct UpdateTimes {
    pub(crate) fixed: [(u32, f64); 3],
    pub(crate) leaf_index: f64,
    /// The time for a full `MerkleTree`, which also tracks the leaves written since the last checkpoint and
    /// retains each key's previous version.
    pub(crate) tree: f64,
    /// The time to compute the old and new entry hashes, without updating any tree.
    pub(crate) hashes: f64,
}

/// An overwrite of an existing key.
struct Overwrite {
    position: u128,
    old: u64,
    new: u64,
}

impl Overwrite {
    fn entry_hashes(&self) -> (Option<EntryHash>, Option<EntryHash>) {
        let key = self.position.to_be_bytes();
        let hash = |value: u64| Some(entry_hash(&tree_key(), &key, &value.to_le_bytes()));
        (hash(self.old), hash(self.new))
    }
}

/// Applies a write to a tree, given its position and its old and new entry hashes.
type ApplyFn<'a> = Box<dyn FnMut(u128, Option<EntryHash>, Option<EntryHash>) + 'a>;

pub(crate) fn updates(replica: &SortedReplica) -> UpdateTimes {
    let mut random = SplitMix(1);
    let writes: Vec<Overwrite> = (0..WRITES)
        .map(|_| {
            let [key, old, new] = [random.next(), random.next(), random.next()];
            let key = usize::try_from(key % replica.entries.len() as u64)
                .expect("the value is below a usize bound");
            Overwrite { position: replica.entries[key].position, old, new }
        })
        .collect();
    let each = |mut apply: ApplyFn<'_>| {
        nanos_each(&writes, |write| {
            let (old, new) = write.entry_hashes();
            apply(write.position, old, new);
        })
    };
    let fixed = [4, 6, 8].map(|fan_bits| {
        let mut tree = FixedFanoutTree::from_entries(&replica.entries, fan_bits);
        (1 << fan_bits, each(Box::new(move |position, old, new| tree.apply(position, old, new))))
    });
    let mut leaf_index = replica.leaf_index.clone();
    let mut tree = MerkleTree::from_entries(PrefixInterval::WHOLE, replica.entries.iter().copied())
        .expect("the entries are sorted");
    // The simulated time, in tenths of a millisecond.
    let mut now = 1_000_000;
    tree.set_horizon(Cutoff::at(now / 10, 5_000).previous());
    UpdateTimes {
        fixed,
        leaf_index: each(Box::new(move |position, old, new| {
            black_box(leaf_index.apply(position, old, new));
        })),
        tree: each(Box::new(move |position, old, new| {
            // Each write advances the time by 0.1 ms, which simulates ten thousand writes a second.
            now += 1;
            if now % 50_000 == 0 {
                tree.set_horizon(Cutoff::at(now / 10, 5_000).previous());
            }
            black_box(tree.mark(position));
            black_box(tree.apply(position, old, new, now / 10));
        })),
        hashes: each(Box::new(|_, old, new| {
            black_box((old, new));
        })),
    }
}

/// The memory of a tree built key by key, and the number of keys that its leaf splits scanned.
pub(crate) struct GrowthCost {
    pub(crate) bytes: usize,
    pub(crate) keys_read: u64,
}

pub(crate) fn grow(entries: &[TreeEntry]) -> GrowthCost {
    let mut order: Vec<usize> = (0..entries.len()).collect();
    let mut random = SplitMix(2);
    order.sort_by_cached_key(|_| random.next());
    let mut store = std::collections::BTreeMap::new();
    let mut leaf_index = LeafIndex::new(PrefixInterval::WHOLE);
    let mut keys_read = 0;
    for index in order {
        let TreeEntry { position, entry_hash } = entries[index];
        store.insert(position, entry_hash);
        if let Some(leaf) = leaf_index.apply(position, None, Some(entry_hash)) {
            let in_leaf = store.range(leaf.first()..=leaf.last());
            let scan: Vec<TreeEntry> = in_leaf
                .map(|(position, entry_hash)| TreeEntry { position: *position, entry_hash: *entry_hash })
                .collect();
            keys_read += scan.len() as u64;
            let _refined = leaf_index.refine(leaf, &scan).expect("the leaf is there");
        }
    }
    GrowthCost { bytes: leaf_index.bytes(), keys_read }
}

/// CPU seconds to take a snapshot.
pub(crate) fn snapshot_seconds(replica: &SortedReplica) -> f64 {
    nanos_each(&[(); 100], |()| drop(black_box(replica.leaf_index.clone()))) / 1e9
}

/// Returns the CPU time, in seconds, to restore a tree after a crash that makes every leaf need a scan,
/// excluding reads from the store.
pub(crate) fn recovery_seconds(replica: &SortedReplica) -> f64 {
    let (seconds, tree) = seconds(|| {
        let leaves = replica.leaf_index.leaves();
        let mut tree = MerkleTree::restore(PrefixInterval::WHOLE, leaves, [PrefixInterval::WHOLE]);
        while let Some(leaf) = tree.next_dirty_leaf() {
            let _restored = tree.refine(leaf, replica.within(leaf)).expect("the leaf is there");
        }
        tree
    });
    assert_eq!(tree.leaf_index().total(), replica.leaf_index.total(), "nothing was lost");
    seconds
}

/// Splits the leaf index at `tokens` random positions, and joins it again each time. Returns the most leaves
/// that any split had to scan, and the most that any join had to scan.
pub(crate) fn leaves_scanned_at_tokens(replica: &SortedReplica, tokens: u64) -> (u64, u64) {
    let mut split = 0;
    let mut joined = 0;
    let mut random = SplitMix(3);
    for _ in 0..tokens {
        let token = random.position();
        let mut lower = replica.leaf_index.clone();
        let leaf = lower.scan_to_split(token);
        split = split.max(u64::from(leaf.is_some()));
        let scan = leaf.map(|leaf| replica.within(leaf)).unwrap_or_default();
        let upper = lower.split_off(token, scan).expect("the scan is in order");
        joined = joined.max(u64::from(lower.scan_to_join(token, &upper).is_some()));
        let whole = lower.join(token, &upper, &[]).expect("the halves come from one index");
        assert!(whole.leaves().eq(replica.leaf_index.leaves()), "nothing has changed");
    }
    (split, joined)
}
