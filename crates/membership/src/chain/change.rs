//! What may follow a configuration: what an operator asks for, and the steps that members' reports allow.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;

use serde::{Deserialize, Serialize};

use super::balance::balance;
use super::{
    Bucket, Configuration, Identity, Member, Phase, Placement, Role, Rule, Seat, Seats, Slot, Version, digest,
};
use crate::{Name, NodeId, Tokens};

/// What a member says of itself. All of it is durable before it is said.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Of its data directory.
    pub identity: Identity,
    /// The newest configuration it knows, which the rest goes by.
    pub version: Version,
    /// Whether it has accepted a next one, which may have been decided without anybody knowing.
    pub has_accepted: bool,
    /// The zone it was started with; without one it keeps what it has.
    pub zone: Option<Name>,
    /// Its weight, likewise.
    pub weight: Option<NonZeroU16>,
    /// Whether it is to be admitted by an operator alone.
    pub joins_manually: bool,
    /// What it owns and has yet to compare with all other owners, each with whether its copy was complete before.
    pub to_fill: BTreeMap<Slot, bool>,
    /// Its part in registers; `None` while it is not sure that the directory is the one that the cluster knows.
    pub seats: Option<Seats>,
    /// How many slots it holds and does not own.
    pub to_hand_over: u64,
    /// Keys it has a record of.
    pub keys: u64,
    /// Writes it keeps for others.
    pub hints: u64,
    /// Problems that an operator should know of, such as a corrupt disk or a move that makes no progress.
    pub trouble: Option<String>,
}

/// Of the members that answered.
pub type Reports = BTreeMap<NodeId, Report>;

/// What is asked for. Whatever of it is so already is passed over, so that it can be asked again.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Change {
    /// To be admitted.
    pub join: Vec<(Name, Tokens)>,
    /// To hand over what they have.
    pub leave: Vec<Name>,
    /// To be given up.
    pub remove: Vec<Name>,
    /// Nodes that were never members and that hold an earlier cluster's data. They are recorded as removed.
    pub abandon: Vec<Name>,
    /// Remove them even if acknowledged writes may go with them.
    pub data_is_lost: bool,
    /// To be made, or to take the place of the one with its name.
    pub bucket: Option<Bucket>,
    /// Has lost votes on registers: what it owns gets a new epoch, in which it has promised nothing.
    pub renew: Option<NodeId>,
}

/// Why a change cannot be. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The name was never admitted.
    #[error("{0} is not a member: `chinwag status` lists them")]
    NoMember(Name),
    /// One that is to join does not report.
    #[error("{0} does not wait to join this cluster: start it with --seed and the address of a member")]
    NotWaiting(Name),
    /// One that is to join was here before.
    #[error(
        "{0} has left or was removed: let it run until it has handed over its data and exits. After that it can join \
         again with a new data directory"
    )]
    Dismissed(Name),
    /// One that is to leave does not report.
    #[error(
        "{0} does not answer, and so cannot hand over: start it, or `chinwag remove {0}` if it will not come back"
    )]
    Silent(Name),
    /// One that is to be removed reports.
    #[error("{0} runs: `chinwag leave {0}` has it hand over what it holds")]
    Running(Name),
    /// How many members would be left, and the N they are too few for.
    #[error("keys with {1} replicas need as many members, and there would be {0}: add one first")]
    TooFew(usize, u8),
    /// See [`Configuration::endangered`].
    #[error(
        "writes that a quorum acknowledged may be on no other member, in {} partitions: bring a member back, or accept the loss \
         with --data-is-lost (with --dry-run it only names them)", .0.len()
    )]
    DataLoss(BTreeSet<u16>),
    /// A bucket of that name has another kind or N.
    #[error("the bucket {0} exists with another kind or n, and these never change: choose another name")]
    Fixed(String),
}

impl Configuration {
    /// The configuration after this one: with `change`, and with each step that is due by `reports`. `None` if there is nothing
    /// to decide.
    ///
    /// # Errors
    /// [`ChangeError`] says what to do instead.
    pub fn after(&self, change: &Change, reports: &Reports) -> Result<Option<Self>, ChangeError> {
        let mut reports = reports.clone();
        reports.retain(|_, it| it.version == self.version || Rule::Asked.is_off());
        let mut next = self.successor();
        next.admit(&change.join, &reports)?;
        next.dismiss(change, &reports)?;
        for name in &change.abandon {
            let removed = || Member { role: Role::Removed, ..Member::new(name.clone(), Tokens::default()) };
            next.members.entry(name.id()).or_insert_with(removed);
        }
        // The reports were made under this configuration, so only this one can interpret them.
        let endangered = self.endangered(&change.remove, &reports);
        if !endangered.is_empty() && !change.data_is_lost {
            return Err(ChangeError::DataLoss(endangered));
        }
        next.keep_enough(self, change)?;
        next.take_in(self, &reports);
        if let Some(member) = change.renew {
            next.touch(member);
        }
        let advances = self.phase() != Phase::Resting && self.waits_for(&reports).is_empty();
        // Reads do not turn to owners that are just being replaced.
        if advances && (self.phase() == Phase::Turned || next.members == self.members) {
            next.placements
                .values_mut()
                .for_each(|it| it.advance(next.version.epoch(), |owner| self.is_present(owner)));
        }
        if (advances || next.members != self.members)
            && (next.phase() != Phase::Turned || Rule::Unsettled.is_off())
        {
            next.aim();
        }
        if let Some(bucket) = &change.bucket {
            next.set_bucket(bucket)?;
        }
        next.elect(&reports);
        if self.version.epoch() == 0 {
            next.version.begin_generation(digest(&next));
        }
        // What a voter has accepted is either found and finished, or outbid.
        let is_open = reports.values().any(|it| it.has_accepted);
        Ok((is_open || next != self.successor()).then_some(next))
    }

