//! The garbage collector of SSTables: decides which files are rewritten to free the space of removed records.
//!
//! Leveled compaction starts when a level has grown. That suffices for overwrites, which add as many bytes as they
//! make obsolete, but a deletion adds almost none. The garbage collector therefore samples all files in passes, and rewrites
//! single files. Its decisions depend only on the stored data, and so not on how or when a record was removed.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::Instant;

use super::disk::EngineFiles;
use super::sstables::GarbageEstimate;
use super::writer::Memtables;

/// The pause between two passes.
pub(super) const PAUSE: Duration = Duration::from_secs(10);
/// Each key that a pass has sampled lengthens the next pause by this time, which bounds the cost in a large store.
const PAUSE_PER_SAMPLE: Duration = Duration::from_micros(500);
/// The share of garbage from which a file is rewritten. The files thus take at most 1.25 times their live data.
const GARBAGE_PERCENT: u64 = 20;
const GARBAGE_PERCENT_LOW_SPACE: u64 = 5;
/// A file is also rewritten, or the memtable flushed, if a scan may have to skip this many entries in a row.
const GAP_ENTRIES: u64 = 2048;
/// Less garbage than the size of a memtable divided by this number is not worth the syncs of a rewrite.
const NEGLIGIBLE_DIVISOR: u64 = 128;

/// The state of the garbage collector, which the maintenance worker owns.
#[derive(Debug)]
pub(super) struct GarbageCollector {
    memtables: Memtables,
    memtable_bytes_max: u64,
    /// The free space below which the disk is nearly full.
    low_space_bytes: u64,
    pass: Option<Pass>,
    next_pass: Option<Instant>,
    /// The conditions at the start of the last pass.
    conditions: Conditions,
    /// True if a pass under the same conditions would find nothing new.
    is_settled: bool,
    /// The estimated garbage in each file, in bytes.
    garbage: BTreeMap<u64, u64>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Conditions {
    last_batch: u64,
    /// The number of flushes and compactions.
    file_changes: u64,
    unlisted_keys: u64,
    has_low_space: bool,
}

/// One visit of every file. A pass that only estimates comes first, so that the metric shows all pending work.
#[derive(Debug, Default)]
struct Pass {
    /// The remaining files. The oldest is last and is visited first, because its rewrite makes the deletion markers of
    /// newer files needless.
    files: Vec<u64>,
    rewrites: bool,
    /// True if nothing was written since the previous pass, so that no compaction is going to start.
    is_idle: bool,
    has_candidates: bool,
    /// The number of files that have no estimate yet.
    unknown_files: usize,
    unflushed_bytes: u64,
    samples: u32,
}

impl Pass {
    fn new(files: &EngineFiles, is_idle: bool) -> Self {
        let files = files.sstables.file_ids();
        Self { unknown_files: files.len(), files, is_idle, ..Self::default() }
    }
}

impl GarbageCollector {
    pub(super) fn new(memtables: Memtables, memtable_bytes_max: usize, reserve_bytes: u64) -> Self {
        Self {
            memtables,
            memtable_bytes_max: memtable_bytes_max as u64,
            low_space_bytes: reserve_bytes.saturating_mul(2),
            pass: None,
            next_pass: None,
            conditions: Conditions::default(),
            is_settled: false,
            garbage: BTreeMap::new(),
        }
    }

    /// Visits one file. Returns false if no pass is due. After an error, the pass continues with the next file.
    pub(super) fn step(&mut self, files: &EngineFiles) -> lsm_tree::Result<bool> {
        let Some(mut pass) = self.pass.take().or_else(|| self.begin_pass(files)) else { return Ok(false) };
        let Some(id) = pass.files.pop() else {
            self.end_pass(files, &pass);
            return Ok(true);
        };
        let visited = self.visit(files, &mut pass, id);
        self.pass = Some(pass);
        visited.map(|()| true)
    }

    fn begin_pass(&mut self, files: &EngineFiles) -> Option<Pass> {
        let now = Instant::now();
        if self.next_pass.is_some_and(|next_pass| now < next_pass) {
            return None;
        }
        self.next_pass = Some(now + PAUSE);
        // A read may have found a corrupt outline, also in a store that is idle.
        files.maintenance.request(|pending| pending.outlines = true);
        let statistics = files.sstables.statistics();
        let conditions = Conditions {
            last_batch: self.memtables.last_batch(),
            file_changes: statistics.flushes + statistics.compactions,
            unlisted_keys: self.memtables.unlisted_keys() as u64,
            has_low_space: files.free_bytes().is_some_and(|free| free < self.low_space_bytes),
        };
        let before = std::mem::replace(&mut self.conditions, conditions);
        // Deletes that continue fill the memtable by themselves.
        if conditions.unlisted_keys >= GAP_ENTRIES && conditions.unlisted_keys == before.unlisted_keys {
            self.flush(files);
        }
        (conditions != before || !self.is_settled)
            .then(|| Pass::new(files, conditions.last_batch == before.last_batch))
    }

