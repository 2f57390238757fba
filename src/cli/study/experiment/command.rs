//! `chinwag experiment`: the list of subcommands.

use super::{adapter, advise, check, compare, explain, merge, predict, report, run, soak, sweep};
use crate::cli::block_on;
use crate::cli::failure::{CliError, Exit};

/// Run experiments with injected faults, and analyze their results
#[derive(Debug, clap::Subcommand)]
pub(crate) enum ExperimentCommand {
    Run(Box<run::RunCommand>),
    Sweep(sweep::SweepCommand),
    Advise(advise::AdviseCommand),
    Soak(soak::SoakCommand),
    Merge(merge::MergeCommand),
    Report(report::ReportCommand),
    Compare(compare::CompareCommand),
    Explain(explain::ExplainCommand),
    Check(check::CheckCommand),
    Predict(predict::PredictCommand),
    #[command(subcommand)]
    Adapter(adapter::AdapterCommand),
}

impl ExperimentCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        match self {
            Self::Run(command) => block_on(command.run()),
            Self::Sweep(command) => command.run(),
            Self::Advise(command) => command.run(),
            Self::Soak(command) => command.run(),
            Self::Merge(command) => command.run(),
            Self::Report(command) => command.run(),
            Self::Compare(command) => command.run(),
            Self::Explain(command) => command.run(),
            Self::Check(command) => command.run(),
            Self::Predict(command) => command.run(),
            Self::Adapter(command) => command.run(),
        }
    }
}
