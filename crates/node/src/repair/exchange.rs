//! Both sides of one anti-entropy exchange, which repairs one replica group over a dedicated stream. The two
//! sides compare Merkle trees to find the differing ring positions, and then exchange the key states at those
//! positions in both directions. An exchange is complete if it found no difference, or if it had no cutoff
//! and covered all positions. After a complete exchange, each side merges the replica clock that the other
//! had at the start.
//!
//! `chinwag_storage::StateExchange` decides which states are sent and how they are merged. This module only
//! transports them, and does not depend on the network or on the cluster view.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_merkle::{
    self as merkle, Cutoff, MerkleAction, MerkleEvent, MerkleExchange, ReplicaGroup, TreeKey,
};
use chinwag_protocol::codec::{self, DecodeError};
use chinwag_protocol::frame::{FrameError, FrameSender, StreamClosed};
use chinwag_storage::{
    CommitError, DotSet, ExchangeSnapshot, KeyStateChange, ReadError, StateExchange, StateExchangeError,
    StatePage, Store, StoreKey, StoreMergeResult,
};
use chinwag_topology::EpochTag;

use parking_lot::Mutex;
use rand::RngExt;
use tokio::sync::Semaphore;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::RepairCounters;
use super::anti_entropy::CONCURRENT_EXCHANGES_MAX;
use super::collisions::CollisionSet;
use super::log::{self, RepairLog};
use super::page;
use super::stream::{ExchangeStream, InboundFrames};
use super::throttle::RepairThrottle;
use crate::cluster::RpcError;
use crate::cluster::wire::ExchangeFrame;
use crate::context::NodeContext;
use crate::foreground_load::KEYS_PER_STEP;
use crate::replica::Replica;
use crate::tracer::MergeSource;

/// A failed exchange. Keys that were already repaired stay repaired, but no replica clock was merged. The
/// next round retries.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExchangeError {
    #[error("the peer is busy with another anti-entropy exchange")]
    Busy,
    #[error("this node is still building the partition's Merkle tree")]
    TreeNotReady,
    #[error(transparent)]
    Rpc(#[from] RpcError),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Closed(#[from] StreamClosed),
    #[error("the stream ended unexpectedly")]
    Ended,
    #[error("request timed out")]
    Timeout,
    #[error("cannot repair the key \"{}\" until a client deletes it or merges its siblings: it has about {bytes} bytes", .key.escape_ascii())]
    KeyTooLarge { key: Bytes, bytes: usize },
    #[error("a message of {0} bytes exceeds the size limit")]
    TooLong(usize),
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error("the peer sent a malformed page of keys")]
    MalformedPage,
    #[error("the peer sent an unexpected message")]
    UnexpectedFrame,
    #[error(transparent)]
    Tree(#[from] chinwag_merkle::ExchangeError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    StateExchange(#[from] StateExchangeError),
    #[error(transparent)]
    Commit(#[from] CommitError),
}

impl ExchangeError {
    /// Returns true if the peer sent malformed data, so that its connection should be closed.
    pub(super) fn is_protocol_error(&self) -> bool {
        matches!(self, Self::Decode(_) | Self::MalformedPage | Self::Frame(FrameError::TooLong(_)))
    }
}

/// The result and the cost of an exchange.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ExchangeOutcome {
    /// True if the exchange found no difference.
    pub(crate) was_in_sync: bool,
    /// True if each side now has everything that the other had at the cutoff.
    pub(crate) is_complete: bool,
    /// The bytes of all frames, in both directions.
    pub(crate) bytes: u64,
    /// The number of round trips.
    pub(crate) round_trips: u64,
    /// The number of key states sent to the peer.
    pub(crate) sent: u64,
    /// The number of received key states that changed local data.
    pub(crate) received: u64,
    /// The ring position at which the next exchange must continue. One exchange transfers a bounded number of
    /// keys.
    pub(crate) resume: Option<u128>,
}

impl ExchangeOutcome {
    /// Adds the costs of another exchange.
    pub(crate) const fn add(&mut self, other: &Self) {
        self.bytes += other.bytes;
        self.round_trips += other.round_trips;
        self.sent += other.sent;
        self.received += other.received;
    }
}

