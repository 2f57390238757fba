//! `chinwag experiment run`: runs an experiment, simulated or on real sockets, for one seed or many.

use std::collections::BTreeMap;
use std::path::PathBuf;

use chinwag_history::invariants::{InvariantViolation, bounds_only_note};
use chinwag_history::metrics::{self, Rate};
use chinwag_observer::experiment::ExperimentResults;
use chinwag_observer::failure_detection::FailureDetectorStats;
use chinwag_observer::registers::LinearizabilityResult;
use chinwag_observer::sessions::SessionCounters;
use chinwag_observer::spec::{ExperimentFile, ExperimentSpec, Override, SeedRange};
use chinwag_observer::summary::RepairTotals;
use chinwag_observer::sweep::pool_over_seeds;
use indicatif::ProgressBar;
use serde::Serialize;

use super::external_target::{ExternalTarget, LoadedStore};
use super::parallel::parallel_map;
use super::run::{RunArgs, RunMode};
use super::violation::{describe_seed, describe_violation, replay_command};
use super::{ExperimentCommandError, describe_failure_detection, describe_repairs, file};
use crate::cli::auth::identity::IdentityArgs;
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;

/// Run an experiment and report stale reads, failed requests and latency
///
/// EXPERIMENT defines the topology, the replication, the workload and the faults (see docs/reference/experiments.md). Flags
/// override the file. Each consistency level runs separately, with the same seed and faults.
///
/// By default, the nodes' real code runs on a simulated network, disks and clocks, as fast as the CPU allows.
/// A simulation is deterministic: the same seed produces the same packets, which you can verify with the
/// trace hash that --verbose prints. With --guarantee, each run is repeated without session guarantees, so
/// that you can compare the results.
///
/// Exits with 5 if an invariant was violated.
#[derive(Debug, clap::Args)]
#[command(mut_arg("secret", |arg| arg.hide_short_help(true)))]
#[command(after_long_help = "Examples:
  # Compare two consistency levels under a network partition
  chinwag experiment run halves --consistency one,quorum

  # Simulate five nodes with 1% packet loss
  chinwag experiment run --nodes 5 --set links.drop=0.01

  # Fail a CI job if too many reads are stale
  chinwag experiment run quickstart --consistency quorum --fail-if 'stale.rate > 1%'")]
pub(crate) struct ObserveCommand {
    /// TOML file, or the name of a built-in experiment
    #[arg(value_name = "EXPERIMENT", default_value = "quiet", long_help = format!(
        "Experiment to run: a TOML file or the name of a built-in experiment ({})",
        file::built_in_names()
    ))]
    file: PathBuf,

    /// Run a deterministic simulation (the default)
    #[arg(long, conflicts_with = "live", hide_short_help = true)]
    sim: bool,

    /// Run in real time, on this machine's sockets and disks
    #[arg(long, conflicts_with = "seeds")]
    live: bool,

    /// Run the scenario in real time against another store
    ///
    /// `redis`, `valkey`, `etcd`, `postgres`, `mongodb`, `nats` or `garage` starts a local cluster of that
    /// store. `exec:PROGRAM` runs your own adapter. An adapter defines its own consistency levels. By
    /// default, the experiment compares all of them.
    ///
    /// A URL selects a store that is already running, and requires a scenario without faults. Examples are
    /// `chinwag://HOST:PORT`, `redis://HOST:PORT,HOST:PORT` (primary first) and
    /// `postgres://USER:PASSWORD@HOST:PORT,HOST:PORT/DATABASE`.
    #[arg(long, value_name = "STORE")]
    #[arg(conflicts_with_all = ["sim", "live", "seeds", "live_view"], hide_short_help = true)]
    store: Option<ExternalTarget>,

    #[command(flatten)]
    identity: IdentityArgs,

    /// Simulate a count or an inclusive range of seeds, e.g. 200 or 101..200, and report the seeds that violate an
    /// invariant
    #[arg(long, value_name = "SEEDS", conflicts_with_all = ["seed", "verbose", "fail_if", "format", "live_view"])]
    seeds: Option<SeedRange>,

    #[command(flatten)]
    run: RunArgs,
}

