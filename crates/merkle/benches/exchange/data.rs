//! Benchmark data: pairs of replicas that differ in a given number of keys.

use std::collections::BTreeSet;

use chinwag_merkle::{LeafIndex, PrefixInterval, TreeEntry, TreeSnapshot};

use crate::pair::{ExchangeSource, SplitMix, entry_hash_of};

/// The distribution of key positions, and of the differing keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum KeyLayout {
    /// Positions are hashes, and any key may differ.
    Uniform,
    /// Positions are hashes. The differing keys all lie in one contiguous range, in which half of the keys
    /// differ.
    Clustered,
    /// Positions are the first 16 bytes of keys with long common prefixes, from three tenants of very
    /// different sizes.
    Ascii,
}

/// A replica stored as one sorted list.
pub(crate) struct SortedReplica {
    pub(crate) entries: Vec<TreeEntry>,
    pub(crate) leaf_index: LeafIndex,
}

impl SortedReplica {
    pub(crate) fn new(entries: Vec<TreeEntry>) -> Self {
        let leaf_index = LeafIndex::from_entries(PrefixInterval::WHOLE, entries.iter().copied());
        Self { leaf_index: leaf_index.expect("the entries are in order"), entries }
    }

    /// Returns the entries in an interval.
    pub(crate) fn within(&self, interval: PrefixInterval) -> &[TreeEntry] {
        let from = self.entries.partition_point(|entry| entry.position < interval.first());
        let to = self.entries.partition_point(|entry| entry.position <= interval.last());
        &self.entries[from..to]
    }
}

impl ExchangeSource for SortedReplica {
    fn snapshot(&self) -> TreeSnapshot {
        TreeSnapshot::without_cutoff(self.leaf_index.clone())
    }

    fn scan(&self, interval: PrefixInterval) -> Vec<TreeEntry> {
        self.within(interval).to_vec()
    }
}

/// Two replicas, and for each the positions that are missing or different on the other.
pub(crate) struct ReplicaPair {
    pub(crate) replicas: [SortedReplica; 2],
    pub(crate) only: [BTreeSet<u128>; 2],
    /// The number of differing keys.
    pub(crate) differing: usize,
}

impl ReplicaPair {
    /// Builds two replicas from `base`. Half of the `differing` keys are changed, and a quarter are missing
    /// on each side.
    pub(crate) fn new(base: &[TreeEntry], differing: usize, layout: KeyLayout, seed: u64) -> Self {
        let picked = pick(base.len(), differing, layout, seed);
        let mut sides = [Vec::with_capacity(base.len()), Vec::with_capacity(base.len())];
        let mut only = [BTreeSet::new(), BTreeSet::new()];
        let mut next = picked.iter().enumerate().peekable();
        for (index, entry) in base.iter().enumerate() {
            let differs = next.next_if(|(_, picked)| **picked == index).map(|(number, _)| number % 4);
            for side in 0..2 {
                let changed = TreeEntry { entry_hash: entry_hash_of(u64::MAX, index as u64), ..*entry };
                let stored = match differs {
                    Some(missing) if missing == side => continue,
                    Some(2 | 3) if side == 1 => changed,
                    Some(_) | None => *entry,
                };
                sides[side].push(stored);
                if differs.is_some() {
                    only[side].insert(entry.position);
                }
            }
        }
        Self { replicas: sides.map(SortedReplica::new), only, differing }
    }

    /// Returns the size of the symmetric difference, counting a changed key twice.
    pub(crate) fn differing_entries(&self) -> usize {
        self.only.iter().map(BTreeSet::len).sum()
    }
}

fn pick(keys: usize, differing: usize, layout: KeyLayout, seed: u64) -> BTreeSet<usize> {
    let mut random = SplitMix(seed);
    let mut below = |bound: usize| {
        usize::try_from(random.next() % bound as u64).expect("the value is below a usize bound")
    };
    let (from, among) = match layout {
        KeyLayout::Uniform | KeyLayout::Ascii => (0, keys),
        KeyLayout::Clustered => {
            let among = (2 * differing).min(keys);
            (below(keys - among + 1), among)
        }
    };
    let mut picked = BTreeSet::new();
    while picked.len() < differing {
        picked.insert(from + below(among));
    }
    picked
}

/// Generates `keys` entries in position order. The ASCII layout yields slightly fewer, because duplicates are
/// removed.
pub(crate) fn keys(keys: usize, layout: KeyLayout) -> Vec<TreeEntry> {
    let mut random = SplitMix(keys as u64);
    let mut entries: Vec<TreeEntry> = (0..keys as u64)
        .map(|key| {
            let position = match layout {
                KeyLayout::Uniform | KeyLayout::Clustered => random.position(),
                KeyLayout::Ascii => ascii(&mut random, keys),
            };
            TreeEntry { position, entry_hash: entry_hash_of(key, 0) }
        })
        .collect();
    entries.sort_unstable();
    entries.dedup_by_key(|entry| entry.position);
    entries
}

fn ascii(random: &mut SplitMix, keys: usize) -> u128 {
    let tenant = match random.next() % 100 {
        0..80 => 0,
        80..98 => 1,
        _ => 2,
    };
    let key = format!("usr{tenant}/{:010}.", random.next() % (4 * keys as u64));
    u128::from_be_bytes(key.as_bytes().try_into().expect("the key has 16 bytes"))
}
