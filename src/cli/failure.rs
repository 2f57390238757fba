//! How a command came out: the exit code a script is told, and for one that failed what the operator is. Refuses to know any
//! failure: each command's errors explain themselves.

use std::fmt;
use std::process::ExitCode;

/// How a command that ran to its end came out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Exit {
    /// It did what was asked.
    Success,
    /// Nothing failed, but what was asked for is not there: an absent key, a repair that could not reach every member.
    NotFound,
    /// Nothing was found wrong, but not everything could be told: a search that was given too few steps, a history without
    /// answers.
    Undecided,
    /// Something is broken that must hold: an experiment, or a check of a store or of a history, found it.
    Violation,
    /// It failed; a put or delete that failed so has changed nothing.
    Failed,
    /// A write failed in a way that leaves open whether it was applied.
    Unknown,
    /// Another program was run, and ended with this code.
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

/// An error that a command may end with.
pub(crate) trait Diagnostic: std::error::Error + Send + Sync + 'static {
    /// What a script is told.
    fn exit(&self) -> Exit {
        Exit::Failed
    }

    /// What the operator can try, where that is not plain from the message.
    fn hint(&self) -> Option<String> {
        None
    }

    /// Whether whoever read our output has stopped reading: `chinwag dump | head` is no failure.
    fn is_broken_pipe(&self) -> bool {
        false
    }
}

/// Why a command failed.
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

/// There is no randomness for keys. Nothing was sent or written.
#[derive(Debug, thiserror::Error)]
#[error("the operating system gives no randomness: {0}")]
pub(crate) struct RandomnessError(pub(crate) getrandom::Error);

impl Diagnostic for RandomnessError {}

/// Ctrl-C cannot be waited for.
#[derive(Debug, thiserror::Error)]
#[error("cannot wait for signals: {0}")]
pub(crate) struct SignalError(#[source] pub(crate) std::io::Error);

impl Diagnostic for SignalError {}
