//! The peer protocol: the messages that nodes exchange. They are encoded with `chinwag_protocol::codec`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_consensus::{PaxosRequest, PaxosResponse, register};
use chinwag_membership::NodeId;
use chinwag_merkle::{Cutoff, EntryHash, MerkleMessage, RootHashes};
use chinwag_protocol::admin::LinkStatus;
use chinwag_protocol::auth::{AccessPolicy, Fingerprint};
use chinwag_protocol::codec::{self, DecodeError};
use chinwag_protocol::erasure::{ErasureRequest, ErasureResponse};
use chinwag_protocol::frame::EnqueueError;
use chinwag_protocol::hot_keys::HotKeyReport;
use chinwag_protocol::listing::{ChangeLogSegment, KeySelector, WireChangeLogOffset};
use chinwag_protocol::staleness::StaleReads;
use chinwag_protocol::wire::{ErrorResponse, PutResponse, WriteRequest};
use chinwag_storage::{
    Actor, BucketId, Dependencies, Dot, DotSet, ExpiredVersions, HlcTimestamp, IndexPage, KeyState,
    PartitionPage, RegisterKey, RegisterPage, ReplicaClocks, StateDelta, StoreKey, StoredSizes,
};
use chinwag_topology::{
    AcceptorStatus, ClusterConfiguration, ConfigurationId, Epoch, EpochTag, NodeReport, QuorumRule,
    ReplicaGroup, StorageId,
};
use serde::{Deserialize, Serialize};

pub use super::links::LinkCheck;
pub use crate::cluster_time::TimeResponse;
use crate::reply::PeerReply;

