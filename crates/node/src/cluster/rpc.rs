//! Typed RPCs to peers, with one method per request. The methods decode responses and classify errors;
//! callers choose the peer. Requests that carry an epoch tag are in `replica_rpc`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_protocol::codec;
use chinwag_protocol::erasure::{ErasureRequest, ErasureResponse};
use chinwag_protocol::frame::{FrameReader, FrameSender};
use chinwag_protocol::hot_keys::HotKeyReport;
use chinwag_protocol::listing::KeySelector;
use chinwag_protocol::staleness::StaleReads;
use chinwag_protocol::wire::ErrorResponse;
use chinwag_storage::{BucketId, ReplicaClocks};
use chinwag_topology::{Capability, Epoch, ReplicaGroup};
use tokio::time::{Instant, timeout_at};

use super::Peers;
use super::links::{LinkCheck, LinkReport};
use super::wire::{
    AcknowledgementReport, ClockReading, InitState, MissedWrites, NodeSettings, NodeSizes, PeerRequest,
    PeerResponse, RespReport, ScanRequest, StorageUsage,
};
use crate::cluster_time::TimeResponse;
use crate::transport::data::{CONNECT_TIMEOUT, CallKind, PeerConnectionError, RawResponseHandler};

/// The timeout of RPCs that have no client deadline.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before a request whose connection has failed is sent again.
pub(crate) const RESEND_PAUSE: Duration = Duration::from_millis(100);

/// A failed RPC to a peer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RpcError {
    /// The request was not sent, so it is safe to try another peer.
    #[error("{0}")]
    NotSent(String),
    /// The request was not sent, and a retry will not help, for example because the handshake was rejected.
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
    NoSpace(Box<ErrorResponse>),
    /// The peer uses a different configuration epoch. The request does not count towards any quorum.
    #[error("the peer has a different version of the ring")]
    EpochMismatch,
}

impl RpcError {
    pub(crate) fn is_not_sent(&self) -> bool {
        matches!(self, Self::NotSent(_) | Self::Rejected(_))
    }

    /// Returns true if the connection has failed, so that the request may succeed on a new connection.
    pub(crate) const fn is_connection_failure(&self) -> bool {
        matches!(self, Self::NotSent(_) | Self::NoResponse(_))
    }

