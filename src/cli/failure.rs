//! How a command came out: the exit code a script is told, and for one that failed what the operator is. Refuses to know any
//! failure: each command's errors explain themselves.

use std::fmt;
use std::process::ExitCode;

/// How a command that ran to its end came out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Exit {
    /// It did what was asked.
    Done,
    /// Nothing failed, but what was asked for is not there: an absent key, a repair that could not reach every member.
    NotFound,
    /// Nothing was found wrong, but not everything could be told: a search that was given too few steps, a history without
    /// answers.
    Undecided,
    /// Something is broken that must hold: an experiment, or a check of a store or of a history, found it.
    Broken,
    /// It failed; a put or delete that failed so has changed nothing.
    Failed,
    /// A write failed in a way that leaves open whether it was applied.
    Unknown,
    /// Another program was run, and ended with this code.
    As(u8),
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(match exit {
            Exit::Done => 0,
            Exit::NotFound | Exit::Broken => 1,
            Exit::Failed => 2,
            Exit::Unknown => 3,
            Exit::Undecided => 4,
            Exit::As(code) => code,
        })
    }
}

/// An error that a command may end with.
pub(crate) trait Explained: std::error::Error + Send + Sync + 'static {
    /// What a script is told.
    fn exit(&self) -> Exit {
        Exit::Failed
    }

    /// What the operator can try, where that is not plain from the message.
    fn hint(&self) -> Option<String> {
        None
    }

    /// Whether whoever read our output has stopped reading: `chinwag dump | head` is no failure.
    fn is_reader_gone(&self) -> bool {
        false
    }
}

/// Why a command failed.
#[derive(Debug)]
pub(crate) struct Failure(Box<dyn Explained>);

impl<E: Explained> From<E> for Failure {
    fn from(error: E) -> Self {
        Self(Box::new(error))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl std::error::Error for Failure {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.source()
    }
}

impl std::ops::Deref for Failure {
    type Target = dyn Explained;

    fn deref(&self) -> &(dyn Explained + 'static) {
        &*self.0
    }
}

/// There is no randomness for keys. Nothing was sent or written.
#[derive(Debug, thiserror::Error)]
#[error("the operating system gives no randomness: {0}")]
pub(crate) struct NoRandomness(pub(crate) getrandom::Error);

impl Explained for NoRandomness {}

/// Ctrl-C cannot be waited for.
#[derive(Debug, thiserror::Error)]
#[error("cannot wait for signals: {0}")]
pub(crate) struct NoSignals(#[source] pub(crate) std::io::Error);

impl Explained for NoSignals {}
