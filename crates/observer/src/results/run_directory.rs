//! Writes the result files of a run.
//!
//! Each treatment has an experiment file, a history, a table of results, a summary and a report. With several treatments, these
//! files are in one subdirectory per treatment, and the run's own summary and report cover all treatments.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use chinwag_history::history::History;

use super::files::ResultFileError;
use super::runs::RunFile;
use crate::compare::{ComparedRun, Comparison};
use crate::experiment::HistoryStorage;
use crate::formats::{csv, json};
use crate::report::{comparison_report, report};
use crate::spec::ExperimentSpec;
use crate::summary::RunSummary;

const REPORT_FILE: &str = "report.html";
const TABLE_FILE: &str = "results.csv";

/// The directory for one run's results. Dropping it deletes the files of the treatments that did not finish.
#[derive(Debug)]
pub struct RunDirectory {
    path: PathBuf,
    treatment_count: usize,
    /// The directories of the treatments whose results are not written yet.
    unfinished: Vec<PathBuf>,
}

impl RunDirectory {
    /// Creates a directory in `parent` that is named after the time at which the run `started`.
    ///
    /// # Errors
    /// [`ResultFileError::Write`] if a file or directory cannot be written.
    pub fn create(
        parent: &Path,
        treatments: &[ExperimentSpec],
        started: SystemTime,
    ) -> Result<Self, ResultFileError> {
        let path = create_timestamped(parent, started).map_err(write_error(parent))?;
        let mut directory = Self { path, treatment_count: treatments.len(), unfinished: Vec::new() };
        for treatment in treatments {
            let path = directory.of_treatment(&treatment.treatment_name());
            fs::create_dir_all(&path).map_err(write_error(&path))?;
            let file = path.join(RunFile::Experiment.name());
            directory.unfinished.push(path);
            fs::write(&file, treatment.to_toml()).map_err(write_error(&file))?;
        }
        Ok(directory)
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the destination to which a treatment's history is streamed during the run.
    pub fn history(&self, treatment: &str) -> HistoryStorage {
        HistoryStorage::File(self.of_treatment(treatment).join(RunFile::History.name()))
    }

    /// Returns the destination of the history of a treatment's repetition with a later seed.
    pub fn repeated_history(&self, treatment: &str, seed: u64) -> HistoryStorage {
        HistoryStorage::File(self.of_treatment(treatment).join(format!("history-{seed}.jsonl")))
    }

    /// Keeps the histories of a treatment that failed.
    pub fn keep_histories(&mut self, treatment: &str) {
        let path = self.of_treatment(treatment);
        self.unfinished.retain(|unfinished| *unfinished != path);
    }

    /// Returns true if the files of some treatments are kept, while other treatments have not finished.
    pub fn has_partial_results(&self) -> bool {
        (1..self.treatment_count).contains(&self.unfinished.len())
    }

    /// Writes a history that was recorded in memory.
    ///
    /// # Errors
    /// [`ResultFileError::Write`] if a file or directory cannot be written.
    pub fn write_history(&self, treatment: &str, history: &History) -> Result<(), ResultFileError> {
        let path = self.of_treatment(treatment).join(RunFile::History.name());
        let write = || history.write(fs::File::create_new(&path)?)?.flush();
        write().map_err(write_error(&path))
    }

    /// Writes the summary and the report of one treatment, whose files are kept from now on.
    ///
    /// # Errors
    /// [`ResultFileError::Write`] if a file or directory cannot be written.
    pub fn write_treatment(&mut self, summary: &RunSummary) -> Result<(), ResultFileError> {
        let path = self.of_treatment(&summary.treatment);
        write_results(&path, std::slice::from_ref(summary))?;
        self.unfinished.retain(|unfinished| *unfinished != path);
        Ok(())
    }

    /// Writes the summary and the report that cover all treatments, and returns the report's path.
    ///
    /// # Errors
    /// [`ResultFileError::Write`] if a file or directory cannot be written.
    pub fn finish(&self, summaries: &[RunSummary]) -> Result<PathBuf, ResultFileError> {
        if self.treatment_count > 1 {
            write_results(&self.path, summaries)?;
        }
        Ok(self.path.join(REPORT_FILE))
    }

    fn of_treatment(&self, name: &str) -> PathBuf {
        if self.treatment_count > 1 { self.path.join(name) } else { self.path.clone() }
    }
}

impl Drop for RunDirectory {
    fn drop(&mut self) {
        for path in &self.unfinished {
            fs::remove_dir_all(path).ok();
        }
        // This fails if the directory has results.
        fs::remove_dir(&self.path).ok();
    }
}

/// Renders the report of a single treatment, or the comparison of several.
pub fn report_page(summaries: &[RunSummary]) -> String {
    if let [summary] = summaries {
        return report(summary);
    }
    let title = summaries.first().and_then(|summary| summary.scenario.as_deref()).unwrap_or("Experiment");
    let runs = summaries.iter().map(|summary| ComparedRun {
        label: summary.treatment.clone(),
        link: Some(format!("./{}/{REPORT_FILE}", summary.treatment)),
        summary: summary.clone(),
    });
    comparison_report(title, &Comparison::new(runs.collect(), &[]))
}

/// Writes the summary last, because readers take a directory with a summary as complete.
fn write_results(directory: &Path, summaries: &[RunSummary]) -> Result<(), ResultFileError> {
    for (name, text) in [
        (REPORT_FILE, report_page(summaries)),
        (TABLE_FILE, csv(summaries)),
        (RunFile::Summary.name(), json(summaries)),
    ] {
        let path = directory.join(name);
        fs::write(&path, text).map_err(write_error(&path))?;
    }
    Ok(())
}

/// Further runs that start within the same second get a numeric suffix.
fn create_timestamped(parent: &Path, started: SystemTime) -> io::Result<PathBuf> {
    fs::create_dir_all(parent)?;
    let name = humantime::format_rfc3339_seconds(started).to_string().replace(':', "-");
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

fn write_error(path: &Path) -> impl FnOnce(io::Error) -> ResultFileError {
    move |source| ResultFileError::Write { path: path.to_owned(), source }
}
