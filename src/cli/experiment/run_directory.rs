//! Writes the result files of a run.
//!
//! Each treatment has a history, a summary and a report. With several treatments, these files are in one
//! subdirectory per treatment, and the run's own summary and report cover all treatments.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use chinwag_history::history::History;
use chinwag_observer::compare::{ComparedRun, Comparison};
use chinwag_observer::experiment::HistoryStorage;
use chinwag_observer::formats::json;
use chinwag_observer::report::{comparison_report, report};
use chinwag_observer::spec::ExperimentSpec;
use chinwag_observer::summary::RunSummary;

use super::ExperimentCommandError;
use super::runs::RunFile;
use crate::cli::output;

const REPORT_FILE: &str = "report.html";

/// The directory for one run's results. Dropping it deletes the files of the treatments that did not finish.
#[derive(Debug)]
pub(crate) struct RunDirectory {
    path: PathBuf,
    has_subdirectories: bool,
    /// The directories of the treatments whose results are not written yet.
    unfinished: Vec<PathBuf>,
}

impl RunDirectory {
    /// Creates a directory in `parent` that is named after the current time.
    pub(crate) fn create(
        parent: &Path,
        treatments: &[ExperimentSpec],
    ) -> Result<Self, ExperimentCommandError> {
        let path = create_timestamped(parent).map_err(write_error(parent))?;
        let mut directory = Self { path, has_subdirectories: treatments.len() > 1, unfinished: Vec::new() };
        for treatment in treatments {
            let path = directory.of_treatment(&treatment.treatment_name());
            fs::create_dir_all(&path).map_err(write_error(&path))?;
            directory.unfinished.push(path);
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

    /// Keeps the history of a treatment that failed, if the treatment got far enough to have one.
    pub(crate) fn keep_history(&mut self, treatment: &str) {
        let path = self.of_treatment(treatment);
        let history = path.join(RunFile::History.name());
        if history.exists() {
            self.unfinished.retain(|unfinished| *unfinished != path);
            output::print_stderr(&format!("The history up to the failure is in {}.", history.display()));
        }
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

    /// Writes the summary and the report of one treatment, whose files are kept from now on.
    pub(crate) fn write_treatment(&mut self, summary: &RunSummary) -> Result<(), ExperimentCommandError> {
        let path = self.of_treatment(&summary.treatment);
        write_results(&path, std::slice::from_ref(summary))?;
        self.unfinished.retain(|unfinished| *unfinished != path);
        Ok(())
    }

    /// Writes the summary and the report that cover all treatments, and returns the report's path.
    pub(crate) fn finish(&self, summaries: &[RunSummary]) -> Result<PathBuf, ExperimentCommandError> {
        if self.has_subdirectories {
            write_results(&self.path, summaries)?;
        }
        Ok(self.path.join(REPORT_FILE))
    }

    fn of_treatment(&self, name: &str) -> PathBuf {
        if self.has_subdirectories { self.path.join(name) } else { self.path.clone() }
    }
}

impl Drop for RunDirectory {
    fn drop(&mut self) {
        for path in &self.unfinished {
            fs::remove_dir_all(path).ok();
        }
        let has_results = fs::remove_dir(&self.path).is_err() && self.path.exists();
        if has_results && !self.unfinished.is_empty() {
            output::print_stderr(&format!("The results so far are in {}.", self.path.display()));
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
