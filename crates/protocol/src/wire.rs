//! The client protocol: the [requests](Request) that a client sends to a coordinator, and the responses.
//! [`crate::codec`] encodes them.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
pub use chinwag_membership::{MemberState, N_MAX};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::admin::{BucketKind, BucketSettings, ClusterLinks, ClusterStatus, RebalancePlan};
use crate::auth::AccessResponse;
use crate::bulk::BulkResponse;
pub use crate::consistency::{Consistency, ConsistencyError};
use crate::erasure::{ErasureResponse, ErasureStart};
pub use crate::error::{ErrorCode, ErrorResponse};
use crate::hot_keys::HotKeyReport;
use crate::listing::{CompareResponse, ListResponse, PollResponse};
use crate::metrics::Metric;
pub use crate::read::{ReadRequest, ReadSelection};
use crate::register::{OperationId, RegisterResponse};
pub use crate::request::{
    BucketRequest, ClusterRequest, KeyRequest, KeysRequest, NodeRequest, Request, RequestHandlers,
    RequestLane, RoutingRequest,
};
use crate::sizes::ClusterSizes;
use crate::staleness::Staleness;
use crate::typed::{Ttl, TypedResult, TypedValue};
pub use crate::write::{PlainWrite, WriteBasis, WriteIdentity, WriteRequest};

/// The highest allowed value size limit, in bytes. It also limits the total size of a key's siblings at the
/// coordinator of a put. A key's state therefore fits into one message even if the maximum number of replicas
/// all coordinate puts.
pub const VALUE_BYTES_LIMIT: usize = 2 << 20;

/// The options of a read or a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestOptions {
    /// The number of replicas that must respond.
    pub consistency: Consistency,
    /// If true, only primaries count (strict quorum). Otherwise a fallback may replace an unreachable primary
    /// (sloppy quorum).
    pub strict: bool,
    /// How long the coordinator may take before it responds with [`ErrorCode::Unknown`], in milliseconds.
    pub timeout_ms: u32,
    /// A trace id. Nodes that have a request tracer report when this request's messages are sent and
    /// received. It has no other effect.
    pub trace: Option<u64>,
    /// For a get: delays the response, without changing it, until the remaining replicas have responded, and
    /// reports whether it is stale.
    pub staleness: bool,
}

/// A node that serves clients in the same process directly, without a connection.
pub trait RequestHandler: fmt::Debug + Send + Sync {
    /// Starts processing `request`. If the node stops first, the returned channel closes without a response.
    fn handle_request(self: Arc<Self>, request: Request) -> oneshot::Receiver<Response>;

    /// Returns a handler for the requests of one command, which an overloaded node admits or rejects together. The default is
    /// `None`, which means that each request is judged alone.
    fn new_group(self: Arc<Self>) -> Option<Arc<dyn RequestHandler>> {
        None
    }

    /// Returns the node's [ordering time](crate::deadline) in milliseconds. The default is `None`, which means that the time is unknown.
    fn ordering_time_ms(&self) -> Option<u64> {
        None
    }
}

/// A response as it travels to a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimedResponse {
    /// The response.
    pub response: Response,
    /// The node's [ordering time](crate::deadline) in milliseconds, if the node knows that time.
    pub ordering_time_ms: Option<u64>,
}

