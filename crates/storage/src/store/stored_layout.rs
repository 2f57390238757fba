//! Owns what the records of a directory bind it to. Refuses to bind a directory to what was merely noted in it: that
//! happens at every start, also at one that its cluster refuses.

use std::collections::BTreeSet;

use super::Store;
use crate::engine::{ColumnFamily, Engine, ReadError};
use crate::format;
use crate::key::BucketId;
use bytes::Bytes;

/// What a directory can no longer be started without, because records were made for it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredLayout {
    /// Whether there is any record at all: of a key, a hint or a clock. They were made for the cluster's partitioner, its
    /// partitions and its N.
    pub has_records: bool,
    /// The buckets of which there are keys or hints. They were made for the buckets' kinds and Ns.
    pub buckets_in_use: BTreeSet<BucketId>,
}

impl Store {
    /// What the records that are here bind this directory to.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn stored_layout(&self) -> Result<StoredLayout, ReadError> {
        StoredLayout::of(&*self.engine)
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

/// The buckets that hold a key, found by leaping from one to the next.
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

/// The buckets of the hints, found likewise for each target.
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
