//! Rollback detection: notices that this node's data directory was restored to an earlier state and has lost
//! votes on registers or on the configuration.
//!
//! A directory cannot tell that it is an old copy, so peers keep the evidence. Soon after it votes, a node
//! raises its [`VoteWatermark`] and sends it to its [watermark holders](watermark_holders). Before its first
//! vote after a start, the node asks all voting peers whether they have seen a higher watermark, and needs a
//! response from a holder. A rollback goes undetected if it loses no watermark, or if all peers that saw the
//! lost watermark are unreachable.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_safety::without_rule;
use chinwag_storage::{AdmissionError, Store, WriteError};
use chinwag_topology::{AcceptorStatuses, ClusterConfiguration, StorageId};
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use rand::RngExt;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::RPC_TIMEOUT;
use super::Topology;
use crate::cluster::wire::{PeerRequest, PeerResponse, VoteWatermark};
use crate::context::NodeFailure;
use crate::metadata;
use crate::transport::data::CONNECT_TIMEOUT;

/// The minimum interval between two increases of the watermark.
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause before the startup check is retried when no peer has responded.
const RETRY: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct RollbackDetector {
    /// Notified when this node votes or its view changes.
    pub(super) due: Notify,
    /// The latest watermark of each node's data directory, including this node's.
    watermarks: Mutex<BTreeMap<NodeId, (StorageId, VoteWatermark)>>,
    is_ruled_out: AtomicBool,
}

impl RollbackDetector {
    pub(super) fn new(store: &Store) -> Self {
        // If the record is missing or unreadable, the directory is taken to be rolled back, which is the safe
        // choice.
        let watermarks = store
            .metadata(metadata::VOTE_WATERMARKS)
            .ok()
            .flatten()
            .and_then(|it| postcard::from_bytes(&it).ok());
        Self {
            due: Notify::new(),
            watermarks: Mutex::new(watermarks.unwrap_or_default()),
            is_ruled_out: AtomicBool::new(false),
        }
    }

    /// Returns true once the peers have been asked since the start and have reported no rollback.
    pub(super) fn is_ruled_out(&self) -> bool {
        self.is_ruled_out.load(Relaxed)
    }
}

/// Returns the nodes that vote on anything: all members if the cluster has registers, otherwise the voters.
fn voting_nodes(configuration: &ClusterConfiguration) -> Vec<NodeId> {
    match configuration.register_placements().next() {
        Some(_) => configuration.current_members().collect(),
        None => configuration.voters().collect(),
    }
}

/// Returns the peers to which `node` sends each new watermark: the voters and, if the cluster has registers,
/// the members that share a replica group with `node`. Every quorum that includes `node` lies within this set,
/// whose size does not grow with the cluster.
fn watermark_holders(configuration: &ClusterConfiguration, node: NodeId) -> BTreeSet<NodeId> {
    let mut holders: BTreeSet<NodeId> = configuration.voters().filter(|&voter| voter != node).collect();
    if configuration.register_placements().next().is_some() {
        holders.retain(|&voter| configuration.is_current_member(voter));
        holders.extend(configuration.replica_peers(node));
        // The only voter of a tiny cluster with N = 1 shares no quorum with any peer.
        if holders.is_empty() {
            holders.extend(configuration.current_members().filter(|&member| member != node));
        }
    }
    holders
}

/// Exchanges watermarks with peers forever, starting once this node votes on anything.
pub(super) async fn run_detector(topology: &Topology) {
    let rollback = &topology.rollback;
    while !voting_nodes(&topology.peers.view().configuration).contains(&topology.me) {
        rollback.due.notified().await;
    }
    let at_startup = rollback
        .watermarks
        .lock()
        .get(&topology.me)
        .map_or_else(VoteWatermark::default, |(_, watermark)| *watermark);
    while !rollback.is_ruled_out() && !exchange_watermarks(topology, at_startup, at_startup).await {
        sleep(RETRY).await;
    }
    let generation = topology.store.identity().generation;
    for watermark in (0..).map(|count| VoteWatermark { generation, count }) {
        let storage_id = topology.voter_state.lock().storage_id;
        if topology.record_watermark(topology.me, storage_id, watermark).is_ok()
            && topology.store.barrier().await.is_ok()
        {
            exchange_watermarks(topology, at_startup, watermark).await;
        } else {
            rollback.due.notify_one();
        }
        sleep(INTERVAL).await;
        rollback.due.notified().await;
    }
}

