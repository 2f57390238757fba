//! The engine's report of data that was lost to disk corruption.
//!
//! The engine knows key ranges, not their meaning. The store decides what a loss means for replica clocks,
//! Merkle trees, votes and indexes. The engine keeps each report in a file until the store has made those
//! decisions durable.

use super::ColumnFamily;
use crate::format;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The corruption that an engine has found, and the key ranges that are lost with it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossReport {
    /// One sentence for each corruption that was found, including corruption that the engine repaired without
    /// loss.
    pub corruptions: Vec<String>,
    /// The key ranges in which a record may be missing, or may have reverted to an older value.
    pub ranges: Vec<LostRange>,
    /// True if the write-ahead log is incomplete after the last sync that is on record. The cause is either a
    /// power loss, which drops only unacknowledged writes, or corruption, which may drop acknowledged ones.
    pub is_tail_uncertain: bool,
    /// True if any key may have reverted to an older state, and the replica clocks were rolled back to a
    /// state from before the first lost write. Unlike after the loss of a range, the clocks are still valid.
    pub are_keys_rolled_back: bool,
}

impl LossReport {
    /// True if the report has no findings.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// True if records of the column family `family` may be lost.
    #[must_use]
    pub fn affects(&self, family: ColumnFamily) -> bool {
        self.ranges_of(family).next().is_some()
    }

    /// The lost ranges of one column family.
    pub(crate) fn ranges_of(&self, family: ColumnFamily) -> impl Iterator<Item = &KeyRange> {
        self.ranges.iter().filter(move |range| range.family == family).map(|range| &range.keys)
    }

    pub(super) fn append(&mut self, other: Self) {
        self.corruptions.extend(other.corruptions);
        self.ranges.extend(other.ranges);
        self.is_tail_uncertain |= other.is_tail_uncertain;
        self.are_keys_rolled_back |= other.are_keys_rolled_back;
    }

    /// Logs a corruption and adds it to the report.
    pub(super) fn report(&mut self, corruption: String) {
        tracing::error!("found corrupt data on disk: {corruption}");
        self.corruptions.push(corruption);
    }

    /// Adds all keys of `family` to the lost ranges.
    pub(super) fn lose_family(&mut self, family: ColumnFamily) {
        self.ranges.push(LostRange { family, keys: KeyRange::ALL });
    }
}

/// The keys of one column family whose records may be lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostRange {
    /// The column family.
    pub family: ColumnFamily,
    /// The affected keys.
    pub keys: KeyRange,
}

/// A half-open range of keys, in byte order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    /// The lowest key in the range.
    pub from: Bytes,
    /// The lowest key above the range. `None` if the range has no upper bound.
    pub to: Option<Bytes>,
}

impl KeyRange {
    pub(crate) const ALL: Self = Self { from: Bytes::new(), to: None };

    pub(crate) fn new(from: &[u8], to: Option<&[u8]>) -> Self {
        Self { from: Bytes::copy_from_slice(from), to: to.map(Bytes::copy_from_slice) }
    }

    /// The range that contains only `key`.
    pub(crate) fn single(key: &[u8]) -> Self {
        Self { from: Bytes::copy_from_slice(key), to: Some(format::successor(key)) }
    }

    /// The range of all keys that begin with `prefix`.
    pub(crate) fn prefixed(prefix: &[u8]) -> Self {
        Self { from: Bytes::copy_from_slice(prefix), to: format::after_prefix(prefix) }
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        *self.from <= *key && self.to.as_deref().is_none_or(|to| key < to)
    }

    /// The keys that are in both ranges. `None` if there are no such keys.
    pub(crate) fn intersection(&self, other: &Self) -> Option<Self> {
        let from = self.from.clone().max(other.from.clone());
        let to = self.to.iter().chain(&other.to).min().cloned();
        to.as_ref().is_none_or(|to| from < *to).then_some(Self { from, to })
    }

    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        self.intersection(other).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    fn range() -> impl Strategy<Value = KeyRange> {
        (vec(0..3_u8, 0..3), prop::option::of(vec(0..3_u8, 0..3)))
            .prop_map(|(from, to)| KeyRange::new(&from, to.as_deref()))
    }

    proptest! {
        #[test]
        fn an_intersection_contains_the_keys_of_both_ranges(a in range(), b in range(), key in vec(0..3_u8, 0..4)) {
            let is_in_intersection = a.intersection(&b).is_some_and(|both| both.contains(&key));
            prop_assert_eq!(is_in_intersection, a.contains(&key) && b.contains(&key));
        }
    }
}
