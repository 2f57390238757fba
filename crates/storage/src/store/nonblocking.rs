//! Runs operations of the store without waiting for a slow disk.
//!
//! Within an *attempt*, a read that may wait for the disk fails with [`ReadError::WouldBlock`]. The caller prefetches
//! that read, and repeats the operation, whose read then finds its data in a cache. No record passes between the two
//! reads, so a concurrent write cannot make a result stale.
//!
//! An operation must keep its progress after that error. Once an operation has committed a batch, or has called
//! [`require`] or [`allow_blocking`], its further reads do not fail in this way.

use std::cell::RefCell;
use std::collections::BTreeSet;

use bytes::Bytes;

use super::Store;
use super::replica::StoreState;
use crate::engine::{
    ColumnFamily, Commit, Engine, EngineInterceptor, EngineRead, ReadError, ReadKind, WriteBatch,
};
use crate::format;
use crate::key::StoreKey;

/// After this many attempts, an operation blocks instead, so that it ends even if each attempt needs other reads.
const ATTEMPTS_MAX: usize = 64;

thread_local! {
    /// The attempt that this thread is running. The reads of other threads are not part of it.
    static ATTEMPT: RefCell<Option<Attempt>> = const { RefCell::new(None) };
}

struct Attempt {
    earlier: ReadAttempts,
    missing: Vec<EngineRead>,
    may_block: bool,
}

/// The attempts at one operation, which must not wait for a slow disk.
///
/// # Examples
/// ```
/// use chinwag_storage::{EngineRead, ReadAttempts, ReadError, StatePage, Store};
///
/// async fn first_page(store: &Store, prefetch: impl AsyncFn(Vec<EngineRead>)) -> Result<StatePage, ReadError> {
///     let mut attempts = ReadAttempts::default();
///     loop {
///         match attempts.run(|| store.scan(None, 100)) {
///             Ok(page) => return page,
///             Err(reads) => prefetch(reads).await,
///         }
///     }
/// }
/// ```
#[derive(Debug, Default)]
pub struct ReadAttempts {
    /// The reads that earlier attempts have returned.
    prefetched: BTreeSet<ReadIdentity>,
    count: usize,
}

impl ReadAttempts {
    /// Calls `operation`, which uses a [`Store`], and returns its output. Until its last read or its first write,
    /// `operation` must have no effect that cannot be repeated. After a success, `self` is ready for another operation.
    ///
    /// # Errors
    /// If a read would have waited for the disk, discards the output, and returns the reads to
    /// [prefetch](crate::DiskReader::prefetch) before the next attempt. The operation needs them in that order, and
    /// ends after about [`STEP_BYTES`](Self::STEP_BYTES) of records.
    pub fn run<T>(&mut self, operation: impl FnOnce() -> T) -> Result<T, Vec<EngineRead>> {
        /// Restores the enclosing attempt, even after a panic.
        struct Enclosing(Option<Attempt>);
        impl Drop for Enclosing {
            fn drop(&mut self) {
                ATTEMPT.set(self.0.take());
            }
        }
        let may_block = self.count >= ATTEMPTS_MAX;
        let attempt = Attempt { earlier: std::mem::take(self), missing: Vec::new(), may_block };
        let _enclosing = Enclosing(ATTEMPT.replace(Some(attempt)));
        let output = operation();
        let Some(Attempt { earlier, missing, .. }) = ATTEMPT.take().filter(|it| !it.missing.is_empty())
        else {
            return Ok(output);
        };
        *self = Self { count: earlier.count + 1, ..earlier };
        self.prefetched.extend(missing.iter().map(identify));
        Err(missing)
    }

    /// The length of the records after which an operation on several keys ends.
    pub const STEP_BYTES: usize = super::scan::PAGE.bytes;
}

/// The column family, the first key and the limits of a read. The end of a scan is left out, because it may depend on the time.
type ReadIdentity = (ColumnFamily, Bytes, Option<[usize; 2]>);

fn identify(read: &EngineRead) -> ReadIdentity {
    (read.family, read.key.clone(), read.scan.as_ref().map(|(_, limit)| [limit.records, limit.bytes]))
}

/// Applies the current attempt to every read of a store.
#[derive(Debug)]
pub(super) struct AttemptInterceptor;

impl EngineInterceptor for AttemptInterceptor {
    fn commit(&self, inner: &dyn Engine, batch: WriteBatch) -> Commit {
        debug_assert!(
            ATTEMPT.with_borrow(|attempt| attempt.as_ref().is_none_or(|it| it.missing.is_empty())),
            "an operation has ignored `ReadError::WouldBlock`, and so would repeat this write"
        );
        allow_blocking();
        inner.commit(batch)
    }

    fn check_read(&self, inner: &dyn Engine, read: EngineRead<&[u8]>) -> Result<(), ReadError> {
        check(inner, read.kind(), std::iter::once_with(|| read.into()))
    }
}

/// Lets the further reads of the current attempt wait for the disk, because the operation cannot be repeated from here on.
pub(super) fn allow_blocking() {
    ATTEMPT.with_borrow_mut(|attempt| attempt.iter_mut().for_each(|attempt| attempt.may_block = true));
}

