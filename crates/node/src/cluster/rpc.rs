//! Typed RPCs to peers, with one method per request. The methods decode responses and classify errors;
//! callers choose the peer.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_merkle::{Cutoff, RootHashes};
use chinwag_protocol::codec;
use chinwag_protocol::frame::{FrameReader, FrameSender};
use chinwag_protocol::staleness::StaleReads;
use chinwag_protocol::wire::{ErrorResponse, PutResponse};
use chinwag_storage::{Actor, BucketId, KeyState, ReplicaClocks, StoreKey};
use chinwag_topology::{Epoch, EpochTag, ReplicaGroup};
use tokio::time::{Instant, timeout_at};

use super::Cluster;

use super::features::Feature;
use super::wire::{
    FetchRegistersResponse, ForwardedPut, NodeSettings, PeerRequest, PeerResponse, ReplicaClocksResponse,
    ScanRequest, ScanResponse, StorageUsage,
};
use crate::cluster_time::TimeResponse;
use crate::transport::data::{CONNECT_TIMEOUT, PeerConnectionError, RawResponseHandler};

/// The timeout of RPCs that have no client deadline.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// A failed RPC to a peer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RpcError {
    /// The request was not sent, so it is safe to try another peer.
    #[error("{0}")]
    NotSent(String),
    /// The handshake was rejected because the two nodes belong to different clusters.
    #[error("{0}")]
    Rejected(String),
    /// No valid response arrived. The peer may have executed the request.
    #[error("{0}")]
    NoResponse(String),
    /// The peer received the request and could not execute it.
    #[error("{0}")]
    Failed(String),
    /// The peer's disk is full. The peer changed nothing and rejects writes until it has space again.
    #[error("{0}")]
    NoSpace(String),
    /// The peer uses a different configuration epoch. The request does not count towards any quorum.
    #[error("the members do not agree on the ring yet")]
    EpochMismatch,
}

impl RpcError {
    pub(crate) fn is_not_sent(&self) -> bool {
        matches!(self, Self::NotSent(_) | Self::Rejected(_))
    }

    /// Converts a `response` that is not of the expected kind into an error.
    pub(crate) fn from_response(response: PeerResponse) -> Self {
        match response {
            PeerResponse::Failed(reason) => Self::Failed(reason),
            PeerResponse::NoSpace(reason) => Self::NoSpace(reason),
            PeerResponse::EpochMismatch => Self::EpochMismatch,
            PeerResponse::State(_)
            | PeerResponse::Incomplete(_)
            | PeerResponse::ConfigurationSynced { .. }
            | PeerResponse::Voted(_)
            | PeerResponse::StorageUsage(_)
            | PeerResponse::NeedFullState
            | PeerResponse::Settings(_)
            | PeerResponse::Same
            | PeerResponse::StateWithClock(..)
            | PeerResponse::ReplicaClocks(_)
            | PeerResponse::Register { .. }
            | PeerResponse::RegistersFetched(_)
            | PeerResponse::RolledBack(_)
            | PeerResponse::Staleness(_)
            | PeerResponse::Scanned(..)
            | PeerResponse::Stored
            | PeerResponse::Coordinated(_)
            | PeerResponse::Membership(_)
            | PeerResponse::RootsCompared { .. }
            | PeerResponse::EarlierCutoff(_)
            | PeerResponse::Time(_) => Self::NoResponse("the member answered another question".to_owned()),
        }
    }
}

impl From<PeerConnectionError> for RpcError {
    fn from(error: PeerConnectionError) -> Self {
        let reason = error.to_string();
        match error {
            PeerConnectionError::NotSent { .. } => Self::NotSent(reason),
            PeerConnectionError::Rejected { .. } => Self::Rejected(reason),
            PeerConnectionError::NoResponse { .. } => Self::NoResponse(reason),
        }
    }
}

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

/// Receives the responses to requests that no task awaits.
pub(crate) trait ResponseHandler: Send + Sync {
    /// Handles the result of the request that was sent with `tag`.
    fn handle_response(&self, tag: u64, result: Result<PeerResponse, RpcError>);
}

/// Decodes raw responses and passes them to a [`ResponseHandler`].
#[derive(Debug)]
struct ResponseDecoder(Weak<dyn ResponseHandler>);

impl RawResponseHandler for ResponseDecoder {
    fn on_response(&self, tag: u64, result: Result<Bytes, PeerConnectionError>) {
        let Some(handler) = self.0.upgrade() else { return };
        handler
            .handle_response(tag, result.map_err(RpcError::from).and_then(|bytes| decode_response(&bytes)));
    }
}

fn decode_response(bytes: &[u8]) -> Result<PeerResponse, RpcError> {
    codec::decode(bytes).map_err(|error| {
        RpcError::NoResponse(format!("the member sent an answer that makes no sense: {error}"))
    })
}

impl Cluster {
    /// Sets the handler for responses to [`Self::send_request`]. Must be called once, before the first such
    /// request.
    pub(crate) fn set_response_handler(&self, handler: Weak<dyn ResponseHandler>) {
        self.connections.set_handler(Arc::new(ResponseDecoder(handler)));
    }

