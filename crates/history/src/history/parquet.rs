//! Parquet export of a history: one row per operation, with the column names of `docs/reference/history.md`. The export
//! streams one row group at a time.

use std::io::{BufRead, Write};
use std::sync::Arc;

use parquet::basic::Compression;
use parquet::data_type::{ByteArray, ByteArrayType, Int64Type};
use parquet::errors::ParquetError;
use parquet::file::metadata::KeyValue;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::{SerializedFileWriter, SerializedRowGroupWriter};
use parquet::schema::parser::parse_message_type;

use super::{
    HistoryReadError, HistoryReader, HistoryRecord, Operation, OperationOutcome, RecordedContext, RecordedDot,
};

/// The number of operations per row group. One row group is held in memory.
const ROWS_PER_GROUP: usize = 100_000;

/// The Parquet schema. Integers are unsigned, as in JSON. The column order must match [`RowGroup::columns`].
const SCHEMA: &str = "
message operation {
    required int64 id (INTEGER(64, false));
    required int64 session (INTEGER(64, false));
    required binary node (STRING);
    required binary kind (STRING);
    required binary level (STRING);
    required binary key (STRING);
    required int64 intended (INTEGER(64, false));
    required int64 sent (INTEGER(64, false));
    optional int64 done (INTEGER(64, false));
    optional int64 basis (INTEGER(64, false));
    optional binary value (STRING);
    optional group dot {
        required int64 actor (INTEGER(64, false));
        required int64 seq (INTEGER(64, false));
    }
    required group returned (LIST) {
        repeated group list {
            required group element {
                optional binary value (STRING);
                required int64 actor (INTEGER(64, false));
                required int64 seq (INTEGER(64, false));
            }
        }
    }
    optional group seen {
        required group vv (LIST) {
            repeated group list {
                required group element {
                    required int64 actor (INTEGER(64, false));
                    required int64 seq (INTEGER(64, false));
                }
            }
        }
        required group dots (LIST) {
            repeated group list {
                required group element {
                    required int64 actor (INTEGER(64, false));
                    required int64 seq (INTEGER(64, false));
                }
            }
        }
    }
    required binary outcome (STRING);
    optional binary reason (STRING);
    required group replicas (LIST) {
        repeated group list {
            required binary element (STRING);
        }
    }
    required group spans (LIST) {
        repeated group list {
            required group element {
                required binary replica (STRING);
                required int64 request_sent (INTEGER(64, false));
                optional int64 served (INTEGER(64, false));
                optional int64 response_received (INTEGER(64, false));
            }
        }
    }
}";

