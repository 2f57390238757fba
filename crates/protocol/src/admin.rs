//! The message types for cluster administration: status, ring changes and bucket settings.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

pub use chinwag_topology::{BucketKind, ReadFanout, ReadRepair};
use serde::{Deserialize, Serialize};

use crate::staleness::StaleReads;

/// The status of a cluster, which one node collects from all its peers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClusterStatus {
    /// The name of the node that served the request.
    pub node: String,
    /// The cluster's id, in hexadecimal. Not set before the cluster's first configuration is decided.
    pub cluster: Option<String>,
    /// The epoch of the cluster's configuration, which increases by one with each reconfiguration.
    pub epoch: u64,
    /// All members, and all running nodes that are not members, sorted by name.
    pub members: Vec<MemberStatus>,
    /// The number of partitions that are getting a new replica, or will get one in a later move.
    pub moving: u64,
    /// The number of moving partitions that have been streamed to all their new replicas.
    pub moved: u64,
    /// The number of partitions for which fewer than N complete replicas respond.
    pub under_replicated: u64,
    /// Human-readable descriptions of the changes in progress. Empty when every member owns its share and
    /// stores no other partitions.
    pub in_progress: Vec<String>,
    /// Human-readable descriptions of problems that need an operator's attention. Some block ring changes.
    pub warnings: Vec<String>,
    /// The reasons why the node that served the request should not be stopped now. Empty only if a probed status has
    /// found the node safe to stop. These reasons do not affect the cluster's health.
    pub unsafe_to_stop: Vec<String>,
    /// The risks of stopping the node that served the request, against which waiting does not help: its zone has too
    /// few replicas, or some links lose packets. They do not make the node unsafe to stop.
    pub stop_warnings: Vec<String>,
    /// Statistics of stale reads, summed over all nodes that responded. Each node counts from its own start.
    pub staleness: Vec<StaleReads>,
    /// The cluster version, such as `0.5`: the oldest release that can run in the cluster. Not set before the
    /// cluster's first configuration is decided.
    pub version: Option<String>,
    /// The later version to which `chinwag cluster upgrade` would raise the cluster. Not set unless every member
    /// has responded and supports a later version.
    pub available_version: Option<String>,
    /// True if the only reason in `unsafe_to_stop` is that no probe of the links was requested.
    pub needs_probe: bool,
}

impl ClusterStatus {
    /// Returns the health of the whole cluster. A link that has not been probed is not a problem.
    pub fn health(&self) -> ClusterHealth {
        let is_member_missing = self.members.iter().any(|member| member.usage.is_none());
        if self.cluster.is_none() {
            ClusterHealth::Starting
        } else if is_member_missing || self.under_replicated > 0 || !self.warnings.is_empty() {
            ClusterHealth::Degraded
        } else if self.in_progress.is_empty() {
            ClusterHealth::Healthy
        } else {
            ClusterHealth::Rebalancing
        }
    }
}

/// The overall state of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum ClusterHealth {
    /// All nodes respond, all partitions are fully replicated, and there are no warnings.
    Healthy,
    /// A change is in progress, and there are no problems.
    Rebalancing,
    /// A node does not respond, a partition is under-replicated, or there is a warning.
    Degraded,
    /// The node that served the request has not joined a cluster yet.
    Starting,
}

impl fmt::Display for ClusterHealth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Healthy => "healthy",
            Self::Rebalancing => "rebalancing",
            Self::Degraded => "degraded",
            Self::Starting => "starting",
        })
    }
}

/// The state of the data connections between all members.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClusterLinks {
    /// For the name of each member, its link to each other member.
    pub links: BTreeMap<String, BTreeMap<String, LinkStatus>>,
}

/// One node's measurement of its data connection to a peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LinkStatus {
    /// Whether the peer acknowledges the node's packets.
    pub state: LinkState,
    /// QUIC's smoothed round-trip time in microseconds. Not set if the link is failing or unknown.
    pub round_trip_us: Option<u64>,
    /// The percentage of the node's recent packets that were lost. Not set if the link is failing or unknown.
    pub loss_percent: Option<u64>,
}

