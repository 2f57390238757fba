//! The messages between the nodes of release 0.5. The frames of an anti-entropy exchange have not changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chinwag_consensus::{PaxosRequest, PaxosResponse, register};
use chinwag_membership::NodeId;
use chinwag_merkle::{Cutoff, EntryHash, RootHashes};
use chinwag_protocol::admin::LinkStatus;
use chinwag_protocol::erasure::{ErasureRequest, ErasureResponse};
use chinwag_protocol::hot_keys::HotKeyReport;
use chinwag_protocol::listing::KeySelector;
use chinwag_protocol::staleness::StaleReads;
use chinwag_protocol::wire::{ErrorResponse, PutResponse};
use chinwag_storage::{Actor, BucketId, DotSet, KeyState, RegisterKey, ReplicaClocks, StateDelta, StoreKey};
use chinwag_topology::format_1::{EncodedConfiguration, can_encode};
use chinwag_topology::{ConfigurationId, Epoch, EpochTag, NodeReport, ReplicaGroup, StorageId};
use serde::{Deserialize, Serialize};

use super::put::PutRequest;
use crate::cluster::wire::{
    self, AcknowledgementReport, BoundedRead, BoundedState, ChangedClocks, ClockReading, ClockRequest,
    FetchRegistersResponse, LinkCheck, MissedWrites, NodeSettings, NodeSizes, PolicyExchange, ReadOptions,
    ReclamationQuery, ReplicaClocksResponse, RespReport, ScanRequest, ScanResponse, StorageUsage,
    TimeResponse, VoteWatermark,
};

/// A request between nodes in the form of release 0.5.
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PreviousPeerRequest(PeerRequest);

/// A response between nodes in the form of release 0.5.
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PreviousPeerResponse(PeerResponse);

#[derive(Debug, Serialize, Deserialize)]
enum PeerRequest {
    Read {
        key: StoreKey,
        epoch_tag: EpochTag,
        options: ReadOptions,
        known_hash: Option<EntryHash>,
        trace: Option<u64>,
    },
    Write {
        key: StoreKey,
        epoch_tag: EpochTag,
        state: Arc<KeyState>,
        hint_for: Option<NodeId>,
        trace: Option<u64>,
    },
    Coordinate(PutRequest, EpochTag, NodeId),
    Membership(Bytes),
    CompareRoots {
        from: NodeId,
        epoch_tag: EpochTag,
        roots: RootHashes,
    },
    CheckWritable,
    Time,
    SyncConfiguration {
        version: ConfigurationId,
        configuration: Option<EncodedConfiguration>,
    },
    Vote {
        voter: NodeId,
        after: ConfigurationId,
        request: PaxosRequest<EncodedConfiguration>,
    },
    StorageUsage,
    ReplicaClocks {
        member: NodeId,
        epoch_tag: EpochTag,
        actors: Vec<(ReplicaGroup, Actor)>,
    },
    AbandonVersions {
        versions: ReplicaClocks,
        epoch: Epoch,
    },
    Register {
        key: RegisterKey,
        epoch_tag: EpochTag,
        request: register::AcceptorRequest,
    },
    FetchRegisters {
        member: NodeId,
        group: ReplicaGroup,
        epoch_tag: EpochTag,
        after: Option<Bytes>,
    },
    Salvage(Vec<ReplicaGroup>),
    VoteWatermark {
        member: NodeId,
        storage_id: StorageId,
        at_startup: VoteWatermark,
        watermark: VoteWatermark,
    },
    Staleness,
    Scan {
        member: NodeId,
        epoch_tag: EpochTag,
        bucket: String,
        scan: ScanRequest,
    },
    Reserved,
    WriteDelta {
        key: StoreKey,
        epoch_tag: EpochTag,
        delta: Box<StateDelta>,
        trace: Option<u64>,
    },
    Settings,
    RespReport,
    AccessPolicy {
        member: NodeId,
        message: Box<PolicyExchange>,
    },
    Reclamation {
        member: NodeId,
        group: ReplicaGroup,
        epoch_tag: EpochTag,
        query: ReclamationQuery,
    },
    Acknowledgements(Vec<MissedWrites>),
    DeliverHints {
        epoch_tag: EpochTag,
        hints: Vec<(StoreKey, Arc<KeyState>)>,
    },
    BoundedRead {
        epoch_tag: EpochTag,
        read: BoundedRead,
    },
    ChangedClocks(ClockRequest),
    Links,
    Origin {
        from: NodeId,
    },
    LastMeasuredLinks,
    WatchedKeysChanged(BucketId, Vec<KeySelector>),
    SessionRead {
        key: StoreKey,
        epoch_tag: EpochTag,
        options: ReadOptions,
        known_hash: Option<EntryHash>,
        trace: Option<u64>,
        dependencies: DotSet,
    },
    BoundedSessionRead {
        epoch_tag: EpochTag,
        read: BoundedRead,
        dependencies: DotSet,
    },
    HotKeys(Option<String>),
    Sizes,
    Erase {
        member: NodeId,
        request: Box<ErasureRequest>,
    },
}

