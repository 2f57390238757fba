//! The message types for operations on linearizable registers.

use bytes::Bytes;
pub use chinwag_consensus::register::{
    Expectation, OperationId, OperationIdError, RegisterOperation, RegisterOutcome, RegisterUpdate,
    RegisterVersion, VersionedValue,
};
use serde::{Deserialize, Serialize};

use crate::session::WireSessionToken;

/// One attempt at a register operation. If it fails with `Unavailable`, this attempt applied nothing, but an
/// earlier attempt may have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterRequest {
    /// The register's bucket. `None` means `default`.
    pub bucket: Option<String>,
    /// The register's key, 1 byte to 4 KiB.
    pub key: Bytes,
    /// The operation, which must not be garbage collection. The coordinator fills in the dependencies of a
    /// change.
    pub operation: RegisterOperation,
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
    /// The sealed session state for the session's next request. It is empty outside a session.
    pub session: Bytes,
}
