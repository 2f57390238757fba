//! Reconnection: seeds and down members are retried indefinitely with jittered backoff, so that the cluster
//! merges after a network partition heals and a restarted seed is found again.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use super::Membership;
use super::push_pull::ExchangePurpose;
use crate::identity::NodeId;
use crate::swim::event::MembershipEvent;
use crate::swim::member::{Member, MemberState};
use crate::swim::time::MonotonicTime;
use crate::swim::timers::Timer;

/// The maximum number of seeds. Further seeds are ignored. A few seeds are enough for a cluster of any size.
pub const SEEDS_MAX: usize = 128;

/// The maximum number of contact attempts in flight. Further attempts are delayed.
const CONTACTS_IN_FLIGHT_MAX: usize = 16;

/// The first pause before a peer that is checking this node's name is asked again. It doubles with each attempt.
const PENDING_RETRY_MIN: Duration = Duration::from_millis(5);
/// The longest such pause.
const PENDING_RETRY_MAX: Duration = Duration::from_millis(200);

/// The addresses to reconnect to. The size is bounded by [`SEEDS_MAX`] and the number of members.
#[derive(Debug, Default)]
pub(super) struct Contacts {
    /// The seeds, each with the member that last responded at its address.
    seeds: BTreeMap<SocketAddr, Option<NodeId>>,
    /// The addresses to retry, at which no live member is known.
    pending: BTreeMap<SocketAddr, Contact>,
}

#[derive(Debug)]
struct Contact {
    /// The number of attempts since the address was last reached.
    attempts: u32,
    due: MonotonicTime,
    in_flight: bool,
}

impl Contacts {
    /// Stops trying `address` permanently.
    pub(super) fn forget(&mut self, address: SocketAddr) {
        self.seeds.remove(&address);
        self.pending.remove(&address);
    }

    pub(super) fn is_seed(&self, address: SocketAddr) -> bool {
        self.seeds.contains_key(&address)
    }

    /// Returns the seeds that lead to `member`.
    fn seeds_of(&self, member: &Member) -> Vec<SocketAddr> {
        let met = |(address, met): (&SocketAddr, &Option<NodeId>)| {
            (*address == member.record.address || *met == Some(member.id())).then_some(*address)
        };
        self.seeds.iter().filter_map(met).collect()
    }

    fn in_flight(&self) -> usize {
        self.pending.values().filter(|contact| contact.in_flight).count()
    }

    /// Returns the idle address with the earliest due time, and that time.
    fn next(&self) -> Option<(MonotonicTime, SocketAddr)> {
        let idle = self.pending.iter().filter(|(_, contact)| !contact.in_flight);
        idle.map(|(address, contact)| (contact.due, *address)).min()
    }
}

impl Membership {
    pub(super) fn join(&mut self, now: MonotonicTime, seeds: Vec<SocketAddr>) {
        self.contacts.seeds.retain(|address, _| seeds.contains(address));
        for seed in seeds {
            if seed != self.me.record.address && self.contacts.seeds.len() < SEEDS_MAX {
                self.contacts.seeds.entry(seed).or_insert(None);
                self.schedule_contact(seed, now);
            }
        }
    }

    /// Schedules attempts to reach `address`, unless they are already scheduled.
    pub(super) fn schedule_contact(&mut self, address: SocketAddr, due: MonotonicTime) {
        if address == self.me.record.address {
            return;
        }
        self.contacts.pending.entry(address).or_insert(Contact { attempts: 0, due, in_flight: false });
        self.timers.set_no_later_than(Timer::Contact, due);
    }

    /// Starts the attempts that are due.
    pub(super) fn contact_due_addresses(&mut self, now: MonotonicTime) {
        let mut in_flight = self.contacts.in_flight();
        while in_flight < CONTACTS_IN_FLIGHT_MAX
            && let Some((due, address)) = self.contacts.next()
        {
            if due > now {
                self.timers.set_no_later_than(Timer::Contact, due);
                break;
            }
            if self.should_contact(address) {
                self.start_contact(now, address);
                in_flight += 1;
            } else {
                self.contacts.pending.remove(&address);
            }
        }
    }

