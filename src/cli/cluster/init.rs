//! `chinwag cluster init`: creates a cluster from nodes whose data directories are empty.

use std::fmt::Display;
use std::time::Duration;

use chinwag_client::{DialError, ErrorCode, RequestError};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::status;
use crate::cli::connection::{ConnectionArgs, OutputArgs};
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;
use crate::cli::output::progress::ProgressReporter;
use crate::cli::request::admin_failed;

/// The pause before the request is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How long the command waits for the other nodes to join a new cluster.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Create a new cluster
///
/// A node with an empty data directory never creates a cluster by itself, because its volume may only be missing.
/// Start the nodes, and run this command once, against any of them. The cluster gets the replication factor and the
/// buckets of that node's settings. The command returns when the other waiting nodes have joined.
///
/// If the node or one of its seeds already belongs to a cluster, the command changes nothing, and exits with 0.
/// Otherwise the command waits until every seed has responded, and fails if one does not.
///
/// Do not run this command at every start of a node. If all volumes were missing, the command would then create a
/// second, empty cluster.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Create a cluster from the node at 127.0.0.1:7001, and the nodes that know it
  chinwag cluster init

  # Give the machines five minutes to start
  chinwag cluster init --connect 10.0.0.1 --wait 5m")]
pub(crate) struct InitCommand {
    /// How long to wait for the node and its seeds, e.g. 10s or 5m
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = humantime::parse_duration)]
    wait: Duration,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl InitCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let wait = StartupWait::new(self.wait);
        // In Kubernetes, a node's name resolves only once its pod has an address.
        while let Some(error) = self.connection.resolution_error()
            && wait.pause(&error).await
        {}
        let client = self.connection.client()?;
        let created = loop {
            match client.admin().init_cluster().await {
                Err(error) if may_be_starting(&error) && wait.pause(&error).await => {}
                outcome => break outcome,
            }
        };
        wait.progress.clear();
        if let Ok(true) = created
            && !matches!(timeout(JOIN_TIMEOUT, status::wait_until_stable(&client, 0)).await, Ok(Ok(_)))
        {
            output::print_stderr("warning: some nodes have not joined yet; run `chinwag cluster status`");
        }
        client.close().await;
        match created.map_err(admin_failed)? {
            created if self.output.json => output::print_json(&json!({ "created": created })),
            true => output::print("created a new cluster\n"),
            false => output::print("a cluster already exists; nothing was changed\n"),
        }?;
        Ok(Exit::Success)
    }
}

/// The time for which the node and its seeds may still be starting.
struct StartupWait {
    started: Instant,
    limit: Duration,
    progress: ProgressReporter,
}

impl StartupWait {
    fn new(limit: Duration) -> Self {
        Self { started: Instant::now(), limit, progress: ProgressReporter::new(limit.as_secs()) }
    }

    /// Shows `cause`, and pauses before the next attempt. Returns false if the time is up.
    async fn pause(&self, cause: &impl Display) -> bool {
        let elapsed = self.started.elapsed();
        if elapsed >= self.limit {
            self.progress.clear();
            return false;
        }
        self.progress.show(elapsed.as_secs(), &format!("waiting: {cause}"));
        sleep(RETRY_PAUSE).await;
        true
    }
}

fn may_be_starting(error: &RequestError) -> bool {
    match error {
        RequestError::Connect { reason, .. } => !matches!(reason, DialError::Rejected(..)),
        _ => matches!(error.code(), ErrorCode::Unavailable | ErrorCode::Unknown | ErrorCode::Overloaded),
    }
}
