//! `chinwag experiment report`: prints the results of a finished experiment, as HTML or in a machine-readable format.

use std::path::PathBuf;

use chinwag_observer::results::{DEFAULT_RUNS_DIRECTORY, report_page};

use super::exit_for_summaries;
use super::format::ResultsFormat;
use super::runs::read_summaries;
use super::threshold::ThresholdArgs;
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;

/// Print the results of a finished experiment
///
/// By default, prints the HTML report that the experiment saved as report.html. Exits with 5 if the
/// experiment violated an invariant or a --fail-if condition is true.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Print the results of the latest run as CSV
  chinwag experiment report --format csv")]
pub(crate) struct ReportCommand {
    /// Run directory, its summary.json, or `-` for standard input; for a directory of runs, the latest run is
    /// used
    #[arg(value_name = "RUN", default_value = DEFAULT_RUNS_DIRECTORY)]
    run: PathBuf,

    /// Print the results in a machine-readable format instead of HTML
    #[arg(long, value_enum)]
    format: Option<ResultsFormat>,

    /// Print the results as JSON, like --format json
    #[arg(long, conflicts_with = "format")]
    json: bool,

    #[command(flatten)]
    thresholds: ThresholdArgs,
}

impl ReportCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        self.thresholds.validate()?;
        let summaries = read_summaries(&self.run)?;
        output::print(&match self.json.then_some(ResultsFormat::Json).or(self.format) {
            Some(format) => format.render(&summaries)?,
            None => report_page(&summaries),
        })?;
        self.thresholds.apply(&summaries, exit_for_summaries(&summaries))
    }
}
