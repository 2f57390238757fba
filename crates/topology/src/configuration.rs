//! The cluster configuration: the members, voters, buckets and replica placement at one epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;

use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};

use crate::classes::Classes;
use crate::encoding::PackedConfiguration;
use crate::format_1::UNDECIDED_VERSION;
use crate::placement::Placements;
use crate::{Bucket, ClusterVersion, ConfigurationId, EpochTag, Placement, ReplicaGroup, ReplicationClass};
use chinwag_membership::{ClusterParameters, Name, NodeId, Ring, Tokens};

/// Identifies one data directory of a member. The id is random, so a node that has lost its disk restarts
/// with a different one. Such a node has forgotten its Paxos promises, and the different id keeps it from
/// voting as if it still had them.
pub type StorageId = u64;

/// The cluster's members, voters, buckets and replica placement at one epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "PackedConfiguration", into = "PackedConfiguration")]
pub struct ClusterConfiguration {
    pub(crate) id: ConfigurationId,
    pub(crate) version: ClusterVersion,
    pub(crate) parameters: ClusterParameters,
    pub(crate) members: BTreeMap<NodeId, ConfiguredMember>,
    /// The members that decide the next configuration, each with the data directory that may vote. The
    /// storage id is `None` only at epoch 0, before the first decision.
    pub(crate) voters: BTreeMap<NodeId, Option<StorageId>>,
    /// The existing buckets, followed by the deleted ones.
    pub(crate) buckets: Vec<Bucket>,
    pub(crate) classes: Classes,
    pub(crate) placements: Placements,
}

/// A member's entry in a configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfiguredMember {
    /// The member's name.
    pub name: Name,
    /// The id of the member's data directory. `None` if the member was listed at bootstrap and has not
    /// reported yet.
    pub storage_id: Option<StorageId>,
    /// Whether the member should own partitions.
    pub status: RingStatus,
    /// The member's positions on the ring, fixed when it joined.
    pub tokens: Tokens,
    /// The member's failure domain. All members without a zone count as one zone.
    pub zone: Option<Name>,
    /// The member's share of the partitions is proportional to this weight.
    pub weight: NonZeroU16,
}

/// Whether a member should own partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RingStatus {
    /// The member owns its share of the partitions, or is receiving it.
    Active,
    /// The member is being decommissioned and is handing off its partitions.
    Leaving,
    /// The member has handed off all its data.
    Left,
    /// The member was declared permanently dead. No operation waits for it.
    Removed,
}

impl ConfiguredMember {
    pub(crate) fn new(name: Name, tokens: Tokens) -> Self {
        Self {
            name,
            storage_id: None,
            status: RingStatus::Active,
            tokens,
            zone: None,
            weight: NonZeroU16::MIN,
        }
    }

    /// Returns true if the member has left or was removed.
    pub fn has_departed(&self) -> bool {
        matches!(self.status, RingStatus::Left | RingStatus::Removed)
    }
}

impl ClusterConfiguration {
    /// Returns the configuration of a node that knows no cluster: it has no members and no placements.
    pub fn empty(parameters: ClusterParameters) -> Self {
        Self {
            id: ConfigurationId::default(),
            version: UNDECIDED_VERSION,
            parameters,
            members: BTreeMap::new(),
            voters: BTreeMap::new(),
            buckets: Vec::new(),
            classes: Classes::default(),
            placements: Placements::default(),
        }
    }

    /// Returns epoch 0 of a cluster that is bootstrapped from a static member list. Every node computes the
    /// same configuration locally, and all listed members vote on epoch 1.
    ///
    /// Epoch 0 has the same version in every release, because a node with an empty data directory cannot know
    /// whether its cluster is new. The first decision sets the version.
    pub fn from_member_list(
        parameters: ClusterParameters,
        buckets: Vec<Bucket>,
        members: impl IntoIterator<Item = (Name, Tokens)>,
    ) -> Self {
        Self::from_zoned_member_list(parameters, buckets, members, &BTreeMap::new())
    }

