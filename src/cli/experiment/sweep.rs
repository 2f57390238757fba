//! `chinwag sweep`: simulates all configurations of a parameter sweep on all cores, resuming from the results
//! of an earlier run.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use chinwag_observer::lab::ExperimentError;
use chinwag_observer::report::{SweepInfo, sweep_report};
use chinwag_observer::sweep::{
    PointResult, Sweep, SweepError, SweepPoint, SweepResultsError, SweepSummary, csv, read_results,
};
use tokio::sync::mpsc;

use super::runs::DEFAULT_RUNS_DIRECTORY;
use crate::cli::connection::OutputArgs;
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;
use crate::cli::output::progress::ProgressReporter;
use crate::cli::signals::shutdown_signal;

/// The name of the built-in sweep, which is embedded in the binary.
const BUILT_IN_NAME: &str = "staleness";
const BUILT_IN_SWEEP: &str = include_str!("../../../scenarios/sweeps/staleness.toml");

/// Simulate many cluster configurations and compare their staleness and latency
///
/// SWEEP is a TOML file that gives each parameter a value or a list of values. Every combination is simulated
/// with the same seeds. See docs/sweep.md for the parameters and the result columns.
///
/// Each result is saved as soon as it is complete. After Ctrl-C, or after adding values to the file, run the
/// same command again to simulate only the missing configurations.
#[derive(Debug, clap::Args)]
pub(crate) struct SweepCommand {
    /// Sweep to run: a TOML file, or `staleness` for the built-in sweep (scenarios/sweeps/staleness.toml)
    sweep: PathBuf,

    /// Output directory for results.jsonl, results.csv and report.html [default: chinwag-out/NAME, where NAME
    /// is the sweep's name]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,

    #[command(flatten)]
    output: OutputArgs,
}

/// The sweep did not complete. The results so far are kept.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SweepCommandError {
    #[error("cannot read {}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("{}, {source}", path.display())]
    Invalid { path: PathBuf, source: SweepError },
    #[error("{}: {source}", path.display())]
    Results { path: PathBuf, source: SweepResultsError },
    #[error("cannot write {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("a configuration cannot be simulated ({}): {source}", serde_json::json!(configuration))]
    Simulation { configuration: Box<SweepPoint>, source: Box<ExperimentError> },
    #[error("a simulation panicked; {done} of {all} configurations are kept")]
    Panicked { done: usize, all: usize },
    #[error("interrupted; {done} of {all} configurations are kept")]
    Interrupted { done: usize, all: usize },
}

impl Diagnostic for SweepCommandError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Results { .. } => {
                "the sweep was changed: name another directory with --out, or remove that file to start anew"
            }
            Self::Interrupted { .. } => "the same command goes on from there",
            _ => return None,
        };
        Some(hint.to_owned())
    }
}

impl SweepCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let read_error = |source| SweepCommandError::Read { path: self.sweep.clone(), source };
        let text = match std::fs::read_to_string(&self.sweep) {
            Err(error)
                if error.kind() == io::ErrorKind::NotFound && self.sweep == Path::new(BUILT_IN_NAME) =>
            {
                BUILT_IN_SWEEP.to_owned()
            }
            text => text.map_err(read_error)?,
        };
        let invalid = |source| SweepCommandError::Invalid { path: self.sweep.clone(), source };
        let sweep = Arc::new(Sweep::parse(&text).map_err(invalid)?);
        report_skipped(&sweep);
        let name = self.sweep.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let directory = self.out.clone().unwrap_or_else(|| Path::new(DEFAULT_RUNS_DIRECTORY).join(&name));
        let mut results = SweepResultsFile::open(&directory, &sweep)?;
        simulate_remaining(&sweep, &mut results).await?;

        let mut outcomes = results.outcomes;
        outcomes.sort_by_cached_key(|outcome| {
            sweep.configurations.iter().position(|other| *other == outcome.configuration)
        });
        let sums = SweepSummary::of(&sweep, &outcomes);
        let about = SweepInfo {
            name: &name,
            command: &self.replay_command(),
            file: &text,
            program: concat!("chinwag ", env!("CARGO_PKG_VERSION")),
        };
        let files = [("results.csv", csv(&outcomes)), ("report.html", sweep_report(&sweep, &sums, about))];
        let mut summary = format!("{sums}\n{}\n", results.path.display());
        for (name, text) in files {
            let path = directory.join(name);
            std::fs::write(&path, text)
                .map_err(|source| SweepCommandError::Write { path: path.clone(), source })?;
            summary.push_str(&format!("{}\n", path.display()));
        }
        output::print(&if self.output.json {
            outcomes.iter().map(PointResult::to_line).collect()
        } else {
            summary
        })?;
        Ok(Exit::Success)
    }

    fn replay_command(&self) -> String {
        let out = self.out.as_ref().map(|out| format!(" --out {}", out.display())).unwrap_or_default();
        format!("chinwag sweep {}{out}", self.sweep.display())
    }
}

