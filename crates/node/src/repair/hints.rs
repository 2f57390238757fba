//! Hinted handoff (DeCandia et al., "Dynamo: Amazon's Highly Available Key-value Store", 2007, section 4.6):
//! delivers the hints stored for a peer once it is alive again, and deletes each hint only after its
//! delivery. Delivery yields to foreground requests.
//!
//! No cursor is stored: hints are sorted by target and key, and each is deleted once its target has made it
//! durable. A hint whose target no longer owns the key still counts as one replica of a write, so it is never
//! dropped. It is sent to all current primaries, because any single one may already hold another replica of
//! that write.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_protocol::wire::MemberState;
use chinwag_safety::without_rule;
use chinwag_storage::{CommitError, KeyState, ReadError, StoreKey, WriteError};
use chinwag_topology::EpochTag;
use futures_util::future::join_all;
use rand::RngExt;
use tokio::time::{Instant, sleep, timeout};

use super::RepairService;

use crate::cluster::{PEER_TIMEOUT, RpcError};
use crate::replica::ReplicaWriteError;

/// The mean interval between delivery attempts when no peer has come back. A peer can miss a write without
/// ever being suspected.
const RETRY: Duration = Duration::from_secs(1);
/// The number of hints read from the store at a time.
const PAGE_HINTS: usize = 64;
/// The maximum number of hints in flight, reached when the node is otherwise idle and the target keeps up.
const WINDOW_MAX: usize = 32;
/// A target counts as overloaded if a batch takes more than this multiple of the fastest batch.
const SLOWDOWN_MAX: u32 = 2;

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
        let is_alive =
            view.members.get(&target).is_some_and(|member| member.info.state == MemberState::Alive)
                && repair.accepts_writes(target)
                && !repair.peers.is_connection_failing(&view, target);
        if !is_alive && rerouted.get(&target) == Some(&view.configuration.id().epoch_tag()) {
            continue;
        }
        let delivered =
            HintDelivery { repair, target, is_alive, pacer: DeliveryPacer::default() }.run().await;
        match delivered {
            Ok(DeliveryOutcome { hints, stuck }) => {
                if hints > 0 {
                    tracing::info!(member = %view.name(target), hints, "delivered hints");
                }
                if !is_alive && !stuck {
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

/// The result of one pass over a target's hints.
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
    /// This node is now a primary of a hint's key, and could not store it.
    #[error(transparent)]
    LocalWrite(#[from] ReplicaWriteError),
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
    pacer: DeliveryPacer,
}

impl HintDelivery<'_> {
    /// Tries to deliver every hint. A hint that a primary cannot store is kept. If a primary is unreachable,
    /// the pass ends and all remaining hints are kept.
    async fn run(mut self) -> Result<DeliveryOutcome, DeliveryError> {
        let mut outcome = DeliveryOutcome::default();
        let mut after = None;
        loop {
            let page = self.repair.store.hints(self.target.0, after.as_ref(), PAGE_HINTS)?;
            let mut rest = &page.states[..];
            while !rest.is_empty() {
                let (batch, later) = rest.split_at(rest.len().min(self.pacer.window));
                rest = later;
                let started = Instant::now();
                for stored in join_all(batch.iter().map(|(key, state)| self.deliver(key, state))).await {
                    match stored? {
                        Some(true) => outcome.hints += 1,
                        Some(false) => outcome.stuck = true,
                        None => {}
                    }
                }
                let pause = self.pacer.record_batch(started.elapsed(), self.repair.request_tasks.len() > 0);
                if !pause.is_zero() {
                    sleep(pause).await;
                }
            }
            match page.next {
                Some(next) => after = Some(next),
                None => return Ok(outcome),
            }
        }
    }

    /// Delivers one hint and deletes it. Returns `Some(true)` on success, `Some(false)` if the delivery
    /// failed, and `None` if the hint must wait for its target to come back, or was discarded because its
    /// bucket was deleted.
    async fn deliver(&self, key: &StoreKey, state: &Arc<KeyState>) -> Result<Option<bool>, DeliveryError> {
        let RepairService { peers, topology, .. } = self.repair;
        let group = self.repair.store.group_of(key);
        let view = peers.view();
        if view.is_deleted_bucket(key.bucket) {
            if let Some(commit) = self.repair.store.delete_hint(self.target.0, key, state)? {
                commit.await?;
            }
            return Ok(None);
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
            return Ok(Some(false));
        }
        if primaries.contains(&peers.me) {
            self.repair.replica.write(key, state, None, None).await?;
        }
        for primary in primaries.into_iter().filter(|&it| it != peers.me) {
            match timeout(
                PEER_TIMEOUT,
                topology.replica_rpc().write(primary, view.epoch_tag(group), key.clone(), state),
            )
            .await
            {
                Ok(Ok(())) => {}
                Ok(Err(RpcError::Failed(reason))) => {
                    tracing::debug!(%reason, "peer rejected a hint; keeping the hint");
                    return Ok(Some(false));
                }
                Ok(Err(error)) => return Err(error.into()),
                Err(_elapsed) => return Err(DeliveryError::TimedOut),
            }
        }
        // If a concurrent put has updated the hint, the hint is kept for the next pass.
        let deletion = self.repair.store.delete_hint(self.target.0, key, state);
        if let Some(commit) = deletion? {
            commit.await?;
        }
        self.repair.counters.hints_delivered.increment();
        Ok(Some(true))
    }
}

/// An additive-increase, multiplicative-decrease window for hint delivery. The window grows by one after each
/// fast batch. It is halved after a batch that was slow or competed with foreground requests.
#[derive(Debug)]
struct DeliveryPacer {
    window: usize,
    /// The duration of the fastest batch so far.
    best: Duration,
}

impl Default for DeliveryPacer {
    fn default() -> Self {
        Self { window: 1, best: Duration::MAX }
    }
}

impl DeliveryPacer {
    /// Adjusts the window after a batch that lasted `took`. Returns the pause before the next batch.
    fn record_batch(&mut self, took: Duration, is_busy: bool) -> Duration {
        self.best = self.best.min(took);
        if is_busy || took > self.best.saturating_mul(SLOWDOWN_MAX) {
            self.window = (self.window / 2).max(1);
            return took;
        }
        self.window = (self.window + 1).min(WINDOW_MAX);
        Duration::ZERO
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_grows_additively_and_halves_under_load() {
        const QUICK: Duration = Duration::from_millis(10);
        let mut pacer = DeliveryPacer::default();
        for window in 2..=WINDOW_MAX {
            assert_eq!((pacer.record_batch(QUICK, false), pacer.window), (Duration::ZERO, window));
        }
        assert_eq!((pacer.record_batch(QUICK, false), pacer.window), (Duration::ZERO, WINDOW_MAX));
        assert_eq!(
            (pacer.record_batch(QUICK, true), pacer.window),
            (QUICK, WINDOW_MAX / 2),
            "requests are under way"
        );
        let slow = QUICK * 3;
        assert_eq!(
            (pacer.record_batch(slow, false), pacer.window),
            (slow, WINDOW_MAX / 4),
            "the target is slow"
        );
        for _ in 0..WINDOW_MAX {
            pacer.record_batch(slow, true);
        }
        assert_eq!(pacer.window, 1, "it never stops");
    }
}