    fn visit(&mut self, files: &EngineFiles, pass: &mut Pass, id: u64) -> lsm_tree::Result<()> {
        let Some(estimate) = files.sstables.estimate_garbage(id, &self.memtables)? else { return Ok(()) };
        let GarbageEstimate {
            file_bytes, removed_bytes, overwritten_bytes, unflushed_bytes, samples, ..
        } = estimate;
        pass.unknown_files -= 1;
        pass.unflushed_bytes += unflushed_bytes;
        pass.samples = pass.samples.saturating_add(samples);
        self.set_garbage(files, id, removed_bytes + overwritten_bytes + unflushed_bytes);
        if !self.is_worth_rewriting(&estimate, pass.is_idle) {
            return Ok(());
        }
        pass.has_candidates = true;
        let copy_bytes = file_bytes - removed_bytes - overwritten_bytes;
        if pass.rewrites && files.free_bytes().is_none_or(|free| free > copy_bytes) {
            files.sstables.drop_garbage(id)?;
            files.maintenance.request(|pending| pending.outlines = true);
            self.set_garbage(files, id, unflushed_bytes);
        }
        Ok(())
    }

    fn is_worth_rewriting(&self, estimate: &GarbageEstimate, is_idle: bool) -> bool {
        let has_low_space = self.conditions.has_low_space;
        let overwritten_bytes = if is_idle || has_low_space { estimate.overwritten_bytes } else { 0 };
        let bytes = estimate.removed_bytes + overwritten_bytes;
        let percent = if has_low_space { GARBAGE_PERCENT_LOW_SPACE } else { GARBAGE_PERCENT };
        bytes > self.negligible_bytes() && 100 * bytes >= percent * estimate.file_bytes
            || estimate.longest_gap >= GAP_ENTRIES
    }

    fn end_pass(&mut self, files: &EngineFiles, pass: &Pass) {
        self.garbage =
            files.sstables.file_ids().iter().filter_map(|id| self.garbage.remove_entry(id)).collect();
        files.reclaimable_bytes.store(self.garbage.values().sum(), Relaxed);
        // Under load, deletes cause no more flushes than overwrites of the same records would.
        let unflushed_bytes_max =
            if pass.is_idle { self.negligible_bytes() } else { self.memtable_bytes_max };
        // Only a flush frees the removed records in the WAL, and a full disk accepts no writes that would cause one.
        let must_free_wal = self.conditions.has_low_space && self.memtables.len() > 0;
        let needs_flush = must_free_wal || pass.unflushed_bytes > unflushed_bytes_max;
        if needs_flush {
            self.flush(files);
        }
        self.is_settled = pass.is_idle && !needs_flush && !pass.has_candidates && pass.unknown_files == 0;
        self.next_pass = Some(Instant::now() + PAUSE + PAUSE_PER_SAMPLE * pass.samples);
        if pass.has_candidates && !pass.rewrites {
            self.pass = Some(Pass { rewrites: true, ..Pass::new(files, pass.is_idle) });
        }
    }

    const fn negligible_bytes(&self) -> u64 {
        self.memtable_bytes_max / NEGLIGIBLE_DIVISOR
    }

    fn set_garbage(&mut self, files: &EngineFiles, id: u64, bytes: u64) {
        let before = self.garbage.insert(id, bytes).unwrap_or(0);
        files.reclaimable_bytes.store(files.reclaimable_bytes.load(Relaxed) + bytes - before, Relaxed);
    }

