//! Histories of other tools: what Jepsen, Knossos, Elle, elle-cli and Maelstrom write, porcupine's logs, and the reports of etcd's
//! robustness tests. `docs/check.md` has them in a table.
//!
//! Their operations are told as a history like our own, so that everything can be asked of them that they tell. Values are
//! compared as EDN compares them, and events come in the order of the file: what it says of time only measures.

use crate::history::{
    ConsistencyLevel, DataModel, History, Operation, OperationKind, OperationOutcome, RecordedDot,
    RecordedVersion,
};
use std::collections::BTreeSet;
use std::io::{self, BufRead, Read as _};

mod appends;
mod calls;
mod columns;
mod edn;
mod etcd;
mod events;
mod file_format;
mod initial;
mod json;
mod transactions;

use events::{EventPairer, JepsenEvent};
use file_format::FileFormat;
use serde::{Deserialize, Serialize};
pub use transactions::ImportedTransactions;

/// The longest file read, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 30;

/// A log that cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The source failed; a retry may succeed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The text is not of the form.
    #[error("line {line}: {what}")]
    Malformed {
        /// Counted from 1.
        line: usize,
        /// What was expected.
        what: String,
    },
    /// The text is right, and chinwag cannot judge what it is about.
    #[error(
        "line {line}: {what} is not judged: what can be are registers (read, write, cas), mutexes (acquire, release), sets (add, \
         broadcast), lists (append) and transactions of reads with writes or appends"
    )]
    Unsupported {
        /// Counted from 1.
        line: usize,
        /// What the history is about.
        what: String,
    },
    /// The file is none of the forms that are read.
    #[error("{0}")]
    Format(String),
}

impl ImportError {
    pub(crate) fn new(line: usize, what: impl Into<String>) -> Self {
        Self::Malformed { line, what: what.into() }
    }
}

/// A key or value, as EDN writes it.
pub type EdnText = String;

/// A value; none for nil, and for a key that was never written.
pub type RegisterValue = Option<EdnText>;

/// What a file holds.
#[derive(Debug, Clone)]
pub enum ImportedFile {
    /// Operations on one key each.
    Operations(ImportedHistory),
    /// Transactions of several parts.
    Transactions(ImportedTransactions),
}

/// How a file was understood. Other tools' histories do not describe themselves, so this is inferred from their contents.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileInterpretation {
    /// The format, where keys are found, and what registers hold at first. For people.
    pub read_as: Vec<String>,
    /// The parts of the file that are left out of the check. For people.
    pub not_judged: Vec<String>,
    /// The number of keys that are left out, because they have an operation that cannot be judged.
    pub keys_left_out: u64,
    /// The value that all reads return which no write explains, if there are such reads and they agree. It is probably the
    /// initial value of the registers.
    pub suspected_initial: Option<EdnText>,
}

impl FileInterpretation {
    /// The hint for a [suspected initial value](Self::suspected_initial).
    #[must_use]
    pub fn hint(&self) -> Option<String> {
        let value = self.suspected_initial.as_ref()?;
        let is_plain = value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.:".contains(&byte));
        let argument = if is_plain { value.clone() } else { format!("'{value}'") };
        Some(format!(
            "every read of an unwritten value returned {value}. If registers start with that value, use --initial {argument}"
        ))
    }
}

/// What a log of operations tells.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportedHistory {
    /// The operations of clients, in the order of their invocations.
    pub calls: Vec<ImportedCall>,
    /// What keys hold.
    pub model: DataModel,
    /// All events, those of the nemesis included.
    pub events: u64,
    /// Operations that are none on a key's present value, such as etcd's leases: they are not judged.
    pub skipped: u64,
    /// Whether every event tells its time. Otherwise times are places in the file.
    pub is_timed: bool,
    /// Whether it is known which writes made what a read returned. Texts appended to others may not tell.
    pub has_known_writers: bool,
    /// Whether clocks are said to be apart, which cannot be allowed for without times.
    pub has_unapplied_skew: bool,
    /// How many of the first [`calls`](Self::calls) are not in the file, and write the initial value of a key.
    pub initial_writes: u64,
    /// How the file was understood.
    pub interpretation: FileInterpretation,
}

/// One operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportedCall {
    /// The line of its invocation; where events share lines its number.
    pub id: u64,
    /// The process that made it.
    pub process: u32,
    /// The key; empty where there is only one.
    pub key: EdnText,
    /// When it began, in nanoseconds, or its place in the file.
    pub start: u64,
    /// When it ended; none if it may have happened at any later time, or never.
    pub end: Option<u64>,
    /// What became of it.
    pub outcome: CallOutcome,
    /// What it did.
    pub action: CallAction,
}

/// What became of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallOutcome {
    /// It was answered.
    Answered,
    /// It did not happen.
    Failed,
    /// It may have happened or not.
    Unknown,
}