/// The state shared by all of a node's exchanges, both those that it starts and those that it serves.
#[derive(Debug)]
pub(super) struct ExchangeContext {
    pub(super) tree_key: TreeKey,
    /// The log of exchanges that changed local data.
    pub(super) log: RepairLog,
    me: NodeId,
    pub(super) context: Arc<NodeContext>,
    replica: Arc<Replica>,
    pub(super) store: Arc<Store>,
    counters: Arc<RepairCounters>,
    pub(super) throttle: RepairThrottle,
    /// Limits the exchanges being served to the number that one peer's round starts.
    serving_permits: Semaphore,
    /// The replica groups whose initial copy is being streamed to this node.
    initial_copies: Mutex<BTreeSet<ReplicaGroup>>,
}

/// Blocks other exchanges of a replica group during its initial copy. Otherwise every primary would send the
/// whole group.
pub(super) struct InitialCopyGuard<'a>(&'a ExchangeContext, ReplicaGroup);

impl Drop for InitialCopyGuard<'_> {
    fn drop(&mut self) {
        self.0.initial_copies.lock().remove(&self.1);
    }
}

/// An exchange that this node is about to start, with a snapshot of its replica as of the cutoff.
pub(super) struct PreparedExchange {
    from: NodeId,
    group: ReplicaGroup,
    cutoff: Cutoff,
    snapshot: ExchangeSnapshot,
}

impl PreparedExchange {
    /// Encodes the opening frame.
    pub(super) fn opening_frame(&self, epoch_tag: EpochTag) -> Bytes {
        let &Self { from, group, cutoff, ref snapshot } = self;
        let clock = snapshot.clock.clone();
        let recent_dots = snapshot.recent_dots.clone();
        codec::encode(&ExchangeFrame::Open { from, group, epoch_tag, cutoff, clock, recent_dots })
    }
}

impl ExchangeContext {
    pub(super) fn new(
        me: NodeId,
        context: Arc<NodeContext>,
        replica: Arc<Replica>,
        store: Arc<Store>,
        counters: Arc<RepairCounters>,
        tree_key: TreeKey,
        bytes_per_second: u64,
    ) -> Self {
        let log = RepairLog::default();
        let throttle = RepairThrottle::new(bytes_per_second, context.foreground_load.clone());
        let serving_permits = Semaphore::new(CONCURRENT_EXCHANGES_MAX);
        Self {
            tree_key,
            log,
            me,
            context,
            replica,
            store,
            counters,
            throttle,
            serving_permits,
            initial_copies: Mutex::default(),
        }
    }

