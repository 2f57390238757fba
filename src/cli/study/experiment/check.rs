//! `chinwag experiment check`: checks a history, from chinwag or another tool, for anomalies and staleness.

use std::io::{self, BufRead as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use chinwag_history::check::{
    ANOMALIES_LISTED_MAX, CheckMetric, CheckReport, CheckSettings, CheckVerdict, ReadTable, check,
    check_imported, render,
};
use chinwag_history::compact::CompactHistory;
use chinwag_history::history::{DataModel, History, HistoryReadError};
use chinwag_history::import::{self, FileInterpretation, ImportError};
use chinwag_observer::results::{DEFAULT_RUNS_DIRECTORY, LocateRunError, RunFile, temp_file_beside};
use chinwag_text::input;
use clap::{Args, ValueEnum};

use super::runs::{OTHER_VERSION_HINT, locate};
use super::source;
use super::source::OpenInputError;
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;

/// Check a history for consistency anomalies and measure its staleness
///
/// Prints all metrics, and lists each anomaly with the operations that demonstrate it.
///
/// HISTORY may come from a chinwag run or from another tool: Jepsen (history.edn, history.txt or jepsen.log),
/// Knossos, elle-cli (EDN or JSON), Maelstrom, Porcupine, or etcd's robustness tests (operations.json).
/// HISTORY may also be a CSV file with the header start,end,client,operation,key,value. The format is
/// detected from the file's contents. Histories of transactions are rejected; check them with Elle.
///
/// Exits with 0 if all checks completed without finding an anomaly, 5 if an anomaly was found, and 2 if the
/// file is unreadable or malformed. Exits with 4 if no anomaly was found but a check was inconclusive; the
/// first line of output names that check.
#[derive(Debug, Args)]
#[command(after_long_help = "Examples:
  # Check the latest run
  chinwag experiment check

  # Check a Jepsen history whose registers start at 0
  chinwag experiment check history.edn --initial 0")]
pub(crate) struct CheckCommand {
    /// History file, run directory, or `-` for standard input; for a directory of runs, the latest run is
    /// used
    #[arg(value_name = "HISTORY", default_value = DEFAULT_RUNS_DIRECTORY)]
    history: PathBuf,
    /// Data model [default: the model recorded in the history, or register for histories from other tools]
    ///
    /// With `siblings`, a put replaces only the versions in its causal context. With `register`, a put
    /// replaces any previous value.
    #[arg(long, value_enum)]
    model: Option<ModelName>,
    /// Initial value of every register, in EDN, e.g. 0 or '"text"'; only for histories from other tools
    /// [default: nil]
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    initial: Option<String>,
    /// Compute only these metrics, named as in the report
    #[arg(long, value_name = "METRIC", value_delimiter = ',')]
    metrics: Vec<CheckMetric>,
    /// Report stale reads of counters and sets as anomalies, as for a store with strict quorums
    #[arg(long, conflicts_with = "metrics")]
    strict: bool,
    /// Maximum clock skew between clients, e.g. 5ms; each operation's time interval is extended by this
    /// amount at both ends
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, default_value = "0s")]
    clock_bound: Duration,
    /// Maximum number of linearizability search steps per key; if it is exceeded, the result is "unknown"
    #[arg(long, value_name = "STEPS", default_value_t = 10_000_000, hide_short_help = true)]
    budget: u64,
    /// Write one row per read to this CSV file, with its ID, time, consistency level, key, staleness
    /// verdict, missed writes and age
    #[arg(long, value_name = "FILE")]
    reads_out: Option<PathBuf>,
    /// Print the report as JSON, including all anomalies
    #[arg(long)]
    json: bool,
}

/// The values of `--model`.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum ModelName {
    Siblings,
    Register,
}

/// A history cannot be checked. No report was printed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckError {
    /// The run does not exist.
    #[error(transparent)]
    Run(#[from] LocateRunError),
    /// The file cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenInputError),
    /// The file cannot be read.
    #[error("cannot read {path}: {source}")]
    Read {
        path: String,
        #[source]
        source: io::Error,
    },
    /// The file is a malformed chinwag history.
    #[error("{path}: {source}")]
    History {
        path: String,
        #[source]
        source: HistoryReadError,
    },
    /// The file is a malformed history of another tool.
    #[error("{path}: {source}")]
    Import {
        path: String,
        #[source]
        source: ImportError,
    },
    /// The table of reads cannot be written. An existing file is left unchanged.
    #[error("cannot write {path}: {source}")]
    Reads {
        path: String,
        #[source]
        source: io::Error,
    },
    /// `--initial` was given for a chinwag history.
    #[error("{0}: --initial does not apply to chinwag histories, whose keys start without a value")]
    Initial(String),
}

