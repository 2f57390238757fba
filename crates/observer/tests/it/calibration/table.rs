//! A table of known and measured values, which is both an assertion and a part of the manual.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};

use chinwag_history::text::counted;
use chinwag_observer::measures::{Measure, ResultTable};
use parking_lot::Mutex;
use serde_json::Value;

pub(super) const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/calibration.md");
const SHORT_CASE_BYTES: usize = 20;
const END_MARKER: &str = "<!-- end -->";
const UPDATE_COMMAND: &str =
    "UPDATE_DOCS=1 cargo test --workspace --profile long --features long --test it calibration";

/// Keeps concurrent tests from overwriting each other's tables.
pub(super) static PAGE_LOCK: Mutex<()> = Mutex::new(());

/// The answer that a figure must have.
#[derive(Debug, Clone, Copy)]
pub(super) enum Known {
    /// This value, except for floating-point rounding.
    Exactly(f64),
    /// The first value, with a tolerance of the second value in percent.
    WithinPercent(f64, f64),
    /// A value in this closed interval.
    Between(f64, f64),
}

impl Known {
    fn admits(self, measured: f64) -> bool {
        match self {
            Self::Exactly(value) => Self::WithinPercent(value, 1e-7).admits(measured),
            Self::WithinPercent(value, percent) => (measured - value).abs() <= value.abs() * percent / 100.0,
            Self::Between(low, high) => (low..=high).contains(&measured),
        }
    }
}

impl Display for Known {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Exactly(value) => write!(f, "{}", rounded(value)),
            Self::WithinPercent(value, percent) => write!(f, "{} ± {percent} %", rounded(value)),
            Self::Between(low, high) => write!(f, "{} to {}", rounded(low), rounded(high)),
        }
    }
}

/// Rounds to four significant digits, but keeps all digits before the decimal point.
fn rounded(value: f64) -> f64 {
    if value.abs() >= 1000.0 { value.round() } else { format!("{value:.3e}").parse().unwrap() }
}

/// Returns the figures that the first cells of the table rows in `markdown` name.
pub(super) fn figures(markdown: &str) -> BTreeSet<String> {
    markdown
        .lines()
        .filter_map(|line| Some(line.strip_prefix("| `")?.split_once('`')?.0))
        .flat_map(expand)
        .collect()
}

/// Expands lists in braces, as a shell does: `a.{b, c}` names `a.b` and `a.c`.
fn expand(pattern: &str) -> Vec<String> {
    let Some((before, rest)) = pattern.split_once('{') else { return vec![pattern.to_owned()] };
    let (names, after) = rest.split_once('}').unwrap();
    names.split(", ").flat_map(|name| expand(&format!("{before}{name}{after}"))).collect()
}

/// Calls `visit` with each number in `value`, its path without indexes, and the value at the same place in `other`.
pub(super) fn visit_numbers(
    value: &Value,
    other: &Value,
    path: &str,
    visit: &mut dyn FnMut(&str, f64, &Value),
) {
    match value {
        Value::Number(number) => visit(path.trim_end_matches('.'), number.as_f64().unwrap(), other),
        Value::Array(items) => {
            assert_eq!(other.as_array().map(Vec::len), Some(items.len()), "the length of {path}");
            items
                .iter()
                .enumerate()
                .for_each(|(index, item)| visit_numbers(item, &other[index], path, visit));
        }
        Value::Object(fields) => fields
            .iter()
            .for_each(|(name, field)| visit_numbers(field, &other[name], &format!("{path}{name}."), visit)),
        _ => assert_eq!(value, other, "{path}"),
    }
}

/// The rows of one table.
#[derive(Debug, Default)]
pub(super) struct Table {
    rows: Vec<String>,
    wrong_rows: Vec<String>,
    last_case: String,
}

impl Table {
    /// Returns the cell for the case of the next row. Consecutive rows state a long case only once.
    fn case_cell(&mut self, case: &str) -> String {
        let previous = std::mem::replace(&mut self.last_case, case.to_owned());
        if previous == case && case.len() > SHORT_CASE_BYTES { "The same" } else { case }.to_owned()
    }

