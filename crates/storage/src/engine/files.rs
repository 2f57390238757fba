//! File helpers of the engine: small checksummed files that are replaced atomically.

use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;
use xxhash_rust::xxh3::xxh3_64;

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
    let temporary = path.with_extension("new");
    let mut file = File::create(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    rename(&temporary, path)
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

/// Turns the error "not found" into `None`.
pub(super) fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
