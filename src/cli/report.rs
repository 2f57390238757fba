//! `chinwag report`: the results of an experiment that is over, as a page or in any other form.

use std::io::{self, Read as _};
use std::path::PathBuf;

use chinwag_observer::report::report;
use chinwag_observer::summary::{RunSummary, SCHEMA_VERSION};

use super::experiment::verdict;
use super::failure::{Exit, Explained, Failure};
use super::format::Format;
use super::runs::{RUNS, RunError, RunFile, locate};
use super::source::OpenError;
use super::threshold::Thresholds;
use super::{output, source};

/// Print the results of an experiment that is over
///
/// As the page that the experiment left in report.html, unless told otherwise. Exits with 1 where the experiment did, or if
/// a condition of --fail-if holds.
#[derive(Debug, clap::Args)]
pub(crate) struct ReportCommand {
    /// A run's directory, its summary.json, or - for standard input; of a directory of runs the latest
    #[arg(value_name = "RUN", default_value = RUNS)]
    run: PathBuf,

    /// Print them for another program, in place of the page
    #[arg(long, value_enum)]
    format: Option<Format>,

    #[command(flatten)]
    thresholds: Thresholds,
}

/// A file whose results cannot be shown. Nothing was printed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReportError {
    #[error(transparent)]
    Run(#[from] RunError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("cannot read {path}: {source}")]
    Read { path: String, source: io::Error },
    #[error("{path} is not the summary.json of an experiment: {source}")]
    Form { path: String, source: serde_json::Error },
    #[error(
        "{path} was written by another chinwag: its schema has version {version}, and {SCHEMA_VERSION} is read here"
    )]
    Version { path: String, version: u32 },
}

impl Explained for ReportError {
    fn hint(&self) -> Option<String> {
        if let Self::Run(error) = self { error.hint() } else { None }
    }
}

impl ReportCommand {
    pub(crate) fn run(self) -> Result<Exit, Failure> {
        self.thresholds.check()?;
        let summary = self.read()?;
        output::print(&self.format.map_or_else(|| report(&summary), |format| format.render(&summary)))?;
        self.thresholds.judge(&summary, verdict(&summary))
    }

    fn read(&self) -> Result<RunSummary, ReportError> {
        let file = locate(&self.run, RunFile::Summary)?;
        let path = file.display().to_string();
        let mut text = String::new();
        let read = source::open(&file)?.read_to_string(&mut text);
        read.map_err(|source| ReportError::Read { path: path.clone(), source })?;
        let summary: RunSummary =
            serde_json::from_str(&text).map_err(|source| ReportError::Form { path: path.clone(), source })?;
        match summary.schema_version {
            SCHEMA_VERSION => Ok(summary),
            version => Err(ReportError::Version { path, version }),
        }
    }
}
