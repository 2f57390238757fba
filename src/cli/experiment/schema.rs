//! `chinwag schema`: prints the JSON Schema of experiment files.

use chinwag_observer::spec::json_schema;

use crate::cli::failure::{CliError, Exit};
use crate::cli::output;

/// Print the JSON Schema of experiment files, for editors and validators
#[derive(Debug, clap::Args)]
pub(crate) struct SchemaCommand;

impl SchemaCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        output::print(&format!("{:#}\n", json_schema())).map(|()| Exit::Success)
    }
}
