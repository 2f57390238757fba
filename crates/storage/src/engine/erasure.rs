//! Erasure: removes every overwritten or deleted value from the files of a data directory, however little space that frees.
//!
//! An erasure first flushes the memtable, which removes the WAL segments. The maintenance worker then rewrites each SSTable that
//! has such a value. The newest files come first, because compactions move values only towards the older ones.

use std::collections::BTreeSet;
use std::{fs, io};

use parking_lot::Mutex;

use super::disk::EngineFiles;
use super::files::{if_present, sync_directory};
use super::sstables::describe_error;

pub(super) const NO_SPACE: &str = "the disk has too little free space to rewrite a file";

/// The state of an engine's latest [erasure](super::Engine::start_erasure).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ErasureStatus {
    /// The erasure has examined this percentage of the files.
    Running(u32),
    /// The erasure has succeeded, or none was started.
    #[default]
    Finished,
    /// The erasure has stopped for this reason, and some values may remain.
    Failed(String),
}

/// The latest erasure, which the engine's caller, the flusher and the maintenance worker share.
#[derive(Debug, Default)]
pub(super) struct Erasure(Mutex<ErasureState>);

#[derive(Debug, Default)]
struct ErasureState {
    /// The number of erasures that were started. A later erasure replaces an earlier one.
    started: u64,
    status: ErasureStatus,
    /// The last batch before the start, until that batch is flushed.
    unflushed_batch: Option<u64>,
    /// `None` before the flush, during a step, and after the end.
    pass: Option<ErasurePass>,
}

#[derive(Debug)]
struct ErasurePass {
    /// The files that may hold a value to erase.
    remaining: BTreeSet<u64>,
    /// All files at the time of the previous step.
    known: BTreeSet<u64>,
}

impl Erasure {
    /// Begins to wait for the flush of `last_batch`, which the caller must request.
    pub(super) fn start(&self, last_batch: u64) {
        let state = &mut *self.0.lock();
        *state = ErasureState {
            started: state.started + 1,
            status: ErasureStatus::Running(0),
            unflushed_batch: Some(last_batch),
            pass: None,
        };
    }

    pub(super) fn fail(&self, reason: &str) {
        let state = &mut *self.0.lock();
        (state.status, state.unflushed_batch) = (ErasureStatus::Failed(reason.to_owned()), None);
    }

    pub(super) fn status(&self) -> ErasureStatus {
        self.0.lock().status.clone()
    }

    /// Records that the batches up to `last_batch` are in the SSTables. `removal` is the result of removing their WAL segments.
    pub(super) fn record_flush(&self, files: &EngineFiles, last_batch: u64, removal: &io::Result<()>) {
        let known = BTreeSet::from_iter(files.sstables.file_ids());
        let state = &mut *self.0.lock();
        if state.unflushed_batch.take_if(|awaited| *awaited <= last_batch).is_some() {
            match removal {
                Ok(()) => state.pass = Some(ErasurePass { remaining: known.clone(), known }),
                Err(error) => {
                    state.status = ErasureStatus::Failed(format!("cannot remove a WAL segment: {error}"))
                }
            }
        }
    }

    /// Examines one file. Returns `None` if no erasure waits for the maintenance worker.
    pub(super) fn step(&self, files: &EngineFiles) -> Option<lsm_tree::Result<()>> {
        let (started, mut pass) = {
            let state = &mut *self.0.lock();
            (state.started, state.pass.take()?)
        };
        let stepped = pass.step(files);
        let state = &mut *self.0.lock();
        if state.started == started {
            state.status = match &stepped {
                Ok(status) => status.clone(),
                Err(error) => ErasureStatus::Failed(describe_error(error)),
            };
            state.pass = matches!(state.status, ErasureStatus::Running(_)).then_some(pass);
        }
        Some(stepped.map(drop))
    }
}

impl ErasurePass {
    fn step(&mut self, files: &EngineFiles) -> lsm_tree::Result<ErasureStatus> {
        let newest_first = files.sstables.file_ids();
        let live = BTreeSet::from_iter(newest_first.iter().copied());
        // A compaction may have copied the values of a remaining file to any of the new files.
        if !self.remaining.is_subset(&live) {
            self.remaining.retain(|id| live.contains(id));
            self.remaining.extend(live.difference(&self.known));
        }
        self.known = live;
        let Some(&id) = newest_first.iter().find(|id| self.remaining.contains(id)) else {
            return remove_copies(files).map(|()| ErasureStatus::Finished);
        };
        if let Some(file_bytes) = files.sstables.size_if_any_dead_value(id)? {
            if files.free_bytes().is_some_and(|free| free <= file_bytes) {
                return Ok(ErasureStatus::Failed(NO_SPACE.to_owned()));
            }
            files.sstables.drop_garbage(id)?;
        }
        self.remaining.remove(&id);
        let percent = 100 - (100 * self.remaining.len()).div_ceil(self.known.len());
        Ok(ErasureStatus::Running(percent.try_into().unwrap_or(100)))
    }
}

