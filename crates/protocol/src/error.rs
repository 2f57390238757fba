//! The error response of the client protocol.

use std::fmt;

use chinwag_membership::KeyError;
use chinwag_topology::ChangeError;
use serde::{Deserialize, Serialize};

/// The response to a request that failed. It is displayed as its message, without the hint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct ErrorResponse {
    /// The class of the error, which tells whether a retry is safe.
    pub code: ErrorCode,
    /// A description of the error for people. Its wording may change, so programs must use the code.
    pub message: String,
    /// A suggested remedy, if one is known.
    pub hint: Option<String>,
}

impl ErrorResponse {
    /// Creates an error with the given code and message.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), hint: None }
    }

    /// Creates an error with the code [`ErrorCode::Invalid`].
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Invalid, message)
    }

    /// Creates an error with the code [`ErrorCode::WrongKind`].
    pub fn wrong_kind(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::WrongKind, message)
    }

    /// Creates an error with the code [`ErrorCode::Unavailable`].
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Unavailable, message)
    }

    /// Creates an error with the code [`ErrorCode::Overloaded`].
    pub fn overloaded(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Overloaded, message)
    }

    /// Creates an error with the code [`ErrorCode::Unknown`].
    pub fn unknown(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Unknown, message)
    }

    /// Creates an error with the code [`ErrorCode::Internal`].
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Internal, message)
    }

    /// Sets the remedy, which clients show separately from the message.
    #[must_use]
    pub fn with_hint(self, remedy: impl fmt::Display) -> Self {
        self.with_optional_hint(Some(remedy.to_string()))
    }

    /// Replaces the remedy with `hint`, which is usually the hint of the error that caused this one.
    #[must_use]
    pub fn with_optional_hint(self, hint: Option<String>) -> Self {
        Self { hint, ..self }
    }

    /// Appends `detail` to the message, after a semicolon.
    pub fn add_detail(&mut self, detail: &str) {
        self.message.extend(["; ", detail]);
    }
}

impl From<KeyError> for ErrorResponse {
    fn from(error: KeyError) -> Self {
        Self::invalid(error.to_string()).with_optional_hint(error.hint())
    }
}

impl From<ChangeError> for ErrorResponse {
    fn from(error: ChangeError) -> Self {
        let code = match error {
            ChangeError::DataLoss { .. } => ErrorCode::DataAtRisk,
            _ => ErrorCode::Invalid,
        };
        Self { code, message: error.to_string(), hint: error.hint() }
    }
}

/// The class of an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErrorCode {
    /// The request is invalid. Nothing was changed, and a retry would fail again.
    Invalid,
    /// The request does not match the kind of the key's bucket. Nothing was changed, and a retry would fail
    /// again.
    WrongKind,
    /// Too few replicas are reachable. Nothing was changed, and a retry is safe.
    Unavailable,
    /// Too few replicas responded in time. A write may have been applied.
    Unknown,
    /// The node cannot serve the request, for example because its disk is failing or it is stopping. A write
    /// may have been applied.
    Internal,
    /// No replica that responded in time had the session's dependencies. A retry is safe.
    DependencyNotMet,
    /// The session's dependencies are permanently lost: no node has them.
    DependencyLost,
    /// The session token would be too large. Nothing was changed. The token shrinks once all replicas are up
    /// to date.
    TokenTooLarge,
    /// The client's credential is unknown, has expired or was revoked. Nothing was changed.
    Unauthenticated,
    /// The client's roles do not permit the request. Nothing was changed.
    Forbidden,
    /// The node has reached a limit on its requests or queued writes. Nothing was changed. Retry after a
    /// delay, or on another node.
    Overloaded,
    /// Too few replicas accept the write, and at least one of them has a full disk. Nothing was changed, and
    /// a retry is safe.
    DiskFull,
    /// The removal of a node could lose acknowledged writes, and the request does not accept that loss.
    /// Nothing was changed.
    DataAtRisk,
}

impl ErrorCode {
    /// Returns true for [`Unavailable`](Self::Unavailable) and its special cases,
    /// [`Overloaded`](Self::Overloaded) and [`DiskFull`](Self::DiskFull). Nothing was changed, and another
    /// node may serve the request.
    pub const fn is_unavailable(self) -> bool {
        matches!(self, Self::Unavailable | Self::Overloaded | Self::DiskFull)
    }
}
