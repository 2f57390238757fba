//! Output helpers: results go to standard output, and diagnostics to standard error.
//!
//! All text passes through [`terminal::block`], so that no command can print a control character from a user's data. A
//! JSON document keeps its value. Only [`print_bytes`] and [`print_document`] write data unchanged.

pub(crate) mod progress;
pub(crate) mod stored_key;
pub(crate) mod table;
pub(crate) mod text;

use std::io::{self, IsTerminal, Write};

use chinwag_text::terminal;
use serde::Serialize;

use crate::cli::failure::{CliError, Diagnostic};

/// Writing to standard output failed.
#[derive(Debug, thiserror::Error)]
#[error("cannot write to standard output: {0}")]
pub(crate) struct StdoutError(#[source] pub(crate) io::Error);

impl Diagnostic for StdoutError {
    fn is_broken_pipe(&self) -> bool {
        self.0.kind() == io::ErrorKind::BrokenPipe
    }
}

/// Prints `text` without adding a newline.
pub(crate) fn print(text: &str) -> Result<(), CliError> {
    Ok(try_print(text).map_err(StdoutError)?)
}

/// Prints a document whose format has no escape for control characters, such as CSV. Only a terminal gets escapes.
pub(crate) fn print_document(text: &str) -> Result<(), CliError> {
    if io::stdout().is_terminal() { print(text) } else { print_bytes(text.as_bytes()) }
}

/// Prints raw bytes. Ignores a broken pipe.
pub(crate) fn print_bytes(bytes: &[u8]) -> Result<(), CliError> {
    Ok(ignore_broken_pipe(write(bytes)).map_err(StdoutError)?)
}

/// Like [`print()`], but returns the I/O error so that the caller can add context. Ignores a broken pipe,
/// as when piped into `head`: the command continues, and its exit code reports its own outcome.
pub(crate) fn try_print(text: &str) -> io::Result<()> {
    ignore_broken_pipe(write(terminal::block(text).as_bytes()))
}

fn ignore_broken_pipe(written: io::Result<()>) -> io::Result<()> {
    match written {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

/// Prints one chunk of an unbounded stream. Returns an error on a broken pipe, so that the caller stops.
pub(crate) fn print_chunk(text: &str) -> Result<(), CliError> {
    Ok(write(terminal::block(text).as_bytes()).map_err(StdoutError)?)
}

fn write(bytes: &[u8]) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes).and_then(|()| stdout.flush())
}

/// Prints one JSON document, followed by a newline.
pub(crate) fn print_json(document: &impl Serialize) -> Result<(), CliError> {
    print(&json_line(document))
}

/// Formats a document as one line of JSON, including the newline.
pub(crate) fn json_line(document: &impl Serialize) -> String {
    let json = serde_json::to_string(document).expect("every map in a document has string keys");
    format!("{}\n", terminal::inline(&json))
}

/// Prints a line on standard error. Ignores write errors.
pub(crate) fn print_stderr(text: &str) {
    writeln!(io::stderr(), "{}", terminal::block(text)).ok();
}

/// Prints an error and an optional hint on standard error, in the format that all commands use.
pub(crate) fn print_error(error: &str, hint: Option<&str>) {
    print_stderr(&format!("error: {}", terminal::message(error)));
    if let Some(hint) = hint {
        print_stderr(&format!("hint: {}", terminal::message(hint)));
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
