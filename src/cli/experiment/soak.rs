//! `chinwag experiment soak`: simulates consecutive seeds on all cores, until the time is up or a seed violates an
//! invariant.

use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use chinwag_observer::lab::ExperimentResults;
use chinwag_observer::registers::LinearizabilityResult;
use chinwag_observer::spec::ExperimentSpec;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::run::RunMode;
use super::run_directory::RunDirectory;
use super::runs::DEFAULT_RUNS_DIRECTORY;
use super::settings::SettingsArgs;
use super::violation::{describe_seed, describe_violation, replay_command, shrink_into};
use super::{ExperimentCommandError, file, summarize};
use crate::cli::failure::{CliError, Exit, RandomnessError};
use crate::cli::output;
use crate::cli::output::progress::ProgressReporter;
use crate::cli::signals::shutdown_signal;

/// The cluster size if neither `--nodes` nor the scenario sets it.
const DEFAULT_CLUSTER_SIZE: u8 = 8;

/// Simulate many seeds to search for an invariant violation
///
/// Simulates consecutive seeds on all cores until the time is up or a seed violates an invariant. After a
/// violation, prints the seed and the command that replays it, searches for a smaller scenario with the same
/// violation, and exits with 5. Ctrl-C stops the search and prints the results so far.
///
/// Unless the file or the flags say otherwise, the cluster has 8 nodes and the level is `mixed`. If several
/// levels are listed, consecutive seeds use them in turn.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Search for an invariant violation for ten minutes
  chinwag experiment soak --minutes 10")]
pub(crate) struct SoakCommand {
    /// Experiment to run: a TOML file or the name of a built-in experiment
    #[arg(value_name = "EXPERIMENT", default_value = "nemesis")]
    scenario: PathBuf,

    /// Duration of the search in minutes, e.g. 10 or 0.5; simulations in progress at the end run to
    /// completion
    #[arg(long, value_name = "MINUTES", value_parser = parse_minutes)]
    minutes: Duration,

    /// First seed to simulate [default: a random seed]
    #[arg(long, value_name = "SEED")]
    first_seed: Option<u64>,

    /// Do not search for a smaller scenario that violates the same invariant
    #[arg(long, hide_short_help = true)]
    no_shrink: bool,

    /// Directory in which a failing run creates a subdirectory for its results
    #[arg(long, value_name = "DIR", default_value = DEFAULT_RUNS_DIRECTORY, hide_short_help = true)]
    out: PathBuf,

    #[command(flatten)]
    settings: SettingsArgs,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("give a number of minutes above 0, e.g. 10 or 0.5")]
struct ParseMinutesError;

fn parse_minutes(text: &str) -> Result<Duration, ParseMinutesError> {
    let minutes = text.parse::<f64>().ok().filter(|minutes| *minutes > 0.0);
    let duration = minutes.and_then(|minutes| Duration::try_from_secs_f64(minutes * 60.0).ok());
    duration.ok_or(ParseMinutesError)
}

/// The state shared by the worker threads of a soak run.
#[derive(Debug)]
struct SoakSearch {
    command: SoakCommand,
    treatments: Vec<ExperimentSpec>,
    first_seed: u64,
    seeds_started: AtomicU64,
    stop: AtomicBool,
}

/// The result of simulating one seed.
#[derive(Debug)]
enum SeedResult {
    Passed {
        operations: usize,
        linearizability: Option<LinearizabilityResult>,
    },
    Violated(Box<ExperimentResults>),
    /// The simulation panicked. The panic hook has already printed the location.
    Panicked,
    Failed(ExperimentCommandError),
}

/// Totals over the seeds simulated so far.
#[derive(Debug, Default)]
struct SoakTotals {
    seeds: u32,
    operations: usize,
    virtual_time: Duration,
    linearizability: Option<LinearizabilityResult>,
}

/// The reason why a soak run ended.
enum SoakOutcome {
    AllPassed,
    Interrupted,
    Violated(u64, Box<ExperimentResults>),
    Panicked(u64),
}

