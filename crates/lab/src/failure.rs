//! The errors of commands that ran. The lab prints such an error as output, and the script continues.

use chinwag_client::{RegisterError, RequestError};
use chinwag_node::storage::ReadError;
use chinwag_sim::ClusterError;

use crate::text::{key_values, utf8};

/// The class of a failure, which `expect error` tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureCode {
    Unavailable,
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
    pub(crate) const ALL: [Self; 9] = [
        Self::Unavailable,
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
            Self::Unknown => "Too few replicas responded in time. A write may have been applied.",
            Self::Unreachable => "The client has no link to a running node. Nothing was sent.",
            Self::DependencyNotMet => "The session needs earlier writes that no reachable replica has.",
            Self::DependencyLost => "The session needs earlier writes that all nodes have lost.",
            Self::Mismatch => "The register does not have the value that `cas` expected.",
            Self::Incomplete => "A ring change, a repair, a listing or `settle` did not finish.",
            Self::Invalid => "The cluster's state or the bucket's kind does not allow the command.",
            Self::Internal => "A node had an internal error.",
        }
    }

    pub(crate) fn because(self, message: impl ToString) -> Failure {
        Failure { code: self, message: message.to_string() }
    }
}

/// The error of a command that ran.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("error ({}): {message}", code.name())]
pub(crate) struct Failure {
    pub(crate) code: FailureCode,
    pub(crate) message: String,
}

impl Failure {
    pub(crate) fn with_hint(self, hint: &str) -> Self {
        self.code.because(format!("{}\nhint: {hint}", self.message))
    }

    pub(crate) fn of_register(key: &str, error: RegisterError) -> Self {
        match error {
            RegisterError::Mismatch { current } => {
                FailureCode::Mismatch.because(key_values(key, current.map(|it| utf8(&it.value)).as_slice()))
            }
            RegisterError::NotApplied(error) => error.into(),
            RegisterError::Unknown { reason, .. } => FailureCode::Unknown.because(reason),
        }
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        let code = match error {
            RequestError::Connect { .. } => FailureCode::Unreachable,
            RequestError::Invalid(_)
            | RequestError::WrongKind(_)
            | RequestError::TokenTooLarge(_)
            | RequestError::Unauthenticated(_)
            | RequestError::Forbidden(_) => FailureCode::Invalid,
            RequestError::Unavailable(_) => FailureCode::Unavailable,
            RequestError::Unknown(_) => FailureCode::Unknown,
            RequestError::Internal(_) | RequestError::Protocol(_) => FailureCode::Internal,
            RequestError::DependencyNotMet(_) => FailureCode::DependencyNotMet,
            RequestError::DependencyLost(_) => FailureCode::DependencyLost,
        };
        // The code already says what these prefixes say.
        let message = error.to_string();
        let prefixes =
            ["outcome unknown: ", "dependency not met: ", "dependency lost: ", "quorum unavailable: "];
        code.because(prefixes.iter().find_map(|prefix| message.strip_prefix(prefix)).unwrap_or(&message))
    }
}

impl From<ClusterError> for Failure {
    fn from(error: ClusterError) -> Self {
        FailureCode::Invalid.because(error)
    }
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Self {
        FailureCode::Internal.because(error)
    }
}
