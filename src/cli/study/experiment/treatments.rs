//! Runs each treatment of an experiment with one or more seeds, saves the results and prints them. `demo`
//! and `experiment run` share this code.
//!
//! Each treatment has a new cluster with new clients. Simulated treatments run in parallel. In real time,
//! treatments run one after another, so that they do not compete for the CPU.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use chinwag_adapters::ExternalStoreError;
use chinwag_observer::batch::{BatchError, BatchRunner, PlannedSimulation};
use chinwag_observer::experiment::{Experiment, ExperimentResults, HistoryStorage};
use chinwag_observer::overview::{brief_overview, overview};
use chinwag_observer::results::{DEFAULT_RUNS_DIRECTORY, FailingSeed, RunDirectory};
use chinwag_observer::sessions::GuaranteeOutcome;
use chinwag_observer::spec::ExperimentSpec;
use chinwag_observer::summary::{RepeatedRun, RunSummary};
use chinwag_text::terminal;
use serde_json::Value as Json;

use super::batch::WorkerArgs;
use super::display::{ProgressMode, RunDisplays};
use super::external_target::{ExternalTarget, LoadedStore};
use super::format::ResultsOutputArgs;
use super::measures::MeasuresArgs;
use super::settings::SettingsArgs;
use super::threshold::ThresholdArgs;
use super::violation::{replay_command, shrink_into};
use super::{ExperimentCommandError, data_directory, describe_details, exit_for_summaries, run_live};
use crate::cli::failure::{CliError, Exit};
use crate::cli::signals::shutdown_signal;
use crate::cli::{output, unoptimized};

/// The system that an experiment runs on.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RunMode<'a> {
    Simulated,
    Live,
    /// Another store, or a running cluster.
    External(&'a LoadedStore<'a>),
}

/// The flags of `experiment run` that apply in every mode. `demo` has only a few of them.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct RunArgs {
    /// Random seed for the workload, the faults and the nodes [default: the file's seed]
    #[arg(long)]
    seed: Option<u64>,

    /// Run with COUNT consecutive seeds; 5 or more give confidence intervals
    ///
    /// `chinwag experiment compare` also needs at least 5 seeds to test a difference. The default is 1.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=1000))]
    repeat: Option<u16>,

    /// Do not search for a smaller experiment that violates the same invariant
    #[arg(long, hide_short_help = true)]
    no_shrink: bool,

    #[command(flatten)]
    pub(crate) settings: SettingsArgs,

    #[command(flatten)]
    output: ResultsOutputArgs,

    #[command(flatten)]
    measures: MeasuresArgs,

    /// Also print all statistics of each level's first seed
    #[arg(short, long, hide_short_help = true)]
    verbose: bool,

    /// Directory in which each run creates a subdirectory for its results
    #[arg(long, value_name = "DIR", default_value = DEFAULT_RUNS_DIRECTORY, hide_short_help = true)]
    out: PathBuf,

    #[command(flatten)]
    thresholds: ThresholdArgs,

    #[command(flatten)]
    workers: WorkerArgs,

    /// Whether the results must fit on one screen.
    #[arg(skip)]
    is_brief: bool,
}

/// A treatment with one seed, or its baseline without session guarantees.
struct PlannedRun {
    label: String,
    /// The line to print when the run starts.
    announcement: Option<String>,
    experiment: Experiment,
    storage: HistoryStorage,
    /// Whether a simulation records traces. Only the report of the first seed shows them.
    traces: bool,
}

/// The results of all treatments.
#[derive(Default)]
struct TreatmentResults<'a> {
    summaries: Vec<RunSummary>,
    /// The output of `--verbose`.
    details: String,
    first_failure: Option<(&'a ExperimentSpec, FailingSeed, ExperimentResults)>,
}

