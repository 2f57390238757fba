//! Background repair of divergent replicas: hinted handoff, anti-entropy and ownership handoff. Read repair
//! is part of the coordinator.
//!
//! Reading order:
//!
//! - `anti_entropy` finds the replica groups that differ, and `exchange` repairs one of them. `session`
//!   transfers the keys of an exchange, `page` and `worker` encode them, and `collisions` handles many keys at one
//!   ring position.
//! - `handoff` streams partitions during a rebalance.
//! - `hints` implements hinted handoff, and `large_values` keeps hints and exchanges from sending the same value.
//! - `recovery` handles disk corruption, and `scrubber` verifies records and Merkle trees.
//! - `deleted_buckets` removes the records of deleted buckets, and `reclamation` removes expired versions.
//! - `erasure` runs the other kinds of repair on demand, and then has the old values removed from the files.
//! - `subtotals` shrinks counters after a restart.
//! - `on_demand` repairs the replica groups that sessions are waiting for.
//! - `exchange_status`, `log` and `progress` track this work, and `bandwidth` and `backoff` limit its traffic.
//!
//! All of this work runs in steps of the [background budget](crate::background), and `commits` lets those steps share syncs.

pub(crate) mod anti_entropy;
mod backoff;
mod bandwidth;
mod collisions;
mod commits;
pub(crate) mod deleted_buckets;
pub(crate) mod erasure;
mod exchange;
mod exchange_status;
pub(crate) mod handoff;
pub(crate) mod hints;
mod large_values;
pub(crate) mod log;
pub(crate) mod on_demand;
pub(crate) mod page;
mod progress;
pub(crate) mod reclamation;
pub(crate) mod recovery;
pub(crate) mod removed_values;
pub(crate) mod scrubber;
mod session;
mod stream;
pub(crate) mod subtotals;
mod worker;

use std::collections::BTreeMap;
use std::sync::Arc;

use backoff::TransferBackoff;
use bandwidth::BandwidthLimit;
use bytes::Bytes;
use chinwag_membership::{NodeId, ProcessId};
use chinwag_merkle::{Cutoff, ReplicaGroup, TreeKey};
use chinwag_protocol::codec;
use chinwag_protocol::frame::{FrameReader, FrameSender};
use chinwag_safety::without_rule;
use chinwag_storage::{DotSet, NodeGeneration, Store};
use exchange::{ExchangeContext, ExchangeError, ExchangeOutcome, ExchangeRole, ExchangeScope, ExchangeSize};
use exchange_status::ExchangeStatus;
use log::RepairLog;
use parking_lot::Mutex;
use progress::TransferMeter;
use stream::ExchangeStream;
use tokio::time::Instant;
use worker::PageWorker;

use crate::cluster::wire::ExchangeFrame;
use crate::cluster::{Peers, Topology};
use crate::config::Config;
use crate::context::NodeContext;
use crate::counters::Counter;
use crate::replica::Replica;

/// The state that a node's background repair tasks share.
#[derive(Debug)]
pub(crate) struct RepairService {
    pub(crate) counters: Arc<RepairCounters>,
    /// The result of the last comparison of each replica group with each peer.
    pub(crate) exchange_status: ExchangeStatus,
    config: Arc<Config>,
    context: Arc<NodeContext>,
    peers: Arc<Peers>,
    topology: Arc<Topology>,
    replica: Arc<Replica>,
    store: Arc<Store>,
    exchanges: ExchangeContext,
    backoff: TransferBackoff,
    /// For each peer, a lock that is held during a round of anti-entropy that this node has started.
    round_locks: Mutex<BTreeMap<NodeId, Arc<tokio::sync::Mutex<()>>>>,
    /// The start of the current [purge period](Store::end_purge_period).
    purge_period_start: Mutex<Instant>,
}

/// Repair counters since the node started.
#[derive(Debug, Default)]
pub(crate) struct RepairCounters {
    pub(crate) hints_delivered: Counter,
    /// The number of anti-entropy rounds that this node started.
    pub(crate) rounds: Counter,
    pub(crate) keys_repaired: Counter,
    pub(crate) tombstones_purged: Counter,
    /// The number of keys dropped after they were handed off to their new primaries.
    pub(crate) keys_dropped: Counter,
    /// The bytes sent and received in exchanges that this node started.
    pub(crate) bytes: Counter,
    pub(crate) round_trips: Counter,
    pub(crate) transfer: TransferMeter,
}

