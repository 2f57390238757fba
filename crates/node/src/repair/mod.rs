//! Brings replicas together again: hints after an absence, anti-entropy always. Read repair is the coordinator's.
//!
//! Reading order: `anti_entropy` (which partitions differ), `exchange` (what differs in one, and swapping it), `collisions` (many
//! keys at one position), `handoff` (partitions that
//! change hands), `state_transfer` (their registers), `recovery` (disk damage), `on_demand` (what sessions wait for), `hints`, `scrubber` (trees and records beside the traffic), and what is kept of it all: `exchange_status`,
//! `log`, `throttle`.

pub(crate) mod anti_entropy;
mod collisions;
mod exchange;
mod exchange_status;
pub(crate) mod handoff;
pub(crate) mod hints;
pub(crate) mod log;
pub(crate) mod on_demand;
mod page;
pub(crate) mod recovery;
pub(crate) mod scrubber;
pub(crate) mod state_transfer;
mod stream;
mod throttle;

use std::sync::Arc;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_membership::topology::TopologyRule;
use chinwag_merkle::{Cutoff, TreeId, TreeKey};
use chinwag_protocol::frame::{FrameReader, FrameSender};
use chinwag_storage::{DotSet, NodeGeneration, Store};
use tokio::sync::Semaphore;

use crate::cluster::Cluster;
use crate::config::Config;
use crate::context::{NodeContext, TaskGroup};
use crate::counters::Counter;
use crate::replica::Replica;
use exchange::{ExchangeContext, ExchangeError, ExchangeOutcome};
use exchange_status::ExchangeStatus;
use log::RepairLog;

/// This member's part in keeping replicas alike.
#[derive(Debug)]
pub(crate) struct RepairService {
    pub(crate) counters: Arc<RepairCounters>,
    /// When trees were last equal to those of other members.
    pub(crate) exchange_status: ExchangeStatus,
    config: Arc<Config>,
    context: Arc<NodeContext>,
    cluster: Arc<Cluster>,
    replica: Arc<Replica>,
    store: Arc<Store>,
    exchanges: ExchangeContext,
    /// One round at a time that this member opened.
    round_permit: Semaphore,
    /// Requests being answered: hints make way for them.
    request_tasks: TaskGroup,
}

/// What repair has done since the member's start.
#[derive(Debug, Default)]
pub(crate) struct RepairCounters {
    pub(crate) hints_delivered: Counter,
    /// Rounds that this member opened.
    pub(crate) rounds: Counter,
    pub(crate) keys_repaired: Counter,
    pub(crate) tombstones_purged: Counter,
    /// Keys that others own by now.
    pub(crate) keys_dropped: Counter,
    /// Of exchanges that this member opened, in both directions.
    pub(crate) bytes: Counter,
    pub(crate) round_trips: Counter,
}

impl RepairService {
    pub(crate) fn new(
        config: Arc<Config>,
        context: Arc<NodeContext>,
        cluster: Arc<Cluster>,
        replica: Arc<Replica>,
        store: Arc<Store>,
        tree_key: TreeKey,
        request_tasks: TaskGroup,
    ) -> Self {
        let counters = Arc::new(RepairCounters::default());
        let exchanges = ExchangeContext::new(
            cluster.me,
            context.clone(),
            replica.clone(),
            store.clone(),
            counters.clone(),
            tree_key,
            config.limits.repair_bandwidth,
        );
        let (exchange_status, round_permit) = (ExchangeStatus::default(), Semaphore::new(1));
        Self {
            counters,
            exchange_status,
            config,
            context,
            cluster,
            replica,
            store,
            exchanges,
            round_permit,
            request_tasks,
        }
    }

    pub(crate) fn set_bandwidth(&self, bytes_per_second: u64) {
        self.exchanges.throttle.set_bandwidth(bytes_per_second);
    }

    /// What exchanges changed here.
    pub(crate) fn log(&self) -> &RepairLog {
        &self.exchanges.log
    }

    /// Opens an exchange with another member, over a tree as of a cut, from `start` on.
    async fn exchange(
        &self,
        peer: NodeId,
        group: TreeId,
        cutoff: Cutoff,
        start: Option<u128>,
    ) -> Result<ExchangeOutcome, ExchangeError> {
        let (_initial_copy, epoch_tag) = (self.exchanges.admit(group)?, self.cluster.view().epoch_tag(group));
        let opening = self.exchanges.prepare(group, cutoff).await?;
        let (reader, writer) = self.cluster.open_exchange(peer, opening.opening_frame(epoch_tag)).await?;
        let on_clock = |clock: &DotSet| self.record_peer_clock(group, peer, clock);
        self.exchanges.initiate(peer, opening, stream::frames(reader), writer, start, on_clock).await
    }

    /// Serves an exchange that another member opened with `opening`; `None` if what came over it is no exchange.
    pub(crate) async fn respond(
        &self,
        opening: &Bytes,
        reader: FrameReader,
        writer: FrameSender,
    ) -> Option<()> {
        let on_clock = |group, epoch_tag, peer, clock: &DotSet| {
            let agree = self.cluster.view().epoch_tag(group) == epoch_tag
                || TopologyRule::SyncInSameEpoch.is_disabled();
            if agree {
                self.record_peer_clock(group, peer, clock);
            }
            agree
        };
        let served = self.exchanges.respond(opening, stream::frames(reader), writer, on_clock).await;
        if let Err(error) = &served {
            tracing::debug!(%error, "an exchange broke off");
        }
        let is_protocol_error = served.is_err_and(|error| error.is_protocol_error());
        (!is_protocol_error).then_some(())
    }

    /// Tells the store what another member has seen of a tree, in the life in which it is known now.
    fn record_peer_clock(&self, group: TreeId, peer: NodeId, clock: &DotSet) {
        if let Some(generation) = self.generation_of(peer) {
            self.store.record_peer_clock(group, generation, clock);
        }
    }

    fn generation_of(&self, peer: NodeId) -> Option<NodeGeneration> {
        let generation = self.cluster.view().members.get(&peer)?.info.generation;
        Some(NodeGeneration { node: peer.0, generation })
    }
}
