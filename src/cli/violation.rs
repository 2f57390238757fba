//! What is said when an experiment broke an invariant: what happened, how to run it again, and the smallest scenario found
//! that still breaks it.

use std::path::Path;

use chinwag_fuzz_net::Scenario;
use chinwag_observer::invariants::Invariant;
use chinwag_observer::lab::{Experiment, ExperimentResults};
use indicatif::{ProgressBar, ProgressStyle};

use super::experiment::{ExperimentArgs, ExperimentCommandError};
use super::output;

/// Simulations spent on a smaller experiment.
const SHRINK_RUNS_MAX: usize = 60;
/// The smallest failing scenario, beside the other results.
const SHRUNK_FILE: &str = "shrunk.toml";

/// The command that simulates `scenario` with `seed` and the same cluster and load; a nemesis draws the same again.
pub(crate) fn replay_command(
    scenario: &Path,
    seed: u64,
    members: Option<u16>,
    load: &ExperimentArgs,
) -> String {
    observe_command("--sim", scenario, seed, members, load)
}

/// As [`replay_command`], in either `mode_flag`: `--sim` or `--live`.
pub(crate) fn observe_command(
    mode_flag: &str,
    scenario: &Path,
    seed: u64,
    members: Option<u16>,
    load: &ExperimentArgs,
) -> String {
    let members = members.map(|count| format!(" --members {count}")).unwrap_or_default();
    format!("chinwag observe {} {mode_flag} --seed {seed}{members}{}", scenario.display(), load.flags())
}

/// The lines about a seed that broke something: `violation` is what [`describe_violation`] says, `command` runs it again.
pub(crate) fn describe_seed(seed: u64, violation: &str, command: &str) -> String {
    format!("seed {seed} broke {violation}\n  replay: {command}\n")
}

/// The invariant that broke first and what happened, in one line; `None` if all held.
pub(crate) fn describe_violation(results: &ExperimentResults) -> Option<String> {
    let invariant = primary_invariant(results)?;
    let violation = results.violations.iter().find(|violation| violation.invariant == invariant);
    let description = violation.map_or("the replicas did not agree in time", |it| it.what.as_str());
    let key = violation.map(|it| it.key.as_str()).filter(|key| !key.is_empty());
    let key_suffix = key.map(|key| format!(" (key {key})")).unwrap_or_default();
    Some(format!("{}: {description}{key_suffix}", invariant_name(invariant)))
}

/// The name of an invariant, as it stands in a summary.
fn invariant_name(invariant: Invariant) -> String {
    serde_json::to_value(invariant)
        .ok()
        .and_then(|json| json.as_str().map(str::to_owned))
        .unwrap_or_else(|| format!("{invariant:?}"))
}

/// The one to look at of all that broke: the first found, or convergence if nothing else did.
fn primary_invariant(results: &ExperimentResults) -> Option<Invariant> {
    results
        .violations
        .first()
        .map(|it| it.invariant)
        .or_else(|| results.violated_invariants().first().copied())
}

/// Simulates `experiment`, whose `results` broke an invariant, with fewer and fewer faults and less and less `load`, and
/// writes the smallest scenario that breaks the same one into `directory`. Says what came of it, with the command that
/// `replay` makes of the file and the load; `None` if all held. Takes as long as its simulations, and must not be called from within a runtime.
pub(crate) fn shrink_into(
    directory: &Path,
    experiment: &Experiment,
    results: &ExperimentResults,
    load: &ExperimentArgs,
    replay: impl Fn(&Path, &ExperimentArgs) -> String,
) -> Result<Option<String>, ExperimentCommandError> {
    let Some(invariant) = primary_invariant(results) else { return Ok(None) };
    let before =
        ExperimentSize::new(&experiment.scenario, experiment.workload.sessions, experiment.workload.rate);
    let bar = progress_bar();
    let shrunk = experiment.shrink(
        |smaller| {
            // Replicas that could not agree in time are less than replicas that were seen to differ.
            let has_violation =
                |it: &ExperimentResults| it.violations.iter().any(|it| it.invariant == invariant);
            if has_violation(results) {
                has_violation(smaller)
            } else {
                smaller.violated_invariants().contains(&invariant)
            }
        },
        SHRINK_RUNS_MAX,
        |runs, smallest| {
            bar.set_position(runs.try_into().unwrap_or(u64::MAX));
            let Experiment { scenario, workload, .. } = smallest;
            let size = ExperimentSize::new(scenario, workload.sessions, workload.rate);
            bar.set_message(format!("{} still break it", size.out_of(&before)));
        },
    );
    bar.finish_and_clear();
    let file = directory.join(SHRUNK_FILE);
    std::fs::write(&file, shrunk.scenario.to_toml())
        .map_err(|source| ExperimentCommandError::Write { path: file.clone(), source })?;
    let after = ExperimentSize::new(&shrunk.scenario, shrunk.sessions, shrunk.rate);
    Ok(Some(format!(
        "shrunk in {} runs: {} break it as well: {}\n  replay: {}\n",
        shrunk.runs,
        after.out_of(&before),
        file.display(),
        replay(&file, &load.as_shrunk(&shrunk)),
    )))
}