fn report_skipped(sweep: &Sweep) {
    let Sweep { skipped_for_nodes: without_members, skipped_for_quorum: without_replicas, .. } = *sweep;
    let all = sweep.configurations.len() + without_members + without_replicas;
    let reasons = [(without_members, "n is above nodes"), (without_replicas, "r or w is above n")];
    for (count, reason) in reasons.into_iter().filter(|(count, _)| *count > 0) {
        output::print_stderr(&format!("{count} of {all} combinations are left out: {reason}"));
    }
}

/// The results so far, and the file to which they are appended.
struct SweepResultsFile {
    path: PathBuf,
    file: File,
    outcomes: Vec<PointResult>,
}

impl SweepResultsFile {
    /// Creates the results file, or loads the results of an earlier run from it.
    fn open(directory: &Path, sweep: &Sweep) -> Result<Self, SweepCommandError> {
        let path = directory.join("results.jsonl");
        let write_error = |source| SweepCommandError::Write { path: path.clone(), source };
        std::fs::create_dir_all(directory).map_err(write_error)?;
        let mut file = File::options().append(true).create(true).open(&path).map_err(write_error)?;
        let text = std::fs::read_to_string(&path).map_err(write_error)?;
        // A killed process may have left a partial last line.
        let complete_len = text.rfind('\n').map_or(0, |end| end + 1);
        let parse_error = |source| SweepCommandError::Results { path: path.clone(), source };
        let outcomes = read_results(sweep, &text[..complete_len]).map_err(parse_error)?;
        file.set_len(complete_len as u64).and_then(|()| file.flush()).map_err(write_error)?;
        Ok(Self { path, file, outcomes })
    }

    fn append(&mut self, outcome: PointResult) -> Result<(), SweepCommandError> {
        let written = self.file.write_all(outcome.to_line().as_bytes());
        written.map_err(|source| SweepCommandError::Write { path: self.path.clone(), source })?;
        self.outcomes.push(outcome);
        Ok(())
    }
}

/// Simulates the configurations that have no result yet, with one thread per CPU core. After an error,
/// running simulations end with the process.
async fn simulate_remaining(
    sweep: &Arc<Sweep>,
    results: &mut SweepResultsFile,
) -> Result<(), SweepCommandError> {
    let is_done = |configuration: &&SweepPoint| {
        results.outcomes.iter().any(|outcome| outcome.configuration == **configuration)
    };
    let remaining: Arc<Vec<SweepPoint>> =
        Arc::new(sweep.configurations.iter().filter(|it| !is_done(it)).cloned().collect());
    let before = results.outcomes.len();
    let all = sweep.configurations.len();
    if before > 0 && !remaining.is_empty() {
        output::print_stderr(&format!("{before} of {all} configurations are there from before"));
    }
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let (sender, mut receiver) = mpsc::channel(cores);
    let next = Arc::new(AtomicUsize::new(0));
    for _ in 0..cores.min(remaining.len()) {
        let sweep = sweep.clone();
        let remaining = remaining.clone();
        let next = next.clone();
        let sender = sender.clone();
        std::thread::spawn(move || {
            while let Some(configuration) = remaining.get(next.fetch_add(1, Ordering::Relaxed)) {
                let outcome = sweep.run(configuration).map_err(|source| SweepCommandError::Simulation {
                    configuration: Box::new(configuration.clone()),
                    source: Box::new(source),
                });
                if sender.blocking_send(outcome).is_err() {
                    return;
                }
            }
        });
    }
    drop(sender);
    let progress = ProgressReporter::new(all as u64);
    progress.show(before as u64, &format!("{before} of {all} configurations"));
    let result = loop {
        let done = results.outcomes.len();
        let outcome = tokio::select! {
            biased;
            _ = shutdown_signal() => break Err(SweepCommandError::Interrupted { done, all }),
            outcome = receiver.recv() => outcome,
        };
        match outcome {
            // The channel closed with results missing, so a worker must have panicked.
            None if done < all => break Err(SweepCommandError::Panicked { done, all }),
            None => break Ok(()),
            Some(outcome) => {
                if let Err(error) = outcome.and_then(|outcome| results.append(outcome)) {
                    break Err(error);
                }
            }
        }
        let done = results.outcomes.len();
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
