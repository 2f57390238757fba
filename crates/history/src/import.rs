//! Import of other tools' histories: the output of Jepsen, Knossos, elle-cli and Maelstrom, Porcupine's
//! logs, the reports of etcd's robustness tests, and CSV files. `docs/how-to/check.md` lists the formats.
//!
//! Operations are converted to a chinwag history, so that every metric for which they have enough information
//! can be computed. Values are compared by EDN equality. Events are ordered by their position in the file;
//! timestamps are used only for measurements.

use std::collections::BTreeSet;
use std::io::{self, BufRead, Read as _};

use chinwag_text::{shell, terminal};

use crate::compact::CompactHistory;
use crate::history::{
    ConsistencyLevel, DataModel, History, Operation, OperationKind, OperationOutcome, RecordedDot,
    RecordedVersion,
};

mod appends;
mod calls;
mod columns;
mod csv;
mod edn;
mod etcd;
mod events;
mod file_format;
mod initial;
mod json;

use events::{EventPairer, JepsenEvent};
use file_format::FileFormat;
use serde::{Deserialize, Serialize};

/// The number of bytes that are read before the format is detected.
const HEAD_BYTES: u64 = 64 << 10;

/// An error while importing a history.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// Reading from the source failed. A retry may succeed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The text is not valid in its format.
    #[error("line {line}: {what}")]
    Malformed {
        /// The line number, starting at 1.
        line: usize,
        /// A description of the problem.
        what: String,
        /// A suggested remedy.
        hint: Option<&'static str>,
    },
    /// The text is valid, but chinwag does not support its workload.
    #[error("line {line}: unsupported workload: {what}")]
    Unsupported {
        /// The line number, starting at 1.
        line: usize,
        /// The unsupported workload or operation.
        what: String,
    },
    /// The file is not in a supported format, contains transactions, or does not fit the given
    /// initial value.
    #[error("{message}")]
    Format {
        /// A description of the problem.
        message: String,
        /// A suggested remedy.
        hint: Option<&'static str>,
    },
}

impl ImportError {
    pub(crate) fn new(line: usize, what: impl Into<String>) -> Self {
        Self::Malformed { line, what: what.into(), hint: None }
    }

    /// Creates an [`ImportError::Format`] without a hint.
    pub fn format(message: impl Into<String>) -> Self {
        Self::Format { message: message.into(), hint: None }
    }

    /// Sets the remedy of a `Malformed` or `Format` error. Other errors are returned unchanged.
    #[must_use]
    pub fn with_hint(mut self, remedy: &'static str) -> Self {
        if let Self::Malformed { hint, .. } | Self::Format { hint, .. } = &mut self {
            *hint = Some(remedy);
        }
        self
    }

    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Malformed { hint, .. } => return hint.map(str::to_owned),
            Self::Unsupported { .. } => {
                "chinwag checks registers (read, write, cas), mutexes (acquire, release), sets (add, \
                 broadcast, remove), counters (add, increment, decrement) and lists (append)"
            }
            Self::Format { hint, .. } => return hint.map(str::to_owned),
            Self::Io(_) => return None,
        };
        Some(hint.to_owned())
    }
}

/// A key or value, in EDN syntax.
pub type EdnText = String;

/// A register's value; `None` for nil and for a key that was never written.
pub type RegisterValue = Option<EdnText>;

/// How an imported file was interpreted. Other tools' histories do not describe themselves, so this is
/// inferred from their contents.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileInterpretation {
    /// Human-readable notes on the format, the location of keys, and the initial value of registers.
    pub read_as: Vec<String>,
    /// Human-readable notes on the parts of the file that were not checked.
    pub not_checked: Vec<String>,
    /// The number of keys that were skipped because they have an unsupported operation.
    pub excluded_keys: u64,
    /// The value returned by all reads that no write explains, if there are such reads and they agree. It is
    /// probably the initial value of the registers.
    pub suspected_initial: Option<EdnText>,
}

impl FileInterpretation {
    /// Returns a hint for the user if there is a [suspected initial value](Self::suspected_initial).
    #[must_use]
    pub fn hint(&self) -> Option<String> {
        let value = self.suspected_initial.as_ref()?;
        // The command line would take a separate word such as `-a` for a flag.
        let separator = if value.starts_with('-') { '=' } else { ' ' };
        Some(format!(
            "every read of an unwritten value returned {}. If registers start with that value, use --initial{separator}{}",
            terminal::inline(value),
            shell::quote(value)
        ))
    }
}

