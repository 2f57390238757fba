//! Hinted handoff (DeCandia et al., "Dynamo: Amazon's Highly Available Key-value Store", 2007, section 4.6):
//! delivers the hints stored for a peer once it is alive again, and deletes each hint only after its
//! delivery. The hints of one replica group travel together, a page at a time. A [large](super::large_values) hint
//! has a stream of its own.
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
use chinwag_protocol::codec;
use chinwag_protocol::wire::MemberState;
use chinwag_safety::without_rule;
use chinwag_storage::{CommitError, IncomingState, KeyState, ReadError, StatePage, StoreKey, WriteError};
use chinwag_topology::EpochTag;
use futures_util::future::join_all;
use rand::RngExt;
use tokio::sync::Mutex;
use tokio::time::sleep;
use tracing::Instrument as _;

use super::RepairService;
use super::commits::PendingCommits;
use super::exchange::ExchangeError;
use super::large_values::is_large;
use super::stream::ExchangeStream;
use crate::background::{KEYS_PER_PAGE, KEYS_PER_STEP};
use crate::cluster::RpcError;
use crate::cluster::view::ClusterView;
use crate::cluster::wire::{ExchangeFrame, PeerRequest, PeerResponse};
use crate::replica::ReplicaHandler;

/// The mean interval between delivery attempts when no peer has come back. A peer can miss a write without
/// ever being suspected.
const RETRY: Duration = Duration::from_secs(1);
/// The typical size of a hint's ring position, dot and causal context.
const HINT_OVERHEAD_BYTES: usize = 64;
/// A round of delivery reads further pages until it has this many bytes or pages. Its hints share the target's syncs.
const ROUND_BYTES_MAX: usize = 256 << 10;
const ROUND_PAGES_MAX: usize = 8;

/// A key, and the state that is stored for an unavailable primary of that key.
pub(super) type Hint = (StoreKey, Arc<KeyState>);

/// Delivers hints until the node stops.
pub(crate) async fn run(repair: Arc<RepairService>) {
    // Each target has a task of its own, so that a slow link delays no other target. The task holds the lock.
    let mut deliveries = BTreeMap::<u64, Arc<Mutex<Option<EpochTag>>>>::new();
    let context = &repair.context;
    let peers = &repair.peers;
    let period = repair.config.repair.hint_period;
    // The timers of nodes that start together have different phases.
    let mut first_pause = period.map(|period| context.with_rng(|rng| period.mul_f64(rng.random())));
    loop {
        let retry = || context.with_rng(|rng| RETRY.mul_f64(rng.random_range(0.5..1.5)));
        let pause = first_pause.take().or(period).unwrap_or_else(retry);
        tokio::select! {
            biased;
            () = context.stop.cancelled() => return,
            () = peers.peer_returned.notified(), if period.is_none() => {}
            () = sleep(pause) => {}
        }
        let Some(()) = context.run_until_cancelled(peers.poll_full_peers()).await else { return };
        let backlogs = repair.store.backlogs();
        deliveries.retain(|&target, _| backlogs.iter().any(|backlog| backlog.target == target));
        for target in backlogs.iter().map(|backlog| backlog.target) {
            let Ok(mut rerouted) = deliveries.entry(target).or_default().clone().try_lock_owned() else {
                continue;
            };
            let repair = repair.clone();
            let task = async move {
                repair.context.run_until_cancelled(deliver_all(&repair, NodeId(target), &mut rerouted)).await;
            };
            context.tasks.spawn(task.in_current_span());
        }
    }
}

impl RepairService {
    fn replica_handler(&self) -> ReplicaHandler {
        ReplicaHandler::new(self.peers.clone(), self.topology.clone(), self.replica.clone())
    }

    /// Returns true unless `node`, which may be this node, is known to reject writes.
    fn accepts_writes(&self, node: NodeId) -> bool {
        if node == self.peers.me { self.store.admit().is_ok() } else { !self.peers.is_full(node) }
    }

