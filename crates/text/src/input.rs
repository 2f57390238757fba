//! The size limit of each kind of input, and the reader that enforces it. `docs/reference/limits.md` lists the
//! limits.

use std::fs::File;
use std::io::{self, BufRead, Read};
use std::path::Path;

use bytesize::ByteSize;

const WRONG_FILE: &str = "check that this is the intended file";

/// A secret, token, certificate, key or session file.
pub const CREDENTIAL: InputLimit = InputLimit::new("a credential or session file", 4 << 20, WRONG_FILE);
/// A node's configuration or list of replicas, an experiment, a model of a store, or a YCSB workload. The limit is low
/// because parsing TOML takes about 40 times the size of the text.
pub const SETTINGS: InputLimit = InputLimit::new("a settings or experiment file", 2 << 20, WRONG_FILE);
/// A script or a challenge of the lab.
pub const SCRIPT: InputLimit = InputLimit::new("a lab script", 16 << 20, WRONG_FILE);
/// A summary, a shard file or a cached result.
pub const RESULTS: InputLimit =
    InputLimit::new("a result file", 1 << 30, "split the experiment into several with fewer runs");
/// A history in CSV, or in the format of another tool.
pub const IMPORTED_HISTORY: InputLimit =
    InputLimit::new("an imported history", 1 << 30, "split the history by key, and check each part");
/// A history in chinwag's own format.
pub const HISTORY: InputLimit =
    InputLimit::new("a history", 32 << 30, "split the history by key, or record a shorter run");
/// A workload trace.
pub const TRACE: InputLimit = InputLimit::new("a trace", 32 << 30, "keep only the rows that the run replays");
/// A line that a prompt or a simulation reads from a pipe. The limit exceeds the largest request, escapes included.
pub const PIPED_COMMAND: InputLimit = InputLimit::new("a command", 64 << 20, "send one command per line");
/// A line of a history, or one event of an imported history.
pub const LINE: InputLimit = InputLimit::new("a line or an event", 16 << 20, WRONG_FILE);
/// A row of a CSV file.
pub const CSV_ROW: InputLimit =
    InputLimit::new("a CSV row", 4 << 20, "check that this is a CSV file whose lines end with a line feed");

/// The maximum size of one kind of input. A larger input fails with [`io::ErrorKind::FileTooLarge`], and the
/// message has the limit and a remedy.
#[derive(Debug, Clone, Copy)]
pub struct InputLimit {
    kind: &'static str,
    bytes: u64,
    remedy: &'static str,
}

impl InputLimit {
    /// Creates a limit of `bytes` for `kind`, which is a noun with its article, such as "a trace".
    #[must_use]
    pub const fn new(kind: &'static str, bytes: u64, remedy: &'static str) -> Self {
        Self { kind, bytes, remedy }
    }

    /// Returns the largest accepted size, in bytes.
    #[must_use]
    pub const fn bytes(self) -> u64 {
        self.bytes
    }

    /// Checks a size in bytes.
    ///
    /// # Errors
    /// If the size exceeds the limit.
    pub fn check(self, bytes: u64) -> io::Result<()> {
        if bytes <= self.bytes {
            return Ok(());
        }
        let Self { kind, remedy, .. } = self;
        let limit = ByteSize(self.bytes).to_string().replace(".0 ", " ");
        Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("{kind} is limited to {limit}; {remedy}")))
    }

    /// Reads a whole file.
    ///
    /// # Errors
    /// If the file cannot be read or is too large.
    pub fn read(self, path: &Path) -> io::Result<Vec<u8>> {
        self.open(path)?.into_bytes()
    }

    /// Reads a whole file as text.
    ///
    /// # Errors
    /// If the file cannot be read, is too large or is not UTF-8.
    pub fn read_text(self, path: &Path) -> io::Result<String> {
        self.open(path)?.into_text()
    }

    /// Opens a file for reading.
    ///
    /// # Errors
    /// If the file cannot be opened, or its length exceeds the limit.
    pub fn open(self, path: &Path) -> io::Result<LimitedReader<File>> {
        let file = File::open(path)?;
        let length = file.metadata()?.len();
        self.sized(file, length)
    }

    /// Limits a source whose `length` in bytes is known in advance. A pipe or a device has the length 0.
    ///
    /// # Errors
    /// If `length` exceeds the limit.
    pub fn sized<R: Read>(self, source: R, length: u64) -> io::Result<LimitedReader<R>> {
        self.check(length).map(|()| LimitedReader { source, limit: self, length, position: 0 })
    }

    /// Limits a source of unknown length.
    pub const fn stream<R: Read>(self, source: R) -> LimitedReader<R> {
        LimitedReader { source, limit: self, length: 0, position: 0 }
    }

    /// Reads one line, including its line feed. Returns `None` at the end of the source.
    ///
    /// # Errors
    /// If the source cannot be read, or the line is too long or is not UTF-8.
    pub fn read_line(self, source: impl BufRead) -> io::Result<Option<String>> {
        let mut line = Vec::new();
        let length = source.take(self.bytes + 1).read_until(b'\n', &mut line)?;
        self.check(length as u64)?;
        (length > 0).then(|| to_text(line)).transpose()
    }
}

