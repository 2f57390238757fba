//! The data directory: its marker file, its layout version, its permissions, and the lock that excludes other processes.
//!
//! Only the node's user has access to the data. The directory itself may belong to another user, as the root of a Kubernetes
//! volume does, and systemd resets its mode at each start. So each entry is private too, from its creation.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::ReadError;
use super::files::{
    create_private_directory, if_present, make_private, private_file, sync_directory, temporary_path,
};
use super::sstables::{CATALOG, DATABASE, LOSSES, OUTLINES, REWRITING, REWRITTEN, SALVAGED};
use super::wal::WalDirectories;

/// The marker file, which identifies a chinwag data directory and carries the lock.
const MARKER_FILE: &str = "chinwag-store";
/// The text of the marker file, which is followed by the layout number and a newline.
const MARKER_PREFIX: &str = "chinwag store, layout ";
/// The version of the files and records in a data directory. Other layouts are rejected.
const LAYOUT: u32 = 9;
/// The name of the file with which an operator marks a data directory as a copy, which may lack votes and
/// acknowledged writes. Opening such a directory drops the [metadata](crate::Store::put_metadata) that is valid
/// only in the original, and then removes the file. The file's contents are ignored.
pub const RESTORED_FILE: &str = "restored";
/// The most bytes that are read from the marker file. A valid marker is one short line.
const MARKER_BYTES_MAX: u64 = 64;
/// The directory that a new ext4 file system has at its mount point. It belongs to root.
const LOST_AND_FOUND: &str = "lost+found";

/// The reason why a data directory could not be opened. Its contents were not changed.
#[derive(Debug, thiserror::Error)]
pub enum EngineOpenError {
    /// Another process, or another engine in this process, has the directory open. Stop it, or choose another
    /// directory.
    #[error("the data directory {} is in use by another process", .path.display())]
    InUse {
        /// The data directory.
        path: PathBuf,
    },
    /// The directory holds other files. Choose an empty or new directory.
    #[error("{} is not empty and is not a chinwag data directory", .path.display())]
    NotAStore {
        /// The data directory.
        path: PathBuf,
    },
    /// The directory has the files of a store, but its marker file is missing or corrupt.
    #[error("{} contains a database, but its {MARKER_FILE} file is missing or corrupt", .path.display())]
    MissingMarker {
        /// The data directory.
        path: PathBuf,
    },
    /// The directory is empty: no node was ever started on it. Check the path.
    #[error("the directory {} is empty: no node has stored data there", .path.display())]
    Empty {
        /// The data directory.
        path: PathBuf,
    },
    /// The directory was written by another version of chinwag. Use that version.
    #[error(
        "{} has storage layout {found}, but this version of chinwag supports only layout {LAYOUT}",
        .path.display()
    )]
    Layout {
        /// The data directory.
        path: PathBuf,
        /// The layout number in the marker file.
        found: String,
    },
    /// The directory cannot be created, read or written. Check the path, the owner and the disk.
    #[error("cannot use {}: {source}", .path.display())]
    Unusable {
        /// The data directory, or the file in it that caused the error.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The database is corrupt beyond repair. Move the directory away and start with an empty one: the other
    /// replicas restore the node's data.
    #[error("cannot open the database in {}: {reason}", .path.display())]
    Corrupt {
        /// The data directory.
        path: PathBuf,
        /// A description of the corruption.
        reason: String,
    },
}

impl EngineOpenError {
    /// Converts a failed read of the database at `path`. An error of the operating system is no sign of corruption.
    pub(super) fn from_read_error(path: &Path, error: &ReadError) -> Self {
        let path = path.to_owned();
        match error {
            ReadError::Corrupt { .. } | ReadError::Salvaging { .. } => {
                Self::Corrupt { path, reason: error.to_string() }
            }
            _ => Self::Unusable { path, source: io::Error::other(error.to_string()) },
        }
    }

    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::MissingMarker { .. } => &format!(
                "if this is a node's data directory, write the line \"{MARKER_PREFIX}{LAYOUT}\" to that file"
            ),
            Self::Layout { .. } => "use the version that wrote the directory",
            Self::Unusable { source, .. } if source.kind() == io::ErrorKind::PermissionDenied => {
                "a data directory must belong to the user who runs the node, and is private to that user"
            }
            _ => return None,
        };
        Some(hint.to_owned())
    }
}

/// A chinwag data directory, locked until this value is dropped.
#[derive(Debug)]
pub(super) struct LockedDirectory {
    path: PathBuf,
    _lock: File,
}

