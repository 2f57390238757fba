//! Whether this member votes on the registers of a tree. A vote is given under the lock of the ledger, so that none falls between
//! a new configuration and the copies that are made under it.

use std::collections::BTreeSet;

use chinwag_membership::chain::{Change, Fence, Reports, Rule, Seat, Seats, Slot};
use chinwag_merkle::TreeId;
use chinwag_protocol::wire::Refusal;
use chinwag_storage::{Recovery, RegisterTables, Store, WriteError};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Ledger;
use crate::cluster::Cluster;
use crate::cluster::view::View;
use crate::cluster::wire::MemberResponse;
use crate::notes;
use crate::place::{slot_of, tree_of};

/// What is known of the seats that this member has yet to take.
#[derive(Debug)]
pub(super) struct Seating {
    /// Knows which replica groups have damaged votes.
    registers: RegisterTables,
    /// There may be some, or others than before.
    pub(super) due: Notify,
    /// Those that a proposer has asked for.
    wanted: Mutex<BTreeSet<Slot>>,
    /// Those whose loss an operator has accepted.
    salvaged: Mutex<BTreeSet<Slot>>,
    /// Vacant ones that have got a new epoch since they were lost.
    pub(super) renewed: Mutex<BTreeSet<Slot>>,
}

impl Seating {
    pub(super) fn new(store: &Store) -> Self {
        Self {
            registers: store.registers(),
            due: Notify::new(),
            wanted: Mutex::default(),
            salvaged: Mutex::default(),
            renewed: Mutex::default(),
        }
    }

    /// The seat that the ledger gives this node, or [`Seat::Vacant`] if the disk may have lost votes that it rests on.
    fn seat(&self, ledger: &Ledger, slot: Slot) -> Seat {
        match ledger.seats.of(&ledger.configuration, slot) {
            Seat::Voting | Seat::Former if self.registers.is_damaged(tree_of(slot)) => Seat::Vacant,
            seat => seat,
        }
    }
}

/// A seat that this member has yet to take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Unseated {
    pub(crate) tree: TreeId,
    pub(crate) fence: Fence,
    /// The seat in the ledger, which disregards disk damage.
    pub(crate) seat: Seat,
    /// See [`RegisterTables::damage_count`].
    damage_count: u64,
    /// Whether [`Cluster::renew`] must come first.
    pub(crate) needs_epoch: bool,
    /// Whether any copy will do.
    pub(crate) is_salvaged: bool,
}

/// Why this member gives no vote.
#[derive(Debug)]
pub(crate) enum NoVote {
    OtherEpoch,
    NoSeat,
}

impl From<NoVote> for MemberResponse {
    fn from(why: NoVote) -> Self {
        match why {
            NoVote::OtherEpoch => Self::OtherEpoch,
            NoVote::NoSeat => Self::Failed("it does not vote on these registers yet".to_owned()),
        }
    }
}

