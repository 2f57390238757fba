//! The errors of creating a client and of sending a request.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

use chinwag_protocol::auth::AccessTokenError;
use chinwag_protocol::wire::{ErrorCode, ErrorResponse};
use chinwag_protocol::{DialError, SecretError, TlsError};

/// An error in creating a [`Client`](crate::Client). Nothing was sent.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SetupError {
    /// No node address was given.
    #[error("no node address was given")]
    NoAddress,
    /// An address is a URL, such as that of the HTTP API. This client uses QUIC.
    #[error("`{0}` is a URL, but this client connects over QUIC, not HTTP")]
    Url(String),
    /// None of the given host names resolves to an address.
    #[error("cannot resolve `{0}`: {1}")]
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

impl SetupError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Secret(_, error) => return error.get_ref()?.downcast_ref::<SecretError>()?.hint(),
            Self::Token(_, error) => return error.get_ref()?.downcast_ref::<AccessTokenError>()?.hint(),
            Self::NoAddress => "pass the HOST:PORT of at least one node",
            Self::Url(_) => {
                "use the node's QUIC address (its --listen) in the form HOST:PORT, such as 127.0.0.1:7001"
            }
            Self::Resolve(..) => "specify each node as HOST:PORT, and separate several nodes with commas",
            Self::Tls(error) => return error.hint(),
            Self::Socket(_) => return None,
        };
        Some(hint.to_owned())
    }
}

/// The error of a failed request.
///
/// [`RequestError::code`] classifies the error. Any request can fail with the codes `Unavailable`,
/// `Overloaded`, `Unknown` and `Internal`, and a write also with `DiskFull`. A client that does not hold the
/// cluster secret can also get `Unauthenticated` and `Forbidden`.
///
/// [`RequestError::nothing_changed`] tells whether a failed write is known to have had no effect, and
/// [`RequestError::is_retryable`] whether a retry can succeed. The error displays what failed, and
/// [`RequestError::hint`] returns the remedy.
///
/// # Examples
/// ```
/// # use chinwag_client::{Client, ErrorCode};
/// # async fn example(client: Client) {
/// match client.put("cart", "milk").await {
///     Ok(_) => {}
///     Err(error) if error.code() == ErrorCode::Overloaded => println!("retry after a delay"),
///     Err(error) => println!("{error}"),
/// }
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum RequestError {
    /// No node could be reached. Nothing was changed, so a retry is safe.
    Connect {
        /// The last address tried.
        address: SocketAddr,
        /// The cause, which also tells whether a retry can succeed.
        reason: DialError,
    },
    /// The node at this address did not respond before the timeout. A write may have been applied.
    TimedOut(SocketAddr),
    /// The connection to the node at this address was lost after the request was sent. A write may have been
    /// applied.
    ConnectionLost(SocketAddr),
    /// The response cannot be decoded or does not match the request: the node runs an incompatible version. A
    /// write may have been applied.
    Protocol(String),
    /// A node responded with this error, or the client itself found that the request cannot succeed.
    Response(ErrorResponse),
}

impl RequestError {
    /// Converts the failure to connect to the node at `address`.
    /// Converts the error of a request that cannot have changed anything, although its own outcome is unknown.
    pub(crate) fn into_unapplied(self) -> Self {
        if self.code() != ErrorCode::Unknown {
            return self;
        }
        ErrorResponse::unavailable(self.message()).with_optional_hint(self.hint()).into()
    }

    pub(crate) fn from_dial(address: SocketAddr, reason: DialError) -> Self {
        match reason {
            DialError::Denied(response) if response.code == ErrorCode::Unauthenticated => {
                Self::Response(*response)
            }
            reason => Self::Connect { address, reason },
        }
    }

