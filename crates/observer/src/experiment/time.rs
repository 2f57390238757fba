//! Time in experiments: the history's time unit.

use std::time::Duration;

/// Converts a duration to the history's nanoseconds, saturating on overflow.
pub(crate) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}
