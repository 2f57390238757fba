//! `chinwag bucket set --n`: changes the replication factor of a bucket while requests continue.

use std::io::{IsTerminal as _, stdin};

use chinwag_client::admin::ReplicationChange;

use super::BucketRequestArgs;
use crate::cli::cluster::change::{Rebalance, render};
use crate::cli::confirmation::confirm;
use crate::cli::failure::{CliError, Exit};
use crate::cli::request::admin_failed;

#[derive(Debug, clap::Args)]
pub(crate) struct ReplicationArgs {
    /// New replication factor, from 1 to 15
    ///
    /// Buckets that share their replicas change together. The command prints the rebalance plan, and waits until the
    /// data has moved. Requests continue meanwhile.
    #[arg(long)]
    pub(super) n: Option<u8>,
    /// With --n, add these waiting nodes to the ring in the same step
    #[arg(long, requires = "n", value_name = "NAMES", value_delimiter = ',', hide_short_help = true)]
    join: Vec<String>,
    /// With --n, print the rebalance plan without applying it
    #[arg(long, requires = "n")]
    dry_run: bool,
    /// With --n, do not ask before changing the other buckets that share the replicas
    #[arg(long, requires = "n", hide_short_help = true)]
    yes: bool,
}

impl ReplicationArgs {
    pub(super) async fn run(
        self,
        bucket: String,
        n: u8,
        request: &BucketRequestArgs,
    ) -> Result<Exit, CliError> {
        let Self { join, dry_run, yes, .. } = self;
        let BucketRequestArgs { output, connection } = request;
        let client = connection.client()?;
        let mut change = ReplicationChange { bucket, n, join, includes_others: yes, dry_run };
        if !yes && !dry_run && stdin().is_terminal() {
            let preview =
                client.admin().change_replication(ReplicationChange { dry_run: true, ..change.clone() });
            let plan = preview.await.map_err(admin_failed)?;
            change.includes_others = plan.buckets.len() > 1;
            let question = format!("{}Change all {} buckets?", render(&plan), plan.buckets.len());
            if change.includes_others {
                confirm(&question).await?;
            }
        }
        let rebalance = Rebalance { connection, output, dry_run, leaving: Vec::new() };
        rebalance.run(client, async |client| client.admin().change_replication(change).await).await
    }
}
