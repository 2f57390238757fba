//! The errors of creating a client and of sending a request.

use std::net::SocketAddr;
use std::path::PathBuf;

use chinwag_protocol::wire::{ErrorCode, ErrorResponse};
use chinwag_protocol::{DialError, TlsError, split_hint};

/// An error in creating a [`Client`](crate::Client). Nothing was sent.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// No node address was given.
    #[error("no node address was given\nhint: pass the HOST:PORT of at least one node")]
    NoAddress,
    /// An address is a URL, such as that of the HTTP API. This client uses QUIC.
    #[error(
        "`{0}` is a URL, but this client connects over QUIC, not HTTP\n\
         hint: use the node's QUIC address (its --listen) in the form HOST:PORT, such as 127.0.0.1:7001"
    )]
    Url(String),
    /// None of the given host names resolves to an address.
    #[error(
        "cannot resolve `{0}`: {1}\n\
         hint: specify each node as HOST:PORT, and separate several nodes with commas"
    )]
    Resolve(String, #[source] std::io::Error),
    /// The secret file cannot be read, or does not contain a cluster secret.
    #[error("cannot read the cluster secret {}: {}", .0.display(), .1)]
    Secret(PathBuf, #[source] std::io::Error),
    /// The token file cannot be read, or does not contain a token.
    #[error("cannot read the token {}: {}", .0.display(), .1)]
    Token(PathBuf, #[source] std::io::Error),
    /// The local UDP socket could not be opened.
    #[error("cannot open a UDP socket: {0}")]
    Socket(#[from] std::io::Error),
    /// The TLS identity cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// The error of a failed request.
///
/// Any request can fail with `Connect`, `Unavailable`, `Unknown`, `Internal` or `Protocol` and, if the client does
/// not hold the cluster secret, with `Unauthenticated` or `Forbidden`.
/// [`RequestError::nothing_changed`] tells whether a failed write is known to have had no effect, and
/// [`RequestError::is_retryable`] whether a retry can succeed. The error displays what failed, and
/// [`RequestError::hint`] returns the remedy.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// No node could be reached. Nothing was changed, so a retry is safe.
    #[error("cannot reach {address}: {reason}")]
    Connect {
        /// The last address tried.
        address: SocketAddr,
        /// The cause, which also tells whether a retry can succeed.
        reason: DialError,
    },
    /// The request is invalid. Nothing was changed, and a retry fails in the same way.
    #[error("{}", split_hint(.0).0)]
    Invalid(String),
    /// The request does not fit the bucket's kind: a get or put in a register bucket, a register operation in
    /// another bucket, a causal context in a last-writer-wins bucket, or a delete without a context in a
    /// siblings bucket. Nothing was changed, and a retry fails in the same way.
    #[error("{}", split_hint(.0).0)]
    WrongKind(String),
    /// Too few replicas are reachable, or the node cannot serve requests now. Nothing was changed, so a retry
    /// is safe.
    #[error("{}", split_hint(.0).0)]
    Unavailable(String),
    /// The request timed out, or its connection was lost. A write may have been applied: read the key to find
    /// out.
    #[error("outcome unknown: {0}")]
    Unknown(UnknownCause),
    /// The node failed while it processed the request. A write may have been applied.
    #[error("internal error on the node: {}", split_hint(.0).0)]
    Internal(String),
    /// The response cannot be decoded or does not match the request: the node runs an incompatible version. A
    /// write may have been applied.
    #[error("unexpected response from the node: {0}")]
    Protocol(String),
    /// No replica that responded in time had the session's dependencies. The message names the partition
    /// and the versions. A retry is safe, on any node.
    #[error("dependency not met: {}", split_hint(.0).0)]
    DependencyNotMet(String),
    /// The session depends on writes that are lost on every replica. Retries fail in the same way until an
    /// operator [accepts the loss](crate::Get::accept_loss).
    #[error("dependency lost: {}", split_hint(.0).0)]
    DependencyLost(String),
    /// The session token would exceed 16 KiB. Nothing was changed. The token shrinks once all replicas are up
    /// to date.
    #[error("{}", split_hint(.0).0)]
    TokenTooLarge(String),
    /// The client's credential is unknown, has expired or was revoked. Nothing was changed.
    #[error("authentication failed: {}", split_hint(.0).0)]
    Unauthenticated(String),
    /// The roles of the client's credential do not permit the request. Nothing was changed.
    #[error("permission denied: {}", split_hint(.0).0)]
    Forbidden(String),
}

impl RequestError {
    /// Converts the failure to connect to the node at `address`.
    pub(crate) fn from_dial(address: SocketAddr, reason: DialError) -> Self {
        match reason {
            DialError::Unauthenticated(message) => Self::Unauthenticated(message),
            reason => Self::Connect { address, reason },
        }
    }

    /// Returns a suggested remedy, if one is known. Nodes older than 0.2.0 send no separate hints.
    pub fn hint(&self) -> Option<&str> {
        match self {
            Self::Connect { reason, .. } => Some(connect_hint(reason)),
            Self::Protocol(_) => Some("check that the client and the node run compatible versions"),
            Self::Invalid(message)
            | Self::WrongKind(message)
            | Self::Unavailable(message)
            | Self::Unknown(UnknownCause::Reported(message))
            | Self::Internal(message)
            | Self::DependencyNotMet(message)
            | Self::DependencyLost(message)
            | Self::Unauthenticated(message)
            | Self::Forbidden(message)
            | Self::TokenTooLarge(message) => split_hint(message).1,
            Self::Unknown(_) => None,
        }
    }

    /// Returns true if no node could be reached, the connection was lost, or the node did not respond in
    /// time. Returns false if a node responded with an error.
    pub fn is_node_failure(&self) -> bool {
        match self {
            Self::Connect { .. } => true,
            Self::Unknown(cause) => cause.is_node_failure(),
            _ => false,
        }
    }

    /// Returns true if a write that failed with this error is known to have had no effect.
    pub fn nothing_changed(&self) -> bool {
        match self {
            Self::Connect { .. }
            | Self::Invalid(_)
            | Self::WrongKind(_)
            | Self::Unavailable(_)
            | Self::DependencyNotMet(_)
            | Self::DependencyLost(_)
            | Self::Unauthenticated(_)
            | Self::Forbidden(_)
            | Self::TokenTooLarge(_) => true,
            Self::Unknown(_) | Self::Internal(_) | Self::Protocol(_) => false,
        }
    }

    /// Returns true if the error is transient, so that the same request may succeed later. Before retrying a
    /// write, also check [`nothing_changed`](Self::nothing_changed).
    pub fn is_retryable(&self) -> bool {
        matches!(
            self,
            Self::Connect { reason: DialError::Failed(_), .. }
                | Self::Unavailable(_)
                | Self::Unknown(_)
                | Self::DependencyNotMet(_)
        )
    }
}

impl From<ErrorResponse> for RequestError {
    fn from(error: ErrorResponse) -> Self {
        match error.code {
            ErrorCode::Invalid => Self::Invalid(error.message),
            ErrorCode::WrongKind => Self::WrongKind(error.message),
            ErrorCode::Unavailable => Self::Unavailable(error.message),
            ErrorCode::Unknown => Self::Unknown(UnknownCause::Reported(error.message)),
            ErrorCode::Internal => Self::Internal(error.message),
            ErrorCode::DependencyNotMet => Self::DependencyNotMet(error.message),
            ErrorCode::DependencyLost => Self::DependencyLost(error.message),
            ErrorCode::TokenTooLarge => Self::TokenTooLarge(error.message),
            ErrorCode::Unauthenticated => Self::Unauthenticated(error.message),
            ErrorCode::Forbidden => Self::Forbidden(error.message),
        }
    }
}

/// The reason why the outcome of a request is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnknownCause {
    /// The node at this address did not respond before the timeout.
    #[error("{0} did not respond in time")]
    TimedOut(SocketAddr),
    /// The connection to the node at this address was lost after the request was sent.
    #[error("the connection to {0} was lost before the response arrived")]
    ConnectionLost(SocketAddr),
    /// An earlier attempt may have been applied, and the retry could not connect to this address.
    #[error("cannot reach {0}: {1}")]
    Unreachable(SocketAddr, DialError),
    /// The node could not determine the outcome, for example because too few replicas responded to it.
    #[error("{}", split_hint(.0).0)]
    Reported(String),
}

impl UnknownCause {
    /// Returns true if the node was unreachable or did not respond, and false if it responded with an error.
    pub fn is_node_failure(&self) -> bool {
        !matches!(self, Self::Reported(_))
    }

    /// Converts the last error of a write, of which some attempt may have been applied.
    pub(super) fn from_last_error(error: RequestError) -> Self {
        match error {
            RequestError::Unknown(cause) => cause,
            RequestError::Connect { address, reason } => Self::Unreachable(address, reason),
            other => Self::Reported(other.to_string()),
        }
    }
}

fn connect_hint(error: &DialError) -> &str {
    match error {
        DialError::Failed(message) | DialError::Unauthenticated(message) => split_hint(message).1.unwrap_or(
            "check that the node is running, that UDP is not blocked, and that this is the node's QUIC \
             address (its --listen), not its HTTP address",
        ),
        DialError::Rejected(_, mismatch) => mismatch.hint(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Client;

    #[test]
    fn a_hint_from_a_node_is_separate_from_the_description() {
        let mut response = ErrorResponse::unavailable("no quorum").with_hint("start b");
        response.add_detail("b is down");
        let error = RequestError::from(response);
        assert_eq!(error.to_string(), "no quorum; b is down");
        assert_eq!(error.hint(), Some("start b"));
        assert_eq!(RequestError::from(ErrorResponse::invalid("from 0.1.1")).hint(), None);
    }

    #[test]
    fn an_error_that_a_node_reports_is_not_a_node_failure_whatever_its_text() {
        let timed_out = UnknownCause::TimedOut(([127, 0, 0, 1], 7001).into());
        assert!(!RequestError::from(ErrorResponse::unknown(timed_out.to_string())).is_node_failure());
        assert!(RequestError::Unknown(timed_out).is_node_failure());
    }

    #[test]
    fn a_url_is_rejected_even_among_valid_addresses() {
        for nodes in ["http://127.0.0.1:8001", "127.0.0.1:7001, https://db:8001/"] {
            let error = Client::connect(nodes, "unused").unwrap_err();
            assert!(matches!(&error, SetupError::Url(url) if url.starts_with("http")), "{error}");
        }
    }
}
