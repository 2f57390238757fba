//! The error response of the client protocol.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::hint::{self, split_hint};

/// The response to a request that failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorResponse {
    /// The class of the error, which tells whether a retry is safe.
    pub code: ErrorCode,
    /// A human-readable description of the error, optionally followed by a [hint](split_hint).
    pub message: String,
}

impl ErrorResponse {
    /// Creates an error with the given code and message.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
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

    /// Creates the error for a request that admission control rejects. Its code is
    /// [`ErrorCode::Unavailable`], because clients of version 0.1.1 cannot decode a new code. The word that
    /// begins the message is for people: programs retry it like any other unavailable request.
    pub fn overloaded(reason: impl fmt::Display) -> Self {
        Self::unavailable(format!("overloaded: {reason}"))
    }

    /// Creates an error with the code [`ErrorCode::Unknown`].
    pub fn unknown(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Unknown, message)
    }

    /// Creates an error with the code [`ErrorCode::Internal`].
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Internal, message)
    }

    /// Sets the remedy, which clients show separately from the description.
    #[must_use]
    pub fn with_hint(self, remedy: impl fmt::Display) -> Self {
        Self::new(self.code, format!("{}{}{remedy}", self.description(), hint::SEPARATOR))
    }

    /// Appends `detail` to the description, and keeps the hint.
    pub fn add_detail(&mut self, detail: &str) {
        self.message.insert_str(self.description().len(), &format!("; {detail}"));
    }

    /// Returns the message without its hint.
    pub fn description(&self) -> &str {
        split_hint(&self.message).0
    }

    /// Returns the remedy, if the message has one.
    pub fn hint(&self) -> Option<&str> {
        split_hint(&self.message).1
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
    /// The client's credential is unknown, has expired or was revoked. Nothing was changed. Clients of version
    /// 0.1.1 hold the cluster secret, and so never receive this code or the next.
    Unauthenticated,
    /// The client's roles do not permit the request. Nothing was changed.
    Forbidden,
}