/// A request from one node to another. A request with an epoch tag is served only if the receiver has the
/// same tag.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum PeerRequest {
    /// Reads a key's state, including any hints held for other nodes. `known_hash` is the entry hash of the
    /// coordinator's own record. `trace` is the trace id of the client request, if it is traced. In a session, the
    /// response has only a part of the replica clock: `dependencies`, and the dependencies of the key's siblings.
    Read {
        key: StoreKey,
        epoch_tag: EpochTag,
        options: ReadOptions,
        known_hash: Option<EntryHash>,
        trace: Option<u64>,
        dependencies: Option<DotSet>,
    },
    /// Merges `state` into the replica. With `hint_for`, the receiver stores it as a hint until that primary
    /// is back. `trace` is the trace id of the client request, if it is traced.
    Write {
        key: StoreKey,
        epoch_tag: EpochTag,
        state: Arc<KeyState>,
        hint_for: Option<NodeId>,
        trace: Option<u64>,
    },
    /// Asks a replica of the key to coordinate a put on behalf of the sender. The timeout is reduced to the
    /// remaining time. The id is the sender's.
    Coordinate(WriteRequest, EpochTag, NodeId),
    /// One push/pull of the membership protocol.
    Membership(Bytes),
    /// Compares Merkle roots. For the replica groups that are equal, each side also learns which dots the
    /// other has seen.
    CompareRoots { from: NodeId, epoch_tag: EpochTag, roots: RootHashes },
    /// Asks a node whose disk was full whether it accepts writes again.
    CheckWritable,
    /// Requests the node's wall clock time and cluster time.
    Time,
    /// Announces the sender's configuration id, with the full configuration if the receiver lacks it, and
    /// requests the receiver's report.
    SyncConfiguration { version: ConfigurationId, configuration: Option<Arc<ClusterConfiguration>> },
    /// A Paxos request for the configuration that follows `after`. The receiver checks that it is `voter`,
    /// because addresses can be reused.
    Vote { voter: NodeId, after: ConfigurationId, request: PaxosRequest<Arc<ClusterConfiguration>> },
    /// Requests the node's key counts and mean key size.
    StorageUsage,
    /// Requests the replica clock entries for `actors`. The receiver checks that it is `member`.
    ReplicaClocks { member: NodeId, epoch_tag: EpochTag, actors: Vec<(ReplicaGroup, Actor)> },
    /// Declares `versions` lost, along with any configuration up to `epoch` that the receiver lacks, so that
    /// sessions stop waiting for them.
    AbandonVersions { versions: ReplicaClocks, epoch: Epoch },
    /// A CASPaxos request to an acceptor of the register `key`.
    Register { key: RegisterKey, epoch_tag: EpochTag, request: register::AcceptorRequest },
    /// Requests the next page of acceptor state for the registers of `group`, starting after the key `after`.
    /// The receiver checks that it is `member`.
    FetchRegisters { member: NodeId, group: ReplicaGroup, epoch_tag: EpochTag, after: Option<Bytes> },
    /// Announces that an operator allows the registers of these replica groups to continue from whatever
    /// copies are left.
    Salvage(Vec<ReplicaGroup>),
    /// Reports the sender's vote watermark: `at_startup` at its start and `watermark` now. The receiver
    /// responds whether it has seen a higher one.
    VoteWatermark {
        member: NodeId,
        storage_id: StorageId,
        at_startup: VoteWatermark,
        watermark: VoteWatermark,
    },
    /// Requests the node's statistics on stale reads.
    Staleness,
    /// Runs `scan` on a bucket. The receiver checks that it is `member`.
    Scan { member: NodeId, epoch_tag: EpochTag, bucket: String, scan: ScanRequest },
    /// A write to a primary that omits the siblings which the primary should already have.
    WriteDelta { key: StoreKey, epoch_tag: EpochTag, delta: Box<StateDelta>, trace: Option<u64> },
    /// Requests the node's [settings](NodeSettings).
    Settings,
    /// Requests the state of the node's Redis front end.
    RespReport,
    /// Exchanges access policies. The receiver checks that it is `member`.
    AccessPolicy { member: NodeId, message: Box<PolicyExchange> },
    /// Asks a primary of `group` what the sender must know before it reclaims space. The receiver checks that it
    /// is `member`.
    Reclamation { member: NodeId, group: ReplicaGroup, epoch_tag: EpochTag, query: ReclamationQuery },
    /// Asks when the receiver acknowledged the writes that some reads have missed.
    Acknowledgements(Vec<MissedWrites>),
    /// Merges the states of keys of one replica group, which the sender has stored as hints, or is importing.
    DeliverHints { epoch_tag: EpochTag, hints: Vec<(StoreKey, Arc<KeyState>)> },
    /// Reads a key's state if the replica can prove a bound on its staleness. `dependencies` is as in `Read`.
    BoundedRead { epoch_tag: EpochTag, read: BoundedRead, dependencies: Option<DotSet> },
    /// Requests the replica clocks that have changed.
    ChangedClocks(ClockRequest),
    /// Requests the state of the peer's links.
    Links(LinkCheck),
    /// Announces that these watched keys have changed since the receiver read the sender's change log.
    WatchedKeysChanged(BucketId, Vec<KeySelector>),
    /// Requests the most costly keys that the peer has coordinated, in one bucket or in all.
    HotKeys(Option<String>),
    /// Requests the sizes of the peer's buckets, and its free disk space.
    Sizes,
    /// Takes a part of a step of an erasure. The receiver checks that it is `member`.
    Erase { member: NodeId, request: Box<ErasureRequest> },
    /// Asks whether the peer has a cluster or is about to create one, and which nodes it knows.
    InitState,
    /// Requests the replica groups that the peer has lost with its data directory.
    LostReplicas,
    /// Announces that an operator has accepted the loss of these replica groups.
    AcceptLostGroups(BTreeSet<ReplicaGroup>),
    /// Syncs all writes, whatever the durability.
    Sync,
}