    fn flush(&self, files: &EngineFiles) {
        if files.can_start_flush() {
            self.memtables.request_flush();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroUsize;
    use std::sync::Arc;

    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};
    use tempfile::TempDir;
    use tokio::time::sleep;

    use super::*;
    use crate::{ColumnFamily, DiskOptions, Engine, IoFault, ScanLimit, SimulatedDisk, WriteBatch};

    const RECORD_BYTES: usize = 40_000;

    fn start(disk: &SimulatedDisk, memtable_bytes: usize) -> Arc<dyn Engine> {
        let options =
            DiskOptions { memtable_bytes: NonZeroUsize::new(memtable_bytes), ..DiskOptions::default() };
        let (engine, workers) = disk.open(&options).unwrap();
        tokio::spawn(workers);
        engine
    }

    /// Writes incompressible records of `length` bytes, or deletes the keys.
    async fn write(
        engine: &dyn Engine,
        family: ColumnFamily,
        keys: impl Iterator<Item = u32>,
        length: Option<usize>,
    ) {
        let mut batch = WriteBatch::default();
        for key in keys {
            let mut record = vec![0; length.unwrap_or(0)];
            StdRng::seed_from_u64(key.into()).fill(&mut record[..]);
            match length {
                Some(_) => batch.put(family, key.to_be_bytes(), record),
                None => batch.remove(family, key.to_be_bytes()),
            }
        }
        engine.commit(batch).await.unwrap();
    }

    /// Lets a minute pass, in which the engine is never idle.
    async fn busy_minute(engine: &dyn Engine) {
        for _ in 0..12 {
            write(engine, ColumnFamily::Clocks, 0..1, Some(1)).await;
            sleep(PAUSE / 2).await;
        }
    }

    /// Returns the size of the SSTables and of their garbage, in records.
    fn sizes(engine: &dyn Engine) -> [u64; 2] {
        let statistics = engine.statistics();
        [statistics.sstable_bytes, statistics.reclaimable_bytes].map(|bytes| bytes / RECORD_BYTES as u64)
    }

    #[tokio::test(start_paused = true)]
    async fn removed_records_are_freed_under_load_and_overwritten_ones_when_idle() {
        for (replacement, under_load, when_idle) in
            [(None, [5, 0], 5), (Some(50), [5, 0], 5), (Some(RECORD_BYTES), [15, 5], 10)]
        {
            let directory = TempDir::new().unwrap();
            let disk = SimulatedDisk::new(directory.path(), 1);
            let engine = &*start(&disk, 100_000);
            write(engine, ColumnFamily::Keys, 0..10, Some(RECORD_BYTES)).await;
            write(engine, ColumnFamily::Keys, (0..10).step_by(2), replacement).await;
            busy_minute(engine).await;
            assert_eq!(sizes(engine), under_load);
            sleep(3 * PAUSE).await;
            assert_eq!(sizes(engine), [when_idle, 0]);
            let settled = engine.statistics();
            sleep(3 * PAUSE).await;
            assert_eq!(engine.statistics().compactions, settled.compactions);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn deletes_are_reported_while_the_disk_is_full_and_freed_after_a_restart() {
        let directory = TempDir::new().unwrap();
        let disk = SimulatedDisk::new(directory.path(), 1);
        let engine = &*start(&disk, 100_000);
        write(engine, ColumnFamily::Keys, 0..10, Some(RECORD_BYTES)).await;
        busy_minute(engine).await;
        write(engine, ColumnFamily::Keys, 0..7, None).await;
        disk.inject(IoFault::Full, 3 * PAUSE);
        sleep(3 * PAUSE).await;
        assert_eq!(sizes(engine), [10, 7]);
        let engine = &*start(&disk, 100_000);
        sleep(PAUSE).await;
        assert_eq!(sizes(engine), [3, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn removed_records_in_the_wal_are_freed_when_space_is_low() {
        let directory = TempDir::new().unwrap();
        let disk = SimulatedDisk::new(directory.path(), 1);
        let engine = &*start(&disk, 32 << 20);
        write(engine, ColumnFamily::Keys, 0..10, Some(RECORD_BYTES)).await;
        write(engine, ColumnFamily::Keys, 0..10, None).await;
        sleep(3 * PAUSE).await;
        assert_eq!(engine.statistics().flushes, 0);
        disk.inject(IoFault::NearlyFull, 6 * PAUSE);
        sleep(5 * PAUSE).await;
        assert_eq!((engine.statistics().flushes, sizes(engine)), (1, [0, 0]));
    }

    #[tokio::test(start_paused = true)]
    async fn markers_that_delay_listings_are_dropped_however_little_space_they_take() {
        let directory = TempDir::new().unwrap();
        let disk = SimulatedDisk::new(directory.path(), 1);
        write(&*start(&disk, 32 << 20), ColumnFamily::Index, 0..4001, Some(4)).await;
        let engine = &*start(&disk, 32 << 20);
        write(engine, ColumnFamily::Index, 0..4000, None).await;
        let first_page =
            || engine.scan_page(ColumnFamily::Index, b"", None, ScanLimit { records: 1, bytes: 1 }).unwrap();
        assert_eq!(first_page().records, []);
        busy_minute(engine).await;
        assert_eq!(first_page().records.len(), 1);
    }
}
