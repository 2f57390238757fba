//! The machine's wall clock.

use std::time::{Duration, SystemTime};

use crate::environment::WallClock;

/// The operating system's wall clock: the only source of wall time for a real node.
#[derive(Debug, Clone, Copy)]
pub struct SystemClock;

impl WallClock for SystemClock {
    #[expect(clippy::disallowed_methods, reason = "a simulated node is given another clock")]
    fn now(&self) -> Duration {
        SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
    }

    #[cfg(target_os = "linux")]
    fn uptime(&self, _origin: tokio::time::Instant) -> Duration {
        let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap_or(0))
    }
}
