//! The encoding of configurations, and the versions of a voter's stored state.
//!
//! A stored record begins with the marker of its format, as in Garage. A record without a marker has [format 1](crate::format_1), and
//! is converted when it is read.

use std::collections::BTreeMap;
use std::sync::Arc;

use chinwag_membership::{ClusterParameters, NodeId, ReplicationFactor};
use serde::{Deserialize, Serialize};

use crate::classes::Classes;
use crate::format_1::{self, EncodedConfiguration, EncodedVoterState};
use crate::placement::Placements;
use crate::{
    Bucket, ClusterConfiguration, ClusterVersion, ConfigurationId, ConfiguredMember, ReplicaGroup,
    ReplicationClass, StorageId, VoterState,
};

const FORMAT_2: &[u8] = b"voter state 2\n";

/// A configuration without the parts that follow from the others.
#[derive(Serialize, Deserialize)]
pub(crate) struct PackedConfiguration {
    id: ConfigurationId,
    version: ClusterVersion,
    parameters: ClusterParameters,
    members: BTreeMap<NodeId, ConfiguredMember>,
    voters: BTreeMap<NodeId, Option<StorageId>>,
    /// A bucket's own encoding lacks its class, which has no meaning in another cluster.
    buckets: Vec<(Bucket, Option<ReplicationClass>)>,
    factors: BTreeMap<ReplicationClass, ReplicationFactor>,
    placements: Placements,
    /// The targets that differ from the replicas. A replica is an index into the members.
    targets: Vec<(ReplicaGroup, Vec<usize>)>,
}

impl From<ClusterConfiguration> for PackedConfiguration {
    fn from(configuration: ClusterConfiguration) -> Self {
        let ClusterConfiguration { id, version, parameters, members, voters, buckets, classes, placements } =
            configuration;
        let with_class = |bucket: Bucket| {
            let class = bucket.lifecycle.class;
            (bucket, class)
        };
        let buckets = buckets.into_iter().map(with_class).collect();
        let targets = placements.pack_targets(&Vec::from_iter(members.keys().copied()));
        Self {
            id,
            version,
            parameters,
            members,
            voters,
            buckets,
            factors: classes.factors,
            placements,
            targets,
        }
    }
}

impl From<PackedConfiguration> for ClusterConfiguration {
    fn from(packed: PackedConfiguration) -> Self {
        let PackedConfiguration {
            id,
            version,
            parameters,
            members,
            voters,
            buckets,
            factors,
            mut placements,
            targets,
        } = packed;
        placements.unpack_targets(targets, &Vec::from_iter(members.keys().copied()));
        let with_class = |(mut bucket, class): (Bucket, _)| {
            bucket.lifecycle.class = class;
            bucket
        };
        let buckets = buckets.into_iter().map(with_class).collect();
        let mut classes = Classes::default();
        classes.factors = factors;
        let mut configuration =
            Self { id, version, parameters, members, voters, buckets, classes, placements };
        configuration.index_classes();
        configuration
    }
}

impl ClusterConfiguration {
    /// Returns bytes that all releases which support this configuration's version compute alike.
    pub(crate) fn canonical_bytes(&self) -> Vec<u8> {
        if format_1::can_encode(self) {
            return encode(&EncodedConfiguration::from(Arc::new(self.clone())));
        }
        encode(self)
    }
}

impl VoterState {
    /// Returns the record to store. It has the oldest format that can hold the state, so that a node can go back to the previous
    /// release until it has voted for a later cluster version.
    pub fn to_record(&self) -> Vec<u8> {
        match EncodedVoterState::of(self) {
            Some(format_1) => encode(&format_1),
            None => [FORMAT_2, &encode(self)].concat(),
        }
    }

    /// Decodes a stored record of any format. Returns `None` if the record is corrupt, or comes from a later release.
    pub fn from_record(record: &[u8]) -> Option<Self> {
        match record.strip_prefix(FORMAT_2) {
            Some(state) => postcard::from_bytes(state).ok(),
            None => postcard::from_bytes::<EncodedVoterState>(record).ok().map(Into::into),
        }
    }
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("a configuration always encodes")
}
