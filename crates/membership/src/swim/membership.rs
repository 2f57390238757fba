//! The SWIM state machine: its state, and the dispatch of inputs and timers to the submodules that implement
//! the protocol.
//!
//! See Das, Gupta and Motivala, "SWIM: Scalable Weakly-consistent Infection-style Process Group Membership
//! Protocol", 2002, and Dadgar, Phillips and Currey, "Lifeguard: Local Health Awareness for More Accurate
//! Failure Detection", 2018.

mod dissemination;
mod fetching;
mod name_conflicts;
mod probing;
mod push_pull;
mod reconnect;
mod refutation;
mod updates;

use std::collections::VecDeque;
use std::iter;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tracing::debug;

use self::fetching::PendingFetches;
use self::name_conflicts::NameConflicts;
use self::probing::ProbeState;
use self::push_pull::PendingExchanges;
use self::reconnect::Contacts;
use super::config::ValidatedConfig;
use super::event::{ExchangeId, MembershipEvent, SwimCounters, SwimInput, SwimOutput};
use super::member::{Member, MemberList};
use super::parameters::ClusterParameters;
use super::probe_order::ProbeOrder;
use super::queue::GossipQueue;
use super::record::{Incarnation, MemberMetadata, MemberRecord, MemberRecordError, PersistedMember};
use super::time::MonotonicTime;
use super::timers::{Timer, Timers};
use super::update::ClaimedState;
use super::wire::{Datagram, MEMBERS_MAX, Message, StreamRequest, StreamResponse, WireError};
use crate::identity::NodeId;

pub use self::reconnect::SEEDS_MAX;

/// One node's instance of the SWIM protocol, as a sans-IO state machine. It maintains the node's member list.
///
/// After each call that takes `now`, drain the outputs with [`Membership::poll`]. Then wait until
/// [`Membership::deadline`] or the next input. The values of `now` must never decrease.
///
/// Datagrams go to a member's `gossip` address, and exchanges go to its `address`. The driver need not retry
/// lost datagrams or failed exchanges.
#[derive(Debug)]
pub struct Membership {
    config: ValidatedConfig,
    parameters: ClusterParameters,
    parameters_digest: u64,
    compatible_digests: Vec<u64>,
    me: Member,
    peers: MemberList,
    probe_order: ProbeOrder,
    queue: GossipQueue,
    probing: ProbeState,
    /// The number of peers that can be expected to confirm a suspicion.
    confirmations: u32,
    exchanges: PendingExchanges,
    pending_fetches: PendingFetches,
    /// The number of push/pull rounds since this node last had no live peers.
    push_pull_rounds: u32,
    contacts: Contacts,
    name_conflicts: NameConflicts,
    timers: Timers,
    outputs: VecDeque<SwimOutput>,
    counters: SwimCounters,
    rng: StdRng,
}

impl Membership {
    /// Creates the state machine for the node described by `me`. `seed` seeds its random number generator.
    ///
    /// `known` is the member list persisted by the previous run. These members count as down, or left, until
    /// they respond, and the node immediately tries to contact those that had not left. Invalid records in
    /// `known` are skipped and counted.
    ///
    /// # Errors
    ///
    /// Returns a [`MemberRecordError`] if `me` is invalid.
    pub fn new(
        config: ValidatedConfig,
        me: MemberRecord,
        parameters: ClusterParameters,
        known: Vec<PersistedMember>,
        seed: u64,
        now: MonotonicTime,
    ) -> Result<Self, MemberRecordError> {
        me.validate()?;
        let mut rng = StdRng::seed_from_u64(seed);
        let mut membership = Self {
            parameters_digest: parameters.digest(),
            compatible_digests: parameters.compatible_digests(),
            parameters,
            me: Member::new(now, Arc::new(me), ClaimedState::Alive),
            peers: MemberList::default(),
            probe_order: ProbeOrder::default(),
            queue: GossipQueue::default(),
            probing: ProbeState::new(rng.random(), now),
            confirmations: 0,
            exchanges: PendingExchanges::default(),
            pending_fetches: PendingFetches::default(),
            push_pull_rounds: 0,
            contacts: Contacts::default(),
            name_conflicts: NameConflicts::default(),
            timers: Timers::default(),
            outputs: VecDeque::new(),
            counters: SwimCounters::default(),
            rng,
            config,
        };
        for persisted in known {
            membership.restore_member(now, &persisted);
        }
        // Nodes that start together must not probe in lockstep.
        let first_probe = membership.random_delay(membership.config.probe_interval);
        membership.timers.set(Timer::Probe, now + first_probe);
        Ok(membership)
    }