    /// Admits an exchange of `group`, unless another exchange is streaming the group's initial copy. Returns
    /// a guard if this exchange is the initial copy.
    pub(super) fn admit(&self, group: ReplicaGroup) -> Result<Option<InitialCopyGuard<'_>>, ExchangeError> {
        let mut initial_copies = self.initial_copies.lock();
        if initial_copies.contains(&group) {
            return Err(ExchangeError::Busy);
        }
        let is_first = self.store.synced_epoch(group).is_none() && self.store.keys_in(group) == 0;
        Ok((is_first && initial_copies.insert(group)).then(|| InitialCopyGuard(self, group)))
    }

    /// Prepares an exchange of `group` as of `cutoff`.
    pub(super) async fn prepare(
        &self,
        group: ReplicaGroup,
        cutoff: Cutoff,
    ) -> Result<PreparedExchange, ExchangeError> {
        Ok(PreparedExchange {
            from: self.me,
            group,
            cutoff,
            snapshot: self.durable_snapshot(group, cutoff).await?,
        })
    }

    /// Runs the initiator's side of an exchange whose opening frame has been sent, beginning at the ring
    /// position `start`. `on_clock` is called with the peer's replica clock.
    pub(super) async fn initiate(
        &self,
        peer: NodeId,
        opening: PreparedExchange,
        frames: InboundFrames,
        writer: FrameSender,
        start: Option<u128>,
        on_clock: impl FnOnce(&DotSet) + Send,
    ) -> Result<ExchangeOutcome, ExchangeError> {
        let PreparedExchange { group, cutoff, snapshot, .. } = opening;
        let mut stream = ExchangeStream::new(&self.throttle, frames, writer);
        let (clock, recent_dots) = match stream.next().await? {
            ExchangeFrame::Accepted { clock, recent_dots } => (clock, recent_dots),
            ExchangeFrame::Busy => return Err(ExchangeError::Busy),
            _ => return Err(ExchangeError::UnexpectedFrame),
        };
        on_clock(&clock);
        let state_exchange = StateExchange::new(&snapshot, clock, recent_dots);
        let salt = self.context.with_rng(|rng| rng.random());
        let (exchange, first) =
            MerkleExchange::initiate(group, snapshot.tree, self.tree_key.id(), salt, start);
        let mut exchange = exchange.exact(cutoff == Cutoff::NONE);
        let mut session = ExchangeSession::new(self, (peer, group), cutoff, stream, state_exchange);
        let mut comparison = TreeComparison::new(ComparisonScope::Group(group, cutoff), true, first);
        comparison.run_to_completion(&mut session, &mut exchange).await?;
        if !comparison.was_in_sync() {
            match comparison.bulk {
                Some(merkle::ReplicaSide::Local) => session.offer_everything().await?,
                Some(merkle::ReplicaSide::Remote) => {}
                None => session.offer(&comparison.differing).await?,
            }
            let everything = comparison.bulk == Some(merkle::ReplicaSide::Remote);
            session.stream.send(&ExchangeFrame::EndOfTurn { everything }).await?;
            session.receive_offers().await?;
        }
        let resume = comparison.done.filter(|_| comparison.bulk.is_none()).and_then(|done| done.resume);
        let was_in_sync = comparison.was_in_sync();
        let is_complete = was_in_sync
            || cutoff == Cutoff::NONE && start.is_none() && resume.is_none() && comparison.bulk.is_none();
        session.state_exchange.check(&self.store)?;
        session.stream.send(&ExchangeFrame::Finished { is_complete }).await?;
        let ExchangeFrame::Finished { .. } = session.stream.next().await? else {
            return Err(ExchangeError::UnexpectedFrame);
        };
        session.state_exchange.finish(&self.store, is_complete)?.await?;
        let ExchangeStream { bytes, turns, .. } = session.stream;
        Ok(ExchangeOutcome {
            resume,
            bytes,
            round_trips: turns.div_ceil(2),
            was_in_sync,
            is_complete,
            ..session.outcome
        })
    }

    /// Takes a snapshot of the replica as of `cutoff` and waits until it is durable, because peers act on its
    /// contents.
    async fn durable_snapshot(
        &self,
        group: ReplicaGroup,
        cutoff: Cutoff,
    ) -> Result<ExchangeSnapshot, ExchangeError> {
        let snapshot = self.store.exchange_snapshot(group, cutoff).ok_or(ExchangeError::TreeNotReady)?;
        self.store.barrier().await?;
        Ok(snapshot)
    }

    /// Runs the responder's side of an exchange. `on_clock` is called with the peer's replica clock, and
    /// returns whether the peer's epoch tag matches this node's.
    pub(super) async fn respond(
        &self,
        opening: &Bytes,
        frames: InboundFrames,
        writer: FrameSender,
        on_clock: impl FnOnce(ReplicaGroup, EpochTag, NodeId, &DotSet) -> bool + Send,
    ) -> Result<(), ExchangeError> {
        let ExchangeFrame::Open { from, group, epoch_tag, cutoff, clock, recent_dots } =
            codec::decode(opening)?
        else {
            return Err(ExchangeError::UnexpectedFrame);
        };
        let mut stream = ExchangeStream::new(&self.throttle, frames, writer);
        if !on_clock(group, epoch_tag, from, &clock) {
            return Err(RpcError::EpochMismatch.into());
        }
        let (Ok(_permit), Ok(_initial_copy)) = (self.serving_permits.try_acquire(), self.admit(group)) else {
            return stream.send(&ExchangeFrame::Busy).await;
        };
        let snapshot = self.durable_snapshot(group, cutoff).await?;
        let accepted = ExchangeFrame::Accepted {
            clock: snapshot.clock.clone(),
            recent_dots: snapshot.recent_dots.clone(),
        };
        stream.send(&accepted).await?;

        let state_exchange = StateExchange::new(&snapshot, clock, recent_dots);
        let mut exchange =
            MerkleExchange::respond(group, snapshot.tree, self.tree_key.id()).exact(cutoff == Cutoff::NONE);
        let mut session = ExchangeSession::new(self, (from, group), cutoff, stream, state_exchange);
        let mut comparison = TreeComparison::new(ComparisonScope::Group(group, cutoff), false, Vec::new());
        loop {
            match session.stream.next().await? {
                ExchangeFrame::Tree(message) => {
                    comparison.actions.extend(exchange.handle_event(MerkleEvent::Message(message))?);
                    comparison.execute_actions(&mut session, &mut exchange).await?;
                }
                ExchangeFrame::States(states) => drop(session.merge_page(&states).await?),
                ExchangeFrame::EndOfOffer => session.respond_to_offer().await?,
                ExchangeFrame::Collision(position) => session.serve_collisions(position).await?,
                ExchangeFrame::EndOfTurn { everything } => {
                    if everything {
                        session.offer_everything().await?;
                    } else {
                        session.offer(&comparison.differing).await?;
                    }
                    session.stream.send(&ExchangeFrame::EndOfTurn { everything: false }).await?;
                }
                ExchangeFrame::Finished { is_complete } => {
                    session.state_exchange.finish(&self.store, is_complete)?.await?;
                    return session.stream.send(&ExchangeFrame::Finished { is_complete }).await;
                }
                ExchangeFrame::Open { .. }
                | ExchangeFrame::Accepted { .. }
                | ExchangeFrame::Busy
                | ExchangeFrame::StatesPart(_)
                | ExchangeFrame::Purged(_)
                | ExchangeFrame::EndOfResponse => return Err(ExchangeError::UnexpectedFrame),
            }
        }
    }
}