    /// Like [`from_member_list`](Self::from_member_list), but spreads the replicas over zones. `zones` maps
    /// the name of a member to its zone.
    pub fn from_zoned_member_list(
        parameters: ClusterParameters,
        buckets: Vec<Bucket>,
        members: impl IntoIterator<Item = (Name, Tokens)>,
        zones: &BTreeMap<Name, Name>,
    ) -> Self {
        let mut configuration = Self { buckets, ..Self::empty(parameters) };
        for (name, tokens) in members {
            configuration.voters.insert(name.id(), None);
            let zone = zones.get(&name).cloned();
            configuration
                .members
                .insert(name.id(), ConfiguredMember { zone, ..ConfiguredMember::new(name, tokens) });
        }
        configuration.id.begin_generation(digest(&configuration));
        configuration.place_new_classes();
        configuration
    }

    /// Returns epoch 1 of a new single-node cluster.
    pub fn bootstrap(
        parameters: ClusterParameters,
        buckets: Vec<Bucket>,
        first_member: (Name, Tokens),
        storage_id: StorageId,
        version: ClusterVersion,
    ) -> Self {
        let id = first_member.0.id();
        let listed = Self::from_member_list(parameters, buckets, [first_member]);
        Self { version, ..listed.recovered(id, storage_id, storage_id) }
    }

    /// Returns a successor that is imposed without a Paxos decision, for disaster recovery. It keeps the
    /// version and the placements, makes `voter` the only voter, and starts a new generation (see
    /// [`ConfigurationId`]). `nonce` must be random, so that two independent recoveries get different ids.
    #[must_use]
    pub fn recovered(&self, voter: NodeId, storage_id: StorageId, nonce: u64) -> Self {
        let mut next = self.successor();
        next.id.begin_generation(nonce);
        next.voters = [(voter, Some(storage_id))].into();
        if let Some(member) = next.members.get_mut(&voter) {
            member.storage_id = Some(storage_id);
        }
        next
    }

    /// Returns a copy of this configuration with the next epoch.
    pub(crate) fn successor(&self) -> Self {
        Self { id: self.id.next(), ..self.clone() }
    }

    /// Returns true if a node whose configuration is `current` should adopt this one.
    ///
    /// A node adopts every descendant of its configuration. A node that has no decided configuration also adopts
    /// that of any cluster. The node then belongs to that cluster for as long as it keeps its data directory.
    pub fn supersedes(&self, current: &Self) -> bool {
        let is_first_decided = current.id.cluster_id().is_none() && self.id.cluster_id().is_some();
        self.parameters.compare(&current.parameters).is_ok()
            && (is_first_decided || self.id.descends_from(&current.id))
    }

    /// Returns the id of this configuration, which includes its epoch.
    pub fn id(&self) -> &ConfigurationId {
        &self.id
    }

    /// Returns the cluster version, which every member supports. Before the first decision, and if no cluster is
    /// known, the version supports no [`Capability`](crate::Capability).
    pub fn version(&self) -> ClusterVersion {
        self.version
    }

    /// Returns true if the cluster has decided on a version below [`ClusterVersion::OLDEST`]. The [next](Self::next) configuration then has
    /// that version, and needs the reports of all members that remain.
    pub fn needs_migration(&self) -> bool {
        self.version < ClusterVersion::OLDEST && self.id.epoch() > 0
    }

    /// Returns the parameters that were fixed when the cluster was bootstrapped.
    pub fn parameters(&self) -> &ClusterParameters {
        &self.parameters
    }

    /// Returns all members, including those that have left or were removed. The map is empty if no cluster is
    /// known.
    pub fn members(&self) -> &BTreeMap<NodeId, ConfiguredMember> {
        &self.members
    }

    /// Returns the members that have neither left nor been removed.
    pub fn current_members(&self) -> impl Iterator<Item = NodeId> {
        self.members.iter().filter(|(_, member)| !member.has_departed()).map(|(id, _)| *id)
    }