impl LockedDirectory {
    /// Creates the directory if it is missing, writes the marker file if the directory is empty, locks it, and
    /// makes it private.
    pub(super) fn open(path: &Path) -> Result<Self, EngineOpenError> {
        let unusable = |source| EngineOpenError::Unusable { path: path.to_owned(), source };
        create_private_directory(path).map_err(|error| match error.kind() {
            // If `path` is a regular file, the system's message "File exists" would be misleading.
            io::ErrorKind::AlreadyExists => unusable(io::ErrorKind::NotADirectory.into()),
            _ => unusable(error),
        })?;
        let marker = path.join(MARKER_FILE);
        if !marker.try_exists().map_err(unusable)? && !is_empty(path).map_err(unusable)? {
            return Err(missing_marker_error(path));
        }
        let unusable = |source| EngineOpenError::Unusable { path: marker.clone(), source };
        let mut file =
            private_file().read(true).create(true).truncate(false).open(&marker).map_err(unusable)?;
        lock(&file, path)?;
        let marker = read_or_write_marker(&mut file, path).map_err(unusable)?;
        check_marker(&marker, path)?;
        let directory = Self { path: path.to_owned(), _lock: file };
        directory.make_private();
        Ok(directory)
    }

    /// Takes all access from other users, as far as this user may. Either the directory or its entries are enough.
    fn make_private(&self) {
        let is_private = make_private(&self.path).is_ok();
        let entries = self.subdirectories().into_iter().chain(self.files());
        for path in entries.chain([self.path.join(MARKER_FILE)]) {
            if let Err(error) = if_present(make_private(&path))
                && !is_private
            {
                tracing::warn!(
                    path = %path.display(),
                    %error,
                    hint = "make the node's user the owner of the data directory",
                    "cannot make the node's data private; other users may be able to read it"
                );
            }
        }
    }

    /// The engine's subdirectories, which need not exist.
    pub(super) fn subdirectories(&self) -> [PathBuf; 5] {
        let WalDirectories { wal, sync_log } = WalDirectories::within(&self.path);
        [wal, sync_log, self.corrupt_wal_directory(), self.path.join(DATABASE), self.path.join(OUTLINES)]
    }

    /// The engine's files outside its subdirectories, apart from the marker file. They need not exist.
    pub(super) fn files(&self) -> impl Iterator<Item = PathBuf> {
        let replaced = [CATALOG, LOSSES, REWRITTEN].map(|name| self.path.join(name));
        let temporary = replaced.each_ref().map(|path| temporary_path(path));
        [REWRITING, SALVAGED].map(|name| self.path.join(name)).into_iter().chain(replaced).chain(temporary)
    }

    /// Locks the data directory of a stopped node without changing anything.
    pub(super) fn open_stopped(path: &Path) -> Result<Self, EngineOpenError> {
        let marker = path.join(MARKER_FILE);
        let unusable = |source| EngineOpenError::Unusable { path: path.to_owned(), source };
        if !path.try_exists().map_err(unusable)? {
            return Err(unusable(io::Error::new(io::ErrorKind::NotFound, "no such directory")));
        }
        if !path.is_dir() {
            return Err(unusable(io::ErrorKind::NotADirectory.into()));
        }
        let mut file = match File::open(&marker) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(if is_empty(path).map_err(unusable)? {
                    EngineOpenError::Empty { path: path.to_owned() }
                } else {
                    missing_marker_error(path)
                });
            }
            Err(source) => return Err(EngineOpenError::Unusable { path: marker, source }),
        };
        lock(&file, path)?;
        let text = read_marker(&mut file).map_err(unusable)?;
        check_marker(&text, path)?;
        Ok(Self { path: path.to_owned(), _lock: file })
    }

    /// Returns true if the directory has a [`RESTORED_FILE`].
    pub(super) fn is_restored(&self) -> io::Result<bool> {
        self.path.join(RESTORED_FILE).try_exists()
    }

    /// Removes the [`RESTORED_FILE`] durably.
    pub(super) fn finish_restore(&self) -> io::Result<()> {
        fs::remove_file(self.path.join(RESTORED_FILE))?;
        sync_directory(&self.path)
    }

    /// The directory in which corrupt WAL segments are kept for inspection.
    pub(super) fn corrupt_wal_directory(&self) -> PathBuf {
        self.path.join("log.damaged")
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

fn is_empty(directory: &Path) -> io::Result<bool> {
    fs::read_dir(directory)?
        .try_fold(true, |is_empty, entry| Ok(is_empty && entry?.file_name() == LOST_AND_FOUND))
}

/// Makes `directory` and its entries survive a power loss. Any of its parents on the same file system may be new too,
/// whether this process, an interrupted start or the operator has created them.
fn sync_with_parents(directory: &Path) -> io::Result<()> {
    let directory = directory.canonicalize()?;
    let device = directory.metadata()?.dev();
    for path in directory.ancestors().take_while(|path| path.metadata().is_ok_and(|it| it.dev() == device)) {
        match sync_directory(path) {
            // A parent may be unreadable, or on a read-only mount.
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem
                ) => {}
            synced => synced?,
        }
    }
    Ok(())
}