/// A reader that fails once its source has yielded more than an [`InputLimit`] allows.
#[derive(Debug)]
pub struct LimitedReader<R> {
    source: R,
    limit: InputLimit,
    /// The length of the source when it was opened, or 0 if it has none.
    length: u64,
    position: u64,
}

impl<R: Read> LimitedReader<R> {
    /// Replaces the limit, for a source whose first bytes have revealed its kind.
    ///
    /// # Errors
    /// If the source is known to exceed the new limit.
    pub fn set_limit(&mut self, limit: InputLimit) -> io::Result<()> {
        self.limit = limit;
        limit.check(self.length.max(self.position))
    }

    /// Reads the rest of the source.
    ///
    /// # Errors
    /// If the source cannot be read or is too large.
    pub fn into_bytes(mut self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Reads the rest of the source as text.
    ///
    /// # Errors
    /// If the source cannot be read, is too large or is not UTF-8.
    pub fn into_text(self) -> io::Result<String> {
        to_text(self.into_bytes()?)
    }
}

impl<R: Read> Read for LimitedReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.source.read(buffer)?;
        self.position += length as u64;
        self.limit.check(self.position).map(|()| length)
    }

    /// Allocates once if the length is known, because a growing buffer needs several times the file's size.
    fn read_to_end(&mut self, bytes: &mut Vec<u8>) -> io::Result<usize> {
        let expected = self.length.saturating_sub(self.position);
        bytes.try_reserve_exact(usize::try_from(expected).unwrap_or(usize::MAX))?;
        let allowed = self.limit.bytes.saturating_sub(self.position);
        let length = self.source.by_ref().take(allowed).read_to_end(bytes)?;
        self.position += length as u64;
        if self.position >= self.limit.bytes {
            // Any further byte exceeds the limit.
            io::copy(self, &mut io::sink())?;
        }
        Ok(length)
    }
}

fn to_text(bytes: Vec<u8>) -> io::Result<String> {
    String::from_utf8(bytes)
        .map_err(|_invalid| io::Error::new(io::ErrorKind::InvalidData, "the text is not in UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: InputLimit = InputLimit::new("a note", 1024, "shorten the note");

    #[test]
    fn source_is_accepted_up_to_its_limit() {
        let source = |bytes| SMALL.stream(io::repeat(b'x').take(bytes));
        assert_eq!(source(1024).into_bytes().unwrap().len(), 1024);
        assert_eq!(io::copy(&mut source(1024), &mut io::sink()).unwrap(), 1024);
        for bytes in [1025, u64::MAX] {
            let error = source(bytes).into_text().unwrap_err();
            assert_eq!(error.to_string(), "a note is limited to 1 KiB; shorten the note");
            assert!(io::copy(&mut source(bytes), &mut io::sink()).is_err());
        }
    }

    #[test]
    fn known_length_is_rejected_before_anything_is_read() {
        assert_eq!(SMALL.sized(io::empty(), 1025).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
        assert!(SCRIPT.sized(io::empty(), 1025).unwrap().set_limit(SMALL).is_err());
    }

    #[test]
    fn lines_are_limited_one_by_one() {
        let line = "x".repeat(1023) + "\n";
        let text = line.repeat(2) + "last";
        let mut source = text.as_bytes();
        for expected in [Some(line.as_str()), Some(line.as_str()), Some("last"), None] {
            assert_eq!(SMALL.read_line(&mut source).unwrap().as_deref(), expected);
        }
        assert!(SMALL.read_line(io::BufReader::new(io::repeat(0))).is_err());
    }
}
