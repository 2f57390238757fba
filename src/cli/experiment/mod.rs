//! The commands that run experiments and analyse their results. This file has the code that they share:
//! workload flags, progress display and result files.

pub(crate) mod advise;
pub(crate) mod check;
pub(crate) mod demo;
mod display;
pub(crate) mod explain;
#[cfg(feature = "parquet")]
pub(crate) mod export;
mod external_target;
mod format;
mod live;
pub(crate) mod observe;
mod parallel;
pub(crate) mod predict;
mod repair_args;
pub(crate) mod report;
mod runs;
mod scenario;
pub(crate) mod soak;
mod source;
pub(crate) mod sweep;
mod threshold;
mod violation;
mod workload;

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use chinwag_fuzz_net::{Scenario, ScenarioError, ScenarioLoadError};
use chinwag_node::runtime::SystemClock;
use chinwag_node::{BucketKind, WallClock};
use chinwag_observer::failure_detection::FailureDetectorStats;
use chinwag_observer::history::History;
use chinwag_observer::lab::{
    ClusterShape, Experiment, ExperimentError, ExperimentResults, ExternalStoreError, HistoryStorage,
    ShrunkExperiment, SystemUnderTest,
};
use chinwag_observer::metrics::{MetricsSettings, measure};
use chinwag_observer::report::report;
use chinwag_observer::summary::{RepairTotals, RunDetails, RunSummary};
use chinwag_observer::table::table;
use serde_json::json;
use tempfile::TempDir;

use self::display::{ExperimentDisplay, ProgressMode};
use self::repair_args::RepairArgs;
use self::runs::{DEFAULT_RUNS_DIRECTORY, RunFile};
use self::workload::{WorkloadArgs, WorkloadArgsError};
use crate::cli::admin::bucket::bucket_kind_parser;
use crate::cli::failure::{Diagnostic, Exit};
use crate::cli::output;
use crate::cli::signals::shutdown_signal;

/// The flags that all experiments share: workload, repair mechanisms, bucket kind and output directory.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ExperimentArgs {
    #[command(flatten)]
    settings: WorkloadArgs,

    #[command(flatten)]
    repairs: RepairArgs,

    /// How concurrent writes are handled: `siblings` keeps all of them, `lww` keeps the last one by the
    /// nodes' clocks, and `register` orders them by consensus
    ///
    /// With `register`, a write that is based on an earlier read is a compare-and-set, and the history must
    /// be linearizable.
    #[arg(long, value_name = "KIND", value_parser = bucket_kind_parser(), default_value_t)]
    kind: BucketKind,

    /// Directory in which each run creates a subdirectory for its results
    #[arg(long, help_heading = "Results", value_name = "DIR", default_value = DEFAULT_RUNS_DIRECTORY)]
    out: PathBuf,
}

