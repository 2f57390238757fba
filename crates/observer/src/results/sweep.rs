//! The result files of a sweep.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::files::{ResultFileError, write_atomically};
use crate::report::{SweepInfo, sweep_report};
use crate::sweep::{SweepResults, SweepSummary};

/// The results of a sweep or of one shard, and the inputs that the report quotes.
#[derive(Debug, Serialize, Deserialize)]
pub struct SweepReport {
    /// The sweep's name.
    pub name: String,
    /// The command that reproduces the whole sweep.
    pub command: String,
    /// The name and the version of the program that ran the sweep.
    pub program: String,
    /// The contents of the experiment file.
    pub file_text: String,
    /// The results of the configurations.
    pub results: SweepResults,
}

impl SweepReport {
    /// Adds the results of another shard of the same sweep.
    pub(super) fn merge(&mut self, shard: Self) {
        self.results.extend(shard.results.points);
    }

    /// Creates or replaces `results.jsonl`, `results.csv` and `report.html` in `directory`, and returns their
    /// paths.
    ///
    /// # Errors
    /// [`ResultFileError::Write`] if a file cannot be written. Each file is replaced completely or not at
    /// all.
    pub fn write(&self, directory: &Path) -> Result<Vec<PathBuf>, ResultFileError> {
        let info = SweepInfo {
            name: &self.name,
            command: &self.command,
            file: &self.file_text,
            program: &self.program,
        };
        let files = [
            (directory.join("results.jsonl"), self.results.to_json_lines()),
            (directory.join("results.csv"), self.results.to_csv()),
            (directory.join("report.html"), sweep_report(&SweepSummary::of(&self.results), info)),
        ];
        files.into_iter().map(|(path, text)| write_atomically(&path, &text).map(|()| path)).collect()
    }
}
