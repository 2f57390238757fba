//! Tests that only a request creates a cluster, and that it creates only one.

use std::time::Duration;

use chinwag_client::admin::ClusterHealth;
use chinwag_client::{Client, ErrorCode};
use chinwag_fuzz_net::{Latency, LinkFaults, NodeSelector};
use chinwag_node::membership::{Name, Partitions};
use chinwag_node::{Config, Node};
use chinwag_sim::SimCluster;
use futures_util::future::join_all;
use tokio::time::sleep;

use crate::support::until;

/// Starts the node `name` with the seeds whose names are the letters of `seeds`.
async fn start<'a>(nodes: &'a mut SimCluster, name: &str, seeds: &str) -> &'a Node {
    let mut config = Config::new(Name::new(name).unwrap(), nodes.address(name));
    config.parameters.partitions = Partitions::new(1).unwrap();
    config.seeds = seeds.chars().map(|seed| nodes.address(&seed.to_string())).collect();
    Box::pin(nodes.start(config)).await.unwrap()
}

async fn until_one_cluster(nodes: &SimCluster) {
    let size = nodes.running().count();
    until("all nodes are members", || {
        nodes.running().all(|(_, node)| node.configuration().active_members().count() == size)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn empty_nodes_wait_and_say_for_what() {
    let mut nodes = SimCluster::new(1);
    for (name, seeds) in [("a", "abc"), ("b", "abc"), ("c", "abc"), ("x", "")] {
        start(&mut nodes, name, seeds).await;
    }
    sleep(Duration::from_secs(20)).await;
    for (_, node) in nodes.running() {
        let client = Client::in_process(node.in_process());
        let errors = [
            client.get("key").await.unwrap_err(),
            client.put("key", "value").await.unwrap_err(),
            client.admin().ready().await.unwrap_err(),
            client.admin().recover(false).await.unwrap_err(),
        ];
        for error in errors {
            assert!(error.hint().unwrap().contains("chinwag cluster init"), "{error}");
        }
        let status = client.admin().status().await.unwrap();
        assert_eq!(status.health(), ClusterHealth::Starting);
        assert!(status.warnings.concat().contains("chinwag cluster init"), "{status:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn init_needs_every_seed_and_creates_no_second_cluster() {
    let mut nodes = SimCluster::new(1);
    start(&mut nodes, "a", "abc").await;
    let error = start(&mut nodes, "b", "abc").await.init_cluster().await.unwrap_err();
    assert_eq!(error.code, ErrorCode::Unavailable);
    assert!(error.message.contains(&nodes.address("c").to_string()), "{error}");
    assert!(start(&mut nodes, "c", "abc").await.init_cluster().await.unwrap());
    until_one_cluster(&nodes).await;
    let cluster_id = nodes.node("a").unwrap().configuration().id().cluster_id();

    for name in ["a", "b"] {
        nodes.kill(name).await.unwrap();
        nodes.wipe(name).unwrap();
    }
    // One seed that has a cluster decides, although another seed is down.
    assert!(!start(&mut nodes, "a", "abc").await.init_cluster().await.unwrap());
    until("a rejoins", || nodes.node("a").unwrap().configuration().id().cluster_id() == cluster_id).await;
}

#[tokio::test(start_paused = true)]
async fn concurrent_requests_create_one_cluster() {
    let layouts = [["abc", "abc", "abc"], ["", "a", "a"], ["", "a", "b"]];
    for (seed, (seeds, latency_ms)) in (1..).zip(layouts.into_iter().flat_map(|it| [(it, 1), (it, 40)])) {
        let mut nodes = SimCluster::new(seed);
        let all = NodeSelector::nodes(["a", "b", "c"].map(String::from));
        let latency = Latency::Fixed(Duration::from_millis(latency_ms));
        nodes.network().set_links(&all, &all, LinkFaults { latency, ..LinkFaults::default() });
        for (name, seeds) in ["a", "b", "c"].into_iter().zip(seeds) {
            start(&mut nodes, name, seeds).await;
        }
        // With the shorter latency, a takes no part, and so b and c must find each other.
        let initiators = nodes.running().skip(usize::from(latency_ms == 1));
        let results = join_all(initiators.map(|(_, node)| node.init_cluster())).await;
        assert_eq!(results.into_iter().filter(|created| *created.as_ref().unwrap()).count(), 1, "{seeds:?}");
        until_one_cluster(&nodes).await;
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_of_one_node_does_not_merge_with_another_cluster() {
    let mut nodes = SimCluster::new(1);
    for name in ["a", "b"] {
        start(&mut nodes, name, "").await.init_cluster().await.unwrap();
    }
    nodes.stop("b").await.unwrap();
    start(&mut nodes, "b", "a").await;
    sleep(Duration::from_secs(15)).await;
    for (_, node) in nodes.running() {
        assert_eq!(node.configuration().members().len(), 1);
        let status = Client::in_process(node.in_process()).admin().status().await.unwrap();
        assert!(status.warnings.concat().contains("belongs to another cluster"), "{status:?}");
    }
}
