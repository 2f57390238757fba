//! Hybrid logical clock (HLC) timestamps, which order the versions in last-writer-wins buckets.
//!
//! See Kulkarni, Demirbas, Madappa, Avva and Leone, *Logical Physical Clocks and Consistent Snapshots in
//! Globally Distributed Databases*, 2014. This module reads no clock; the node supplies the time through
//! `HlcSource`.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The number of bits of the logical counter within a millisecond.
const COUNTER_BITS: u32 = 16;
/// The number of bits of the wall time and the counter together, which lasts until the year 2109. The
/// remaining bits hold the epoch.
const TIME_BITS: u32 = 58;
const TIME_MASK: u64 = (1 << TIME_BITS) - 1;

/// A hybrid logical clock (HLC) timestamp: 42 bits of wall time in milliseconds since 1970, and a logical
/// counter of 16 bits.
///
/// A coordinator issues a timestamp that is not below its own clock and is above all timestamps that it has
/// seen. A write that has seen another is therefore later, regardless of clock skew.
///
/// The 6 highest bits hold the *epoch*, which is 0 as long as all clocks are right. A clock that is far ahead
/// leaves a version that no correct timestamp would exceed for a long time. The replica that detects this
/// begins the key's next epoch, in which all timestamps are higher.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct HlcTimestamp(u64);

impl HlcTimestamp {
    /// The last millisecond since 1970 that a timestamp can hold. It lies in the year 2109.
    pub const MILLIS_MAX: u64 = TIME_MASK >> COUNTER_BITS;

    /// The first timestamp of the millisecond `millis` since 1970, in epoch 0. Saturates in the year 2109.
    #[must_use]
    pub const fn at(millis: u64) -> Self {
        Self(if millis < Self::MILLIS_MAX { millis } else { Self::MILLIS_MAX } << COUNTER_BITS)
    }

    /// The first timestamp of the microsecond `micros` since 1970, in epoch 0. The fraction of the
    /// millisecond is kept in the upper bits of the counter.
    #[must_use]
    pub const fn at_micros(micros: u64) -> Self {
        Self(Self::at(micros / 1000).0 + micros % 1000 * ((1 << COUNTER_BITS) / 1000))
    }

    /// The timestamp's wall time, in milliseconds since 1970.
    #[must_use]
    pub const fn millis(self) -> u64 {
        self.without_epoch().0 >> COUNTER_BITS
    }

    /// The next higher timestamp. A counter that overflows carries into the next millisecond.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// This timestamp's time and counter, in epoch 0.
    #[must_use]
    pub const fn without_epoch(self) -> Self {
        Self(self.0 & TIME_MASK)
    }

    /// This timestamp's time and counter, in the epoch of `other`.
    #[must_use]
    pub(crate) const fn in_epoch_of(self, other: Self) -> Self {
        Self(other.0 & !TIME_MASK | self.0 & TIME_MASK)
    }

    /// This timestamp's time and counter, in the epoch after that of `other`; `None` if `other` is in the
    /// last epoch.
    #[must_use]
    pub(crate) const fn in_epoch_after(self, other: Self) -> Option<Self> {
        match (other.0 & !TIME_MASK).checked_add(1 << TIME_BITS) {
            Some(epoch) => Some(Self(epoch | self.0 & TIME_MASK)),
            None => None,
        }
    }

    /// True if this is the highest possible timestamp.
    pub(super) const fn is_max(self) -> bool {
        self.0 == u64::MAX
    }
}

/// Converts a timestamp to a number that sorts in the same order.
impl From<HlcTimestamp> for u64 {
    fn from(timestamp: HlcTimestamp) -> Self {
        timestamp.0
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

/// The write time of a version in a last-writer-wins bucket.
///
/// The conversion from an [`HlcTimestamp`] has neither a setback nor a confirmation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LwwTime {
    /// The timestamp, which alone decides the order of the versions.
    pub timestamp: HlcTimestamp,
    /// The milliseconds by which the timestamp was ahead of cluster time, because cluster time had been set back.
    pub setback_ms: u64,
    /// True if the coordinator knew the cluster time.
    pub is_confirmed: bool,
}

impl LwwTime {
    /// The cluster time of the write, in milliseconds since 1970.
    #[must_use]
    pub const fn millis(self) -> u64 {
        self.timestamp.millis().saturating_sub(self.setback_ms)
    }

    /// True if the timestamp comes from a wrong clock: it is unconfirmed, and its time is above `max_plausible`, the
    /// highest that a correct clock can have issued. False if `max_plausible` is `None`.
    #[must_use]
    pub fn is_implausible(self, max_plausible: Option<HlcTimestamp>) -> bool {
        !self.is_confirmed && max_plausible.is_some_and(|max| self.timestamp.without_epoch() > max)
    }
}

impl From<HlcTimestamp> for LwwTime {
    fn from(timestamp: HlcTimestamp) -> Self {
        Self { timestamp, setback_ms: 0, is_confirmed: false }
    }
}

/// The hybrid logical clock, as a store sees it: the bounds on the timestamps that versions can have now.
pub trait HlcSource: fmt::Debug + Send + Sync {
    /// The highest timestamp that a version can have if its coordinator's clock was right; `None` while
    /// cluster time is unknown.
    fn max_plausible(&self) -> Option<HlcTimestamp>;

    /// True if cluster time was compared with the peers' since a version first seemed to be too far in the
    /// future. Otherwise a comparison is started and the version must be sent again, because the local clock
    /// may be the wrong one.
    fn is_confirmed(&self) -> bool;

    /// The timestamp that a new version must have, even if the stored version then wins. The default, `None`, lets
    /// the store choose a timestamp above the stored one.
    fn imposed(&self) -> Option<HlcTimestamp> {
        None
    }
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
