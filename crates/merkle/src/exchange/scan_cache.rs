//! The scan cache: the local snapshot of the leaf index during an exchange, and the contents of each scanned
//! leaf. It records which leaves still need a scan, so that each is scanned once.
//!
//! A *cell* is an interval of positions that the exchange compares. It may span several leaves, or lie inside
//! one.

use std::collections::BTreeMap;

use crate::digest::Digest;
use crate::entries::{InvalidScanError, MerkleLeaf, TreeEntry, ValidatedEntries};
use crate::interval::PrefixInterval;
use crate::leaf_index::LeafIndex;

/// An *item*: the digest of all keys at one position, which is almost always a single key.
///
/// An exchange compares a small interval by sending one hash per item, not one per key. The reason is that a
/// client can create any number of keys at one position, and splitting the interval cannot separate them.
/// With one hash per key, such a client could make a message arbitrarily long.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PositionDigest {
    pub(super) position: u128,
    pub(super) digest: Digest,
}

pub(super) struct ScanCache {
    leaf_index: LeafIndex,
    /// The contents of each leaf scanned so far, as one digest per position. The map's key is the leaf's
    /// first position.
    scanned: BTreeMap<u128, Vec<PositionDigest>>,
    /// The leaves that need a scan that has not been requested yet, by first position.
    missing: BTreeMap<u128, PrefixInterval>,
    /// The leaves whose scans were requested but have not completed, by first position.
    outstanding: BTreeMap<u128, PrefixInterval>,
    keys_scanned: u64,
}

impl ScanCache {
    pub(super) const fn new(leaf_index: LeafIndex) -> Self {
        Self {
            leaf_index,
            scanned: BTreeMap::new(),
            missing: BTreeMap::new(),
            outstanding: BTreeMap::new(),
            keys_scanned: 0,
        }
    }

    /// Stores the result of a scan. Returns `None` if the scan was not requested.
    pub(super) fn record_scan(
        &mut self,
        interval: PrefixInterval,
        entries: &[TreeEntry],
    ) -> Option<Result<(), InvalidScanError>> {
        if self.outstanding.get(&interval.first()) != Some(&interval) {
            return None;
        }
        Some(group_by_position(interval, entries).map(|items| {
            self.outstanding.remove(&interval.first());
            self.keys_scanned += entries.len() as u64;
            self.scanned.insert(interval.first(), items);
        }))
    }

    /// Returns the next leaves to scan, keeping at most `outstanding_max` scans outstanding.
    pub(super) fn request_scans(&mut self, outstanding_max: usize) -> Vec<PrefixInterval> {
        let mut requested = Vec::new();
        while self.outstanding.len() < outstanding_max
            && let Some((first, interval)) = self.missing.pop_first()
        {
            self.outstanding.insert(first, interval);
            requested.push(interval);
        }
        requested
    }

    /// Returns the digest of the keys in the interval `cell`, or `None` if a scan is needed. A scan is needed
    /// only for a cell that is smaller than the leaf that contains it.
    pub(super) fn digest_of(&mut self, cell: PrefixInterval) -> Option<Digest> {
        if let Some(digest) = self.leaf_index.digest_of(cell) {
            return Some(digest);
        }
        let leaf = self.leaf_index.leaf_at(cell.first())?;
        Some(self.items_of_leaf(&leaf, cell)?.iter().map(|item| item.digest).sum())
    }

    /// Returns one digest for each position in the interval `cell` that has keys. If some of the interval's
    /// leaves have not been scanned, records that they need a scan and returns `None`.
    pub(super) fn items_of(&mut self, cell: PrefixInterval) -> Option<Vec<PositionDigest>> {
        let mut items = Vec::new();
        let mut complete = true;
        for leaf in self.leaves_of(cell) {
            match self.items_of_leaf(&leaf, cell) {
                Some(more) => items.extend_from_slice(more),
                None => complete = false,
            }
        }
        complete.then_some(items)
    }

    /// Returns one digest for each position that has keys and lies in both `leaf` and the interval `cell`. If
    /// the leaf has not been scanned, records that it needs a scan and returns `None`.
    pub(super) fn items_of_leaf(
        &mut self,
        leaf: &MerkleLeaf,
        cell: PrefixInterval,
    ) -> Option<&[PositionDigest]> {
        let first = leaf.interval.first();
        if leaf.digest.is_empty() {
            return Some(&[]);
        }
        if leaf.interval.is_point() {
            // A leaf that covers a single position needs no scan, because its digest is already the digest of
            // that position.
            self.scanned
                .entry(first)
                .or_insert_with(|| vec![PositionDigest { position: first, digest: leaf.digest }]);
        } else if !self.scanned.contains_key(&first) {
            self.missing.insert(first, leaf.interval);
        }
        let items = self.scanned.get(&first)?;
        let from = items.partition_point(|item| item.position < cell.first());
        let to = items.partition_point(|item| item.position <= cell.last());
        Some(&items[from..to])
    }

    pub(super) const fn leaf_index(&self) -> &LeafIndex {
        &self.leaf_index
    }

    /// Returns the non-empty leaves that overlap the interval `cell`.
    pub(super) fn leaves_of(&self, cell: PrefixInterval) -> Vec<MerkleLeaf> {
        self.leaf_index.leaves_overlapping(cell).filter(|leaf| !leaf.digest.is_empty()).collect()
    }

    /// Returns true if any scan is needed or outstanding.
    pub(super) fn is_waiting(&self) -> bool {
        !self.missing.is_empty() || !self.outstanding.is_empty()
    }

    /// Returns the numbers of leaves and of keys scanned so far.
    pub(super) fn scanned(&self) -> (u64, u64) {
        let leaves = self.scanned.len();
        (leaves as u64, self.keys_scanned)
    }
}

/// Validates the entries of a scan, and combines the entries at each position into one digest.
fn group_by_position(
    interval: PrefixInterval,
    entries: &[TreeEntry],
) -> Result<Vec<PositionDigest>, InvalidScanError> {
    let mut items: Vec<PositionDigest> = Vec::with_capacity(entries.len());
    for entry in ValidatedEntries::new(interval, entries.iter().copied()) {
        let TreeEntry { position, entry_hash } = entry?;
        match items.last_mut() {
            Some(last) if last.position == position => last.digest.add(entry_hash),
            Some(_) | None => {
                items.push(PositionDigest { position, digest: [entry_hash].into_iter().collect() })
            }
        }
    }
    Ok(items)
}