impl RepairService {
    pub(crate) fn new(
        config: Arc<Config>,
        context: Arc<NodeContext>,
        topology: Arc<Topology>,
        replica: Arc<Replica>,
        store: Arc<Store>,
        tree_key: TreeKey,
        worker_runtime: Arc<dyn quinn::Runtime>,
    ) -> Self {
        let peers = topology.peers.clone();
        let counters = Arc::new(RepairCounters::default());
        let worker =
            PageWorker::new(context.tasks.with_runtime(worker_runtime), config.limits.memory_budget().pages);
        let exchanges = ExchangeContext::new(
            peers.me,
            context.clone(),
            replica.clone(),
            store.clone(),
            counters.clone(),
            tree_key,
            (BandwidthLimit::new(config.limits.repair_bandwidth), worker),
        );
        let exchange_status = ExchangeStatus::default();
        Self {
            counters,
            exchange_status,
            config,
            context,
            peers,
            topology,
            replica,
            store,
            exchanges,
            backoff: TransferBackoff::default(),
            round_locks: Mutex::default(),
            purge_period_start: Mutex::new(Instant::now()),
        }
    }

    pub(crate) const fn bandwidth(&self) -> &BandwidthLimit {
        &self.exchanges.bandwidth
    }

    /// Runs one step of background work; see
    /// [`BackgroundBudget::run`](crate::background::BackgroundBudget::run).
    async fn step<T>(&self, step: impl FnMut() -> T) -> T {
        self.context.background.run(step).await
    }

    /// Returns the log of exchanges that changed local data.
    pub(crate) fn log(&self) -> &RepairLog {
        &self.exchanges.log
    }

    /// Runs an exchange of one replica group with a peer as of `cutoff`.
    async fn exchange(
        &self,
        peer: NodeId,
        group: ReplicaGroup,
        cutoff: Cutoff,
        scope: ExchangeScope,
        size: ExchangeSize,
    ) -> Result<ExchangeOutcome, ExchangeError> {
        let _exclusive = self.exchanges.admit(group)?;
        let epoch_tag = self.peers.view().epoch_tag(group);
        let opening = self.exchanges.prepare(group, cutoff, size).await?;
        let frame = opening.opening_frame(epoch_tag);
        let opening_bytes = frame.len() as u64;
        let stream = self.open_stream(peer, frame).await?;
        let on_clock = |clock: &DotSet| {
            self.record_peer_clock(group, peer, clock);
            self.role_in(group)
        };
        let outcome = self.exchanges.initiate(peer, opening, stream, scope, on_clock).await?;
        Ok(ExchangeOutcome { bytes: opening_bytes + outcome.bytes, ..outcome })
    }

    async fn open_stream(&self, peer: NodeId, opening: Bytes) -> Result<ExchangeStream<'_>, ExchangeError> {
        let (reader, writer) = self.peers.open_exchange(peer, opening).await?;
        Ok(ExchangeStream::new(self.bandwidth(), stream::frames(reader), writer))
    }

    /// Serves the exchange or the hint that a peer has started with the frame `opening`.
    /// Returns `None` on a protocol error.
    pub(crate) async fn respond(
        &self,
        opening: &Bytes,
        reader: FrameReader,
        writer: FrameSender,
    ) -> Option<()> {
        let on_clock = |group, epoch_tag, peer, clock: &DotSet| {
            let agree = self.peers.view().epoch_tag(group) == epoch_tag;
            without_rule!(SyncInSameEpoch, let agree = true);
            agree.then(|| {
                self.record_peer_clock(group, peer, clock);
                self.role_in(group)
            })
        };
        let stream = ExchangeStream::new(self.bandwidth(), stream::frames(reader), writer);
        let served = match codec::decode(opening).ok()? {
            ExchangeFrame::Hint { from, epoch_tag } => {
                hints::receive_large(self, from, epoch_tag, stream).await
            }
            opening => self.exchanges.respond(opening, stream, on_clock).await,
        };
        if let Err(error) = &served {
            tracing::debug!(%error, "anti-entropy exchange failed");
        }
        let is_protocol_error = served.is_err_and(|error| error.is_protocol_error());
        (!is_protocol_error).then_some(())
    }

    fn role_in(&self, group: ReplicaGroup) -> ExchangeRole {
        let (view, me) = (self.peers.view(), self.peers.me);
        let placement = view.placement(group);
        let synced_epoch = self.store.synced_epoch(group);
        let is_arriving =
            placement.adds_beside_old_replica(me) && synced_epoch < Some(placement.move_epoch());
        ExchangeRole {
            // A leaving replica that has lost records must restore them meanwhile.
            is_departing: !view.is_primary(group, me)
                || !placement.replicas().contains(&me) && synced_epoch.is_some(),
            arriving_in: is_arriving.then(|| placement.move_epoch()),
        }
    }

    /// Records a peer's replica clock of `group` for tombstone garbage collection, under the peer's current
    /// generation.
    fn record_peer_clock(&self, group: ReplicaGroup, peer: NodeId, clock: &DotSet) {
        if let Some(generation) = self.generation_of(peer) {
            self.store.record_peer_clock(group, generation, clock);
        }
    }

    fn generation_of(&self, peer: NodeId) -> Option<NodeGeneration> {
        let ProcessId { id, directory_id, generation } = self.peers.view().process_id(peer)?;
        Some(NodeGeneration { node: id.0, directory: directory_id, generation: generation.get() })
    }
}
