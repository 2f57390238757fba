//! Counts the connections and requests of clusters of different sizes.

use std::time::Duration;

use chinwag_fuzz_net::{FaultTable, NodeSupervisor as _};
use chinwag_node::BucketKind;
use chinwag_observer::experiment::{Cluster, ClusterPlan, ClusterShape};
use chinwag_sim::Testbed;
use tokio::time::sleep;

async fn start(nodes: u16, kind: BucketKind) -> Cluster {
    let plan = ClusterPlan { kind, ..ClusterPlan::new(ClusterShape::Nodes(nodes)) };
    Cluster::start(plan, Testbed::simulated(FaultTable::new(1)), None, 1).await.unwrap()
}

/// Returns the mean number of open connections of a node, and the mean number of requests that it has sent.
fn cost_per_node(cluster: &Cluster) -> [u64; 2] {
    let nodes = || cluster.nodes().running().map(|(_, node)| node);
    let connections: u64 = nodes().map(|node| node.open_connections() as u64).sum();
    let requests: u64 = nodes().map(|node| node.activity().peer_requests).sum();
    [connections, requests].map(|total| total / nodes().count() as u64)
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn connections_and_requests_per_node_do_not_grow_with_the_cluster() {
    let mut costs = Vec::new();
    for nodes in [40, 120] {
        // With registers, every node votes and therefore sends vote watermarks.
        let cluster = start(nodes, BucketKind::Register).await;
        sleep(Duration::from_secs(2)).await;
        costs.push(cost_per_node(&cluster));
        cluster.shutdown().await;
    }
    assert!(costs[1].iter().zip(&costs[0]).all(|(large, small)| large <= small), "{costs:?}");
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn restart_does_not_make_every_node_compare_configurations() {
    let mut cluster = start(20, BucketKind::Siblings).await;
    cluster.nodes().network().unplug("node7");
    cluster.crash("node7").await.unwrap();
    while cluster.nodes().running().any(|(_, node)| node.alive_members().len() == 20) {
        sleep(Duration::from_millis(20)).await;
    }
    let [_, before] = cost_per_node(&cluster);
    cluster.restart("node7").await.unwrap();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(cluster.not_seen_alive(), []);
    // Each node asks 8 peers for the time. A rumor to all peers would add 12 requests.
    let [_, after] = cost_per_node(&cluster);
    assert!(after - before < 8 + 12, "{before} requests before, {after} after");
}
