//! The catalog: a second copy of the library's manifest, with the key range and checksum of each SSTable
//! file.
//!
//! The manifest alone says which files are live and in which order, and the library does not verify it. The
//! catalog restores a damaged manifest, and bounds the loss when a file is truncated or missing. A damaged
//! catalog is rebuilt from the manifest and the files.

use super::file::FileSummary;
use crate::engine::files::{self, if_present};
use bytes::Bytes;
use lsm_tree::file::CURRENT_VERSION_FILE;
use lsm_tree::{AbstractTree, AnyTree};
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::path::Path;
use xxhash_rust::xxh3::xxh3_128;

/// A description of the SSTables at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Catalog {
    pub(super) manifest: Manifest,
    /// The live files, in order of their ids.
    pub(super) files: Vec<FileSummary>,
    /// The number of the last batch that was flushed.
    pub(super) last_batch: u64,
}

/// The library's list of live files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    version: u64,
    bytes: Bytes,
}

impl Catalog {
    /// Describes the current state of `tree`, which is stored in `database`.
    pub(super) fn update(&mut self, tree: &AnyTree, database: &Path) -> io::Result<()> {
        let (version, bytes) = loop {
            let version = tree.current_version();
            match fs::read(database.join(Manifest::file_name(version.id()))) {
                Ok(bytes) => break (version, bytes),
                // A concurrent compaction has replaced the manifest.
                Err(_) if tree.current_version().id() != version.id() => {}
                Err(error) => return Err(error),
            }
        };
        let summary = |sstable: &lsm_tree::Table| {
            // A known file is not described again: it may be damaged by now, or rewritten with another
            // checksum.
            let known = self.files.binary_search_by_key(&sstable.id(), |file| file.id).ok();
            known.map_or_else(|| FileSummary::of(sstable), |index| self.files[index].clone())
        };
        self.files = version.iter_tables().map(summary).collect();
        self.files.sort_unstable_by_key(|file| file.id);
        self.manifest = Manifest { version: version.id(), bytes: bytes.into() };
        Ok(())
    }
}

impl Manifest {
    /// Reads the manifest in `database`. `None` if it is missing or does not match its checksum.
    pub(super) fn read(database: &Path) -> io::Result<Option<Self>> {
        let pointer = if_present(fs::read(database.join(CURRENT_VERSION_FILE)))?.unwrap_or_default();
        let Some(version) = pointer.first_chunk().copied().map(u64::from_le_bytes) else { return Ok(None) };
        let bytes = if_present(fs::read(database.join(Self::file_name(version))))?;
        let manifest = bytes.map(|bytes| Self { version, bytes: bytes.into() });
        Ok(manifest.filter(|manifest| manifest.pointer() == pointer))
    }

    /// Makes this manifest the current one in `database`.
    pub(super) fn restore(&self, database: &Path) -> io::Result<()> {
        files::replace(&database.join(Self::file_name(self.version)), &self.bytes)?;
        files::replace(&database.join(CURRENT_VERSION_FILE), &self.pointer())
    }

    fn file_name(version: u64) -> String {
        format!("v{version}")
    }

    /// The contents of the file that names the current manifest: its version, its checksum and the checksum's
    /// type.
    fn pointer(&self) -> Vec<u8> {
        [&self.version.to_le_bytes()[..], &xxh3_128(&self.bytes).to_le_bytes(), &[0]].concat()
    }
}
