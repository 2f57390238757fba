//! Exchanges over reliable streams: the tracking of requests in flight, and push/pull synchronization of
//! member lists.

use std::collections::BTreeMap;
use std::iter;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::Membership;
use super::updates::UpdateSource;
use crate::identity::{NodeId, md5_prefix};
use crate::swim::event::{ExchangeId, JoinRejection, MembershipEvent, SwimOutput};
use crate::swim::member::{Member, MemberState};
use crate::swim::record::{MemberRecord, ProcessId, RecordVersion};
use crate::swim::time::MonotonicTime;
use crate::swim::timers::Timer;
use crate::swim::update::Update;
use crate::swim::wire::{
    MemberListDelta, ProbeNumber, StreamRequest, StreamResponse, SyncRejection, SyncRequest, WireError,
};

/// The maximum number of exchanges in flight. Further exchanges fail immediately.
const EXCHANGES_MAX: usize = 256;

/// The delay after the first push/pull round. It doubles up to
/// [`Config::sync_interval`](crate::swim::Config).
const INITIAL_SYNC_INTERVAL: Duration = Duration::from_millis(250);

/// The number of rounds after joining in which a node sends its full member list without comparing digests
/// first.
const INITIAL_FULL_SYNCS: u32 = 4;

/// The reason why an exchange was opened.
#[derive(Clone, Debug)]
pub(super) enum ExchangePurpose {
    /// Reconnect to a seed or a down member at this address.
    Contact(SocketAddr),
    /// Compare the digests of the member lists, as is done periodically.
    Compare,
    /// Synchronize the member lists by push/pull.
    Sync,
    /// Probe a member that does not respond to datagrams.
    Probe { seq: ProbeNumber, target: NodeId },
    /// Fetch the records of these members.
    Fetch(Vec<NodeId>),
    /// Check whether the member whose name `claimant` claims still responds at the address `holder`.
    CheckNameHolder { holder: SocketAddr, claimant: ProcessId },
    /// The peer at `by` has refused this node in favor of the process at `holder`. Fetch that process's record from
    /// the node at `asked`.
    ConfirmRefusal { asked: SocketAddr, by: SocketAddr, holder: SocketAddr },
    /// Check whether another node with this node's name responds. Holds the version of that node's record.
    CheckConflictingNode(RecordVersion),
}

#[derive(Debug, Default)]
pub(super) struct PendingExchanges {
    last_id: u64,
    in_flight: BTreeMap<ExchangeId, (ExchangePurpose, SocketAddr)>,
}

impl PendingExchanges {
    pub(super) fn any(&self, condition: impl Fn(&ExchangePurpose) -> bool) -> bool {
        self.in_flight.values().any(|(purpose, _)| condition(purpose))
    }
}

impl Membership {
    /// Opens an exchange. It fails immediately if too many are in flight.
    pub(super) fn open_exchange(
        &mut self,
        now: MonotonicTime,
        to: SocketAddr,
        purpose: ExchangePurpose,
        request: &StreamRequest,
        timeout: Duration,
    ) {
        if self.exchanges.in_flight.len() >= EXCHANGES_MAX {
            return self.on_exchange_failed(now, purpose);
        }
        self.exchanges.last_id += 1;
        let exchange = ExchangeId(self.exchanges.last_id);
        self.exchanges.in_flight.insert(exchange, (purpose, to));
        self.timers.set(Timer::Exchange(exchange), now + timeout);
        self.outputs.push_back(SwimOutput::Open { exchange, to, bytes: request.encode() });
    }

    /// Abandons an exchange that failed or timed out.
    pub(super) fn fail_exchange(&mut self, now: MonotonicTime, exchange: ExchangeId) {
        self.timers.clear(Timer::Exchange(exchange));
        if let Some((purpose, _)) = self.exchanges.in_flight.remove(&exchange) {
            self.on_exchange_failed(now, purpose);
        }
    }

