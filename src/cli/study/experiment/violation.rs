//! Reporting of invariant violations in experiments: the command that replays the run, and the smallest
//! scenario found that still violates the invariant.

use std::path::Path;

use chinwag_fuzz_net::Scenario;
use chinwag_observer::batch::{BatchError, BatchRunner};
use chinwag_observer::experiment::{Experiment, ExperimentResults};
use chinwag_observer::results::ResultFileError;
use chinwag_observer::spec::ExperimentSpec;
use chinwag_text::shell::quote;
use indicatif::{ProgressBar, ProgressStyle};

use super::ExperimentCommandError;
use super::settings::SettingsArgs;
use super::treatments::RunMode;
use crate::cli::failure::CliError;
use crate::cli::output;

/// The maximum number of simulations spent on shrinking an experiment.
const SHRINK_RUNS_MAX: usize = 60;
/// The file, in the results directory, that holds the smallest failing scenario.
const SHRUNK_FILE: &str = "shrunk.toml";

/// Returns the command line that repeats one treatment of the experiment in `file`.
pub(crate) fn replay_command(
    mode: RunMode<'_>,
    file: &Path,
    seed: u64,
    settings: &SettingsArgs,
    treatment: &ExperimentSpec,
) -> String {
    run_command(mode, file, seed) + &settings.with("consistency", treatment.treatment()).flags()
}

fn run_command(mode: RunMode<'_>, file: &Path, seed: u64) -> String {
    let mode_flag = match mode {
        RunMode::Simulated => String::new(),
        RunMode::Live => " --live".to_owned(),
        RunMode::External(loaded) => format!(" --store {}", quote(loaded.target.to_string())),
    };
    format!("chinwag experiment run {}{mode_flag} --seed {seed}", quote(file))
}

/// Shrinks a failing run: simulates `treatment` with ever fewer faults and less load, and writes the smallest
/// experiment that violates the same invariant into `directory`.
///
/// Returns a report with the command that replays that experiment, or `None` if `results` contains no
/// violation or the user interrupts the search.
pub(crate) fn shrink_into(
    runner: &BatchRunner,
    directory: &Path,
    treatment: &ExperimentSpec,
    seed: u64,
    results: &ExperimentResults,
) -> Result<Option<String>, CliError> {
    let experiment = treatment.experiment(seed).map_err(ExperimentCommandError::from)?;
    let before =
        ExperimentSize::new(&experiment.scenario, experiment.workload.clients, experiment.workload.rate);
    let bar = progress_bar();
    let shrunk = runner.shrink(experiment, results, SHRINK_RUNS_MAX, {
        let bar = bar.clone();
        move |runs, smallest| {
            bar.set_position(runs.try_into().unwrap_or(u64::MAX));
            let Experiment { scenario, workload, .. } = smallest;
            let size = ExperimentSize::new(scenario, workload.clients, workload.rate);
            bar.set_message(format!("still fails with {}", size.out_of(&before)));
        }
    });
    bar.finish_and_clear();
    if let Err(BatchError::Interrupted { .. }) = shrunk {
        output::print_stderr("shrinking was interrupted; no smaller scenario was written");
        return Ok(None);
    }
    let Some(shrunk) = shrunk? else { return Ok(None) };
    let file = directory.join(SHRUNK_FILE);
    let mut smallest = ExperimentSpec { scenario: shrunk.scenario.clone(), ..treatment.clone() };
    smallest.workload.clients = shrunk.clients;
    smallest.workload.rate = shrunk.rate;
    std::fs::write(&file, smallest.to_toml())
        .map_err(|source| ResultFileError::Write { path: file.clone(), source })?;
    let after = ExperimentSize::new(&shrunk.scenario, shrunk.clients, shrunk.rate);
    Ok(Some(format!(
        "after {} shrinking runs, the violation also occurs with {}: {}\n  replay: {}\n",
        shrunk.runs,
        after.out_of(&before),
        file.display(),
        run_command(RunMode::Simulated, &file, seed),
    )))
}

/// The size of an experiment, in the dimensions that shrinking reduces.
#[derive(Clone, Copy)]
struct ExperimentSize {
    faults: usize,
    sessions: u32,
    rate: f64,
    seconds: f64,
}