    /// Returns true if `target` is believed to be alive and to accept writes.
    pub(super) fn accepts_hints(&self, view: &ClusterView, target: NodeId) -> bool {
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

/// Makes one pass over the hints for `target`. `rerouted` is the configuration under which the hints of an
/// unavailable target were last checked for keys that it no longer owns.
pub(super) async fn deliver_all(repair: &RepairService, target: NodeId, rerouted: &mut Option<EpochTag>) {
    let view = repair.peers.view();
    let epoch_tag = Some(view.configuration.id().epoch_tag());
    let is_alive = repair.accepts_hints(&view, target);
    if !is_alive && *rerouted == epoch_tag || repair.backoff.is_paused(target) {
        return;
    }
    let member = view.name(target);
    let mut delivery = HintDelivery { repair, target, is_alive, deletions: Mutex::default() };
    match delivery.run().await {
        Ok(DeliveryOutcome { hints, stuck }) => {
            if hints > 0 {
                tracing::info!(%member, hints, "delivered hints");
            }
            if !delivery.is_alive && !stuck {
                *rerouted = epoch_tag;
            }
        }
        Err(reason) if reason.is_interruption() => {
            repair.backoff.record_interruption(target, &member, &reason)
        }
        Err(reason) => tracing::debug!(%member, %reason, "hinted handoff failed; keeping the hints"),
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
    #[error(transparent)]
    Stream(#[from] ExchangeError),
    /// A delivered hint could not be deleted.
    #[error(transparent)]
    Delete(#[from] WriteError),
    #[error(transparent)]
    Commit(#[from] CommitError),
}

impl DeliveryError {
    /// Returns true if a transfer had begun, and then stalled or lost its connection.
    const fn is_interruption(&self) -> bool {
        match self {
            Self::Stream(error) => error.is_interruption(),
            _ => matches!(self, Self::Rpc(RpcError::NoResponse(_))),
        }
    }
}

/// One pass over a target's hints, in key order.
#[derive(Debug)]
struct HintDelivery<'a> {
    repair: &'a RepairService,
    target: NodeId,
    /// Whether the target is believed to be alive and to accept writes. If not, only hints for keys that now
    /// have other primaries are delivered.
    is_alive: bool,
    /// The deletions of the delivered hints. A hint that returns after a crash is only delivered again.
    deletions: Mutex<PendingCommits>,
}

impl HintDelivery<'_> {
    /// Tries to deliver every hint. A hint that a primary cannot store is kept. If a primary is unreachable,
    /// the pass ends and all remaining hints are kept.
    async fn run(&mut self) -> Result<DeliveryOutcome, DeliveryError> {
        let peers = &self.repair.peers;
        let mut total = DeliveryOutcome::default();
        let mut after = None;
        loop {
            if !self.is_alive && self.repair.accepts_hints(&peers.view(), self.target) {
                self.is_alive = true;
                after = None;
            }
            let page = self.read_round(after.as_ref()).await?;
            let groups = page.states.chunk_by(|(a, a_state), (b, b_state)| {
                !is_large(a_state)
                    && !is_large(b_state)
                    && a.bucket == b.bucket
                    && self.partition_of(a) == self.partition_of(b)
            });
            let mut last_group_waits = false;
            for outcome in join_all(groups.map(|hints| self.deliver(hints))).await {
                let outcome = outcome?;
                last_group_waits = outcome.is_none();
                let DeliveryOutcome { hints, stuck } = outcome.unwrap_or_default();
                total.hints += hints;
                total.stuck |= stuck;
            }
            let Some(last) = page.next else {
                std::mem::take(self.deletions.get_mut()).finish().await?;
                return Ok(total);
            };
            after = Some(if last_group_waits { self.end_of_partition(&last).max(last) } else { last });
        }
    }

    /// Reads the hints that are delivered together. Most hints of an unavailable target are skipped, so that round is one page.
    async fn read_round(&self, after: Option<&StoreKey>) -> Result<StatePage, ReadError> {
        let (repair, target) = (self.repair, self.target.0);
        let mut round = repair.step(|| repair.store.hints(target, after, KEYS_PER_PAGE)).await?;
        for _ in 1..ROUND_PAGES_MAX {
            if !self.is_alive || round.next.is_none() || hint_bytes(&round.states) >= ROUND_BYTES_MAX {
                break;
            }
            let page = repair.step(|| repair.store.hints(target, round.next.as_ref(), KEYS_PER_PAGE)).await?;
            round.states.extend(page.states);
            round.next = page.next;
        }
        Ok(round)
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
        self.repair.backoff.record_success(self.target);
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
        let RepairService { peers, topology, .. } = self.repair;
        let response = if primary == peers.me {
            self.repair.replica_handler().handle_page_write(epoch_tag, &IncomingState::page(hints)).await
        } else if let [hint] = &hints[..]
            && is_large(&hint.1)
        {
            return Ok(vec![self.send_large(primary, epoch_tag, hint.clone()).await?]);
        } else {
            self.repair.bandwidth().acquire(hint_bytes(&hints)).await;
            topology
                .replica_rpc()
                .request_write(primary, &PeerRequest::DeliverHints { epoch_tag, hints })
                .await?
        };
        match response {
            PeerResponse::HintsStored(is_stored) => Ok(is_stored),
            other => Err(RpcError::from_response(other).into()),
        }
    }

    /// Sends `hint` on a stream of its own, and returns whether the hint is durable on `primary`.
    async fn send_large(
        &self,
        primary: NodeId,
        epoch_tag: EpochTag,
        hint: Hint,
    ) -> Result<bool, ExchangeError> {
        let opening = codec::encode(&ExchangeFrame::Hint { from: self.repair.peers.me, epoch_tag });
        let mut stream = self.repair.open_stream(primary, opening).await?;
        let exchanges = &self.repair.exchanges;
        exchanges.send_large(&mut stream, vec![exchanges.encode_large(hint).await]).await?;
        let ExchangeFrame::Finished { is_complete } = stream.next().await? else {
            return Err(ExchangeError::UnexpectedFrame);
        };
        if !is_complete {
            self.repair.topology.catch_up(primary).await;
        }
        Ok(is_complete)
    }

    /// Deletes `hints`. A hint that a concurrent put has updated is kept for the next pass.
    async fn delete(&self, hints: &[Hint]) -> Result<(), DeliveryError> {
        for hints in hints.chunks(KEYS_PER_STEP) {
            let commit = self.repair.step(|| self.repair.store.delete_hints(self.target.0, hints)).await?;
            self.deletions.lock().await.push(commit).await?;
        }
        Ok(())
    }
}

/// Returns the approximate size of `hints` in a message.
fn hint_bytes(hints: &[Hint]) -> usize {
    hints.iter().map(|(key, state)| HINT_OVERHEAD_BYTES + key.key.len() + state.value_bytes()).sum()
}

/// Serves a stream that `peer` has opened with [`ExchangeFrame::Hint`].
pub(super) async fn receive_large(
    repair: &RepairService,
    peer: NodeId,
    epoch_tag: EpochTag,
    mut stream: ExchangeStream<'_>,
) -> Result<(), ExchangeError> {
    let ExchangeFrame::LargeStates(announced) = stream.next().await? else {
        return Err(ExchangeError::UnexpectedFrame);
    };
    if !repair.accepts_writes(repair.peers.me) {
        return stream.send(&ExchangeFrame::Busy).await;
    }
    let (received, _reservation) = repair.exchanges.receive_large(&mut stream, peer, announced).await?;
    if received.states.iter().any(|incoming| !incoming.omitted.is_empty()) {
        return Err(ExchangeError::MalformedPage);
    }
    let response = repair.replica_handler().handle_page_write(epoch_tag, &received.states).await;
    drop(received);
    let is_complete = matches!(response, PeerResponse::HintsStored(is_stored) if is_stored == [true]);
    stream.send(&ExchangeFrame::Finished { is_complete }).await
}