/// The set of keys that a Merkle tree comparison covers.
#[derive(Debug)]
pub(super) enum ComparisonScope<'a> {
    /// A replica group as of a cutoff.
    Group(ReplicaGroup, Cutoff),
    /// The keys at one ring position.
    Collisions(&'a CollisionSet),
}

/// The driver of one Merkle tree comparison: its pending actions and its results.
#[derive(Debug)]
pub(super) struct TreeComparison<'a> {
    scope: ComparisonScope<'a>,
    actions: VecDeque<MerkleAction>,
    /// The positions at which this side has entries that the peer lacks or has in a different state.
    pub(super) differing: Vec<u128>,
    /// Whether this side decides to switch to a bulk transfer.
    leads: bool,
    /// The side that sends all its keys instead, because the other side lacks most of them.
    bulk: Option<merkle::ReplicaSide>,
    done: Option<merkle::MerkleDiffResult>,
}

impl<'a> TreeComparison<'a> {
    pub(super) fn new(scope: ComparisonScope<'a>, leads: bool, first: Vec<MerkleAction>) -> Self {
        Self { scope, actions: first.into(), differing: Vec::new(), leads, bulk: None, done: None }
    }

    /// Exchanges messages with the peer until the comparison is finished.
    pub(super) async fn run_to_completion(
        &mut self,
        session: &mut ExchangeSession<'_>,
        exchange: &mut MerkleExchange,
    ) -> Result<(), ExchangeError> {
        while !self.execute_actions(session, exchange).await? {
            let ExchangeFrame::Tree(message) = session.stream.next().await? else {
                return Err(ExchangeError::UnexpectedFrame);
            };
            self.actions.extend(exchange.handle_event(MerkleEvent::Message(message))?);
        }
        Ok(())
    }

