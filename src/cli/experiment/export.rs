//! `chinwag experiment export`: converts a history to a Parquet file.

use std::fs::File;
use std::io::{self, BufRead};
use std::path::{Path, PathBuf};

use chinwag_observer::results::{DEFAULT_RUNS_DIRECTORY, LocateRunError, RunFile};
use clap::Args;

use super::runs::locate;
use super::source;
use super::source::OpenInputError;
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;

/// Convert a history to a Parquet file
///
/// The file has one row per operation, with the columns described in docs/reference/history.md. Versions, contexts and
/// replicas are list columns. The run's configuration and the scenario's steps are stored in the file's
/// metadata.
///
/// This command requires a build with the `parquet` feature.
#[derive(Debug, Args)]
#[command(after_long_help = "Examples:
  # Convert the history of the latest run
  chinwag experiment export chinwag-out history.parquet")]
pub(crate) struct ExportCommand {
    /// Run directory, its history.jsonl, or `-` for standard input; for a directory of runs, the latest run
    /// is used
    #[arg(value_name = "RUN", default_value = DEFAULT_RUNS_DIRECTORY)]
    run: PathBuf,
    /// Output file; an existing file is replaced atomically [default: history.parquet next to the history]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
}

/// The history was not exported. An existing output file is unchanged.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExportCommandError {
    /// The run does not exist.
    #[error(transparent)]
    Run(#[from] LocateRunError),
    /// The history comes from standard input, so there is no default output path.
    #[error("an output file is required when the history comes from standard input")]
    FileMissing,
    /// The history cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenInputError),
    /// The history is malformed, or writing the Parquet data failed.
    #[error("{path}: {source}")]
    Export {
        path: String,
        #[source]
        source: io::Error,
    },
    /// The output file could not be created or renamed into place.
    #[error("cannot write {path}: {source}")]
    Write {
        path: String,
        #[source]
        source: io::Error,
    },
}

impl Diagnostic for ExportCommandError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Export { source, .. } if source.kind() == io::ErrorKind::Unsupported => {
                "build chinwag with `--features parquet`"
            }
            Self::Run(error) => return error.hint(),
            Self::FileMissing => "run `chinwag experiment export - history.parquet`",
            Self::Open(_) | Self::Export { .. } | Self::Write { .. } => return None,
        };
        Some(hint.to_owned())
    }
}

impl ExportCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        let history = locate(&self.run, RunFile::History).map_err(ExportCommandError::from)?;
        let file = match self.file {
            Some(file) => file,
            None if history == Path::new("-") => return Err(ExportCommandError::FileMissing.into()),
            None => history.with_extension("parquet"),
        };
        let count = export_to(&history, &file)?;
        output::print(&format!("{count} operations written to {}\n", file.display()))?;
        Ok(Exit::Success)
    }
}

fn export_to(history: &Path, file: &Path) -> Result<u64, ExportCommandError> {
    let path = |path: &Path| path.display().to_string();
    let write_error = |source| ExportCommandError::Write { path: path(file), source };
    let source = source::open(history)?;
    let mut temporary = chinwag_observer::results::temp_file_beside(file).map_err(write_error)?;
    let count = export(source, temporary.as_file_mut())
        .map_err(|source| ExportCommandError::Export { path: path(history), source })?;
    temporary.persist(file).map_err(|error| write_error(error.error))?;
    Ok(count)
}

#[cfg(feature = "parquet")]
fn export(history: impl BufRead, file: &mut File) -> io::Result<u64> {
    chinwag_history::history::export(history, file).map_err(io::Error::other)
}

#[cfg(not(feature = "parquet"))]
fn export(_: impl BufRead, _: &mut File) -> io::Result<u64> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "this build cannot write Parquet files"))
}
