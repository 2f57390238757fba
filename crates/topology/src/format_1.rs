//! The first format of configurations and buckets, which releases 0.2 to 0.5 store and send. The types here are frozen.
//!
//! Those releases could not add a field, so some fields are part of another field's enum. Old data directories and all backups have this
//! format. Until a cluster's version is raised beyond 0.5, its nodes also keep storing it, so that they can go back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chinwag_consensus::AcceptorState;
use chinwag_membership::{ClusterParameters, KeySpace, NodeId, Partitioner, Partitions, ReplicationFactor};
use serde::{Deserialize, Serialize};

use crate::classes::Classes;
use crate::placement::Placements;
use crate::{
    Bucket, BucketKind, BucketLifecycle, ClusterConfiguration, ClusterVersion, ConfigurationId,
    ConfiguredMember, ReadPolicy, ReplicaGroup, ReplicationClass, StorageId, VoterState,
};

/// The version of a configuration before the first decision. The id of a cluster that is bootstrapped from a member list
/// is a digest of that configuration, so all releases must encode it alike.
pub(crate) const UNDECIDED_VERSION: ClusterVersion = ClusterVersion::V0_3;

/// Returns true if this format can hold `configuration`.
pub fn can_encode(configuration: &ClusterConfiguration) -> bool {
    configuration.version <= ClusterVersion::V0_5
}

#[derive(Serialize, Deserialize)]
pub(crate) struct EncodedVoterState {
    configuration: EncodedConfiguration,
    acceptor: AcceptorState<EncodedConfiguration>,
}

impl EncodedVoterState {
    /// Returns `None` unless this format can hold `state`.
    pub(crate) fn of(state: &VoterState) -> Option<Self> {
        let can_hold = [&state.configuration].into_iter().chain(state.accepted()).all(|it| can_encode(it));
        can_hold.then(|| Self {
            configuration: state.configuration.clone().into(),
            acceptor: state.acceptor.clone().map(Into::into),
        })
    }
}

impl From<EncodedVoterState> for VoterState {
    fn from(EncodedVoterState { configuration, acceptor }: EncodedVoterState) -> Self {
        Self { acceptor: acceptor.map(Into::into), ..Self::new(configuration) }
    }
}

/// A configuration that this format [can hold](can_encode).
#[derive(Debug, Serialize, Deserialize)]
pub struct EncodedConfiguration {
    id: ConfigurationId,
    parameters: EncodedParameters,
    members: BTreeMap<NodeId, ConfiguredMember>,
    voters: BTreeMap<NodeId, Option<StorageId>>,
    /// The field `n` of a bucket holds its class.
    buckets: Vec<EncodedBucket>,
    placements: Placements,
}

#[derive(Debug, Serialize, Deserialize)]
struct EncodedParameters {
    partitions: Partitions,
    partitioner: Partitioner,
    key_space: EncodedKeySpace,
    n: ReplicationFactor,
}

/// The encoding of the key space, together with the cluster version. Every configuration contains this enum, so a
/// release fails to decode the configurations of later versions.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum EncodedKeySpace {
    /// [`KeySpace::Bytes`] at version 0.3.
    Bytes,
    /// [`KeySpace::Integers`] at version 0.3.
    Integers,
    /// Version 0.4.
    V0_4 {
        key_space: KeySpace,
        factors: BTreeMap<ReplicationClass, ReplicationFactor>,
        /// The targets that differ from the replicas. A replica is an index into the members.
        targets: Vec<(ReplicaGroup, Vec<usize>)>,
    },
    /// Version 0.5.
    V0_5 {
        key_space: KeySpace,
        factors: BTreeMap<ReplicationClass, ReplicationFactor>,
        targets: Vec<(ReplicaGroup, Vec<usize>)>,
    },
}

impl From<Arc<ClusterConfiguration>> for EncodedConfiguration {
    fn from(configuration: Arc<ClusterConfiguration>) -> Self {
        let ClusterConfiguration {
            id,
            version,
            parameters,
            members,
            voters,
            mut buckets,
            classes,
            placements,
        } = Arc::unwrap_or_clone(configuration);
        for bucket in &mut buckets {
            bucket.n =
                bucket.lifecycle.class.and_then(|class| ReplicationFactor::new(class).ok()).or(bucket.n);
        }
        let ClusterParameters { partitions, partitioner, key_space, initial_n: n } = parameters;
        let factors = classes.factors;
        let targets = placements.pack_targets(&Vec::from_iter(members.keys().copied()));
        let key_space = match (version, key_space) {
            (ClusterVersion::V0_3, KeySpace::Bytes) => EncodedKeySpace::Bytes,
            (ClusterVersion::V0_3, KeySpace::Integers) => EncodedKeySpace::Integers,
            (ClusterVersion::V0_4, key_space) => EncodedKeySpace::V0_4 { key_space, factors, targets },
            (_, key_space) => EncodedKeySpace::V0_5 { key_space, factors, targets },
        };
        let parameters = EncodedParameters { partitions, partitioner, key_space, n };
        Self {
            id,
            parameters,
            members,
            voters,
            buckets: buckets.into_iter().map(Into::into).collect(),
            placements,
        }
    }
}

