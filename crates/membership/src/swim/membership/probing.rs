//! The failure detector: one probe round per interval, indirect probes, and the local health score that
//! lengthens rounds.
//!
//! See Das, Gupta and Motivala, "SWIM: Scalable Weakly-consistent Infection-style Process Group Membership
//! Protocol", 2002, §3.1 and §4.3. Local health and nacks are from Dadgar, Phillips and Currey, "Lifeguard:
//! Local Health Awareness for More Accurate Failure Detection", 2018, §4.1.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tracing::trace;

use super::Membership;
use super::push_pull::ExchangePurpose;
use super::updates::UpdateSource;
use crate::identity::NodeId;
use crate::swim::member::{Member, MemberState};
use crate::swim::time::MonotonicTime;
use crate::swim::timers::Timer;
use crate::swim::update::{ClaimedState, Update};
use crate::swim::wire::{Message, ProbeNumber, ShortId, StreamRequest};

/// The maximum number of indirect probes in flight on behalf of peers. Further requests are dropped.
const RELAYS_MAX: usize = 256;

/// The fraction of the probe timeout after which a helper sends a nack. The nack must reach the requester
/// before its round ends, because missing nacks worsen the requester's local health.
const NACK_TIMEOUT_FRACTION: f64 = 0.8;

/// The fraction of the probe timeout to wait for indirect probes before also pinging over a reliable stream.
/// It is small, because the stream may need the rest of the round for retransmissions. Most helpers still
/// respond sooner, so that no stream is opened.
const STREAM_PING_DELAY_FRACTION: f64 = 0.1;

#[derive(Debug)]
pub(super) struct ProbeState {
    round: Option<ProbeRound>,
    /// The sequence number of the last ping sent, direct or relayed. It starts at a random value, so that an
    /// ack meant for a previous run does not match.
    seq: ProbeNumber,
    relays: BTreeMap<ProbeNumber, RelayedProbe>,
    health: u8,
    /// The time of the last message from any peer.
    last_peer_message: MonotonicTime,
    /// The time of the last client request that the driver reported.
    last_client_request: MonotonicTime,
}

#[derive(Debug)]
struct ProbeRound {
    seq: ProbeNumber,
    target: NodeId,
    /// The number of probe intervals until the round fails.
    intervals_left: u32,
    helpers_asked: usize,
    /// The helpers that have sent neither an ack nor a nack.
    helpers_silent: Vec<NodeId>,
}

#[derive(Debug)]
struct RelayedProbe {
    requester: SocketAddr,
    requester_id: NodeId,
    seq: ProbeNumber,
}

impl ProbeState {
    pub(super) fn new(seq: u16, now: MonotonicTime) -> Self {
        let round = None;
        let relays = BTreeMap::new();
        Self {
            round,
            seq: ProbeNumber(seq),
            relays,
            health: 0,
            last_peer_message: now,
            last_client_request: now,
        }
    }

    pub(super) fn health(&self) -> u8 {
        self.health
    }

    fn next_seq(&mut self) -> ProbeNumber {
        self.seq = ProbeNumber(self.seq.0.wrapping_add(1));
        self.seq
    }
}

impl Membership {
    /// Fails the current round if it has run out of intervals, and starts the next one. Rounds never overlap:
    /// while poor local health lengthens a round, ticks start no new probe.
    pub(super) fn probe(&mut self, now: MonotonicTime) {
        self.timers.set(Timer::Probe, now + self.config.probe_interval);
        if let Some(round) = &mut self.probing.round {
            round.intervals_left -= 1;
            if round.intervals_left > 0 {
                return;
            }
        }
        if let Some(round) = self.probing.round.take() {
            self.on_round_failed(now, &round);
        }
        let horizon = self.config.gossip_to_down;
        let view = &self.peers;
        let target = self.probe_order.next(
            &mut self.rng,
            |id| view.is_live(id),
            |id| view.member(id).is_some_and(|member| member.is_gossip_target(now, horizon)),
        );
        let Some(target) = target else { return };
        let seq = self.probing.next_seq();
        let intervals_left = u32::from(self.probing.health) + 1;
        let helpers_asked = 0;
        let helpers_silent = Vec::new();
        self.probing.round = Some(ProbeRound { seq, target, intervals_left, helpers_asked, helpers_silent });
        self.timers.set(Timer::ProbeTimeout, now + self.config.probe_timeout);
        self.send_to(target, Message::Ping { seq, target: target.into() });
    }