impl Cluster {
    /// Its seats, once it is sure to be the directory that the cluster knows.
    fn seats<'a>(&self, ledger: &'a Ledger) -> Option<&'a Seats> {
        let is_sure =
            ledger.configuration.names(self.me, ledger.identity) && self.chain.rollback.is_ruled_out();
        is_sure.then_some(&ledger.seats)
    }

    /// The seats that this node reports to others. A replica group with damaged votes is reported as vacant.
    pub(super) fn reported_seats(&self, ledger: &Ledger) -> Option<Seats> {
        let mut seats = self.seats(ledger)?.clone();
        for (slot, _) in ledger.configuration.register_placements() {
            if self.chain.seating.seat(ledger, slot) == Seat::Vacant {
                seats.vacate(slot);
            }
        }
        Some(seats)
    }

    /// Calls `vote` if this member is an acceptor of `tree` under `fence`; returns its number among them, too.
    pub(crate) fn as_acceptor<T>(
        &self,
        tree: TreeId,
        fence: Fence,
        vote: impl FnOnce() -> T,
    ) -> Result<(u8, T), NoVote> {
        let (ledger, slot) = (self.chain.ledger.lock(), slot_of(tree));
        let newest = &ledger.configuration;
        if newest.fence(slot) != fence && !Rule::Fenced.is_off() {
            return Err(NoVote::OtherEpoch);
        }
        let (number, _) = (0..)
            .zip(newest.placement(slot).readers().iter())
            .find(|(_, it)| **it == self.me)
            .ok_or(NoVote::NoSeat)?;
        self.seats(&ledger).ok_or(NoVote::NoSeat)?;
        if self.chain.seating.seat(&ledger, slot) != Seat::Voting {
            self.chain.seating.wanted.lock().insert(slot);
            return Err(NoVote::NoSeat);
        }
        self.chain.rollback.due.notify_one();
        Ok((number, vote()))
    }

    /// Calls `read` for one that copies `tree` under `fence`; returns the seat in the ledger, too.
    pub(crate) fn as_source<T>(
        &self,
        tree: TreeId,
        fence: Fence,
        read: impl FnOnce() -> T,
    ) -> Result<(Seat, T), NoVote> {
        let (ledger, slot) = (self.chain.ledger.lock(), slot_of(tree));
        if ledger.configuration.fence(slot) != fence && !Rule::Seal.is_off() {
            return Err(NoVote::OtherEpoch);
        }
        Ok((self.seats(&ledger).ok_or(NoVote::NoSeat)?.of(&ledger.configuration, slot), read()))
    }

    /// True if this node votes on `tree` under `fence`, and its disk has lost none of the votes.
    pub(crate) fn has_all_votes(&self, tree: TreeId, fence: Fence) -> bool {
        let ledger = self.chain.ledger.lock();
        let slot = slot_of(tree);
        ledger.configuration.fence(slot) == fence
            && self.seats(&ledger).is_some()
            && self.chain.seating.seat(&ledger, slot) == Seat::Voting
    }

    /// Waits until there may be seats to take.
    pub(crate) async fn seating_due(&self) {
        self.chain.seating.due.notified().await;
    }

    /// The seats that this member has yet to take.
    pub(crate) fn unseated(&self) -> Vec<Unseated> {
        let ledger = self.chain.ledger.lock();
        ledger
            .configuration
            .register_placements()
            .filter_map(|(slot, _)| self.unseated_at(&ledger, slot))
            .collect()
    }

    fn unseated_at(&self, ledger: &Ledger, slot: Slot) -> Option<Unseated> {
        let Ledger { configuration, seats, .. } = ledger;
        let seating = &self.chain.seating;
        let seat = seating.seat(ledger, slot);
        let is_acceptor =
            configuration.is_present(self.me) && configuration.placement(slot).readers().contains(&self.me);
        (is_acceptor && seat != Seat::Voting).then(|| Unseated {
            tree: tree_of(slot),
            fence: configuration.fence(slot),
            seat: seats.of(configuration, slot),
            damage_count: seating.registers.damage_count(),
            needs_epoch: seat == Seat::Vacant && !seating.renewed.lock().contains(&slot),
            is_salvaged: seating.salvaged.lock().contains(&slot),
        })
    }

    /// Whether a proposer has asked for this member's vote on a tree in vain.
    pub(crate) fn is_wanted(&self, tree: TreeId) -> bool {
        self.chain.seating.wanted.lock().contains(&slot_of(tree))
    }

    /// Has a new epoch decided for all that this member owns. Ballots that it promised and has lost are then of no use to anybody.
    pub(crate) async fn renew(&self) -> Result<(), Refusal> {
        let vacant = self.unseated().into_iter().filter(|it| it.needs_epoch).map(|it| slot_of(it.tree));
        let change = Change { renew: Some(self.me), ..Change::default() };
        let mut wish = |view: &View, reports: &Reports| {
            view.configuration.after(&change, reports).map_err(|error| Refusal::invalid(error.to_string()))
        };
        let identity = self.chain.ledger.lock().identity;
        self.decide(&mut wish).await?;
        if self.chain.ledger.lock().configuration.names(self.me, identity) {
            self.chain.seating.renewed.lock().extend(vacant);
        }
        Ok(())
    }

    /// Votes on trees that it has copied, unless anything about them has changed meanwhile.
    pub(crate) fn take_seats(&self, copied: &[Unseated]) {
        let (ledger, Seating { registers, wanted, salvaged, renewed, .. }) =
            (&mut *self.chain.ledger.lock(), &self.chain.seating);
        let mut seats = ledger.seats.clone();
        let slots = copied.iter().filter(|it| self.unseated_at(ledger, slot_of(it.tree)) == Some(**it));
        let slots: Vec<Slot> = slots.map(|it| slot_of(it.tree)).collect();
        slots.iter().for_each(|&slot| seats.take(&ledger.configuration, slot));
        if !slots.is_empty() && self.store.put_note(notes::SEATS, &notes::encode(&seats)).is_ok() {
            ledger.seats = seats;
            registers.mark_repaired(|tree| slots.contains(&slot_of(tree)));
            [wanted, salvaged, renewed].iter().for_each(|set| set.lock().retain(|it| !slots.contains(it)));
        }
    }

    /// Has this node look for replica groups whose votes it must copy again.
    pub(crate) fn votes_may_be_damaged(&self) {
        self.chain.seating.due.notify_one();
    }

    /// Has the store respond to newly found disk damage, while no vote is given or copied. See [`Store::recover`].
    pub(crate) fn recover_store(&self) -> Result<Option<Recovery>, WriteError> {
        let _no_votes_meanwhile = self.chain.ledger.lock();
        let recovery = self.store.recover();
        if !matches!(recovery, Ok(None)) {
            self.votes_may_be_damaged();
        }
        recovery
    }

    /// Takes in that an operator lets these slots go on from whatever is left of them.
    pub(crate) fn accept_loss(&self, slots: &[Slot]) {
        let ledger = self.chain.ledger.lock();
        let own = slots.iter().copied().filter(|&it| self.unseated_at(&ledger, it).is_some()).collect();
        *self.chain.seating.salvaged.lock() = own;
        self.chain.seating.due.notify_one();
    }
}
