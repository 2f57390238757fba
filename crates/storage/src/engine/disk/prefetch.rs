//! The disk engine's prefetches, which run on tokio's blocking threads and fill the block cache and the page cache.

use std::sync::Arc;
use std::time::Duration;

use super::{DiskEngine, EngineFiles};
use crate::engine::writer::{MemtablePage, Memtables};
use crate::engine::{ColumnFamily, DiskReader, EngineRead, KeyRange, ReadKind};

/// How long a closing engine waits for the prefetches that keep its directory locked.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

impl DiskEngine {
    pub(super) fn wait_for_prefetches(&self) {
        drop(self.prefetches.try_write_for(CLOSE_TIMEOUT));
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
            let bytes = monitor.observe_prefetch(read.kind(), || load(&*files.upgrade()?, &memtables, &read));
            done(bytes.unwrap_or(0));
        });
    }

    fn blocked_time(&self) -> Duration {
        self.monitor.blocked_time()
    }
}

/// Returns the length of the records of `read`. Errors are ignored, because the caller's own read reports them.
fn load(
    files: &EngineFiles,
    memtables: &Memtables,
    EngineRead { family, key, scan }: &EngineRead,
) -> Option<usize> {
    let _turn = files.sstables.begin_prefetch();
    let Some((to, limit)) = scan else { return Some(files.sstables.get(*family, key).ok()??.len()) };
    if to.as_ref().is_some_and(|to| to <= key) {
        return None;
    }
    let MemtablePage { changes, next } = memtables.range(*family, key, to.as_deref(), *limit).ok()?;
    let keys = KeyRange::new(key, next.as_deref().or(to.as_deref()));
    Some(files.sstables.scan_page(*family, &keys, changes, *limit).ok()?.bytes())
}
