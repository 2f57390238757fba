//! Tests of the connections and the configuration with which a cluster starts.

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
