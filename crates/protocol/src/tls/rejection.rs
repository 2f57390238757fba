//! The reasons why one side of a connection rejects the other, during the handshake or right after it.

use quinn::{ConnectionError, VarInt};
use rustls::AlertDescription;

use crate::codec;
use crate::wire::{ErrorCode, ErrorResponse};

/// The QUIC application error codes with which a node closes a connection before it has read any request.
const CLOSE_UNAUTHENTICATED: VarInt = VarInt::from_u32(2);
const CLOSE_UNAVAILABLE: VarInt = VarInt::from_u32(3);
/// The code with which a node closes a connection whose credential is no longer valid. Requests that were in
/// flight may have been executed.
pub const CLOSE_INVALIDATED: VarInt = VarInt::from_u32(4);

/// The reason why one side rejected the other in a handshake. No request was processed, and retries fail
/// until the cause is fixed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HandshakeMismatch {
    /// A certificate's issuer has the name of a trusted authority, but another key. The authorities of all cluster
    /// secrets have the same name.
    #[error("the two ends of the connection have different cluster secrets or certificate authorities")]
    Secret,
    /// A certificate is expired or not yet valid, according to the verifier's clock.
    #[error("the certificate is expired or not yet valid")]
    Clock,
    /// The other side uses another protocol or protocol version.
    #[error("the address belongs to a gossip port, another program or an incompatible version of chinwag")]
    Protocol,
    /// A certificate's issuer is unknown.
    #[error("the certificate was issued by an untrusted authority")]
    Untrusted,
    /// A node's certificate lacks the DNS name of nodes.
    #[error("the certificate lacks the DNS name that node certificates must have")]
    Name,
    /// A certificate has an unsuitable format or key usage.
    #[error("the certificate has an unsuitable format or key usage")]
    Unsuitable,
}

impl HandshakeMismatch {
    /// Classifies a handshake error. Returns `None` if neither side rejected the other.
    #[must_use]
    pub fn from_error(error: &ConnectionError) -> Option<Self> {
        let code = match error {
            ConnectionError::ConnectionClosed(close) => close.error_code,
            ConnectionError::TransportError(transport) => transport.code,
            ConnectionError::VersionMismatch => return Some(Self::Protocol),
            _ => return None,
        };
        // TLS alerts arrive as QUIC errors 0x100 + alert (RFC 9001 section 4.8).
        let alert = u8::try_from(u64::from(code).checked_sub(0x100)?).ok()?;
        Some(Self::from_alert(alert.into()))
    }

    pub(super) fn from_alert(alert: AlertDescription) -> Self {
        match alert {
            AlertDescription::DecryptError => Self::Secret,
            AlertDescription::CertificateExpired => Self::Clock,
            AlertDescription::BadCertificate => Self::Name,
            AlertDescription::UnsupportedCertificate | AlertDescription::CertificateUnknown => {
                Self::Unsuitable
            }
            AlertDescription::UnknownCA
            | AlertDescription::CertificateRevoked
            | AlertDescription::AccessDenied
            | AlertDescription::CertificateRequired => Self::Untrusted,
            _ => Self::Protocol,
        }
    }

    /// Returns the remedy.
    pub const fn hint(self) -> &'static str {
        match self {
            Self::Secret => "use the same secret file or CA file as the node",
            Self::Clock => "check the machines' clocks, and renew the certificate if it has really expired",
            Self::Protocol => {
                "use the node's --listen address, and check that the client and the node run compatible \
                 versions; upgrade the nodes before their clients"
            }
            Self::Untrusted => {
                "check that --tls-ca names the issuing authority on all nodes and clients, and that the \
                 certificate file includes any intermediate certificates"
            }
            Self::Name => "issue node certificates with the DNS name member.chinwag.internal",
            Self::Unsuitable => {
                "issue an X.509 version 3 certificate that is not a CA certificate, with the extended key \
                 usage clientAuth and, for a node, also serverAuth"
            }
        }
    }
}

