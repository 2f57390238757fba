//! The member list: this node's view of the state of each peer.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::record::{Generation, Incarnation, MemberRecord, PersistedMember, RecordVersion};
use super::suspicion::Suspicion;
use super::time::MonotonicTime;
use super::update::{ClaimedState, Update};
use crate::identity::{Name, NodeId};

/// A member's liveness, as seen by one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum MemberState {
    /// The member responds to probes.
    Alive,
    /// A probe of the member failed, and the member has limited time to refute. It still counts as live.
    Suspect,
    /// The member did not refute in time, or is known only from this node's previous run. It keeps its
    /// partitions.
    Down,
    /// The member left gracefully. It keeps its partitions, and no node waits for it.
    Left,
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Down => "down",
            Self::Left => "left",
        })
    }
}

/// An entry of the member list: a member's record and state, as known to the local node.
#[derive(Clone, Debug)]
pub struct Member {
    pub(super) record: Arc<MemberRecord>,
    pub(super) update: Update,
    /// Boxed, because few members are suspected at any time.
    pub(super) suspicion: Option<Box<Suspicion>>,
    /// The time of the last state change.
    pub(super) changed_at: MonotonicTime,
}

/// Identifies one incarnation of a member, for use in logs and metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberIncarnation {
    /// The member's name.
    pub name: Name,
    /// The member's generation, which increases with each start.
    pub generation: Generation,
    /// The member's incarnation number within that generation.
    pub incarnation: Incarnation,
}

impl Member {
    pub(super) fn new(now: MonotonicTime, record: Arc<MemberRecord>, claim: ClaimedState) -> Self {
        let subject = record.id();
        let record_version = record.record_version();
        let update = Update { subject, record_version, incarnation: Incarnation::default(), claim };
        Self { record, update, suspicion: None, changed_at: now }
    }

    /// Returns the member's id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.update.subject
    }

    /// Returns the record that the member published about itself.
    #[must_use]
    pub fn record(&self) -> &Arc<MemberRecord> {
        &self.record
    }

    /// Returns the member's name.
    #[must_use]
    pub fn name(&self) -> &Name {
        &self.record.name
    }

    /// Returns the member's state.
    #[must_use]
    pub fn state(&self) -> MemberState {
        match self.update.claim {
            ClaimedState::Alive => MemberState::Alive,
            ClaimedState::Suspect { .. } => MemberState::Suspect,
            ClaimedState::Down | ClaimedState::Restored => MemberState::Down,
            ClaimedState::Left => MemberState::Left,
        }
    }

    /// Returns true if the member is known only from a persisted member list, and has not been heard from
    /// since this node started.
    #[must_use]
    pub fn is_restored(&self) -> bool {
        self.update.claim == ClaimedState::Restored
    }

    /// Returns the member's incarnation number, which increases with each refutation.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.update.incarnation
    }

    /// Returns true if the member is alive or suspect, so that requests may be sent to it.
    #[must_use]
    pub fn is_live(&self) -> bool {
        matches!(self.state(), MemberState::Alive | MemberState::Suspect)
    }

    /// Returns the node whose probe failed, if the member is suspected.
    #[must_use]
    pub fn accuser(&self) -> Option<NodeId> {
        match self.update.claim {
            ClaimedState::Suspect { by } => Some(by),
            ClaimedState::Restored | ClaimedState::Alive | ClaimedState::Down | ClaimedState::Left => None,
        }
    }

    /// Returns the entry to persist for this node's next start.
    #[must_use]
    pub fn to_persisted(&self) -> PersistedMember {
        PersistedMember { record: Arc::clone(&self.record), left: self.state() == MemberState::Left }
    }

    /// Returns true if the member is live, or has been down for less than `horizon`.
    pub(super) fn is_gossip_target(&self, now: MonotonicTime, horizon: Duration) -> bool {
        match self.update.claim {
            ClaimedState::Alive | ClaimedState::Suspect { .. } => true,
            ClaimedState::Down => now.since(self.changed_at) < horizon,
            ClaimedState::Restored | ClaimedState::Left => false,
        }
    }

    pub(super) fn record_version(&self) -> RecordVersion {
        self.update.record_version
    }

    pub(super) fn member_incarnation(&self) -> MemberIncarnation {
        MemberIncarnation {
            name: self.record.name.clone(),
            generation: self.record.generation,
            incarnation: self.update.incarnation,
        }
    }
}

/// All known members except the local node.
#[derive(Debug, Default)]
pub(super) struct MemberList {
    members: BTreeMap<NodeId, Member>,
    live: usize,
    suspects: usize,
}

impl FromIterator<Member> for MemberList {
    fn from_iter<T: IntoIterator<Item = Member>>(members: T) -> Self {
        let members: BTreeMap<NodeId, Member> =
            members.into_iter().map(|member| (member.id(), member)).collect();
        let live = members.values().filter(|member| member.is_live()).count();
        let suspects = members.values().filter(|member| member.state() == MemberState::Suspect).count();
        Self { members, live, suspects }
    }
}

impl MemberList {
    /// Inserts `member`, and returns the entry that it replaces.
    pub(super) fn insert(&mut self, member: Member) -> Option<Member> {
        let is_suspect = |member: &Member| member.state() == MemberState::Suspect;
        self.live += usize::from(member.is_live());
        self.suspects += usize::from(is_suspect(&member));
        let previous = self.members.insert(member.id(), member);
        self.live -= usize::from(previous.as_ref().is_some_and(Member::is_live));
        self.suspects -= usize::from(previous.as_ref().is_some_and(is_suspect));
        previous
    }

    pub(super) fn member(&self, id: NodeId) -> Option<&Member> {
        self.members.get(&id)
    }

    /// Returns the suspicion of a member, if it is suspected.
    pub(super) fn suspicion_mut(&mut self, id: NodeId) -> Option<&mut Suspicion> {
        self.members.get_mut(&id)?.suspicion.as_deref_mut()
    }

    /// Returns all suspicions, each with the id of the suspect.
    pub(super) fn suspicions_mut(&mut self) -> impl Iterator<Item = (NodeId, &mut Suspicion)> {
        self.members.iter_mut().filter_map(|(id, member)| Some((*id, member.suspicion.as_deref_mut()?)))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    /// Returns the number of peers that are alive or suspect.
    pub(super) fn live_count(&self) -> usize {
        self.live
    }

    /// Returns the number of peers that are alive and not suspected.
    pub(super) fn unsuspected_count(&self) -> usize {
        self.live - self.suspects
    }

    pub(super) fn is_live(&self, id: NodeId) -> bool {
        self.member(id).is_some_and(Member::is_live)
    }
}
