//! The disks of simulated nodes: in memory by default, or the real storage engine on a disk that can fail.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use chinwag_fuzz_net::{DiskDurability, DiskFault, DiskFile, DiskSettings, FileCorruption, IoFaultKind};
use chinwag_node::storage::{
    CorruptedRecords, CorruptionKind, DiskOptions, Durability, Engine, EngineOpenError, FileKind, IoFault,
    MemoryEngine, SimulatedDisk,
};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;

/// The disks of all nodes of a simulation.
#[derive(Debug)]
pub(super) enum Disks {
    InMemory(BTreeMap<String, Arc<MemoryEngine>>),
    Faulty(Box<FaultyDisks>),
}

/// Simulated disks in a temporary directory.
#[derive(Debug)]
pub(super) struct FaultyDisks {
    disks: BTreeMap<String, SimulatedDisk>,
    /// The replicated records that have been corrupted so far, by node.
    corrupted: BTreeMap<String, CorruptedRecords>,
    options: DiskOptions,
    rng: StdRng,
    /// Dropped last, after the engines have stopped.
    directory: TempDir,
}

impl Disks {
    /// Creates simulated disks with `settings`, whose faults are determined by `seed`. Without settings, the
    /// nodes use in-memory engines.
    pub(super) fn new(settings: Option<DiskSettings>, seed: u64) -> io::Result<Self> {
        let Some(settings) = settings else { return Ok(Self::InMemory(BTreeMap::new())) };
        let durability = match settings.durability {
            DiskDurability::Buffered => Durability::Buffered,
            DiskDurability::Fsync => Durability::Fsync,
        };
        Ok(Self::Faulty(Box::new(FaultyDisks {
            disks: BTreeMap::new(),
            corrupted: BTreeMap::new(),
            options: DiskOptions {
                durability,
                memtable_bytes: Some(settings.memtable_bytes),
                ..DiskOptions::default()
            },
            rng: StdRng::seed_from_u64(seed),
            directory: tempfile::Builder::new().prefix("chinwag-disks-").tempdir()?,
        })))
    }

    /// Opens the engine of a starting node. The engine's disk work runs on `runtime`, and therefore pauses
    /// with the node.
    pub(super) fn open(
        &mut self,
        node: &str,
        runtime: &dyn quinn::Runtime,
    ) -> Result<Arc<dyn Engine>, EngineOpenError> {
        match self {
            Self::InMemory(engines) => {
                // The reopened engine keeps the data of the previous process, whose handle can no longer
                // write.
                let engine = Arc::new(engines.get(node).map_or_else(MemoryEngine::new, |it| it.reopen()));
                engines.insert(node.to_owned(), engine.clone());
                Ok(engine)
            }
            Self::Faulty(disks) => {
                let options = disks.options;
                let (engine, workers) = disks.disk(node).open(&options)?;
                runtime.spawn(Box::pin(workers));
                Ok(engine)
            }
        }
    }

    /// Returns the data directory of a node that has a simulated disk.
    #[cfg(test)]
    pub(super) fn data_directory(&mut self, node: &str) -> std::path::PathBuf {
        let Self::Faulty(disks) = self else { panic!("an in-memory engine has no directory") };
        disks.disk(node).data()
    }

    /// Stops a node's engine immediately, without flushing queued writes.
    pub(super) fn kill(&mut self, node: &str) {
        if let Self::Faulty(disks) = self {
            disks.disk(node).kill();
        }
    }

    /// Removes everything that a stopped node has stored.
    pub(super) fn wipe(&mut self, node: &str) -> io::Result<()> {
        match self {
            Self::InMemory(engines) => drop(engines.remove(node)),
            Self::Faulty(disks) => disks.disk(node).wipe()?,
        }
        Ok(())
    }
}

impl FaultyDisks {
    /// Applies `fault` to a node's disk.
    pub(super) fn apply(&mut self, node: &str, fault: DiskFault) -> io::Result<()> {
        match fault {
            DiskFault::PowerLoss => self.disk(node).lose_power(),
            DiskFault::Snapshot => self.disk(node).snapshot(),
            DiskFault::Rollback => self.disk(node).roll_back(),
            DiskFault::Damage { damage, file, distinct } => {
                self.damage(node, to_corruption(damage), to_file_kind(file), distinct)
            }
            DiskFault::Io { problem, lasting } => {
                self.disk(node).inject(to_io_fault(problem), lasting);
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

const fn to_io_fault(problem: IoFaultKind) -> IoFault {
    match problem {
        IoFaultKind::Full => IoFault::Full,
        IoFaultKind::ReadErrors => IoFault::ReadErrors,
        IoFaultKind::WriteErrors => IoFault::WriteErrors,
        IoFaultKind::SyncErrors => IoFault::SyncErrors,
        IoFaultKind::Stall => IoFault::Stall,
    }
}
