//! Names: refuting what is said of this member, outliving its former lives, and telling a restarted member from
//! an impostor.
//!
//! A name belongs to whoever answers under it. A newcomer at another address that claims the name of a live member is
//! put off until that member has been asked. If it answers, the newcomer is refused. If it does not, a newcomer with
//! the same data directory is its successor; one with another directory has to wait until the old one counts as down.
//! Members that were accepted on two sides of a partition are told apart by their generation: the lower one gives way.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::Membership;
use super::push_pull::ExchangePurpose;
use crate::swim::event::{JoinRejection, MembershipEvent};
use crate::swim::member::{LivenessState, Member};
use crate::swim::record::{MemberRecord, RecordVersion};
use crate::swim::time::MonotonicTime;
use crate::swim::update::{ClaimedState, Update};
use crate::swim::wire::{ProcessId, StreamRequest, SyncRejection, SyncRequest};

/// How long it counts whether a member whose name was claimed answered. Longer than the pause before the claimant
/// asks again.
const NAME_CHECK_AGE_MAX: Duration = Duration::from_secs(10);

/// The evidence that was gathered for each process that claimed a live member's name. Bounded by [`NAME_CHECK_AGE_MAX`].
///
/// Evidence counts only for the claimant that caused it. The member may have stopped since, and a later claimant may be its
/// own next start.
#[derive(Debug, Default)]
pub(super) struct NameChecks(BTreeMap<ProcessId, NameCheck>);

/// Whether an edition of a member was there when it was asked.
#[derive(Debug)]
struct NameCheck {
    record_version: RecordVersion,
    at: MonotonicTime,
    responded: bool,
}

impl Membership {
    /// Whether the sender may have the name it has.
    pub(super) fn check_name(&mut self, now: MonotonicTime, sync: &SyncRequest) -> Option<SyncRejection> {
        let subject = sync.record.id();
        if subject == self.me.id() {
            return self.check_own_name(sync);
        }
        let known = self.peers.member(subject)?;
        let (address, record_version) = (known.record.address, known.record_version());
        // Two processes cannot listen on one address, so a claimant at the same address is the successor. Members
        // that others have accepted are told apart by their generation, like everybody.
        if !known.is_live() || address == sync.record.address || sync.joined {
            return None;
        }
        let is_restart = known.record.directory_id == sync.record.directory_id;
        self.name_checks.0.retain(|_, check| now.since(check.at) <= NAME_CHECK_AGE_MAX);
        let claimant = sync.record.process_id();
        match self.name_checks.0.get(&claimant).filter(|check| check.record_version == record_version) {
            Some(NameCheck { responded: true, .. }) => {
                self.counters.rejected += 1;
                Some(SyncRejection::NameInUse { address })
            }
            Some(NameCheck { responded: false, .. }) if is_restart => None,
            Some(NameCheck { responded: false, .. }) => Some(SyncRejection::NameCheckPending),
            None => {
                if !self
                    .exchanges
                    .any(|purpose| matches!(purpose, ExchangePurpose::CheckNameHolder(known) if *known == claimant))
                {
                    let request = StreamRequest::Ping { parameters_digest: self.parameters_digest, target: subject };
                    let timeout = self.config.exchange_timeout;
                    self.open_exchange(now, address, ExchangePurpose::CheckNameHolder(claimant), &request, timeout);
                }
                Some(SyncRejection::NameCheckPending)
            }
        }
    }

    /// Somebody answers where the member whose name is claimed was last known to be.
    pub(super) fn on_name_holder_responded(
        &mut self,
        now: MonotonicTime,
        claimant: ProcessId,
        pong: ProcessId,
    ) {
        if let Some(known) = self.peers.member(claimant.id) {
            let (record_version, responded) = (known.record_version(), pong == known.record.process_id());
            self.name_checks.0.insert(claimant, NameCheck { record_version, at: now, responded });
        }
    }

    pub(super) fn on_name_holder_unreachable(&mut self, now: MonotonicTime, claimant: ProcessId) {
        if let Some(record_version) = self.peers.member(claimant.id).map(Member::record_version) {
            self.name_checks.0.insert(claimant, NameCheck { record_version, at: now, responded: false });
        }
    }

