//! Time in experiments: the history's time unit, and the runtime that runs a simulation in virtual time.

use std::time::Duration;

use tokio::runtime::Runtime;

/// Converts a duration to the history's nanoseconds, saturating on overflow.
pub(super) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// Creates a runtime whose clock jumps to the next timer whenever all tasks are idle.
pub fn virtual_time_runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime without IO needs nothing from the system")
}
