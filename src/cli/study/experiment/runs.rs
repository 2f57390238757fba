//! Resolves a command-line argument that names a past run, and tells the user which run was chosen.

use std::path::{Path, PathBuf};

use chinwag_observer::results::{
    self, DEFAULT_RUNS_DIRECTORY, LocateRunError, LocatedFile, ReadSummaryError, ResultFileError, RunFile,
    parse_summaries,
};
use chinwag_observer::summary::RunSummary;
use chinwag_text::input;

use super::source::{self, OpenInputError};
use crate::cli::failure::{CliError, Diagnostic};
use crate::cli::output;

impl Diagnostic for LocateRunError {
    fn hint(&self) -> Option<String> {
        match self {
            Self::Missing(_) => Some(format!(
                "`chinwag demo` and `chinwag experiment run` save results in {DEFAULT_RUNS_DIRECTORY}; \
                 pass the directory of one run, not that of a sweep"
            )),
            Self::Read { .. } => None,
        }
    }
}

impl Diagnostic for ResultFileError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Corrupt(_) => "if this is a shard file, copy it again or run its shard again",
            Self::Format { .. } | Self::Version { .. } => "use the version of chinwag that wrote the file",
            Self::Write { .. } => "choose a writable directory with --out",
            Self::Read { .. } | Self::Executable(_) => return None,
        };
        Some(hint.to_owned())
    }
}

/// The remedy for a summary or a history of another format version.
pub(crate) const OTHER_VERSION_HINT: &str =
    "use the version that wrote the file, or run the experiment again";

impl Diagnostic for ReadSummaryError {
    fn hint(&self) -> Option<String> {
        matches!(self, Self::Version { .. }).then(|| OTHER_VERSION_HINT.to_owned())
    }
}

impl Diagnostic for OpenInputError {}

/// Reads the summary of each treatment of the run at `location`, or from standard input for `-`.
pub(crate) fn read_summaries(location: &Path) -> Result<Vec<RunSummary>, CliError> {
    let file = locate(location, RunFile::Summary)?;
    Ok(parse_summaries(&file, source::open(&file, input::RESULTS)?)?)
}

/// Calls [`results::locate`], and prints which run and which treatment it chose.
pub(crate) fn locate(location: &Path, file: RunFile) -> Result<PathBuf, LocateRunError> {
    let LocatedFile { path, latest_run, treatments } = results::locate(location, file)?;
    if let Some(latest) = &latest_run {
        output::print_stderr(&format!("using the latest run: {}", latest.display()));
    }
    if let [first, second, ..] = &treatments[..] {
        output::print_stderr(&format!(
            "note: using only the history of {first}; for {}, name its subdirectory, such as {}",
            treatments[1..].join(" or "),
            latest_run.as_deref().unwrap_or(location).join(second).display()
        ));
    }
    Ok(path)
}