/// An error during a Parquet export. The output file is unusable.
#[derive(Debug, thiserror::Error)]
pub enum ParquetExportError {
    /// The history is invalid at the line that the error names.
    #[error(transparent)]
    Read(#[from] HistoryReadError),
    /// The file could not be written.
    #[error("cannot write the Parquet file: {0}")]
    Write(#[from] ParquetError),
}

/// Exports a history to Parquet and returns the number of operations. The header and the events are stored as
/// JSON in the file's metadata, under `chinwag.run` and `chinwag.events`. Link changes and repairs are not
/// exported.
///
/// # Errors
/// Returns the first [`ParquetExportError`] encountered.
pub fn export(source: impl BufRead, sink: impl Write + Send) -> Result<u64, ParquetExportError> {
    let mut reader = HistoryReader::new(source)?;
    let schema = Arc::new(parse_message_type(SCHEMA)?);
    let properties = WriterProperties::builder().set_compression(Compression::SNAPPY).build();
    let mut file = SerializedFileWriter::new(sink, schema, Arc::new(properties))?;
    let mut rows = RowGroup::default();
    let mut events = Vec::new();
    let mut count = 0;
    let mut measured_from = 0;
    while let Some(record) = reader.next().transpose()? {
        match record {
            HistoryRecord::Event(event) => events.push(event),
            HistoryRecord::MeasuredFrom(time) => measured_from = time,
            // Link changes and repairs are used only by `chinwag experiment explain`, which reads the history file.
            HistoryRecord::Link(_) | HistoryRecord::Repair(_) => {}
            HistoryRecord::Operation(operation) => {
                operation.validate(reader.line(), reader.header().model)?;
                rows.add(operation);
                count += 1;
                if rows.len == ROWS_PER_GROUP {
                    std::mem::take(&mut rows).write(file.next_row_group()?)?;
                }
            }
        }
    }
    rows.write(file.next_row_group()?)?;
    let json = |value: Result<String, serde_json::Error>| value.expect("the header was parsed from JSON");
    let run = json(serde_json::to_string(reader.header()));
    file.append_key_value_metadata(KeyValue::new("chinwag.run".to_owned(), run));
    let events = json(serde_json::to_string(&events));
    file.append_key_value_metadata(KeyValue::new("chinwag.events".to_owned(), events));
    file.append_key_value_metadata(KeyValue::new(
        "chinwag.measured_from".to_owned(),
        measured_from.to_string(),
    ));
    file.close()?;
    Ok(count)
}

/// One column's values, with their Dremel definition and repetition levels.
#[derive(Debug)]
struct Column<T> {
    values: Vec<T>,
    definition: Vec<i16>,
    repetition: Vec<i16>,
}

impl<T> Default for Column<T> {
    fn default() -> Self {
        Self { values: Vec::new(), definition: Vec::new(), repetition: Vec::new() }
    }
}

impl<T> Column<T> {
    fn push(&mut self, value: Option<T>, definition: i16, repetition: i16) {
        self.values.extend(value);
        self.definition.push(definition);
        self.repetition.push(repetition);
    }

    fn required(&mut self, value: T) {
        self.push(Some(value), 0, 0);
    }

    fn optional(&mut self, value: Option<T>) {
        let definition = i16::from(value.is_some());
        self.push(value, definition, 0);
    }

    /// Appends a list of required items. `parent_level` is the definition level of the enclosing groups.
    fn list(&mut self, parent_level: i16, items: impl IntoIterator<Item = T>) {
        self.list_of_optional(parent_level, items.into_iter().map(|item| (Some(item), parent_level + 1)));
    }

    /// Appends a list of optional items, each with its definition level. `parent_level` is the definition
    /// level of the enclosing groups.
    fn list_of_optional(&mut self, parent_level: i16, items: impl IntoIterator<Item = (Option<T>, i16)>) {
        let mut repetition = 0;
        for (item, definition) in items {
            self.push(item, definition, repetition);
            repetition = 1;
        }
        if repetition == 0 {
            self.push(None, parent_level, 0);
        }
    }
}

type IntColumn = Column<i64>;
type StringColumn = Column<ByteArray>;

/// One row group, stored by column.
#[derive(Debug, Default)]
struct RowGroup {
    len: usize,
    id: IntColumn,
    session: IntColumn,
    node: StringColumn,
    kind: StringColumn,
    level: StringColumn,
    key: StringColumn,
    intended: IntColumn,
    sent: IntColumn,
    done: IntColumn,
    basis: IntColumn,
    value: StringColumn,
    dot: [IntColumn; 2],
    returned_value: StringColumn,
    returned_dot: [IntColumn; 2],
    seen_vv: [IntColumn; 2],
    seen_dots: [IntColumn; 2],
    outcome: StringColumn,
    reason: StringColumn,
    replicas: StringColumn,
    span_replica: StringColumn,
    span_request_sent: IntColumn,
    span_served: IntColumn,
    span_response_received: IntColumn,
}

/// A column of either type.
enum AnyColumn {
    Int(IntColumn),
    Utf8(StringColumn),
}

impl RowGroup {
    fn add(&mut self, operation: Operation) {
        let Operation { id, session, node, kind, level, key, intended, sent, done, basis, .. } = operation;
        let Operation { value, dot, returned, seen, outcome, replicas, spans, .. } = operation;
        self.len += 1;
        self.id.required(id.cast_signed());
        self.session.required(i64::from(session));
        self.node.required(text(node));
        self.kind.required(text(kind.to_string()));
        self.level.required(text(level.to_string()));
        self.key.required(text(key));
        self.intended.required(intended.cast_signed());
        self.sent.required(sent.cast_signed());
        self.done.optional(done.map(u64::cast_signed));
        self.basis.optional(basis.map(u64::cast_signed));
        self.value.optional(value.map(text));
        for (column, accessor) in self.dot.iter_mut().zip(DOT_FIELDS) {
            column.optional(dot.as_ref().map(|dot| accessor(dot).cast_signed()));
        }
        for (column, accessor) in self.returned_dot.iter_mut().zip(DOT_FIELDS) {
            column.list(0, returned.iter().map(|version| accessor(&version.dot).cast_signed()));
        }
        let values = returned.into_iter().map(|version| version.value.map(text));
        self.returned_value.list_of_optional(
            0,
            values.map(|value| {
                let definition = 1 + i16::from(value.is_some());
                (value, definition)
            }),
        );
        let parent_level = i16::from(seen.is_some());
        let RecordedContext { vv, dots } = seen.unwrap_or_default();
        let vv: Vec<RecordedDot> = vv.into_iter().map(RecordedDot::from).collect();
        for (columns, dots) in [(&mut self.seen_vv, vv), (&mut self.seen_dots, dots)] {
            for (column, accessor) in columns.iter_mut().zip(DOT_FIELDS) {
                column.list(parent_level, dots.iter().map(|dot| accessor(dot).cast_signed()));
            }
        }
        let (outcome, reason) = match outcome {
            OperationOutcome::Ok => ("ok", None),
            OperationOutcome::NotFound => ("not_found", None),
            OperationOutcome::Rejected { reason } => ("rejected", Some(reason)),
            OperationOutcome::Unknown { reason } => ("unknown", Some(reason)),
        };
        self.outcome.required(text(outcome.to_owned()));
        self.reason.optional(reason.map(text));
        self.replicas.list(0, replicas.into_iter().map(text));
        let optional = |time: Option<u64>| (time.map(u64::cast_signed), 1 + i16::from(time.is_some()));
        self.span_request_sent.list(0, spans.iter().map(|span| span.request_sent.cast_signed()));
        self.span_served.list_of_optional(0, spans.iter().map(|span| optional(span.served)));
        self.span_response_received
            .list_of_optional(0, spans.iter().map(|span| optional(span.response_received)));
        self.span_replica.list(0, spans.into_iter().map(|span| text(span.replica)));
    }

    /// Returns the columns in the order of [`SCHEMA`].
    fn columns(self) -> impl Iterator<Item = AnyColumn> {
        use AnyColumn::{Int, Utf8};
        let pair = |[actor, seq]: [Column<i64>; 2]| [Int(actor), Int(seq)];
        let head = [
            Int(self.id),
            Int(self.session),
            Utf8(self.node),
            Utf8(self.kind),
            Utf8(self.level),
            Utf8(self.key),
            Int(self.intended),
            Int(self.sent),
            Int(self.done),
            Int(self.basis),
            Utf8(self.value),
        ];
        head.into_iter()
            .chain(pair(self.dot))
            .chain([Utf8(self.returned_value)])
            .chain([self.returned_dot, self.seen_vv, self.seen_dots].into_iter().flat_map(pair))
            .chain([Utf8(self.outcome), Utf8(self.reason), Utf8(self.replicas)])
            .chain([Utf8(self.span_replica), Int(self.span_request_sent)])
            .chain([Int(self.span_served), Int(self.span_response_received)])
    }

    fn write<W: Write + Send>(self, mut group: SerializedRowGroupWriter<'_, W>) -> Result<(), ParquetError> {
        for column in self.columns() {
            let mut writer = group.next_column()?.expect("the schema has as many columns as the rows");
            match column {
                AnyColumn::Int(Column { values, definition, repetition }) => {
                    writer.typed::<Int64Type>().write_batch(&values, Some(&definition), Some(&repetition))?;
                }
                AnyColumn::Utf8(Column { values, definition, repetition }) => {
                    writer.typed::<ByteArrayType>().write_batch(
                        &values,
                        Some(&definition),
                        Some(&repetition),
                    )?;
                }
            }
            writer.close()?;
        }
        group.close()?;
        Ok(())
    }
}

/// Accessors for the two fields of a dot.
const DOT_FIELDS: [fn(&RecordedDot) -> u64; 2] = [|dot| dot.actor, |dot| dot.seq];

fn text(text: String) -> ByteArray {
    text.into_bytes().into()
}

#[cfg(test)]
mod tests;
