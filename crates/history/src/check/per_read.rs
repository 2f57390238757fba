//! A table with the staleness of every read, exported as CSV or Parquet. It holds the raw data behind a
//! check's rates.

use std::borrow::Cow;
use std::io::{self, Write};

use super::CheckSettings;
use crate::compact::CompactHistory;
use crate::metrics::{ReadStaleness, StalenessChecker, VisibilityEvidence, WriteOrder, millis};

/// Every answered read of a history and the writes that it missed, in order of send time.
#[derive(Debug)]
pub struct ReadTable<'a> {
    history: &'a CompactHistory,
    settings: &'a CheckSettings,
    /// Each read's index in the history, and its staleness.
    rows: Vec<(u32, ReadStaleness)>,
}

/// One row of the table. A field is `None` if the history lacks the information.
#[derive(Debug, Clone, PartialEq)]
struct ReadRow<'a> {
    id: u64,
    sent_ms: Option<f64>,
    level: Option<String>,
    key: &'a str,
    stale: Option<bool>,
    writes_missed: Option<u64>,
    age_ms: Option<f64>,
}

impl<'a> ReadTable<'a> {
    /// Computes the staleness of every answered read with respect to acknowledged writes.
    #[must_use]
    pub fn new(history: &'a CompactHistory, settings: &'a CheckSettings) -> Self {
        let mut rows = Vec::new();
        for key in 0..history.key_count() {
            let operations = history.operations(key);
            let order =
                WriteOrder::new(operations.iter().collect(), VisibilityEvidence::for_model(settings.model));
            let checker = StalenessChecker::new(&order);
            let entry_indexes = checker.reads.iter().map(|&index| history.entry_indexes(key)[index]);
            rows.extend(
                entry_indexes.zip(checker.verdicts().into_iter().map(|verdict| verdict.acknowledged)),
            );
        }
        rows.sort_unstable_by_key(|&(entry_index, _)| {
            (history.entries()[entry_index as usize].sent_ns, entry_index)
        });
        Self { history, settings, rows }
    }

    fn rows(&self) -> impl Iterator<Item = ReadRow<'_>> {
        let missing = self.settings.missing;
        self.rows.iter().map(move |&(entry_index, staleness)| {
            let entry = &self.history.entries()[entry_index as usize];
            let staleness = Some(staleness).filter(|_| !missing.read_values && !missing.invocations);
            ReadRow {
                id: entry.id,
                sent_ms: (!missing.times).then(|| millis(entry.sent_ns)),
                level: (!missing.levels).then(|| self.history.level(entry_index).to_string()),
                key: self.history.key(entry.key as usize),
                stale: staleness.map(|it| it.missing > 0),
                writes_missed: staleness.map(|it| it.missing),
                age_ms: staleness.and_then(|it| it.age_ns).filter(|_| !missing.times).map(millis),
            }
        })
    }

    /// Writes the table as CSV with a header row.
    ///
    /// # Errors
    /// Returns the sink's I/O error. The table may have been written in part.
    pub fn write_csv(&self, sink: impl Write) -> io::Result<()> {
        let mut out = io::BufWriter::new(sink);
        writeln!(out, "id,sent_ms,level,key,stale,writes_missed,age_ms")?;
        fn text(value: Option<impl ToString>) -> String {
            value.map_or_else(String::new, |value| value.to_string())
        }
        for ReadRow { id, sent_ms, level, key, stale, writes_missed, age_ms } in self.rows() {
            let sent = text(sent_ms);
            let level = text(level);
            let key = csv_field(key);
            let stale = text(stale);
            writeln!(out, "{id},{sent},{level},{key},{stale},{},{}", text(writes_missed), text(age_ms))?;
        }
        out.flush()
    }
}

/// Quotes a CSV field if it contains a quote, a comma or a line break.
fn csv_field(text: &str) -> Cow<'_, str> {
    if text.contains(['"', ',', '\n', '\r']) {
        Cow::Owned(format!("\"{}\"", text.replace('"', "\"\"")))
    } else {
        Cow::Borrowed(text)
    }
}

#[cfg(feature = "parquet")]
mod columns {
    //! Parquet export of the per-read table.

    use std::io::Write;
    use std::sync::Arc;

    use parquet::basic::Compression;
    use parquet::data_type::{BoolType, ByteArray, ByteArrayType, DataType, DoubleType, Int64Type};
    use parquet::errors::ParquetError;
    use parquet::file::properties::WriterProperties;
    use parquet::file::writer::{SerializedFileWriter, SerializedRowGroupWriter};
    use parquet::schema::parser::parse_message_type;

    use super::{ReadRow, ReadTable};

    const SCHEMA: &str = "
    message read {
        required int64 id (INTEGER(64, false));
        optional double sent_ms;
        optional binary level (STRING);
        required binary key (STRING);
        optional boolean stale;
        optional int64 writes_missed (INTEGER(64, false));
        optional double age_ms;
    }";

