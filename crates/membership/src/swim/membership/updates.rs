//! Taking in what is said of members: which news is believed, and what follows from it.

use std::net::SocketAddr;
use std::sync::Arc;

use super::Membership;
use crate::identity::NodeId;
use crate::swim::event::MembershipEvent;
use crate::swim::member::{LivenessState, Member};
use crate::swim::record::MemberRecord;
use crate::swim::suspicion::Suspicion;
use crate::swim::time::MonotonicTime;
use crate::swim::timers::Timer;
use crate::swim::update::{ClaimedState, Update};
use crate::swim::wire::MEMBERS_MAX;

/// Where an update comes from.
#[derive(Clone, Copy, Debug)]
pub(super) enum UpdateSource {
    /// This member's own probes and timers.
    Local,
    /// A datagram.
    Gossip {
        /// Where its sender can be asked for records, if the sender is known.
        fetch_from: Option<SocketAddr>,
    },
    /// An exchange of views.
    Exchange {
        /// The other side.
        sender: NodeId,
        /// Where it can be asked for records.
        fetch_from: SocketAddr,
        /// Whether it may be news to others as well.
        rebroadcast: bool,
    },
}

impl UpdateSource {
    fn should_rebroadcast(self) -> bool {
        !matches!(self, Self::Exchange { rebroadcast: false, .. })
    }

    fn fetch_from(self) -> Option<SocketAddr> {
        match self {
            Self::Local => None,
            Self::Gossip { fetch_from } => fetch_from,
            Self::Exchange { fetch_from, .. } => Some(fetch_from),
        }
    }
}

impl Membership {
    /// Believes the update if it is later than what is known. `record` is the one the update speaks of, if it came
    /// along; without it, a member's new edition has to wait until the record is fetched.
    pub(super) fn apply_update(
        &mut self,
        now: MonotonicTime,
        update: Update,
        record: Option<Arc<MemberRecord>>,
        source: UpdateSource,
    ) {
        if update.subject == self.me.id() {
            return self.handle_update_about_self(now, update, record, source.fetch_from());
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
                    self.adopt(now, update, record, source.should_rebroadcast());
                }
                // There is no room, or two names have one handle.
                Some(_) => self.counters.rejected += 1,
                None => self.schedule_fetch(now, update, source.fetch_from()),
            },
        }
    }

    /// Says goodbye for a member that is down. Should it run after all, it comes back with a new generation.
    pub(super) fn mark_left(&mut self, now: MonotonicTime, member: NodeId) {
        if let Some(down) = self.peers.member(member).filter(|it| it.state() == LivenessState::Down) {
            self.apply_update(
                now,
                Update { claim: ClaimedState::Left, ..down.update },
                None,
                UpdateSource::Local,
            );
        }
    }

    /// A suspicion that is known already, from another accuser. A view that was exchanged only repeats what its
    /// owner heard; it is no independent accusation.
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

    /// Adapts all suspicions to how many members can confirm one now. It changes where few are left who are not suspects
    /// themselves, and when the silence around this member turns out to be the others'.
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

    /// How many can be expected to confirm what one member suspects, up to as many as are wanted.
    fn expected_confirmations(&self) -> u32 {
        // To the last but one nobody can ever confirm anything, and to a deserted one nobody will.
        if self.peers.live_count() <= 1 || self.is_sole_survivor() {
            return 0;
        }
        // A member that suspects all others is more likely to be cut off itself: it waits as if there were one more.
        let unsuspected = u32::try_from(self.peers.unsuspected_count()).unwrap_or(u32::MAX);
        unsuspected.clamp(1, self.config.confirmations)
    }

    /// Tells the shell what has changed.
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
            LivenessState::Alive if was_live && before == Some(LivenessState::Suspect) => {
                self.emit(MembershipEvent::Refuted(incarnation))
            }
            LivenessState::Alive => {}
            LivenessState::Suspect if was_live && before == Some(LivenessState::Suspect) => {}
            LivenessState::Suspect => self.emit(MembershipEvent::Suspect(incarnation)),
            LivenessState::Down if before == Some(LivenessState::Down) => {}
            LivenessState::Down => self.emit(MembershipEvent::Down(incarnation)),
            LivenessState::Left if before == Some(LivenessState::Left) => {}
            LivenessState::Left => self.emit(MembershipEvent::Left(incarnation)),
        }
    }
}

/// What a view that was exchanged says of a member that counts as live here.
///
/// It may be old, so it must not kill: down becomes a suspicion, which the member itself can refute. This is also how
/// the members of one side of a healed partition learn that the other side had given them up.
fn downgrade_to_suspicion(update: Update, known: &Member, source: UpdateSource) -> Update {
    match (update.claim, source) {
        (ClaimedState::Down, UpdateSource::Exchange { sender, .. }) if known.is_live() => {
            Update { claim: ClaimedState::Suspect { by: sender }, ..update }
        }
        _ => update,
    }
}
