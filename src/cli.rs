//! The command line: the top-level commands and their dispatch.
//!
//! Each command has its own module with its flags, help, logic and output, in the folder of its group.
//! [`syntax`] parses the arguments, and the remaining modules are shared by all groups. [`study`] is the
//! border between the store and the tools that study stores.

mod auth;
mod bucket;
mod cluster;
mod confirmation;
mod connection;
mod data;
pub(crate) mod failure;
mod generate;
mod input;
mod log;
mod open_files;
pub(crate) mod output;
mod request;
mod server;
pub(crate) mod signals;
mod store;
#[cfg_attr(not(feature = "study"), path = "cli/without_study.rs")]
mod study;
pub(crate) mod syntax;
mod unoptimized;
mod values;

use futures_util::FutureExt as _;

use self::data::{console, get, list, lock, register, typed, watch, write};
use self::failure::{CliError, Exit, RuntimeError};
use self::log::{LogFormat, Logger};

/// The top-level commands, by their heading in the help.
const HEADINGS: [(&str, &[&str]); 3] = [
    ("Read and write data", &["get", "put", "delete", "list", "watch", "typed", "register", "console"]),
    ("Set up and operate", &["dev", "node", "gateway", "cluster", "bucket", "auth", "store", "generate"]),
    ("Study consistency", &["demo", "lab", "experiment", "lag"]),
];

/// A parsed command line. Only the documented commands appear in help, completions and man pages.
#[derive(Debug, clap::Subcommand)]
#[expect(clippy::large_enum_variant, reason = "a process has only one command line")]
pub(crate) enum Invocation {
    #[command(flatten)]
    Documented(Command),
    LockHelper(lock::LockHelperCommand),
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    Get(get::GetCommand),
    Put(write::PutCommand),
    Delete(write::DeleteCommand),
    List(list::ListCommand),
    Watch(watch::WatchCommand),
    #[command(subcommand)]
    Typed(typed::TypedCommand),
    #[command(subcommand)]
    Register(register::RegisterCommand),
    Console(console::ConsoleCommand),
    Node(Box<server::node::NodeCommand>),
    Gateway(server::gateway::GatewayCommand),
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    #[command(subcommand)]
    Bucket(bucket::BucketCommand),
    #[command(subcommand)]
    Auth(auth::AuthCommand),
    #[command(subcommand)]
    Store(store::StoreCommand),
    #[command(subcommand)]
    Generate(generate::GenerateCommand),
    #[command(flatten)]
    Study(study::StudyCommand),
}

impl Invocation {
    /// Sets up logging, and runs the command.
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        if let Some(default) = self.default_log_filter() {
            Logger::start(std::env::var("CHINWAG_LOG").as_deref().unwrap_or(default), LogFormat::Text, None)?;
        }
        match self {
            Self::Documented(command) => command.run(),
            Self::LockHelper(command) => command.run(),
        }
    }

    /// Returns the log filter to use when `CHINWAG_LOG` is not set, or `None` for the servers, which set up
    /// logging themselves.
    fn default_log_filter(&self) -> Option<&'static str> {
        match self {
            Self::Documented(Command::Node(_) | Command::Gateway(_)) => None,
            Self::Documented(Command::Study(command)) => Some(command.default_log_filter()),
            // These commands expect corruption, and report it in their own output.
            Self::Documented(Command::Store(_)) => Some("off"),
            _ => Some("warn"),
        }
    }
}

impl Command {
    fn run(self) -> Result<Exit, CliError> {
        match self {
            Self::Get(command) => block_on(command.run()),
            Self::Put(command) => block_on(command.run()),
            Self::Delete(command) => block_on(command.run()),
            Self::List(command) => block_on(command.run()),
            Self::Watch(command) => block_on(command.run()),
            Self::Typed(command) => block_on(command.run()),
            Self::Register(command) => command.run(),
            Self::Console(command) => block_on(command.run()),
            Self::Node(command) => command.run(),
            Self::Gateway(command) => block_on(command.run()),
            Self::Cluster(command) => command.run(),
            Self::Bucket(command) => block_on(command.run()),
            Self::Auth(command) => command.run(),
            Self::Store(command) => command.run(),
            Self::Study(command) => command.run(),
            Self::Generate(command) => command.run(),
        }
    }
}

/// Runs an asynchronous command to completion on the calling thread.
fn block_on(command: impl Future<Output = Result<Exit, CliError>>) -> Result<Exit, CliError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(RuntimeError)?;
    // With a boxed future, the runtime's event loop is compiled once instead of once for each command.
    runtime.block_on(command.boxed_local())
}
