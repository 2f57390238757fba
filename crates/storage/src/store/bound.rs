//! Owns what the records of a directory bind it to. Refuses to bind a directory to what was merely noted in it: that
//! happens at every start, also at one that its cluster refuses.

use std::collections::BTreeSet;

use super::Store;
use crate::engine::{Engine, ReadError, Table};
use crate::format;
use crate::key::BucketId;
use bytes::Bytes;

/// What a directory can no longer be started without, because records were made for it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Bound {
    /// Whether there is any record at all: of a key, a hint or a clock. They were made for the cluster's partitioner, its
    /// partitions and its N.
    pub to_founding: bool,
    /// The buckets of which there are keys or hints. They were made for the buckets' kinds and Ns.
    pub to_buckets: BTreeSet<BucketId>,
}

impl Store {
    /// What the records that are here bind this directory to.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn bound(&self) -> Result<Bound, ReadError> {
        Bound::of(&*self.engine)
    }
}

impl Bound {
    pub(super) fn of(engine: &dyn Engine) -> Result<Self, ReadError> {
        let mut to_founding = false;
        for table in Table::ALL.into_iter().filter(|it| *it != Table::Meta) {
            to_founding |= !engine.scan(table, b"", None, 1)?.is_empty();
        }
        let mut to_buckets: BTreeSet<_> = buckets_of_keys(engine)?.into_iter().collect();
        to_buckets.extend(buckets_of_hints(engine)?);
        Ok(Self { to_founding, to_buckets })
    }
}

/// The buckets that hold a key, found by leaping from one to the next.
pub(super) fn buckets_of_keys(engine: &dyn Engine) -> Result<Vec<BucketId>, ReadError> {
    let mut buckets = Vec::new();
    let mut from = Some(Bytes::new());
    while let Some(start) = from {
        let page = engine.scan(Table::Keys, &start, None, 1)?;
        let bucket = page.first().and_then(|(place, _)| format::parse_state_key(place)).map(|key| key.bucket);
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
        let page = engine.scan(Table::Hints, &start, None, 1)?;
        let hint = page.first().and_then(|(place, _)| format::parse_hint_key(place));
        buckets.extend(hint.as_ref().map(|(_, key)| key.bucket));
        from = hint.and_then(|(target, key)| match format::after_position(key.bucket, u128::MAX) {
            Some(next) => Some(Bytes::from([&format::hints_of(target)[..], &next].concat())),
            None => target.checked_add(1).map(format::hints_of),
        });
    }
    Ok(buckets)
}
