//! `chinwag experiment soak`: simulates consecutive seeds on all cores, until the time is up, the seeds are
//! exhausted, or a seed violates an invariant.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use chinwag_history::invariants::bounds_only_note;
use chinwag_observer::experiment::{ExperimentError, ExperimentResults, SwarmCoverage, SwarmRun};
use chinwag_observer::registers::LinearizabilityResult;
use chinwag_observer::spec::{ExperimentSpec, SeedRange};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::oneshot;

use super::batch::{Shard, ShardWriter, WorkerArgs, WorkerEvent, Workers, time_left};
use super::merge::ShardResults;
use super::run::RunMode;
use super::run_directory::RunDirectory;
use super::runs::DEFAULT_RUNS_DIRECTORY;
use super::settings::SettingsArgs;
use super::violation::{describe_seed, describe_violation, replay_command, shrink_into};
use super::{ExperimentCommandError, file, summarize};
use crate::cli::failure::{CliError, Diagnostic, Exit, RandomnessError};
use crate::cli::output;
use crate::cli::output::progress::ProgressReporter;
use crate::cli::signals::shutdown_signal;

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
#[error("expected a positive number of minutes, such as 10 or 0.5")]
struct ParseMinutesError;

fn parse_minutes(text: &str) -> Result<Duration, ParseMinutesError> {
    let minutes = text.parse::<f64>().ok().filter(|minutes| *minutes > 0.0);
    let duration = minutes.and_then(|minutes| Duration::try_from_secs_f64(minutes * 60.0).ok());
    duration.ok_or(ParseMinutesError)
}

#[derive(Debug, thiserror::Error)]
#[error("the swarm test chooses its own settings, and does not accept {0}")]
struct SwarmSettingsError(String);

impl Diagnostic for SwarmSettingsError {
    fn hint(&self) -> Option<String> {
        Some("name an experiment, as in `chinwag experiment soak nemesis`".to_owned())
    }
}

/// A soak run in progress. An *offset* is a seed's distance from the first seed.
#[derive(Debug)]
struct SoakSearch {
    command: SoakCommand,
    /// Empty in a swarm test.
    treatments: Vec<ExperimentSpec>,
    report: SoakReport,
    /// The results of the failing seeds, by offset. `None` in a swarm test, or if the simulation panicked.
    failures: BTreeMap<u64, Option<ExperimentResults>>,
}

/// The results of a soak run, or of one shard.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct SoakReport {
    first_seed: u64,
    /// The finished seeds, by offset.
    records: BTreeMap<u64, SeedRecord>,
    is_interrupted: bool,
}

/// The result of one seed.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct SeedRecord {
    operations: usize,
    virtual_time: Duration,
    linearizability: Option<LinearizabilityResult>,
    bounds_only_counters: u64,
    coverage: Option<SwarmCoverage>,
    /// The description and the replay command of a violation or a panic.
    failure: Option<String>,
}

impl SoakCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let treatments = self.treatments()?;
        let first_seed = match self.seeds.map(SeedRange::first).or(self.first_seed) {
            Some(seed) => seed,
            None => getrandom::u64().map_err(RandomnessError)?,
        };
        let report = SoakReport { first_seed, ..SoakReport::default() };
        SoakSearch { command: self, treatments, report, failures: BTreeMap::new() }.run().await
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
}

impl SoakSearch {
    async fn run(mut self) -> Result<Exit, CliError> {
        let writer = self.shard_writer()?;
        let progress = ProgressReporter::new(
            self.command.minutes.map_or_else(|| self.seed_count(), |limit| limit.as_secs()),
        );
        let outcome = self.search(&progress).await;
        progress.clear();
        outcome?;

        if let Some(shard) = self.command.shard {
            output::print(&format!("Shard {shard}: "))?;
        }
        let mut exit = self.report.print()?;
        if self.report.is_interrupted {
            // A range of seeds that was not finished has not passed.
            if self.command.seeds.is_some() || self.report.records.is_empty() {
                exit = exit.max(Exit::Undecided);
            }
        } else if let Some(writer) = writer {
            let path = writer.write(ShardResults::Soak(self.report.clone()))?;
            output::print(&format!("{}\n", path.display()))?;
        }
        if let Some((offset, Some(results))) = self.failures.pop_first() {
            let seed = self.seed(offset);
            self.save_violation(seed, results).await?;
        }
        Ok(exit)
    }

