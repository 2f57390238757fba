//! Tests of slow links, broken links, and clusters that share a secret.

mod broken_links;
mod copies;
mod distant_node;
mod forwarding;
mod init;
mod other_clusters;
mod overload;
mod queues;
mod reordering;
mod slow_links;

use std::time::Duration;

use chinwag_fuzz_net::{Latency, LinkFaults, NodeSelector};
use chinwag_node::Config;
use chinwag_node::membership::Partitions;
use tokio::time::Instant;

use crate::support::RestartableCluster;

async fn start(configure: impl Fn(&mut Config)) -> RestartableCluster {
    let configure = |config: &mut Config| {
        config.parameters.partitions = Partitions::new(4).unwrap();
        configure(config);
    };
    RestartableCluster::start(&["a", "b", "c"], configure).await
}

/// Sets the round-trip time between two groups of nodes.
fn set_round_trip(cluster: &RestartableCluster, left: &str, right: &str, millis: u64) {
    let faults =
        LinkFaults { latency: Latency::Fixed(Duration::from_millis(millis) / 2), ..LinkFaults::default() };
    cluster.nodes.network().set_links(&nodes(left), &nodes(right), faults.clone());
    cluster.nodes.network().set_links(&nodes(right), &nodes(left), faults);
}

/// Returns the virtual time in which `request` succeeds.
async fn latency<T, E: std::fmt::Debug>(request: impl IntoFuture<Output = Result<T, E>>) -> Duration {
    let began = Instant::now();
    request.await.unwrap();
    began.elapsed()
}

/// Selects the nodes whose names are the letters of `names`.
fn nodes(names: &str) -> NodeSelector {
    NodeSelector::nodes(names.chars().map(String::from))
}
