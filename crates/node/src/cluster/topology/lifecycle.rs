//! A node's lifecycle in the cluster: it waits to join, verifies that it missed no configuration, and finishes its
//! decommission.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use chinwag_topology::NodeReports;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, timeout};

use super::Topology;
use super::controller::TopologyController;
use super::{dissemination, lost_directory, rollback};
use crate::cluster::view::NO_CLUSTER_HINT;

/// The initial pause between reconciliation passes while work is pending. The pause doubles up to
/// `PAUSE_MAX`.
const PAUSE_FIRST: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The pause between reconciliation passes while no work is pending.
const PAUSE_IDLE: Duration = Duration::from_secs(10);
/// A node that knows of no cluster logs a warning after this time, and then at growing intervals.
const NO_CLUSTER_WARNING_AFTER: Duration = Duration::from_secs(10);
/// A node that has learned of a cluster expects an inbound connection from a member within this time.
const INBOUND_CHECK_AFTER: Duration = Duration::from_secs(10);

/// Runs the topology background tasks until the node stops.
pub(crate) async fn run(topology: Arc<Topology>) {
    let tasks = async {
        tokio::join!(
            biased;
            dissemination::spread_to_all(&topology),
            dissemination::spread_to_returned(&topology),
            run_lifecycle(&topology),
            rollback::run_detector(&topology),
            lost_directory::track_recovery(&topology),
        )
    };
    topology.context.run_until_cancelled(tasks).await;
}

async fn run_lifecycle(topology: &Topology) {
    wait_for_cluster(topology).await;
    if topology.peers.view().configuration.ring_status(topology.me).is_none() {
        let by = if topology.config.placement.joins_manually { " with `chinwag cluster join`" } else { "" };
        tracing::info!("waiting to be added to the ring{by}; this node owns no partitions yet");
    }
    let mut controller = TopologyController::default();
    let mut pause = PAUSE_FIRST;
    let mut inbound_check_at = Some(Instant::now() + INBOUND_CHECK_AFTER);
    loop {
        let is_done =
            [confirm(topology).await, controller.reconcile(topology).await, finish_decommission(topology)]
                == [true; 3];
        if inbound_check_at.take_if(|due| *due <= Instant::now()).is_some() {
            warn_if_unreachable(topology);
            warn_of_zone_mismatch(topology);
        }
        let woken =
            timeout(if is_done { PAUSE_IDLE } else { pause }, topology.reconcile_due.notified()).await;
        pause = if woken.is_ok() { PAUSE_FIRST } else { PAUSE_MAX.min(pause * 2) };
    }
}

/// Waits until this node knows of a cluster, and logs what it waits for.
async fn wait_for_cluster(topology: &Topology) {
    const MESSAGE: &str = "the data directory belongs to no cluster; waiting to join one";
    let has_cluster = || !topology.peers.view().configuration.members().is_empty();
    let joined = async || {
        while !has_cluster() {
            topology.reconcile_due.notified().await;
        }
    };
    if !has_cluster() {
        tracing::info!(hint = NO_CLUSTER_HINT, "{MESSAGE}");
    }
    let mut pause = NO_CLUSTER_WARNING_AFTER;
    while timeout(pause, joined()).await.is_err() {
        tracing::warn!(hint = NO_CLUSTER_HINT, "{MESSAGE}");
        pause = pause.saturating_mul(4);
    }
}

/// Verifies, once per start, that no configuration was decided while this node was down. Returns true once
/// that is verified.
async fn confirm(topology: &Topology) -> bool {
    if !topology.is_confirmed() && is_newest(topology).await {
        topology.is_confirmed.store(true, Relaxed);
    }
    topology.is_confirmed()
}

/// Returns true if a majority of the voters has this node's configuration and has accepted no later one. If
/// the voters have lost their votes, agreement of all members is enough.
async fn is_newest(topology: &Topology) -> bool {
    let view = topology.peers.view();
    let mut reports = NodeReports::new();
    let newest = &view.configuration;
    for nodes in [Vec::from_iter(newest.voters()), Vec::from_iter(newest.current_members())] {
        let nodes = nodes.into_iter().filter(|node| view.is_reachable(*node) && !reports.contains_key(node));
        let mut syncs: FuturesUnordered<_> =
            nodes.map(|node| async move { (node, topology.sync_configuration(node).await) }).collect();
        while let Some((member, report)) = syncs.next().await {
            reports.extend(
                report
                    .filter(|candidate| candidate.configuration_id == *newest.id() && !candidate.has_accepted)
                    .map(|current| (member, current)),
            );
            if newest.has_majority(&reports) || newest.current_members().all(|it| reports.contains_key(&it)) {
                return true;
            }
            if topology.peers.view().configuration.id() != newest.id() {
                return false;
            }
        }
        if !newest.voters().all(|it| reports.contains_key(&it)) {
            break;
        }
    }
    false
}

/// Finishes the decommission of a node that has left or was removed, once it holds no keys, hints or
/// registers. Returns false while the node still has data to hand off.
fn finish_decommission(topology: &Topology) -> bool {
    let identity = topology.voter_state.lock().storage_id;
    if topology.decommissioned.is_cancelled()
        || !topology.peers.view().configuration.is_retired(topology.me, identity)
    {
        return true;
    }
    let report = topology.own_report();
    let has_no_registers = topology.store.registers().group_after(None) == Ok(None);
    if report.outgoing == 0 && report.hints == 0 && has_no_registers {
        topology.decommissioned.cancel();
    }
    topology.decommissioned.is_cancelled()
}

fn warn_if_unreachable(topology: &Topology) {
    let view = topology.peers.view();
    if let Some(address) = view
        .address(topology.me)
        .filter(|_| topology.peers.inbound_connections.value() == 0 && view.reachable().count() > 1)
    {
        tracing::warn!(
            hint = "check the firewall, or set a reachable address with --advertise",
            "this node can reach its peers, but no peer has connected to it at {address} (UDP)"
        );
    }
}

fn warn_of_zone_mismatch(topology: &Topology) {
    let configuration = &topology.peers.view().configuration;
    if configuration.ring_status(topology.me).is_none()
        && configuration.has_zone_mismatch(&topology.own_report())
    {
        tracing::warn!(
            hint = "run `chinwag cluster status` for details",
            "this node will not join automatically, because some nodes would have a --zone and others would \
             not"
        );
    }
}
