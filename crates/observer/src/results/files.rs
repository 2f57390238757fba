//! Atomic, checksummed result files, and the identity of the build that wrote them.

use std::fs::{self, File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use chinwag_text::input;
use serde::Serialize;
use tempfile::NamedTempFile;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

/// A result file cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum ResultFileError {
    /// A file or directory cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    Read {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A file or directory cannot be written.
    #[error("cannot write {}: {source}", path.display())]
    Write {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file is incomplete or was modified.
    #[error("{} has no valid checksum", .0.display())]
    Corrupt(PathBuf),
    /// The file is intact, but does not have the expected fields.
    #[error("{} has an unknown format: {source}", path.display())]
    Format {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: serde_json::Error,
    },
    /// A shard file has another format version.
    #[error("{} has format version {found}, but this chinwag reads only the versions 2 to {expected}", path.display())]
    Version {
        /// The file.
        path: PathBuf,
        /// The version of the file.
        found: u64,
        /// The newest version that this build reads.
        expected: u64,
    },
    /// The running executable, whose hash identifies the build, cannot be read.
    #[error("cannot read the executable to identify its build: {0}")]
    Executable(#[source] io::Error),
}

/// Returns a hash of the running executable. A version number would not change when the code is edited.
pub(crate) fn build_id() -> Result<String, ResultFileError> {
    let mut hasher = Xxh3::new();
    // On Linux, this link leads to the running executable even after its file was replaced.
    File::open("/proc/self/exe")
        .or_else(|_| File::open(std::env::current_exe()?))
        .and_then(|mut executable| io::copy(&mut executable, &mut hasher))
        .map_err(ResultFileError::Executable)?;
    Ok(format!("{:016x}", hasher.digest()))
}

/// Returns a 128-bit hash of `text` in hexadecimal.
pub(crate) fn fingerprint(text: &str) -> String {
    format!("{:032x}", xxh3_128(text.as_bytes()))
}

/// Creates an output directory and checks that it accepts files, so that a long run does not fail at its end.
///
/// # Errors
/// [`ResultFileError::Write`] if a file or directory cannot be written.
pub fn check_writable(directory: &Path) -> Result<(), ResultFileError> {
    let created = fs::create_dir_all(directory).and_then(|()| tempfile::tempfile_in(directory));
    created.map(drop).map_err(|source| ResultFileError::Write { path: directory.to_owned(), source })
}

/// Creates a temporary file in the directory of `path`, to be renamed to `path` once it is complete.
///
/// # Errors
/// If the directory does not exist or is not writable.
pub fn temp_file_beside(path: &Path) -> io::Result<NamedTempFile> {
    let folder = path.parent().filter(|folder| *folder != Path::new("")).unwrap_or_else(|| Path::new("."));
    // Temporary files are private by default, but these outputs are not secret.
    tempfile::Builder::new().permissions(Permissions::from_mode(0o644)).tempfile_in(folder)
}

/// Creates or replaces a file, and creates its directory. No other process sees a partial file.
pub(super) fn write_atomically(path: &Path, text: &str) -> Result<(), ResultFileError> {
    let write = || -> io::Result<()> {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        let mut file = temp_file_beside(path)?;
        file.write_all(text.as_bytes())?;
        file.persist(path)?;
        Ok(())
    };
    write().map_err(|source| ResultFileError::Write { path: path.to_owned(), source })
}

/// Writes two lines: the checksum of the second line, and `value` as JSON. The file is not synced, because the
/// checksum detects the effects of a power failure, and results can be simulated again.
pub(crate) fn write_checksummed(path: &Path, value: &impl Serialize) -> Result<(), ResultFileError> {
    let json = serde_json::to_string(value).expect("results have a JSON representation") + "\n";
    write_atomically(path, &format!("{}\n{json}", fingerprint(&json)))
}

/// Returns the JSON text of a file that [`write_checksummed`] wrote.
pub(crate) fn read_checksummed(path: &Path) -> Result<String, ResultFileError> {
    let read_error = |source| ResultFileError::Read { path: path.to_owned(), source };
    let corrupt = || ResultFileError::Corrupt(path.to_owned());
    let mut file = input::RESULTS.open(path).map_err(read_error)?;
    let mut line = Vec::new();
    file.by_ref().take(fingerprint("").len() as u64 + 1).read_to_end(&mut line).map_err(read_error)?;
    let checksum = line.strip_suffix(b"\n").filter(|digits| digits.iter().all(u8::is_ascii_hexdigit));
    let checksum = checksum.ok_or_else(corrupt)?;
    let json = String::from_utf8(file.into_bytes().map_err(read_error)?).ok();
    json.filter(|json| fingerprint(json).as_bytes() == checksum).ok_or_else(corrupt)
}