/// An imported history of single-key operations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportedHistory {
    /// The client operations, in order of invocation.
    pub calls: Vec<ImportedCall>,
    /// The ids of the reads that are marked `:final?`, as Maelstrom marks those after its recovery period.
    pub final_reads: BTreeSet<u64>,
    /// The inferred data model.
    pub model: DataModel,
    /// The number of events in the file, including those of the nemesis.
    pub events: u64,
    /// The number of operations that were skipped because they do not read or write a key's current value,
    /// such as etcd's leases.
    pub skipped: u64,
    /// Whether every client event has a timestamp. Otherwise times only reflect the order in the file.
    pub is_timed: bool,
    /// Whether the file shows when operations began. Otherwise all calls except the final reads are concurrent.
    pub has_invocations: bool,
    /// Whether each read can be traced to the writes that produced its value. String appends can make this
    /// impossible.
    pub has_known_writers: bool,
    /// The bound on clock skew that was [given](Self::widened), in nanoseconds.
    pub clock_bound_ns: u64,
    /// The number of leading [`calls`](Self::calls) that are not in the file, and that write the initial
    /// value of a key.
    pub initial_writes: u64,
    /// How the file was interpreted.
    pub interpretation: FileInterpretation,
}

/// One imported operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportedCall {
    /// The line of the invocation, or the event's index if events share lines.
    pub id: u64,
    /// The process that invoked the operation.
    pub process: u32,
    /// The key; empty if the history has only one.
    pub key: EdnText,
    /// The invocation time in nanoseconds, or its position in the file if there are no timestamps.
    pub start: u64,
    /// The completion time; `None` if the operation may have taken effect at any later time, or never.
    pub end: Option<u64>,
    /// The outcome.
    pub outcome: CallOutcome,
    /// The effect or result.
    pub action: CallAction,
}

/// The outcome of an imported operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallOutcome {
    /// The operation succeeded (`:ok`).
    Answered,
    /// The operation did not take effect (`:fail`).
    Failed,
    /// The operation may or may not have taken effect (`:info`, or no completion).
    Unknown,
}

/// The effect or result of an imported operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CallAction {
    /// A read that returned this value.
    Read(RegisterValue),
    /// A write of this value.
    Write(RegisterValue),
    /// A compare-and-set from the first value to the second.
    CompareAndSet(RegisterValue, RegisterValue),
    /// An append of this string to the current string.
    Append(EdnText),
    /// An add of this element to a set or list, or of this integer to a counter.
    Add(EdnText),
    /// A remove of this element from a set.
    Remove(EdnText),
    /// A read of a set or list that returned these elements.
    ReadAll(Vec<EdnText>),
}

/// Reads another tool's history and detects its format. Registers start without a value.
///
/// # Errors
/// Returns the first [`ImportError`] encountered.
pub fn read(source: impl BufRead) -> Result<ImportedHistory, ImportError> {
    read_with_initial(source, None)
}

/// Reads another tool's history whose registers hold `initial` before their first write. The value is given
/// in EDN, such as `0` or `"a"`. The caller limits the size of `source`.
///
/// # Errors
/// Returns the first [`ImportError`] encountered. This is [`ImportError::Format`] if `initial` is not valid
/// EDN, or if it is given for a history without registers.
pub fn read_with_initial(
    mut source: impl BufRead,
    initial: Option<&str>,
) -> Result<ImportedHistory, ImportError> {
    let initial = initial.map(initial::parse).transpose()?.flatten();
    let mut head = Vec::new();
    source.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
    let format = FileFormat::detect(&head)?;
    let source = head.as_slice().chain(source);
    let mut events = EventPairer::default();
    match format {
        FileFormat::Edn => {
            edn::read(&load(source)?, |line, event| events.push(JepsenEvent::from_edn(line, &event)?))?
        }
        FileFormat::Columns => columns::read(source, |event| events.push(event))?,
        FileFormat::Json => json::read(&load(source)?, |line, object| {
            events.push(JepsenEvent::from_edn(line, &json::event_to_edn(&object))?)
        })?,
        FileFormat::Csv => return initial::apply_untyped(csv::read(source)?, initial),
        FileFormat::Etcd => {
            let mut reports = etcd::EtcdImporter::default();
            json::read(&load(source)?, |line, object| reports.push(line, object))?;
            return initial::apply(reports.finish(), initial.as_ref());
        }
    }
    let paired = events.finish();
    if paired.event_count == 0 {
        return Err(ImportError::format(file_format::UNKNOWN));
    }
    if calls::are_transactions(&paired.pairs) {
        return Err(ImportError::format("the history contains transactions, which chinwag cannot check")
            .with_hint("check the history with Elle (https://github.com/jepsen-io/elle)"));
    }
    let interpretation = FileInterpretation {
        read_as: vec![format.description().to_owned()],
        not_checked: paired.describe_unchecked(),
        ..FileInterpretation::default()
    };
    initial::apply(calls::import_calls(paired, interpretation)?, initial.as_ref())
}

