//! The memory for clients' requests under way. Whoever asks first has the next turn, so that no client takes all of it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// How long a request waits for memory at most before it is refused.
pub(super) const PATIENCE: Duration = Duration::from_secs(2);

/// Memory, in KiB.
#[derive(Debug, Clone)]
pub(crate) struct Room {
    free: Arc<Semaphore>,
    whole: u32,
}

impl Room {
    pub(crate) fn new(bytes: u64) -> Self {
        let whole = u32::try_from(bytes >> 10).unwrap_or(u32::MAX).max(1);
        Self { free: Arc::new(Semaphore::new(whole as usize)), whole }
    }

    /// Memory for a request of so many bytes; `None` if there is none in time. One that is larger than all of it waits until
    /// it is alone. None waits longer than its `patience`.
    pub(crate) async fn take(
        &self,
        bytes: usize,
        patience: impl FnOnce() -> Duration,
    ) -> Option<OwnedSemaphorePermit> {
        let kib = u32::try_from(bytes >> 10).unwrap_or(u32::MAX).saturating_add(1).min(self.whole);
        match self.free.clone().try_acquire_many_owned(kib) {
            Ok(permit) => Some(permit),
            Err(_taken) => {
                let patience = Some(patience()).filter(|it| !it.is_zero())?;
                timeout(patience, self.free.clone().acquire_many_owned(kib)).await.ok()?.ok()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn who_waits_too_long_is_refused_and_no_request_is_too_large() {
        let room = Room::new(10 << 10);
        let all = room.take(1 << 20, || PATIENCE).await.unwrap();
        assert!(room.take(1, || PATIENCE).await.is_none());
        let began = tokio::time::Instant::now();
        assert!(room.take(1, || PATIENCE / 10).await.is_none());
        assert_eq!(began.elapsed(), PATIENCE / 10);
        drop(all);
        let some = [room.take(1, || Duration::ZERO).await, room.take(4 << 10, || Duration::ZERO).await];
        assert!(some.iter().all(Option::is_some));
        assert!(room.take(5 << 10, || Duration::ZERO).await.is_none(), "6 of 10 KiB are taken");
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_request_has_its_turn_among_small_ones() {
        let room = Room::new(10 << 10);
        let first = room.take(1, || PATIENCE).await;
        let large = tokio::spawn({
            let room = room.clone();
            async move { room.take(1 << 20, || PATIENCE).await.is_some() }
        });
        tokio::task::yield_now().await;
        let small = tokio::spawn({
            let room = room.clone();
            async move { room.take(1, || PATIENCE).await.is_some() }
        });
        tokio::task::yield_now().await;
        assert!(!small.is_finished(), "it came later");
        drop(first);
        assert!(large.await.unwrap() && small.await.unwrap());
    }
}
