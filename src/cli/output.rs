//! Where output goes: answers to standard output, everything said about them to standard error.

use std::fs::Permissions;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use serde_json::Value;
use tempfile::NamedTempFile;

use super::failure::{CliError, Diagnostic};

/// What was found could not be printed.
#[derive(Debug, thiserror::Error)]
#[error("cannot write to standard output: {0}")]
pub(crate) struct StdoutError(#[source] pub(crate) io::Error);

impl Diagnostic for StdoutError {
    fn is_broken_pipe(&self) -> bool {
        self.0.kind() == io::ErrorKind::BrokenPipe
    }
}

/// Prints `text` as it is.
pub(crate) fn print(text: &str) -> Result<(), CliError> {
    print_bytes(text.as_bytes())
}

/// Prints bytes as they are.
pub(crate) fn print_bytes(bytes: &[u8]) -> Result<(), CliError> {
    Ok(try_print(bytes).map_err(StdoutError)?)
}

/// As [`print_bytes`], for those who have more to say of a failure. Whoever stops reading early, as `head` does, has read
/// enough: the command goes on, and its exit code says how it came out.
pub(crate) fn try_print(bytes: &[u8]) -> io::Result<()> {
    match write(bytes) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

/// Prints a part of what has no end; an error says that nobody reads on.
pub(crate) fn print_chunk(text: &str) -> Result<(), CliError> {
    Ok(write(text.as_bytes()).map_err(StdoutError)?)
}

fn write(bytes: &[u8]) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes).and_then(|()| stdout.flush())
}

/// Prints one JSON document on a line of its own.
pub(crate) fn print_json(document: &Value) -> Result<(), CliError> {
    print(&format!("{document}\n"))
}

/// A file beside `path`, to take its place once it is whole.
pub(crate) fn temp_file_beside(path: &Path) -> io::Result<NamedTempFile> {
    let folder = path.parent().filter(|folder| *folder != Path::new("")).unwrap_or_else(|| Path::new("."));
    // What is written so is no secret, and temporary files are made as if they were.
    tempfile::Builder::new().permissions(Permissions::from_mode(0o644)).tempfile_in(folder)
}

/// Says something beside the answer. That nobody listens is no failure.
pub(crate) fn print_stderr(text: &str) {
    writeln!(io::stderr(), "{text}").ok();
}

/// Reports a failure the way every command does.
pub(crate) fn print_error(error: &str, hint: Option<&str>) {
    print_stderr(&format!("error: {error}"));
    if let Some(hint) = hint {
        print_stderr(&format!("hint: {hint}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broken_pipe_is_distinguished_from_full_disk() {
        let output = |kind: io::ErrorKind| StdoutError(kind.into());
        assert!(output(io::ErrorKind::BrokenPipe).is_broken_pipe());
        assert!(!output(io::ErrorKind::StorageFull).is_broken_pipe());
    }
}