impl ExperimentSize {
    fn new(scenario: &Scenario, sessions: u32, rate: f64) -> Self {
        let faults = scenario.fault_steps().len();
        let seconds = scenario.duration().as_secs_f64();
        Self { faults, sessions, rate, seconds }
    }

    fn out_of(&self, original: &Self) -> String {
        format!(
            "{} of {} faults, {} of {} clients, {} of {} operations per second and {} of {} s",
            self.faults,
            original.faults,
            self.sessions,
            original.sessions,
            self.rate,
            original.rate,
            self.seconds,
            original.seconds
        )
    }
}

/// Returns a progress bar on standard error. If that is not a terminal, prints one line instead.
fn progress_bar() -> ProgressBar {
    let style = ProgressStyle::with_template("shrinking {bar:30} run {pos} of {len}  {msg}");
    let bar = ProgressBar::new(SHRINK_RUNS_MAX.try_into().unwrap_or(u64::MAX));
    if bar.is_hidden() {
        output::print_stderr(&format!("shrinking the scenario (at most {SHRINK_RUNS_MAX} runs)"));
    }
    bar.with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use chinwag_history::invariants::{Invariant, InvariantViolation};
    use chinwag_observer::experiment::RunOptions;
    use chinwag_observer::spec::ExperimentFile;

    use super::*;

    /// Simulates one second of light load with two faults, and adds a violation of `invariant` to the
    /// results.
    fn experiment_violating(invariant: Option<Invariant>) -> (ExperimentSpec, ExperimentResults) {
        let text = r#"
            name = "brief"
            duration = "1s"
            workload = { rate = 20, clients = 2 }
            [[step]]
            at = "200ms"
            pause = { node = "replica0", for = "100ms" }
            [[step]]
            at = "400ms"
            pause = { node = "replica1", for = "100ms" }
        "#;
        let spec = ExperimentFile::parse("brief.toml", text).unwrap().resolve(&[]).unwrap();
        let mut results = spec.experiment(7).unwrap().simulate(RunOptions::default()).unwrap();
        assert_eq!(results.describe_violation(), None);
        results.violations.extend(invariant.map(|invariant| InvariantViolation {
            invariant,
            key: "k".to_owned(),
            operations: Vec::new(),
            description: "a value is gone".to_owned(),
        }));
        (spec, results)
    }

    #[test]
    fn violation_report_names_invariant_and_key() {
        let (spec, mut results) = experiment_violating(Some(Invariant::AcknowledgedWriteKept));
        let violation = results.describe_violation().unwrap();
        assert_eq!(violation, "acknowledged_write_kept: a value is gone (key k)");
        let settings = SettingsArgs::default().with("nodes", 8);
        let command = replay_command(RunMode::Simulated, Path::new("a.toml"), 7, &settings, &spec);
        assert_eq!(
            results.failure(7, command).unwrap().to_string(),
            format!(
                "seed 7 failed: {violation}\n  replay: chinwag experiment run a.toml --seed 7 --nodes 8 --consistency one\n"
            )
        );

        results.violations.clear();
        results.converged_after = None;
        assert_eq!(results.describe_violation().unwrap(), "converged: the replicas did not converge in time");
        results.converged_after = Some(Duration::ZERO);
        assert_eq!(results.describe_violation(), None);
    }

    #[test]
    fn unshrinkable_scenario_is_written_unchanged() {
        let (spec, results) = experiment_violating(Some(Invariant::DotUnique));
        let directory = tempfile::tempdir().unwrap();
        let text =
            shrink_into(&BatchRunner::default(), directory.path(), &spec, 7, &results).unwrap().unwrap();
        let file = directory.path().join(SHRUNK_FILE);
        assert!(
            text.contains("2 of 2 faults, 2 of 2 clients")
                && text.contains(&run_command(RunMode::Simulated, &file, 7)),
            "{text}"
        );
        let written = super::super::file::load(&file).unwrap().resolve(&[]).unwrap();
        assert_eq!(written.scenario.to_toml(), spec.experiment(7).unwrap().scenario.to_toml());
        assert_eq!(written.workload, spec.workload);

        let (spec, results) = experiment_violating(None);
        let empty = tempfile::tempdir().unwrap();
        assert_eq!(shrink_into(&BatchRunner::default(), empty.path(), &spec, 7, &results).unwrap(), None);
        assert_eq!(std::fs::read_dir(empty.path()).unwrap().count(), 0);
    }
}
