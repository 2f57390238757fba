//! Dissemination of the configuration by rumor mongering: to all peers after a decision, and to the peers
//! that may have missed a decision because they are new or were unreachable.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chinwag_membership::NodeId;
use chinwag_topology::RumorSchedule;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::Topology;

/// The events that start a rumor.
#[derive(Debug, Default)]
pub(super) struct Dissemination {
    configuration_learned: Notify,
    /// The peers that have appeared or returned, and for which no rumor has started yet.
    returned: Mutex<Vec<NodeId>>,
    peer_returned: Notify,
}

impl Topology {
    /// Starts to disseminate a configuration that this node has just learned.
    pub(super) fn disseminate(&self) {
        self.dissemination.configuration_learned.notify_one();
    }

    /// Starts to compare configurations with peers that have just appeared or returned.
    pub(in crate::cluster) fn disseminate_to(&self, returned: Vec<NodeId>) {
        self.dissemination.returned.lock().extend(returned);
        self.dissemination.peer_returned.notify_one();
    }
}

/// Compares configurations with random peers forever: often after a decision, and rarely otherwise.
pub(super) async fn spread_to_all(topology: &Arc<Topology>) {
    let mut rumor = RumorSchedule::default();
    loop {
        let pause = run_round(topology, &mut rumor, |_| true);
        if timeout(pause, topology.dissemination.configuration_learned.notified()).await.is_ok() {
            rumor.activate();
        }
    }
}

/// Runs a rumor whenever peers return. Each round draws from all peers, but contacts only those that have
/// returned. One node's restart therefore causes about two dozen comparisons in a cluster of any size, and the
/// end of a network partition causes many between its sides. A node that learns a configuration from such a
/// comparison spreads it to all.
pub(super) async fn spread_to_returned(topology: &Arc<Topology>) {
    let Dissemination { returned, peer_returned, .. } = &topology.dissemination;
    let mut rumor = RumorSchedule::default();
    loop {
        peer_returned.notified().await;
        rumor.activate();
        let mut targets = BTreeSet::from_iter(returned.lock().drain(..));
        loop {
            let pause = run_round(topology, &mut rumor, |peer| targets.contains(peer));
            if !rumor.is_active() {
                break;
            }
            if timeout(pause, peer_returned.notified()).await.is_ok() {
                rumor.activate();
                targets.extend(returned.lock().drain(..));
            }
        }
    }
}

/// Draws the peers of the next round, and starts a comparison with each that satisfies `is_target`. Returns the
/// pause before the following round.
fn run_round(
    topology: &Arc<Topology>,
    rumor: &mut RumorSchedule,
    is_target: impl Fn(&NodeId) -> bool,
) -> Duration {
    let others: Vec<_> = topology.peers.view().reachable().filter(|&node| node != topology.me).collect();
    let (peers, pause) = topology.context.with_rng(|rng| rumor.next_round(&others, rng));
    for peer in peers.into_iter().filter(is_target) {
        let this = topology.clone();
        topology.context.tasks.spawn(async move {
            drop(this.context.run_until_cancelled(this.sync_configuration(peer)).await)
        });
    }
    pause
}
