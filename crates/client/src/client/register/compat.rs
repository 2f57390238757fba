//! Lists of operations at cluster version 0.4, whose proposers cannot apply them. Such a cluster executes a list as a read, and
//! the client continues with a compare-and-set.

use chinwag_protocol::protocol_level;
use chinwag_protocol::register::{Expectation, RegisterOperation, RegisterRequest, RegisterValue};
use chinwag_protocol::typed::TypedOp;
use chinwag_protocol::wire::{Capability, ErrorResponse, RAISE_VERSION_HINT, Request};

use super::{ChangeIdentity, RegisterAttempts, RegisterError};
use crate::client::ApplyResult;

/// Replaces a list with a read, if the node at the other end of `connection` could not decode the list.
pub(super) fn for_node(mut request: Request, connection: &quinn::Connection) -> Request {
    if let Request::Register(RegisterRequest { operation: operation @ RegisterOperation::Apply(_), .. }) =
        &mut request
        && protocol_level(connection) < Some(Capability::RegisterLists.since().protocol_level())
    {
        *operation = RegisterOperation::Read;
    }
    request
}

/// Repeats a compare-and-set until no other write intervenes, or until the timeout. `current` is the result of the read.
pub(super) async fn compare_and_set(
    mut attempts: RegisterAttempts<'_>,
    identity: ChangeIdentity,
    operations: &[TypedOp],
    expect: Option<&Expectation>,
    mut current: Option<RegisterValue>,
) -> Result<ApplyResult, RegisterError> {
    // Each compare-and-set needs an id of its own, so the register could not recognize a repeat of the whole list.
    if !matches!(identity, ChangeIdentity::New) {
        let error = ErrorResponse::wrong_kind(
            "at cluster version 0.4, a register cannot recognize a repeated list of operations",
        );
        return Err(RegisterError::NotApplied(error.with_hint(RAISE_VERSION_HINT).into()));
    }
    while attempts.has_time() {
        let unchanged =
            current.as_ref().map_or(Expectation::Absent, |current| Expectation::Version(current.version));
        let (replies, contents) = attempts.evaluate(operations, expect, current)?;
        let Some(contents) = contents else { return Ok(ApplyResult { replies, ..ApplyResult::default() }) };
        match attempts.write(identity, Some(unchanged), contents).await {
            Ok(version) => {
                return Ok(ApplyResult { replies, version: Some(version), ..ApplyResult::default() });
            }
            Err(RegisterError::Mismatch { current: newer }) => {
                current = newer.map(|newer| RegisterValue {
                    expires_at_ms: newer.ttl.map(|ttl| ttl.expires_at_ms),
                    value: newer.value,
                    version: newer.version,
                });
            }
            Err(error) => return Err(error),
        }
    }
    let error = ErrorResponse::overloaded("other clients kept changing the register until the timeout");
    Err(RegisterError::NotApplied(error.with_hint(RAISE_VERSION_HINT).into()))
}