impl PeerRequest {
    /// Decodes a request. Unlike [`codec::decode`], this function is not compiled again in each calling crate.
    ///
    /// # Errors
    /// Returns a [`DecodeError`] unless `bytes` are exactly one request of this protocol version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes)
    }

    /// Returns true for foreground requests on a key or register, and false for background and administrative
    /// requests.
    pub(crate) const fn is_foreground(&self) -> bool {
        matches!(
            self,
            Self::Read { .. }
                | Self::BoundedRead { .. }
                | Self::Write { .. }
                | Self::WriteDelta { .. }
                | Self::Coordinate(..)
                | Self::Register { .. }
        )
    }
}

/// The response to [`PeerRequest::Sizes`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeSizes {
    pub(crate) stored: StoredSizes,
    pub(crate) free_bytes: Option<u64>,
}

/// One node's message in an exchange of access policies.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PolicyExchange {
    /// The id of the sender's cluster.
    pub(crate) cluster: Option<u64>,
    /// The id of the sender's data directory, or `None` if the policy in that directory was unreadable.
    pub(crate) storage_id: Option<StorageId>,
    /// The fingerprint of the sender's policy.
    pub(crate) fingerprint: Fingerprint,
    /// The sender's policy, if the receiver is known to have a different one.
    pub(crate) policy: Option<Arc<AccessPolicy>>,
    /// Whether the sender has learned of the changes that were made before it started.
    pub(crate) has_caught_up: bool,
}

/// A query that every primary of a replica group must answer before one of them reclaims space.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum ReclamationQuery {
    /// Asks whether `versions` have expired by `horizon_ms`, in the receiver's current state and cluster time.
    /// Without versions, the query asks only whether that time has passed, and a majority suffices.
    ConfirmExpiry { horizon_ms: u64, versions: Vec<ExpiredVersions> },
    /// Requests the group's whole replica clock.
    GroupClock,
}

/// A query over many keys of one replica's store.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum ScanRequest {
    /// Lists the keys that have a value.
    Index { prefix: Bytes, after: Bytes, limit: usize },
    /// Lists the keys that have changed, and registers `reader` to be notified of further changes.
    ChangeLog { keys: KeySelector, after: Option<WireChangeLogOffset>, reader: NodeId },
    /// Reads a page of one partition for an export: the key states, or the keys of the registers. Unless
    /// `is_strict` is set, a replica counts even if it has not confirmed its configuration. `known_hash` is
    /// the hash of the coordinator's own page.
    Partition { partition: u16, after: Option<Bytes>, is_strict: bool, known_hash: Option<u128> },
    /// Reads the states of keys without their values.
    Versions(Vec<StoreKey>),
    /// Lists the partitions in which the bucket may have records.
    Occupied,
    /// Like `ChangeLog`, with [more information](LoggedChanges).
    Changes { scan: ChangeLogScan, epoch: u64 },
}

/// The fields of [`ScanRequest::ChangeLog`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ChangeLogScan {
    pub(crate) keys: KeySelector,
    pub(crate) after: Option<WireChangeLogOffset>,
    pub(crate) reader: NodeId,
}

impl From<ChangeLogScan> for ScanRequest {
    fn from(ChangeLogScan { keys, after, reader }: ChangeLogScan) -> Self {
        Self::ChangeLog { keys, after, reader }
    }
}

/// The response to [`ScanRequest::Changes`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LoggedChanges {
    pub(crate) excerpt: ChangeLogSegment,
    /// The replica's versions of the keys to read, by the form in which clients write those keys.
    pub(crate) versions: BTreeMap<Bytes, Dependencies>,
    /// The partitions, in order, that the replica has not stored ever since the request's epoch.
    pub(crate) acquired: Vec<u16>,
}

impl ScanRequest {
    /// Sets the hash of the coordinator's own page, if this is a request for a page of a partition.
    pub(crate) fn with_known_hash(mut self, hash: Option<u128>) -> Self {
        if let Self::Partition { known_hash, .. } = &mut self {
            *known_hash = hash;
        }
        self
    }
}

