//! The cluster and bucket settings that a data directory's records depend on.
//!
//! Metadata alone fixes no settings, because it is written at every start, even at one that the cluster
//! rejects.

use std::collections::BTreeSet;

use super::Store;
use super::replica::StoreState;
use super::scan::PAGE;
use crate::engine::{ColumnFamily, Engine, ReadError, ScanLimit};
use crate::format;
use crate::key::BucketId;
use bytes::Bytes;
use chinwag_merkle::ReplicaGroup;

/// The settings that can no longer change, because a data directory has records that were written under them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredLayout {
    /// True if any record other than metadata exists. Such records depend on the cluster's partitioner,
    /// partition count and replication factor.
    pub has_records: bool,
    /// The buckets that have keys or hints. Those records depend on each bucket's kind and replication
    /// factor.
    pub buckets_in_use: BTreeSet<BucketId>,
}

impl Store {
    /// Returns the settings that the stored records depend on.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn stored_layout(&self) -> Result<StoredLayout, ReadError> {
        StoredLayout::of(&*self.engine)
    }

    /// Returns the first partition after `previous`, or the very first one, in which `bucket` may have a key.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn next_occupied_partition(
        &self,
        bucket: BucketId,
        previous: Option<u16>,
    ) -> Result<Option<u16>, ReadError> {
        let inner = self.lock();
        let layout = inner.forest.layout();
        let Some(first) = previous.map_or(Some(0), |previous| previous.checked_add(1)) else {
            return Ok(None);
        };
        let group = ReplicaGroup { partition: first, class: layout.class_of(bucket) };
        let Some(interval) = layout.interval_of(group) else { return Ok(None) };
        let from = format::position_bound(bucket, interval.first());
        let to = format::after_position(bucket, u128::MAX);
        let page = self.engine.scan_page(
            ColumnFamily::Keys,
            &from,
            to.as_deref(),
            ScanLimit { records: 1, ..PAGE },
        )?;
        // The page may end among deleted records.
        let found = page.records.first().map(|(raw_key, _)| raw_key).or(page.next.as_ref());
        Ok(found.map(|raw_key| {
            format::parse_state_key(raw_key).map_or(first, |key| layout.group_of(&key).partition)
        }))
    }
}

impl StoreState {
    /// Returns true if `bucket` has a key or a hint. Unlike [`Store::stored_layout`], this method reads no other bucket.
    pub(super) fn has_records_of(&self, bucket: BucketId) -> Result<bool, ReadError> {
        let hints = self.backlogs.targets().map(|target| (ColumnFamily::Hints, format::hint_prefix(target)));
        for (family, target) in hints.chain([(ColumnFamily::Keys, Bytes::new())]) {
            let prefix = [&target[..], &bucket.0.to_be_bytes()].concat();
            if !self.engine.scan(family, &prefix, format::after_prefix(&prefix).as_deref(), 1)?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl StoredLayout {
    pub(super) fn of(engine: &dyn Engine) -> Result<Self, ReadError> {
        let mut has_records = false;
        for family in ColumnFamily::ALL.into_iter().filter(|family| *family != ColumnFamily::Meta) {
            has_records |= !engine.scan(family, b"", None, 1)?.is_empty();
        }
        let mut buckets_in_use: BTreeSet<_> = buckets_of_keys(engine)?.into_iter().collect();
        buckets_in_use.extend(buckets_of_hints(engine)?);
        Ok(Self { has_records, buckets_in_use })
    }
}

/// The buckets that have a key, found by seeking from each bucket to the next.
pub(super) fn buckets_of_keys(engine: &dyn Engine) -> Result<Vec<BucketId>, ReadError> {
    let mut buckets = Vec::new();
    let mut from = Some(Bytes::new());
    while let Some(start) = from {
        let page = engine.scan(ColumnFamily::Keys, &start, None, 1)?;
        let bucket =
            page.first().and_then(|(raw_key, _)| format::parse_state_key(raw_key)).map(|key| key.bucket);
        buckets.extend(bucket);
        from = bucket.and_then(|bucket| format::after_position(bucket, u128::MAX));
    }
    Ok(buckets)
}

/// The buckets that have a hint, found by seeking from each target and bucket to the next.
fn buckets_of_hints(engine: &dyn Engine) -> Result<Vec<BucketId>, ReadError> {
    let mut buckets = Vec::new();
    let mut from = Some(Bytes::new());
    while let Some(start) = from {
        let page = engine.scan(ColumnFamily::Hints, &start, None, 1)?;
        let hint = page.first().and_then(|(raw_key, _)| format::parse_hint_key(raw_key));
        buckets.extend(hint.as_ref().map(|(_, key)| key.bucket));
        from = hint.and_then(|(target, key)| match format::after_position(key.bucket, u128::MAX) {
            Some(next) => Some(Bytes::from([&format::hint_prefix(target)[..], &next].concat())),
            None => target.checked_add(1).map(format::hint_prefix),
        });
    }
    Ok(buckets)
}