    pub(super) fn handle_request(
        &mut self,
        now: MonotonicTime,
        exchange: ExchangeId,
        from: SocketAddr,
        request: StreamRequest,
    ) -> Result<(), WireError> {
        let response = match request {
            StreamRequest::Sync(sync) => match self.check_sync_request(now, from, &sync) {
                Some(rejection) => StreamResponse::Rejected(rejection),
                None => StreamResponse::Delta(self.merge_and_diff(now, sync)),
            },
            StreamRequest::Compare { parameters_digest, .. }
            | StreamRequest::Fetch { parameters_digest, .. }
            | StreamRequest::Ping { parameters_digest, .. }
                if !self.compatible_digests.contains(&parameters_digest) =>
            {
                return Err(WireError::ParameterMismatch);
            }
            StreamRequest::Compare { digest, .. } => {
                StreamResponse::Compared { same: digest == self.member_list_digest() }
            }
            StreamRequest::Fetch { members, .. } if self.withholds_records(&members) => return Ok(()),
            StreamRequest::Fetch { members, .. } => {
                let known = members.iter().filter_map(|id| self.member(*id)).collect();
                StreamResponse::Delta(MemberListDelta::new(self.me.id(), iter::empty(), known))
            }
            StreamRequest::Ping { .. } => StreamResponse::Pong(self.me.record.process_id()),
        };
        self.reply(exchange, &response);
        Ok(())
    }

    pub(super) fn handle_response(
        &mut self,
        now: MonotonicTime,
        exchange: ExchangeId,
        response: Result<StreamResponse, WireError>,
    ) -> Result<(), WireError> {
        self.timers.clear(Timer::Exchange(exchange));
        let Some((purpose, from)) = self.exchanges.in_flight.remove(&exchange) else {
            self.counters.unexpected += 1;
            return Ok(());
        };
        match (purpose, response) {
            (ExchangePurpose::Contact(address), Ok(StreamResponse::Delta(delta))) => {
                self.on_contact_succeeded(now, address, delta.from);
                self.apply_delta(now, from, delta);
            }
            (ExchangePurpose::Compare, Ok(StreamResponse::Compared { same: true })) => {}
            (ExchangePurpose::Compare, Ok(StreamResponse::Compared { same: false })) => {
                self.sync_with(now, from)
            }
            (ExchangePurpose::Sync, Ok(StreamResponse::Delta(delta))) => self.apply_delta(now, from, delta),
            (ExchangePurpose::Fetch(members), Ok(StreamResponse::Delta(delta))) => {
                self.apply_delta(now, from, delta);
                self.on_fetch_completed(now, members);
            }
            // A successor that has lost its disk knows no peer, and must not keep the earlier process alive.
            (ExchangePurpose::Probe { seq, target }, Ok(StreamResponse::Pong(pong)))
                if pong.id == target
                    && self.member(target).is_some_and(|it| it.record.directory_id == pong.directory_id) =>
            {
                self.handle_ack(now, seq)
            }
            (ExchangePurpose::CheckNameHolder { holder, claimant }, Ok(StreamResponse::Pong(pong))) => {
                self.on_holder_pinged(now, holder, claimant, Some(pong));
            }
            (ExchangePurpose::ConfirmRefusal { asked, by, holder }, Ok(StreamResponse::Delta(delta))) => {
                self.on_holder_fetched(now, [asked, by, holder], Some(delta));
            }
            (ExchangePurpose::CheckConflictingNode(record_version), Ok(StreamResponse::Pong(pong))) => {
                self.on_conflicting_node_responded(now, record_version, pong);
            }
            (purpose, Ok(StreamResponse::Rejected(rejection))) => {
                self.on_rejected(now, from, purpose, rejection)
            }
            (
                purpose,
                Ok(StreamResponse::Delta(_) | StreamResponse::Pong(_) | StreamResponse::Compared { .. }),
            ) => {
                self.counters.unexpected += 1;
                self.on_exchange_failed(now, purpose);
            }
            (purpose, Err(error)) => {
                self.on_exchange_failed(now, purpose);
                return Err(error);
            }
        }
        Ok(())
    }

