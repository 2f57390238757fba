//! `chinwag completions` and `chinwag man`: generate shell completions and man pages.

use std::io;
use std::path::PathBuf;

use clap::CommandFactory;

use super::failure::{CliError, Diagnostic, Exit};
use super::{Cli, output};

/// Print a shell completion script
///
/// For example, to enable completion in bash, run `source <(chinwag completions bash)`.
#[derive(Debug, clap::Args)]
pub(crate) struct CompletionsCommand {
    /// Shell to generate the script for
    shell: clap_complete::Shell,
}

/// Generate man pages for all commands
#[derive(Debug, clap::Args)]
pub(crate) struct ManCommand {
    /// Output directory, e.g. ~/.local/share/man/man1
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot write to {}: {}", .0.display(), .1)]
struct ManPageError(PathBuf, #[source] io::Error);

impl Diagnostic for ManPageError {}

impl CompletionsCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut Cli::command(), "chinwag", &mut script);
        output::print_bytes(&script).map(|()| Exit::Success)
    }
}

impl ManCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        let written = std::fs::create_dir_all(&self.out)
            .and_then(|()| clap_mangen::generate_to(Cli::command(), &self.out));
        written.map_err(|error| ManPageError(self.out, error))?;
        Ok(Exit::Success)
    }
}
