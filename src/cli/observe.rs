//! `chinwag observe`: plays a scenario on a cluster, in a simulation or on real sockets, once or for many seeds.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use chinwag_fuzz_net::Scenario;
use chinwag_node::ConflictPolicy;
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

use super::breach::{self, describe_breach, describe_seed, replay, shrink_into};
use super::cores::{off_runtime, on_all_cores};
use super::display::{Display, Shown};
use super::elsewhere::Elsewhere;
use super::experiment::{
    LabError, Load, Results, data_directory, describe, describe_beliefs, describe_repairs, run_live,
    summarize, this_machine, verdict,
};
use super::failure::{Exit, Failure};
use super::format::ResultsOutput;
use super::output;
use super::scenario;
use super::threshold::Thresholds;

/// Play a scenario on a cluster in this process and report how stale its reads were
///
/// A simulation runs the members' real code on simulated sockets, disks and clocks, as fast as it can: the same seed gives
/// the same run, to the last byte of the last packet, and the trace printed at the end proves it. Exit code 1 means that
/// an invariant broke. With --sessions-guarantee a single run is followed by the same without it, to compare.
#[derive(Debug, clap::Args)]
pub(crate) struct ObserveCommand {
    /// The scenario, a TOML file or the name of a shipped one: calm, churn, halves, nemesis, one-way, quickstart, quiet,
    /// registers, rolling-restart, sessions, slow-replica or storm
    scenario: PathBuf,

    /// Simulate (the default)
    #[arg(long, conflicts_with = "live")]
    sim: bool,

    /// Run on real sockets and disks of this machine, in real time
    #[arg(long, conflicts_with = "seeds")]
    live: bool,

    /// The same load and faults on another store, in real time: `redis` or `etcd` for members that are started here, or one
    /// that runs, which is spared the faults: chinwag://HOST:PORT, redis://HOST:PORT,HOST:PORT (the primary first) or
    /// etcd://HOST:PORT,HOST:PORT
    #[arg(long, value_name = "STORE")]
    #[arg(conflicts_with_all = ["sim", "live", "seeds", "read_repair", "hinted_handoff", "anti_entropy", "kind", "live_view", "primaries", "sessions_guarantee"])]
    store: Option<Elsewhere>,

    /// The file with the secret of the cluster that --store chinwag://... names
    #[arg(long, value_name = "FILE", env = "CHINWAG_SECRET", default_value = "cluster.secret")]
    secret: PathBuf,

    /// Decides the workload, the fate of packets and the members' randomness [default: the scenario's]
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,

    /// Simulate once for each of these seeds, e.g. 1..200, and say which broke an invariant
    #[arg(long, value_name = "FIRST..LAST", value_parser = parse_seeds, conflicts_with_all = ["fail_if", "format", "live_view"])]
    seeds: Option<RangeInclusive<u64>>,

    /// So many members named node0 and so on, on an MD5 ring [default: the scenario's `members`, else the four of the preset]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=200))]
    members: Option<u16>,

    /// Do not look for a smaller scenario that breaks the same invariant
    #[arg(long)]
    no_shrink: bool,

    #[command(flatten)]
    load: Load,

    #[command(flatten)]
    thresholds: Thresholds,

    #[command(flatten)]
    output: ResultsOutput,
}

fn parse_seeds(text: &str) -> Result<RangeInclusive<u64>, String> {
    let bounds = text.split_once("..").and_then(|(first, last)| {
        Some((first.parse::<u64>().ok()?, last.trim_start_matches('=').parse::<u64>().ok()?))
    });
    match bounds {
        Some((first, last)) if first <= last => Ok(first..=last),
        _ => Err("give the first seed and the last one, e.g. 1..200".to_owned()),
    }
}

