//! `chinwag observe`: runs a scenario against a cluster, simulated or on real sockets, for one seed or many.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use chinwag_fuzz_net::Scenario;
use chinwag_observer::failure_detection::FailureDetectorStats;
use chinwag_observer::invariants::InvariantViolation;
use chinwag_observer::lab::{ClusterShape, Experiment, ExperimentError, ExperimentResults, HistoryStorage};
use chinwag_observer::metrics::{MetricsSettings, Rate, measure};
use chinwag_observer::registers::LinearizabilityResult;
use chinwag_observer::sessions::{GuaranteeOutcome, SessionCounters};
use chinwag_observer::summary::RepairTotals;
use chinwag_observer::sweep::pool_over_seeds;
use indicatif::ProgressBar;
use serde::Serialize;
use serde_json::Value as Json;

use super::display::{ExperimentDisplay, ProgressMode};
use super::external_target::ExternalTarget;
use super::format::ResultsOutputArgs;
use super::parallel::{parallel_map, run_outside_runtime};
use super::scenario;
use super::threshold::ThresholdArgs;
use super::violation::{self, describe_seed, describe_violation, replay_command, shrink_into};
use super::{
    ExperimentArgs, ExperimentCommandError, RunDirectory, data_directory, describe_failure_detection,
    describe_repairs, describe_results, exit_for_summary, local_system, run_live, summarize,
};
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;

/// Run a scenario on an in-process cluster and report read staleness
///
/// By default, the nodes' real code runs on a simulated network, disks and clocks, as fast as the CPU allows.
/// A simulation is deterministic: the same seed produces the same packets, which you can verify with the
/// trace hash printed at the end. With --sessions-guarantee, a single run is repeated without the guarantees
/// for comparison.
///
/// Exits with 1 if an invariant was violated.
#[derive(Debug, clap::Args)]
pub(crate) struct ObserveCommand {
    #[arg(help = format!(
        "Scenario to run: a TOML file or the name of a built-in scenario ({})",
        scenario::built_in_names()
    ))]
    scenario: PathBuf,

    /// Run a deterministic simulation (the default)
    #[arg(long, conflicts_with = "live")]
    sim: bool,

    /// Run in real time, on this machine's sockets and disks
    #[arg(long, conflicts_with = "seeds")]
    live: bool,

    /// Run the scenario in real time against another store
    ///
    /// `redis` or `etcd` starts a local cluster of that store. A URL selects a store that is already running,
    /// and requires a scenario without faults: `chinwag://HOST:PORT`, `redis://HOST:PORT,HOST:PORT` (primary
    /// first) or `etcd://HOST:PORT,HOST:PORT`.
    #[arg(long, value_name = "STORE")]
    #[arg(conflicts_with_all = ["sim", "live", "seeds", "read_repair", "hinted_handoff", "anti_entropy", "kind", "live_view", "primaries", "sessions_guarantee"])]
    store: Option<ExternalTarget>,

    /// Path to the cluster secret file, for `--store chinwag://HOST:PORT`
    #[arg(long, value_name = "FILE", env = "CHINWAG_SECRET", default_value = "cluster.secret")]
    secret: PathBuf,

    /// Random seed for the workload, the network faults and the nodes [default: the scenario's seed]
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,

    /// Simulate every seed in this inclusive range, e.g. 1..200, and report the seeds that violate an
    /// invariant
    #[arg(long, value_name = "FIRST..LAST", value_parser = parse_seeds, conflicts_with_all = ["fail_if", "format", "live_view"])]
    seeds: Option<RangeInclusive<u64>>,

    /// Number of nodes, named node0, node1 and so on, on an MD5 ring [default: the scenario's `members`, or
    /// the four-node preset]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=200))]
    members: Option<u16>,

    /// Do not search for a smaller scenario that violates the same invariant
    #[arg(long)]
    no_shrink: bool,

    #[command(flatten)]
    load: ExperimentArgs,

    #[command(flatten)]
    thresholds: ThresholdArgs,

    #[command(flatten)]
    output: ResultsOutputArgs,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("give the first seed and the last one, e.g. 1..200")]
struct ParseSeedsError;

fn parse_seeds(text: &str) -> Result<RangeInclusive<u64>, ParseSeedsError> {
    let bounds = text.split_once("..").and_then(|(first, last)| {
        Some((first.parse::<u64>().ok()?, last.trim_start_matches('=').parse::<u64>().ok()?))
    });
    match bounds {
        Some((first, last)) if first <= last => Ok(first..=last),
        _ => Err(ParseSeedsError),
    }
}

