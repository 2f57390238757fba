//! Workload traces: CSV files of recorded requests, which `docs/how-to/traces.md` describes. A trace is read once to
//! validate it, and again for each replay. Memory holds its distinct keys and clients, but not its rows.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use chinwag_history::history::{DataModel, OperationKind};
use chinwag_history::import::ImportError;
use rand::RngExt as _;
use ring::digest;

use super::{
    ContextSource, GUARANTEED_MAX, PlannedKey, PlannedOperation, Workload, WorkloadError, WorkloadKeys,
    WorkloadPlan, is_positive,
};

mod reader;

use reader::{TraceReader, TraceRow};

/// The maximum number of distinct keys in a trace, and of distinct clients.
const NAMES_MAX: usize = 10_000_000;

/// A validated trace file.
#[derive(Debug, PartialEq, Eq)]
pub struct TraceFile {
    path: PathBuf,
    rows: u64,
    sha256: String,
    /// The time from the first row to the last.
    span: Duration,
    /// The time from the first row to the last put or delete.
    write_span: Duration,
    /// The time of each key's first row.
    keys: BTreeMap<Box<str>, Duration>,
    /// The number of each client, in order of appearance. Empty if the trace names no clients.
    clients: BTreeMap<String, usize>,
    /// The number of rows in each second, if the layout has only whole seconds.
    rows_by_second: BTreeMap<Duration, u64>,
}

/// A trace cannot be read, or has an invalid row.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}{}: {problem}", path.display(), line.map(|line| format!(", line {line}")).unwrap_or_default())]
pub struct TraceError {
    /// The trace file.
    pub path: PathBuf,
    /// The line of the invalid row, from 1. `None` if the problem concerns the whole file.
    pub line: Option<usize>,
    /// A description of the problem.
    pub problem: String,
    hint: Option<String>,
}

impl TraceError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        self.hint.clone()
    }
}

impl TraceFile {
    /// Reads and validates every row of the file at `path`.
    ///
    /// # Errors
    /// If the file cannot be read, is not a regular file, has no rows, has an invalid row, or exceeds a
    /// limit.
    pub fn open(path: &Path) -> Result<Self, TraceError> {
        let mut trace = Self {
            path: path.to_owned(),
            rows: 0,
            sha256: String::new(),
            span: Duration::ZERO,
            write_span: Duration::ZERO,
            keys: BTreeMap::new(),
            clients: BTreeMap::new(),
            rows_by_second: BTreeMap::new(),
        };
        trace.scan().map_err(|error| trace.error(error))?;
        Ok(trace)
    }

    fn scan(&mut self) -> Result<(), ImportError> {
        let mut reader = TraceReader::open(&self.path)?;
        while let Some(row) = reader.next_row()? {
            self.rows += 1;
            self.span = row.at;
            self.keys.entry(row.key.into()).or_insert(row.at);
            if let Some(client) = row.client {
                let next = self.clients.len();
                self.clients.entry(client).or_insert(next);
            }
            if self.keys.len().max(self.clients.len()) > NAMES_MAX {
                let message = format!("the trace exceeds the limit of {NAMES_MAX} distinct keys or clients");
                return Err(ImportError::format(message).with_hint("keep only the rows that the run replays"));
            }
            if reader.has_whole_seconds() {
                *self.rows_by_second.entry(row.at).or_default() += 1;
                self.span += Duration::from_nanos(999_999_999);
            }
            if row.kind != OperationKind::Get {
                self.write_span = self.span;
            }
        }
        self.sha256 = hash_file(&self.path)?;
        Ok(())
    }

    fn error(&self, error: ImportError) -> TraceError {
        let hint = error.hint();
        let (line, problem) = match error {
            ImportError::Malformed { line, what, .. } => (Some(line), what),
            other => (None, other.to_string()),
        };
        TraceError { path: self.path.clone(), line, problem, hint }
    }

    /// Returns the path of the file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the SHA-256 hash of the file, in hexadecimal.
    #[must_use]
    pub fn sha256(&self) -> &str {
        &self.sha256
    }

    /// Returns the number of requests.
    #[must_use]
    pub const fn rows(&self) -> u64 {
        self.rows
    }
}

fn hash_file(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let mut hash = digest::Context::new(&digest::SHA256);
    let mut buffer = [0; 8192];
    while let length @ 1.. = file.read(&mut buffer)? {
        hash.update(&buffer[..length]);
    }
    Ok(hash.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat())
}

/// A trace and the speed at which it is replayed.
#[derive(Debug, Clone, PartialEq)]
pub struct TraceReplay {
    file: Arc<TraceFile>,
    speed: f64,
}

impl TraceReplay {
    /// Creates a replay. A `speed` of 1 is the trace's own pace, and 2 is twice as fast.
    ///
    /// # Errors
    /// [`WorkloadError::TraceSpeed`] unless `speed` is positive and finite.
    pub fn new(file: Arc<TraceFile>, speed: f64) -> Result<Self, WorkloadError> {
        is_positive(speed).then_some(Self { file, speed }).ok_or(WorkloadError::TraceSpeed(speed))
    }

    /// Returns the duration of a run that sends every row: it ends on the millisecond after the last row.
    #[must_use]
    pub fn duration(&self) -> Duration {
        Duration::from_millis((self.scaled(self.file.span).as_millis() + 1).try_into().unwrap_or(u64::MAX))
    }

