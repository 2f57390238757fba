//! `chinwag sweep`: simulates all configurations of a parameter sweep on all cores, resuming from the results
//! of an earlier run.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use chinwag_observer::report::{SweepInfo, sweep_report};
use chinwag_observer::spec::{GridPoint, Override, SweepGrid};
use chinwag_observer::sweep::{
    PointResult, SimulationError, SweepResults, SweepResultsError, SweepRow, SweepSummary,
};
use tokio::sync::mpsc;

use super::file;
use super::runs::DEFAULT_RUNS_DIRECTORY;
use super::settings::{SettingsArgs, quote};
use crate::cli::connection::OutputArgs;
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;
use crate::cli::output::progress::ProgressReporter;
use crate::cli::output::table::{Align, table};
use crate::cli::signals::shutdown_signal;

/// With more configurations than this, the terminal lists only the Pareto-optimal ones.
const LISTED_MAX: usize = 60;

/// Simulate many configurations and compare their staleness, failures and latency
///
/// The `[sweep]` table of the experiment file lists values for any settings. Every combination is simulated
/// with the same seeds. A flag fixes a setting, even a swept one, and `--set 'sweep.n=[3,5]'` sweeps a setting.
/// See docs/how-to/sweep.md.
///
/// Each result is saved as soon as it is complete. After Ctrl-C, or after adding values to the file, run the
/// same command again to simulate only the missing configurations.
#[derive(Debug, clap::Args)]
pub(crate) struct SweepCommand {
    /// Experiment file, or a built-in experiment such as the sweeps staleness, replication and regions
    #[arg(value_name = "EXPERIMENT")]
    sweep: PathBuf,

    /// Number of seeds for each configuration, from 2 to 1000 [default: the file's `sweep.seeds`, or 10]
    #[arg(long, value_name = "COUNT")]
    seeds: Option<u32>,

    /// Output directory for results.jsonl, results.csv and report.html [default: chinwag-out/NAME, where NAME
    /// is the sweep's name]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,

    #[command(flatten)]
    output: OutputArgs,

    #[command(flatten)]
    settings: SettingsArgs,
}

/// The sweep did not complete. The results so far are kept.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SweepCommandError {
    #[error("{}: {source}", path.display())]
    Results { path: PathBuf, source: SweepResultsError },
    #[error("cannot write {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("cannot simulate the configuration ({configuration}): {source}")]
    Simulation { configuration: String, source: Box<SimulationError> },
    #[error("a simulation panicked; {done} of {all} configurations are kept")]
    Panicked { done: usize, all: usize },
    #[error("interrupted; {done} of {all} configurations are kept")]
    Interrupted { done: usize, all: usize },
}

impl Diagnostic for SweepCommandError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Results { .. } => "choose another directory with --out, or remove that file to start over",
            Self::Interrupted { .. } => "run the same command again to resume",
            _ => return None,
        };
        Some(hint.to_owned())
    }
}

impl SweepCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let file = file::load(&self.sweep)?;
        let mut overrides = self.settings.overrides();
        overrides.extend(self.seeds.map(|seeds| Override::new("--seeds", "sweep.seeds", seeds)));
        let grid = file.grid(&overrides)?;
        report_skipped(&grid);
        let name = self.sweep.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let directory = self.out.clone().unwrap_or_else(|| Path::new(DEFAULT_RUNS_DIRECTORY).join(&name));
        let mut saved = SweepResultsFile::open(&directory, &grid)?;
        simulate_remaining(&grid, &mut saved).await?;

        let results = saved.results;
        let compared = SweepSummary::of(&results);
        let info = SweepInfo {
            name: &name,
            command: &self.replay_command(),
            file: file.text(),
            program: concat!("chinwag ", env!("CARGO_PKG_VERSION")),
        };
        let files = [("results.csv", results.to_csv()), ("report.html", sweep_report(&compared, info))];
        let mut summary = format!("{}\n{}\n", describe(&compared), saved.path.display());
        for (name, text) in files {
            let path = directory.join(name);
            std::fs::write(&path, text)
                .map_err(|source| SweepCommandError::Write { path: path.clone(), source })?;
            summary.push_str(&format!("{}\n", path.display()));
        }
        output::print(&if self.output.json {
            results.finished().map(|(point, result)| result.to_line(&point.spec)).collect()
        } else {
            summary
        })?;
        Ok(Exit::Success)
    }

    fn replay_command(&self) -> String {
        let path = |path: &Path| quote(&path.to_string_lossy());
        let seeds = self.seeds.map(|seeds| format!(" --seeds {seeds}")).unwrap_or_default();
        let out = self.out.as_ref().map(|out| format!(" --out {}", path(out))).unwrap_or_default();
        format!("chinwag sweep {}{}{seeds}{out}", path(&self.sweep), self.settings.flags())
    }
}

