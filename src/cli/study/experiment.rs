//! The commands that run experiments and analyse their results. This file has the code that they share:
//! errors, real-time runs and summaries.

mod adapter;
pub(crate) mod advise;
mod batch;
pub(crate) mod check;
pub(crate) mod command;
pub(crate) mod compare;
pub(crate) mod demo;
mod display;
pub(crate) mod explain;
pub(crate) mod external_target;
pub(crate) mod file;
mod format;
mod live;
pub(crate) mod measures;
mod merge;
pub(crate) mod predict;
pub(crate) mod report;
mod run;
mod runs;
pub(crate) mod settings;
pub(crate) mod soak;
mod source;
pub(crate) mod sweep;
mod threshold;
mod treatments;
mod violation;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chinwag_adapters::ExternalStoreError;
use chinwag_node::runtime::SystemClock;
use chinwag_observer::experiment::{
    Experiment, ExperimentError, ExperimentResults, HistoryStorage, RunOptions,
};
use chinwag_observer::failure_detection::FailureDetectorStats;
use chinwag_observer::spec::{InvalidSetting, SpecError};
use chinwag_observer::summary::{RepairTotals, RunSummary};
use chinwag_observer::table::table;
use rustix::time::{ClockId, clock_gettime};
use tempfile::TempDir;

use self::display::{ExperimentDisplay, ProgressMode};
use self::external_target::LoadedStore;
use crate::cli::failure::{Diagnostic, Exit};
use crate::cli::output;

/// An experiment could not be set up or completed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExperimentCommandError {
    #[error(transparent)]
    Settings(#[from] InvalidSetting),
    #[error("cannot create a data directory for the nodes: {0}")]
    Data(#[source] io::Error),
    #[error(transparent)]
    Store(ExternalStoreError),
    #[error("--nodes does not apply to a store that is already running")]
    StoreMembers,
    #[error("expected the name or the file of an experiment, but got a URL")]
    UrlAsExperiment,
    #[error("the cluster reports no live node")]
    NoLiveNodes,
    #[error(
        "this command needs a connection to every node, but cannot reach these advertised addresses: {0}"
    )]
    UnreachableNodes(String),
    #[error("cannot generate a name for the run's data: {0}")]
    Random(getrandom::Error),
    #[error(transparent)]
    Experiment(Box<ExperimentError>),
    #[error("cannot write {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("interrupted before the command finished")]
    Interrupted,
}

impl Diagnostic for ExperimentCommandError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Settings(error) => return error.hint(),
            Self::Store(error) => return error.hint(),
            Self::UnreachableNodes(_) => {
                "run the command in the cluster's network, or forward a UDP port to each node and list all of them, \
                 as in chinwag://HOST:PORT,HOST:PORT"
            }
            Self::StoreMembers => "remove --nodes; the URL of --store determines the nodes",
            Self::UrlAsExperiment => "pass the URL of a running store to --store",
            Self::NoLiveNodes => "check the nodes with `chinwag cluster members`",
            Self::Experiment(error) => return error.hint(),
            _ => return None,
        };
        Some(hint.to_owned())
    }
}

impl From<ExperimentError> for ExperimentCommandError {
    fn from(error: ExperimentError) -> Self {
        Self::Experiment(Box::new(error))
    }
}

impl From<ExternalStoreError> for ExperimentCommandError {
    fn from(error: ExternalStoreError) -> Self {
        match error {
            ExternalStoreError::Interrupted => Self::Interrupted,
            error => Self::Store(error),
        }
    }
}

impl Diagnostic for SpecError {
    fn hint(&self) -> Option<String> {
        Self::hint(self)
    }
}

/// Creates a temporary directory for the data of an experiment's nodes. Dropping the result deletes the
/// directory.
pub(crate) fn data_directory() -> Result<TempDir, ExperimentCommandError> {
    tempfile::tempdir().map_err(ExperimentCommandError::Data)
}