impl From<EncodedConfiguration> for Arc<ClusterConfiguration> {
    fn from(encoded: EncodedConfiguration) -> Self {
        let EncodedConfiguration { id, parameters, members, voters, buckets, mut placements } = encoded;
        let mut classes = Classes::default();
        let EncodedParameters { partitions, partitioner, key_space, n } = parameters;
        let version = match key_space {
            EncodedKeySpace::Bytes | EncodedKeySpace::Integers => ClusterVersion::V0_3,
            EncodedKeySpace::V0_4 { .. } => ClusterVersion::V0_4,
            EncodedKeySpace::V0_5 { .. } => ClusterVersion::V0_5,
        };
        let key_space = match key_space {
            EncodedKeySpace::Bytes => KeySpace::Bytes,
            EncodedKeySpace::Integers => KeySpace::Integers,
            EncodedKeySpace::V0_4 { key_space, factors, targets }
            | EncodedKeySpace::V0_5 { key_space, factors, targets } => {
                classes.factors = factors;
                placements.unpack_targets(targets, &Vec::from_iter(members.keys().copied()));
                key_space
            }
        };
        let parameters = ClusterParameters { partitions, partitioner, key_space, initial_n: n };
        let buckets = buckets.into_iter().map(Into::into).collect();
        let mut configuration =
            ClusterConfiguration { id, version, parameters, members, voters, buckets, classes, placements };
        configuration.index_classes();
        Self::new(configuration)
    }
}

/// The encoding of a bucket's kind, together with the settings that version 0.2.0 lacks.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EncodedKind {
    /// [`BucketKind::Siblings`] without newer settings.
    Siblings,
    /// [`BucketKind::Lww`] without newer settings.
    Lww,
    /// [`BucketKind::Register`] without newer settings.
    Register,
    /// [`BucketKind::Typed`] without newer settings.
    Typed,
    /// A kind, which a request may omit, and a delete retention.
    WithDeleteRetention(Option<BucketKind>, Duration),
}

impl From<BucketKind> for EncodedKind {
    fn from(kind: BucketKind) -> Self {
        match kind {
            BucketKind::Siblings => Self::Siblings,
            BucketKind::Lww => Self::Lww,
            BucketKind::Register => Self::Register,
            BucketKind::Typed => Self::Typed,
        }
    }
}

impl EncodedKind {
    /// Returns the kind and the delete retention.
    pub const fn into_parts(self) -> (Option<BucketKind>, Option<Duration>) {
        match self {
            Self::Siblings => (Some(BucketKind::Siblings), None),
            Self::Lww => (Some(BucketKind::Lww), None),
            Self::Register => (Some(BucketKind::Register), None),
            Self::Typed => (Some(BucketKind::Typed), None),
            Self::WithDeleteRetention(kind, retention) => (kind, Some(retention)),
        }
    }
}

/// A bucket, without its class.
#[derive(Debug, Serialize, Deserialize)]
pub struct EncodedBucket {
    name: String,
    kind: EncodedKind,
    n: Option<ReplicationFactor>,
    ttl: Option<Duration>,
    value_bytes_max: Option<usize>,
    siblings_max: Option<usize>,
    db: Option<u32>,
    loose_conditions: bool,
    read_policy: ReadPolicy,
    lifecycle: BucketLifecycle,
}

impl From<Bucket> for EncodedBucket {
    fn from(bucket: Bucket) -> Self {
        let kind = match bucket.delete_retention {
            Duration::ZERO => bucket.kind.into(),
            retention => EncodedKind::WithDeleteRetention(Some(bucket.kind), retention),
        };
        Self {
            kind,
            name: bucket.name,
            n: bucket.n,
            ttl: bucket.ttl,
            value_bytes_max: bucket.value_bytes_max,
            siblings_max: bucket.siblings_max,
            db: bucket.db,
            loose_conditions: bucket.loose_conditions,
            read_policy: bucket.read_policy,
            lifecycle: bucket.lifecycle,
        }
    }
}

impl From<EncodedBucket> for Bucket {
    fn from(encoded: EncodedBucket) -> Self {
        let (kind, delete_retention) = encoded.kind.into_parts();
        Self {
            kind: kind.unwrap_or_default(),
            delete_retention: delete_retention.unwrap_or_default(),
            name: encoded.name,
            n: encoded.n,
            ttl: encoded.ttl,
            value_bytes_max: encoded.value_bytes_max,
            siblings_max: encoded.siblings_max,
            db: encoded.db,
            loose_conditions: encoded.loose_conditions,
            read_policy: encoded.read_policy,
            lifecycle: encoded.lifecycle,
        }
    }
}

/// Encodes a `Vec<Bucket>` in this format, for `#[serde(with)]`.
pub mod buckets {
    use serde::{Deserialize, Deserializer, Serializer};

    use super::{Bucket, EncodedBucket};

    /// Encodes `buckets`.
    ///
    /// # Errors
    /// Returns the error of `serializer`.
    pub fn serialize<S: Serializer>(buckets: &[Bucket], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(buckets.iter().cloned().map(EncodedBucket::from))
    }

    /// Decodes a list of buckets.
    ///
    /// # Errors
    /// Returns the error of `deserializer`.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Bucket>, D::Error> {
        Ok(Vec::<EncodedBucket>::deserialize(deserializer)?.into_iter().map(Into::into).collect())
    }
}