/// Formats one table for each condition.
fn describe(summary: &SweepSummary<'_>) -> String {
    let is_abridged = summary.has_choices && summary.grid.points.len() > LISTED_MAX;
    let headings =
        [&[("", Align::Left)][..], &SweepRow::HEADINGS.map(|heading| (heading, Align::Right))].concat();
    let mut text = String::new();
    for condition in &summary.conditions {
        let rows = condition.rows.iter().filter(|row| row.is_pareto_optimal || !is_abridged).map(|row| {
            let name = format!("{}{}", row.name, if row.is_pareto_optimal { " *" } else { "" });
            [name].into_iter().chain(row.cells()).collect()
        });
        let table = table(&headings, &rows.collect::<Vec<_>>());
        text += format!("{}\n{table}\n", condition.name).trim_start_matches('\n');
    }
    if summary.has_choices {
        text += "* Pareto-optimal in stale reads and mean latency.";
        text += if is_abridged { " The report also lists the other choices.\n" } else { "\n" };
    }
    text + SweepRow::LEGEND + "\n"
}

fn report_skipped(grid: &SweepGrid) {
    let reasons = [
        (grid.skipped_for_nodes, "N exceeds the number of nodes"),
        (grid.skipped_for_quorum, "R or W exceeds N"),
    ];
    for (count, reason) in reasons.into_iter().filter(|(count, _)| *count > 0) {
        output::print_stderr(&format!("combinations skipped because {reason}: {count}"));
    }
}

/// The results so far, and the file to which they are appended.
struct SweepResultsFile<'a> {
    path: PathBuf,
    file: File,
    results: SweepResults<'a>,
}

impl<'a> SweepResultsFile<'a> {
    /// Creates the results file, or loads the results of an earlier run from it.
    fn open(directory: &Path, grid: &'a SweepGrid) -> Result<Self, SweepCommandError> {
        let path = directory.join("results.jsonl");
        let write_error = |source| SweepCommandError::Write { path: path.clone(), source };
        std::fs::create_dir_all(directory).map_err(write_error)?;
        let mut file = File::options().append(true).create(true).open(&path).map_err(write_error)?;
        let text = std::fs::read_to_string(&path).map_err(write_error)?;
        // A killed process may have left a partial last line.
        let complete_len = text.rfind('\n').map_or(0, |end| end + 1);
        let parse_error = |source| SweepCommandError::Results { path: path.clone(), source };
        let results = SweepResults::parse(grid, &text[..complete_len]).map_err(parse_error)?;
        file.set_len(complete_len as u64).and_then(|()| file.flush()).map_err(write_error)?;
        Ok(Self { path, file, results })
    }

    fn append(&mut self, point: &GridPoint, result: PointResult) -> Result<(), SweepCommandError> {
        let written = self.file.write_all(result.to_line(&point.spec).as_bytes());
        written.map_err(|source| SweepCommandError::Write { path: self.path.clone(), source })?;
        self.results.insert(result);
        Ok(())
    }
}

/// Simulates the configurations that have no result yet, with one thread per CPU core. After an error,
/// running simulations end with the process.
async fn simulate_remaining(
    grid: &SweepGrid,
    saved: &mut SweepResultsFile<'_>,
) -> Result<(), SweepCommandError> {
    let remaining: Arc<[GridPoint]> = saved.results.missing().cloned().collect();
    let all = grid.points.len();
    let before = all - remaining.len();
    if before > 0 {
        output::print_stderr(&format!("reusing the saved results of {before} of {all} configurations"));
    }
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let (sender, mut receiver) = mpsc::channel(cores);
    let next = Arc::new(AtomicUsize::new(0));
    for _ in 0..cores.min(remaining.len()) {
        let seeds = grid.seeds;
        let remaining = remaining.clone();
        let next = next.clone();
        let sender = sender.clone();
        std::thread::spawn(move || {
            while let Some(point) = remaining.get(next.fetch_add(1, Ordering::Relaxed)) {
                if sender.blocking_send((point.clone(), PointResult::simulate(&point.spec, seeds))).is_err() {
                    return;
                }
            }
        });
    }
    drop(sender);
    let progress = ProgressReporter::new(all as u64);
    progress.show(before as u64, &format!("{before} of {all} configurations"));
    let mut done = before;
    let result = loop {
        let outcome = tokio::select! {
            biased;
            _ = shutdown_signal() => break Err(SweepCommandError::Interrupted { done, all }),
            outcome = receiver.recv() => outcome,
        };
        match outcome {
            // The channel closed with results missing, so a worker must have panicked.
            None if done < all => break Err(SweepCommandError::Panicked { done, all }),
            None => break Ok(()),
            Some((point, Err(source))) => {
                let configuration = grid.label(&point, &Vec::from_iter(0..grid.axes.len()));
                break Err(SweepCommandError::Simulation { configuration, source: Box::new(source) });
            }
            Some((point, Ok(result))) => {
                if let Err(error) = saved.append(&point, result) {
                    break Err(error);
                }
            }
        }
        done += 1;
        let eta = time_left(progress.elapsed(), done - before, all - done);
        progress.show(done as u64, &format!("{done} of {all} configurations, {eta} left"));
    };
    progress.clear();
    result
}

/// Estimates the remaining time from the rate so far, rounded to whole seconds.
fn time_left(elapsed: Duration, done: usize, left: usize) -> humantime::FormattedDuration {
    let seconds = elapsed.as_secs_f64() * left as f64 / done.max(1) as f64;
    humantime::format_duration(Duration::from_secs_f64(seconds.round()))
}
