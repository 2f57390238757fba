//! The prefetcher, which keeps the node's thread from waiting for a slow disk.
//!
//! Work that needs uncached data waits here, before it has changed anything, while another thread reads that data into
//! the caches. The work then runs as usual. With a fast disk, nothing waits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use chinwag_storage::{DiskReader, Engine, EngineRead, ReadAttempts, ReadKind};
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

/// The number of concurrent reads for requests on single keys. Each read needs a thread, for which the allocator keeps memory.
const REQUEST_READERS: u8 = 16;
/// The number of concurrent reads for all other work. Scans have their own readers, because they take much longer.
const STEP_READERS: u8 = 4;
/// The most prefetches that run at once.
pub(crate) const READERS_MAX: usize = (REQUEST_READERS + STEP_READERS) as usize;
/// A read occupies one reader for each time that its records are expected to have this length. Concurrent reads
/// therefore take about 5 MiB, and do not evict each other from the caches before they are used.
const BYTES_PER_READER: usize = ReadAttempts::STEP_BYTES;
/// The most requests that wait for the disk.
const PARKED_MAX: usize = 8192;

#[derive(Debug)]
pub(crate) struct Prefetcher {
    engine: Arc<dyn Engine>,
    request_readers: ReaderPool,
    step_readers: ReaderPool,
    /// The queue of each key that has parked requests. Equal keys of different buckets share a queue.
    keys: Mutex<BTreeMap<Bytes, Arc<KeyQueue>>>,
    parked: AtomicUsize,
    /// Tracks the steps that wait for a prefetch.
    waiting_steps: TaskTracker,
}

/// Limits the number and the bytes of concurrent reads.
#[derive(Debug)]
struct ReaderPool {
    size: u8,
    /// The next read holds this lock while it waits for readers, and so is sized by a recent average.
    permits: tokio::sync::Mutex<Arc<Semaphore>>,
    average: Arc<Mutex<AverageRead>>,
}

/// The moving averages of recent reads. The length of a record is not known before the record is read.
#[derive(Debug, Clone, Copy, Default)]
struct AverageRead {
    time: Duration,
    bytes: usize,
}

/// A fair lock, which holds the reads that were made for the key's earlier requests.
type KeyQueue = tokio::sync::Mutex<Vec<EngineRead>>;

/// A request's place in the queue of its key.
#[derive(Debug)]
pub(crate) struct ParkedRequest {
    prefetcher: Arc<Prefetcher>,
    key: Bytes,
    queue: Arc<KeyQueue>,
    reads: Vec<EngineRead>,
}

impl Prefetcher {
    pub(crate) fn new(engine: Arc<dyn Engine>) -> Self {
        Self {
            engine,
            request_readers: ReaderPool::new(REQUEST_READERS),
            step_readers: ReaderPool::new(STEP_READERS),
            keys: Mutex::default(),
            parked: AtomicUsize::new(0),
            waiting_steps: TaskTracker::new(),
        }
    }

    /// Runs an operation of the store, and repeats it after each prefetch that it needs. See [`ReadAttempts::run`] for the
    /// rule that `operation` must follow.
    pub(crate) async fn run<T>(&self, mut operation: impl FnMut() -> T) -> T {
        let mut attempts = ReadAttempts::default();
        loop {
            let reads = match attempts.run(&mut operation) {
                Ok(output) => return output,
                Err(reads) => reads,
            };
            self.load(reads).await;
        }
    }

    /// Prefetches as many of `reads` as one step can use.
    pub(crate) async fn load(&self, reads: Vec<EngineRead>) {
        let _waiting = self.waiting_steps.token();
        let mut results = stream::iter(reads)
            .map(|read| self.step_readers.read(&*self.engine, read))
            .buffered(STEP_READERS.into());
        let mut total_bytes = 0;
        while total_bytes < ReadAttempts::STEP_BYTES
            && let Some(bytes) = results.next().await
        {
            total_bytes += bytes;
        }
    }

    /// Returns false if no request has to be [parked](Self::park) now.
    pub(crate) fn is_active(&self) -> bool {
        self.parked() > 0 || self.engine.reader().is_some_and(|reader| reader.is_slow(ReadKind::Lookup))
    }

    /// Parks a request for `key` if the request needs `reads`, or if an earlier request for that key is still parked.
    pub(crate) fn park(self: &Arc<Self>, key: &Bytes, reads: Vec<EngineRead>) -> Option<ParkedRequest> {
        let mut keys = self.keys.lock();
        if reads.is_empty() && !keys.contains_key(key) {
            return None;
        }
        self.parked.fetch_add(1, Relaxed);
        let queue = keys.entry(key.clone()).or_default().clone();
        Some(ParkedRequest { prefetcher: self.clone(), key: key.clone(), queue, reads })
    }

    /// Estimates how long the newest parked request waits for a reader. Returns `None` if too many requests are parked.
    pub(crate) fn request_backlog(&self) -> Option<Duration> {
        (self.parked() <= PARKED_MAX).then(|| self.request_readers.backlog(self.keys.lock().len()))
    }

    /// Estimates how long a new scan would wait for a reader.
    pub(crate) fn step_backlog(&self) -> Duration {
        self.step_readers.backlog(self.waiting_steps.len())
    }

    /// Returns the number of parked requests.
    pub(crate) fn parked(&self) -> usize {
        self.parked.load(Relaxed)
    }

