//! The disks of simulated nodes: in memory by default, or the real storage engine on a disk that can fail.

mod reads;
mod syncs;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use chinwag_fuzz_net::{DiskFault, DiskFile, DiskSettings, FileCorruption, IoFaultKind, SimulationSettings};
use chinwag_node::storage::{
    CorruptedRecords, CorruptionKind, DiskOptions, Durability, Engine, EngineOpenError, FileKind, IoFault,
    MemoryEngine, SimulatedDisk,
};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use reads::ReadLatency;
use syncs::SyncSchedule;
use tempfile::TempDir;
use tokio::time::Instant;

use crate::InterceptedEngine;

/// The disks of all nodes of a simulation.
#[derive(Debug)]
pub struct Disks {
    pub(crate) kind: DiskKind,
    pub(crate) sync_time: Duration,
    /// The syncs of each node's latest process.
    syncs: BTreeMap<String, Arc<SyncSchedule>>,
    reads: BTreeMap<String, Arc<ReadLatency>>,
}

#[derive(Debug)]
pub(crate) enum DiskKind {
    InMemory(BTreeMap<String, Arc<MemoryEngine>>),
    Faulty(Box<FaultyDisks>),
}

/// Simulated disks in a temporary directory.
#[derive(Debug)]
pub(crate) struct FaultyDisks {
    disks: BTreeMap<String, SimulatedDisk>,
    /// The replicated records that have been corrupted so far, by node.
    corrupted: BTreeMap<String, CorruptedRecords>,
    options: DiskOptions,
    rng: StdRng,
    /// Dropped last, after the engines have stopped.
    directory: TempDir,
}

impl Disks {
    /// Creates in-memory engines, which never fail and take no time.
    pub const fn in_memory() -> Self {
        Self {
            kind: DiskKind::InMemory(BTreeMap::new()),
            sync_time: Duration::ZERO,
            syncs: BTreeMap::new(),
            reads: BTreeMap::new(),
        }
    }

    /// Creates simulated disks with `settings`, whose faults are determined by `seed`. Without settings, the
    /// nodes use [in-memory engines](Self::in_memory). A sync takes the default time of [`SimulationSettings`].
    /// The [testbed](crate::Testbed::set_durability) determines the durability.
    ///
    /// # Errors
    /// Fails if the temporary directory for the disks cannot be created.
    pub fn new(settings: Option<DiskSettings>, seed: u64) -> io::Result<Self> {
        let Some(settings) = settings else { return Ok(Self::in_memory()) };
        let kind = DiskKind::Faulty(Box::new(FaultyDisks {
            disks: BTreeMap::new(),
            corrupted: BTreeMap::new(),
            options: DiskOptions { memtable_bytes: Some(settings.memtable_bytes), ..DiskOptions::default() },
            rng: StdRng::seed_from_u64(seed),
            directory: tempfile::Builder::new().prefix("chinwag-disks-").tempdir()?,
        }));
        Ok(Self {
            kind,
            sync_time: SimulationSettings::default().sync_time,
            syncs: BTreeMap::new(),
            reads: BTreeMap::new(),
        })
    }

    /// Opens the engine of a starting node. The engine's disk work runs on `runtime`, and therefore pauses
    /// with the node.
    pub(crate) fn open(
        &mut self,
        node: &str,
        durability: Durability,
        runtime: &dyn quinn::Runtime,
    ) -> Result<Arc<dyn Engine>, EngineOpenError> {
        let syncs = Arc::new(SyncSchedule::new(self.sync_time, durability));
        self.syncs.insert(node.to_owned(), syncs.clone());
        let inner: Arc<dyn Engine> = match &mut self.kind {
            DiskKind::InMemory(engines) => {
                // The reopened engine keeps the data of the previous process, whose handle can no longer
                // write.
                let engine = Arc::new(engines.get(node).map_or_else(MemoryEngine::new, |it| it.reopen()));
                engines.insert(node.to_owned(), engine.clone());
                engine
            }
            DiskKind::Faulty(disks) => {
                let options = DiskOptions { durability, ..disks.options };
                let syncs = syncs.clone();
                let (engine, workers) =
                    disks.disk(node).open_paced(&options, move || syncs.clone().finish_current())?;
                runtime.spawn(Box::pin(workers));
                engine
            }
        };
        let reads = self.reads.entry(node.to_owned()).or_default().clone();
        let inner = Arc::new(InterceptedEngine { inner, interceptor: reads });
        Ok(Arc::new(InterceptedEngine { inner, interceptor: syncs }))
    }

    /// Applies `fault` to a node's disk. Returns false if the engines are in memory, and cannot have that fault.
    pub(crate) fn apply(&mut self, node: &str, fault: DiskFault) -> io::Result<bool> {
        match (fault, &mut self.kind) {
            (DiskFault::Io { problem: IoFaultKind::SlowReads(latency), lasting }, _) => {
                self.reads.entry(node.to_owned()).or_default().set(latency, lasting);
            }
            (_, DiskKind::Faulty(disks)) => disks.apply(node, fault)?,
            (_, DiskKind::InMemory(_)) => return Ok(false),
        }
        Ok(true)
    }

