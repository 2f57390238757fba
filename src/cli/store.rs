//! `chinwag store`: the commands that inspect a node's data directory.

pub(crate) mod inspect;

use std::path::PathBuf;

use crate::cli::connection::OutputArgs;
use crate::cli::failure::{CliError, Exit};

/// Inspect a stopped node's data directory
///
/// Stop the node before you run `check`, `stats` or `dump`. The node cannot start while one of these commands
/// is running. These three commands do not modify the data directory; they write their scratch files to
/// $TMPDIR.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum StoreCommand {
    /// Verify the integrity of every record
    ///
    /// Checks that every record is readable and not corrupt, and that the identity stored in the data
    /// directory is intact. Also checks that each stored version appears in its partition's replica clock,
    /// which records the writes that the replica has seen. If a check fails, prints a remedy and exits with
    /// 5.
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
        }
    }
}
