//! Counts the connections and requests of clusters of different sizes.

use std::time::Duration;

use chinwag_fuzz_net::{FaultTable, NodeSupervisor as _};
use chinwag_node::BucketKind;
use chinwag_sim::Testbed;

use super::*;
use crate::experiment::{ClusterPlan, ClusterShape};

async fn start(nodes: u16, kind: BucketKind) -> Cluster {
    let plan = ClusterPlan { kind, ..ClusterPlan::new(ClusterShape::Nodes(nodes)) };
    Cluster::start(plan, Testbed::simulated(FaultTable::new(1)), None, 1).await.unwrap()
}

/// Returns the mean number of open connections of a node, and the mean number of requests that it has sent.
fn cost_per_node(cluster: &Cluster) -> [u64; 2] {
    let nodes = || cluster.nodes.running().map(|(_, node)| node);
    let connections: u64 = nodes().map(|node| node.open_connections() as u64).sum();
    let requests: u64 = nodes().map(|node| node.activity().peer_requests).sum();
    [connections, requests].map(|total| total / nodes().count() as u64)
}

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

#[tokio::test(start_paused = true)]
async fn restart_does_not_make_every_node_compare_configurations() {
    let mut cluster = start(20, BucketKind::Siblings).await;
    cluster.nodes.network().unplug("node7");
    cluster.crash("node7").await.unwrap();
    while cluster.nodes.running().any(|(_, node)| node.alive_members().len() == 20) {
        sleep(POLL_INTERVAL).await;
    }
    let [_, before] = cost_per_node(&cluster);
    cluster.restart("node7").await.unwrap();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(cluster.not_seen_alive(), []);
    // Each node asks 8 peers for the time. A rumor to all peers would add 12 requests.
    let [_, after] = cost_per_node(&cluster);
    assert!(after - before < 8 + 12, "{before} requests before, {after} after");
}

#[tokio::test(start_paused = true)]
async fn only_a_busy_coordinator_starts_with_connections_to_all_nodes() {
    let cluster = start(33, BucketKind::Siblings).await;
    let node = cluster.nodes.node("node20").unwrap();
    let coordinators = BTreeSet::from(["node20".to_owned()]);
    let before = node.open_connections();
    cluster.connect_coordinators(&coordinators, 0.1).await;
    assert_eq!(node.open_connections(), before);

    cluster.connect_coordinators(&coordinators, 10.0).await;
    let now = tokio::time::Instant::now();
    for peer in cluster.node_ids().into_iter().filter(|&peer| peer != node.id()) {
        assert!(node.connect_for_requests(peer).await);
    }
    assert_eq!(now.elapsed(), Duration::ZERO, "a handshake takes simulated time");
}

#[tokio::test(start_paused = true)]
async fn formed_cluster_has_the_placements_and_voters_of_a_bootstrapped_one() {
    let mut cluster = start(5, BucketKind::Register).await;
    let formed = cluster.nodes.node("node0").unwrap().configuration();
    let names = cluster.plan.shape.names();
    for name in &names {
        cluster.crash(name.as_str()).await.unwrap();
        cluster.lose_disk(name.as_str()).await.unwrap();
    }
    for name in &names {
        cluster.restart(name.as_str()).await.unwrap();
    }
    cluster.wait_until_formed().await.unwrap();
    let bootstrapped = cluster.nodes.node("node0").unwrap().configuration();
    assert_ne!(formed.id().cluster_id(), bootstrapped.id().cluster_id());
    assert!(formed.placements().eq(bootstrapped.placements()));
    assert!(formed.voters().eq(bootstrapped.voters()));
}