/// The response to a [`ScanRequest`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum ScanResponse {
    Index(IndexPage),
    ChangeLog(ChangeLogSegment),
    States(Box<PartitionPage>),
    /// The replica's page equals the coordinator's, except for [`PartitionPage::absent`].
    SameStates {
        absent: KeyState,
    },
    /// The states of the first requested keys, in order. If the keys are large or the node is slow, the list is
    /// shorter than the request.
    Versions(Vec<KeyState>),
    Occupied(Vec<u16>),
    Changes(LoggedChanges),
}

/// A measure of how far a data directory has progressed in voting. Peers use it to detect a rollback.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct VoteWatermark {
    /// The generation in which the watermark was set.
    pub(crate) generation: u64,
    /// A counter that increases soon after any vote.
    pub(crate) count: u64,
}

/// One page of a node's acceptor state for the registers of a replica group.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FetchRegistersResponse {
    pub(crate) status: AcceptorStatus,
    pub(crate) page: RegisterPage<register::RegisterRecord>,
    pub(crate) gc_watermark: register::GcWatermark,
}

/// The options of a read from one replica.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct ReadOptions {
    /// The read uses a strict quorum: only primaries count, and only if they have confirmed that their
    /// configuration is the newest.
    pub(crate) is_strict: bool,
    /// The read belongs to a session: a primary returns its own state together with the replica clock of the
    /// key's group.
    pub(crate) is_session_read: bool,
    /// An earlier attempt did not satisfy the session, so the primary should start an on-demand repair from
    /// the other replicas.
    pub(crate) requests_repair: bool,
}

/// A read that one replica answers alone, if it reflects every write that a strict read under `rule`, sent
/// `max_staleness` earlier, had to reflect.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BoundedRead {
    pub key: StoreKey,
    pub(crate) rule: QuorumRule,
    pub(crate) max_staleness: Duration,
    /// The read belongs to a session, which needs the replica clock of the key's group.
    pub(crate) is_session_read: bool,
}

/// The result of a [`BoundedRead`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BoundedState {
    pub state: Arc<KeyState>,
    /// The replica clock of the key's group. It is empty unless the read belongs to a session.
    pub(crate) clock: DotSet,
    /// The staleness that the replica has proven not to exceed.
    pub(crate) bound: Duration,
}

/// A request for the replica clocks of the groups that the nodes `from` and `to` share.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct ClockRequest {
    pub(crate) from: NodeId,
    /// The addressee. Another node may have taken over its address.
    pub(crate) to: NodeId,
    pub(crate) epoch_tag: EpochTag,
    /// The position up to which the sender knows the changes.
    pub(crate) since: Option<ClockCursor>,
}

/// A position in the sequence of changes to a node's replica clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockCursor {
    /// Identifies one start of the node. Each start has its own sequence.
    pub(crate) boot_id: u64,
    pub(crate) version: u64,
}

/// A node's replica clocks as of `cursor`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ChangedClocks {
    /// The clocks that have not changed after this version are omitted. If it is `None`, no clock is omitted.
    pub(crate) since: Option<u64>,
    pub(crate) cursor: ClockCursor,
    /// A group has no clock while its replica may not count towards a strict read.
    pub(crate) clocks: Vec<(ReplicaGroup, Option<DotSet>)>,
}

/// A node's replica clock entries for the requested actors.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReplicaClocksResponse {
    pub(crate) seen: ReplicaClocks,
    /// True if the node certainly holds no other versions by these actors, not even as hints.
    pub(crate) is_complete: bool,
}

