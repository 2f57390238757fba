//! What this member asks of another, one function for each request. Owns what an answer means and why there was none;
//! refuses to choose whom to ask.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_membership::topology::{Epoch, EpochTag, ReplicaGroup};
use chinwag_merkle::{Cutoff, RootHashes, TreeId};
use chinwag_protocol::codec;
use chinwag_protocol::frame::{FrameReader, FrameSender};
use chinwag_protocol::staleness::StaleReads;
use chinwag_protocol::wire::{ErrorResponse, PutResponse};
use chinwag_storage::{Actor, BucketId, KeyState, ReplicaClocks, StoreKey};
use tokio::time::{Instant, timeout_at};

use super::Cluster;

use super::wire::{
    FetchRegistersResponse, ForwardedPut, NodeSettings, PeerRequest, PeerResponse, ReplicaClocksResponse,
    ScanRequest, ScanResponse, StorageUsage,
};
use crate::cluster_time::TimeResponse;
use crate::transport::data::{CONNECT_TIMEOUT, PeerConnectionError, RawResponseHandler};

/// A member is given up on after this long where no client waits with a patience of its own.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// A request to another member has no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RpcError {
    /// It never left; asking another member is safe.
    #[error("{0}")]
    NotSent(String),
    /// The other side is of another cluster, or this one is.
    #[error("{0}")]
    Rejected(String),
    /// It may have been carried out.
    #[error("{0}")]
    NoResponse(String),
    /// It arrived and could not be done.
    #[error("{0}")]
    Failed(String),
    /// It arrived and the member has no room for it: it changed nothing, and the member takes no writes for a while.
    #[error("{0}")]
    NoSpace(String),
    /// The member went by other owners, and nothing counts.
    #[error("the members do not agree on the ring yet")]
    EpochMismatch,
}

impl RpcError {
    pub(crate) fn is_not_sent(&self) -> bool {
        matches!(self, Self::NotSent(_) | Self::Rejected(_))
    }

    /// Why `response` is not what was asked for.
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

/// What a comparison of roots says.
#[derive(Debug)]
pub(crate) enum RootComparison {
    /// The trees that differ, and those of which the other cannot say what it held.
    Groups { differing: Vec<TreeId>, unknown: Vec<TreeId> },
    /// Writes of after this cut may still be on their way to the other: ask again as of it.
    EarlierCutoff(Cutoff),
}

/// Is told the answers to requests that no task waits for.
pub(crate) trait ResponseHandler: Send + Sync {
    /// What came of the request with this tag.
    fn handle_response(&self, tag: u64, result: Result<PeerResponse, RpcError>);
}

/// Decodes answers for a hearer.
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
    /// Names who is told the answers to what is [asked](Self::send_request) without waiting; once, before anything is.
    pub(crate) fn set_response_handler(&self, handler: Weak<dyn ResponseHandler>) {
        self.connections.set_handler(Arc::new(ResponseDecoder(handler)));
    }

    /// Sends an encoded [`PeerRequest`] to the member at `address`. The hearer is told the answer, or nothing if that takes longer
    /// than `deadline`.
    pub(crate) fn send_request(&self, address: SocketAddr, tag: u64, deadline: Instant, request: &Bytes) {
        self.rpcs_sent.increment();
        self.connections.send(address, tag, deadline, request);
    }

    /// Hands a state to another member and waits until it is stored there.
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

    /// Lets another member, which is a replica of the key, coordinate a put.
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

