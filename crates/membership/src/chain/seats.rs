//! Who may vote on the registers of a slot, and whom it must copy before.
//!
//! The acceptors of a slot are its [readers](Placement::readers), under the epoch that last [changed](Placement::changed) it. So they
//! change when reads turn. From then on no former acceptor votes that has heard of it, and no new one before it has copied
//! such former ones: two majorities never vote side by side.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Configuration, Epoch, Identity, Kind, Phase, Placement, Report, Reports, Rule, Slot};
use crate::NodeId;

/// What one data directory is to the registers of each slot. Durable before it votes or reports by it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seats(BTreeMap<Slot, Claim>);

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

/// One member's copy of a range of a slot's registers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RangeCopy {
    /// The member's seat, or [`Seat::Vacant`] if corruption may have destroyed votes in the range.
    pub seat: Seat,
    /// True if the member's write-ahead log had an incomplete end, which may have held an acknowledged vote.
    pub is_uncertain: bool,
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
        let seat = |id| self.seat(slot, reports.get(&id)?);
        match seat(member)? {
            Seat::Voting => Some(Vec::new()),
            Seat::Vacant | Seat::New | Seat::Former => {
                let quorum = self.copy_quorum(slot, member, seat(member)?, seat)?;
                Some(quorum.into_iter().filter(|&id| id != member).collect())
            }
        }
    }

    /// A smallest set of members whose copies together have every value that was chosen, for `member`, whose own seat
    /// is `own`. `seat` gives the seat of each member whose copy is usable. `None` if there are too few.
    fn copy_quorum(
        &self,
        slot: Slot,
        member: NodeId,
        own: Seat,
        seat: impl Fn(NodeId) -> Option<Seat>,
    ) -> Option<Vec<NodeId>> {
        let some_of = |among: &[NodeId], seated: Seat, needed: usize| {
            let needed = if Rule::FetchMost.is_off() { 1 } else { needed };
            let mut such: Vec<_> = among.iter().copied().filter(|&it| seat(it) == Some(seated)).collect();
            such.sort_by_key(|&it| it != member);
            such.get(..needed).map(<[NodeId]>::to_vec)
        };
        // Half, rounded up, meets every majority.
        let placement = self.placement(slot);
        let (readers, prev) = (placement.readers(), placement.prev());
        match own {
            Seat::Voting | Seat::Vacant => some_of(readers, Seat::Voting, readers.len().div_ceil(2)),
            Seat::New | Seat::Former => some_of(readers, Seat::Voting, 1)
                .or_else(|| some_of(prev, Seat::Former, prev.len().div_ceil(2).max(1))),
        }
    }

    /// Decides whose copies of one key range `member` merges before it votes there again. `own` is the member's seat apart
    /// from any disk damage, and `copies` describes the copies that it has, including its own. Returns `None` if those
    /// copies may all lack a value that was chosen.
    ///
    /// Intact copies are enough if they meet every majority. Uncertain copies count only when all owners have answered.
    /// A chosen value is then missed only if every copy that acknowledged it is destroyed.
    pub fn copies_to_merge(
        &self,
        slot: Slot,
        member: NodeId,
        own: Seat,
        copies: &BTreeMap<NodeId, RangeCopy>,
    ) -> Option<BTreeSet<NodeId>> {
        let have_all_answered =
            self.placement(slot).owners().all(|id| copies.contains_key(&id) || !self.is_present(id));
        // Once this member has voted, a former acceptor's copy may have registers that were deleted and forgotten since.
        let is_current = |seat| match seat {
            Seat::Voting => true,
            Seat::Former => matches!(own, Seat::New | Seat::Former),
            Seat::New | Seat::Vacant => false,
        };
        let usable = |allows_uncertain: bool| {
            let seat = |id| {
                let copy = copies.get(&id).filter(|copy| allows_uncertain || !copy.is_uncertain)?;
                Some(copy.seat).filter(|&seat| is_current(seat))
            };
            self.copy_quorum(slot, member, own, seat)?;
            Some(copies.keys().copied().filter(|&id| seat(id).is_some()).collect())
        };
        usable(false).or_else(|| usable(have_all_answered))
    }

    /// Whether every owner of a slot that was not removed has reported its seat under this configuration.
    pub fn have_all_owners_reported(&self, slot: Slot, reports: &Reports) -> bool {
        let has_reported = |id| reports.get(&id).and_then(|report| self.seat(slot, report)).is_some();
        self.placement(slot).owners().all(|id| !self.is_present(id) || has_reported(id))
    }

    /// The slots whose owners all report and have too few whole copies to go on from: the latest writes may be lost.
    pub fn lost_registers(&self, reports: &Reports) -> Vec<Slot> {
        let is_lost = |&(slot, _): &(Slot, &Placement)| {
            let mut unseated = self.unseated(slot, reports).peekable();
            self.have_all_owners_reported(slot, reports)
                && unseated.peek().is_some()
                && unseated.all(|it| self.sources(slot, it, reports).is_none())
        };
        self.register_placements().filter(is_lost).map(|(slot, _)| slot).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chain::{Bucket, Change, ChangeError};
    use crate::{Copies, Founding, KeySpace, Name, Partitioner, Partitions, Tokens};

    const SLOT: Slot = Slot { partition: 0, n: 3 };

    fn founding() -> Founding {
        Founding {
            partitioner: Partitioner::Md5,
            partitions: Partitions::default(),
            n: Copies::default(),
            key_space: KeySpace::Bytes,
        }
    }

    fn name(name: char) -> Name {
        Name::new(name.to_string()).unwrap()
    }

    /// A cluster of these nodes with a bucket of registers, and the report of each as a complete acceptor.
    fn cluster(nodes: &str) -> (Configuration, Reports) {
        let bucket = Bucket { kind: Kind::Register, ..Bucket::new("registers") };
        let members = nodes.chars().map(|node| (name(node), Tokens::default()));
        let listed = Configuration::listed(founding(), vec![bucket], members);
        let none = Configuration::none(founding());
        let report = |id| {
            let seats = Some(Seats::default().following(&none, &listed, id, 0));
            (id, Report { version: listed.version.clone(), seats, ..Report::default() })
        };
        let reports = listed.present().map(report).collect();
        (listed, reports)
    }

    #[test]
    fn removing_a_dead_node_is_a_loss_only_if_a_quorum_is_not_intact() {
        let (configuration, mut reports) = cluster("abcd");
        reports.remove(&name('d').id());
        let removal = Change { remove: vec![name('d')], ..Change::default() };
        assert!(configuration.after(&removal, &reports).is_ok());
        reports.get_mut(&name('c').id()).unwrap().seats = Some(Seats::default());
        assert!(matches!(configuration.after(&removal, &reports), Err(ChangeError::DataLoss(_))));
    }

    /// The copies that node a merges. Those of a, b and c are `i`ntact, `u`ncertain, `l`ost, or `-` for no answer.
    fn merged(copies: &str) -> Option<String> {
        let copy = |(node, copy): (char, char)| {
            let seat = if copy == 'l' { Seat::Vacant } else { Seat::Voting };
            (copy != '-').then(|| (name(node).id(), RangeCopy { seat, is_uncertain: copy == 'u' }))
        };
        let copies = "abc".chars().zip(copies.chars()).filter_map(copy).collect();
        let merged = cluster("abc").0.copies_to_merge(SLOT, name('a').id(), Seat::Voting, &copies)?;
        Some("abc".chars().filter(|&node| merged.contains(&name(node).id())).collect())
    }

    #[test]
    fn a_range_is_recovered_from_intact_copies_that_meet_every_majority() {
        assert_eq!(merged("lii").as_deref(), Some("bc"));
        assert_eq!(merged("uii").as_deref(), Some("bc"));
        assert_eq!(merged("ili").as_deref(), Some("ac"));
        assert_eq!([merged("lli"), merged("li-"), merged("llu")], [None, None, None]);
    }

    #[test]
    fn uncertain_copies_count_only_when_all_owners_have_answered() {
        assert_eq!(merged("uuu").as_deref(), Some("abc"));
        assert_eq!(merged("lui").as_deref(), Some("bc"));
        assert_eq!([merged("ui-"), merged("uu-")], [None, None]);
    }
}