    /// Returns the class of the error. A failure to connect is `Unavailable`, a timeout or a lost connection
    /// is `Unknown`, and an unexpected response is `Internal`.
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::Connect { .. } => ErrorCode::Unavailable,
            Self::TimedOut(_) | Self::ConnectionLost(_) => ErrorCode::Unknown,
            Self::Protocol(_) => ErrorCode::Internal,
            Self::Response(response) => response.code,
        }
    }

    /// Describes what failed. Unlike the displayed error, the text does not begin with the class of the
    /// error, such as "outcome unknown".
    pub fn message(&self) -> String {
        match self {
            Self::Connect { address, reason } => format!("cannot reach {address}: {reason}"),
            Self::TimedOut(address) => format!("{address} did not respond in time"),
            Self::ConnectionLost(address) => {
                format!("the connection to {address} was lost before the response arrived")
            }
            Self::Protocol(detail) => format!("unexpected response from the node: {detail}"),
            Self::Response(response) => response.message.clone(),
        }
    }

    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        match self {
            Self::Connect { reason, .. } => reason.hint(),
            Self::TimedOut(_) | Self::ConnectionLost(_) => None,
            Self::Protocol(_) => {
                Some("check that the client and the node run compatible versions".to_owned())
            }
            Self::Response(response) => response.hint.clone(),
        }
    }

    /// Returns true if no node could be reached, the connection was lost, or the node did not respond in
    /// time. Returns false if a node responded with an error.
    pub fn is_node_failure(&self) -> bool {
        matches!(self, Self::Connect { .. } | Self::TimedOut(_) | Self::ConnectionLost(_))
    }

    /// Returns true if a write that failed with this error is known to have had no effect.
    pub fn nothing_changed(&self) -> bool {
        match self.code() {
            ErrorCode::Invalid
            | ErrorCode::WrongKind
            | ErrorCode::Unavailable
            | ErrorCode::DependencyNotMet
            | ErrorCode::DependencyLost
            | ErrorCode::TokenTooLarge
            | ErrorCode::Unauthenticated
            | ErrorCode::Forbidden
            | ErrorCode::Overloaded
            | ErrorCode::DiskFull
            | ErrorCode::DataAtRisk => true,
            ErrorCode::Unknown | ErrorCode::Internal => false,
        }
    }

    /// Returns true if the error is transient, so that the same request may succeed later. Before retrying a
    /// write, also check [`nothing_changed`](Self::nothing_changed).
    pub fn is_retryable(&self) -> bool {
        if let Self::Connect { reason: DialError::Rejected(..), .. } = self {
            return false;
        }
        self.code().is_unavailable()
            || matches!(self.code(), ErrorCode::Unknown | ErrorCode::DependencyNotMet)
    }
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let class = match self.code() {
            ErrorCode::Unknown => "outcome unknown: ",
            ErrorCode::Internal if matches!(self, Self::Response(_)) => "internal error on the node: ",
            ErrorCode::DependencyNotMet => "dependency not met: ",
            ErrorCode::DependencyLost => "dependency lost: ",
            ErrorCode::Unauthenticated => "authentication failed: ",
            ErrorCode::Forbidden => "permission denied: ",
            ErrorCode::Overloaded => "overloaded: ",
            _ => "",
        };
        write!(f, "{class}{}", self.message())
    }
}

impl std::error::Error for RequestError {}

impl From<ErrorResponse> for RequestError {
    fn from(response: ErrorResponse) -> Self {
        Self::Response(response)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::Client;

    #[test]
    fn a_hint_from_a_node_is_separate_from_the_description() {
        let mut response = ErrorResponse::unavailable("no quorum").with_hint("start b");
        response.add_detail("b is down");
        let error = RequestError::from(response);
        assert_eq!(error.to_string(), "no quorum; b is down");
        assert_eq!(error.hint().as_deref(), Some("start b"));
        assert_eq!(RequestError::from(ErrorResponse::invalid("no key")).hint(), None);
    }

    #[test]
    fn overload_and_a_full_disk_are_safe_to_retry() {
        for code in [ErrorCode::Overloaded, ErrorCode::DiskFull] {
            let error = RequestError::from(ErrorResponse::new(code, "rejected"));
            assert!(error.is_retryable() && error.nothing_changed(), "{code:?}");
        }
    }

    #[test]
    fn an_error_that_a_node_reports_is_not_a_node_failure_whatever_its_text() {
        let timed_out = RequestError::TimedOut(([127, 0, 0, 1], 7001).into());
        assert!(!RequestError::from(ErrorResponse::unknown(timed_out.to_string())).is_node_failure());
        assert!(timed_out.is_node_failure());
    }

    #[test]
    fn a_url_is_rejected_even_among_valid_addresses() {
        for nodes in ["http://127.0.0.1:8001", "127.0.0.1:7001, https://db:8001/"] {
            let error = Client::connect(nodes, "unused").unwrap_err();
            assert_matches!(&error, SetupError::Url(url) if url.starts_with("http"), "{error}");
        }
    }
}
