//! The results that runs leave behind: which file of which run a command is about. Refuses to read what is in them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::failure::Diagnostic;
use super::output;

/// Where runs leave their results unless told otherwise. As an argument it stands for the latest of them.
pub(crate) const DEFAULT_RUNS_DIRECTORY: &str = "chinwag-out";

/// What commands read of a run.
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

/// There is no such run. Nothing was read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LocateRunError {
    /// No run has ended there.
    #[error("{} has no results of a run", .0.display())]
    Missing(PathBuf),
    /// The directory cannot be looked through.
    #[error("cannot read {}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
}

impl Diagnostic for LocateRunError {
    fn hint(&self) -> Option<String> {
        match self {
            Self::Missing(_) => Some(format!(
                "`chinwag demo` and `chinwag observe` leave them in {DEFAULT_RUNS_DIRECTORY}; name a run by its directory"
            )),
            Self::Read { .. } => None,
        }
    }
}

/// The `file` that `location` stands for: of a run's directory the one in it, of a directory of runs that of the latest, which
/// is said; anything else is the file itself.
pub(crate) fn locate(location: &Path, file: RunFile) -> Result<PathBuf, LocateRunError> {
    if !location.is_dir() && location != Path::new(DEFAULT_RUNS_DIRECTORY) {
        return Ok(location.to_owned());
    }
    let inside = location.join(file.name());
    if inside.is_file() {
        return Ok(inside);
    }
    let latest = latest_run(location)?.ok_or_else(|| LocateRunError::Missing(location.to_owned()))?;
    output::print_stderr(&format!("the latest run: {}", latest.display()));
    Ok(latest.join(file.name()))
}

/// The run in `directory` that began last, of those that ended: runs are named by the time.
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
        // The summary is written when a run is over.
        if started.is_some() && path.join(RunFile::Summary.name()).is_file() {
            latest = latest.max(Some((started, path)));
        }
    }
    Ok(latest.map(|(_, path)| path))
}

/// When a run of this name began, and which of that second it is: `2026-12-18T16-40-00Z`, then `…Z-2`.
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
        // A run under way, a sweep, a run that somebody has put aside.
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
