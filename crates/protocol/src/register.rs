//! The message types for operations on linearizable registers.

use bytes::Bytes;
pub use chinwag_consensus::register::{
    Expectation, OperationId, OperationIdError, RegisterList, RegisterOperation, RegisterOutcome,
    RegisterUpdate, RegisterValue, RegisterVersion,
};
use serde::{Deserialize, Serialize};

use crate::session::WireSessionToken;
use crate::typed::Expiry;

/// One attempt at a register operation. If it fails with `Unavailable`, this attempt applied nothing, but an
/// earlier attempt may have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterRequest {
    /// The register's bucket. `None` means `default`.
    pub bucket: Option<String>,
    /// The register's key, 1 byte to 4 KiB.
    pub key: Bytes,
    /// A read, a change or a resolve operation. The coordinator fills in the dependencies and the expiry time of
    /// a change.
    pub operation: RegisterOperation,
    /// The expiry of the value that a change writes.
    pub expiry: Expiry,
    /// How long the coordinator may take, in milliseconds.
    pub timeout_ms: u32,
    /// The session token, if the request belongs to a session.
    pub session: Option<WireSessionToken>,
}

/// The response to a register operation: an outcome that a majority of the replicas has accepted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterResponse {
    /// The outcome of the operation.
    pub outcome: RegisterOutcome,
    /// The coordinator's cluster time in milliseconds since the Unix epoch, from which a value's remaining time to
    /// live follows.
    pub now_ms: u64,
    /// The sealed session state for the session's next request. It is empty outside a session.
    pub session: Bytes,
}