/// The response to a [`PeerRequest`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum PeerResponse {
    /// The key's full state, in response to a read. If the replica has no record, the state has no siblings
    /// and its causal context covers all superseded versions.
    State(Arc<KeyState>),
    /// The replica's state equals the coordinator's, in response to a read.
    Same,
    /// The request succeeded. A write is now as durable as the node is configured to make it. This also
    /// confirms that the node accepts writes again, and acknowledges requests that return no data.
    Stored,
    /// The response to a membership push/pull.
    Membership(Bytes),
    /// The result of a root comparison. `unknown` lists the replica groups for which the node cannot compute
    /// a root as of the cutoff, or which it neither owns nor stores. Groups in neither list are equal.
    RootsCompared {
        differing: Vec<ReplicaGroup>,
        unknown: Vec<ReplicaGroup>,
    },
    /// Writes after this cutoff may still be in flight to the node. The sender should compare roots again
    /// with this cutoff.
    EarlierCutoff(Cutoff),
    /// The request failed, with a human-readable reason.
    Failed(String),
    /// The disk is full or stalled. Nothing was changed, and writes are rejected until the disk recovers.
    NoSpace(ErrorResponse),
    /// The response to a time request.
    Time(TimeResponse),
    /// The node uses a different configuration than the request's epoch tag or vote refers to. The request
    /// does not count; the sender should sync configurations and retry.
    EpochMismatch,
    /// The key's state at a primary whose replica is still incomplete, in response to a read.
    Incomplete(Arc<KeyState>),
    /// The response to a configuration sync. It includes the configuration if the sender may lack it.
    ConfigurationSynced {
        member: NodeId,
        report: Box<NodeReport>,
        configuration: Option<Arc<ClusterConfiguration>>,
    },
    /// A voter's Paxos response for the next configuration.
    Voted(PaxosResponse<Arc<ClusterConfiguration>>),
    /// The node's key counts and mean key size.
    StorageUsage(StorageUsage),
    /// A complete replica's response to a session read: the state, unless it equals the coordinator's, and
    /// the replica clock of the key's group.
    StateWithClock(Option<Arc<KeyState>>, DotSet),
    /// The requested replica clock entries.
    ReplicaClocks(ReplicaClocksResponse),
    /// A CASPaxos response from the acceptor with the index `acceptor`.
    Register {
        acceptor: u8,
        response: register::AcceptorResponse,
    },
    /// A page of acceptor state.
    RegistersFetched(Box<FetchRegistersResponse>),
    /// Whether the node has seen a higher vote watermark of the sender's data directory.
    RolledBack(bool),
    /// The node's statistics on stale reads.
    Staleness(Vec<StaleReads>),
    /// The result of a scan, and the partitions of which the node's replica is incomplete.
    Scanned(Box<ScanResponse>, Vec<u16>),
    /// The node lacks some of the siblings that a delta write omitted. Nothing was changed.
    NeedFullState,
    /// The node's settings.
    Settings(NodeSettings),
    /// The state of the node's Redis front end.
    RespReport(RespReport),
    /// The node's access policy, after it has merged the sender's.
    AccessPolicy(Box<PolicyExchange>),
    /// For each key of the request, whether the replica confirms the expiry.
    ExpiryConfirmed(Vec<bool>),
    /// The replica clock of the requested group.
    GroupClock(DotSet),
    /// The node's clocks, and one report for each read of the request.
    Acknowledgements(ClockReading, Vec<AcknowledgementReport>),
    /// For each delivered hint, whether it is now as durable as a write.
    HintsStored(Vec<bool>),
    /// The response to a bounded read, or `None` if the replica cannot prove the bound.
    BoundedState(Option<Box<BoundedState>>),
    /// The requested replica clocks.
    ChangedClocks(ChangedClocks),
    /// The result of a forwarded put.
    Coordinated(Result<PutResponse, ErrorResponse>),
    /// The state of the links to the other members.
    Links(BTreeMap<NodeId, LinkStatus>),
    /// The request was executed, but its response was dropped, because too many large responses are waiting to be sent.
    ResponseDropped,
    /// The response to `HotKeys`.
    HotKeys(HotKeyReport),
    Sizes(NodeSizes),
    Erased(Result<ErasureResponse, ErrorResponse>),
    InitState(InitState),
    LostReplicas(BTreeSet<ReplicaGroup>),
    /// Like `Incomplete`, from a primary that has lost its replica with its data directory.
    LostReplica(Arc<KeyState>),
    /// The response to `Sync`: the time since the node started, or `None` if the node syncs every write.
    Synced(Option<Duration>),
}

