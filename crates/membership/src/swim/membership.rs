//! The machine: what goes in, what comes out, and the state between. The protocol's parts are in the files below.

mod dissemination;
mod fetching;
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
use self::probing::ProbeState;
use self::push_pull::PendingExchanges;
use self::reconnect::Contacts;
use self::refutation::NameChecks;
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

/// One member's view of the cluster, and its part in keeping everybody's view right.
///
/// After each call that takes a `now`, take all outputs with [`Membership::poll`]; then sleep until
/// [`Membership::deadline`] or the next input. Time must not run backwards.
///
/// Datagrams go to a member's `gossip` address, exchanges to its `address`. Neither a lost datagram nor a failed
/// exchange needs any care by the shell.
#[derive(Debug)]
pub struct Membership {
    config: ValidatedConfig,
    parameters: ClusterParameters,
    parameters_digest: u64,
    me: Member,
    peers: MemberList,
    probe_order: ProbeOrder,
    queue: GossipQueue,
    probing: ProbeState,
    /// How many members can be expected to confirm a suspicion.
    confirmations: u32,
    exchanges: PendingExchanges,
    pending_fetches: PendingFetches,
    /// How often views were compared since this member was last alone.
    push_pull_rounds: u32,
    contacts: Contacts,
    name_checks: NameChecks,
    timers: Timers,
    outputs: VecDeque<SwimOutput>,
    counters: SwimCounters,
    rng: StdRng,
}

impl Membership {
    /// A member that knows nobody but those in `known`, which it tries to contact at once. They count as down (or
    /// left) until they answer; records among them that break a rule are passed over and counted.
    ///
    /// # Errors
    ///
    /// If `me` breaks a rule of records. Nothing was started.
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
            name_checks: NameChecks::default(),
            timers: Timers::default(),
            outputs: VecDeque::new(),
            counters: SwimCounters::default(),
            rng,
            config,
        };
        for persisted in known {
            membership.restore_member(now, &persisted);
        }
        // Members that start together must not probe in step.
        let first_probe = membership.random_delay(membership.config.probe_interval);
        membership.timers.set(Timer::Probe, now + first_probe);
        Ok(membership)
    }

    /// A member in the midst of a cluster in which everybody has long known everybody: all `others` are believed as
    /// they are given, and none of it is news. Simulations begin like this where booting a cluster is not what they
    /// are about.
    ///
    /// # Errors
    ///
    /// If `me` breaks a rule of records. Nothing was started.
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

    /// Takes in what happened.
    ///
    /// # Errors
    ///
    /// If bytes were not those of a member of this cluster; [`WireError`] says what to do with the connection. They
    /// changed nothing but the counters, and a request among them gets no reply.
    pub fn handle(&mut self, now: MonotonicTime, input: SwimInput<'_>) -> Result<(), WireError> {
        if self.is_stopped() {
            return Ok(());
        }
        let is_from_peer = matches!(
            input,
            SwimInput::Datagram { .. } | SwimInput::Request { .. } | SwimInput::Response { .. }
        );
        let result = match input {
            SwimInput::Datagram { from, bytes } => Datagram::decode(bytes, self.parameters_digest)
                .map(|datagram| self.handle_datagram(now, from, datagram)),
            SwimInput::Request { exchange, bytes } => {
                StreamRequest::decode(bytes).and_then(|request| self.handle_request(now, exchange, request))
            }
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

    /// Changes what this member tells of itself while it runs. The others hear of it by gossip and fetch the record;
    /// they report [`MembershipEvent::MetadataChanged`] and nothing else.
    ///
    /// # Errors
    ///
    /// If `metadata` breaks a rule of records. Nothing was changed.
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

    /// Does what is due. Nothing happens before the deadline.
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

    /// Takes the next thing to do. Until there is none, or the queue of outputs grows without bound.
    pub fn poll(&mut self) -> Option<SwimOutput> {
        self.outputs.pop_front()
    }

    /// When [`Membership::handle_deadline`] is to be called next; never again after leaving.
    #[must_use]
    pub fn deadline(&self) -> Option<MonotonicTime> {
        self.timers.next()
    }

    /// This member's handle.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.me.id()
    }

    /// This member as it presents itself. Its generation may be higher than the one it was started with, if the
    /// cluster remembered a higher one.
    #[must_use]
    pub fn me(&self) -> &Member {
        &self.me
    }

    /// All known members in order of their names, this one included.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        let mut members: Vec<&Member> = iter::once(&self.me).chain(self.peers.iter()).collect();
        members.sort_unstable_by(|one, other| one.name().cmp(other.name()));
        members.into_iter()
    }

    /// What is known of one member, this one included.
    #[must_use]
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        if id == self.me.id() { Some(&self.me) } else { self.peers.member(id) }
    }

    /// What all members must share.
    #[must_use]
    pub fn parameters(&self) -> &ClusterParameters {
        &self.parameters
    }

    /// Local health: 0 is well, [`Config::health_max`](super::Config::health_max) is worst. A member that misses
    /// answers doubts itself before it doubts others (Lifeguard §4.1).
    #[must_use]
    pub fn health(&self) -> u8 {
        self.probing.health()
    }

    /// What was refused so far.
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

    /// Says its last word of itself to a few members, who spread it, and falls silent.
    fn announce_and_stop(&mut self, claim: ClaimedState) {
        debug!(name = %self.me.name(), ?claim, "falling silent");
        self.me.update.claim = claim;
        let fanout = 2 * usize::from(self.config.gossip_members);
        for id in self.probe_order.pick(&mut self.rng, fanout, |id| self.peers.is_live(id)) {
            // It goes with each of these messages, however often news is usually sent.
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

    /// A random part of `span`, more than nothing.
    fn random_delay(&mut self, span: Duration) -> Duration {
        span.mul_f64(1.0 - self.rng.random::<f64>())
    }

    /// Between a half and the whole of `delay`.
    fn jitter(&mut self, delay: Duration) -> Duration {
        delay / 2 + self.random_delay(delay / 2)
    }

    /// How many members are there, this one included.
    fn live_count(&self) -> usize {
        self.peers.live_count() + 1
    }

    fn incarnation(&self) -> Incarnation {
        self.me.incarnation()
    }
}
