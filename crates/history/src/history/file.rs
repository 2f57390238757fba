//! The history file: JSON Lines, a header first, then operations and events as they end. It refuses what it does not
//! understand, and every refusal names its line. The schema is in `docs/history.md`.

use super::{
    History, HistoryHeader, LinkChange, Operation, OperationKind, RepairEvent, ReplicaSpan, ScenarioEvent,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufWriter, Read as _, Write};

/// The version of the format written. Readers take older ones too, which lack some records, and refuse newer ones.
pub const FORMAT_VERSION: u32 = 2;

/// The longest line a reader takes, in bytes: a guard against files that are no histories.
pub const LINE_BYTES_MAX: u64 = 16 << 20;

/// One line after the header.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "almost every record is the large one")]
pub enum HistoryRecord {
    /// An operation of a client.
    Operation(Operation),
    /// A step of the scenario.
    Event(ScenarioEvent),
    /// Something came into force on a link.
    Link(LinkChange),
    /// A replica was given versions it had missed.
    Repair(RepairEvent),
    /// When measuring began, in nanoseconds since the run's start.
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

/// Writes a history line by line, buffered. Call [`finish`](Self::finish), or the last lines may be missing.
#[derive(Debug)]
pub struct HistoryWriter<W: Write> {
    out: BufWriter<W>,
    line: Vec<u8>,
}

impl<W: Write> HistoryWriter<W> {
    /// Begins a history with its header line.
    ///
    /// # Errors
    /// The sink's own; the history is unusable then.
    pub fn new(sink: W, header: &HistoryHeader) -> io::Result<Self> {
        let mut writer = Self { out: BufWriter::new(sink), line: Vec::new() };
        writer.line(&LineOut::ChinwagHistory(VersionedHeader { version: FORMAT_VERSION, run: header }))?;
        Ok(writer)
    }

    /// Adds an operation, once its fields will not change any more.
    ///
    /// # Errors
    /// The sink's own; the line may be there in part.
    pub fn operation(&mut self, operation: &Operation) -> io::Result<()> {
        self.line(&LineOut::Op(operation))
    }

    /// Adds a step of the scenario.
    ///
    /// # Errors
    /// The sink's own; the line may be there in part.
    pub fn event(&mut self, event: &ScenarioEvent) -> io::Result<()> {
        self.line(&LineOut::Event(event))
    }

    /// Adds a change of a link.
    ///
    /// # Errors
    /// The sink's own; the line may be there in part.
    pub fn link(&mut self, change: &LinkChange) -> io::Result<()> {
        self.line(&LineOut::Link(change))
    }

    /// Adds a repair.
    ///
    /// # Errors
    /// The sink's own; the line may be there in part.
    pub fn repair(&mut self, repair: &RepairEvent) -> io::Result<()> {
        self.line(&LineOut::Repair(repair))
    }

    /// Says when measuring began, in nanoseconds since the run's start. Once at most; of several the last counts.
    ///
    /// # Errors
    /// The sink's own; the line may be there in part.
    pub fn measured_from(&mut self, time_ns: u64) -> io::Result<()> {
        self.line(&LineOut::MeasuredFrom(time_ns))
    }

    /// Hands everything to the sink and returns it.
    ///
    /// # Errors
    /// The sink's own; the last lines may be missing.
    pub fn finish(self) -> io::Result<W> {
        self.out.into_inner().map_err(io::IntoInnerError::into_error)
    }

    fn line(&mut self, line: &LineOut<'_>) -> io::Result<()> {
        line.encode(&mut self.line)?;
        self.out.write_all(&self.line)
    }
}

impl LineOut<'_> {
    /// Not generic, so that it is compiled once, here, whoever writes and to what.
    fn encode(&self, bytes: &mut Vec<u8>) -> serde_json::Result<()> {
        bytes.clear();
        serde_json::to_writer(&mut *bytes, self)?;
        bytes.push(b'\n');
        Ok(())
    }
}

/// Why a history could not be read. Nothing after the named line was looked at; mend or cut the file there.
#[derive(Debug, thiserror::Error)]
pub enum HistoryReadError {
    /// The source failed; a retry may succeed.
    #[error("line {line}: {source}")]
    Io {
        /// Counted from 1.
        line: usize,
        /// The source's error.
        source: io::Error,
    },
    /// The line is no JSON of the schema: cut short, or written by something else.
    #[error("line {line}: {source}")]
    Malformed {
        /// Counted from 1.
        line: usize,
        /// What was expected, and the column.
        source: serde_json::Error,
    },
    /// The line is longer than [`LINE_BYTES_MAX`].
    #[error("line {line}: longer than {LINE_BYTES_MAX} bytes")]
    TooLong {
        /// Counted from 1.
        line: usize,
    },
    /// The file does not begin with a header; it is no history.
    #[error("line 1: a history begins with its `chinwag_history` header")]
    HeaderMissing,
    /// A second header: two histories in one file, whose times do not compare.
    #[error("line {line}: a second header; one file holds one history")]
    HeaderRepeated {
        /// Counted from 1.
        line: usize,
    },
    /// A newer format version, or none there ever was; use the chinwag that wrote it.
    #[error("line 1: history version {found}; this chinwag reads versions 1 to {FORMAT_VERSION}")]
    Version {
        /// The version found.
        found: u32,
    },
    /// Two operations share an id, so no evidence can name either.
    #[error("line {line}: operation {id} was already on line {first}")]
    IdRepeated {
        /// Counted from 1.
        line: usize,
        /// The id.
        id: u64,
        /// Where it came first.
        first: usize,
    },
    /// Two puts wrote the same value: a read of it would hide staleness.
    #[error(
        "line {line}: the value of operation {id} was already written on line {first}; values must be unique"
    )]
    ValueRepeated {
        /// Counted from 1.
        line: usize,
        /// The operation.
        id: u64,
        /// Where the value came first.
        first: usize,
    },
    /// An operation or a leg of it ended before it began, or a put has no value.
    #[error("line {line}: operation {id} {what}")]
    Impossible {
        /// Counted from 1.
        line: usize,
        /// The operation.
        id: u64,
        /// What is wrong with it.
        what: &'static str,
    },
}