impl SoakCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let file = file::load(&self.scenario)?.with_default("nodes", DEFAULT_CLUSTER_SIZE);
        let overrides = self.settings.overrides();
        let mut spec = file.resolve(&overrides)?;
        if !spec.kind().has_registers() {
            spec = file.with_default("consistency", "mixed").resolve(&overrides)?;
        }
        let treatments = spec.treatments();
        let first_seed = match self.first_seed {
            Some(seed) => seed,
            None => getrandom::u64().map_err(RandomnessError)?,
        };
        let seeds_started = AtomicU64::new(0);
        let stop = AtomicBool::new(false);
        let search = Arc::new(SoakSearch { command: self, treatments, first_seed, seeds_started, stop });
        let mut totals = SoakTotals::default();
        let verdict = search.run(&mut totals).await?;
        let text = match &verdict {
            SoakOutcome::AllPassed => "no invariant broke",
            SoakOutcome::Interrupted if totals.seeds == 0 => "interrupted before any run had ended",
            SoakOutcome::Interrupted => "interrupted, no invariant broke so far",
            SoakOutcome::Violated(..) => "an invariant broke",
            SoakOutcome::Panicked(_) => "a simulation panicked",
        };
        output::print(&format!("{} (first seed {first_seed}); {text}\n", totals.describe()))?;
        match verdict {
            SoakOutcome::Interrupted if totals.seeds == 0 => return Ok(Exit::Undecided),
            SoakOutcome::AllPassed | SoakOutcome::Interrupted => {
                let Some(verdict) = totals.linearizability else { return Ok(Exit::Success) };
                output::print(&format!("{verdict}\n"))?;
                return Ok(if verdict.is_decided() { Exit::Success } else { Exit::Undecided });
            }
            SoakOutcome::Violated(seed, results) => search.report_violation(seed, *results).await?,
            SoakOutcome::Panicked(seed) => {
                output::print(&describe_seed(seed, "off with a panic", &search.replay_command(seed)))?;
            }
        }
        Ok(Exit::Violation)
    }
}

