//! Owns the hybrid logical clock by which a bucket that keeps the latest version tells which that is. Refuses to read a
//! clock and to judge one: both are the caller's.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Bits of a stamp that count within a millisecond.
const COUNTER_BITS: u32 = 16;
/// Bits of the time and the count: enough until the year 2109. The epoch has the rest.
const TIME_BITS: u32 = 58;
const TIME_MASK: u64 = (1 << TIME_BITS) - 1;

/// When a version was written, as its coordinator saw it: 42 bits of wall time in milliseconds since 1970, and 16 that
/// count within a millisecond.
///
/// A coordinator gives a stamp above its clock's and above all that it has seen, so a write that knew of another is later
/// than it, whatever the clocks say.
///
/// Before the time come 6 bits for the *epoch*, which is 0 as long as all clocks are right. One that was far ahead leaves a
/// version that no time would outdo for as long; whoever finds out begins the key's next epoch, all of which is later.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct HlcTimestamp(u64);

impl HlcTimestamp {
    /// The first stamp of a millisecond, in the first epoch; of the last there is (in the year 2109) for any later one.
    #[must_use]
    pub const fn at(millis: u64) -> Self {
        let last = TIME_MASK >> COUNTER_BITS;
        Self(if millis < last { millis } else { last } << COUNTER_BITS)
    }

    /// The first stamp of a microsecond since 1970, in the first epoch. The microsecond is kept in the upper bits of the counter.
    #[must_use]
    pub const fn at_micros(micros: u64) -> Self {
        Self(Self::at(micros / 1000).0 + micros % 1000 * ((1 << COUNTER_BITS) / 1000))
    }

    /// Its wall time, in milliseconds since 1970.
    #[must_use]
    pub const fn millis(self) -> u64 {
        self.without_epoch().0 >> COUNTER_BITS
    }

    /// The next one. A millisecond whose stamps are all given away borrows from the one after it.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// The same time in the first epoch.
    #[must_use]
    pub const fn without_epoch(self) -> Self {
        Self(self.0 & TIME_MASK)
    }

    /// This time in the epoch of another stamp.
    #[must_use]
    pub(crate) const fn in_epoch_of(self, other: Self) -> Self {
        Self(other.0 & !TIME_MASK | self.0 & TIME_MASK)
    }

    /// This time in the epoch after that of another stamp; `None` if that is the last one.
    #[must_use]
    pub(crate) const fn in_epoch_after(self, other: Self) -> Option<Self> {
        match (other.0 & !TIME_MASK).checked_add(1 << TIME_BITS) {
            Some(epoch) => Some(Self(epoch | self.0 & TIME_MASK)),
            None => None,
        }
    }

    /// Whether no stamp is above it.
    pub(super) const fn is_max(self) -> bool {
        self.0 == u64::MAX
    }
}

impl fmt::Debug for HlcTimestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}ms+{}", self.millis(), self.0 & ((1 << COUNTER_BITS) - 1))?;
        match self.0 >> TIME_BITS {
            0 => Ok(()),
            epoch => write!(f, " of epoch {epoch}"),
        }
    }
}

/// Tells a store which stamps versions can have now.
pub trait HlcSource: fmt::Debug + Send + Sync {
    /// The least for a new version: not before this moment, and above all that was seen.
    fn min_next(&self) -> HlcTimestamp;

    /// The last that a version can have if the clock of its coordinator was right; `None` while nobody can tell.
    fn max_plausible(&self) -> Option<HlcTimestamp>;

    /// Whether the time was compared after a version first seemed to be from too far ahead. If not it will be, and the
    /// version is to be offered again: the clock that is wrong may be this one.
    fn is_confirmed(&self) -> bool;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_follow_the_wall_clock_and_count_within_a_millisecond() {
        let first = HlcTimestamp::at(7);
        assert!(first < first.next() && first.next() < HlcTimestamp::at(8));
        assert_eq!((first.millis(), first.next().millis()), (7, 7));
        let mut last = first;
        for _ in 0..1 << COUNTER_BITS {
            last = last.next();
        }
        assert_eq!(last, HlcTimestamp::at(8), "a full millisecond borrows from the next");
        assert_eq!(HlcTimestamp::at(u64::MAX), HlcTimestamp::at(TIME_MASK >> COUNTER_BITS));
        assert_eq!(format!("{:?}", first.next()), "7ms+1");
    }

    #[test]
    fn later_epoch_outranks_any_time_of_an_earlier_one() {
        let far = HlcTimestamp::at(u64::MAX).next();
        let later = HlcTimestamp::at(7).next().in_epoch_after(far).unwrap();
        assert!(later > far);
        assert_eq!((later.millis(), later.without_epoch()), (7, HlcTimestamp::at(7).next()));
        assert_eq!(HlcTimestamp::at(9).in_epoch_of(later), HlcTimestamp::at(9).in_epoch_after(far).unwrap());
        assert_eq!(format!("{later:?}"), "7ms+1 of epoch 1");
        let epochs =
            std::iter::successors(Some(far), |&previous| HlcTimestamp::at(1).in_epoch_after(previous));
        assert_eq!(epochs.count(), 64);
    }
}