/// A connection to a node could not be established. No request was processed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DialError {
    /// The node did not respond or is unreachable. A retry may succeed.
    #[error("{0}")]
    Failed(String),
    /// One side rejected the other. Retries fail until the cause is fixed.
    #[error("TLS handshake failed: {1} ({0})")]
    Rejected(String, HandshakeMismatch),
    /// The node did not accept the client's credential. The code is [`ErrorCode::Unauthenticated`], or
    /// [`ErrorCode::Unavailable`] if the node cannot check credentials now. A peer that is too old for the
    /// cluster gets [`ErrorCode::Invalid`].
    #[error(transparent)]
    Denied(Box<ErrorResponse>),
}

impl DialError {
    /// Returns a suggested remedy, if one is known.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Failed(_) => {
                "check that the node is running, that UDP is not blocked, and that this is the node's QUIC \
                 address (its --listen), not its HTTP address"
            }
            Self::Rejected(_, mismatch) => mismatch.hint(),
            Self::Denied(response) => return response.hint.clone(),
        };
        Some(hint.to_owned())
    }

    /// Decodes the reason of [`reject_connection`]. QUIC truncates a reason that does not fit into one
    /// packet, in which case only `code` is known.
    fn denied(code: ErrorCode, reason: &[u8]) -> Self {
        let fallback = |_truncated| ErrorResponse::new(code, "the node did not accept the credential");
        Self::Denied(Box::new(codec::decode(reason).unwrap_or_else(fallback)))
    }

    /// Returns the error if `error` means that a certificate or a credential was rejected.
    fn from_rejection(error: &ConnectionError) -> Option<Self> {
        let mismatch = HandshakeMismatch::from_error(error).filter(|it| *it != HandshakeMismatch::Protocol);
        Some(match error {
            ConnectionError::ApplicationClosed(close) if close.error_code == CLOSE_UNAUTHENTICATED => {
                Self::denied(ErrorCode::Unauthenticated, &close.reason)
            }
            ConnectionError::ApplicationClosed(close) if close.error_code == CLOSE_UNAVAILABLE => {
                Self::denied(ErrorCode::Unavailable, &close.reason)
            }
            ConnectionError::ConnectionClosed(close) => {
                let reason = String::from_utf8_lossy(&close.reason);
                Self::Rejected(format!("the remote node rejected the local certificate: {reason}"), mismatch?)
            }
            ConnectionError::TransportError(local) => Self::Rejected(
                format!("the remote node's certificate was rejected: {}", local.reason),
                mismatch?,
            ),
            _ => return None,
        })
    }
}

impl From<ConnectionError> for DialError {
    fn from(error: ConnectionError) -> Self {
        Self::from_rejection(&error).unwrap_or_else(|| match HandshakeMismatch::from_error(&error) {
            Some(mismatch) => Self::Rejected(error.to_string(), mismatch),
            None => Self::Failed(error.to_string()),
        })
    }
}

/// Returns the error if `connection` was closed because a certificate or its credential was rejected.
///
/// In TLS 1.3 the client sees the connection as open before the server has verified the client's certificate.
/// If the server then rejects it, the server has not read any data that was sent in the meantime.
#[must_use]
pub fn certificate_rejection(connection: &quinn::Connection) -> Option<DialError> {
    DialError::from_rejection(&connection.close_reason()?)
}

/// Closes a connection whose client could not be authenticated, or whose peer is too old for the cluster. No
/// request may have been read from the connection.
pub fn reject_connection(connection: &quinn::Connection, error: &ErrorResponse) {
    let code = if error.code == ErrorCode::Unavailable { CLOSE_UNAVAILABLE } else { CLOSE_UNAUTHENTICATED };
    connection.close(code, &codec::encode(error));
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_denial_keeps_its_hint_and_a_truncated_denial_keeps_its_code() {
        let dial_error = |reason| {
            let close = quinn::ApplicationClose { error_code: CLOSE_UNAUTHENTICATED, reason };
            DialError::from(ConnectionError::ApplicationClosed(close))
        };
        let sent = ErrorResponse::new(ErrorCode::Unauthenticated, "the cause").with_hint("the remedy");
        let reason = codec::encode(&sent);
        assert_matches!(dial_error(reason.slice(..5)), DialError::Denied(error) if error.code == sent.code);
        assert_eq!(dial_error(reason), DialError::Denied(Box::new(sent)));
    }
}
