//! The chain of configurations: who is a member, who votes, which buckets there are, and who owns each partition.
//!
//! The voters of one [`Configuration`] decide the next. Here is what may follow what ([`Configuration::after`]); deciding,
//! storing and spreading it is the caller's. Nothing here knows who is alive: a member that does not [`Report`] holds a change
//! up, and never causes one.
//!
//! Reading order: this file, `placement` (one partition), `change`, `balance` (who gets what), `voters`, `version`,
//! `seats` (who votes on registers).

mod balance;
mod bucket;
mod change;
mod placement;
mod rule;
mod rumor;
mod seats;
#[cfg(test)]
mod tests;
mod version;
mod voters;

pub use bucket::{Bucket, Kind};
pub use change::{Change, ChangeError, Report, Reports};
pub use placement::{Placement, Quorum, Slot};
pub use rule::Rule;
pub use rumor::Rumor;
pub use seats::{RangeCopy, Seat, Seats};
pub use version::{Epoch, Fence, Version};

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::num::NonZeroU16;

use serde::{Deserialize, Serialize};

use crate::identity::md5_prefix;
use crate::{Founding, Name, NodeId, Ring, Tokens};
use placement::Placements;

/// Tells one data directory of a member from the next. Drawn at random: a member that lost its disk has forgotten its
/// promises, and must not vote in the old one's name.
pub type Identity = u64;

/// One link of the chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    version: Version,
    founding: Founding,
    members: BTreeMap<NodeId, Member>,
    /// Without an identity before the first decision alone.
    voters: BTreeMap<NodeId, Option<Identity>>,
    buckets: Vec<Bucket>,
    placements: Placements,
}

/// A member as the cluster has decided it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its name.
    pub name: Name,
    /// `None` for one that was listed at the founding and has not been met.
    pub identity: Option<Identity>,
    /// Whether it is to own anything.
    pub role: Role,
    /// Its places on the ring, as of its admission.
    pub tokens: Tokens,
    /// What fails together with it. Members without one count as one zone.
    pub zone: Option<Name>,
    /// Its share of the partitions is in proportion to this.
    pub weight: NonZeroU16,
}

/// Whether a member is to own anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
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
pub enum Phase {
    /// Nothing moves.
    Resting,
    /// The new owners copy; reads ask the former ones, and writes go to both.
    Filling,
    /// Reads ask the new owners; writes go to both until all former owners know.
    Turned,
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Resting => "no partitions move",
            Self::Filling => "new owners are being filled",
            Self::Turned => "reads have turned to the new owners",
        })
    }
}

impl Member {
    fn new(name: Name, tokens: Tokens) -> Self {
        Self { name, identity: None, role: Role::Active, tokens, zone: None, weight: NonZeroU16::MIN }
    }

    /// Whether it is no longer part of the cluster.
    pub fn is_gone(&self) -> bool {
        matches!(self.role, Role::Left | Role::Removed)
    }
}

impl Configuration {
    /// What a member has that knows of no cluster: nobody owns anything.
    pub fn none(founding: Founding) -> Self {
        Self {
            version: Version::default(),
            founding,
            members: BTreeMap::new(),
            voters: BTreeMap::new(),
            buckets: Vec::new(),
            placements: Placements::default(),
        }
    }

    /// Epoch 0 of a cluster whose members are all given the same list: each makes it for itself, and all of them vote on epoch 1.
    pub fn listed(
        founding: Founding,
        buckets: Vec<Bucket>,
        members: impl IntoIterator<Item = (Name, Tokens)>,
    ) -> Self {
        let mut listed = Self { buckets, ..Self::none(founding) };
        for (name, tokens) in members {
            listed.voters.insert(name.id(), None);
            listed.members.insert(name.id(), Member::new(name, tokens));
        }
        listed.version.begin_generation(digest(&listed));
        listed.place_new_buckets();
        listed
    }

    /// Epoch 1 of a cluster of one.
    pub fn founded(
        founding: Founding,
        buckets: Vec<Bucket>,
        founder: (Name, Tokens),
        identity: Identity,
    ) -> Self {
        let id = founder.0.id();
        Self::listed(founding, buckets, [founder]).recovered(id, identity, identity)
    }

    /// The next configuration, in a generation of its own, with one voter and nothing else changed. `stamp` is drawn at random,
    /// so that two recoveries are never taken for one.
    #[must_use]
    pub fn recovered(&self, voter: NodeId, identity: Identity, stamp: u64) -> Self {
        let mut next = self.successor();
        next.version.begin_generation(stamp);
        next.voters = [(voter, Some(identity))].into();
        if let Some(member) = next.members.get_mut(&voter) {
            member.identity = Some(identity);
        }
        next
    }