    /// Returns the members that should own partitions.
    pub fn active_members(&self) -> impl Iterator<Item = (NodeId, &ConfiguredMember)> {
        self.members
            .iter()
            .filter(|(_, member)| member.status == RingStatus::Active)
            .map(|(id, member)| (*id, member))
    }

    /// Returns the ring status of `member`, or `None` if it never joined.
    pub fn ring_status(&self, member: NodeId) -> Option<RingStatus> {
        self.members.get(&member).map(|it| it.status)
    }

    /// Returns true if `member` has joined, and has neither left nor been removed.
    pub fn is_current_member(&self, member: NodeId) -> bool {
        self.members.get(&member).is_some_and(|entry| !entry.has_departed())
    }

    /// Returns true if `member` left or was removed while it used this data directory. A node of the same
    /// name may join again, but only with a new data directory.
    pub fn is_retired(&self, member: NodeId, storage_id: StorageId) -> bool {
        self.members
            .get(&member)
            .is_some_and(|entry| entry.has_departed() && entry.storage_id == Some(storage_id))
    }

    /// Returns true if `member` is a current member with a data directory other than `storage_id`.
    pub fn has_other_storage_id(&self, member: NodeId, storage_id: StorageId) -> bool {
        let known = self.members.get(&member).filter(|known| !known.has_departed());
        known.and_then(|known| known.storage_id).is_some_and(|known| known != storage_id)
    }

    /// Returns the buckets in order of creation.
    pub fn buckets(&self) -> &[Bucket] {
        &self.buckets[..self.buckets.partition_point(|bucket| !bucket.lifecycle.is_deleted)]
    }

    /// Returns all buckets that were ever deleted, in order of deletion.
    pub fn deleted_buckets(&self) -> &[Bucket] {
        &self.buckets[self.buckets().len()..]
    }

    /// Returns the placement of a replica group. The placement is empty if the group does not exist.
    pub fn placement(&self, group: ReplicaGroup) -> &Placement {
        self.placements.get(group)
    }

    /// Returns the placements of all replica groups, ordered by class and then by partition.
    pub fn placements(&self) -> impl Iterator<Item = (ReplicaGroup, &Placement)> {
        self.placements.iter()
    }

    /// Returns the placement of each partition of `class`, in ring order.
    pub fn placements_of(&self, class: ReplicationClass) -> impl Iterator<Item = (ReplicaGroup, &Placement)> {
        self.placements().filter(move |(group, _)| group.class == class)
    }

    /// Returns the other current members that share a replica group with `member`, as old or new replicas.
    /// Their number depends on the member's share of the partitions, so it does not grow with the cluster.
    pub fn replica_peers(&self, member: NodeId) -> BTreeSet<NodeId> {
        let mut peers = BTreeSet::new();
        for (_, placement) in self.placements().filter(|(_, placement)| placement.contains(member)) {
            peers.extend(placement.replicas().iter().chain(placement.old_replicas()));
        }
        peers.retain(|&peer| peer != member && self.is_current_member(peer));
        peers
    }

    /// Returns the tag that requests for a replica group carry. Nodes that compute the same tag agree on the
    /// group's replicas.
    pub fn epoch_tag(&self, group: ReplicaGroup) -> EpochTag {
        self.id.epoch_tag_at(self.placement(group).epoch())
    }

    /// Builds the ring from the tokens of the active members.
    pub fn ring(&self) -> Ring {
        let tokens = self.active_members().map(|(id, member)| (id, member.tokens.positions(&member.name)));
        Ring::build(self.parameters.partitions, self.default_replication_factor(), tokens)
    }
}

/// Returns the first 8 bytes of the MD5 hash of the encoded `configuration`, as a big-endian integer.
pub(crate) fn digest(configuration: &ClusterConfiguration) -> u64 {
    let hash = Md5::digest(configuration.canonical_bytes());
    u64::from_be_bytes(*hash.first_chunk().expect("an MD5 hash has 16 bytes"))
}