    /// See [`DiskReader::blocked_time`].
    pub(crate) fn blocked_time(&self) -> Duration {
        self.engine.reader().map(DiskReader::blocked_time).unwrap_or_default()
    }
}

impl ReaderPool {
    fn new(size: u8) -> Self {
        Self { size, permits: Arc::new(Semaphore::new(size.into())).into(), average: Arc::default() }
    }

    /// Returns the number of readers that the next read occupies.
    fn readers_per_read(&self) -> u8 {
        let readers = (self.average.lock().bytes + BYTES_PER_READER / 2) / BYTES_PER_READER;
        u8::try_from(readers).unwrap_or(u8::MAX).clamp(1, self.size)
    }

    /// Estimates how long the last of this many reads waits for a reader.
    fn backlog(&self, reads: usize) -> Duration {
        let concurrent = self.size / self.readers_per_read();
        let waiting = u32::try_from(reads.saturating_sub(concurrent.into())).unwrap_or(u32::MAX);
        self.average.lock().time.saturating_mul(waiting) / u32::from(concurrent)
    }

    /// Prefetches `read`, and returns the length of its records. A read that has begun keeps its readers until it ends,
    /// even if the caller gives up.
    async fn read(&self, engine: &dyn Engine, read: EngineRead) -> usize {
        let Some(reader) = engine.reader() else { return 0 };
        let permits = self.permits.lock().await;
        let permit = permits.clone().acquire_many_owned(self.readers_per_read().into()).await;
        drop(permits);
        let (sender, result) = oneshot::channel();
        let average = self.average.clone();
        let began = Instant::now();
        let done = move |bytes| {
            average.lock().record(began.elapsed(), bytes);
            // The caller releases the readers, so that no further read begins for a step that has enough.
            sender.send((bytes, permit)).ok();
        };
        reader.prefetch(read, Box::new(done));
        result.await.map_or(0, |(bytes, _permit)| bytes)
    }
}

impl AverageRead {
    fn record(&mut self, time: Duration, bytes: usize) {
        self.time = (self.time * 15 + time) / 16;
        self.bytes = (self.bytes * 3 + bytes) / 4;
    }
}

impl ParkedRequest {
    /// Waits for the key's earlier requests, and for the disk. The caller must then dispatch the request without yielding.
    pub(crate) async fn wait(&self) {
        let Self { prefetcher, queue, reads, .. } = self;
        let mut finished = queue.lock().await;
        for read in reads {
            if !finished.contains(read) {
                prefetcher.request_readers.read(&*prefetcher.engine, read.clone()).await;
                finished.push(read.clone());
            }
        }
    }
}

impl Drop for ParkedRequest {
    fn drop(&mut self) {
        let mut keys = self.prefetcher.keys.lock();
        self.prefetcher.parked.fetch_sub(1, Relaxed);
        // The map has the other reference.
        if Arc::strong_count(&self.queue) == 2 {
            keys.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use chinwag_storage::{ColumnFamily, EngineInterceptor, InterceptedEngine, MemoryEngine};
    use futures_util::future::join_all;

    use super::*;

    /// A disk that takes one second to read a record.
    #[derive(Debug)]
    struct SlowDisk {
        record_bytes: usize,
        reads: Arc<AtomicUsize>,
    }

    impl EngineInterceptor for SlowDisk {
        fn reader(&self) -> Option<&dyn DiskReader> {
            Some(self)
        }
    }

    impl DiskReader for SlowDisk {
        fn is_slow(&self, _kind: ReadKind) -> bool {
            true
        }

        fn is_in_memory(&self, _read: &EngineRead) -> bool {
            false
        }

        fn prefetch(&self, _read: EngineRead, done: Box<dyn FnOnce(usize) + Send>) {
            self.reads.fetch_add(1, Relaxed);
            let bytes = self.record_bytes;
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_secs(1)).await;
                done(bytes);
            });
        }

        fn blocked_time(&self) -> Duration {
            Duration::ZERO
        }
    }

    #[tokio::test(start_paused = true)]
    async fn large_records_are_read_fewer_at_a_time_and_end_a_step() {
        let lookups =
            Vec::from_iter((0..32).map(|key| EngineRead::lookup(ColumnFamily::Keys, vec![key].into())));
        for (record_bytes, concurrent, per_step) in [(1000, 16, 32), (1 << 20, 4, 1), (16 << 20, 1, 1)] {
            let reads = Arc::<AtomicUsize>::default();
            let disk = SlowDisk { record_bytes, reads: reads.clone() };
            let engine =
                InterceptedEngine { inner: Arc::new(MemoryEngine::default()), interceptor: Arc::new(disk) };
            let prefetcher = Arc::new(Prefetcher::new(Arc::new(engine)));
            let measure = async || {
                let began = Instant::now();
                let parked = lookups.iter().filter_map(|read| prefetcher.park(&read.key, vec![read.clone()]));
                join_all(parked.map(async |request| request.wait().await)).await;
                let concurrent = 32 / began.elapsed().as_secs();
                reads.store(0, Relaxed);
                prefetcher.load(lookups.clone()).await;
                (concurrent, reads.load(Relaxed))
            };
            // The first reads reveal the length of the records.
            measure().await;
            assert_eq!(measure().await, (concurrent, per_step), "{record_bytes} bytes");
        }
    }
}