/// Runs an experiment in real time, on `store` or else on a cluster in this process.
pub(crate) async fn run_live(
    experiment: Experiment,
    store: Option<&LoadedStore<'_>>,
    keep: HistoryStorage,
    progress_mode: ProgressMode,
) -> Result<ExperimentResults, ExperimentCommandError> {
    let mut display = ExperimentDisplay::live(progress_mode, &experiment.scenario.name);
    let mut on_progress = |progress| display.show(&progress);
    let before = cpu_time();
    let start = Instant::now();
    let options = RunOptions { storage: keep, on_progress: Some(&mut on_progress), ..RunOptions::default() };
    let mut results = if let Some(loaded) = store {
        // The drivers of other stores need a connection for each request in flight.
        crate::cli::open_files::raise_limit();
        let (context, _data) = loaded.new_context()?;
        loaded.store.run_experiment(experiment, context, options).await?
    } else {
        let data = data_directory()?;
        experiment.run_live(data.path().to_owned(), Arc::new(SystemClock), options).await?
    };
    results.load.cpu_share = Some(cpu_time().saturating_sub(before).div_duration_f64(start.elapsed()));
    Ok(results)
}

/// Returns the CPU time that this process has used.
fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().expect("CPU time is not negative")
}

/// Returns the most severe exit status of any treatment.
pub(crate) fn exit_for_summaries(summaries: &[RunSummary]) -> Exit {
    summaries.iter().map(exit_for_summary).max().unwrap_or(Exit::Undecided)
}

/// Returns the exit status of a run: 0 if all invariants held, 5 if not, and 4 if no operation was answered,
/// or if the check of the final state or of linearizability was undecided.
fn exit_for_summary(summary: &RunSummary) -> Exit {
    let invariants_held = summary.violations.is_empty() && !summary.failed_to_converge();
    let answered = summary.operations.saturating_sub(summary.unknown + summary.rejected);
    match (invariants_held, answered) {
        (false, _) => Exit::Violation,
        (true, 0) => {
            output::print_stderr("undecided: no operation succeeded, so the invariants were not tested");
            Exit::Undecided
        }
        (true, _) if let Some(reason) = &summary.undecided => {
            output::print_stderr(&format!("undecided: {reason}"));
            Exit::Undecided
        }
        (true, _) if summary.linearizability.is_some_and(|it| !it.is_decided()) => Exit::Undecided,
        (true, _) => Exit::Success,
    }
}

/// Formats all statistics of one treatment: the metrics table, repair counts and a simulation's trace hash.
pub(crate) fn describe_details(results: &ExperimentResults, summary: &RunSummary) -> String {
    let mut text = format!("\n== {}\n{}", summary.treatment, table(summary));
    let unsent = format!("Operations never sent: {}\n", results.unsent.len());
    // For another store only the responses are known, not the nodes' activity.
    if let Some(repairs) = summary.repairs {
        text.push_str(&format!("\n{}\n{unsent}", describe_repairs(repairs)));
        text.push_str(&describe_failure_detection(&results.failure_detector));
    } else {
        text.push_str(&format!("\n{unsent}"));
    }
    if results.verdicts().reads() > 0 {
        text.push_str(&format!("Staleness as counted by the nodes: {}\n", results.verdicts()));
    }
    if let Some(trace) = &results.trace {
        text.push_str(&format!("Packet trace hash: {trace}\n"));
    }
    text
}

/// Formats the number of repairs by each mechanism, without a trailing newline.
fn describe_repairs(repairs: RepairTotals) -> String {
    let RepairTotals { read_repairs, hints_delivered, keys_by_anti_entropy, rounds } = repairs;
    format!(
        "Repairs: {read_repairs} read repairs, {hints_delivered} hints delivered, {keys_by_anti_entropy} keys \
         by anti-entropy in {rounds} rounds"
    )
}

/// Formats the failure detector's statistics as one line.
fn describe_failure_detection(stats: &FailureDetectorStats) -> String {
    let false_positives = stats.false_positives.len();
    let mut text = format!("Failure detector: {false_positives} false positives");
    if let Some(after) = stats.converged_after_ms {
        text.push_str(&format!("; membership converged {after:.0} ms after the last heal"));
    }
    if stats.unconverged_runs > 0 {
        text.push_str("; membership never converged");
    }
    if let restarts @ 1.. = stats.unnoticed_restarts {
        text.push_str(&format!("; restarts that a peer never detected: {restarts}"));
    }
    if let Some(after) = stats.restart_known_after_ms {
        text.push_str(&format!("; all nodes detected each restart within {after:.0} ms"));
    }
    text.push('\n');
    text
}
