//! Adds an entry to a bucket's change log when a value expires.
//!
//! An expiry changes what a read returns without any write, and the record is removed only much later. The
//! schedule is kept in memory, and only for buckets that have a change log.

use std::collections::{BTreeMap, BTreeSet};

use super::scan::{PAGE, read_state};
use super::{Store, WriteError};
use crate::engine::{ColumnFamily, ReadError, WriteBatch};
use crate::format;
use crate::key::{BucketId, StoreKey};
use crate::version::KeyState;
use bytes::Bytes;

/// The most records that one call writes.
const RECORDS_PER_CALL: usize = 256;

/// The values whose expiry is not yet in the change log.
#[derive(Debug, Default)]
pub(super) struct ExpirySchedule {
    /// The expiry time of each value in milliseconds since 1970, and its key.
    pending: BTreeSet<(u64, StoreKey)>,
    /// Where the scan of each bucket for stored values continues. `None` once it is complete.
    scans: BTreeMap<BucketId, Option<Bytes>>,
}

impl ExpirySchedule {
    /// Replaces the entries for the state `before` of a key with entries for the state `after`.
    pub(super) fn update(&mut self, key: &StoreKey, before: Option<&KeyState>, after: Option<&KeyState>) {
        for time_ms in expiry_times_ms(before) {
            self.pending.remove(&(time_ms, key.clone()));
        }
        self.pending.extend(expiry_times_ms(after).map(|time_ms| (time_ms, key.clone())));
    }
}

fn expiry_times_ms(state: Option<&KeyState>) -> impl Iterator<Item = u64> {
    state.into_iter().flat_map(KeyState::unfreed_expiry_times_ms)
}

impl Store {
    /// Schedules the expiry of some of the values that `bucket` held before the store was opened, or before
    /// the bucket was first watched. Returns true if the caller should call again. Does nothing for a bucket
    /// that has no change log.
    ///
    /// # Errors
    /// See [`ReadError`]. The next call continues at the same key.
    pub fn schedule_stored_expiries(&self, bucket: BucketId) -> Result<bool, ReadError> {
        let inner = &mut *self.lock();
        if inner.change_logs.head(bucket).is_none() {
            return Ok(false);
        }
        let schedule = &mut inner.expiries;
        let start = || Some(format::position_bound(bucket, 0));
        let Some(from) = schedule.scans.entry(bucket).or_insert_with(start).clone() else { return Ok(false) };
        let to = format::after_position(bucket, u128::MAX);
        let page = self.engine.scan_page(ColumnFamily::Keys, &from, to.as_deref(), PAGE)?;
        for (raw_key, record) in page.records {
            // The schedule must not keep the blocks of its keys in memory.
            let raw_key = Bytes::copy_from_slice(&raw_key);
            // A corrupt record is reported by the scrubber, and scheduled when it is repaired.
            if let Ok((key, state)) = read_state(&raw_key, &record) {
                schedule.update(&key, None, Some(&state));
            }
        }
        let has_more = page.next.is_some();
        schedule.scans.insert(bucket, page.next);
        Ok(has_more)
    }

    /// Adds keys to their change logs of which a value has expired by `time_ms`, in milliseconds since 1970.
    /// Returns true if the caller should call again.
    ///
    /// # Errors
    /// See [`WriteError`]. The expiries stay scheduled.
    pub fn record_expiries(&self, time_ms: u64) -> Result<bool, WriteError> {
        let inner = &mut *self.lock();
        let pending = &mut inner.expiries.pending;
        let due =
            pending.iter().take(RECORDS_PER_CALL).take_while(|(expiry_ms, _)| *expiry_ms <= time_ms).count();
        if due == 0 {
            return Ok(false);
        }
        self.engine.admit()?;
        let expired: Vec<_> = std::iter::from_fn(|| pending.pop_first()).take(due).collect();
        let keys = expired.iter().map(|(_, key)| (key.bucket, &key.key[..]));
        drop(inner.change_logs.commit(WriteBatch::default(), keys));
        Ok(due == RECORDS_PER_CALL)
    }
}
