//! The `chinwag` binary: parses the command line, sets up logging and the runtime, runs the command, and
//! reports its outcome.

mod cli;

use std::pin::Pin;
use std::process::ExitCode;

use anyhow::Context;

use crate::cli::failure::{CliError, Exit};
use crate::cli::log::{LogFormat, Logger};
use crate::cli::{Cli, Command, output};

fn main() -> ExitCode {
    match run(Cli::parse_or_exit().command) {
        Ok(exit) => exit.into(),
        Err(error) => report(&error).into(),
    }
}

fn run(command: Command) -> anyhow::Result<Exit> {
    if let Some(default) = command.default_log_filter() {
        Logger::start(std::env::var("CHINWAG_LOG").as_deref().unwrap_or(default), LogFormat::Text, None)
            .map_err(CliError::from)?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the asynchronous runtime")?;
    // Box the futures, so that the runtime's `block_on` is compiled once rather than for each command.
    let finish = |running: Pin<Box<dyn Future<Output = Result<Exit, CliError>>>>| runtime.block_on(running);
    Ok(match command {
        Command::Secret(command) => command.run()?,
        Command::Get(command) => finish(Box::pin(command.run()))?,
        Command::Put(command) => finish(Box::pin(command.run()))?,
        Command::Delete(command) => finish(Box::pin(command.run()))?,
        Command::List(command) => finish(Box::pin(command.run()))?,
        Command::Watch(command) => finish(Box::pin(command.run()))?,
        Command::Completions(command) => command.run()?,
        Command::Man(command) => command.run()?,
        Command::Read(command) => finish(Box::pin(command.run()))?,
        Command::Write(command) => finish(Box::pin(command.run()))?,
        Command::Cas(command) => finish(Box::pin(command.run()))?,
        Command::Resolve(command) => finish(Box::pin(command.run()))?,
        Command::Lock(command) => finish(Box::pin(command.run()))?,
        Command::LockHelper(command) => command.run()?,
        Command::Status(command) => finish(Box::pin(command.run()))?,
        Command::Join(command) => finish(Box::pin(command.run()))?,
        Command::Leave(command) => finish(Box::pin(command.run()))?,
        Command::Remove(command) => finish(Box::pin(command.run()))?,
        Command::Replace(command) => finish(Box::pin(command.run()))?,
        Command::Recover(command) => finish(Box::pin(command.run()))?,
        Command::Bucket(command) => finish(Box::pin(command.run()))?,
        Command::Members(command) => finish(Box::pin(command.run()))?,
        Command::Metrics(command) => finish(Box::pin(command.run()))?,
        Command::Ring(command) => finish(Box::pin(command.run()))?,
        Command::Bench(command) => finish(Box::pin(command.run()))?,
        Command::Dump(command) => finish(Box::pin(command.run()))?,
        Command::Repair(command) => finish(Box::pin(command.run()))?,
        Command::AntiEntropy(command) => finish(Box::pin(command.run()))?,
        Command::Backup(command) => finish(Box::pin(command.run()))?,
        Command::Restore(command) => command.run()?,
        Command::Store(command) => command.run()?,
        Command::Console(command) => finish(Box::pin(command.run()))?,
        Command::Node(command) => command.run(runtime)?,
        Command::Gateway(command) => finish(Box::pin(command.run()))?,
        Command::Token(command) => command.run()?,
        Command::Demo(command) => finish(Box::pin(command.run()))?,
        Command::Observe(command) => finish(Box::pin(command.run()))?,
        Command::Soak(command) => finish(Box::pin(command.run()))?,
        Command::Sweep(command) => finish(Box::pin(command.run()))?,
        Command::Advise(command) => command.run()?,
        Command::Report(command) => command.run()?,
        Command::Check(command) => command.run()?,
        Command::Explain(command) => command.run()?,
        Command::Predict(command) => command.run()?,
        #[cfg(feature = "parquet")]
        Command::Export(command) => command.run()?,
    })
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
fn report(error: &anyhow::Error) -> Exit {
    let Some(failure) = error.downcast_ref::<CliError>() else {
        output::print_error(&format!("{error:#}"), None);
        return Exit::Failed;
    };
    if failure.is_broken_pipe() {
        return Exit::Success;
    }
    output::print_error(&with_sources(failure), failure.hint().as_deref());
    failure.exit()
}
