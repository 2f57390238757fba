//! The messages, hints and exit codes for failed client requests.

use chinwag_client::{DialError, ErrorCode, HandshakeMismatch, RequestError, SetupError};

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
impl Diagnostic for SetupError {
    fn hint(&self) -> Option<String> {
        Self::hint(self)
    }
}

/// Formats a read error without the words "outcome unknown", which only make sense for writes.
fn describe(error: &RequestError) -> String {
    if error.code() == ErrorCode::Unknown { error.message() } else { error.to_string() }
}

/// Returns a remedy for `error`, in terms of command-line flags where possible.
pub(crate) fn hint(error: &RequestError) -> Option<String> {
    let hint = match error {
        RequestError::Connect { reason: DialError::Failed(_), .. } => {
            "check that the node is running, and that --connect is its --listen address (UDP), not its \
             HTTP address"
        }
        RequestError::Connect { reason: DialError::Rejected(_, HandshakeMismatch::Secret), .. } => {
            "pass the secret file of the node's cluster with --secret, or pass --token-file or --tls-cert \
             together with the cluster's current CA file in --tls-ca"
        }
        RequestError::Connect { reason: DialError::Rejected(_, HandshakeMismatch::Protocol), .. }
        | RequestError::Protocol(_) => "compare `chinwag --version` with the version of the node",
        _ if error.code() == ErrorCode::DependencyNotMet => {
            "retry with a longer --timeout or on another node, or omit --session to accept an older value"
        }
        _ if error.code() == ErrorCode::DependencyLost => {
            "start a new session, or accept the loss for all sessions with `chinwag get KEY --session \
             FILE --accept-loss`"
        }
        _ => return error.hint(),
    };
    Some(hint.to_owned())
}

/// Returns a hint that names the remedy for `error`, if there is one, and then `next_step`.
pub(crate) fn after_remedy(error: &RequestError, next_step: &str) -> String {
    hint(error).map_or_else(|| next_step.to_owned(), |remedy| format!("{remedy}. Then {next_step}"))
}

#[cfg(test)]
mod tests {
    use chinwag_client::ErrorResponse;

    use super::*;

    #[test]
    fn only_a_write_that_may_have_been_applied_is_unknown() {
        let unknown = || ErrorResponse::unknown("2 of 3 replicas").into();
        let unavailable = ErrorResponse::unavailable("1 of 3 replicas").into();
        assert_eq!(write_failed(unknown()).exit(), Exit::Unknown);
        assert_eq!(write_failed(ErrorResponse::internal("disk").into()).exit(), Exit::Unknown);
        assert_eq!(write_failed(unavailable).exit(), Exit::Failed);
        assert_eq!(read_failed(unknown()).exit(), Exit::Failed);
        assert_eq!(read_failed(unknown()).to_string(), "2 of 3 replicas");
    }
}