/// What an operation did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CallAction {
    /// It returned this value.
    Read(RegisterValue),
    /// It wrote this value.
    Write(RegisterValue),
    /// It replaced the first value by the second.
    CompareAndSet(RegisterValue, RegisterValue),
    /// It added this text to the one that was there.
    Append(EdnText),
    /// It added this element to a set or list.
    Add(EdnText),
    /// It returned all these elements of one.
    ReadAll(Vec<EdnText>),
}

/// Reads a log in whatever form it is. Its registers start without a value.
///
/// # Errors
/// The first [`ImportError`] met.
pub fn read(source: impl BufRead) -> Result<ImportedFile, ImportError> {
    read_with_initial(source, None)
}

/// Reads a log whose registers hold `initial` before their first write. The value is written in EDN, such as `0` or `"a"`.
///
/// # Errors
/// The first [`ImportError`] met. [`ImportError::Format`] if `initial` is not valid EDN, or if the log has no registers.
pub fn read_with_initial(source: impl BufRead, initial: Option<&str>) -> Result<ImportedFile, ImportError> {
    let mut bytes = Vec::new();
    source.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    parse(bytes, initial)
}

/// Not generic, so that it is compiled once, here.
fn parse(bytes: Vec<u8>, initial: Option<&str>) -> Result<ImportedFile, ImportError> {
    let initial = initial.map(initial::parse).transpose()?.flatten();
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(ImportError::Format(
            "this is longer than 1 GiB, which other tools' histories may have".to_owned(),
        ));
    }
    let format = FileFormat::detect(&bytes)?;
    let text =
        String::from_utf8(bytes).map_err(|_no_text| ImportError::Format(file_format::UNKNOWN.to_owned()))?;
    let mut events = EventPairer::default();
    match format {
        FileFormat::Edn => edn::read(&text, |line, event| events.push(JepsenEvent::from_edn(line, &event)?))?,
        FileFormat::Columns => columns::read(&text, |event| events.push(event))?,
        FileFormat::Json => json::read(&text, |line, object| {
            events.push(JepsenEvent::from_edn(line, &json::event_to_edn(&object))?)
        })?,
        FileFormat::Etcd => {
            let mut reports = etcd::EtcdImporter::default();
            json::read(&text, |line, object| reports.push(line, object))?;
            return initial::apply(reports.finish(), initial.as_ref()).map(ImportedFile::Operations);
        }
    }
    let paired = events.finish();
    if paired.event_count == 0 {
        return Err(ImportError::Format(file_format::UNKNOWN.to_owned()));
    }
    let interpretation = FileInterpretation {
        read_as: vec![format.description().to_owned()],
        not_judged: paired.describe_other_processes().into_iter().collect(),
        ..FileInterpretation::default()
    };
    if calls::are_transactions(&paired.pairs) {
        return transactions::import_transactions(paired.pairs, initial.as_ref(), interpretation)
            .map(ImportedFile::Transactions);
    }
    initial::apply(calls::import_calls(paired, interpretation)?, initial.as_ref())
        .map(ImportedFile::Operations)
}

impl ImportedHistory {
    /// With every beginning earlier and every end later by `bound_ns`, in nanoseconds. One without times stays as it is, and its
    /// check says so.
    #[must_use]
    pub fn widened(mut self, bound_ns: u64) -> Self {
        if !self.is_timed {
            self.has_unapplied_skew = bound_ns > 0;
            return self;
        }
        for call in &mut self.calls {
            call.start = call.start.saturating_sub(bound_ns);
            call.end = call.end.map(|end| end.saturating_add(bound_ns));
        }
        self
    }

    /// Whether some key was written the same value more than once, so that a read of it may be of either write.
    #[must_use]
    pub fn repeats_values(&self) -> bool {
        let mut written = BTreeSet::new();
        let possible = self.calls.iter().filter(|call| call.outcome != CallOutcome::Failed);
        possible
            .filter_map(|call| Some((&call.key, call.action.written()?)))
            .any(|write| !written.insert(write))
    }

    /// The operations as a history like our own: a compare-and-set is the write it was, and a write of nil a delete.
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
    /// The value it wrote; none if it only read.
    fn written(&self) -> Option<Option<&EdnText>> {
        match self {
            Self::Write(value) | Self::CompareAndSet(_, value) => Some(value.as_ref()),
            Self::Append(text) | Self::Add(text) => Some(Some(text)),
            Self::Read(_) | Self::ReadAll(_) => None,
        }
    }
}

impl ImportedCall {
    fn to_operation(&self) -> Operation {
        let (kind, value) = match self.action.written() {
            None => (OperationKind::Get, None),
            Some(None) => (OperationKind::Delete, None),
            Some(value) => (OperationKind::Put, value.cloned()),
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
            CallOutcome::Failed => OperationOutcome::Refused { reason: String::new() },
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
