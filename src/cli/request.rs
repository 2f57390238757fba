//! The messages, hints and exit codes for failed client requests.

use chinwag_client::{DialError, HandshakeMismatch, RequestError, SetupError, split_hint};

use super::failure::{CliError, Diagnostic, Exit};

/// The hint for a write that may have been applied.
pub(crate) const HINT_UNKNOWN: &str =
    "read the key before you retry: if the write was applied, a retry can create a sibling";

/// A read-only request failed.
#[derive(Debug, thiserror::Error)]
#[error("{}", describe(.0))]
struct ReadRequestError(RequestError);

/// A write failed. The inner error tells whether the write may have been applied.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct WriteRequestError(RequestError);

/// A request to change the cluster's configuration failed. The inner error tells whether the change may have
/// been decided.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct AdminRequestError(RequestError);

pub(crate) fn admin_failed(error: RequestError) -> CliError {
    AdminRequestError(error).into()
}

pub(crate) fn read_failed(error: RequestError) -> CliError {
    ReadRequestError(error).into()
}

pub(crate) fn write_failed(error: RequestError) -> CliError {
    WriteRequestError(error).into()
}

impl Diagnostic for ReadRequestError {
    fn hint(&self) -> Option<String> {
        hint(&self.0)
    }
}

impl Diagnostic for AdminRequestError {
    fn exit(&self) -> Exit {
        if self.0.nothing_changed() { Exit::Failed } else { Exit::Unknown }
    }

    fn hint(&self) -> Option<String> {
        if self.0.nothing_changed() {
            hint(&self.0)
        } else {
            Some("the command is idempotent, so it is safe to run it again".to_owned())
        }
    }
}

impl Diagnostic for WriteRequestError {
    fn exit(&self) -> Exit {
        if self.0.nothing_changed() { Exit::Failed } else { Exit::Unknown }
    }

    fn hint(&self) -> Option<String> {
        if self.0.nothing_changed() { hint(&self.0) } else { Some(HINT_UNKNOWN.to_owned()) }
    }
}

/// The client could not be set up. Nothing was sent.
impl Diagnostic for SetupError {}

/// Formats a read error without the words "outcome unknown", which only make sense for writes.
fn describe(error: &RequestError) -> String {
    match error {
        RequestError::Unknown(reason) => reason.to_string(),
        other => other.to_string(),
    }
}

/// Returns a remedy for `error`, unless its message already contains one.
pub(crate) fn hint(error: &RequestError) -> Option<String> {
    let hint = match error {
        RequestError::Connect { reason: DialError::Failed(reason), .. } if split_hint(reason).1.is_none() => {
            "check that the node is running, and that --connect is its --listen address (UDP), not its \
             HTTP address"
        }
        RequestError::Connect { reason: DialError::Rejected(_, HandshakeMismatch::Secret), .. } => {
            "pass the secret file of the node's cluster with --secret, or pass --token-file or --tls-cert \
             together with the cluster's current CA file in --tls-ca"
        }
        RequestError::Connect { reason: DialError::Rejected(_, HandshakeMismatch::Protocol), .. }
        | RequestError::Protocol(_) => "compare `chinwag --version` with the version of the node",
        RequestError::DependencyNotMet(_) => {
            "retry with a longer --timeout or on another node, or omit --session to accept an older value"
        }
        RequestError::DependencyLost(_) => {
            "start a new session, or accept the loss for all sessions with `chinwag get KEY --session \
             FILE --accept-loss`"
        }
        _ => error.hint()?,
    };
    Some(hint.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_that_may_have_been_applied_is_unknown() {
        let unknown =
            || RequestError::Unknown(chinwag_client::UnknownCause::Reported("2 of 3 replicas".to_owned()));
        let unavailable = RequestError::Unavailable("1 of 3 replicas".to_owned());
        assert_eq!(write_failed(unknown()).exit(), Exit::Unknown);
        assert_eq!(write_failed(RequestError::Internal("disk".to_owned())).exit(), Exit::Unknown);
        assert_eq!(write_failed(unavailable).exit(), Exit::Failed);
        assert_eq!(read_failed(unknown()).exit(), Exit::Failed);
        assert_eq!(read_failed(unknown()).to_string(), "2 of 3 replicas");
    }
}
