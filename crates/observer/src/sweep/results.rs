//! Results as text: a line of JSON for each configuration as it ends, and a table of all in CSV. It opens no files.

use super::{KEYS, PointResult, Sweep};
use crate::metrics::Rate;

/// Results that a sweep cannot go on from. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum SweepResultsError {
    /// A line is no result.
    #[error("line {line} is no result of a sweep: {source}")]
    Malformed {
        /// The line, counted from 1.
        line: usize,
        /// What is wrong with it.
        source: serde_json::Error,
    },
    /// A line is the result of a configuration that the sweep does not have.
    #[error("line {line} is of a configuration that this sweep does not have, or has with other seeds")]
    NotInSweep {
        /// The line, counted from 1.
        line: usize,
    },
}

impl PointResult {
    /// The result as a line of JSON, ended.
    #[must_use]
    pub fn to_line(&self) -> String {
        let line = serde_json::to_string(self).expect("numbers and names have a form in JSON");
        line + "\n"
    }

    /// Stale reads among all that were answered, with the interval that runs of single seeds allow.
    #[must_use]
    pub fn stale(&self) -> Rate {
        super::statistics::stale_rate(&[self])
    }
}

/// Reads what an earlier run of the sweep has left. All lines must be ended.
///
/// # Errors
/// The first line that is no result of this sweep.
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

/// A table with a line for each result, under the names of its columns.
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

/// A cell as RFC 4180 wants it; none of ours has a quotation mark.
fn quoted(cell: String) -> String {
    if cell.contains(',') { format!("\"{cell}\"") } else { cell }
}