/// A coordinator's response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// The request failed, entirely or in part. Any request can get this response.
    Error(ErrorResponse),
    /// The request succeeded, and has no result.
    Done,

    /// The response to a `Read` of a key that is not a register.
    Get(GetResponse),
    /// The response to a `Write` of a key that is not a register.
    Put(PutResponse),
    /// The response to a `Read`, a `Write` or a `Resolve` of a register.
    Register(RegisterResponse),

    /// The response to `List` and `ListConflicts`.
    List(ListResponse),
    /// The response to `Poll`.
    Poll(PollResponse),
    /// The response to `Compare`.
    Compare(CompareResponse),
    /// The response to `Bulk`.
    Bulk(BulkResponse),
    /// The response to `BeginErasure`.
    ErasureBegun(ErasureStart),
    /// The response to `Erase`.
    Erased(ErasureResponse),

    /// The response to `Members`, sorted by name.
    Members(Vec<MemberInfo>),
    /// The response to `Ring`.
    Ring(RingInfo),
    /// The response to `Locate`.
    Locate(LocateResponse),
    /// The response to `Zones`.
    Zones(ZoneInfo),
    /// The response to `RespAddresses`, with each address in the form `HOST:PORT`.
    RespAddresses(Vec<String>),
    /// The response to `FirstId`.
    FirstId(OperationId),

    /// The response to `Buckets` and to a change of a bucket: the settings of every bucket, sorted by name.
    Buckets(Vec<BucketSettings>),
    /// The response to `Sizes`.
    Sizes(ClusterSizes),
    /// The response to `HotKeys`.
    HotKeys(HotKeyReport),

    /// The response to `Metrics`.
    Metrics(Vec<Metric>),
    /// The response to `WatchMembers`.
    WatchMembers(WatchResponse),
    /// The response to `Dump`.
    Dump(DumpPage),
    /// The response to `Repair`.
    Repair(RepairReport),
    /// The response to `AntiEntropy`. It has one entry for each replica group and each peer that also
    /// replicates the group, or was compared for it since this node started.
    AntiEntropy(Vec<AntiEntropyStatus>),

    /// The response to `Status`, `Recover` and `Upgrade`.
    Status(Box<ClusterStatus>),
    /// The response to `Links`.
    Links(ClusterLinks),
    /// The response to `Init`.
    Initialized {
        /// True if this request has created the cluster.
        created: bool,
    },
    /// The response to `ChangeRing` and `ChangeReplication`.
    Plan(RebalancePlan),
    /// The response to `Salvage` and `AcceptLostPartitions`: the affected partitions.
    Salvage(Vec<u16>),
    /// The response to `Access`.
    Access(AccessResponse),
}

/// A dot, which identifies a version: the actor id of the replica that coordinated the write, and that
/// actor's counter.
pub type WireDot = (u64, u64);

/// The response to a get.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetResponse {
    /// The concurrent values, in a stable order. It is empty if the key is missing, deleted or expired.
    pub siblings: Vec<WireSibling>,
    /// The deletes that are concurrent with the siblings, each with its write time in milliseconds since the Unix
    /// epoch. Only a key that has a value in a bucket with siblings has such deletes.
    pub conflicting_deletes: Vec<(WireDot, u64)>,
    /// The sealed causal context of the returned versions. It is empty in an LWW bucket.
    pub context: Bytes,
    /// The causal metadata, if the request asked for it.
    pub metadata: Option<CausalMetadata>,
    /// The sealed session state for the session's next request. It is empty outside a session.
    pub session: Bytes,
    /// How long the get waited for the session's dependencies after enough replicas had responded. `None` if
    /// it did not wait.
    pub waited: Option<Duration>,
    /// Whether the response is stale, if the request asked for that.
    pub staleness: Option<Staleness>,
    /// The staleness that the response is proven not to exceed, if the get had a maximum staleness.
    pub staleness_bound: Option<Duration>,
    /// The set or hash of a typed key. A string or a counter is returned as the only sibling instead.
    pub collection: Option<TypedValue>,
    /// The key's time to live. `None` if the key is missing or has a value that does not expire.
    pub ttl: Option<Ttl>,
    /// The reply to each operation of [`ReadSelection::Replies`]. The response then describes no versions, unless the request has
    /// asked for metadata.
    pub replies: Vec<TypedResult>,
}

/// One of a key's concurrent values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireSibling {
    /// The dot that identifies the version.
    pub dot: WireDot,
    /// The cluster time at which the version was written, in milliseconds since the Unix epoch.
    pub written_at_ms: u64,
    /// The value.
    pub value: Bytes,
}