    /// Adds a row. `figure` is a path in a JSON output or the name of a metric, and `case` describes the input
    /// and the source of the known answer.
    pub(super) fn row(&mut self, figure: &str, case: impl Display, known: Known, measured: f64) {
        let case = case.to_string();
        let row = |case: &str| format!("| `{figure}` | {case} | {known} | {} |\n", rounded(measured));
        if !known.admits(measured) {
            self.wrong_rows.push(row(&case));
        }
        let cell = self.case_cell(&case);
        self.rows.push(row(&cell));
    }

    /// Adds a row for the value of `measure` over a whole run.
    pub(super) fn value(
        &mut self,
        results: &ResultTable,
        measure: Measure,
        case: impl Display,
        known: Known,
    ) {
        self.row(
            &format!("results: {measure}.value"),
            case,
            known,
            results.figure(measure).value.unwrap_or(f64::NAN),
        );
    }

    /// Adds a row for the count of `measure` over a whole run, which must leave no request uncertain.
    pub(super) fn count(
        &mut self,
        results: &ResultTable,
        measure: Measure,
        case: impl Display,
        known: Known,
    ) {
        let figure = results.figure(measure);
        let count = figure.count.filter(|_| figure.uncertain == 0).map_or(f64::NAN, |count| count as f64);
        self.row(&format!("results: {measure}.count"), case, known, count);
    }

    /// Compares every number in `known` with the number at the same place in `output`, and adds one row for the
    /// fields of each object. The names of the figures begin with `prefix`. Times may differ by the 0.1 % of a
    /// histogram and by a microsecond.
    pub(super) fn recount(&mut self, prefix: &str, case: &str, known: &Value, output: &Value) {
        let mut objects: BTreeMap<String, (BTreeSet<String>, usize)> = BTreeMap::new();
        visit_numbers(known, output, prefix, &mut |path, known, measured| {
            let tolerance =
                if path.ends_with("ms") || path.ends_with("ms.value") { known * 1e-3 + 1e-3 } else { 1e-9 };
            if !measured.as_f64().is_some_and(|measured| (measured - known).abs() <= tolerance) {
                self.wrong_rows.push(format!("{path} is {measured}, not {known} ({case})\n"));
            }
            let (parent, name) = path.split_at(path.rfind(['.', ' ']).map_or(0, |end| end + 1));
            let (names, count) = objects.entry(parent.to_owned()).or_default();
            names.insert(name.to_owned());
            *count += 1;
        });
        for (parent, (names, count)) in objects {
            let names = Vec::from_iter(names).join(", ");
            let case = self.case_cell(case);
            self.rows
                .push(format!("| `{parent}{{{names}}}` | {case} | {} | equal |\n", counted(count, "value")));
        }
    }

    /// Asserts that every measured value agrees with its known answer.
    #[track_caller]
    pub(super) fn assert_right(&self) {
        assert!(!self.rows.is_empty(), "the table has no rows");
        let [wrong, all] = [&self.wrong_rows, &self.rows].map(|rows| rows.concat());
        assert!(wrong.is_empty(), "wrong figures:\n{wrong}\nall figures:\n{all}");
    }

    /// Asserts that every measured value agrees with its known answer, and that the manual lists the same
    /// figures after the marker `<!-- table: NAME -->`. The values in the manual are not compared, because
    /// harmless changes to the simulation alter them. Updates the manual if `UPDATE_DOCS` is set.
    #[track_caller]
    pub(super) fn verify(self, name: &str) {
        self.assert_right();
        let table =
            format!("\n\n| Figure | Case | Known | Measured |\n|---|---|--:|--:|\n{}\n", self.rows.concat());
        let _guard = PAGE_LOCK.lock();
        let page = std::fs::read_to_string(PAGE).unwrap();
        let marker = format!("<!-- table: {name} -->");
        let (before, rest) = page.split_once(&marker).unwrap_or_else(|| panic!("{PAGE} lacks {marker}"));
        let (published, after) = rest.split_once(END_MARKER).unwrap();
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(PAGE, [before, &marker, &table, END_MARKER, after].concat()).unwrap();
        } else {
            assert_eq!(
                figures(published),
                figures(&table),
                "the manual is out of date; run `{UPDATE_COMMAND}`"
            );
        }
    }
}

#[test]
fn wrong_and_missing_values_are_not_admitted() {
    for known in [Known::Exactly(2.0), Known::WithinPercent(2.0, 5.0), Known::Between(1.9, 2.1)] {
        assert_eq!([2.0, 1.89, 2.11, f64::NAN].map(|it| known.admits(it)), [true, false, false, false]);
    }
}