    /// Whether a member that took no writes takes them now.
    pub(super) async fn check_writable(&self, node: NodeId) -> Result<(), RpcError> {
        match self.send_and_wait(node, &PeerRequest::CheckWritable).await? {
            PeerResponse::Stored => Ok(()),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Which trees differ from another member's.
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

    /// How stale another member's answers were.
    pub(crate) async fn staleness(&self, node: NodeId) -> Result<Vec<StaleReads>, RpcError> {
        match self.send_and_wait(node, &PeerRequest::Staleness).await? {
            PeerResponse::Staleness(reads) => Ok(reads),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// What another member says of many keys, and of which partitions its copy is not complete.
    pub(crate) async fn scan(
        &self,
        node: NodeId,
        epoch_tag: EpochTag,
        bucket: String,
        scan: ScanRequest,
    ) -> Result<(ScanResponse, Vec<u16>), RpcError> {
        // It would not know the request, and hang up on all others that are under way.
        if self.view().runs_version(node, &["0.0.0"]) {
            return Err(RpcError::NotSent("it runs 0.0.0, which neither lists nor watches".to_owned()));
        }
        match self.send_and_wait(node, &PeerRequest::Scan { member: node, epoch_tag, bucket, scan }).await? {
            PeerResponse::Scanned(scanned, incomplete) => Ok((*scanned, incomplete)),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Tells a member that has read this one's journal of a bucket that there is more. If it does not hear, it finds out later.
    pub(crate) async fn notify_change_log_grew(&self, reader: NodeId, bucket: BucketId) {
        timeout_at(
            Instant::now() + PEER_TIMEOUT,
            self.send_and_wait(reader, &PeerRequest::ChangeLogGrew(bucket)),
        )
        .await
        .ok();
    }

    /// Another node's settings.
    pub(crate) async fn settings(&self, node: NodeId) -> Result<NodeSettings, RpcError> {
        if self.view().runs_version(node, &["0.0.0", "0.1.0", "0.1.1"]) {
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

    /// How much another member holds.
    pub(crate) async fn storage_usage(&self, node: NodeId) -> Result<StorageUsage, RpcError> {
        match self.send_and_wait(node, &PeerRequest::StorageUsage).await? {
            PeerResponse::StorageUsage(sizes) => Ok(sizes),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// What a member that goes by the configuration of `epoch_tag` has seen of some actors. It may be this one.
    pub(crate) async fn fetch_replica_clocks(
        &self,
        node: NodeId,
        epoch_tag: EpochTag,
        actors: Vec<(TreeId, Actor)>,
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

    /// The answer to that, once it is durable.
    pub(crate) async fn handle_replica_clocks(
        &self,
        epoch_tag: EpochTag,
        actors: &[(TreeId, Actor)],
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

    /// Tells another member what sessions are to wait for no more.
    pub(crate) async fn abandon_versions(&self, node: NodeId, versions: ReplicaClocks, epoch: Epoch) {
        if let Err(error) = self.send_and_wait(node, &PeerRequest::AbandonVersions { versions, epoch }).await
        {
            tracing::warn!(%error, "a member was not told that a loss is accepted, and goes on reporting it");
        }
    }

    /// A page of what another member holds of a tree's registers.
    pub(crate) async fn fetch_registers(
        &self,
        node: NodeId,
        group: TreeId,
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

    /// Tells a member, which may be this one, that an operator accepts what these slots have lost of their registers.
    pub(crate) async fn salvage(&self, node: NodeId, groups: &[ReplicaGroup]) -> Result<(), RpcError> {
        if node == self.me {
            self.accept_loss(groups);
            return Ok(());
        }
        self.send_and_wait(node, &PeerRequest::Salvage(groups.to_vec())).await.map(drop)
    }

    /// What time it is for the member at `address`.
    pub(super) async fn request_time(&self, address: SocketAddr) -> Result<TimeResponse, RpcError> {
        match self.call(address, &PeerRequest::Time).await? {
            PeerResponse::Time(response) => Ok(response),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// One push/pull of the membership protocol, with whoever is at `address`.
    pub(super) async fn push_pull(&self, address: SocketAddr, bytes: Bytes) -> Result<Bytes, RpcError> {
        match self.call(address, &PeerRequest::Membership(bytes)).await? {
            PeerResponse::Membership(bytes) => Ok(bytes),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Opens a stream of its own to another member, for an exchange that begins with `opening`.
    pub(crate) async fn open_exchange(
        &self,
        node: NodeId,
        opening: Bytes,
    ) -> Result<(FrameReader, FrameSender), RpcError> {
        Ok(self.connections.open_exchange(self.address(node)?, opening).await?)
    }

    /// Whether there is a connection to another member by `deadline`, or before a client would lose its patience.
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

    /// Asks a member for what takes room on its disk, and notes if it has none.
    async fn request_write(&self, node: NodeId, request: &PeerRequest) -> Result<PeerResponse, RpcError> {
        let response = self.send_and_wait(node, request).await?;
        if let PeerResponse::NoSpace(reason) = &response {
            self.record_full_peer(node, reason);
        }
        Ok(response)
    }

    /// Asks a member and waits as long as the connection lives; callers bound it. If the two go by different
    /// configurations, the one that is behind catches up, and it is asked once more.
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