    /// Creates the state machine for a node of a cluster that has already converged. `others` becomes the
    /// member list as given, and no updates are queued for gossip. Simulations use this constructor to skip
    /// the cluster's startup.
    ///
    /// # Errors
    ///
    /// Returns a [`MemberRecordError`] if `me` is invalid.
    pub fn converged(
        config: ValidatedConfig,
        me: MemberRecord,
        parameters: ClusterParameters,
        others: impl IntoIterator<Item = Member>,
        seed: u64,
        now: MonotonicTime,
    ) -> Result<Self, MemberRecordError> {
        let mut membership = Self::new(config, me, parameters, Vec::new(), seed, now)?;
        membership.peers = others.into_iter().collect();
        let live = membership.peers.iter().filter(|member| member.is_live()).map(Member::id);
        membership.probe_order = ProbeOrder::new(&mut membership.rng, live.collect());
        membership.adjust_suspicions(now);
        membership.push_pull_rounds = u32::MAX;
        let first_sync =
            membership.random_delay(membership.config.push_pull_interval(membership.live_count()));
        membership.timers.set(Timer::PushPull, now + first_sync);
        Ok(membership)
    }

    /// Processes one input.
    ///
    /// # Errors
    ///
    /// Returns an error if the bytes are not a valid message from a node of this cluster. [`WireError`] says
    /// what to do with the connection. The bytes affect only the counters, and an invalid request gets no
    /// reply.
    pub fn handle(&mut self, now: MonotonicTime, input: SwimInput<'_>) -> Result<(), WireError> {
        if self.is_stopped() {
            return Ok(());
        }
        let is_from_peer = matches!(
            input,
            SwimInput::Datagram { .. } | SwimInput::Request { .. } | SwimInput::Response { .. }
        );
        let result = match input {
            SwimInput::Datagram { from, bytes } => Datagram::decode(bytes, &self.compatible_digests)
                .map(|datagram| self.handle_datagram(now, from, datagram)),
            SwimInput::Request { exchange, from, bytes } => StreamRequest::decode(bytes)
                .and_then(|request| self.handle_request(now, exchange, from, request)),
            SwimInput::Response { exchange, bytes } => {
                self.handle_response(now, exchange, StreamResponse::decode(bytes))
            }
            SwimInput::Failed { exchange } => {
                self.fail_exchange(now, exchange);
                Ok(())
            }
            SwimInput::Join { seeds } => {
                self.join(now, seeds);
                Ok(())
            }
            SwimInput::Reached { address } => {
                self.sync_with(now, address);
                Ok(())
            }
            SwimInput::ClientActivity { at } => {
                self.record_client_request(now, at);
                Ok(())
            }
            SwimInput::MemberRemoved(member) => {
                self.mark_left(now, member);
                Ok(())
            }
            SwimInput::Leave => {
                self.announce_and_stop(ClaimedState::Left);
                Ok(())
            }
            SwimInput::Fail => {
                self.announce_and_stop(ClaimedState::Down);
                Ok(())
            }
        };
        match &result {
            Ok(()) if is_from_peer => self.record_peer_message(now),
            Ok(()) => {}
            Err(WireError::ParameterMismatch) => self.counters.foreign += 1,
            Err(WireError::TooLong(_)) => self.counters.oversized += 1,
            Err(WireError::OutOfRange(_)) => self.counters.out_of_range += 1,
            Err(WireError::Version(_) | WireError::Malformed(_)) => self.counters.malformed += 1,
        }
        result
    }

    /// Changes this node's metadata at run time. Peers learn of the change by gossip and fetch the new
    /// record. They emit only [`MembershipEvent::MetadataChanged`].
    ///
    /// # Errors
    ///
    /// Returns a [`MemberRecordError`] if `metadata` is invalid. Nothing is changed in that case.
    pub fn set_metadata(
        &mut self,
        now: MonotonicTime,
        metadata: MemberMetadata,
    ) -> Result<(), MemberRecordError> {
        let record = self.me.record.with_metadata(metadata);
        record.validate()?;
        if !self.is_stopped() && !record.has_same_content(&self.me.record) {
            self.me.update.record_version = record.record_version();
            self.me.record = Arc::new(record);
            self.enqueue(now, self.me.update);
        }
        Ok(())
    }

    /// Fires all timers that are due at `now`. Does nothing before the deadline.
    pub fn handle_deadline(&mut self, now: MonotonicTime) {
        while let Some((due, timer)) = self.timers.pop_due(now) {
            match timer {
                Timer::Exchange(exchange) => self.fail_exchange(now, exchange),
                Timer::Relay(seq) => self.on_relay_timeout(seq),
                Timer::ProbeTimeout => self.on_probe_timeout(now),
                Timer::StreamPing => self.stream_ping(now),
                Timer::Probe => self.probe(now),
                Timer::Suspicion(subject) => self.on_suspicion_timeout(now, due, subject),
                Timer::Gossip => self.gossip(now),
                Timer::PushPull => self.push_pull(now),
                Timer::Contact => self.contact_due_addresses(now),
                Timer::Fetch => self.fetch_due_records(now),
            }
        }
    }

