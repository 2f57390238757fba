//! Owns what a member notes in its data directory besides its data, and its reading by others than the member. Refuses
//! to know where notes are kept.

use std::collections::BTreeMap;

use bytes::Bytes;
use chinwag_membership::topology::ClusterConfiguration;
use chinwag_membership::{ClusterParameters, KeySpace, PersistedMember};
use chinwag_storage::BucketId;

/// Where the founding facts and the known members are noted in the store.
pub(crate) const CLUSTER_PARAMETERS: &str = "founding";
pub(crate) const MEMBERS: &str = "members";
/// The newest configuration, followed by this member's vote on the next.
pub(crate) const VOTER_STATE: &str = "ledger";
/// Who gave that vote. A directory that was restored, or has lost writes, has none and draws another.
pub(crate) const STORAGE_ID: &str = "own/identity";
/// On which registers this directory may vote.
pub(crate) const ACCEPTOR_STATUSES: &str = "own/seats";
/// How far this directory has come in voting on registers, and how far the others had.
pub(crate) const VOTE_WATERMARKS: &str = "own/marks";
/// The nodes that hold data of an earlier cluster to which this node belonged.
pub(crate) const SURVIVORS: &str = "own/survivors";
/// What sessions depended on, was lost, and is waited for no more.
pub(crate) const ABANDONED_DEPENDENCIES: &str = "given-up";

/// The bytes of a note.
pub(crate) fn encode(record: &impl serde::Serialize) -> Vec<u8> {
    postcard::to_stdvec(record).expect("plain values always serialize")
}

/// What the notes of a stopped member say of its cluster. What is missing or damaged is left out.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeMetadata {
    /// The facts its cluster was founded with.
    pub parameters: Option<ClusterParameters>,
    /// The names of its buckets, by their ids.
    pub buckets: BTreeMap<BucketId, String>,
    /// The names of the other members it knew, by their ids, as hints name their targets.
    pub names: BTreeMap<u64, String>,
}

impl NodeMetadata {
    /// Reads notes as [`inspect`](chinwag_storage::inspect) finds them.
    pub fn read(records: &BTreeMap<String, Bytes>) -> Self {
        let parameters = records.get(CLUSTER_PARAMETERS).and_then(|bytes| postcard::from_bytes(bytes).ok());
        let configuration = records.get(VOTER_STATE).and_then(|bytes| postcard::from_bytes(bytes).ok());
        let buckets = configuration.iter().flat_map(ClusterConfiguration::buckets);
        let buckets = buckets.map(|bucket| (BucketId::of(&bucket.name), bucket.name.clone())).collect();
        let members: Vec<PersistedMember> =
            records.get(MEMBERS).and_then(|bytes| postcard::from_bytes(bytes).ok()).unwrap_or_default();
        let names = members
            .iter()
            .map(|member| (member.record.name.id().0, member.record.name.to_string()))
            .collect();
        Self { parameters, buckets, names }
    }

    /// A key as its clients write it.
    pub fn display(&self, key: &[u8]) -> Vec<u8> {
        match self.parameters.as_ref().map(|parameters| parameters.key_space) {
            Some(space @ KeySpace::Integers) => space.display(key).into_bytes(),
            Some(KeySpace::Bytes) | None => key.to_vec(),
        }
    }
}
