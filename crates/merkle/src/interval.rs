//! Prefix intervals: the ranges of ring positions that share a bit prefix.

use std::fmt;
use std::ops::RangeInclusive;

/// The number of bits in a position.
pub(crate) const POSITION_BITS: u8 = 128;

/// All positions that share their first `depth` bits with `first`.
///
/// Every interval has a size that is a power of two, and starts at a multiple of that size. Any two intervals
/// therefore either nest or are disjoint. Partitions, leaves and the ranges that an exchange compares are all
/// such intervals.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PrefixInterval {
    first: u128,
    depth: u8,
}

impl PrefixInterval {
    /// The whole position space.
    pub const WHOLE: Self = Self { first: 0, depth: 0 };

    /// Returns the interval of `2^(128 - depth)` positions that begins at `first`. Returns `None` if `first`
    /// is not aligned to that size, or if `depth` exceeds 128.
    #[must_use]
    pub const fn new(first: u128, depth: u8) -> Option<Self> {
        if depth <= POSITION_BITS && first & low_mask(depth) == 0 {
            Some(Self { first, depth })
        } else {
            None
        }
    }

    /// Returns the fewest intervals that together cover exactly `from..=to`, in order. Returns none if `to`
    /// is below `from`.
    pub(crate) fn tile(from: u128, to: u128) -> impl Iterator<Item = Self> {
        let mut next = (from <= to).then_some(from);
        std::iter::from_fn(move || {
            let interval = Self::largest(next?, to);
            next = interval.last().checked_add(1).filter(|next| *next <= to);
            Some(interval)
        })
    }

    /// Returns the bounds, in the order of this type, of the intervals whose lowest position is in `from..=to`.
    pub(crate) const fn all_starting_in(from: u128, to: u128) -> RangeInclusive<Self> {
        Self { first: from, depth: 0 }..=Self { first: to, depth: POSITION_BITS }
    }

    /// Returns the lowest position.
    #[must_use]
    pub const fn first(&self) -> u128 {
        self.first
    }

    /// Returns the highest position.
    #[must_use]
    pub const fn last(&self) -> u128 {
        self.first | low_mask(self.depth)
    }

    /// Returns the prefix length in bits, from 0 to 128.
    #[must_use]
    pub const fn depth(&self) -> u8 {
        self.depth
    }

    /// Returns true if `position` is in the interval.
    #[must_use]
    pub const fn contains(&self, position: u128) -> bool {
        self.first <= position && position <= self.last()
    }

    /// Returns true if `other` lies entirely within this interval.
    #[must_use]
    pub const fn covers(&self, other: &Self) -> bool {
        self.depth <= other.depth && self.contains(other.first)
    }

    /// Returns true if the interval is a single position, which cannot be split.
    #[must_use]
    pub const fn is_point(&self) -> bool {
        self.depth == POSITION_BITS
    }

    /// Returns the lower and the upper half of the interval, or `None` if the interval is a single position.
    pub(crate) const fn halves(&self) -> Option<(Self, Self)> {
        if self.is_point() {
            return None;
        }
        let depth = self.depth + 1;
        let upper = self.first | (low_mask(self.depth) ^ low_mask(depth));
        Some((Self { first: self.first, depth }, Self { first: upper, depth }))
    }

    /// Returns the enclosing interval of twice the size, or `None` for the whole space.
    pub(crate) const fn parent(&self) -> Option<Self> {
        if self.depth == 0 {
            return None;
        }
        let depth = self.depth - 1;
        Some(Self { first: self.first & !low_mask(depth), depth })
    }

    /// Returns the largest prefix interval that begins at `first` and does not extend beyond `last`.
    fn largest(first: u128, last: u128) -> Self {
        let mut largest = Self { first, depth: POSITION_BITS };
        while let Some(parent) = largest.parent()
            && parent.first == first
            && parent.last() <= last
        {
            largest = parent;
        }
        largest
    }
}

impl fmt::Debug for PrefixInterval {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:#034x}/{}", self.first, self.depth)
    }
}

/// Returns a mask of the low `128 - depth` bits: those that follow a prefix of `depth` bits.
const fn low_mask(depth: u8) -> u128 {
    match u128::MAX.checked_shr(depth as u32) {
        Some(mask) => mask,
        None => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn only_canonical_intervals_exist() {
        assert_eq!(PrefixInterval::new(0, 0), Some(PrefixInterval::WHOLE));
        assert_eq!(PrefixInterval::WHOLE.last(), u128::MAX);
        assert_eq!(PrefixInterval::new(1, 0), None);
        assert_eq!(PrefixInterval::new(1 << 127, 1).map(|half| half.last()), Some(u128::MAX));
        assert_eq!(PrefixInterval::new(5, 128).map(|point| (point.first(), point.last())), Some((5, 5)));
        assert_eq!(PrefixInterval::new(4, 127).map(|pair| pair.last()), Some(5));
        assert_eq!(PrefixInterval::new(5, 127), None);
        assert_eq!(PrefixInterval::new(0, 129), None);
    }

    proptest! {
        #[test]
        fn halves_tile_their_parent(position: u128, depth in 0u8..128) {
            let first = if depth == 0 { 0 } else { position >> (128 - depth) << (128 - depth) };
            let interval = PrefixInterval::new(first, depth).unwrap();
            let (lower, upper) = interval.halves().unwrap();
            prop_assert_eq!(lower.first(), interval.first());
            prop_assert_eq!(lower.last() + 1, upper.first());
            prop_assert_eq!(upper.last(), interval.last());
            prop_assert_eq!((lower.parent(), upper.parent()), (Some(interval), Some(interval)));
            prop_assert!(interval.covers(&upper) && !upper.covers(&interval));
            prop_assert!(interval.contains(position));
            prop_assert_ne!(lower.contains(position), upper.contains(position));
        }
    }
}
