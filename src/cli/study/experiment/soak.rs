//! `chinwag experiment soak`: simulates consecutive seeds on all cores, until the time is up, the seeds are
//! exhausted, or a seed violates an invariant.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use chinwag_observer::batch::{BatchRunner, SoakExtent, SoakOutcome, SoakPlan};
use chinwag_observer::experiment::ExperimentResults;
use chinwag_observer::results::{
    DEFAULT_RUNS_DIRECTORY, FailingSeed, RunDirectory, Shard, ShardResults, ShardWriter, SoakReport,
};
use chinwag_observer::spec::{ExperimentSpec, SeedRange};

use super::batch::{WorkerArgs, with_progress};
use super::file;
use super::settings::SettingsArgs;
use super::treatments::RunMode;
use super::violation::{replay_command, shrink_into};
use crate::cli::failure::{CliError, Diagnostic, Exit, RandomnessError};
use crate::cli::output;

/// The cluster size if neither `--nodes` nor the experiment sets it.
const DEFAULT_CLUSTER_SIZE: u8 = 8;

/// Simulate many seeds to search for an invariant violation
///
/// The command simulates consecutive seeds on all cores, until the time given by --minutes has passed or all
/// --seeds have been simulated. At the first seed that violates an invariant, it prints the command that
/// replays the seed, and exits with 5. Ctrl-C stops the search and prints the results so far.
///
/// Without an EXPERIMENT, the command runs a swarm test. Each seed uses a random subset of chinwag's features
/// under a random subset of the faults. A table shows which pairs of feature and fault were exercised.
///
/// With an EXPERIMENT, every seed runs that experiment, and a failing seed is reduced to a smaller scenario. Unless
/// the file or the flags say otherwise, the cluster has 8 nodes and the consistency level is `mixed`. If several
/// levels are listed, consecutive seeds use them in turn.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("extent").args(["minutes", "seeds"]).required(true))]
#[command(after_long_help = "Examples:
  # Test all features against all faults for ten minutes
  chinwag experiment soak --minutes 10

  # Simulate the first of four shards of 1,000 seeds
  chinwag experiment soak storm --seeds 1000 --shard 0/4 --out shards")]
pub(crate) struct SoakCommand {
    /// Experiment to run: a TOML file or a built-in experiment [default: the swarm test]
    #[arg(value_name = "EXPERIMENT")]
    scenario: Option<PathBuf>,

    /// Duration of the search, e.g. 10 or 0.5
    ///
    /// When the time is up, any simulations that are in progress are allowed to finish.
    #[arg(long, value_parser = parse_minutes)]
    minutes: Option<Duration>,

    /// Seeds to simulate: a count, or a range such as 1001..2000
    #[arg(long)]
    seeds: Option<SeedRange>,

    /// First seed to simulate with --minutes [default: a random seed]
    #[arg(long, value_name = "SEED", conflicts_with = "seeds", hide_short_help = true)]
    first_seed: Option<u64>,

    /// Run only shard I of N of --seeds, counting from 0, e.g. 0/4
    ///
    /// The command writes the file I-of-N.shard to the output directory. `chinwag experiment merge` combines the
    /// files of all shards.
    #[arg(long, value_name = "I/N", conflicts_with = "minutes")]
    shard: Option<Shard>,

    /// Do not search for a smaller scenario that violates the same invariant
    #[arg(long, hide_short_help = true)]
    no_shrink: bool,

    /// Output directory for the shard file, and for the results of a failing seed
    #[arg(long, value_name = "DIR", default_value = DEFAULT_RUNS_DIRECTORY, hide_short_help = true)]
    out: PathBuf,

    #[command(flatten)]
    workers: WorkerArgs,

    #[command(flatten)]
    settings: SettingsArgs,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a positive number of minutes such as 10 or 0.5, and at most 30 days")]
struct ParseMinutesError;

fn parse_minutes(text: &str) -> Result<Duration, ParseMinutesError> {
    let minutes = text.parse::<f64>().ok().filter(|minutes| *minutes > 0.0);
    let duration = minutes.and_then(|minutes| Duration::try_from_secs_f64(minutes * 60.0).ok());
    duration.filter(|duration| *duration <= chinwag_fuzz_net::Scenario::DURATION_MAX).ok_or(ParseMinutesError)
}

#[derive(Debug, thiserror::Error)]
#[error("the swarm test chooses its own settings, and does not accept {0}")]
struct SwarmSettingsError(String);

impl Diagnostic for SwarmSettingsError {
    fn hint(&self) -> Option<String> {
        Some("name an experiment, as in `chinwag experiment soak nemesis`".to_owned())
    }
}

impl SoakCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        let plan = SoakPlan { treatments: self.treatments()?, extent: self.extent()? };
        let new_writer = |(shard, seeds)| ShardWriter::for_soak(shard, &self.out, &plan.treatments, seeds);
        let writer = self.shard.zip(self.seeds).map(new_writer).transpose()?;
        let runner = self.workers.runner()?;
        let replay = |seed| self.replay_command(plan.treatment(seed), seed);
        let SoakOutcome { report, failing_run } =
            with_progress(|on_event| runner.soak(&plan, &replay, on_event))?;

