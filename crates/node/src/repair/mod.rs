//! Brings replicas together again: hints after an absence, anti-entropy always. Read repair is the coordinator's.
//!
//! Reading order: `anti_entropy` (which partitions differ), `exchange` (what differs in one, and swapping it), `crowd` (many
//! keys at one position), `handover` (partitions that
//! change hands), `refill` (their registers), `recovery` (disk damage), `pull` (what sessions wait for), `hints`, `tending` (trees and records beside the traffic), and what is kept of it all: `pairs`,
//! `log`, `budget`.

pub(crate) mod anti_entropy;
mod budget;
mod crowd;
mod exchange;
pub(crate) mod handover;
pub(crate) mod hints;
pub(crate) mod log;
mod page;
mod pairs;
pub(crate) mod pull;
pub(crate) mod recovery;
pub(crate) mod refill;
mod stream;
pub(crate) mod tending;

use std::sync::Arc;

use bytes::Bytes;
use chinwag_membership::NodeId;
use chinwag_membership::chain::Rule;
use chinwag_merkle::{Cut, TreeId, TreeKey};
use chinwag_protocol::frame::{FrameReader, FrameSender};
use chinwag_storage::{Causal, Life, Store};
use tokio::sync::Semaphore;

use crate::ambient::{Ambient, Tasks};
use crate::cluster::Cluster;
use crate::config::Config;
use crate::count::Counter;
use crate::replica::Replica;
use exchange::{ExchangeError, Exchanges, Swapped};
use log::RepairLog;
use pairs::Pairs;

/// This member's part in keeping replicas alike.
#[derive(Debug)]
pub(crate) struct Repair {
    pub(crate) counts: Arc<Counts>,
    /// When trees were last equal to those of other members.
    pub(crate) pairs: Pairs,
    config: Arc<Config>,
    ambient: Arc<Ambient>,
    cluster: Arc<Cluster>,
    replica: Arc<Replica>,
    store: Arc<Store>,
    exchanges: Exchanges,
    /// One round at a time that this member opened.
    rounds: Semaphore,
    /// Requests being answered: hints make way for them.
    answering: Tasks,
}

/// What repair has done since the member's start.
#[derive(Debug, Default)]
pub(crate) struct Counts {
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

impl Repair {
    pub(crate) fn new(
        config: Arc<Config>,
        ambient: Arc<Ambient>,
        cluster: Arc<Cluster>,
        replica: Arc<Replica>,
        store: Arc<Store>,
        tree_key: TreeKey,
        answering: Tasks,
    ) -> Self {
        let counts = Arc::new(Counts::default());
        let exchanges = Exchanges::new(
            cluster.me,
            ambient.clone(),
            replica.clone(),
            store.clone(),
            counts.clone(),
            tree_key,
            config.limits.repair_bandwidth,
        );
        let (pairs, rounds) = (Pairs::default(), Semaphore::new(1));
        Self { counts, pairs, config, ambient, cluster, replica, store, exchanges, rounds, answering }
    }

    pub(crate) fn set_bandwidth(&self, bytes_per_second: u64) {
        self.exchanges.budget.set(bytes_per_second);
    }

    /// What exchanges changed here.
    pub(crate) fn log(&self) -> &RepairLog {
        &self.exchanges.log
    }

    /// Opens an exchange with another member, over a tree as of a cut, from `start` on.
    async fn exchange(
        &self,
        partner: NodeId,
        tree: TreeId,
        cut: Cut,
        start: Option<u128>,
    ) -> Result<Swapped, ExchangeError> {
        let (_first, fence) = (self.exchanges.enter(tree)?, self.cluster.view().fence(tree));
        let opening = self.exchanges.open(tree, cut).await?;
        let (reader, writer) = self.cluster.open_exchange(partner, opening.message(fence)).await?;
        let hear = |clock: &Causal| self.hear_clock(tree, partner, clock);
        self.exchanges.initiate(partner, opening, stream::frames(reader), writer, start, hear).await
    }

    /// Serves an exchange that another member opened with `opening`; `None` if what came over it is no exchange.
    pub(crate) async fn respond(
        &self,
        opening: &Bytes,
        reader: FrameReader,
        writer: FrameSender,
    ) -> Option<()> {
        let hear = |tree, fence, partner, clock: &Causal| {
            let agree = self.cluster.view().fence(tree) == fence || Rule::FillSealed.is_off();
            if agree {
                self.hear_clock(tree, partner, clock);
            }
            agree
        };
        let served = self.exchanges.respond(opening, stream::frames(reader), writer, hear).await;
        if let Err(error) = &served {
            tracing::debug!(%error, "an exchange broke off");
        }
        let is_garbage = served.is_err_and(|error| error.is_garbage());
        (!is_garbage).then_some(())
    }

    /// Tells the store what another member has seen of a tree, in the life in which it is known now.
    fn hear_clock(&self, tree: TreeId, member: NodeId, clock: &Causal) {
        if let Some(life) = self.life_of(member) {
            self.store.hear_clock(tree, life, clock);
        }
    }

    fn life_of(&self, member: NodeId) -> Option<Life> {
        let generation = self.cluster.view().members.get(&member)?.info.generation;
        Some(Life { member: member.0, generation })
    }
}