    /// Sends an encoded [`PeerRequest`] to `address` without waiting. The response handler receives the
    /// result, unless it arrives after `deadline`.
    pub(crate) fn send_request(&self, address: SocketAddr, tag: u64, deadline: Instant, request: &Bytes) {
        self.rpcs_sent.increment();
        self.connections.send(address, tag, deadline, request);
    }

    /// Sends a key's state to the primary `primary` and waits until it is stored there.
    pub(crate) async fn write(
        &self,
        primary: NodeId,
        epoch_tag: EpochTag,
        key: StoreKey,
        state: &Arc<KeyState>,
    ) -> Result<(), RpcError> {
        let request =
            PeerRequest::Write { key, epoch_tag, state: state.clone(), hint_for: None, trace: None };
        match self.request_write(primary, &request).await? {
            PeerResponse::Stored => Ok(()),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Forwards a put to `node`, a replica of the key, which then coordinates it.
    pub(crate) async fn forward_put(
        &self,
        node: NodeId,
        epoch_tag: EpochTag,
        put: ForwardedPut,
    ) -> Result<Result<PutResponse, ErrorResponse>, RpcError> {
        match self.request_write(node, &PeerRequest::Coordinate(put, epoch_tag)).await? {
            PeerResponse::Coordinated(outcome) => Ok(outcome),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Asks a peer whose disk was full whether it accepts writes again.
    pub(super) async fn check_writable(&self, node: NodeId) -> Result<(), RpcError> {
        match self.send_and_wait(node, &PeerRequest::CheckWritable).await? {
            PeerResponse::Stored => Ok(()),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Compares Merkle roots with a peer to find the replica groups that differ.
    pub(crate) async fn compare_roots(
        &self,
        node: NodeId,
        roots: RootHashes,
    ) -> Result<RootComparison, RpcError> {
        let epoch_tag = self.view().configuration.id().epoch_tag();
        match self.send_and_wait(node, &PeerRequest::CompareRoots { from: self.me, epoch_tag, roots }).await?
        {
            PeerResponse::RootsCompared { differing, unknown: unsure } => {
                Ok(RootComparison::Groups { differing, unknown: unsure })
            }
            PeerResponse::EarlierCutoff(cutoff) => Ok(RootComparison::EarlierCutoff(cutoff)),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Fetches a peer's statistics on stale reads.
    pub(crate) async fn staleness(&self, node: NodeId) -> Result<Vec<StaleReads>, RpcError> {
        match self.send_and_wait(node, &PeerRequest::Staleness).await? {
            PeerResponse::Staleness(reads) => Ok(reads),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Runs `scan` on a peer. Also returns the partitions of which the peer's replica is incomplete.
    pub(crate) async fn scan(
        &self,
        node: NodeId,
        epoch_tag: EpochTag,
        bucket: String,
        scan: ScanRequest,
    ) -> Result<(ScanResponse, Vec<u16>), RpcError> {
        if !self.view().supports(node, Feature::Scan) {
            return Err(RpcError::NotSent("it runs 0.0.0, which neither lists nor watches".to_owned()));
        }
        match self.send_and_wait(node, &PeerRequest::Scan { member: node, epoch_tag, bucket, scan }).await? {
            PeerResponse::Scanned(scanned, incomplete) => Ok((*scanned, incomplete)),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Notifies `reader` that the change log of `bucket` has grown since it was read. If the notification is
    /// lost, the reader finds the new entries later.
    pub(crate) async fn notify_change_log_grew(&self, reader: NodeId, bucket: BucketId) {
        timeout_at(
            Instant::now() + PEER_TIMEOUT,
            self.send_and_wait(reader, &PeerRequest::ChangeLogGrew(bucket)),
        )
        .await
        .ok();
    }

    /// Fetches a peer's settings.
    pub(crate) async fn settings(&self, node: NodeId) -> Result<NodeSettings, RpcError> {
        if !self.view().supports(node, Feature::SettingsReport) {
            return Err(RpcError::NotSent("its version does not report settings".to_owned()));
        }
        match self.send_and_wait(node, &PeerRequest::Settings).await? {
            PeerResponse::Settings(settings) => Ok(settings),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Succeeds once another node has responded to a request that does not wait for its disk.
    pub(crate) async fn ping(&self, node: NodeId) -> Result<(), RpcError> {
        self.request_time(self.address(node)?).await.map(drop)
    }

    /// Fetches a peer's key counts and mean key size.
    pub(crate) async fn storage_usage(&self, node: NodeId) -> Result<StorageUsage, RpcError> {
        match self.send_and_wait(node, &PeerRequest::StorageUsage).await? {
            PeerResponse::StorageUsage(sizes) => Ok(sizes),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Fetches the replica clock entries for `actors` from `node`, which may be this node. Fails unless that
    /// node's configuration matches `epoch_tag`.
    pub(crate) async fn fetch_replica_clocks(
        &self,
        node: NodeId,
        epoch_tag: EpochTag,
        actors: Vec<(ReplicaGroup, Actor)>,
    ) -> Result<ReplicaClocksResponse, RpcError> {
        let response = if node == self.me {
            self.handle_replica_clocks(epoch_tag, &actors).await
        } else {
            self.send_and_wait(node, &PeerRequest::ReplicaClocks { member: node, epoch_tag, actors }).await?
        };
        match response {
            PeerResponse::ReplicaClocks(clocks) => Ok(clocks),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Handles a request for replica clocks. Responds once everything that the clocks cover is durable.
    pub(crate) async fn handle_replica_clocks(
        &self,
        epoch_tag: EpochTag,
        actors: &[(ReplicaGroup, Actor)],
    ) -> PeerResponse {
        if epoch_tag != self.view().configuration.id().epoch_tag() {
            return PeerResponse::EpochMismatch;
        }
        let (seen, is_sure) = self.store.clocks_of(actors);
        let clocks = ReplicaClocksResponse { seen, is_complete: is_sure && self.store.backlogs().is_empty() };
        match self.store.barrier().await {
            Ok(()) => PeerResponse::ReplicaClocks(clocks),
            Err(error) => PeerResponse::Failed(error.to_string()),
        }
    }

    /// Tells a peer that `versions` are lost, so that sessions stop waiting for them.
    pub(crate) async fn abandon_versions(&self, node: NodeId, versions: ReplicaClocks, epoch: Epoch) {
        if let Err(error) = self.send_and_wait(node, &PeerRequest::AbandonVersions { versions, epoch }).await
        {
            tracing::warn!(%error, "a member was not told that a loss is accepted, and goes on reporting it");
        }
    }

    /// Fetches one page of a peer's acceptor state for the registers of `group`.
    pub(crate) async fn fetch_registers(
        &self,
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

    /// Tells `node`, which may be this node, that an operator accepts the loss of register state in the
    /// replica groups `groups`.
    pub(crate) async fn salvage(&self, node: NodeId, groups: &[ReplicaGroup]) -> Result<(), RpcError> {
        if node == self.me {
            self.accept_loss(groups);
            return Ok(());
        }
        self.send_and_wait(node, &PeerRequest::Salvage(groups.to_vec())).await.map(drop)
    }

    /// Requests the time from the node at `address`.
    pub(super) async fn request_time(&self, address: SocketAddr) -> Result<TimeResponse, RpcError> {
        match self.call(address, &PeerRequest::Time).await? {
            PeerResponse::Time(response) => Ok(response),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Runs one membership push/pull with the node at `address`.
    pub(super) async fn push_pull(&self, address: SocketAddr, bytes: Bytes) -> Result<Bytes, RpcError> {
        match self.call(address, &PeerRequest::Membership(bytes)).await? {
            PeerResponse::Membership(bytes) => Ok(bytes),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Opens a dedicated stream to a peer for an anti-entropy exchange, and sends `opening` as its first
    /// frame.
    pub(crate) async fn open_exchange(
        &self,
        node: NodeId,
        opening: Bytes,
    ) -> Result<(FrameReader, FrameSender), RpcError> {
        Ok(self.connections.open_exchange(self.address(node)?, opening).await?)
    }

    /// Waits for a connection to a peer until `deadline`, but at most `CONNECT_TIMEOUT`. Returns true if the
    /// peer is connected.
    pub(crate) async fn wait_for_connection(&self, node: NodeId, deadline: Instant) -> bool {
        let Ok(address) = self.address(node) else { return false };
        let deadline = deadline.min(Instant::now() + CONNECT_TIMEOUT);
        match timeout_at(deadline, self.connections.ready(address)).await {
            Ok(Ok(())) => true,
            Ok(Err(error)) => {
                tracing::debug!(%error, "no connection");
                false
            }
            Err(_elapsed) => false,
        }
    }

    fn address(&self, node: NodeId) -> Result<SocketAddr, RpcError> {
        let address = self.view().address(node);
        address.ok_or_else(|| RpcError::NotSent(format!("{node} has never been met")))
    }

    /// Sends a request that needs disk space, and records the peer as full if it has none.
    async fn request_write(&self, node: NodeId, request: &PeerRequest) -> Result<PeerResponse, RpcError> {
        let response = self.send_and_wait(node, request).await?;
        if let PeerResponse::NoSpace(reason) = &response {
            self.record_full_peer(node, reason);
        }
        Ok(response)
    }

    /// Sends a request and waits as long as the connection lives; callers add a timeout. On an epoch
    /// mismatch, the node that is behind catches up and the request is retried once.
    pub(super) async fn send_and_wait(
        &self,
        node: NodeId,
        request: &PeerRequest,
    ) -> Result<PeerResponse, RpcError> {
        let address = self.address(node)?;
        let response = self.call(address, request).await?;
        let has_caught_up = matches!(response, PeerResponse::EpochMismatch) && self.catch_up(node).await;
        if has_caught_up { self.call(address, request).await } else { Ok(response) }
    }

    pub(super) async fn call(
        &self,
        address: SocketAddr,
        request: &PeerRequest,
    ) -> Result<PeerResponse, RpcError> {
        self.rpcs_sent.increment();
        decode_response(&self.connections.call(address, request).await?)
    }
}