/// The runs whose results have not been collected yet, in their planned order.
enum PendingRuns<'a> {
    Simulated(Box<dyn Iterator<Item = Result<ExperimentResults, BatchError>> + 'a>),
    RealTime { runs: std::vec::IntoIter<PlannedRun>, mode: RunMode<'a>, displays: RunDisplays },
}

impl RunArgs {
    /// Returns the arguments for the given values of `--repeat`, `--live-view` and `--out`, and no other flag.
    pub(crate) fn for_demo(repeat: Option<u16>, live_view: bool, out: PathBuf) -> Self {
        Self { repeat, output: ResultsOutputArgs::table(live_view), out, is_brief: true, ..Self::default() }
    }

    /// Runs the treatments of `spec`, which was read from `file`.
    pub(crate) async fn run(
        &self,
        file: &Path,
        spec: &ExperimentSpec,
        mode: RunMode<'_>,
    ) -> Result<Exit, CliError> {
        let running = Box::pin(self.run_treatments(file, spec, mode));
        // Simulations and external stores have their own signal handling.
        if !matches!(mode, RunMode::Live) {
            return running.await;
        }
        tokio::select! {
            biased;
            _ = shutdown_signal() => Err(ExperimentCommandError::Interrupted.into()),
            exit = running => exit,
        }
    }

    async fn run_treatments(
        &self,
        file: &Path,
        spec: &ExperimentSpec,
        mode: RunMode<'_>,
    ) -> Result<Exit, CliError> {
        let first_seed = self.seed.unwrap_or(spec.scenario.seed);
        let seeds =
            Vec::from_iter((0..self.repeat.unwrap_or(1)).map(|index| first_seed.wrapping_add(index.into())));
        let treatments = spec.treatments();
        let format = self.output.format();
        self.thresholds.validate()?;
        format.map_or(Ok(()), |format| format.check_treatments(treatments.len()))?;
        let experiments = treatments
            .iter()
            .map(|treatment| seeds.iter().map(|&seed| mode.experiment(treatment, seed)).collect());
        let experiments: Vec<Vec<Experiment>> = experiments.collect::<Result<_, _>>()?;
        warn_if_preload_is_large(experiments.iter().flatten());

        let runner = if matches!(mode, RunMode::Simulated) {
            Some(self.runner()?)
        } else {
            unoptimized::warn_before_measurement();
            None
        };
        let has_baselines = spec.workload.guarantee.is_some();
        let scratch = has_baselines.then(data_directory).transpose()?;
        let mut directory = RunDirectory::create(&self.out, &treatments, SystemTime::now())?;
        let runs = plan_runs(&treatments, experiments, &directory, scratch.as_ref().map(AsRef::as_ref));
        let displays = RunDisplays::new(self.output.progress_mode());
        let pending = match &runner {
            Some(runner) => PendingRuns::simulated(runner, runs, displays),
            None => PendingRuns::RealTime { runs: runs.into_iter(), mode, displays },
        };
        let replay =
            |treatment: &ExperimentSpec, seed| replay_command(mode, file, seed, &self.settings, treatment);
        let collected = self.collect(pending, &treatments, &seeds, replay, &mut directory).await;
        if directory.has_partial_results() {
            output::print_stderr(&format!("The results so far are in {}.", directory.path().display()));
        }
        let TreatmentResults { summaries, details, first_failure } = collected?;
        let report = directory.finish(&summaries)?;
        let overview = if self.is_brief { brief_overview } else { overview };
        match format {
            Some(format) => format.print(&summaries)?,
            None => {
                let measures = self.measures.tables_of_runs(&summaries);
                let report = terminal::inline(&report.to_string_lossy()).into_owned();
                output::print(&format!("{}{measures}{details}Report: {report}\n", overview(&summaries)))?;
            }
        }

        if let Some((treatment, failure, results)) = first_failure {
            self.print_message(&failure.to_string())?;
            if let Some(runner) = runner.as_ref().filter(|_| !self.no_shrink) {
                let shrunk = shrink_into(runner, directory.path(), treatment, failure.seed, &results)?;
                self.print_message(&shrunk.unwrap_or_default())?;
            }
        }
        self.thresholds.apply(&summaries, exit_for_summaries(&summaries))
    }

    /// Returns the runner for simulated treatments. The live view can show only one run at a time.
    fn runner(&self) -> Result<BatchRunner, CliError> {
        let runner = self.workers.runner()?;
        let has_live_view = self.output.progress_mode() == ProgressMode::LiveView;
        Ok(if has_live_view { runner.with_jobs(NonZeroUsize::MIN) } else { runner })
    }

    /// Waits for the runs of each treatment in turn, and saves the treatment's results in `directory`.
    async fn collect<'a>(
        &self,
        mut pending: PendingRuns<'_>,
        treatments: &'a [ExperimentSpec],
        seeds: &[u64],
        replay: impl Fn(&ExperimentSpec, u64) -> String,
        directory: &mut RunDirectory,
    ) -> Result<TreatmentResults<'a>, CliError> {
        let mut collected = TreatmentResults::default();
        for treatment in treatments {
            let mut repeated = RepeatedRun::new(treatment.treatment_name(), replay(treatment, seeds[0]));
            for &seed in seeds {
                let is_first = seed == seeds[0];
                let mut results = pending.next(directory).await?;
                if let Some(guarantees) = treatment.workload.guarantee.filter(|_| is_first) {
                    let baseline = pending.next(directory).await?;
                    if let Some(sessions) = &mut results.sessions {
                        sessions.without = Some(GuaranteeOutcome::of(&baseline.compact_history, guarantees));
                    }
                }
                if self.verbose && is_first {
                    let summary = results.summarize(treatment.treatment_name(), String::new());
                    collected.details.push_str(&describe_details(&results, &summary));
                }
                repeated.add(&results);
                if let Some(failure) = results.failure(seed, replay(treatment, seed)) {
                    collected.first_failure.get_or_insert((treatment, failure, results));
                }
            }
            let mut summary = repeated.finish().expect("there is at least one seed");
            summary.command.extend(self.repeat.map(|count| format!(" --repeat {count}")));
            directory.write_treatment(&summary)?;
            collected.summaries.push(summary);
        }
        Ok(collected)
    }

    /// Prints `text` on standard output, or on standard error if standard output is reserved for a
    /// machine-readable document.
    fn print_message(&self, text: &str) -> Result<(), CliError> {
        if self.output.format().is_some() {
            output::print_stderr(text.trim_end());
            return Ok(());
        }
        output::print(text)
    }
}