impl ObserveCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let file = file::load(&self.file)?;
        let spec = self.resolve(&file)?;
        if file.has_sweep() {
            output::print_stderr(
                "note: the [sweep] table is ignored; `chinwag experiment sweep` runs its combinations",
            );
        }
        if let Some(seeds) = self.seeds {
            return self.run_many(&spec, seeds);
        }
        if let Some(target) = &self.store {
            return target
                .with_store(Some(&self.identity), async |loaded| self.run_on_store(spec, loaded).await)
                .await;
        }
        self.run.run(&self.file, &spec, if self.live { RunMode::Live } else { RunMode::Simulated }).await
    }

    async fn run_on_store(
        &self,
        mut spec: ExperimentSpec,
        loaded: &LoadedStore<'_>,
    ) -> Result<Exit, CliError> {
        if spec.replication.levels.is_empty() && spec.replication.r.is_none() {
            spec.replication.levels = loaded.store.default_levels().into_iter().map(Into::into).collect();
        }
        self.run.run(&self.file, &spec, RunMode::External(loaded)).await
    }

    fn resolve(&self, file: &ExperimentFile) -> Result<ExperimentSpec, CliError> {
        let mut overrides = self.run.settings.overrides();
        let Some(store) = &self.store else { return Ok(file.resolve(&overrides)?) };
        if store.is_already_running() && self.run.settings.has("nodes") {
            return Err(ExperimentCommandError::StoreMembers.into());
        }
        overrides.extend(store.node_count().map(|nodes| Override::new("--store", "nodes", u32::from(nodes))));
        Ok(file.resolve_for_external_store(&overrides)?)
    }

    /// Simulates every treatment with every seed, with one thread per CPU core.
    fn run_many(&self, spec: &ExperimentSpec, seeds: SeedRange) -> Result<Exit, CliError> {
        let treatments = spec.treatments();
        let runs = seeds.count().saturating_mul(treatments.len() as u64);
        let bar =
            if self.run.output.format().is_some() { ProgressBar::hidden() } else { ProgressBar::new(runs) };
        let outcomes = treatments.iter().flat_map(|treatment| {
            parallel_map(seeds.range(), |seed| self.run_seed(treatment, seed).inspect(|_| bar.inc(1)))
        });
        let outcomes = outcomes.collect::<Result<_, _>>();
        bar.finish_and_clear();
        self.report_seeds(&MultiSeedSummary::new(outcomes?))
    }

    fn run_seed(&self, treatment: &ExperimentSpec, seed: u64) -> Result<SeedOutcome, ExperimentCommandError> {
        let results = treatment.experiment(seed)?.verify()?;
        let failure = describe_violation(&results).map(|breach| FailingSeed {
            seed,
            breach,
            replay: replay_command(RunMode::Simulated, &self.file, seed, &self.run.settings, treatment),
            violations: results.violations.clone(),
        });
        let ExperimentResults {
            compact_history, activity, failure_detector, sessions, linearizability, ..
        } = results;
        Ok(SeedOutcome {
            treatment: treatment.treatment_name(),
            seed,
            stale: metrics::stale_rate(&compact_history),
            repairs: RepairTotals::of(activity.values()),
            failure_detector,
            failure,
            sessions: sessions.map(|it| it.told),
            linearizability,
            bounds_only_counters: results.bounds_only_counters,
        })
    }

    /// Prints the combined results of all seeds: as JSON, or as a report for each failing seed followed by
    /// totals.
    fn report_seeds(&self, totals: &MultiSeedSummary) -> Result<Exit, CliError> {
        let MultiSeedSummary {
            runs, broken, treatments, repairs, beliefs, sessions, linearizability, ..
        } = totals;
        let mut text: String = broken
            .iter()
            .map(|failure| describe_seed(failure.seed, &failure.breach, &failure.replay))
            .collect();
        text.push_str(&format!("{runs} runs, {} violated an invariant", broken.len()));
        for TreatmentStaleness { treatment, stale } in treatments {
            let prefix = if treatments.len() == 1 { ";".to_owned() } else { format!("\n{treatment}:") };
            text.push_str(&format!("{prefix} {} of {} reads stale: {stale}", stale.count, stale.n));
        }
        text.push('\n');
        text.extend(linearizability.map(|verdict| format!("{verdict}\n")));
        text.extend(bounds_only_note(totals.bounds_only_counters).map(|note| format!("Note: {note}\n")));
        text.extend(sessions.as_ref().map(|told| format!("Session guarantees: {}\n", told.describe())));
        text.push_str(&format!("{}\n", describe_repairs(*repairs)));
        text.push_str(&describe_failure_detection(beliefs));
        if self.run.output.format().is_some() {
            output::print_json(
                &serde_json::to_value(totals).expect("every map of the totals has string keys"),
            )?;
        } else {
            output::print(&text)?;
        }
        let exit_if_passed =
            if linearizability.is_none_or(|it| it.is_decided()) { Exit::Success } else { Exit::Undecided };
        Ok(if totals.broken.is_empty() { exit_if_passed } else { Exit::Violation })
    }
}