/// Reads a history line by line: the header at once, then each record as the iterator's next item. After an error the
/// iterator is at its end. Whether ids and values are unique is for [`History::read`] to say.
#[derive(Debug)]
pub struct HistoryReader<R> {
    source: R,
    header: HistoryHeader,
    line: usize,
    buffer: Vec<u8>,
    failed: bool,
}

impl<R: BufRead> HistoryReader<R> {
    /// Reads the header line.
    ///
    /// # Errors
    /// Any [`HistoryReadError`] of line 1.
    pub fn new(source: R) -> Result<Self, HistoryReadError> {
        let header = HistoryHeader::default();
        let mut reader = Self { source, header, line: 0, buffer: Vec::new(), failed: false };
        let Some(LineIn::ChinwagHistory(VersionedHeader { version, run })) = reader.next_line()? else {
            return Err(HistoryReadError::HeaderMissing);
        };
        // The version is looked at first: another version's header may well have other fields.
        if !(1..=FORMAT_VERSION).contains(&version) {
            return Err(HistoryReadError::Version { found: version });
        }
        reader.header =
            serde_json::from_value(run).map_err(|source| HistoryReadError::Malformed { line: 1, source })?;
        Ok(reader)
    }

    /// What was run.
    pub fn header(&self) -> &HistoryHeader {
        &self.header
    }

    /// The number of the line read last, from 1.
    pub fn line(&self) -> usize {
        self.line
    }

    /// The next line that is not blank, or none at the end.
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
                let parsed = serde_json::from_slice(&self.buffer);
                return parsed.map(Some).map_err(|source| HistoryReadError::Malformed { line, source });
            }
        }
    }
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
    /// Reads a whole history and checks what every measurement rests on: ids and written values are unique, and nothing
    /// ends before it was sent.
    ///
    /// # Errors
    /// The first [`HistoryReadError`] met.
    pub fn read(mut source: impl BufRead) -> Result<Self, HistoryReadError> {
        Self::read_from(&mut source)
    }

    /// Not generic, so that it is compiled once, here.
    fn read_from(source: &mut dyn BufRead) -> Result<Self, HistoryReadError> {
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
                    operation.validate(line)?;
                    if let Some(first) = ids.insert(id, line) {
                        return Err(HistoryReadError::IdRepeated { line, id, first });
                    }
                    let written = operation.value.clone().and_then(|value| values.insert(value, line));
                    if let Some(first) = written {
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

    /// The operations on each key, in recorded order.
    pub(crate) fn by_key(&self) -> BTreeMap<&str, Vec<&Operation>> {
        let mut by_key: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
        for operation in &self.operations {
            by_key.entry(&operation.key).or_default().push(operation);
        }
        by_key
    }

    /// Puts all but operations in time order.
    pub fn sort(&mut self) {
        self.events.sort_by_cached_key(|event| event.at);
        self.links.sort_by_cached_key(|change| change.at);
        self.repairs.sort_by_cached_key(|repair| repair.at);
    }

    /// Writes the whole history.
    ///
    /// # Errors
    /// The sink's own; the file may be there in part.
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
    /// Whether nothing happened before what it follows from.
    fn is_consistent(&self) -> bool {
        let Self { asked, served, heard, .. } = self;
        served.is_none_or(|served| *asked <= served)
            && heard.is_none_or(|heard| served.unwrap_or(*asked) <= heard)
    }
}

impl Operation {
    /// Refuses what cannot have happened.
    pub(crate) fn validate(&self, line: usize) -> Result<(), HistoryReadError> {
        let what = match self {
            Self { done: Some(done), sent, .. } if done < sent => "ended before it was sent",
            Self { done: None, .. } if self.is_answered() => "was answered at no time",
            _ if self.legs.iter().any(|span| !span.is_consistent()) => {
                "has a leg whose end was before its beginning"
            }
            Self { kind: OperationKind::Put, value: None, .. } => "is a put without a value",
            Self { id: u64::MAX, .. } => "has the one id that is taken to be none",
            Self { kind: OperationKind::Get | OperationKind::Delete, value: Some(_), .. } => {
                "has a value and is not a put"
            }
            Self { kind: OperationKind::Get, dot: Some(_), .. } => "is a get with a dot of its own",
            Self { kind: OperationKind::Get, basis: Some(_), .. } => "is a get that supplies a context",
            Self { kind: OperationKind::Put | OperationKind::Delete, seen: Some(_), .. } => {
                "has a context and is not a get"
            }
            Self { kind: OperationKind::Put | OperationKind::Delete, returned, .. }
                if !returned.is_empty() =>
            {
                "returned versions and is not a get"
            }
            _ => return Ok(()),
        };
        Err(HistoryReadError::Impossible { line, id: self.id, what })
    }
}
