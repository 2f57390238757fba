//! `chinwag soak`: simulates one seed after the other on all cores, until the time is over or a seed breaks an invariant.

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

use super::breach::{describe_breach, describe_seed, replay, shrink_into};
use super::experiment::{LabError, Load, Results, summarize};
use super::failure::{Exit, Failure, NoRandomness};
use super::output;
use super::progress::Progress;
use super::scenario;
use super::signals::asked_to_end;

/// How many members there are if neither the command nor the scenario says it.
const MEMBERS: u16 = 8;

/// Search for a seed that breaks an invariant: simulate one after the other until the time is over or one does
///
/// Uses all cores. Exit code 1 means that a seed broke an invariant; it is printed with the command that replays it, and a
/// smaller scenario that breaks the same invariant is looked for. Ctrl-C ends the search with what it has tried so far.
#[derive(Debug, clap::Args)]
pub(crate) struct SoakCommand {
    /// The scenario to play, a TOML file or the name of a shipped one
    #[arg(default_value = "nemesis")]
    scenario: PathBuf,

    /// How long to search; simulations that have begun by then are brought to their end
    #[arg(long, value_name = "MINUTES", value_parser = parse_minutes)]
    minutes: Duration,

    /// So many members named node0 and so on [default: the scenario's `members`, else 8]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=200))]
    members: Option<u16>,

    /// Try this seed and those that follow it [default: one drawn by the operating system]
    #[arg(long, value_name = "SEED")]
    first_seed: Option<u64>,

    /// Do not look for a smaller scenario that breaks the same invariant
    #[arg(long)]
    no_shrink: bool,

    #[command(flatten)]
    load: Load,
}

fn parse_minutes(text: &str) -> Result<Duration, String> {
    let minutes = text.parse::<f64>().ok().filter(|it| *it > 0.0);
    let duration = minutes.and_then(|it| Duration::try_from_secs_f64(it * 60.0).ok());
    duration.ok_or_else(|| "give a number of minutes above 0, e.g. 10 or 0.5".to_owned())
}

/// What the threads of a search share.
#[derive(Debug)]
struct Search {
    command: SoakCommand,
    scenario: Scenario,
    members: u16,
    first_seed: u64,
    begun: AtomicU64,
    stop: AtomicBool,
}

/// What came of one seed.
#[derive(Debug)]
enum Outcome {
    Held {
        operations: usize,
        linearizability: Option<LinearizabilityResult>,
    },
    Broke(Box<ExperimentResults>),
    /// The simulation panicked: the threads' hook has said where.
    Panicked,
    Unfinished(LabError),
}

/// What was tried so far.
#[derive(Debug, Default)]
struct Sum {
    seeds: u32,
    operations: usize,
    virtual_time: Duration,
    linearizability: Option<LinearizabilityResult>,
}

/// How a search ended.
enum Verdict {
    AllHeld,
    Interrupted,
    Broke(u64, Box<ExperimentResults>),
    Panicked(u64),
}

impl SoakCommand {
    pub(crate) async fn run(self) -> Result<Exit, Failure> {
        let scenario = scenario::load(&self.scenario)?;
        let members = self.members.or_else(|| scenario.members()).unwrap_or(MEMBERS);
        let first_seed = match self.first_seed {
            Some(seed) => seed,
            None => getrandom::u64().map_err(NoRandomness)?,
        };
        let (begun, stop) = (AtomicU64::new(0), AtomicBool::new(false));
        let search = Arc::new(Search { command: self, scenario, members, first_seed, begun, stop });
        let mut sum = Sum::default();
        let verdict = search.run(&mut sum).await?;
        let text = match &verdict {
            Verdict::AllHeld => "no invariant broke",
            Verdict::Interrupted if sum.seeds == 0 => "interrupted before any run had ended",
            Verdict::Interrupted => "interrupted, no invariant broke so far",
            Verdict::Broke(..) => "an invariant broke",
            Verdict::Panicked(_) => "a simulation panicked",
        };
        output::print(&format!("{} (first seed {first_seed}); {text}\n", sum.describe()))?;
        match verdict {
            Verdict::Interrupted if sum.seeds == 0 => return Ok(Exit::Undecided),
            Verdict::AllHeld | Verdict::Interrupted => {
                let Some(verdict) = sum.linearizability else { return Ok(Exit::Done) };
                output::print(&format!("{verdict}\n"))?;
                return Ok(if verdict.is_decided() { Exit::Done } else { Exit::Undecided });
            }
            Verdict::Broke(seed, findings) => search.explain(seed, *findings).await?,
            Verdict::Panicked(seed) => {
                output::print(&describe_seed(seed, "off with a panic", &search.replay(seed)))?;
            }
        }
        Ok(Exit::Broken)
    }
}

