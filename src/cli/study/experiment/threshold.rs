//! `--fail-if`: conditions on the numbers in a run's summary, for use in scripts.

use chinwag_observer::results::{Threshold, ThresholdPathError};
use chinwag_observer::summary::RunSummary;

use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;

/// The flag that sets failure conditions on an experiment's results.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct ThresholdArgs {
    /// Exit with 5 if this condition on summary.json is true, e.g. 'stale.rate > 0.1%'; may be repeated
    ///
    /// A condition consists of a dotted field path, an operator (`>`, `>=`, `<` or `<=`), and a number with
    /// an optional unit (%, us, ms or s). If the value was not measured, the condition counts as true. A path may
    /// begin with a measure of `--measures`, as in `lost.count > 0` or `read_p99_ms.high > 20ms`, and then covers all seeds.
    ///
    /// An experiment has one run (a treatment) for each consistency level that it compares, and the condition
    /// is tested on every run. To test only one run, begin the path with `treatments.` and the run's name, as
    /// in `treatments.strict_quorum.stale.rate > 0`. To test only the operations that used one level within a
    /// run, begin the path with `levels.` and the level's name, as in `levels.one.latency.all.p99_ms > 20ms`.
    #[arg(long, value_name = "CONDITION")]
    fail_if: Vec<Threshold>,
}

impl ThresholdArgs {
    /// Rejects conditions on fields that no summary has, before the experiment runs.
    pub(crate) fn validate(&self) -> Result<(), CliError> {
        Ok(self.fail_if.iter().try_for_each(Threshold::validate)?)
    }

    /// Prints each condition that holds for a treatment. Returns `exit`, raised to at least `Exit::Violation`
    /// if any condition holds.
    pub(crate) fn apply(&self, summaries: &[RunSummary], mut exit: Exit) -> Result<Exit, CliError> {
        for threshold in &self.fail_if {
            for (treatment, met) in threshold.check(summaries)? {
                let run =
                    if summaries.len() > 1 { format!(" (in the run {treatment})") } else { String::new() };
                output::print_stderr(&format!("failed: {met}{run}"));
                exit = exit.max(Exit::Violation);
            }
        }
        if self.fail_if.iter().any(|it| summaries.iter().any(|summary| it.covers_only_first_seed(summary))) {
            output::print_stderr(
                "warning: --fail-if tested only the first seed; measures such as `failed.value` cover all seeds",
            );
        }
        Ok(exit)
    }
}

impl Diagnostic for ThresholdPathError {
    fn hint(&self) -> Option<String> {
        match self {
            Self::Field { known: Some(known), .. } => Some(format!("the available fields are {known}")),
            _ => None,
        }
    }
}
