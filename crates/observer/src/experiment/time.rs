//! Time in experiments: the history's time unit, and precise waits.

use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};

/// Converts a duration to the history's nanoseconds, saturating on overflow.
pub(super) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// Waits until `deadline`. Real timers fire up to 2 ms late, so a shorter wait polls the clock instead, while
/// other tasks continue to run.
pub(super) async fn sleep_precisely_until(deadline: Instant) {
    let mut now = Instant::now();
    while now < deadline {
        let previous = now;
        if deadline - now < Duration::from_millis(2) {
            yield_now().await;
            now = Instant::now();
        }
        // The wait is long, or the clock is simulated and advances only while all tasks sleep.
        if now == previous {
            return sleep_until(deadline).await;
        }
    }
}
