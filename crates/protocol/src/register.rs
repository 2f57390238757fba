//! The conditions, ids and outcomes of operations on linearizable registers.

use bytes::Bytes;
pub use chinwag_consensus::register::{
    Expectation, OperationId, OperationIdError, RegisterOutcome, RegisterValue, RegisterVersion,
};
use serde::{Deserialize, Serialize};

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
