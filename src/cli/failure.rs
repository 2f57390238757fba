//! Exit codes and the error type of commands. This module defines no command-specific errors: each command's
//! error types supply their own message, hint and exit code.

use std::fmt;
use std::process::ExitCode;

/// The outcome of a command, which determines the process's exit code. Later variants are more severe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Exit {
    /// The command succeeded (exit code 0).
    Success,
    /// Nothing failed, but the requested result is missing, such as an absent key or a repair that could not
    /// reach every node (exit code 1).
    NotFound,
    /// No problem was found, but the check was inconclusive: for example, the search budget ran out, or the
    /// history has no responses (exit code 4).
    Undecided,
    /// An experiment, or a check of a store or a history, found a violation (exit code 1).
    Violation,
    /// The command failed. A put or delete that fails this way has changed nothing (exit code 2).
    Failed,
    /// A write failed and may or may not have been applied (exit code 3).
    Unknown,
    /// A child process exited with this code, which is passed on.
    Child(u8),
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(match exit {
            Exit::Success => 0,
            Exit::NotFound | Exit::Violation => 1,
            Exit::Failed => 2,
            Exit::Unknown => 3,
            Exit::Undecided => 4,
            Exit::Child(code) => code,
        })
    }
}

/// An error that can end a command, with its exit code and an optional hint.
pub(crate) trait Diagnostic: std::error::Error + Send + Sync + 'static {
    /// Returns the outcome that determines the exit code.
    fn exit(&self) -> Exit {
        Exit::Failed
    }

    /// Returns a remedy for the operator to try, if the message does not make it obvious.
    fn hint(&self) -> Option<String> {
        None
    }

    /// Whether the reader of standard output has closed the pipe. This is not a failure, as in `chinwag dump
    /// | head`.
    fn is_broken_pipe(&self) -> bool {
        false
    }
}

/// The type-erased error of a failed command.
#[derive(Debug)]
pub(crate) struct CliError(Box<dyn Diagnostic>);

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
#[error("the operating system gives no randomness: {0}")]
pub(crate) struct RandomnessError(pub(crate) getrandom::Error);

impl Diagnostic for RandomnessError {}

/// The asynchronous runtime cannot be started.
#[derive(Debug, thiserror::Error)]
#[error("cannot start the asynchronous runtime: {0}")]
pub(crate) struct RuntimeError(#[source] pub(crate) std::io::Error);

impl Diagnostic for RuntimeError {}

/// The signal handlers cannot be installed.
#[derive(Debug, thiserror::Error)]
#[error("cannot wait for signals: {0}")]
pub(crate) struct SignalError(#[source] pub(crate) std::io::Error);

impl Diagnostic for SignalError {}