impl ObserveCommand {
    pub(crate) async fn run(self) -> Result<Exit, Failure> {
        let scenario = scenario::load(&self.scenario)?;
        self.thresholds.check()?;
        if let Some(seeds) = self.seeds.clone() {
            return self.run_many(&scenario, seeds);
        }
        let seed = self.seed.unwrap_or(scenario.seed);
        if let Some(store) = &self.store {
            store.check_faults(&scenario).map_err(LabError::from)?;
            if store.runs() && self.members.is_some() {
                return Err(LabError::StoreMembers.into());
            }
        }
        let mut experiment = self.load.experiment(self.shape(&scenario), scenario, seed)?;
        if let Some(store) = &self.store {
            if experiment.cluster.kind == ConflictPolicy::Register {
                return Err(LabError::StoreRegisters.into());
            }
            describe_store(store, &mut experiment.configuration);
        }
        let mut results = Results::begin(&self.load)?;
        let format = self.output.format();
        let mut findings = self.play(&experiment, results.history()).await?;
        if let Some((sessions, guarantees)) = findings.sessions.as_mut().zip(experiment.workload.guarantees) {
            output::note("the same once more, without the guarantee");
            let (mut plain, scratch) = (experiment.clone(), data_directory()?);
            plain.workload.guarantees = None;
            let plain = self.play(&plain, HistoryStorage::File(scratch.path().join("history"))).await?;
            sessions.without = Some(GuaranteeOutcome::of(&plain.compact_history, guarantees));
        }
        let summary = summarize(&findings, self.command(seed));
        let files = results.write(&summary)?;
        let text =
            format.map_or_else(|| describe(&findings, &summary, &files), |format| format.render(&summary));
        output::print(&text)?;
        self.explain(results.directory(), &experiment, &findings)?;
        self.thresholds.judge(&summary, verdict(&summary))
    }

    /// Runs it once, where it is wanted.
    async fn play(
        &self,
        experiment: &Experiment,
        keep: HistoryStorage,
    ) -> Result<ExperimentResults, Failure> {
        if !self.is_live() {
            return Ok(simulate(experiment, keep, self.output.shown()).map_err(LabError::from)?);
        }
        let data = data_directory()?;
        let world = match &self.store {
            Some(store) => store.world(&self.secret, data.path().to_owned()).await?,
            None => this_machine(&data),
        };
        Ok(run_live(experiment.clone(), world, keep, self.output.shown()).await?)
    }

    /// Says how to run again what broke, and makes it smaller if it was a simulation.
    fn explain(
        &self,
        directory: &Path,
        experiment: &Experiment,
        findings: &ExperimentResults,
    ) -> Result<(), Failure> {
        let Some(breach) = describe_breach(findings) else { return Ok(()) };
        let seed = experiment.seed;
        self.say(&describe_seed(seed, &breach, &self.command(seed)))?;
        if self.is_live() || self.no_shrink {
            return Ok(());
        }
        let command = |file: &Path, load: &Load| replay(file, seed, self.members, load);
        let shrunk = off_runtime(|| shrink_into(directory, experiment, findings, &self.load, command))?;
        shrunk.map_or(Ok(()), |text| self.say(&text))
    }

    /// A document on standard output stays alone there.
    fn say(&self, text: &str) -> Result<(), Failure> {
        if self.output.format().is_some() {
            output::note(text.trim_end());
            return Ok(());
        }
        output::print(text)
    }

    fn is_live(&self) -> bool {
        self.live || self.store.is_some()
    }

    fn shape(&self, scenario: &Scenario) -> ClusterShape {
        let running = self.store.as_ref().and_then(Elsewhere::members);
        scenario::shape(scenario, self.members.or(running))
    }

    /// Simulates every seed, as many at once as the machine has cores.
    fn run_many(&self, scenario: &Scenario, seeds: RangeInclusive<u64>) -> Result<Exit, Failure> {
        let (first, last) = (*seeds.start(), *seeds.end());
        let is_document = self.output.format().is_some();
        let bar = if is_document { ProgressBar::hidden() } else { ProgressBar::new(last - first + 1) };
        let ended = on_all_cores(seeds, |seed| {
            let run = self.one_of_many(scenario.clone(), seed);
            bar.inc(1);
            (seed, run)
        });
        bar.finish_and_clear();
        self.conclude(ended)
    }

    fn one_of_many(&self, scenario: Scenario, seed: u64) -> Result<Ended, LabError> {
        let findings = self.load.experiment(self.shape(&scenario), scenario, seed)?.simulate(&mut |_| {})?;
        let breach = describe_breach(&findings);
        let stale = measure(&findings.compact_history, &MetricsSettings::default()).stale.rate;
        let repairs = RepairTotals::of(findings.activity.values());
        let ExperimentResults { failure_detector: beliefs, violations, sessions, linearizability, .. } =
            findings;
        Ok(Ended {
            stale,
            repairs,
            beliefs,
            violations,
            breach,
            linearizability,
            told: sessions.map(|it| it.told),
        })
    }