    /// Returns the next output, if any. The caller must poll until it gets `None`, or the output queue grows
    /// without bound.
    pub fn poll(&mut self) -> Option<SwimOutput> {
        self.outputs.pop_front()
    }

    /// Returns the time at which to call [`Membership::handle_deadline`] next, or `None` after the node has
    /// left.
    #[must_use]
    pub fn deadline(&self) -> Option<MonotonicTime> {
        self.timers.next()
    }

    /// Returns this node's id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.me.id()
    }

    /// Returns this node's own entry. Its generation may be higher than at startup, if the cluster knew a
    /// higher one.
    #[must_use]
    pub fn me(&self) -> &Member {
        &self.me
    }

    /// Returns all known members, including this node, sorted by name.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        let mut members: Vec<&Member> = iter::once(&self.me).chain(self.peers.iter()).collect();
        members.sort_unstable_by(|one, other| one.name().cmp(other.name()));
        members.into_iter()
    }

    /// Returns the entry of a member, which may be this node.
    #[must_use]
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        if id == self.me.id() { Some(&self.me) } else { self.peers.member(id) }
    }

    /// Returns the cluster parameters.
    #[must_use]
    pub fn parameters(&self) -> &ClusterParameters {
        &self.parameters
    }

    /// Returns the local health score, from 0 (healthy) to [`Config::health_max`](super::Config::health_max).
    /// A node that misses responses raises its score, and is then slower to suspect its peers (Lifeguard
    /// §4.1).
    #[must_use]
    pub fn health(&self) -> u8 {
        self.probing.health()
    }

    /// Returns the counts of rejected and ignored inputs.
    #[must_use]
    pub fn counters(&self) -> SwimCounters {
        self.counters
    }

    fn restore_member(&mut self, now: MonotonicTime, persisted: &PersistedMember) {
        let record = &persisted.record;
        if record.validate().is_err() || self.peers.len() >= MEMBERS_MAX - 1 {
            self.counters.rejected += 1;
        } else if record.id() != self.me.id() {
            let claim = if persisted.left { ClaimedState::Left } else { ClaimedState::Restored };
            self.peers.insert(Member::new(now, Arc::clone(record), claim));
            if !persisted.left {
                self.schedule_contact(record.address, now);
            }
        }
    }

    fn handle_datagram(&mut self, now: MonotonicTime, from: SocketAddr, datagram: Datagram) {
        let fetch_from = self.peers.member(datagram.from).map(|sender| sender.record.address);
        for update in datagram.updates {
            self.apply_update(now, update, None, updates::UpdateSource::Gossip { fetch_from });
        }
        match datagram.message {
            Message::Ping { seq, target } => self.handle_ping(from, datagram.from, seq, target),
            Message::Ack { seq } => self.handle_ack(now, seq),
            Message::Nack { seq } => self.handle_nack(seq, datagram.from),
            Message::IndirectPing { seq, target } => {
                self.handle_indirect_ping(now, from, datagram.from, seq, target)
            }
            Message::Gossip => {}
        }
    }

    /// Gossips this node's final state to a few peers, which disseminate it further, and stops the protocol.
    fn announce_and_stop(&mut self, claim: ClaimedState) {
        debug!(name = %self.me.name(), ?claim, "stopping gossip");
        self.me.update.claim = claim;
        let fanout = 2 * usize::from(self.config.gossip_members);
        for id in self.probe_order.pick(&mut self.rng, fanout, |id| self.peers.is_live(id)) {
            // Requeue the update for each message, so that the retransmit limit does not apply.
            self.queue.push(self.me.update);
            self.send_to(id, Message::Gossip);
        }
        self.timers.clear_all();
    }

    fn is_stopped(&self) -> bool {
        matches!(self.me.update.claim, ClaimedState::Left | ClaimedState::Down)
    }

    fn emit(&mut self, event: MembershipEvent) {
        debug!(?event);
        self.outputs.push_back(SwimOutput::Event(event));
    }

    fn reply(&mut self, exchange: ExchangeId, response: &StreamResponse) {
        self.outputs.push_back(SwimOutput::Reply { exchange, bytes: response.encode() });
    }

    /// Returns a random duration that is greater than zero and at most `span`.
    fn random_delay(&mut self, span: Duration) -> Duration {
        span.mul_f64(1.0 - self.rng.random::<f64>())
    }

    /// Returns a random duration between half of `delay` and all of it.
    fn jitter(&mut self, delay: Duration) -> Duration {
        delay / 2 + self.random_delay(delay / 2)
    }

    /// Returns the number of live members, including this node.
    fn live_count(&self) -> usize {
        self.peers.live_count() + 1
    }

    fn incarnation(&self) -> Incarnation {
        self.me.incarnation()
    }
}
