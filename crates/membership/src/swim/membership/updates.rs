//! Applying membership updates: which updates override the known state, and the timers, gossip and events
//! that follow.

use std::net::SocketAddr;
use std::sync::Arc;

use super::Membership;
use crate::identity::NodeId;
use crate::swim::event::MembershipEvent;
use crate::swim::member::{Member, MemberState};
use crate::swim::record::MemberRecord;
use crate::swim::suspicion::Suspicion;
use crate::swim::time::MonotonicTime;
use crate::swim::timers::Timer;
use crate::swim::update::{ClaimedState, Update};
use crate::swim::wire::MEMBERS_MAX;

/// The origin of an update.
#[derive(Clone, Copy, Debug)]
pub(super) enum UpdateSource {
    /// This node's own probes and timers.
    Local,
    /// A datagram.
    Gossip {
        /// The address at which the sender serves records, if the sender is known.
        fetch_from: Option<SocketAddr>,
    },
    /// The response or request of an exchange.
    Exchange {
        /// The peer at the other end of the exchange.
        sender: NodeId,
        /// The address at which that peer serves records.
        fetch_from: SocketAddr,
        /// True if the update should be gossiped, because other nodes may not know it.
        rebroadcast: bool,
    },
}

impl UpdateSource {
    fn should_rebroadcast(self) -> bool {
        !matches!(self, Self::Exchange { rebroadcast: false, .. })
    }

    pub(super) fn fetch_from(self) -> Option<SocketAddr> {
        match self {
            Self::Local => None,
            Self::Gossip { fetch_from } => fetch_from,
            Self::Exchange { fetch_from, .. } => Some(fetch_from),
        }
    }
}

impl Membership {
    /// Applies `update` if it overrides the known state. `record` is the record that the update refers to, if
    /// it was included. Otherwise an update with a new record version waits until the record has been
    /// fetched.
    pub(super) fn apply_update(
        &mut self,
        now: MonotonicTime,
        update: Update,
        record: Option<Arc<MemberRecord>>,
        source: UpdateSource,
    ) {
        if update.subject == self.me.id() {
            return self.handle_update_about_self(now, update, record, source);
        }
        match self.peers.member(update.subject) {
            Some(known) if known.record_version() > update.record_version => self.counters.stale += 1,
            Some(known) if known.record_version() == update.record_version => {
                let update = downgrade_to_suspicion(update, known, source);
                if update.overrides(&known.update) {
                    let record = Arc::clone(&known.record);
                    self.adopt(now, update, record, source.should_rebroadcast());
                } else if known.update.overrides(&update) {
                    self.counters.stale += 1;
                } else {
                    self.confirm_suspicion(now, update, source);
                }
            }
            known => match record {
                Some(record)
                    if known.map_or(self.peers.len() < MEMBERS_MAX - 1, |member| {
                        member.record.name == record.name
                    }) =>
                {
                    if !self.defer_replacement(now, update, &record) {
                        self.adopt(now, update, record, source.should_rebroadcast());
                    }
                }
                // The member list is full, or two names hash to the same id.
                Some(_) => self.counters.rejected += 1,
                None => self.schedule_fetch(now, update, source.fetch_from()),
            },
        }
    }

    /// Marks a down member as left. If the member is running after all, it rejoins with a new generation.
    pub(super) fn mark_left(&mut self, now: MonotonicTime, member: NodeId) {
        if let Some(down) = self.peers.member(member).filter(|it| it.state() == MemberState::Down) {
            self.apply_update(
                now,
                Update { claim: ClaimedState::Left, ..down.update },
                None,
                UpdateSource::Local,
            );
        }
    }

    /// Counts another accuser of an existing suspicion. A suspicion received by push/pull does not count: it
    /// only repeats what the peer has heard, and is not an independent confirmation.
    fn confirm_suspicion(&mut self, now: MonotonicTime, update: Update, source: UpdateSource) {
        if let (ClaimedState::Suspect { by }, UpdateSource::Local | UpdateSource::Gossip { .. }) =
            (update.claim, source)
            && let Some(suspicion) = self.peers.suspicion_mut(update.subject)
            && suspicion.confirm(now, by)
        {
            self.timers.set(Timer::Suspicion(update.subject), suspicion.deadline());
            self.enqueue(now, update);
        }
    }

