//! Runs each treatment of an experiment with one seed, saves the results and prints them. `demo` and `observe`
//! share this code.
//!
//! Treatments run one after another, each on a new cluster with new clients, so that they compete neither for
//! keys nor, in real time, for the CPU.

use std::fmt;
use std::path::{Path, PathBuf};

use chinwag_observer::experiment::{
    Experiment, ExperimentResults, ExternalStoreError, HistoryStorage, SystemUnderTest,
};
use chinwag_observer::overview::overview;
use chinwag_observer::sessions::GuaranteeOutcome;
use chinwag_observer::spec::ExperimentSpec;
use serde_json::Value as Json;

use super::display::{ExperimentDisplay, ProgressMode};
use super::external_target::{ExternalTarget, LoadedStore};
use super::format::ResultsOutputArgs;
use super::parallel::run_outside_runtime;
use super::run_directory::RunDirectory;
use super::runs::DEFAULT_RUNS_DIRECTORY;
use super::settings::{SettingsArgs, quote};
use super::threshold::ThresholdArgs;
use super::violation::{describe_seed, describe_violation, replay_command, shrink_into};
use super::{
    ExperimentCommandError, data_directory, describe_details, exit_for_summaries, local_system, run_live,
    summarize,
};
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;
use crate::cli::signals::shutdown_signal;

/// The system that an experiment runs on.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RunMode<'a> {
    Simulated,
    Live,
    /// Another store, or a running cluster.
    External(&'a LoadedStore<'a>),
}

/// Formats the flag of `observe` that selects the mode.
impl fmt::Display for RunMode<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Simulated => f.write_str("--sim"),
            Self::Live => f.write_str("--live"),
            Self::External(loaded) => write!(f, "--store {}", quote(&loaded.target.to_string())),
        }
    }
}

/// The flags that `demo` and `observe` share.
#[derive(Debug, clap::Args)]
pub(crate) struct RunArgs {
    /// Random seed for the workload, the faults and the nodes [default: the file's seed]
    #[arg(long)]
    seed: Option<u64>,

    /// Do not search for a smaller experiment that violates the same invariant
    #[arg(long, hide_short_help = true)]
    no_shrink: bool,

    #[command(flatten)]
    pub(crate) settings: SettingsArgs,

    #[command(flatten)]
    pub(crate) output: ResultsOutputArgs,

    /// Also print all statistics of each run
    #[arg(short, long, hide_short_help = true)]
    verbose: bool,

    /// Directory in which each run creates a subdirectory for its results
    #[arg(long, value_name = "DIR", default_value = DEFAULT_RUNS_DIRECTORY, hide_short_help = true)]
    out: PathBuf,

    #[command(flatten)]
    thresholds: ThresholdArgs,
}