/// Loads a history whose events may span lines.
fn load(mut source: impl io::Read) -> Result<String, ImportError> {
    let mut bytes = Vec::new();
    source.read_to_end(&mut bytes)?;
    String::from_utf8(bytes).map_err(|_no_text| ImportError::format(file_format::UNKNOWN))
}

impl ImportedHistory {
    /// Allows for clock skew by moving every start earlier and every end later by `bound_ns` nanoseconds. A
    /// history without timestamps is left unchanged, and its check reports that the bound was not applied.
    #[must_use]
    pub fn widened(mut self, bound_ns: u64) -> Self {
        self.clock_bound_ns = bound_ns;
        if !self.is_timed {
            return self;
        }
        for call in &mut self.calls {
            call.start = call.start.saturating_sub(bound_ns);
            call.end = call.end.map(|end| end.saturating_add(bound_ns));
        }
        self
    }

    /// Returns true if the same value was written to a key more than once, which makes reads of that value
    /// ambiguous.
    #[must_use]
    pub fn repeats_values(&self) -> bool {
        let mut written = BTreeSet::new();
        let possible = self.calls.iter().filter(|call| call.outcome != CallOutcome::Failed);
        possible
            .filter_map(|call| Some((&call.key, call.action.written()?)))
            .any(|write| !written.insert(write))
    }

    /// Returns the [`history`](Self::history) in the form that the checker needs.
    #[must_use]
    pub fn compact_history(&self) -> CompactHistory {
        let mut history = CompactHistory::from_history(&self.history());
        history.clock_bound_ns = if self.is_timed { self.clock_bound_ns } else { 0 };
        history
    }

    /// Converts the operations to a chinwag history. A compare-and-set becomes a plain write, and a write of
    /// nil becomes a delete.
    #[must_use]
    pub fn history(&self) -> History {
        let mut history = History {
            operations: self.calls.iter().map(ImportedCall::to_operation).collect(),
            ..History::default()
        };
        history.header.model = self.model;
        history
    }
}

impl CallAction {
    /// Returns the value written, or `None` for a read or a remove.
    fn written(&self) -> Option<Option<&EdnText>> {
        match self {
            Self::Write(value) | Self::CompareAndSet(_, value) => Some(value.as_ref()),
            Self::Append(text) | Self::Add(text) => Some(Some(text)),
            Self::Read(_) | Self::ReadAll(_) | Self::Remove(_) => None,
        }
    }
}

impl ImportedCall {
    fn to_operation(&self) -> Operation {
        let (kind, value) = match (&self.action, self.action.written()) {
            (CallAction::Remove(element), _) => (OperationKind::Delete, Some(element.clone())),
            (_, None) => (OperationKind::Get, None),
            (_, Some(None)) => (OperationKind::Delete, None),
            (_, Some(value)) => (OperationKind::Put, value.cloned()),
        };
        let returned = match &self.action {
            CallAction::Read(value) => value.as_slice(),
            CallAction::ReadAll(elements) => elements,
            _ => &[],
        };
        let version =
            |value: &EdnText| RecordedVersion { value: Some(value.clone()), dot: RecordedDot::NONE };
        let mut operation = Operation::new(self.id, self.process, "", kind, ConsistencyLevel::One, &self.key);
        (operation.intended, operation.sent, operation.done) = (self.start, self.start, self.end);
        operation.value = value;
        operation.outcome = match self.outcome {
            CallOutcome::Answered if kind == OperationKind::Get && returned.is_empty() => {
                OperationOutcome::NotFound
            }
            CallOutcome::Answered => OperationOutcome::Ok,
            CallOutcome::Failed => OperationOutcome::Rejected { reason: String::new() },
            CallOutcome::Unknown => OperationOutcome::Unknown { reason: String::new() },
        };
        if self.outcome == CallOutcome::Answered {
            operation.returned = returned.iter().map(version).collect();
        }
        operation
    }
}

#[cfg(test)]
mod tests;