    /// Simulates seeds in ascending order. After a failure, waits for the running seeds, which may be lower.
    async fn search(&mut self, progress: &ProgressReporter) -> Result<(), CliError> {
        let mut workers = Workers::new(&self.command.workers)?;
        let mut offsets = self.offsets();
        loop {
            let has_time = self.report.records.is_empty()
                || self.command.minutes.is_none_or(|limit| progress.elapsed() < limit);
            while has_time
                && self.failures.is_empty()
                && workers.has_capacity()
                && let Some(offset) = offsets.next()
            {
                let seed = self.seed(offset);
                let treatment = self.treatment(seed).cloned();
                workers.spawn(offset, seed, move || simulate(treatment.as_ref(), seed))?;
            }
            match workers.next().await {
                Some(WorkerEvent::Finished(offset, outcome)) => self.record(offset, outcome?),
                Some(WorkerEvent::Panicked(offset)) => {
                    let failure = Some("the simulation panicked".to_owned());
                    self.record(offset, (SeedRecord { failure, ..SeedRecord::default() }, None));
                }
                Some(WorkerEvent::Interrupted) => {
                    self.report.is_interrupted = true;
                    return Ok(());
                }
                None => return Ok(()),
            }
            self.show_progress(progress);
        }
    }

    /// Returns the offsets of the seeds that this process may simulate.
    fn offsets(&self) -> impl Iterator<Item = u64> + use<> {
        self.command
            .shard
            .unwrap_or(Shard::WHOLE)
            .select(0..self.command.seeds.map_or(u64::MAX, SeedRange::count))
    }

    fn seed_count(&self) -> u64 {
        self.offsets().size_hint().0 as u64
    }

    fn seed(&self, offset: u64) -> u64 {
        self.report.first_seed.wrapping_add(offset)
    }

    /// Records a finished seed, and adds the replay command to its failure.
    fn record(&mut self, offset: u64, (mut record, results): SeedOutcome) {
        let seed = self.seed(offset);
        if let Some(failure) = &mut record.failure {
            *failure = describe_seed(seed, failure, &self.replay_command(seed));
            self.failures.insert(offset, results);
        }
        self.report.records.insert(offset, record);
    }

    fn show_progress(&self, progress: &ProgressReporter) {
        let done = self.report.records.len() as u64;
        let elapsed = progress.elapsed();
        let (position, left) = match self.command.minutes {
            Some(limit) => {
                (elapsed.as_secs(), Duration::from_secs(limit.saturating_sub(elapsed).as_secs()).into())
            }
            None => (done, time_left(elapsed, done, self.seed_count().saturating_sub(done) as f64)),
        };
        progress.show(position, &format!("{done} seeds, about {left} left"));
    }

    fn shard_writer(&self) -> Result<Option<ShardWriter>, CliError> {
        let Some(shard) = self.command.shard else { return Ok(None) };
        let plan = json!({ "command": "soak", "seeds": self.command.seeds.map(|seeds| seeds.to_string()) });
        Ok(Some(ShardWriter::new(shard, &self.command.out, self.treatments.iter(), &plan)?))
    }

    /// Returns the treatment that runs with `seed`. The treatments take turns. A swarm test has none.
    fn treatment(&self, seed: u64) -> Option<&ExperimentSpec> {
        let index = seed.checked_rem(self.treatments.len() as u64)?;
        self.treatments.get(usize::try_from(index).ok()?)
    }

    /// Saves the results of a failing seed, and shrinks its scenario.
    async fn save_violation(self, seed: u64, results: ExperimentResults) -> Result<(), CliError> {
        let Some(treatment) = self.treatment(seed).cloned() else { return Ok(()) };
        let mut run_directory = RunDirectory::create(&self.command.out, std::slice::from_ref(&treatment))?;
        let directory = run_directory.path().to_owned();
        let command = self.replay_command(seed);
        let name = treatment.treatment_name();
        run_directory.write_history(&name, &results.history)?;
        let summary = summarize(&results, name, command);
        run_directory.write_treatment(&summary)?;
        let report = run_directory.finish(&[summary])?;
        output::print(&format!("Report: {}\n", report.display()))?;
        if self.command.no_shrink {
            return Ok(());
        }
        let (sender, shrunk) = oneshot::channel();
        std::thread::spawn(move || {
            let shrunk = shrink_into(&directory, &treatment, seed, &results);
            // The receiver is gone if the user interrupted the shrinking.
            sender.send(shrunk).ok();
        });
        let shrunk = tokio::select! {
            biased;
            _ = shutdown_signal() => None,
            shrunk = shrunk => shrunk.ok(),
        };
        match shrunk {
            Some(shrunk) => output::print(&shrunk?.unwrap_or_default()),
            None => {
                output::print_stderr("shrinking was interrupted; no smaller scenario was written");
                Ok(())
            }
        }
    }

