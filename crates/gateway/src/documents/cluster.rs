//! The documents for the status, the membership list and the ring.

use chinwag_client::admin::{ClusterHealth, ClusterStatus};
use chinwag_client::wire::{MemberInfo, RingInfo};
use schemars::JsonSchema;
use serde::Serialize;

/// The status of a cluster, with the health that follows from it.
#[derive(Debug, Serialize, JsonSchema)]
pub struct StatusDocument {
    /// The overall state of the cluster.
    pub health: ClusterHealth,
    /// The details.
    #[serde(flatten)]
    pub status: ClusterStatus,
}

impl From<ClusterStatus> for StatusDocument {
    fn from(status: ClusterStatus) -> Self {
        Self { health: status.health(), status }
    }
}

/// The membership list of the node that served the request.
#[derive(Debug, Serialize, JsonSchema)]
pub struct MemberList {
    /// The members, sorted by name.
    pub members: Vec<MemberInfo>,
}

/// The placement of a bucket's partitions, as known to the node that served the request.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RingDocument {
    /// The partitioner: `md5` or `byte-ordered`.
    pub partitioner: String,
    /// The replication factor.
    pub n: u8,
    /// True if the keys are the integers 0 to 255, as in the preset `four-node`.
    pub integer_keys: bool,
    /// The names of the ring's members.
    pub members: Vec<String>,
    /// The owners of all partitions, in ring order.
    pub partitions: Vec<OwnerRange>,
}

impl From<&RingInfo> for RingDocument {
    fn from(ring: &RingInfo) -> Self {
        Self {
            partitioner: ring.partitioner.clone(),
            n: ring.n,
            integer_keys: ring.integer_keys,
            members: ring.members.clone(),
            partitions: OwnerRange::group(ring, 0..ring.owners.len()),
        }
    }
}

/// A range of adjacent partitions or integer keys that have the same owners.
#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct OwnerRange {
    /// The start of the range.
    pub first: usize,
    /// The end of the range, inclusive.
    pub last: usize,
    /// The names of the owners, in preference order.
    pub owners: Vec<String>,
}

impl OwnerRange {
    /// Groups the items of `partitions` by their owners in `ring`. `first` and `last` are positions in
    /// `partitions`, counted from 0.
    pub fn group(ring: &RingInfo, partitions: impl Iterator<Item = usize>) -> Vec<Self> {
        let mut ranges: Vec<Self> = Vec::new();
        for (index, owners) in partitions.map(|partition| owners_of(ring, partition)).enumerate() {
            match ranges.last_mut() {
                Some(range) if range.owners == owners => range.last = index,
                _ => ranges.push(Self { first: index, last: index, owners }),
            }
        }
        ranges
    }
}

/// Returns the names of a partition's owners. The response is untrusted input, so an index that is out of
/// range is shown as `?`.
fn owners_of(ring: &RingInfo, partition: usize) -> Vec<String> {
    let name = |&index: &u16| ring.members.get(usize::from(index)).map_or("?", String::as_str).to_owned();
    ring.owners.get(partition).map(|owners| owners.iter().map(name).collect()).unwrap_or_default()
}
