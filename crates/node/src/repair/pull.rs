//! Trees that a session waits for are exchanged with their other owners at once, without a cut and out of turn. That brings what only
//! a new owner has, or one that the session's coordinator cannot reach. However many reads wait, one exchange runs for each tree
//! and owner.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_merkle::{Cut, TreeId};
use chinwag_protocol::wire::RepairReport;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::sleep;

use super::Repair;
use super::anti_entropy::{EXCHANGES_AT_ONCE, reconcile};

/// The least time between two pulls of a tree from one owner.
const PAUSE: Duration = Duration::from_millis(250);

/// Pulls until the member stops.
pub(crate) async fn run(repair: Arc<Repair>) {
    repair.ambient.unless_stopped(serve(&repair)).await;
}

async fn serve(repair: &Repair) {
    let (mut pulls, mut under_way) = (FuturesUnordered::new(), BTreeSet::<(TreeId, NodeId)>::new());
    loop {
        let trees = tokio::select! {
            biased;
            Some(ended) = pulls.next() => {
                under_way.remove(&ended);
                continue;
            }
            trees = repair.replica.wanted() => trees,
        };
        let (view, me) = (repair.cluster.view(), repair.cluster.me);
        for tree in trees {
            for owner in view.reachable_owners(tree).into_iter().filter(|&it| it != me) {
                // A read that is passed over asks again.
                let has_room =
                    under_way.iter().filter(|(_, with)| *with == owner).count() < EXCHANGES_AT_ONCE;
                if has_room && under_way.insert((tree, owner)) {
                    pulls.push(pull(repair, tree, owner));
                }
            }
        }
    }
}

async fn pull(repair: &Repair, tree: TreeId, owner: NodeId) -> (TreeId, NodeId) {
    if let Err(reason) =
        reconcile(repair, owner, Cut::NONE, &[tree], &mut RepairReport::default(), &mut Vec::new()).await
    {
        tracing::debug!(%reason, "a pull broke off");
    }
    sleep(PAUSE).await;
    (tree, owner)
}