    /// Starts indirect probes, because the direct ping timed out.
    pub(super) fn on_probe_timeout(&mut self, now: MonotonicTime) {
        let Some(&ProbeRound { seq, target, .. }) = self.probing.round.as_ref() else { return };
        let helpers = self.send_indirect_pings(seq, target);
        let delay_fraction = if helpers.is_empty() { 0.0 } else { STREAM_PING_DELAY_FRACTION };
        self.timers.set(Timer::StreamPing, now + self.config.probe_timeout.mul_f64(delay_fraction));
        if let Some(round) = &mut self.probing.round {
            round.helpers_asked = helpers.len();
            round.helpers_silent = helpers;
        }
    }

    /// Has other nodes ping `target`, outside any probe round. Returns the number that their acks carry.
    pub(super) fn ping_through_peers(&mut self, target: NodeId) -> ProbeNumber {
        let seq = self.probing.next_seq();
        self.send_indirect_pings(seq, target);
        seq
    }

    /// Asks a few random peers to ping `target`, and returns those peers.
    fn send_indirect_pings(&mut self, seq: ProbeNumber, target: NodeId) -> Vec<NodeId> {
        let wanted = usize::from(self.config.indirect_probes);
        let helpers = self.probe_order.pick(&mut self.rng, wanted, |id| {
            id != target && self.peers.member(id).is_some_and(|member| member.state() == MemberState::Alive)
        });
        for helper in &helpers {
            self.send_to(*helper, Message::IndirectPing { seq, target });
        }
        helpers
    }

    /// Pings the target over a reliable stream.
    pub(super) fn stream_ping(&mut self, now: MonotonicTime) {
        let Some(&ProbeRound { seq, target, .. }) = self.probing.round.as_ref() else { return };
        if let Some(address) = self.peers.member(target).map(|member| member.record.address) {
            let request = StreamRequest::Ping { parameters_digest: self.parameters_digest, target };
            let timeout = self.config.exchange_timeout;
            self.open_exchange(now, address, ExchangePurpose::Probe { seq, target }, &request, timeout);
        }
    }

    pub(super) fn handle_ping(
        &mut self,
        from: SocketAddr,
        sender: NodeId,
        seq: ProbeNumber,
        target: ShortId,
    ) {
        if target == self.me.id().into() {
            self.send(from, sender, Message::Ack { seq });
        } else {
            self.counters.misdirected += 1;
        }
    }

    /// Handles an ack, for this node's probe round, a probe relayed on behalf of a peer, or the check of a name.
    pub(super) fn handle_ack(&mut self, now: MonotonicTime, seq: ProbeNumber) {
        if self.probing.round.take_if(|round| round.seq == seq).is_some() {
            self.timers.clear(Timer::ProbeTimeout);
            self.timers.clear(Timer::StreamPing);
            self.probing.health = self.probing.health.saturating_sub(1);
        } else if let Some(relay) = self.probing.relays.remove(&seq) {
            trace!(%now, requester = %relay.requester_id, "relaying an ack");
            self.timers.clear(Timer::Relay(seq));
            self.send(relay.requester, relay.requester_id, Message::Ack { seq: relay.seq });
        } else if !self.on_holder_acked(seq) {
            self.counters.unexpected += 1;
        }
    }

    pub(super) fn handle_nack(&mut self, seq: ProbeNumber, helper: NodeId) {
        if let Some(round) = self.probing.round.as_mut().filter(|round| round.seq == seq) {
            round.helpers_silent.retain(|silent| *silent != helper);
        }
    }