    /// Starts a push/pull round with a random peer, to repair what gossip has missed. The nodes compare
    /// digests first, because their member lists are usually equal.
    ///
    /// The first rounds follow each other quickly: nodes that start together know few members when they first
    /// synchronize, and in a small cluster updates are retransmitted only a few times.
    pub(super) fn push_pull(&mut self, now: MonotonicTime) {
        let initial_interval = INITIAL_SYNC_INTERVAL.saturating_mul(1 << self.push_pull_rounds.min(16));
        let delay = initial_interval.min(self.config.push_pull_interval(self.live_count()));
        // Add jitter, so that nodes that started together do not stay in lockstep.
        let delay = delay / 2 + self.random_delay(delay);
        self.timers.set(Timer::PushPull, now + delay);
        self.push_pull_rounds = self.push_pull_rounds.saturating_add(1);
        let alive = |id| self.peers.member(id).is_some_and(|member| member.state() == MemberState::Alive);
        for id in self.probe_order.pick(&mut self.rng, 1, alive) {
            if let Some(address) = self.peers.member(id).map(|member| member.record.address) {
                let (purpose, request) = if self.push_pull_rounds <= INITIAL_FULL_SYNCS {
                    (ExchangePurpose::Sync, self.sync_request())
                } else {
                    let parameters_digest = self.parameters_digest;
                    let digest = self.member_list_digest();
                    (ExchangePurpose::Compare, StreamRequest::Compare { parameters_digest, digest })
                };
                self.open_exchange(now, address, purpose, &request, self.config.exchange_timeout);
            }
        }
    }

    /// Starts the push/pull rounds. Called when this node gets its first live peer.
    pub(super) fn start_push_pull(&mut self, now: MonotonicTime) {
        self.push_pull_rounds = 0;
        let delay = self.random_delay(INITIAL_SYNC_INTERVAL);
        self.timers.set(Timer::PushPull, now + delay);
    }

    /// Starts a push/pull with the node at `address`, unless one is in flight.
    pub(super) fn sync_with(&mut self, now: MonotonicTime, address: SocketAddr) {
        let is_in_flight = self.exchanges.in_flight.values().any(|(purpose, to)| {
            *to == address && matches!(purpose, ExchangePurpose::Sync | ExchangePurpose::Contact(_))
        });
        if !is_in_flight {
            let request = self.sync_request();
            self.open_exchange(now, address, ExchangePurpose::Sync, &request, self.config.exchange_timeout);
        }
    }

    pub(super) fn sync_request(&self) -> StreamRequest {
        StreamRequest::Sync(SyncRequest {
            parameters: self.parameters.clone(),
            cluster_size: self.cluster_size(),
            reserved: false,
            record: MemberRecord::clone(&self.me.record),
            updates: self.all_members().map(|member| member.update).collect(),
        })
    }

    /// Returns a hash of the member list. Two nodes have the same hash if a push/pull between them would
    /// change nothing.
    fn member_list_digest(&self) -> u64 {
        let mut updates: Vec<&Update> = self.all_members().map(|member| &member.update).collect();
        updates.sort_unstable_by_key(|update| update.subject);
        md5_prefix(&updates.into_iter().flat_map(Update::canonical_bytes).collect::<Vec<u8>>())
    }

    /// Returns the number of known members in any state, including this node.
    fn cluster_size(&self) -> u32 {
        u32::try_from(self.peers.len() + 1).unwrap_or(u32::MAX)
    }

    fn all_members(&self) -> impl Iterator<Item = &Member> {
        iter::once(&self.me).chain(self.peers.iter())
    }

    /// Returns the reason to reject the sender, if its cluster parameters or its name are not acceptable.
    fn check_sync_request(
        &mut self,
        now: MonotonicTime,
        from: SocketAddr,
        sync: &SyncRequest,
    ) -> Option<SyncRejection> {
        if self.parameters.compare(&sync.parameters).is_err() {
            self.counters.foreign += 1;
            return Some(SyncRejection::ParameterMismatch {
                parameters: self.parameters.clone(),
                cluster_size: self.cluster_size(),
            });
        }
        self.check_names(now, from, sync)
    }

