//! Takes the place of `study.rs` in a build without the Cargo feature `study`. Each command of that feature accepts any
//! arguments, and fails with an error that names the feature.

use std::ffi::OsString;

use super::failure::{CliError, Diagnostic, Exit};

pub(super) const FIRST_COMMAND: &str = "chinwag node";

pub(super) const EXAMPLES: &str = "";

#[derive(Debug, clap::Subcommand)]
pub(crate) enum StudyCommand {
    Dev(MissingCommand),
    Demo(MissingCommand),
    Lab(MissingCommand),
    Experiment(MissingCommand),
    Lag(MissingCommand),
}

/// Not in this build; needs the Cargo feature `study`
#[derive(Debug, clap::Args)]
#[command(hide = true, disable_help_flag = true)]
pub(crate) struct MissingCommand {
    #[arg(hide = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

#[derive(Debug, thiserror::Error)]
#[error("this command needs the Cargo feature `study`, and this chinwag was built without that feature")]
struct MissingFeatureError;

impl Diagnostic for MissingFeatureError {
    fn hint(&self) -> Option<String> {
        Some("install the full program: in the repository, run `cargo install --locked --path .`".to_owned())
    }
}

impl StudyCommand {
    pub(super) fn run(self) -> Result<Exit, CliError> {
        Err(MissingFeatureError.into())
    }

    pub(super) const fn default_log_filter(&self) -> &'static str {
        "off"
    }
}

pub(super) fn experiment_schema() -> Result<&'static serde_json::Value, CliError> {
    Err(MissingFeatureError.into())
}

/// No command of this build takes a URL with a password.
pub(super) fn without_password(arg: &OsString) -> OsString {
    arg.clone()
}
