//! Owns how much of a member's network and of its thread repair may take. Refuses to stop it: what is late is done slowly.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use crate::foreground_load::ForegroundLoad;

/// While there are requests, repair has this much less of the network.
const BUSY_BANDWIDTH_DIVISOR: u32 = 4;
/// While there are requests, repair rests this many times as long as it has worked: they wait for the same thread. `cargo bench
/// -p chinwag --bench repair` shows what that does to them: with 7, their 99th percentile grew by up to a half.
const BUSY_PAUSE_FACTOR: u32 = 24;
/// While there are requests, the steps of a move begin this far apart. However little they carry, several at once keep requests
/// waiting: `cargo bench -p chinwag --bench moves` shows it.
const SPACING: Duration = Duration::from_millis(40);
/// Nothing waits longer, however much it is: the other side would give up.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// What all exchanges may take together, both those this member opens and those it serves.
#[derive(Debug)]
pub(crate) struct RepairThrottle {
    bytes_per_second: AtomicU64,
    foreground_load: Arc<ForegroundLoad>,
    /// When what was taken so far is paid for.
    busy_until: Mutex<Option<Instant>>,
}

impl RepairThrottle {
    pub(crate) fn new(bytes_per_second: u64, foreground_load: Arc<ForegroundLoad>) -> Self {
        Self { bytes_per_second: bytes_per_second.into(), foreground_load, busy_until: Mutex::default() }
    }

    pub(super) fn set_bandwidth(&self, bytes_per_second: u64) {
        self.bytes_per_second.store(bytes_per_second.max(1), Relaxed);
    }

    /// Waits until what was taken before is paid for, and charges `bytes` to be sent.
    pub(crate) async fn charge_bytes(&self, bytes: usize) {
        let nanos = (bytes as u64).saturating_mul(1_000_000_000) / self.bytes_per_second.load(Relaxed);
        let cost = |is_busy| Duration::from_nanos(nanos) * if is_busy { BUSY_BANDWIDTH_DIVISOR } else { 1 };
        let (start, _end) = self.charge(cost);
        sleep_until(start).await;
    }

    /// Lets requests go first, if there are any, before another step begins.
    pub(crate) async fn yield_to_requests(&self) {
        if self.foreground_load.is_busy() {
            sleep(SPACING).await;
        }
    }

    /// Makes up for a stretch of work that kept the member's thread since `began`.
    pub(crate) async fn charge_work(&self, began: Instant) {
        let took = began.elapsed();
        let pause = |is_busy| if is_busy { took * BUSY_PAUSE_FACTOR } else { Duration::ZERO };
        let (_start, end) = self.charge(pause);
        sleep_until(end).await;
    }

    /// Charges what it costs, which depends on whether there are requests; when what was charged before is paid for, and
    /// when this is.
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
    use super::*;
    use crate::foreground_load::BUSY_WINDOW;
    use tokio::time::advance;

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
