//! A table with the staleness of every read, exported as CSV. It holds the raw data behind a check's rates.

use std::io::{self, Write};

use chinwag_text::spreadsheet;

use super::CheckSettings;
use crate::compact::CompactHistory;
use crate::metrics::{ReadVerdict, StalenessChecker, WriteOrder, millis};

/// Every answered read of a history and the writes that it missed, in order of send time.
#[derive(Debug)]
pub struct ReadTable<'a> {
    history: &'a CompactHistory,
    settings: &'a CheckSettings,
    /// Each read's index in the history, and its staleness.
    rows: Vec<(u32, ReadVerdict)>,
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
            let order = WriteOrder::with_all_evidence(
                operations.iter().collect(),
                settings.model,
                history.delete_retention_ns,
                history.clock_bound_ns,
            );
            let checker = StalenessChecker::new(&order);
            let entry_indexes = checker.reads.iter().map(|&index| history.entry_indexes(key)[index]);
            rows.extend(entry_indexes.zip(checker.verdicts()));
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
            let staleness = (!missing.read_values && !missing.invocations).then_some(staleness);
            ReadRow {
                id: entry.id,
                sent_ms: (!missing.times).then(|| millis(entry.sent_ns)),
                level: (!missing.levels).then(|| self.history.level(entry_index).to_string()),
                key: self.history.key(entry.key as usize),
                stale: staleness.and_then(|it| it.is_stale),
                writes_missed: staleness.map(|it| it.missing),
                age_ms: staleness.and_then(|it| it.age_ns).filter(|_| !missing.times).map(millis),
            }
        })
    }

    /// Writes the table as CSV with a header row. Keys are escaped with [`spreadsheet::cell`].
    ///
    /// # Errors
    /// Returns the sink's I/O error. The table may have been written in part.
    pub fn write_csv(&self, sink: impl Write) -> io::Result<()> {
        let mut out = csv::Writer::from_writer(sink);
        out.write_record(["id", "sent_ms", "level", "key", "stale", "writes_missed", "age_ms"])?;
        fn text(value: Option<impl ToString>) -> String {
            value.map_or_else(String::new, |value| value.to_string())
        }
        for ReadRow { id, sent_ms, level, key, stale, writes_missed, age_ms } in self.rows() {
            let key = spreadsheet::cell(key);
            out.serialize((id, text(sent_ms), level, key, stale, writes_missed, text(age_ms)))?;
        }
        out.flush()
    }
}
