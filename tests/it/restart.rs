//! Tests of nodes that stop, gracefully or not, and restart on their data directories.

use std::collections::BTreeMap;
use std::fs::File;

use chinwag_client::wire::DumpEntry;
use chinwag_client::{Client, Consistency, GetResult};
use serde_json::Value as Json;

use crate::cluster::TestCluster;
use crate::process::Process;

const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const KEYS: usize = 40;

fn key(index: usize) -> String {
    format!("key-{index}")
}

#[cfg(feature = "long")]
#[tokio::test]
async fn stopped_cluster_restarts_with_all_data() {
    let mut cluster = TestCluster::start(&NAMES, &[]).await;
    fill(&cluster.client(&NAMES)).await;
    let before = ClusterSnapshot::capture(&cluster).await;
    cluster.terminate_all().await;
    restart_and_compare(&mut cluster, &before).await;
}

#[cfg(feature = "long")]
#[tokio::test]
async fn killed_cluster_restarts_with_all_data() {
    let mut cluster = TestCluster::start(&NAMES, &[]).await;
    fill(&cluster.client(&NAMES)).await;
    let before = ClusterSnapshot::capture(&cluster).await;
    for name in NAMES {
        cluster.kill(name);
    }
    restart_and_compare(&mut cluster, &before).await;
}

/// Writes values, siblings and a tombstone, each acknowledged by all replicas.
async fn fill(client: &Client) {
    let put = |key: String, value: &'static str| client.put(key, value).consistency(Consistency::All);
    for index in 0..KEYS {
        put(key(index), "one").await.unwrap();
    }
    put(key(0), "two").await.unwrap();
    let context = client.get(key(1)).await.unwrap().context;
    client.delete(key(1), context).consistency(Consistency::All).await.unwrap();
}

/// The data that each node stores, and the results of reading every key.
#[derive(Debug, PartialEq)]
struct ClusterSnapshot {
    dumps: BTreeMap<&'static str, Vec<DumpEntry>>,
    reads: Vec<GetResult>,
}

impl ClusterSnapshot {
    async fn capture(cluster: &TestCluster) -> Self {
        let mut dumps = BTreeMap::new();
        for name in NAMES {
            dumps.insert(name, cluster.dump(name).await);
        }
        let client = cluster.client(&NAMES);
        let mut reads = Vec::new();
        for index in 0..KEYS {
            reads.push(client.get(key(index)).await.unwrap());
        }
        assert_eq!((reads[0].siblings.len(), reads[1].siblings.len()), (2, 0));
        Self { dumps, reads }
    }
}

async fn restart_and_compare(cluster: &mut TestCluster, before: &ClusterSnapshot) {
    cluster.restart(&NAMES).await;
    cluster.wait_until_all_alive().await;
    assert_eq!(ClusterSnapshot::capture(cluster).await, *before);
    // The same members, in new generations, accept writes.
    cluster.run("d", &["put", "after", "v", "--consistency", "all"]).await.text();
}

#[cfg(feature = "long")]
#[tokio::test]
async fn stopped_node_is_seen_as_left_and_rejoins_with_a_higher_generation() {
    let mut cluster = TestCluster::start(&NAMES, &[]).await;
    let first_generation = generation(&cluster, "b").await;
    let status = cluster.interrupt("b").await;
    assert_eq!(status.code(), Some(0), "{}", cluster.log("b"));
    cluster.wait_until_seen_as("b", "left").await;
    cluster.run("a", &["put", "meanwhile", "v"]).await.text();

    cluster.restart(&["b"]).await;
    cluster.wait_until_all_alive().await;
    assert!(generation(&cluster, "b").await > first_generation, "a new life has a higher generation");
}

#[cfg(feature = "long")]
#[tokio::test]
async fn requests_in_flight_do_not_block_shutdown() {
    let mut cluster = TestCluster::start(&NAMES, &[]).await;
    let client = cluster.client(&["b"]);
    let put = |index| {
        let client = client.clone();
        tokio::spawn(async move { client.put(key(index), "v").await })
    };
    let in_flight: Vec<_> = (0..KEYS).map(put).collect();
    let status = cluster.interrupt("b").await;
    assert_eq!(status.code(), Some(0), "{}", cluster.log("b"));
    for request in in_flight {
        // Some requests succeed and some arrive too late. The test requires only that each completes.
        drop(request.await.unwrap());
    }
    cluster.wait_until_seen_as("b", "left").await;
}

/// Returns the generation of the member `name`, as the node a sees it.
async fn generation(cluster: &TestCluster, name: &str) -> u64 {
    let response = cluster.run("a", &["cluster", "members", "--json"]).await.json();
    let has_name = |member: &&Json| member["name"] == name;
    response["members"].as_array().unwrap().iter().find(has_name).unwrap()["generation"].as_u64().unwrap()
}

#[tokio::test]
async fn node_restarted_without_flags_reuses_its_address_and_peers() {
    let mut cluster = TestCluster::start(&["a", "b"], &[]).await;
    cluster.interrupt("a").await;
    let stdout = cluster.path("a.said");
    let log = cluster.path("a.second.log");
    let mut command = cluster.node_command("a");
    command.arg("--data").arg(cluster.data_dir("a"));
    command.stdout(File::create(&stdout).unwrap()).stderr(File::create(&log).unwrap());
    let _running = Process::spawn(&mut command);
    cluster.wait_until_seen_as("a", "alive").await;
    let stdout = std::fs::read_to_string(stdout).unwrap();
    assert!(stdout.contains(&format!("listens on {} ", cluster.address("a"))), "{stdout}");
    let log = std::fs::read_to_string(log).unwrap();
    assert!(!log.contains("belongs to no cluster"), "{log}");
}
