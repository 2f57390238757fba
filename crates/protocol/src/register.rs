//! What a client asks of a linearizable register, and is told. Types only.

use bytes::Bytes;
pub use chinwag_consensus::register::{
    Expectation, OperationId, OperationIdError, RegisterOperation, RegisterOutcome, RegisterUpdate,
    RegisterVersion, VersionedValue,
};
use serde::{Deserialize, Serialize};

use crate::session::WireSessionToken;

/// One attempt at an operation. If it is refused as `Unavailable`, this attempt has applied nothing; an earlier one may have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterRequest {
    /// The register's bucket; `None` for `default`.
    pub bucket: Option<String>,
    /// Its key, 1 byte to 4 KiB.
    pub key: Bytes,
    /// Anything but a sweep. The member fills in a change's dependencies.
    pub operation: RegisterOperation,
    /// Milliseconds the member may take.
    pub timeout_ms: u32,
    /// The session that it is part of.
    pub session: Option<WireSessionToken>,
}

/// What a majority of the register's owners holds to have happened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterResponse {
    /// Of the operation.
    pub outcome: RegisterOutcome,
    /// What the session's next request is to carry; empty outside of one.
    pub session: Bytes,
}