    /// Returns the time at which all scheduled syncs will have ended, or `None` if no disk is syncing.
    pub(crate) fn syncing_until(&self) -> Option<Instant> {
        self.syncs.values().map(|syncs| syncs.busy_until()).max().filter(|&end| end > Instant::now())
    }

    /// Returns the data directory of a node, or `None` if the engines are in memory.
    pub fn data_directory(&mut self, node: &str) -> Option<PathBuf> {
        let DiskKind::Faulty(disks) = &mut self.kind else { return None };
        Some(disks.disk(node).data())
    }

    /// Stops a node's engine immediately, without flushing queued writes.
    pub(crate) fn kill(&mut self, node: &str) {
        if let DiskKind::Faulty(disks) = &mut self.kind {
            disks.disk(node).kill();
        }
    }

    /// Drops everything that a node's disk has not synced.
    pub(crate) fn lose_all_unsynced(&mut self, node: &str) -> io::Result<()> {
        let DiskKind::Faulty(disks) = &mut self.kind else { return Ok(()) };
        disks.disk(node).lose_all_unsynced()
    }

    /// Removes everything that a stopped node has stored.
    pub(crate) fn wipe(&mut self, node: &str) -> io::Result<()> {
        match &mut self.kind {
            DiskKind::InMemory(engines) => drop(engines.remove(node)),
            DiskKind::Faulty(disks) => disks.disk(node).wipe()?,
        }
        Ok(())
    }
}

impl FaultyDisks {
    /// Applies `fault` to a node's disk.
    fn apply(&mut self, node: &str, fault: DiskFault) -> io::Result<()> {
        match fault {
            DiskFault::PowerLoss if self.rng.random() => self.disk(node).lose_all_unsynced(),
            DiskFault::PowerLoss => self.disk(node).lose_power(),
            DiskFault::Snapshot => self.disk(node).snapshot(),
            DiskFault::Rollback => self.disk(node).roll_back(),
            DiskFault::Damage { damage, file, distinct } => {
                self.damage(node, to_corruption(damage), to_file_kind(file), distinct)
            }
            DiskFault::Io { problem, lasting } => {
                if let Some(fault) = to_io_fault(problem) {
                    self.disk(node).inject(fault, lasting);
                }
                Ok(())
            }
        }
    }

    /// Corrupts a file. If no file of that kind has a suitable location, flips a bit instead, so that the
    /// node's data is always corrupted.
    fn damage(
        &mut self,
        node: &str,
        damage: CorruptionKind,
        kind: FileKind,
        is_distinct: bool,
    ) -> io::Result<()> {
        let mut protected = CorruptedRecords::default();
        for (_, records) in self.corrupted.iter().filter(|(other, _)| is_distinct && *other != node) {
            protected.extend(records);
        }
        let flips = [kind, FileKind::SsTable, FileKind::Wal, FileKind::SyncLog]
            .map(|kind| (CorruptionKind::FlipBit, kind));
        for (damage, kind) in std::iter::once((damage, kind)).chain(flips) {
            if let Some(records) = self.disk(node).damage(damage, kind, &protected)? {
                self.corrupted.entry(node.to_owned()).or_default().extend(&records);
                break;
            }
        }
        Ok(())
    }

    fn disk(&mut self, node: &str) -> &SimulatedDisk {
        let new = || SimulatedDisk::new(&self.directory.path().join(node), self.rng.random());
        self.disks.entry(node.to_owned()).or_insert_with(new)
    }
}

const fn to_corruption(damage: FileCorruption) -> CorruptionKind {
    match damage {
        FileCorruption::FlipBit => CorruptionKind::FlipBit,
        FileCorruption::ZeroPage => CorruptionKind::ZeroPage,
        FileCorruption::Truncate => CorruptionKind::Truncate,
        FileCorruption::Delete => CorruptionKind::Delete,
    }
}

const fn to_file_kind(file: DiskFile) -> FileKind {
    match file {
        DiskFile::Wal => FileKind::Wal,
        DiskFile::SyncLog => FileKind::SyncLog,
        DiskFile::Sstable => FileKind::SsTable,
        DiskFile::Manifest => FileKind::Manifest,
    }
}

/// Returns `None` for a fault that applies above the engine.
const fn to_io_fault(problem: IoFaultKind) -> Option<IoFault> {
    Some(match problem {
        IoFaultKind::Full => IoFault::Full,
        IoFaultKind::NearlyFull => IoFault::NearlyFull,
        IoFaultKind::ReadErrors => IoFault::ReadErrors,
        IoFaultKind::WriteErrors => IoFault::WriteErrors,
        IoFaultKind::SyncErrors => IoFault::SyncErrors,
        IoFaultKind::Stall => IoFault::Stall,
        IoFaultKind::SlowReads(_) => return None,
    })
}