impl SoakSearch {
    /// Starts the workers and collects their results. Workers that are still running on return end with the
    /// process.
    async fn run(self: &Arc<Self>, totals: &mut SoakTotals) -> Result<SoakOutcome, CliError> {
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let (sender, mut receiver) = mpsc::channel(cores);
        for _ in 0..cores {
            let search = self.clone();
            let sender = sender.clone();
            std::thread::spawn(move || search.run_worker(&sender));
        }
        drop(sender);
        let progress = ProgressReporter::new(self.command.minutes.as_secs());
        let mut deadline = pin!(sleep(self.command.minutes));
        let mut interrupted = pin!(shutdown_signal());
        let verdict = loop {
            tokio::select! {
                biased;
                _ = &mut interrupted => break Ok(SoakOutcome::Interrupted),
                () = &mut deadline, if !self.is_stopped() => self.stop.store(true, Ordering::Relaxed),
                run = receiver.recv() => {
                    let Some((seed, outcome)) = run else { break Ok(SoakOutcome::AllPassed) };
                    let operations = match &outcome {
                        SeedResult::Passed { operations, linearizability } => {
                            if let Some(verdict) = linearizability {
                                *totals.linearizability.get_or_insert_default() += *verdict;
                            }
                            *operations
                        }
                        SeedResult::Violated(results) => results.compact_history.len(),
                        SeedResult::Panicked | SeedResult::Failed(_) => 0,
                    };
                    totals.add(operations, self.treatment(seed).scenario.duration());
                    match outcome {
                        SeedResult::Passed { .. } => progress.show(progress.elapsed().as_secs(), &totals.describe()),
                        SeedResult::Violated(results) => break Ok(SoakOutcome::Violated(seed, results)),
                        SeedResult::Panicked => break Ok(SoakOutcome::Panicked(seed)),
                        SeedResult::Failed(error) => break Err(error.into()),
                    }
                }
            }
        };
        self.stop.store(true, Ordering::Relaxed);
        progress.clear();
        verdict
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Simulates one seed after another until the search is stopped or the receiver is dropped.
    fn run_worker(&self, sender: &mpsc::Sender<(u64, SeedResult)>) {
        while !self.is_stopped() {
            let seed = self.first_seed.wrapping_add(self.seeds_started.fetch_add(1, Ordering::Relaxed));
            // Name the thread after the seed, so that a panic message shows the seed even if the panic aborts
            // the process.
            let thread = std::thread::Builder::new().name(format!("seed {seed}"));
            let run = std::thread::scope(|scope| {
                thread
                    .spawn_scoped(scope, || self.simulate(seed))
                    .expect("the system has a thread to give")
                    .join()
            });
            let outcome = match run {
                Ok(Ok(results)) if results.violated_invariants().is_empty() => SeedResult::Passed {
                    operations: results.compact_history.len(),
                    linearizability: results.linearizability,
                },
                Ok(Ok(results)) => SeedResult::Violated(Box::new(results)),
                Ok(Err(error)) => SeedResult::Failed(error),
                Err(_) => SeedResult::Panicked,
            };
            if sender.blocking_send((seed, outcome)).is_err() {
                return;
            }
        }
    }

    fn simulate(&self, seed: u64) -> Result<ExperimentResults, ExperimentCommandError> {
        Ok(self.treatment(seed).experiment(seed)?.simulate(&mut |_| {})?)
    }

    /// Returns the treatment that runs with `seed`. The treatments take turns.
    fn treatment(&self, seed: u64) -> &ExperimentSpec {
        let index =
            usize::try_from(seed % self.treatments.len() as u64).expect("the remainder is below a length");
        &self.treatments[index]
    }

    /// Saves the results of a failing seed, prints its replay command, and shrinks its scenario.
    async fn report_violation(
        self: Arc<Self>,
        seed: u64,
        results: ExperimentResults,
    ) -> Result<(), CliError> {
        let treatment = self.treatment(seed);
        let mut run_directory = RunDirectory::create(&self.command.out, std::slice::from_ref(treatment))?;
        let directory = run_directory.path().to_owned();
        let command = self.replay_command(seed);
        let violation = describe_violation(&results).unwrap_or_default();
        let name = treatment.treatment_name();
        run_directory.write_history(&name, &results.history)?;
        let summary = summarize(&results, name, command.clone());
        run_directory.write_treatment(&summary)?;
        let report = run_directory.finish(&[summary])?;
        output::print(&format!(
            "{}Report: {}\n",
            describe_seed(seed, &violation, &command),
            report.display()
        ))?;
        if self.command.no_shrink {
            return Ok(());
        }
        let (sender, shrunk) = oneshot::channel();
        std::thread::spawn(move || {
            let shrunk = shrink_into(&directory, self.treatment(seed), seed, &results);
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
                output::print_stderr("ended before its time; no smaller scenario was written");
                Ok(())
            }
        }
    }

    fn replay_command(&self, seed: u64) -> String {
        let treatment = self.treatment(seed);
        let given = &self.command.settings;
        // `experiment run` has another default for the number of nodes.
        let settings =
            treatment.topology.nodes.map_or_else(|| given.clone(), |nodes| given.with("nodes", nodes));
        replay_command(RunMode::Simulated, &self.command.scenario, seed, &settings, treatment)
    }
}

impl SoakTotals {
    fn add(&mut self, operations: usize, virtual_time: Duration) {
        self.seeds += 1;
        self.operations += operations;
        self.virtual_time += virtual_time;
    }

    fn describe(&self) -> String {
        let minutes = self.virtual_time.as_secs_f64() / 60.0;
        format!("{} seeds, {minutes:.1} minutes of virtual time, {} operations", self.seeds, self.operations)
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
    fn nemesis_scenario_generates_faults_for_any_seed() {
        let scenario = file::load("nemesis".as_ref()).unwrap().resolve(&[]).unwrap().scenario;
        for seed in [0, 7, u64::MAX] {
            let generated = scenario.with_nemesis(seed, ["node0", "node1", "node2"]);
            assert!(!generated.fault_steps().is_empty());
            assert_eq!(Scenario::parse(&generated.to_toml()).unwrap().to_toml(), generated.to_toml());
        }
    }
}