impl RunMode<'_> {
    /// Builds a treatment's experiment, and checks that the system supports it.
    fn experiment(self, treatment: &ExperimentSpec, seed: u64) -> Result<Experiment, ExperimentCommandError> {
        let mut experiment = treatment.experiment(seed)?;
        experiment.configuration["simulated"] = matches!(self, Self::Simulated).into();
        if let Self::External(LoadedStore { target, store, .. }) = self {
            store.check_support(&experiment)?;
            describe_store(target, &mut experiment.configuration);
        }
        Ok(experiment)
    }
}

/// Warns if a run will write so many records before its workload that it needs a gigabyte of memory or more.
fn warn_if_preload_is_large<'a>(experiments: impl Iterator<Item = &'a Experiment>) {
    /// The memory for one preloaded record: its replicas in this process, and its operation in the history.
    const BYTES_PER_RECORD: u64 = 7_500;
    let preloading = experiments.filter(|experiment| experiment.workload.preload);
    let records = preloading.map(|experiment| experiment.keys.len() as u64).max().unwrap_or(0);
    if let gigabytes @ 1.. = records * BYTES_PER_RECORD / 1_000_000_000 {
        output::print_stderr(&format!(
            "warning: each run first writes {records} records, which takes about {gigabytes} GB of memory\n\
             hint: lower --records, or use the workload `mixed`, which writes a record when it first chooses it"
        ));
    }
}