    /// Records that member `by` responded at `address`.
    pub(super) fn on_contact_succeeded(&mut self, now: MonotonicTime, address: SocketAddr, by: NodeId) {
        if let Some(last_responder) = self.contacts.seeds.get_mut(&address) {
            *last_responder = Some(by);
        }
        if let Some(contact) = self.contacts.pending.get_mut(&address) {
            contact.attempts = 1;
        }
        self.finish_contact(now, address);
    }

    pub(super) fn on_contact_failed(&mut self, now: MonotonicTime, address: SocketAddr) {
        self.finish_contact(now, address);
        if let (Some(contact), true) =
            (self.contacts.pending.get(&address), self.contacts.seeds.contains_key(&address))
        {
            let attempts = contact.attempts;
            self.emit(MembershipEvent::SeedUnreachable { address, attempts });
        }
    }

    /// Shortens the backoff of `address`, whose node has not yet decided whether to accept this node.
    pub(super) fn on_contact_deferred(&mut self, now: MonotonicTime, address: SocketAddr) {
        let Some(contact) = self.contacts.pending.get_mut(&address) else { return };
        let attempts = contact.attempts;
        contact.due = now + (PENDING_RETRY_MIN * (1 << attempts.min(8))).min(PENDING_RETRY_MAX);
        let is_alone = self.peers.live_count() == 0;
        self.emit(MembershipEvent::AwaitingAcceptance { address, attempts, is_alone });
    }

    /// Marks the attempt as finished, whatever its outcome, so that another can start.
    pub(super) fn finish_contact(&mut self, now: MonotonicTime, address: SocketAddr) {
        if let Some(contact) = self.contacts.pending.get_mut(&address) {
            contact.in_flight = false;
            let due = contact.due.max(now);
            self.timers.set_no_later_than(Timer::Contact, due);
        }
    }

    /// Updates the addresses to retry after a member's entry has changed. Live members need no reconnection.
    pub(super) fn update_contacts(&mut self, now: MonotonicTime, member: &Member, previous: Option<&Member>) {
        if let Some(moved) = previous.filter(|previous| previous.record.address != member.record.address) {
            self.contacts.pending.remove(&moved.record.address);
            for seed in self.contacts.seeds_of(moved) {
                self.schedule_contact(seed, now);
            }
        }
        if member.is_live() {
            self.contacts.pending.remove(&member.record.address);
            for seed in self.contacts.seeds_of(member) {
                self.contacts.pending.remove(&seed);
            }
            return;
        }
        let backoff = self.config.contact_backoff(0, self.live_count());
        let due = now + self.jitter(backoff);
        match member.state() {
            MemberState::Down => self.schedule_contact(member.record.address, due),
            MemberState::Alive | MemberState::Suspect | MemberState::Left => {
                self.contacts.pending.remove(&member.record.address);
            }
        }
        for seed in self.contacts.seeds_of(member) {
            self.schedule_contact(seed, due);
        }
    }

    fn start_contact(&mut self, now: MonotonicTime, address: SocketAddr) {
        let live = self.live_count();
        let attempts = self.contacts.pending.get(&address).map_or(0, |contact| contact.attempts);
        let backoff = self.config.contact_backoff(attempts, live);
        let backoff = self.jitter(backoff);
        if let Some(contact) = self.contacts.pending.get_mut(&address) {
            contact.attempts = contact.attempts.saturating_add(1);
            contact.due = now + backoff;
            contact.in_flight = true;
        }
        // Time out before the next attempt is due, so that this one does not delay it: the first attempt
        // after a start often reaches a node that is not listening yet.
        let timeout = backoff.min(self.config.exchange_timeout);
        let request = self.sync_request();
        self.open_exchange(now, address, ExchangePurpose::Contact(address), &request, timeout);
    }

    /// Returns true if `address` belongs to a seed or a down member, and no live member is known there.
    fn should_contact(&self, address: SocketAddr) -> bool {
        let seed = self.contacts.seeds.get(&address);
        let responder_is_live =
            seed.copied().flatten().is_some_and(|responder| self.peers.is_live(responder));
        let mut down = false;
        for member in self.peers.iter().filter(|member| member.record.address == address) {
            if member.is_live() {
                return false;
            }
            down |= member.state() == MemberState::Down;
        }
        !responder_is_live && (seed.is_some() || down)
    }
}
