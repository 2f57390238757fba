//! `chinwag cluster recover`: forced recovery after the loss of a majority of voters, of register replicas, or of all
//! replicas of a partition. Prints the consequences, and acts only with `--yes`.

use super::status;
use crate::cli::connection::ConnectionArgs;
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;
use crate::cli::request::admin_failed;

const VOTER_RECOVERY_WARNING: &str = "\
Recovery makes this node the only voter. The members, partitions and keys do not change.
It has two risks:
  - Configuration changes that only the lost voters recorded are forgotten. A node that has seen
    such a change cannot rejoin with its current data directory.
  - If the lost voters are still running behind a network partition, the cluster splits into two
    clusters whose quorums may not overlap.
Run the recovery on one node only. Then run `chinwag cluster remove` for nodes that will not return.";

const REGISTER_RECOVERY_WARNING: &str = "\
Each register continues from the newest state on any of its replicas. Acknowledged writes may be
undone, and deleted values may reappear. A held lock may become free, so stop all lock holders
first. Every version and fencing token is raised to the current time in microseconds, which is
higher than all versions issued before.
If a removed node still has its data directory, start that node first. The recovery uses its
registers only if the node is running.";

const PARTITION_RECOVERY_WARNING: &str = "\
The partitions continue without their data, so their keys read as absent until you restore a backup.
If the old data directories still exist, start the nodes with those directories instead.";

/// Force recovery after the permanent loss of a majority of voters, or of data
///
/// The voters are the members that decide changes to the cluster's configuration. No change can be committed
/// without a majority of them. Run this command against exactly one surviving node, which becomes the only
/// voter. The command fails if a majority of the voters is reachable.
///
/// Without --yes, the command only prints which guarantees the recovery would break, and exits with 5.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Print the consequences of a forced recovery, without starting it
  chinwag cluster recover --connect 10.0.0.1")]
pub(crate) struct RecoverCommand {
    /// Instead of the voters, recover registers that have lost too many replicas
    ///
    /// Each register takes the value of its newest surviving copy. `chinwag cluster status` reports when
    /// registers need this recovery.
    #[arg(long)]
    registers: bool,
    /// Instead of the voters, recover partitions whose replicas have all lost their data directories
    ///
    /// The partitions serve requests again, without their data. `chinwag cluster status` reports when partitions
    /// are lost.
    #[arg(long, conflicts_with = "registers")]
    partitions: bool,
    /// Confirm the recovery, which may permanently lose acknowledged changes
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl RecoverCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        if self.registers {
            return self.recover_registers().await;
        }
        if self.partitions {
            return self.recover_partitions().await;
        }
        let client = self.connection.first_node_client()?;
        let mut status = client.admin().recover(true).await.map_err(admin_failed)?;
        output::print(&format!("{VOTER_RECOVERY_WARNING}\n\n"))?;
        if self.yes {
            status = client.admin().recover(false).await.map_err(admin_failed)?;
        }
        client.close().await;
        output::print(&status::render(&status))?;
        Ok(self.conclude())
    }

    async fn recover_registers(&self) -> Result<Exit, CliError> {
        let client = self.connection.client()?;
        let partitions = client.admin().salvage_registers(!self.yes).await;
        client.close().await;
        let count @ 1.. = partitions.map_err(admin_failed)?.len() else { return Ok(none_lost("registers")) };
        output::print(&format!(
            "The registers of {count} partitions have lost too many replicas.\n{REGISTER_RECOVERY_WARNING}\n"
        ))?;
        Ok(self.conclude())
    }

    async fn recover_partitions(&self) -> Result<Exit, CliError> {
        let client = self.connection.client()?;
        let partitions = client.admin().accept_lost_partitions(!self.yes).await;
        client.close().await;
        let count @ 1.. = partitions.map_err(admin_failed)?.len() else { return Ok(none_lost("partitions")) };
        output::print(&format!(
            "All replicas of {count} partitions have lost their data directories.\n{PARTITION_RECOVERY_WARNING}\n"
        ))?;
        Ok(self.conclude())
    }

    fn conclude(&self) -> Exit {
        if self.yes {
            output::print_stderr(
                "recovery has started; run `chinwag cluster status --wait` to wait until it completes",
            );
            return Exit::Success;
        }
        output::print_stderr("nothing was changed\nhint: pass --yes to start the recovery");
        Exit::Violation
    }
}

fn none_lost(subject: &str) -> Exit {
    output::print_stderr(&format!(
        "no {subject} are known to be lost\nhint: a loss is detected only after each replica has responded or has \
         been removed"
    ));
    Exit::NotFound
}
