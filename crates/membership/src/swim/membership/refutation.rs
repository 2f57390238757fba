//! Refutation and name conflicts: refutes accusations against this node, supersedes its earlier generations,
//! and distinguishes a restarted node from a second node with the same name.
//!
//! A name belongs to the node that responds under it. If a joining node at another address claims the name of
//! a live member, the decision is deferred until that member has been pinged. If the member responds, the
//! joining node is rejected. If not, a joining node with the same data directory is accepted as the member's
//! restart, and one with another data directory must wait until the member is declared down. If two nodes
//! with one name were accepted on different sides of a network partition, the lower generation yields.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::Membership;
use super::push_pull::ExchangePurpose;
use crate::swim::event::{JoinRejection, MembershipEvent};
use crate::swim::member::{Member, MemberState};
use crate::swim::record::{MemberRecord, ProcessId, RecordVersion};
use crate::swim::time::MonotonicTime;
use crate::swim::update::{ClaimedState, Update};
use crate::swim::wire::{StreamRequest, SyncRejection, SyncRequest};

/// How long the result of pinging a name's holder stays valid. It is longer than the claimant's retry
/// backoff.
const NAME_CHECK_AGE_MAX: Duration = Duration::from_secs(10);

/// The result of the name check for each process that claimed a live member's name. Bounded by
/// [`NAME_CHECK_AGE_MAX`].
///
/// A result applies only to the claimant that caused the check. The member may have stopped since, and a
/// later claimant may be its own restart.
#[derive(Debug, Default)]
pub(super) struct NameChecks(BTreeMap<ProcessId, NameCheck>);

/// Records whether a member, at a given record version, responded to a ping.
#[derive(Debug)]
struct NameCheck {
    record_version: RecordVersion,
    at: MonotonicTime,
    responded: bool,
}

impl Membership {
    /// Returns the reason to reject the sender, if its name conflicts with that of a live member.
    pub(super) fn check_name(&mut self, now: MonotonicTime, sync: &SyncRequest) -> Option<SyncRejection> {
        let subject = sync.record.id();
        if subject == self.me.id() {
            return self.check_own_name(sync);
        }
        let known = self.peers.member(subject)?;
        let address = known.record.address;
        let record_version = known.record_version();
        // Two processes cannot listen on one address, so a claimant at the same address is a restart. A
        // claimant that other nodes have already accepted is ordered by its generation, like any other
        // update.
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

    /// Records the response from the last known address of the member whose name is claimed.
    pub(super) fn on_name_holder_responded(
        &mut self,
        now: MonotonicTime,
        claimant: ProcessId,
        pong: ProcessId,
    ) {
        if let Some(known) = self.peers.member(claimant.id) {
            let record_version = known.record_version();
            let responded = pong == known.record.process_id();
            self.name_checks.0.insert(claimant, NameCheck { record_version, at: now, responded });
        }
    }

    pub(super) fn on_name_holder_unreachable(&mut self, now: MonotonicTime, claimant: ProcessId) {
        if let Some(record_version) = self.peers.member(claimant.id).map(Member::record_version) {
            self.name_checks.0.insert(claimant, NameCheck { record_version, at: now, responded: false });
        }
    }

    /// Handles an update about this node, or about another node with the same name.
    pub(super) fn handle_update_about_self(
        &mut self,
        now: MonotonicTime,
        update: Update,
        record: Option<Arc<MemberRecord>>,
        fetch_from: Option<SocketAddr>,
    ) {
        let mine = self.me.record_version();
        if update.record_version < mine {
            // The accuser has missed this node's current record, and an acknowledged probe does not end a
            // suspicion.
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
                self.refute(now, update, MemberState::Suspect);
            }
            ClaimedState::Down if update.incarnation >= self.incarnation() => {
                self.refute(now, update, MemberState::Down)
            }
            // The sender has missed the refutation. Requeue it, so that it is piggybacked on the next
            // messages, starting with the ack if this is a probe.
            ClaimedState::Suspect { .. } | ClaimedState::Down => self.enqueue(now, self.me.update),
            // Only a new generation overrides the left state.
            ClaimedState::Left => self.bump_generation(now, mine, MemberState::Left),
        }
    }

    /// Handles the response from the address at which another node reportedly uses this node's name.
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
            self.bump_generation(now, record_version, MemberState::Alive);
        }
    }

    /// Continues with a generation above that of `record_version`, unless `record_version` is older than this
    /// node's record.
    pub(super) fn bump_generation(
        &mut self,
        now: MonotonicTime,
        record_version: RecordVersion,
        accused_state: MemberState,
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
        let mine = &self.me.record;
        let theirs = &sync.record;
        if theirs.directory_id == mine.directory_id && theirs.address == mine.address {
            Some(SyncRejection::SelfConnection)
        } else if sync.joined && theirs.record_version() > self.me.record_version() {
            // The cluster accepted the sender in place of this node. This node resolves the conflict when it
            // applies the sender's update.
            None
        } else {
            Some(SyncRejection::NameInUse { address: mine.address })
        }
    }

    /// Handles a newer record with this node's name. It comes either from an earlier run that the cluster
    /// remembers, or from another node.
    fn handle_conflicting_record(&mut self, now: MonotonicTime, update: &Update, record: &MemberRecord) {
        let believed_live = matches!(update.claim, ClaimedState::Alive | ClaimedState::Suspect { .. });
        if record.address == self.me.record.address || !believed_live {
            return self.bump_generation(now, update.record_version, MemberState::Alive);
        }
        if !self.exchanges.any(|purpose| matches!(purpose, ExchangePurpose::CheckConflictingNode(_))) {
            let request =
                StreamRequest::Ping { parameters_digest: self.parameters_digest, target: self.me.id() };
            let purpose = ExchangePurpose::CheckConflictingNode(update.record_version);
            self.open_exchange(now, record.address, purpose, &request, self.config.exchange_timeout);
        }
    }

    /// Refutes an accusation by raising the incarnation (SWIM §4.2). Being accused also worsens local health
    /// (Lifeguard §4.1).
    fn refute(&mut self, now: MonotonicTime, accusation: Update, accused_state: MemberState) {
        let Some(incarnation) = accusation.incarnation.next() else {
            return self.bump_generation(now, accusation.record_version, accused_state);
        };
        self.me.update.incarnation = incarnation;
        self.degrade_health(1);
        self.enqueue(now, self.me.update);
        self.emit(MembershipEvent::SelfAccused { accused_state, incarnation: self.me.member_incarnation() });
    }
}
