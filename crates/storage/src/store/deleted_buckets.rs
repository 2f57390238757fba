//! The removal of the records of deleted buckets.
//!
//! The replica clocks keep the dots of the removed versions, so those versions count as superseded. A version
//! of a deleted bucket that arrives later is added to the clock and discarded. Replicas therefore converge
//! whichever of them finishes first, and the other buckets of their replica groups are not affected.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::replica::{LoadedState, StoreState};
use super::scan::{PAGE, entry_hash_of, read_state};
use super::{Store, WriteError};
use crate::engine::{ColumnFamily, Commit, ReadError, ScanLimit, WriteBatch};
use crate::format;
use crate::key::{BucketId, RegisterKey};

/// The records that one step removes.
const STEP: ScanLimit = ScanLimit { records: 64, ..PAGE };

/// The progress of removing the records of a deleted bucket. Hints are not included: hinted handoff discards
/// them.
#[derive(Debug)]
pub struct BucketPurge {
    /// The key ranges that may still have records: a column family, the first key, and the end (exclusive).
    ranges: Vec<(ColumnFamily, Bytes, Option<Bytes>)>,
    removed: u64,
}

impl Store {
    /// Sets the buckets that were deleted. The store then discards their versions instead of merging them. The
    /// set is not persisted.
    pub fn set_deleted_buckets(&self, buckets: BTreeSet<BucketId>) {
        let mut inner = self.lock();
        buckets.iter().for_each(|&bucket| inner.change_logs.close(bucket));
        inner.deleted_buckets = buckets;
    }

    /// Starts to remove the records of a [deleted](Self::set_deleted_buckets) bucket. Registers are searched
    /// only if `has_registers` is true.
    #[must_use]
    pub fn purge_bucket(&self, bucket: BucketId, has_registers: bool) -> BucketPurge {
        let with_prefix = |family, prefix: Bytes| (family, prefix.clone(), format::after_prefix(&prefix));
        // The ranges are taken from the end. The index precedes the keys, whose removal would fill it with
        // deletion markers that the scan would have to skip.
        let mut ranges = vec![
            (
                ColumnFamily::Keys,
                format::position_bound(bucket, 0),
                format::after_position(bucket, u128::MAX),
            ),
            with_prefix(ColumnFamily::Index, format::index_key(bucket, b"")),
            with_prefix(ColumnFamily::ChangeLog, format::archive_key(bucket, b"")),
            with_prefix(ColumnFamily::ChangeLog, format::index_key(bucket, b"")),
        ];
        let inner = self.lock();
        let layout = inner.forest.layout();
        for group in layout.groups().filter(|group| has_registers && group.class == layout.class_of(bucket)) {
            let families = [ColumnFamily::Registers, ColumnFamily::RegisterTombstones];
            ranges.extend(families.map(|family| with_prefix(family, RegisterKey::of(group, bucket, b"").0)));
        }
        BucketPurge { ranges, removed: 0 }
    }
}

impl BucketPurge {
    /// Removes up to 64 records or about 256 KiB, even if the disk is full. Returns `None` if no record is left.
    ///
    /// # Errors
    /// See [`WriteError`]. The step can be repeated.
    pub fn step(&mut self, store: &Store) -> Result<Option<Commit>, WriteError> {
        let Some((family, from, to)) = self.ranges.last_mut() else { return Ok(None) };
        store.admit_from_reserve()?;
        let mut inner = store.lock();
        let page = store.engine.scan_page(*family, from, to.as_deref(), STEP)?;
        for (raw_key, record) in &page.records {
            inner.remove_record(*family, raw_key, record)?;
            self.removed += 1;
        }
        match page.next {
            Some(next) => *from = next,
            None => drop(self.ranges.pop()),
        }
        Ok(Some(store.barrier()))
    }

    /// The number of records that were removed so far.
    #[must_use]
    pub const fn removed(&self) -> u64 {
        self.removed
    }
}

impl StoreState {
    /// Removes a record. A key state is also removed from the key cache and its Merkle tree.
    fn remove_record(
        &mut self,
        family: ColumnFamily,
        raw_key: &Bytes,
        record: &Bytes,
    ) -> Result<(), ReadError> {
        let mut batch = WriteBatch::default();
        if family == ColumnFamily::Keys
            && let Some(key) = format::parse_state_key(raw_key)
        {
            let old = match read_state(raw_key, record) {
                Ok((_, state)) => {
                    LoadedState::stored(state.into(), entry_hash_of(self.forest.tree_key(), raw_key, record))
                }
                Err(_reported_by_the_load) => self.load(&key)?,
            };
            drop(self.write(&key, &old, None, batch));
        } else {
            batch.remove(family, raw_key);
            drop(self.engine.commit(batch));
        }
        Ok(())
    }
}
