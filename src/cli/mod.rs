//! The command line: the list of subcommands.
//!
//! Each subcommand has its own module with its flags, logic and output, in the folder of its group: [`data`],
//! [`admin`], [`server`] or [`experiment`]. The other modules are shared by all groups.

mod admin;
mod connection;
mod data;
mod experiment;
pub(crate) mod failure;
pub(crate) mod log;
mod manual;
pub(crate) mod output;
mod request;
mod server;
mod signals;

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, Subcommand};

use self::admin::{
    anti_entropy, backup, bench, bucket, change, dump, members, metrics, recover, repair, ring, secret,
    status, store,
};
use self::data::{console, get, list, lock, register, watch, write};
use self::experiment::{
    advise, check, compare, demo, explain, observe, predict, report, schema, soak, sweep,
};
use self::server::{gateway, node};

/// A gossip-based, eventually consistent key-value cluster that measures its own staleness
#[derive(Debug, Parser)]
#[command(name = "chinwag", version, after_help = AFTER_HELP)]
#[command(max_term_width = 100)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Cli {
    /// Parses the process's arguments. Prints help or a usage error and exits if they do not form a command.
    pub(crate) fn parse_or_exit() -> Self {
        Self::try_parse().unwrap_or_else(|error| reject_accidental_help(error, std::env::args_os()).exit())
    }
}

/// Turns a help or version request into an unknown-argument error if a value such as `-hidden` caused it.
///
/// clap reads `put key -hidden` as `-h`, so the command would otherwise print help and succeed without
/// writing.
fn reject_accidental_help(error: clap::Error, args: impl Iterator<Item = OsString>) -> clap::Error {
    if !matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
        return error;
    }
    let args = args.take_while(|it| it != "--").map(|it| it.to_string_lossy().into_owned());
    let mut values = args.filter(|arg| arg.len() > 2 && (arg.starts_with("-h") || arg.starts_with("-V")));
    values.next().map_or(error, |value| {
        let message = format!(
            "unexpected argument '{value}' found\n\n  tip: to pass '{value}' as a value, use '-- {value}'"
        );
        Cli::command().error(ErrorKind::UnknownArgument, message)
    })
}

const AFTER_HELP: &str = "\
Environment:
  CHINWAG_CONNECT  members to ask, HOST:PORT, separated by commas (--connect)
  CHINWAG_SECRET   the file with the cluster secret (--secret)
  CHINWAG_LOG      what is logged to standard error, e.g. debug or chinwag_client=trace
  CHINWAG_...      any flag of node and gateway, in capitals and with _ for -


Exit codes:
  0  done
  1  not there: get or read found no value, cas another one than it expected;
     repair could not finish with every member; an invariant of
     an experiment broke or a --fail-if holds, nothing that advise tried will do, a store or a
     backup has faults, a history has anomalies, a read to explain was not stale; status finds that
     the member should not be stopped now
  2  failed: a write or delete has changed nothing
  3  unknown: a write or delete that may or may not have been applied
  4  undecided: a check could not tell whether a history has anomalies; a list is incomplete";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Demo(demo::DemoCommand),
    Observe(observe::ObserveCommand),
    Soak(soak::SoakCommand),
    Sweep(sweep::SweepCommand),
    Advise(advise::AdviseCommand),
    Report(report::ReportCommand),
    Compare(compare::CompareCommand),
    Check(check::CheckCommand),
    Explain(explain::ExplainCommand),
    Predict(predict::PredictCommand),
    Schema(schema::SchemaCommand),
    #[cfg(feature = "parquet")]
    Export(experiment::export::ExportCommand),
    Node(Box<node::NodeCommand>),
    Gateway(gateway::GatewayCommand),
    #[command(subcommand)]
    Token(gateway::TokenCommand),
    #[command(subcommand)]
    Secret(secret::SecretCommand),
    Get(get::GetCommand),
    Put(write::PutCommand),
    Delete(write::DeleteCommand),
    List(list::ListCommand),
    Watch(watch::WatchCommand),
    Read(register::ReadCommand),
    Write(register::WriteCommand),
    Cas(register::CasCommand),
    Resolve(register::ResolveCommand),
    Lock(lock::LockCommand),
    #[command(hide = true)]
    LockHelper(lock::LockHelperCommand),
    Status(status::StatusCommand),
    Join(change::JoinCommand),
    Leave(change::LeaveCommand),
    Remove(change::RemoveCommand),
    Replace(change::ReplaceCommand),
    Recover(recover::RecoverCommand),
    #[command(subcommand)]
    Bucket(bucket::BucketCommand),
    Members(members::MembersCommand),
    Metrics(metrics::MetricsCommand),
    Ring(ring::RingCommand),
    Bench(bench::BenchCommand),
    Dump(dump::DumpCommand),
    Repair(repair::RepairCommand),
    #[command(subcommand)]
    AntiEntropy(anti_entropy::AntiEntropyCommand),
    Backup(backup::BackupCommand),
    Restore(backup::RestoreCommand),
    #[command(subcommand)]
    Store(store::StoreCommand),
    Console(console::ConsoleCommand),
    Completions(manual::CompletionsCommand),
    Man(manual::ManCommand),
}

impl Command {
    /// Returns the log filter to use when `CHINWAG_LOG` is not set, or `None` for the servers, which set up
    /// logging themselves.
    pub(crate) fn default_log_filter(&self) -> Option<&'static str> {
        match self {
            Self::Node(_) | Self::Gateway(_) => None,
            // These commands report corruption in their own output.
            Self::Store(_) | Self::Backup(_) | Self::Restore(_) => Some("off"),
            // Crashes and rejoins are expected in experiments, and these commands report them in their own
            // output.
            Self::Demo(_) | Self::Observe(_) | Self::Soak(_) | Self::Sweep(_) | Self::Advise(_) => {
                Some("off")
            }
            _ => Some("warn"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn value_with_leading_dash_is_an_error_not_a_help_request() {
        let kind = |line: &str| {
            let args = || line.split(' ').map(OsString::from);
            reject_accidental_help(Cli::try_parse_from(args()).unwrap_err(), args()).kind()
        };
        for line in ["chinwag put key -hidden", "chinwag get -hello", "chinwag put key -x"] {
            assert_eq!(kind(line), ErrorKind::UnknownArgument, "{line}");
        }
        for line in ["chinwag put -h", "chinwag get --help", "chinwag put -h -- -hidden"] {
            assert_eq!(kind(line), ErrorKind::DisplayHelp, "{line}");
        }
        assert_eq!(kind("chinwag -V"), ErrorKind::DisplayVersion);
        assert!(Cli::try_parse_from(["chinwag", "put", "key", "--", "-hidden"]).is_ok());
    }
}
