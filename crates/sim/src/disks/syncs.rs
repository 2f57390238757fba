//! The time that a simulated disk takes to sync, with group commit.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_fuzz_net::PreciseTimer;
use chinwag_node::storage::{
    AdmissionError, CloseError, ColumnFamily, Commit, Durability, Engine, EngineHealth, LossReport,
    ReadError, RecordPage, WriteBatch,
};
use parking_lot::Mutex;
use tokio::task::yield_now;
use tokio::time::Instant;

/// The syncs of one disk. At most one sync is in progress, and at most one waits.
#[derive(Debug)]
pub(super) struct SyncSchedule {
    sync_time: Duration,
    /// The period of the last sync that was scheduled.
    last: Mutex<Range<Instant>>,
    timer: PreciseTimer,
}

impl SyncSchedule {
    pub(super) fn new(sync_time: Duration) -> Self {
        Self { sync_time, last: Mutex::new(Instant::now()..Instant::now()), timer: PreciseTimer::simulated() }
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

    /// Waits until the sync in progress has ended.
    pub(super) async fn finish_current(self: Arc<Self>) {
        let Range { start, end } = self.last.lock().clone();
        self.timer.sleep_until(if start > Instant::now() { start } else { end }).await;
        yield_now().await;
    }
}

/// An engine whose commits resolve when a [`SyncSchedule`] allows.
#[derive(Debug)]
pub(super) struct TimedEngine {
    pub(super) inner: Arc<dyn Engine>,
    pub(super) syncs: Arc<SyncSchedule>,
}

impl Engine for TimedEngine {
    fn commit(&self, batch: WriteBatch) -> Commit {
        let syncs_every_write = matches!(self.inner.durability(), Some(Durability::Fsync));
        let time = self.syncs.submit(batch.is_synced() || (syncs_every_write && !batch.is_empty()));
        let commit = self.inner.commit(batch);
        if time > Instant::now() {
            commit.not_before(time, self.syncs.timer.sleep_until(time))
        } else {
            commit
        }
    }

    fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.inner.get(family, key)
    }

    fn scan(
        &self,
        family: ColumnFamily,
        from: &[u8],
        to: Option<&[u8]>,
        limit: usize,
    ) -> Result<RecordPage, ReadError> {
        self.inner.scan(family, from, to, limit)
    }

    fn admit(&self) -> Result<(), AdmissionError> {
        self.inner.admit()
    }

    fn has_new_losses(&self) -> bool {
        self.inner.has_new_losses()
    }

    fn take_losses(&self) -> LossReport {
        self.inner.take_losses()
    }

    fn forget_losses(&self, handled: &LossReport) {
        self.inner.forget_losses(handled);
    }

    fn salvage(&self) -> Result<(), ReadError> {
        self.inner.salvage()
    }

    fn scrub(&self, bytes: u64) {
        self.inner.scrub(bytes);
    }

    fn reclaim(&self, removed: u64) -> bool {
        self.inner.reclaim(removed)
    }

    fn release_memory(&self) {
        self.inner.release_memory();
    }

    fn durability(&self) -> Option<Durability> {
        self.inner.durability()
    }

    fn health(&self) -> EngineHealth {
        self.inner.health()
    }

    fn close(&self) -> Result<(), CloseError> {
        self.inner.close()
    }
}

#[cfg(test)]
mod tests {
    use chinwag_node::storage::MemoryEngine;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn batches_that_arrive_during_a_sync_share_the_next_sync() {
        let syncs = Arc::new(SyncSchedule::new(Duration::from_millis(10)));
        let engine = TimedEngine { inner: Arc::new(MemoryEngine::new()), syncs };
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
