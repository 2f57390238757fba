//! Keeps counters from growing with each clean restart of a node. The store folds the subtotals from before a
//! restart once it has checked the replica clocks of all other primaries, and this task fetches those clocks.

use std::sync::Arc;
use std::time::Duration;

use chinwag_merkle::{Cutoff, ReplicaGroup};
use futures_util::future::try_join_all;
use tokio::time::{sleep, timeout};

use super::RepairService;
use super::reclamation::ReclamationError;
use crate::cluster::PEER_TIMEOUT;
use crate::cluster::wire::PeerResponse;

/// The pause between two attempts.
const INTERVAL: Duration = Duration::from_millis(500);

/// Folds subtotals until the node stops.
pub(crate) async fn run(repair: Arc<RepairService>) {
    let folding = async {
        loop {
            sleep(INTERVAL).await;
            for group in repair.store.groups_with_unfolded_subtotals() {
                if let Err(error) = fold_group(&repair, group).await {
                    tracing::debug!(%error, "failed to fold the subtotals of counters");
                }
            }
        }
    };
    repair.context.run_until_cancelled(folding).await;
}

async fn fold_group(repair: &RepairService, group: ReplicaGroup) -> Result<(), ReclamationError> {
    let view = repair.peers.view();
    let Some(peers) = repair.all_other_primaries(&view, group) else { return Ok(()) };
    let rpc = repair.topology.replica_rpc();
    let requests = peers.into_iter().map(|peer| rpc.fetch_group_clock(peer, group, view.epoch_tag(group)));
    let clocks = timeout(PEER_TIMEOUT, try_join_all(requests)).await??;
    for key in repair.store.confirm_lineage(group, &clocks) {
        repair.step(|| repair.store.compact_typed(&key, repair.context.cluster_time.now_ms())).await?;
    }
    Ok(())
}

/// Serves a peer's request for the replica clock of `group`, once that clock is durable.
pub(super) async fn handle_group_clock(repair: &RepairService, group: ReplicaGroup) -> PeerResponse {
    let Some((_, clock)) = repair.store.root(group, Cutoff::NONE) else {
        return PeerResponse::failed("the node is still rebuilding the replica clock");
    };
    match repair.store.barrier().await {
        Ok(()) => PeerResponse::GroupClock(clock),
        Err(error) => PeerResponse::Failed(error.to_string()),
    }
}
