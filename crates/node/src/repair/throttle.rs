//! The repair throttle: limits the bandwidth and CPU time that background repair takes from foreground
//! requests. It slows repair down but never stops it.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use crate::foreground_load::ForegroundLoad;

/// While the node is serving requests, the repair bandwidth is divided by this factor.
const BUSY_BANDWIDTH_DIVISOR: u32 = 4;
/// While the node is serving requests, repair pauses for this multiple of the time it has worked, because
/// both share one thread. `cargo bench -p chinwag --bench cluster -- repair` measures the effect: with a factor of 7,
/// the requests' 99th percentile latency grew by up to a half.
const BUSY_PAUSE_FACTOR: u32 = 24;
/// While the node is serving requests, the exchanges of a rebalance start this far apart. Several concurrent
/// exchanges delay requests however little data they carry, as `cargo bench -p chinwag --bench cluster -- moves` shows.
const SPACING: Duration = Duration::from_millis(40);
/// The maximum delay that the throttle imposes. A longer one would make the peer time out.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The rate limit shared by all exchanges, both those that this node starts and those that it serves.
#[derive(Debug)]
pub(crate) struct RepairThrottle {
    bytes_per_second: AtomicU64,
    foreground_load: Arc<ForegroundLoad>,
    /// The instant until which earlier charges delay further work.
    busy_until: Mutex<Option<Instant>>,
}

impl RepairThrottle {
    pub(crate) fn new(bytes_per_second: u64, foreground_load: Arc<ForegroundLoad>) -> Self {
        Self { bytes_per_second: bytes_per_second.into(), foreground_load, busy_until: Mutex::default() }
    }

    pub(super) fn set_bandwidth(&self, bytes_per_second: u64) {
        self.bytes_per_second.store(bytes_per_second.max(1), Relaxed);
    }

    /// Waits until earlier charges have been paid off, and charges for `bytes` that are about to be sent.
    pub(crate) async fn charge_bytes(&self, bytes: usize) {
        let nanos = (bytes as u64).saturating_mul(1_000_000_000) / self.bytes_per_second.load(Relaxed);
        let cost = |is_busy| Duration::from_nanos(nanos) * if is_busy { BUSY_BANDWIDTH_DIVISOR } else { 1 };
        let (start, _end) = self.charge(cost);
        sleep_until(start).await;
    }

    /// Pauses before the next exchange if the node is serving requests.
    pub(crate) async fn yield_to_requests(&self) {
        if self.foreground_load.is_busy() {
            sleep(SPACING).await;
        }
    }

    /// Charges for work that has occupied the node's thread since `began`, and waits until the charge is paid
    /// off.
    pub(crate) async fn charge_work(&self, began: Instant) {
        let took = began.elapsed();
        let pause = |is_busy| if is_busy { took * BUSY_PAUSE_FACTOR } else { Duration::ZERO };
        let (_start, end) = self.charge(pause);
        sleep_until(end).await;
    }

    /// Adds a charge, whose `cost` depends on whether the node is serving requests. Returns the instants at
    /// which the earlier charges and this one are paid off.
    fn charge(&self, cost: impl FnOnce(bool) -> Duration) -> (Instant, Instant) {
        let now = Instant::now();
        let mut busy_until = self.busy_until.lock();
        let start = busy_until.map_or(now, |busy_until| busy_until.clamp(now, now + WAIT_MAX));
        let end = (start + cost(self.foreground_load.is_busy())).min(now + WAIT_MAX);
        *busy_until = Some(end);
        (start, end)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::foreground_load::BUSY_WINDOW;

    async fn waited(future: impl Future<Output = ()>) -> Duration {
        let began = Instant::now();
        future.await;
        began.elapsed()
    }

    const fn millis(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[tokio::test(start_paused = true)]
    async fn sent_bytes_delay_the_next_send() {
        let foreground_load = Arc::<ForegroundLoad>::default();
        let throttle = RepairThrottle::new(1000, foreground_load.clone());
        assert_eq!(waited(throttle.charge_bytes(500)).await, Duration::ZERO, "at once");
        assert_eq!(waited(throttle.charge_bytes(1)).await, millis(500));
        advance(BUSY_WINDOW).await;
        foreground_load.record_request(Instant::now());
        assert_eq!(waited(throttle.charge_bytes(10)).await, Duration::ZERO);
        assert_eq!(waited(throttle.charge_bytes(0)).await, millis(40), "requests come first");
        throttle.charge_bytes(1 << 30).await;
        assert_eq!(waited(throttle.charge_bytes(1)).await, WAIT_MAX, "nobody is left waiting");
        advance(Duration::from_secs(60)).await;
        assert_eq!(
            waited(throttle.charge_bytes(1)).await,
            Duration::ZERO,
            "what was not used is not saved up"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn repair_pauses_after_work_only_under_foreground_load() {
        let foreground_load = Arc::<ForegroundLoad>::default();
        let throttle = RepairThrottle::new(1_000_000_000, foreground_load.clone());
        let work = async || {
            let began = Instant::now();
            advance(millis(1)).await;
            waited(throttle.charge_work(began)).await
        };
        assert_eq!(work().await, Duration::ZERO);
        foreground_load.record_request(Instant::now());
        assert_eq!(work().await, millis(1) * BUSY_PAUSE_FACTOR);
        foreground_load.record_request(Instant::now());
        let (one, other) = tokio::join!(work(), work());
        assert!(
            one.max(other) >= millis(2) * BUSY_PAUSE_FACTOR - millis(1),
            "all exchanges rest together: {one:?}, {other:?}"
        );
        advance(BUSY_WINDOW).await;
        assert_eq!(work().await, Duration::ZERO, "requests have ended");
    }
}
