//! `chinwag bucket copy`: copies the keys of one bucket into another.

use chinwag_client::Consistency;
use serde_json::json;

use super::BucketRequestArgs;
use crate::cli::cluster::backup::{TransferFailure, progress_callback, warn_if_degraded};
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;
use crate::cli::output::text::counted;

/// Copy all keys into an empty bucket of the same kind
///
/// Use this command to move data into a bucket with a different replication factor. Siblings and expiry times
/// are kept, and registers get higher versions. Stop writing to the source first: the copy may miss
/// concurrent writes and deletes.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Copy the bucket carts into a new bucket with five replicas
  chinwag bucket create carts-5 --n 5
  chinwag bucket copy carts carts-5")]
pub(crate) struct CopyBucketCommand {
    /// Bucket to read
    from: String,
    /// Bucket to write, which must exist and be empty
    to: String,
    /// Number of replicas of each partition that must respond to the reads: one, quorum, all, or a number
    #[arg(long, value_name = "LEVEL", default_value = "all")]
    consistency: Consistency,
    #[command(flatten)]
    request: BucketRequestArgs,
}

impl CopyBucketCommand {
    pub(super) async fn run(self) -> Result<Exit, CliError> {
        let Self { from, to, consistency, request } = self;
        let client = request.connection.client()?.consistency(consistency);
        let copied = client.admin().copy_bucket(&from, &to, progress_callback()).await;
        client.close().await;
        let copied = copied.map_err(TransferFailure::Copy)?;
        if request.output.json {
            output::print_json(
                &json!({ "from": from, "to": to, "keys": copied.keys, "bytes": copied.bytes }),
            )?;
        } else {
            let keys = counted(copied.keys, "key");
            output::print(&format!("copied {keys} from {from} to {to}\n"))?;
        }
        warn_if_degraded([&copied]);
        Ok(Exit::Success)
    }
}
