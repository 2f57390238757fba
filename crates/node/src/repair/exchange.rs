//! Both sides of one anti-entropy exchange, which repairs one replica group over a dedicated stream. The two
//! sides compare Merkle trees to find the differing ring positions, and then exchange the key states at those
//! positions in both directions. If one side lacks most keys, the other side sends all of its keys instead,
//! without a comparison. An exchange is complete if it found no difference, or if it had no cutoff and
//! covered all positions. After a complete exchange, each side merges the replica clock that the other had at
//! the start.
//!
//! `chinwag_storage::StateExchange` decides which states are sent and how they are merged. [`super::session`]
//! transports them. Neither depends on the network or on the cluster view.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_merkle::{
    Cutoff, LEAF_KEYS_MAX, MerkleAction, MerkleDiffResult, MerkleEvent, MerkleExchange, PrefixInterval,
    ReplicaGroup, TreeEntry, TreeKey,
};
use chinwag_protocol::codec::{self, DecodeError};
use chinwag_protocol::frame::{FrameError, StreamClosed};
use chinwag_storage::{
    CommitError, DotSet, ExchangeSnapshot, ReadError, StateExchange, StateExchangeError, Store, WriteError,
};
use chinwag_topology::{Epoch, EpochTag};

use parking_lot::Mutex;
use rand::RngExt;
use tokio::sync::Semaphore;

use super::RepairCounters;
use super::bandwidth::BandwidthLimit;
use super::collisions::CollisionSet;
use super::large_values::IncomingValues;
use super::log::RepairLog;
use super::session::ExchangeSession;
use super::stream::ExchangeStream;
use super::worker::PageWorker;
use crate::cluster::RpcError;
use crate::cluster::wire::{ExchangeFrame, ExchangeOpening};
use crate::context::NodeContext;
use crate::replica::Replica;

/// The number of keys from which a bulk transfer to a replica with some keys is considered. A smaller replica group
/// is a single Merkle leaf, which one message compares.
const BULK_KEYS_MIN: u64 = LEAF_KEYS_MAX;

/// The limit on the bytes of an exchange, which determines how many exchanges can run at once.
///
/// An exchange takes several round trips. If many replica groups differ in a few keys each, their exchanges must
/// therefore run at the same time. They can do so within the memory of a few large exchanges if each one stays small.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExchangeSize {
    /// The exchange fails with [`ExchangeError::TooLarge`] before its frames exceed 32 KiB.
    Small,
    /// The exchange may have about 1 MiB in flight at a time.
    Large,
}

impl ExchangeSize {
    /// The most exchanges of this size that a round runs at once, and that a node serves at once.
    pub(super) const fn concurrency(self) -> usize {
        match self {
            Self::Small => 256,
            Self::Large => 8,
        }
    }

    /// The number of small exchanges that one exchange of this size displaces.
    fn permits(self) -> u32 {
        u32::try_from(Self::Small.concurrency() / self.concurrency()).expect("the ratio is small")
    }

    const fn bytes_max(self) -> u64 {
        match self {
            Self::Small => 32 << 10,
            Self::Large => u64::MAX,
        }
    }
}

/// What the cluster's configuration means for one side of an exchange.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ExchangeRole {
    /// See [`StateExchange::departing`].
    pub(super) is_departing: bool,
    /// The epoch of the move that is adding this replica, if the keys that it [copies](super::handoff) are no changes
    /// for watches.
    pub(super) arriving_in: Option<Epoch>,
}

