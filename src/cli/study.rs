//! The commands that study stores, which the Cargo feature `study` adds.
//!
//! Only this module and its children may use the crates of the study tools. A build without the feature has
//! `without_study.rs` in place of this file, so both files must define the same items.

mod dev;
mod experiment;
mod lab;
mod lag;
mod report_path;
mod store_access;

use std::ffi::OsString;

use chinwag_adapters::StoreUrl;

use super::block_on;
use super::failure::{CliError, Exit};

/// The command with which the help tells a new user to start.
pub(super) const FIRST_COMMAND: &str = "chinwag demo";

/// The first examples of the help.
pub(super) const EXAMPLES: &str = "  # Compare consistency levels in a simulated cluster\n  chinwag demo\n\n";

#[derive(Debug, clap::Subcommand)]
#[expect(clippy::large_enum_variant, reason = "a process has only one command line")]
pub(crate) enum StudyCommand {
    Dev(dev::DevCommand),
    Demo(experiment::demo::DemoCommand),
    Lab(lab::LabCommand),
    #[command(subcommand)]
    Experiment(experiment::command::ExperimentCommand),
    Lag(lag::LagCommand),
}

impl StudyCommand {
    pub(super) fn run(self) -> Result<Exit, CliError> {
        match self {
            Self::Dev(command) => command.run(),
            Self::Demo(command) => block_on(command.run()),
            Self::Lab(command) => command.run(),
            Self::Experiment(command) => command.run(),
            Self::Lag(command) => block_on(command.run()),
        }
    }

    /// Returns the log filter to use when `CHINWAG_LOG` is not set.
    pub(super) fn default_log_filter(&self) -> &'static str {
        match self {
            Self::Lag(command) if command.is_continuous() => "warn",
            // The nodes would report the faults that the user injects. The gateways report refused Redis commands.
            Self::Dev(_) => "chinwag_gateway=warn",
            // These commands expect corruption, crashes and rejoins, and report them in their own output.
            Self::Demo(_) | Self::Lab(_) | Self::Experiment(_) | Self::Lag(_) => "off",
        }
    }
}

/// Returns the JSON Schema of experiment files.
pub(super) fn experiment_schema() -> Result<&'static serde_json::Value, CliError> {
    Ok(chinwag_observer::spec::json_schema())
}

/// Returns `arg` without its password if it is the URL of a store, and otherwise unchanged.
pub(super) fn without_password(arg: &OsString) -> OsString {
    let url = arg.to_str().and_then(|text| text.parse::<StoreUrl>().ok());
    url.filter(StoreUrl::has_password).map_or_else(|| arg.clone(), |url| url.to_string().into())
}