impl Diagnostic for CheckError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Run(error) => return error.hint(),
            Self::Import { source, .. } => return source.hint(),
            Self::History { source: HistoryReadError::Version { .. }, .. } => OTHER_VERSION_HINT,
            Self::Initial(_) => "remove --initial",
            _ => return None,
        };
        Some(hint.to_owned())
    }
}

/// Reads a complete chinwag history from a file or from a run's directory.
pub(crate) fn read_history(location: &Path) -> Result<History, CheckError> {
    let path = &locate(location, RunFile::History)?;
    let malformed = |source| CheckError::History { path: path.display().to_string(), source };
    History::read(source::open(path, input::HISTORY)?).map_err(malformed)
}

impl CheckCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        let report = self.check_history()?;
        if self.json {
            output::print_json(
                &serde_json::to_value(&report).expect("every map of a report has string keys"),
            )?;
        } else {
            output::print(&render(&report))?;
        }
        if let Some(hint) = report.interpretation.as_ref().and_then(FileInterpretation::hint) {
            output::print_stderr(&format!("hint: {hint}"));
        }
        Ok(match report.verdict {
            CheckVerdict::NotChecked | CheckVerdict::NoAnomaly => Exit::Success,
            CheckVerdict::Anomalies => Exit::Violation,
            CheckVerdict::Undecided => Exit::Undecided,
        })
    }

    fn check_history(&self) -> Result<CheckReport, CheckError> {
        let path = locate(&self.history, RunFile::History)?;
        let name = path.display().to_string();
        let mut source = source::open(&path, input::HISTORY)?;
        let head = source.fill_buf().map_err(|source| CheckError::Read { path: name.clone(), source })?;
        let clock_bound_ns = u64::try_from(self.clock_bound.as_nanos()).unwrap_or(u64::MAX);
        if is_chinwag_history(head) {
            if self.initial.is_some() {
                return Err(CheckError::Initial(name));
            }
            let mut history =
                CompactHistory::read(source).map_err(|source| CheckError::History { path: name, source })?;
            history.widen(clock_bound_ns);
            let settings = self.settings(history.model());
            self.write_reads(&history, &settings)?;
            return Ok(check(&history, &settings));
        }
        let limited = source.get_mut().set_limit(input::IMPORTED_HISTORY);
        limited.map_err(|source| CheckError::Read { path: name.clone(), source })?;
        let imported = import::read_with_initial(source, self.initial.as_deref());
        let log =
            imported.map_err(|source| CheckError::Import { path: name, source })?.widened(clock_bound_ns);
        let history = log.compact_history();
        let settings = log.settings(&self.settings(log.model));
        self.write_reads(&history, &settings)?;
        Ok(check_imported(&log, &history, &settings))
    }

    /// Writes the table of reads if `--reads-out` was given. Writes to a temporary file and renames it when
    /// complete.
    fn write_reads(&self, history: &CompactHistory, settings: &CheckSettings) -> Result<(), CheckError> {
        let Some(path) = &self.reads_out else { return Ok(()) };
        let name = path.display().to_string();
        let reads = ReadTable::new(history, settings);
        let write = || {
            let mut file = temp_file_beside(path)?;
            reads.write_csv(file.as_file_mut())?;
            file.persist(path).map(drop).map_err(|error| error.error)
        };
        write().map_err(|source| CheckError::Reads { path: name, source })
    }

    fn settings(&self, default_model: DataModel) -> CheckSettings {
        let model = match self.model {
            None => default_model,
            Some(ModelName::Siblings) => DataModel::Siblings,
            Some(ModelName::Register) => DataModel::Register,
        };
        let only = (!self.metrics.is_empty()).then(|| self.metrics.iter().copied().collect());
        let listed_max = if self.json { usize::MAX } else { ANOMALIES_LISTED_MAX };
        CheckSettings {
            only,
            is_strict: self.strict,
            step_budget: self.budget,
            listed_max,
            ..CheckSettings::new(model)
        }
    }
}

/// Whether `head` is the start of a chinwag history, whose lines are JSON objects with one field that names
/// the record type.
fn is_chinwag_history(head: &[u8]) -> bool {
    const RECORDS: [&str; 6] = ["chinwag_history", "op", "event", "link", "repair", "measured_from"];
    let mut words = head.split(|byte| *byte == b'"');
    let is_object = words.next().is_some_and(|before| before.trim_ascii() == b"{");
    is_object && words.next().is_some_and(|name| RECORDS.iter().any(|record| record.as_bytes() == name))
}

#[cfg(test)]
mod tests {
    use super::is_chinwag_history;

    #[test]
    fn chinwag_history_is_recognized_by_first_record() {
        assert!(is_chinwag_history(b"{\"chinwag_history\":{}}"));
        assert!(is_chinwag_history(b"{ \"op\": {"), "one without its header is ours, and refused for that");
        for other in ["{\"index\":0}", "[{\"op\":0}]", "{:op 1}", "0\t:invoke", ""] {
            assert!(!is_chinwag_history(other.as_bytes()), "{other}");
        }
    }
}