impl ObserveCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let scenario = scenario::load(&self.scenario)?;
        self.thresholds.validate()?;
        if let Some(seeds) = self.seeds.clone() {
            return self.run_many(&scenario, seeds);
        }
        let seed = self.seed.unwrap_or(scenario.seed);
        if let Some(store) = &self.store {
            store.check_faults(&scenario).map_err(ExperimentCommandError::from)?;
            if store.is_already_running() && self.members.is_some() {
                return Err(ExperimentCommandError::StoreMembers.into());
            }
        }
        let mut experiment = self.load.experiment(self.topology(&scenario), scenario, seed)?;
        if let Some(store) = &self.store {
            if experiment.cluster.kind.has_registers() {
                return Err(ExperimentCommandError::StoreRegisters.into());
            }
            describe_store(store, &mut experiment.configuration);
        }
        let mut run_directory = RunDirectory::create(&self.load)?;
        let format = self.output.format();
        let mut results = self.run_once(&experiment, run_directory.history()).await?;
        if let Some((sessions, guarantees)) = results.sessions.as_mut().zip(experiment.workload.guarantees) {
            output::print_stderr("the same once more, without the guarantee");
            let mut baseline = experiment.clone();
            let scratch = data_directory()?;
            baseline.workload.guarantees = None;
            let baseline =
                self.run_once(&baseline, HistoryStorage::File(scratch.path().join("history"))).await?;
            sessions.without = Some(GuaranteeOutcome::of(&baseline.compact_history, guarantees));
        }
        let summary = summarize(&results, self.replay_command(seed));
        let files = run_directory.write(&summary)?;
        let text = format
            .map_or_else(|| describe_results(&results, &summary, &files), |format| format.render(&summary));
        output::print(&text)?;
        self.report_violation(run_directory.path(), &experiment, &results)?;
        self.thresholds.apply(&summary, exit_for_summary(&summary))
    }

    /// Runs the experiment once: simulated, live, or against the `--store` target.
    async fn run_once(
        &self,
        experiment: &Experiment,
        keep: HistoryStorage,
    ) -> Result<ExperimentResults, CliError> {
        if !self.is_live() {
            return Ok(simulate(experiment, keep, self.output.progress_mode())
                .map_err(ExperimentCommandError::from)?);
        }
        let data = data_directory()?;
        let system = match &self.store {
            Some(store) => store.system_under_test(&self.secret, data.path().to_owned()).await?,
            None => local_system(&data),
        };
        Ok(run_live(experiment.clone(), system, keep, self.output.progress_mode()).await?)
    }

    /// If an invariant was violated, prints the replay command, and shrinks the scenario if the run was
    /// simulated.
    fn report_violation(
        &self,
        directory: &Path,
        experiment: &Experiment,
        results: &ExperimentResults,
    ) -> Result<(), CliError> {
        let Some(violation) = describe_violation(results) else { return Ok(()) };
        let seed = experiment.seed;
        self.print_message(&describe_seed(seed, &violation, &self.replay_command(seed)))?;
        if self.is_live() || self.no_shrink {
            return Ok(());
        }
        let command = |file: &Path, load: &ExperimentArgs| replay_command(file, seed, self.members, load);
        let shrunk =
            run_outside_runtime(|| shrink_into(directory, experiment, results, &self.load, command))?;
        shrunk.map_or(Ok(()), |text| self.print_message(&text))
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

    fn is_live(&self) -> bool {
        self.live || self.store.is_some()
    }

    fn topology(&self, scenario: &Scenario) -> ClusterShape {
        let running = self.store.as_ref().and_then(ExternalTarget::node_count);
        scenario::topology(scenario, self.members.or(running))
    }

    /// Simulates every seed, with one thread per CPU core.
    fn run_many(&self, scenario: &Scenario, seeds: RangeInclusive<u64>) -> Result<Exit, CliError> {
        let first = *seeds.start();
        let last = *seeds.end();
        let is_document = self.output.format().is_some();
        let bar = if is_document { ProgressBar::hidden() } else { ProgressBar::new(last - first + 1) };
        let outcomes = parallel_map(seeds, |seed| {
            let run = self.run_seed(scenario.clone(), seed);
            bar.inc(1);
            (seed, run)
        });
        bar.finish_and_clear();
        self.report_seeds(outcomes)
    }

    fn run_seed(&self, scenario: Scenario, seed: u64) -> Result<SeedOutcome, ExperimentCommandError> {
        let results =
            self.load.experiment(self.topology(&scenario), scenario, seed)?.simulate(&mut |_| {})?;
        let breach = describe_violation(&results);
        let stale = measure(&results.compact_history, &MetricsSettings::default()).stale.rate;
        let repairs = RepairTotals::of(results.activity.values());
        let ExperimentResults { failure_detector: beliefs, violations, sessions, linearizability, .. } =
            results;
        Ok(SeedOutcome {
            stale,
            repairs,
            beliefs,
            violations,
            breach,
            linearizability,
            told: sessions.map(|it| it.told),
        })
    }

    /// Prints the combined results of all seeds: as JSON, or as a report for each failing seed followed by
    /// totals.
    fn report_seeds(
        &self,
        outcomes: Vec<(u64, Result<SeedOutcome, ExperimentCommandError>)>,
    ) -> Result<Exit, CliError> {
        let rates: Vec<Rate> =
            outcomes.iter().filter_map(|(_, run)| Some(run.as_ref().ok()?.stale)).collect();
        let mut totals = MultiSeedSummary {
            runs: outcomes.len(),
            stale: pool_over_seeds(&rates),
            repairs: RepairTotals::default(),
            beliefs: FailureDetectorStats::default(),
            broken: Vec::new(),
            sessions: None,
            linearizability: None,
        };
        let mut text = String::new();
        for (seed, run) in outcomes {
            let SeedOutcome { stale: _, repairs, beliefs, violations, breach, told, linearizability } = run?;
            if let Some(verdict) = linearizability {
                *totals.linearizability.get_or_insert_default() += verdict;
            }
            if let Some(told) = told {
                *totals.sessions.get_or_insert_default() += told;
            }
            totals.beliefs.add(beliefs);
            totals.repairs += repairs;
            if let Some(breach) = breach {
                text.push_str(&describe_seed(seed, &breach, &self.replay_command(seed)));
                let replay = self.replay_command(seed);
                totals.broken.push(FailingSeed { seed, breach, replay, violations });
            }
        }
        let MultiSeedSummary { runs, broken, stale, repairs, beliefs, sessions, linearizability } = &totals;
        let failed = broken.len();
        let Rate { count, n, .. } = stale;
        text.push_str(&format!(
            "{runs} runs, {failed} broke an invariant; {count} of {n} reads stale: {stale}\n"
        ));
        text.extend(linearizability.map(|verdict| format!("{verdict}\n")));
        text.extend(sessions.as_ref().map(|told| format!("sessions: {}\n", told.describe())));
        text.push_str(&format!("{}\n", describe_repairs(*repairs)));
        text.push_str(&describe_failure_detection(beliefs));
        if self.output.format().is_some() {
            output::print_json(&serde_json::to_value(&totals).expect("every map of it has string keys"))?;
        } else {
            output::print(&text)?;
        }
        let exit_if_passed =
            if linearizability.is_none_or(|it| it.is_decided()) { Exit::Success } else { Exit::Undecided };
        Ok(if totals.broken.is_empty() { exit_if_passed } else { Exit::Violation })
    }

    /// Returns the command line that repeats the run of one seed.
    fn replay_command(&self, seed: u64) -> String {
        let mode_flag = match &self.store {
            Some(store) => format!("--store {store}"),
            None => if self.live { "--live" } else { "--sim" }.to_owned(),
        };
        violation::observe_command(&mode_flag, &self.scenario, seed, self.members, &self.load)
    }
}