        if let Some(shard) = self.shard {
            output::print(&format!("Shard {shard}: "))?;
        }
        let mut exit = print_report(&report)?;
        if report.is_interrupted {
            // A range of seeds that was not finished has not passed.
            if self.seeds.is_some() || report.seed_count() == 0 {
                exit = exit.max(Exit::Undecided);
            }
        } else if let Some(writer) = writer {
            let path = writer.write(&ShardResults::Soak(report.clone()))?;
            output::print(&format!("{}\n", path.display()))?;
        }
        if let Some((failure, results)) = report.failure().zip(failing_run)
            && let Some(treatment) = plan.treatment(failure.seed)
        {
            self.save_violation(&runner, treatment, failure, &results)?;
        }
        Ok(exit)
    }

    fn extent(&self) -> Result<SoakExtent, RandomnessError> {
        if let Some(seeds) = self.seeds {
            return Ok(SoakExtent::Seeds { seeds, shard: self.shard.unwrap_or(Shard::WHOLE) });
        }
        let first_seed = self.first_seed.map_or_else(getrandom::u64, Ok).map_err(RandomnessError)?;
        Ok(SoakExtent::Timed { first_seed, limit: self.minutes.expect("clap requires --seeds or --minutes") })
    }

    fn treatments(&self) -> Result<Vec<ExperimentSpec>, CliError> {
        let overrides = self.settings.overrides();
        let file = match &self.scenario {
            Some(path) => file::load(path)?.with_default("nodes", DEFAULT_CLUSTER_SIZE),
            None if overrides.is_empty() => return Ok(Vec::new()),
            None => return Err(SwarmSettingsError(self.settings.flags().trim().to_owned()).into()),
        };
        let mut spec = file.resolve(&overrides)?;
        if !spec.kind().has_registers() {
            spec = file.with_default("consistency", "mixed").resolve(&overrides)?;
        }
        Ok(spec.treatments())
    }

    /// Saves the results of a failing seed, and shrinks its scenario.
    fn save_violation(
        &self,
        runner: &BatchRunner,
        treatment: &ExperimentSpec,
        failure: &FailingSeed,
        results: &ExperimentResults,
    ) -> Result<(), CliError> {
        let mut directory =
            RunDirectory::create(&self.out, std::slice::from_ref(treatment), SystemTime::now())?;
        let name = treatment.treatment_name();
        directory.write_history(&name, &results.history)?;
        let summary = results.summarize(name, failure.replay.clone());
        directory.write_treatment(&summary)?;
        let report = directory.finish(&[summary])?;
        output::print(&format!("Report: {}\n", report.display()))?;
        if self.no_shrink {
            return Ok(());
        }
        let shrunk = shrink_into(runner, directory.path(), treatment, failure.seed, results)?;
        output::print(&shrunk.unwrap_or_default())
    }

    fn replay_command(&self, treatment: Option<&ExperimentSpec>, seed: u64) -> String {
        let Some((scenario, treatment)) = self.scenario.as_ref().zip(treatment) else {
            return format!("chinwag experiment soak --seeds {seed}..{seed}");
        };
        let given = &self.settings;
        // `experiment run` has another default for the number of nodes.
        let settings =
            treatment.topology.nodes.map_or_else(|| given.clone(), |nodes| given.with("nodes", nodes));
        replay_command(RunMode::Simulated, scenario, seed, &settings, treatment)
    }
}

/// Prints the totals and the verdict, and returns the exit status.
pub(super) fn print_report(report: &SoakReport) -> Result<Exit, CliError> {
    output::print(&report.to_string())?;
    Ok(match (report.failure(), report.linearizability()) {
        (Some(_), _) => Exit::Violation,
        (None, Some(result)) if !result.is_decided() => Exit::Undecided,
        (None, _) => Exit::Success,
    })
}

#[cfg(test)]
mod tests {
    use chinwag_fuzz_net::Scenario;

    use super::*;

    #[test]
    fn minutes_are_a_positive_number() {
        assert_eq!(parse_minutes("0.5"), Ok(Duration::from_secs(30)));
        for text in ["", "0", "-1", "nan", "inf", "ten"] {
            assert!(parse_minutes(text).is_err(), "{text}");
        }
    }

    #[test]
    fn nemesis_scenario_generates_faults_for_any_seed() {
        let scenario = file::load("nemesis".as_ref()).unwrap().resolve(&[]).unwrap().scenario;
        for seed in [0, 7, u64::MAX] {
            let generated = scenario.with_nemesis(seed, ["node0", "node1", "node2"]);
            assert!(!generated.fault_steps().is_empty());
            assert_eq!(Scenario::parse(&generated.to_toml()).unwrap().to_toml(), generated.to_toml());
        }
    }
}
