//! `chinwag generate`: files that are derived from the code.

mod reference;

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::{output, study, syntax};

/// Generate shell completions, man pages and schemas
#[derive(Debug, clap::Subcommand)]
pub(crate) enum GenerateCommand {
    /// Print a shell completion script
    #[command(after_long_help = "Examples:
  # Install completions for bash
  chinwag generate completions bash > ~/.local/share/bash-completion/completions/chinwag")]
    Completions {
        /// Shell to generate the script for
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command
    #[command(after_long_help = "Examples:
  # Install the man pages for the current user
  chinwag generate man --out ~/.local/share/man/man1")]
    Man {
        /// Output directory, created if missing
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
    /// Print the JSON Schema of experiment files, for editors and validators
    #[command(after_long_help = "Examples:
  # Save the schema for an editor
  chinwag generate schema > experiment.schema.json")]
    Schema,
    /// Write the manual's pages on commands, settings, metrics and errors, in Markdown
    #[command(hide = true)]
    Reference {
        /// Output directory, created if missing
        #[arg(long, value_name = "DIR", default_value = "docs/reference")]
        out: PathBuf,
    },
}

#[derive(Debug, thiserror::Error)]
#[error("cannot write to {}: {}", .0.display(), .1)]
struct OutputDirectoryError(PathBuf, #[source] io::Error);

impl Diagnostic for OutputDirectoryError {}

impl GenerateCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        match self {
            Self::Completions { shell } => {
                let mut script = Vec::new();
                clap_complete::generate(shell, &mut syntax::documented(), "chinwag", &mut script);
                output::print_bytes(&script)?;
            }
            Self::Man { out } => {
                write_into(&out, || clap_mangen::generate_to(for_man_pages(syntax::documented()), &out))?
            }
            Self::Reference { out } => {
                let pages = reference::pages(study::experiment_schema()?);
                write_into(&out, || {
                    pages.into_iter().try_for_each(|(name, text)| fs::write(out.join(name), text))
                })?;
            }
            Self::Schema => output::print(&format!("{:#}\n", study::experiment_schema()?))?,
        }
        Ok(Exit::Success)
    }
}

/// Unhides the flags that `-h` omits, which `clap_mangen` would list without their descriptions.
fn for_man_pages(command: clap::Command) -> clap::Command {
    command.mut_args(|arg| arg.hide_short_help(false)).mut_subcommands(for_man_pages)
}

/// Creates `directory`, and then calls `write`.
fn write_into(directory: &Path, write: impl FnOnce() -> io::Result<()>) -> Result<(), OutputDirectoryError> {
    fs::create_dir_all(directory)
        .and_then(|()| write())
        .map_err(|error| OutputDirectoryError(directory.to_owned(), error))
}
