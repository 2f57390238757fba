//! On-demand repair: a replica group that a session or a safe time is waiting for is exchanged with its other
//! primaries immediately, without a cutoff and outside the anti-entropy rounds. This fetches versions that this
//! node has missed, that only a new primary has, or that only a primary has which the session's coordinator
//! cannot reach. At most one exchange runs per group and primary, however many reads are waiting.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_merkle::{Cutoff, ReplicaGroup};
use chinwag_protocol::wire::RepairReport;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::sleep;

use super::RepairService;
use super::anti_entropy::reconcile;
use super::exchange::ExchangeSize;

/// The minimum time between two on-demand exchanges of one replica group with one primary.
const PAUSE: Duration = Duration::from_millis(250);

/// Runs on-demand repairs until the node stops.
pub(crate) async fn run(repair: Arc<RepairService>) {
    repair.context.run_until_cancelled(serve(&repair)).await;
}

async fn serve(repair: &RepairService) {
    let mut repairs = FuturesUnordered::new();
    let mut in_flight = BTreeSet::<(ReplicaGroup, NodeId)>::new();
    loop {
        let groups = tokio::select! {
            biased;
            Some(ended) = repairs.next() => {
                in_flight.remove(&ended);
                continue;
            }
            groups = repair.replica.next_repair_requests() => groups,
        };
        let view = repair.peers.view();
        let me = repair.peers.me;
        for group in groups {
            for primary in view.reachable_primaries(group).into_iter().filter(|&it| it != me) {
                // If this request is skipped, its sender repeats it.
                let has_capacity = in_flight.iter().filter(|(_, peer)| *peer == primary).count()
                    < ExchangeSize::Large.concurrency();
                if has_capacity && in_flight.insert((group, primary)) {
                    repairs.push(repair_group(repair, group, primary));
                }
            }
        }
    }
}

async fn repair_group(
    repair: &RepairService,
    group: ReplicaGroup,
    primary: NodeId,
) -> (ReplicaGroup, NodeId) {
    if let Err(reason) =
        reconcile(repair, primary, Cutoff::NONE, &[group], &mut RepairReport::default(), &mut Vec::new())
            .await
    {
        tracing::debug!(%reason, "on-demand repair failed");
    }
    sleep(PAUSE).await;
    (group, primary)
}