/// A failed exchange. Keys that were already repaired stay repaired, but no replica clock was merged. The
/// next round retries.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExchangeError {
    #[error("the peer is busy with another anti-entropy exchange")]
    Busy,
    #[error("the replicas differ in too many keys for a small exchange")]
    TooLarge,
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
    #[error("the values have changed since their transfer was interrupted")]
    PageChanged,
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
    #[error("the first frame does not open an exchange")]
    UnexpectedOpening,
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
        matches!(
            self,
            Self::Decode(_)
                | Self::UnexpectedOpening
                | Self::MalformedPage
                | Self::Frame(FrameError::TooLong(_))
        )
    }

    /// Returns true if the exchange had begun, and then stalled or lost its connection.
    pub(super) const fn is_interruption(&self) -> bool {
        matches!(self, Self::Frame(FrameError::Stalled(_) | FrameError::Read(_)))
    }

    /// Returns true if a merge failed because cluster time is in doubt, and may succeed once it is confirmed.
    pub(super) const fn is_time_unconfirmed(&self) -> bool {
        matches!(self, Self::StateExchange(StateExchangeError::Write(WriteError::TimeUnconfirmed)))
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
    pub(super) replica: Arc<Replica>,
    pub(super) store: Arc<Store>,
    pub(super) counters: Arc<RepairCounters>,
    pub(super) bandwidth: BandwidthLimit,
    pub(super) worker: PageWorker,
    pub(super) incoming: IncomingValues,
    /// Limits the exchanges being served to the number that one peer's round starts.
    serving_permits: Semaphore,
    /// The replica groups that have an [`ExclusiveExchange`].
    exclusive_groups: Mutex<BTreeSet<ReplicaGroup>>,
    /// The epoch of the last move for which each replica group was [copied](Self::finish_copy).
    copied: Mutex<BTreeMap<ReplicaGroup, Epoch>>,
}

/// Blocks other exchanges of a replica group whose local replica is incomplete. Otherwise every primary would send the
/// missing keys.
pub(super) struct ExclusiveExchange<'a>(&'a ExchangeContext, ReplicaGroup);

impl Drop for ExclusiveExchange<'_> {
    fn drop(&mut self) {
        self.0.exclusive_groups.lock().remove(&self.1);
    }
}

/// How an exchange finds the keys that differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExchangeScope {
    /// The Merkle trees are compared, unless one side lacks most keys.
    Differences,
    /// The comparison continues at a ring position.
    DifferencesFrom(u128),
    /// Both sides send all their keys.
    Everything,
}

/// An exchange that this node is about to start, with a snapshot of its replica as of the cutoff.
pub(super) struct PreparedExchange {
    from: NodeId,
    group: ReplicaGroup,
    cutoff: Cutoff,
    size: ExchangeSize,
    snapshot: ExchangeSnapshot,
}

impl PreparedExchange {
    /// Encodes the opening frame.
    pub(super) fn opening_frame(&self, epoch_tag: EpochTag) -> Bytes {
        let &Self { from, group, cutoff, size, ref snapshot } = self;
        let clock = snapshot.clock.clone();
        let recent_dots = snapshot.recent_dots.clone();
        let opening = ExchangeOpening { from, group, epoch_tag, cutoff, clock, recent_dots };
        codec::encode(&match size {
            ExchangeSize::Small => ExchangeFrame::OpenSmall(opening),
            ExchangeSize::Large => ExchangeFrame::Open(opening),
        })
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
        (bandwidth, worker): (BandwidthLimit, PageWorker),
    ) -> Self {
        let log = RepairLog::default();
        let serving_permits = Semaphore::new(ExchangeSize::Small.concurrency());
        Self {
            tree_key,
            log,
            me,
            context,
            replica,
            store,
            counters,
            bandwidth,
            worker,
            serving_permits,
            incoming: IncomingValues::default(),
            exclusive_groups: Mutex::default(),
            copied: Mutex::default(),
        }
    }

    /// Records that this node has copied `group` for the move with `epoch`, so that further keys are changes for watches.
    /// Returns false if that was already known.
    pub(super) fn finish_copy(&self, group: ReplicaGroup, epoch: Epoch) -> bool {
        self.copied.lock().insert(group, epoch) != Some(epoch)
    }

    pub(super) fn is_copied(&self, group: ReplicaGroup, epoch: Epoch) -> bool {
        self.copied.lock().get(&group) >= Some(&epoch)
    }