    /// Executes the pending actions until it is the peer's turn. Returns true if the comparison is finished.
    async fn execute_actions(
        &mut self,
        session: &mut ExchangeSession<'_>,
        exchange: &mut MerkleExchange,
    ) -> Result<bool, ExchangeError> {
        let store = &session.shared.store;
        while let Some(action) = self.actions.pop_front() {
            match action {
                MerkleAction::Send(message) => {
                    session.state_exchange.check(store)?;
                    session.stream.send(&ExchangeFrame::Tree(message)).await?;
                }
                MerkleAction::Scan(interval) => {
                    let entries = match self.scope {
                        ComparisonScope::Group(group, cutoff) => store.entries(group, interval, cutoff)?,
                        ComparisonScope::Collisions(collisions) => collisions.entries(interval),
                    };
                    self.actions.extend(exchange.handle_event(MerkleEvent::Scanned { interval, entries })?);
                    // Let requests run, but do not throttle: the peer is waiting for all scans of this step.
                    yield_now().await;
                }
                MerkleAction::SuggestBulk(which) if self.leads => {
                    self.bulk = Some(which);
                    return Ok(true);
                }
                MerkleAction::SuggestBulk(_) => {}
                MerkleAction::Differences(positions) => self.differing.extend(positions),
                MerkleAction::Done(done) => self.done = Some(done),
            }
        }
        Ok(self.done.is_some())
    }

    /// Returns true if both trees were equal at the cutoff.
    fn was_in_sync(&self) -> bool {
        self.done.is_some_and(|done| done.roots_equal)
    }
}

/// One side of a running exchange, with its stream.
pub(super) struct ExchangeSession<'a> {
    pub(super) shared: &'a ExchangeContext,
    /// The peer and the replica group of the exchange.
    pub(super) peer_and_group: (NodeId, ReplicaGroup),
    /// Whether the comparison must find every difference. In the background, a later round finds any that
    /// were missed.
    pub(super) is_exact: bool,
    pub(super) stream: ExchangeStream<'a>,
    state_exchange: StateExchange,
    /// The differing keys at each position whose colliding keys were compared individually.
    pub(super) compared: BTreeMap<u128, Vec<StoreKey>>,
    outcome: ExchangeOutcome,
    log_position: log::RepairLogPosition,
}

impl<'a> ExchangeSession<'a> {
    fn new(
        shared: &'a ExchangeContext,
        peer_and_group: (NodeId, ReplicaGroup),
        cutoff: Cutoff,
        stream: ExchangeStream<'a>,
        state_exchange: StateExchange,
    ) -> Self {
        let outcome = ExchangeOutcome::default();
        let log_position = log::RepairLogPosition::default();
        Self {
            shared,
            peer_and_group,
            is_exact: cutoff == Cutoff::NONE,
            stream,
            state_exchange,
            compared: BTreeMap::new(),
            outcome,
            log_position,
        }
    }