/// The condition of a link.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum LinkState {
    /// The node has not reported the link, or has not finished its measurement.
    #[default]
    Unknown,
    /// The peer acknowledges packets, and few are lost.
    Healthy,
    /// The peer acknowledges packets, but at least a tenth are lost.
    Lossy,
    /// The node cannot connect, loses at least half of its packets, or considers the peer down.
    Failing,
}

impl LinkState {
    /// Returns true if the link is known to carry requests.
    pub const fn works(self) -> bool {
        matches!(self, Self::Healthy | Self::Lossy)
    }
}

/// The status of one node of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MemberStatus {
    /// The node's name.
    pub name: String,
    /// The node's relation to the cluster.
    pub status: NodeStatus,
    /// Whether the node votes on configuration changes.
    pub is_voter: bool,
    /// The node's failure domain, if it has one.
    pub zone: Option<String>,
    /// The node's share of the partitions is proportional to this weight.
    pub weight: u16,
    /// The number of partitions that the node owns after all moves have finished, at the cluster's default
    /// replication factor.
    pub partitions: u64,
    /// The amount of data that the node stores. Not set if the node did not respond.
    pub usage: Option<NodeUsage>,
    /// The progress of the node's rebuild or rebalance. Not set unless the node is known to lack keys of the
    /// partitions that it is receiving, or is waiting for another node.
    pub transfer: Option<IncomingTransfer>,
}

/// The progress of a node that is receiving partitions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct IncomingTransfer {
    /// The number of keys that the node stores, including those that it had before the transfer.
    pub keys_stored: u64,
    /// The number of keys by which the node's partitions are smaller than their largest replicas that
    /// responded.
    pub keys_remaining: u64,
    /// The mean number of keys received per minute over the last ten seconds.
    pub keys_per_minute: u64,
    /// The remaining time at that rate, in seconds. Not set if the rate is 0 or `waiting_for` is not empty.
    pub seconds_remaining: Option<u64>,
    /// The names of the replicas that did not respond. The transfer cannot finish without them.
    pub waiting_for: Vec<String>,
}

/// The amount of data that a node stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeUsage {
    /// The number of keys with a stored record, including tombstones.
    pub keys: u64,
    /// The number of hints that the node stores for other nodes.
    pub hints: u64,
}

/// A node's relation to a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum NodeStatus {
    /// The node is running but has not joined the ring.
    Waiting,
    /// Partitions are being streamed to the node, and it does not serve reads yet.
    Joining,
    /// The node owns its share of the partitions.
    Member,
    /// The node is being decommissioned and is handing off its data.
    Leaving,
    /// The node has left or was removed, but is still running.
    Gone,
    /// The node has the cluster secret, but follows the configuration of another cluster.
    Foreign,
}

impl fmt::Display for NodeStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Waiting => "waiting",
            Self::Joining => "joining",
            Self::Member => "member",
            Self::Leaving => "leaving",
            Self::Gone => "gone",
            Self::Foreign => "foreign",
        })
    }
}

/// A request to add and remove nodes, by name, in a single reconfiguration. Parts that are already in effect
/// are skipped.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingChange {
    /// Running nodes that are waiting to join the ring.
    pub join: Vec<String>,
    /// Running members to decommission. They hand off their data and then stop.
    pub leave: Vec<String>,
    /// Dead members that will not come back.
    pub remove: Vec<String>,
    /// Removes the members in `remove` even if acknowledged writes may be lost with them.
    pub data_is_lost: bool,
    /// Returns the plan without changing the configuration.
    pub dry_run: bool,
}

/// A request to change the replication factor of a bucket, and of all buckets that share its replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationChange {
    /// The bucket's name.
    pub bucket: String,
    /// The new replication factor, 1 to 15.
    pub n: u8,
    /// Waiting nodes that join the ring in the same reconfiguration.
    pub join: Vec<String>,
    /// Allows the change even if other buckets share the replicas. By default, such a request fails.
    pub includes_others: bool,
    /// Returns the plan without changing the configuration.
    pub dry_run: bool,
}