/// The causal metadata of a get's response, in unsealed form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CausalMetadata {
    /// The version vector: for each actor, the counter up to which all of its dots are covered.
    pub vv: Vec<WireDot>,
    /// The individual dots that are covered beyond `vv`.
    pub dots: Vec<WireDot>,
    /// The dots of the tombstones and expired values among the versions that were read.
    pub tombstones: Vec<WireDot>,
    /// The names of the replicas whose responses were merged.
    pub replicas: Vec<String>,
}

/// The response to a put or delete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutResponse {
    /// The sealed causal context: the new version, and the versions that it replaced. It is empty in an
    /// LWW bucket.
    pub context: Bytes,
    /// The dot that identifies the new version.
    pub dot: WireDot,
    /// The names of the replicas, including fallbacks, that had stored the write when the response was sent.
    pub replicas: Vec<String>,
    /// The sealed session state for the session's next request. It is empty outside a session.
    pub session: Bytes,
    /// The reply to each operation, if the request [wants them](WriteRequest::wants_replies).
    pub replies: Vec<TypedResult>,
    /// The number of values and conflicting deletes that the coordinator's replica has after the write. `None` in a
    /// bucket without siblings.
    pub sibling_count: Option<usize>,
    /// The hybrid logical clock timestamp of the version in an LWW bucket. `None` in other buckets.
    pub timestamp: Option<u64>,
}

/// One entry of a node's member list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MemberInfo {
    /// The member's name.
    pub name: String,
    /// The address at which the member serves clients and peers.
    pub address: SocketAddr,
    /// The member's liveness, as seen by the responding node.
    pub state: MemberState,
    /// A counter that the member raises to refute a suspicion.
    pub incarnation: u64,
    /// A counter that increases with each start of the member.
    pub generation: u64,
    /// The reason why the member rejects writes, such as a full disk, if the responding node knows of one.
    /// The member still serves reads.
    pub rejects_writes: Option<String>,
}

/// A watcher's position in one node's sequence of membership changes. It is valid only for that node and
/// until it restarts; otherwise the watch starts over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchCursor {
    /// Identifies one run of one node.
    pub run: u64,
    /// The number of changes up to this position.
    pub seen: u64,
}

/// The response to a membership watch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchResponse {
    /// The cursor for the next request.
    pub cursor: WatchCursor,
    /// The membership information that is new to the watcher.
    pub update: WatchUpdate,
}

/// The membership information that is new to a watcher.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchUpdate {
    /// The full member list, sorted by name. It is sent to a new watcher, or to one that has missed changes
    /// that are no longer retained.
    Snapshot(Vec<MemberInfo>),
    /// The changes since the cursor, in order. It is empty if the wait timed out.
    Changes(Vec<MemberChange>),
}

/// A change in a member's state, as observed by one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberChange {
    /// The time of the change on the reporting node's wall clock, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The kind of change.
    pub kind: MemberChangeKind,
    /// The member's name.
    pub name: String,
    /// The address at which the member serves clients and peers.
    pub address: SocketAddr,
    /// The member's incarnation at that time.
    pub incarnation: u64,
    /// The member's generation at that time.
    pub generation: u64,
    /// The node that detected the change, if known. For a suspicion, this is the accuser. For a down member,
    /// it is the reporting node if its own suspicion timer expired.
    pub by: Option<String>,
}

/// The kind of a membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MemberChangeKind {
    /// The member became live: it joined, recovered or restarted.
    Up,
    /// A probe of the member failed.
    Suspect,
    /// The member refuted a suspicion.
    Refuted,
    /// The member did not refute a suspicion in time.
    Down,
    /// The member shut down gracefully.
    Left,
    /// The member's address, tokens or software version changed.
    MetaChanged,
    /// The reporting node was itself considered suspect or down, and has refuted that.
    Accused,
}

impl MemberChangeKind {
    /// All kinds, in declaration order.
    pub const ALL: [Self; 7] =
        [Self::Up, Self::Suspect, Self::Refuted, Self::Down, Self::Left, Self::MetaChanged, Self::Accused];
}

impl fmt::Display for MemberChangeKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Up => "up",
            Self::Suspect => "suspect",
            Self::Refuted => "refuted",
            Self::Down => "down",
            Self::Left => "left",
            Self::MetaChanged => "meta-changed",
            Self::Accused => "accused",
        })
    }
}

