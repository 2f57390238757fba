//! Refutation: refutes accusations against this node, and supersedes its earlier generations.

use std::sync::Arc;

use super::Membership;
use super::push_pull::ExchangePurpose;
use super::updates::UpdateSource;
use crate::swim::event::MembershipEvent;
use crate::swim::member::{Member, MemberState};
use crate::swim::record::{MemberRecord, ProcessId, RecordVersion};
use crate::swim::time::MonotonicTime;
use crate::swim::update::{ClaimedState, Update};
use crate::swim::wire::StreamRequest;

impl Membership {
    /// Handles an update about this node, or about another node with the same name.
    pub(super) fn handle_update_about_self(
        &mut self,
        now: MonotonicTime,
        update: Update,
        record: Option<Arc<MemberRecord>>,
        source: UpdateSource,
    ) {
        let mine = self.me.record_version();
        // The sender may know another process under this node's name. A push/pull updates the sender, or else the
        // sender refuses this node.
        if let UpdateSource::Gossip { fetch_from: Some(sender) } = source
            && update.claim == ClaimedState::Alive
            && update.record_version != mine
        {
            self.sync_with(now, sender);
        }
        if update.record_version < mine {
            // The accuser has missed this node's current record, and an acknowledged probe does not end a
            // suspicion.
            if matches!(update.claim, ClaimedState::Suspect { .. } | ClaimedState::Down | ClaimedState::Left)
            {
                self.enqueue(now, self.me.update);
            }
            return;
        }
        if update.record_version > mine {
            return match record {
                Some(record) => self.handle_conflicting_record(now, &update, &record),
                None => self.schedule_fetch(now, update, source.fetch_from()),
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

    /// Handles the response from the address at which another node reportedly uses this node's name. If that node is
    /// running, the peers decide the conflict.
    pub(super) fn on_conflicting_node_responded(
        &mut self,
        now: MonotonicTime,
        record_version: RecordVersion,
        pong: ProcessId,
    ) {
        let mine = self.me.record.process_id();
        if pong.id != mine.id || pong == mine {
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

    /// Handles a newer record with this node's name. It comes either from an earlier run that the cluster
    /// remembers, or from another node.
    fn handle_conflicting_record(&mut self, now: MonotonicTime, update: &Update, record: &MemberRecord) {
        if record.address == self.me.record.address || !update.claim.is_live() {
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
