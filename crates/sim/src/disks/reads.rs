//! The read latency of a simulated disk, which serves any number of reads at once.
//!
//! A prefetch takes that latency. A read on the node's thread cannot wait in virtual time, so the disk only adds the
//! latency to the time that the thread would have been blocked, unless the record was recently read or written.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use chinwag_fuzz_net::PreciseTimer;
use chinwag_node::storage::{
    ColumnFamily, Commit, DiskReader, Engine, EngineRead, ReadError, ReadKind, WriteBatch,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::EngineInterceptor;

/// The number of recent reads and writes whose data counts as cached.
const CACHED_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct ReadLatency(Arc<Mutex<ReadState>>);

#[derive(Debug, Default)]
struct ReadState {
    /// The latency, and the instant at which it ends.
    fault: Option<(Duration, Instant)>,
    /// The first key and the number of records of the recent reads and writes, beginning with the newest one.
    cached: VecDeque<(ColumnFamily, Vec<u8>, usize)>,
    blocked_time: Duration,
}

impl ReadLatency {
    /// Replaces the latency, and empties the cache.
    pub(super) fn set(&self, latency: Duration, lasting: Duration) {
        let mut state = self.0.lock();
        state.fault = Some((latency, Instant::now() + lasting));
        state.cached.clear();
    }
}

impl ReadState {
    fn latency(&self) -> Option<Duration> {
        self.fault.filter(|&(_, end)| Instant::now() < end).map(|(latency, _)| latency)
    }

    fn add_to_cache(&mut self, family: ColumnFamily, key: &[u8], records: usize) {
        self.cached.truncate(CACHED_MAX - 1);
        self.cached.push_front((family, key.to_vec(), records));
    }
}

impl EngineInterceptor for ReadLatency {
    fn commit(&self, inner: &dyn Engine, batch: WriteBatch) -> Commit {
        let mut state = self.0.lock();
        if state.latency().is_some() {
            batch.changes().for_each(|(family, key, _)| state.add_to_cache(family, key, 1));
        }
        inner.commit(batch)
    }

    fn check_read(
        &self,
        _inner: &dyn Engine,
        EngineRead { family, key, scan }: EngineRead<&[u8]>,
    ) -> Result<(), ReadError> {
        let mut state = self.0.lock();
        let records = scan.map_or(1, |(_, limit)| limit.records);
        if let Some(latency) = state.latency()
            && family != ColumnFamily::Meta
            && !state.cached.iter().any(|cached| cached.0 == family && cached.1 == key && cached.2 >= records)
        {
            state.blocked_time += latency;
            state.add_to_cache(family, key, records);
        }
        Ok(())
    }

    fn reader(&self) -> Option<&dyn DiskReader> {
        Some(self)
    }
}

impl DiskReader for ReadLatency {
    fn is_slow(&self, _kind: ReadKind) -> bool {
        self.0.lock().latency().is_some()
    }

    fn is_in_memory(&self, read: &EngineRead) -> bool {
        read.family == ColumnFamily::Meta
    }

    fn prefetch(&self, read: EngineRead, done: Box<dyn FnOnce(usize) + Send>) {
        let state = self.0.clone();
        let end = Instant::now() + state.lock().latency().unwrap_or_default();
        tokio::spawn(async move {
            PreciseTimer::simulated().sleep_until(end).await;
            state.lock().add_to_cache(
                read.family,
                &read.key,
                read.scan.map_or(1, |(_, limit)| limit.records),
            );
            done(0);
        });
    }

    fn blocked_time(&self) -> Duration {
        self.0.lock().blocked_time
    }
}