    fn adopt(&mut self, now: MonotonicTime, update: Update, record: Arc<MemberRecord>, rebroadcast: bool) {
        let mut member = Member { record, update, suspicion: None, changed_at: now };
        if let ClaimedState::Suspect { by } = update.claim {
            let suspicion = self.new_suspicion(now, by);
            self.timers.set(Timer::Suspicion(update.subject), suspicion.deadline());
            member.suspicion = Some(Box::new(suspicion));
        } else {
            self.timers.clear(Timer::Suspicion(update.subject));
        }
        let previous = self.peers.insert(member.clone());
        self.adjust_suspicions(now);
        if rebroadcast && update.claim != ClaimedState::Restored {
            self.enqueue(now, update);
        }
        if member.is_live() && !previous.as_ref().is_some_and(Member::is_live) {
            self.probe_order.insert(&mut self.rng, update.subject);
            if self.peers.live_count() == 1 {
                self.start_push_pull(now);
            }
        }
        self.update_contacts(now, &member, previous.as_ref());
        self.emit_change_events(&member, previous.as_ref());
    }

    fn new_suspicion(&self, now: MonotonicTime, accuser: NodeId) -> Suspicion {
        let (min, max) = self.config.suspicion_timeouts(self.live_count());
        Suspicion::new(now, accuser, min, max, self.confirmations, self.config.confirmation_grace)
    }

    /// Adjusts all suspicions to the number of peers that can now confirm one. The number changes when few
    /// unsuspected peers remain, and when this node concludes that it is the sole survivor.
    pub(super) fn adjust_suspicions(&mut self, now: MonotonicTime) {
        let confirmations = self.expected_confirmations();
        if std::mem::replace(&mut self.confirmations, confirmations) == confirmations {
            return;
        }
        for (subject, suspicion) in self.peers.suspicions_mut() {
            suspicion.set_expected_confirmations(now, confirmations);
            self.timers.set(Timer::Suspicion(subject), suspicion.deadline());
        }
    }

    /// Returns the number of confirmations to expect for a suspicion, at most the configured number.
    fn expected_confirmations(&self) -> u32 {
        // With at most one live peer there is no third node to confirm, and a sole survivor gets no
        // confirmations either.
        if self.peers.live_count() <= 1 || self.is_sole_survivor() {
            return 0;
        }
        // A node that suspects all its peers is probably isolated itself, so it still waits for one
        // confirmation.
        let unsuspected = u32::try_from(self.peers.unsuspected_count()).unwrap_or(u32::MAX);
        unsuspected.clamp(1, self.config.confirmations)
    }

    /// Emits the events for a change of a member's entry.
    fn emit_change_events(&mut self, member: &Member, previous: Option<&Member>) {
        let incarnation = member.member_incarnation();
        if previous.is_some_and(|previous| !previous.record.has_same_content(&member.record)) {
            self.emit(MembershipEvent::MetadataChanged { record: Arc::clone(&member.record) });
        }
        let before = previous.map(Member::state);
        let was_live =
            previous.is_some_and(|old| old.is_live() && old.record.is_same_process(&member.record));
        if member.is_live() && !was_live {
            self.emit(MembershipEvent::Up {
                record: Arc::clone(&member.record),
                incarnation: member.incarnation(),
            });
        }
        match member.state() {
            MemberState::Alive if was_live && before == Some(MemberState::Suspect) => {
                self.emit(MembershipEvent::Refuted(incarnation))
            }
            MemberState::Alive => {}
            MemberState::Suspect if was_live && before == Some(MemberState::Suspect) => {}
            MemberState::Suspect => self.emit(MembershipEvent::Suspect(incarnation)),
            MemberState::Down if before == Some(MemberState::Down) => {}
            MemberState::Down => self.emit(MembershipEvent::Down(incarnation)),
            MemberState::Left if before == Some(MemberState::Left) => {}
            MemberState::Left => self.emit(MembershipEvent::Left(incarnation)),
        }
    }
}

/// Turns a push/pull update that declares a live member down into a suspicion.
///
/// The peer's member list may be stale, and a suspicion gives the member time to refute. After a network
/// partition heals, this is also how the nodes on one side learn that the other side had declared them down.
fn downgrade_to_suspicion(update: Update, known: &Member, source: UpdateSource) -> Update {
    match (update.claim, source) {
        (ClaimedState::Down, UpdateSource::Exchange { sender, .. }) if known.is_live() => {
            Update { claim: ClaimedState::Suspect { by: sender }, ..update }
        }
        _ => update,
    }
}
