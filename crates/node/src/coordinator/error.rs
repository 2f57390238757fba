//! The reasons why a replica's response does not count towards a quorum.

use chinwag_membership::NodeId;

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
    #[error("{0} has never been met")]
    UnknownAddress(NodeId),
    /// The replica uses another configuration, even after the two nodes have synced.
    #[error("it goes by other owners")]
    EpochMismatch,
    /// The replica is a primary that is still streaming the partition.
    #[error("it is still being filled")]
    Incomplete,
    /// The response does not fit the request.
    #[error("the member answered another question")]
    UnexpectedResponse,
    /// The replica did not respond before the request's deadline.
    #[error("no answer in time")]
    TimedOut,
}
