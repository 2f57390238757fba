//! Typed RPCs that carry an epoch tag, and are therefore valid under one configuration only. If the peer has
//! another configuration, the node that is behind catches up and the request is retried once.

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_merkle::{Cutoff, ReplicaGroup, RootHashes};
use chinwag_protocol::wire::{ErrorResponse, PutResponse, WriteRequest};
use chinwag_storage::{Actor, DotSet, ExpiredVersions};
use chinwag_topology::EpochTag;

use super::wire::{
    BoundedRead, BoundedState, ChangedClocks, ClockCursor, ClockRequest, FetchRegistersResponse, PeerRequest,
    PeerResponse, ReclamationQuery, ReplicaClocksResponse, ScanRequest, ScanResponse,
};
use super::{Peers, RpcError, Topology};

/// The result of comparing Merkle roots with a peer.
#[derive(Debug)]
pub(crate) enum RootComparison {
    /// The replica groups whose roots differ, and those for which the peer cannot compute a root as of the
    /// cutoff.
    Groups { differing: Vec<ReplicaGroup>, unknown: Vec<ReplicaGroup> },
    /// Writes after this cutoff may still be in flight to the peer. The caller should compare again with this
    /// cutoff.
    EarlierCutoff(Cutoff),
}

/// The client for RPCs that carry an epoch tag. Each method waits as long as the connection lives, so callers
/// add a timeout. Hints, pages of registers and scans of a partition instead fail if they make no progress.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReplicaRpc<'a> {
    peers: &'a Peers,
    topology: &'a Topology,
}

impl Topology {
    /// Returns the client for RPCs that carry an epoch tag.
    pub(crate) fn replica_rpc(&self) -> ReplicaRpc<'_> {
        ReplicaRpc { peers: &self.peers, topology: self }
    }
}

