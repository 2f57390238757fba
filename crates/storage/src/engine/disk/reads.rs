//! The disk engine's scans and prefetches. Prefetches run on tokio's blocking threads, and fill the block cache and the page cache.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::{DiskEngine, EngineFiles};
use crate::engine::losses::KeyRange;
use crate::engine::reader::ReadMonitor;
use crate::engine::writer::{MemtablePage, Memtables};
use crate::engine::{
    CloseError, ColumnFamily, DiskReader, EngineRead, ReadError, ReadKind, ScanLimit, ScanPage,
};

/// How long a closing engine waits for the prefetches that keep its directory locked.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

impl DiskEngine {
    /// Reads one page on the calling thread, and gives up at `deadline`.
    pub(super) fn scan_until(
        &self,
        family: ColumnFamily,
        from: &[u8],
        to: Option<&[u8]>,
        limit: ScanLimit,
        deadline: Option<Instant>,
    ) -> Result<ScanPage, ReadError> {
        let files = self.files()?;
        self.memtables.scan_page(family, from, to, limit, |keys, changes| {
            self.monitor
                .observe_blocking(ReadKind::Scan, || {
                    files.sstables.scan_page(family, &keys, changes, limit, deadline)
                })
                .inspect_err(|error| files.schedule_salvage(error, || keys))
        })
    }

    pub(super) fn wait_for_prefetches(&self) -> Result<(), CloseError> {
        self.prefetches
            .try_write_for(CLOSE_TIMEOUT)
            .map(drop)
            .ok_or(CloseError::Stalled { timeout: CLOSE_TIMEOUT })
    }
}

impl DiskReader for DiskEngine {
    fn is_slow(&self, kind: ReadKind) -> bool {
        self.monitor.is_slow(kind)
    }

    fn is_in_memory(&self, EngineRead { family, key, scan }: &EngineRead) -> bool {
        let may_be_stored = || self.files().is_ok_and(|files| files.sstables.may_contain(*family, key));
        scan.is_none()
            && (*family == ColumnFamily::Meta
                || self.memtables.get(*family, key) != Ok(None)
                || !may_be_stored())
    }

    #[expect(clippy::disallowed_methods, reason = "a simulation replaces this reader")]
    fn prefetch(&self, read: EngineRead, done: Box<dyn FnOnce(usize) + Send>) {
        let files = self.files().map(|files| Arc::downgrade(&files)).unwrap_or_default();
        let memtables = self.memtables.clone();
        let monitor = self.monitor.clone();
        let prefetches = self.prefetches.clone();
        tokio::task::spawn_blocking(move || {
            let _prefetching = prefetches.read();
            let bytes = files.upgrade().and_then(|files| load(&files, &memtables, &monitor, &read));
            done(bytes.unwrap_or(0));
        });
    }

    fn blocked_time(&self) -> Duration {
        self.monitor.blocked_time()
    }
}

impl Memtables {
    /// Returns one page of a scan. `scan_files` reads a range of the SSTables, and applies the memtables' changes.
    fn scan_page(
        &self,
        family: ColumnFamily,
        from: &[u8],
        to: Option<&[u8]>,
        limit: ScanLimit,
        scan_files: impl FnOnce(KeyRange, Vec<(Bytes, Option<Bytes>)>) -> Result<ScanPage, ReadError>,
    ) -> Result<ScanPage, ReadError> {
        if to.is_some_and(|to| to <= from) {
            return Ok(ScanPage::default());
        }
        // The memtables are read first, so a record that is flushed meanwhile is still found in the SSTables.
        let MemtablePage { changes, next } = self.range(family, from, to, limit)?;
        let page = scan_files(KeyRange::new(from, next.as_deref().or(to)), changes)?;
        Ok(ScanPage { next: page.next.or(next), ..page })
    }
}

/// Returns the length of the records of `read`. Errors are ignored, because the caller's own read reports them.
///
/// As in the caller's own read, `monitor` observes only the SSTables, because a wait for the memtables' lock does not
/// indicate a slow disk.
fn load(
    EngineFiles { sstables, .. }: &EngineFiles,
    memtables: &Memtables,
    monitor: &ReadMonitor,
    EngineRead { family, key, scan }: &EngineRead,
) -> Option<usize> {
    let _turn = sstables.begin_prefetch();
    let Some((to, limit)) = scan else {
        let record = monitor.observe_prefetch(ReadKind::Lookup, || sstables.get(*family, key));
        return Some(record.ok()??.len());
    };
    let scan_files = |keys, changes| {
        monitor.observe_prefetch(ReadKind::Scan, || sstables.scan_page(*family, &keys, changes, *limit, None))
    };
    Some(memtables.scan_page(*family, key, to.as_deref(), *limit, scan_files).ok()?.bytes())
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;
    use crate::engine::{DiskOptions, Engine as _, WriteBatch};

    #[tokio::test]
    async fn read_after_its_prefetch_loads_no_block() {
        let directory = tempfile::tempdir().unwrap();
        let engine = DiskEngine::open(directory.path(), DiskOptions::default()).unwrap();
        let family = ColumnFamily::Keys;
        let mut batch = WriteBatch::default();
        (0..100).for_each(|key| batch.put(family, [key], vec![key; 1000]));
        engine.commit(batch).await.unwrap();
        let lookup = |key| EngineRead::lookup(family, vec![key].into());
        assert!(engine.is_in_memory(&lookup(20)));
        engine.flush();
        assert!(!engine.is_in_memory(&lookup(20)) && engine.is_in_memory(&lookup(200)));

        let limit = ScanLimit { records: 30, bytes: usize::MAX };
        for (read, bytes) in
            [(lookup(20), 1000), (EngineRead { scan: Some((None, limit)), ..lookup(50) }, 30_000)]
        {
            let (sender, done) = oneshot::channel();
            engine.prefetch(read, Box::new(|bytes| sender.send(bytes).unwrap()));
            assert_eq!(done.await, Ok(bytes));
        }
        // The garbage collector would load blocks of its own.
        let files = engine.files().unwrap();
        let _paused = files.garbage_collector.lock();
        let misses = engine.statistics().block_cache_misses;
        engine.get(family, &[20]).unwrap();
        engine.scan_page(family, &[50], None, limit).unwrap();
        assert_eq!(engine.statistics().block_cache_misses, misses);
    }
}