    /// Returns the first time at which every put and delete is past due.
    pub(super) fn writes_end(&self) -> Duration {
        self.scaled(self.file.write_span).saturating_add(Duration::from_nanos(1))
    }

    /// Returns the trace.
    #[must_use]
    pub fn file(&self) -> &TraceFile {
        &self.file
    }

    /// Returns the default number of sessions: one for each client, up to 2,048. In a trace that names no
    /// clients, each row counts as a client.
    #[must_use]
    pub fn sessions(&self) -> u32 {
        let clients =
            if self.file.clients.is_empty() { self.file.rows } else { self.file.clients.len() as u64 };
        clients.min(GUARANTEED_MAX as u64).try_into().unwrap_or(u32::MAX)
    }

    /// Returns the keys that a run of `duration` uses, and the workload that replays the trace.
    ///
    /// # Errors
    /// [`WorkloadError::Keys`] if the trace has no rows.
    pub fn workload(&self, duration: Duration, seed: u64) -> Result<(Vec<String>, Workload), WorkloadError> {
        let used = self.file.keys.iter().filter(|(_, first)| self.scaled(**first) <= duration);
        let keys: Vec<String> = used.map(|(key, _)| key.to_string()).collect();
        let workload = Workload {
            clients: self.sessions(),
            trace: Some(self.clone()),
            ..Workload::new(WorkloadKeys::uniform(keys.clone())?, seed)
        };
        Ok((keys, workload))
    }

    fn scaled(&self, time: Duration) -> Duration {
        Duration::try_from_secs_f64(time.as_secs_f64() / self.speed).unwrap_or(Duration::MAX)
    }
}

/// The position of a replay in its trace.
#[derive(Debug)]
pub(super) struct TraceCursor {
    replay: TraceReplay,
    /// The open file, or the error that ended the replay.
    reader: Result<TraceReader, ImportError>,
    rows_read: u64,
    /// The timestamp of the previous row, and the number of rows so far that have this timestamp.
    repeated: (Duration, u64),
}

impl TraceCursor {
    pub(super) fn new(replay: TraceReplay) -> Self {
        Self {
            reader: TraceReader::open(&replay.file.path),
            replay,
            rows_read: 0,
            repeated: (Duration::ZERO, 0),
        }
    }

    /// Returns the number of the next row's client, if it has one, and the row with its send time. Returns `None`
    /// after the last validated row, and after an error.
    pub(super) fn next_row(&mut self) -> Option<(Option<usize>, TraceRow)> {
        let file = &self.replay.file;
        let reader = self.reader.as_mut().ok().filter(|_| self.rows_read < file.rows)?;
        let client_of = |row: &TraceRow| match &row.client {
            Some(name) => file.clients.get(name).copied().map(Some),
            None => Some(None),
        };
        let next = reader.next_row().and_then(|row| {
            row.filter(|row| file.keys.get(row.key.as_str()).is_some_and(|first| *first <= row.at))
                .and_then(|row| Some((client_of(&row)?, row)))
                .ok_or_else(|| ImportError::format("the trace changed during the run"))
        });
        let (client, mut row) = next.map_err(|error| self.reader = Err(error)).ok()?;
        self.rows_read += 1;
        if let Some(&rows) = file.rows_by_second.get(&row.at) {
            // Spread a second's rows evenly. One burst per second would measure only queueing.
            let earlier = if self.repeated.0 == row.at { self.repeated.1 } else { 0 };
            self.repeated = (row.at, earlier + 1);
            row.at += Duration::from_secs_f64(earlier as f64 / rows as f64);
        }
        row.at = self.replay.scaled(row.at);
        Some((client, row))
    }

    /// Returns the error that ended the replay early, if there was one.
    pub(super) fn finish(self) -> Result<(), TraceError> {
        self.reader.map(drop).map_err(|error| self.replay.file.error(error))
    }
}

impl WorkloadPlan {
    /// Makes puts blind if a put overwrites any value, and therefore needs no context. A read-modify-write keeps its read,
    /// unless it is part of a trace.
    pub(crate) fn set_data_model(&mut self, model: DataModel, compare_and_set: bool) {
        let workload = &mut self.workload;
        if model == DataModel::Register && self.trace.is_some() {
            workload.context_share = 0.0;
        } else if model == DataModel::Register && !compare_and_set {
            workload.context_share *= std::mem::replace(&mut workload.read_modify_writes, 1.0);
        }
    }

    /// Plans the operation of a trace row. `client` is the number of the row's client. A row without a client
    /// gets a random one, because a fixed rotation could coincide with a pattern in the trace.
    pub(super) fn replayed(&mut self, client: Option<usize>, row: TraceRow) -> PlannedOperation<PlannedKey> {
        let session = match client {
            Some(client) => u32::try_from(client).unwrap_or(u32::MAX) % self.workload.clients,
            None => self.rng.random_range(0..self.workload.clients),
        };
        let basis = match row.kind {
            OperationKind::Delete => ContextSource::Read,
            OperationKind::Put if self.workload.context_share > 0.0 => ContextSource::Read,
            OperationKind::Put | OperationKind::Get => ContextSource::Blind,
        };
        let level = self.rng.random();
        let planned = self.operation(row.at, session, row.kind, PlannedKey::Named(row.key), level, basis);
        PlannedOperation { value_bytes: row.value_bytes.unwrap_or(planned.value_bytes), ..planned }
    }
}

#[cfg(test)]
mod tests;
