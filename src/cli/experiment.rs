//! What commands that run an experiment share: the load, the progress display, the results.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use chinwag_fuzz_net::{Scenario, ScenarioError, ScenarioLoadError};
use chinwag_node::{ConflictPolicy, WallClock};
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

use super::display::{Display, Shown};
use super::failure::{Exit, Explained};
use super::load::{LoadSettings, LoadSettingsError};
use super::node::SystemClock;
use super::output;
use super::repairs::RepairSettings;
use super::runs::{RUNS, RunFile};
use super::signals::asked_to_end;

/// The load of an experiment, what its members do against it, and where its results go.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Load {
    #[command(flatten)]
    settings: LoadSettings,

    #[command(flatten)]
    repairs: RepairSettings,

    /// What becomes of concurrent writes: they stay side by side, the last one wins by the members' clocks, or a majority
    /// orders them; then a write that knows what it overwrites is a compare-and-set, and the run must be linearizable
    #[arg(long, value_name = "KIND", value_enum, default_value_t = BucketKind::Siblings)]
    kind: BucketKind,

    /// Where a directory with the results is made
    #[arg(long, help_heading = "Results", value_name = "DIR", default_value = RUNS)]
    out: PathBuf,
}

/// The kind of the bucket that an experiment's keys are in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum BucketKind {
    Siblings,
    Lww,
    Register,
}

