//! What is believed of one member, and the view: what is believed of all others.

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

/// Whether a member is believed to be there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LivenessState {
    /// It answers.
    Alive,
    /// Somebody's probe failed; it has a while to refute. It still counts as there.
    Suspect,
    /// It did not refute in time, or is only remembered from the last run. It keeps what it owns.
    Down,
    /// It said goodbye. It keeps what it owns, and nobody waits for it.
    Left,
}

impl fmt::Display for LivenessState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Down => "down",
            Self::Left => "left",
        })
    }
}

/// A member as this one believes it to be.
#[derive(Clone, Debug)]
pub struct Member {
    pub(super) record: Arc<MemberRecord>,
    pub(super) update: Update,
    /// Apart, as few members are suspects at a time.
    pub(super) suspicion: Option<Box<Suspicion>>,
    /// When the state was last changed.
    pub(super) changed_at: MonotonicTime,
}

/// One incarnation of a member: what a log line or a metric about it needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberIncarnation {
    /// The member's name.
    pub name: Name,
    /// Which of its starts.
    pub generation: Generation,
    /// How often it has refuted since then.
    pub incarnation: Incarnation,
}

impl Member {
    pub(super) fn new(now: MonotonicTime, record: Arc<MemberRecord>, claim: ClaimedState) -> Self {
        let (subject, record_version) = (record.id(), record.record_version());
        let update = Update { subject, record_version, incarnation: Incarnation::default(), claim };
        Self { record, update, suspicion: None, changed_at: now }
    }

    /// The member's handle.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.update.subject
    }

    /// What the member says of itself.
    #[must_use]
    pub fn record(&self) -> &Arc<MemberRecord> {
        &self.record
    }

    /// The member's name.
    #[must_use]
    pub fn name(&self) -> &Name {
        &self.record.name
    }

    /// Whether it is believed to be there.
    #[must_use]
    pub fn state(&self) -> LivenessState {
        match self.update.claim {
            ClaimedState::Alive => LivenessState::Alive,
            ClaimedState::Suspect { .. } => LivenessState::Suspect,
            ClaimedState::Down | ClaimedState::Restored => LivenessState::Down,
            ClaimedState::Left => LivenessState::Left,
        }
    }

    /// Whether nothing was heard of it since this member started: it was there when that last ran.
    #[must_use]
    pub fn is_restored(&self) -> bool {
        self.update.claim == ClaimedState::Restored
    }

    /// How often the member has refuted since its start.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.update.incarnation
    }

    /// Whether requests may be sent to it: it is alive, or suspect and may still refute.
    #[must_use]
    pub fn is_live(&self) -> bool {
        matches!(self.state(), LivenessState::Alive | LivenessState::Suspect)
    }

    /// Whose probe failed, of a suspect.
    #[must_use]
    pub fn accuser(&self) -> Option<NodeId> {
        match self.update.claim {
            ClaimedState::Suspect { by } => Some(by),
            ClaimedState::Restored | ClaimedState::Alive | ClaimedState::Down | ClaimedState::Left => None,
        }
    }

    /// What to keep of it for the next run.
    #[must_use]
    pub fn to_persisted(&self) -> PersistedMember {
        PersistedMember { record: Arc::clone(&self.record), left: self.state() == LivenessState::Left }
    }

    /// Whether gossip is worth sending to it: it is live, or has not been down for longer than `horizon`.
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

/// All members but this one.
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
        let suspects = members.values().filter(|member| member.state() == LivenessState::Suspect).count();
        Self { members, live, suspects }
    }
}

impl MemberList {
    /// Puts `member` in the place of what was believed of it, which is returned.
    pub(super) fn insert(&mut self, member: Member) -> Option<Member> {
        let is_suspect = |member: &Member| member.state() == LivenessState::Suspect;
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

    /// The suspicion of a member, to be confirmed or put off.
    pub(super) fn suspicion_mut(&mut self, id: NodeId) -> Option<&mut Suspicion> {
        self.members.get_mut(&id)?.suspicion.as_deref_mut()
    }

    /// All suspicions, with whom they are about.
    pub(super) fn suspicions_mut(&mut self) -> impl Iterator<Item = (NodeId, &mut Suspicion)> {
        self.members.iter_mut().filter_map(|(id, member)| Some((*id, member.suspicion.as_deref_mut()?)))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    /// How many others are alive or suspect.
    pub(super) fn live_count(&self) -> usize {
        self.live
    }

    /// How many others are alive and no suspects.
    pub(super) fn unsuspected_count(&self) -> usize {
        self.live - self.suspects
    }

    pub(super) fn is_live(&self, id: NodeId) -> bool {
        self.member(id).is_some_and(Member::is_live)
    }
}
