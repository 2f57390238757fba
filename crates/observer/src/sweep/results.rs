//! The text formats of sweep results: one JSON line per finished configuration, and a CSV table of all. The
//! caller does the file I/O.

use super::{KEYS, PointResult, Sweep};
use crate::metrics::Rate;

/// The saved results cannot be used to resume the sweep. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum SweepResultsError {
    /// A line is not a valid result.
    #[error("line {line} is no result of a sweep: {source}")]
    Malformed {
        /// The line number, starting at 1.
        line: usize,
        /// The parse error.
        source: serde_json::Error,
    },
    /// A line belongs to a configuration that is not in the sweep, or has a different number of seeds.
    #[error("line {line} is of a configuration that this sweep does not have, or has with other seeds")]
    NotInSweep {
        /// The line number, starting at 1.
        line: usize,
    },
}

impl PointResult {
    /// Serializes the result as one line of JSON, including the newline.
    #[must_use]
    pub fn to_line(&self) -> String {
        let line = serde_json::to_string(self).expect("numbers and names have a form in JSON");
        line + "\n"
    }

    /// Returns the fraction of successful reads that were stale, with a confidence interval that accounts for
    /// the variance between seeds.
    #[must_use]
    pub fn stale(&self) -> Rate {
        super::statistics::stale_rate(&[self])
    }
}

/// Parses the results of an earlier run of the sweep. Every line must be complete.
///
/// # Errors
/// For the first line that is not a result of this sweep.
pub fn read_results(sweep: &Sweep, lines: &str) -> Result<Vec<PointResult>, SweepResultsError> {
    let mut outcomes: Vec<PointResult> = Vec::new();
    for (line, text) in (1..).zip(lines.lines()) {
        let outcome: PointResult =
            serde_json::from_str(text).map_err(|source| SweepResultsError::Malformed { line, source })?;
        if !sweep.configurations.contains(&outcome.configuration)
            || outcome.runs.len() != sweep.seeds as usize
        {
            return Err(SweepResultsError::NotInSweep { line });
        }
        outcomes.push(outcome);
    }
    Ok(outcomes)
}

/// Formats the results as CSV: a header, and one row per configuration.
#[must_use]
pub fn csv(outcomes: &[PointResult]) -> String {
    let settings = || KEYS.into_iter().filter(|key| *key != "level");
    let measured = [
        "reads",
        "stale",
        "stale_rate",
        "low",
        "high",
        "unanswered",
        "round_ms",
        "read_p50_ms",
        "read_p99_ms",
        "write_p50_ms",
        "write_p99_ms",
    ];
    let mut table = settings().chain(measured).collect::<Vec<_>>().join(",") + "\n";
    for outcome in outcomes {
        let stale = outcome.stale();
        let number = |number: Option<f64>| number.map(|it| it.to_string()).unwrap_or_default();
        let unanswered: u64 = outcome.runs.iter().map(|run| run.unanswered).sum();
        let cells = [
            stale.n.to_string(),
            stale.count.to_string(),
            number(stale.rate),
            stale.low.to_string(),
            stale.high.to_string(),
            unanswered.to_string(),
            number(super::statistics::round_latency(&[outcome]).map(|it| it.mean)),
            number(outcome.read.p50_ms),
            number(outcome.read.p99_ms),
            number(outcome.write.p50_ms),
            number(outcome.write.p99_ms),
        ];
        let settings = settings().map(|key| quoted(outcome.configuration.setting(key)));
        table += &(settings.chain(cells).collect::<Vec<_>>().join(",") + "\n");
    }
    table
}

/// Quotes a field as RFC 4180 requires. No field contains a quotation mark, so none is escaped.
fn quoted(cell: String) -> String {
    if cell.contains(',') { format!("\"{cell}\"") } else { cell }
}