    /// Offers all local keys at `positions`, page by page, and merges the peer's responses. At positions with
    /// many colliding keys, only the keys that differ are offered.
    async fn offer(&mut self, positions: &[u128]) -> Result<(), ExchangeError> {
        let (colliding, positions): (Vec<u128>, Vec<u128>) =
            positions.iter().partition(|position| self.has_collisions(**position));
        for position in colliding {
            let keys = match self.compared.remove(&position) {
                Some(keys) => keys,
                None => self.compare_collisions(position).await?,
            };
            self.offer_keys(keys).await?;
        }
        for positions in positions.chunks(KEYS_PER_STEP) {
            let mut after = None;
            loop {
                let began = Instant::now();
                let page = self.state_exchange.offer(
                    &self.shared.store,
                    positions,
                    after.as_ref(),
                    KEYS_PER_STEP,
                )?;
                after = self.offer_page(page, began).await?;
                if after.is_none() {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Offers the local states of `keys`.
    async fn offer_keys(&mut self, keys: Vec<StoreKey>) -> Result<(), ExchangeError> {
        let mut keys = keys.into_iter();
        while keys.len() > 0 {
            let began = Instant::now();
            let page = self.state_exchange.offer_keys(&self.shared.store, &mut keys, KEYS_PER_STEP)?;
            self.offer_page(page, began).await?;
        }
        Ok(())
    }

    /// Offers all local keys of the replica group.
    async fn offer_everything(&mut self) -> Result<(), ExchangeError> {
        let mut after = None;
        loop {
            let began = Instant::now();
            let page = self.state_exchange.offer_all(&self.shared.store, after.as_ref(), KEYS_PER_STEP)?;
            after = self.offer_page(page, began).await?;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Offers one page, whose reading started at `began`. Returns the cursor of the next page.
    async fn offer_page(
        &mut self,
        page: StatePage,
        began: Instant,
    ) -> Result<Option<StoreKey>, ExchangeError> {
        self.shared.throttle.charge_work(began).await;
        if !page.states.is_empty() {
            self.outcome.sent += page.states.len() as u64;
            self.stream.send_states(page.states).await?;
            self.stream.send(&ExchangeFrame::EndOfOffer).await?;
            self.receive_response().await?;
        }
        Ok(page.next)
    }

    async fn receive_response(&mut self) -> Result<(), ExchangeError> {
        loop {
            match self.stream.next().await? {
                ExchangeFrame::States(states) => self.outcome.received += self.merge_page(&states).await?,
                ExchangeFrame::Purged(keys) => self.outcome.received += self.apply_purged(&keys)?,
                ExchangeFrame::EndOfResponse => return Ok(()),
                _ => return Err(ExchangeError::UnexpectedFrame),
            }
        }
    }

    /// Merges and responds to the peer's offers until the peer ends its turn.
    async fn receive_offers(&mut self) -> Result<(), ExchangeError> {
        loop {
            match self.stream.next().await? {
                ExchangeFrame::States(states) => self.outcome.received += self.merge_page(&states).await?,
                ExchangeFrame::EndOfOffer => self.respond_to_offer().await?,
                ExchangeFrame::Collision(position) => self.serve_collisions(position).await?,
                ExchangeFrame::EndOfTurn { .. } => return Ok(()),
                _ => return Err(ExchangeError::UnexpectedFrame),
            }
        }
    }

    /// Responds to an offer with the local states that differ from the offered ones.
    async fn respond_to_offer(&mut self) -> Result<(), ExchangeError> {
        loop {
            let began = Instant::now();
            let Some(response) = self.state_exchange.next_response(&self.shared.store, KEYS_PER_STEP)? else {
                break;
            };
            self.shared.throttle.charge_work(began).await;
            self.outcome.sent += response.states.len() as u64;
            self.stream.send_states(response.states).await?;
            if !response.absent.is_empty() {
                self.stream.send(&ExchangeFrame::Purged(response.absent)).await?;
            }
        }
        self.stream.send(&ExchangeFrame::EndOfResponse).await
    }

    /// Merges a page of the peer's states. Returns the number of local keys that changed.
    async fn merge_page(&mut self, states: &[u8]) -> Result<u64, ExchangeError> {
        let began = Instant::now();
        let mut changed = 0;
        for (key, state) in page::unpack(states)? {
            // The key belongs to a bucket that this node has not learned of yet.
            if self.shared.store.group_of(&key) != self.peer_and_group.1 {
                return Err(RpcError::EpochMismatch.into());
            }
            let merge = || self.state_exchange.merge_state(&self.shared.store, key.clone(), &state);
            let merged = self.shared.context.cluster_time.merge_with_time_check(merge).await?;
            self.shared.replica.trace_merge(&key, &merged, MergeSource::Exchange);
            changed += self.record_merge(&merged);
        }
        self.shared.throttle.charge_work(began).await;
        Ok(changed)
    }

    /// Drops the local versions of `keys` that the peer's replica clock supersedes. Returns the number of
    /// keys that changed.
    fn apply_purged(&mut self, keys: &[StoreKey]) -> Result<u64, ExchangeError> {
        let mut changed = 0;
        for key in keys {
            let merged = self.state_exchange.merge_absent(&self.shared.store, key)?;
            changed += self.record_merge(&merged);
        }
        Ok(changed)
    }

    /// Updates the counters after the merge of one key, and returns 1 if the key changed. A tombstone that
    /// the peer has already purged counts as purged, not as repaired.
    fn record_merge(&mut self, merged: &StoreMergeResult) -> u64 {
        let (peer, group) = self.peer_and_group;
        let counters = &self.shared.counters;
        match merged.change {
            KeyStateChange::None | KeyStateChange::ContextOnly => {}
            KeyStateChange::TombstonesRemoved => counters.tombstones_purged.increment(),
            KeyStateChange::Versions => {
                counters.keys_repaired.increment();
                self.shared.log.record_change(&mut self.log_position, peer, group);
            }
        }
        u64::from(merged.change != KeyStateChange::None)
    }
}

#[cfg(test)]
mod tests;