/// Removes the files that no read uses, but that may hold copies of values.
fn remove_copies(files: &EngineFiles) -> lsm_tree::Result<()> {
    files.sstables.remove_obsolete_files()?;
    if_present(fs::remove_dir_all(files.directory.corrupt_wal_directory()))?;
    Ok(sync_directory(files.directory.path())?)
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroUsize;
    use std::path::Path;
    use std::sync::Arc;
    use std::time::Duration;

    use rand::distr::{Alphanumeric, SampleString as _};
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};
    use tempfile::TempDir;
    use tokio::time::sleep;

    use super::*;
    use crate::{ColumnFamily, DiskOptions, Engine, IoFault, SimulatedDisk, WriteBatch};

    fn start(disk: &SimulatedDisk) -> Arc<dyn Engine> {
        let options = DiskOptions { memtable_bytes: NonZeroUsize::new(100_000), ..DiskOptions::default() };
        let (engine, workers) = disk.open(&options).unwrap();
        tokio::spawn(workers);
        engine
    }

    /// Returns the contents of all files below `path`. Compression leaves random values as they are.
    fn contents(path: &Path) -> String {
        match fs::read_dir(path) {
            Ok(entries) => entries.map(|entry| contents(&entry.unwrap().path())).collect(),
            Err(_) => String::from_utf8_lossy(&fs::read(path).unwrap()).into_owned(),
        }
    }

    /// Overwrites or deletes a random key, and returns the middle of the previous value. A few values are large enough for outlines
    /// to repeat their neighbors.
    async fn change(engine: &dyn Engine, rng: &mut StdRng) -> Option<String> {
        let key = rng.random_range(0..300_u16).to_be_bytes();
        let previous = engine.get(ColumnFamily::Keys, &key).unwrap();
        let length = if rng.random_ratio(1, 20) { 33_000 } else { 60 };
        let mut batch = WriteBatch::default();
        if rng.random_ratio(1, 4) {
            batch.remove(ColumnFamily::Keys, key);
        } else {
            batch.put(ColumnFamily::Keys, key, Alphanumeric.sample_string(rng, length));
        }
        engine.commit(batch).await.unwrap();
        previous.map(|value| String::from_utf8_lossy(&value[20..40]).into_owned())
    }

    #[tokio::test(start_paused = true)]
    async fn no_file_keeps_a_replaced_value_although_compactions_run_meanwhile() {
        let directory = TempDir::new().unwrap();
        let disk = SimulatedDisk::new(directory.path(), 1);
        let engine = &*start(&disk);
        let rng = &mut StdRng::seed_from_u64(1);
        fs::create_dir(disk.data().join("log.damaged")).unwrap();
        for _ in 0..4 {
            let mut replaced = Vec::new();
            for _ in 0..400 {
                replaced.extend(change(engine, rng).await);
            }
            let remaining = || {
                let contents = contents(directory.path());
                replaced.iter().filter(|&value| contents.contains(value)).count()
            };
            assert_ne!(remaining(), 0, "the erasure must have something to remove");
            engine.start_erasure();
            for _ in (0..200).take_while(|_| matches!(engine.erasure_status(), ErasureStatus::Running(_))) {
                let mut batch = WriteBatch::default();
                batch.put(ColumnFamily::Keys, [0, 100, 0], vec![0; 100_000]);
                engine.commit(batch).await.unwrap();
                // Compactions come first, so the erasure advances only in the pauses between them.
                sleep(Duration::from_millis(rng.random_range(0..400))).await;
            }
            assert_eq!((engine.erasure_status(), remaining()), (ErasureStatus::Finished, 0));
        }
        assert!(!disk.data().join("log.damaged").exists());
    }

    #[tokio::test(start_paused = true)]
    async fn erasure_fails_on_a_full_disk() {
        let directory = TempDir::new().unwrap();
        let disk = SimulatedDisk::new(directory.path(), 1);
        let engine = &*start(&disk);
        disk.inject(IoFault::Full, Duration::from_secs(1));
        engine.start_erasure();
        assert_eq!(engine.erasure_status(), ErasureStatus::Failed(NO_SPACE.to_owned()));
    }
}
