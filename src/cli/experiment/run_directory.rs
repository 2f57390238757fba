//! Writes the result files of a run.
//!
//! Each treatment has a history, a summary and a report. With several treatments, these files are in one
//! subdirectory per treatment, and the run's own summary and report cover all treatments.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use chinwag_observer::compare::{ComparedRun, Comparison};
use chinwag_observer::formats::json;
use chinwag_observer::history::History;
use chinwag_observer::lab::HistoryStorage;
use chinwag_observer::report::{comparison_report, report};
use chinwag_observer::spec::ExperimentSpec;
use chinwag_observer::summary::RunSummary;

use super::ExperimentCommandError;
use super::runs::RunFile;

const REPORT_FILE: &str = "report.html";

/// The directory for one run's results. Dropping it before the results are complete deletes the directory.
#[derive(Debug)]
pub(crate) struct RunDirectory {
    path: PathBuf,
    has_subdirectories: bool,
    is_complete: bool,
}

impl RunDirectory {
    /// Creates a directory in `parent` that is named after the current time.
    pub(crate) fn create(
        parent: &Path,
        treatments: &[ExperimentSpec],
    ) -> Result<Self, ExperimentCommandError> {
        let path = create_timestamped(parent).map_err(write_error(parent))?;
        let directory = Self { path, has_subdirectories: treatments.len() > 1, is_complete: false };
        for treatment in treatments {
            let path = directory.of_treatment(&treatment.treatment_name());
            fs::create_dir_all(&path).map_err(write_error(&path))?;
        }
        Ok(directory)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the destination to which a treatment's history is streamed during the run.
    pub(crate) fn history(&self, treatment: &str) -> HistoryStorage {
        HistoryStorage::File(self.of_treatment(treatment).join(RunFile::History.name()))
    }

    /// Writes a history that was recorded in memory.
    pub(crate) fn write_history(
        &self,
        treatment: &str,
        history: &History,
    ) -> Result<(), ExperimentCommandError> {
        let path = self.of_treatment(treatment).join(RunFile::History.name());
        let write = || history.write(fs::File::create_new(&path)?)?.flush();
        write().map_err(write_error(&path))
    }

    /// Writes the summaries and the reports, marks the results complete, and returns the main report's path.
    pub(crate) fn write(&mut self, summaries: &[RunSummary]) -> Result<PathBuf, ExperimentCommandError> {
        if self.has_subdirectories {
            for summary in summaries {
                write_results(&self.of_treatment(&summary.treatment), std::slice::from_ref(summary))?;
            }
        }
        write_results(&self.path, summaries)?;
        self.is_complete = true;
        Ok(self.path.join(REPORT_FILE))
    }

    fn of_treatment(&self, name: &str) -> PathBuf {
        if self.has_subdirectories { self.path.join(name) } else { self.path.clone() }
    }
}

impl Drop for RunDirectory {
    fn drop(&mut self) {
        if !self.is_complete {
            fs::remove_dir_all(&self.path).ok();
        }
    }
}

/// Renders the report of a single treatment, or the comparison of several.
pub(crate) fn report_page(summaries: &[RunSummary]) -> String {
    if let [summary] = summaries {
        return report(summary);
    }
    let title = summaries.first().and_then(|summary| summary.scenario.as_deref()).unwrap_or("Experiment");
    let runs = summaries.iter().map(|summary| ComparedRun {
        label: summary.treatment.clone(),
        link: Some(format!("./{}/{REPORT_FILE}", summary.treatment)),
        summary: summary.clone(),
    });
    comparison_report(title, &Comparison::new(runs.collect()))
}

/// Writes the summary last, because readers take a directory with a summary as complete.
fn write_results(directory: &Path, summaries: &[RunSummary]) -> Result<(), ExperimentCommandError> {
    for (name, text) in [(REPORT_FILE, report_page(summaries)), (RunFile::Summary.name(), json(summaries))] {
        let path = directory.join(name);
        fs::write(&path, text).map_err(write_error(&path))?;
    }
    Ok(())
}

/// Further runs that start within the same second get a numeric suffix.
fn create_timestamped(parent: &Path) -> io::Result<PathBuf> {
    fs::create_dir_all(parent)?;
    let name = humantime::format_rfc3339_seconds(SystemTime::now()).to_string().replace(':', "-");
    let mut path = parent.join(&name);
    let mut number = 1;
    loop {
        match fs::create_dir(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
            created => return created.map(|()| path),
        }
        path = parent.join(format!("{name}-{number}"));
    }
}

fn write_error(path: &Path) -> impl FnOnce(io::Error) -> ExperimentCommandError {
    move |source| ExperimentCommandError::Write { path: path.to_owned(), source }
}
