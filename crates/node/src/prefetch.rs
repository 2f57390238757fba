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
/// The number of concurrent reads for one step.
const READS_PER_STEP: usize = 4;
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

/// Limits the number of concurrent reads.
#[derive(Debug)]
struct ReaderPool {
    size: u8,
    permits: Arc<Semaphore>,
    /// The moving average of the time of one read.
    read_time: Arc<Mutex<Duration>>,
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
            .buffered(READS_PER_STEP);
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
        Self { size, permits: Arc::new(Semaphore::new(size.into())), read_time: Arc::default() }
    }

    /// Estimates how long the last of this many reads waits for a reader.
    fn backlog(&self, reads: usize) -> Duration {
        let waiting = u32::try_from(reads.saturating_sub(self.size.into())).unwrap_or(u32::MAX);
        self.read_time.lock().saturating_mul(waiting) / u32::from(self.size)
    }

    /// Prefetches `read`, and returns the length of its records. A read that has begun keeps its reader until it ends, even
    /// if the caller gives up.
    async fn read(&self, engine: &dyn Engine, read: EngineRead) -> usize {
        let Some(reader) = engine.reader() else { return 0 };
        let permit = self.permits.clone().acquire_owned().await;
        let (sender, bytes) = oneshot::channel();
        let read_time = self.read_time.clone();
        let began = Instant::now();
        let done = move |bytes| {
            let mut average = read_time.lock();
            *average = (*average * 15 + began.elapsed()) / 16;
            drop((average, permit));
            sender.send(bytes).ok();
        };
        reader.prefetch(read, Box::new(done));
        bytes.await.unwrap_or(0)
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
