//! The time that a simulated disk takes to sync, with group commit.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use chinwag_fuzz_net::PreciseTimer;
use chinwag_node::storage::{Commit, Durability, Engine, WriteBatch};
use parking_lot::Mutex;
use tokio::task::yield_now;
use tokio::time::Instant;

use crate::EngineInterceptor;

/// The syncs of one disk. At most one sync is in progress, and at most one waits.
#[derive(Debug)]
pub(super) struct SyncSchedule {
    sync_time: Duration,
    durability: Durability,
    /// The period of the last sync that was scheduled.
    last: Mutex<Range<Instant>>,
    timer: PreciseTimer,
}

impl SyncSchedule {
    pub(super) fn new(sync_time: Duration, durability: Durability) -> Self {
        Self {
            sync_time,
            durability,
            last: Mutex::new(Instant::now()..Instant::now()),
            timer: PreciseTimer::simulated(),
        }
    }

    /// Returns the time at which a batch that is submitted now is committed. Batches commit in order, so a
    /// batch that needs no sync still waits for the syncs before it.
    fn submit(&self, needs_sync: bool) -> Instant {
        let now = Instant::now();
        let mut last = self.last.lock();
        if needs_sync && (last.is_empty() || last.start < now) {
            let start = last.end.max(now);
            *last = start..start + self.sync_time;
        }
        last.end
    }

    /// Returns the end of the last sync that was scheduled.
    pub(super) fn busy_until(&self) -> Instant {
        self.last.lock().end
    }

    /// Waits until the sync in progress has ended.
    pub(super) async fn finish_current(self: Arc<Self>) {
        let Range { start, end } = self.last.lock().clone();
        self.timer.sleep_until(if start > Instant::now() { start } else { end }).await;
        yield_now().await;
    }
}

/// A commit resolves when the schedule allows.
impl EngineInterceptor for SyncSchedule {
    fn commit(&self, inner: &dyn Engine, batch: WriteBatch) -> Commit {
        let syncs_every_write = self.durability == Durability::Fsync;
        let time = self.submit(batch.is_synced() || (syncs_every_write && !batch.is_empty()));
        let commit = inner.commit(batch);
        if time > Instant::now() { commit.not_before(time, self.timer.sleep_until(time)) } else { commit }
    }
}

#[cfg(test)]
mod tests {
    use chinwag_node::storage::MemoryEngine;
    use tokio::time::sleep;

    use super::*;
    use crate::InterceptedEngine;

    #[tokio::test(start_paused = true)]
    async fn batches_that_arrive_during_a_sync_share_the_next_sync() {
        let syncs = Arc::new(SyncSchedule::new(Duration::from_millis(10), Durability::Buffered));
        let engine = InterceptedEngine { inner: Arc::new(MemoryEngine::new()), interceptor: syncs };
        let synced = || WriteBatch::default().synced();
        let start = Instant::now();
        let mut commits = Vec::new();
        for batch in [synced(), WriteBatch::default(), synced(), synced()] {
            commits.push(engine.commit(batch));
            sleep(Duration::from_millis(2)).await;
        }
        assert!(commits.iter().all(|commit| commit.outcome().is_none()));
        for (commit, millis) in commits.into_iter().zip([10, 10, 20, 20]) {
            commit.await.unwrap();
            assert_eq!(start.elapsed().as_millis(), millis);
        }
        assert_eq!(engine.commit(WriteBatch::default()).outcome(), Some(Ok(())));
        assert_eq!(engine.commit(synced()).wait(), Ok(()));
    }
}
