//! Locates the result files of past runs, and reads their summaries.

use std::path::{Path, PathBuf};
use std::{fs, io};

use chinwag_text::input;
use serde::Deserialize;

use crate::formats::from_json;
use crate::summary::{OLDEST_SCHEMA_VERSION, RunSummary, SCHEMA_VERSION};

/// The default directory for the results of runs. As an argument, it means the latest run in that directory.
pub const DEFAULT_RUNS_DIRECTORY: &str = "chinwag-out";

/// A result file of a run that can be read back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunFile {
    /// Every operation of one treatment.
    History,
    /// The statistics of one treatment, or of all treatments.
    Summary,
    /// All settings of one treatment, as an experiment file.
    Experiment,
}

impl RunFile {
    /// Returns the file's name in a run's directory.
    pub fn name(self) -> &'static str {
        match self {
            Self::History => "history.jsonl",
            Self::Summary => "summary.json",
            Self::Experiment => "experiment.toml",
        }
    }
}

/// The run cannot be located. Nothing was read.
#[derive(Debug, thiserror::Error)]
pub enum LocateRunError {
    /// The directory contains no completed run.
    #[error("no experiment results found in {}", .0.display())]
    Missing(PathBuf),
    /// The directory cannot be listed.
    #[error("cannot read {}: {source}", path.display())]
    Read {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

/// The summary file cannot be read or parsed.
#[derive(Debug, thiserror::Error)]
pub enum ReadSummaryError {
    /// The file cannot be read.
    #[error("cannot read {path}: {source}")]
    Read {
        /// The file.
        path: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The file is not a summary.
    #[error("{path} is not the summary.json of an experiment: {source}")]
    Malformed {
        /// The file.
        path: String,
        /// The underlying error.
        source: serde_json::Error,
    },
    /// Another version of chinwag wrote the file.
    #[error(
        "{path} has schema version {version}, but this chinwag reads only the versions {OLDEST_SCHEMA_VERSION} to {SCHEMA_VERSION}"
    )]
    Version {
        /// The file.
        path: String,
        /// The schema version of the file.
        version: u32,
    },
}

/// A result file, and the choices that [`locate`] made to find it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocatedFile {
    /// The file, which may not exist.
    pub path: PathBuf,
    /// The directory of the latest run, if the location was a directory of runs.
    pub latest_run: Option<PathBuf>,
    /// The names of the run's treatments, if there are several and the file covers only the first. Otherwise
    /// empty.
    pub treatments: Vec<String>,
}

/// Reads the summary of each treatment from a run's `summary.json`. There is at least one summary.
///
/// # Errors
/// [`ReadSummaryError`] if the file cannot be read, is malformed or has another schema version.
pub fn read_summaries(file: &Path) -> Result<Vec<RunSummary>, ReadSummaryError> {
    let read_error = |source| ReadSummaryError::Read { path: file.display().to_string(), source };
    parse_summaries(file, input::RESULTS.open(file).map_err(read_error)?)
}

/// Like [`read_summaries`], but reads from `source`, whose size the caller limits. `file` names the source in
/// errors.
///
/// # Errors
/// See [`read_summaries`].
pub fn parse_summaries(file: &Path, source: impl io::Read) -> Result<Vec<RunSummary>, ReadSummaryError> {
    #[derive(Deserialize)]
    struct Header {
        schema_version: u32,
    }

    let path = file.display().to_string();
    let to_error = |source: serde_json::Error| {
        if source.is_io() {
            ReadSummaryError::Read { path: path.clone(), source: source.into() }
        } else {
            ReadSummaryError::Malformed { path: path.clone(), source }
        }
    };
    // The version comes first, because other versions have other fields. The version is parsed while the file is read, so
    // a file of another kind is rejected at its first error.
    let mut recorder = RecordingReader { source, bytes: Vec::new() };
    let Header { schema_version: version } =
        serde_json::from_reader(io::BufReader::new(&mut recorder)).map_err(to_error)?;
    if !(OLDEST_SCHEMA_VERSION..=SCHEMA_VERSION).contains(&version) {
        return Err(ReadSummaryError::Version { path, version });
    }
    from_json(&String::from_utf8_lossy(&recorder.bytes)).map_err(to_error)
}

