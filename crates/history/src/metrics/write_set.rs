//! A set of write indexes stored as ranges, used for the writes visible to an operation. Writes that
//! supersede each other in turn form long ranges, so a set of thousands of writes needs only a few ranges.

/// The index of a write among the writes to its key.
pub type WriteIndex = u32;

/// A set of write indexes, stored as sorted half-open ranges that neither overlap nor touch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WriteSet(Vec<(WriteIndex, WriteIndex)>);

impl WriteSet {
    /// Builds the union of arbitrary ranges, which may be empty or overlap.
    pub(crate) fn union(mut ranges: Vec<(WriteIndex, WriteIndex)>) -> Self {
        ranges.sort_unstable();
        let mut merged: Vec<(WriteIndex, WriteIndex)> = Vec::new();
        for (from, to) in ranges.into_iter().filter(|(from, to)| from < to) {
            match merged.last_mut() {
                Some((_, end)) if from <= *end => *end = to.max(*end),
                _ => merged.push((from, to)),
            }
        }
        Self(merged)
    }

    /// Returns the set of the first `count` writes.
    pub(super) fn first(count: usize) -> Self {
        Self::union(vec![(0, WriteIndex::try_from(count).expect("a key has fewer than 2^32 writes"))])
    }

    /// Iterates over the writes in ascending order.
    pub(super) fn iter(&self) -> impl Iterator<Item = WriteIndex> {
        self.0.iter().flat_map(|&(from, to)| from..to)
    }

    /// Iterates over the half-open ranges of the indexes that are not in the set. A range may be empty.
    pub(super) fn gaps(&self) -> impl Iterator<Item = (WriteIndex, WriteIndex)> {
        let ends = std::iter::once(0).chain(self.0.iter().map(|&(_, end)| end));
        ends.zip(self.0.iter().map(|&(start, _)| start).chain([WriteIndex::MAX]))
    }

    /// Returns the set without the writes in `other`.
    pub(super) fn without(&self, other: &Self) -> Self {
        let excluded = Self::union(self.gaps().chain(other.0.iter().copied()).collect());
        Self::union(excluded.gaps().collect())
    }

    /// Returns true if the set contains the write.
    pub fn contains(&self, write_index: WriteIndex) -> bool {
        let after = self.0.partition_point(|&(from, _)| from <= write_index);
        after > 0 && write_index < self.0[after - 1].1
    }

    /// Iterates in ascending order over the writes that are not in `other`. Takes one binary search per
    /// range, plus one step per range of `other` and per write returned.
    pub(crate) fn difference<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = WriteIndex> + 'a {
        self.0.iter().flat_map(|&(from, to)| {
            let first = other.0.partition_point(|&(_, end)| end <= from);
            let inside = other.0[first..].iter().take_while(move |(start, _)| *start < to);
            let ends = std::iter::once(from).chain(inside.clone().map(|&(_, end)| end));
            let starts = inside.map(|&(start, _)| start).chain(std::iter::once(to));
            ends.zip(starts).flat_map(|(end, start)| end..start)
        })
    }

    pub(crate) fn ranges(&self) -> &[(WriteIndex, WriteIndex)] {
        &self.0
    }
}

impl FromIterator<WriteIndex> for WriteSet {
    fn from_iter<I: IntoIterator<Item = WriteIndex>>(writes: I) -> Self {
        Self::union(writes.into_iter().map(|write_index| (write_index, write_index + 1)).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::WriteSet;
    use proptest::prelude::{Strategy, prop, proptest};

    fn ranges() -> impl Strategy<Value = Vec<(u32, u32)>> {
        prop::collection::vec((0u32..60, 0u32..8).prop_map(|(from, len)| (from, from + len)), 0..12)
    }

    proptest! {
        #[test]
        fn union_contains_exactly_the_given_ranges(
            ranges in ranges()
        ) {
            let set: BTreeSet<u32> = ranges.iter().flat_map(|&(from, to)| from..to).collect();
            let write_set = WriteSet::union(ranges);
            assert!((0..70).all(|write_index| write_set.contains(write_index) == set.contains(&write_index)));
            assert!(write_set.ranges().windows(2).all(|pair| pair[0].1 < pair[1].0), "touching ranges are one");
        }

        #[test]
        fn difference_matches_set_difference(first in ranges(), second in ranges()) {
            let first = WriteSet::union(first);
            let second = WriteSet::union(second);
            let expected = (0..70).filter(|&write_index| first.contains(write_index) && !second.contains(write_index));
            assert_eq!(first.without(&second), expected.clone().collect());
            assert_eq!(first.difference(&second).collect::<Vec<_>>(), expected.collect::<Vec<_>>());
        }
    }
}
