//! Two clusters have the same secret, and a node of one starts at the address of a crashed node of the other.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chinwag_client::Client;
use chinwag_node::Config;
use chinwag_node::membership::Partitions;
use chinwag_node::storage::MemoryEngine;
use futures_util::FutureExt as _;
use tokio::time::sleep;

use crate::support::{TestNet, TestNode, quiet_config, until_converged};

struct TwoClusters {
    /// The two clusters, each without its third node.
    sides: [Vec<TestNode>; 2],
    /// The settings and the data of the third nodes, which have crashed.
    crashed: Vec<(Config, Arc<MemoryEngine>)>,
}

fn config(name: char, seeds: &[TestNode]) -> Config {
    let mut config = quiet_config(&name.to_string(), 3, &Vec::from_iter(seeds));
    config.parameters.partitions = Partitions::new(1).unwrap();
    config
}

impl TwoClusters {
    async fn start(names: [&str; 2]) -> Self {
        let net = TestNet::new();
        let mut clusters = Self { sides: Default::default(), crashed: Vec::new() };
        for (side, names) in clusters.sides.iter_mut().zip(names) {
            let mut last = None;
            for name in names.chars() {
                let (config, engine) = last.insert((config(name, side), Arc::new(MemoryEngine::default())));
                config.listen = side.push_mut(net.start(config.clone(), engine.clone()).await).address();
            }
            until_converged(&Vec::from_iter(&*side)).await;
            Client::in_process(side[0].in_process()).put("key", "value").await.unwrap();
            sleep(Duration::from_secs(3)).await;
            side.pop().unwrap().crash().await;
            clusters.crashed.extend(last);
        }
        sleep(Duration::from_secs(10)).await;
        clusters
    }

    /// Starts the third node of one side at the address of the other side's third node, and lets the clusters meet.
    async fn start_intruder(&self, side: usize) -> TestNode {
        let (config, engine) = self.crashed[side].clone();
        let listen = self.crashed[1 - side].0.listen;
        let node = self.sides[1 - side][0].net.start(Config { listen, ..config }, engine).await;
        sleep(Duration::from_secs(15)).await;
        node
    }
}

fn known_addresses(node: &TestNode) -> Vec<SocketAddr> {
    node.members().iter().map(|member| member.address).collect()
}

async fn serves(node: &TestNode) -> bool {
    assert_eq!(node.failure().now_or_never().map(|failure| failure.to_string()), None);
    Client::in_process(node.in_process()).get("key").await.is_ok()
}

async fn warnings(node: &TestNode) -> String {
    Client::in_process(node.in_process()).admin().status().await.unwrap().warnings.concat()
}

async fn assert_running_clusters_stay_apart(names: [&str; 2], side: usize) {
    let clusters = TwoClusters::start(names).await;
    let visited = &clusters.sides[1 - side][0];
    let before = known_addresses(visited);
    let intruder = clusters.start_intruder(side).await;
    assert_eq!(known_addresses(visited), before);
    for node in clusters.sides.iter().flatten().chain([&intruder]) {
        assert!(serves(node).await && node.members().len() == 3, "{names:?}: {:?}", node.members());
    }
    let warnings = warnings(visited).await;
    assert!(warnings.contains("another cluster") && !warnings.contains("reunite"), "{warnings}");
}

#[tokio::test(start_paused = true)]
async fn clusters_with_equal_names_both_keep_serving() {
    assert_running_clusters_stay_apart(["abc", "abc"], 0).await;
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn clusters_stay_apart_whatever_their_names() {
    for (names, side) in [("abc", 1), ("xyz", 0), ("abz", 0), ("bca", 1)] {
        assert_running_clusters_stay_apart(["abc", names], side).await;
    }
}

#[cfg(feature = "long")]
#[tokio::test(start_paused = true)]
async fn new_node_joins_only_one_cluster_and_only_through_its_seeds() {
    let mut clusters = TwoClusters::start(["abc", "xyz"]).await;
    let net = clusters.sides[0][0].net.clone();
    clusters.crashed[1] = (config('n', &[]), Arc::default());
    assert_eq!(clusters.start_intruder(1).await.members().len(), 1);

    let seeds = clusters.sides.iter().map(|side| side[0].address()).collect();
    let _joiner = net.start(Config { seeds, ..config('j', &[]) }, Arc::new(MemoryEngine::default())).await;
    sleep(Duration::from_secs(15)).await;
    assert_eq!(clusters.sides.iter().map(|side| side[0].members().len()).sum::<usize>(), 7);
}
