//! Retirement: removes everything but the metadata from the data directory of a node that has left its cluster.
//!
//! An [erasure](crate::engine::erasure) rewrites files, which takes time and free space, and keeps the live records and the
//! names of deleted keys. Retirement removes all files instead. The metadata remains, because an empty directory would
//! join the cluster again at its next start.
//!
//! The metadata is first saved in a file of its own. While that file exists, opening the directory repeats the retirement,
//! so the engine never opens a directory that has only a part of its files.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use super::{ReplayedDirectory, unusable};
use crate::engine::device::SystemDevice;
use crate::engine::directory::{EngineOpenError, LockedDirectory};
use crate::engine::files::{self, LoadedFile, if_present, sync_directory};
use crate::engine::wal::{Wal, WalBuffer, WalDirectories};
use crate::engine::{ColumnFamily, Metadata, WriteBatch};

/// The file that holds the metadata during a retirement.
const RETIRING: &str = "retiring";

impl ReplayedDirectory {
    /// Durably removes all keys, hints, registers and change logs, with every file that may hold a copy. Only the
    /// [metadata](crate::Store::put_metadata) remains. The node must have handed off all its data.
    ///
    /// # Errors
    /// [`EngineOpenError::Unusable`] if the disk fails. After an error or a crash, the directory either has all its records,
    /// or the next [`read`](Self::read) finishes the work.
    pub fn retire(self) -> Result<(), EngineOpenError> {
        let directory = &self.files.directory;
        let metadata = &self.recovered.metadata;
        files::store(&directory.path().join(RETIRING), metadata)
            .and_then(|()| replace_files(directory, metadata))
            .map_err(|source| unusable(directory.path(), source))
    }
}

/// Finishes a retirement that was interrupted, if there is one.
pub(super) fn resume(directory: &LockedDirectory) -> Result<(), EngineOpenError> {
    let path = directory.path();
    match files::load(&path.join(RETIRING)).map_err(|source| unusable(path, source))? {
        LoadedFile::Missing => Ok(()),
        LoadedFile::Intact(metadata) => {
            replace_files(directory, &metadata).map_err(|source| unusable(path, source))
        }
        LoadedFile::Corrupt => Err(EngineOpenError::Corrupt {
            path: path.to_owned(),
            reason: format!("the file `{RETIRING}` is corrupt"),
        }),
    }
}

/// Replaces all files of the engine with a WAL that has only `metadata`, and ends the retirement.
fn replace_files(directory: &LockedDirectory, metadata: &Metadata) -> io::Result<()> {
    let root = directory.path();
    for subdirectory in directory.subdirectories() {
        clear(&subdirectory)?;
    }
    for file in directory.files() {
        if_present(fs::remove_file(file))?;
    }
    let mut batch = WriteBatch::default();
    metadata.iter().for_each(|(key, record)| batch.put(ColumnFamily::Meta, key, record.clone()));
    let mut batches = WalBuffer::default();
    batches.append(1, &batch);
    // This also syncs `root`, and so the removals.
    let mut wal = Wal::begin(Arc::new(SystemDevice), WalDirectories::within(root), 1, 0, Metadata::new())?;
    wal.append(&batches)?;
    wal.sync()?;
    wal.close()?;
    fs::remove_file(root.join(RETIRING))?;
    sync_directory(root)
}

/// Durably removes the contents of `directory`. The directory itself remains, because it may be a link or a mount point.
fn clear(directory: &Path) -> io::Result<()> {
    let Some(entries) = if_present(fs::read_dir(directory))? else { return Ok(()) };
    for entry in entries {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else {
            fs::remove_file(entry.path())?;
        }
    }
    sync_directory(directory)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tempfile::TempDir;

    use super::*;
    use crate::{DiskEngine, DiskOptions, Engine};

    const VALUE: &str = "q7Zk1xW9-secret";

    /// Returns a data directory with `VALUE` in each column family but the metadata, and in each kind of file.
    fn used_directory() -> TempDir {
        let directory = TempDir::new().unwrap();
        let engine = DiskEngine::open(directory.path(), DiskOptions::default()).unwrap();
        let write = |key| {
            let mut batch = WriteBatch::default();
            for family in ColumnFamily::ALL {
                batch.put(family, key, if family == ColumnFamily::Meta { "kept" } else { VALUE });
            }
            engine.commit(batch).wait().unwrap();
        };
        write("flushed");
        engine.flush();
        write("logged");
        engine.close().unwrap();
        fs::create_dir(directory.path().join("log.damaged")).unwrap();
        for leftover in ["log.damaged/1.log", "rewriting", "salvaged.new", "catalog.new"] {
            fs::write(directory.path().join(leftover), VALUE).unwrap();
        }
        directory
    }

    fn has_value(path: &Path) -> bool {
        match fs::read_dir(path) {
            Ok(mut entries) => entries.any(|entry| has_value(&entry.unwrap().path())),
            Err(_) => String::from_utf8_lossy(&fs::read(path).unwrap()).contains(VALUE),
        }
    }

    fn read(path: &Path) -> ReplayedDirectory {
        ReplayedDirectory::read(path, DiskOptions::default()).unwrap()
    }

    fn assert_retired(path: &Path) {
        assert!(!has_value(path) && !path.join(RETIRING).exists());
        let engine = read(path).open().unwrap();
        assert!(engine.take_losses().is_empty());
        for family in ColumnFamily::ALL {
            let records = engine.scan(family, b"", None, 10).unwrap().records;
            assert_eq!(records.len(), if family == ColumnFamily::Meta { 2 } else { 0 }, "{family:?}");
        }
    }

    #[test]
    fn only_the_metadata_remains() {
        let directory = used_directory();
        for _ in 0..2 {
            read(directory.path()).retire().unwrap();
            assert_retired(directory.path());
        }
    }

    #[test]
    fn the_next_start_finishes_an_interrupted_retirement() {
        let order = ["log", "sync", "log.damaged", "db/tables", "db", "outlines"];
        for cleared in 0..=order.len() {
            let directory = used_directory();
            let path = directory.path();
            files::store(&path.join(RETIRING), &read(path).recovered.metadata).unwrap();
            order[..cleared].iter().for_each(|name| clear(&path.join(name)).unwrap());
            drop(read(path));
            assert_retired(path);
        }
    }

    #[test]
    fn another_file_with_the_same_name_erases_nothing() {
        let directory = used_directory();
        fs::write(directory.path().join(RETIRING), "").unwrap();
        let opened = DiskEngine::open(directory.path(), DiskOptions::default());
        assert_matches!(opened, Err(EngineOpenError::Corrupt { .. }));
        assert!(has_value(&directory.path().join("log")));
    }
}
