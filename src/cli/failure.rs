//! Exit codes and the error type of commands. This module defines no command-specific errors: each command's
//! error types supply their own message, hint and exit code.

use std::fmt;
use std::process::ExitCode;

use super::output;

/// The outcome of a command, which determines the process's exit code. Later variants are more severe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Exit {
    /// The command succeeded (exit code 0).
    Success,
    /// The requested item, such as a key, does not exist (exit code 1).
    NotFound,
    /// A lab script ran, and an expectation failed (exit code 1, as in other test runners).
    #[allow(dead_code, reason = "a build of the store alone has no lab")]
    ExpectationFailed,
    /// No problem was found, but the check was inconclusive: for example, the search budget ran out, or the
    /// history has no responses (exit code 4).
    Undecided,
    /// The command ran, and a check or a condition failed (exit code 5).
    Violation,
    /// The command failed. A put or delete that fails this way has changed nothing (exit code 2).
    Failed,
    /// A write failed and may or may not have been applied (exit code 3).
    Unknown,
    /// A child process exited with this code, which is passed on.
    Child(u8),
}

impl Exit {
    /// The meaning of each exit code, for the help and the manual.
    pub(crate) const DOCUMENTED: [(Self, &str); 6] = [
        (Self::Success, "Success."),
        (Self::NotFound, "Not found: the key has no value. In the lab: an expectation failed."),
        (Self::Failed, "The command could not run. A put or delete has changed nothing."),
        (Self::Unknown, "The outcome is unknown: the write may or may not have been applied."),
        (
            Self::Undecided,
            "Undecided: a check was inconclusive, a listing is incomplete, or a change of access is unconfirmed.",
        ),
        (Self::Violation, "A check or a condition failed, such as an invariant or a compare-and-set."),
    ];

    /// Returns the exit code of the process.
    pub(crate) fn code(self) -> u8 {
        match self {
            Self::Success => 0,
            Self::NotFound | Self::ExpectationFailed => 1,
            Self::Failed => 2,
            Self::Unknown => 3,
            Self::Undecided => 4,
            Self::Violation => 5,
            Self::Child(code) => code,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        exit.code().into()
    }
}

/// An error that can end a command, with its exit code and an optional hint.
pub(crate) trait Diagnostic: std::error::Error + Send + Sync + 'static {
    /// Returns the outcome that determines the exit code.
    fn exit(&self) -> Exit {
        Exit::Failed
    }

    /// Returns a remedy for the operator to try, if the message does not make it obvious. An error that wraps
    /// another error returns the hint of that error, unless it has a more specific one.
    fn hint(&self) -> Option<String> {
        None
    }

    /// Whether the reader of standard output has closed the pipe. This is not a failure, as in `chinwag cluster dump
    /// | head`.
    fn is_broken_pipe(&self) -> bool {
        false
    }
}

/// The type-erased error of a failed command.
#[derive(Debug)]
pub(crate) struct CliError(Box<dyn Diagnostic>);

impl CliError {
    /// Prints the error and its hint. Every error's message includes its cause.
    pub(crate) fn print(&self) {
        output::print_error(self.to_string().trim_end(), self.hint().as_deref());
    }
}

impl<E: Diagnostic> From<E> for CliError {
    fn from(error: E) -> Self {
        Self(Box::new(error))
    }
}

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl std::error::Error for CliError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.source()
    }
}

impl std::ops::Deref for CliError {
    type Target = dyn Diagnostic;

    fn deref(&self) -> &(dyn Diagnostic + 'static) {
        &*self.0
    }
}

/// The operating system's random number generator failed. Nothing was sent or written.
#[derive(Debug, thiserror::Error)]
#[error("cannot read the operating system's random number generator: {0}")]
pub(crate) struct RandomnessError(pub(crate) getrandom::Error);

impl Diagnostic for RandomnessError {}

/// The asynchronous runtime cannot be started.
#[derive(Debug, thiserror::Error)]
#[error("cannot start the asynchronous runtime: {0}")]
pub(crate) struct RuntimeError(#[source] pub(crate) std::io::Error);

impl Diagnostic for RuntimeError {}

/// The signal handlers cannot be installed.
#[derive(Debug, thiserror::Error)]
#[error("cannot install signal handlers: {0}")]
pub(crate) struct SignalError(#[source] pub(crate) std::io::Error);

impl Diagnostic for SignalError {}
