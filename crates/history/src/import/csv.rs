//! Import of a CSV history: a header, and then one operation on a register per row, in any order.

use std::collections::BTreeMap;
use std::io::Read;

use super::events::TIME_MAX_NS;
use super::{
    CallAction, CallOutcome, FileFormat, FileInterpretation, ImportError, ImportedCall, ImportedHistory,
};
use crate::csv_rows::{CsvRows, TimeColumn};
use crate::history::{DataModel, OperationKind};

const OPERATIONS: [(OperationKind, &[&str]); 3] = [
    (OperationKind::Get, &["get", "read"]),
    (OperationKind::Put, &["put", "write", "set"]),
    (OperationKind::Delete, &["delete"]),
];

/// The positions of a history's columns.
struct HistoryColumns {
    width: usize,
    start: TimeColumn,
    end: TimeColumn,
    client: usize,
    operation: usize,
    key: usize,
    value: usize,
    outcome: Option<usize>,
}

/// Returns whether `head` begins with a CSV header that has one of a history's columns.
pub(super) fn has_header(head: &[u8]) -> bool {
    let mut rows = CsvRows::new(head);
    rows.advance().unwrap_or(false)
        && ["client", "operation", "key", "value"].iter().any(|name| rows.column(name).is_some())
}

/// Parses a history. The id of an operation is its line number.
pub(super) fn read(source: impl Read) -> Result<ImportedHistory, ImportError> {
    let mut rows = CsvRows::new(source);
    rows.advance()?;
    let columns = HistoryColumns::from_header(&rows)?;
    let mut clients = BTreeMap::new();
    let mut calls = Vec::new();
    while rows.advance()? {
        let next = u32::try_from(clients.len()).expect("a file of 1 GiB has fewer clients");
        let process = *clients.entry(rows.text(columns.client)?.to_owned()).or_insert(next);
        calls.push(columns.call(&rows, process)?);
    }
    order_calls(&mut calls)?;
    Ok(ImportedHistory {
        events: calls.len() as u64,
        calls,
        model: DataModel::Register,
        skipped: 0,
        is_timed: true,
        has_invocations: true,
        has_known_writers: true,
        clock_bound_ns: 0,
        initial_writes: 0,
        final_reads: [].into(),
        interpretation: FileInterpretation {
            read_as: vec![FileFormat::Csv.description().to_owned()],
            ..FileInterpretation::default()
        },
    })
}

/// Sorts the calls, makes their times relative to the first call, and checks that each client is sequential.
fn order_calls(calls: &mut [ImportedCall]) -> Result<(), ImportError> {
    calls.sort_by_key(|call| (call.start, call.end.unwrap_or(u64::MAX)));
    let origin = calls.first().map_or(0, |call| call.start);
    let mut previous = BTreeMap::new();
    for call in calls {
        let line = usize::try_from(call.id).unwrap_or(usize::MAX);
        call.start -= origin;
        call.end = call.end.map(|end| end - origin);
        if call.end.unwrap_or(call.start) > TIME_MAX_NS {
            return Err(ImportError::new(line, "the time is more than 36 years after the first operation"));
        }
        if let Some((other, end)) = previous.insert(call.process, (line, call.end))
            && end > Some(call.start)
        {
            let what = format!("the operation overlaps the same client's operation on line {other}");
            return Err(ImportError::new(line, what).with_hint("give each thread its own client name"));
        }
    }
    Ok(())
}

impl HistoryColumns {
    fn from_header(header: &CsvRows<impl Read>) -> Result<Self, ImportError> {
        let missing = |name: &str| {
            header.error(format!(
                "the header has no column {name:?}; a CSV history needs start, end, client, operation, key and value"
            ))
        };
        let time = |name| header.time_column(name).ok_or_else(|| missing(name));
        let column = |name| header.column(name).ok_or_else(|| missing(name));
        Ok(Self {
            width: header.width(),
            start: time("start")?,
            end: time("end")?,
            client: column("client")?,
            operation: column("operation")?,
            key: column("key")?,
            value: column("value")?,
            outcome: header.column("outcome"),
        })
    }

    fn call(&self, row: &CsvRows<impl Read>, process: u32) -> Result<ImportedCall, ImportError> {
        row.require_width(self.width)?;
        let outcome = match self.outcome.map_or(Ok(""), |index| row.text(index))? {
            "" if row.text(self.end.index)?.is_empty() => CallOutcome::Unknown,
            "" | "ok" => CallOutcome::Answered,
            "fail" => CallOutcome::Failed,
            "unknown" => CallOutcome::Unknown,
            other => {
                return Err(row.error(format!("invalid outcome {other:?}: expected ok, fail or unknown")));
            }
        };
        let start = row.time_ns(self.start)?;
        let end = (outcome != CallOutcome::Unknown).then(|| row.time_ns(self.end)).transpose()?;
        if end.is_some_and(|end| end < start) {
            return Err(row.error("the operation ends before it starts"));
        }
        let value = Some(row.text(self.value)?.to_owned()).filter(|value| !value.is_empty());
        let action = match row.operation(self.operation, &OPERATIONS)? {
            OperationKind::Get => CallAction::Read(value),
            OperationKind::Put if value.is_none() => return Err(row.error("a put needs a value")),
            OperationKind::Put => CallAction::Write(value),
            OperationKind::Delete => CallAction::Write(None),
        };
        Ok(ImportedCall {
            id: row.line(),
            process,
            key: row.text(self.key)?.to_owned(),
            start,
            end,
            outcome,
            action,
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::import::read;

    #[test]
    fn bad_rows_are_reported_with_their_line() {
        for (row, expected) in [
            ("3,4,b,get,k", "expected 7 fields, found 5"),
            ("x,4,b,get,k,,", "invalid time \"x\""),
            ("3,,b,get,k,,ok", "invalid time \"\""),
            ("4,3,b,get,k,,", "ends before it starts"),
            ("3,4,b,cas,k,1,", "expected one of get, read, put"),
            ("3,4,b,put,k,,", "needs a value"),
            ("3,4,b,get,k,,maybe", "expected ok, fail or unknown"),
            ("3,4,b,get,k,,\"ok", "not closed"),
            ("1.5,4,a,get,k,,", "operation on line 2"),
            ("3,9000000000,b,get,k,,", "36 years"),
        ] {
            let text = format!("start,end,client,operation,key,value,outcome\n1,2,a,put,k,1,\n{row}\n");
            let error = read(text.as_bytes()).unwrap_err().to_string();
            assert!(error.starts_with("line 3: ") && error.contains(expected), "{error}");
        }
        let error = read(&b"time,client,operation,key,size\n"[..]).unwrap_err().to_string();
        assert!(error.starts_with("line 1: the header has no column \"start\""), "{error}");
    }
}