    /// Whom the next step of the move waits for: new owners that are not filled, or former ones that have not heard that reads
    /// have turned and new ones that have yet to copy the registers. `reports` go by this configuration.
    pub fn waits_for(&self, reports: &Reports) -> BTreeSet<NodeId> {
        let mut awaited = BTreeSet::new();
        for (slot, placement) in self.placements() {
            let is_unfilled = |id: &&NodeId| reports.get(id).is_none_or(|it| it.to_fill.contains_key(&slot));
            let is_untold = |id: &&NodeId| self.is_present(**id) && !reports.contains_key(id);
            match placement.phase() {
                Phase::Filling if !Rule::Active.is_off() => {
                    awaited.extend(placement.replicas().iter().filter(is_unfilled))
                }
                Phase::Turned if !Rule::TurnFirst.is_off() => {
                    awaited.extend(placement.prev().iter().filter(is_untold));
                    awaited.extend(self.unseated(slot, reports).filter(|_| !Rule::Seated.is_off()));
                }
                Phase::Resting | Phase::Filling | Phase::Turned => {}
            }
        }
        awaited
    }

    /// The partitions of which a quorum of copies is lost without the members in `remove`: with them, with those that were
    /// removed before, and with disks that have not been filled again.
    pub fn endangered(&self, remove: &[Name], reports: &Reports) -> BTreeSet<u16> {
        let going: Vec<NodeId> = remove.iter().map(Name::id).filter(|&it| self.is_present(it)).collect();
        let is_endangered = |&(slot, placement): &(Slot, &Placement)| {
            let is_empty = |id| reports.get(id).is_some_and(|it| !self.is_complete(slot, it));
            let readers = placement.readers();
            let lost =
                readers.iter().filter(|&it| going.contains(it) || !self.is_present(*it) || is_empty(it));
            readers.iter().any(|it| going.contains(it))
                && lost.count() >= readers.len().min(usize::from(slot.n / 2 + 1))
        };
        self.placements().filter(is_endangered).map(|(slot, _)| slot.partition).collect()
    }

    /// Whether a reader of a slot that reports so has all of it.
    pub fn is_complete(&self, slot: Slot, report: &Report) -> bool {
        report.to_fill.get(&slot) != Some(&false)
            && (!self.has_registers(slot) || self.seat(slot, report) == Some(Seat::Voting))
    }

    /// Whether one that reports so will become a member without anybody asking.
    pub fn awaits_admission(&self, member: NodeId, report: &Report) -> bool {
        !self.is_present(member)
            && !report.joins_manually
            && !self.has_dismissed(member, report.identity)
            && !self.has_zone_mismatch(report)
    }

    /// Whether a newcomer has no zone among members that have one, or the reverse. Nodes without a zone count as one zone, so
    /// the newcomer may get a replica of every partition.
    pub fn has_zone_mismatch(&self, report: &Report) -> bool {
        let uses_zones = self.active().any(|(_, member)| member.zone.is_some());
        match report.zone {
            None => uses_zones,
            Some(_) => !uses_zones && self.active().count() >= usize::from(self.founding.n.get()).max(2),
        }
    }

    /// Whether one that is not a member could be made one.
    pub fn may_admit(&self, member: NodeId, identity: Identity) -> bool {
        let was_dismissed = self.has_dismissed(member, identity) && !Rule::Readmit.is_off();
        !self.is_present(member) && !was_dismissed && !self.places(member)
    }

    fn places(&self, member: NodeId) -> bool {
        self.placements().any(|(_, it)| it.has(member))
    }

