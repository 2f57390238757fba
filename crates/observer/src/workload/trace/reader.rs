//! The parser of trace rows. It reads named columns, or the layout of Twitter's cache traces (Yang, Yue and
//! Rashmi, "A large scale analysis of hundreds of in-memory cache clusters at Twitter", 2020).

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use chinwag_history::csv_rows::{CsvRows, TimeColumn};
use chinwag_history::history::OperationKind;
use chinwag_history::import::ImportError;
use chinwag_node::NodeLimits;
use chinwag_node::membership::KEY_BYTES_MAX;
use chinwag_text::input::{self, LimitedReader};

/// The names of operations: chinwag's own, their common synonyms, and the commands of memcached.
const OPERATIONS: [(OperationKind, &[&str]); 3] = [
    (OperationKind::Get, &["get", "read", "gets"]),
    (
        OperationKind::Put,
        &[
            "put", "write", "set", "insert", "update", "add", "replace", "cas", "append", "prepend", "incr",
            "decr",
        ],
    ),
    (OperationKind::Delete, &["delete", "del"]),
];

const SECONDS: TimeColumn = TimeColumn { index: 0, unit_ns: 1_000_000_000 };

/// The layouts of files without a header, which differ in their width. Twitter's columns are the timestamp, key,
/// key size, value size, client, operation and TTL.
const HEADERLESS: [TraceColumns; 3] = [
    TraceColumns {
        width: 3,
        time: SECONDS,
        client: None,
        operation: 1,
        key: 2,
        size: None,
        has_whole_seconds: false,
    },
    TraceColumns {
        width: 5,
        time: SECONDS,
        client: Some(1),
        operation: 2,
        key: 3,
        size: Some(4),
        has_whole_seconds: false,
    },
    TraceColumns {
        width: 7,
        time: SECONDS,
        client: Some(4),
        operation: 5,
        key: 1,
        size: Some(3),
        has_whole_seconds: true,
    },
];

/// One request of a trace.
#[derive(Debug)]
pub(crate) struct TraceRow {
    /// The time since the first row.
    pub(crate) at: Duration,
    /// The name of the client, if the trace has that column.
    pub(crate) client: Option<String>,
    pub(crate) kind: OperationKind,
    pub(crate) key: String,
    /// The size of a put's value, if the row has one.
    pub(crate) value_bytes: Option<u32>,
}

/// The positions of a trace's columns.
#[derive(Debug, Clone, Copy)]
struct TraceColumns {
    width: usize,
    time: TimeColumn,
    client: Option<usize>,
    operation: usize,
    key: usize,
    size: Option<usize>,
    has_whole_seconds: bool,
}

impl TraceColumns {
    fn from_header(header: &CsvRows<LimitedReader<File>>) -> Result<Self, ImportError> {
        let missing = |name: &str| {
            header.error(format!(
                "no column {name:?}: a trace is an uncompressed CSV file whose header names the columns \
                 time, operation and key, or one with the seven columns of Twitter's cache traces"
            ))
        };
        let column = |names: &[&str]| names.iter().find_map(|name| header.column(name));
        let time = ["time", "timestamp", "ts"].into_iter().find_map(|name| header.time_column(name));
        Ok(Self {
            width: header.width(),
            time: time.ok_or_else(|| missing("time"))?,
            client: column(&["client", "client_id"]),
            operation: column(&["operation", "op", "command"]).ok_or_else(|| missing("operation"))?,
            key: header.column("key").ok_or_else(|| missing("key"))?,
            size: column(&["value_size", "size"]),
            has_whole_seconds: false,
        })
    }
}

/// Reads the rows of a trace one at a time.
#[derive(Debug)]
pub(super) struct TraceReader {
    rows: CsvRows<LimitedReader<File>>,
    columns: TraceColumns,
    /// Whether `rows` is at a row that has not been returned yet.
    has_pending_row: bool,
    first_ns: u64,
    previous_ns: u64,
}

impl TraceReader {
    /// Opens a trace, which must have at least one row, and detects its layout.
    pub(super) fn open(path: &Path) -> Result<Self, ImportError> {
        if !path.metadata()?.is_file() {
            return Err(ImportError::format("a trace is read more than once, so it must be a regular file"));
        }
        let empty = || ImportError::format("the trace has no requests");
        let mut rows = CsvRows::new(input::TRACE.open(path)?);
        if !rows.advance()? {
            return Err(empty());
        }
        let headerless = HEADERLESS
            .into_iter()
            .find(|layout| layout.width == rows.width() && rows.time_ns(layout.time).is_ok());
        let columns = headerless.map_or_else(|| TraceColumns::from_header(&rows), Ok)?;
        if headerless.is_none() && !rows.advance()? {
            return Err(empty());
        }
        let first_ns = rows.time_ns(columns.time)?;
        Ok(Self { rows, columns, has_pending_row: true, first_ns, previous_ns: first_ns })
    }

    /// Returns whether the layout's timestamps are whole seconds.
    pub(super) const fn has_whole_seconds(&self) -> bool {
        self.columns.has_whole_seconds
    }

    /// Returns the next row, or `None` at the end of the file.
    pub(super) fn next_row(&mut self) -> Result<Option<TraceRow>, ImportError> {
        if !std::mem::take(&mut self.has_pending_row) && !self.rows.advance()? {
            return Ok(None);
        }
        let row = &self.rows;
        row.require_width(self.columns.width)?;
        let time_ns = row.time_ns(self.columns.time)?;
        if time_ns < self.previous_ns {
            return Err(row
                .error("the time is earlier than the previous row's")
                .with_hint("sort the rows by time"));
        }
        if self.has_whole_seconds() && !time_ns.is_multiple_of(SECONDS.unit_ns) {
            return Err(row
                .error("times in Twitter's trace format must be whole seconds")
                .with_hint("add a header to use fractional times"));
        }
        self.previous_ns = time_ns;
        let kind = row.operation(self.columns.operation, &OPERATIONS)?;
        let key = row.text(self.columns.key)?;
        if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
            return Err(row.error(format!("the key has {} bytes: expected 1 to {KEY_BYTES_MAX}", key.len())));
        }
        Ok(Some(TraceRow {
            at: Duration::from_nanos(time_ns - self.first_ns),
            client: self.columns.client.map(|index| row.text(index).map(str::to_owned)).transpose()?,
            kind,
            key: key.to_owned(),
            value_bytes: if kind == OperationKind::Put { self.value_bytes()? } else { None },
        }))
    }

    fn value_bytes(&self) -> Result<Option<u32>, ImportError> {
        let text = self.columns.size.map_or(Ok(""), |index| self.rows.text(index))?;
        let limit = NodeLimits::default().value_bytes;
        match text.parse::<u32>() {
            _ if text.is_empty() => Ok(None),
            Ok(bytes) if bytes as usize <= limit => Ok(Some(bytes)),
            _ => Err(self.rows.error(format!("invalid size {text:?}: expected 0 to {limit} bytes"))),
        }
    }
}
