//! The metadata records that a node keeps in its data directory, and a reader for offline tools.

use std::collections::BTreeMap;

use bytes::Bytes;
use chinwag_membership::{ClusterParameters, KeySpace, PersistedMember};
use chinwag_storage::BucketId;
use chinwag_topology::VoterState;

use crate::buckets::bucket_id;

/// The cluster parameters.
pub(crate) const CLUSTER_PARAMETERS: &str = "founding";
/// The known members.
pub(crate) const MEMBERS: &str = "members";
/// The address of the process that holds this node's name: this node, or the original of which it is a refused copy.
pub(crate) const HOLDER_ADDRESS: &str = "holder-address";
/// The newest configuration, followed by this node's vote on the next one.
pub(crate) const VOTER_STATE: &str = "ledger";
/// The storage id under which the node votes. A directory that was restored or has lost writes has none, and
/// generates a new one.
pub(crate) const STORAGE_ID: &str = "own/identity";
/// The node's acceptor status for the registers of each replica group.
pub(crate) const ACCEPTOR_STATUSES: &str = "own/seats";
/// The vote watermarks of this data directory and of the peers' directories.
pub(crate) const VOTE_WATERMARKS: &str = "own/marks";
/// The replica groups that this member has lost with an earlier data directory, and has not copied since.
pub(crate) const LOST_REPLICAS: &str = "lost-replicas";
/// The lost session dependencies that sessions no longer wait for.
pub(crate) const ABANDONED_DEPENDENCIES: &str = "given-up";
/// The highest time that cluster time is known to have reached, and how far it has been set back since.
pub(crate) const HIGH_WATER_TIME: &str = "high-water-time";
/// The roles and credentials.
pub(crate) const ACCESS_POLICY: &str = "access-policy";

/// Encodes a metadata record.
pub(crate) fn encode(record: &impl serde::Serialize) -> Vec<u8> {
    postcard::to_vec(record).expect("plain values always serialize")
}

/// The cluster information in the metadata of a stopped node. Missing or corrupt records are skipped.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeMetadata {
    /// The parameters with which the cluster was bootstrapped.
    pub parameters: Option<ClusterParameters>,
    /// The bucket names, by bucket id.
    pub buckets: BTreeMap<BucketId, String>,
    /// The names of the known peers, by node id. Hints identify their targets by this id.
    pub names: BTreeMap<u64, String>,
}

impl NodeMetadata {
    /// Decodes the metadata records that [`inspect`](chinwag_storage::inspect) returns.
    pub fn read(records: &BTreeMap<String, Bytes>) -> Self {
        let parameters = records.get(CLUSTER_PARAMETERS).and_then(|bytes| postcard::from_bytes(bytes).ok());
        let voter_state = records.get(VOTER_STATE).and_then(|record| VoterState::from_record(record));
        let buckets = voter_state.iter().flat_map(|state| state.configuration.buckets());
        let buckets = buckets.map(|bucket| (bucket_id(bucket), bucket.name.clone())).collect();
        let members: Vec<PersistedMember> =
            records.get(MEMBERS).and_then(|bytes| postcard::from_bytes(bytes).ok()).unwrap_or_default();
        let names = members
            .iter()
            .map(|member| (member.record.name.id().0, member.record.name.to_string()))
            .collect();
        Self { parameters, buckets, names }
    }

    /// Converts a stored key to the form in which clients write it.
    pub fn display(&self, key: &[u8]) -> Vec<u8> {
        match self.parameters.as_ref().map(|parameters| parameters.key_space) {
            Some(space @ KeySpace::Integers) => space.display(key).into_bytes(),
            Some(KeySpace::Bytes) | None => key.to_vec(),
        }
    }
}
