//! A scan of the Merkle entries in a range of ring positions, in steps of bounded size.
//!
//! A leaf of 64 keys may hold 64 MiB, so writes must continue between the steps. Each write updates the scans that
//! cover its key. A finished scan therefore describes the store at its last step, however often its keys are written.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use chinwag_merkle::{Cutoff, EntryHash, PrefixInterval, ReplicaGroup, TreeEntry};
use parking_lot::Mutex;

use super::Store;
use super::replica::StoreState;
use super::scan::{PAGE, entry_hash_of, read_state};
use crate::engine::{ColumnFamily, RawKey, ReadError, RecordPage, ScanLimit, WriteBatch};
use crate::format;
use crate::key::StoreKey;

/// The most buckets in which one step seeks.
const STEP_BUCKETS: usize = 16;

/// A scan in progress. Dropping it cancels the scan.
#[derive(Debug)]
pub(super) struct LeafScan {
    pub(super) range: Arc<ScannedRange>,
    /// The raw key at which the scan continues.
    from: Bytes,
    /// The group's count of losses at the start. A loss restarts the scan.
    loss_count: u64,
    /// The length of the records that were read.
    pub(super) bytes: u64,
}

#[derive(Debug)]
pub(super) struct ScannedRange {
    pub(super) group: ReplicaGroup,
    pub(super) positions: RangeInclusive<u128>,
    /// The entries that were read or written so far, by raw key.
    entries: Mutex<BTreeMap<RawKey, TreeEntry>>,
}

impl LeafScan {
    /// The number of entries that were found so far.
    pub(super) fn len(&self) -> usize {
        self.range.entries.lock().len()
    }
}

/// The scans that writes must update.
#[derive(Debug, Default)]
pub(super) struct OpenScans(Vec<Weak<ScannedRange>>);

impl OpenScans {
    /// Records a key's new entry hash, or with `None` that its record was removed.
    pub(super) fn record_write(&self, group: ReplicaGroup, key: &StoreKey, entry_hash: Option<EntryHash>) {
        for range in self.0.iter().filter_map(Weak::upgrade) {
            if range.group == group && range.positions.contains(&key.position) {
                let raw_key = format::state_key_inline(key);
                match entry_hash {
                    Some(entry_hash) => {
                        range.entries.lock().insert(raw_key, TreeEntry { position: key.position, entry_hash })
                    }
                    None => range.entries.lock().remove(&raw_key),
                };
            }
        }
    }
}

/// A scan of Merkle entries for an anti-entropy exchange; see [`Store::scan_entries`].
#[derive(Debug)]
pub struct EntryScan {
    scan: LeafScan,
    interval: PrefixInterval,
    cutoff: Cutoff,
}

impl Store {
    /// Starts a scan of the Merkle entries that a replica group has in `interval` as of a cutoff.
    #[must_use]
    pub fn scan_entries(&self, group: ReplicaGroup, interval: PrefixInterval, cutoff: Cutoff) -> EntryScan {
        EntryScan {
            scan: self.lock().begin_scan(group, interval.first()..=interval.last()),
            interval,
            cutoff,
        }
    }
}

impl EntryScan {
    /// Reads about 256 KiB of records. The last step returns the entries, in order of position. Corrupt records are
    /// reported and skipped.
    ///
    /// # Errors
    /// See [`ReadError`]. The step can be repeated.
    pub fn step(&mut self, store: &Store) -> Result<Option<Vec<TreeEntry>>, ReadError> {
        let mut inner = store.lock();
        let Some(entries) = inner.step_scan(&mut self.scan)? else { return Ok(None) };
        let at_cutoff = inner
            .forest
            .with_tree(self.scan.range.group, |tree| tree.entries_at(self.cutoff, self.interval, entries));
        Ok(Some(at_cutoff.unwrap_or_default()))
    }
}

impl StoreState {
    pub(super) fn begin_scan(&mut self, group: ReplicaGroup, positions: RangeInclusive<u128>) -> LeafScan {
        let range = Arc::new(ScannedRange { group, positions, entries: Mutex::default() });
        self.open_scans.0.retain(|range| range.strong_count() > 0);
        self.open_scans.0.push(Arc::downgrade(&range));
        LeafScan { range, from: Bytes::new(), loss_count: self.loss_count(group), bytes: 0 }
    }

    /// Reads one page. The last step returns the entries of all intact records, in order of position.
    pub(super) fn step_scan(&mut self, scan: &mut LeafScan) -> Result<Option<Vec<TreeEntry>>, ReadError> {
        let group = scan.range.group;
        if std::mem::replace(&mut scan.loss_count, self.loss_count(group)) != scan.loss_count {
            scan.range.entries.lock().clear();
            scan.from.clear();
        }
        let range_of = |bucket| {
            let from = format::position_bound(bucket, *scan.range.positions.start()).max(scan.from.clone());
            let to = format::after_position(bucket, *scan.range.positions.end());
            to.as_ref().is_none_or(|to| from < to).then_some((from, to))
        };
        let mut limit = PAGE;
        for (index, (from, to)) in
            Vec::from_iter(self.forest.buckets_of(group).filter_map(range_of)).into_iter().enumerate()
        {
            scan.from = from;
            if index == STEP_BUCKETS {
                return Ok(None);
            }
            let page = self.engine.scan_page(ColumnFamily::Keys, &scan.from, to.as_deref(), limit)?;
            scan.bytes += page.bytes() as u64;
            limit = ScanLimit {
                records: limit.records - page.records.len(),
                bytes: limit.bytes.saturating_sub(page.bytes()),
            };
            if !self.add_to_scan(&scan.range, &page.records) {
                return Ok(None);
            }
            if let Some(next) = page.next {
                scan.from = Bytes::copy_from_slice(&next);
                return Ok(None);
            }
        }
        let mut entries = Vec::from_iter(scan.range.entries.lock().values().copied());
        entries.sort_unstable();
        Ok(Some(entries))
    }

    /// Adds `records` to the entries of a scan, and their versions to the replica clock, which may lack them after a
    /// crash or a loss. Returns false after reporting a corrupt record, which may have changed the records.
    fn add_to_scan(&mut self, range: &ScannedRange, records: &RecordPage) -> bool {
        let mut stored_dots = Vec::new();
        for (raw_key, record) in records {
            match read_state(raw_key, record) {
                Ok((key, state)) => {
                    let entry_hash = entry_hash_of(self.forest.tree_key(), raw_key, record);
                    range.entries.lock().insert(
                        RawKey::from(raw_key.as_ref()),
                        TreeEntry { position: key.position, entry_hash },
                    );
                    stored_dots.extend(state.siblings().iter().map(|sibling| sibling.dot));
                }
                Err(_) if self.is_known_corrupt(raw_key) => {}
                Err(error) => {
                    self.report_corrupt(ColumnFamily::Keys, raw_key, &error);
                    return false;
                }
            }
        }
        let mut batch = WriteBatch::default();
        self.recover_dots(&mut batch, range.group, stored_dots);
        if batch.changes().next().is_some() {
            drop(self.engine.commit(batch));
        }
        true
    }
}