#[derive(Debug, Serialize, Deserialize)]
enum PeerResponse {
    State(Arc<KeyState>),
    Same,
    Stored,
    Reserved,
    Membership(Bytes),
    RootsCompared {
        differing: Vec<ReplicaGroup>,
        unknown: Vec<ReplicaGroup>,
    },
    EarlierCutoff(Cutoff),
    Failed(String),
    NoSpace(ErrorResponse),
    Time(TimeResponse),
    EpochMismatch,
    Incomplete(Arc<KeyState>),
    ConfigurationSynced {
        member: NodeId,
        report: Box<NodeReport>,
        configuration: Option<EncodedConfiguration>,
    },
    Voted(PaxosResponse<EncodedConfiguration>),
    StorageUsage(StorageUsage),
    StateWithClock(Option<Arc<KeyState>>, DotSet),
    ReplicaClocks(ReplicaClocksResponse),
    Register {
        acceptor: u8,
        response: register::AcceptorResponse,
    },
    RegistersFetched(Box<FetchRegistersResponse>),
    RolledBack(bool),
    Staleness(Vec<StaleReads>),
    Scanned(Box<ScanResponse>, Vec<u16>),
    NeedFullState,
    Settings(NodeSettings),
    RespReport(RespReport),
    AccessPolicy(Box<PolicyExchange>),
    ExpiryConfirmed(Vec<bool>),
    GroupClock(DotSet),
    Acknowledgements(ClockReading, Vec<AcknowledgementReport>),
    HintsStored(Vec<bool>),
    BoundedState(Option<Box<BoundedState>>),
    ChangedClocks(ChangedClocks),
    Coordinated(Result<PutResponse, ErrorResponse>),
    Links(BTreeMap<NodeId, LinkStatus>),
    Origin(ClusterOrigin),
    ResponseDropped,
    HotKeys(HotKeyReport),
    Sizes(NodeSizes),
    Erased(Result<ErasureResponse, ErrorResponse>),
}

#[derive(Debug, Serialize, Deserialize)]
struct ClusterOrigin {
    established_ms: u64,
    has_namesake: bool,
}

/// Defines the conversions of the variants that `$message` has in both releases. Each returns any other variant as its error.
macro_rules! unchanged_variants {
    ($message:ident { $($variant:ident $(($($position:ident),*))? $({$($field:ident),*})?,)* }) => {
        #[expect(clippy::result_large_err, reason = "the caller converts the returned message at once")]
        impl $message {
            fn into_unchanged(self) -> Result<wire::$message, Self> {
                match self {
                    $(Self::$variant $(($($position),*))? $({$($field),*})? => {
                        Ok(wire::$message::$variant $(($($position),*))? $({$($field),*})?)
                    })*
                    changed => Err(changed),
                }
            }

            fn from_unchanged(message: wire::$message) -> Result<Self, wire::$message> {
                match message {
                    $(wire::$message::$variant $(($($position),*))? $({$($field),*})? => {
                        Ok(Self::$variant $(($($position),*))? $({$($field),*})?)
                    })*
                    changed => Err(changed),
                }
            }
        }
    };
}

unchanged_variants! {
    PeerRequest {
        Write { key, epoch_tag, state, hint_for, trace }, Membership(a),
        CompareRoots { from, epoch_tag, roots }, CheckWritable, Time,
        StorageUsage,
        ReplicaClocks { member, epoch_tag, actors }, AbandonVersions { versions, epoch },
        Register { key, epoch_tag, request }, FetchRegisters { member, group, epoch_tag, after }, Salvage(a),
        VoteWatermark { member, storage_id, at_startup, watermark }, Staleness,
        Scan { member, epoch_tag, bucket, scan }, WriteDelta { key, epoch_tag, delta, trace }, Settings,
        RespReport, AccessPolicy { member, message }, Reclamation { member, group, epoch_tag, query },
        Acknowledgements(a), DeliverHints { epoch_tag, hints }, ChangedClocks(a), WatchedKeysChanged(a, b),
        HotKeys(a), Sizes, Erase { member, request },
    }
}

unchanged_variants! {
    PeerResponse {
        State(a), Same, Stored, Membership(a), RootsCompared { differing, unknown }, EarlierCutoff(a),
        Failed(a), NoSpace(a), Time(a), EpochMismatch, Incomplete(a),
        StorageUsage(a),
        StateWithClock(a, b), ReplicaClocks(a), Register { acceptor, response }, RegistersFetched(a),
        RolledBack(a), Staleness(a), Scanned(a, b), NeedFullState, Settings(a), RespReport(a),
        AccessPolicy(a), ExpiryConfirmed(a), GroupClock(a), Acknowledgements(a, b), HintsStored(a),
        BoundedState(a), ChangedClocks(a), Coordinated(a), Links(a), ResponseDropped, HotKeys(a), Sizes(a),
        Erased(a),
    }
}