    /// The same under the next epoch.
    fn successor(&self) -> Self {
        Self { version: self.version.next(), ..self.clone() }
    }

    /// Whether `me`, which goes by `own`, is to go by this one instead.
    ///
    /// Another cluster's is taken only by who has no other member to keep faith with, such as a founder that lost its disk and
    /// founded anew. Of two that are alone, one gives way.
    pub fn supersedes(&self, own: &Self, me: NodeId) -> bool {
        let rank = |it: &Self| (it.version.epoch() > 0, it.members.len() > 1, Reverse(it.version.cluster()));
        let is_free = own.version.epoch() == 0 || own.members.len() == 1 || !own.members.contains_key(&me);
        let is_another = self.version.cluster().is_some() && self.version.cluster() != own.version.cluster();
        self.founding == own.founding
            && (self.version.follows(&own.version) || is_another && is_free && rank(self) > rank(own))
    }

    /// Its place in the chain.
    pub fn version(&self) -> &Version {
        &self.version
    }

    /// What was fixed at the founding.
    pub fn founding(&self) -> &Founding {
        &self.founding
    }

    /// All that ever were members; none if no cluster is known.
    pub fn members(&self) -> &BTreeMap<NodeId, Member> {
        &self.members
    }

    /// Those that are not gone.
    pub fn present(&self) -> impl Iterator<Item = NodeId> {
        self.members.iter().filter(|(_, it)| !it.is_gone()).map(|(id, _)| *id)
    }

    /// Those that are to own something.
    pub fn active(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        self.members.iter().filter(|(_, it)| it.role == Role::Active).map(|(id, it)| (*id, it))
    }

    /// `None` for one that was never admitted.
    pub fn role(&self, member: NodeId) -> Option<Role> {
        self.members.get(&member).map(|it| it.role)
    }

    /// Whether it was admitted and is not gone.
    pub fn is_present(&self, member: NodeId) -> bool {
        self.members.get(&member).is_some_and(|it| !it.is_gone())
    }

    /// Whether this very directory has left or was removed. Its name may come back, with another.
    pub fn has_dismissed(&self, member: NodeId, identity: Identity) -> bool {
        self.members.get(&member).is_some_and(|it| it.is_gone() && it.identity == Some(identity))
    }

    /// Whether `member` is present in this configuration with a data directory other than `identity`.
    pub fn has_other_directory(&self, member: NodeId, identity: Identity) -> bool {
        let known = self.members.get(&member).filter(|known| !known.is_gone());
        known.and_then(|known| known.identity).is_some_and(|known| known != identity)
    }

    /// The buckets, in the order in which they were made.
    pub fn buckets(&self) -> &[Bucket] {
        &self.buckets
    }

    /// Who owns a slot; nobody if there is no such slot.
    pub fn placement(&self, slot: Slot) -> &Placement {
        self.placements.get(slot)
    }

    /// All slots, by N and then by partition.
    pub fn placements(&self) -> impl Iterator<Item = (Slot, &Placement)> {
        self.placements.iter()
    }

    /// What requests about a slot carry: members for which it is equal agree on who owns it.
    pub fn fence(&self, slot: Slot) -> Fence {
        self.version.fence_at(self.placement(slot).changed())
    }

    /// How far the move is that is under way.
    pub fn phase(&self) -> Phase {
        self.placements().map(|(_, it)| it.phase()).max().unwrap_or(Phase::Resting)
    }

    /// The former and the new owners of what moves, but for those that were removed.
    pub fn movers(&self) -> BTreeSet<NodeId> {
        let moving = self.placements().filter(|(_, it)| it.phase() != Phase::Resting);
        moving.flat_map(|(_, it)| it.owners()).filter(|&it| self.is_present(it)).collect()
    }

    /// The members that are being filled, and that no read asks yet.
    pub fn joining(&self) -> BTreeSet<NodeId> {
        let mut joining = self.movers();
        for reader in self.placements().flat_map(|(_, it)| it.readers().iter()) {
            joining.remove(reader);
        }
        joining.retain(|&it| self.role(it) == Some(Role::Active));
        joining
    }

    /// The active members by their tokens.
    pub fn ring(&self) -> Ring {
        let tokens = self.active().map(|(id, it)| (id, it.tokens.positions(&it.name)));
        Ring::build(self.founding.partitions, self.founding.n, tokens)
    }
}

fn digest(value: &impl Serialize) -> u64 {
    md5_prefix(&postcard::to_stdvec(value).expect("plain values always encode"))
}
