//! `chinwag experiment merge`: checks that a set of shards is complete, and reports their combined results.

use std::path::PathBuf;

use chinwag_observer::results::{MergeShardsError, ShardResults, merge_shards};

use super::measures::MeasuresArgs;
use super::{soak, sweep};
use crate::cli::connection::OutputArgs;
use crate::cli::failure::{CliError, Diagnostic, Exit};

/// Combine the shards of a sweep or a soak run into one report
///
/// The report and the exit code are the same as if the sweep or soak had run without --shard. If a shard is
/// missing, duplicated, corrupt, or from another experiment or build, the command names that shard, writes
/// nothing and exits with 2.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Run a sweep as two shards, and merge them
  chinwag experiment sweep regions --shard 0/2 --out shards
  chinwag experiment sweep regions --shard 1/2 --out shards
  chinwag experiment merge shards")]
pub(crate) struct MergeCommand {
    /// Shard files, or directories that contain them
    #[arg(value_name = "SHARDS", required = true)]
    shards: Vec<PathBuf>,

    /// Directory for the report of a sweep [default: chinwag-out/NAME]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,

    #[command(flatten)]
    measures: MeasuresArgs,

    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, thiserror::Error)]
#[error("--json applies only to the shards of a sweep")]
struct JsonForSoakError;

impl Diagnostic for JsonForSoakError {}

impl Diagnostic for MergeShardsError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::NoShards => "pass the --out directory of a sweep or soak that you ran with --shard",
            Self::Shards(_) | Self::MixedCommands => {
                "supply each shard exactly once, from the same executable, experiment file and flags"
            }
            Self::File(error) => return error.hint(),
        };
        Some(hint.to_owned())
    }
}

impl MergeCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        match merge_shards(&self.shards)? {
            ShardResults::Sweep(report) => {
                sweep::publish(&report, self.out.as_deref(), &self.measures, &self.output)
            }
            ShardResults::Soak(_) if self.output.json => Err(JsonForSoakError.into()),
            ShardResults::Soak(report) => soak::print_report(&report),
        }
    }
}