    /// Converts a `response` that is not of the expected kind into an error.
    pub(crate) fn from_response(response: PeerResponse) -> Self {
        match response {
            PeerResponse::Failed(reason) => Self::Failed(reason),
            PeerResponse::NoSpace(reason) => Self::NoSpace(Box::new(reason)),
            PeerResponse::EpochMismatch => Self::EpochMismatch,
            PeerResponse::ResponseDropped => {
                Self::NoResponse("the peer has too many large responses to send".to_owned())
            }
            PeerResponse::State(_)
            | PeerResponse::Incomplete(_)
            | PeerResponse::ConfigurationSynced { .. }
            | PeerResponse::Voted(_)
            | PeerResponse::StorageUsage(_)
            | PeerResponse::NeedFullState
            | PeerResponse::Settings(_)
            | PeerResponse::RespReport(_)
            | PeerResponse::Same
            | PeerResponse::AccessPolicy(_)
            | PeerResponse::StateWithClock(..)
            | PeerResponse::ReplicaClocks(_)
            | PeerResponse::Register { .. }
            | PeerResponse::RegistersFetched(_)
            | PeerResponse::RolledBack(_)
            | PeerResponse::Staleness(_)
            | PeerResponse::Acknowledgements(..)
            | PeerResponse::Scanned(..)
            | PeerResponse::Stored
            | PeerResponse::HintsStored(_)
            | PeerResponse::Coordinated(_)
            | PeerResponse::Membership(_)
            | PeerResponse::RootsCompared { .. }
            | PeerResponse::EarlierCutoff(_)
            | PeerResponse::ExpiryConfirmed(_)
            | PeerResponse::GroupClock(_)
            | PeerResponse::BoundedState(_)
            | PeerResponse::ChangedClocks(_)
            | PeerResponse::Links(_)
            | PeerResponse::HotKeys(_)
            | PeerResponse::Sizes(_)
            | PeerResponse::Synced(_)
            | PeerResponse::Erased(_)
            | PeerResponse::InitState(_)
            | PeerResponse::LostReplicas(_)
            | PeerResponse::LostReplica(_)
            | PeerResponse::Time(_) => Self::NoResponse("unexpected response type from the peer".to_owned()),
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
    codec::decode(bytes)
        .map_err(|error| RpcError::NoResponse(format!("cannot decode the peer's response: {error}")))
}

impl Peers {
    /// Sets the handler for responses to [`Self::send_request`]. Must be called once, before the first such
    /// request.
    pub(crate) fn set_response_handler(&self, handler: Weak<dyn ResponseHandler>) {
        self.connections.set_handler(Arc::new(ResponseDecoder(handler)));
    }

    /// Sends an encoded [`PeerRequest`] to `address` without waiting. The response handler receives the
    /// result, unless it arrives after `deadline`.
    pub(crate) fn send_request(
        &self,
        address: SocketAddr,
        kind: CallKind,
        tag: u64,
        deadline: Instant,
        request: &Bytes,
    ) {
        self.rpcs_sent.increment();
        self.connections.send(address, kind, tag, deadline, request);
    }

    /// Drops the unsent bytes of the request to `node` that was [sent](Self::send_request) with `tag`.
    pub(crate) fn abandon_request(&self, node: NodeId, tag: u64) {
        if let Ok(address) = self.address(node) {
            self.connections.abandon(address, tag);
        }
    }

    /// Asks a peer whose disk was full whether it accepts writes again.
    pub(super) async fn check_writable(&self, node: NodeId) -> Result<(), RpcError> {
        match self.send_and_wait(node, &PeerRequest::CheckWritable).await? {
            PeerResponse::Stored => Ok(()),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Asks a peer when it acknowledged the writes that `reads` have missed. Returns one report for each
    /// read.
    pub(crate) async fn acknowledgements(
        &self,
        node: NodeId,
        reads: Vec<MissedWrites>,
    ) -> Result<(ClockReading, Vec<AcknowledgementReport>), RpcError> {
        match self.send_and_wait(node, &PeerRequest::Acknowledgements(reads)).await? {
            PeerResponse::Acknowledgements(clocks, reports) => Ok((clocks, reports)),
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

    /// Notifies `reader` that some of its watched keys in `bucket` have changed. If the notification is
    /// lost, the reader finds the new entries later.
    pub(crate) async fn notify_of_changes(&self, reader: NodeId, bucket: BucketId, keys: Vec<KeySelector>) {
        let request = PeerRequest::WatchedKeysChanged(bucket, keys);
        timeout_at(Instant::now() + PEER_TIMEOUT, self.send_and_wait(reader, &request)).await.ok();
    }

    /// Fetches the state of a peer's Redis front end.
    pub(crate) async fn resp_report(&self, node: NodeId) -> Result<RespReport, RpcError> {
        match self.send_and_wait(node, &PeerRequest::RespReport).await? {
            PeerResponse::RespReport(report) => Ok(report),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Fetches the most costly keys that a peer has coordinated.
    pub(crate) async fn hot_keys(
        &self,
        node: NodeId,
        bucket: Option<String>,
    ) -> Result<HotKeyReport, RpcError> {
        match self.send_and_wait(node, &PeerRequest::HotKeys(bucket)).await? {
            PeerResponse::HotKeys(report) => Ok(report),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Fetches the sizes of a peer's buckets.
    pub(crate) async fn sizes(&self, node: NodeId) -> Result<NodeSizes, RpcError> {
        match self.send_and_wait(node, &PeerRequest::Sizes).await? {
            PeerResponse::Sizes(sizes) => Ok(sizes),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Lets a peer sync its writes. Returns the peer's response, whatever it is.
    pub(crate) async fn sync(&self, node: NodeId) -> Result<PeerResponse, RpcError> {
        self.send_and_wait(node, &PeerRequest::Sync).await
    }

    /// Lets a peer take a part of a step of an erasure. The part may take any time.
    pub(crate) async fn erase(
        &self,
        member: NodeId,
        request: ErasureRequest,
    ) -> Result<Result<ErasureResponse, ErrorResponse>, RpcError> {
        match self.send_and_wait(member, &PeerRequest::Erase { member, request: request.into() }).await? {
            PeerResponse::Erased(result) => Ok(result),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Fetches the state of a peer's links.
    pub(crate) async fn links_of(&self, node: NodeId, check: LinkCheck) -> Result<LinkReport, RpcError> {
        match self.send_and_wait(node, &PeerRequest::Links(check)).await? {
            PeerResponse::Links(links) => Ok(links),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Fetches a peer's settings.
    pub(crate) async fn settings(&self, node: NodeId) -> Result<NodeSettings, RpcError> {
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

    /// Tells a peer that `versions` are lost, so that sessions stop waiting for them.
    pub(crate) async fn abandon_versions(&self, node: NodeId, versions: ReplicaClocks, epoch: Epoch) {
        if let Err(error) = self.send_and_wait(node, &PeerRequest::AbandonVersions { versions, epoch }).await
        {
            tracing::warn!(%error, "failed to notify a peer that an operator accepted the data loss; the peer will keep \
                reporting the loss");
        }
    }

    /// Tells a peer that an operator accepts the loss of register state in the replica groups `groups`.
    pub(crate) async fn salvage(&self, node: NodeId, groups: &[ReplicaGroup]) -> Result<(), RpcError> {
        self.send_and_wait(node, &PeerRequest::Salvage(groups.to_vec())).await.map(drop)
    }

    /// Tells a peer that an operator accepts the loss of the replica groups `groups`.
    pub(crate) async fn accept_lost_groups(
        &self,
        node: NodeId,
        groups: &BTreeSet<ReplicaGroup>,
    ) -> Result<(), RpcError> {
        match self.send_and_wait(node, &PeerRequest::AcceptLostGroups(groups.clone())).await? {
            PeerResponse::Stored => Ok(()),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Fetches the replica groups that a peer has lost with its data directory. A peer of an earlier release knows of none.
    pub(super) async fn lost_replicas(&self, node: NodeId) -> Result<BTreeSet<ReplicaGroup>, RpcError> {
        let supported = self.supported_version_at(self.address(node)?);
        if supported.is_some_and(|version| !version.supports(Capability::LostDirectories)) {
            return Ok(BTreeSet::new());
        }
        match self.send_and_wait(node, &PeerRequest::LostReplicas).await? {
            PeerResponse::LostReplicas(groups) => Ok(groups),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Asks the node at `address` whether it has a cluster or is about to create one.
    pub(super) async fn init_state(&self, address: SocketAddr) -> Result<InitState, RpcError> {
        match self.call_as(CallKind::Identification, address, &PeerRequest::InitState).await? {
            PeerResponse::InitState(state) => Ok(state),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Requests the time from the node at `address`.
    pub(super) async fn request_time(&self, address: SocketAddr) -> Result<TimeResponse, RpcError> {
        match self.call_as(CallKind::Introduction, address, &PeerRequest::Time).await? {
            PeerResponse::Time(response) => Ok(response),
            other => Err(RpcError::from_response(other)),
        }
    }

    /// Runs one membership push/pull with the node at `address`.
    pub(super) async fn push_pull(&self, address: SocketAddr, bytes: Bytes) -> Result<Bytes, RpcError> {
        match self.call_as(CallKind::Introduction, address, &PeerRequest::Membership(bytes)).await? {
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
                tracing::debug!(%error, "failed to connect to a peer");
                false
            }
            Err(_elapsed) => false,
        }
    }

    pub(super) fn address(&self, node: NodeId) -> Result<SocketAddr, RpcError> {
        let address = self.view().address(node);
        address.ok_or_else(|| RpcError::NotSent(format!("the address of node {node} is unknown")))
    }

    /// Sends a request to `node` and waits as long as the connection lives; callers add a timeout.
    async fn send_and_wait(&self, node: NodeId, request: &PeerRequest) -> Result<PeerResponse, RpcError> {
        self.call(self.address(node)?, request).await
    }

    /// Sends a request to the node at `address` and waits as long as the connection lives.
    pub(super) async fn call(
        &self,
        address: SocketAddr,
        request: &PeerRequest,
    ) -> Result<PeerResponse, RpcError> {
        let kind = match request {
            PeerRequest::DeliverHints { .. }
            | PeerRequest::FetchRegisters { .. }
            | PeerRequest::Scan { scan: ScanRequest::Partition { .. } | ScanRequest::Occupied, .. } => {
                CallKind::Transfer
            }
            _ => CallKind::Request,
        };
        self.call_as(kind, address, request).await
    }

    /// Like [`call`](Self::call), but the caller chooses the `kind`.
    pub(super) async fn call_as(
        &self,
        kind: CallKind,
        address: SocketAddr,
        request: &PeerRequest,
    ) -> Result<PeerResponse, RpcError> {
        self.rpcs_sent.increment();
        decode_response(&self.connections.call(address, kind, request).await?)
    }
}
