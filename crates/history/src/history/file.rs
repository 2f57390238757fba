//! The history file format: JSON Lines, with a header followed by operations and events in order of
//! completion. The reader rejects unknown fields, and every error names its line. The schema is in
//! `docs/reference/history.md`.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufWriter, Read as _, Write};

use chinwag_text::input;
use serde::{Deserialize, Serialize};

use super::{
    DataModel, History, HistoryHeader, LinkChange, Operation, OperationKind, RepairEvent, ReplicaSpan,
    ScenarioEvent,
};

/// The format version that is written. Readers reject every other version.
pub const FORMAT_VERSION: u32 = 3;

/// The maximum line length that a reader accepts, in bytes. Guards against files that are not histories.
pub const LINE_BYTES_MAX: u64 = input::LINE.bytes();

/// One line after the header.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "almost every record is the large one")]
pub enum HistoryRecord {
    /// A client operation.
    Operation(Operation),
    /// A scenario event.
    Event(ScenarioEvent),
    /// A change of a link's condition.
    Link(LinkChange),
    /// A delivery of missed versions to a replica.
    Repair(RepairEvent),
    /// The start of the measurement, in nanoseconds since the start of the run.
    MeasuredFrom(u64),
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum LineOut<'a> {
    ChinwagHistory(VersionedHeader<&'a HistoryHeader>),
    Op(&'a Operation),
    Event(&'a ScenarioEvent),
    Link(&'a LinkChange),
    Repair(&'a RepairEvent),
    MeasuredFrom(u64),
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "almost every line is the large one")]
enum LineIn {
    ChinwagHistory(VersionedHeader<serde_json::Value>),
    Op(Operation),
    Event(ScenarioEvent),
    Link(LinkChange),
    Repair(RepairEvent),
    MeasuredFrom(u64),
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct VersionedHeader<T> {
    version: u32,
    run: T,
}

/// A buffered writer of history files. Call [`finish`](Self::finish), or the last lines may be lost.
#[derive(Debug)]
pub struct HistoryWriter<W: Write> {
    out: BufWriter<W>,
    line: Vec<u8>,
}

impl<W: Write> HistoryWriter<W> {
    /// Starts a history by writing its header line.
    ///
    /// # Errors
    /// Returns the sink's I/O error. The history is then unusable.
    pub fn new(sink: W, header: &HistoryHeader) -> io::Result<Self> {
        let mut writer = Self { out: BufWriter::new(sink), line: Vec::new() };
        writer.line(&LineOut::ChinwagHistory(VersionedHeader { version: FORMAT_VERSION, run: header }))?;
        Ok(writer)
    }

    /// Writes an operation. Call this once the operation's fields are final.
    ///
    /// # Errors
    /// Returns the sink's I/O error. The line may have been written in part.
    pub fn operation(&mut self, operation: &Operation) -> io::Result<()> {
        self.line(&LineOut::Op(operation))
    }

    /// Writes a scenario event.
    ///
    /// # Errors
    /// Returns the sink's I/O error. The line may have been written in part.
    pub fn event(&mut self, event: &ScenarioEvent) -> io::Result<()> {
        self.line(&LineOut::Event(event))
    }

    /// Writes a link change.
    ///
    /// # Errors
    /// Returns the sink's I/O error. The line may have been written in part.
    pub fn link(&mut self, change: &LinkChange) -> io::Result<()> {
        self.line(&LineOut::Link(change))
    }

    /// Writes a repair event.
    ///
    /// # Errors
    /// Returns the sink's I/O error. The line may have been written in part.
    pub fn repair(&mut self, repair: &RepairEvent) -> io::Result<()> {
        self.line(&LineOut::Repair(repair))
    }

    /// Writes the start of the measurement, in nanoseconds since the start of the run. Call this at most
    /// once; readers use the last such line.
    ///
    /// # Errors
    /// Returns the sink's I/O error. The line may have been written in part.
    pub fn measured_from(&mut self, time_ns: u64) -> io::Result<()> {
        self.line(&LineOut::MeasuredFrom(time_ns))
    }

    /// Flushes the buffer and returns the sink.
    ///
    /// # Errors
    /// Returns the sink's I/O error. The last lines may be missing.
    pub fn finish(self) -> io::Result<W> {
        self.out.into_inner().map_err(io::IntoInnerError::into_error)
    }

    fn line(&mut self, line: &LineOut<'_>) -> io::Result<()> {
        self.line.clear();
        serde_json::to_writer(&mut self.line, line)?;
        self.line.push(b'\n');
        self.out.write_all(&self.line)
    }
}

/// An error while reading a history. Later lines were not examined; fix or truncate the file at the named
/// line.
#[derive(Debug, thiserror::Error)]
pub enum HistoryReadError {
    /// Reading from the source failed. A retry may succeed.
    #[error("line {line}: {source}")]
    Io {
        /// The line number, starting at 1.
        line: usize,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The line is not JSON that matches the schema. It may be truncated, or written by another program.
    #[error("line {line}: {source}")]
    Malformed {
        /// The line number, starting at 1.
        line: usize,
        /// The parse error, with its column.
        source: serde_json::Error,
    },
    /// The line is longer than [`LINE_BYTES_MAX`].
    #[error("line {line} is longer than {LINE_BYTES_MAX} bytes")]
    TooLong {
        /// The line number, starting at 1.
        line: usize,
    },
    /// The file does not begin with a header, so it is not a history.
    #[error("line 1: the `chinwag_history` header is missing")]
    HeaderMissing,
    /// The file has a second header. The times of two histories are not comparable.
    #[error("line {line}: duplicate header; a file can contain only one history")]
    HeaderRepeated {
        /// The line number, starting at 1.
        line: usize,
    },
    /// The format version is not [`FORMAT_VERSION`]. Use the version of chinwag that wrote the file.
    #[error("line 1: unsupported history version {found}; this chinwag reads only version {FORMAT_VERSION}")]
    Version {
        /// The version in the file.
        found: u32,
    },
    /// Two operations have the same id, so references to them are ambiguous.
    #[error("line {line}: operation id {id} is already used on line {first}")]
    IdRepeated {
        /// The line number, starting at 1.
        line: usize,
        /// The duplicate id.
        id: u64,
        /// The line of the first occurrence.
        first: usize,
    },
    /// Two puts wrote the same value, which could hide a stale read.
    #[error(
        "line {line}: the value of operation {id} was already written on line {first}; values must be unique"
    )]
    ValueRepeated {
        /// The line number, starting at 1.
        line: usize,
        /// The id of the second put.
        id: u64,
        /// The line of the first put.
        first: usize,
    },
    /// An operation is inconsistent: for example, it or one of its spans ended before it began, or it is a
    /// put without a value.
    #[error("line {line}: operation {id} {what}")]
    Impossible {
        /// The line number, starting at 1.
        line: usize,
        /// The operation's id.
        id: u64,
        /// A description of the inconsistency.
        what: &'static str,
    },
}

/// A streaming reader of history files. It reads the header on creation and then yields one record per line.
/// The iterator ends after an error. It does not check that ids and values are unique; [`History::read`]
/// does.
#[derive(Debug)]
pub struct HistoryReader<R> {
    source: R,
    header: HistoryHeader,
    line: usize,
    buffer: Vec<u8>,
    failed: bool,
}

impl<R: BufRead> HistoryReader<R> {
    /// Creates a reader and reads the header line.
    ///
    /// # Errors
    /// Returns a [`HistoryReadError`] if the header is missing, malformed or of an unsupported version, or if
    /// the source fails.
    pub fn new(source: R) -> Result<Self, HistoryReadError> {
        let header = HistoryHeader::default();
        let mut reader = Self { source, header, line: 0, buffer: Vec::new(), failed: false };
        let Some(LineIn::ChinwagHistory(VersionedHeader { version, run })) = reader.next_line()? else {
            return Err(HistoryReadError::HeaderMissing);
        };
        // Check the version first, because the header of another version may have different fields.
        if version != FORMAT_VERSION {
            return Err(HistoryReadError::Version { found: version });
        }
        reader.header =
            serde_json::from_value(run).map_err(|source| HistoryReadError::Malformed { line: 1, source })?;
        Ok(reader)
    }

    /// Returns the header.
    pub fn header(&self) -> &HistoryHeader {
        &self.header
    }

    /// Returns the number of the line read last, starting at 1.
    pub fn line(&self) -> usize {
        self.line
    }

    /// Parses the next non-blank line. Returns `None` at the end of the file.
    fn next_line(&mut self) -> Result<Option<LineIn>, HistoryReadError> {
        loop {
            self.line += 1;
            let line = self.line;
            self.buffer.clear();
            let mut bounded = self.source.by_ref().take(LINE_BYTES_MAX + 1);
            let bytes_read = bounded
                .read_until(b'\n', &mut self.buffer)
                .map_err(|source| HistoryReadError::Io { line, source })?;
            if bytes_read == 0 {
                return Ok(None);
            }
            if bytes_read as u64 > LINE_BYTES_MAX {
                return Err(HistoryReadError::TooLong { line });
            }
            if self.buffer.iter().any(|byte| !byte.is_ascii_whitespace()) {
                return parse_line(&self.buffer, line).map(Some);
            }
        }
    }
}

/// Parses the line with the number `line`. This function is not generic, so that the parser is compiled once.
fn parse_line(bytes: &[u8], line: usize) -> Result<LineIn, HistoryReadError> {
    serde_json::from_slice(bytes).map_err(|source| HistoryReadError::Malformed { line, source })
}

impl<R: BufRead> Iterator for HistoryReader<R> {
    type Item = Result<HistoryRecord, HistoryReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }
        let item = match self.next_line() {
            Ok(None) => return None,
            Ok(Some(LineIn::Op(operation))) => Ok(HistoryRecord::Operation(operation)),
            Ok(Some(LineIn::Event(event))) => Ok(HistoryRecord::Event(event)),
            Ok(Some(LineIn::Link(change))) => Ok(HistoryRecord::Link(change)),
            Ok(Some(LineIn::Repair(repair))) => Ok(HistoryRecord::Repair(repair)),
            Ok(Some(LineIn::MeasuredFrom(time_ns))) => Ok(HistoryRecord::MeasuredFrom(time_ns)),
            Ok(Some(LineIn::ChinwagHistory(_))) => Err(HistoryReadError::HeaderRepeated { line: self.line }),
            Err(error) => Err(error),
        };
        self.failed = item.is_err();
        Some(item)
    }
}

impl History {
    /// Reads a whole history and validates the assumptions of the analyses: ids and written values are
    /// unique, and no operation ends before it was sent.
    ///
    /// # Errors
    /// Returns the first [`HistoryReadError`] encountered.
    pub fn read(source: impl BufRead) -> Result<Self, HistoryReadError> {
        let mut reader = HistoryReader::new(source)?;
        let mut history = Self::default();
        let mut ids: BTreeMap<u64, usize> = BTreeMap::new();
        let mut values: BTreeMap<String, usize> = BTreeMap::new();
        while let Some(record) = reader.next().transpose()? {
            let line = reader.line();
            match record {
                HistoryRecord::Event(event) => history.events.push(event),
                HistoryRecord::Link(change) => history.links.push(change),
                HistoryRecord::Repair(repair) => history.repairs.push(repair),
                HistoryRecord::MeasuredFrom(time_ns) => history.measured_from_ns = time_ns,
                HistoryRecord::Operation(operation) => {
                    let id = operation.id;
                    operation.validate(line, reader.header.model)?;
                    if let Some(first) = ids.insert(id, line) {
                        return Err(HistoryReadError::IdRepeated { line, id, first });
                    }
                    let written = operation.unique_value(reader.header.model);
                    if let Some(first) = written.and_then(|value| values.insert(value.to_owned(), line)) {
                        return Err(HistoryReadError::ValueRepeated { line, id, first });
                    }
                    history.operations.push(operation);
                }
            }
        }
        history.header = reader.header;
        history.sort();
        Ok(history)
    }

    /// Groups the operations by key, in recorded order.
    pub fn by_key(&self) -> BTreeMap<&str, Vec<&Operation>> {
        let mut by_key: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
        for operation in &self.operations {
            by_key.entry(&operation.key).or_default().push(operation);
        }
        by_key
    }

    /// Sorts events, link changes and repairs by time. Operations keep their order.
    pub fn sort(&mut self) {
        self.events.sort_by_cached_key(|event| event.at);
        self.links.sort_by_cached_key(|change| change.at);
        self.repairs.sort_by_cached_key(|repair| repair.at);
    }

    /// Writes the whole history.
    ///
    /// # Errors
    /// Returns the sink's I/O error. The file may have been written in part.
    pub fn write<W: Write>(&self, sink: W) -> io::Result<W> {
        let mut writer = HistoryWriter::new(sink, &self.header)?;
        if self.measured_from_ns > 0 {
            writer.measured_from(self.measured_from_ns)?;
        }
        for event in &self.events {
            writer.event(event)?;
        }
        for change in &self.links {
            writer.link(change)?;
        }
        for repair in &self.repairs {
            writer.repair(repair)?;
        }
        for operation in &self.operations {
            writer.operation(operation)?;
        }
        writer.finish()
    }
}

impl ReplicaSpan {
    /// Returns true if the span's times are in causal order.
    fn is_consistent(&self) -> bool {
        let Self { request_sent, served, response_received, .. } = self;
        served.is_none_or(|served| *request_sent <= served)
            && response_received
                .is_none_or(|response_received| served.unwrap_or(*request_sent) <= response_received)
    }
}

impl Operation {
    /// Returns the written value if no other operation of a history file may write that value.
    pub(crate) fn unique_value(&self, model: DataModel) -> Option<&str> {
        self.value.as_deref().filter(|_| self.kind == OperationKind::Put && model != DataModel::Counter)
    }

    /// Returns an error if the operation's fields contradict each other or the data model.
    pub(crate) fn validate(&self, line: usize, model: DataModel) -> Result<(), HistoryReadError> {
        let what = match self {
            Self { done: Some(done), sent, .. } if done < sent => "ended before it was sent",
            Self { done: None, .. } if self.is_answered() => "succeeded but has no `done` time",
            _ if self.spans.iter().any(|span| !span.is_consistent()) => {
                "has an entry in `spans` whose times are out of order"
            }
            Self { kind: OperationKind::Put, value: None, .. } => "is a put without a value",
            Self { id: u64::MAX, .. } => "uses a reserved id",
            _ if model == DataModel::Counter && self.is_write() && self.counter_value().is_none() => {
                "writes a counter but is not a put of an integer"
            }
            Self { kind: OperationKind::Delete, value: None, .. } if model == DataModel::Set => {
                "is a delete from a set without a value"
            }
            Self { kind: OperationKind::Get | OperationKind::Delete, value: Some(_), .. }
                if !(model == DataModel::Set && self.is_write()) =>
            {
                "has a `value` but is not a put"
            }
            Self { kind: OperationKind::Get, dot: Some(_), .. } => "is a get but has a `dot`",
            Self { kind: OperationKind::Get, basis: Some(_), .. } => "is a get but has a `basis`",
            Self { kind: OperationKind::Put | OperationKind::Delete, seen: Some(_), .. } => {
                "has a `seen` context but is not a get"
            }
            Self { kind: OperationKind::Put | OperationKind::Delete, returned, .. }
                if !returned.is_empty() =>
            {
                "has `returned` versions but is not a get"
            }
            _ => return Ok(()),
        };
        Err(HistoryReadError::Impossible { line, id: self.id, what })
    }
}
