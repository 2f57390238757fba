//! The `chinwag` binary: parses the command line, sets up logging and the runtime, runs the command, and
//! reports its outcome.

mod allocator;
mod cli;

use std::process::ExitCode;

use crate::cli::failure::{CliError, Exit, RuntimeError};
use crate::cli::log::{LogFormat, Logger};
use crate::cli::{Cli, Command, output};

fn main() -> ExitCode {
    match run(Cli::parse_or_exit().command) {
        Ok(exit) => exit.into(),
        Err(error) => report(&error).into(),
    }
}

fn run(command: Command) -> Result<Exit, CliError> {
    if let Some(default) = command.default_log_filter() {
        Logger::start(std::env::var("CHINWAG_LOG").as_deref().unwrap_or(default), LogFormat::Text, None)?;
    }
    match command {
        Command::Secret(command) => command.run(),
        Command::Get(command) => block_on(command.run()),
        Command::Put(command) => block_on(command.run()),
        Command::Delete(command) => block_on(command.run()),
        Command::List(command) => block_on(command.run()),
        Command::Watch(command) => block_on(command.run()),
        Command::Completions(command) => command.run(),
        Command::Man(command) => command.run(),
        Command::Read(command) => block_on(command.run()),
        Command::Write(command) => block_on(command.run()),
        Command::Cas(command) => block_on(command.run()),
        Command::Resolve(command) => block_on(command.run()),
        Command::Lock(command) => block_on(command.run()),
        Command::LockHelper(command) => command.run(),
        Command::Status(command) => block_on(command.run()),
        Command::Join(command) => block_on(command.run()),
        Command::Leave(command) => block_on(command.run()),
        Command::Remove(command) => block_on(command.run()),
        Command::Replace(command) => block_on(command.run()),
        Command::Recover(command) => block_on(command.run()),
        Command::Bucket(command) => block_on(command.run()),
        Command::Members(command) => block_on(command.run()),
        Command::Metrics(command) => block_on(command.run()),
        Command::Ring(command) => block_on(command.run()),
        Command::Bench(command) => block_on(command.run()),
        Command::Dump(command) => block_on(command.run()),
        Command::Repair(command) => block_on(command.run()),
        Command::AntiEntropy(command) => block_on(command.run()),
        Command::Backup(command) => block_on(command.run()),
        Command::Restore(command) => command.run(),
        Command::Store(command) => command.run(),
        Command::Console(command) => block_on(command.run()),
        Command::Node(command) => command.run(),
        Command::Gateway(command) => block_on(command.run()),
        Command::Schema(command) => command.run(),
        Command::Token(command) => command.run(),
        Command::Demo(command) => block_on(command.run()),
        Command::Observe(command) => block_on(command.run()),
        Command::Soak(command) => block_on(command.run()),
        Command::Sweep(command) => block_on(command.run()),
        Command::Advise(command) => command.run(),
        Command::Report(command) => command.run(),
        Command::Compare(command) => command.run(),
        Command::Check(command) => command.run(),
        Command::Explain(command) => command.run(),
        Command::Predict(command) => command.run(),
        #[cfg(feature = "parquet")]
        Command::Export(command) => command.run(),
    }
}

/// Runs an asynchronous command to completion on the calling thread.
fn block_on(command: impl Future<Output = Result<Exit, CliError>>) -> Result<Exit, CliError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(RuntimeError)?;
    runtime.block_on(command)
}

/// Formats an error with its chain of causes, omitting any cause that the text already contains.
fn with_sources(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text.push_str(": ");
            text.push_str(&cause_text);
        }
        source = cause.source();
    }
    text
}

/// Prints why the command failed, and returns its exit status.
fn report(error: &CliError) -> Exit {
    if error.is_broken_pipe() {
        return Exit::Success;
    }
    output::print_error(&with_sources(error), error.hint().as_deref());
    error.exit()
}
