//! `chinwag cluster`: the commands that inspect and administer a running cluster.

mod anti_entropy;
pub(crate) mod backup;
mod bench;
pub(super) mod change;
mod dump;
mod erase;
mod hot_keys;
mod init;
pub(crate) mod members;
mod metrics;
mod recover;
mod repair;
pub(crate) mod ring;
mod status;
mod upgrade;

use crate::cli::block_on;
use crate::cli::failure::{CliError, Exit};

/// Create, inspect and back up a cluster, and add, remove or repair nodes
#[derive(Debug, clap::Subcommand)]
pub(crate) enum ClusterCommand {
    Init(init::InitCommand),
    Status(status::StatusCommand),
    Members(members::MembersCommand),
    Ring(ring::RingCommand),
    Join(change::JoinCommand),
    #[command(alias = "leave")]
    Decommission(change::DecommissionCommand),
    Remove(change::RemoveCommand),
    Replace(change::ReplaceCommand),
    Upgrade(upgrade::UpgradeCommand),
    Backup(backup::ClusterBackupCommand),
    VerifyBackup(backup::VerifyBackupCommand),
    Restore(backup::ClusterRestoreCommand),
    Erase(erase::EraseCommand),
    Recover(recover::RecoverCommand),
    Repair(repair::RepairCommand),
    AntiEntropy(anti_entropy::AntiEntropyCommand),
    HotKeys(hot_keys::HotKeysCommand),
    Metrics(metrics::MetricsCommand),
    Dump(dump::DumpCommand),
    Bench(bench::BenchCommand),
}

impl ClusterCommand {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        match self {
            Self::Init(command) => block_on(command.run()),
            Self::Status(command) => block_on(command.run()),
            Self::Members(command) => block_on(command.run()),
            Self::Ring(command) => block_on(command.run()),
            Self::Join(command) => block_on(command.run()),
            Self::Decommission(command) => block_on(command.run()),
            Self::Remove(command) => block_on(command.run()),
            Self::Replace(command) => block_on(command.run()),
            Self::Upgrade(command) => block_on(command.run()),
            Self::Backup(command) => block_on(command.run()),
            Self::VerifyBackup(command) => command.run(),
            Self::Restore(command) => block_on(command.run()),
            Self::Erase(command) => block_on(command.run()),
            Self::Recover(command) => block_on(command.run()),
            Self::Repair(command) => block_on(command.run()),
            Self::AntiEntropy(command) => block_on(command.run()),
            Self::HotKeys(command) => block_on(command.run()),
            Self::Metrics(command) => block_on(command.run()),
            Self::Dump(command) => block_on(command.run()),
            Self::Bench(command) => block_on(command.run()),
        }
    }
}
