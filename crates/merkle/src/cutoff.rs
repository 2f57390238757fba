//! Owns the moment up to which two replicas are compared; refuses to read a clock.

use serde::{Deserialize, Serialize};

/// Milliseconds between one cut and the next: replicas that ask for a cut within them agree on it without a word.
pub const CUTOFF_PERIOD_MS: u64 = 5_000;

/// The time of the last cut up to `timestamp_ms`, both in milliseconds since 1970. It counts at the same cuts as `timestamp_ms`.
#[must_use]
pub const fn round_down_to_cutoff(timestamp_ms: u64) -> u64 {
    timestamp_ms - timestamp_ms % CUTOFF_PERIOD_MS
}

/// Versions written before this moment count in a comparison; later ones may still be on their way to one of the two.
///
/// Cuts are whole numbers of [`CUTOFF_PERIOD_MS`] since 1970, by the coordinators' clocks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Cutoff(u64);

impl Cutoff {
    /// Everything counts, however young.
    pub const NONE: Self = Self(u64::MAX);

    /// The latest cut that leaves writes `grace_ms` milliseconds to arrive everywhere; `now_ms` is wall time in milliseconds
    /// since 1970. Of two replicas' cuts the lower is used.
    #[must_use]
    pub const fn at(now_ms: u64, grace_ms: u64) -> Self {
        Self(now_ms.saturating_sub(grace_ms) / CUTOFF_PERIOD_MS)
    }

    /// The cut before this one; of the first there is, itself.
    #[must_use]
    pub const fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }

    /// Whether a version written at `timestamp_ms`, in milliseconds since 1970, counts.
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
        }
        assert_eq!(Cutoff::at(104_999, 5_000), Cutoff::at(100_000, 5_000));
        assert!(Cutoff::at(100_000, 5_000).previous() < Cutoff::at(100_000, 5_000));
        assert_eq!(Cutoff::at(3, 5_000), Cutoff::at(3, 5_000).previous());
        assert!(Cutoff::NONE.includes(u64::MAX));
    }
}