/// A reader that keeps a copy of the bytes that pass through it.
struct RecordingReader<R> {
    source: R,
    bytes: Vec<u8>,
}

impl<R: io::Read> io::Read for RecordingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.source.read(buffer)?;
        self.bytes.try_reserve(length)?;
        self.bytes.extend_from_slice(&buffer[..length]);
        Ok(length)
    }
}

/// Finds `file` at `location`.
///
/// For a run's directory, returns the file in it. For a directory of runs, returns the file of the latest
/// run. For a run with several treatments, returns the history or the experiment file of the first one.
/// Returns any other path unchanged.
///
/// # Errors
/// [`LocateRunError`] if a directory of runs cannot be listed or has no completed run.
pub fn locate(location: &Path, file: RunFile) -> Result<LocatedFile, LocateRunError> {
    let found = |path| LocatedFile { path, latest_run: None, treatments: Vec::new() };
    if !location.is_dir() && location != Path::new(DEFAULT_RUNS_DIRECTORY) {
        return Ok(found(location.to_owned()));
    }
    let inside = location.join(file.name());
    if inside.is_file() {
        return Ok(found(inside));
    }
    let summary = location.join(RunFile::Summary.name());
    if summary.is_file() {
        let treatments = treatment_names(&summary).unwrap_or_default();
        let [first, _, ..] = &treatments[..] else { return Ok(found(inside)) };
        let path = location.join(first).join(file.name());
        return Ok(LocatedFile { treatments, ..found(path) });
    }
    let latest = latest_run(location)?.ok_or_else(|| LocateRunError::Missing(location.to_owned()))?;
    let located = locate(&latest, file)?;
    Ok(LocatedFile { latest_run: Some(latest), ..located })
}

/// Returns the treatments that a summary of any schema version lists, because the histories of an older run
/// remain readable.
fn treatment_names(summary: &Path) -> Option<Vec<String>> {
    let file = io::BufReader::new(input::RESULTS.open(summary).ok()?);
    let summary: serde_json::Value = serde_json::from_reader(file).ok()?;
    summary["treatments"].as_array()?.iter().map(|run| Some(run["treatment"].as_str()?.to_owned())).collect()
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
    use std::assert_matches;

    use super::*;

    #[test]
    fn directory_of_runs_resolves_to_latest_completed_run() {
        let runs = tempfile::tempdir().unwrap();
        let make = |run: &str, files: &[&str]| {
            fs::create_dir(runs.path().join(run)).unwrap();
            files.iter().for_each(|file| fs::write(runs.path().join(run).join(file), "").unwrap());
        };
        let found = |given: &Path| locate(given, RunFile::History).map(|located| located.path);
        assert_matches!(found(runs.path()), Err(LocateRunError::Missing(_)));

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
        assert_eq!(locate(runs.path(), RunFile::Summary).unwrap().path, latest.join("summary.json"));

        let renamed = runs.path().join("zebra");
        assert_eq!(
            found(&renamed).unwrap(),
            renamed.join("history.jsonl"),
            "a run is named by its directory"
        );
        for path in [renamed.join("history.jsonl"), PathBuf::from("-"), PathBuf::from("absent")] {
            assert_eq!(found(&path).unwrap(), path);
        }
        assert_matches!(found(&runs.path().join("staleness")), Err(LocateRunError::Missing(_)));
    }

    #[test]
    fn older_summary_is_rejected_by_its_version() {
        let text = r#"{ "schema_version": 1, "errors": 0 }"#;
        let error = parse_summaries(Path::new("old"), text.as_bytes()).unwrap_err();
        assert_eq!(
            error.to_string(),
            "old has schema version 1, but this chinwag reads only the versions 2 to 4"
        );
    }
}
