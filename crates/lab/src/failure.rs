//! The errors of commands that ran. The lab prints such an error as output, and the script continues.

use chinwag_client::{ErrorCode, RegisterError, RequestError};
use chinwag_node::storage::ReadError;
use chinwag_sim::ClusterError;

use crate::text::{key_values, utf8};

/// The class of a failure, which `expect error` tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureCode {
    Unavailable,
    Overloaded,
    Unknown,
    Unreachable,
    DependencyNotMet,
    DependencyLost,
    Mismatch,
    Incomplete,
    Invalid,
    Internal,
}

impl FailureCode {
    pub(crate) const ALL: [Self; 10] = [
        Self::Unavailable,
        Self::Overloaded,
        Self::Unknown,
        Self::Unreachable,
        Self::DependencyNotMet,
        Self::DependencyLost,
        Self::Mismatch,
        Self::Incomplete,
        Self::Invalid,
        Self::Internal,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Unavailable => "unavailable",
            Self::Overloaded => "overloaded",
            Self::Unknown => "unknown",
            Self::Unreachable => "unreachable",
            Self::DependencyNotMet => "dependency-not-met",
            Self::DependencyLost => "dependency-lost",
            Self::Mismatch => "mismatch",
            Self::Incomplete => "incomplete",
            Self::Invalid => "invalid",
            Self::Internal => "internal",
        }
    }

    pub(crate) const fn meaning(self) -> &'static str {
        match self {
            Self::Unavailable => "Too few replicas are reachable. Nothing was written.",
            Self::Overloaded => "The node cannot serve the request in time. Nothing was written.",
            Self::Unknown => "Too few replicas responded in time. A write may have been applied.",
            Self::Unreachable => "The client has no link to a running node. Nothing was sent.",
            Self::DependencyNotMet => "The session needs earlier writes that no reachable replica has.",
            Self::DependencyLost => "The session needs earlier writes that all nodes have lost.",
            Self::Mismatch => "The register does not have the value that `cas` expected.",
            Self::Incomplete => "A ring change, a repair, a listing, `deliver` or `settle` did not finish.",
            Self::Invalid => "The cluster's state or the bucket's kind does not allow the command.",
            Self::Internal => "A node had an internal error.",
        }
    }

    pub(crate) fn because(self, message: impl ToString) -> Failure {
        Failure { code: self, message: message.to_string(), hint: None }
    }
}

/// The error of a command that ran.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("error ({}): {message}", code.name())]
pub(crate) struct Failure {
    pub(crate) code: FailureCode,
    pub(crate) message: String,
    pub(crate) hint: Option<String>,
}

impl Failure {
    pub(crate) fn with_hint(self, hint: &str) -> Self {
        Self { hint: Some(hint.to_owned()), ..self }
    }

    /// Formats the hint as a further line of output. Returns an empty string if there is no hint.
    pub(crate) fn hint_line(&self) -> String {
        self.hint.as_ref().map(|hint| format!("\nhint: {hint}")).unwrap_or_default()
    }

    pub(crate) fn of_register(key: &str, error: RegisterError) -> Self {
        match error {
            RegisterError::Mismatch { current } => {
                FailureCode::Mismatch.because(key_values(key, current.map(|it| utf8(&it.value)).as_slice()))
            }
            RegisterError::NotApplied(error) => error.into(),
            RegisterError::Unknown { reason, .. } => FailureCode::Unknown.because(reason.message()),
        }
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        let code = match error.code() {
            _ if matches!(error, RequestError::Connect { .. }) => FailureCode::Unreachable,
            ErrorCode::Invalid
            | ErrorCode::WrongKind
            | ErrorCode::TokenTooLarge
            | ErrorCode::Unauthenticated
            | ErrorCode::Forbidden
            | ErrorCode::DataAtRisk => FailureCode::Invalid,
            ErrorCode::Overloaded => FailureCode::Overloaded,
            ErrorCode::Unavailable | ErrorCode::DiskFull => FailureCode::Unavailable,
            ErrorCode::Unknown => FailureCode::Unknown,
            ErrorCode::Internal => FailureCode::Internal,
            ErrorCode::DependencyNotMet => FailureCode::DependencyNotMet,
            ErrorCode::DependencyLost => FailureCode::DependencyLost,
        };
        // A node's hint is omitted, because it names commands and flags that do not exist in the lab.
        code.because(error.message())
    }
}

impl From<ClusterError> for Failure {
    fn from(error: ClusterError) -> Self {
        Self { hint: error.hint(), ..FailureCode::Invalid.because(error) }
    }
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Self {
        FailureCode::Internal.because(error)
    }
}