/// The response to [`PeerRequest::InitState`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct InitState {
    pub(crate) node: NodeId,
    pub(crate) has_cluster: bool,
    /// Whether the node is checking that it may create a cluster.
    pub(crate) is_initializing: bool,
    /// The nodes that gossip considers alive, with their addresses.
    pub(crate) known_nodes: BTreeMap<NodeId, SocketAddr>,
}

/// The writes that the result of one read lacked, according to the replicas that responded later.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MissedWrites {
    pub(crate) group: ReplicaGroup,
    /// A hash of the key and its bucket.
    pub(crate) key_hash: u64,
    /// The dots of all missed versions, including superseded ones. Like a causal context, the set may also
    /// contain dots of other keys.
    pub(crate) dots: DotSet,
    /// The missed versions that are not superseded, each with its write time in milliseconds of cluster time.
    pub(crate) siblings: Vec<(Dot, u64)>,
    /// The timestamp of the result in a last-writer-wins bucket. Earlier writes do not count as missed.
    pub(crate) returned_timestamp: Option<HlcTimestamp>,
    /// The primaries whose responses formed the result.
    pub(crate) read_from: Vec<NodeId>,
}

/// The times at which one node acknowledged [`MissedWrites`], in microseconds of its monotonic clock.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcknowledgementReport {
    /// The time by which the first acknowledgement had reached its client.
    pub(crate) delivered_us: Option<i64>,
    /// Like `delivered_us`, but only for writes whose quorum shared no replica with the read's.
    pub(crate) disjoint_delivered_us: Option<i64>,
    /// The time at which the node first acknowledged a write whose quorum shared no replica with the read's.
    pub(crate) disjoint_sent_us: Option<i64>,
    /// For each peer that forwarded such writes, the first of them. Only that peer knows whether and when the
    /// acknowledgement went on to the client, so the delivery times above exclude these writes.
    pub(crate) forwarded: BTreeMap<NodeId, Dot>,
    /// The write time of the oldest sibling whose exact time of acknowledgement the node has forgotten, in
    /// milliseconds of cluster time.
    pub(crate) evicted_written_ms: Option<u64>,
    /// The first dot of each run of [`MissedWrites::dots`] of which the report covers every acknowledgement.
    pub(crate) covered_runs: Vec<Dot>,
}

/// Simultaneous readings of a node's monotonic clock and wall clock, in microseconds.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct ClockReading {
    pub(crate) monotonic_us: i64,
    pub(crate) wall_us: i64,
}

/// The settings that should be equal on all nodes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeSettings {
    /// The name of each flag, and its value as text.
    pub(crate) flags: BTreeMap<String, String>,
    /// The fingerprints of the cluster secrets that the node accepts, starting with the one that it presents.
    /// Empty if the node presents a certificate from the operator's authority.
    pub(crate) secrets: Vec<u32>,
}

/// The state of a node's Redis front end, and of the standalone gateways that report to the node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RespReport {
    /// See [`Config::resp_address`](crate::Config::resp_address).
    pub(crate) address: Option<String>,
    /// The number of recent refusals of each Redis command.
    pub(crate) refusals: BTreeMap<String, u64>,
}

impl PeerReply for PeerResponse {
    fn unsent(error: EnqueueError) -> Self {
        match error {
            EnqueueError::Full => Self::ResponseDropped,
            EnqueueError::TooLong | EnqueueError::Closed => {
                Self::Failed(format!("cannot send the response: {error}"))
            }
        }
    }
}

impl PeerResponse {
    /// Decodes a response. Unlike [`codec::decode`], this function is not compiled again in each calling crate.
    ///
    /// # Errors
    /// Returns a [`DecodeError`] unless `bytes` are exactly one response of this protocol version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes)
    }

    pub(crate) fn failed(reason: &str) -> Self {
        Self::Failed(reason.to_owned())
    }
}

