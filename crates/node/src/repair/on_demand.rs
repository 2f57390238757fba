//! Trees that a session waits for are exchanged with their other owners at once, without a cut and out of turn. That brings what only
//! a new owner has, or one that the session's coordinator cannot reach. However many reads wait, one exchange runs for each tree
//! and owner.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_merkle::{Cutoff, TreeId};
use chinwag_protocol::wire::RepairReport;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::sleep;

use super::RepairService;
use super::anti_entropy::{CONCURRENT_EXCHANGES_MAX, reconcile};

/// The least time between two pulls of a tree from one owner.
const PAUSE: Duration = Duration::from_millis(250);

/// Pulls until the member stops.
pub(crate) async fn run(repair: Arc<RepairService>) {
    repair.context.run_until_cancelled(serve(&repair)).await;
}

async fn serve(repair: &RepairService) {
    let (mut repairs, mut in_flight) = (FuturesUnordered::new(), BTreeSet::<(TreeId, NodeId)>::new());
    loop {
        let groups = tokio::select! {
            biased;
            Some(ended) = repairs.next() => {
                in_flight.remove(&ended);
                continue;
            }
            groups = repair.replica.next_repair_requests() => groups,
        };
        let (view, me) = (repair.cluster.view(), repair.cluster.me);
        for group in groups {
            for primary in view.reachable_primaries(group).into_iter().filter(|&it| it != me) {
                // A read that is passed over asks again.
                let has_capacity =
                    in_flight.iter().filter(|(_, peer)| *peer == primary).count() < CONCURRENT_EXCHANGES_MAX;
                if has_capacity && in_flight.insert((group, primary)) {
                    repairs.push(repair_group(repair, group, primary));
                }
            }
        }
    }
}

async fn repair_group(repair: &RepairService, group: TreeId, primary: NodeId) -> (TreeId, NodeId) {
    if let Err(reason) =
        reconcile(repair, primary, Cutoff::NONE, &[group], &mut RepairReport::default(), &mut Vec::new())
            .await
    {
        tracing::debug!(%reason, "a pull broke off");
    }
    sleep(PAUSE).await;
    (group, primary)
}
