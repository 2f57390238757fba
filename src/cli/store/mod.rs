//! `chinwag store`: the commands that work on a node's data directory.

pub(crate) mod backup;
pub(crate) mod inspect;

use std::path::PathBuf;

use self::backup::{BackupCommand, RestoreCommand};
use crate::cli::block_on;
use crate::cli::connection::OutputArgs;
use crate::cli::failure::{CliError, Exit};

/// Check, back up and restore a node's data directory
///
/// The commands check, stats and dump require a stopped node, which cannot start while they run. They do not
/// modify the data directory, and write their scratch files to $TMPDIR.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum StoreCommand {
    /// Verify the integrity of every record
    ///
    /// Checks that every record is readable and not corrupt, that each partition's replica clock includes the
    /// stored versions, and that the directory's identity is intact. If a check fails, prints a remedy and
    /// exits with 5.
    #[command(after_long_help = "Examples:
  # Look for corruption in the data of a stopped node
  chinwag store check --data /var/lib/chinwag")]
    Check(StoreArgs),
    /// Show record counts and sizes, and statistics on tombstones, siblings and hints
    #[command(after_long_help = "Examples:
  # Count the records of a stopped node
  chinwag store stats --data /var/lib/chinwag")]
    Stats(StoreArgs),
    /// Print all keys, versions and hints as JSON lines
    ///
    /// Exits with 5 if corrupt records were skipped.
    #[command(after_long_help = "Examples:
  # Export the data of a stopped node
  chinwag store dump --data /var/lib/chinwag > node.jsonl")]
    Dump(StoreArgs),
    Backup(BackupCommand),
    Restore(RestoreCommand),
}

#[derive(Debug, clap::Args)]
pub(crate) struct StoreArgs {
    /// Data directory of the stopped node
    #[arg(long, value_name = "DIR")]
    data: PathBuf,

    #[command(flatten)]
    output: OutputArgs,
}

impl StoreCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        match self {
            Self::Check(args) => inspect::check(&args.data, args.output.json),
            Self::Stats(args) => inspect::stats(&args.data, args.output.json),
            Self::Dump(args) => inspect::dump(&args.data),
            Self::Backup(command) => block_on(command.run()),
            Self::Restore(command) => command.run(),
        }
    }
}