    /// Merges the peer's member list, and returns the updates and records that the peer lacks.
    fn merge_and_diff(&mut self, now: MonotonicTime, sync: SyncRequest) -> MemberListDelta {
        let sender = sync.record.id();
        let fetch_from = sync.record.address;
        let record_version = sync.record.record_version();
        let record = Arc::new(sync.record);
        let source = UpdateSource::Exchange { sender, fetch_from, rebroadcast: true };
        let mut theirs = BTreeMap::new();
        for update in sync.updates {
            let own = update.subject == sender && update.record_version == record_version;
            self.apply_update(now, update, own.then(|| Arc::clone(&record)), source);
            theirs.insert(update.subject, update);
        }
        let is_newer =
            |member: &&Member| theirs.get(&member.id()).is_none_or(|update| member.update.overrides(update));
        let known = |member: &&Member| {
            theirs.get(&member.id()).is_some_and(|update| update.record_version == member.record_version())
        };
        let (known, unknown): (Vec<&Member>, Vec<&Member>) =
            self.all_members().filter(is_newer).partition(known);
        MemberListDelta::new(self.me.id(), known.into_iter(), unknown)
    }

    fn apply_delta(&mut self, now: MonotonicTime, fetch_from: SocketAddr, delta: MemberListDelta) {
        // A joining node need not gossip the member list that it receives, because the cluster already knows
        // it.
        let rebroadcast = self.peers.live_count() > 0;
        let source = UpdateSource::Exchange { sender: delta.from, fetch_from, rebroadcast };
        for full_update in delta.full_updates {
            self.apply_update(now, full_update.update(), Some(full_update.record), source);
        }
        for update in delta.updates {
            self.apply_update(now, update, None, source);
        }
    }

    fn on_exchange_failed(&mut self, now: MonotonicTime, purpose: ExchangePurpose) {
        match purpose {
            ExchangePurpose::Contact(address) => self.on_contact_failed(now, address),
            ExchangePurpose::Fetch(members) => self.on_fetch_failed(now, members),
            ExchangePurpose::CheckConflictingNode(record_version) => {
                self.bump_generation(now, record_version, MemberState::Alive)
            }
            ExchangePurpose::CheckNameHolder { holder, claimant } => {
                self.on_holder_pinged(now, holder, claimant, None)
            }
            ExchangePurpose::ConfirmRefusal { asked, by, holder } => {
                self.on_holder_fetched(now, [asked, by, holder], None)
            }
            ExchangePurpose::Compare | ExchangePurpose::Sync | ExchangePurpose::Probe { .. } => {}
        }
    }

    /// Handles a peer's rejection of this node.
    fn on_rejected(
        &mut self,
        now: MonotonicTime,
        by: SocketAddr,
        purpose: ExchangePurpose,
        rejection: SyncRejection,
    ) {
        match rejection {
            SyncRejection::ParameterMismatch { parameters, cluster_size } => match self
                .parameters
                .compare(&parameters)
            {
                // The smaller cluster yields, and in a tie the requester does. A single misconfigured node
                // must not be able to shut down the nodes of a cluster that contact it.
                Err(mismatch) if cluster_size >= self.cluster_size() => {
                    self.emit(MembershipEvent::Rejected(JoinRejection::ParameterMismatch { by, mismatch }));
                }
                Ok(()) | Err(_) => self.counters.foreign += 1,
            },
            SyncRejection::NameInUse { address } => self.on_refused(now, by, address),
            SyncRejection::NameCheckPending => self.on_contact_deferred(now, by),
            SyncRejection::SelfConnection => {
                self.contacts.forget(by);
                self.emit(MembershipEvent::ReachedSelf { address: by });
            }
        }
        match purpose {
            // The peer was reachable, so the attempt does not count as failed. The next attempt may be
            // accepted.
            ExchangePurpose::Contact(address) => self.finish_contact(now, address),
            other => self.on_exchange_failed(now, other),
        }
    }
}