    /// Admits an exchange of `group`, unless the group has an exclusive exchange. The new exchange is exclusive if this
    /// node's replica is incomplete.
    pub(super) fn admit(&self, group: ReplicaGroup) -> Result<Option<ExclusiveExchange<'_>>, ExchangeError> {
        let mut exclusive_groups = self.exclusive_groups.lock();
        if exclusive_groups.contains(&group) {
            return Err(ExchangeError::Busy);
        }
        // A new replica is rarely empty, because it receives the clients' writes from the start of the move.
        let is_incomplete = self.store.synced_epoch(group).is_none();
        Ok((is_incomplete && exclusive_groups.insert(group)).then(|| ExclusiveExchange(self, group)))
    }

    /// Prepares an exchange of `group` as of `cutoff`.
    pub(super) async fn prepare(
        &self,
        group: ReplicaGroup,
        cutoff: Cutoff,
        size: ExchangeSize,
    ) -> Result<PreparedExchange, ExchangeError> {
        Ok(PreparedExchange {
            from: self.me,
            group,
            cutoff,
            size,
            snapshot: self.durable_snapshot(group, cutoff).await?,
        })
    }

    /// Runs the initiator's side of an exchange whose opening frame has been sent. `on_clock` is called with the
    /// peer's replica clock, and returns this replica's role.
    pub(super) async fn initiate(
        &self,
        peer: NodeId,
        opening: PreparedExchange,
        mut stream: ExchangeStream<'_>,
        scope: ExchangeScope,
        on_clock: impl FnOnce(&DotSet) -> ExchangeRole + Send,
    ) -> Result<ExchangeOutcome, ExchangeError> {
        let PreparedExchange { group, cutoff, size, snapshot, .. } = opening;
        stream.bytes_max = size.bytes_max();
        let (clock, recent_dots, peer_keys) = match stream.next().await? {
            ExchangeFrame::Accepted { clock, recent_dots, keys } => (clock, recent_dots, keys),
            ExchangeFrame::Busy => return Err(ExchangeError::Busy),
            _ => return Err(ExchangeError::UnexpectedFrame),
        };
        let role = on_clock(&clock);
        let state_exchange = StateExchange::new(&snapshot, clock, recent_dots);
        let mut session = ExchangeSession::new(self, (peer, group), cutoff, stream, state_exchange, role);
        let own_keys = snapshot.tree.leaf_index.total().count;
        let start = if let ExchangeScope::DifferencesFrom(position) = scope { Some(position) } else { None };
        let is_bulk = |sender_keys: u64, receiver_keys| {
            // A comparison would read every record a second time, only to find that an empty replica lacks it.
            let lacks_all = sender_keys > 0 && receiver_keys == 0;
            start.is_none() && (lacks_all || sender_keys >= BULK_KEYS_MIN && sender_keys / 2 > receiver_keys)
        };
        let mut was_in_sync = false;
        let mut resume = None;
        let covers_all_keys = if scope == ExchangeScope::Everything || is_bulk(peer_keys, own_keys) {
            session.offer_everything().await?;
            session.end_turn_and_receive(true).await?;
            true
        } else if is_bulk(own_keys, peer_keys) {
            // The peer cannot tell its few own keys from the copied ones, so a further exchange must find
            // them.
            session.offer_everything().await?;
            peer_keys == 0
        } else {
            let salt = self.context.with_rng(|rng| rng.random());
            let (exchange, first) =
                MerkleExchange::initiate(group, snapshot.tree, self.tree_key.id(), salt, start);
            let mut comparison = TreeComparison::new(ComparisonScope::Group(group, cutoff), first);
            comparison.run_to_completion(&mut session, &mut exchange.exact(cutoff == Cutoff::NONE)).await?;
            was_in_sync = comparison.done.is_some_and(|done| done.roots_equal);
            resume = comparison.done.and_then(|done| done.resume);
            if !was_in_sync {
                session.offer(&comparison.differing).await?;
                session.end_turn_and_receive(false).await?;
            }
            start.is_none() && resume.is_none()
        };
        let is_complete = was_in_sync || cutoff == Cutoff::NONE && covers_all_keys;
        session.state_exchange.check_complete(&self.store)?;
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
    /// returns this replica's role, or `None` if the epoch tags differ.
    pub(super) async fn respond(
        &self,
        opening: ExchangeFrame,
        mut stream: ExchangeStream<'_>,
        on_clock: impl FnOnce(ReplicaGroup, EpochTag, NodeId, &DotSet) -> Option<ExchangeRole> + Send,
    ) -> Result<(), ExchangeError> {
        let (ExchangeOpening { from, group, epoch_tag, cutoff, clock, recent_dots }, size) = match opening {
            ExchangeFrame::Open(opening) => (opening, ExchangeSize::Large),
            ExchangeFrame::OpenSmall(opening) => (opening, ExchangeSize::Small),
            _ => return Err(ExchangeError::UnexpectedOpening),
        };
        stream.bytes_max = size.bytes_max();
        let role = on_clock(group, epoch_tag, from, &clock).ok_or(RpcError::EpochMismatch)?;
        let (Ok(_permit), Ok(_exclusive)) =
            (self.serving_permits.try_acquire_many(size.permits()), self.admit(group))
        else {
            return stream.send(&ExchangeFrame::Busy).await;
        };
        let snapshot = self.durable_snapshot(group, cutoff).await?;
        let accepted = ExchangeFrame::Accepted {
            clock: snapshot.clock.clone(),
            recent_dots: snapshot.recent_dots.clone(),
            keys: snapshot.tree.leaf_index.total().count,
        };
        stream.send(&accepted).await?;

        let state_exchange = StateExchange::new(&snapshot, clock, recent_dots);
        let mut exchange =
            MerkleExchange::respond(group, snapshot.tree, self.tree_key.id()).exact(cutoff == Cutoff::NONE);
        let mut session = ExchangeSession::new(self, (from, group), cutoff, stream, state_exchange, role);
        let mut comparison = TreeComparison::new(ComparisonScope::Group(group, cutoff), Vec::new());
        loop {
            match session.stream.next().await? {
                ExchangeFrame::Tree(message) => {
                    comparison.actions.extend(exchange.handle_event(MerkleEvent::Message(message))?);
                    comparison.execute_actions(&mut session, &mut exchange).await?;
                }
                ExchangeFrame::States(page) => session.merge_page(page).await?,
                ExchangeFrame::LargeStates(announced) => session.merge_large(announced).await?,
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
                ExchangeFrame::Open(_)
                | ExchangeFrame::OpenSmall(_)
                | ExchangeFrame::TooLarge
                | ExchangeFrame::Accepted { .. }
                | ExchangeFrame::Busy
                | ExchangeFrame::Working
                | ExchangeFrame::StatesPart(_)
                | ExchangeFrame::Purged(_)
                | ExchangeFrame::Wanted { .. }
                | ExchangeFrame::Hint { .. }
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
    done: Option<MerkleDiffResult>,
}

impl<'a> TreeComparison<'a> {
    pub(super) fn new(scope: ComparisonScope<'a>, first: Vec<MerkleAction>) -> Self {
        Self { scope, actions: first.into(), differing: Vec::new(), done: None }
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

    /// Returns the local entries in `interval`.
    async fn scan(
        &self,
        session: &mut ExchangeSession<'_>,
        interval: PrefixInterval,
    ) -> Result<Vec<TreeEntry>, ExchangeError> {
        let ExchangeContext { context, store, .. } = session.shared;
        let mut scan = match self.scope {
            ComparisonScope::Group(group, cutoff) => store.scan_entries(group, interval, cutoff),
            ComparisonScope::Collisions(collisions) => {
                return Ok(context.background.run(|| collisions.entries(interval)).await);
            }
        };
        loop {
            if let Some(entries) = context.background.run(|| scan.step(store)).await? {
                return Ok(entries);
            }
            session.stream.keep_alive().await?;
        }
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
                    let entries = self.scan(session, interval).await?;
                    self.actions.extend(exchange.handle_event(MerkleEvent::Scanned { interval, entries })?);
                    session.stream.keep_alive().await?;
                }
                MerkleAction::Differences(positions) => self.differing.extend(positions),
                MerkleAction::Done(done) => self.done = Some(done),
            }
        }
        Ok(self.done.is_some())
    }
}

#[cfg(test)]
mod tests;
