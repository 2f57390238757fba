//! Admission control: limits the memory of client requests in flight, and applies backpressure when it is
//! used up. Requests are admitted in arrival order, so that no client can take all of the memory.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// The maximum time that a request waits for memory before it is rejected.
pub(super) const ADMISSION_TIMEOUT: Duration = Duration::from_secs(2);

/// A fair semaphore over the memory for client requests, with one permit per KiB.
#[derive(Debug, Clone)]
pub(crate) struct MemoryLimiter {
    free: Arc<Semaphore>,
    capacity_kib: u32,
}

impl MemoryLimiter {
    pub(crate) fn new(bytes: u64) -> Self {
        let capacity_kib = u32::try_from(bytes >> 10).unwrap_or(u32::MAX).max(1);
        Self { free: Arc::new(Semaphore::new(capacity_kib as usize)), capacity_kib }
    }

    /// Reserves `bytes` of memory, waiting at most the duration that `max_wait` returns. Returns `None` on
    /// timeout. A request larger than the whole limit waits until no other request is in flight.
    pub(crate) async fn acquire(
        &self,
        bytes: usize,
        max_wait: impl FnOnce() -> Duration,
    ) -> Option<OwnedSemaphorePermit> {
        let kib = u32::try_from(bytes >> 10).unwrap_or(u32::MAX).saturating_add(1).min(self.capacity_kib);
        match self.free.clone().try_acquire_many_owned(kib) {
            Ok(permit) => Some(permit),
            Err(_exhausted) => {
                let max_wait = Some(max_wait()).filter(|it| !it.is_zero())?;
                timeout(max_wait, self.free.clone().acquire_many_owned(kib)).await.ok()?.ok()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waiting_request_times_out_and_oversized_request_is_admitted_alone() {
        let limiter = MemoryLimiter::new(10 << 10);
        let all = limiter.acquire(1 << 20, || ADMISSION_TIMEOUT).await.unwrap();
        assert!(limiter.acquire(1, || ADMISSION_TIMEOUT).await.is_none());
        let began = tokio::time::Instant::now();
        assert!(limiter.acquire(1, || ADMISSION_TIMEOUT / 10).await.is_none());
        assert_eq!(began.elapsed(), ADMISSION_TIMEOUT / 10);
        drop(all);
        let some =
            [limiter.acquire(1, || Duration::ZERO).await, limiter.acquire(4 << 10, || Duration::ZERO).await];
        assert!(some.iter().all(Option::is_some));
        assert!(limiter.acquire(5 << 10, || Duration::ZERO).await.is_none(), "6 of 10 KiB are taken");
    }

    #[tokio::test(start_paused = true)]
    async fn large_request_is_not_starved_by_small_ones() {
        let limiter = MemoryLimiter::new(10 << 10);
        let first = limiter.acquire(1, || ADMISSION_TIMEOUT).await;
        let large = tokio::spawn({
            let limiter = limiter.clone();
            async move { limiter.acquire(1 << 20, || ADMISSION_TIMEOUT).await.is_some() }
        });
        tokio::task::yield_now().await;
        let small = tokio::spawn({
            let limiter = limiter.clone();
            async move { limiter.acquire(1, || ADMISSION_TIMEOUT).await.is_some() }
        });
        tokio::task::yield_now().await;
        assert!(!small.is_finished(), "it came later");
        drop(first);
        assert!(large.await.unwrap() && small.await.unwrap());
    }
}
