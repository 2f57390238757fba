//! `chinwag report`: prints the results of a finished experiment, as HTML or in a machine-readable format.

use std::io::{self, Read as _};
use std::path::PathBuf;

use chinwag_observer::report::report;
use chinwag_observer::summary::{RunSummary, SCHEMA_VERSION};

use super::exit_for_summary;
use super::format::ResultsFormat;
use super::runs::{DEFAULT_RUNS_DIRECTORY, LocateRunError, RunFile, locate};
use super::source;
use super::source::OpenInputError;
use super::threshold::ThresholdArgs;
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;

/// Print the results of a finished experiment
///
/// By default, prints the HTML report that the experiment saved as report.html. Exits with 1 if the
/// experiment violated an invariant or a --fail-if condition is true.
#[derive(Debug, clap::Args)]
pub(crate) struct ReportCommand {
    /// Run directory, its summary.json, or `-` for standard input; for a directory of runs, the latest run is
    /// used
    #[arg(value_name = "RUN", default_value = DEFAULT_RUNS_DIRECTORY)]
    run: PathBuf,

    /// Print the results in a machine-readable format instead of HTML
    #[arg(long, value_enum)]
    format: Option<ResultsFormat>,

    #[command(flatten)]
    thresholds: ThresholdArgs,
}

/// The summary file cannot be found, read or parsed. No report was printed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReportError {
    #[error(transparent)]
    Run(#[from] LocateRunError),
    #[error(transparent)]
    Open(#[from] OpenInputError),
    #[error("cannot read {path}: {source}")]
    Read { path: String, source: io::Error },
    #[error("{path} is not the summary.json of an experiment: {source}")]
    Malformed { path: String, source: serde_json::Error },
    #[error(
        "{path} was written by another chinwag: its schema has version {version}, and {SCHEMA_VERSION} is read here"
    )]
    Version { path: String, version: u32 },
}

impl Diagnostic for ReportError {
    fn hint(&self) -> Option<String> {
        if let Self::Run(error) = self { error.hint() } else { None }
    }
}

impl ReportCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        self.thresholds.validate()?;
        let summary = self.read()?;
        output::print(&self.format.map_or_else(|| report(&summary), |format| format.render(&summary)))?;
        self.thresholds.apply(&summary, exit_for_summary(&summary))
    }

    fn read(&self) -> Result<RunSummary, ReportError> {
        let file = locate(&self.run, RunFile::Summary)?;
        let path = file.display().to_string();
        let mut text = String::new();
        let read = source::open(&file)?.read_to_string(&mut text);
        read.map_err(|source| ReportError::Read { path: path.clone(), source })?;
        let summary: RunSummary = serde_json::from_str(&text)
            .map_err(|source| ReportError::Malformed { path: path.clone(), source })?;
        match summary.schema_version {
            SCHEMA_VERSION => Ok(summary),
            version => Err(ReportError::Version { path, version }),
        }
    }
}