/// The placement of a bucket's partitions, as known to the responding node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingInfo {
    /// The partitioner: `md5` or `byte-ordered`.
    pub partitioner: String,
    /// The replication factor.
    pub n: u8,
    /// True if the keys are the integers 0 to 255, as in the preset `four-node`.
    pub integer_keys: bool,
    /// The bucket's kind. The operations on a register are fastest if all clients use the same replica as coordinator.
    pub kind: BucketKind,
    /// The member names to which the indices in the preference lists refer.
    pub members: Vec<String>,
    /// The preference list of each partition, in ring order. Each entry is an index into the list of member
    /// names.
    pub owners: Vec<Vec<u16>>,
}

/// The zones of a cluster, as known to the responding node. `None` stands for a node without a zone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneInfo {
    /// The zone of the responding node.
    pub own: Option<String>,
    /// The address and the zone of each member.
    pub members: Vec<(SocketAddr, Option<String>)>,
}

/// The location of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocateResponse {
    /// The key's position on the ring.
    pub position: u128,
    /// The key's partition.
    pub partition: u16,
    /// The names of the key's primaries, in preference order.
    pub owners: Vec<String>,
    /// The names of the key's fallbacks, in preference order.
    pub fallbacks: Vec<String>,
}

/// One page of the records that a node stores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DumpPage {
    /// The records in ring order, followed by the hints.
    pub entries: Vec<DumpEntry>,
    /// The `after` for the next page, or `None` on the last page.
    pub next: Option<Bytes>,
}

/// One key that a node stores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DumpEntry {
    /// The name of the key's bucket.
    pub bucket: String,
    /// The key, in the form that clients use.
    pub key: Bytes,
    /// The key's partition.
    pub partition: u16,
    /// The name of the node for which the record is stored, if it is a hint.
    pub hint_for: Option<String>,
    /// The key's versions. A value of `None` is a tombstone or an expired value. In a typed bucket, each
    /// value is the description of one element.
    pub versions: Vec<(WireDot, Option<Bytes>)>,
}

/// The peers and partitions that a repair covers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairScope {
    /// The name of the only peer to compare with. `None` means all peers.
    pub with: Option<String>,
    /// The first and the last partition to compare. `None` means all partitions.
    pub partitions: Option<(u16, u16)>,
}

/// A node's anti-entropy statistics for one replica group and one peer, since the node started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AntiEntropyStatus {
    /// The replica group's partition.
    pub partition: u16,
    /// The replica group's replication factor.
    pub n: u8,
    /// The peer's name.
    pub peer: String,
    /// The time since the two Merkle trees were last compared, in milliseconds, if they ever were.
    pub compared_ago_ms: Option<u64>,
    /// The time since the two Merkle trees were last found equal, in milliseconds, if they ever were.
    pub in_sync_ago_ms: Option<u64>,
    /// The number of exchanges that this node started for the replica group.
    pub exchanges: u64,
    /// The bytes that those exchanges transferred, in both directions.
    pub bytes: u64,
    /// The number of round trips of those exchanges.
    pub round_trips: u64,
    /// The number of key states sent in those exchanges.
    pub keys_sent: u64,
    /// The number of key states received in those exchanges that changed this node's data.
    pub keys_received: u64,
}

/// The result of a round of anti-entropy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairReport {
    /// The number of exchanges. Each covers all partitions shared with one peer.
    pub exchanges: u64,
    /// The number of partitions that differed.
    pub partitions_differed: u64,
    /// The number of key states sent to peers.
    pub keys_sent: u64,
    /// The number of key states received that changed this node's data.
    pub keys_received: u64,
    /// The peers with which the comparison failed or did not finish. Data that only they have is still
    /// missing on this node.
    pub failed: Vec<RepairFailure>,
}

/// A peer with which a repair did not finish.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairFailure {
    /// The peer's name.
    pub peer: String,
    /// The number of partitions that should have been compared.
    pub partitions: u64,
    /// A human-readable description of the failure.
    pub reason: String,
}
