//! `chinwag experiment compare`: prints the differences between finished experiments.

use std::path::{Path, PathBuf};
use std::{fs, io};

use chinwag_observer::compare::{ComparedRun, Comparison};
use chinwag_observer::measures::Measure;
use chinwag_observer::report::comparison_report;
use chinwag_observer::summary::RunSummary;

use super::measures::MeasuresArgs;
use super::runs::read_summaries;
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;
use crate::cli::study::report_path::report_path;

/// Compare finished experiments
///
/// The first run is the baseline. The command shows how the stale reads, failed requests, lost writes and latency of
/// the other runs differ from the baseline, and which differences are statistically significant. It also lists
/// the settings that differ. Significance is judged from the variation between seeds, so the experiments
/// must have run with `--repeat 5` or more.
///
/// A run contains one set of results (a treatment) for each consistency level that it tested. Each treatment
/// is compared with the matching treatment of the baseline. If you name only one run, its treatments are
/// compared with each other.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Compare two runs, and write a page with charts
  chinwag experiment compare runs/before runs/after --html comparison.html")]
pub(crate) struct CompareCommand {
    /// Run directories, RUN/TREATMENT directories or summary.json files, beginning with the baseline; for a
    /// directory of runs, the latest run is used
    #[arg(value_name = "RUN", required = true)]
    runs: Vec<PathBuf>,

    #[command(flatten)]
    measures: MeasuresArgs,

    /// Print the comparison as JSON
    #[arg(long)]
    json: bool,

    /// Also write the comparison to FILE, as an HTML page with charts
    #[arg(long, value_name = "FILE", value_parser = report_path("html"))]
    html: Option<PathBuf>,
}

/// The runs cannot be compared, or the page cannot be written. No comparison was printed.
#[derive(Debug, thiserror::Error)]
enum CompareError {
    #[error("the run has only one consistency level, so there is nothing to compare")]
    SingleTreatment,
    #[error("the runs have no consistency level in common: {}", .0.join(", "))]
    NoCommonTreatment(Vec<String>),
    #[error("cannot write {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
}

impl Diagnostic for CompareError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::SingleTreatment => "name a second run: `chinwag experiment compare RUN RUN`",
            Self::NoCommonTreatment(_) => {
                "to compare different levels, name their directories, as in RUN/quorum"
            }
            Self::Write { .. } => "give --html a file in an existing, writable directory",
        };
        Some(hint.to_owned())
    }
}

impl CompareCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        let summaries = self.runs.iter().map(|run| read_summaries(run)).collect::<Result<_, _>>()?;
        let labels = labels(&self.runs);
        let comparison = compare(&labels, summaries, &self.measures.measures)?;
        if let Some(path) = self.html {
            let page = comparison_report(&labels.join(" vs. "), &comparison);
            fs::write(&path, page).map_err(|source| CompareError::Write { path, source })?;
        }
        if self.json {
            output::print_json(&serde_json::json!(comparison))?;
        } else {
            output::print(&comparison.to_string())?;
        }
        Ok(Exit::Success)
    }
}

/// Compares runs, each of which has a label and one summary per treatment.
fn compare(
    labels: &[String],
    summaries: Vec<Vec<RunSummary>>,
    measures: &[Measure],
) -> Result<Comparison, CompareError> {
    let is_single_run = labels.len() == 1;
    let mut runs = Vec::new();
    for (label, treatments) in labels.iter().zip(summaries) {
        runs.extend(treatments.into_iter().map(|summary| {
            let label = if is_single_run { &summary.treatment } else { label }.clone();
            ComparedRun { label, summary, link: None }
        }));
    }
    if runs.len() < 2 {
        return Err(CompareError::SingleTreatment);
    }
    if is_single_run || runs.len() == labels.len() {
        return Ok(Comparison::new(runs, measures));
    }
    let comparison = Comparison::by_treatment(runs, measures);
    if comparison.groups.is_empty() {
        return Err(CompareError::NoCommonTreatment(comparison.unpaired));
    }
    Ok(comparison)
}

/// Names each run by its path without the directories that all paths share. Repeated paths are numbered.
fn labels(paths: &[PathBuf]) -> Vec<String> {
    let is_shared = |parent: &&Path| paths.iter().all(|path| path.starts_with(parent) && path != parent);
    let shared =
        paths.first().and_then(|first| first.ancestors().find(is_shared)).unwrap_or_else(|| Path::new(""));
    let labels = paths.iter().enumerate().map(|(index, path)| {
        let name = path.strip_prefix(shared).unwrap_or(path).display();
        if paths[..index].contains(path) { format!("{name} ({})", index + 1) } else { name.to_string() }
    });
    labels.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_short_and_distinct() {
        let labels = |paths: [&str; 2]| labels(&paths.map(PathBuf::from));
        assert_eq!(labels(["out/a/one", "out/b/one/"]), ["a/one", "b/one"]);
        assert_eq!(labels(["out/a", "out/a"]), ["a", "a (2)"]);
        assert_eq!(labels(["/a", "b"]), ["/a", "b"]);
    }
}