/// The partition moves that a ring change causes, including those that were already in progress.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RebalancePlan {
    /// The epoch in which the change takes effect, or would in a dry run.
    pub epoch: u64,
    /// One entry for each member that gains or loses partitions, sorted by name.
    pub moves: Vec<MemberMove>,
    /// The partitions in which acknowledged writes may be lost.
    pub partitions_at_risk: Vec<u16>,
    /// The buckets whose replication factor changes, sorted by name.
    pub buckets: Vec<String>,
    /// The replicas per zone. Empty if the cluster has no zones.
    pub zones: Vec<ZoneReplicas>,
    /// Human-readable descriptions of the consequences for the consistency levels.
    pub warnings: Vec<String>,
}

/// The number of replicas that a partition has in one zone, for the buckets of one replication class.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ZoneReplicas {
    /// The zone's name. Not set for the nodes without a zone.
    pub zone: Option<String>,
    /// The replication factor of the buckets after the change.
    pub n: u8,
    /// The lowest and the highest number among the partitions, before the change.
    pub before: [usize; 2],
    /// The lowest and the highest number after the change.
    pub after: [usize; 2],
}

/// One member's part of a rebalance plan.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MemberMove {
    /// The member's name.
    pub member: String,
    /// The number of partitions that the member gains.
    pub partitions_in: u64,
    /// The number of partitions that the member loses.
    pub partitions_out: u64,
    /// The number of keys in the partitions that the member gains.
    pub keys: u64,
    /// The size of those keys and their values in bytes, estimated from the mean size of a key.
    pub bytes: u64,
}

/// A bucket's settings. In a request, `None` keeps the current setting, or selects the default for a new
/// bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketSettings {
    /// The bucket's name: 1 to 64 letters, digits, `.`, `_` or `-`.
    pub name: String,
    /// How concurrent writes are resolved. It cannot be changed later.
    pub kind: Option<BucketKind>,
    /// The replication factor, 1 to 15. Only a [`ReplicationChange`] changes it later.
    pub n: Option<u8>,
    /// The time to live of values that are written from now on. Zero means that they never expire.
    pub ttl: Option<Duration>,
    /// The maximum size of a value, in bytes.
    pub value_bytes_max: Option<usize>,
    /// The maximum number of siblings that a put may leave. In a typed bucket, the maximum number of members
    /// of a set or fields of a hash.
    pub siblings_max: Option<usize>,
    /// How long a bucket of kind `siblings` remembers a delete at least. Within that time, a late edit conflicts with
    /// the delete, and a late retry changes nothing. The default is 24 hours.
    pub delete_retention: Option<Duration>,
    /// The database number with which Redis clients select this bucket. No two buckets have the same number,
    /// and a bucket of kind `siblings` has none.
    pub db: Option<u32>,
    /// In a request, whether another bucket that has the number `db` loses that number. That bucket keeps its keys.
    /// By default, such a request fails.
    pub moves_db: bool,
    /// Whether a typed bucket accepts conditional writes, although several concurrent ones may succeed. The
    /// default is false.
    pub loose_conditions: Option<bool>,
    /// The replicas to which a get is sent. The default is all replicas. Registers do not have this setting, or
    /// the next three.
    pub read_fanout: Option<ReadFanout>,
    /// How long a get waits for a replica before it contacts another one, from 1 ms to 60 s. The default is
    /// 50 ms.
    pub speculative_retry: Option<Duration>,
    /// When a get updates stale replicas. By default, the setting of the coordinating node applies.
    pub read_repair: Option<ReadRepair>,
    /// The maximum staleness of the gets that are not strict and do not set their own. Zero means that they have
    /// none, which is the default. With a maximum staleness, the bucket's writes use strict quorums.
    pub max_staleness: Option<Duration>,
}
