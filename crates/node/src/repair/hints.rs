//! Hinted handoff (DeCandia et al., "Dynamo: Amazon's Highly Available Key-value Store", 2007, section 4.6):
//! delivers the hints stored for a peer once it is alive again, and deletes each hint only after its
//! delivery. The hints of one replica group travel together, a page at a time.
//!
//! No cursor is stored: hints are sorted by target and key, and each is deleted once its target has made it
//! durable. A hint whose target no longer owns the key still counts as one replica of a write, so it is never
//! dropped. It is sent to all current primaries, because any single one may already hold another replica of
//! that write.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chinwag_membership::{NodeId, PartitionId, Position};
use chinwag_protocol::wire::MemberState;
use chinwag_safety::without_rule;
use chinwag_storage::{CommitError, KeyState, ReadError, StoreKey, WriteError};
use chinwag_topology::EpochTag;
use futures_util::future::join_all;
use rand::RngExt;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::RepairService;
use crate::background::{KEYS_PER_PAGE, KEYS_PER_STEP};
use crate::cluster::view::ClusterView;
use crate::cluster::wire::{PeerRequest, PeerResponse};
use crate::cluster::{PEER_TIMEOUT, RpcError};
use crate::replica::ReplicaHandler;

/// The mean interval between delivery attempts when no peer has come back. A peer can miss a write without
/// ever being suspected.
const RETRY: Duration = Duration::from_secs(1);

/// A key, and the state that is stored for an unavailable primary of that key.
type Hint = (StoreKey, Arc<KeyState>);

/// Delivers hints until the node stops.
pub(crate) async fn run(repair: Arc<RepairService>) {
    // For each unavailable target, the configuration under which its hints were last checked for keys that it
    // no longer owns.
    let mut rerouted = BTreeMap::new();
    let context = &repair.context;
    let peers = &repair.peers;
    loop {
        let pause = context.with_rng(|rng| RETRY.mul_f64(rng.random_range(0.5..1.5)));
        tokio::select! {
            biased;
            () = context.stop.cancelled() => return,
            () = peers.peer_returned.notified() => {}
            () = sleep(pause) => {}
        }
        let Some(()) = context.run_until_cancelled(peers.poll_full_peers()).await else { return };
        let Some(()) = context.run_until_cancelled(deliver_all(&repair, &mut rerouted)).await else { return };
    }
}

impl RepairService {
    /// Returns true unless `node`, which may be this node, is known to reject writes.
    fn accepts_writes(&self, node: NodeId) -> bool {
        if node == self.peers.me { self.store.admit().is_ok() } else { !self.peers.is_full(node) }
    }

    /// Returns true if `target` is believed to be alive and to accept writes.
    fn accepts_hints(&self, view: &ClusterView, target: NodeId) -> bool {
        view.members.get(&target).is_some_and(|member| member.info.state == MemberState::Alive)
            && self.accepts_writes(target)
            && !self.peers.is_connection_failing(view, target)
    }

    /// Returns the number of hints that can be delivered now, because their target is believed to be alive or
    /// is no longer a member.
    pub(crate) fn deliverable_hints(&self) -> u64 {
        let view = self.peers.view();
        let alive = |target| {
            view.members.get(&NodeId(target)).is_some_and(|member| member.info.state == MemberState::Alive)
        };
        self.store
            .backlogs()
            .iter()
            .filter(|backlog| {
                alive(backlog.target) || !view.configuration.is_current_member(NodeId(backlog.target))
            })
            .map(|it| it.hints)
            .sum()
    }
}

async fn deliver_all(repair: &RepairService, rerouted: &mut BTreeMap<NodeId, EpochTag>) {
    let backlogs = repair.store.backlogs();
    rerouted.retain(|target, _| backlogs.iter().any(|backlog| backlog.target == target.0));
    for backlog in backlogs {
        let target = NodeId(backlog.target);
        let view = repair.peers.view();
        let is_alive = repair.accepts_hints(&view, target);
        if !is_alive && rerouted.get(&target) == Some(&view.configuration.id().epoch_tag()) {
            continue;
        }
        let mut delivery = HintDelivery { repair, target, is_alive };
        match delivery.run().await {
            Ok(DeliveryOutcome { hints, stuck }) => {
                if hints > 0 {
                    tracing::info!(member = %view.name(target), hints, "delivered hints");
                }
                if !delivery.is_alive && !stuck {
                    rerouted.insert(target, view.configuration.id().epoch_tag());
                }
            }
            Err(reason) => {
                tracing::debug!(member = %view.name(target), %reason, "hinted handoff failed; keeping the \
                    hints");
            }
        }
    }
}

/// The result of delivering some hints.
#[derive(Debug, Default)]
struct DeliveryOutcome {
    hints: u64,
    /// True if some hints could not be stored on their keys' current primaries.
    stuck: bool,
}

