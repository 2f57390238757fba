//! One exchange over one tree, from either side, on a stream of its own: finds the differing positions by tree, swaps
//! the states there in both directions. If it was whole, both sides take in the other's clock as it stood at the start:
//! if there was no difference, or if it had no cut and went over all positions.
//!
//! What is handed over and what is made of it is `chinwag_storage::StateExchange`'s; here it is carried. Refuses to know where the
//! frames come from, and who else there is.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_membership::topology::EpochTag;
use chinwag_merkle::{self as merkle, Cutoff, MerkleAction, MerkleEvent, MerkleExchange, TreeId, TreeKey};
use chinwag_protocol::codec::{self, DecodeError};
use chinwag_protocol::frame::{FrameError, FrameSender, StreamClosed};
use chinwag_storage::{
    CommitError, DotSet, ExchangeSnapshot, KeyStateChange, ReadError, StateExchange, StateExchangeError,
    StatePage, Store, StoreKey, StoreMergeResult,
};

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
use crate::replica::Replica;
use crate::tracer::MergeSource;

/// Keys swapped at once: requests wait for no more.
pub(super) const KEYS_PER_STEP: usize = 32;

/// An exchange broke off. What it had repaired stays repaired; no clock was taken in. The next round tries again.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExchangeError {
    #[error("the member is in another exchange")]
    Busy,
    #[error("this member still reads what it holds of the partition")]
    TreeNotReady,
    #[error(transparent)]
    Rpc(#[from] RpcError),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Closed(#[from] StreamClosed),
    #[error("the stream ended early")]
    Ended,
    #[error("no answer in time")]
    Timeout,
    #[error("a key's siblings take {0} bytes, more than a message may be long: reconcile them")]
    TooLong(usize),
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error("what came is no page of keys")]
    MalformedPage,
    #[error("the member said something out of turn")]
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
    /// Whether what came was no exchange: whoever sent it loses the connection.
    pub(super) fn is_protocol_error(&self) -> bool {
        matches!(self, Self::Decode(_) | Self::MalformedPage | Self::Frame(FrameError::TooLong(_)))
    }
}

/// What an exchange did.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ExchangeOutcome {
    /// Whether there was no difference.
    pub(crate) was_in_sync: bool,
    /// Whether each side now has all that the other had at the cut.
    pub(crate) is_complete: bool,
    /// Bytes of all frames, in both directions.
    pub(crate) bytes: u64,
    /// Turns of both sides.
    pub(crate) round_trips: u64,
    /// Key states that went to the other side.
    pub(crate) sent: u64,
    /// Key states from the other side, of which this one learned something.
    pub(crate) received: u64,
    /// Where the next exchange over the tree is to go on: one exchange swaps a bounded number.
    pub(crate) resume: Option<u128>,
}

impl ExchangeOutcome {
    /// Adds what another exchange took.
    pub(crate) const fn add(&mut self, other: &Self) {
        self.bytes += other.bytes;
        self.round_trips += other.round_trips;
        self.sent += other.sent;
        self.received += other.received;
    }
}

/// What all exchanges of this member work on, those it opens and those it serves.
#[derive(Debug)]
pub(super) struct ExchangeContext {
    pub(super) tree_key: TreeKey,
    /// What they changed here.
    pub(super) log: RepairLog,
    me: NodeId,
    pub(super) context: Arc<NodeContext>,
    replica: Arc<Replica>,
    pub(super) store: Arc<Store>,
    counters: Arc<RepairCounters>,
    pub(super) throttle: RepairThrottle,
    /// As many are served as one round of another member opens.
    serving_permits: Semaphore,
    /// The trees that are getting their first copy.
    initial_copies: Mutex<BTreeSet<TreeId>>,
}

/// As long as it is held no other exchange over the tree begins: each owner would send all of it.
pub(super) struct InitialCopyGuard<'a>(&'a ExchangeContext, TreeId);

impl Drop for InitialCopyGuard<'_> {
    fn drop(&mut self) {
        self.0.initial_copies.lock().remove(&self.1);
    }
}

/// An exchange that this member is about to open: its replica as it stood at a cut.
pub(super) struct PreparedExchange {
    from: NodeId,
    group: TreeId,
    cutoff: Cutoff,
    snapshot: ExchangeSnapshot,
}

impl PreparedExchange {
    /// The first frame's body.
    pub(super) fn opening_frame(&self, epoch_tag: EpochTag) -> Bytes {
        let &Self { from, group, cutoff, ref snapshot } = self;
        let (clock, recent_dots) = (snapshot.clock.clone(), snapshot.recent_dots.clone());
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
        let (log, throttle) =
            (RepairLog::default(), RepairThrottle::new(bytes_per_second, context.foreground_load.clone()));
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

    /// Lets an exchange over a tree begin, unless it is getting its first copy in another.
    pub(super) fn admit(&self, group: TreeId) -> Result<Option<InitialCopyGuard<'_>>, ExchangeError> {
        let mut initial_copies = self.initial_copies.lock();
        if initial_copies.contains(&group) {
            return Err(ExchangeError::Busy);
        }
        let is_first = self.store.synced_epoch(group).is_none() && self.store.keys_in(group) == 0;
        Ok((is_first && initial_copies.insert(group)).then(|| InitialCopyGuard(self, group)))
    }