/// How much there is to look at in an experiment.
struct ExperimentSize {
    faults: usize,
    sessions: u32,
    rate: f64,
    seconds: f64,
}

impl ExperimentSize {
    fn new(scenario: &Scenario, sessions: u32, rate: f64) -> Self {
        let (faults, seconds) = (scenario.fault_steps().len(), scenario.duration().as_secs_f64());
        Self { faults, sessions, rate, seconds }
    }

    fn out_of(&self, original: &Self) -> String {
        format!(
            "{} of {} faults, {} of {} sessions, {} of {} operations a second and {} of {} s",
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

/// On a terminal a bar on standard error, elsewhere one line.
fn progress_bar() -> ProgressBar {
    let style = ProgressStyle::with_template("shrinking {bar:30} run {pos} of {len}  {msg}");
    let bar = ProgressBar::new(SHRINK_RUNS_MAX.try_into().unwrap_or(u64::MAX));
    if bar.is_hidden() {
        output::print_stderr(&format!("shrinking the scenario, in {SHRINK_RUNS_MAX} runs at most"));
    }
    bar.with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use chinwag_node::membership::Preset;
    use chinwag_observer::invariants::InvariantViolation;
    use chinwag_observer::lab::ClusterShape;
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Flags {
        #[command(flatten)]
        load: ExperimentArgs,
    }

    /// A second of light load with two faults, and what its run would find had it broken `invariant`.
    fn experiment_violating(invariant: Option<Invariant>) -> (ExperimentArgs, Experiment, ExperimentResults) {
        let load = Flags::parse_from(["chinwag", "--rate", "20", "--sessions", "2"]).load;
        let text = r#"
            name = "brief"
            duration = "1s"
            [[step]]
            at = "200ms"
            pause = { node = "replica0", for = "100ms" }
            [[step]]
            at = "400ms"
            pause = { node = "replica1", for = "100ms" }
        "#;
        let scenario = Scenario::parse(text).unwrap();
        let experiment = load.experiment(ClusterShape::Preset(Preset::FourNode), scenario, 7).unwrap();
        let mut results = experiment.clone().simulate(&mut |_| {}).unwrap();
        assert_eq!(describe_violation(&results), None);
        results.violations.extend(invariant.map(|invariant| InvariantViolation {
            invariant,
            key: "k".to_owned(),
            operations: Vec::new(),
            what: "a value is gone".to_owned(),
        }));
        (load, experiment, results)
    }

    #[test]
    fn violation_report_names_invariant_and_key() {
        let (load, _, mut results) = experiment_violating(Some(Invariant::AcknowledgedWriteKept));
        let violation = describe_violation(&results).unwrap();
        assert_eq!(violation, "acknowledged_write_kept: a value is gone (key k)");
        let command = replay_command(Path::new("a.toml"), 7, Some(8), &load);
        assert_eq!(
            describe_seed(7, &violation, &command),
            format!(
                "seed 7 broke {violation}\n  replay: chinwag observe a.toml --sim --seed 7 --members 8 --rate 20 --sessions 2\n"
            )
        );

        results.violations.clear();
        results.converged_after = None;
        assert_eq!(describe_violation(&results).unwrap(), "converged: the replicas did not agree in time");
        results.converged_after = Some(Duration::ZERO);
        assert_eq!(describe_violation(&results), None);
    }

    #[test]
    fn unshrinkable_scenario_is_written_unchanged() {
        let (load, experiment, results) = experiment_violating(Some(Invariant::DotUnique));
        let directory = tempfile::tempdir().unwrap();
        let command = |file: &Path, load: &ExperimentArgs| replay_command(file, 7, None, load);
        let text = shrink_into(directory.path(), &experiment, &results, &load, command).unwrap().unwrap();
        let file = directory.path().join(SHRUNK_FILE);
        assert!(
            text.contains("2 of 2 faults, 2 of 2 sessions") && text.contains(&command(&file, &load)),
            "{text}"
        );
        let written = Scenario::load(&file).unwrap();
        assert_eq!(written.to_toml(), experiment.scenario.to_toml());

        let (_, experiment, results) = experiment_violating(None);
        let empty = tempfile::tempdir().unwrap();
        assert_eq!(shrink_into(empty.path(), &experiment, &results, &load, command).unwrap(), None);
        assert_eq!(std::fs::read_dir(empty.path()).unwrap().count(), 0);
    }
}
