//! Owns how much of a member's network and of its thread repair may take. Refuses to stop it: what is late is done slowly.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use crate::demand::Demand;

/// While there are requests, repair has this much less of the network.
const FOREGROUND_SHARE: u32 = 4;
/// While there are requests, repair rests this many times as long as it has worked: they wait for the same thread. `cargo bench
/// -p chinwag --bench repair` shows what that does to them: with 7, their 99th percentile grew by up to a half.
const REST: u32 = 24;
/// While there are requests, the steps of a move begin this far apart. However little they carry, several at once keep requests
/// waiting: `cargo bench -p chinwag --bench moves` shows it.
const SPACING: Duration = Duration::from_millis(40);
/// Nothing waits longer, however much it is: the other side would give up.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// What all exchanges may take together, both those this member opens and those it serves.
#[derive(Debug)]
pub(crate) struct Budget {
    bytes_per_second: AtomicU64,
    demand: Arc<Demand>,
    /// When what was taken so far is paid for.
    paid: Mutex<Option<Instant>>,
}

impl Budget {
    pub(crate) fn new(bytes_per_second: u64, demand: Arc<Demand>) -> Self {
        Self { bytes_per_second: bytes_per_second.into(), demand, paid: Mutex::default() }
    }

    pub(super) fn set(&self, bytes_per_second: u64) {
        self.bytes_per_second.store(bytes_per_second.max(1), Relaxed);
    }

    /// Waits until what was taken before is paid for, and charges `bytes` to be sent.
    pub(crate) async fn spend(&self, bytes: usize) {
        let nanos = (bytes as u64).saturating_mul(1_000_000_000) / self.bytes_per_second.load(Relaxed);
        let cost = |is_busy| Duration::from_nanos(nanos) * if is_busy { FOREGROUND_SHARE } else { 1 };
        let (start, _end) = self.charge(cost);
        sleep_until(start).await;
    }

    /// Lets requests go first, if there are any, before another step begins.
    pub(crate) async fn make_way(&self) {
        if self.demand.is_busy() {
            sleep(SPACING).await;
        }
    }

    /// Makes up for a stretch of work that kept the member's thread since `began`.
    pub(crate) async fn worked(&self, began: Instant) {
        let took = began.elapsed();
        let rest = |is_busy| if is_busy { took * REST } else { Duration::ZERO };
        let (_start, end) = self.charge(rest);
        sleep_until(end).await;
    }

    /// Charges what it costs, which depends on whether there are requests; when what was charged before is paid for, and
    /// when this is.
    fn charge(&self, cost: impl FnOnce(bool) -> Duration) -> (Instant, Instant) {
        let now = Instant::now();
        let mut paid = self.paid.lock();
        let start = paid.map_or(now, |paid| paid.clamp(now, now + WAIT_MAX));
        let end = (start + cost(self.demand.is_busy())).min(now + WAIT_MAX);
        *paid = Some(end);
        (start, end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demand::BUSY;
    use tokio::time::advance;

    async fn waited(what: impl Future<Output = ()>) -> Duration {
        let began = Instant::now();
        what.await;
        began.elapsed()
    }

    const fn millis(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[tokio::test(start_paused = true)]
    async fn what_was_sent_is_paid_for_before_more_is() {
        let demand = Arc::<Demand>::default();
        let budget = Budget::new(1000, demand.clone());
        assert_eq!(waited(budget.spend(500)).await, Duration::ZERO, "at once");
        assert_eq!(waited(budget.spend(1)).await, millis(500));
        advance(BUSY).await;
        demand.asked(Instant::now());
        assert_eq!(waited(budget.spend(10)).await, Duration::ZERO);
        assert_eq!(waited(budget.spend(0)).await, millis(40), "requests come first");
        budget.spend(1 << 30).await;
        assert_eq!(waited(budget.spend(1)).await, WAIT_MAX, "nobody is left waiting");
        advance(Duration::from_secs(60)).await;
        assert_eq!(waited(budget.spend(1)).await, Duration::ZERO, "what was not used is not saved up");
    }

    #[tokio::test(start_paused = true)]
    async fn after_work_comes_rest_if_there_are_requests() {
        let demand = Arc::<Demand>::default();
        let budget = Budget::new(1_000_000_000, demand.clone());
        let work = async || {
            let began = Instant::now();
            advance(millis(1)).await;
            waited(budget.worked(began)).await
        };
        assert_eq!(work().await, Duration::ZERO);
        demand.asked(Instant::now());
        assert_eq!(work().await, millis(1) * REST);
        demand.asked(Instant::now());
        let (one, other) = tokio::join!(work(), work());
        assert!(
            one.max(other) >= millis(2) * REST - millis(1),
            "all exchanges rest together: {one:?}, {other:?}"
        );
        advance(BUSY).await;
        assert_eq!(work().await, Duration::ZERO, "requests have ended");
    }
}