impl ReplicaRpc<'_> {
    /// Forwards a put to `node`, a replica of the key, which then coordinates it.
    pub(crate) async fn forward_put(
        self,
        node: NodeId,
        epoch_tag: EpochTag,
        put: WriteRequest,
    ) -> Result<Result<PutResponse, ErrorResponse>, RpcError> {
        match self.request_write(node, &PeerRequest::Coordinate(put, epoch_tag, self.peers.me)).await? {
            PeerResponse::Coordinated(outcome) => Ok(outcome),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Compares Merkle roots with a peer to find the replica groups that differ.
    pub(crate) async fn compare_roots(
        self,
        node: NodeId,
        roots: RootHashes,
    ) -> Result<RootComparison, RpcError> {
        let epoch_tag = self.peers.view().configuration.id().epoch_tag();
        match self
            .send_and_wait(node, &PeerRequest::CompareRoots { from: self.peers.me, epoch_tag, roots })
            .await?
        {
            PeerResponse::RootsCompared { differing, unknown } => {
                Ok(RootComparison::Groups { differing, unknown })
            }
            PeerResponse::EarlierCutoff(cutoff) => Ok(RootComparison::EarlierCutoff(cutoff)),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Runs `scan` on a peer. Also returns the partitions of which the peer's replica is incomplete.
    pub(crate) async fn scan(
        self,
        node: NodeId,
        epoch_tag: EpochTag,
        bucket: String,
        scan: ScanRequest,
    ) -> Result<(ScanResponse, Vec<u16>), RpcError> {
        match self.send_and_wait(node, &PeerRequest::Scan { member: node, epoch_tag, bucket, scan }).await? {
            PeerResponse::Scanned(scanned, incomplete) => Ok((*scanned, incomplete)),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Fetches the replica clock entries for `actors` from `node`. Fails unless that node's configuration
    /// matches `epoch_tag`.
    pub(crate) async fn fetch_replica_clocks(
        self,
        node: NodeId,
        epoch_tag: EpochTag,
        actors: Vec<(ReplicaGroup, Actor)>,
    ) -> Result<ReplicaClocksResponse, RpcError> {
        let request = PeerRequest::ReplicaClocks { member: node, epoch_tag, actors };
        match self.send_and_wait(node, &request).await? {
            PeerResponse::ReplicaClocks(clocks) => Ok(clocks),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Fetches the replica clocks of `node` that have changed after `since`. Fails unless that node's
    /// configuration matches `epoch_tag`.
    pub(crate) async fn fetch_changed_clocks(
        self,
        node: NodeId,
        epoch_tag: EpochTag,
        since: Option<ClockCursor>,
    ) -> Result<ChangedClocks, RpcError> {
        let request =
            PeerRequest::ChangedClocks(ClockRequest { from: self.peers.me, to: node, epoch_tag, since });
        match self.send_and_wait(node, &request).await? {
            PeerResponse::ChangedClocks(changes) => Ok(changes),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Reads a key from `node` alone. Returns `None` if that replica cannot prove the read's bound.
    pub(crate) async fn read_bounded(
        self,
        node: NodeId,
        epoch_tag: EpochTag,
        read: BoundedRead,
        dependencies: Option<DotSet>,
    ) -> Result<Option<BoundedState>, RpcError> {
        let request = PeerRequest::BoundedRead { epoch_tag, read, dependencies };
        match self.send_and_wait(node, &request).await? {
            PeerResponse::BoundedState(proven) => Ok(proven.map(|proven| *proven)),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Fetches the whole replica clock of `group` from `node`.
    pub(crate) async fn fetch_group_clock(
        self,
        node: NodeId,
        group: ReplicaGroup,
        epoch_tag: EpochTag,
    ) -> Result<DotSet, RpcError> {
        let query = ReclamationQuery::GroupClock;
        match self
            .send_and_wait(node, &PeerRequest::Reclamation { member: node, group, epoch_tag, query })
            .await?
        {
            PeerResponse::GroupClock(clock) => Ok(clock),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Returns, for each of `versions`, whether `node` confirms that they have expired by `horizon_ms`.
    pub(crate) async fn confirm_expiry(
        self,
        node: NodeId,
        group: ReplicaGroup,
        epoch_tag: EpochTag,
        horizon_ms: u64,
        versions: Vec<ExpiredVersions>,
    ) -> Result<Vec<bool>, RpcError> {
        let query = ReclamationQuery::ConfirmExpiry { horizon_ms, versions };
        match self
            .send_and_wait(node, &PeerRequest::Reclamation { member: node, group, epoch_tag, query })
            .await?
        {
            PeerResponse::ExpiryConfirmed(confirmations) => Ok(confirmations),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Fetches one page of a peer's acceptor state for the registers of `group`.
    pub(crate) async fn fetch_registers(
        self,
        node: NodeId,
        group: ReplicaGroup,
        epoch_tag: EpochTag,
        after: Option<Bytes>,
    ) -> Result<FetchRegistersResponse, RpcError> {
        match self
            .send_and_wait(node, &PeerRequest::FetchRegisters { member: node, group, epoch_tag, after })
            .await?
        {
            PeerResponse::RegistersFetched(fetched) => Ok(*fetched),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Sends a request that needs disk space, and records the peer as full if it has none.
    pub(crate) async fn request_write(
        self,
        node: NodeId,
        request: &PeerRequest,
    ) -> Result<PeerResponse, RpcError> {
        let response = self.send_and_wait(node, request).await?;
        if let PeerResponse::NoSpace(reason) = &response {
            self.peers.record_full_peer(node, reason);
        }
        Ok(response)
    }

    /// Sends a request and waits for the response. Retries once if an epoch mismatch can be resolved.
    pub(super) async fn send_and_wait(
        self,
        node: NodeId,
        request: &PeerRequest,
    ) -> Result<PeerResponse, RpcError> {
        let address = self.peers.address(node)?;
        let response = self.peers.call(address, request).await?;
        let has_caught_up =
            matches!(response, PeerResponse::EpochMismatch) && self.topology.catch_up(node).await;
        if has_caught_up { self.peers.call(address, request).await } else { Ok(response) }
    }
}