/// Sends the current watermark `watermark` and the startup watermark `at_startup` to the peers. Returns true
/// if a rollback has been ruled out.
async fn exchange_watermarks(
    topology: &Topology,
    at_startup: VoteWatermark,
    watermark: VoteWatermark,
) -> bool {
    let view = topology.peers.view();
    let storage_id = topology.voter_state.lock().storage_id;
    let request = &PeerRequest::VoteWatermark { member: topology.me, storage_id, at_startup, watermark };
    let holders = watermark_holders(&view.configuration, topology.me);
    // The startup check also asks the other peers, which may have been holders under another configuration.
    let is_startup_check = !topology.rollback.is_ruled_out();
    let mut responses: FuturesUnordered<_> = voting_nodes(&view.configuration)
        .into_iter()
        .filter(|&peer| peer != topology.me && (is_startup_check || holders.contains(&peer)))
        .filter_map(|peer| Some((peer, topology.peers.voting_address(&view, peer)?)))
        .map(|(peer, address)| async move {
            (peer, timeout(RPC_TIMEOUT, topology.peers.call(address, request)).await)
        })
        .collect();
    let mut has_response = holders.is_empty();
    while let Some(response) = timeout(CONNECT_TIMEOUT, responses.next()).await.transpose() {
        match response {
            Ok((_, Ok(Ok(PeerResponse::RolledBack(true))))) => {
                without_rule!(DetectRollback, {
                    has_response = true;
                    continue;
                });
                if let Err(error) = topology.reset_storage_id() {
                    topology.context.fail(NodeFailure::Store(error.to_string()));
                }
                return false;
            }
            Ok((peer, Ok(Ok(PeerResponse::RolledBack(false))))) => has_response |= holders.contains(&peer),
            // The other peers are down or slow. Their responses are still processed, but voting no longer
            // waits for them.
            Err(_elapsed) if has_response => topology.rule_out_rollback(),
            _ => {}
        }
    }
    if has_response {
        topology.rule_out_rollback();
    }
    topology.rollback.is_ruled_out()
}

impl Topology {
    /// Returns true if this node is to vote on anything and has not yet asked its peers whether its data
    /// directory was rolled back.
    pub(crate) fn is_checking_for_rollback(&self) -> bool {
        !self.rollback.is_ruled_out() && voting_nodes(&self.peers.view().configuration).contains(&self.me)
    }

    /// Handles a peer's watermark. Returns true if the peer's directory was rolled back, and then keeps the
    /// higher watermark as evidence. Otherwise records the new watermark.
    pub(crate) fn handle_watermark(
        &self,
        node: NodeId,
        storage_id: StorageId,
        at_startup: VoteWatermark,
        watermark: VoteWatermark,
    ) -> bool {
        let known = self.rollback.watermarks.lock().get(&node).copied();
        let is_ahead = |known: VoteWatermark| {
            known > watermark || known > at_startup && known.generation != watermark.generation
        };
        let is_rolled_back = known.is_some_and(|(known_id, known)| known_id == storage_id && is_ahead(known));
        if !is_rolled_back {
            // If the write fails, the watermark is still kept in memory until this node stops.
            self.record_watermark(node, storage_id, watermark).ok();
        }
        is_rolled_back
    }

    fn record_watermark(
        &self,
        node: NodeId,
        storage_id: StorageId,
        watermark: VoteWatermark,
    ) -> Result<(), WriteError> {
        let mut watermarks = self.rollback.watermarks.lock();
        watermarks.insert(node, (storage_id, watermark));
        // Watermarks change every second, and would use up the space that other metadata needs.
        if let Err(error @ AdmissionError::NoSpace { .. }) = self.store.admit() {
            return Err(error.into());
        }
        self.store.put_metadata(metadata::VOTE_WATERMARKS, &metadata::encode(&*watermarks)).map(drop)
    }

    pub(super) fn rule_out_rollback(&self) {
        if !self.rollback.is_ruled_out.swap(true, Relaxed) {
            self.acceptors.due.notify_one();
        }
    }

    /// Takes a new storage id and drops the right to vote, as if the disk had been lost. The stored data is
    /// kept.
    fn reset_storage_id(&self) -> Result<(), WriteError> {
        tracing::error!(
            "the data directory was rolled back to an older state; this node will not vote until it has \
             copied the current state from its peers"
        );
        let mut voter_state = self.voter_state.lock();
        (voter_state.storage_id, voter_state.acceptor_statuses) =
            (self.context.with_rng(|rng| rng.random()), AcceptorStatuses::default());
        self.acceptors.renewed.lock().clear();
        self.wake();
        self.store.set_synced_epoch(
            &self.store.stored_groups().into_iter().map(|group| (group, None)).collect::<Vec<_>>(),
        )?;
        self.store.put_metadata(metadata::STORAGE_ID, &metadata::encode(&voter_state.storage_id)).map(drop)
    }
}
