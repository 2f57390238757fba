//! `chinwag export`: a history as a Parquet file.

use std::io;
use std::path::{Path, PathBuf};

use chinwag_observer::history::{ParquetExportError, export};
use clap::Args;

use super::failure::{CliError, Diagnostic, Exit};
use super::runs::{DEFAULT_RUNS_DIRECTORY, LocateRunError, RunFile, locate};
use super::source::OpenInputError;
use super::{output, source};

/// Write a history as a Parquet file, for tools that read columns
///
/// One row per operation, with the names and meanings of docs/history.md; versions, contexts and replicas are lists. What was
/// run and the steps of the scenario are in the file's metadata.
#[derive(Debug, Args)]
pub(crate) struct ExportCommand {
    /// A run's directory, its history.jsonl, or - for standard input; of a directory of runs the latest
    #[arg(value_name = "RUN", default_value = DEFAULT_RUNS_DIRECTORY)]
    run: PathBuf,
    /// The file to write; one that is there is replaced once the new one is whole [default: history.parquet beside the history]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
}

/// A history that was not exported. A file that was there is as it was.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExportCommandError {
    /// There is no such run.
    #[error(transparent)]
    Run(#[from] LocateRunError),
    /// What comes from standard input stands beside nothing.
    #[error("standard input has no place for the file: name it, as in `chinwag export - history.parquet`")]
    FileMissing,
    /// It cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenInputError),
    /// It has a mistake, or the file could not be written.
    #[error("{path}: {source}")]
    Export {
        path: String,
        #[source]
        source: ParquetExportError,
    },
    /// The new file could not be begun or put in place.
    #[error("cannot write {path}: {source}")]
    Write {
        path: String,
        #[source]
        source: io::Error,
    },
}

impl Diagnostic for ExportCommandError {
    fn hint(&self) -> Option<String> {
        if let Self::Run(error) = self { error.hint() } else { None }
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
    let mut temporary = output::temp_file_beside(file).map_err(write_error)?;
    let count = export(source, temporary.as_file_mut())
        .map_err(|source| ExportCommandError::Export { path: path(history), source })?;
    temporary.persist(file).map_err(|error| write_error(error.error))?;
    Ok(count)
}