/// An experiment could not be set up or completed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExperimentCommandError {
    #[error(transparent)]
    Load(#[from] ScenarioLoadError),
    #[error("there is no scenario {}: give a file, or one of {}", .0.display(), scenario::built_in_names())]
    NoScenario(PathBuf),
    #[error("the scenario does not fit the cluster: {0}")]
    Scenario(#[from] ScenarioError),
    #[error(transparent)]
    Settings(#[from] WorkloadArgsError),
    #[error("cannot make a directory for the members' data: {0}")]
    Data(#[source] io::Error),
    #[error(transparent)]
    Store(#[from] ExternalStoreError),
    #[error("a store that runs has the members that are named: leave --members out")]
    StoreMembers,
    #[error("registers are observed on members that are started here: leave --store out")]
    StoreRegisters,
    #[error(transparent)]
    Experiment(Box<ExperimentError>),
    #[error("cannot write {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("interrupted; nothing was kept")]
    Interrupted,
}

impl Diagnostic for ExperimentCommandError {}

impl From<ExperimentError> for ExperimentCommandError {
    fn from(error: ExperimentError) -> Self {
        Self::Experiment(Box::new(error))
    }
}

impl ExperimentArgs {
    /// Builds the experiment that runs this workload and `scenario` against a cluster of `topology`.
    pub(crate) fn experiment(
        &self,
        topology: ClusterShape,
        scenario: Scenario,
        seed: u64,
    ) -> Result<Experiment, ExperimentCommandError> {
        let names = topology.names();
        let scenario = scenario.with_nemesis(seed, names.iter().map(|name| name.as_str()));
        scenario.check_nodes(names.iter().map(|name| name.as_str()))?;
        let kind = match (self.kind, self.settings.is_register_workload()) {
            (BucketKind::Siblings, false) => BucketKind::Siblings,
            (BucketKind::Lww, false) => BucketKind::Lww,
            (BucketKind::Lww, true) => return Err(WorkloadArgsError::NotForRegisters("--kind lww").into()),
            (BucketKind::Register, _) | (BucketKind::Siblings, true) => BucketKind::Register,
        };
        let settings = if kind.has_registers() { &self.settings.for_registers()? } else { &self.settings };
        let keys = settings.initial_keys(topology);
        let workload = settings.workload(topology, seed)?;
        let mut configuration = json!({
            "members": names.len(),
            "preset": match topology {
                ClusterShape::Preset(preset) => Some(preset.to_string()),
                ClusterShape::Nodes(_) | ClusterShape::Custom { .. } => None,
            },
            "n": 3,
            "durability": "buffered",
            "scenario": &scenario,
        });
        for (name, value) in settings.configuration().into_iter().chain(self.repairs.configuration()) {
            configuration[name] = value;
        }
        let mut cluster = self.repairs.cluster(topology);
        if kind != BucketKind::default() {
            (configuration["kind"], cluster.kind) = (json!(kind), kind);
        }
        Ok(Experiment { cluster, scenario, workload, keys, seed, configuration })
    }

    /// Returns a copy with the session count and operation rate of a [shrunk](ShrunkExperiment) experiment.
    pub(crate) fn as_shrunk(&self, shrunk: &ShrunkExperiment) -> Self {
        Self { settings: self.settings.as_shrunk(shrunk), ..self.clone() }
    }

    /// Returns the command-line flags that reproduce these settings.
    pub(crate) fn flags(&self) -> String {
        let kind = match self.kind {
            BucketKind::Siblings => "",
            BucketKind::Lww => " --kind lww",
            BucketKind::Register => " --kind register",
        };
        self.settings.flags() + &self.repairs.flags() + kind
    }

    /// Creates the directory for one run's results, named after the current time.
    pub(crate) fn create_run_directory(&self) -> Result<PathBuf, ExperimentCommandError> {
        let now = SystemTime::UNIX_EPOCH + SystemClock.now();
        let name = humantime::format_rfc3339_seconds(now).to_string().replace(':', "-");
        let write_error =
            |path: &Path, source| ExperimentCommandError::Write { path: path.to_owned(), source };
        std::fs::create_dir_all(&self.out).map_err(|source| write_error(&self.out, source))?;
        // Further runs that start within the same second get a numeric suffix.
        let names = std::iter::once(name.clone()).chain((2..).map(|number| format!("{name}-{number}")));
        for path in names.map(|name| self.out.join(name)) {
            match std::fs::create_dir(&path) {
                Ok(()) => return Ok(path),
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(source) => return Err(write_error(&path, source)),
            }
        }
        unreachable!("there is always another number")
    }
}

/// Creates a temporary directory for the data of an experiment's nodes. Dropping the result deletes the
/// directory.
pub(crate) fn data_directory() -> Result<TempDir, ExperimentCommandError> {
    tempfile::tempdir().map_err(ExperimentCommandError::Data)
}

/// Returns a system under test that uses this machine's real sockets and disks, with node data under
/// `directory`.
pub(crate) fn local_system(directory: &TempDir) -> SystemUnderTest {
    SystemUnderTest::Live { directory: directory.path().to_owned(), clock: Arc::new(SystemClock) }
}

/// Runs an experiment in real time until it ends or the user presses Ctrl-C.
pub(crate) async fn run_live(
    experiment: Experiment,
    system: SystemUnderTest,
    keep: HistoryStorage,
    progress_mode: ProgressMode,
) -> Result<ExperimentResults, ExperimentCommandError> {
    let mut display = ExperimentDisplay::live(progress_mode, &experiment.scenario.name);
    let mut on_progress = |progress| display.show(&progress);
    let before = cpu_time().zip(Some(Instant::now()));
    let running = experiment.run(system, keep, &mut on_progress);
    let results = tokio::select! {
        biased;
        _ = shutdown_signal() => Err(ExperimentCommandError::Interrupted),
        results = Box::pin(running) => results.map_err(ExperimentCommandError::from),
    };
    display.clear();
    let spent = before.and_then(|(before, start)| Some((cpu_time()?.checked_sub(before)?, start.elapsed())));
    results.map(|mut results| {
        results.load.cpu_share = spent.map(|(spent, wall)| spent.as_secs_f64() / wall.as_secs_f64());
        results
    })
}

/// Returns the CPU time that this process has used: fields 14 and 15 of `stat` in proc(5), in ticks of 10 ms.
/// Returns `None` on systems without that file.
fn cpu_time() -> Option<Duration> {
    const TICK: Duration = Duration::from_millis(10);
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let fields = stat.rsplit(')').next()?.split_whitespace();
    let ticks: u32 = fields.skip(11).take(2).map_while(|ticks| ticks.parse::<u32>().ok()).sum();
    Some(TICK * ticks)
}

/// Builds the summary of a run. `command` is the command line that repeats the run.
pub(crate) fn summarize(results: &ExperimentResults, command: String) -> RunSummary {
    let about = RunDetails {
        treatment: String::new(),
        command,
        program: concat!("chinwag ", env!("CARGO_PKG_VERSION")).to_owned(),
        leader: results.leader.clone(),
        converged_after_ms: results.converged_after.map(|it| it.as_secs_f64() * 1000.0),
        violations: results.violations.clone(),
        unsent: results.unsent,
        load: results.load,
        repairs: RepairTotals::of(results.activity.values()),
        exchanges: results.exchanges.clone(),
        divergence: results.divergence.clone(),
        convergence: results.convergence.clone(),
        queues: results.queues.clone(),
        faults: results.faults.clone(),
        failure_detector: results.failure_detector.clone(),
        sessions: results.sessions.clone(),
        linearizability: results.linearizability,
    };
    RunSummary::new(&results.history, measure(&results.compact_history, &MetricsSettings::default()), about)
}

/// Returns the exit status of a run: 0 if all invariants held, 1 if not, and 4 if no operation was answered
/// or the linearizability check was undecided.
pub(crate) fn exit_for_summary(summary: &RunSummary) -> Exit {
    let invariants_held = summary.violations.is_empty() && summary.converged_after_ms.is_some();
    let answered = summary.operations.saturating_sub(summary.unknown + summary.errors);
    match (invariants_held, answered) {
        (false, _) => Exit::Violation,
        (true, 0) => {
            output::print_stderr("undecided: no operation was answered, so no invariant was put to the test");
            Exit::Undecided
        }
        (true, _) if summary.linearizability.is_some_and(|it| !it.is_decided()) => Exit::Undecided,
        (true, _) => Exit::Success,
    }
}

/// Formats the results for a terminal: the metrics table, repair counts, a simulation's trace hash, and the
/// result files.
pub(crate) fn describe_results(
    results: &ExperimentResults,
    summary: &RunSummary,
    files: &[PathBuf],
) -> String {
    let mut text = table(summary);
    let unsent = format!("operations not sent in time: {}\n", results.unsent);
    // For another store only the responses are known, not the nodes' activity.
    if results.activity.is_empty() {
        text.push_str(&format!("\n{unsent}"));
    } else {
        text.push_str(&format!("\n{}; {unsent}", describe_repairs(summary.repairs)));
        text.push_str(&describe_failure_detection(&results.failure_detector));
    }
    if results.verdicts().reads() > 0 {
        text.push_str(&format!("by the members' own count: {}\n", results.verdicts()));
    }
    if let Some(trace) = &results.trace {
        text.push_str(&format!("trace {trace}\n"));
    }
    text.push('\n');
    for file in files {
        text.push_str(&format!("{}\n", file.display()));
    }
    text
}

/// Formats the number of repairs by each mechanism, without a trailing newline.
pub(crate) fn describe_repairs(repairs: RepairTotals) -> String {
    let RepairTotals { by_reads, hints_delivered, keys_by_anti_entropy, rounds } = repairs;
    format!(
        "repairs: {by_reads} by reads, {hints_delivered} hints delivered, {keys_by_anti_entropy} keys by anti-entropy \
         in {rounds} rounds"
    )
}

/// Formats the failure detector's statistics as one line.
pub(crate) fn describe_failure_detection(stats: &FailureDetectorStats) -> String {
    let false_positives = stats.wrongly_down.len();
    let mut text = format!(
        "members: {false_positives} times was a healthy one believed down by another that could reach it"
    );
    if let Some(after) = stats.one_view_after_ms {
        text.push_str(&format!("; one view {after:.0} ms after the last heal"));
    }
    if let Some(after) = stats.restart_known_after_ms {
        text.push_str(&format!("; a restart known to all within {after:.0} ms"));
    }
    text.push('\n');
    text
}

/// The directory for one run's results. Dropping it before the results are complete deletes the directory.
#[derive(Debug)]
pub(crate) struct RunDirectory {
    directory: PathBuf,
    is_complete: bool,
}

impl RunDirectory {
    /// Creates a new run directory under `--out`.
    pub(crate) fn create(load: &ExperimentArgs) -> Result<Self, ExperimentCommandError> {
        Ok(Self { directory: load.create_run_directory()?, is_complete: false })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.directory
    }

    /// Returns the destination to which the history is streamed during the run.
    pub(crate) fn history(&self) -> HistoryStorage {
        HistoryStorage::File(self.directory.join(RunFile::History.name()))
    }

    /// Writes a history that was recorded in memory.
    pub(crate) fn write_history(&self, history: &History) -> Result<(), ExperimentCommandError> {
        let path = self.directory.join(RunFile::History.name());
        let write = || history.write(std::fs::File::create_new(&path)?)?.flush();
        write().map_err(|source| ExperimentCommandError::Write { path: path.clone(), source })
    }

    /// Writes the summary and the HTML report, marks the results complete, and returns the paths of all
    /// result files.
    pub(crate) fn write(&mut self, summary: &RunSummary) -> Result<Vec<PathBuf>, ExperimentCommandError> {
        let files = [RunFile::History.name(), RunFile::Summary.name(), "report.html"];
        let files = files.map(|name| self.directory.join(name));
        let [_, json, html] = &files;
        for (path, text) in [(json, summary.to_json()), (html, report(summary))] {
            std::fs::write(path, text)
                .map_err(|source| ExperimentCommandError::Write { path: path.clone(), source })?;
        }
        self.is_complete = true;
        Ok(files.into())
    }
}

impl Drop for RunDirectory {
    fn drop(&mut self) {
        if !self.is_complete {
            std::fs::remove_dir_all(&self.directory).ok();
        }
    }
}
