//! The `chinwag` binary: parses the command line, runs the command, and reports its outcome.

mod allocator;
mod cli;

use std::process::ExitCode;

use crate::cli::failure::{CliError, Exit};
use crate::cli::syntax;

fn main() -> ExitCode {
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