/// Announces all further reads of an operation, so that they are prefetched together. Fails if any of them would block.
pub(super) fn require(
    engine: &dyn Engine,
    kind: ReadKind,
    reads: impl IntoIterator<Item = EngineRead>,
) -> Result<(), ReadError> {
    check(engine, kind, reads).map(|()| allow_blocking())
}

fn check(
    engine: &dyn Engine,
    kind: ReadKind,
    reads: impl IntoIterator<Item = EngineRead>,
) -> Result<(), ReadError> {
    ATTEMPT.with_borrow_mut(|attempt| {
        let Some(Attempt { earlier, missing, may_block: false }) = attempt else { return Ok(()) };
        missing.extend(
            slow_reads(engine, kind, reads).filter(|read| !earlier.prefetched.contains(&identify(read))),
        );
        if missing.is_empty() { Ok(()) } else { Err(ReadError::WouldBlock) }
    })
}

/// Returns those of `reads` that may wait for a slow disk. With a fast disk, `reads` is not consumed.
pub(super) fn slow_reads(
    engine: &dyn Engine,
    kind: ReadKind,
    reads: impl IntoIterator<Item = EngineRead>,
) -> impl Iterator<Item = EngineRead> {
    let reader = engine.reader().filter(|reader| reader.is_slow(kind));
    reader.map(|reader| reads.into_iter().filter(|read| !reader.is_in_memory(read))).into_iter().flatten()
}

impl Store {
    /// Returns the reads for which a get, a write or a hint of `key` may have to wait, if the disk is slow.
    #[must_use]
    pub fn slow_reads(&self, key: &StoreKey) -> Vec<EngineRead> {
        let inner = self.lock();
        let hint = |target| EngineRead::lookup(ColumnFamily::Hints, format::hint_key(target, key));
        let reads = inner.uncached_reads([key]).chain(inner.backlogs.targets().map(hint));
        slow_reads(&*self.engine, ReadKind::Lookup, reads).collect()
    }

    /// Announces that the rest of an [attempt](ReadAttempts) reads or writes `keys`. Afterwards, no read of that attempt
    /// fails with [`ReadError::WouldBlock`], so the caller may have effects that cannot be repeated.
    ///
    /// # Errors
    /// [`ReadError::WouldBlock`] if some of the keys must be prefetched first.
    pub fn require_keys<'a>(&self, keys: impl IntoIterator<Item = &'a StoreKey>) -> Result<(), ReadError> {
        self.lock().require_keys(keys)
    }
}

impl StoreState {
    /// See [`Store::require_keys`].
    pub(super) fn require_keys<'a>(
        &self,
        keys: impl IntoIterator<Item = &'a StoreKey>,
    ) -> Result<(), ReadError> {
        require(&*self.engine, ReadKind::Lookup, self.uncached_reads(keys))
    }

    fn uncached_reads<'a>(
        &self,
        keys: impl IntoIterator<Item = &'a StoreKey>,
    ) -> impl Iterator<Item = EngineRead> {
        let uncached = keys.into_iter().filter(|key| self.cache.get(key).is_none());
        uncached.map(|key| EngineRead::lookup(ColumnFamily::Keys, format::state_key(key)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
    use std::time::Duration;

    use super::*;
    use crate::engine::{DiskReader, InterceptedEngine, MemoryEngine};

    /// A disk that counts as fast until its first read has given up.
    #[derive(Debug, Default)]
    struct SlowingDisk(AtomicBool);

    impl EngineInterceptor for SlowingDisk {
        fn check_read(&self, _inner: &dyn Engine, _read: EngineRead<&[u8]>) -> Result<(), ReadError> {
            if self.0.swap(true, Relaxed) { Ok(()) } else { Err(ReadError::WouldBlock) }
        }

        fn reader(&self) -> Option<&dyn DiskReader> {
            Some(self)
        }
    }

    impl DiskReader for SlowingDisk {
        fn is_slow(&self, _kind: ReadKind) -> bool {
            self.0.load(Relaxed)
        }

        fn is_in_memory(&self, _read: &EngineRead) -> bool {
            false
        }

        fn prefetch(&self, _read: EngineRead, done: Box<dyn FnOnce(usize) + Send>) {
            done(0);
        }

        fn blocked_time(&self) -> Duration {
            Duration::ZERO
        }
    }

    #[test]
    fn scan_that_finds_the_disk_slow_is_prefetched_in_an_attempt_and_otherwise_repeated() {
        let scan = || {
            let disk = InterceptedEngine {
                inner: Arc::new(MemoryEngine::new()),
                interceptor: Arc::new(SlowingDisk::default()),
            };
            let engine =
                InterceptedEngine { inner: Arc::new(disk), interceptor: Arc::new(AttemptInterceptor) };
            engine.scan(ColumnFamily::Keys, b"first", None, 1)
        };
        assert_eq!(ReadAttempts::default().run(scan).unwrap_err()[0].key, "first");
        assert_eq!(scan(), Ok(Vec::new()));
    }
}