/// Replaces the chinwag-specific settings in a run's recorded configuration with the name of the external
/// store.
fn describe_store(store: &ExternalTarget, configuration: &mut Json) {
    const CHINWAG_SETTINGS: [&str; 7] =
        ["preset", "n", "durability", "read_repair", "hinted_handoff", "anti_entropy_ms", "primaries"];
    if let Json::Object(settings) = configuration {
        settings.retain(|name, _| !CHINWAG_SETTINGS.contains(&name.as_str()));
        if store.is_already_running() && store.node_count().is_none() {
            settings.remove("members");
        }
        settings.insert("store".to_owned(), Json::String(store.to_string()));
    }
}

/// The combined results of many seeds.
#[derive(Debug, Serialize)]
struct MultiSeedSummary {
    runs: usize,
    /// The rate of stale reads among answered reads, with each run as one sample.
    stale: Rate,
    /// The number of repairs by each mechanism, over all runs.
    repairs: RepairTotals,
    /// The failure detector's statistics, over all runs.
    beliefs: FailureDetectorStats,
    /// The seeds that violated an invariant, in ascending order.
    broken: Vec<FailingSeed>,
    /// The outcomes of operations in sessions with a guarantee, over all runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    sessions: Option<SessionCounters>,
    /// The linearizability checker's verdicts on registers, over all runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    linearizability: Option<LinearizabilityResult>,
}

#[derive(Debug, Serialize)]
struct FailingSeed {
    seed: u64,
    /// A description of the first violation.
    breach: String,
    /// The command line that repeats the run.
    replay: String,
    violations: Vec<InvariantViolation>,
}

/// The results of one seed of a multi-seed run.
struct SeedOutcome {
    stale: Rate,
    repairs: RepairTotals,
    beliefs: FailureDetectorStats,
    violations: Vec<InvariantViolation>,
    breach: Option<String>,
    told: Option<SessionCounters>,
    linearizability: Option<LinearizabilityResult>,
}

/// Simulates the experiment outside the runtime, and displays its progress.
fn simulate(
    experiment: &Experiment,
    keep: HistoryStorage,
    progress_mode: ProgressMode,
) -> Result<ExperimentResults, ExperimentError> {
    run_outside_runtime(|| {
        let mut display = ExperimentDisplay::simulated(progress_mode, &experiment.scenario.name);
        let results = experiment.clone().simulate_into(keep, &mut |progress| display.show(&progress));
        display.clear();
        results
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_a_range_that_includes_its_end() {
        assert_eq!(parse_seeds("1..200"), Ok(1..=200));
        assert_eq!(parse_seeds("7..=7"), Ok(7..=7));
        for text in ["", "5", "9..1", "a..b", "1.."] {
            assert!(parse_seeds(text).is_err(), "{text}");
        }
    }
}
