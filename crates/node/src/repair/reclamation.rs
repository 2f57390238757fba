//! Reclamation of expired versions: asks every primary of a key to confirm the expiry, and then removes the
//! versions from the local replica. Anti-entropy spreads the removal. The store decides what has expired.

use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_merkle::ReplicaGroup;
use chinwag_safety::without_rule;
use chinwag_storage::{ExpiredPage, ExpiredVersions, ReadError, WriteError};
use chinwag_topology::EpochTag;
use futures_util::future::{join, try_join_all};
use futures_util::stream::{self, StreamExt};
use tokio::time::error::Elapsed;
use tokio::time::{sleep, timeout};

use super::exchange::ExchangeSize;
use super::{RepairService, subtotals};
use crate::background::KEYS_PER_STEP;
use crate::cluster::view::ClusterView;
use crate::cluster::wire::{PeerResponse, ReclamationQuery};
use crate::cluster::{PEER_TIMEOUT, RpcError};
use crate::cluster_time::DISAGREEMENT_MAX_MS;

/// The pause between two rounds. A key that is created again and again grows until the next round.
pub(super) const INTERVAL: Duration = Duration::from_secs(3);

/// The reason why the space of a replica group was not reclaimed. A later round tries again.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReclamationError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error(transparent)]
    Rpc(#[from] RpcError),
    #[error("request timed out")]
    TimedOut(#[from] Elapsed),
}

/// Reclaims expired versions, and keeps the store's counts of keys current, until the node stops.
pub(crate) async fn run(repair: Arc<RepairService>) {
    let reclaiming = async {
        loop {
            sleep(INTERVAL).await;
            reclaim_expired(&repair).await;
        }
    };
    repair.context.run_until_cancelled(join(reclaiming, count_keys(&repair))).await;
}

async fn count_keys(repair: &RepairService) {
    let mut counted_until_ms = 0;
    loop {
        // While the time is in doubt, the counts stay as they are.
        if let horizon_ms @ 1.. = horizon_ms(repair) {
            counted_until_ms = horizon_ms;
        }
        // The store's health check reports an error that persists.
        while repair.step(|| repair.store.count_keys(counted_until_ms)).await == Ok(true) {}
        sleep(INTERVAL).await;
    }
}

/// Returns the latest expiry time that has passed on every node, or 0 if this node's time is not reliable.
pub(super) fn horizon_ms(repair: &RepairService) -> u64 {
    without_rule!(ReclaimInClusterTime, return repair.context.wall_ms().saturating_sub(DISAGREEMENT_MAX_MS));
    repair.context.cluster_time.reliable_ms().map_or(0, |now_ms| now_ms.saturating_sub(DISAGREEMENT_MAX_MS))
}

/// Reclaims the expired versions in each replica group whose primaries are all reachable.
pub(super) async fn reclaim_expired(repair: &RepairService) {
    let groups = repair.store.groups_with_tombstones(horizon_ms(repair));
    let reclaim = |group| async move {
        if let Err(error) = reclaim_group(repair, group).await {
            tracing::debug!(%error, "failed to reclaim expired values");
        }
    };
    stream::iter(groups).for_each_concurrent(ExchangeSize::Large.concurrency(), reclaim).await;
}

pub(super) async fn reclaim_group(
    repair: &RepairService,
    group: ReplicaGroup,
) -> Result<(), ReclamationError> {
    let view = repair.peers.view();
    let Some(peers) = repair.all_other_primaries(&view, group) else { return Ok(()) };
    let epoch_tag = view.epoch_tag(group);
    let horizon_ms = horizon_ms(repair);
    let rpc = repair.topology.replica_rpc();
    let mut has_more = true;
    while has_more && let Some(generations) = repair.other_primary_generations(group) {
        let list = || repair.store.expired_versions(group, &generations, KEYS_PER_STEP, horizon_ms);
        let ExpiredPage { keys: page, more } = repair.step(list).await?;
        has_more = more;
        if page.is_empty() {
            continue;
        }
        let requests =
            peers.iter().map(|&peer| rpc.confirm_expiry(peer, group, epoch_tag, horizon_ms, page.clone()));
        let responses = timeout(PEER_TIMEOUT, try_join_all(requests)).await??;
        let is_confirmed =
            |index| responses.iter().all(|confirmations| confirmations.get(index) == Some(&true));
        let reclaim = || {
            // The replicas may have changed or restarted during the requests.
            let Some(generations) = repair.other_primary_generations(group) else { return Ok(()) };
            repair.store.require_keys(page.iter().map(|versions| &versions.key))?;
            for (_, versions) in page.iter().enumerate().filter(|(index, _)| is_confirmed(*index)) {
                let is_purged =
                    repair.store.reclaim_expired(versions, &generations, horizon_ms, |state| {
                        repair.replica.stable_versions.allows_purge(state)
                    })?;
                repair.counters.tombstones_purged.add(is_purged.into());
            }
            Ok::<_, WriteError>(())
        };
        repair.step(reclaim).await?;
    }
    Ok(())
}

/// Serves a peer's query about `group`. Only a replica with the peer's configuration responds, and an incomplete
/// replica confirms nothing but the time.
pub(crate) async fn handle_query(
    repair: &RepairService,
    group: ReplicaGroup,
    epoch_tag: EpochTag,
    query: ReclamationQuery,
) -> PeerResponse {
    if let ReclamationQuery::ConfirmExpiry { versions, .. } = &query {
        let keys = || versions.iter().map(|versions| &versions.key);
        repair.context.prefetcher.run(|| repair.store.require_keys(keys())).await.ok();
    }
    if repair.peers.view().epoch_tag(group) != epoch_tag {
        return PeerResponse::EpochMismatch;
    }
    let asks_only_for_time =
        matches!(&query, ReclamationQuery::ConfirmExpiry { versions, .. } if versions.is_empty());
    if !asks_only_for_time && repair.store.synced_epoch(group).is_none() {
        return PeerResponse::failed("the replica is incomplete");
    }
    match query {
        ReclamationQuery::ConfirmExpiry { horizon_ms, versions } => {
            confirm_expiry(repair, horizon_ms, &versions)
        }
        ReclamationQuery::GroupClock => subtotals::handle_group_clock(repair, group).await,
    }
}

fn confirm_expiry(repair: &RepairService, horizon_ms: u64, versions: &[ExpiredVersions]) -> PeerResponse {
    let has_passed = repair.context.cluster_time.reliable_ms().is_some_and(|now_ms| horizon_ms <= now_ms);
    without_rule!(ReclaimInClusterTime, let has_passed = true);
    if !has_passed {
        return PeerResponse::failed("the node cannot confirm that the expiry time has passed");
    }
    match versions.iter().map(|versions| repair.store.confirms_expiry(versions, horizon_ms)).collect() {
        Ok(confirmations) => PeerResponse::ExpiryConfirmed(confirmations),
        Err(error) => PeerResponse::Failed(error.to_string()),
    }
}

impl RepairService {
    /// Returns the other primaries of `group`, if this node is a primary and can reach all of them.
    pub(super) fn all_other_primaries(&self, view: &ClusterView, group: ReplicaGroup) -> Option<Vec<NodeId>> {
        let me = self.peers.me;
        let others = view.is_primary(group, me).then(|| view.primaries(group).filter(|&node| node != me))?;
        others
            .map(|node| {
                (view.is_reachable(node) && !self.peers.is_connection_failing(view, node)).then_some(node)
            })
            .collect()
    }
}
