//! The `chinwag` binary: parses the command line, sets up logging and the runtime, and reports how a command came out.

mod cli;

use std::process::ExitCode;

use anyhow::Context;

use crate::cli::failure::{Exit, Failure};
use crate::cli::log::{Log, LogFormat};
use crate::cli::{Cli, Command, output};

/// A member allocates for every message, and with this a tenth of its CPU time is saved.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    match run(Cli::read().command) {
        Ok(exit) => exit.into(),
        Err(error) => report(&error).into(),
    }
}

fn run(command: Command) -> anyhow::Result<Exit> {
    if let Some(default) = command.log_default() {
        Log::start(std::env::var("CHINWAG_LOG").as_deref().unwrap_or(default), LogFormat::Text, None)
            .map_err(Failure::from)?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the asynchronous runtime")?;
    runtime.block_on(carry_out(command))
}

async fn carry_out(command: Command) -> anyhow::Result<Exit> {
    Ok(match command {
        Command::Secret(command) => command.run()?,
        Command::Get(command) => command.run().await?,
        Command::Put(command) => command.run().await?,
        Command::Delete(command) => command.run().await?,
        Command::List(command) => command.run().await?,
        Command::Watch(command) => command.run().await?,
        Command::Completions(command) => command.run()?,
        Command::Man(command) => command.run()?,
        Command::Read(command) => command.run().await?,
        Command::Write(command) => command.run().await?,
        Command::Cas(command) => command.run().await?,
        Command::Resolve(command) => command.run().await?,
        Command::Lock(command) => command.run().await?,
        Command::Status(command) => command.run().await?,
        Command::Join(command) => command.run().await?,
        Command::Leave(command) => command.run().await?,
        Command::Remove(command) => command.run().await?,
        Command::Replace(command) => command.run().await?,
        Command::Recover(command) => command.run().await?,
        Command::Bucket(command) => command.run().await?,
        Command::Members(command) => command.run().await?,
        Command::Metrics(command) => command.run().await?,
        Command::Ring(command) => command.run().await?,
        Command::Bench(command) => command.run().await?,
        Command::Dump(command) => command.run().await?,
        Command::Repair(command) => command.run().await?,
        Command::AntiEntropy(command) => command.run().await?,
        Command::Backup(command) => command.run().await?,
        Command::Restore(command) => command.run()?,
        Command::Store(command) => command.run()?,
        Command::Console(command) => command.run().await?,
        Command::Node(command) => command.run().await?,
        Command::Gateway(command) => command.run().await?,
        Command::Token(command) => command.run()?,
        Command::Demo(command) => command.run().await?,
        Command::Observe(command) => command.run().await?,
        Command::Soak(command) => command.run().await?,
        Command::Sweep(command) => command.run().await?,
        Command::Advise(command) => command.run()?,
        Command::Report(command) => command.run()?,
        Command::Check(command) => command.run()?,
        Command::Explain(command) => command.run()?,
        Command::Predict(command) => command.run()?,
        #[cfg(feature = "parquet")]
        Command::Export(command) => command.run()?,
    })
}

/// An error and what caused it, each said once.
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

/// Says why the command failed, and gives its exit code.
fn report(error: &anyhow::Error) -> Exit {
    let Some(failure) = error.downcast_ref::<Failure>() else {
        output::report(&format!("{error:#}"), None);
        return Exit::Failed;
    };
    if failure.is_reader_gone() {
        return Exit::Done;
    }
    output::report(&with_sources(failure), failure.hint().as_deref());
    failure.exit()
}