impl Search {
    /// Starts the workers and listens to them. Those that are still at work when it returns end with the process.
    async fn run(self: &Arc<Self>, sum: &mut Sum) -> Result<Verdict, Failure> {
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let (sender, mut ended) = mpsc::channel(cores);
        for _ in 0..cores {
            let (search, sender) = (self.clone(), sender.clone());
            std::thread::spawn(move || search.work(&sender));
        }
        drop(sender);
        let progress = Progress::new(self.command.minutes.as_secs());
        let mut time_is_over = pin!(sleep(self.command.minutes));
        let mut interrupted = pin!(asked_to_end());
        let verdict = loop {
            tokio::select! {
                biased;
                _ = &mut interrupted => break Ok(Verdict::Interrupted),
                () = &mut time_is_over, if !self.is_stopped() => self.stop.store(true, Ordering::Relaxed),
                run = ended.recv() => {
                    let Some((seed, outcome)) = run else { break Ok(Verdict::AllHeld) };
                    let operations = match &outcome {
                        Outcome::Held { operations, linearizability } => {
                            if let Some(verdict) = linearizability {
                                *sum.linearizability.get_or_insert_default() += *verdict;
                            }
                            *operations
                        }
                        Outcome::Broke(findings) => findings.compact_history.len(),
                        Outcome::Panicked | Outcome::Unfinished(_) => 0,
                    };
                    sum.add(operations, self.scenario.duration());
                    match outcome {
                        Outcome::Held { .. } => progress.show(progress.elapsed().as_secs(), &sum.describe()),
                        Outcome::Broke(findings) => break Ok(Verdict::Broke(seed, findings)),
                        Outcome::Panicked => break Ok(Verdict::Panicked(seed)),
                        Outcome::Unfinished(error) => break Err(error.into()),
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

    /// Simulates seed after seed until told to stop, or until nobody listens.
    fn work(&self, ended: &mpsc::Sender<(u64, Outcome)>) {
        while !self.is_stopped() {
            let seed = self.first_seed.wrapping_add(self.begun.fetch_add(1, Ordering::Relaxed));
            // The message of a panic names its thread, also where the process ends with it.
            let thread = std::thread::Builder::new().name(format!("seed {seed}"));
            let run = std::thread::scope(|scope| {
                thread
                    .spawn_scoped(scope, || self.simulate(seed))
                    .expect("the system has a thread to give")
                    .join()
            });
            let outcome = match run {
                Ok(Ok(findings)) if findings.violated_invariants().is_empty() => Outcome::Held {
                    operations: findings.compact_history.len(),
                    linearizability: findings.linearizability,
                },
                Ok(Ok(findings)) => Outcome::Broke(Box::new(findings)),
                Ok(Err(error)) => Outcome::Unfinished(error),
                Err(_) => Outcome::Panicked,
            };
            if ended.blocking_send((seed, outcome)).is_err() {
                return;
            }
        }
    }

    fn simulate(&self, seed: u64) -> Result<ExperimentResults, LabError> {
        Ok(self.experiment(seed)?.simulate(&mut |_| {})?)
    }

    fn experiment(&self, seed: u64) -> Result<Experiment, LabError> {
        self.command.load.experiment(ClusterShape::Nodes(self.members), self.scenario.clone(), seed)
    }

    /// Keeps the results of a seed that broke something, says how to run it again, and makes it smaller.
    async fn explain(self: Arc<Self>, seed: u64, findings: ExperimentResults) -> Result<(), Failure> {
        let mut results = Results::begin(&self.command.load)?;
        let directory = results.directory().to_owned();
        let command = self.replay(seed);
        let breach = describe_breach(&findings).unwrap_or_default();
        let summary = summarize(&findings, command.clone());
        let mut text = describe_seed(seed, &breach, &command);
        results.write_history(&findings.history)?;
        for file in results.write(&summary)? {
            text.push_str(&format!("{}\n", file.display()));
        }
        output::print(&text)?;
        if self.command.no_shrink {
            return Ok(());
        }
        let experiment = self.experiment(seed)?;
        let (sender, shrunk) = oneshot::channel();
        std::thread::spawn(move || {
            let command = |file: &Path, load: &Load| replay(file, seed, Some(self.members), load);
            let load = &self.command.load;
            let shrunk = shrink_into(&directory, &experiment, &findings, load, command);
            // Nobody listens once the operator has interrupted it.
            sender.send(shrunk).ok();
        });
        let shrunk = tokio::select! {
            biased;
            _ = asked_to_end() => None,
            shrunk = shrunk => shrunk.ok(),
        };
        match shrunk {
            Some(shrunk) => output::print(&shrunk?.unwrap_or_default()),
            None => {
                output::note("ended before its time; no smaller scenario was written");
                Ok(())
            }
        }
    }

    fn replay(&self, seed: u64) -> String {
        replay(&self.command.scenario, seed, Some(self.members), &self.command.load)
    }
}

impl Sum {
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
    fn the_shipped_scenario_can_be_drawn_for_any_seed() {
        let scenario = scenario::load(Path::new("nemesis")).unwrap();
        for seed in [0, 7, u64::MAX] {
            let drawn = scenario.with_nemesis(seed, ["node0", "node1", "node2"]);
            assert!(!drawn.fault_steps().is_empty());
            assert_eq!(Scenario::parse(&drawn.to_toml()).unwrap().to_toml(), drawn.to_toml());
        }
    }
}