    /// Somebody speaks of this member, or of another with its name.
    pub(super) fn handle_update_about_self(
        &mut self,
        now: MonotonicTime,
        update: Update,
        record: Option<Arc<MemberRecord>>,
        fetch_from: Option<SocketAddr>,
    ) {
        let mine = self.me.record_version();
        if update.record_version < mine {
            // The accuser has missed this node's current record, and an acknowledged probe does not end a suspicion.
            if matches!(update.claim, ClaimedState::Suspect { .. } | ClaimedState::Down) {
                self.enqueue(now, self.me.update);
            }
            return;
        }
        if update.record_version > mine {
            return match record {
                Some(record) => self.handle_conflicting_record(now, &update, &record),
                None => self.schedule_fetch(now, update, fetch_from),
            };
        }
        match update.claim {
            ClaimedState::Restored | ClaimedState::Alive => {}
            ClaimedState::Suspect { .. } if update.incarnation >= self.incarnation() => {
                self.refute(now, update, LivenessState::Suspect);
            }
            ClaimedState::Down if update.incarnation >= self.incarnation() => {
                self.refute(now, update, LivenessState::Down)
            }
            // Whoever says so has missed the refutation: it rides on what is sent next, the answer to a probe first of all.
            ClaimedState::Suspect { .. } | ClaimedState::Down => self.enqueue(now, self.me.update),
            // Only a new generation returns from that.
            ClaimedState::Left => self.bump_generation(now, mine, LivenessState::Left),
        }
    }

    /// Somebody answers where another member was said to have this one's name.
    pub(super) fn on_conflicting_node_responded(
        &mut self,
        now: MonotonicTime,
        record_version: RecordVersion,
        at: SocketAddr,
        pong: ProcessId,
    ) {
        let mine = self.me.record.process_id();
        if pong.id == mine.id && pong != mine {
            let name = self.me.name().clone();
            self.emit(MembershipEvent::Rejected(JoinRejection::NameInUse { name, address: at }));
        } else {
            self.bump_generation(now, record_version, LivenessState::Alive);
        }
    }

    /// Goes on with a generation above `record_version`, if that is not below the own one.
    pub(super) fn bump_generation(
        &mut self,
        now: MonotonicTime,
        record_version: RecordVersion,
        accused_state: LivenessState,
    ) {
        let generation = record_version.generation.next();
        if record_version < self.me.record_version() || generation == self.me.record.generation {
            return;
        }
        let record = MemberRecord { generation, ..MemberRecord::clone(&self.me.record) };
        self.me = Member::new(now, Arc::new(record), ClaimedState::Alive);
        self.enqueue(now, self.me.update);
        self.emit(MembershipEvent::SelfAccused { accused_state, incarnation: self.me.member_incarnation() });
    }

    fn check_own_name(&self, sync: &SyncRequest) -> Option<SyncRejection> {
        let (mine, theirs) = (&self.me.record, &sync.record);
        if theirs.directory_id == mine.directory_id && theirs.address == mine.address {
            Some(SyncRejection::SelfConnection)
        } else if sync.joined && theirs.record_version() > self.me.record_version() {
            // It was accepted in my place; what I hear of it next is for me to act on.
            None
        } else {
            Some(SyncRejection::NameInUse { address: mine.address })
        }
    }

    /// There is a later record with this member's name: a former life the cluster remembers, or another member.
    fn handle_conflicting_record(&mut self, now: MonotonicTime, update: &Update, record: &MemberRecord) {
        let believed_live = matches!(update.claim, ClaimedState::Alive | ClaimedState::Suspect { .. });
        if record.address == self.me.record.address || !believed_live {
            return self.bump_generation(now, update.record_version, LivenessState::Alive);
        }
        if !self.exchanges.any(|purpose| matches!(purpose, ExchangePurpose::CheckConflictingNode(_))) {
            let request =
                StreamRequest::Ping { parameters_digest: self.parameters_digest, target: self.me.id() };
            let purpose = ExchangePurpose::CheckConflictingNode(update.record_version);
            self.open_exchange(now, record.address, purpose, &request, self.config.exchange_timeout);
        }
    }

    /// Proves that this member is alive. SWIM §4.2; being accused is a sign of poor health (Lifeguard §4.1).
    fn refute(&mut self, now: MonotonicTime, accusation: Update, accused_state: LivenessState) {
        let Some(incarnation) = accusation.incarnation.next() else {
            return self.bump_generation(now, accusation.record_version, accused_state);
        };
        self.me.update.incarnation = incarnation;
        self.degrade_health(1);
        self.enqueue(now, self.me.update);
        self.emit(MembershipEvent::SelfAccused { accused_state, incarnation: self.me.member_incarnation() });
    }
}
