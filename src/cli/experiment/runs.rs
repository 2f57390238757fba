//! Locates the result files of past runs from a command-line argument, and reads their summaries.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use chinwag_observer::formats::from_json;
use chinwag_observer::summary::{RunSummary, SCHEMA_VERSION};

use super::source::{self, OpenInputError};
use crate::cli::failure::Diagnostic;
use crate::cli::output;

/// The default directory for the results of runs. As an argument, it means the latest run in that directory.
pub(crate) const DEFAULT_RUNS_DIRECTORY: &str = "chinwag-out";

/// A result file of a run that commands can read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RunFile {
    History,
    Summary,
}

impl RunFile {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::History => "history.jsonl",
            Self::Summary => "summary.json",
        }
    }
}

/// The run cannot be located. Nothing was read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LocateRunError {
    /// The directory contains no completed run.
    #[error("no experiment results found in {}", .0.display())]
    Missing(PathBuf),
    /// The directory cannot be listed.
    #[error("cannot read {}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
}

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

/// The summary file cannot be found, read or parsed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadSummaryError {
    #[error(transparent)]
    Run(#[from] LocateRunError),
    #[error(transparent)]
    Open(#[from] OpenInputError),
    #[error("cannot read {path}: {source}")]
    Read { path: String, source: io::Error },
    #[error("{path} is not the summary.json of an experiment: {source}")]
    Malformed { path: String, source: serde_json::Error },
    #[error("{path} has schema version {version}, but this chinwag reads only version {SCHEMA_VERSION}")]
    Version { path: String, version: u32 },
}

impl Diagnostic for ReadSummaryError {
    fn hint(&self) -> Option<String> {
        if let Self::Run(error) = self { error.hint() } else { None }
    }
}

/// Reads the summary of each treatment of the run at `location`. There is at least one.
pub(crate) fn read_summaries(location: &Path) -> Result<Vec<RunSummary>, ReadSummaryError> {
    let file = locate(location, RunFile::Summary)?;
    let path = file.display().to_string();
    let text = io::read_to_string(source::open(&file)?)
        .map_err(|source| ReadSummaryError::Read { path: path.clone(), source })?;
    let summaries =
        from_json(&text).map_err(|source| ReadSummaryError::Malformed { path: path.clone(), source })?;
    match summaries.iter().map(|summary| summary.schema_version).find(|&version| version != SCHEMA_VERSION) {
        Some(version) => Err(ReadSummaryError::Version { path, version }),
        None => Ok(summaries),
    }
}

/// Resolves the argument `location` to the path of `file`.
///
/// For a run's directory, returns the file in it. For a directory of runs, returns the file of the latest
/// run, and prints which run that is. For a run with several treatments, returns the history of the first
/// one, and prints the names of the others. Returns any other path unchanged.
pub(crate) fn locate(location: &Path, file: RunFile) -> Result<PathBuf, LocateRunError> {
    if !location.is_dir() && location != Path::new(DEFAULT_RUNS_DIRECTORY) {
        return Ok(location.to_owned());
    }
    let inside = location.join(file.name());
    if inside.is_file() {
        return Ok(inside);
    }
    if location.join(RunFile::Summary.name()).is_file() {
        return Ok(first_treatment(location).map_or(inside, |directory| directory.join(file.name())));
    }
    let latest = latest_run(location)?.ok_or_else(|| LocateRunError::Missing(location.to_owned()))?;
    output::print_stderr(&format!("using the latest run: {}", latest.display()));
    locate(&latest, file)
}

/// Returns the directory of a run's first treatment, if the run has several.
fn first_treatment(run: &Path) -> Option<PathBuf> {
    let summaries = read_summaries(run).ok().filter(|summaries| summaries.len() > 1)?;
    let names: Vec<&str> = summaries.iter().map(|summary| summary.treatment.as_str()).collect();
    output::print_stderr(&format!(
        "note: using only the history of {}; for {}, name its subdirectory, such as {}",
        names[0],
        names[1..].join(" or "),
        run.join(names[1]).display()
    ));
    Some(run.join(names[0]))
}

/// Returns the completed run in `directory` that started last. Runs are named after their start time.
fn latest_run(directory: &Path) -> Result<Option<PathBuf>, LocateRunError> {
    let read_error = |source| LocateRunError::Read { path: directory.to_owned(), source };
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(read_error(error)),
    };
    let mut latest = None;
    for entry in entries {
        let path = entry.map_err(read_error)?.path();
        let started = path.file_name().and_then(|name| parse_run_name(name.to_str()?));
        // A run is complete once its summary exists.
        if started.is_some() && path.join(RunFile::Summary.name()).is_file() {
            latest = latest.max(Some((started, path)));
        }
    }
    Ok(latest.map(|(_, path)| path))
}

/// Parses a run's name into its start time and its sequence number within that second: `2026-12-18T16-40-00Z`
/// is 1, and `…Z-2` is 2.
fn parse_run_name(name: &str) -> Option<(String, u32)> {
    let (time, number) = name.split_once('Z')?;
    let is_time =
        time.len() == "2026-12-18T16-40-00".len() && time.starts_with(|first: char| first.is_ascii_digit());
    let number = match number.strip_prefix('-') {
        None if number.is_empty() => 1,
        None => return None,
        Some(number) => number.parse().ok()?,
    };
    is_time.then(|| (time.to_owned(), number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_of_runs_resolves_to_latest_completed_run() {
        let runs = tempfile::tempdir().unwrap();
        let make = |run: &str, files: &[&str]| {
            fs::create_dir(runs.path().join(run)).unwrap();
            files.iter().for_each(|file| fs::write(runs.path().join(run).join(file), "").unwrap());
        };
        let found = |given: &Path| locate(given, RunFile::History);
        assert!(matches!(found(runs.path()), Err(LocateRunError::Missing(_))));

        let complete = ["history.jsonl", "summary.json"];
        make("2026-12-18T16-40-00Z", &complete);
        make("2026-12-18T16-40-00Z-9", &complete);
        make("2026-12-18T16-40-00Z-10", &complete);
        make("2026-12-18T16-39-59Z-11", &complete);
        // A run in progress, a sweep, and a run that was renamed.
        make("2026-12-18T16-41-00Z", &["history.jsonl"]);
        make("staleness", &["results.jsonl"]);
        make("zebra", &complete);
        let latest = runs.path().join("2026-12-18T16-40-00Z-10");
        assert_eq!(found(runs.path()).unwrap(), latest.join("history.jsonl"));
        assert_eq!(locate(runs.path(), RunFile::Summary).unwrap(), latest.join("summary.json"));

        let renamed = runs.path().join("zebra");
        assert_eq!(
            found(&renamed).unwrap(),
            renamed.join("history.jsonl"),
            "a run is named by its directory"
        );
        for path in [renamed.join("history.jsonl"), PathBuf::from("-"), PathBuf::from("absent")] {
            assert_eq!(found(&path).unwrap(), path);
        }
        assert!(matches!(found(&runs.path().join("staleness")), Err(LocateRunError::Missing(_))));
    }
}
