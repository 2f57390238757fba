//! The chain of configurations: who is a member, who votes, which buckets there are, and who owns each partition.
//!
//! The voters of one [`ClusterConfiguration`] decide the next. Here is what may follow what ([`ClusterConfiguration::next`]); deciding,
//! storing and spreading it is the caller's. Nothing here knows who is alive: a member that does not [`NodeReport`] holds a change
//! up, and never causes one.
//!
//! Reading order: this file, `placement` (one partition), `change`, `balance` (who gets what), `voters`, `configuration_id`,
//! `acceptors` (who votes on registers).

mod acceptors;
mod balance;
mod bucket;
mod change;
mod configuration_id;
mod placement;
mod rule;
mod rumor;
#[cfg(test)]
mod tests;
mod voters;

pub use acceptors::{AcceptorStatus, AcceptorStatuses, RangeCopy};
pub use bucket::{Bucket, ConflictPolicy};
pub use change::{ChangeError, ConfigurationChange, NodeReport, NodeReports};
pub use configuration_id::{ConfigurationId, Epoch, EpochTag};
pub use placement::{Placement, QuorumRequirement, ReplicaGroup};
pub use rule::TopologyRule;
pub use rumor::RumorSchedule;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::num::NonZeroU16;

use serde::{Deserialize, Serialize};

use crate::identity::md5_prefix;
use crate::{ClusterParameters, Name, NodeId, Ring, Tokens};
use placement::Placements;

/// Tells one data directory of a member from the next. Drawn at random: a member that lost its disk has forgotten its
/// promises, and must not vote in the old one's name.
pub type StorageId = u64;

/// One link of the chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterConfiguration {
    id: ConfigurationId,
    parameters: ClusterParameters,
    members: BTreeMap<NodeId, ConfiguredMember>,
    /// Without an identity before the first decision alone.
    voters: BTreeMap<NodeId, Option<StorageId>>,
    buckets: Vec<Bucket>,
    placements: Placements,
}

/// A member as the cluster has decided it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfiguredMember {
    /// Its name.
    pub name: Name,
    /// `None` for one that was listed at the founding and has not been met.
    pub storage_id: Option<StorageId>,
    /// Whether it is to own anything.
    pub status: RingStatus,
    /// Its places on the ring, as of its admission.
    pub tokens: Tokens,
    /// What fails together with it. Members without one count as one zone.
    pub zone: Option<Name>,
    /// Its share of the partitions is in proportion to this.
    pub weight: NonZeroU16,
}

/// Whether a member is to own anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RingStatus {
    /// It has its share, or is being given it.
    Active,
    /// It hands over what it has.
    Leaving,
    /// It has handed over everything.
    Left,
    /// It was declared gone for good: nobody waits for it.
    Removed,
}

/// How far a move of partitions is. All that move do so together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MovePhase {
    /// Nothing moves.
    Stable,
    /// The new owners copy; reads ask the former ones, and writes go to both.
    Streaming,
    /// Reads ask the new owners; writes go to both until all former owners know.
    ReadsSwitched,
}

impl fmt::Display for MovePhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Stable => "no partitions move",
            Self::Streaming => "new owners are being filled",
            Self::ReadsSwitched => "reads have turned to the new owners",
        })
    }
}

impl ConfiguredMember {
    fn new(name: Name, tokens: Tokens) -> Self {
        Self {
            name,
            storage_id: None,
            status: RingStatus::Active,
            tokens,
            zone: None,
            weight: NonZeroU16::MIN,
        }
    }

    /// Whether it is no longer part of the cluster.
    pub fn has_departed(&self) -> bool {
        matches!(self.status, RingStatus::Left | RingStatus::Removed)
    }
}

impl ClusterConfiguration {
    /// What a member has that knows of no cluster: nobody owns anything.
    pub fn empty(parameters: ClusterParameters) -> Self {
        Self {
            id: ConfigurationId::default(),
            parameters,
            members: BTreeMap::new(),
            voters: BTreeMap::new(),
            buckets: Vec::new(),
            placements: Placements::default(),
        }
    }

    /// Epoch 0 of a cluster whose members are all given the same list: each makes it for itself, and all of them vote on epoch 1.
    pub fn from_member_list(
        parameters: ClusterParameters,
        buckets: Vec<Bucket>,
        members: impl IntoIterator<Item = (Name, Tokens)>,
    ) -> Self {
        let mut configuration = Self { buckets, ..Self::empty(parameters) };
        for (name, tokens) in members {
            configuration.voters.insert(name.id(), None);
            configuration.members.insert(name.id(), ConfiguredMember::new(name, tokens));
        }
        configuration.id.begin_generation(digest(&configuration));
        configuration.place_new_buckets();
        configuration
    }

    /// Epoch 1 of a cluster of one.
    pub fn bootstrap(
        parameters: ClusterParameters,
        buckets: Vec<Bucket>,
        first_member: (Name, Tokens),
        storage_id: StorageId,
    ) -> Self {
        let id = first_member.0.id();
        Self::from_member_list(parameters, buckets, [first_member]).recovered(id, storage_id, storage_id)
    }

