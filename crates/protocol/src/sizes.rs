//! The report of the sizes of the buckets, and of the free space of the members' disks.

use serde::{Deserialize, Serialize};

/// The sizes of a cluster's buckets and disks. The nodes keep counters, so a report reads no stored data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClusterSizes {
    /// The buckets, sorted by name.
    pub buckets: Vec<BucketSize>,
    /// The members that have responded, sorted by name.
    pub nodes: Vec<NodeDisk>,
    /// The names of the members that have not responded. The sizes of the buckets are then
    /// extrapolated from the other members.
    pub missing_nodes: Vec<String>,
}

/// The size of one copy of a bucket: the mean of its replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct BucketSize {
    /// The bucket's name.
    pub name: String,
    /// The number of keys that have a value. An expired value counts until a node removes it.
    pub keys: u64,
    /// The length of those keys and of their values, in bytes, without metadata or compression.
    pub bytes: u64,
}

/// The use of one member's disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeDisk {
    /// The member's name.
    pub name: String,
    /// The free space of the disk that holds the data directory, in bytes. Not set if the node stores its data in memory.
    pub free_bytes: Option<u64>,
    /// True if the member is recounting its keys after a crash, a disk fault or an upgrade. Its share of each bucket may be wrong
    /// until then.
    pub is_recounting: bool,
}