impl RunArgs {
    /// Runs the treatments of `spec`, which was read from `file`.
    pub(crate) async fn run(
        &self,
        file: &Path,
        spec: &ExperimentSpec,
        mode: RunMode<'_>,
    ) -> Result<Exit, CliError> {
        let running = Box::pin(self.run_treatments(file, spec, mode));
        // A simulation blocks this task and starts no processes, so signals keep their default action.
        // An external store has its own signal handling.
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
        let seed = self.seed.unwrap_or(spec.scenario.seed);
        let treatments = spec.treatments();
        let format = self.output.format();
        self.thresholds.validate()?;
        format.map_or(Ok(()), |format| format.check_treatments(treatments.len()))?;
        let experiments = treatments.iter().map(|treatment| mode.experiment(treatment, seed));
        let experiments: Vec<Experiment> = experiments.collect::<Result<_, _>>()?;

        let mut directory = RunDirectory::create(&self.out, &treatments)?;
        let mut summaries = Vec::new();
        let mut details = String::new();
        let mut first_failure = None;
        for (treatment, experiment) in treatments.iter().zip(experiments) {
            let name = treatment.treatment_name();
            if treatments.len() > 1 {
                self.announce(&format!("run {} of {}: {name}", summaries.len() + 1, treatments.len()));
            }
            let results = self.run_treatment(experiment, mode, directory.history(&name)).await;
            if let Err(ExperimentCommandError::Store(
                ExternalStoreError::AdapterFailed { .. } | ExternalStoreError::UnreadableReplica { .. },
            )) = results
            {
                directory.keep_history(&name);
            }
            let results = results?;
            let command = replay_command(mode, file, seed, &self.settings, treatment);
            let summary = summarize(&results, name, command.clone());
            if self.verbose {
                details.push_str(&describe_details(&results, &summary));
            }
            directory.write_treatment(&summary)?;
            summaries.push(summary);
            if let Some(violation) = describe_violation(&results) {
                first_failure
                    .get_or_insert_with(|| (treatment, describe_seed(seed, &violation, &command), results));
            }
        }
        let report = directory.finish(&summaries)?;
        output::print(&match format {
            Some(format) => format.render(&summaries)?,
            None => format!("{details}{}Report: {}\n", overview(&summaries), report.display()),
        })?;

        if let Some((treatment, description, results)) = first_failure {
            self.print_message(&description)?;
            if matches!(mode, RunMode::Simulated) && !self.no_shrink {
                let shrunk =
                    run_outside_runtime(|| shrink_into(directory.path(), treatment, seed, &results))?;
                self.print_message(&shrunk.unwrap_or_default())?;
            }
        }
        self.thresholds.apply(&summaries, exit_for_summaries(&summaries))
    }

    /// Runs one treatment. A run with session guarantees is repeated without them, for comparison.
    async fn run_treatment(
        &self,
        mut experiment: Experiment,
        mode: RunMode<'_>,
        storage: HistoryStorage,
    ) -> Result<ExperimentResults, ExperimentCommandError> {
        let progress = self.output.progress_mode();
        let mut results = mode.run(experiment.clone(), storage, progress).await?;
        if let Some((sessions, guarantees)) =
            results.sessions.as_mut().zip(experiment.workload.guarantees.take())
        {
            self.announce("repeating the run without session guarantees");
            let scratch = data_directory()?;
            let storage = HistoryStorage::File(scratch.path().join("history"));
            let baseline = mode.run(experiment, storage, progress).await?;
            sessions.without = Some(GuaranteeOutcome::of(&baseline.compact_history, guarantees));
        }
        Ok(results)
    }

    fn announce(&self, text: &str) {
        if self.output.progress_mode() != ProgressMode::Nothing {
            output::print_stderr(text);
        }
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
            experiment.check_support(store)?;
            describe_store(target, &mut experiment.configuration);
        }
        Ok(experiment)
    }

    async fn run(
        self,
        experiment: Experiment,
        storage: HistoryStorage,
        progress: ProgressMode,
    ) -> Result<ExperimentResults, ExperimentCommandError> {
        match self {
            Self::Simulated => run_outside_runtime(|| {
                let mut display = ExperimentDisplay::simulated(progress, &experiment.scenario.name);
                let results = experiment.simulate_into(storage, &mut |progress| display.show(&progress));
                Ok(results?)
            }),
            Self::Live => {
                let data = data_directory()?;
                run_live(experiment, local_system(&data), storage, progress).await
            }
            Self::External(loaded) => {
                let (context, _data) = loaded.new_context()?;
                let system = SystemUnderTest::ExternalStore { store: loaded.store.clone(), context };
                run_live(experiment, system, storage, progress).await
            }
        }
    }
}

/// Replaces the chinwag-specific settings in a run's recorded configuration with the name of the external
/// store.
fn describe_store(store: &ExternalTarget, configuration: &mut Json) {
    const CHINWAG_SETTINGS: [&str; 8] = [
        "preset",
        "n",
        "kind",
        "durability",
        "read_repair",
        "hinted_handoff",
        "anti_entropy_ms",
        "primaries",
    ];
    if let Json::Object(settings) = configuration {
        settings.retain(|name, _| !CHINWAG_SETTINGS.contains(&name.as_str()));
        if store.is_already_running() && store.node_count().is_none() {
            settings.remove("members");
        }
        settings.insert("store".to_owned(), Json::String(store.to_string()));
    }
}