/// Lists the runs of `treatments`, each of which has one experiment per seed. With session guarantees, the first
/// seed is followed by a baseline without them, whose history goes to the directory `scratch`.
fn plan_runs(
    treatments: &[ExperimentSpec],
    experiments: Vec<Vec<Experiment>>,
    directory: &RunDirectory,
    scratch: Option<&Path>,
) -> Vec<PlannedRun> {
    let count: usize = experiments.iter().map(Vec::len).sum();
    let repetitions = treatments.iter().zip(experiments).flat_map(|(treatment, by_seed)| {
        by_seed
            .into_iter()
            .enumerate()
            .map(|(index, experiment)| (treatment.treatment_name(), index == 0, experiment))
    });
    let mut runs = Vec::new();
    for (index, (name, is_first, mut experiment)) in repetitions.enumerate() {
        runs.push(PlannedRun {
            label: name.clone(),
            announcement: (count > 1).then(|| format!("run {} of {count}: {name}", index + 1)),
            experiment: experiment.clone(),
            storage: if is_first {
                directory.history(&name)
            } else {
                directory.repeated_history(&name, experiment.seed)
            },
            traces: is_first,
        });
        if is_first && let Some((_, scratch)) = experiment.workload.guarantee.take().zip(scratch) {
            runs.push(PlannedRun {
                label: format!("{name} (baseline)"),
                announcement: Some("repeating the run without session guarantees".to_owned()),
                experiment,
                storage: HistoryStorage::File(scratch.join(name)),
                traces: true,
            });
        }
    }
    runs
}

impl<'a> PendingRuns<'a> {
    fn simulated(runner: &'a BatchRunner, runs: Vec<PlannedRun>, displays: RunDisplays) -> Self {
        let width = runs.iter().map(|run| run.label.len()).max().unwrap_or(0);
        let simulations =
            runs.into_iter().map(move |PlannedRun { label, announcement, experiment, storage, traces }| {
                displays.announce(announcement.as_deref());
                let mut display = displays.simulated(&experiment.scenario.name, &format!("{label:width$}"));
                let on_progress = Box::new(move |progress| display.show(&progress));
                PlannedSimulation { label, experiment, storage, traces, on_progress }
            });
        Self::Simulated(Box::new(runner.simulate(simulations)))
    }

    /// Waits for the results of the next run. If an external store fails, keeps the history in `directory`.
    async fn next(&mut self, directory: &mut RunDirectory) -> Result<ExperimentResults, CliError> {
        let (run, mode, displays) = match self {
            Self::Simulated(results) => return Ok(results.next().expect("the run was planned")?),
            Self::RealTime { runs, mode, displays } => {
                (runs.next().expect("the run was planned"), mode, displays)
            }
        };
        let PlannedRun { label, announcement, experiment, storage, .. } = run;
        displays.announce(announcement.as_deref());
        let store = if let RunMode::External(loaded) = *mode { Some(loaded) } else { None };
        let results = run_live(experiment, store, storage.clone(), displays.mode).await;
        if let Err(ExperimentCommandError::Store(ExternalStoreError::AdapterFailed { .. })) = results
            && let HistoryStorage::File(history) = storage
            && history.exists()
        {
            directory.keep_histories(&label);
            output::print_stderr(&format!("The history up to the failure is in {}.", history.display()));
        }
        Ok(results?)
    }
}

/// Replaces the chinwag-specific settings in a run's recorded configuration with the name of the external
/// store.
fn describe_store(store: &ExternalTarget, configuration: &mut Json) {
    const CHINWAG_SETTINGS: [&str; 9] = [
        "preset",
        "n",
        "kind",
        "read_fanout",
        "speculative_retry_ms",
        "read_repair",
        "hinted_handoff",
        "delete_retention",
        "anti_entropy_ms",
    ];
    if let Json::Object(settings) = configuration {
        settings.retain(|name, _| !CHINWAG_SETTINGS.contains(&name.as_str()));
        if store.is_already_running() {
            settings.remove("nodes");
        }
        if !store.is_chinwag() {
            settings.remove("strict");
        }
        settings.insert("store".to_owned(), Json::String(store.to_string()));
    }
}