    /// The next configuration, in a generation of its own, with one voter and nothing else changed. `nonce` is drawn at random,
    /// so that two recoveries are never taken for one.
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

    /// The same under the next epoch.
    fn successor(&self) -> Self {
        Self { id: self.id.next(), ..self.clone() }
    }

    /// Whether `me`, which goes by `current`, is to go by this one instead.
    ///
    /// Another cluster's is taken only by who has no other member to keep faith with, such as a founder that lost its disk and
    /// founded anew. Of two that are alone, one gives way.
    pub fn supersedes(&self, current: &Self, me: NodeId) -> bool {
        let rank = |configuration: &Self| {
            (
                configuration.id.epoch() > 0,
                configuration.members.len() > 1,
                Reverse(configuration.id.cluster_id()),
            )
        };
        let may_switch_cluster =
            current.id.epoch() == 0 || current.members.len() == 1 || !current.members.contains_key(&me);
        let is_other_cluster =
            self.id.cluster_id().is_some() && self.id.cluster_id() != current.id.cluster_id();
        self.parameters == current.parameters
            && (self.id.descends_from(&current.id)
                || is_other_cluster && may_switch_cluster && rank(self) > rank(current))
    }

    /// Its place in the chain.
    pub fn id(&self) -> &ConfigurationId {
        &self.id
    }

    /// What was fixed at the founding.
    pub fn parameters(&self) -> &ClusterParameters {
        &self.parameters
    }

    /// All that ever were members; none if no cluster is known.
    pub fn members(&self) -> &BTreeMap<NodeId, ConfiguredMember> {
        &self.members
    }

    /// Those that are not gone.
    pub fn current_members(&self) -> impl Iterator<Item = NodeId> {
        self.members.iter().filter(|(_, member)| !member.has_departed()).map(|(id, _)| *id)
    }

    /// Those that are to own something.
    pub fn active_members(&self) -> impl Iterator<Item = (NodeId, &ConfiguredMember)> {
        self.members
            .iter()
            .filter(|(_, member)| member.status == RingStatus::Active)
            .map(|(id, member)| (*id, member))
    }

    /// `None` for one that was never admitted.
    pub fn ring_status(&self, member: NodeId) -> Option<RingStatus> {
        self.members.get(&member).map(|it| it.status)
    }

    /// Whether it was admitted and is not gone.
    pub fn is_current_member(&self, member: NodeId) -> bool {
        self.members.get(&member).is_some_and(|entry| !entry.has_departed())
    }

    /// Whether this very directory has left or was removed. Its name may come back, with another.
    pub fn is_retired(&self, member: NodeId, storage_id: StorageId) -> bool {
        self.members
            .get(&member)
            .is_some_and(|entry| entry.has_departed() && entry.storage_id == Some(storage_id))
    }

    /// Whether `member` is present in this configuration with a data directory other than `storage_id`.
    pub fn has_other_storage_id(&self, member: NodeId, storage_id: StorageId) -> bool {
        let known = self.members.get(&member).filter(|known| !known.has_departed());
        known.and_then(|known| known.storage_id).is_some_and(|known| known != storage_id)
    }

    /// The buckets, in the order in which they were made.
    pub fn buckets(&self) -> &[Bucket] {
        &self.buckets
    }

    /// Who owns a slot; nobody if there is no such slot.
    pub fn placement(&self, group: ReplicaGroup) -> &Placement {
        self.placements.get(group)
    }

    /// All slots, by N and then by partition.
    pub fn placements(&self) -> impl Iterator<Item = (ReplicaGroup, &Placement)> {
        self.placements.iter()
    }

    /// What requests about a slot carry: members for which it is equal agree on who owns it.
    pub fn epoch_tag(&self, group: ReplicaGroup) -> EpochTag {
        self.id.epoch_tag_at(self.placement(group).epoch())
    }

    /// How far the move is that is under way.
    pub fn phase(&self) -> MovePhase {
        self.placements().map(|(_, placement)| placement.phase()).max().unwrap_or(MovePhase::Stable)
    }

    /// The former and the new owners of what moves, but for those that were removed.
    pub fn moving_members(&self) -> BTreeSet<NodeId> {
        let moving = self.placements().filter(|(_, placement)| placement.phase() != MovePhase::Stable);
        moving.flat_map(|(_, it)| it.write_replicas()).filter(|&it| self.is_current_member(it)).collect()
    }

    /// The members that are being filled, and that no read asks yet.
    pub fn joining_members(&self) -> BTreeSet<NodeId> {
        let mut joining = self.moving_members();
        for replica in self.placements().flat_map(|(_, placement)| placement.read_replicas().iter()) {
            joining.remove(replica);
        }
        joining.retain(|&id| self.ring_status(id) == Some(RingStatus::Active));
        joining
    }

    /// The active members by their tokens.
    pub fn ring(&self) -> Ring {
        let tokens = self.active_members().map(|(id, member)| (id, member.tokens.positions(&member.name)));
        Ring::build(self.parameters.partitions, self.parameters.n, tokens)
    }
}

fn digest(value: &impl Serialize) -> u64 {
    md5_prefix(&postcard::to_stdvec(value).expect("plain values always encode"))
}