/// The amount of data that a node stores.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct StorageUsage {
    /// The number of keys in each non-empty replica group.
    pub(crate) keys: Vec<(ReplicaGroup, u64)>,
    /// The mean size of a key with its values, in bytes.
    pub(crate) bytes_per_key: u64,
    /// The rate at which keys have recently arrived in a rebuild or a rebalance.
    pub(crate) received_keys_per_minute: u64,
}

/// A frame on the dedicated stream of an anti-entropy exchange. The two sides take turns. The side that
/// opened the stream is the initiator.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum ExchangeFrame {
    /// The initiator's first frame.
    Open(ExchangeOpening),
    /// The responder's first frame: its current replica clock, the dots of that clock that are newer than
    /// the cutoff, and its number of keys at the cutoff.
    Accepted { clock: DotSet, recent_dots: DotSet, keys: u64 },
    /// The responder is in another exchange. The initiator should retry later.
    Busy,
    /// A message of the Merkle tree comparison, in either direction.
    Tree(MerkleMessage),
    /// A page of full key states for the other side to merge.
    States(Bytes),
    /// The beginning of a page that is too long for one frame. The next `States` frame has the end of the page.
    StatesPart(Bytes),
    /// Ends an offer of one or more pages. The other side responds with its own versions of the keys that
    /// differ: any number of `States` and `Purged` frames, then `EndOfResponse`.
    EndOfOffer,
    /// Offered keys of which the sender has no record left.
    Purged(Vec<StoreKey>),
    /// Ends the response to an offer.
    EndOfResponse,
    /// The sender has nothing more to offer, and it is the other side's turn. The initiator sets `everything`
    /// if it lacks most of the responder's keys; the responder then offers all its keys instead of only those
    /// at differing positions.
    EndOfTurn { everything: bool },
    /// All differences that were found have been exchanged. Both sides send this frame. If the exchange was
    /// complete, each side then merges the other's replica clock.
    Finished { is_complete: bool },
    /// Many keys share this ring position and some of them differ. The following `Tree` frames compare only
    /// these keys. The sender starts that comparison, and then offers the keys that differ.
    Collision(#[serde(with = "postcard::fixint::le")] u128),
    /// The sender needs more time for its next frame, because it has much to read or little background
    /// budget.
    Working,
    /// Announces large key states by their entry hashes.
    LargeStates(Vec<(StoreKey, u128)>),
    /// For each announced state, whether the receiver lacks it. A `States` frame with those states follows,
    /// without the `received_bytes` that an interrupted transfer has delivered. The sender ends the stream instead if
    /// its page does not begin with bytes that have the `received_hash`.
    Wanted { is_wanted: Vec<bool>, received_bytes: usize, received_hash: u128 },
    /// Opens a stream that delivers one large hint, in place of an exchange. The target responds with `Finished`,
    /// which says whether the hint is durable.
    Hint { from: NodeId, epoch_tag: EpochTag },
    /// Like `Open`, for an exchange that ends with `TooLarge` before its frames exceed 32 KiB.
    OpenSmall(ExchangeOpening),
    /// Ends a small exchange. The initiator repeats the exchange without the limit.
    TooLarge,
}

/// The contents of the initiator's first frame.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ExchangeOpening {
    pub(crate) from: NodeId,
    pub group: ReplicaGroup,
    pub(crate) epoch_tag: EpochTag,
    pub(crate) cutoff: Cutoff,
    /// The initiator's current replica clock.
    pub(crate) clock: DotSet,
    /// The dots of `clock` that are newer than the cutoff.
    pub(crate) recent_dots: DotSet,
}

#[cfg(test)]
mod tests {
    use chinwag_protocol::codec::{PROTOCOL_VERSION, decode};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let bytes = [&[PROTOCOL_VERSION], &bytes[..]].concat();
            decode::<PeerRequest>(&bytes).ok();
            decode::<PeerResponse>(&bytes).ok();
            decode::<ExchangeFrame>(&bytes).ok();
        }
    }
}
