//! Owns a data directory: that it is ours, that we may write to it, and that nobody else has it open. Refuses to look
//! inside the database.

use super::sstables::DATABASE;
use super::wal::WalDirectories;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};

/// The file that marks a directory as ours and carries the lock.
const MARKER_FILE: &str = "chinwag-store";
/// What the mark says, followed by the layout's number and a line end.
const MARKER_PREFIX: &str = "chinwag store, layout ";
/// Layout 3 added the index and the journal. Layout 4 added the sync log and the catalog.
const LAYOUT: u32 = 4;
/// The oldest layout that is upgraded in place. The mark changes first, so that an older build does not open the result.
const LAYOUT_OLDEST: u32 = 2;
/// A mark is one short line; whatever is longer is none.
const MARKER_BYTES_MAX: u64 = 64;

/// Why a data directory could not be opened. Nothing in it was changed.
#[derive(Debug, thiserror::Error)]
pub enum EngineOpenError {
    /// Another process, or another engine of this one, has it open. Stop that one or choose another directory.
    #[error("the data directory {} is in use by another process", .path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// The directory holds something else. Choose an empty or new directory.
    #[error("{} is not empty and holds no chinwag store", .path.display())]
    NotAStore {
        /// The directory.
        path: PathBuf,
    },
    /// The directory has the files of a store, but the file that marks it as one is missing or damaged.
    #[error(
        "{} has a database, but its file {MARKER_FILE} is missing or damaged. If it is a node's data directory, write the line \
         \"{MARKER_PREFIX}{LAYOUT}\" into that file",
        .path.display()
    )]
    MissingMarker {
        /// The directory.
        path: PathBuf,
    },
    /// There is nothing in the directory: no member was ever started on it. Look for the one you meant.
    #[error("{} is empty: no member was started on it", .path.display())]
    Empty {
        /// The directory.
        path: PathBuf,
    },
    /// The directory was written by another version of chinwag. Use that version, or start empty and let the cluster
    /// fill the member again.
    #[error("{} has layout {found}, this chinwag reads layouts {LAYOUT_OLDEST} to {LAYOUT}", .path.display())]
    Layout {
        /// The directory.
        path: PathBuf,
        /// The layout the directory claims.
        found: String,
    },
    /// The directory cannot be created, read or written. Check the path, the owner and the disk.
    #[error("cannot use {}: {source}", .path.display())]
    Unusable {
        /// The directory or the file in it.
        path: PathBuf,
        /// The system's reason.
        source: io::Error,
    },
    /// The database inside is damaged beyond what it can repair. Move the directory away and start empty: the other
    /// replicas fill the member again.
    #[error("the database in {} cannot be opened: {reason}", .path.display())]
    Corrupt {
        /// The directory.
        path: PathBuf,
        /// The database's words.
        reason: String,
    },
}

/// A directory that is ours, and locked until this is dropped.
#[derive(Debug)]
pub(super) struct LockedDirectory {
    path: PathBuf,
    _lock: File,
}

impl LockedDirectory {
    /// Creates the directory if it is missing, marks it if it is empty, and locks it.
    pub(super) fn open(path: &Path) -> Result<Self, EngineOpenError> {
        let unusable = |source| EngineOpenError::Unusable { path: path.to_owned(), source };
        fs::create_dir_all(path).map_err(|error| match error.kind() {
            // "File exists" would be said of a file in the directory's place.
            io::ErrorKind::AlreadyExists => unusable(io::ErrorKind::NotADirectory.into()),
            _ => unusable(error),
        })?;
        let marker = path.join(MARKER_FILE);
        if !marker.try_exists().map_err(unusable)? && fs::read_dir(path).map_err(unusable)?.next().is_some() {
            return Err(missing_marker_error(path));
        }
        let unusable = |source| EngineOpenError::Unusable { path: marker.clone(), source };
        let mut options = OpenOptions::new();
        let mut file =
            options.read(true).write(true).create(true).truncate(false).open(&marker).map_err(unusable)?;
        lock(&file, path)?;
        let marker = read_or_write_marker(&mut file).map_err(unusable)?;
        check_marker(&marker, path)?;
        Ok(Self { path: path.to_owned(), _lock: file })
    }

    /// Locks the directory of a stopped member without changing anything.
    pub(super) fn open_stopped(path: &Path) -> Result<Self, EngineOpenError> {
        let marker = path.join(MARKER_FILE);
        let unusable = |source| EngineOpenError::Unusable { path: path.to_owned(), source };
        if !path.try_exists().map_err(unusable)? {
            return Err(unusable(io::Error::new(io::ErrorKind::NotFound, "there is no such directory")));
        }
        if !path.is_dir() {
            return Err(unusable(io::ErrorKind::NotADirectory.into()));
        }
        let mut file = match File::open(&marker) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let is_empty = fs::read_dir(path).map_err(unusable)?.next().is_none();
                return Err(if is_empty {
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

    /// Where the files of a damaged log are put aside.
    pub(super) fn corrupt_wal_directory(&self) -> PathBuf {
        self.path.join("log.damaged")
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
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
        Some(found) if matches!(found.parse(), Ok(LAYOUT_OLDEST..=LAYOUT)) => Ok(()),
        Some(found) => Err(EngineOpenError::Layout { path: path.to_owned(), found: found.to_owned() }),
        None => Err(missing_marker_error(path)),
    }
}

/// The error for a directory that has files but no valid mark.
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

/// What the mark says; it is written first if the file is empty, which is a new directory or one whose first start was
/// cut short, or names an older layout.
fn read_or_write_marker(file: &mut File) -> io::Result<String> {
    let mut marker = read_marker(file)?;
    if marker.is_empty() || (LAYOUT_OLDEST..LAYOUT).any(|old| marker == format!("{MARKER_PREFIX}{old}\n")) {
        marker = format!("{MARKER_PREFIX}{LAYOUT}\n");
        file.rewind()?;
        file.write_all(marker.as_bytes())?;
        file.sync_all()?;
    }
    Ok(marker)
}