    /// The number of rows per Parquet row group.
    const ROWS_PER_GROUP: usize = 100_000;

    impl ReadTable<'_> {
        /// Writes the table as a Parquet file with the columns of the CSV export.
        ///
        /// # Errors
        /// Returns the Parquet writer's error. The file is then unusable.
        pub fn write_parquet(&self, sink: impl Write + Send) -> Result<(), ParquetError> {
            let schema = Arc::new(parse_message_type(SCHEMA)?);
            let properties = WriterProperties::builder().set_compression(Compression::SNAPPY).build();
            let mut file = SerializedFileWriter::new(sink, schema, Arc::new(properties))?;
            let mut rows = self.rows().peekable();
            while rows.peek().is_some() {
                let group: Vec<ReadRow<'_>> = rows.by_ref().take(ROWS_PER_GROUP).collect();
                write_group(&group, file.next_row_group()?)?;
            }
            file.close().map(drop)
        }
    }

    fn write_group<W: Write + Send>(
        rows: &[ReadRow<'_>],
        mut group: SerializedRowGroupWriter<'_, W>,
    ) -> Result<(), ParquetError> {
        let text = |text: &str| ByteArray::from(text.as_bytes().to_vec());
        let number = |number: u64| number.cast_signed();
        write_column::<Int64Type, _>(&mut group, rows.iter().map(|row| Some(number(row.id))), false)?;
        write_column::<DoubleType, _>(&mut group, rows.iter().map(|row| row.sent_ms), true)?;
        write_column::<ByteArrayType, _>(
            &mut group,
            rows.iter().map(|row| row.level.as_deref().map(text)),
            true,
        )?;
        write_column::<ByteArrayType, _>(&mut group, rows.iter().map(|row| Some(text(row.key))), false)?;
        write_column::<BoolType, _>(&mut group, rows.iter().map(|row| row.stale), true)?;
        write_column::<Int64Type, _>(&mut group, rows.iter().map(|row| row.writes_missed.map(number)), true)?;
        write_column::<DoubleType, _>(&mut group, rows.iter().map(|row| row.age_ms), true)?;
        group.close().map(drop)
    }

    fn write_column<T: DataType, W: Write + Send>(
        group: &mut SerializedRowGroupWriter<'_, W>,
        values: impl Iterator<Item = Option<T::T>> + Clone,
        is_optional: bool,
    ) -> Result<(), ParquetError> {
        let levels: Vec<i16> = values.clone().map(|value| i16::from(value.is_some())).collect();
        let values: Vec<T::T> = values.flatten().collect();
        let mut column = group.next_column()?.expect("the schema has as many columns as are written");
        column.typed::<T>().write_batch(&values, is_optional.then_some(levels.as_slice()), None)?;
        column.close()
    }

    #[cfg(test)]
    mod tests {
        use bytes::Bytes;
        use parquet::file::reader::{FileReader as _, SerializedFileReader};

        use super::ReadTable;
        use crate::check::{CheckSettings, MissingInformation};
        use crate::compact::CompactHistory;
        use crate::history::{ConsistencyLevel, DataModel, Operation, OperationKind, OperationOutcome};

        #[test]
        fn missing_information_is_exported_as_null() {
            let mut history = CompactHistory::new(DataModel::Register);
            for (id, kind) in [(1, OperationKind::Put), (2, OperationKind::Get)] {
                let mut operation = Operation::new(id, 0, "", kind, ConsistencyLevel::One, "k");
                (operation.sent, operation.done, operation.outcome) =
                    (id * 10, Some(id * 10 + 5), OperationOutcome::Ok);
                operation.value = (kind == OperationKind::Put).then(|| "v".to_owned());
                history.push(&operation);
            }
            history.seal();
            let row = |missing: MissingInformation| {
                let mut bytes = Vec::new();
                let settings = CheckSettings { missing, ..CheckSettings::new(DataModel::Register) };
                ReadTable::new(&history, &settings).write_parquet(&mut bytes).unwrap();
                let reader = SerializedFileReader::new(Bytes::from(bytes)).unwrap();
                let rows = reader.get_row_iter(None).unwrap().map(|row| row.unwrap().to_string());
                rows.collect::<Vec<String>>().concat()
            };
            let complete = row(MissingInformation::default());
            assert!(complete.contains("stale: true") && complete.contains("level: \"one\""), "{complete}");
            let partial =
                row(MissingInformation { times: true, levels: true, ..MissingInformation::default() });
            assert!(partial.contains("level: null") && partial.contains("age_ms: null"), "{partial}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::csv_field;

    #[test]
    fn csv_field_quotes_special_characters() {
        assert_eq!(
            [csv_field("k 1"), csv_field("a,b"), csv_field("\"7\"")],
            ["k 1", "\"a,b\"", "\"\"\"7\"\"\""]
        );
    }
}
