//! A node's lifecycle in the cluster: it bootstraps or joins a cluster, verifies that it missed no
//! configuration, disseminates its configuration, and finishes its decommission.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use chinwag_topology::{NodeReports, RumorSchedule};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, timeout};

use super::controller::TopologyController;
use super::{RPC_TIMEOUT, rollback, survivors};
use crate::cluster::Cluster;

/// The initial pause between reconciliation passes while work is pending. The pause doubles up to
/// `PAUSE_MAX`.
const PAUSE_FIRST: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The pause between reconciliation passes while no work is pending.
const PAUSE_IDLE: Duration = Duration::from_secs(10);
/// A node that has learned of a cluster expects an inbound connection from a member within this time.
const INBOUND_CHECK_AFTER: Duration = Duration::from_secs(10);

/// Runs the topology background tasks until the node stops.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let tasks = async {
        tokio::join!(biased; disseminate(&cluster), run_lifecycle(&cluster), rollback::run_detector(&cluster), survivors::watch(&cluster))
    };
    cluster.context.run_until_cancelled(tasks).await;
}

/// Disseminates this node's configuration by rumor mongering.
async fn disseminate(cluster: &Arc<Cluster>) {
    let mut rumor = RumorSchedule::default();
    loop {
        let others: Vec<_> = cluster.view().reachable().filter(|&node| node != cluster.me).collect();
        let (peers, pause) = cluster.context.with_rng(|rng| rumor.next_round(&others, rng));
        for peer in peers {
            let this = cluster.clone();
            cluster.context.tasks.spawn(async move {
                drop(this.context.run_until_cancelled(this.sync_configuration(peer)).await)
            });
        }
        if timeout(pause, cluster.topology.dissemination_due.notified()).await.is_ok() {
            rumor.activate();
        }
    }
}

async fn run_lifecycle(cluster: &Cluster) {
    if cluster.view().configuration.ring_status(cluster.me).is_none() {
        let by = if cluster.config.placement.joins_manually { " with `chinwag join`" } else { "" };
        tracing::info!("waits to be admitted{by}, and owns nothing until then");
    }
    let mut controller = TopologyController::default();
    let mut pause = PAUSE_FIRST;
    let mut inbound_check_at = Some(Instant::now() + INBOUND_CHECK_AFTER);
    loop {
        let is_done = if cluster.view().configuration.members().is_empty() {
            inbound_check_at = Some(Instant::now() + INBOUND_CHECK_AFTER);
            bootstrap_cluster(cluster).await;
            false
        } else {
            [confirm(cluster).await, controller.reconcile(cluster).await, finish_decommission(cluster)]
                == [true; 3]
        };
        if inbound_check_at.take_if(|due| *due <= Instant::now()).is_some() {
            warn_if_unreachable(cluster);
            warn_of_zone_mismatch(cluster);
        }
        let woken =
            timeout(if is_done { PAUSE_IDLE } else { pause }, cluster.topology.reconcile_due.notified())
                .await;
        pause = if woken.is_ok() { PAUSE_FIRST } else { PAUSE_MAX.min(pause * 2) };
    }
}

/// Bootstraps a cluster if this node is the first of its seeds, a majority of the seeds respond, and none
/// knows of a cluster. Seeds that do not respond do not count: a first seed that lost its disk must not
/// bootstrap again during a network partition.
async fn bootstrap_cluster(cluster: &Cluster) {
    let view = cluster.view();
    let others = cluster.other_seeds();
    if cluster.seeds.lock().first() != Some(&view.address(cluster.me)) {
        return;
    }
    let sync = |&seed| async move { timeout(RPC_TIMEOUT, cluster.sync_configuration_at(seed)).await.ok()? };
    let responses = join_all(others.iter().flatten().map(sync)).await;
    let is_majority = 2 * (responses.iter().flatten().count() + 1) > others.len() + 1;
    if is_majority && cluster.view().configuration.members().is_empty() {
        let initial = cluster.config.bootstrap_configuration(cluster.topology.voter_state.lock().storage_id);
        if let Err(error) = cluster.learn(&Arc::new(initial)) {
            tracing::warn!(%error, "cannot found a cluster");
        }
    }
}

/// Verifies, once per start, that no configuration was decided while this node was down. Returns true once
/// that is verified.
async fn confirm(cluster: &Cluster) -> bool {
    if !cluster.is_confirmed() && is_newest(cluster).await {
        cluster.topology.is_confirmed.store(true, Relaxed);
    }
    cluster.is_confirmed()
}

/// Returns true if a majority of the voters has this node's configuration and has accepted no later one. If
/// the voters have lost their votes, agreement of all members is enough.
async fn is_newest(cluster: &Cluster) -> bool {
    let view = cluster.view();
    let mut reports = NodeReports::new();
    let newest = &view.configuration;
    for nodes in [Vec::from_iter(newest.voters()), Vec::from_iter(newest.current_members())] {
        let nodes = nodes.into_iter().filter(|node| view.is_reachable(*node) && !reports.contains_key(node));
        let mut syncs: FuturesUnordered<_> =
            nodes.map(|node| async move { (node, cluster.sync_configuration(node).await) }).collect();
        while let Some((member, report)) = syncs.next().await {
            reports.extend(
                report
                    .filter(|candidate| candidate.configuration_id == *newest.id() && !candidate.has_accepted)
                    .map(|current| (member, current)),
            );
            if newest.has_majority(&reports) || newest.current_members().all(|it| reports.contains_key(&it)) {
                return true;
            }
            if cluster.view().configuration.id() != newest.id() {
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
fn finish_decommission(cluster: &Cluster) -> bool {
    let identity = cluster.topology.voter_state.lock().storage_id;
    if cluster.decommissioned.is_cancelled() || !cluster.view().configuration.is_retired(cluster.me, identity)
    {
        return true;
    }
    let report = cluster.own_report();
    let has_no_registers = cluster.store.registers().groups().is_ok_and(|groups| groups.is_empty());
    if report.outgoing == 0 && report.hints == 0 && has_no_registers {
        cluster.decommissioned.cancel();
    }
    cluster.decommissioned.is_cancelled()
}

fn warn_if_unreachable(cluster: &Cluster) {
    let view = cluster.view();
    if let Some(address) = view
        .address(cluster.me)
        .filter(|_| cluster.inbound_connections.value() == 0 && view.reachable().count() > 1)
    {
        tracing::warn!(
            "this member reaches others, and none has reached it at {address} (UDP): give an address that they can with --advertise"
        );
    }
}

fn warn_of_zone_mismatch(cluster: &Cluster) {
    let configuration = &cluster.view().configuration;
    if configuration.ring_status(cluster.me).is_none()
        && configuration.has_zone_mismatch(&cluster.own_report())
    {
        tracing::warn!(
            "this node is not admitted automatically, because either all nodes or none should have a --zone: see `chinwag status`"
        );
    }
}