    fn replay_command(&self, seed: u64) -> String {
        let Some((scenario, treatment)) = self.command.scenario.as_ref().zip(self.treatment(seed)) else {
            return format!("chinwag experiment soak --seeds {seed}..{seed}");
        };
        let given = &self.command.settings;
        // `experiment run` has another default for the number of nodes.
        let settings =
            treatment.topology.nodes.map_or_else(|| given.clone(), |nodes| given.with("nodes", nodes));
        replay_command(RunMode::Simulated, scenario, seed, &settings, treatment)
    }
}

/// The record of a seed, and the full results if the seed ran an experiment.
type SeedOutcome = (SeedRecord, Option<ExperimentResults>);

/// Simulates one seed of `treatment`, or of the swarm test.
fn simulate(treatment: Option<&ExperimentSpec>, seed: u64) -> Result<SeedOutcome, ExperimentCommandError> {
    let Some(treatment) = treatment else {
        let SwarmRun { operations, virtual_time, coverage, violation } =
            SwarmRun::simulate(seed).map_err(ExperimentError::from)?;
        let coverage = Some(coverage);
        return Ok((
            SeedRecord { operations, virtual_time, coverage, failure: violation, ..SeedRecord::default() },
            None,
        ));
    };
    let results = treatment.experiment(seed)?.verify()?;
    let record = SeedRecord {
        operations: results.compact_history.len(),
        virtual_time: treatment.scenario.duration(),
        linearizability: results.linearizability,
        bounds_only_counters: results.bounds_only_counters,
        coverage: None,
        failure: describe_violation(&results),
    };
    Ok((record, Some(results)))
}

impl SoakReport {
    /// Adds the results of another shard of the same soak run.
    pub(super) fn merge(&mut self, shard: Self) {
        self.records.extend(shard.records);
    }

    /// Prints the totals and the verdict, and returns the exit status.
    pub(super) fn print(&self) -> Result<Exit, CliError> {
        let (text, exit) = self.summarize();
        output::print(&text)?;
        Ok(exit)
    }

    /// Summarizes the seeds up to the lowest failing one. The seeds that ran beyond that one depend on timing and
    /// on sharding, so they are left out.
    fn summarize(&self) -> (String, Exit) {
        let passed = self.records.values().take_while(|record| record.failure.is_none()).count();
        let records = || self.records.values().take(passed + 1);
        let totals = format!(
            "{} seeds, {:.1} minutes of virtual time, {} operations (first seed {})",
            records().count(),
            records().map(|record| record.virtual_time).sum::<Duration>().as_secs_f64() / 60.0,
            records().map(|record| record.operations).sum::<usize>(),
            self.first_seed,
        );
        if let Some(failure) = records().find_map(|record| record.failure.as_ref()) {
            return (format!("{totals}; a seed failed\n{failure}"), Exit::Violation);
        }
        let verdict = match (self.is_interrupted, passed) {
            (true, 0) => "interrupted before any seed had finished",
            (true, _) => "interrupted, with no invariant violations so far",
            (false, _) => "no invariant violations",
        };
        let linearizability =
            records().filter_map(|record| record.linearizability).reduce(|mut sum, result| {
                sum += result;
                sum
            });
        let coverage = records().filter_map(|record| record.coverage.clone()).reduce(|mut sum, more| {
            sum.merge(&more);
            sum
        });
        let mut details = linearizability.map(|result| format!("{result}\n")).unwrap_or_default();
        let bounds_only_counters = records().map(|record| record.bounds_only_counters).sum();
        details.extend(bounds_only_note(bounds_only_counters).map(|note| format!("Note: {note}\n")));
        details.extend(coverage.map(|coverage| coverage.to_string()));
        let is_decided = linearizability.is_none_or(|result| result.is_decided());
        (format!("{totals}; {verdict}\n{details}"), if is_decided { Exit::Success } else { Exit::Undecided })
    }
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
    fn merged_shards_count_the_seeds_up_to_the_lowest_failure() {
        let report = |offsets: &[u64]| {
            let record = |&offset: &u64| {
                let failure = [3, 6].contains(&offset).then(|| format!("failure {offset}"));
                (offset, SeedRecord { operations: 10, failure, ..SeedRecord::default() })
            };
            SoakReport { records: offsets.iter().map(record).collect(), ..SoakReport::default() }
        };
        let mut merged = report(&[0, 2, 4, 6]);
        merged.merge(report(&[1, 3]));
        let (text, exit) = merged.summarize();
        assert!(text.starts_with("4 seeds") && text.ends_with("failure 3"), "{text}");
        assert_eq!((text, exit), (report(&[0, 1, 2, 3]).summarize().0, Exit::Violation));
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
