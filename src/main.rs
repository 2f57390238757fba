//! The `chinwag` binary: parses the command line, runs the command, and reports its outcome.

mod allocator;
mod cli;

use std::process::ExitCode;

use crate::cli::failure::{CliError, Exit, SignalError};
use crate::cli::{signals, syntax};

fn main() -> ExitCode {
    if let Err(error) = signals::emulate_default_actions() {
        return report(&SignalError(error).into()).into();
    }
    let invocation = syntax::parse(std::env::args_os()).unwrap_or_else(|error| syntax::exit_with(&error));
    invocation.run().unwrap_or_else(|error| report(&error)).into()
}

/// Prints why the command failed, and returns its exit status.
fn report(error: &CliError) -> Exit {
    if error.is_broken_pipe() {
        return Exit::Success;
    }
    error.print();
    error.exit()
}
