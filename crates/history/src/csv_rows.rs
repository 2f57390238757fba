//! A streaming reader of CSV rows whose errors name their line. CSV histories and workload traces use it.

use std::io::{self, Read};
use std::time::Duration;

use chinwag_text::input;
use csv::{ByteRecord, Position, Reader, ReaderBuilder, Terminator};

use crate::history::OperationKind;
use crate::import::ImportError;

/// The suffixes of a time column's name, each with the nanoseconds in its unit.
const TIME_UNITS: [(&str, u64); 4] = [("", 1_000_000_000), ("_ms", 1_000_000), ("_us", 1000), ("_ns", 1)];

/// A cursor over the rows of a CSV file (RFC 4180), each on one line. Blank lines and the spaces around a
/// field are ignored.
#[derive(Debug)]
pub struct CsvRows<R> {
    reader: Reader<io::Take<io::Chain<R, &'static [u8]>>>,
    row: ByteRecord,
    line: u64,
}

/// The index and the unit of a column of times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeColumn {
    /// The index of the column, from 0.
    pub index: usize,
    /// The number of nanoseconds in the column's unit.
    pub unit_ns: u64,
}

impl<R: Read> CsvRows<R> {
    /// Creates a cursor before the first row.
    pub fn new(source: R) -> Self {
        // With this terminator and a final line feed, the reader is always at the start of a row's next line.
        let reader = ReaderBuilder::new()
            .has_headers(false)
            .flexible(true)
            .terminator(Terminator::Any(b'\n'))
            .from_reader(source.chain(&b"\n"[..]).take(0));
        Self { reader, row: ByteRecord::new(), line: 0 }
    }

    /// Moves to the next row. Returns false at the end of the file.
    ///
    /// # Errors
    /// If the source cannot be read, a quoted field does not end on its line, or the row exceeds [`input::CSV_ROW`].
    pub fn advance(&mut self) -> Result<bool, ImportError> {
        loop {
            let start = self.reader.position().byte();
            self.reader.get_mut().set_limit(input::CSV_ROW.bytes() + 1);
            let has_row = self.reader.read_byte_record(&mut self.row).map_err(io::Error::from)?;
            let length = input::CSV_ROW.check(self.reader.position().byte() - start);
            let is_closed = !self.row.as_slice().contains(&b'\n');
            if !is_closed || length.is_err() {
                self.line = self.row.position().map_or(self.line, Position::line);
            }
            if !is_closed {
                return Err(self.error("a quoted field is not closed on its line"));
            }
            length.map_err(|error| self.error(error.to_string()))?;
            if !has_row {
                return Ok(false);
            }
            self.line = self.reader.position().line() - 1;
            if !self.row.as_slice().trim_ascii().is_empty() {
                return Ok(true);
            }
        }
    }

    /// Returns the line number of the current row, from 1.
    pub const fn line(&self) -> u64 {
        self.line
    }

    /// Returns the number of fields in the current row.
    pub fn width(&self) -> usize {
        self.row.len()
    }

    /// Creates an error about the current row.
    pub fn error(&self, what: impl Into<String>) -> ImportError {
        ImportError::new(usize::try_from(self.line).unwrap_or(usize::MAX), what)
    }

    /// Checks the number of fields in the current row.
    ///
    /// # Errors
    /// If the row does not have `expected` fields.
    pub fn require_width(&self, expected: usize) -> Result<(), ImportError> {
        if self.width() == expected {
            return Ok(());
        }
        Err(self.error(format!("expected {expected} fields, found {}", self.width())))
    }

    /// Treats the current row as a header, and returns the index of the column `name`, ignoring case.
    pub fn column(&self, name: &str) -> Option<usize> {
        self.row.iter().position(|field| field.trim_ascii().eq_ignore_ascii_case(name.as_bytes()))
    }

    /// Treats the current row as a header, and finds the column `name` (seconds), `name_ms`, `name_us` or
    /// `name_ns`.
    pub fn time_column(&self, name: &str) -> Option<TimeColumn> {
        TIME_UNITS.into_iter().find_map(|(suffix, unit_ns)| {
            Some(TimeColumn { index: self.column(&format!("{name}{suffix}"))?, unit_ns })
        })
    }

    /// Returns a field of the current row. A missing field is empty.
    ///
    /// # Errors
    /// If the field is not UTF-8.
    pub fn text(&self, index: usize) -> Result<&str, ImportError> {
        str::from_utf8(self.row.get(index).unwrap_or_default().trim_ascii())
            .map_err(|_invalid| self.error(format!("field {} is not UTF-8 text", index + 1)))
    }

    /// Returns a time of the current row, in nanoseconds.
    ///
    /// # Errors
    /// If the field is not a number, is negative, or exceeds 584 years.
    pub fn time_ns(&self, column: TimeColumn) -> Result<u64, ImportError> {
        let text = self.text(column.index)?;
        parse_time_ns(text, column.unit_ns).ok_or_else(|| {
            self.error(format!(
                "invalid time {text:?}: expected a number such as 1.25, in seconds unless the column's name \
                 ends in _ms, _us or _ns"
            ))
        })
    }

    /// Returns the kind of operation that a field of the current row names, ignoring case.
    ///
    /// # Errors
    /// If the field is not among `names`. The message lists them.
    pub fn operation(
        &self,
        index: usize,
        names: &[(OperationKind, &[&str])],
    ) -> Result<OperationKind, ImportError> {
        let text = self.text(index)?;
        let found = names.iter().find(|(_, names)| names.iter().any(|name| name.eq_ignore_ascii_case(text)));
        found.map(|(kind, _)| *kind).ok_or_else(|| {
            let valid: Vec<String> = names.iter().map(|(_, names)| names.join(", ")).collect();
            self.error(format!("unknown operation {text:?}: expected one of {}", valid.join(", ")))
        })
    }
}

/// Parses the integer part separately, because a float cannot hold a Unix time to the nanosecond.
fn parse_time_ns(text: &str, unit_ns: u64) -> Option<u64> {
    let (whole, fraction) = match text.find('.') {
        _ if text.contains(['e', 'E']) => ("0", text),
        Some(point) => text.split_at(point),
        None => (text, "0"),
    };
    let fraction = Duration::try_from_secs_f64(fraction.parse::<f64>().ok()? * unit_ns as f64 / 1e9).ok()?;
    whole.parse::<u64>().ok()?.checked_mul(unit_ns)?.checked_add(fraction.as_nanos().try_into().ok()?)
}

#[cfg(test)]
mod tests {
    use super::{CsvRows, parse_time_ns};

    #[test]
    fn line_numbers_count_blank_lines_with_either_line_ending() {
        for ending in ["\n", "\r\n"] {
            let text = ["\u{feff}a", "", "", "\"b,c\"", " d "].join(ending);
            let mut rows = CsvRows::new(text.as_bytes());
            for expected in [(1, "a"), (4, "b,c"), (5, "d")] {
                assert!(rows.advance().unwrap());
                assert_eq!((rows.line(), rows.text(0).unwrap()), expected);
            }
            assert!(!rows.advance().unwrap());
        }
    }

    #[test]
    fn times_are_exact_to_the_nanosecond() {
        let seconds = |text| parse_time_ns(text, 1_000_000_000);
        assert_eq!(seconds("1700000000.000000003"), Some(1_700_000_000_000_000_003));
        assert_eq!(seconds("2.5e-05"), Some(25_000));
        for invalid in ["", "-1", "-0.5", "NaN", "inf", "1e99", "1.2.3", "1700000000000"] {
            assert_eq!(seconds(invalid), None, "{invalid}");
        }
    }
}
