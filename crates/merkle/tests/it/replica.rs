//! An in-memory replica for tests.

use std::collections::{BTreeMap, BTreeSet};

use chinwag_merkle::{EntryHash, LeafIndex, PrefixInterval, TreeEntry, TreeSnapshot};

use crate::pair::{ExchangeSource, entry_hash_of};

/// An in-memory store, ordered by position and key, and its leaf index.
#[derive(Clone)]
pub(crate) struct MemoryReplica {
    pub(crate) store: BTreeMap<(u128, u64), EntryHash>,
    pub(crate) leaf_index: LeafIndex,
}

impl MemoryReplica {
    pub(crate) fn new(interval: PrefixInterval) -> Self {
        Self { store: BTreeMap::new(), leaf_index: LeafIndex::new(interval) }
    }

    /// Builds a replica from records in one bulk load.
    pub(crate) fn load(
        interval: PrefixInterval,
        records: impl IntoIterator<Item = (u128, u64, u64)>,
    ) -> Self {
        let mut replica = Self::new(interval);
        for (position, key, record) in records {
            replica.store.insert((position, key), entry_hash_of(key, record));
        }
        replica.leaf_index =
            LeafIndex::from_entries(interval, replica.scan(interval)).expect("a store is in order");
        replica
    }

    pub(crate) fn scan(&self, interval: PrefixInterval) -> Vec<TreeEntry> {
        let range = (interval.first(), 0)..=(interval.last(), u64::MAX);
        self.store
            .range(range)
            .map(|((position, _), entry_hash)| TreeEntry { position: *position, entry_hash: *entry_hash })
            .collect()
    }

    /// Returns the positions at which the two replicas differ.
    pub(crate) fn differing(&self, other: &Self) -> BTreeSet<u128> {
        let only = |a: &Self, b: &Self| {
            let differs = |at: &(&(u128, u64), &EntryHash)| b.store.get(at.0) != Some(at.1);
            a.store.iter().filter(differs).map(|((position, _), _)| *position).collect::<BTreeSet<u128>>()
        };
        &only(self, other) | &only(other, self)
    }
}

impl ExchangeSource for MemoryReplica {
    fn snapshot(&self) -> TreeSnapshot {
        TreeSnapshot::without_cutoff(self.leaf_index.clone())
    }

    fn scan(&self, interval: PrefixInterval) -> Vec<TreeEntry> {
        Self::scan(self, interval)
    }
}