/// The reason why a pass over a target's hints ended early. The remaining hints are kept.
#[derive(Debug, thiserror::Error)]
enum DeliveryError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Rpc(#[from] RpcError),
    #[error("request timed out")]
    TimedOut,
    /// A delivered hint could not be deleted.
    #[error(transparent)]
    Delete(#[from] WriteError),
    #[error(transparent)]
    Commit(#[from] CommitError),
}

/// One pass over a target's hints, in key order.
#[derive(Debug)]
struct HintDelivery<'a> {
    repair: &'a RepairService,
    target: NodeId,
    /// Whether the target is believed to be alive and to accept writes. If not, only hints for keys that now
    /// have other primaries are delivered.
    is_alive: bool,
}

impl HintDelivery<'_> {
    /// Tries to deliver every hint. A hint that a primary cannot store is kept. If a primary is unreachable,
    /// the pass ends and all remaining hints are kept.
    async fn run(&mut self) -> Result<DeliveryOutcome, DeliveryError> {
        let RepairService { store, peers, .. } = self.repair;
        let mut total = DeliveryOutcome::default();
        let mut after = None;
        loop {
            if !self.is_alive && self.repair.accepts_hints(&peers.view(), self.target) {
                self.is_alive = true;
                after = None;
            }
            let page = self.repair.step(|| store.hints(self.target.0, after.as_ref(), KEYS_PER_PAGE)).await?;
            let groups = page.states.chunk_by(|(a, _), (b, _)| {
                a.bucket == b.bucket && self.partition_of(a) == self.partition_of(b)
            });
            let mut last_group_waits = false;
            for outcome in join_all(groups.map(|hints| self.deliver(hints))).await {
                let outcome = outcome?;
                last_group_waits = outcome.is_none();
                let DeliveryOutcome { hints, stuck } = outcome.unwrap_or_default();
                total.hints += hints;
                total.stuck |= stuck;
            }
            let Some(last) = page.next else { return Ok(total) };
            after = Some(if last_group_waits { self.end_of_partition(&last).max(last) } else { last });
        }
    }

    fn partition_of(&self, key: &StoreKey) -> PartitionId {
        self.repair.config.parameters.partitions.of(Position(key.position))
    }

    /// Returns a cursor that skips the rest of the partition of `key`, up to its last position.
    fn end_of_partition(&self, key: &StoreKey) -> StoreKey {
        let last = self.repair.config.parameters.partitions.last(self.partition_of(key));
        StoreKey::new(key.bucket, last.0, Bytes::new())
    }

    /// Delivers and deletes `hints`, which belong to one bucket and one replica group. Returns `None` if the
    /// hints must wait for their target to come back.
    async fn deliver(&self, hints: &[Hint]) -> Result<Option<DeliveryOutcome>, DeliveryError> {
        let (first_key, _) = &hints[0];
        let group = self.repair.store.group_of(first_key);
        let view = self.repair.peers.view();
        if view.is_deleted_bucket(first_key.bucket) {
            self.delete(hints).await?;
            return Ok(Some(DeliveryOutcome::default()));
        }
        let is_primary = view.is_primary(group, self.target);
        without_rule!(RerouteHints, let is_primary = true);
        let primaries = match is_primary {
            true if self.is_alive => vec![self.target],
            true => return Ok(None),
            false => view.primaries(group).collect(),
        };
        if primaries.is_empty()
            || !primaries.iter().all(|&node| view.is_reachable(node) && self.repair.accepts_writes(node))
        {
            return Ok(Some(DeliveryOutcome { hints: 0, stuck: true }));
        }
        let mut delivered = hints.to_vec();
        for primary in primaries {
            let mut is_stored =
                self.send(primary, view.epoch_tag(group), delivered.clone()).await?.into_iter();
            delivered.retain(|_| is_stored.next() == Some(true));
        }
        self.delete(&delivered).await?;
        self.repair.counters.hints_delivered.add(delivered.len() as u64);
        Ok(Some(DeliveryOutcome { hints: delivered.len() as u64, stuck: delivered.len() < hints.len() }))
    }

    /// Sends `hints` to `primary`, which may be this node. Returns for each hint whether it is durable there.
    async fn send(
        &self,
        primary: NodeId,
        epoch_tag: EpochTag,
        hints: Vec<Hint>,
    ) -> Result<Vec<bool>, DeliveryError> {
        let response = if primary == self.repair.peers.me {
            handle_delivery(self.repair, epoch_tag, &hints).await
        } else {
            let request = PeerRequest::DeliverHints { epoch_tag, hints };
            let response = self.repair.topology.replica_rpc().request_write(primary, &request);
            timeout(PEER_TIMEOUT, response).await.map_err(|_elapsed| DeliveryError::TimedOut)??
        };
        match response {
            PeerResponse::HintsStored(is_stored) => Ok(is_stored),
            other => Err(RpcError::from_response(other).into()),
        }
    }

    /// Deletes `hints`. A hint that a concurrent put has updated is kept for the next pass.
    async fn delete(&self, hints: &[Hint]) -> Result<(), DeliveryError> {
        for hints in hints.chunks(KEYS_PER_STEP) {
            self.repair.step(|| self.repair.store.delete_hints(self.target.0, hints)).await?.await?;
        }
        Ok(())
    }
}

/// Stores the hints that a fallback delivers, as replicated writes. Responds once all of them are durable or
/// have failed.
pub(crate) async fn handle_delivery(
    repair: &RepairService,
    epoch_tag: EpochTag,
    hints: &[Hint],
) -> PeerResponse {
    let handler = ReplicaHandler::new(repair.peers.clone(), repair.topology.clone(), repair.replica.clone());
    let write = |(key, state): &Hint| {
        let (sender, response) = oneshot::channel();
        handler.handle_write(key, epoch_tag, state, None, None, move |response| drop(sender.send(response)));
        response
    };
    let mut responses = Vec::with_capacity(hints.len());
    for hints in hints.chunks(KEYS_PER_STEP) {
        repair.step(|| responses.extend(hints.iter().map(write))).await;
    }
    let mut is_stored = Vec::with_capacity(hints.len());
    for response in responses {
        match response.await {
            Ok(PeerResponse::Stored) => is_stored.push(true),
            Ok(PeerResponse::Failed(reason)) => {
                tracing::debug!(%reason, "rejected a hint; its sender keeps the hint");
                is_stored.push(false);
            }
            Ok(rejection) => return rejection,
            Err(_dropped) => return PeerResponse::failed("the node is shutting down"),
        }
    }
    PeerResponse::HintsStored(is_stored)
}