    /// Makes ready to open an exchange over a tree as of a cut.
    pub(super) async fn prepare(
        &self,
        group: TreeId,
        cutoff: Cutoff,
    ) -> Result<PreparedExchange, ExchangeError> {
        Ok(PreparedExchange {
            from: self.me,
            group,
            cutoff,
            snapshot: self.durable_snapshot(group, cutoff).await?,
        })
    }

    /// Runs an exchange from `start` on that was opened over these frames. `on_clock` is told what the partner has seen of the tree.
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

    /// This replica as it stood at a cut, once it is durable: others act upon what they are told of it.
    async fn durable_snapshot(
        &self,
        group: TreeId,
        cutoff: Cutoff,
    ) -> Result<ExchangeSnapshot, ExchangeError> {
        let snapshot = self.store.exchange_snapshot(group, cutoff).ok_or(ExchangeError::TreeNotReady)?;
        self.store.barrier().await?;
        Ok(snapshot)
    }

    /// Serves an exchange that another member opened. `on_clock` is told what that member has seen of which tree, and
    /// says whether the two go by the same owners.
    pub(super) async fn respond(
        &self,
        opening: &Bytes,
        frames: InboundFrames,
        writer: FrameSender,
        on_clock: impl FnOnce(TreeId, EpochTag, NodeId, &DotSet) -> bool + Send,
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
                | ExchangeFrame::Purged(_)
                | ExchangeFrame::EndOfResponse => return Err(ExchangeError::UnexpectedFrame),
            }
        }
    }
}

/// What an exchange of trees is about.
#[derive(Debug)]
pub(super) enum ComparisonScope<'a> {
    /// A tree, as of a cut.
    Group(TreeId, Cutoff),
    /// The keys at one position.
    Collisions(&'a CollisionSet),
}

/// What the tree exchange asked for and found.
#[derive(Debug)]
pub(super) struct TreeComparison<'a> {
    scope: ComparisonScope<'a>,
    actions: VecDeque<MerkleAction>,
    /// Where this side holds what the other does not hold alike.
    pub(super) differing: Vec<u128>,
    /// Whether this side decides how to go on.
    leads: bool,
    /// Who is to hand over everything instead, if the other side lacks most of it.
    bulk: Option<merkle::ReplicaSide>,
    done: Option<merkle::MerkleDiffResult>,
}

impl<'a> TreeComparison<'a> {
    pub(super) fn new(scope: ComparisonScope<'a>, leads: bool, first: Vec<MerkleAction>) -> Self {
        Self { scope, actions: first.into(), differing: Vec::new(), leads, bulk: None, done: None }
    }

    /// Takes turns with the other side until there is nothing more to find out.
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

    /// Does what is asked until the other side's turn; true once there is nothing more to find out.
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
                    // Requests go first, but the other side waits for all scans of a step.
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

    /// Whether both trees were equal at the cut.
    fn was_in_sync(&self) -> bool {
        self.done.is_some_and(|done| done.roots_equal)
    }
}

/// One side of the swap and what it is carried over.
pub(super) struct ExchangeSession<'a> {
    pub(super) shared: &'a ExchangeContext,
    /// The other side, and the tree the exchange is over.
    pub(super) peer_and_group: (NodeId, TreeId),
    /// Whether no difference may be missed: in the background the next round finds it.
    pub(super) is_exact: bool,
    pub(super) stream: ExchangeStream<'a>,
    state_exchange: StateExchange,
    /// The keys that differ, of each position whose keys were compared one by one.
    pub(super) compared: BTreeMap<u128, Vec<StoreKey>>,
    outcome: ExchangeOutcome,
    log_position: log::RepairLogPosition,
}

impl<'a> ExchangeSession<'a> {
    fn new(
        shared: &'a ExchangeContext,
        peer_and_group: (NodeId, TreeId),
        cutoff: Cutoff,
        stream: ExchangeStream<'a>,
        state_exchange: StateExchange,
    ) -> Self {
        let (outcome, log_position) = (ExchangeOutcome::default(), log::RepairLogPosition::default());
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

    /// Hands over all that this side holds at `positions`, a page at a time, and takes in what becomes of it. Where many
    /// keys share one, those that differ are found first.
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

    /// Hands over what this side holds of some keys.
    async fn offer_keys(&mut self, keys: Vec<StoreKey>) -> Result<(), ExchangeError> {
        let mut keys = keys.into_iter();
        while keys.len() > 0 {
            let began = Instant::now();
            let page = self.state_exchange.offer_keys(&self.shared.store, &mut keys, KEYS_PER_STEP)?;
            self.offer_page(page, began).await?;
        }
        Ok(())
    }

    /// Hands over all that this side holds.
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

    /// Hands over a page whose reading began then.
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

    /// Takes in what the other side offers, until that is all.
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

    /// Answers what this side does not hold as the other offered it.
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

    /// Merges another replica's states; returns how many changed what is held here.
    async fn merge_page(&mut self, states: &[u8]) -> Result<u64, ExchangeError> {
        let (began, mut changed) = (Instant::now(), 0);
        for (key, state) in page::unpack(states)? {
            // Of a bucket that this member has yet to hear of.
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

    /// Drops what the other side has seen the end of; returns of how many keys something was.
    fn apply_purged(&mut self, keys: &[StoreKey]) -> Result<u64, ExchangeError> {
        let mut changed = 0;
        for key in keys {
            let merged = self.state_exchange.merge_absent(&self.shared.store, key)?;
            changed += self.record_merge(&merged);
        }
        Ok(changed)
    }

    /// Counts what became of one key. One whose tombstone the other side has removed already is not repaired, it is
    /// done with.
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
