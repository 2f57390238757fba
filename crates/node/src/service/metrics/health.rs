//! The metrics of the cluster's health, which come from the cluster status.
//!
//! A status needs a report from every node. The status is therefore collected in the background, so that no scrape
//! waits for a peer, and only by a few members, so that the cost is linear in the size of the cluster.

use std::sync::Arc;
use std::time::Duration;

use chinwag_protocol::admin::ClusterHealth;
use chinwag_protocol::metrics::{Metric, sample};
use tokio::time::{Instant, sleep};

use super::{NodeService, catalog};
use crate::cluster::links::LinkCheck;

/// The number of members that check the health.
const CHECKING_MEMBERS: usize = 5;
/// The pause before each check.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// An older result is not exported, because the health is then unknown.
const AGE_MAX: Duration = Duration::from_secs(60);
const STATES: [ClusterHealth; 4] =
    [ClusterHealth::Healthy, ClusterHealth::Rebalancing, ClusterHealth::Degraded, ClusterHealth::Starting];

/// The result of one check.
#[derive(Debug, Clone, Copy)]
pub(super) struct HealthCheck {
    began: Instant,
    health: ClusterHealth,
    under_replicated: u64,
}

/// Checks the cluster's health whenever this node is among the first reachable members, until the node stops.
pub(crate) async fn run(service: Arc<NodeService>) {
    let checking = async {
        loop {
            sleep(CHECK_INTERVAL).await;
            let result = check(&service).await;
            *service.metric_sources.last_health_check.lock() = result;
        }
    };
    service.context.run_until_cancelled(checking).await;
}

async fn check(service: &NodeService) -> Option<HealthCheck> {
    let view = service.peers.view();
    let reachable = view.configuration.current_members().filter(|&member| view.is_reachable(member));
    if !reachable.take(CHECKING_MEMBERS).any(|member| member == service.peers.me) {
        return None;
    }
    let began = Instant::now();
    let status = service.collect_status(LinkCheck::LastMeasured).await;
    Some(HealthCheck { began, health: status.health(), under_replicated: status.under_replicated })
}

/// Returns the result of the last check. The metrics have no samples if the result is unknown.
pub(super) fn metrics(service: &NodeService) -> [Metric; 2] {
    let check = service.metric_sources.last_health_check.lock().filter(|it| it.began.elapsed() <= AGE_MAX);
    let has_cluster = service.peers.view().check_has_cluster().is_ok();
    let health = if has_cluster { check.map(|it| it.health) } else { Some(ClusterHealth::Starting) };
    let states = health.into_iter().flat_map(|health| {
        STATES.map(|state| sample(&[("state", &state.to_string())], u64::from(state == health)))
    });
    let under_replicated = check.map(|it| sample(&[], it.under_replicated));
    [
        catalog::CLUSTER_HEALTH.with_samples(states.collect()),
        catalog::PARTITIONS_UNDER_REPLICATED.with_samples(Vec::from_iter(under_replicated)),
    ]
}
