//! The `chinwag` binary: parses the command line, runs the command, and reports its outcome.

mod allocator;
mod cli;

use std::process::ExitCode;

use crate::cli::failure::{CliError, Exit};
use crate::cli::{output, syntax};

fn main() -> ExitCode {
    let invocation = syntax::parse(std::env::args_os()).unwrap_or_else(|error| error.exit());
    invocation.run().unwrap_or_else(|error| report(&error)).into()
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
