//! The cutoff: the point in time as of which two replicas are compared, so that writes in flight do not
//! appear as differences.

use serde::{Deserialize, Serialize};

/// The time between consecutive cutoffs, in milliseconds. Replicas that compute a cutoff within the same
/// period agree on it without coordination.
pub const CUTOFF_PERIOD_MS: u64 = 5_000;

/// Rounds a time, in milliseconds since the Unix epoch, down to a multiple of [`CUTOFF_PERIOD_MS`]. Cutoffs
/// are multiples of that period too, so the rounded time is before a cutoff if and only if the original time
/// is.
#[must_use]
pub const fn round_down_to_cutoff(timestamp_ms: u64) -> u64 {
    timestamp_ms - timestamp_ms % CUTOFF_PERIOD_MS
}

/// The point in time as of which two replicas are compared. The comparison includes versions that were
/// written before it. It ignores later versions, which may still be in flight to one of the replicas.
///
/// A cutoff is a multiple of [`CUTOFF_PERIOD_MS`] since the Unix epoch. Whether a version was written before
/// the cutoff is decided by the timestamp that the write's coordinator assigned, not by its time of arrival.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Cutoff(u64);

impl Cutoff {
    /// The cutoff that includes every version, however recent.
    pub const NONE: Self = Self(u64::MAX);

    /// Returns the latest cutoff that leaves writes at least `grace_ms` milliseconds to reach all replicas.
    /// `now_ms` is the wall time in milliseconds since the Unix epoch. If two replicas compute different
    /// cutoffs, they are compared as of the earlier one.
    #[must_use]
    pub const fn at(now_ms: u64, grace_ms: u64) -> Self {
        Self(now_ms.saturating_sub(grace_ms) / CUTOFF_PERIOD_MS)
    }

    /// Returns the cutoff that is [`CUTOFF_PERIOD_MS`] earlier, saturating at the Unix epoch.
    #[must_use]
    pub const fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }

    /// Returns the latest time that the cutoff includes, in milliseconds since the Unix epoch.
    #[must_use]
    pub const fn last_included_ms(self) -> u64 {
        self.0.saturating_mul(CUTOFF_PERIOD_MS).saturating_sub(1)
    }

    /// Returns true if `timestamp_ms` is before the cutoff, so that a comparison includes a version written
    /// at that time. The timestamp is in milliseconds since the Unix epoch.
    #[must_use]
    pub const fn includes(self, timestamp_ms: u64) -> bool {
        self.0 == Self::NONE.0 || timestamp_ms / CUTOFF_PERIOD_MS < self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cutoff_leaves_at_least_the_grace_period() {
        for now_ms in [100_000, 102_500, 104_999] {
            let cutoff = Cutoff::at(now_ms, 7_000);
            assert!(!cutoff.includes(now_ms - 7_000 + 1), "{now_ms}");
            assert!(cutoff.includes(now_ms - 7_000 - CUTOFF_PERIOD_MS), "{now_ms}");
            assert!(
                cutoff.includes(cutoff.last_included_ms()) && !cutoff.includes(cutoff.last_included_ms() + 1)
            );
        }
        assert_eq!(Cutoff::at(104_999, 5_000), Cutoff::at(100_000, 5_000));
        assert!(Cutoff::at(100_000, 5_000).previous() < Cutoff::at(100_000, 5_000));
        assert_eq!(Cutoff::at(3, 5_000), Cutoff::at(3, 5_000).previous());
        assert!(Cutoff::NONE.includes(u64::MAX));
    }
}