    /// Probes `target` on behalf of `sender`.
    pub(super) fn handle_indirect_ping(
        &mut self,
        now: MonotonicTime,
        from: SocketAddr,
        sender: NodeId,
        requester_seq: ProbeNumber,
        target: NodeId,
    ) {
        if self.peers.member(target).is_none() {
            return self.send(from, sender, Message::Nack { seq: requester_seq });
        }
        if self.probing.relays.len() >= RELAYS_MAX {
            return;
        }
        let seq = self.probing.next_seq();
        self.probing
            .relays
            .insert(seq, RelayedProbe { requester: from, requester_id: sender, seq: requester_seq });
        self.timers.set(Timer::Relay(seq), now + self.config.probe_timeout.mul_f64(NACK_TIMEOUT_FRACTION));
        self.send_to(target, Message::Ping { seq, target: target.into() });
    }

    pub(super) fn on_relay_timeout(&mut self, seq: ProbeNumber) {
        if let Some(relay) = self.probing.relays.remove(&seq) {
            self.send(relay.requester, relay.requester_id, Message::Nack { seq: relay.seq });
        }
    }

    /// Declares a suspect down, because it did not refute in time.
    pub(super) fn on_suspicion_timeout(&mut self, now: MonotonicTime, due: MonotonicTime, subject: NodeId) {
        // If this node was itself stalled, for example by a pause or a suspended machine, a refutation may
        // still be waiting to be read.
        let was_stalled = now.since(due) > self.config.probe_interval;
        if was_stalled
            && let Some(suspicion) = self.peers.suspicion_mut(subject)
            && suspicion.postpone(now)
        {
            return self.timers.set(Timer::Suspicion(subject), suspicion.deadline());
        }
        if let Some(suspect) = self.peers.member(subject) {
            let update = Update { claim: ClaimedState::Down, ..suspect.update };
            self.apply_update(now, update, None, UpdateSource::Local);
        }
    }

    /// Records that a message from any peer arrived.
    pub(super) fn record_peer_message(&mut self, now: MonotonicTime) {
        let was_sole_survivor = self.is_sole_survivor();
        self.probing.last_peer_message = now;
        if was_sole_survivor {
            self.adjust_suspicions(now);
        }
    }

    /// Records that a client reached this node. If no peer does, the peers must have failed, so local health
    /// is reset and probing returns to its normal rate.
    pub(super) fn record_client_request(&mut self, now: MonotonicTime, at: MonotonicTime) {
        self.probing.last_client_request = at;
        if self.is_sole_survivor() {
            self.probing.health = 0;
            if let Some(round) = &mut self.probing.round {
                round.intervals_left = 1;
            }
            self.adjust_suspicions(now);
        }
    }

    /// Returns true if the cluster is small, and clients reach this node but no peer does.
    ///
    /// A node that is isolated or overloaded hears from neither, and must not conclude that its peers have
    /// failed. An isolated node may still hear from clients on its own machine, but then the peers are
    /// unreachable for all requests that it serves.
    pub(super) fn is_sole_survivor(&self) -> bool {
        self.config.is_small_cluster(self.live_count())
            && self.probing.last_client_request > self.probing.last_peer_message + self.config.probe_interval
    }

    pub(super) fn degrade_health(&mut self, by: usize) {
        let by = u8::try_from(by).unwrap_or(u8::MAX);
        self.probing.health = self.probing.health.saturating_add(by).min(self.config.health_max);
    }

    fn on_round_failed(&mut self, now: MonotonicTime, round: &ProbeRound) {
        // Helpers that do not even send a nack indicate a problem with this node rather than with the target.
        // In a small cluster, however, several peers may have failed at once, so a single nack shows that
        // this node is healthy.
        let asked = round.helpers_asked;
        let silent = round.helpers_silent.len();
        let is_excused = silent < asked && self.config.is_small_cluster(self.live_count());
        self.degrade_health(if asked == 0 {
            1
        } else if is_excused {
            0
        } else {
            silent
        });
        // A sole survivor suspects all its peers, not only the target.
        let is_silent =
            |member: &&Member| member.is_live() && (member.id() == round.target || self.is_sole_survivor());
        let silent: Vec<Update> = self.peers.iter().filter(is_silent).map(|member| member.update).collect();
        for update in silent {
            self.apply_update(
                now,
                Update { claim: ClaimedState::Suspect { by: self.me.id() }, ..update },
                None,
                UpdateSource::Local,
            );
        }
    }
}
