//! `chinwag cluster upgrade`: raises the cluster version after a rolling upgrade.

use chinwag_node::topology::{ClusterVersion, RAISE_VERSION_HINT};
use chinwag_protocol::PROTOCOL_LEVEL;

use crate::cli::connection::ConnectionArgs;
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;
use crate::cli::request::admin_failed;

/// Finish an upgrade by raising the cluster version; this cannot be undone
///
/// Upgraded nodes store and send only what the previous release can use, until this command raises the cluster
/// version. Afterwards, the cluster has all features of the new release, and no node can go back to the previous
/// release. Clients of the previous release keep working.
///
/// The command fails unless every member responds and runs the new release. The command changes nothing if the
/// cluster has the newest version already.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Raise the version after all nodes have restarted with the new release
  chinwag cluster upgrade")]
pub(crate) struct UpgradeCommand {
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// The contact node has reported its own newest version, which is older than that of this program.
#[derive(Debug, thiserror::Error)]
#[error("the cluster has version {0}, because the node runs an older release than this command")]
struct OutdatedNodeError(String);

impl Diagnostic for OutdatedNodeError {
    fn hint(&self) -> Option<String> {
        Some(RAISE_VERSION_HINT.to_owned())
    }
}

impl UpgradeCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client()?;
        let status = client.admin().upgrade().await;
        client.close().await;
        let version = status.map_err(admin_failed)?.version.unwrap_or_default();
        if (0..PROTOCOL_LEVEL).any(|level| ClusterVersion::supported_at(level).to_string() == version) {
            return Err(OutdatedNodeError(version).into());
        }
        output::print(&format!(
            "the cluster has version {version}; no node can go back to an older release\n"
        ))?;
        Ok(Exit::Success)
    }
}