/// An experiment could not be run to its end.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LabError {
    #[error(transparent)]
    Load(#[from] ScenarioLoadError),
    #[error("there is no scenario {}: give a file, or one of {}", .0.display(), super::scenario::shipped())]
    NoScenario(PathBuf),
    #[error("the scenario does not fit the cluster: {0}")]
    Scenario(#[from] ScenarioError),
    #[error(transparent)]
    Settings(#[from] LoadSettingsError),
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

impl Explained for LabError {}

impl From<ExperimentError> for LabError {
    fn from(error: ExperimentError) -> Self {
        Self::Experiment(Box::new(error))
    }
}

impl Load {
    /// The experiment that puts this load on a cluster of `shape` while `scenario` is played.
    pub(crate) fn experiment(
        &self,
        shape: ClusterShape,
        scenario: Scenario,
        seed: u64,
    ) -> Result<Experiment, LabError> {
        let names = shape.names();
        let scenario = scenario.with_nemesis(seed, names.iter().map(|name| name.as_str()));
        scenario.check_nodes(names.iter().map(|name| name.as_str()))?;
        let kind = match (self.kind, self.settings.asks_registers()) {
            (BucketKind::Siblings, false) => ConflictPolicy::Siblings,
            (BucketKind::Lww, false) => ConflictPolicy::Lww,
            (BucketKind::Lww, true) => return Err(LoadSettingsError::NotForRegisters("--kind lww").into()),
            (BucketKind::Register, _) | (BucketKind::Siblings, true) => ConflictPolicy::Register,
        };
        let settings =
            if kind == ConflictPolicy::Register { &self.settings.for_registers()? } else { &self.settings };
        let keys = settings.records(shape);
        let workload = settings.workload(shape, seed)?;
        let mut configuration = json!({
            "members": names.len(),
            "preset": match shape {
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
        let mut cluster = self.repairs.cluster(shape);
        if kind != ConflictPolicy::Siblings {
            (configuration["kind"], cluster.kind) = (json!(kind), kind);
        }
        Ok(Experiment { cluster, scenario, workload, keys, seed, configuration })
    }

    /// The same with as many sessions and operations a second as a [shrunk](ShrunkExperiment) experiment has.
    pub(crate) fn as_shrunk(&self, shrunk: &ShrunkExperiment) -> Self {
        Self { settings: self.settings.as_shrunk(shrunk), ..self.clone() }
    }

    /// The flags that give this load again.
    pub(crate) fn flags(&self) -> String {
        let kind = match self.kind {
            BucketKind::Siblings => "",
            BucketKind::Lww => " --kind lww",
            BucketKind::Register => " --kind register",
        };
        self.settings.flags() + &self.repairs.flags() + kind
    }

    /// Makes a directory for one run's results, named by the time.
    pub(crate) fn directory(&self) -> Result<PathBuf, LabError> {
        let now = SystemTime::UNIX_EPOCH + SystemClock.now();
        let name = humantime::format_rfc3339_seconds(now).to_string().replace(':', "-");
        let failed = |path: &Path, source| LabError::Write { path: path.to_owned(), source };
        std::fs::create_dir_all(&self.out).map_err(|source| failed(&self.out, source))?;
        // A second run within the second gets a number.
        let names = std::iter::once(name.clone()).chain((2..).map(|number| format!("{name}-{number}")));
        for path in names.map(|name| self.out.join(name)) {
            match std::fs::create_dir(&path) {
                Ok(()) => return Ok(path),
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(source) => return Err(failed(&path, source)),
            }
        }
        unreachable!("there is always another number")
    }
}

/// A directory for the data of an experiment's members; it is deleted when it is dropped.
pub(crate) fn data_directory() -> Result<TempDir, LabError> {
    tempfile::tempdir().map_err(LabError::Data)
}

/// The real sockets and disks of this machine, with the members' data below `directory`.
pub(crate) fn this_machine(directory: &TempDir) -> SystemUnderTest {
    SystemUnderTest::Live { directory: directory.path().to_owned(), clock: Arc::new(SystemClock) }
}

/// Runs an experiment in real time until it ends or Ctrl-C.
pub(crate) async fn run_live(
    experiment: Experiment,
    world: SystemUnderTest,
    keep: HistoryStorage,
    shown: Shown,
) -> Result<ExperimentResults, LabError> {
    let mut display = Display::live(shown, &experiment.scenario.name);
    let mut on_progress = |progress| display.show(&progress);
    let before = cpu_time().zip(Some(Instant::now()));
    let running = experiment.run(world, keep, &mut on_progress);
    let findings = tokio::select! {
        biased;
        _ = asked_to_end() => Err(LabError::Interrupted),
        findings = Box::pin(running) => findings.map_err(LabError::from),
    };
    display.clear();
    let spent = before.and_then(|(before, begun)| Some((cpu_time()?.checked_sub(before)?, begun.elapsed())));
    findings.map(|mut findings| {
        findings.load.cpu_share = spent.map(|(spent, wall)| spent.as_secs_f64() / wall.as_secs_f64());
        findings
    })
}

/// CPU time this process has used, as the kernel counts it: fields 14 and 15 of proc(5)'s `stat`, in ticks of 10 ms. Not
/// known where there is no such file.
fn cpu_time() -> Option<Duration> {
    const TICK: Duration = Duration::from_millis(10);
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let fields = stat.rsplit(')').next()?.split_whitespace();
    let ticks: u32 = fields.skip(11).take(2).map_while(|ticks| ticks.parse::<u32>().ok()).sum();
    Some(TICK * ticks)
}

/// What the findings amount to; `command` runs the same again.
pub(crate) fn summarize(findings: &ExperimentResults, command: String) -> RunSummary {
    let about = RunDetails {
        command,
        program: concat!("chinwag ", env!("CARGO_PKG_VERSION")).to_owned(),
        leader: findings.leader.clone(),
        converged_after_ms: findings.converged_after.map(|it| it.as_secs_f64() * 1000.0),
        violations: findings.violations.clone(),
        unsent: findings.unsent,
        load: findings.load,
        repairs: RepairTotals::of(findings.activity.values()),
        exchanges: findings.exchanges.clone(),
        divergence: findings.divergence.clone(),
        convergence: findings.convergence.clone(),
        queues: findings.queues.clone(),
        failure_detector: findings.failure_detector.clone(),
        sessions: findings.sessions.clone(),
        linearizability: findings.linearizability,
    };
    RunSummary::new(&findings.history, measure(&findings.compact_history, &MetricsSettings::default()), about)
}

/// 0 if everything held that must hold, 1 otherwise. Where no operation was answered, nothing could break: that is said, and 4.
pub(crate) fn verdict(summary: &RunSummary) -> Exit {
    let held = summary.violations.is_empty() && summary.converged_after_ms.is_some();
    let answered = summary.operations.saturating_sub(summary.unknown + summary.errors);
    match (held, answered) {
        (false, _) => Exit::Broken,
        (true, 0) => {
            output::note("undecided: no operation was answered, so no invariant was put to the test");
            Exit::Undecided
        }
        (true, _) if summary.linearizability.is_some_and(|it| !it.is_decided()) => Exit::Undecided,
        (true, _) => Exit::Done,
    }
}

/// The results for a person: the table, what repaired what, the trace of a simulation, the files.
pub(crate) fn describe(findings: &ExperimentResults, summary: &RunSummary, files: &[PathBuf]) -> String {
    let mut text = table(summary);
    let unsent = format!("operations not sent in time: {}\n", findings.unsent);
    // Of another store's members nothing is known but their answers.
    if findings.activity.is_empty() {
        text.push_str(&format!("\n{unsent}"));
    } else {
        text.push_str(&format!("\n{}; {unsent}", describe_repairs(summary.repairs)));
        text.push_str(&describe_beliefs(&findings.failure_detector));
    }
    if findings.verdicts().reads() > 0 {
        text.push_str(&format!("by the members' own count: {}\n", findings.verdicts()));
    }
    if let Some(trace) = &findings.trace {
        text.push_str(&format!("trace {trace}\n"));
    }
    text.push('\n');
    for file in files {
        text.push_str(&format!("{}\n", file.display()));
    }
    text
}

/// What repaired what, as the beginning of a line.
pub(crate) fn describe_repairs(repairs: RepairTotals) -> String {
    let RepairTotals { by_reads, hints_delivered, keys_by_anti_entropy, rounds } = repairs;
    format!(
        "repairs: {by_reads} by reads, {hints_delivered} hints delivered, {keys_by_anti_entropy} keys by anti-entropy \
         in {rounds} rounds"
    )
}

/// What the members believed of each other, in a line.
pub(crate) fn describe_beliefs(beliefs: &FailureDetectorStats) -> String {
    let wrong = beliefs.wrongly_down.len();
    let mut text =
        format!("members: {wrong} times was a healthy one believed down by another that could reach it");
    if let Some(after) = beliefs.one_view_after_ms {
        text.push_str(&format!("; one view {after:.0} ms after the last heal"));
    }
    if let Some(after) = beliefs.restart_known_after_ms {
        text.push_str(&format!("; a restart known to all within {after:.0} ms"));
    }
    text.push('\n');
    text
}

/// Where the results of one run go. Dropped before they are whole, it takes away what is there of them.
#[derive(Debug)]
pub(crate) struct Results {
    directory: PathBuf,
    is_whole: bool,
}

impl Results {
    /// A new directory in `--out`.
    pub(crate) fn begin(load: &Load) -> Result<Self, LabError> {
        Ok(Self { directory: load.directory()?, is_whole: false })
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Where the history is written as it happens.
    pub(crate) fn history(&self) -> HistoryStorage {
        HistoryStorage::File(self.directory.join(RunFile::History.name()))
    }

    /// Writes a history that was kept in memory.
    pub(crate) fn write_history(&self, history: &History) -> Result<(), LabError> {
        let path = self.directory.join(RunFile::History.name());
        let write = || history.write(std::fs::File::create_new(&path)?)?.flush();
        write().map_err(|source| LabError::Write { path: path.clone(), source })
    }

    /// Writes the rest, and says which files there are.
    pub(crate) fn write(&mut self, summary: &RunSummary) -> Result<Vec<PathBuf>, LabError> {
        let files = [RunFile::History.name(), RunFile::Summary.name(), "report.html"];
        let files = files.map(|name| self.directory.join(name));
        let [_, json, html] = &files;
        for (path, text) in [(json, summary.to_json()), (html, report(summary))] {
            std::fs::write(path, text).map_err(|source| LabError::Write { path: path.clone(), source })?;
        }
        self.is_whole = true;
        Ok(files.into())
    }
}

impl Drop for Results {
    fn drop(&mut self) {
        if !self.is_whole {
            std::fs::remove_dir_all(&self.directory).ok();
        }
    }
}