    fn admit(&mut self, join: &[(Name, Tokens)], reports: &Reports) -> Result<(), ChangeError> {
        for (name, tokens) in join {
            if let Some(member) = self.members.get_mut(&name.id()).filter(|it| !it.is_gone()) {
                // One that is leaving stays after all.
                member.role = Role::Active;
                continue;
            }
            let report = reports.get(&name.id()).ok_or_else(|| ChangeError::NotWaiting(name.clone()))?;
            if !self.may_admit(name.id(), report.identity) {
                return Err(ChangeError::Dismissed(name.clone()));
            }
            self.members.insert(name.id(), Member::new(name.clone(), tokens.clone()));
        }
        Ok(())
    }

    fn dismiss(&mut self, change: &Change, reports: &Reports) -> Result<(), ChangeError> {
        let leaving = change.leave.iter().map(|it| (it, Role::Leaving));
        for (name, role) in leaving.chain(change.remove.iter().map(|it| (it, Role::Removed))) {
            let id = name.id();
            let member = self.members.get_mut(&id).ok_or_else(|| ChangeError::NoMember(name.clone()))?;
            match (role, reports.contains_key(&id)) {
                _ if member.is_gone() || member.role == role => continue,
                (Role::Removed, true) => return Err(ChangeError::Running(name.clone())),
                (Role::Removed, false) => {}
                (_, false) => return Err(ChangeError::Silent(name.clone())),

                (_, true) => {}
            }
            member.role = role;
            if role == Role::Removed {
                self.touch(id);
            }
        }
        Ok(())
    }

    /// Has those refused that ask about anything a member owns, and have not heard of this epoch.
    fn touch(&mut self, member: NodeId) {
        self.placements
            .values_mut()
            .filter(|it| it.has(member))
            .for_each(|it| it.touch(self.version.epoch()));
    }

    /// Lets nobody leave who is needed for N replicas. One that was leaving stays if its successor is removed.
    fn keep_enough(&mut self, before: &Self, change: &Change) -> Result<(), ChangeError> {
        let (n, left) = (self.placements.0.keys().copied().max().unwrap_or(1), self.active().count());
        let lacking = before.active().count().min(n.into()).saturating_sub(left);
        let leaving = self.members.values_mut().filter(|it| it.role == Role::Leaving);
        leaving.take(lacking).for_each(|it| it.role = Role::Active);
        if lacking > 0 && !change.leave.is_empty() || self.active().next().is_none() {
            return Err(ChangeError::TooFew(left, n));
        }
        Ok(())
    }

    /// Takes in what members say of themselves under `before`: a new directory, zone or weight; that all is handed over.
    fn take_in(&mut self, before: &Self, reports: &Reports) {
        for (&id, report) in reports {
            let Some(member) = self.members.get_mut(&id).filter(|it| !it.is_gone()) else { continue };
            member.identity = Some(report.identity);
            member.zone = report.zone.clone().or_else(|| member.zone.take());
            member.weight = report.weight.unwrap_or(member.weight);
            let votes = before.voters.contains_key(&id) && !Rule::Farewell.is_off();
            let is_needed = || report.to_hand_over > 0 || report.hints > 0 || votes || before.places(id);
            if member.role == Role::Leaving && !is_needed() {
                member.role = Role::Left;
            }
        }
    }

    /// Moves each partition towards those that should own it.
    fn aim(&mut self) {
        let ring = self.ring();
        for (n, mut placements) in std::mem::take(&mut self.placements.0) {
            let holders: Vec<&[NodeId]> = placements.iter().map(|it| &it.readers()[..]).collect();
            let goals = balance(self, &ring, n, &holders);
            placements.iter_mut().zip(goals).for_each(|(it, goal)| it.aim(goal, self.version.epoch()));
            self.placements.set(n, placements);
        }
    }

    fn set_bucket(&mut self, bucket: &Bucket) -> Result<(), ChangeError> {
        let (n, members) = (self.founding.n, self.active().count());
        let copies = bucket.copies(n).get();
        match self.buckets.iter_mut().find(|it| it.name == bucket.name) {
            Some(known) if known.fixed(n) != bucket.fixed(n) => {
                return Err(ChangeError::Fixed(bucket.name.clone()));
            }
            Some(known) => known.clone_from(bucket),
            None if copies > n.get() && usize::from(copies) > members => {
                return Err(ChangeError::TooFew(members, copies));
            }
            None => self.buckets.push(bucket.clone()),
        }
        self.place_new_buckets();
        Ok(())
    }

    /// Finds owners for each N that no bucket had before.
    pub(super) fn place_new_buckets(&mut self) {
        let every_n: Vec<_> = self.buckets.iter().filter_map(|it| it.n).chain([self.founding.n]).collect();
        for n in every_n {
            if !self.placements.0.contains_key(&n.get()) {
                let nobody: Vec<&[NodeId]> = self.founding.partitions.iter().map(|_| &[][..]).collect();
                let owners = balance(self, &self.ring(), n.get(), &nobody).into_iter();
                let placements = owners.map(|it| Placement::first(it, self.version.epoch())).collect();
                self.placements.set(n.get(), placements);
            }
        }
    }
}
