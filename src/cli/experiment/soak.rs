//! `chinwag soak`: simulates consecutive seeds on all cores, until the time is up or a seed violates an
//! invariant.

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use chinwag_fuzz_net::Scenario;
use chinwag_observer::lab::{ClusterShape, Experiment, ExperimentResults};
use chinwag_observer::registers::LinearizabilityResult;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::scenario;
use super::violation::{describe_seed, describe_violation, replay_command, shrink_into};
use super::{ExperimentArgs, ExperimentCommandError, RunDirectory, summarize};
use crate::cli::failure::{CliError, Exit, RandomnessError};
use crate::cli::output;
use crate::cli::output::progress::ProgressReporter;
use crate::cli::signals::shutdown_signal;

/// The cluster size if neither `--members` nor the scenario sets it.
const DEFAULT_CLUSTER_SIZE: u16 = 8;

/// Simulate many seeds to search for an invariant violation
///
/// Simulates consecutive seeds on all cores until the time is up or a seed violates an invariant. After a
/// violation, prints the seed and the command that replays it, searches for a smaller scenario with the same
/// violation, and exits with 1. Ctrl-C stops the search and prints the results so far.
#[derive(Debug, clap::Args)]
pub(crate) struct SoakCommand {
    /// Scenario to run: a TOML file or the name of a built-in scenario
    #[arg(default_value = "nemesis")]
    scenario: PathBuf,

    /// Duration of the search in minutes, e.g. 10 or 0.5; simulations in progress at the end run to
    /// completion
    #[arg(long, value_name = "MINUTES", value_parser = parse_minutes)]
    minutes: Duration,

    /// Number of nodes, named node0, node1 and so on [default: the scenario's `members`, or 8]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=200))]
    members: Option<u16>,

    /// First seed to simulate [default: a random seed]
    #[arg(long, value_name = "SEED")]
    first_seed: Option<u64>,

    /// Do not search for a smaller scenario that violates the same invariant
    #[arg(long)]
    no_shrink: bool,

    #[command(flatten)]
    load: ExperimentArgs,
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
    scenario: Scenario,
    members: u16,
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
        let scenario = scenario::load(&self.scenario)?;
        let members = self.members.or_else(|| scenario.members()).unwrap_or(DEFAULT_CLUSTER_SIZE);
        let first_seed = match self.first_seed {
            Some(seed) => seed,
            None => getrandom::u64().map_err(RandomnessError)?,
        };
        let seeds_started = AtomicU64::new(0);
        let stop = AtomicBool::new(false);
        let search =
            Arc::new(SoakSearch { command: self, scenario, members, first_seed, seeds_started, stop });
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
                    totals.add(operations, self.scenario.duration());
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
        Ok(self.experiment(seed)?.simulate(&mut |_| {})?)
    }

    fn experiment(&self, seed: u64) -> Result<Experiment, ExperimentCommandError> {
        self.command.load.experiment(ClusterShape::Nodes(self.members), self.scenario.clone(), seed)
    }

    /// Saves the results of a failing seed, prints its replay command, and shrinks its scenario.
    async fn report_violation(
        self: Arc<Self>,
        seed: u64,
        results: ExperimentResults,
    ) -> Result<(), CliError> {
        let mut run_directory = RunDirectory::create(&self.command.load)?;
        let directory = run_directory.path().to_owned();
        let command = self.replay_command(seed);
        let violation = describe_violation(&results).unwrap_or_default();
        let summary = summarize(&results, command.clone());
        let mut text = describe_seed(seed, &violation, &command);
        run_directory.write_history(&results.history)?;
        for file in run_directory.write(&summary)? {
            text.push_str(&format!("{}\n", file.display()));
        }
        output::print(&text)?;
        if self.command.no_shrink {
            return Ok(());
        }
        let experiment = self.experiment(seed)?;
        let (sender, shrunk) = oneshot::channel();
        std::thread::spawn(move || {
            let command =
                |file: &Path, load: &ExperimentArgs| replay_command(file, seed, Some(self.members), load);
            let load = &self.command.load;
            let shrunk = shrink_into(&directory, &experiment, &results, load, command);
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
        replay_command(&self.command.scenario, seed, Some(self.members), &self.command.load)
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
        let scenario = scenario::load(Path::new("nemesis")).unwrap();
        for seed in [0, 7, u64::MAX] {
            let generated = scenario.with_nemesis(seed, ["node0", "node1", "node2"]);
            assert!(!generated.fault_steps().is_empty());
            assert_eq!(Scenario::parse(&generated.to_toml()).unwrap().to_toml(), generated.to_toml());
        }
    }
}