fn lock(file: &File, path: &Path) -> Result<(), EngineOpenError> {
    match file.try_lock() {
        Ok(()) => Ok(()),
        Err(TryLockError::WouldBlock) => Err(EngineOpenError::InUse { path: path.to_owned() }),
        Err(TryLockError::Error(source)) => Err(EngineOpenError::Unusable { path: path.to_owned(), source }),
    }
}

fn check_marker(marker: &str, path: &Path) -> Result<(), EngineOpenError> {
    match marker.strip_prefix(MARKER_PREFIX).map(str::trim_end) {
        Some(found) if found.parse() == Ok(LAYOUT) => Ok(()),
        Some(found) => Err(EngineOpenError::Layout { path: path.to_owned(), found: found.to_owned() }),
        None => Err(missing_marker_error(path)),
    }
}

/// The error for a directory that has files but no valid marker.
fn missing_marker_error(path: &Path) -> EngineOpenError {
    let path = path.to_owned();
    if path.join(DATABASE).is_dir() && WalDirectories::within(&path).wal.is_dir() {
        EngineOpenError::MissingMarker { path }
    } else {
        EngineOpenError::NotAStore { path }
    }
}

fn read_marker(file: &mut File) -> io::Result<String> {
    let mut marker = Vec::new();
    file.take(MARKER_BYTES_MAX).read_to_end(&mut marker)?;
    Ok(String::from_utf8_lossy(&marker).into_owned())
}

/// Returns the text of the marker file. Writes the current marker first if the file is empty, because
/// the directory is new or its first start was interrupted.
fn read_or_write_marker(file: &mut File, directory: &Path) -> io::Result<String> {
    let mut marker = read_marker(file)?;
    if marker.is_empty() {
        sync_with_parents(directory)?;
        marker = format!("{MARKER_PREFIX}{LAYOUT}\n");
        file.write_all(marker.as_bytes())?;
        file.sync_all()?;
    }
    Ok(marker)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use tempfile::TempDir;

    use super::*;
    use crate::{ColumnFamily, DiskEngine, DiskOptions, Engine, ErasureStatus, WriteBatch};

    /// The directory and its entries.
    fn with_entries(directory: &Path) -> impl Iterator<Item = PathBuf> {
        fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).chain([directory.to_owned()])
    }

    fn assert_private(directory: &Path) {
        for path in with_entries(directory) {
            assert_eq!(path.metadata().unwrap().mode() & 0o077, 0, "{}", path.display());
        }
    }

    #[test]
    fn new_and_existing_directories_are_private_and_so_is_each_entry() {
        let parent = TempDir::new().unwrap();
        let path = parent.path().join("new/parents/data");
        let engine = DiskEngine::open(&path, DiskOptions::default()).unwrap();
        for value in ["replaced", "kept"] {
            let mut batch = WriteBatch::default();
            batch.put(ColumnFamily::Keys, "key", value);
            engine.commit(batch).wait().unwrap();
            engine.flush();
        }
        engine.start_erasure();
        while engine.erasure_status() != ErasureStatus::Finished {
            assert_matches!(engine.erasure_status(), ErasureStatus::Running(_) | ErasureStatus::Finished);
            std::thread::yield_now();
        }
        drop(engine);
        assert!(path.join(REWRITTEN).exists());
        assert_private(&path);

        with_entries(&path)
            .for_each(|path| fs::set_permissions(path, Permissions::from_mode(0o775)).unwrap());
        drop(LockedDirectory::open(&path).unwrap());
        assert_private(&path);
    }

    #[test]
    fn a_new_mount_point_is_empty_and_a_directory_with_other_files_is_left_unchanged() {
        let mount = TempDir::new().unwrap();
        let path = mount.path();
        fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
        fs::create_dir(path.join(LOST_AND_FOUND)).unwrap();
        assert_matches!(LockedDirectory::open_stopped(path), Err(EngineOpenError::Empty { .. }));
        fs::write(path.join("other"), "").unwrap();
        assert_matches!(LockedDirectory::open(path), Err(EngineOpenError::NotAStore { .. }));
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o755);
        fs::remove_file(path.join("other")).unwrap();
        LockedDirectory::open(path).unwrap();
    }

    #[test]
    fn failed_read_counts_as_corruption_only_if_the_data_is_damaged() {
        let convert = |error| EngineOpenError::from_read_error(Path::new("a"), &error);
        let family = ColumnFamily::Meta;
        let failed = convert(ReadError::Io { family, reason: "Too many open files".to_owned() });
        assert_matches!(failed, EngineOpenError::Unusable { .. }, "{failed}");
        let damaged = convert(ReadError::Corrupt { family, reason: "checksum mismatch".to_owned() });
        assert_matches!(damaged, EngineOpenError::Corrupt { .. }, "{damaged}");
    }
}
