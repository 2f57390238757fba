//! Who may vote on the registers of a slot, and whom it must copy before.
//!
//! The acceptors of a slot are its [readers](Placement::readers), under the epoch that last [changed](Placement::changed) it. So they
//! change when reads turn. From then on no former acceptor votes that has heard of it, and no new one before it has copied
//! such former ones: two majorities never vote side by side.

use chinwag_sorted::SortedMap;
use serde::{Deserialize, Serialize};

use super::{Configuration, Epoch, Identity, Kind, Phase, Placement, Report, Reports, Rule, Slot};
use crate::NodeId;

/// What one data directory is to the registers of each slot. Durable before it votes or reports by it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seats(SortedMap<Slot, Claim>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Claim {
    /// It was there before reads turned, so nobody has voted in its name among the new acceptors.
    New,
    /// It has all that was voted in its name. With the epoch that named the move, if it copied during one.
    Whole(Option<Epoch>),
}

/// What a member's copy of a slot's registers is good for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Seat {
    /// It is an acceptor.
    Voting,
    /// It was one until reads turned.
    Former,
    /// It is to be one, and has not voted yet.
    New,
    /// It has no part, or has lost votes that were given in its name.
    Vacant,
}

impl Claim {
    fn voting(placement: &Placement) -> Self {
        Self::Whole((placement.phase() == Phase::Turned).then(|| placement.named()))
    }
}

impl Seats {
    /// The seats of a directory that went by `before` and goes by `now`.
    #[must_use]
    pub fn following(
        &self,
        before: &Configuration,
        now: &Configuration,
        me: NodeId,
        identity: Identity,
    ) -> Self {
        // A member that was listed and never met has not voted.
        if now.members.get(&me).is_none_or(|it| it.identity.is_some_and(|it| it != identity)) {
            return Self::default();
        }
        let goes_on = now.version == before.version || now.version.follows(&before.version);
        let claim = |(slot, placement): (Slot, &Placement)| {
            let (had, is_reader) = (self.0.get(&slot).copied(), placement.readers().contains(&me));
            let claim = if !is_reader && !placement.prev().contains(&me) {
                had.filter(|_| Rule::Skipped.is_off()).or_else(|| placement.has(me).then_some(Claim::New))
            } else if goes_on && before.has_registers(slot) {
                had
            } else {
                // This directory was the member's before there were registers: it has missed no vote.
                Some(if is_reader { Claim::voting(placement) } else { Claim::Whole(None) })
            };
            Some((slot, claim?))
        };
        Self(now.register_placements().filter_map(claim).collect())
    }

    /// The seat of a slot, under the configuration that these follow.
    pub fn of(&self, configuration: &Configuration, slot: Slot) -> Seat {
        let placement = configuration.placement(slot);
        match self.0.get(&slot) {
            None => Seat::Vacant,
            Some(Claim::New) if Rule::Newcomer.is_off() => Seat::Voting,
            Some(Claim::New) => Seat::New,
            Some(&whole)
                if placement.phase() == Phase::Turned
                    && whole != Claim::voting(placement)
                    && !Rule::Retained.is_off() =>
            {
                Seat::Former
            }
            Some(Claim::Whole(_)) => Seat::Voting,
        }
    }

    /// Takes a seat, having copied its [sources](Configuration::sources).
    pub fn take(&mut self, configuration: &Configuration, slot: Slot) {
        self.0.insert(slot, Claim::voting(configuration.placement(slot)));
    }

    /// Gives a seat up, having lost a vote.
    pub fn vacate(&mut self, slot: Slot) {
        self.0.remove(&slot);
    }
}

impl Configuration {
    /// Whether a bucket of registers has the N of this slot.
    pub fn has_registers(&self, slot: Slot) -> bool {
        self.buckets.iter().any(|it| it.kind == Kind::Register && it.copies(self.founding.n).get() == slot.n)
    }

    /// The slots that have registers.
    pub fn register_placements(&self) -> impl Iterator<Item = (Slot, &Placement)> {
        self.placements().filter(|(slot, _)| self.has_registers(*slot))
    }

    /// Whether this very directory is a member.
    pub fn names(&self, member: NodeId, identity: Identity) -> bool {
        self.members.get(&member).is_some_and(|it| !it.is_gone() && it.identity == Some(identity))
    }

    pub(super) fn seat(&self, slot: Slot, report: &Report) -> Option<Seat> {
        report.seats.as_ref().filter(|_| report.version == self.version).map(|it| it.of(self, slot))
    }

    /// The acceptors of a slot that were not removed, and are not known to vote.
    pub fn unseated(&self, slot: Slot, reports: &Reports) -> impl Iterator<Item = NodeId> {
        let votes = move |id| reports.get(&id).and_then(|it| self.seat(slot, it)) == Some(Seat::Voting);
        let readers = self.placement(slot).readers().iter().copied();
        readers.filter(move |&it| self.has_registers(slot) && self.is_present(it) && !votes(it))
    }

    /// The others that an acceptor must copy before it votes on a slot; `None` if too few of them report.
    pub fn sources(&self, slot: Slot, member: NodeId, reports: &Reports) -> Option<Vec<NodeId>> {
        let (placement, seat) = (self.placement(slot), |id| self.seat(slot, reports.get(&id)?));
        let some_of = |among: &[NodeId], seated: Seat, needed: usize| {
            let needed = if Rule::FetchMost.is_off() { 1 } else { needed };
            let mut such: Vec<_> = among.iter().copied().filter(|&it| seat(it) == Some(seated)).collect();
            such.sort_by_key(|&it| it != member);
            Some(such.get(..needed)?.iter().copied().filter(|&it| it != member).collect())
        };
        // Half, rounded up, meets every majority.
        let (readers, prev) = (placement.readers(), placement.prev());
        match seat(member)? {
            Seat::Voting => Some(Vec::new()),
            Seat::Vacant => some_of(readers, Seat::Voting, readers.len().div_ceil(2)),
            Seat::New | Seat::Former => some_of(readers, Seat::Voting, 1)
                .or_else(|| some_of(prev, Seat::Former, prev.len().div_ceil(2).max(1))),
        }
    }

    /// The slots whose owners all report and have too few whole copies to go on from: the latest writes may be lost.
    pub fn lost_registers(&self, reports: &Reports) -> Vec<Slot> {
        let is_lost = |&(slot, placement): &(Slot, &Placement)| {
            let tells = |id| reports.get(&id).and_then(|it| self.seat(slot, it)).is_some();
            let mut unseated = self.unseated(slot, reports).peekable();
            placement.owners().all(|it| !self.is_present(it) || tells(it))
                && unseated.peek().is_some()
                && unseated.all(|it| self.sources(slot, it, reports).is_none())
        };
        self.register_placements().filter(is_lost).map(|(slot, _)| slot).collect()
    }
}