    /// What became of all seeds, as JSON or as a line for each that broke something and the sum.
    fn conclude(&self, ended: Vec<(u64, Result<Ended, LabError>)>) -> Result<Exit, Failure> {
        let rates: Vec<Rate> = ended.iter().filter_map(|(_, run)| Some(run.as_ref().ok()?.stale)).collect();
        let mut sum = Many {
            runs: ended.len(),
            stale: pool_over_seeds(&rates),
            repairs: RepairTotals::default(),
            beliefs: FailureDetectorStats::default(),
            broken: Vec::new(),
            sessions: None,
            linearizability: None,
        };
        let mut text = String::new();
        for (seed, run) in ended {
            let Ended { stale: _, repairs, beliefs, violations, breach, told, linearizability } = run?;
            if let Some(verdict) = linearizability {
                *sum.linearizability.get_or_insert_default() += verdict;
            }
            if let Some(told) = told {
                *sum.sessions.get_or_insert_default() += told;
            }
            sum.beliefs.add(beliefs);
            sum.repairs += repairs;
            if let Some(breach) = breach {
                text.push_str(&describe_seed(seed, &breach, &self.command(seed)));
                let replay = self.command(seed);
                sum.broken.push(BrokenSeed { seed, breach, replay, violations });
            }
        }
        let Many { runs, broken, stale, repairs, beliefs, sessions, linearizability } = &sum;
        let failed = broken.len();
        let Rate { count, n, .. } = stale;
        text.push_str(&format!(
            "{runs} runs, {failed} broke an invariant; {count} of {n} reads stale: {stale}\n"
        ));
        text.extend(linearizability.map(|verdict| format!("{verdict}\n")));
        text.extend(sessions.as_ref().map(|told| format!("sessions: {}\n", told.describe())));
        text.push_str(&format!("{}\n", describe_repairs(*repairs)));
        text.push_str(&describe_beliefs(beliefs));
        if self.output.format().is_some() {
            output::print_json(&serde_json::to_value(&sum).expect("every map of it has string keys"))?;
        } else {
            output::print(&text)?;
        }
        let held =
            if linearizability.is_none_or(|it| it.is_decided()) { Exit::Done } else { Exit::Undecided };
        Ok(if sum.broken.is_empty() { held } else { Exit::Broken })
    }

    /// The command that runs one seed again.
    fn command(&self, seed: u64) -> String {
        let world = match &self.store {
            Some(store) => format!("--store {store}"),
            None => if self.live { "--live" } else { "--sim" }.to_owned(),
        };
        breach::observe(&world, &self.scenario, seed, self.members, &self.load)
    }
}

/// Puts another store in the place of what a configuration says of chinwag's own members.
fn describe_store(store: &Elsewhere, configuration: &mut Json) {
    const OWN: [&str; 7] =
        ["preset", "n", "durability", "read_repair", "hinted_handoff", "anti_entropy_ms", "primaries"];
    if let Json::Object(settings) = configuration {
        settings.retain(|name, _| !OWN.contains(&name.as_str()));
        if store.runs() && store.members().is_none() {
            settings.remove("members");
        }
        settings.insert("store".to_owned(), Json::String(store.to_string()));
    }
}

/// What came of many seeds.
#[derive(Debug, Serialize)]
struct Many {
    runs: usize,
    /// Stale reads among all that were answered, with each run as one sample.
    stale: Rate,
    /// What brought replicas together, over all runs.
    repairs: RepairTotals,
    /// What the members believed of each other, over all runs.
    beliefs: FailureDetectorStats,
    /// The seeds that broke something, in their order.
    broken: Vec<BrokenSeed>,
    /// What sessions with a guarantee were told, over all runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    sessions: Option<SessionCounters>,
    /// The checker's verdicts on registers, over all runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    linearizability: Option<LinearizabilityResult>,
}

#[derive(Debug, Serialize)]
struct BrokenSeed {
    seed: u64,
    /// What broke first, in words.
    breach: String,
    /// The command that runs it again.
    replay: String,
    violations: Vec<InvariantViolation>,
}

/// What came of one seed of many.
struct Ended {
    stale: Rate,
    repairs: RepairTotals,
    beliefs: FailureDetectorStats,
    violations: Vec<InvariantViolation>,
    breach: Option<String>,
    told: Option<SessionCounters>,
    linearizability: Option<LinearizabilityResult>,
}

/// Simulates it, and shows how far it is.
fn simulate(
    experiment: &Experiment,
    keep: HistoryStorage,
    shown: Shown,
) -> Result<ExperimentResults, ExperimentError> {
    off_runtime(|| {
        let mut display = Display::simulated(shown, &experiment.scenario.name);
        let findings = experiment.clone().simulate_into(keep, &mut |progress| display.show(&progress));
        display.clear();
        findings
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
