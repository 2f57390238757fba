//! `chinwag demo`: runs an in-process cluster under load and faults, and reports the results.

use std::path::{Path, PathBuf};

use chinwag_observer::lab::Experiment;

use super::format::ResultsOutputArgs;
use super::scenario;
use super::threshold::ThresholdArgs;
use super::{
    ExperimentArgs, ExperimentCommandError, RunDirectory, data_directory, describe_results, exit_for_summary,
    local_system, run_live, summarize,
};
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;

/// The name of the built-in scenario that runs by default.
const QUICKSTART: &str = "quickstart";

/// Run an in-process cluster under load and faults, and report read staleness
///
/// By default, the cluster has four nodes and the demo takes less than a minute. Exits with 1 if an invariant
/// was violated, for example if an acknowledged write was lost or the replicas did not converge.
#[derive(Debug, clap::Args)]
pub(crate) struct DemoCommand {
    /// Scenario to run: a TOML file or the name of a built-in scenario
    #[arg(long, value_name = "SCENARIO", default_value = QUICKSTART)]
    scenario: PathBuf,

    /// Random seed for the workload, the network faults and the nodes [default: the scenario's seed]
    #[arg(long)]
    seed: Option<u64>,

    #[command(flatten)]
    load: ExperimentArgs,

    #[command(flatten)]
    thresholds: ThresholdArgs,

    #[command(flatten)]
    output: ResultsOutputArgs,
}

impl DemoCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        self.thresholds.validate()?;
        let experiment = self.experiment()?;
        let mut run_directory = RunDirectory::create(&self.load)?;
        let format = self.output.format();
        let data = data_directory()?;
        let system = local_system(&data);
        let results =
            run_live(experiment, system, run_directory.history(), self.output.progress_mode()).await?;
        let summary = summarize(&results, self.replay_command());
        let files = run_directory.write(&summary)?;
        let text = format
            .map_or_else(|| describe_results(&results, &summary, &files), |format| format.render(&summary));
        output::print(&text)?;
        self.thresholds.apply(&summary, exit_for_summary(&summary))
    }

    fn experiment(&self) -> Result<Experiment, ExperimentCommandError> {
        let scenario = scenario::load(&self.scenario)?;
        let seed = self.seed.unwrap_or(scenario.seed);
        self.load.experiment(scenario::topology(&scenario, None), scenario, seed)
    }

    /// Returns the command line that repeats this run.
    fn replay_command(&self) -> String {
        let scenario = Some(&self.scenario).filter(|path| path.as_path() != Path::new(QUICKSTART));
        let scenario = scenario.map(|path| format!(" --scenario {}", path.display()));
        let seed = self.seed.map(|seed| format!(" --seed {seed}"));
        let flags = [scenario, seed].into_iter().flatten().collect::<String>();
        format!("chinwag demo{flags}{}", self.load.flags())
    }
}
