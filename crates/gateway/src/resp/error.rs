//! Error replies. Where Redis has the same error, the text is the same, because client libraries match on it.

use std::fmt::Display;

use chinwag_client::typed::TypedError;
use chinwag_client::{ErrorCode, RegisterError, RequestError};

pub(super) type CommandResult<T> = Result<T, CommandError>;

/// The first word of an error reply.
///
/// `LOADING` and `CLUSTERDOWN` must never be added: some clients silently repeat a command after those errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ErrorPrefix {
    /// Redis would reject the command too. phpredis returns `false` for such an error, instead of throwing.
    Err,
    WrongType,
    /// Redis would run the command, but chinwag does not support it, or it exceeds a limit.
    Refused,
    /// The bucket's kind does not support the command.
    WrongKind,
    /// Nothing was changed, and a retry may succeed.
    TryAgain,
    /// The write may have been applied.
    Unknown,
    NoAuth,
    WrongPass,
    NoPerm,
    NoProto,
    /// A disk is full.
    Oom,
    ExecAbort,
}

impl ErrorPrefix {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Err => "ERR",
            Self::WrongType => "WRONGTYPE",
            Self::Refused => "REFUSED",
            Self::WrongKind => "WRONGKIND",
            Self::TryAgain => "TRYAGAIN",
            Self::Unknown => "UNKNOWN",
            Self::NoAuth => "NOAUTH",
            Self::WrongPass => "WRONGPASS",
            Self::NoPerm => "NOPERM",
            Self::NoProto => "NOPROTO",
            Self::Oom => "OOM",
            Self::ExecAbort => "EXECABORT",
        }
    }
}

/// An error reply. It is displayed as a single line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{} {}", prefix.name(), message.replace(['\r', '\n'], " "))]
pub(super) struct CommandError {
    pub(super) prefix: ErrorPrefix,
    message: String,
}

impl CommandError {
    pub(super) fn new(prefix: ErrorPrefix, message: impl Display) -> Self {
        Self { prefix, message: message.to_string() }
    }

    pub(super) fn invalid(message: impl Display) -> Self {
        Self::new(ErrorPrefix::Err, message)
    }

    pub(super) fn refused(message: impl Display) -> Self {
        Self::new(ErrorPrefix::Refused, message)
    }

    /// Returns true if Redis would have run the command, and chinwag never will.
    pub(super) fn is_refusal(&self) -> bool {
        matches!(self.prefix, ErrorPrefix::Refused | ErrorPrefix::WrongKind)
    }

    /// Returns true if the cluster did not complete the command in time.
    pub(super) fn is_outage(&self) -> bool {
        matches!(self.prefix, ErrorPrefix::TryAgain | ErrorPrefix::Unknown)
    }

    pub(super) fn syntax() -> Self {
        Self::invalid("syntax error")
    }

    pub(super) fn arity(command: &str) -> Self {
        Self::invalid(format!("wrong number of arguments for '{command}' command"))
    }

    pub(super) fn wrong_type() -> Self {
        Self::new(ErrorPrefix::WrongType, "Operation against a key holding the wrong kind of value")
    }

    pub(super) fn unexpected_response() -> Self {
        RequestError::Protocol("the result belongs to a different operation".to_owned()).into()
    }

    pub(super) fn memory_quota() -> Self {
        Self::new(
            ErrorPrefix::TryAgain,
            "the commands and replies in flight exceed this client's memory quota",
        )
        .with_hint("send or request less data at a time")
    }

    pub(super) fn with_hint<'a>(mut self, hint: impl Into<Option<&'a str>>) -> Self {
        self.message.extend(hint.into().map(|hint| format!("; hint: {hint}")));
        self
    }

    pub(super) fn context(self, context: impl Display) -> Self {
        Self::new(self.prefix, format!("{context}: {}", self.message))
    }

    /// Converts the error of a read. A read changes nothing, so its outcome is never unknown.
    pub(super) fn from_read_error(error: impl Into<Self>) -> Self {
        match error.into() {
            Self { prefix: ErrorPrefix::Unknown, message } => Self { prefix: ErrorPrefix::TryAgain, message },
            error => error,
        }
    }

    /// Marks the error of a command of which at least a part may have been applied.
    pub(super) fn after_write(self) -> Self {
        match self.prefix {
            ErrorPrefix::Unknown => self,
            _ => Self { prefix: ErrorPrefix::Unknown, ..self.context("the command failed after a write") },
        }
    }
}

impl From<RequestError> for CommandError {
    fn from(error: RequestError) -> Self {
        let prefix = match error.code() {
            ErrorCode::Unknown => {
                return Self::new(ErrorPrefix::Unknown, error.message()).with_hint(error.hint().as_deref());
            }
            ErrorCode::Internal => ErrorPrefix::Unknown,
            ErrorCode::DiskFull => ErrorPrefix::Oom,
            ErrorCode::Unavailable
            | ErrorCode::Overloaded
            | ErrorCode::DependencyNotMet
            | ErrorCode::TokenTooLarge => ErrorPrefix::TryAgain,
            ErrorCode::Invalid | ErrorCode::DependencyLost | ErrorCode::DataAtRisk => ErrorPrefix::Refused,
            ErrorCode::WrongKind => ErrorPrefix::WrongKind,
            ErrorCode::Unauthenticated => ErrorPrefix::NoAuth,
            ErrorCode::Forbidden => ErrorPrefix::NoPerm,
        };
        Self::new(prefix, &error).with_hint(error.hint().as_deref())
    }
}

impl From<RegisterError> for CommandError {
    fn from(error: RegisterError) -> Self {
        match error {
            RegisterError::Mismatch { .. } => Self::new(ErrorPrefix::TryAgain, error),
            RegisterError::NotApplied(error) => Self::from_read_error(error),
            RegisterError::Unknown { id, reason } => {
                Self::new(ErrorPrefix::Unknown, format!("{} (operation {id})", reason.message()))
            }
        }
    }
}

impl From<TypedError> for CommandError {
    fn from(error: TypedError) -> Self {
        match error {
            TypedError::WrongType { .. } => Self::wrong_type(),
            TypedError::Unsupported => Self::new(ErrorPrefix::WrongKind, error),
            TypedError::NotAnInteger => Self::invalid("value is not an integer or out of range"),
            TypedError::Overflow => Self::invalid("increment or decrement would overflow"),
            TypedError::TooManyElements { .. } | TypedError::TooMuchExpired | TypedError::TooLarge { .. } => {
                Self::refused(error).with_hint(error.hint())
            }
        }
    }
}

/// Returns the beginning of a client's word in a form that is safe to include in an error.
pub(super) fn excerpt(word: &[u8]) -> impl Display {
    word[..word.len().min(64)].escape_ascii()
}

#[cfg(test)]
mod tests {
    use chinwag_client::ErrorResponse;

    use super::*;

    #[test]
    fn the_error_code_determines_the_prefix() {
        for (code, reply) in [
            (ErrorCode::DiskFull, "OOM the cause; hint: the remedy"),
            (ErrorCode::Overloaded, "TRYAGAIN overloaded: the cause; hint: the remedy"),
            (ErrorCode::Unavailable, "TRYAGAIN the cause; hint: the remedy"),
            (ErrorCode::Unknown, "UNKNOWN the cause; hint: the remedy"),
        ] {
            let error = RequestError::from(ErrorResponse::new(code, "the cause").with_hint("the remedy"));
            assert_eq!(CommandError::from(error).to_string(), reply);
        }
    }
}
