//! `chinwag recover`: forced recovery after the loss of a majority of voters or of register replicas. Prints
//! the consequences, and acts only with `--yes`.

use super::status;
use crate::cli::connection::ConnectionArgs;
use crate::cli::failure::{CliError, Exit};
use crate::cli::output;
use crate::cli::request::admin_failed;

const VOTER_RECOVERY_WARNING: &str = "\
Recovering makes this member the only voter; members, partitions and keys stay as they are. These guarantees end:
  - What only the lost voters knew to be decided is forgotten. A node that knows of it cannot rejoin with its data directory.
  - If the lost voters run after all, beyond a cut, there are two clusters from now on, and quorums of the two need not meet.
Run it on one member only. Afterwards `chinwag remove` those that will not come back.";

const REGISTER_RECOVERY_WARNING: &str = "\
Each register continues from the newest copy that any of its replicas has. Acknowledged writes may be undone, and deleted values
may be back. A lock may be free although it has a holder, so stop all lock holders first. Every version and fencing token is raised
to the current time in microseconds, which is above all that were issued.";

/// Force recovery after the permanent loss of a majority of voters
///
/// A cluster cannot commit configuration changes without a majority of its voters. Run this command against
/// exactly one surviving node, which becomes the only voter. The command fails if a majority of the voters is
/// reachable.
///
/// Without --yes, the command only prints which guarantees the recovery would break, and exits with 1.
#[derive(Debug, clap::Args)]
pub(crate) struct RecoverCommand {
    /// Recover registers that have lost too many replicas, instead of the voters
    ///
    /// Each register continues from its newest surviving copy. `chinwag status` reports when this is
    /// necessary.
    #[arg(long)]
    registers: bool,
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
        let client = self.connection.first_node_client()?;
        let mut status = client.recover(true).await.map_err(admin_failed)?;
        output::print(&format!("{VOTER_RECOVERY_WARNING}\n\n"))?;
        if self.yes {
            status = client.recover(false).await.map_err(admin_failed)?;
        }
        client.close().await;
        output::print(&status::render(&status))?;
        Ok(self.conclude())
    }

    async fn recover_registers(&self) -> Result<Exit, CliError> {
        let client = self.connection.client()?;
        let partitions = client.salvage_registers(!self.yes).await;
        client.close().await;
        let count @ 1.. = partitions.map_err(admin_failed)?.len() else {
            output::print_stderr(
                "no registers are known to be lost: that is told only once each of their owners answers or is removed",
            );
            return Ok(Exit::NotFound);
        };
        output::print(&format!(
            "The registers of {count} partitions have lost too many copies.\n{REGISTER_RECOVERY_WARNING}\n"
        ))?;
        Ok(self.conclude())
    }

    fn conclude(&self) -> Exit {
        if self.yes {
            output::print_stderr("recovery has started: `chinwag status --wait` waits for its end");
            return Exit::Success;
        }
        output::print_stderr("nothing was changed: --yes does it");
        Exit::NotFound
    }
}
