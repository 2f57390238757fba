//! The reasons why a replica's response does not count towards a quorum.

use chinwag_membership::NodeId;
use chinwag_protocol::wire::ErrorResponse;

use crate::cluster::RpcError;
use crate::replica::{ReplicaReadError, ReplicaWriteError};

/// The failure of one replica to serve a read or write. The client sees it if the quorum is not reached.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReplicaError {
    /// The RPC to a remote replica failed.
    #[error(transparent)]
    Rpc(#[from] RpcError),
    /// The coordinator's own replica could not serve the read.
    #[error(transparent)]
    LocalRead(#[from] ReplicaReadError),
    /// The coordinator's own replica could not store the write.
    #[error(transparent)]
    LocalWrite(#[from] ReplicaWriteError),
    /// Gossip has not yet delivered the replica's address.
    #[error("the address of node {0} is unknown")]
    UnknownAddress(NodeId),
    /// The replica uses another configuration, even after the two nodes have synced.
    #[error("the peer has a different version of the ring")]
    EpochMismatch,
    /// The replica is a primary that is still streaming the partition, or may have lost some of its writes.
    #[error("the replica is still receiving the partition's data, or has yet to be repaired")]
    Incomplete,
    /// The replica is a primary that has lost its data directory, and has not copied the partition since.
    #[error("the replica has lost its data directory")]
    LostDirectory,
    /// The response does not fit the request.
    #[error("unexpected response type from the peer")]
    UnexpectedResponse,
    /// The replica did not respond before the request's deadline.
    #[error("request timed out")]
    TimedOut,
}

/// Returns the error for a read that has found nothing, and has heard from no primaries but the `lost` ones.
pub(super) fn lost_replicas_error(lost: &[String]) -> ErrorResponse {
    ErrorResponse::unavailable(format!(
        "cannot determine whether the key exists: no replica with complete data responded, and each of these \
         replicas has lost its data directory: {}",
        lost.join(", ")
    ))
    .with_hint("start the nodes that are down, or run `chinwag cluster status` to see how to recover")
}
