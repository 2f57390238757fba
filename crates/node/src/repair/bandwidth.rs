//! The limit on the bytes per second that a node sends in hints and in anti-entropy exchanges, including
//! ownership handoff.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::background::{ElapsedTime, TIMER_RESOLUTION};

/// A waiting frame notices a change of the limit within this time.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The rate limit shared by all exchanges, both those that this node starts and those that it serves.
#[derive(Debug)]
pub(crate) struct BandwidthLimit {
    /// The time for which this limit has held back at least one frame.
    pub(crate) throttled: ElapsedTime,
    bytes_per_second: AtomicU64,
    /// Locked while a frame waits. The lock is fair, so frames are sent in the order of their arrival.
    excess: Mutex<Excess>,
}

/// The bytes that have been sent earlier than the limit allows.
#[derive(Debug)]
struct Excess {
    bytes: f64,
    at: Instant,
}

impl BandwidthLimit {
    pub(super) fn new(bytes_per_second: u64) -> Self {
        Self {
            throttled: ElapsedTime::default(),
            bytes_per_second: bytes_per_second.into(),
            excess: Mutex::new(Excess { bytes: 0.0, at: Instant::now() }),
        }
    }

    /// Returns the limit, in bytes per second.
    pub(super) fn get(&self) -> u64 {
        self.bytes_per_second.load(Relaxed)
    }

    pub(crate) fn set(&self, bytes_per_second: u64) {
        self.bytes_per_second.store(bytes_per_second, Relaxed);
    }

    /// Waits until a frame of `bytes` may be sent. The frame delays the following ones, and not itself.
    pub(super) async fn acquire(&self, bytes: usize) {
        let mut excess = self.excess.lock().await;
        loop {
            let rate = self.get().max(1) as f64;
            let now = Instant::now();
            let remaining = (excess.bytes - rate * (now - excess.at).as_secs_f64()).max(0.0);
            *excess = Excess { bytes: remaining, at: now };
            let pause = Duration::from_secs_f64(remaining / rate).min(PAUSE_MAX);
            if pause <= TIMER_RESOLUTION {
                excess.bytes += bytes as f64;
                return;
            }
            sleep(pause).await;
            self.throttled.add(now.elapsed());
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    async fn waited(future: impl Future) -> Duration {
        let began = Instant::now();
        future.await;
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn sent_bytes_delay_the_next_send() {
        let limit = BandwidthLimit::new(1000);
        assert_eq!(waited(limit.acquire(500)).await, Duration::ZERO);
        assert_eq!(waited(limit.acquire(100_000)).await, Duration::from_millis(500));
        assert_eq!(waited(limit.acquire(1)).await, Duration::from_secs(100));
        advance(Duration::from_secs(60)).await;
        assert_eq!(waited(limit.acquire(100)).await, Duration::ZERO);
        assert_eq!(
            waited(limit.acquire(1)).await,
            Duration::from_millis(100),
            "unused bandwidth is not saved"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn raised_limit_applies_to_a_waiting_frame() {
        let limit = BandwidthLimit::new(1);
        limit.acquire(1000).await;
        let raise = async {
            sleep(Duration::from_millis(2500)).await;
            limit.set(1 << 20);
        };
        let (elapsed, ()) = tokio::join!(biased; waited(limit.acquire(1)), raise);
        assert_eq!(elapsed, Duration::from_secs(3));
    }

    #[tokio::test(start_paused = true)]
    async fn small_frames_do_not_wait_for_the_timer() {
        let limit = BandwidthLimit::new(1_000_000);
        for _ in 0..100 {
            assert_eq!(waited(limit.acquire(10)).await, Duration::ZERO);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_waits_count_once_as_throttled_time() {
        let limit = BandwidthLimit::new(1000);
        let elapsed =
            waited(futures_util::future::join_all([100; 4].map(|bytes| limit.acquire(bytes)))).await;
        assert_eq!((elapsed, limit.throttled.total()), (Duration::from_millis(300), elapsed));
    }
}
