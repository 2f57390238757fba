//! A storage engine that wraps another engine, so that the store, a simulation or a test can change parts of its behavior.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;

use super::{
    AdmissionError, CloseError, ColumnFamily, Commit, DiskReader, Durability, Engine, EngineHealth,
    EngineRead, EngineStatistics, ErasureStatus, LossReport, ReadError, ScanLimit, ScanPage, SyncObserver,
    WriteBatch,
};

/// The behavior that an [`InterceptedEngine`] changes. The default methods change nothing.
pub trait EngineInterceptor: Debug + Send + Sync {
    /// Commits `batch` to `inner`. An interceptor may alter the batch, or delay the commit.
    fn commit(&self, inner: &dyn Engine, batch: WriteBatch) -> Commit {
        inner.commit(batch)
    }

    /// Runs before each read of `inner`.
    ///
    /// # Errors
    /// Returns the error with which the read must fail.
    fn check_read(&self, _inner: &dyn Engine, _read: EngineRead<&[u8]>) -> Result<(), ReadError> {
        Ok(())
    }

    /// Returns the interface for prefetching. `None` selects that of the inner engine.
    fn reader(&self) -> Option<&dyn DiskReader> {
        None
    }

    /// Returns true if scans of the column family should return nothing.
    fn hides(&self, _family: ColumnFamily) -> bool {
        false
    }

    /// Returns the error with which admission control rejects batches. `None` lets the inner engine decide.
    fn rejection(&self) -> Option<AdmissionError> {
        None
    }

    /// Returns the health to report. `None` reports the health of the inner engine.
    fn health(&self) -> Option<EngineHealth> {
        None
    }

    /// Returns the [durability](Engine::durability) to report.
    fn durability(&self, inner: &dyn Engine) -> Option<Durability> {
        inner.durability()
    }

    /// Runs after the inner engine has been closed.
    fn closed(&self) {}
}

/// An engine that passes every call to another engine, unless an interceptor changes the call.
///
/// For faults of the disk below an engine, see [`SimulatedDisk`](crate::SimulatedDisk).
#[derive(Debug)]
pub struct InterceptedEngine {
    /// The engine that stores the records.
    pub inner: Arc<dyn Engine>,
    /// The interceptor, which a test may keep a handle to and change while the node runs.
    pub interceptor: Arc<dyn EngineInterceptor>,
}

impl Engine for InterceptedEngine {
    fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.interceptor.check_read(&*self.inner, EngineRead::lookup(family, key))?;
        self.inner.get(family, key)
    }

    fn scan_page(
        &self,
        family: ColumnFamily,
        from: &[u8],
        to: Option<&[u8]>,
        limit: ScanLimit,
    ) -> Result<ScanPage, ReadError> {
        let read = EngineRead { family, key: from, scan: Some((to, limit)) };
        self.interceptor.check_read(&*self.inner, read)?;
        if self.interceptor.hides(family) {
            return Ok(ScanPage::default());
        }
        match self.inner.try_scan_page(family, from, to, limit) {
            Err(ReadError::WouldBlock) => {
                // The interceptor has allowed the scan before the disk was known to be slow.
                self.interceptor.check_read(&*self.inner, read)?;
                self.inner.scan_page(family, from, to, limit)
            }
            result => result,
        }
    }

    fn reader(&self) -> Option<&dyn DiskReader> {
        self.interceptor.reader().or_else(|| self.inner.reader())
    }

    fn admit(&self) -> Result<(), AdmissionError> {
        self.interceptor.rejection().map_or_else(|| self.inner.admit(), Err)
    }

    fn commit(&self, batch: WriteBatch) -> Commit {
        self.interceptor.commit(&*self.inner, batch)
    }

    fn health(&self) -> EngineHealth {
        self.interceptor.health().unwrap_or_else(|| self.inner.health())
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

    fn start_erasure(&self) {
        self.inner.start_erasure();
    }

    fn erasure_status(&self) -> ErasureStatus {
        self.inner.erasure_status()
    }

    fn release_memory(&self) {
        self.inner.release_memory();
    }

    fn statistics(&self) -> EngineStatistics {
        self.inner.statistics()
    }

    fn on_sync(&self, observer: SyncObserver) {
        self.inner.on_sync(observer);
    }

    fn durability(&self) -> Option<Durability> {
        self.interceptor.durability(&*self.inner)
    }

    fn close(&self) -> Result<(), CloseError> {
        let result = self.inner.close();
        self.interceptor.closed();
        result
    }
}
