//! `chinwag recover`: says what it costs, and does it only when told again.

use super::connection::Connection;
use super::failure::{Exit, Failure};
use super::request::decision_failed;
use super::{output, status};

const WHAT_ENDS: &str = "\
Recovering makes this member the only voter; members, partitions and keys stay as they are. These guarantees end:
  - What only the lost voters knew to be decided is forgotten. A member that knows of it does not follow, and must be emptied.
  - If the lost voters run after all, beyond a cut, there are two clusters from now on, and quorums of the two need not meet.
Run it on one member only. Afterwards `chinwag remove` those that will not come back.";

/// Let a cluster decide again that has lost a majority of its voters for good
///
/// Run it on one surviving member. Without --yes it only says which guarantees would end, and exits with 1. It is refused while
/// a majority of the voters answers.
#[derive(Debug, clap::Args)]
pub(crate) struct RecoverCommand {
    /// Do it: the voters that do not answer will not come back
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connection: Connection,
}

impl RecoverCommand {
    pub(crate) async fn run(self) -> Result<Exit, Failure> {
        let client = self.connection.client_of_first()?;
        let mut status = client.recover(true).await.map_err(decision_failed)?;
        output::print(&format!("{WHAT_ENDS}\n\n"))?;
        if self.yes {
            status = client.recover(false).await.map_err(decision_failed)?;
        }
        client.close().await;
        output::print(&status::render(&status))?;
        if self.yes {
            return Ok(Exit::Done);
        }
        output::note("nothing was changed: --yes does it");
        Ok(Exit::NotFound)
    }
}
