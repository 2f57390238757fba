//! `chinwag experiment report`: prints the results of a finished experiment, or writes its HTML report.

use std::path::PathBuf;

use chinwag_observer::overview::overview;
use chinwag_observer::results::{DEFAULT_RUNS_DIRECTORY, report_page};

use super::exit_for_summaries;
use super::format::ResultsFormat;
use super::measures::MeasuresArgs;
use super::runs::read_summaries;
use super::threshold::ThresholdArgs;
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;

/// Print the results of a finished experiment
///
/// By default, prints the table of `chinwag experiment run`. Exits with 5 if the
/// experiment violated an invariant or a --fail-if condition is true.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Print the results of the latest run as CSV
  chinwag experiment report --format csv

  # Render the report of the latest run again
  chinwag experiment report --html report.html")]
pub(crate) struct ReportCommand {
    /// Run directory, its summary.json, or `-` for standard input; for a directory of runs, the latest run is
    /// used
    #[arg(value_name = "RUN", default_value = DEFAULT_RUNS_DIRECTORY)]
    run: PathBuf,

    /// Print the results in a machine-readable format instead of a table
    #[arg(long, value_enum)]
    format: Option<ResultsFormat>,

    /// Print the results as JSON, like --format json
    #[arg(long, conflicts_with = "format")]
    json: bool,

    /// Also write the HTML report to this file
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,

    #[command(flatten)]
    measures: MeasuresArgs,

    #[command(flatten)]
    thresholds: ThresholdArgs,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot write the report to {}: {source}", path.display())]
struct WriteReportError {
    path: PathBuf,
    source: std::io::Error,
}

impl Diagnostic for WriteReportError {
    fn hint(&self) -> Option<String> {
        Some("give --html a file in an existing, writable directory".to_owned())
    }
}

impl ReportCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        self.thresholds.validate()?;
        let summaries = read_summaries(&self.run)?;
        if let Some(path) = self.html {
            std::fs::write(&path, report_page(&summaries))
                .map_err(|source| WriteReportError { path, source })?;
        }
        match self.json.then_some(ResultsFormat::Json).or(self.format) {
            Some(format) => format.print(&summaries)?,
            None => output::print(&(overview(&summaries) + &self.measures.tables_of_runs(&summaries)))?,
        }
        self.thresholds.apply(&summaries, exit_for_summaries(&summaries))
    }
}
