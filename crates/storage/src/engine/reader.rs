//! The interface through which reads are prefetched, and the detection of a slow disk.

use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{ColumnFamily, ScanLimit};

/// A shorter wait costs less than passing the read to another thread.
const WAIT_MIN: Duration = Duration::from_micros(50);
/// After a caller has waited, reads count as slow for this many times the wait. Rare misses therefore block the caller
/// for a twentieth of its time at most.
const BACKOFF_FACTOR: u32 = 20;
/// The factor for the wait of a prefetch. It is lower, because reader threads also wait for each other.
const PREFETCH_BACKOFF_FACTOR: u32 = 4;
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// The arguments of one call of [`Engine::get`](super::Engine::get) or [`Engine::scan_page`](super::Engine::scan_page).
/// `K` is the type of the keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EngineRead<K = Bytes> {
    /// The column family that is read.
    pub family: ColumnFamily,
    /// The key of a lookup, or the first key of a scan.
    pub key: K,
    /// The exclusive end and the limit of a scan, or `None` for a lookup.
    pub scan: Option<(Option<K>, ScanLimit)>,
}

/// The kinds of read. One kind may be slow while the other finds its data in a cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadKind {
    /// A read of one key.
    Lookup,
    /// A read of a range of keys.
    Scan,
}

impl<K> EngineRead<K> {
    /// Describes a read of one key.
    pub const fn lookup(family: ColumnFamily, key: K) -> Self {
        Self { family, key, scan: None }
    }

    /// Returns the kind of the read.
    pub const fn kind(&self) -> ReadKind {
        if self.scan.is_some() { ReadKind::Scan } else { ReadKind::Lookup }
    }
}

impl From<EngineRead<&[u8]>> for EngineRead {
    fn from(EngineRead { family, key, scan }: EngineRead<&[u8]>) -> Self {
        let copy = Bytes::copy_from_slice;
        Self { family, key: copy(key), scan: scan.map(|(to, limit)| (to.map(copy), limit)) }
    }
}

/// Loads an engine's data into its caches without blocking the caller.
pub trait DiskReader: Debug + Send + Sync {
    /// Returns true if recent reads of this kind have waited for the disk.
    fn is_slow(&self, kind: ReadKind) -> bool;

    /// Returns true if `read` is known not to need the disk.
    fn is_in_memory(&self, read: &EngineRead) -> bool;

    /// Starts `read` in the background, and discards its result. Afterwards, calls `done` with the number of bytes in
    /// the records. The caller must be in a tokio runtime, and must limit the number of concurrent calls.
    fn prefetch(&self, read: EngineRead, done: Box<dyn FnOnce(usize) + Send>);

    /// Returns the total time for which reads, other than prefetches, have blocked their callers.
    fn blocked_time(&self) -> Duration;
}

/// Observes the reads of one engine, and decides whether they are slow.
#[derive(Debug, Default)]
pub(super) struct ReadMonitor {
    lookups: Mutex<ReadHistory>,
    scans: Mutex<ReadHistory>,
}

#[derive(Debug, Default)]
struct ReadHistory {
    /// The number of further reads without a wait after which reads count as fast.
    fast_reads_needed: u32,
    slow_until: Option<Instant>,
    blocked_time: Duration,
}

impl ReadMonitor {
    /// Runs a read for which the engine's caller waits.
    pub(super) fn observe_blocking<T>(&self, kind: ReadKind, read: impl FnOnce() -> T) -> T {
        let (output, wait) = measure_wait(read);
        self.record_blocking(kind, wait);
        output
    }

    /// Runs a read on a reader thread.
    pub(super) fn observe_prefetch<T>(&self, kind: ReadKind, read: impl FnOnce() -> T) -> T {
        let (output, wait) = measure_wait(read);
        self.history(kind).lock().record(kind, wait.map(|wait| PREFETCH_BACKOFF_FACTOR * wait));
        output
    }

    pub(super) fn is_slow(&self, kind: ReadKind) -> bool {
        let mut history = self.history(kind).lock();
        history.slow_until.take_if(|until| *until <= Instant::now());
        history.fast_reads_needed > 0 || history.slow_until.is_some()
    }

    pub(super) fn blocked_time(&self) -> Duration {
        self.lookups.lock().blocked_time + self.scans.lock().blocked_time
    }

    fn record_blocking(&self, kind: ReadKind, wait: Option<Duration>) {
        let mut history = self.history(kind).lock();
        history.record(kind, wait.map(|wait| BACKOFF_FACTOR * wait));
        history.blocked_time += wait.unwrap_or_default();
    }

    const fn history(&self, kind: ReadKind) -> &Mutex<ReadHistory> {
        match kind {
            ReadKind::Lookup => &self.lookups,
            ReadKind::Scan => &self.scans,
        }
    }
}

impl ReadHistory {
    /// Records a read. `backoff` is `None` if the read has not waited.
    fn record(&mut self, kind: ReadKind, backoff: Option<Duration>) {
        self.slow_until =
            self.slow_until.max(backoff.map(|backoff| Instant::now() + backoff.min(BACKOFF_MAX)));
        self.fast_reads_needed = match kind {
            _ if backoff.is_none() => self.fast_reads_needed.saturating_sub(1),
            ReadKind::Lookup => 128,
            // A scan that misses the caches waits for many blocks.
            ReadKind::Scan => 2048,
        };
    }
}

/// Runs `read`, and returns its duration if the thread has slept meanwhile. A read also takes long if its records are
/// large, or if the thread is preempted, but another thread would not help then.
fn measure_wait<T>(read: impl FnOnce() -> T) -> (T, Option<Duration>) {
    let sleeps = thread_sleeps();
    let began = Instant::now();
    let output = read();
    let elapsed = began.elapsed();
    let has_waited = elapsed >= WAIT_MIN && (sleeps.is_none() || thread_sleeps() != sleeps);
    (output, has_waited.then_some(elapsed))
}

/// Returns how often the calling thread has given up its processor, if the system reports that.
#[cfg(target_os = "linux")]
fn thread_sleeps() -> Option<std::ffi::c_long> {
    use nix::sys::resource::{UsageWho, getrusage};
    getrusage(UsageWho::RUSAGE_THREAD).ok().map(|usage| usage.voluntary_context_switches())
}

#[cfg(not(target_os = "linux"))]
const fn thread_sleeps() -> Option<std::ffi::c_long> {
    None
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn reads_stay_slow_for_both_a_time_and_a_number_of_fast_reads() {
        let wait = Duration::from_millis(1);
        for (millis, fast_reads, is_slow) in [(19, 128, true), (20, 127, true), (20, 128, false)] {
            let monitor = ReadMonitor::default();
            monitor.record_blocking(ReadKind::Lookup, Some(wait));
            advance(Duration::from_millis(millis)).await;
            (0..fast_reads).for_each(|_| monitor.observe_prefetch(ReadKind::Lookup, || ()));
            assert_eq!(
                [ReadKind::Lookup, ReadKind::Scan].map(|kind| monitor.is_slow(kind)),
                [is_slow, false]
            );
            assert_eq!(monitor.blocked_time(), wait);
        }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the sleep stands for a disk")]
    fn read_that_sleeps_counts_with_at_least_its_sleep() {
        let monitor = ReadMonitor::default();
        let sleep = Duration::from_millis(20);
        monitor.observe_blocking(ReadKind::Scan, || std::thread::sleep(sleep));
        assert!(monitor.blocked_time() >= sleep && monitor.is_slow(ReadKind::Scan));
    }
}
