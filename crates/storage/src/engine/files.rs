//! File helpers of the engine: private files and directories, and small checksummed files that are replaced atomically.

use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use xxhash_rust::xxh3::xxh3_64;

/// The permission bits of the group and of other users.
const SHARED_MODE: u32 = 0o077;

/// The result of reading a file that [`store`] wrote.
#[derive(Debug)]
pub(super) enum LoadedFile<T> {
    Intact(T),
    Corrupt,
    Missing,
}

/// Replaces the file at `path` with `value` and a checksum. After a power loss the file has its old or its
/// new contents.
pub(super) fn store(path: &Path, value: &impl Serialize) -> io::Result<()> {
    let mut bytes = postcard::to_vec(value).map_err(io::Error::other)?;
    bytes.extend(xxh3_64(&bytes).to_le_bytes());
    replace(path, &bytes)
}

/// Reads a file that [`store`] wrote.
pub(super) fn load<T: DeserializeOwned>(path: &Path) -> io::Result<LoadedFile<T>> {
    let Some(bytes) = if_present(fs::read(path))? else { return Ok(LoadedFile::Missing) };
    let value = bytes
        .split_last_chunk()
        .filter(|(body, checksum)| xxh3_64(body) == u64::from_le_bytes(**checksum))
        .and_then(|(body, _)| postcard::from_bytes(body).ok());
    Ok(value.map_or(LoadedFile::Corrupt, LoadedFile::Intact))
}

/// Replaces the contents of the file at `path`, atomically and durably.
pub(super) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = temporary_path(path);
    let mut file = private_file().create(true).truncate(true).open(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    rename(&temporary, path)
}

/// The file to which [`replace`] writes the new contents of `path`.
pub(super) fn temporary_path(path: &Path) -> PathBuf {
    path.with_extension("new")
}

/// Renames a file, and syncs the directory that it is moved to.
pub(super) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    to.parent().map_or(Ok(()), sync_directory)
}

/// Makes the creation and removal of a directory's entries survive a power loss.
pub(super) fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Returns options for writing, with which a new file is accessible only to its owner, whatever the umask.
pub(super) fn private_file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).mode(0o600);
    options
}

/// Creates a directory that only its owner can access, unless the directory exists. Missing parents are readable by all.
pub(super) fn create_private_directory(path: &Path) -> io::Result<()> {
    let create = |path, mode| DirBuilder::new().recursive(true).mode(mode).create(path);
    path.parent().map_or(Ok(()), |parent| create(parent, 0o755))?;
    create(path, 0o700)
}

/// Takes all access to a file or directory from everyone but its owner.
pub(super) fn make_private(path: &Path) -> io::Result<()> {
    let mode = path.metadata()?.permissions().mode();
    if mode & SHARED_MODE == 0 {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode & !SHARED_MODE))
}

/// Turns the error "not found" into `None`.
pub(super) fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