/// The combined results of many seeds.
#[derive(Debug, Serialize)]
struct MultiSeedSummary {
    runs: usize,
    /// The rate of stale reads among the answered reads of all treatments, with each seed as one sample.
    stale: Rate,
    treatments: Vec<TreatmentStaleness>,
    /// The number of repairs by each mechanism, over all runs.
    repairs: RepairTotals,
    /// The failure detector's statistics, over all runs.
    beliefs: FailureDetectorStats,
    /// The runs that violated an invariant, by treatment and then by seed.
    broken: Vec<FailingSeed>,
    /// The outcomes of operations in sessions with a guarantee, over all runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    sessions: Option<SessionCounters>,
    /// The linearizability checker's verdicts on registers, over all runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    linearizability: Option<LinearizabilityResult>,
    /// The number of counters whose totals were checked only against their bounds.
    bounds_only_counters: u64,
}

impl MultiSeedSummary {
    /// Combines `outcomes`, in which the runs of each treatment are adjacent.
    fn new(outcomes: Vec<SeedOutcome>) -> Self {
        let treatments = outcomes
            .chunk_by(|one, other| one.treatment == other.treatment)
            .map(|runs| TreatmentStaleness { treatment: runs[0].treatment.clone(), stale: stale_rate(runs) });
        let mut totals = Self {
            runs: outcomes.len(),
            stale: stale_rate(&outcomes),
            treatments: treatments.collect(),
            repairs: RepairTotals::default(),
            beliefs: FailureDetectorStats::default(),
            broken: Vec::new(),
            sessions: None,
            linearizability: None,
            bounds_only_counters: 0,
        };
        for outcome in outcomes {
            totals.bounds_only_counters += outcome.bounds_only_counters;
            if let Some(verdict) = outcome.linearizability {
                *totals.linearizability.get_or_insert_default() += verdict;
            }
            if let Some(counters) = outcome.sessions {
                *totals.sessions.get_or_insert_default() += counters;
            }
            totals.beliefs.add(outcome.failure_detector);
            totals.repairs += outcome.repairs;
            totals.broken.extend(outcome.failure);
        }
        totals
    }
}

/// Returns the rate of stale reads. Runs with the same seed share their faults, so they count as one sample.
fn stale_rate(runs: &[SeedOutcome]) -> Rate {
    let mut by_seed = BTreeMap::new();
    for run in runs {
        let rate = by_seed.entry(run.seed).or_insert_with(|| Rate::new(0, 0));
        *rate = Rate::new(rate.count + run.stale.count, rate.n + run.stale.n);
    }
    pool_over_seeds(&Vec::from_iter(by_seed.into_values()))
}

#[derive(Debug, Serialize)]
struct TreatmentStaleness {
    treatment: String,
    stale: Rate,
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

/// The results of one treatment with one seed.
struct SeedOutcome {
    treatment: String,
    seed: u64,
    stale: Rate,
    repairs: RepairTotals,
    failure_detector: FailureDetectorStats,
    failure: Option<FailingSeed>,
    sessions: Option<SessionCounters>,
    linearizability: Option<LinearizabilityResult>,
    /// The number of counters whose totals were checked only against their bounds.
    bounds_only_counters: u64,
}
