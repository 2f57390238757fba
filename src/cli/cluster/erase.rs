//! `chinwag cluster erase`: removes deleted, replaced and expired values from the files of all members.

use chinwag_client::{ErasureError, ErasureProgress, ErasureStep};
use serde_json::json;

use crate::cli::connection::{ConnectionArgs, OutputArgs};
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output::progress::ProgressReporter;
use crate::cli::{output, request};

/// Erase deleted, replaced and expired values from all disks
///
/// When the command succeeds, no file of a member holds a value that had expired, or whose delete or replacement was
/// acknowledged, before the command began. The command changes no current value. Backups, the names of deleted keys,
/// and the free blocks of the file system remain.
///
/// The members deliver their hints, repair their replicas, and then rewrite the files that hold such a value. They do
/// this in the background, and keep serving requests. Each member reads all its files.
///
/// All members must be running. Otherwise the command names the missing ones and exits with 5. The command is safe to
/// interrupt and to repeat.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  # Delete a user's keys, and erase their values
  chinwag delete --prefix user:42/
  chinwag cluster erase")]
pub(crate) struct EraseCommand {
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl Diagnostic for ErasureError {
    fn exit(&self) -> Exit {
        if let Self::Request(_) = self { Exit::Failed } else { Exit::Violation }
    }

    fn hint(&self) -> Option<String> {
        match self {
            Self::Request(error) => request::hint(error),
            _ => Some("old values may remain on any node; repeat the command once `chinwag cluster status` is healthy".to_owned()),
        }
    }
}

impl EraseCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client()?;
        let steps = ErasureStep::ALL.len();
        let progress = ProgressReporter::new(100 * steps as u64);
        let show = |ErasureProgress { step, percent, .. }| {
            let finished = ErasureStep::ALL.iter().take_while(|&&earlier| earlier != step).count();
            let text = format!("step {} of {steps}, {step}: {percent}%", finished + 1);
            progress.show(100 * finished as u64 + u64::from(percent), &text);
        };
        let erased = client.admin().erase(show).await;
        progress.clear();
        client.close().await;
        let members = erased?;
        if self.output.json {
            output::print_json(&json!({ "erased_on": members }))?;
        } else {
            output::print(&format!(
                "erased the deleted, replaced and expired values on {}\n",
                members.join(", ")
            ))?;
        }
        Ok(Exit::Success)
    }
}