impl PreviousPeerRequest {
    /// Returns `None` if release 0.5 has no such request.
    pub(super) fn of(request: wire::PeerRequest) -> Option<Self> {
        use wire::PeerRequest as Current;
        Some(Self(match request {
            Current::SyncConfiguration { configuration: Some(configuration), .. }
            | Current::Vote { request: PaxosRequest::Accept(_, configuration), .. }
                if !can_encode(&configuration) =>
            {
                return None;
            }
            Current::SyncConfiguration { version, configuration } => {
                PeerRequest::SyncConfiguration { version, configuration: configuration.map(Into::into) }
            }
            Current::Vote { voter, after, request } => {
                PeerRequest::Vote { voter, after, request: request.map(Into::into) }
            }
            Current::Read { key, epoch_tag, options, known_hash, trace, dependencies } => {
                match dependencies {
                    Some(dependencies) => {
                        PeerRequest::SessionRead { key, epoch_tag, options, known_hash, trace, dependencies }
                    }
                    None => PeerRequest::Read { key, epoch_tag, options, known_hash, trace },
                }
            }
            Current::BoundedRead { epoch_tag, read, dependencies } => match dependencies {
                Some(dependencies) => PeerRequest::BoundedSessionRead { epoch_tag, read, dependencies },
                None => PeerRequest::BoundedRead { epoch_tag, read },
            },
            Current::Coordinate(write, epoch_tag, forwarder) => {
                PeerRequest::Coordinate(PutRequest::of(write)?, epoch_tag, forwarder)
            }
            Current::Links(LinkCheck::Probe) => PeerRequest::Links,
            Current::Links(LinkCheck::LastMeasured) => PeerRequest::LastMeasuredLinks,
            other => PeerRequest::from_unchanged(other).ok()?,
        }))
    }

    /// Returns `None` for a request that no node of release 0.5 sends.
    pub(super) fn into_current(self) -> Option<wire::PeerRequest> {
        use wire::PeerRequest as Current;
        Some(match self.0 {
            PeerRequest::SyncConfiguration { version, configuration } => {
                Current::SyncConfiguration { version, configuration: configuration.map(Into::into) }
            }
            PeerRequest::Vote { voter, after, request } => {
                Current::Vote { voter, after, request: request.map(Into::into) }
            }
            PeerRequest::Read { key, epoch_tag, options, known_hash, trace } => {
                Current::Read { key, epoch_tag, options, known_hash, trace, dependencies: None }
            }
            PeerRequest::SessionRead { key, epoch_tag, options, known_hash, trace, dependencies } => {
                Current::Read { key, epoch_tag, options, known_hash, trace, dependencies: Some(dependencies) }
            }
            PeerRequest::BoundedRead { epoch_tag, read } => {
                Current::BoundedRead { epoch_tag, read, dependencies: None }
            }
            PeerRequest::BoundedSessionRead { epoch_tag, read, dependencies } => {
                Current::BoundedRead { epoch_tag, read, dependencies: Some(dependencies) }
            }
            PeerRequest::Coordinate(put, epoch_tag, forwarder) => {
                Current::Coordinate(put.into(), epoch_tag, forwarder)
            }
            PeerRequest::Links => Current::Links(LinkCheck::Probe),
            PeerRequest::LastMeasuredLinks => Current::Links(LinkCheck::LastMeasured),
            // The sender counts any response of another type as a failure, which keeps its connection open.
            PeerRequest::Origin { .. } => Current::CheckWritable,
            other => other.into_unchanged().ok()?,
        })
    }
}

impl From<wire::PeerResponse> for PreviousPeerResponse {
    fn from(response: wire::PeerResponse) -> Self {
        use wire::PeerResponse as Current;
        Self(match response {
            Current::ConfigurationSynced { member, report, configuration } => {
                let configuration =
                    configuration.filter(|configuration| can_encode(configuration)).map(Into::into);
                PeerResponse::ConfigurationSynced { member, report, configuration }
            }
            Current::Voted(PaxosResponse::Promise(Some((_, accepted)))) if !can_encode(&accepted) => {
                PeerResponse::Failed("the voter has accepted a later cluster version".to_owned())
            }
            Current::Voted(response) => PeerResponse::Voted(response.map(Into::into)),
            Current::LostReplica(state) => PeerResponse::Incomplete(state),
            other => PeerResponse::from_unchanged(other).unwrap_or_else(|_newer| {
                PeerResponse::Failed("the response needs a later release".to_owned())
            }),
        })
    }
}

impl PreviousPeerResponse {
    /// Returns `None` for the response to a request that this release does not send.
    pub(super) fn into_current(self) -> Option<wire::PeerResponse> {
        use wire::PeerResponse as Current;
        Some(match self.0 {
            PeerResponse::ConfigurationSynced { member, report, configuration } => {
                Current::ConfigurationSynced { member, report, configuration: configuration.map(Into::into) }
            }
            PeerResponse::Voted(response) => Current::Voted(response.map(Into::into)),
            other => other.into_unchanged().ok()?,
        })
    }
}
